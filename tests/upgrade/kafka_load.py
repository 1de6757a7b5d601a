"""Load from librdkafka, authenticated with SASL."""

from __future__ import annotations

import itertools
from collections.abc import Hashable, Iterator
from contextlib import closing, contextmanager, suppress
from typing import Any

from cluster import eventually
from confluent_kafka import (
    Consumer,
    KafkaError,
    KafkaException,
    Message,
    Producer,
    TopicPartition,
)
from deployment import DEADLINE, Deployment
from load import Commits, Load, Steps, assert_same

PARTITIONS = 3
#: More records than a batch may have below feature level 8.
LARGE_BATCH = 12_000


def content(message: Message) -> Hashable:
    return message.key(), message.value(), tuple(message.headers() or ()), message.timestamp()[1]


def read(deployment: Deployment, topic: str, partition: int) -> list[Message]:
    """Return all records of a partition."""
    settings = {**deployment.kafka_settings(), "group.id": "check", "enable.auto.commit": False}
    with closing(Consumer({**settings, "enable.partition.eof": True, "check.crcs": True})) as consumer:
        consumer.assign([TopicPartition(topic, partition, 0)])
        found = []
        while True:
            message = consumer.poll(DEADLINE)
            assert message is not None, f"{topic}/{partition} was not read to its end"
            if message.error():
                assert message.error().code() == KafkaError._PARTITION_EOF, message.error()
                return found
            found.append(message)


class KafkaLoad(Load):
    """An idempotent producer of compressed binary records, and two members of a consumer group."""

    def __init__(self, deployment: Deployment) -> None:
        super().__init__(deployment)
        self.sent: list[Hashable] = []
        self.acknowledged: list[tuple[int, int, Hashable]] = []
        self.commits = Commits()
        deployment.call("POST", f"/admin/topics?name=kafka&rf=3&partitions={PARTITIONS}&wait=ready", admin=True)

    def clients(self) -> dict[str, Steps]:
        return {"Kafka producer": self.produce(), **{f"Kafka consumer {name}": self.consume() for name in "ab"}}

    def produce(self) -> Steps:
        settings = {"enable.idempotence": True, "compression.type": "lz4", "linger.ms": 20}
        producer = Producer({**self.deployment.kafka_settings(), **settings})
        failures: list[KafkaError] = []

        def delivered(error: KafkaError | None, message: Message) -> None:
            if error:
                failures.append(error)
            else:
                self.acknowledged.append((message.partition(), message.offset(), self.sent[int(message.key())]))

        try:
            for partition in itertools.cycle(range(PARTITIONS)):
                before = len(self.acknowledged)
                for number in range(len(self.sent), len(self.sent) + 10):
                    key, value = b"%d" % number, number.to_bytes(4, "big") * 20
                    headers, timestamp = [("z", b"\xff"), ("a", key), ("z", b"x")], 1_700_000_000_000 + number
                    self.sent.append((key, value, tuple(headers), timestamp))
                    producer.produce("kafka", value, key, partition, delivered, timestamp=timestamp, headers=headers)
                producer.poll(0)
                assert not failures
                yield len(self.acknowledged) > before
        finally:
            assert producer.flush(DEADLINE) == 0 and not failures

    def consume(self) -> Steps:
        settings = {"group.id": "kafka-readers", "auto.offset.reset": "earliest", "enable.auto.commit": False}
        with closing(
            Consumer({**self.deployment.kafka_settings(), **settings, "heartbeat.interval.ms": 500})
        ) as consumer:
            # A member that has not yet noticed the loss of a partition may repeat records, but a new assignment must not.
            committed: dict[int, int] = {}
            consumer.subscribe(["kafka"], on_assign=lambda *_: committed.update(self.commits.next_offsets))
            while True:
                yield self.poll_and_commit(consumer, committed)

    def poll_and_commit(self, consumer: Any, committed: dict[int, int]) -> bool:
        timeout = 0.5
        for _ in range(500):
            if (message := consumer.poll(timeout)) is None:
                break
            assert not message.error(), message.error()
            self.commits.read(message.partition(), message.offset(), content(message), committed)
            timeout = 0
        # It fails during a rebalance, and where nothing was read.
        with suppress(KafkaException):
            done = [
                position
                for position in consumer.commit(asynchronous=False)
                if not position.error and position.offset >= 0
            ]
            self.commits.next_offsets |= {position.partition: position.offset for position in done}
            return bool(done)
        return False

    def check(self) -> str:
        assert len(self.acknowledged) == len(self.sent)
        messages = [message for partition in range(PARTITIONS) for message in read(self.deployment, "kafka", partition)]
        stored = [(message.partition(), message.offset(), content(message)) for message in messages]
        assert_same(self.acknowledged, stored, "Kafka records")
        with closing(self.consume()) as steps:
            eventually(
                "the group reads the rest",
                lambda: (next(steps), len(self.commits.seen))[1] >= len(stored) or None,
                DEADLINE,
            )
        assert_same(stored, self.commits.seen, "read by the Kafka group")
        return f"{len(stored)} Kafka records, read by a group"


