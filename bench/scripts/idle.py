#!/usr/bin/env python3
"""Check that idle objects take memory and CPU time only in proportion to their number.

Each kind is created in a broker of its own: first the usual number, and then ten times as many. Needs Linux.
PUBSUB_PROGRAM names the program; the broker listens on PORT_BASE (28400). The arguments select kinds.
"""

from __future__ import annotations

import json
import os
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from brokers import call, cpu_seconds, single_broker, statistic, wait_until

PORT = int(os.environ.get("PORT_BASE", "28400"))
PARTITIONS = 250
#: Until queues have gone to sleep, and the allocator has returned their memory.
SETTLE_SECONDS = 45
MEASURED_SECONDS = 20
QUEUES_MIB_MAX, QUEUES_CPU_PERCENT_MAX = 40, 2
#: Twice the proportional growth.
GROWTH_MAX = 20
#: Smaller costs cannot be told from noise.
NOISE_MIB, NOISE_CPU_PERCENT = 4, 0.1


@dataclass(frozen=True)
class Cost:
    mib: float
    cpu_percent: float


def send(method: str, path: str, body: Any) -> None:
    call(PORT, method, path, json.dumps(body).encode())


def queue(number: int) -> None:
    send("POST", "/take", {"topic": "wide", "group_id": f"queue-{number}", "timeout_ms": 0})


def group(number: int) -> None:
    member = {"topic": "narrow", "group_id": f"group-{number}", "consumer_id": "only"}
    send("POST", "/subscribe", member)
    send("POST", "/commit", member | {"offset": 0})
    send("POST", "/unsubscribe", member)


def topic(number: int) -> None:
    send("POST", "/admin/topics", {"name": f"topic-{number}"})


def delayed(number: int) -> None:
    send("POST", "/topics/narrow/publish?delay_ms=86400000", {"value": number})


def grant(number: int) -> None:
    body = {"service_accounts": [f"team-{number}/worker"], "topics": ["narrow"], "allow": ["read"]}
    send("PUT", f"/admin/grants/grant-{number}", body)


def tenant(number: int) -> None:
    send("PUT", f"/admin/tenants/tenant-{number}", {"members": {"service_accounts": [f"team-{number}/*"]}})


#: How to create each kind, and its usual number.
KINDS: dict[str, tuple[Callable[[int], None], int]] = {
    "queues": (queue, 40),
    "groups": (group, 1_000),
    "topics": (topic, 500),
    "delayed": (delayed, 10_000),
    "grants": (grant, 100),
    "tenants": (tenant, 50),
}


def observe(pid: int, base: Cost) -> Cost:
    """Return what the broker takes beyond `base`, once it is idle."""
    time.sleep(SETTLE_SECONDS)
    before = cpu_seconds(pid)
    time.sleep(MEASURED_SECONDS)
    percent = 100 * (cpu_seconds(pid) - before) / MEASURED_SECONDS
    return Cost(statistic(pid, "status", "RssAnon") / 1_024 - base.mib, percent - base.cpu_percent)


def measure(kind: str, pid: int) -> bool:
    create, usual = KINDS[kind]
    wait_until(lambda: call(PORT, "POST", "/admin/topics?name=narrow&wait=ready"))
    call(PORT, "POST", f"/admin/topics?name=wide&partitions={PARTITIONS}&wait=ready")
    send("POST", "/topics/narrow/publish", {"value": 0})
    create(0)
    base = observe(pid, Cost(0, 0))

    costs = []
    for numbers in (range(1, usual), range(usual, 10 * usual)):
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(create, numbers))
        costs.append(cost := observe(pid, base))
        print(f"{numbers.stop:>7,} {kind:<8} {cost.mib:6.1f} MiB {cost.cpu_percent:5.2f} % of a core", flush=True)

    few, many = costs
    if kind == "queues" and (many.mib >= QUEUES_MIB_MAX or many.cpu_percent >= QUEUES_CPU_PERCENT_MAX):
        return False
    is_memory_linear = many.mib <= GROWTH_MAX * max(few.mib, NOISE_MIB)
    return is_memory_linear and many.cpu_percent <= GROWTH_MAX * max(few.cpu_percent, NOISE_CPU_PERCENT)


def main() -> int:
    missed = []
    for kind in sys.argv[1:] or KINDS:
        with tempfile.TemporaryDirectory() as data, single_broker(PORT, Path(data)) as pid:
            if not measure(kind, pid):
                missed.append(kind)
    if missed:
        print(f"too costly: {', '.join(missed)}")
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
