"""The Python client as a small program: `driver.py sync|async MODE BROKERS TOPIC [GROUP]`. `stage.py` describes the modes."""

from __future__ import annotations

import asyncio
import os
import sys
import time
from typing import Any

from pubsub_client import (
    AsyncClient,
    Client,
    OutcomeUnknown,
    PubsubError,
    Record,
    TakenRecord,
)

DEADLINE = float(os.environ.get("DEADLINE_MS", "30000")) / 1000
GRACE: dict[str, Any] = {"grace_period": float(os.environ["GRACE_MS"]) / 1000} if "GRACE_MS" in os.environ else {}
PRIORITY = "PRIORITY" in os.environ
DURATIONS = {"slow": 1, "hang": 3600}


def report(line: str) -> None:
    print(line, flush=True)


def report_error(error: PubsubError) -> None:
    print(error, file=sys.stderr)
    report("unknown" if isinstance(error, OutcomeUnknown) else "failed")


def process(record: Record, topic: str) -> None:
    if record.value == "fail":
        raise ValueError("boom")
    report(f"{record.topic}\t{record.value}" if "*" in topic else record.value)


def start(record: TakenRecord) -> float:
    """Begin a job, and return how long it takes."""
    report(f"start {record.value} {record.attempt}")
    if record.value == "fail":
        raise KeyError("boom")
    if record.value == "panic":
        sys.exit("boom")
    return DURATIONS.get(record.value, 0)


def run(mode: str, brokers: str, topic: str, group: str = "") -> None:
    def handle(record: TakenRecord) -> None:
        time.sleep(start(record))
        report(f"done {record.value}")

    client = Client(brokers)
    if mode == "work":
        client.work(topic, group, handle, priority=PRIORITY, **GRACE)
    elif mode == "consume":
        with client.consumer(topic, group=group) as consumer:
            try:
                while True:
                    for record in consumer.poll():
                        process(record, topic)
            finally:
                consumer.close()
    else:
        producer = client.producer(topic, idempotent=mode == "publish", deadline=DEADLINE)
        for line in sys.stdin:
            try:
                producer.publish(line.strip())
                report("stored")
            except PubsubError as error:
                report_error(error)


async def run_async(mode: str, brokers: str, topic: str, group: str = "") -> None:
    async def handle(record: TakenRecord) -> None:
        await asyncio.sleep(start(record))
        report(f"done {record.value}")

    client = AsyncClient(brokers)
    if mode == "work":
        await client.work(topic, group, handle, priority=PRIORITY, **GRACE)
    elif mode == "consume":
        async with client.consumer(topic, group=group) as consumer:
            try:
                while True:
                    for record in await consumer.poll():
                        process(record, topic)
            finally:
                await consumer.close()
    else:
        producer = client.producer(topic, idempotent=mode == "publish", deadline=DEADLINE)
        while line := await asyncio.to_thread(sys.stdin.readline):
            try:
                await producer.publish(line.strip())
                report("stored")
            except PubsubError as error:
                report_error(error)


if sys.argv[1] == "async":
    asyncio.run(run_async(*sys.argv[2:]))
else:
    run(*sys.argv[2:])
