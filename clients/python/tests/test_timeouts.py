"""Handlers that exceed the work timeout, and retry delays beyond the brokers' limit. Against real brokers."""

import asyncio
import threading
import time

import pytest
from cluster import eventually
from pubsub_client import PubsubError, Release, Retry
from test_handlers import redelivered, work_async
from test_work import all_finished, dead, finished, group_of, working

REASON = "the handler exceeded the work timeout of 0.2 s"


@pytest.fixture
def never():
    """An event that is set only after the test, so that no thread outlives it."""
    event = threading.Event()
    yield event
    event.set()


def test_a_hung_handler_stops_neither_other_records_nor_its_worker(client, topic, never):
    client.admin.alter_group(group_of(topic), topic, ack_wait_ms=3_000, max_attempts=2)
    client.producer(topic).publish_many(["hangs", "good"])
    calls = []

    def handle(record):
        calls.append(record)
        if record.value == "hangs":
            never.wait()

    with working(client, topic, handle, work_timeout=0.2, wait=0.2):
        assert dead(client, topic).headers["dead-letter-reason"] == REASON
        all_finished(client, topic, 2)
        seen = sorted((record.value, record.attempt, record.stopping.is_set()) for record in calls)
    assert seen == [("good", 1, False), ("hangs", 1, True), ("hangs", 2, True)]


def test_at_most_two_handlers_run_for_one_record(client, topic, never):
    client.admin.alter_group(group_of(topic), topic, ack_wait_ms=3_000, max_attempts=4, backoff_initial_ms=0)
    client.producer(topic).publish("hangs")
    attempts = []

    def handle(record):
        attempts.append(record.attempt)
        never.wait()

    with working(client, topic, handle, work_timeout=0.2, wait=0.2):
        assert "still running" in dead(client, topic).headers["dead-letter-reason"]
    assert attempts == [1, 2]


def test_a_hung_async_handler_is_notified_and_then_cancelled(cluster, client, topic):
    client.admin.alter_group(group_of(topic), topic, ack_wait_ms=3_000, max_attempts=1)
    client.producer(topic).publish_many(["hangs", "good"])
    stop = threading.Event()
    seen = []

    async def handle(record):
        if record.value == "good":
            seen.append("good")
            stop.set()
            return
        await asyncio.wait_for(record.stopping.wait(), 20)
        seen.append("notified")
        try:
            await asyncio.sleep(20)
        except asyncio.CancelledError:
            seen.append("cancelled")
            raise

    work_async(cluster, topic, handle, stop=stop, work_timeout=0.2)
    assert seen == ["notified", "cancelled", "good"]
    assert dead(client, topic).headers["dead-letter-reason"] == REASON


def test_a_release_after_the_timeout_counts_as_an_attempt(client, topic):
    client.admin.alter_group(group_of(topic), topic, max_attempts=1)
    client.producer(topic).publish("slow")

    def handle(record):
        assert record.stopping.wait(20)
        raise Release

    with working(client, topic, handle, work_timeout=0.2, wait=0.2):
        assert dead(client, topic).headers["dead-letter-reason"] == REASON


def test_a_handler_that_returns_soon_after_the_timeout_is_acknowledged(client, topic):
    client.producer(topic).publish("slow")
    calls = []
    with working(client, topic, lambda record: calls.append(record.stopping.wait(20)), work_timeout=0.2, wait=0.2):
        all_finished(client, topic, 1)
    assert calls == [True]


def test_a_hung_handler_does_not_keep_a_stopping_worker_alive(client, topic, never):
    client.admin.alter_group(group_of(topic), topic, ack_wait_ms=1_000)
    client.producer(topic).publish("hangs")
    stop = threading.Event()

    def handle(record):
        stop.set()
        never.wait(30)

    client.work(topic, group_of(topic), handle, stop=stop, work_timeout=0.2)
    assert finished(client, topic) == 0
    assert eventually("it is retried", lambda: redelivered(client, topic) or None) == [("hangs", 2)]


def test_the_end_of_the_grace_period_fails_an_attempt_that_has_timed_out(client, topic, never):
    client.admin.alter_group(group_of(topic), topic, max_attempts=1)
    client.producer(topic).publish("hangs")
    stop = threading.Event()

    def handle(record):
        assert record.stopping.wait(20)
        stop.set()
        never.wait()

    client.work(topic, group_of(topic), handle, stop=stop, work_timeout=0.2, grace_period=0.1)
    assert dead(client, topic).headers["dead-letter-reason"] == REASON


def test_the_event_of_a_finished_record_is_set_only_when_its_worker_stops(client, topic):
    client.producer(topic).publish("job")
    events = []
    with working(client, topic, lambda record: events.append(record.stopping), wait=0.2):
        all_finished(client, topic, 1)
        assert not events[0].is_set()
    assert events[0].is_set()


def test_a_worker_ends_before_hung_threads_exhaust_its_process(client, topic, never, monkeypatch):
    monkeypatch.setattr("pubsub_client.worker._HUNG_THREADS_MAX", 0)
    client.admin.alter_group(group_of(topic), topic, ack_wait_ms=1_000)
    client.producer(topic).publish_many(range(3))
    with pytest.raises(PubsubError, match="2 handlers still run after their work timeout"):
        client.work(topic, group_of(topic), lambda record: never.wait(30), work_timeout=0.2)


def test_a_retry_delay_of_two_years_becomes_one_year_with_a_warning(client, topic, caplog):
    client.producer(topic).publish("job")
    stop = threading.Event()

    def handle(record):
        stop.set()
        raise Retry("closed", delay=730 * 86_400)

    client.work(topic, group_of(topic), handle, stop=stop)
    [job] = client.admin.jobs(group_of(topic), topic)
    assert (job.last_error, round((job.next_attempt_ms / 1000 - time.time()) / 3600)) == ("closed", 365 * 24)
    assert "at most a year" in caplog.text
