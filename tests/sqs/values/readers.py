"""Each reader copies the `count` records of a topic to another. None names a partition."""

from __future__ import annotations

import base64
import json
import tempfile
import threading
from collections.abc import Callable
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import unquote_to_bytes

from deployment import Deployment, receive
from pubsub_client import Client
from test_protocols import read_kafka

from .programs import Language, run_cli, run_driver
from .samples import Sample
from .writers import write_http, write_kafka

#: Saves a job in the directory `$0`: a line with its variables, the key, a zero byte and the value.
SAVE_JOB = r"""{ printf '%s,%s\n%s\0' "$PUBSUB_TOMBSTONE" "$PUBSUB_KEY_ENCODING" "$PUBSUB_KEY"; cat; } >"$0/$PUBSUB_PARTITION-$PUBSUB_OFFSET" """


def _received(key: bytes, value: bytes | None) -> Sample:
    return Sample(key, "tombstone" if value is None else "binary", value)


def copy_http(query: str, site: Deployment, source: str, target: str, count: int) -> None:
    page = site.http.get(f"/topics/{source}/records?last={count}&{query}").raise_for_status().text
    # Pass the list on as text, as a program that parses no value would.
    start = page.index("[", page.index('"records"'))
    _, end = json.JSONDecoder().raw_decode(page, start)
    site.http.post(f"/topics/{target}/publish", content=f'{{"records": {page[start:end]}}}').raise_for_status()


def copy_kafka(site: Deployment, source: str, target: str, count: int) -> None:
    write_kafka(site, target, [_received(record.key(), record.value()) for record in read_kafka(site, source, count)])


def copy_sqs(site: Deployment, source: str, target: str, count: int) -> None:
    url = site.sqs.get_queue_url(QueueName=source)["QueueUrl"]
    messages = receive(site.sqs, url, count, VisibilityTimeout=600)
    write_http(site, target, [_received(it["Attributes"]["MessageGroupId"].encode(), _value_of(it)) for it in messages])


def _value_of(message: dict) -> bytes | None:
    match message.get("MessageAttributes", {}).get("Pubsub.Encoding", {}).get("StringValue"):
        case "base64":
            return base64.b64decode(message["Body"])
        case "empty":
            return b""
        case "tombstone":
            return None
    return message["Body"].encode()


def copy_cli(site: Deployment, source: str, target: str, count: int) -> None:
    printed = run_cli(site, "subscribe", source, "--from", "earliest", "--max", str(count), "--quiet", "-o", "json")
    run_cli(site, "publish", target, "--records", "--quiet", given=printed)


def copy_python(site: Deployment, source: str, target: str, count: int) -> None:
    with Client(site.cluster.urls, token=site.key.token) as client:
        client.producer(target).publish_many(client.history(source, last=count).records)


def copy_with_driver(language: Language, site: Deployment, source: str, target: str, count: int) -> None:
    run_driver(site, language, "copy", source, target)


def _work(site: Deployment, source: str, group: str, count: int, *handler: str) -> None:
    run_cli(site, "work", source, "--group", group, "--max", str(count), "--workers", "8", *handler)


def copy_exec(site: Deployment, source: str, target: str, count: int) -> None:
    jobs = []
    with tempfile.TemporaryDirectory() as directory:
        _work(site, source, target, count, "--exec", "sh", "-c", SAVE_JOB, directory)
        for file in Path(directory).iterdir():
            variables, _, rest = file.read_bytes().partition(b"\n")
            tombstone, key_encoding = variables.split(b",")
            key, _, value = rest.partition(b"\0")
            jobs.append(_received(base64.b64decode(key) if key_encoding else key, None if tombstone else value))
    write_http(site, target, jobs)


def copy_post(site: Deployment, source: str, target: str, count: int) -> None:
    jobs = []

    class Endpoint(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers.get("content-length", 0)))
            jobs.append(_received(unquote_to_bytes(self.headers["pubsub-key"]), None if "pubsub-tombstone" in self.headers else body))
            self.send_response_only(204)
            self.end_headers()

    with ThreadingHTTPServer(("127.0.0.1", 0), Endpoint) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            _work(site, source, target, count, "--post", f"http://127.0.0.1:{server.server_port}/")
        finally:
            server.shutdown()
    write_http(site, target, jobs)


READERS: dict[str, Callable[[Deployment, str, str, int], None]] = {
    "http": partial(copy_http, ""),
    "http-bytes": partial(copy_http, "value_format=bytes"),
    "kafka": copy_kafka,
    "sqs": copy_sqs,
    "cli": copy_cli,
    "python": copy_python,
    "javascript": partial(copy_with_driver, "javascript"),
    "rust": partial(copy_with_driver, "rust"),
    "exec": copy_exec,
    "post": copy_post,
}
