"""Scenarios of librdkafka, through confluent-kafka. They report observations as the Java scenarios do."""

from __future__ import annotations

import logging
import re
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from typing import Any

from confluent_kafka import (
    OFFSET_BEGINNING,
    Consumer,
    ConsumerGroupTopicPartitions,
    IsolationLevel,
    KafkaException,
    Message,
    Producer,
    TopicCollection,
    TopicPartition,
)
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    ConfigSource,
    NewPartitions,
    NewTopic,
    OffsetSpec,
)

CONCURRENT_SCENARIOS = 8
#: librdkafka logs fatal errors at every log level, and scenarios provoke them.
SILENT = logging.getLogger("librdkafka")
SILENT.disabled = True


class Scenario:
    """Clients that are closed when the scenario ends, and its observations. The name is also that of its topic and group."""

    def __init__(self, name: str, brokers: str, deadline: int) -> None:
        self.name, self.brokers, self.deadline = name, brokers, deadline
        self.observed: dict[str, str] = {}
        self._consumers: list[Consumer] = []
        self.admin = AdminClient(self._settings({}))

    def run(self, body: Callable[[Scenario], None]) -> dict[str, str]:
        self.note("completed", lambda: body(self))
        for consumer in self._consumers:
            consumer.close()
        return self.observed

    def _settings(self, more: dict[str, Any]) -> dict[str, Any]:
        dotted = {name.replace("_", "."): value for name, value in more.items()}
        return {"bootstrap.servers": self.brokers, "log_level": 0, "enable.metrics.push": False, **dotted}

    def outcome(self, value: Callable[[], Any]) -> str:
        try:
            found = value()
            return "ok" if found is None else str(found).replace(self.name, "$")
        except KafkaException as error:
            return error.args[0].name()
        except TimeoutError as error:
            return f"timed out waiting until {error}"
        except Exception as error:  # noqa: BLE001 - it is reported as a difference, and the other scenarios continue
            return repr(error)

    def note(self, key: str, value: Callable[[], Any]) -> None:
        self.observed[f"{self.name}/{key}"] = self.outcome(value)

    def settle(self, key: str, settled: str, value: Callable[[], Any]) -> None:
        """Report a value as soon as it is the one that Kafka settles on, or else at the deadline."""
        end = time.monotonic() + self.deadline
        while (found := self.outcome(value)) != settled and time.monotonic() < end:
            time.sleep(0.05)
        self.note(key, lambda: found)

    def wait(self, what: str, condition: Callable[[], Any]) -> Any:
        end = time.monotonic() + self.deadline
        while not (found := condition()):
            if time.monotonic() > end:
                raise TimeoutError(what)
            time.sleep(0.05)
        return found

    def call(self, method: str, *arguments: Any, **options: Any) -> Any:
        """Call a method of the admin client for one item, and return that item's result."""
        found = getattr(self.admin, method)(*arguments, request_timeout=self.deadline, **options)
        return (found if isinstance(found, Future) else next(iter(found.values()))).result()

    def topic(self, partitions: int, **config: str) -> None:
        """Create the topic, and wait until every broker knows it and the leaders serve it."""
        dotted = {name.replace("_", "."): value for name, value in config.items()}
        self.call("create_topics", [NewTopic(self.name, partitions, 3, config=dotted)])
        for address in self.brokers.split(","):
            admin = AdminClient(self._settings({"bootstrap.servers": address}))
            self.wait("the topic is known", lambda admin=admin: self.name in admin.list_topics(timeout=self.deadline).topics)
        for index in range(partitions):
            end = partial(self.offset, OffsetSpec.latest(), index)
            self.wait("the leader is ready", lambda end=end: self.outcome(end) == "0")

    def partition(self, index: int = 0, *more: Any) -> TopicPartition:
        return TopicPartition(self.name, index, *more)

    def offset(self, spec: OffsetSpec, index: int = 0) -> int:
        return self.call("list_offsets", {self.partition(index): spec}).offset

    def send(self, records: list[dict[str, Any]], **settings: Any) -> list[int | str]:
        """Return each record's offset or error."""
        producer = Producer(self._settings({"enable.idempotence": "acks" not in settings, **settings}))
        results: list[int | str] = []
        for record in records:
            producer.produce(
                self.name,
                **{"partition": 0, **record},
                on_delivery=lambda error, message: results.append(error.name() if error else message.offset()),
            )
        producer.flush(self.deadline)
        return results

    def idempotent(self) -> Producer:
        return Producer(self._settings({"enable.idempotence": True, "allow.auto.create.topics": False}), logger=SILENT)

    def transactor(self, **settings: Any) -> Producer:
        """Return an initialized producer whose transactional id is the scenario's name."""
        producer = Producer(self._settings({"transactional.id": self.name, "transaction.timeout.ms": 600_000, **settings}), logger=SILENT)
        producer.init_transactions(self.deadline)
        producer.list_topics(self.name, self.deadline)
        return producer

    def begin(self, producer: Producer, *values: str) -> None:
        """Begin a transaction, and write to the first partition."""
        producer.begin_transaction()
        for value in values:
            producer.produce(self.name, value, partition=0)
        producer.flush(self.deadline)

    def ends(self) -> list[int]:
        """Return the first partition's last stable offset and high watermark."""
        levels = [IsolationLevel.READ_COMMITTED, IsolationLevel.READ_UNCOMMITTED]
        return [self.call("list_offsets", {self.partition(): OffsetSpec.latest()}, isolation_level=level).offset for level in levels]

    def fill(self, count: int) -> None:
        self.send([{"value": str(index)} for index in range(count)])

    def consumer(self, **settings: Any) -> Consumer:
        defaults = {"group.id": self.name, "auto.offset.reset": "earliest", "enable.auto.commit": False}
        if settings.get("group_protocol") != "consumer":
            defaults["heartbeat.interval.ms"] = 500
        self._consumers.append(Consumer(self._settings({**defaults, **settings})))
        return self._consumers[-1]

    def member(self, **settings: Any) -> Consumer:
        member = self.consumer(**settings)
        member.subscribe([self.name])
        return member

    def close(self, consumer: Consumer) -> None:
        self._consumers.remove(consumer)
        consumer.close()

    def poll(self, consumer: Consumer, count: int) -> list[Message]:
        # A message without a value is false.
        messages = [self.wait("a record arrives", lambda: consumer.consume(1, 0.1))[0] for _ in range(count)]
        for message in messages:
            if message.error():
                raise KafkaException(message.error())
        return messages

    def read(self, count: int, start: int = OFFSET_BEGINNING, **settings: Any) -> list[Message]:
        consumer = self.consumer(**settings)
        consumer.assign([self.partition(0, start)])
        return self.poll(consumer, count)

    def group(self) -> Any:
        return self.call("describe_consumer_groups", [self.name])

    def committed(self) -> list[tuple[int, int, str | None]]:
        found = self.call("list_consumer_group_offsets", [ConsumerGroupTopicPartitions(self.name)])
        return sorted((one.partition, one.offset, one.metadata) for one in found.topic_partitions)

    def overrides(self) -> list[str]:
        entries = self.call("describe_configs", [ConfigResource("topic", self.name)]).values()
        own = ConfigSource.DYNAMIC_TOPIC_CONFIG
        return sorted(f"{entry.name}={entry.value}" for entry in entries if ConfigSource(entry.source) == own)


