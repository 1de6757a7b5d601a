"""Deduplication, delays, key lookup, purge and queue operations against real brokers of this version."""

from __future__ import annotations

import asyncio
import uuid
from datetime import UTC, datetime, timedelta

import pytest
from cluster import eventually
from conftest import new_topic
from proxy import Proxy
from pubsub_client import (
    AsyncClient,
    IdempotencyKeyReused,
    NewRecord,
    Refused,
    TopicNotFound,
)


def take(client, topic, count):
    """Take this many records for the group that has the topic's name."""
    taken = []

    def more():
        taken.extend(client.take(topic, topic, max_records=count - len(taken), wait=1))
        return taken if len(taken) == count else None

    return eventually(f"{count} jobs", more)


def dead_letters(client, topic, count):
    return eventually("dead letters", lambda: found if len(found := list(client.admin.dead_letters(topic, topic))) == count else None)


def compacted_topic(client):
    return client.admin.create_topic(f"t-{uuid.uuid4()}", partitions=2, rf=3, compact=True)["topic"]


@pytest.mark.parametrize("key", [None, "customer"])
def test_a_repeat_from_any_producer_is_a_duplicate(client, key):
    topic = client.admin.create_topic(f"t-{uuid.uuid4()}", partitions=3, rf=3, dedup_window_ms=600_000)["topic"]
    assert client.admin.topic(topic)["config"]["dedup_window_ms"] == 600_000
    first = client.producer(topic).publish("order", key=key, idempotency_key="order-1")
    repeats = [client.producer(topic, idempotent=False).publish("order", key=key, idempotency_key="order-1")]
    repeats += client.producer(topic).publish_many([NewRecord("order", key, idempotency_key="order-1")] * 2)
    assert not first.duplicate
    assert {(again.partition, again.offset, again.duplicate) for again in repeats} == {(first.partition, first.offset, True)}
    with pytest.raises(IdempotencyKeyReused):
        client.producer(topic).publish("another order", key=key, idempotency_key="order-1")
    assert client.admin.lag(topic, topic)["lag"] == 1


def test_a_batch_with_idempotency_keys_keeps_its_order(client, topic):
    records = [NewRecord(n, "k", idempotency_key=f"i{n}" if n % 3 == 1 else None) for n in range(6)]
    assert [delivery.offset for delivery in client.producer(topic).publish_many(records)] == list(range(6))


def test_a_lost_response_stores_keyed_and_delayed_records_once(cluster, client, topic):
    proxy = Proxy(cluster.url(1))
    try:
        with proxy.client() as through:
            producer = through.producer(topic)
            proxy.lose_answer_to(b"/publish")
            keyed = producer.publish("now", idempotency_key="order-1")
            proxy.lose_answer_to(b"/publish")
            delayed = producer.publish("later", delay=3600)
    finally:
        proxy.close()
    assert keyed.retries > 0 and delayed.retries > 0
    assert client.admin.lag(topic, topic)["lag"] == 1
    assert [(record.id, record.value) for record in client.admin.delayed(topic)] == [(delayed.id, "later")]


def test_delayed_records_are_listed_counted_and_cancelled(client, topic):
    admin, producer = client.admin, client.producer(topic)
    at = datetime.now(UTC).replace(microsecond=0) + timedelta(hours=2)
    last = producer.publish(b"\xff", key=b"\xfe", headers={"kind": "mail"}, at=at, idempotency_key="last")
    repeat = producer.publish(b"\xff", key=b"\xfe", headers={"kind": "mail"}, at=at, idempotency_key="last")
    assert (last.due_ms, last.duplicate) == (at.timestamp() * 1000, False)
    assert (repeat.id, repeat.due_ms, repeat.duplicate) == (last.id, last.due_ms, True)
    batch = client.producer(topic, delay=3600).publish_many(range(1001))
    assert {(delivery.partition, delivery.offset) for delivery in (last, repeat, *batch)} == {(None, None)}
    listed = list(admin.delayed(topic))
    assert sorted(record.value for record in listed[:-1]) == list(range(1001))
    assert (listed[-1].id, listed[-1].key, listed[-1].value, listed[-1].headers) == (last.id, b"\xfe", b"\xff", {"kind": "mail"})
    assert admin.count_delayed(topic) == 1002
    assert [admin.cancel_delayed(topic, batch[0].id), admin.cancel_delayed(topic, batch[0].id)] == [1, 0]
    assert admin.cancel_all_delayed(topic) == 1001
    producer.publish("overdue", at=at - timedelta(days=1))
    assert [record.value for record in take(client, topic, 1)] == ["overdue"]


def test_get_returns_the_newest_record_or_none(client, topic):
    table = compacted_topic(client)
    producer = client.producer(table)
    for key in ("..", "a/b?c é", b"\xff\xfe\xfb", ""):
        assert client.get(table, key) is None
        producer.publish("old", key=key)
        delivery = producer.publish(b"new", key=key)
        record = client.get(table, key)
        assert (record.key, record.value, record.partition, record.offset) == (key, b"new", delivery.partition, delivery.offset)
    producer.publish(None, key="..")
    assert client.get(table, "..") is None
    with pytest.raises(Refused, match="CONFLICT"):
        client.get(topic, "a")
    with pytest.raises(TopicNotFound):
        client.get("missing", "a")