class Transactions(Load):
    """Transactions that stay open while a broker is replaced. Every second one is aborted."""

    def __init__(self, deployment: Deployment) -> None:
        super().__init__(deployment)
        self.begun = 0
        self.committed: list[bytes] = []
        deployment.call("POST", f"/admin/topics?name=transactions&rf=3&partitions={PARTITIONS}&wait=ready", admin=True)

    def clients(self) -> dict[str, Steps]:
        return {}

    @contextmanager
    def open(self) -> Iterator[None]:
        """Write to every partition, and end the transaction after the block."""
        self.begun += 1
        settings = {"transactional.id": f"upgrade-{self.begun}", "transaction.timeout.ms": 900_000}
        producer = Producer({**self.deployment.kafka_settings(), **settings})
        producer.init_transactions(DEADLINE)
        producer.begin_transaction()
        value = b"%d" % self.begun
        for partition in range(PARTITIONS):
            producer.produce("transactions", value, partition=partition)
        assert producer.flush(DEADLINE) == 0

        yield

        if self.begun % 2:
            producer.commit_transaction(DEADLINE)
            self.committed.append(value)
        else:
            producer.abort_transaction(DEADLINE)

    def check(self) -> str:
        for partition in range(PARTITIONS):
            found = [message.value() for message in read(self.deployment, "transactions", partition)]
            assert_same(self.committed, found, f"committed transactions in partition {partition}")
        return f"{len(self.committed)} of {self.begun} transactions committed"


class LargeBatches(Load):
    """Single batches of very many records."""

    def __init__(self, deployment: Deployment) -> None:
        super().__init__(deployment)
        self.sent = 0
        self.acknowledged: list[tuple[int, bytes]] = []
        deployment.call("POST", "/admin/topics?name=large&rf=3&owner_id=3&wait=ready", admin=True)

    def clients(self) -> dict[str, Steps]:
        return {}

    def publish(self) -> bool:
        """Publish one batch, and return whether it was accepted."""
        settings = {"enable.idempotence": True, "linger.ms": 60_000, "batch.num.messages": LARGE_BATCH}
        producer = Producer({**self.deployment.kafka_settings(), **settings})
        before = len(self.acknowledged)

        def delivered(error: KafkaError | None, message: Message) -> None:
            if not error:
                self.acknowledged.append((message.offset(), message.value()))

        for number in range(self.sent, self.sent + LARGE_BATCH):
            producer.produce("large", b"%d" % number, on_delivery=delivered)
        self.sent += LARGE_BATCH
        assert producer.flush(DEADLINE) == 0
        return len(self.acknowledged) == before + LARGE_BATCH

    def check(self) -> str:
        over_kafka = [(message.offset(), message.value()) for message in read(self.deployment, "large", 0)]
        assert_same(self.acknowledged, over_kafka, "large batches")
        over_http = [(record["offset"], str(record["value"]).encode()) for record in self.deployment.records("large")]
        assert_same(self.acknowledged, over_http, "large batches over HTTP")
        return f"{len(self.acknowledged)} of {self.sent} records in large batches accepted"
