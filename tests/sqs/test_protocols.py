"""One queue, used through SQS, HTTP and Kafka."""

from __future__ import annotations

import base64
import json
from contextlib import closing

import pytest
from botocore.exceptions import ClientError
from cluster import eventually
from confluent_kafka import Consumer, Producer
from deployment import Deployment, receive, redrive_policy

TEXT = " größe 🙂\r\n\"quoted\" "
#: Parsing and printing it would change its spaces, its order and its numbers.
JSON = '{"z": 1.50,  "a": [12345678901234567890123, "\\u00e9"]}'
ATTRIBUTES = {
    "text": {"DataType": "String", "StringValue": "é"},
    "number": {"DataType": "Number.price", "StringValue": "1.50"},
    "bytes": {"DataType": "Binary", "BinaryValue": b"\xff\x00"},
}
HEADERS = {"text": "é".encode(), "number": b"1.50", "bytes": b"\xff\x00"}


def kafka_settings(site: Deployment) -> dict[str, str]:
    return {
        "bootstrap.servers": ",".join(site.cluster.kafka),
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": "PLAIN",
        "sasl.username": "any",
        "sasl.password": site.key.token,
    }


def read_kafka(site: Deployment, topic: str, count: int) -> list:
    settings = {**kafka_settings(site), "group.id": f"{topic}-readers", "auto.offset.reset": "earliest"}
    with closing(Consumer(settings)) as consumer:
        consumer.subscribe([topic])
        return [eventually("a record arrives", lambda: consumer.poll(0.1)) for _ in range(count)]


def take(site: Deployment, queue: str):
    return site.http.post("/take", json={"topic": queue, "group_id": queue, "timeout_ms": 10_000}).raise_for_status()


def test_an_sqs_sender_reaches_an_http_worker_and_a_kafka_consumer(site: Deployment) -> None:
    url = site.create("exchange")
    for body in (TEXT, JSON):
        site.sqs.send_message(QueueUrl=url, MessageBody=body, MessageAttributes=ATTRIBUTES, MessageGroupId="key")

    jobs: list[dict] = []
    while len(jobs) < 2:
        jobs += take(site, "exchange").json()["records"]
    assert [(job["key"], job["value"]) for job in jobs] == [("key", TEXT), ("key", JSON)]
    for job in jobs:
        assert job["headers"].items() >= {"text": "é", "number": "1.50"}.items()
        assert base64.b64decode(job["headers"]["bytes"]["base64"]) == b"\xff\x00"

    done = [job["receipt"] for job in jobs]
    site.http.post("/ack", json={"topic": "exchange", "group_id": "exchange", "done": done}).raise_for_status()
    assert site.counts(url) == [0, 0, 0]

    records = read_kafka(site, "exchange", 2)
    assert [(record.key(), record.value()) for record in records] == [(b"key", it.encode()) for it in (TEXT, JSON)]
    assert all(dict(record.headers()).items() >= HEADERS.items() for record in records)

    # Whoever forwards a record with its headers also keeps the attributes' types.
    producer = Producer(kafka_settings(site))
    producer.produce("exchange", records[0].value(), headers=records[0].headers())
    assert producer.flush(30) == 0
    forwarded = {"value": jobs[1]["value"], "headers": jobs[1]["headers"]}
    site.http.post("/topics/exchange/publish", json=forwarded).raise_for_status()
    messages = receive(site.sqs, url, 2)
    assert [(it["Body"], it["MessageAttributes"]) for it in messages] == [(TEXT, ATTRIBUTES), (JSON, ATTRIBUTES)]