def shares(members: list[Consumer]) -> list[int]:
    for member in members:
        member.poll(0.05)
    return sorted(len(member.assignment()) for member in members)


def records(s: Scenario) -> None:
    s.topic(1, retention_ms="-1")
    given = [
        {"key": b"k", "value": b"\xff\x00", "timestamp": 1_000, "headers": [("b", b"1"), ("a", None), ("b", b"")]},
        {"key": None, "value": b"", "timestamp": 3_000},
        {"key": b"", "value": None, "timestamp": 2_000},
    ]
    s.note("sent", lambda: s.send(given))
    s.note("read", lambda: [(one.key(), one.value(), one.timestamp(), one.headers()) for one in s.read(3)])
    for codec in ["gzip", "snappy", "lz4", "zstd"]:
        s.note(codec, partial(s.send, [{"value": codec * 500, "timestamp": 4_000}], compression_type=codec))
    s.note("read compressed", lambda: [len(one.value()) for one in s.read(4, 3, check_crcs=True)])
    consumer = s.consumer()
    s.note("watermarks", lambda: consumer.get_watermark_offsets(s.partition(), s.deadline))
    for at in [0, 1_001, 3_001, 4_001]:
        s.note(f"offsets_for_times {at}", lambda at=at: consumer.offsets_for_times([s.partition(0, at)], s.deadline)[0].offset)
    s.note("max_timestamp", lambda: s.offset(OffsetSpec.max_timestamp()))
    s.note("acks 1", lambda: s.send([{"value": "v"}], acks=1))


