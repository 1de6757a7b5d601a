"""Each writer publishes the samples that it can express, and returns them."""

from __future__ import annotations

import json
from collections.abc import Callable
from functools import partial

from confluent_kafka import Producer
from deployment import Deployment
from pubsub_client import JSON_NULL, Client, NewRecord
from test_protocols import kafka_settings

from .programs import Language, run_cli, run_driver
from .samples import Sample


def write_http(site: Deployment, topic: str, samples: list[Sample]) -> list[Sample]:
    lines = "\n".join(sample.wire() for sample in samples)
    site.http.post(f"/topics/{topic}/publish", content=lines, headers={"content-type": "application/x-ndjson"}).raise_for_status()
    return samples


def write_kafka(site: Deployment, topic: str, samples: list[Sample]) -> list[Sample]:
    producer = Producer({**kafka_settings(site), "partitioner": "murmur2_random"})
    for sample in samples:
        producer.produce(topic, sample.value, sample.key)
    assert producer.flush(30) == 0
    return samples


def write_sqs(site: Deployment, topic: str, samples: list[Sample]) -> list[Sample]:
    url = site.sqs.get_queue_url(QueueName=topic)["QueueUrl"]
    allowed = [sample for sample in samples if sample.kind != "binary" and sample.value and b"\0" not in sample.value]
    for sample in allowed:
        site.sqs.send_message(QueueUrl=url, MessageBody=sample.value.decode(), MessageGroupId=sample.key.decode())
    return allowed


def write_cli(site: Deployment, topic: str, samples: list[Sample]) -> list[Sample]:
    records = []
    for sample in samples:
        # An argument has no zero bytes, and a mark at the start of the input names its encoding.
        is_plain = sample.value is not None and sample.key.startswith(b"key-") and not sample.value.startswith("\ufeff".encode())
        if is_plain:
            option = {"text": "--text", "json": "--json", "binary": "--bytes"}[sample.kind]
            run_cli(site, "publish", topic, "--quiet", "--whole", option, "--key", sample.key.decode(), given=sample.value)
        else:
            records.append(sample.wire())
    run_cli(site, "publish", topic, "--quiet", "--records", given="\n".join(records).encode())
    return samples


def write_python(site: Deployment, topic: str, samples: list[Sample]) -> list[Sample]:
    with Client(site.cluster.urls, token=site.key.token) as client:
        client.producer(topic).publish_many([NewRecord(_native(sample), sample.key) for sample in samples])
    return samples


def _native(sample: Sample) -> object:
    match sample.kind:
        case "text":
            return sample.value.decode()
        case "json":
            return JSON_NULL if sample.value == b"null" else json.loads(sample.value)
        case "binary" | "tombstone":
            return sample.value


def write_with_driver(language: Language, site: Deployment, topic: str, samples: list[Sample]) -> list[Sample]:
    listed = [{"key": list(sample.key), "kind": sample.kind, "value": list(sample.value or b"")} for sample in samples]
    run_driver(site, language, "write", topic, given=json.dumps(listed).encode())
    return samples


WRITERS: dict[str, Callable[[Deployment, str, list[Sample]], list[Sample]]] = {
    "http": write_http,
    "kafka": write_kafka,
    "sqs": write_sqs,
    "cli": write_cli,
    "python": write_python,
    "javascript": partial(write_with_driver, "javascript"),
    "rust": partial(write_with_driver, "rust"),
}
