"""Checks that topics with default settings keep their keys' partitions, and how their values are read."""

from __future__ import annotations

import itertools
import json
from typing import Any

from cluster import eventually
from confluent_kafka import Producer
from deployment import BROKERS, CURRENT, DEADLINE, RELEASED, Deployment
from kafka_load import read
from load import Load, Steps

PARTITIONS = 6
HTTP_VALUES: list[dict[str, Any]] = [
    *({"value": value} for value in (12, 1234567890123456789, {"id": 7}, None)),
    *({"value": text} for text in ("12", "007", "1.10", "null", '"Smith"', "hello", "")),
    {"value": None, "json_null": True},
    {"value": "AP8=", "value_encoding": "base64"},
]
KAFKA_VALUES = [b"12", b"007", b"1.10", b"null", b'"Smith"', b"hello", b'{"id": 7}', b"", b"\xff\x00", None]
HTTP_RECORDS = [{"key": f"http-{number}", **fields} for number, fields in enumerate(HTTP_VALUES)]


def meaning(record: dict[str, Any]) -> str:
    """Return a record's partition and value as JSON, in which values of different types differ."""
    return json.dumps([record.get(name) for name in ("partition", "value", "value_encoding", "json_null")])


class Topic:
    """A topic in which each key always has the same value. All later records must read like the first ones."""

    def __init__(self, deployment: Deployment, name: str) -> None:
        self.name = name
        self.create(deployment)
        self.publish(deployment)
        self.meanings = {record["key"]: meaning(record) for record in self.records(deployment, len(HTTP_RECORDS))}
        self.kafka_values = dict(self.read_over_kafka(deployment))

    def create(self, deployment: Deployment) -> None:
        deployment.call("POST", f"/admin/topics?name={self.name}&partitions={PARTITIONS}&wait=ready", admin=True)

    def publish(self, deployment: Deployment) -> None:
        if deployment.has_kafka:
            producer = Producer(deployment.kafka_settings())
            for number, value in enumerate(KAFKA_VALUES):
                producer.produce(self.name, value, f"kafka-{number}", partition=0)
            assert producer.flush(DEADLINE) == 0
        self.publish_over_http(deployment)

    def publish_over_http(self, deployment: Deployment) -> None:
        """A retry may store the records twice, which changes no meaning."""
        deployment.call("POST", f"/topics/{self.name}/publish", json={"records": HTTP_RECORDS})

    def records(self, deployment: Deployment, http_records_min: int, broker: int | None = None) -> list[dict[str, Any]]:
        """Return all records, once the replicas have those that were acknowledged last."""

        def caught_up() -> list[dict[str, Any]] | None:
            found = deployment.records(self.name, broker)
            return found if sum(record["key"].startswith("http") for record in found) >= http_records_min else None

        return eventually(f"{self.name} has its records", caught_up, DEADLINE)

    def read_over_kafka(self, deployment: Deployment) -> set[tuple[bytes, bytes | None]]:
        partitions = range(PARTITIONS if deployment.has_kafka else 0)
        return {(it.key(), it.value()) for partition in partitions for it in read(deployment, self.name, partition)}

    def check_replicas(self, deployment: Deployment) -> None:
        for broker in BROKERS:
            found = {(it["key"], meaning(it)) for it in self.records(deployment, len(HTTP_RECORDS), broker)}
            assert found == self.meanings.items(), f"{self.name} on broker {broker}: {found ^ self.meanings.items()}"

    def check(self, deployment: Deployment) -> None:
        """Publish again, also with both command lines, which choose partitions themselves. Then read everything."""
        before = sum(record["key"].startswith("http") for record in deployment.records(self.name))
        self.publish(deployment)
        file = deployment.directory / "records.ndjson"
        file.write_text("".join(json.dumps(record, separators=(",", ":")) + "\n" for record in HTTP_RECORDS))
        for path in (RELEASED, CURRENT):
            deployment.command(path, "publish", self.name, "--records", "--quiet", "--file", str(file))

        for broker in BROKERS:
            self.records(deployment, before + 3 * len(HTTP_RECORDS), broker)
        self.check_replicas(deployment)
        found = self.read_over_kafka(deployment)
        assert found == self.kafka_values.items(), f"{self.name} over Kafka: {found ^ self.kafka_values.items()}"


class MeaningLoad(Load):
    """Keyed publishes of awkward values, to topics that were created at different stages of an upgrade."""

    def __init__(self, deployment: Deployment) -> None:
        super().__init__(deployment)
        self.topics: list[Topic] = []

    def add_topic(self) -> Topic:
        self.topics.append(Topic(self.deployment, f"meaning-{len(self.topics)}"))
        return self.topics[-1]

    def clients(self) -> dict[str, Steps]:
        return {"keyed producer": self.publish()}

    def publish(self) -> Steps:
        for turn in itertools.count():
            self.topics[turn % len(self.topics)].publish_over_http(self.deployment)
            yield True

    def check_mixed(self) -> None:
        """Publish and read through brokers of both releases. Clients may be running."""
        for topic in self.topics:
            topic.publish(self.deployment)
            topic.check_replicas(self.deployment)

    def check(self) -> str:
        for topic in self.topics:
            topic.check(self.deployment)
        return f"{len(self.topics)} topics kept their keys' partitions and their values"
