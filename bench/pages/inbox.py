"""The cluster and the records that the measurements in this directory share."""

from __future__ import annotations

import json
import os
import random
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from urllib.parse import urlsplit

from brokers import PROGRAM, call, wait_until

ROUNDS = int(os.environ.get("ROUNDS", "3"))
KEYS = 100_000
#: With `VALUE`, a batch has just under 200 KB.
BATCH_RECORDS = 500
VALUE = "x" * 360


@contextmanager
def cluster(settings: str) -> Iterator[tuple[list[int], list[int]]]:
    """Run three brokers with the topic `inbox`, and return their ports and process ids."""
    with tempfile.TemporaryDirectory() as data:
        command = [PROGRAM, "local", "--free-ports", "--output", "json", "--topic", "", "--data", f"{data}/cluster"]
        with subprocess.Popen(command, env=os.environ | {"PUBSUB_LOG": "error"}, stdout=subprocess.PIPE) as process:
            try:
                assert process.stdout
                brokers = json.loads(process.stdout.readline())["brokers"]
                ports = [urlsplit(broker["url"]).port or 0 for broker in brokers]
                wait_until(lambda: call(ports[0], "POST", f"/admin/topics?name=inbox&rf=3&wait=ready&{settings}"))
                yield ports, [broker["pid"] for broker in brokers]
            finally:
                process.terminate()


def batches() -> list[bytes]:
    """Return request bodies that have each key once, in random order."""
    records = [{"key": f"user-{key}", "value": VALUE} for key in random.Random(1).sample(range(KEYS), KEYS)]
    return [json.dumps({"records": records[first : first + BATCH_RECORDS]}).encode() for first in range(0, KEYS, BATCH_RECORDS)]


def publish(port: int, body: bytes) -> None:
    call(port, "POST", "/topics/inbox/publish", body)


def issue_token(port: int, key: int) -> str:
    body = json.dumps({"subject": str(key), "keys": [f"user-{key}"]}).encode()
    return str(json.loads(call(port, "POST", "/topics/inbox/tokens", body))["token"])


def report(name: str, value: float, *, least: float = 0, most: float = float("inf")) -> bool:
    is_met = least <= value <= most
    print(f"{name}: {value:.3g} (required: {least or most}){'' if is_met else ' MISSED'}", flush=True)
    return is_met