def errors(s: Scenario) -> None:
    s.topic(1, max_message_bytes="50000", cleanup_policy="compact")
    s.note("too large", lambda: s.send([{"key": "k", "value": "x" * 51_000}], acks=-1))
    s.note("beyond the end", lambda: s.read(1, 100, auto_offset_reset="error"))
    s.note("end of partition", lambda: s.read(1, enable_partition_eof=True))
    s.note("no key", lambda: s.send([{"value": "v"}], acks=-1))
    unknown = s.consumer()
    unknown.subscribe([f"{s.name}-unknown"])
    s.note("unknown topic", lambda: s.poll(unknown, 1))


def group(s: Scenario, **settings: Any) -> None:
    s.topic(4)
    s.fill(3)
    members = [s.member(**settings)]
    s.note("read", lambda: [one.value() for one in s.poll(members[0], 3)])
    s.note("commit", lambda: members[0].commit(offsets=[s.partition(0, 3, "checkpoint")], asynchronous=False)[0].error)
    s.note("committed", lambda: [(one.offset, one.metadata) for one in members[0].committed([s.partition()], s.deadline)])
    members.append(s.member(**settings))
    s.settle("two members", "[2, 2]", lambda: shares(members))
    s.settle("state", "STABLE", lambda: shares(members) and s.group().state.name)
    described = s.group()
    s.note("type", lambda: described.type.name)
    s.note("assignor", lambda: described.partition_assignor)
    s.note("members", lambda: sorted((one.client_id, len(one.assignment.topic_partitions)) for one in described.members))
    s.note("listed", lambda: [(one.type.name, one.state.name) for one in s.call("list_consumer_groups").valid if one.group_id == s.name])
    s.note("delete while active", lambda: s.call("delete_consumer_groups", [s.name]))
    s.close(members.pop())
    s.settle("one has left", "[4]", lambda: shares(members))
    s.close(members.pop())
    s.settle("state when empty", "EMPTY", lambda: s.group().state.name)
    s.note("offsets", s.committed)
    reset = [ConsumerGroupTopicPartitions(s.name, [s.partition(0, 1)])]
    s.note("alter offsets", lambda: s.call("alter_consumer_group_offsets", reset).topic_partitions[0].error)
    s.note("altered offsets", s.committed)
    s.note("delete", lambda: s.call("delete_consumer_groups", [s.name]))
    s.note("offsets when deleted", s.committed)


def static_member(s: Scenario) -> None:
    s.topic(1)
    first = s.member(group_instance_id="one")
    s.settle("first", "[1]", lambda: shares([first]))
    second = s.member(group_instance_id="one")
    s.settle("second", "[1]", lambda: shares([second]))
    s.note("the first is fenced", lambda: "fenced" in s.wait("it fails", lambda: first.consume(1, 0.1))[0].error().str())


