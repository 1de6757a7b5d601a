"""Snoozing, looking up and cancelling jobs, and what the client logs about a queue. Needs brokers of this version."""

from __future__ import annotations

import asyncio
import logging
import threading
import time

import pytest
from cluster import eventually
from pubsub_client import AsyncClient, Refused, Snooze
from test_work import group_of, working


def fill(client, topic, count, **settings):
    """Publish this many records, and return a group with these settings."""
    client.admin.alter_group(group_of(topic), topic, ack_wait_ms=600_000, **settings)
    client.producer(topic).publish_many(range(count))
    return group_of(topic)


def take(client, topic, count):
    taken = []

    def more():
        taken.extend(client.take(topic, group_of(topic), max_records=min(count - len(taken), 1000), wait=1))
        return taken if len(taken) == count else None

    return eventually(f"{count} jobs", more)


def levels(caplog, text):
    """Return the level of each logged message that contains this text."""
    return [record.levelno for record in caplog.records if text in record.getMessage()]


def test_a_job_is_snoozed_more_often_than_it_has_attempts(client, topic):
    group = fill(client, topic, 1, max_attempts=1)
    stop = threading.Event()
    attempts = []

    def handle(record):
        attempts.append(record.attempt)
        if len(attempts) < 3:
            raise Snooze(0.001)
        stop.set()

    client.work(topic, group, handle, stop=stop)
    assert (attempts, client.admin.job(group, topic, 0, 0).state) == ([1, 1, 1], "finished")


def test_a_snooze_after_the_work_timeout_fails_the_attempt(client, topic):
    group = fill(client, topic, 1, backoff_initial_ms=600_000)
    stop = threading.Event()

    def handle(record):
        record.stopping.wait(30)
        stop.set()
        raise Snooze(0.001)

    client.work(topic, group, handle, stop=stop, work_timeout=0.05)
    job = client.admin.job(group, topic, 0, 0)
    assert job.attempts == 1
    assert "work timeout" in job.last_error


def test_ack_snoozes_records_and_logs_a_warning_once(client, topic, caplog):
    group = fill(client, topic, 3)
    first, *others = take(client, topic, 3)
    with pytest.raises(TypeError, match="needs snooze_delay"):
        client.ack(topic, group, snooze=[first])

    client.ack(topic, group, snooze=[first], snooze_delay=3600)
    for record in others:
        client.ack(topic, group, release=[record], delay=3600, snooze=[], snooze_delay=3600)

    job = client.admin.job(group, topic, first.partition, first.offset)
    assert (job.state, job.attempts, round((job.next_attempt_ms / 1000 - time.time()) / 3600)) == ("waiting", 0, 1)
    assert levels(caplog, "applies only to retry") == [logging.WARNING]


def test_jobs_are_looked_up_and_cancelled(client, topic):
    group = fill(client, topic, 1001)
    delivery = client.producer(topic).publish(b"\xff", key="k", headers={"kind": "mail"})
    take(client, topic, 1)

    job = client.admin.job(group, topic, delivery.partition, delivery.offset)
    assert (job.state, job.attempts) == ("pending", None)
    assert (job.record.key, job.record.value, job.record.headers["kind"]) == ("k", b"\xff", "mail")
    with pytest.raises(Refused, match="OFFSET_OUT_OF_RANGE"):
        client.admin.job(group, topic, 0, 1002)

    result = client.admin.cancel_jobs(group, topic, ((0, offset) for offset in range(1002)))
    assert result == {"group": group, "topic": topic, "cancelled": 1002, "in_flight": 1}
    assert client.admin.job(group, topic, 0, 0).cancelled
    assert client.admin.job(group, topic, 0, 1001).state == "finished"


def test_a_selection_that_names_no_jobs_cancels_none(client, topic):
    group = fill(client, topic, 2)
    client.ack(topic, group, dead=take(client, topic, 2)[1:])
    letter = eventually("a dead letter", lambda: next(client.admin.dead_letters(group, topic), None))
    delayed = client.producer(topic).publish("later", delay=3600)

    for selected in (None, [letter], [delayed]):
        with pytest.raises(TypeError):
            client.admin.cancel_jobs(group, topic, selected)
    assert client.admin.cancel_jobs(group, topic, [])["cancelled"] == 0
    assert not client.admin.job(group, topic, 0, 0).cancelled


