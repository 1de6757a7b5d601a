#!/usr/bin/env python3
"""Check that `pubsub mirror` copies 10 MB/s on 100 partitions over a 50 ms round trip, with under 2 s of lag and in 256 MiB.

Needs Linux. Each broker stores all records, so TMPDIR needs 1.5 GB per minute and pair of brokers. PUBSUB_PROGRAM names
the program. The processes listen on loopback, on the 100 ports from PORT_BASE (28500).
"""

from __future__ import annotations

import argparse
import contextlib
import hashlib
import json
import os
import queue
import socket
import struct
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Any

from brokers import HOST, call, peak_mib, start, wait_until

PORT = int(os.environ.get("PORT_BASE", "28500"))
TOPIC = "mirrored"
BATCH_TYPE = "application/vnd.pubsub.batch"
HEADER_BYTES = 68
VALUE_BYTES = 1_000
MB = 1_000_000
LAG_SECONDS_MAX = 2
MEMORY_MIB_MAX = 256
# These two are primes, so that all partitions are sampled, and each gets different batches.
SAMPLE_EVERY = 7
DISTINCT_BATCHES = 11


def background(work: Callable[..., None], *arguments: object) -> None:
    threading.Thread(target=work, args=arguments, daemon=True).start()


class Link:
    """Proxies that delay all bytes by half a round trip each way. They keep reading meanwhile, so throughput is not limited."""

    def __init__(self, round_trip: float) -> None:
        self.round_trip = round_trip
        self.bytes = 0
        self.lock = threading.Lock()

    def proxy(self, port: int, to: int) -> None:
        background(self.accept, socket.create_server((HOST, port)), to)

    def accept(self, listener: socket.socket, to: int) -> None:
        while True:
            background(self.connect, listener.accept()[0], to)

    def connect(self, client: socket.socket, to: int) -> None:
        time.sleep(self.round_trip)  # TCP's handshake.
        with contextlib.suppress(OSError), client, socket.create_connection((HOST, to)) as server:
            for end in (client, server):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            background(self.forward, client, server)
            self.forward(server, client)

    def forward(self, source: socket.socket, target: socket.socket) -> None:
        in_flight: queue.Queue[tuple[float, bytes]] = queue.Queue(4_096)
        background(self.receive, source, in_flight)
        with contextlib.suppress(OSError):
            while True:
                due, data = in_flight.get()
                time.sleep(max(0, due - time.monotonic()))
                if not data:
                    target.shutdown(socket.SHUT_WR)
                    return
                target.sendall(data)

    def receive(self, source: socket.socket, in_flight: queue.Queue[tuple[float, bytes]]) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(256 * 1_024):
                in_flight.put((time.monotonic() + self.round_trip / 2, data))
                with self.lock:
                    self.bytes += len(data)
        in_flight.put((0, b""))


class Cluster:
    """Broker N listens on the base port plus N. With a link, it advertises its proxy, so that the mirror cannot bypass that."""

    def __init__(self, stack: contextlib.ExitStack, base: int, brokers: int, link: Link | None = None) -> None:
        data = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.base, self.first, self.urls = base, base + 1, []
        ids = range(1, brokers + 1)
        voters = ",".join(map(str, ids[: 3 if brokers > 2 else 1]))
        start(stack, ["run-discovery"], {"DISCOVERY_PORT": base, "GENESIS_VOTERS": voters})

        for broker in ids:
            advertised = base + broker + (20 if link else 0)
            if link:
                link.proxy(advertised, base + broker)
            self.urls.append(f"http://{HOST}:{advertised}")
            environment: dict[str, object] = {
                "BROKER_ID": broker,
                "BROKER_HTTP_PORT": base + broker,
                "BROKER_API_BASE": self.urls[-1],
                "ELECTION_PORT": base + 10 + broker,
                "DISCOVERY_URL": f"http://{HOST}:{base}",
                "VOTERS": voters,
                "PUBSUB_DATA_DIR": data / str(broker),
            }
            start(stack, ["run-broker"], environment)
        for broker in ids:
            wait_until(lambda port=base + broker: call(port, "GET", "/readyz"))

    def leaders(self) -> list[int]:
        """Return the port of each partition's leader, or nothing while one is missing."""
        partitions = json.loads(call(self.first, "GET", f"/admin/topics/{TOPIC}"))["partitions"]
        leaders = [partition["leader"] for partition in partitions]
        return [self.base + leader for leader in leaders] if all(leaders) else []

    def copy(self) -> dict[str, Any]:
        """Return how current the mirror is."""
        return dict(json.loads(call(self.first, "GET", f"/admin/topics/{TOPIC}"))["mirror"]["copy"])


def crc32c(data: bytes) -> int:
    table = list(range(256))
    for _ in range(8):
        table = [(entry >> 1) ^ (0x82F63B78 if entry & 1 else 0) for entry in table]
    crc = 0xFFFFFFFF
    for byte in data:
        crc = table[(crc ^ byte) & 0xFF] ^ (crc >> 8)
    return crc ^ 0xFFFFFFFF


def random_batch(records: int) -> bytes:
    """Encode a batch as docs/internals/record-batch.md describes. It has no producer, so it can be published many times."""
    frames = (struct.pack("<IIIBII", 17 + VALUE_BYTES, index, 0, 2, 0, 0) + os.urandom(VALUE_BYTES) for index in range(records))
    checked = struct.pack("<HHI20x", 0, 0, records) + b"".join(frames)
    return struct.pack("<4sI28xI", b"PSB1", 40 + len(checked), crc32c(checked)) + checked


