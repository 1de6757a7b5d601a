"""Runs applications, and kills the brokers that they depend on."""

from __future__ import annotations

import os
import signal
import subprocess
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import httpx
from cluster import eventually
from deployment import Deployment

DEADLINE = 120.0


class Program:
    """A process that prints `EVENT NUMBER` for what it does with each task."""

    def __init__(self, command: list[str], variables: dict[str, str]) -> None:
        self.events: Counter[str] = Counter()
        self._process = subprocess.Popen(
            command,
            env={**os.environ, **variables},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )
        threading.Thread(target=self._read, daemon=True).start()

    def _read(self) -> None:
        for line in self._process.stdout:
            self.events[line.strip()] += 1

    def feed(self, numbers: range) -> None:
        self._process.stdin.writelines(f"{number}\n" for number in numbers)
        self._process.stdin.flush()

    def await_events(self, event: str, numbers: range, deadline: float = DEADLINE) -> None:
        def has_all() -> bool | None:
            assert self._process.poll() is None, "the application has ended"
            return all(f"{event} {number}" in self.events for number in numbers) or None

        eventually(f"{event} {numbers}", has_all, deadline)

    def close(self) -> None:
        """Kill the process and its children."""
        with suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGKILL)
        self._process.wait()


def each_broker_killed(site: Deployment, before: Callable[[int], None] | None = None) -> Iterator[int]:
    """Kill one broker after another, so that a queue loses its leader and its coordinator."""
    for turn in range(len(site.cluster.urls)):
        if before:
            before(turn)
        # A dying process still accepts a connection for a moment. That would end a Celery worker
        # without the guide's workaround, like any other new connection that fails.
        with site.balancer.avoiding(site.cluster.url(turn + 1)):
            site.cluster.kill(turn + 1)
            try:
                yield turn
            finally:
                site.cluster.heal()
        eventually("the cluster is healthy", lambda: _is_healthy(site), DEADLINE)


def through_kills(site: Deployment, queue: str, submit: Callable[[range], None], worker: Program) -> None:
    """Run 600 tasks. Each broker is killed while some are under way."""
    shares = [range(first, first + 200) for first in (0, 200, 400)]
    submissions = []
    with ThreadPoolExecutor(1) as sender:

        def begin(turn: int) -> None:
            submissions.append(sender.submit(submit, shares[turn]))
            worker.await_events("done", shares[turn][1:2])

        for turn in each_broker_killed(site, begin):
            submissions[turn].result()
            worker.await_events("done", shares[turn])
    eventually("every message is deleted", lambda: site.counts(queue) == [0, 0, 0] or None, DEADLINE)


def _is_healthy(site: Deployment) -> bool | None:
    # The client's connection may have led to the killed broker.
    with suppress(httpx.TransportError):
        return site.http.get("/healthz/cluster").json().get("status") == "ok" or None
    return None
