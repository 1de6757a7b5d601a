"""A record that is read and published again stays the same. Needs brokers of this version."""

import pickle
from collections.abc import Callable, Sequence
from itertools import islice
from typing import Any

import httpx
import pytest
from cluster import Cluster, eventually
from conftest import new_topic
from pubsub_client import JSON_NULL, Client, ExactNumber, NewRecord, Record, TakenRecord

#: JSON as another program wrote it. `null` is the JSON value; a tombstone follows these.
TEXTS = [
    "null",
    "1.10",
    "-0",
    "1E2",
    "1234567890123456789",
    "0.12345678901234567890123",
    r'["\u00e9 \"value\": \\"]',
    '{"b": 1.0, "1": [ {"value": "}", "headers": null} ], "b": 2}',
]


def fill(cluster: Cluster, topic: str, texts: Sequence[str]) -> None:
    """Publish these values, and then a tombstone."""
    records = [
        f'{{"key":"{key}","value":{text},"json_null":{str(text == "null").lower()},"headers":{{"value":"h"}}}}'
        for key, text in enumerate(texts)
    ]
    body = f'{{"records":[{",".join(records)},{{"key":"deleted","value":null}}]}}'
    headers = {"content-type": "application/json"}
    httpx.post(f"{cluster.url(1)}/topics/{topic}/publish", content=body, headers=headers, trust_env=False).raise_for_status()


def stored(client: Client, topic: str) -> list[str | None]:
    """Return the values as a Kafka consumer gets them."""
    return [record.value and record.value.decode() for record in client.history(topic, value_format="bytes").records]


def read_all(reader: Any) -> list[Record]:
    with reader:
        return list(islice(reader, len(TEXTS) + 1))


def taken(client: Client, topic: str) -> list[TakenRecord]:
    return client.take(topic, topic, max_records=100)


def looked_up(client: Client, topic: str) -> list[object]:
    return [*(client.get(topic, str(key)) for key in range(len(TEXTS))), NewRecord(None, "deleted")]


def dead_letters(client: Client, topic: str) -> Sequence[Record]:
    def listed() -> Sequence[Record] | None:
        letters = list(client.admin.dead_letters(topic, topic))
        return letters if len(letters) > len(TEXTS) else None

    for job in taken(client, topic):
        client.ack(topic, topic, dead=[job])
    return eventually("all are listed", listed)


READERS: dict[str, Callable[[Client, str], Sequence[object]]] = {
    "consumer": lambda client, topic: read_all(client.consumer(topic)),
    "selector consumer": lambda client, topic: read_all(client.consumer(f"{topic}*")),
    "stream": lambda client, topic: read_all(client.stream(topic)),
    "selector stream": lambda client, topic: read_all(client.stream(f"{topic}*")),
    "history": lambda client, topic: client.history(topic).records,
    "pickled": lambda client, topic: pickle.loads(pickle.dumps(taken(client, topic))),
    "get": looked_up,
    "take": taken,
    "job": lambda client, topic: [client.admin.job(topic, topic, 0, job.offset).record for job in taken(client, topic)],
    "dead letters": dead_letters,
}


@pytest.mark.parametrize("reader", READERS)
def test_records_are_published_again_with_the_same_bytes(cluster: Cluster, client: Client, topic: str, reader: str) -> None:
    client.admin.alter_topic(topic, compact=True)
    fill(cluster, topic, TEXTS)

    copy = new_topic(client)
    client.producer(copy).publish_many(READERS[reader](client, topic))
    assert stored(client, copy) == [*TEXTS, None]


def test_the_json_null_and_a_tombstone_differ_also_when_only_the_value_is_copied(cluster: Cluster, client: Client, topic: str) -> None:
    fill(cluster, topic, ["null"])
    records = client.history(topic).records
    assert [record.value for record in records] == [JSON_NULL, None]

    copy = new_topic(client)
    for record in records:
        client.producer(copy).publish(record.value, key=record.key)
    assert stored(client, copy) == ["null", None]


def test_a_value_that_is_changed_keeps_its_other_numbers(cluster: Cluster, client: Client, topic: str) -> None:
    numbers = '"id":-1234567890123456789,"sum":12345678901234567.89,"tiny":1e-400,"third":0.3333333333333333'
    fill(cluster, topic, [f"{{{numbers}}}"])
    record = client.history(topic).records[0]
    assert [type(number) for number in record.value.values()] == [int, ExactNumber, ExactNumber, float]

    copy = new_topic(client)
    client.producer(copy).publish({**record.value, "paid": True})
    record.value["paid"] = False
    client.producer(copy).publish_many([record])
    assert stored(client, copy) == [f'{{{numbers},"paid":true}}', f'{{{numbers},"paid":false}}']