def test_a_discarded_dead_letter_is_redriven_only_if_it_is_selected(cluster, client, topic):
    admin, group = client.admin, fill(client, topic, 2)
    client.ack(topic, group, dead=take(client, topic, 2))
    first, second = eventually("dead letters", lambda: found if len(found := list(admin.dead_letters(group, topic))) == 2 else None)

    async def discard_again():
        async with AsyncClient(cluster.urls) as own:
            return await own.admin.discard_dead_letters(group, topic, [first])

    with pytest.raises(TypeError):
        admin.discard_dead_letters(group, topic, None)
    assert admin.discard_dead_letters(group, topic, [first])["discarded"] == 1
    assert asyncio.run(discard_again())["already_discarded"] == 1
    assert list(admin.dead_letters(group, topic)) == [second]
    assert list(admin.dead_letters(group, topic, reason=second.reason[1:])) == [second]
    assert list(admin.dead_letters(group, topic, reason="absent")) == []
    assert [letter.discarded for letter in admin.dead_letters(group, topic, include_redriven=True)] == [True, False]

    result = admin.redrive(group, topic)
    assert (result["redriven"], result["discarded"]) == (1, 1)
    assert admin.redrive(group, topic, [first])["redriven"] == 1


def test_tasks_snooze_look_up_and_cancel_as_threads_do(cluster, client, topic, caplog):
    group = fill(client, topic, 2)

    async def main():
        stop = asyncio.Event()

        async def handle(record):
            stop.set()
            raise Snooze(3600)

        async with AsyncClient(cluster.urls) as own:
            await own.work(topic, group, handle, stop=stop)
            await own.ack(topic, group, snooze=await own.take(topic, group), snooze_delay=3600)
            jobs = [await own.admin.job(group, topic, 0, offset) for offset in range(2)]
            assert [(job.state, job.attempts, job.record.value) for job in jobs] == [("waiting", 0, 0), ("waiting", 0, 1)]
            assert (await own.admin.cancel_jobs(group, topic, jobs))["cancelled"] == 2
            await own.admin.pause_group(f"misspelt-{group}", topic)

    asyncio.run(main())
    assert levels(caplog, f"group misspelt-{group}, topic {topic}: the group did not exist") == [logging.WARNING]


@pytest.mark.parametrize(
    ("cause", "level", "count", "settings"),
    [("open_jobs", logging.WARNING, 10_000, {}), ("max_in_flight", logging.INFO, 1, {"max_in_flight": 1})],
)
def test_an_idle_worker_logs_once_why_its_queue_is_blocked(client, topic, caplog, cause, level, count, settings):
    caplog.set_level(logging.INFO, "pubsub_client")
    group = fill(client, topic, count + 1, **settings)
    take(client, topic, count)

    with working(client, topic, print, wait=0.1):
        eventually("the cause is logged", lambda: levels(caplog, f"({cause})") or None)
    assert client.take(topic, group, wait=0.1) == []
    assert levels(caplog, "the work queue is") == [level]


def test_a_queue_gets_a_rate_limit_and_jitter_and_warnings_about_settings_are_logged(client, topic, caplog):
    settings = {"rate_limit": 5, "rate_period_ms": 60_000, "backoff_jitter_percent": 20, "dead_letters": "all"}
    changed = client.admin.alter_group(group_of(topic), topic, backoff_initial_ms=3_600_000, **settings)

    assert {name: changed[name] for name in settings} == settings
    assert levels(caplog, "did not exist") == levels(caplog, "maximum backoff") == [logging.WARNING]


def test_a_topic_gets_retention_groups_and_a_queue_sets_the_retention_of_its_dead_letters(client, topic, caplog):
    changed = client.admin.alter_group(group_of(topic), topic, dead_letter_retention_ms=86_400_000)
    assert changed["dead_letter_retention_ms"] == client.admin.topic(f"{topic}.dead")["config"]["retention_ms"] == 86_400_000

    assert client.admin.alter_topic(topic, retention_groups=["misspelt"])["config"]["retention_groups"] == ["misspelt"]
    assert levels(caplog, "retention group misspelt does not exist") == [logging.WARNING]


def test_repeating_the_idempotency_key_of_a_cancelled_record_warns(client, topic, caplog):
    def publish():
        return client.producer(topic).publish("reminder", idempotency_key="order-1", delay=3600)

    first = publish()
    assert publish().warnings == ()

    client.admin.cancel_delayed(topic, first.id)
    repeat = publish()
    assert (repeat.duplicate, client.admin.count_delayed(topic)) == (True, 0)
    assert "use a new key" in repeat.warnings[0]
    assert levels(caplog, "use a new key") == [logging.WARNING]


def test_a_take_and_a_renewal_set_the_timeout_of_their_delivery(client, topic):
    group = fill(client, topic, 1, backoff_initial_ms=0, fair=True, max_in_flight_per_key=1, max_attempts=0)
    client.take(topic, group, ack_wait=1)
    client.ack(topic, group, renew=client.take(topic, group), ack_wait=1)
    assert [record.attempt for record in client.take(topic, group)] == [3]
