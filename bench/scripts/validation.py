#!/usr/bin/env python3
"""Check that a topic with a typical schema keeps half of its throughput, for batches of records of 1 KiB, over both protocols.

PUBSUB_PROGRAM names the program, which runs three brokers on free ports. ROUNDS (5) rounds publish to each topic for
SECONDS_EACH (2). With BASELINE_PROGRAM, topics without a schema are also compared with those of that program.
"""

from __future__ import annotations

import contextlib
import functools
import json
import os
import socket
import statistics
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from brokers import HOST, PROGRAM, call, wait_until

ROUNDS = int(os.environ.get("ROUNDS", "5"))
SECONDS_EACH = float(os.environ.get("SECONDS_EACH", "2"))
PUBLISHERS = 8
BATCH_RECORDS = 100
RECORD_BYTES = 1_024
RATIO_MIN = 0.5


def closed(**properties: object) -> dict[str, object]:
    return {"type": "object", "properties": properties, "required": list(properties), "additionalProperties": False}


TEXT = {"type": "string", "maxLength": 1_000}
AMOUNT = {"type": "number", "minimum": 0}
SCHEMA = closed(
    id={"type": "string", "pattern": "^ord-[0-9]+$"},
    status={"enum": ["new", "paid", "shipped"]},
    customer=closed(id={"type": "integer"}, name=TEXT, email=TEXT, address=closed(street=TEXT, city=TEXT, country=TEXT)),
    items={"type": "array", "minItems": 1, "items": closed(sku=TEXT, name=TEXT, count={"type": "integer", "minimum": 1}, price=AMOUNT)},
    total=AMOUNT,
    note=TEXT,
)


def order(number: int) -> bytes:
    address = {"street": "12 Harbour Street", "city": "Wellington", "country": "NZ"}
    value = {
        "id": f"ord-{number}",
        "status": "paid",
        "customer": {"id": number, "name": "A customer", "email": "customer@example.com", "address": address},
        "items": [{"sku": f"sku-{number}-{item}", "name": "A cast-iron pan, 28 cm", "count": 2, "price": 39.95} for item in range(8)],
        "total": 639.2,
        "note": "",
    }
    compact = functools.partial(json.dumps, separators=(",", ":"))
    return compact(value | {"note": "n" * (RECORD_BYTES - len(compact(value)))}).encode()


ORDERS = [order(number) for number in range(BATCH_RECORDS)]


def varint(number: int) -> bytes:
    encoded, rest = bytearray(), (number << 1) ^ (number >> 63)
    while rest > 0x7F:
        encoded.append(rest & 0x7F | 0x80)
        rest >>= 7
    return bytes([*encoded, rest])


def crc32c(data: bytes) -> int:
    total = 0xFFFFFFFF
    for byte in data:
        total ^= byte
        for _ in range(8):
            total = (total >> 1) ^ (0x82F63B78 * (total & 1))
    return total ^ 0xFFFFFFFF


@functools.cache
def kafka_batch() -> bytes:
    """Encode the batch once, because a Python producer would be slower than the brokers."""
    records = [b"\0\0" + varint(delta) + varint(-1) + varint(len(value)) + value + b"\0" for delta, value in enumerate(ORDERS)]
    now_ms = int(time.time() * 1_000)
    checked = struct.pack(">hiqqqhii", 0, len(records) - 1, now_ms, now_ms, -1, -1, -1, len(records))
    checked += b"".join(varint(len(record)) + record for record in records)
    return struct.pack(">qiibI", 0, len(checked) + 9, -1, 2, crc32c(checked)) + checked


