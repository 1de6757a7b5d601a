"""The Python client as a small program: `driver.py sync|async MODE BROKERS TOPIC [GROUP]`. `stage.py` describes the modes."""

from __future__ import annotations

import asyncio
import os
import sys
import time
from collections.abc import AsyncGenerator, Generator
from contextlib import aclosing, closing, suppress
from typing import Any

from pubsub_client import (
    AsyncClient,
    Client,
    Delivery,
    OutcomeUnknown,
    PubsubError,
    Record,
    TakenRecord,
)

DEADLINE = float(os.environ.get("DEADLINE_MS", "30000")) / 1000
GRACE: dict[str, Any] = {"grace_period": float(os.environ["GRACE_MS"]) / 1000} if "GRACE_MS" in os.environ else {}
PRIORITY = "PRIORITY" in os.environ
KEYED: dict[str, Any] = {"idempotency_key": os.environ.get("KEY"), "delay": float(os.environ.get("DELAY_MS", "0")) / 1000}
READER, WAY = os.environ.get("READER"), os.environ.get("WAY", "")
DURATIONS = {"slow": 1, "hang": 3600}


def report(line: str) -> None:
    print(line, flush=True)


def report_error(error: PubsubError) -> None:
    print(error, file=sys.stderr)
    report("unknown" if isinstance(error, OutcomeUnknown) else "failed")


def report_delivery(delivery: Delivery) -> None:
    if delivery.offset is not None:
        report(f"{delivery.partition}:{delivery.offset}")
    report(delivery.id or "")
    report("duplicate" if delivery.duplicate else "stored")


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


def open_reader(client: Client | AsyncClient, topic: str, group: str) -> Any:
    return client.stream(topic, group=group) if READER == "stream" else client.consumer(topic, group=group)


def is_last(record: Record) -> bool:
    """Print a record, and return whether to leave the loop at it; raise if that is the way."""
    report(record.value)
    if record.value == "stop" and WAY in ("error", "caught"):
        raise ValueError("boom")
    return bool(record.value == "stop")


def records_of(reader: Any) -> Generator[Record]:
    while READER == "poll":
        yield from reader.poll()
    yield from reader


def leave(reader: Any) -> None:
    def generate() -> Generator[Record]:
        with reader:
            yield from records_of(reader)

    # A thread cannot be cancelled, so its generator is closed instead.
    if WAY in ("generator", "cancel"):
        with closing(generate()) as records:
            any(map(is_last, records))
        return

    with reader, suppress(*([] if WAY == "error" else [ValueError, KeyboardInterrupt])):
        for record in records_of(reader):
            if not is_last(record):
                continue
            if WAY == "return":
                return
            if WAY == "break":
                break
            time.sleep(DURATIONS["hang"])


async def records_of_async(reader: Any) -> AsyncGenerator[Record]:
    while READER == "poll":
        for record in await reader.poll():
            yield record
    async for record in reader:
        yield record


async def leave_async(reader: Any) -> None:
    async def generate() -> AsyncGenerator[Record]:
        async with reader:
            async for record in records_of_async(reader):
                yield record

    if WAY == "generator":
        async with aclosing(generate()) as records:
            async for record in records:
                if is_last(record):
                    return

    async with reader:
        with suppress(*([] if WAY == "error" else [ValueError, TimeoutError])):
            async for record in records_of_async(reader):
                if not is_last(record):
                    continue
                if WAY == "return":
                    return
                if WAY == "break":
                    break
                async with asyncio.timeout(0 if WAY == "cancel" else None):
                    await asyncio.sleep(DURATIONS["hang"])


def run(mode: str, brokers: str, topic: str, group: str = "") -> None:
    def handle(record: TakenRecord) -> None:
        time.sleep(start(record))
        report(f"done {record.value}")

    client = Client(brokers)
    if mode == "work":
        client.work(topic, group, handle, priority=PRIORITY, **GRACE)
    elif mode == "leave":
        leave(open_reader(client, topic, group))
    elif mode == "stream":
        for record in client.stream(topic, group=group):
            report(record.value)
    elif mode == "publish-keyed":
        report_delivery(client.producer(topic).publish(input(), **KEYED))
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
    elif mode == "leave":
        await leave_async(open_reader(client, topic, group))
    elif mode == "stream":
        async for record in client.stream(topic, group=group):
            report(record.value)
    elif mode == "publish-keyed":
        report_delivery(await client.producer(topic).publish(await asyncio.to_thread(input), **KEYED))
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