def test_a_json_topic_becomes_a_queue_and_keeps_its_records_for_other_readers(site: Deployment) -> None:
    site.pubsub("topic", "create", "events", "--value-format", "json")
    with pytest.raises(ClientError, match="is not a queue"):
        site.create("events")
    site.pubsub("topic", "alter", "events", "--sqs")
    url = site.sqs.get_queue_url(QueueName="events")["QueueUrl"]

    site.sqs.send_message(QueueUrl=url, MessageBody=JSON)
    taken = take(site, "events")
    assert taken.json()["records"][0]["value"] == json.loads(JSON)
    assert "1.50" in taken.text
    site.http.post("/topics/events/publish", json={"value": {"n": 1}, "headers": {"try": 2}}).raise_for_status()
    [message] = receive(site.sqs, url, 1)
    assert json.loads(message["Body"]) == {"n": 1}
    assert message["MessageAttributes"] == {"try": {"DataType": "Number", "StringValue": "2"}}

    site.sqs.purge_queue(QueueUrl=url)
    assert site.counts(url) == [0, 0, 0]
    site.sqs.delete_queue(QueueUrl=url)
    assert read_kafka(site, "events", 2)[0].value() == JSON.encode()


def test_a_value_that_sqs_cannot_have_names_its_encoding(site: Deployment) -> None:
    url = site.create("binary")
    producer = Producer(kafka_settings(site))
    for value in (b"\xff\x00", b"", None):
        producer.produce("binary", value)
    assert producer.flush(30) == 0

    found = [(it["Body"], it["MessageAttributes"]["Pubsub.Encoding"]["StringValue"]) for it in receive(site.sqs, url, 3)]
    assert found == [("/wA=", "base64"), ("null", "empty"), ("null", "tombstone")]


def test_the_largest_message_survives_a_delay_and_its_dead_letter_queue(site: Deployment) -> None:
    failed = site.create("large-failed")
    url = site.create("large", RedrivePolicy=redrive_policy("large-failed", 1))
    attributes = {"lines": {"DataType": "String", "StringValue": "\n" * 500_000}}
    body = '"' * (2**20 - 500_000 - len("linesString"))
    site.sqs.send_message(QueueUrl=url, MessageBody=body, MessageAttributes=attributes, DelaySeconds=1)

    for queue in (url, failed):
        [message] = receive(site.sqs, queue, 1, VisibilityTimeout=1)
        assert (message["Body"], message["MessageAttributes"]) == (body, attributes)


def test_a_redrive_moves_what_is_left_in_the_dead_letter_queue(site: Deployment) -> None:
    failed = site.create("mails-failed")
    url = site.create("mails", RedrivePolicy=redrive_policy("mails-failed", 1))
    for body in ("deleted", "kept"):
        site.sqs.send_message(QueueUrl=url, MessageBody=body, MessageAttributes=ATTRIBUTES)
    receive(site.sqs, url, 2, VisibilityTimeout=0)
    letters = {message["Body"]: message["ReceiptHandle"] for message in receive(site.sqs, failed, 2)}
    site.sqs.delete_message(QueueUrl=failed, ReceiptHandle=letters["deleted"])
    site.sqs.change_message_visibility(QueueUrl=failed, ReceiptHandle=letters["kept"], VisibilityTimeout=0)

    site.pubsub("group", "redrive", "mails", "--topic", "mails")
    assert (site.counts(url), site.counts(failed)) == ([1, 0, 0], [0, 0, 0])
    [message] = receive(site.sqs, url, 1)
    assert (message["Body"], message["MessageAttributes"]) == ("kept", ATTRIBUTES)


def test_a_topic_refuses_settings_under_which_its_queue_would_lose_messages_or_order(site: Deployment) -> None:
    site.create("strict.fifo")
    for path, change, reason in [
        ("/admin/topics/strict.fifo", {"compact": True}, "cannot be compacted"),
        ("/admin/topics/strict.fifo", {"partitions": 2}, "one partition"),
        ("/admin/topics/strict.fifo", {"value_format": "bytes"}, "text or json"),
        ("/admin/topics/strict.fifo", {"sqs": {"delay": 1}}, "no field"),
        ("/groups/strict.fifo", {"topic": "strict.fifo", "ordered": False}, "must be ordered"),
    ]:
        response = site.http.patch(path, json=change)
        assert response.is_client_error and reason in response.text, response.text
