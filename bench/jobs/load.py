"""The same load as load.mjs, from 64 threads with the Python client."""

from __future__ import annotations

import itertools
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from pubsub_client import Client

CONCURRENCY = 64
JOB = {"text": "x" * 89}


def publish(client: Client, seconds: float) -> int:
    producer = client.producer("jobs")
    producer.publish(JOB)
    print("ready", flush=True)
    until = time.monotonic() + seconds

    def call(_: int) -> int:
        count = 0
        while time.monotonic() < until:
            producer.publish(JOB)
            count += 1
        return count

    with ThreadPoolExecutor(CONCURRENCY) as callers:
        return sum(callers.map(call, range(CONCURRENCY)))


def work(client: Client, jobs: int) -> None:
    handled = itertools.count(1)

    def handle(_: object) -> None:
        if next(handled) == jobs:
            print(jobs, flush=True)

    client.work("jobs", "workers", handle, workers=CONCURRENCY)


def main() -> None:
    _, addresses, seconds = sys.argv[1:]
    with Client(addresses.split(",")) as client:
        published = publish(client, float(seconds))
        print(published, flush=True)
        work(client, published)


if __name__ == "__main__":
    main()
