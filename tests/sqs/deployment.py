"""A cluster with authentication and the SQS API on, behind one address like that of a Service."""

from __future__ import annotations

import itertools
import json
import socket
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from urllib.parse import urlsplit

import boto3
import httpx
from botocore.config import Config
from botocore.exceptions import ClientError
from cluster import Cluster, eventually, program

CLUSTER_SECRET = "loopback-cluster-secret-for-tests-only"
REGION = "us-east-1"
#: Keeps every SDK away from the user's files and from metadata addresses.
ISOLATION = {
    "AWS_EC2_METADATA_DISABLED": "true",
    "AWS_CONFIG_FILE": "/dev/null",
    "AWS_SHARED_CREDENTIALS_FILE": "/dev/null",
    "AWS_REGION": REGION,
    "AWS_DEFAULT_REGION": REGION,
    "NO_PROXY": "127.0.0.1",
}
EVERYTHING = ("--topic", "*", "--group", "*", "--allow", "publish,read,manage")


def connect(url: str, key_id: str, secret: str):
    """Return a boto3 client that leaves all checks to the server."""
    return boto3.client(
        "sqs",
        endpoint_url=url,
        region_name=REGION,
        aws_access_key_id=key_id,
        aws_secret_access_key=secret,
        config=Config(parameter_validation=False, retries={"total_max_attempts": 1}, proxies={}),
    )


class Balancer:
    """Passes each connection to the next broker that accepts it."""

    def __init__(self, urls: list[str]) -> None:
        self._ports = [urlsplit(url).port for url in urls]
        self._turns = itertools.cycle(self._ports)
        self._avoided: int | None = None
        self._listener = socket.create_server(("127.0.0.1", 0), backlog=512)
        self.url = f"http://127.0.0.1:{self._listener.getsockname()[1]}"
        threading.Thread(target=self._accept, daemon=True).start()

    @contextmanager
    def avoiding(self, url: str) -> Iterator[None]:
        """Pass no new connection to a broker, as a Service does while a pod is not ready."""
        self._avoided = urlsplit(url).port
        try:
            yield
        finally:
            self._avoided = None

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                threading.Thread(target=self._serve, args=[client], daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        first = next(self._turns)
        with client:
            for port in [first, *self._ports]:
                if port == self._avoided:
                    continue
                with suppress(ConnectionRefusedError), socket.create_connection(("127.0.0.1", port)) as broker:
                    responses = threading.Thread(target=_copy, args=[broker, client], daemon=True)
                    responses.start()
                    _copy(client, broker)
                    responses.join()
                    return

    def close(self) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()


def _copy(source: socket.socket, target: socket.socket) -> None:
    with suppress(OSError):
        target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while data := source.recv(1 << 16):
            target.sendall(data)
    with suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)


@dataclass(frozen=True)
class Key:
    token: str
    sha256: str
    id: str
    secret: str


class Deployment:
    """`key` and `sqs` may use every queue."""

    def __init__(self, brokers: int = 1, **settings: str) -> None:
        settings |= {"PUBSUB_SQS": "true", "PUBSUB_SQS_SECRET": "sqs-secret-for-tests-only"}
        self.cluster = Cluster(brokers, auth="on", **settings)
        self.balancer = Balancer(self.cluster.urls)
        self.url = self.balancer.url
        self.key = self.new_key("grant", "everything", *EVERYTHING)
        self.sqs = self.client(self.key)
        self.http = httpx.Client(base_url=self.url, headers=_bearer(self.key.token), trust_env=False, timeout=30)

    def command(self, *arguments: str) -> dict:
        """Return what `subprocess` needs to run `pubsub` as an administrator."""
        environment = {"PUBSUB_CLUSTER_SECRET": CLUSTER_SECRET, "PUBSUB_BROKERS": ",".join(self.cluster.urls)}
        return {"args": [program(), *arguments], "env": environment}

    def pubsub(self, *arguments: str) -> str:
        return subprocess.check_output(**self.command(*arguments), text=True, timeout=120)

    def new_key(self, kind: str, name: str, *options: str) -> Key:
        """Create a token with a grant or a tenant, and return it once every broker knows it."""
        new = json.loads(self.pubsub("token", "new", "--output", "json"))
        self.pubsub(kind, "set", name, "--token-sha256", new["sha256"], *options)
        for url in self.cluster.urls:
            eventually("the token is known", lambda url=url: _is_known(url, new["token"]) or None)

        environment = {"PUBSUB_TOKEN": new["token"], "PUBSUB_BROKERS": self.cluster.url(1)}
        lines = subprocess.check_output([program(), "token", "sqs"], env=environment, text=True, timeout=30)
        variables = dict(line.split("=") for line in lines.split())
        return Key(new["token"], new["sha256"], variables["AWS_ACCESS_KEY_ID"], variables["AWS_SECRET_ACCESS_KEY"])

    def client(self, key: Key):
        return connect(self.url, key.id, key.secret)

    def variables(self) -> dict[str, str]:
        """Return all that an application needs to move here."""
        credentials = {"AWS_ACCESS_KEY_ID": self.key.id, "AWS_SECRET_ACCESS_KEY": self.key.secret}
        return {**ISOLATION, **credentials, "AWS_ENDPOINT_URL": self.url}

    def create(self, name: str, **attributes: object) -> str:
        """Create a queue, and return its URL."""
        if name.endswith(".fifo"):
            attributes["FifoQueue"] = "true"
        texts = {name: str(value) for name, value in attributes.items()}
        return self.sqs.create_queue(QueueName=name, Attributes=texts)["QueueUrl"]

    def counts(self, url: str) -> list[int]:
        """Return how many messages are visible, in flight and delayed."""
        found = self.sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["All"])["Attributes"]
        return [int(found[f"ApproximateNumberOfMessages{suffix}"]) for suffix in ("", "NotVisible", "Delayed")]

    def close(self) -> None:
        self.http.close()
        self.balancer.close()
        self.cluster.close()


def _bearer(token: str) -> dict[str, str]:
    return {"authorization": f"Bearer {token}"}


def _is_known(url: str, token: str) -> bool:
    return httpx.get(f"{url}/session", headers=_bearer(token), trust_env=False).is_success


def error_of(call, **parameters: object) -> str | None:
    try:
        call(**parameters)
    except ClientError as error:
        return error.response["Error"]["Code"]
    return None


def arn_of(queue: str) -> str:
    return f"arn:aws:sqs:{REGION}:000000000000:{queue}"


def redrive_policy(target: str, receives: int) -> str:
    return json.dumps({"deadLetterTargetArn": arn_of(target), "maxReceiveCount": receives})


def bodies(messages: list[dict]) -> list[str]:
    return [message["Body"] for message in messages]


def receive(sqs, url: str, count: int, **options: object) -> list[dict]:
    """Wait for a number of messages, and return them with all their attributes."""
    messages: list[dict] = []

    def more() -> list[dict] | None:
        everything = {"AttributeNames": ["All"], "MessageAttributeNames": ["All"], "WaitTimeSeconds": 1}
        most = min(10, count - len(messages))
        found = sqs.receive_message(QueueUrl=url, MaxNumberOfMessages=most, **everything, **options)
        messages.extend(found.get("Messages", []))
        return messages if len(messages) == count else None

    return eventually(f"{count} messages arrive in {url}", more)
