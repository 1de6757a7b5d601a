"""`pubsub mirror` moves topics and a group from a real Kafka, as in docs/guides/migrate-from-kafka.md."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import closing

import httpx
import pytest
from cluster import program
from confluent_kafka import TopicPartition
from reference import JAVA, SCRAM_USERS, Kafka, Pubsub
from system import DEADLINE, SECRET, Programs, Target

COMPACTED = {"cleanup.policy": "compact", "segment.ms": "100", "min.cleanable.dirty.ratio": "0", "max.compaction.lag.ms": "1000"}
CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]
KEYS = 10


@pytest.fixture
def source() -> Iterator[Target]:
    with closing(Kafka(brokers=1, acls=True)) as kafka:
        yield Target(kafka)


@pytest.fixture
def standby() -> Iterator[Target]:
    with closing(Pubsub()) as cluster:
        yield Target(cluster)


def mirror(source: Target, standby: Target, programs: Programs, mechanism: str, *arguments: str) -> list[str]:
    user, password = ("any", "secret") if mechanism == "PLAIN" else ("ann", SCRAM_USERS["ann"])
    login = ["--source-mechanism", mechanism, "--source-user", user, "--source-password-file", programs.file(user, f"{password}\n")]
    clusters = ["--source", f"kafka://{source.cluster.sasl}", "--brokers", ",".join(standby.cluster.urls)]
    return ["env", f"PUBSUB_CLUSTER_SECRET={SECRET}", program(), "mirror", *arguments, *clusters, *login]


def kcat(cluster: Target, topic: str) -> list[bytes]:
    """Return a line for each committed record. The tests' records contain no line breaks."""
    command = ["kcat", "-C", "-b", cluster.brokers, "-t", topic, "-o", "beginning", "-e", "-q", "-X", "check.crcs=true"]
    options = ["-X", "isolation.level=read_committed", "-f", r"%p %o %T %K %S %k %s %h\n"]
    printed = subprocess.run([*command, *options], stdout=subprocess.PIPE, check=True, timeout=DEADLINE).stdout
    return sorted(printed.splitlines())


def transact(source: Target, topic: str, label: str, codec: str = "none", keys: range = range(KEYS)) -> None:
    """Commit a record for each key, then abort another one for each."""
    producer = source.producer(**{"transactional.id": "writer", "compression.type": codec, "linger.ms": 100})
    producer.init_transactions(DEADLINE)
    for outcome, end in [("committed", producer.commit_transaction), ("aborted", producer.abort_transaction)]:
        producer.begin_transaction()
        for key in keys:
            value = f"{outcome}-{label}-{key}-{'x' * 100}"
            producer.produce(topic, key=f"k{key}", value=value, partition=key % 2, headers=[("h", b"\xff"), ("h", None)])
        assert producer.flush(DEADLINE) == 0
        end(DEADLINE)


def roll(source: Target, topic: str) -> None:
    """Start new segments, because Kafka does not compact the active one."""
    time.sleep(0.2)
    source.send(topic, [{"key": f"roll-{time.time_ns()}", "value": "", "partition": index} for index in range(2)])


def keyed(cluster: Target, topic: str) -> int:
    return sum(message.key().startswith(b"k") for message in cluster.read(topic))


def start_consumer(cluster: Target, programs: Programs, name: str) -> None:
    options = ["--topic", "orders", "--group-id", "billing", "--reset-policy", "earliest", "--verbose"]
    settings = programs.properties(name, {"isolation.level": "read_committed"})
    programs.java(name, "org.apache.kafka.tools.VerifiableConsumer", "--bootstrap-server", cluster.brokers, *options,
                  "--consumer.config", settings)


def consumed(programs: Programs, name: str) -> list[tuple[int, int]]:
    events = [json.loads(line) for line in programs.printed(name) if line.startswith("{")]
    return sorted((event["partition"], event["offset"]) for event in events if event["name"] == "record_data")