def lag(port: int, partition: int, offset: int, acknowledged: float) -> float:
    """Return the time from a record's acknowledgement until the target serves it."""
    path = f"/topics/{TOPIC}/records?partition={partition}&from={offset}&max_records=1&wait_ms=1000"
    wait_until(lambda: json.loads(call(port, "GET", path))["records"], acknowledged + 60 - time.monotonic())
    return time.monotonic() - acknowledged


def load(options: argparse.Namespace, sources: list[int], targets: list[int]) -> tuple[int, float, list[float]]:
    """Publish at a steady rate. Return the number of records, the seconds that it took, and the sorted lags."""
    batches = [random_batch(options.batch) for _ in range(DISTINCT_BATCHES)]
    interval = options.batch * VALUE_BYTES / (options.rate * MB)
    count = round(options.seconds / interval)
    samples: list[Future[float]] = []

    with ThreadPoolExecutor(64) as readers, ThreadPoolExecutor(32) as publishers:

        def publish(number: int) -> None:
            partition = number % len(sources)
            path = f"/topics/{TOPIC}/publish?partition={partition}"
            stored = json.loads(call(sources[partition], "POST", path, batches[number % len(batches)], BATCH_TYPE))
            if number % SAMPLE_EVERY == 0:
                samples.append(readers.submit(lag, targets[partition], partition, stored["base_offset"], time.monotonic()))

        began, publishes = time.monotonic(), []
        for number in range(count):
            time.sleep(max(0, began + number * interval - time.monotonic()))
            publishes.append(publishers.submit(publish, number))
        for published in publishes:
            published.result()
        seconds = time.monotonic() - began

    return count * options.batch, seconds, sorted(sample.result() for sample in samples)


def content(port: int, partition: int) -> tuple[int, bytes]:
    """Return a partition's end, and a hash of its offsets, timestamps and records."""
    end, digest = 0, hashlib.sha256()
    path = f"/topics/{TOPIC}/records?partition={partition}&max_records=1000&from="
    while page := memoryview(call(port, "GET", f"{path}{end}", media_type=BATCH_TYPE)):
        while page:
            length, offset, timestamp, count = struct.unpack_from("<4xIQ4xq16xI", page)
            digest.update(struct.pack("<Qq", offset, timestamp))
            digest.update(page[HEADER_BYTES:length])
            end, page = offset + count, page[length:]
    return end, digest.digest()


def check(text: str, holds: bool) -> bool:
    print(text if holds else f"FAILED: {text}", flush=True)
    return holds


def measure(options: argparse.Namespace, stack: contextlib.ExitStack) -> list[bool]:
    link = Link(options.round_trip_ms / 1_000)
    source, target = Cluster(stack, PORT, options.brokers, link), Cluster(stack, PORT + 50, options.brokers)
    replicas = min(options.brokers, 3)
    create = f"/admin/topics?name={TOPIC}&partitions={options.partitions}&rf={replicas}&wait=ready"
    wait_until(lambda: call(source.first, "POST", create))

    clusters = ["--source", ",".join(source.urls), "--brokers", ",".join(target.urls)]
    mirror = start(stack, ["mirror", "run", *clusters, "--topic", TOPIC, "--rf", str(replicas)], {})
    wait_until(lambda: target.copy()["has_snapshot"])
    sources, targets = wait_until(source.leaders), wait_until(target.leaders)

    records, seconds, lags = load(options, sources, targets)
    ended = time.monotonic()
    wait_until(lambda: (time.monotonic() - ended) * 1_000 > target.copy()["snapshot_age_ms"] + 1_000)
    memory = peak_mib(mirror)

    originals = [content(port, partition) for partition, port in enumerate(sources)]
    copies = [content(port, partition) for partition, port in enumerate(targets)]
    equal = sum(original == copy for original, copy in zip(originals, copies))
    copied = sum(end for end, _ in copies)
    rate = records * VALUE_BYTES / MB / seconds
    spread = f"median {lags[len(lags) // 2]:.2f} s, p99 {lags[len(lags) * 99 // 100]:.2f} s, maximum {lags[-1]:.2f} s"
    return [
        check(f"published: {rate:.2f} MB/s for {seconds:.0f} s (at least 98 % of {options.rate})", rate >= options.rate * 0.98),
        check(f"sent over the {options.round_trip_ms} ms round trip: {link.bytes // MB} MB", link.bytes >= records * VALUE_BYTES),
        check(f"lag in {len(lags)} samples: {spread} (limit {LAG_SECONDS_MAX})", lags[-1] < LAG_SECONDS_MAX),
        check(f"peak memory of the mirror: {memory:.0f} MiB (limit {MEMORY_MIB_MAX})", memory < MEMORY_MIB_MAX),
        check(f"copied records: {copied} of {records}", copied == records),
        check(f"equal partitions: {equal} of {options.partitions}", equal == options.partitions),
    ]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("--brokers", type=int, choices=range(1, 10), default=1, help="brokers per cluster; up to 3 hold replicas")
    parser.add_argument("--seconds", type=int, default=60, help="duration of the load")
    parser.add_argument("--rate", type=float, default=10, help="MB of values per second")
    parser.add_argument("--partitions", type=int, default=100, help="partitions of the topic")
    parser.add_argument("--batch", type=int, default=100, help="records of 1 kB per publish")
    parser.add_argument("--round-trip-ms", type=int, default=50, help="between the mirror and the source")
    options = parser.parse_args()
    with contextlib.ExitStack() as stack:
        return int(not all(measure(options, stack)))


if __name__ == "__main__":
    sys.exit(main())
