"""Clients of Kafka that reach one address only: a load balancer, behind which any broker may answer."""

from __future__ import annotations

import contextlib
import socket
import threading
import uuid
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import confluent_kafka
import kafka
import pytest
from cluster import Cluster, eventually
from programs import Program
from pubsub_client import Client
from test_kafka import new_topic

PARTITIONS = 6


def pump(source: socket.socket, target: socket.socket) -> None:
    with contextlib.suppress(OSError):
        while data := source.recv(1 << 16):
            target.sendall(data)
    for end in (source, target):
        with contextlib.suppress(OSError):
            end.shutdown(socket.SHUT_RDWR)


class Balancer:
    """Leads each new connection to the next broker that takes it."""

    def __init__(self, cluster: Cluster) -> None:
        self.address = cluster.one_address
        self._brokers = cluster.outside
        #: The next one comes first.
        self.turns = list(self._brokers)
        self._listener = socket.create_server(("127.0.0.1", int(self.address.split(":")[1])))
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                broker = self._connect()
                for ends in ((client, broker), (broker, client)):
                    threading.Thread(target=pump, args=ends, daemon=True).start()

    def _connect(self) -> socket.socket:
        for number in list(self.turns):
            self.turns.append(self.turns.pop(0))
            host, port = self._brokers[number].split(":")
            with contextlib.suppress(ConnectionRefusedError):
                return socket.create_connection((host, int(port)))
        raise OSError("no broker runs")

    def close(self) -> None:
        # Closing alone would not wake who waits for a connection.
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()


@pytest.fixture
def balancer(cluster: Cluster) -> Iterator[Balancer]:
    balancer = Balancer(cluster)
    yield balancer
    balancer.close()


def settings(balancer: Balancer, **more: Any) -> dict[str, Any]:
    return {"bootstrap.servers": balancer.address, "group.id": "nobody", "auto.offset.reset": "earliest", **more}


def leader(cluster: Cluster, topic: str, partition: int = 0) -> int:
    with Client(cluster.urls) as client:
        return int(client.admin.topic(topic)["partitions"][partition]["leader"])


def read(balancer: Balancer, topic: str, count: int) -> dict[int, list[str]]:
    """Return the first records of all partitions."""
    consumer = confluent_kafka.Consumer(settings(balancer))
    consumer.assign([confluent_kafka.TopicPartition(topic, number, 0) for number in range(PARTITIONS)])
    found: dict[int, list[str]] = {number: [] for number in range(PARTITIONS)}
    for message in consumer.consume(count, timeout=30):
        assert not message.error(), message.error()
        found[message.partition()].append(message.value().decode())
    consumer.close()
    return found


def test_every_broker_tells_of_the_same_single_one(cluster: Cluster) -> None:
    topic = new_topic(cluster, PARTITIONS)
    for address in cluster.outside.values():
        told = confluent_kafka.Consumer({"bootstrap.servers": address, "group.id": "nobody"}).list_topics(topic, 20)
        assert [(node.id, f"{node.host}:{node.port}") for node in told.brokers.values()] == [(0, cluster.one_address)]
        assert [partition.leader for partition in told.topics[topic].partitions.values()] == [0] * PARTITIONS


def test_what_one_publishes_all_read_in_its_order(cluster: Cluster, balancer: Balancer) -> None:
    topic = new_topic(cluster, PARTITIONS)
    sent = {number: [f"{number}: {line}" for line in range(50)] for number in range(PARTITIONS)}
    librdkafka = confluent_kafka.Producer({"bootstrap.servers": balancer.address, "enable.idempotence": True})
    python = kafka.KafkaProducer(bootstrap_servers=balancer.address)
    for number, lines in sent.items():
        for line in lines:
            if number % 2:
                python.send(topic, line.encode(), partition=number)
            else:
                librdkafka.produce(topic, line.encode(), partition=number)
    assert librdkafka.flush(20) == 0
    python.close()
    assert read(balancer, topic, 50 * PARTITIONS) == sent
    consumer = kafka.KafkaConsumer(bootstrap_servers=balancer.address, consumer_timeout_ms=20_000)
    places = [kafka.TopicPartition(topic, number) for number in range(PARTITIONS)]
    consumer.assign(places)
    assert consumer.end_offsets(places) == dict.fromkeys(places, 50)
    consumer.seek_to_beginning()
    found: dict[int, list[str]] = {number: [] for number in range(PARTITIONS)}
    for _, message in zip(range(50 * PARTITIONS), consumer):
        found[message.partition].append(message.value.decode())
    consumer.close()
    assert found == sent
    # As a member of a group; it takes partitions by turns.
    with Program("kafkajs", SimpleNamespace(kafka=[balancer.address]), topic, "read", f"{topic}-group") as reader:
        lines = reader.printed(50 * PARTITIONS)
    assert sorted(lines) == sorted(line for lines in sent.values() for line in lines)


