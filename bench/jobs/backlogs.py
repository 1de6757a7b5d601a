"""Check that a new job is delivered promptly behind another key's backlog, and beside failed jobs.

JOBS sets the size of the backlogs.
"""

from __future__ import annotations

import json
import os
import statistics
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from brokers import call, peak_mib, single_broker, statistic, wait_until
from pubsub_client import Client
from servers import PORT, ROUNDS, URL

JOBS = int(os.environ.get("JOBS", "1000000"))
BATCH_RECORDS = 1_000
CONCURRENCY = 64
HOUR_MS = 3_600_000
DEADLINE_SECONDS = 120
FAILING_SECONDS_MAX = 600
GROWTH_MIB_MAX = 150


@dataclass(frozen=True)
class Case:
    name: str
    jobs: int
    #: How many keys the jobs have in turn; 0 for none.
    keys: int
    partitions: int = 1
    is_fair: bool = False
    #: How long failed jobs wait. Without it, jobs succeed.
    retry_ms: int | None = None
    seconds_max: float = 5


CASES = [
    Case("behind one key, fair", JOBS, 1, is_fair=True),
    Case("behind one key, ordered", JOBS, 1),
    Case("beside waiting jobs without keys", JOBS, 0, retry_ms=HOUR_MS, seconds_max=1),
    Case("beside waiting jobs with a key each, 8 partitions", JOBS, JOBS, 8, retry_ms=HOUR_MS, seconds_max=1),
    Case("beside failing keys", JOBS // 50 * 20, JOBS // 50, retry_ms=0),
    Case("beside failing keys, 8 partitions", JOBS // 50 * 20, JOBS // 50, 8, retry_ms=0),
]


def send(method: str, path: str, **body: object) -> Any:
    return json.loads(call(PORT, method, path, json.dumps(body).encode()))


def fill(case: Case) -> None:
    wait_until(lambda: call(PORT, "POST", f"/admin/topics?name=jobs&rf=1&partitions={case.partitions}&wait=ready"))
    send("PATCH", "/groups/workers", topic="jobs", fair=case.is_fair, ordered=not case.is_fair, max_attempts=0)
    for first in range(0, case.jobs, BATCH_RECORDS):
        numbers = range(first, min(first + BATCH_RECORDS, case.jobs))
        keys = (f"customer-{number % case.keys}" if case.keys else None for number in numbers)
        send("POST", "/topics/jobs/publish", records=[{"key": key, "value": "x" * 100} for key in keys])


def work(client: Client, case: Case, count: int) -> list[object]:
    """Take jobs, report their outcome, and return their keys. An ordered backlog's job stays in flight."""
    jobs = client.take("jobs", "workers", max_records=count, wait=1)
    if jobs and case.retry_ms is not None:
        client.ack("jobs", "workers", retry=jobs, delay=case.retry_ms / 1_000, reason="it is down")
    elif jobs and case.is_fair:
        client.ack("jobs", "workers", done=jobs)
    return [job.key for job in jobs]


def delay_of_new_job(client: Client, case: Case, key: str) -> float:
    began = time.monotonic()
    client.producer("jobs").publish("new", key=key)
    while key not in work(client, case, CONCURRENCY):
        if time.monotonic() - began > DEADLINE_SECONDS:
            sys.exit(f"{case.name}: the new job is blocked")
    return time.monotonic() - began


def waiting_jobs() -> int:
    return int(json.loads(call(PORT, "GET", "/groups/workers"))["work"][0]["retries"])


def measure(case: Case, data: Path) -> tuple[float, float, float]:
    """Return a new job's delay, the same after a kill, and the growth of the broker's memory."""
    with single_broker(PORT, data) as pid, Client(URL) as client:
        fill(case)
        before_mib = statistic(pid, "status", "VmRSS") / 1_024
        deadline = time.monotonic() + FAILING_SECONDS_MAX
        while case.retry_ms is not None and waiting_jobs() < (case.keys or case.jobs):
            if not work(client, case, BATCH_RECORDS) or time.monotonic() > deadline:
                sys.exit(f"{case.name}: the queue stops at {waiting_jobs()} waiting jobs")
        delay = delay_of_new_job(client, case, "first")
        growth_mib = peak_mib(pid) - before_mib
    with single_broker(PORT, data), Client(URL) as client:
        return delay, delay_of_new_job(client, case, "second"), growth_mib


def main() -> int:
    results: dict[Case, list[tuple[float, float, float]]] = {case: [] for case in CASES}
    for case in CASES * ROUNDS:
        with tempfile.TemporaryDirectory() as data:
            results[case].append(measure(case, Path(data)))

    has_passed = True
    for case, rounds in results.items():
        delay, after_kill, growth_mib = map(statistics.median, zip(*rounds, strict=True))
        print(f"{case.name}: {delay:.3f} s (limit {case.seconds_max}), {after_kill:.2f} s after a kill, {growth_mib:.0f} MiB more")
        has_passed &= delay <= case.seconds_max and growth_mib <= GROWTH_MIB_MAX
    return 0 if has_passed else 1


if __name__ == "__main__":
    sys.exit(main())
