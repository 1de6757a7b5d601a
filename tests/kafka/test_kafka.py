"""Clients of Kafka, as their users write them; programs.py has the list."""

from __future__ import annotations

import os
import random
import socket
import subprocess
import time
import uuid
from contextlib import ExitStack, closing, suppress
from typing import Any

import confluent_kafka.admin
import httpx
import pytest
from cluster import Cluster, eventually
from programs import BUILT, CODECS, COMMANDS, JAVA, Program, codecs
from pubsub_client import Client

# The last is worth compressing: clients send a batch as it is if that is shorter.
LINES = ['{"n": 1}', "a text", "", "ü€", "long " * 1_000]
# Seeded, because the broker reads input that starts with 0x16 as a TLS handshake.
NOISE = random.Random(1).randbytes(200)


def new_topic(cluster: Cluster, partitions: int = 1) -> str:
    name = f"k-{uuid.uuid4()}"
    with Client(cluster.urls) as client:
        assert client.admin.create_topic(name, partitions=partitions, rf=3)["created"]

    def known() -> bool | None:
        found = confluent_kafka.Consumer(settings(cluster)).list_topics(name, timeout=5).topics[name]
        return True if len(found.partitions) == partitions and not found.error else None

    return name if eventually("brokers know the topic", known) else ""


def settings(cluster: Cluster, **more: Any) -> dict[str, Any]:
    return {"bootstrap.servers": ",".join(cluster.kafka), "group.id": "nobody", **more}


@pytest.mark.parametrize("codec", CODECS)
def test_what_one_publishes_all_read(cluster: Cluster, codec: str) -> None:
    topic, lines = new_topic(cluster), []
    names = [name for name in COMMANDS if codec in codecs(name)]
    for name in names:
        # One of them skips empty lines.
        given = [line for line in LINES if line or name != "kcat"]
        with Program(name, cluster, topic, "publish", codec) as publisher:
            for line in given:
                publisher.feed(line)
        lines += given
    with ExitStack() as stack:
        for reader in [stack.enter_context(Program(name, cluster, topic, "read", f"{topic}-{name}")) for name in names]:
            assert reader.printed(len(lines)) == lines, reader.name
    with Client(cluster.urls) as client, client.consumer(topic) as consumer:
        values = [record.value for _, record in zip(lines, consumer)]
    assert values == [{"n": 1} if line == LINES[0] else line for line in lines]
    if BUILT:
        with Program("franz-go", cluster, topic, "codecs", f"{topic}-codecs") as reader:
            numbers = reader.printed(len(lines))
        used = dict(zip(names, [number for number, line in zip(numbers, lines) if line == LINES[-1]]))
        assert set(used.values()) == {str(CODECS.index(codec))}, used


def read_librdkafka(cluster: Cluster, topic: str, count: int) -> list[str]:
    consumer = confluent_kafka.Consumer(settings(cluster))
    consumer.assign([confluent_kafka.TopicPartition(topic, 0, 0)])
    read = consumer.consume(count, timeout=20)
    consumer.close()
    return [message.value().decode() for message in read]


def test_what_comes_by_http_is_read_with_its_key_and_headers(cluster: Cluster) -> None:
    topic = new_topic(cluster)
    with Client(cluster.urls) as client:
        client.producer(topic).publish({"n": 1}, key="k", headers={"a": "b"})
    consumer = confluent_kafka.Consumer(settings(cluster))
    consumer.assign([confluent_kafka.TopicPartition(topic, 0, 0)])
    message = consumer.poll(20)
    consumer.close()
    assert (message.key(), message.value(), message.headers()) == (b"k", b'{"n":1}', [("a", b"b")])


def purged_topic(cluster: Cluster) -> str:
    """Return a topic that has only the offsets 3 and 4. The group of the same name is at offset 1."""
    topic = new_topic(cluster)
    with Program("librdkafka", cluster, topic, "publish", "none") as publisher:
        for offset in range(5):
            publisher.feed(str(offset))
    with closing(confluent_kafka.Consumer(settings(cluster) | {"group.id": topic})) as consumer:
        consumer.commit(offsets=[confluent_kafka.TopicPartition(topic, 0, 1)], asynchronous=False)
    with Client(cluster.urls) as client:
        client.admin.purge_topic(topic, before_offset=3)
    return topic


def test_a_kafkajs_group_behind_the_log_start_reads_again(cluster: Cluster) -> None:
    topic = purged_topic(cluster)
    with Program("kafkajs", cluster, topic, "read", topic) as reader:
        assert reader.printed(2) == ["3", "4"]


def test_a_kafkajs_reset_to_the_end_does_not_rewind_the_group(cluster: Cluster) -> None:
    topic = purged_topic(cluster)
    with Program("kafkajs", cluster, topic, "reset", topic) as admin:
        assert admin.printed(1) == ["-1"]


