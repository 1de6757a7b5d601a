"""Readers learn what they missed, and commit only to the topic that they read. Needs brokers of this version."""

import shutil
from collections.abc import Mapping
from contextlib import ExitStack, closing
from itertools import islice
from typing import Any

import pytest
from cluster import Cluster
from pubsub_client import Client, TopicNotFound


def purge_past_the_group(client: Client, topic: str) -> None:
    """Let the topic's group finish one of ten records, and then delete the first five."""
    client.producer(topic).publish_many(range(10))
    with client.consumer(topic, group=topic, max_records=1) as consumer:
        consumer.commit(consumer.poll()[0])
    client.admin.purge_topic(topic, before_offset=5)


def recreate(client: Client, topic: str) -> None:
    client.admin.delete_topic(topic)
    client.admin.create_topic(topic, partitions=1, rf=3)
    client.producer(topic).publish_many(range(100, 110))


@pytest.mark.parametrize("suffix", ["", "*"], ids=["topic", "selector"])
def test_a_consumer_reports_that_a_purge_has_passed_its_group(client: Client, topic: str, suffix: str) -> None:
    purge_past_the_group(client, topic)
    gaps: list[Mapping[str, Any]] = []
    with client.consumer(topic + suffix, group=topic, on_gap=gaps.append) as consumer:
        assert next(iter(consumer)).value == 5
    assert gaps == [{"topic": topic, "partition": 0, "reason": "deleted", "missed": 4}]


def test_a_gap_is_logged_by_default(client: Client, topic: str, caplog: pytest.LogCaptureFixture) -> None:
    purge_past_the_group(client, topic)
    with client.consumer(topic, group=topic) as consumer:
        next(iter(consumer))
    assert f"group {topic} has missed 4 records in partition 0 of {topic} (deleted)" in caplog.text


def test_a_worker_logs_the_jobs_that_a_purge_has_deleted(client: Client, topic: str, caplog: pytest.LogCaptureFixture) -> None:
    client.producer(topic).publish_many(range(10))
    client.ack(topic, topic, done=client.take(topic, topic, max_records=1))
    client.admin.purge_topic(topic, before_offset=5)
    assert [job.value for job in client.take(topic, topic, max_records=1)] == [5]
    assert f"group {topic} has missed 4 records" in caplog.text


def test_a_commit_does_not_reach_a_recreated_topic(client: Client, topic: str) -> None:
    client.producer(topic).publish_many(range(3))
    with client.consumer(topic, consumer="c", auto_commit=False) as consumer:
        old = consumer.poll()[-1]
        recreate(client, topic)
        with pytest.raises(TopicNotFound):
            consumer.commit()

        assert next(iter(consumer)).value == 100
        with pytest.raises(TopicNotFound):
            consumer.commit(old)
    with client.consumer(topic, consumer="c") as successor:
        assert next(iter(successor)).value == 100


@pytest.mark.parametrize("name", [None, "c"])
@pytest.mark.parametrize("length", [3, 30])
def test_a_consumer_reads_a_recreated_topic_from_its_start(client: Client, topic: str, name: str | None, length: int) -> None:
    client.producer(topic).publish_many(range(length))
    with client.consumer(topic, consumer=name) as consumer:
        consumer.poll()
        recreate(client, topic)
        assert next(iter(consumer)).value == 100


def test_a_stream_does_not_commit_to_a_recreated_topic(client: Client, topic: str) -> None:
    client.producer(topic).publish_many(range(3))
    with client.stream(topic, consumer="c", commit="manual") as stream:
        next(iter(stream))
        recreate(client, topic)
        with client.consumer(topic, consumer="c", auto_commit=False) as other:
            other.poll()
        stream.commit()
    with client.consumer(topic, consumer="c") as successor:
        assert next(iter(successor)).value == 100


def test_running_readers_get_every_record_that_follows_restored_volumes() -> None:
    with closing(Cluster(brokers=1)) as cluster, Client(cluster.urls) as client, ExitStack() as stack:
        volume, copy = cluster.directory / "broker-1", cluster.directory / "copy"
        client.admin.create_topic("t", partitions=1, rf=1)
        client.producer("t").publish_many(["kept"] * 2)
        cluster.kill(1)
        shutil.copytree(volume, copy)
        cluster.heal()

        client.producer("t").publish_many(["lost"] * 3)
        readers = {
            (kind, topic, who): iter(stack.enter_context(getattr(client, kind)(topic, start="earliest", **{who: kind + str(len(topic))})))
            for kind in ("consumer", "stream")
            for topic in ("t", "t*")
            for who in ("group", "consumer")
        }
        for records in readers.values():
            assert [record.value for record in islice(records, 5)][-1] == "lost"

        cluster.kill(1)
        shutil.rmtree(volume)
        copy.rename(volume)
        cluster.heal()
        with Client(cluster.urls) as other:
            other.producer("t").publish_many(range(6))

        for name, records in readers.items():
            assert next(record.value for record in records if record.value != "kept") == 0, name