def pattern(s: Scenario, **settings: Any) -> None:
    s.topic(1)
    s.fill(1)
    member = s.consumer(**settings)
    member.subscribe([f"^{s.name[:-1]}."])
    s.note("read", lambda: s.poll(member, 1)[0].topic())


def topics(s: Scenario) -> None:
    s.topic(1)
    s.fill(5)
    s.note("create again", lambda: s.call("create_topics", [NewTopic(s.name, 1, 3)]))
    s.note("invalid name", lambda: s.call("create_topics", [NewTopic("not valid!", 1, 3)]))
    s.note("delete_records", lambda: s.call("delete_records", [s.partition(0, 2)]).low_watermark)
    s.note("delete_records beyond the end", lambda: s.call("delete_records", [s.partition(0, 9)]).error)
    s.note("earliest", lambda: s.offset(OffsetSpec.earliest()))
    s.note("create_partitions", lambda: s.call("create_partitions", [NewPartitions(s.name, 2)]))
    s.note("fewer partitions", lambda: s.call("create_partitions", [NewPartitions(s.name, 1)]))
    describe = partial(s.call, "describe_topics", TopicCollection([s.name]))
    s.settle("describe_topics", "[3, 3]", lambda: [len(one.replicas) for one in describe().partitions])
    s.note("describe_cluster", lambda: sorted(node.id for node in s.call("describe_cluster").nodes))
    s.note("delete", lambda: s.call("delete_topics", [s.name]))
    s.note("delete again", lambda: s.call("delete_topics", [s.name]))


def configs(s: Scenario) -> None:
    s.topic(1, segment_ms="600000")

    def change(name: str, value: str) -> None:
        entry = ConfigEntry(name, value, incremental_operation=AlterConfigOpType.SET)
        s.call("incremental_alter_configs", [ConfigResource("topic", s.name, incremental_configs=[entry])])

    s.note("incremental", lambda: change("retention.ms", "7200000"))
    s.settle("keeps the others", "['retention.ms=7200000', 'segment.ms=600000']", s.overrides)
    s.note("invalid", lambda: change("retention.ms", "soon"))
    replacement = ConfigResource("topic", s.name, set_config={"retention.bytes": "5000000"})
    s.note("alter_configs", lambda: s.call("alter_configs", [replacement]))
    s.settle("resets the others", "['retention.bytes=5000000']", s.overrides)


def transactions(s: Scenario) -> None:
    s.topic(1)
    producer = s.transactor()
    s.begin(producer, "aborted")
    s.note("ends while open", s.ends)
    s.note("abort", lambda: producer.abort_transaction(s.deadline))
    s.begin(producer, "first", "second")
    s.note("commit", lambda: producer.commit_transaction(s.deadline))
    s.begin(producer)
    s.note("commit nothing", lambda: producer.commit_transaction(s.deadline))
    s.settle("ends", "[5, 5]", s.ends)
    s.note("read_committed", lambda: [(one.offset(), one.value()) for one in s.read(2)])
    s.note("read_uncommitted", lambda: [(one.offset(), one.value()) for one in s.read(3, isolation_level="read_uncommitted")])
    s.note("end after a marker", lambda: s.read(1, 4, enable_partition_eof=True))
    s.note("timeout too long", lambda: s.transactor(transaction_timeout_ms=900_001))