@pytest.mark.skipif("platformatic" not in COMMANDS, reason="scripts/kafka-clients.sh installs it")
def test_platformatic_describes_a_group_whoever_assigns(cluster: Cluster) -> None:
    topic = new_topic(cluster, 2)

    def members() -> list[str]:
        with Program("platformatic", cluster, topic, "describe", topic) as admin:
            return admin.printed(1)

    with Client(cluster.urls) as client, Program("platformatic", cluster, topic, "read", topic) as reader:
        client.producer(topic).publish(1)
        reader.printed(1)
        assert members() == ["1"]
        body = {"topic": topic, "group_id": topic, "consumer_id": "http"}
        httpx.post(f"{cluster.url(1)}/subscribe", json=body, trust_env=False).raise_for_status()
        assert members() == ["2"]


def test_members_of_all_kinds_share_a_group(cluster: Cluster) -> None:
    topic, group = new_topic(cluster, 2 * len(COMMANDS) + 2), f"g-{uuid.uuid4()}"
    sent = 0
    with ExitStack() as stack:
        members = [stack.enter_context(Program(name, cluster, topic, "read", group)) for name in COMMANDS]
        client = stack.enter_context(Client(cluster.urls))
        consumer = stack.enter_context(client.consumer(topic, group=group, wait=0.5))
        producer = client.producer(topic)
        by_http: list[str] = []

        def shared() -> bool | None:
            nonlocal sent
            producer.publish(sent, key=str(sent))
            sent += 1
            return read() and all(member.lines for member in members) and bool(by_http) or None

        def read() -> bool:
            by_http.extend(str(record.value) for record in consumer.poll())
            consumer.commit()
            return True

        def everything() -> bool | None:
            read()
            return len({*by_http, *(line for member in members for line in member.lines)}) == sent or None

        eventually("each reads something", shared, 60)
        eventually("everything is read", everything, 60)


@pytest.mark.parametrize("name", COMMANDS)
def test_nothing_acknowledged_is_lost_or_doubled_when_the_leader_dies(cluster: Cluster, name: str) -> None:
    topic = new_topic(cluster)
    sent, end = 0, None
    with Client(cluster.urls) as client, Program(name, cluster, topic, "read", f"{topic}-group") as reader:
        with Program(name, cluster, topic, "publish", "none") as publisher:
            while sent != end:
                publisher.feed(str(sent))
                sent += 1
                # A steady load, so that something is always under way.
                time.sleep(0.001)
                if end is None and sent % 100 == 0 and reader.lines:
                    cluster.kill(client.admin.topic(topic)["partitions"][0]["leader"])
                    end = sent + 1_000
        lines = [str(number) for number in range(sent)]
        assert read_librdkafka(cluster, topic, sent) == lines
        # What a group reads may come again when its coordinator dies.
        eventually("the reader goes on", lambda: set(reader.lines) == set(lines) or None, 60)


@pytest.mark.skipif(not BUILT, reason="the Java client is not installed")
@pytest.mark.parametrize("stalled", [False, True])
def test_large_batches_of_short_records_are_all_stored(cluster: Cluster, stalled: bool) -> None:
    topic, count = new_topic(cluster), 100_000
    # With a stalled leader and a long wait, several full batches are in flight at once on a machine of any speed.
    with Program("java-bulk", cluster, topic, "publish", "60000" if stalled else "100") as producer:
        producer.printed(1)
        if stalled:
            with Client(cluster.urls) as client:
                cluster.freeze(client.admin.topic(topic)["partitions"][0]["leader"])
        producer.feed(str(count))
        eventually("all records are sent", lambda: producer.lines.count("ready") == 2 or None, 60)
        cluster.heal()
    assert len(producer.lines) - 2 == count, "all are acknowledged"
    consumer = confluent_kafka.Consumer(settings(cluster))
    with closing(consumer):
        assert consumer.get_watermark_offsets(confluent_kafka.TopicPartition(topic, 0), timeout=20) == (0, count)
        consumer.assign([confluent_kafka.TopicPartition(topic, 0, 0)])
        numbers = [int.from_bytes(message.value(), "big") for message in consumer.consume(count, timeout=60)]
    assert len(numbers) == count
    assert not [(offset, number) for offset, number in enumerate(numbers) if offset != number][:3]


@pytest.mark.skipif(not BUILT, reason="Kafka's own tools are not here")
def test_performance_tools_measure(cluster: Cluster) -> None:
    topic, count = new_topic(cluster, 3), "20000"
    common = ["--bootstrap-server", ",".join(cluster.kafka), "--topic", topic, "--num-records", count]
    for tool, said in [
        (["ProducerPerformance", "--record-size", "100", "--throughput", "-1"], f"{count} records sent"),
        (["ConsumerPerformance", "--hide-header"], f", {count}, "),
    ]:
        command = ["java", f"org.apache.kafka.tools.{tool[0]}", *common, *tool[1:]]
        ended = subprocess.run(
            command, env={**os.environ, **JAVA}, capture_output=True, text=True, timeout=60, check=True
        )
        assert said in ended.stdout


