"""What people get wrong is told where they did, in their words, and nothing is sent. No cluster is needed."""

from __future__ import annotations

import datetime
from typing import Any, Callable

import pytest
from stub import Stub

from pubsub_client import Client, NewRecord, Record, Retry, Settings, partition_of_key


#: The class as programs without types use it.
untyped: Any = Client


@pytest.mark.parametrize(
    ("call", "told"),
    [
        (lambda client: client.consumer("t", group_id="g"), "Client.consumer has no option group_id: did you mean group?"),
        (lambda client: client.producer("t", ack="all"), "did you mean acks?"),
        (lambda client: client.stream("t", max_records=5), "the options are topic, group, consumer, start, commit"),
        (lambda client: client.producer("t").publish(1, partition=2), "the options are value, key, headers"),
        (lambda client: client.admin.create_topic("t", partition=3), "did you mean partitions?"),
        (lambda client: client.admin.alter_topic("t", retention=3), "did you mean retention_ms?"),
        (lambda client: client.admin.alter_group("g", "t", max_attempt=3), "did you mean max_attempts?"),
        (lambda client: client.work("t", "g", print, worker=3), "did you mean workers?"),
        (lambda client: untyped("a:1", setting=1), "did you mean settings?"),
    ],
)
def test_an_option_that_there_is_not_is_refused_and_the_nearest_one_named(
    call: Callable[[Any], Any], told: str
) -> None:
    broker = Stub()
    with pytest.raises(TypeError) as error:
        call(broker.client())
    assert told in str(error.value)
    assert broker.asked == []


@pytest.mark.parametrize(
    ("call", "told"),
    [
        (lambda client: untyped(None), "brokers is None: expected addresses"),
        (lambda client: untyped(b"a:1"), "brokers is b'a:1': expected addresses"),
        (lambda client: untyped(["a:1", ""]), "broker address is empty"),
        (lambda client: client.producer(""), "topic is empty"),
        (lambda client: client.consumer(None), "topic is None"),
        (lambda client: client.stream(""), "topic is empty"),
        (lambda client: client.consumer("t", group=""), "group is empty: pass a name, or omit it"),
        (lambda client: client.stream("t", group="g", consumer=""), "consumer is empty"),
        (lambda client: client.consumer("t", auto_commit="false"), "auto_commit is 'false': use True or False"),
        (lambda client: client.consumer("t", start="beginning"), "use committed, earliest, latest, an offset or a time"),
        (lambda client: client.consumer("t", start=datetime.datetime(2026, 1, 1)), "has no time zone: add one"),
        (lambda client: client.consumer("t", max_records=5000), "use 1 to 1000"),
        (lambda client: client.producer("t", partition="0"), "partition is '0': expected an integer"),
        (lambda client: client.producer("t", commit_timeout=5000), "the unit is seconds, use 0 to 60"),
        (lambda client: Settings(connect_timeout=2000), "the unit is seconds"),
        (lambda client: client.admin.delete_topic(""), "is empty"),
        (lambda client: client.admin.delete_topic("t", if_empty="no"), "use True or False"),
        (lambda client: client.consumer("t").seek("0", 5), "partition is '0'"),
        (lambda client: client.consumer("t", group="g").commit(5), "pass the last processed record"),
        (lambda client: client.consumer("t", group="g").commit(Record("u", 0, 0, 0, None, 1)), "a record of u, but this consumer reads t"),
        (lambda client: client.stream("t", group="g").commit([]), "pass the last processed record"),
        (lambda client: client.work("t", "", print), "group is empty"),
        (lambda client: client.work("t", "g", None), "handler is None: expected a function that takes a record"),
        (lambda client: client.work("t", "g", print, workers=0), "use 1 or more"),
        (lambda client: client.work("t", "g", print, wait=2000), "the unit is seconds, use 0 to 55"),
        (lambda client: client.work("t", "g", print, stop=True), "stop is True: expected an Event"),
        (lambda client: client.take("t", "g", max_records=0), "use 1 to 1000"),
        (lambda client: client.ack("t", "g", done="0:1:2"), "done is '0:1:2': expected a list of records"),
        (lambda client: client.ack("t", "g", done=[Record("t", 0, 0, 0, None, 1)]), "expected a string"),
        (lambda client: client.ack("t", "g", retry=["0:1:2"], delay=90_000_000), "the unit is seconds, use 0 to 31536000"),
        (lambda client: Retry("busy", delay=-1), "delay is -1"),
        (lambda client: client.producer("t").publish_many("text"), "a single value of type str: pass a list"),
        (lambda client: client.producer("t").publish_many({"n": 1}), "a single value of type dict"),
    ],
)
def test_what_can_not_be_meant_is_refused(call: Callable[[Any], Any], told: str) -> None:
    broker = Stub()
    with pytest.raises((TypeError, ValueError)) as error:
        call(broker.client())
    assert told in str(error.value)
    assert broker.asked == []


@pytest.mark.parametrize(
    ("value", "told"),
    [
        ({"a": [1, float("nan")]}, "value.a[1] is nan, which JSON cannot represent: send None or a string"),
        (float("-inf"), "value is -inf"),
        ({"tags": {"x"}}, "value.tags is of type set, which JSON cannot represent: send list(it)"),
        ({1: "one"}, "value has the key 1: JSON keys must be strings"),
        ({"at": datetime.date(2026, 1, 1)}, "send it.isoformat()"),
        ({"picture": b"\x00"}, "send bytes as the whole value, or encode them"),
        (object(), "value is of type object"),
        ("\ud800", "which is not valid Unicode"),
        (NewRecord(1), "pass its value, key and headers"),
    ],
)
def test_a_value_that_json_would_change_or_refuse_is_not_published(value: Any, told: str) -> None:
    broker = Stub()
    with pytest.raises((TypeError, ValueError)) as error:
        broker.client().producer("t").publish(value)
    assert told in str(error.value)
    assert broker.asked == []


def test_a_value_that_holds_itself_is_refused() -> None:
    value: list[Any] = []
    value.append(value)
    with pytest.raises(ValueError, match="contains itself"):
        Stub().client().producer("t").publish(value)


def test_a_key_of_bytes_is_sent_as_the_text_that_it_is_or_as_base64() -> None:
    assert NewRecord(1, key="größe".encode()).wire() == {"value": 1, "key": "größe"}
    assert NewRecord(1, key=b"\xff").wire() == {"value": 1, "key": "/w==", "key_encoding": "base64"}
    assert partition_of_key("größe".encode(), 99) == partition_of_key("größe", 99)


def test_a_short_retention_is_told_in_seconds(caplog: pytest.LogCaptureFixture) -> None:
    admin = Stub().client().admin
    admin.create_topic("t", retention_ms=604_800_000)
    assert caplog.messages == []
    admin.create_topic("t", retention_ms=86_400)
    assert caplog.messages == ["retention_ms=86400 keeps records for only 86.4 s; the unit is milliseconds"]