def test_purge_trims_or_empties_a_topic(client, topic):
    client.producer(topic).publish_many(range(5))
    long_ago = datetime(2020, 1, 1, tzinfo=UTC)
    purged = [client.admin.purge_topic(topic, **options) for options in ({"before": long_ago}, {"partition": 0, "before_offset": 2}, {})]
    assert [response["partitions"][0]["log_start"] for response in purged] == [0, 2, 5]


def test_a_waiting_job_is_listed_and_retried_at_once(client, topic):
    admin = client.admin
    admin.alter_group(topic, topic, max_in_flight=5, backoff_initial_ms=600_000, backoff_multiplier=1.5, backoff_max_ms=900_000)
    client.producer(topic).publish_many(["fails", "fails too", "runs"])
    client.ack(topic, topic, retry=take(client, topic, 3)[:2], reason="timeout")
    assert [job.state for job in admin.jobs(topic, topic)] == ["waiting", "waiting", "in_flight"]
    first, _ = admin.jobs(topic, topic, state="waiting")
    assert (first.offset, first.attempts, first.last_error) == (0, 1, "timeout")
    assert first.next_attempt_ms > (datetime.now(UTC).timestamp() + 300) * 1000
    assert admin.retry_jobs(topic, topic, [first]) == 1
    assert [(record.value, record.attempt) for record in take(client, topic, 1)] == [("fails", 2)]
    assert admin.retry_jobs(topic, topic) == 1


def test_a_paused_group_has_lag_but_no_backlog(client, topic):
    client.producer(topic).publish_many([1, 2])
    client.admin.pause_group(topic, topic)
    assert client.take(topic, topic, wait=0) == []
    lag = client.admin.lag(topic, topic)
    assert (lag["lag"], lag["paused"], lag["backlog"]) == (2, True, 0)
    client.admin.resume_group(topic, topic)
    assert client.admin.lag(topic, topic)["backlog"] == 2


def test_dead_letters_are_listed_and_redriven_once(client, topic):
    admin = client.admin
    client.producer(topic).publish_many([b"\xff", "second"])
    client.ack(topic, topic, dead=take(client, topic, 2), reason="no address")
    [letter] = [letter for letter in dead_letters(client, topic, 2) if letter.value == b"\xff"]
    assert (letter.topic, letter.reason, letter.attempts, letter.redriven) == (f"{topic}.dead", "no address", 1, False)
    assert admin.redrive(topic, topic, [letter])["redriven"] == 1
    assert admin.redrive(topic, topic, [(letter.partition, letter.offset)])["already_redriven"] == 1
    assert [admin.redrive(topic, topic)["redriven"], admin.redrive(topic, topic)["redriven"]] == [1, 0]
    assert {record.value for record in take(client, topic, 2)} == {b"\xff", "second"}
    assert list(admin.dead_letters(topic, topic)) == []
    assert [letter.redriven for letter in admin.dead_letters(topic, topic, include_redriven=True)] == [True, True]


def test_the_async_client_has_the_same_operations(cluster, client):
    topic, table = new_topic(client), compacted_topic(client)

    async def publish(other):
        admin, producer = other.admin, other.producer(topic)
        repeats = await asyncio.gather(*(producer.publish("order", idempotency_key="order-1") for _ in range(3)))
        assert sorted(delivery.duplicate for delivery in repeats) == [False, True, True]
        soon = await producer.publish("soon", delay=timedelta(hours=1))
        await producer.publish("late", at=datetime.now(UTC) + timedelta(hours=2))
        assert [record.value async for record in admin.delayed(topic)] == ["soon", "late"]
        assert await admin.count_delayed(topic) == 2
        assert [await admin.cancel_delayed(topic, soon.id), await admin.cancel_all_delayed(topic)] == [1, 1]
        await other.producer(table).publish("value", key="k")
        assert ((await other.get(table, "k")).value, await other.get(table, "missing")) == ("value", None)
        assert sum(partition["log_start"] for partition in (await admin.purge_topic(table))["partitions"]) == 1

    async def repair(other):
        admin = other.admin
        await admin.pause_group(topic, topic)
        assert (await admin.lag(topic, topic))["paused"]
        await admin.resume_group(topic, topic)
        await other.ack(topic, topic, retry=take(client, topic, 1), delay=3600)
        assert await admin.retry_jobs(topic, topic, [job async for job in admin.jobs(topic, topic)]) == 1
        await other.ack(topic, topic, dead=take(client, topic, 1))
        dead_letters(client, topic, 1)
        assert (await admin.redrive(topic, topic, [letter async for letter in admin.dead_letters(topic, topic)]))["redriven"] == 1

    async def main():
        async with AsyncClient(cluster.urls) as other:
            await publish(other)
            await repair(other)

    asyncio.run(main())