@pytest.mark.parametrize("said", [b"GET / HTTP/1.1\r\n\r\n", b"\0\0\0\x04abcd", b"\x7f\xff\xff\xff", NOISE])
def test_whatever_is_no_kafka_ends_with_a_closed_connection(cluster: Cluster, said: bytes) -> None:
    host, port = cluster.kafka[0].split(":")
    with socket.create_connection((host, int(port)), timeout=20) as connection:
        # It need not read to the end.
        with suppress(OSError):
            connection.sendall(said)
            connection.shutdown(socket.SHUT_WR)
        with suppress(ConnectionResetError):
            assert connection.recv(100) == b""
    eventually("a line in the log", lambda: "a connection to the Kafka port was closed" in cluster.log(1) or None)


def test_a_malformed_tls_handshake_gets_an_alert_and_a_closed_connection(cluster: Cluster) -> None:
    handshake, alert = b"\x16", b"\x15"
    host, port = cluster.kafka[0].split(":")
    with socket.create_connection((host, int(port)), timeout=20) as connection, connection.makefile("rb") as response:
        connection.sendall(handshake + bytes(4))
        assert response.read().startswith(alert)


def read_all(cluster: Cluster, topic: str) -> list[tuple[int, str, str | None]]:
    """Return offset, key and value of all records."""
    consumer = confluent_kafka.Consumer(settings(cluster, **{"enable.partition.eof": True}))
    consumer.assign([confluent_kafka.TopicPartition(topic, 0, 0)])
    found: list[tuple[int, str, str | None]] = []
    while (message := consumer.poll(20)) is not None and not message.error():
        value = message.value()
        found.append((message.offset(), message.key().decode(), None if value is None else value.decode()))
    consumer.close()
    return found


def test_a_compacted_topic_keeps_the_newest_of_each_key_in_its_place() -> None:
    # Where a broker was started again, all wait some minutes until they may compact.
    with closing(Cluster()) as cluster:
        admin = confluent_kafka.admin.AdminClient(settings(cluster))
        config = {"cleanup.policy": "compact", "retention.ms": "60000"}
        topics = [confluent_kafka.admin.NewTopic(codec, 1, 3, config=config) for codec in CODECS]
        for made in admin.create_topics(topics, request_timeout=20).values():
            made.result(20)
        resource = confluent_kafka.admin.ConfigResource("topic", CODECS[0])
        described = admin.describe_configs([resource], request_timeout=20)[resource].result(20)
        assert (described["cleanup.policy"].value, described["retention.ms"].value) == ("compact", "60000")
        for codec in CODECS:
            producer = confluent_kafka.Producer(settings(cluster, **{"compression.type": codec, "linger.ms": 50}))
            for number in range(500):
                producer.produce(codec, f"{number} {'x' * 50}", key=f"{number % 7}" if number < 400 else f"late {number}")
            producer.produce(codec, None, key="3")
            producer.flush(20)
            producer.produce(codec, "last", key="last")
            producer.flush(20)
        expected = [(n, str(n % 7), f"{n} {'x' * 50}") for n in range(393, 400) if n % 7 != 3]
        expected += [(n, f"late {n}", f"{n} {'x' * 50}") for n in range(400, 500)]
        expected += [(500, "3", None), (501, "last", "last")]
        for codec in CODECS:
            eventually("only the newest are left", lambda codec=codec: read_all(cluster, codec) == expected or None)


def test_tools_make_describe_and_delete_topics(cluster: Cluster) -> None:
    admin = confluent_kafka.admin.AdminClient({"bootstrap.servers": ",".join(cluster.kafka)})

    def make(name: str, config: dict[str, str]) -> None:
        topic = confluent_kafka.admin.NewTopic(name, 2, 3, config=config)
        admin.create_topics([topic], request_timeout=20)[name].result(20)

    name = f"k-{uuid.uuid4()}"
    make(name, {"retention.ms": "60000"})
    with pytest.raises(confluent_kafka.KafkaException, match="TOPIC_ALREADY_EXISTS"):
        make(name, {})
    with pytest.raises(confluent_kafka.KafkaException, match="INVALID_CONFIG.*no.such"):
        make(f"{name}-unknown", {"no.such": "1"})
    resource = confluent_kafka.admin.ConfigResource("topic", name)
    described = admin.describe_configs([resource], request_timeout=20)[resource].result(20)
    assert described["retention.ms"].value == "60000"
    admin.delete_topics([name], request_timeout=20)[name].result(20)
    with Client(cluster.urls) as client:
        assert name not in [topic["name"] for topic in client.admin.topics()]
