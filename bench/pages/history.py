"""Check what a key's last 20 records cost among two million, and what their index costs publishers."""

from __future__ import annotations

import json
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import cycle
from statistics import median
from threading import Barrier

from brokers import call, statistic, wait_until
from inbox import ROUNDS, batches, cluster, issue_token, publish, report

LAST = 20
PAGES = 1_000
PUBLISHERS = 8
RETRY_AFTER_SECONDS = 1
GIVE_UP_SECONDS = 60


def fill(ports: list[int], bodies: list[bytes]) -> float:
    """Publish `LAST` records for each key. Return the time until no broker reports that its index is behind."""
    began = time.monotonic()
    with ThreadPoolExecutor(PUBLISHERS) as pool:
        list(pool.map(partial(publish, ports[0]), bodies * LAST))
    wait_until(lambda: all(b"\npubsub_key_index_lag 0\n" in call(port, "GET", "/metrics", media_type="text/plain") for port in ports))
    return time.monotonic() - began


def load_page(port: int, token: str) -> float:
    began = time.monotonic()
    missing, before = LAST, ""
    while True:
        try:
            page = json.loads(call(port, "GET", f"/topics/inbox/records?last={missing}&token={token}{before}"))
        except OSError as error:
            # A broker refuses a read that has waited too long for memory, and the clients repeat it.
            if "OVERLOADED" not in str(error) or time.monotonic() - began > GIVE_UP_SECONDS:
                raise
            time.sleep(RETRY_AFTER_SECONDS)
            continue

        missing -= len(page["records"])
        if not missing:
            return time.monotonic() - began
        before = f"&before={page['before']}"


def measure(bodies: list[bytes]) -> tuple[float, float, float, float]:
    with cluster("index_keys=false") as (ports, _):
        plain_seconds = fill(ports, bodies)

    with cluster("index_keys=true") as (ports, pids):
        indexed_seconds = fill(ports, bodies)
        tokens = [issue_token(ports[0], key) for key in range(PAGES)]

        single = []
        for token in tokens[:50]:
            read_before = sum(statistic(pid, "io", "rchar") for pid in pids)
            seconds = load_page(ports[0], token)
            single.append((seconds, sum(statistic(pid, "io", "rchar") for pid in pids) - read_before))
        seconds, read = map(median, zip(*single))

        began = time.monotonic()
        with ThreadPoolExecutor(PAGES, initializer=Barrier(PAGES).wait) as pool:
            list(pool.map(load_page, cycle(ports), tokens))
        return seconds, read, time.monotonic() - began, plain_seconds / indexed_seconds


def main() -> int:
    bodies = batches()
    rounds = [measure(bodies) for _ in range(ROUNDS)]
    print("Rounds:", *(f"{together:.1f} s at once, ratio {ratio:.2f};" for _, _, together, ratio in rounds))
    seconds, read, together, ratio = map(median, zip(*rounds))
    results = [
        report(f"The last {LAST} of a key, ms", seconds * 1e3, most=50),
        report("The same, MB read", read / 1e6, most=5),
        report(f"{PAGES} such page loads at once, s", together, most=10),
        report("Publish throughput with the index ÷ without", ratio, least=0.85),
    ]
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
