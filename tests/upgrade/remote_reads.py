"""Reads of partitions that only other brokers hold, which cross between the two releases in both directions."""

from __future__ import annotations

from collections.abc import Hashable
from contextlib import closing

from cluster import eventually
from confluent_kafka import Consumer, Producer, TopicPartition
from deployment import BROKERS, DEADLINE, Deployment
from kafka_load import content
from load import assert_same

TOPIC = "unreplicated"
PARTITIONS = range(6)


class RemoteReads:
    """A topic with one replica per partition, used through each broker's port for outside Kafka clients, and polled."""

    def __init__(self, deployment: Deployment) -> None:
        self.deployment = deployment
        self.rounds = 0
        self.sent: list[Hashable] = []
        deployment.call("POST", f"/admin/topics?name={TOPIC}&rf=1&partitions={len(PARTITIONS)}&wait=ready", admin=True)

    def check(self) -> None:
        """Publish and read through every broker. All must be running."""
        for broker in BROKERS:
            self.through_kafka(broker)
            self.through_http(broker)

    def publish(self, broker: int) -> None:
        producer = Producer({**self.deployment.kafka_settings(outside=broker), "compression.type": "lz4"})
        value, headers, timestamp = b"%d" % self.rounds, [("z", b"\xff"), ("z", b"x")], 1_700_000_000_000 + self.rounds
        for partition in PARTITIONS:
            producer.produce(TOPIC, value, b"key", partition, timestamp=timestamp, headers=headers)
            self.sent.append((partition, self.rounds, (b"key", value, tuple(headers), timestamp)))
        assert producer.flush(DEADLINE) == 0
        self.rounds += 1

    def through_kafka(self, broker: int) -> None:
        settings = {"group.id": "check", "enable.auto.commit": False, "check.crcs": True, "auto.offset.reset": "error"}
        with closing(Consumer({**self.deployment.kafka_settings(outside=broker), **settings})) as consumer:
            consumer.assign([TopicPartition(TOPIC, partition, 0) for partition in PARTITIONS])
            found: list[Hashable] = []
            for is_waiting in (False, True):
                if is_waiting:
                    self.publish(broker)
                while len(found) < len(self.sent):
                    message = consumer.poll(DEADLINE)
                    assert message is not None and not message.error(), message and message.error()
                    found.append((message.partition(), message.offset(), content(message)))
            assert_same(self.sent, found, f"Kafka records through broker {broker}")
            for partition in PARTITIONS:
                assert consumer.get_watermark_offsets(TopicPartition(TOPIC, partition), DEADLINE) == (0, self.rounds)
            for time in (1, 1_700_000_000, 1_700_000_000_000):
                firsts = consumer.offsets_for_times([TopicPartition(TOPIC, no, time) for no in PARTITIONS], DEADLINE)
                assert [first.offset for first in firsts] == [0] * len(PARTITIONS)

    def through_http(self, broker: int) -> None:
        offsets = dict.fromkeys(PARTITIONS, 0)

        def poll() -> list[dict[str, int]]:
            cursors = ",".join(f"{partition}:{offset}" for partition, offset in offsets.items())
            query = {"topic": TOPIC, "from_offset": cursors, "timeout_ms": 100}
            records = self.deployment.call("GET", "/poll", broker=broker, params=query)["records"]
            for record in records:
                assert record["offset"] == record["value"] == offsets[record["partition"]]
                offsets[record["partition"]] += 1
            return records

        eventually("a poll returns all records", lambda: None if poll() else True, DEADLINE)
        assert offsets == dict.fromkeys(PARTITIONS, self.rounds)
