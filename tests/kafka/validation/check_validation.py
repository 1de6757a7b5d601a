"""Idempotent producers continue after a topic has rejected some of their batches. scripts/kafka-compatibility.sh runs this."""

from __future__ import annotations

import json
import os
import subprocess
import uuid
from contextlib import closing

import pytest
from cluster import Cluster
from confluent_kafka import Producer
from pubsub_client import Client
from test_one_address import Balancer

SCHEMA = {"properties": {"n": {"type": "integer"}}}
COUNT = 1_000
#: The first record, two that are close together, and one on its own.
INVALID = (0, 300, 325, 700)
#: A rejected batch takes at most this many records with it.
BATCH_RECORDS_MAX = 25


@pytest.fixture(scope="module")
def cluster():
    with closing(Cluster()) as cluster:
        yield cluster


def java(brokers, topic, lines):
    classes = f"{os.environ['KAFKA_BUILT']}:{os.environ['KAFKA_JARS']}/*"
    command = ["java", "-XX:TieredStopAtLevel=1", "-cp", classes, "RejectedProducer", brokers, topic]
    results = subprocess.run(command, input="\n".join(lines), stdout=subprocess.PIPE, text=True, check=True).stdout.splitlines()
    assert all("InvalidRecordException" in results[n] and "at /n" in results[n] for n in INVALID), results
    return [int(result) if result.isdigit() else None for result in results]


def librdkafka(brokers, topic, lines):
    settings = {"bootstrap.servers": brokers, "enable.idempotence": True, "batch.num.messages": BATCH_RECORDS_MAX, "retry.backoff.ms": 10}
    producer = Producer(settings)
    results = {}
    for n, line in enumerate(lines):
        producer.produce(topic, line, on_delivery=lambda error, message, n=n: results.update({n: error or message.offset()}))
    assert producer.flush(120) == 0
    assert all(results[n].name() == "INVALID_RECORD" for n in INVALID), results
    return [results[n] if isinstance(results[n], int) else None for n in range(len(lines))]


@pytest.mark.parametrize("has_one_address", [False, True])
@pytest.mark.parametrize("produce", [java, librdkafka])
def test_a_producer_continues_after_rejected_batches(cluster, produce, has_one_address):
    topic = f"orders-{uuid.uuid4()}"
    lines = [json.dumps({"n": str(n) if n in INVALID else n}) for n in range(COUNT)]
    with Client(cluster.urls) as client, closing(Balancer(cluster)) as balancer:
        client.admin.create_topic(topic, rf=3, value_format="json", validation="enforce", schema=SCHEMA)
        offsets = produce(balancer.address if has_one_address else cluster.kafka[0], topic, lines)
        stored = client.history(topic, last=2 * COUNT).records

    acknowledged = [(offset, n) for n, offset in enumerate(offsets) if offset is not None]
    assert [(record.offset, record.value["n"]) for record in stored] == acknowledged
    assert len(acknowledged) >= COUNT - len(INVALID) * BATCH_RECORDS_MAX
