"""Discovery and three brokers with authentication, each running a released program or the current one."""

from __future__ import annotations

import itertools
import json
import os
import sqlite3
import subprocess
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import httpx
from cluster import eventually, free_port, program

RELEASED = os.path.abspath(os.environ["PUBSUB_RELEASED_PROGRAM"])
CURRENT = os.path.abspath(program())
#: The highest feature levels of the two programs.
RELEASED_LEVEL, CURRENT_LEVEL = 10, 11
BROKERS = (1, 2, 3)
SECRET = "loopback-cluster-secret-for-tests-only"
#: Multiplies the brokers' timeouts, for a busy machine.
SCALE = int(os.environ.get("PUBSUB_TIMEOUT_SCALE") or 1)
DEADLINE = 90.0 * SCALE


def run(path: str, *arguments: str, **variables: str) -> str:
    """Return the output of a command of one of the two programs."""
    environment = {"PUBSUB_CLUSTER_SECRET": SECRET, **variables}
    return subprocess.check_output([path, *arguments], env=environment, text=True, timeout=DEADLINE).strip()


class Deployment:
    """The processes, and an HTTP client for them. They exit when this process does, with their standard input."""

    def __init__(self, directory: Path, has_kafka: bool = True) -> None:
        self.directory = directory
        self.has_kafka = has_kafka
        #: Periods in which leaders were changed on purpose, in seconds since 1970.
        self.disruptions: list[tuple[float, float]] = []
        #: The ticket is issued by the released program, and must stay valid.
        self._ticket = run(RELEASED, "token", "--for", "8h")
        self._token = self._ticket
        self._discovery_port = free_port()
        self._ports = {broker: [free_port() for _ in range(4)] for broker in BROKERS}
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._turns = itertools.count()
        self._http = httpx.Client(trust_env=False, timeout=30 * SCALE)

    def found(self, path: str, level: int) -> None:
        """Start a new cluster at a feature level. Brokers that start later request their default level."""
        self._start_discovery(path)
        for broker in BROKERS:
            self.start(broker, path, PUBSUB_FEATURE_LEVEL=level)
        self.wait_healthy()
        self.wait_feature_level(level)

    def close(self) -> None:
        """Kill all processes."""
        for process in self._processes.values():
            process.kill()
            process.communicate()
        self._http.close()

    def _spawn(self, name: str, path: str, command: str, environment: dict[str, object]) -> subprocess.Popen[bytes]:
        environment = {**environment, "PUBSUB_CLUSTER_SECRET": SECRET, "PUBSUB_TIMEOUT_SCALE": SCALE}
        with (self.directory / f"{name}.log").open("a") as log:
            print(f"=== {path}", file=log, flush=True)
            self._processes[name] = subprocess.Popen(
                [path, command, "--stop-on-stdin-eof"],
                env={variable: str(value) for variable, value in environment.items()},
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
            )
        return self._processes[name]

    def _start_discovery(self, path: str) -> None:
        self._spawn("discovery", path, "run-discovery", {"DISCOVERY_PORT": self._discovery_port})

    def start(self, broker: int, path: str, **variables: object) -> subprocess.Popen[bytes]:
        """Start a broker that is not running."""
        http, peer, kafka, outside = self._ports[broker]
        environment = {
            "BROKER_ID": broker,
            "BROKER_HTTP_PORT": http,
            "ELECTION_PORT": peer,
            "DISCOVERY_URL": f"http://127.0.0.1:{self._discovery_port}",
            "PUBSUB_DATA_DIR": self.directory / f"broker-{broker}",
            "PUBSUB_AUTH": "on",
            **variables,
        }
        if self.has_kafka:
            environment |= {
                "PUBSUB_KAFKA_PORT": kafka,
                "PUBSUB_KAFKA_OUTSIDE_PORT": outside,
                "PUBSUB_KAFKA_OUTSIDE_ADVERTISED": f"127.0.0.1:{outside}",
            }
        return self._spawn(f"broker-{broker}", path, "run-broker", environment)

    def stop(self, name: str) -> None:
        """Stop a process as Kubernetes does, with SIGTERM."""
        process = self._processes[name]
        process.terminate()
        assert process.wait(DEADLINE) == 0, self.log(name)
        self._processes.pop(name).communicate()

    def assert_refused(self, broker: int, path: str) -> None:
        """Start a broker that must exit with an error."""
        assert self.start(broker, path).wait(DEADLINE) != 0
        self._processes.pop(f"broker-{broker}").communicate()

    def upgrade_discovery(self) -> None:
        """Restart the discovery service with the current program."""
        self.stop("discovery")
        self._start_discovery(CURRENT)

    @contextmanager
    def disruption(self) -> Iterator[None]:
        """Record a period in which leaders change."""
        began = time.time()
        yield
        self.disruptions.append((began, time.time()))

    def wait_healthy(self) -> None:
        """Wait until all brokers are ready and all replicas are in sync."""

        def healthy() -> bool | None:
            for name, process in self._processes.items():
                assert process.poll() is None, f"{name} exited\n{self.log(name)}"
            for broker in BROKERS:
                ready = self.send("GET", "/readyz", broker=broker)
                health = ready and ready.is_success and self.send("GET", "/healthz/cluster", broker=broker, admin=True)
                if not health or health.json()["status"] != "ok":
                    return None
            return True

        eventually("the cluster is healthy", healthy, DEADLINE)

    def grant_token(self) -> None:
        """Let clients use a static token instead of the administrator's ticket. Grants need feature level 4."""
        credentials = json.loads(run(RELEASED, "token", "new", "--output", "json"))
        tokens = [{"sha256": credentials["sha256"]}]
        grant = {"tokens": tokens, "topics": ["*"], "groups": ["*"], "allow": ["publish", "read"]}
        self.call("PUT", "/admin/grants/load", json=grant, admin=True)

        self._token = credentials["token"]
        for broker in BROKERS:
            eventually(
                f"broker {broker} accepts the token",
                lambda broker=broker: self.retry("GET", "/session", broker=broker).is_success or None,
                DEADLINE,
            )

    def command(self, path: str, *arguments: str) -> str:
        """Run a command of one of the two programs as an administrator, and return its output."""
        return run(path, *arguments, PUBSUB_BROKERS=",".join(map(self.url, BROKERS)), PUBSUB_TOKEN=self._ticket)

    def send(
        self, method: str, path: str, *, broker: int | None = None, admin: bool = False, **options: Any
    ) -> httpx.Response | None:
        """Send one request, by default to the next broker in turn. Return None where a client is expected to retry."""
        broker = broker or BROKERS[next(self._turns) % len(BROKERS)]
        token = self._ticket if admin else self._token
        headers = {"Authorization": f"Bearer {token}", **options.pop("headers", {})}
        try:
            response = self._http.request(method, self.url(broker) + path, headers=headers, **options)
        except httpx.TransportError:
            return None
        return None if response.status_code in (503, 504) else response

    def retry(self, method: str, path: str, **options: Any) -> httpx.Response:
        """Repeat an idempotent request until its outcome is known."""
        return eventually(f"{method} {path} gets a response", lambda: self.send(method, path, **options), DEADLINE)

    def call(self, method: str, path: str, **options: Any) -> Any:
        """Repeat an idempotent request until it succeeds, and return the body of the response."""
        return body(self.retry(method, path, **options))

    def records(self, topic: str, broker: int | None = None) -> list[dict[str, Any]]:
        """Return all records of a topic; with `broker`, those of its own replicas."""
        found: list[dict[str, Any]] = []
        for partition in self.call("GET", f"/admin/topics/{topic}", admin=True)["partitions"]:
            query = {"partition": partition["id"], "from": 0, "max_records": 1_000, "local": broker is not None}
            while page := self.call("GET", f"/topics/{topic}/records", broker=broker, params=query)["records"]:
                found += page
                query["from"] = page[-1]["offset"] + 1
        return found

    def url(self, broker: int) -> str:
        """Return the address of a broker's HTTP port."""
        return f"http://127.0.0.1:{self._ports[broker][0]}"

    def kafka_settings(self, outside: int | None = None) -> dict[str, Any]:
        """Return the settings that connect a Kafka client; with `outside`, one that reaches only that broker."""
        ports = [self._ports[outside][3]] if outside else [ports[2] for ports in self._ports.values()]
        return {
            "bootstrap.servers": ",".join(f"127.0.0.1:{port}" for port in ports),
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": "PLAIN",
            "sasl.username": "load",
            "sasl.password": self._token,
            "reconnect.backoff.max.ms": 1_000,
            # Lost connections are expected.
            "log_level": 2,
        }

    def feature_levels(self) -> set[int]:
        """Return the feature levels in the brokers' copies of the cluster's metadata."""
        found = set()
        for broker in BROKERS:
            path = self.directory / f"broker-{broker}" / "meta.sqlite"
            with closing(sqlite3.connect(f"{path.as_uri()}?mode=ro", uri=True)) as file:
                (image,) = file.execute("SELECT image FROM accepted").fetchone()
            found.add(int(json.loads(image)["feature_level"]))
        return found

    def wait_feature_level(self, level: int) -> None:
        """Wait until all brokers have stored this feature level."""
        eventually(f"feature level {level} is reached", lambda: self.feature_levels() == {level} or None, DEADLINE)

    def log(self, name: str) -> str:
        """Return the end of a process's log."""
        return "\n".join((self.directory / f"{name}.log").read_text(errors="replace").splitlines()[-30:])


def body(response: httpx.Response) -> Any:
    """Return the body of a response that must be a success."""
    broker = response.headers.get("X-Pubsub-Broker")
    assert response.is_success, f"{response.request.method} {response.url}: broker {broker} returned {response.text}"
    return response.json()
