"""MirrorMaker 2 copies a real Kafka into Pubsub, with the configuration of docs/guides/migrate-from-kafka.md."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import ConsumerGroupTopicPartitions, TopicPartition
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource
from reference import Kafka
from system import DEADLINE, Programs, Target, jvm_with

GUIDE = Path(__file__).parents[3] / "docs/guides/migrate-from-kafka.md"


@pytest.fixture
def source() -> Iterator[Target]:
    with closing(Kafka(brokers=1)) as kafka:
        yield Target(kafka)


def configuration(source: Target, target: Target) -> str:
    common, login = re.findall(r"```properties\n(.*?)```", GUIDE.read_text(), re.DOTALL)
    text = common + (login.replace("TOKEN", target.password) if target.password else "")
    text = text.replace("kafka:9092", source.brokers).replace("pubsub:9092", target.brokers)
    # The source has one broker. Settings are synced only for topics that a refresh has found in the target.
    more = {"offset-syncs.topic.replication.factor": 1, "sync.topic.configs.interval.seconds": 5, "refresh.topics.interval.seconds": 5}
    more["pubsub.producer.max.request.size"] = 3_000_000
    return text + "".join(f"{name} = {value}\n" for name, value in more.items())


def contents(cluster: Target, topic: str) -> list[Any]:
    return [(one.partition(), one.key(), one.value(), one.headers(), one.timestamp()) for one in cluster.read(topic)]


def setting(cluster: Target, topic: str, name: str) -> str:
    resource = ConfigResource("topic", topic)
    return cluster.admin.describe_configs([resource])[resource].result()[name].value


def test_records_settings_and_group_offsets_are_copied(source: Target, target: Target, programs: Programs) -> None:
    source.create("orders", 2, {"retention.ms": "86400000", "segment.bytes": "52428800"})
    source.create("customers", 1, {"cleanup.policy": "compact", "max.message.bytes": "3000000"})
    orders = [{"key": f"k{n}", "value": f"order {n}", "partition": n % 2, "headers": [("n", b"\xff")]} for n in range(200)]
    source.send("orders", orders)
    source.send("customers", [{"key": "ada", "value": b"\x00\x01"}, {"key": "bob", "value": None}, {"key": "eve", "value": "x" * 2_000_000}])
    # The offsets of the copies then differ from the originals, and have to be translated.
    for deleted in source.admin.delete_records([TopicPartition("orders", index, 30) for index in range(2)]).values():
        deleted.result()

    def commit(offset: int) -> None:
        offsets = ConsumerGroupTopicPartitions("billing", [TopicPartition("orders", index, offset) for index in range(2)])
        done = source.admin.alter_consumer_group_offsets([offsets])["billing"].result()
        assert not any(one.error for one in done.topic_partitions)

    source.await_coordinator("billing")
    commit(100)
    before = set(target.admin.list_topics(timeout=DEADLINE).topics)
    programs.java("mirror", "org.apache.kafka.connect.mirror.MirrorMaker", programs.file("mm2.properties", configuration(source, target)),
                  "--clusters", "pubsub", jvm=jvm_with("connect"))
    for topic in ["orders", "customers"]:
        expected = contents(source, topic)
        programs.wait(f"{topic} is copied", lambda topic=topic, expected=expected: contents(target, topic) == expected)
    assert setting(target, "orders", "retention.ms") == "86400000"
    assert setting(target, "customers", "cleanup.policy") == "compact"

    # MirrorMaker translates exactly only for a group that has read everything.
    programs.wait("offsets are translated", lambda: target.committed("billing", "orders") == {0: 70, 1: 70})
    change = ConfigEntry("retention.ms", "172800000", incremental_operation=AlterConfigOpType.SET)
    for altered in source.admin.incremental_alter_configs([ConfigResource("topic", "orders", incremental_configs=[change])]).values():
        altered.result()
    programs.wait("the setting follows", lambda: setting(target, "orders", "retention.ms") == "172800000")

    # The group reads the last records in Kafka, and continues in Pubsub.
    source.send("orders", orders[:2])
    commit(101)
    programs.wait("the final offsets are translated", lambda: target.committed("billing", "orders") == {0: 71, 1: 71})
    programs.kill("mirror")
    (own_topics,) = re.findall(r"--delete --topic '(.*)'", GUIDE.read_text())
    created = set(target.admin.list_topics(timeout=DEADLINE).topics) - before
    assert {topic for topic in created if not re.fullmatch(own_topics, topic)} == {"orders", "customers"}
    target.send("orders", [{"value": "first in Pubsub", "partition": 0}])
    with closing(target.consumer("billing", **{"auto.offset.reset": "earliest"})) as consumer:
        consumer.subscribe(["orders"])
        assert consumer.poll(DEADLINE).value() == b"first in Pubsub"
