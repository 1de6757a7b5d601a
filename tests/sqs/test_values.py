"""Awkward values through every pair of a writer and a reader.

Every writer publishes the samples to one topic, and every reader copies that topic. A Kafka consumer then compares the bytes, keys,
partitions and tombstones. `SEED` chooses other random samples.
"""

from __future__ import annotations

import os
import random
from collections import Counter
from contextlib import closing
from dataclasses import dataclass

import pytest
from cluster import eventually
from confluent_kafka import Consumer, TopicPartition
from deployment import Deployment
from test_protocols import kafka_settings
from values.readers import READERS
from values.samples import Sample, generate
from values.writers import WRITERS

PARTITIONS = 3
#: An SQS queue has the format `text`, and any other topic gets `auto`.
KINDS = ("topic", "queue")
#: These copy a JSON object or array without the white space around it.
PARSING_READERS = ("http", "python", "javascript", "rust")

type Stored = tuple[int, bytes, bytes | None]


@dataclass(frozen=True)
class Source:
    kind: str
    name: str
    #: What each writer has published.
    sent: dict[str, list[Sample]]
    stored: list[Stored]


def create(site: Deployment, kind: str, name: str) -> None:
    queue = {"sqs": {}, "value_format": "text"} if kind == "queue" else {}
    site.http.post("/admin/topics?wait=ready", json={"name": name, "partitions": PARTITIONS, **queue}).raise_for_status()
    for url in site.cluster.urls:
        site.http.get(f"{url}/admin/topics/{name}").raise_for_status()


def read_stored(site: Deployment, topic: str) -> list[Stored]:
    settings = {**kafka_settings(site), "group.id": "comparison", "enable.partition.eof": True, "fetch.wait.max.ms": 10}
    stored: list[Stored] = []
    with closing(Consumer(settings)) as consumer:
        consumer.assign([TopicPartition(topic, partition, 0) for partition in range(PARTITIONS)])
        ended = set()
        while len(ended) < PARTITIONS:
            record = eventually("a record or the end arrives", lambda: consumer.poll(0.1))
            if record.error() is None:
                stored.append((record.partition(), record.key(), record.value()))
            else:
                ended.add(record.partition())
    return stored


@pytest.fixture(scope="module")
def sources(site: Deployment) -> dict[str, Source]:
    found = {}
    for kind in KINDS:
        name = f"values-{kind}"
        create(site, kind, name)
        # The key of an SQS message is text.
        samples = generate(random.Random(os.environ.get("SEED", "1")), has_awkward_keys=kind == "topic")
        writers = {writer: write for writer, write in WRITERS.items() if kind == "queue" or writer != "sqs"}
        sent = {writer: write(site, name, samples) for writer, write in writers.items()}
        found[kind] = Source(kind, name, sent, read_stored(site, name))
    return found


@pytest.mark.parametrize("kind", KINDS)
def test_every_writer_stores_the_same_bytes_in_the_same_partition(sources: dict[str, Source], kind: str) -> None:
    source = sources[kind]
    assert all(source.sent.values())

    sent = Counter((sample.key, sample.value) for samples in source.sent.values() for sample in samples)
    assert Counter((key, value) for _, key, value in source.stored) == sent
    places = {(partition, key) for partition, key, _ in source.stored}
    assert len(places) == len(sent)
    assert len({partition for partition, _ in places}) == PARTITIONS


@pytest.mark.parametrize(("kind", "reader"), [(kind, reader) for kind in KINDS for reader in READERS if kind == "queue" or reader != "sqs"])
def test_a_copy_of_what_was_read_is_unchanged(site: Deployment, sources: dict[str, Source], kind: str, reader: str) -> None:
    source = sources[kind]
    target = f"{source.name}-{reader}"
    create(site, kind, target)

    READERS[reader](site, source.name, target, len(source.stored))

    expected = Counter(source.stored)
    if kind == "topic" and reader in PARSING_READERS:
        # Only from Kafka does a padded document arrive as JSON. The other writers have sent a string.
        for partition, key, value in set(source.stored):
            if any(sample.key == key and sample.is_padded_document for sample in source.sent["kafka"]):
                expected[partition, key, value] -= 1
                expected[partition, key, value.strip()] += 1
    assert Counter(read_stored(site, target)) == expected
