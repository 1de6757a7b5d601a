"""Formats, validation and searches by value. Needs brokers of this version."""

import asyncio
import threading

import httpx
import pytest
from cluster import eventually
from pubsub_client import AsyncClient, NewRecord, PubsubError, Refused, ValidationFailed
from stub import async_client

BYTES = {"value_format": "bytes", "key_format": "bytes"}
EXACT = (b"k", b'{"n":1}')


def content(record):
    return record.key, record.value


def test_every_reader_can_ask_for_exact_bytes(client, topic):
    client.admin.alter_topic(topic, compact=True)
    client.producer(topic).publish({"n": 1}, key="k")
    client.producer(topic).publish({"n": 1}, key="k", delay=3600)

    for name in (topic, f"{topic}*"):
        with client.consumer(name, start="earliest", **BYTES) as consumer:
            assert content(consumer.poll()[0]) == EXACT
        with client.stream(name, start="earliest", **BYTES) as stream:
            assert content(next(iter(stream))) == EXACT
    assert content(client.get(topic, "k", **BYTES)) == EXACT
    assert content(client.history(topic, **BYTES).records[0]) == EXACT
    assert content(next(client.admin.delayed(topic, **BYTES))) == EXACT

    stop, handled = threading.Event(), []
    client.work(topic, f"{topic}-work", lambda record: (handled.append(content(record)), stop.set()), stop=stop, **BYTES)
    [job] = client.take(topic, topic, **BYTES)
    assert [*handled, content(job)] == [EXACT, EXACT]
    assert content(client.admin.job(topic, topic, 0, 0, **BYTES).record) == EXACT

    client.ack(topic, topic, dead=[job])
    [letter] = eventually("the dead letter", lambda: list(client.admin.dead_letters(topic, topic, **BYTES)) or None)
    assert content(letter) == EXACT
    assert content(client.get(topic, "k")) == ("k", {"n": 1})


def test_a_topic_of_bytes_returns_bytes_even_if_they_are_text(client, topic):
    client.admin.alter_topic(topic, value_format="bytes")
    client.producer(topic).publish_many([b"\0\0\0\0\x07\x06Ada", "Bob", b"\xff"])

    assert [record.value for record in client.history(topic).records] == [b"\0\0\0\0\x07\x06Ada", b"Bob", b"\xff"]
    assert [record.value for record in client.history(topic, filter="value*=Bo", value_format="text").records] == ["Bob"]


def test_an_invalid_record_fails_only_its_own_publish(cluster, client, topic):
    client.admin.alter_topic(topic, value_format="json", validation="enforce", schema={"type": "integer"})

    async def publish_all():
        async with AsyncClient(cluster.urls) as other:
            producer = other.producer(topic)
            return await asyncio.gather(*(producer.publish(value) for value in [1, 2, "3", 4, 5]), return_exceptions=True)

    results = asyncio.run(publish_all())
    assert [isinstance(result, ValidationFailed) for result in results] == [False, False, True, False, False]
    assert [record.value for record in client.history(topic).records] == [1, 2, 4, 5]

    client.admin.alter_topic(topic, partitions=4)
    with pytest.raises(PubsubError, match=r"records\.7\.value"):
        client.producer(topic).publish_many([NewRecord("7" if n == 7 else n, key=str(n)) for n in range(10)])


@pytest.mark.parametrize(
    "response",
    [
        httpx.Response(422, json={"code": "VALIDATION_FAILED", "detail": [{"type": "extra_forbidden"}]}),
        httpx.Response(200, json={"records": []}),
    ],
)
def test_a_broker_that_rejects_or_ignores_a_format_is_an_error(response):
    async def respond(_):
        return response

    with pytest.raises(Refused, match=r"upgrade all brokers to 0\.5\.0"):
        asyncio.run(async_client(respond).history("t", value_format="bytes"))


def test_an_unknown_format_is_refused_at_once(client):
    with pytest.raises(ValueError, match="use auto, json, text, bytes or legacy"):
        client.consumer("t", value_format="avro")