@contextlib.contextmanager
def kafka_publisher(broker: dict[str, Any], topic: str) -> Iterator[Callable[[], None]]:
    name, batch = struct.pack(">h", len(topic)) + topic.encode(), kafka_batch()
    produce = struct.pack(">hhihhhii", 0, 3, 0, -1, -1, -1, 30_000, 1) + name + struct.pack(">iii", 1, 0, len(batch)) + batch
    request = struct.pack(">i", len(produce)) + produce

    def publish() -> None:
        connection.sendall(request)
        response = responses.read(int.from_bytes(responses.read(4), "big"))
        if code := struct.unpack_from(">h", response, 16 + len(name))[0]:
            raise OSError(f"Produce returned error code {code}")

    with socket.create_connection((HOST, port_of(broker["kafka"]))) as connection, connection.makefile("rb") as responses:
        yield publish


@contextlib.contextmanager
def http_publisher(broker: dict[str, Any], topic: str) -> Iterator[Callable[[], object]]:
    body = b'{"records":[' + b",".join(b'{"value":%s}' % value for value in ORDERS) + b"]}"
    yield lambda: call(port_of(broker["url"]), "POST", f"/topics/{topic}/publish", body)


PUBLISHERS_OF = {"HTTP": http_publisher, "Kafka": kafka_publisher}


def port_of(address: str) -> int:
    return int(address.rpartition(":")[2])


@contextlib.contextmanager
def first_broker(program: str) -> Iterator[dict[str, Any]]:
    """Run a cluster, and return the addresses of its first broker."""
    with tempfile.TemporaryDirectory() as data:
        command = [program, "local", "--free-ports", "--output", "json", "--data", data, "--topic", ""]
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as cluster:
            try:
                yield json.loads(next(iter(cluster.stdout or ())))["brokers"][0]
            finally:
                cluster.terminate()


def rate(broker: dict[str, Any], protocol: str, settings: dict[str, object]) -> float:
    """Return the records per second that a new topic with these settings takes."""
    port, topic = port_of(broker["url"]), "orders"
    creation = json.dumps({"name": topic, "rf": 3, "owner_id": 1, **settings}).encode()
    wait_until(lambda: call(port, "POST", "/admin/topics?wait=ready", creation))

    def publish_until(end: float) -> int:
        batches = 0
        with PUBLISHERS_OF[protocol](broker, topic) as publish:
            while time.monotonic() < end:
                publish()
                batches += 1
        return batches

    began = time.monotonic()
    with ThreadPoolExecutor(PUBLISHERS) as threads:
        batches = sum(threads.map(publish_until, [began + SECONDS_EACH] * PUBLISHERS))
    seconds = time.monotonic() - began
    call(port, "DELETE", f"/admin/topics/{topic}")
    return batches * BATCH_RECORDS / seconds


def compare(title: str, measured: Callable[[], float], reference: Callable[[], float]) -> float:
    """Print and return the median ratio of runs whose order alternates."""
    pairs = [(measured(), reference()) if turn % 2 else (reference(), measured())[::-1] for turn in range(ROUNDS)]
    ratios = sorted(first / second for first, second in pairs)
    rates = " against ".join(f"{statistics.median(side):,.0f}" for side in zip(*pairs, strict=True))
    print(f"{title}: {statistics.median(ratios):.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f}); {rates} records/s", flush=True)
    return statistics.median(ratios)


def main() -> bool:
    kafka_batch()
    enforced: dict[str, object] = {"value_format": "json", "validation": "enforce", "schema": SCHEMA}
    ratios = []
    with first_broker(PROGRAM) as broker:
        for protocol in PUBLISHERS_OF:
            plain = functools.partial(rate, broker, protocol, {})
            ratios.append(compare(f"{protocol}, schema ÷ none", functools.partial(rate, broker, protocol, enforced), plain))
            if baseline := os.environ.get("BASELINE_PROGRAM"):
                with first_broker(baseline) as other:
                    compare(f"{protocol}, no schema, this program ÷ baseline", plain, functools.partial(rate, other, protocol, {}))
    return min(ratios) >= RATIO_MIN


if __name__ == "__main__":
    sys.exit(0 if main() else f"a schema leaves less than {RATIO_MIN} of the throughput")