def test_a_migration_keeps_offsets_bytes_timestamps_and_groups(source: Target, standby: Target, programs: Programs) -> None:
    source.create("orders", 2)
    source.create("stamped", 2, {"message.timestamp.type": "LogAppendTime"})
    source.create("prices", 2, COMPACTED)
    for codec in CODECS:
        transact(source, "orders", codec, codec)
    transact(source, "stamped", "only")

    # The mirror starts from a log that has sparse batches already.
    transact(source, "prices", "old")
    transact(source, "prices", "newer", "lz4", range(0, KEYS, 3))
    programs.wait("Kafka has compacted", lambda: roll(source, "prices") or keyed(source, "prices") == KEYS)
    programs.start("mirror", mirror(source, standby, programs, "SCRAM-SHA-256", "run", "--topic", "*", "--snapshot-interval", "1s"))
    programs.wait("the mirrors exist", lambda: all(standby.partitions(topic) for topic in ["orders", "stamped", "prices"]))

    # These records replace some that both sides have, so each side must compact.
    transact(source, "prices", "newest", "zstd", range(0, KEYS, 4))
    source.send("prices", [{"key": "k1", "value": None, "partition": 1}])
    programs.wait("Kafka has compacted again", lambda: roll(source, "prices") or keyed(source, "prices") == KEYS)

    start_consumer(source, programs, "before")
    programs.wait("the group has read everything", lambda: len(consumed(programs, "before")) == len(CODECS) * KEYS)
    impatient = mirror(source, standby, programs, "PLAIN", "promote", "--timeout", "15s")
    refused = subprocess.run(impatient, capture_output=True, text=True, timeout=DEADLINE, check=False)
    assert refused.returncode == 1 and "group billing still has members" in refused.stderr, refused.stderr

    programs.signal("before", signal.SIGTERM)
    programs.wait_exit("before")
    # The group has not read these when it moves.
    transact(source, "orders", "unread")
    subprocess.run(mirror(source, standby, programs, "SCRAM-SHA-512", "promote"), check=True, timeout=DEADLINE)

    for topic in ["orders", "stamped", "prices"]:
        expected = kcat(source, topic)
        assert expected and not any(b"aborted" in line for line in expected)
        programs.wait(f"kcat prints the same for {topic}", lambda topic=topic, expected=expected: kcat(standby, topic) == expected)
    assert standby.committed("billing", "orders") == source.committed("billing", "orders")

    standby.send("orders", [{"value": "first in Pubsub", "partition": 0}])
    everything = [(message.partition(), message.offset()) for message in standby.read("orders")]
    start_consumer(standby, programs, "after")
    programs.wait("the group continues", lambda: set(consumed(programs, "before") + consumed(programs, "after")) == set(everything))
    assert sorted(consumed(programs, "before") + consumed(programs, "after")) == everything


def tool(source: Target, main_class: str, arguments: str) -> None:
    subprocess.run([*JAVA, main_class, "--bootstrap-server", source.brokers, *arguments.split()], check=True, timeout=DEADLINE)


def test_a_migration_passes_a_forbidden_group_and_unclean_elections(source: Target, standby: Target, programs: Programs) -> None:
    source.create("orders", 1, {"unclean.leader.election.enable": "true"})
    source.send("orders", [{"value": "1"}])
    for group in ["billing", "foreign"]:
        source.await_coordinator(group)
        with closing(source.consumer(group)) as consumer:
            consumer.commit(offsets=[TopicPartition("orders", 0, 1)], asynchronous=False)
    tool(source, "org.apache.kafka.tools.AclCommand", "--add --deny-principal User:any --group foreign")

    override = "--source-allow-unclean-elections"
    programs.start("mirror", mirror(source, standby, programs, "PLAIN", "run", "--topic", "orders", override))
    programs.wait("the mirror exists", lambda: standby.partitions("orders"))
    promotion = mirror(source, standby, programs, "PLAIN", "promote")
    refused = subprocess.run(promotion, capture_output=True, text=True, timeout=DEADLINE, check=False)
    assert refused.returncode != 0 and override in refused.stderr, refused.stderr

    promoted = subprocess.run([*promotion, override], capture_output=True, text=True, timeout=DEADLINE, check=False)
    assert promoted.returncode == 0 and "group foreign: Kafka returned GROUP_AUTHORIZATION_FAILED" in promoted.stderr, promoted.stderr
    assert standby.committed("billing", "orders") == {0: 1}


@pytest.mark.parametrize(("quota", "batch_bytes"), [(200_000, 16_384), (2_000_000, 200_000)])
def test_a_mirror_uses_most_of_a_byte_quota(source: Target, standby: Target, programs: Programs, quota: int, batch_bytes: int) -> None:
    """Kafka's quota sets the pace, not this machine. It allows a burst in each window of 11 s, so the first ones are left out."""
    record_bytes, partitions = 2_000, 200
    count = 120 * quota // record_bytes
    source.create("orders", partitions)
    producer = source.producer(**{"batch.size": batch_bytes, "linger.ms": 100, "queue.buffering.max.messages": count})
    for number in range(count):
        producer.produce("orders", os.urandom(record_bytes), partition=number * partitions // count)
    assert producer.flush(DEADLINE) == 0
    tool(source, "org.apache.kafka.tools.ConfigCommand", f"--alter --user any --add-config consumer_byte_rate={quota}")

    with httpx.Client(base_url=standby.cluster.url(1), trust_env=False, timeout=DEADLINE) as http:

        def copied() -> int:
            time.sleep(0.5)
            return sum(it["log_end"] for it in http.get("/replicas/orders").json().get("partitions", []))

        programs.start("mirror", mirror(source, standby, programs, "PLAIN", "run", "--topic", "orders"))
        programs.wait("the first bursts are over", lambda: copied() >= count // 5)
        left, start = count - copied(), time.monotonic()
        programs.wait("everything is copied", lambda: copied() == count)

    share = left * record_bytes / (time.monotonic() - start) / quota
    print(f"the mirror used {share:.0%} of {quota} bytes/s")
    assert 0.8 <= share <= 1.2
