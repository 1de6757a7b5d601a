"""Check that pages which were away catch up with a busy topic that has no index."""

from __future__ import annotations

import json
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection
from itertools import cycle
from threading import Event

from brokers import HOST
from inbox import batches, cluster, issue_token, publish, report

BYTES_PER_SECOND = 6e6
AWAY_SECONDS = 25
PAGES = 100


def keep_publishing(port: int, done: Event) -> None:
    bodies = cycle(batches())
    due = time.monotonic()
    while not done.wait(due - time.monotonic()):
        body = next(bodies)
        publish(port, body)
        due += len(body) / BYTES_PER_SECOND
    if time.monotonic() - due > 1:
        raise OSError("the publisher has fallen behind")


def catch_up(port: int, token: str) -> None:
    with closing(HTTPConnection(HOST, port, timeout=AWAY_SECONDS)) as connection:
        connection.request("GET", f"/topics/inbox/stream?from=earliest&token={token}")
        if not any(b'"value":"newest"' in line for line in connection.getresponse()):
            raise OSError("a stream has ended")


def main() -> int:
    with cluster("partitions=6") as (ports, _), ThreadPoolExecutor(PAGES + 1) as pool:
        tokens = [issue_token(ports[0], key) for key in range(PAGES)]
        newest = [{"key": f"user-{key}", "value": "newest"} for key in range(PAGES)]
        done = Event()
        publisher = pool.submit(keep_publishing, ports[0], done)
        try:
            time.sleep(AWAY_SECONDS)
            publish(ports[0], json.dumps({"records": newest}).encode())
            began = time.monotonic()
            list(pool.map(catch_up, cycle(ports), tokens))
            seconds = time.monotonic() - began
        finally:
            done.set()
        publisher.result()

    # A page converges if it reads a backlog faster than the next one grows.
    name = f"{PAGES} pages read what they missed in {AWAY_SECONDS} s, s"
    return 0 if report(name, seconds, most=AWAY_SECONDS / 2) else 1


if __name__ == "__main__":
    sys.exit(main())
