"""Check that a take among 1,000 idle topics costs at most twice one among 10, in time and in the broker's CPU time."""

from __future__ import annotations

import json
import os
import sys
import tempfile
import time
from pathlib import Path
from statistics import median

from brokers import PROGRAM, call, cpu_seconds, single_broker, wait_until
from pubsub_client import Client
from servers import PORT, ROUNDS, URL

#: Long enough to include the periodic work for idle topics.
SECONDS = 10
RATIO_MAX = 2


def run_job(client: Client) -> float:
    """Publish, take and acknowledge a job, and return the duration of the take."""
    call(PORT, "POST", "/topics/jobs.0/publish", b'{"value": 1}')
    began = time.monotonic()
    [job] = client.take("jobs.*", "workers")
    seconds = time.monotonic() - began
    client.ack(job.topic, "workers", done=[job])
    return seconds


def measure(program: str, topics: int) -> tuple[float, float]:
    """Return the mean duration of a take, and the broker's CPU time per job."""
    body = json.dumps({"topics": [{"name": f"jobs.{number}", "rf": 1} for number in range(topics)]}).encode()
    with tempfile.TemporaryDirectory() as data, single_broker(PORT, Path(data), program) as pid, Client(URL) as client:
        wait_until(lambda: all("done" in result for result in json.loads(call(PORT, "POST", "/admin/topics:batch", body))["results"]))
        client.take("jobs.*", "workers", wait=3)

        takes, until, cpu_before = [], time.monotonic() + SECONDS, cpu_seconds(pid)
        while time.monotonic() < until:
            takes.append(run_job(client))
        return sum(takes) / len(takes), (cpu_seconds(pid) - cpu_before) / len(takes)


def compare(name: str, program: str) -> bool:
    rounds = [(measure(program, 10), measure(program, 1_000)) for _ in range(ROUNDS)]
    duration, cpu = (median(many[index] / few[index] for few, many in rounds) for index in range(2))
    print(f"{name}, 1,000 idle topics ÷ 10: {duration:.2f} times as long, {cpu:.2f} times the CPU time (limit {RATIO_MAX})")
    return max(duration, cpu) <= RATIO_MAX


def main() -> int:
    if released := os.environ.get("PUBSUB_RELEASED_PROGRAM"):
        compare("Last release", released)
    return 0 if compare("Pubsub", PROGRAM) else 1


if __name__ == "__main__":
    sys.exit(main())
