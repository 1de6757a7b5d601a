"""Closing a consumer or a stream commits nothing unfinished. Against real brokers."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from collections.abc import AsyncGenerator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from cluster import Cluster, eventually
from pubsub_client import AsyncClient, Client, Record

KINDS = ["poll", "iterate", "stream"]


@pytest.fixture(autouse=True)
def records(client: Client, topic: str) -> None:
    client.producer(topic).publish_many(range(100))


def reader_of(client: Any, topic: str, kind: str) -> Any:
    return client.stream(topic, group=topic) if kind == "stream" else client.consumer(topic, group=topic)


def process(record: Record) -> None:
    if record.value == 3:
        raise KeyError("amount")


def fail_at_the_fourth(reader: Any, kind: str) -> None:
    for record in reader.poll() if kind == "poll" else reader:
        process(record)


def next_offset(client: Client, topic: str) -> int:
    return sum(int(part["committed"]) + 1 for part in client.admin.group(topic)["partitions"])


def assert_the_failed_record_comes_next(client: Client, topic: str, kind: str) -> None:
    with client.consumer(topic, group=topic, standby=False, wait=5.0) as consumer:
        assert consumer.poll()[0].value == (0 if kind == "poll" else 3)


@pytest.mark.parametrize("kind", KINDS)
def test_close_in_finally_commits_only_finished_records(client: Client, topic: str, kind: str) -> None:
    reader = reader_of(client, topic, kind)
    with pytest.raises(KeyError), closing(reader):
        fail_at_the_fourth(reader, kind)
    reader.close()
    assert_the_failed_record_comes_next(client, topic, kind)


@pytest.mark.parametrize("kind", KINDS)
def test_an_async_close_in_finally_commits_only_finished_records(cluster: Cluster, client: Client, topic: str, kind: str) -> None:
    async def scenario() -> None:
        async with AsyncClient(cluster.urls) as own:
            reader = reader_of(own, topic, kind)
            try:
                if kind == "poll":
                    for record in await reader.poll():
                        process(record)
                async for record in reader:
                    process(record)
            finally:
                await asyncio.shield(reader.close())

    with pytest.raises(KeyError):
        asyncio.run(scenario())
    assert_the_failed_record_comes_next(client, topic, kind)


@pytest.mark.parametrize("kind", KINDS)
def test_a_reader_that_is_used_again_after_a_failure_repeats_the_record(client: Client, topic: str, kind: str) -> None:
    reader = reader_of(client, topic, kind)
    for _ in range(2):
        with pytest.raises(KeyError), closing(reader):
            fail_at_the_fourth(reader, kind)
    assert_the_failed_record_comes_next(client, topic, kind)


def test_close_at_exit_after_an_uncaught_exception_commits_nothing(cluster: Cluster, client: Client, topic: str) -> None:
    program = f"""
import atexit
from pubsub_client import Client
consumer = Client("{cluster.url(1)}").consumer("{topic}", group="{topic}")
atexit.register(consumer.close)
consumer.poll()[3].value["amount"]
"""
    assert "TypeError" in subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False).stderr
    assert_the_failed_record_comes_next(client, topic, "poll")


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("suffix", ["", "*"], ids=["topic", "selector"])
def test_close_after_a_caught_error_commits_only_finished_records(client: Client, topic: str, kind: str, suffix: str) -> None:
    read = client.stream if kind == "stream" else client.consumer
    with read(topic + suffix, group=topic) as reader, pytest.raises(KeyError):
        fail_at_the_fourth(reader, kind)
    assert_the_failed_record_comes_next(client, topic, kind)


def test_a_stream_commits_what_was_processed_not_what_was_sent(client: Client, topic: str) -> None:
    stream = client.stream(topic, group=topic)
    records = iter(stream)
    next(records)
    # The stream commits at most once a second while records wait.
    processed = [0]

    def committed() -> int | None:
        processed[0] = next(records).offset
        return next_offset(client, topic) or None

    assert eventually("something is committed", committed) <= processed[0]
    stream.close()
    assert next_offset(client, topic) == processed[0]


async def leave_a_generator(urls: list[str], topic: str, kind: str, close: bool) -> None:
    async def generate() -> AsyncGenerator[Record]:
        async with reader_of(AsyncClient(urls), topic, kind) as reader:
            async for record in reader:
                yield record

    generator = generate()
    async for record in generator:
        if record.value == 3:
            break
    if close:
        await generator.aclose()
    else:
        # The event loop begins to close the generator, and is then ended before that is done.
        del generator
        await asyncio.sleep(0)
        await asyncio.sleep(0)


@pytest.mark.parametrize("kind", ["iterate", "stream"])
def test_a_reader_in_an_abandoned_async_generator_warns(cluster: Cluster, topic: str, kind: str) -> None:
    # In its own process: what the event loop abandons must not be collected during another test.
    program = f"""
import asyncio
from test_closing import leave_a_generator
asyncio.run(leave_a_generator({cluster.urls!r}, "{topic}", "{kind}", close=False))
"""
    here = Path(__file__).parent
    result = subprocess.run([sys.executable, "-c", program], cwd=here, capture_output=True, text=True, check=True)
    assert "contextlib.aclosing" in result.stderr


@pytest.mark.parametrize("kind", ["iterate", "stream"])
def test_closing_an_async_generator_commits_and_leaves(
    cluster: Cluster, client: Client, topic: str, kind: str, caplog: pytest.LogCaptureFixture
) -> None:
    asyncio.run(leave_a_generator(cluster.urls, topic, kind, close=True))
    assert "contextlib.aclosing" not in caplog.text
    assert_the_failed_record_comes_next(client, topic, kind)


def test_the_id_of_a_closed_stream_leads_to_its_unfinished_record(client: Client, topic: str) -> None:
    with client.stream(topic, consumer="c") as stream, pytest.raises(KeyError):
        fail_at_the_fourth(stream, "stream")
    with client.stream(topic, consumer="c", last_event_id=stream.last_event_id) as resumed:
        assert next(iter(resumed)).value == 3