def test_a_position_far_behind_the_last_record_is_refused(cluster: Cluster, balancer: Balancer) -> None:
    topic = new_topic(cluster, PARTITIONS)
    for number in range(PARTITIONS):
        consumer = confluent_kafka.Consumer(settings(balancer, **{"auto.offset.reset": "error"}))
        consumer.assign([confluent_kafka.TopicPartition(topic, number, 1_000)])
        message = consumer.poll(20)
        assert message.error().code() == confluent_kafka.KafkaError._AUTO_OFFSET_RESET, message.error()
        consumer.close()


@pytest.mark.parametrize("what", ["a leader dies", "a leader hangs", "the one that it is connected to dies"])
def test_nothing_acknowledged_is_lost_or_doubled_when(cluster: Cluster, balancer: Balancer, what: str) -> None:
    topic = new_topic(cluster, PARTITIONS)
    led_by = leader(cluster, topic)
    door = next(number for number in cluster.outside if number != led_by)
    # Nobody else's turn comes while it runs.
    balancer.turns = [door] * 20 + list(cluster.outside)
    producer = confluent_kafka.Producer(
        {"bootstrap.servers": balancer.address, "enable.idempotence": True, "linger.ms": 5}
    )
    failed: list[Any] = []
    for number in range(6_000):
        producer.produce(
            topic,
            str(number).encode(),
            partition=number % PARTITIONS,
            on_delivery=lambda error, _: failed.append(error) if error else None,
        )
        producer.poll(0.0005)
        if number == 3_000:
            if what == "a leader hangs":
                cluster.freeze(led_by)
            else:
                cluster.kill(led_by if what == "a leader dies" else door)
    assert producer.flush(60) == 0 and not failed, failed
    sent = {part: [str(number) for number in range(part, 6_000, PARTITIONS)] for part in range(PARTITIONS)}
    assert read(balancer, topic, 6_000) == sent


def test_a_group_goes_on_when_a_broker_dies(cluster: Cluster, balancer: Balancer) -> None:
    topic, group = new_topic(cluster, PARTITIONS), f"g-{uuid.uuid4()}"
    seen: dict[str, set[str]] = {"librdkafka": set(), "kafka-python": set()}
    over = threading.Event()

    def librdkafka() -> None:
        consumer = confluent_kafka.Consumer(settings(balancer, **{"group.id": group}))
        consumer.subscribe([topic])
        while not over.is_set():
            message = consumer.poll(0.2)
            if message is not None and not message.error():
                seen["librdkafka"].add(message.value().decode())
        consumer.close()

    def kafka_python() -> None:
        consumer = kafka.KafkaConsumer(
            topic, bootstrap_servers=balancer.address, group_id=group, auto_offset_reset="earliest"
        )
        # A group leader that lacks the metadata has to rejoin, which this client can fail to complete.
        eventually("the consumer knows the topic", lambda: consumer.partitions_for_topic(topic) or None)
        while not over.is_set():
            for messages in consumer.poll(200).values():
                seen["kafka-python"].update(message.value.decode() for message in messages)
        consumer.close()

    members = [threading.Thread(target=member, daemon=True) for member in (librdkafka, kafka_python)]
    for member in members:
        member.start()
    producer = confluent_kafka.Producer({"bootstrap.servers": balancer.address, "enable.idempotence": True})
    sent = 0

    def shared() -> bool | None:
        nonlocal sent
        before = {name: len(values) for name, values in seen.items()}
        for number in range(PARTITIONS):
            producer.produce(topic, str(sent).encode(), partition=number)
            sent += 1
        assert producer.flush(60) == 0

        def read_by_both() -> bool | None:
            return True if all(len(values) > before[name] for name, values in seen.items()) else None

        with contextlib.suppress(AssertionError):
            return eventually("each reads something new", read_by_both, 1)
        return None

    eventually("both read", shared, 60)
    cluster.kill(leader(cluster, topic))
    eventually("both read again", shared, 60)
    eventually("everything is read", lambda: True if len(set.union(*seen.values())) == sent else None, 60)
    over.set()
    for member in members:
        member.join()
    # What they finished is kept for whoever comes after them.
    consumer = confluent_kafka.Consumer(settings(balancer, **{"group.id": group}))
    places = [confluent_kafka.TopicPartition(topic, number) for number in range(PARTITIONS)]
    assert sum(place.offset for place in consumer.committed(places, timeout=20)) == sent
    consumer.close()


def test_interfaces_see_how_much_room_partitions_take(cluster: Cluster, balancer: Balancer) -> None:
    topic = new_topic(cluster, PARTITIONS)
    producer = confluent_kafka.Producer({"bootstrap.servers": balancer.address})
    producer.produce(topic, b"x" * 10_000, partition=2)
    assert producer.flush(20) == 0
    for address, brokers in ((balancer.address, [0]), (cluster.kafka[0], [1, 2, 3])):
        admin = kafka.KafkaAdminClient(bootstrap_servers=address)
        told = admin.describe_log_dirs({topic: [1, 2]}, brokers)
        admin.close()
        assert sorted(one["broker"] for one in told) == brokers
        for one in told:
            ((found,),) = (place["topics"] for place in one["log_dirs"])
            sizes = {of["partition_index"]: of["partition_size"] for of in found["partitions"]}
            assert found["name"] == topic and sizes == {1: 0, 2: sizes[2]} and 10_000 < sizes[2] < 11_000, told
