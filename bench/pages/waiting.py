"""Check what waiting readers cost: long polls a publisher, and an idle stream its phone."""

from __future__ import annotations

import asyncio
import json
import multiprocessing
import socket
import sys
import time
from statistics import median

from brokers import HOST
from inbox import ROUNDS, batches, cluster, publish, report

READERS = 2_000
#: The time for the readers to connect, and then for the measurement.
SECONDS = 8
IDLE_SECONDS = 60


def request(path: str) -> bytes:
    return f"GET {path} HTTP/1.1\r\nhost: {HOST}\r\n\r\n".encode()


async def follow(port: int, query: str, polls: bool) -> None:
    reader, writer = await asyncio.open_connection(HOST, port)
    if not polls:
        writer.write(request(f"/topics/inbox/stream?from=earliest{query}"))
        while await reader.read(1 << 16):
            pass
        raise OSError("a stream has ended")

    offset = 0
    while True:
        writer.write(request(f"/poll?topic=inbox&from_offset={offset}{query}"))
        head = await reader.readuntil(b"\r\n\r\n")
        length = int(head.partition(b"content-length:")[2].split()[0])
        offset = json.loads(await reader.readexactly(length))["next_offset"]


def run_readers(ports: list[int], is_keyed: bool, polls: bool) -> None:
    async def run() -> None:
        await asyncio.gather(*(follow(ports[key % len(ports)], f"&key={key}" if is_keyed else "", polls) for key in range(READERS)))

    asyncio.run(run())


def publish_p50(is_keyed: bool, polls: bool) -> float:
    with cluster("partitions=1") as (ports, _):
        readers = multiprocessing.Process(target=run_readers, args=(ports, is_keyed, polls))
        readers.start()
        try:
            time.sleep(SECONDS)
            durations: list[float] = []
            until = time.monotonic() + SECONDS
            while (began := time.monotonic()) < until:
                publish(ports[0], json.dumps({"key": str(len(durations) % READERS), "value": "hi"}).encode())
                durations.append(time.monotonic() - began)
            if not readers.is_alive():
                raise OSError("a reader has failed")
            return median(durations)
        finally:
            readers.kill()
            readers.join()


def idle_rate() -> float:
    """Return the bytes per second of a stream, including its start, while other keys move all its offsets."""
    bodies = batches()
    with cluster("partitions=48") as (ports, _), socket.socket() as stream:
        for body in bodies[:50]:
            publish(ports[0], body)
        stream.settimeout(20)
        stream.connect((HOST, ports[0]))
        stream.sendall(request("/topics/inbox/stream?from=latest&key=idle&format=compact"))
        began, received = time.monotonic(), 0
        while time.monotonic() - began < IDLE_SECONDS:
            publish(ports[0], bodies.pop())
            data = stream.recv(1 << 16)
            if not data:
                raise OSError("the stream has ended")
            received += len(data)
        return received / (time.monotonic() - began)


def main() -> int:
    results = []
    for name, is_keyed in [("each with its own key", True), ("all for every record", False)]:
        ratio = median(publish_p50(is_keyed, polls=True) / publish_p50(is_keyed, polls=False) for _ in range(ROUNDS))
        results.append(report(f"Publish p50 beside {READERS} long polls ÷ beside streams, {name}", ratio, most=4))
    results.append(report("An idle stream of 48 partitions, B/s", idle_rate(), most=50))
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
