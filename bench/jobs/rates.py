"""Compare 64 concurrent publishers, and a worker with concurrency 64, with NATS and BullMQ."""

from __future__ import annotations

import os
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from statistics import median

import servers
from brokers import PROGRAM, cpu_seconds

HERE = Path(__file__).resolve().parent
SECONDS = os.environ.get("SECONDS_EACH", "5")
DEADLINE_SECONDS = 300
LOADS: dict[str, list[object]] = {"JavaScript": ["node", HERE / "load.mjs"], "Python": [sys.executable, HERE / "load.py"]}
#: For each phase, the most CPU time per job relative to NATS.
CPU_RATIOS_MAX = {"publish": 1.5, "work": 1.0}
RATE_RATIO_MIN = 0.7


@dataclass(frozen=True)
class Setup:
    name: str
    start: Callable[[ExitStack, Path], servers.Servers]
    language: str = "JavaScript"
    clients: Path = HERE.parents[1] / "clients"


@dataclass(frozen=True)
class Result:
    jobs_per_second: float
    #: The CPU time of all servers for one job.
    cpu_us: float


def measure(setup: Setup) -> dict[str, Result]:
    with tempfile.TemporaryDirectory() as data, ExitStack() as stack:
        running = setup.start(stack, Path(data))
        command = [*LOADS[setup.language], running.system, ",".join(running.addresses), SECONDS]
        load = servers.spawn(stack, command, CLIENTS=str(setup.clients), PYTHONPATH=str(setup.clients / "python/src"))
        stack.callback(load.kill)
        deadline = threading.Timer(DEADLINE_SECONDS, load.kill)
        stack.callback(deadline.cancel)
        deadline.start()

        servers.read_line(load)
        results = {}
        for phase in CPU_RATIOS_MAX:
            began, cpu_before = time.monotonic(), cpu_seconds(*running.pids)
            jobs = int(servers.read_line(load))
            results[phase] = Result(jobs / (time.monotonic() - began), 1e6 * (cpu_seconds(*running.pids) - cpu_before) / jobs)
        return results


def setups_of(name: str, program: str, clients: Path) -> list[Setup]:
    one, three = partial(servers.pubsub, program, 1), partial(servers.pubsub, program, 3)
    return [
        Setup(f"{name}, 3 brokers", three, clients=clients),
        Setup(f"{name}, 1 broker", one, clients=clients),
        Setup(f"{name}, 3 brokers, Python", three, "Python", clients),
    ]


def main() -> int:
    nats, bullmq = Setup("NATS, 3 servers", servers.nats), Setup("BullMQ", servers.redis)
    three, one, python = setups_of("Pubsub", PROGRAM, Setup.clients)
    setups = [nats, three, one, bullmq, python]
    if released := os.environ.get("PUBSUB_RELEASED_PROGRAM"):
        setups += setups_of("Last release", released, Path(os.environ["JOBS_CACHE"]) / "clients")
    rounds = [{setup: measure(setup) for setup in setups} for _ in range(servers.ROUNDS)]

    misses = []
    for phase, cpu_ratio_max in CPU_RATIOS_MAX.items():
        print(f"\n{phase:32}    jobs/s  ÷ BullMQ    CPU µs    ÷ NATS")
        for setup in setups:
            rate = median(results[setup][phase].jobs_per_second for results in rounds)
            rate_ratio = median(results[setup][phase].jobs_per_second / results[bullmq][phase].jobs_per_second for results in rounds)
            cpu = median(results[setup][phase].cpu_us for results in rounds)
            cpu_ratio = median(results[setup][phase].cpu_us / results[nats][phase].cpu_us for results in rounds)
            print(f"{setup.name:32}{rate:10.0f}{rate_ratio:10.2f}{cpu:10.0f}{cpu_ratio:10.2f}")
            if setup == three and cpu_ratio > cpu_ratio_max:
                misses.append(f"{phase}: the CPU time per job is above {cpu_ratio_max} times that of NATS")
            if setup == one and rate_ratio < RATE_RATIO_MIN:
                misses.append(f"{phase}: the rate is below {RATE_RATIO_MIN} times that of BullMQ")
    print("", *misses, sep="\n")
    return 1 if misses else 0


if __name__ == "__main__":
    sys.exit(main())