def transaction_offsets(s: Scenario, **settings: Any) -> None:
    s.topic(1)
    s.fill(3)
    producer, member = s.transactor(), s.member(**settings)
    s.poll(member, 3)
    for offset, end in [(1, producer.commit_transaction), (2, producer.abort_transaction)]:
        s.begin(producer)
        producer.send_offsets_to_transaction([s.partition(0, offset, "m")], member.consumer_group_metadata(), s.deadline)
        s.note(f"while {offset} is pending", s.committed)
        end(s.deadline)
        s.note(f"after {end.__name__}", lambda: [(one.offset, one.metadata) for one in member.committed([s.partition()], s.deadline)])
    former = member.consumer_group_metadata()
    s.close(member)
    s.settle("the member has left", "EMPTY", lambda: s.group().state.name)
    s.begin(producer)
    s.note("offsets of a former member", lambda: producer.send_offsets_to_transaction([s.partition(0, 3)], former, s.deadline))
    s.note("abort", lambda: producer.abort_transaction(s.deadline))


def transaction_fencing(s: Scenario) -> None:
    s.topic(1)
    first = s.transactor()
    s.begin(first, "fenced")
    second = s.transactor()
    s.note("commit of the first", lambda: first.commit_transaction(s.deadline))
    s.begin(second, "kept")
    s.note("commit of the second", lambda: second.commit_transaction(s.deadline))
    s.note("read", lambda: [(one.offset(), one.value()) for one in s.read(1)])


def transaction_timeout(s: Scenario) -> None:
    s.topic(1)
    producer = s.transactor(transaction_timeout_ms=5_000)
    producer.begin_transaction()
    # It has no records, because on a slow machine those could expire in the client.
    producer.send_offsets_to_transaction([s.partition(0, 1)], s.consumer().consumer_group_metadata(), s.deadline)
    s.note("stable offset", lambda: s.consumer().committed([s.partition()], s.deadline)[0].offset)
    s.note("commit", lambda: producer.commit_transaction(s.deadline))


def recreated_topic(s: Scenario, transactional: bool) -> None:
    s.topic(1)
    producer = s.transactor(allow_auto_create_topics=False) if transactional else s.idempotent()

    def send(value: str) -> list[int | str]:
        results: list[int | str] = []
        if transactional:
            producer.begin_transaction()
        producer.produce(s.name, value, partition=0, on_delivery=lambda error, one: results.append(error.name() if error else one.offset()))
        producer.flush(s.deadline)
        if transactional:
            producer.commit_transaction(s.deadline)
        return results

    s.note("before", lambda: send("old"))
    s.wait("the transaction has ended", lambda: s.ends() == [1 + transactional] * 2)
    s.call("delete_topics", [s.name])
    s.topic(1)
    s.note("after", lambda: send("new"))
    s.note("read", lambda: [one.value() for one in s.read(1)])


SCENARIOS: dict[str, Callable[[Scenario], None]] = {
    "group-range": group,
    "group-cooperative": partial(group, partition_assignment_strategy="cooperative-sticky"),
    "group-consumer": partial(group, group_protocol="consumer"),
    "transactions": transactions,
    "transaction-offsets-classic": transaction_offsets,
    "transaction-offsets-consumer": partial(transaction_offsets, group_protocol="consumer"),
    "transaction-fencing": transaction_fencing,
    "transaction-timeout": transaction_timeout,
    "recreated-idempotent": partial(recreated_topic, transactional=False),
    "recreated-transactional": partial(recreated_topic, transactional=True),
    "static-member": static_member,
    "pattern-classic": pattern,
    "pattern-consumer": partial(pattern, group_protocol="consumer"),
    "records": records,
    "errors": errors,
    "topics": topics,
    "configs": configs,
}


def run(brokers: str, selection: str, deadline: int) -> dict[str, str]:
    """Run the scenarios whose names match, and return their observations."""
    selected = [name for name in SCENARIOS if re.search(selection, f"librdkafka.{name}")]
    with ThreadPoolExecutor(CONCURRENT_SCENARIOS) as pool:
        results = pool.map(lambda name: Scenario(f"librdkafka.{name}", brokers, deadline).run(SCENARIOS[name]), selected)
        return {key: value for observed in results for key, value in observed.items()}
