"""Selectors, filters and tokens for end users, against real brokers."""

from __future__ import annotations

import asyncio
import itertools
import json
import threading
import uuid

import httpx
import pytest
from pubsub_client import AsyncClient, Client, NewRecord, Refused, TakenOver
from stub import SETTINGS


@pytest.fixture
def name():
    """A unique group name, and the prefix of the test's topics."""
    return f"s-{uuid.uuid4().hex}"


def create(client, topic, *values):
    client.admin.create_topic(topic, partitions=1, rf=3)
    if values:
        client.producer(topic).publish_many(values)


def read(reader, count):
    """Return the next records, each as the suffix of its topic and its value."""
    return sorted((record.topic.split(".")[1], record.value) for record in itertools.islice(reader, count))


def test_a_group_reads_later_topics_from_their_start_and_commits_only_finished_records(client, name):
    create(client, f"{name}.a", "old")
    with pytest.raises(KeyError), client.consumer(f"{name}.*", group=name, start="latest", wait=0) as consumer:
        assert consumer.poll() == []
        assert consumer.assignment == {f"{name}.a": [0]}
        create(client, f"{name}.b", "finished", "failed")
        assert read(consumer, 2) == [("b", "failed"), ("b", "finished")]
        raise KeyError
    assert not client.admin.group(name)["members"]

    async def resume():
        async with AsyncClient(client.brokers) as other, other.consumer([f"{name}.a", f"{name}.b"], group=name) as successor:
            return [record.value for record in await successor.poll()]

    assert asyncio.run(resume()) == ["failed"]


def test_a_consumer_stops_once_another_has_taken_over_its_name(client, name):
    create(client, f"{name}.a", 1)
    options = {"group": name, "consumer": "same", "auto_commit": False}
    with client.consumer(f"{name}.*", **options) as first, client.consumer(f"{name}.*", **options) as second:
        assert read(first, 1) == read(second, 1) == [("a", 1)]
        with pytest.raises(TakenOver):
            first.commit()
        second.commit()
    assert client.admin.lag(name, f"{name}.a")["lag"] == 0


def test_a_consumer_and_a_stream_continue_at_another_broker(cluster, client, name):
    create(client, f"{name}.a", 1)
    create(client, f"{name}.b", 2)
    with Client(cluster.url(1)) as one, one.consumer(f"{name}.*") as consumer, one.stream(f"{name}.*") as stream:
        assert read(consumer, 2) == read(stream, 2) == [("a", 1), ("b", 2)]
        cluster.kill(1)
        client.producer(f"{name}.a").publish(3)
        assert read(consumer, 1) == read(stream, 1) == [("a", 3)]


def test_a_stream_commits_in_each_topic(client, name):
    create(client, f"{name}.a", 1, 2)
    create(client, f"{name}.b", 3)
    with client.stream(f"{name}.*", group=name) as stream:
        assert read(stream, 3) == [("a", 1), ("a", 2), ("b", 3)]
        stream.commit()

    assert [client.admin.lag(name, f"{name}.{suffix}")["lag"] for suffix in "ab"] == [0, 0]
    assert not client.admin.group(name)["members"]


@pytest.mark.parametrize("suffix", ["a", "*"])
def test_a_filter_needs_one_of_the_keys_and_all_conditions(client, name, suffix):
    rows = [("ann", "mail"), ("bob", "mail"), ("ann", "call"), ("eu/1", "mail"), ("cy", "mail")]
    create(client, f"{name}.a", *(NewRecord(number, key, {"kind": kind}) for number, (key, kind) in enumerate(rows)))
    options = {"key": ["ann", "cy"], "key_prefix": "eu/", "filter": "header:kind=mail"}

    with client.consumer(f"{name}.{suffix}", **options) as consumer, client.stream(f"{name}.{suffix}", **options) as stream:
        assert read(consumer, 3) == read(stream, 3) == [("a", 0), ("a", 3), ("a", 4)]


def test_a_worker_with_priority_empties_the_first_topic_first(client, name):
    create(client, f"{name}.bulk", "bulk 1", "bulk 2")
    create(client, f"{name}.urgent", "urgent 1", "urgent 2")
    selector, stop, handled = [f"{name}.urgent", f"{name}.b*"], threading.Event(), []

    def handle(record):
        handled.append(record.value)
        if len(handled) == 4:
            stop.set()

    client.work(selector, name, handle, priority=True, stop=stop)

    assert handled == ["urgent 1", "urgent 2", "bulk 1", "bulk 2"]
    assert [client.admin.lag(name, f"{name}.{suffix}")["lag"] for suffix in ("bulk", "urgent")] == [0, 0]


def test_results_reach_their_own_topic_and_settings_reach_later_topics(client, name):
    client.admin.alter_group(name, f"{name}.*", max_attempts=7)
    create(client, f"{name}.a", 1)
    create(client, f"{name}.b", 2)
    taken = {record.topic: record for _ in range(2) for record in client.take(f"{name}.*", name)}
    assert client.admin.alter_group(name, f"{name}.b")["max_attempts"] == 7

    client.admin.cancel_jobs(name, f"{name}.a", [taken[f"{name}.a"]])
    assert [job.cancelled for topic in sorted(taken) for job in client.admin.jobs(name, topic)] == [True, False]

    client.ack(f"{name}.*", name, done=taken.values())
    assert [job for topic in taken for job in client.admin.jobs(name, topic)] == []


def test_an_end_user_streams_only_the_keys_of_the_token(client, name):
    create(client, f"{name}.a", NewRecord(1, "bob"), NewRecord(2, "ann"))
    issued = client.end_user_token(f"{name}.a", "ann", key="ann", ttl=60)
    assert issued.ttl_ms == 60_000 and issued.token not in repr(issued)

    with Client(client.brokers, token=issued.token) as user, user.stream(f"{name}.a") as stream:
        assert read(stream, 1) == [("a", 2)]


CLUSTER = {"x-pubsub-cluster-id": "one"}


def mocked(respond, brokers="a:1"):
    client = Client(brokers, settings=SETTINGS)
    client._http = httpx.Client(transport=httpx.MockTransport(respond))
    return client


@pytest.mark.parametrize("topic", ["t", "t*"])
def test_a_poll_continues_a_scan_where_it_stopped(topic):
    starts = []

    def respond(request):
        if request.url.path != "/poll":
            return httpx.Response(200, json={"committed": -1})
        starts.append(request.url.params.get("from_offset") or request.url.params.get("position"))
        scanned = 100 * len(starts)
        partitions = [{"partition": 0, "next_offset": scanned, "committed": -1, "lag": 300 - scanned}]
        topics = [{"topic": "t", "topic_id": "id", "member_epoch": 0, "partitions": partitions}]
        selected = {"topics": topics, "position": f"0:{scanned}", "member_epoch": 0, "session_timeout_ms": 10_000}
        return httpx.Response(200, json={"records": [], "partitions": partitions, **selected}, headers=CLUSTER)

    assert mocked(respond).consumer(topic, key="k", wait=0).poll() == []
    assert starts[1:] == ["0:100", "0:200"]


def test_a_session_is_renewed_while_the_caller_works():
    renewed = threading.Event()

    def respond(request):
        if request.url.path == "/subscribe" and b"member_epoch" in request.content:
            renewed.set()
        records = [{"topic": "t", "partition": 0, "offset": 0, "ts_ms": 0}]
        topics = [{"topic": "t", "topic_id": "id", "member_epoch": 1, "partitions": []}]
        return httpx.Response(200, json={"records": records, "topics": topics, "position": "1", "member_epoch": 1, "session_timeout_ms": 30})

    with mocked(respond).consumer("t*", group="g") as consumer:
        assert consumer.poll()
        assert renewed.wait(30)


def record_event(offset, topic_id="id"):
    record = {"topic": "t", "topic_id": topic_id, "partition": 0, "offset": offset, "ts_ms": 0}
    return f"event: record\ndata: {json.dumps(record)}\n\n"


def test_a_stream_reconnects_as_a_member_and_commits_nothing_of_a_deleted_topic_in_its_successor():
    epochs, commits = [], []

    def respond(request):
        if request.url.path == "/commit":
            commits.append(json.loads(request.content))
        if request.url.path != "/stream":
            return httpx.Response(200, json={})
        epochs.append(request.url.params.get("member_epoch"))
        control = 'event: control\ndata: {"topic": "t", "member_epoch": 4, "partitions": []}\n\n'
        return httpx.Response(200, text=control + (record_event(7, "old") if len(epochs) == 1 else record_event(0, "new")))

    with mocked(respond).stream("t*", group="g", commit="manual") as stream:
        old, _ = itertools.islice(stream, 2)
        stream.commit(old)
        stream.commit()

    assert epochs == [None, "4"]
    assert [(commit["topic_id"], commit["offset"]) for commit in commits] == [("new", 0)]


@pytest.mark.parametrize("kind", ["consumer", "stream"])
def test_an_automatic_commit_to_a_topic_whose_grant_was_revoked_is_only_logged(kind, caplog, monkeypatch):
    monkeypatch.setattr("pubsub_client.stream._COMMIT_EVERY", -1)

    def respond(request):
        if request.url.path == "/commit":
            return httpx.Response(403, json={"code": "FORBIDDEN", "detail": "revoked"})
        if request.url.path == "/stream":
            return httpx.Response(200, text="".join(map(record_event, range(3))))
        records = [{"topic": "t", "partition": 0, "offset": offset, "ts_ms": 0} for offset in range(2)]
        partitions = [{"partition": 0, "next_offset": 2, "committed": -1, "lag": 0}]
        topics = [{"topic": "t", "topic_id": "id", "member_epoch": 1, "partitions": partitions}]
        return httpx.Response(200, json={"records": records, "topics": topics, "position": "1", "member_epoch": 1, "session_timeout_ms": 10_000})

    reader = getattr(mocked(respond), kind)("t*", consumer="c")
    assert len(list(itertools.islice(reader, 3))) == 3
    assert "revoked" in caplog.text


UNKNOWN_FIELD = {"code": "VALIDATION_FAILED", "detail": [{"type": "extra_forbidden", "loc": ["query", "topics"], "msg": "unknown"}]}
NO_ROUTE = {"code": "ROUTE_NOT_FOUND"}
NO_TOPIC = {"code": "TOPIC_NOT_FOUND", "detail": 'Topic not found: there is no topic "t*"'}


@pytest.mark.parametrize(
    ("call", "problem"),
    [
        (lambda client: client.consumer("t*").poll(), UNKNOWN_FIELD),
        (lambda client: next(iter(client.stream("t", key="k"))), UNKNOWN_FIELD),
        (lambda client: next(iter(client.stream("t*"))), NO_ROUTE),
        (lambda client: client.take("a,b", "g"), UNKNOWN_FIELD),
        (lambda client: client.admin.alter_group("g", "t*", paused=True), NO_TOPIC),
        (lambda client: client.end_user_token("t", "ann", key="ann"), NO_ROUTE),
    ],
)
def test_the_error_of_an_old_broker_asks_for_an_upgrade(call, problem):
    with pytest.raises(Refused, match="upgrade all brokers") as raised:
        call(mocked(lambda _: httpx.Response(422 if problem is UNKNOWN_FIELD else 404, json=problem)))
    assert raised.value.code == "UNSUPPORTED"


def test_a_filtered_stream_passes_over_brokers_that_reject_or_ignore_its_filter():
    def respond(request):
        if request.url.path != "/topics/t/stream":
            return httpx.Response(200, json={})
        if request.url.host == "rejects":
            return httpx.Response(422, json=UNKNOWN_FIELD)
        if request.url.host == "ignores":
            return httpx.Response(200, text=record_event(0))
        return httpx.Response(200, text=record_event(5), headers=CLUSTER)

    assert next(iter(mocked(respond, "rejects:1,ignores:1,new:1").stream("t", key="k"))).offset == 5

    stream = mocked(respond, "ignores:1").stream("t", key="k")
    for _ in range(2):
        with pytest.raises(Refused, match="upgrade all brokers"):
            next(iter(stream))


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda client: client.stream("t", key=[]), "key is an empty list"),
        (lambda client: client.consumer("t", group="g", key="k"), "cannot be combined"),
        (lambda client: client.consumer("t*", start=5), "offsets differ"),
        (lambda client: client.ack("t*", "g", done=["0:0:1"]), "names no topic"),
    ],
)
def test_a_mistake_is_rejected_before_any_request(call, message):
    with pytest.raises((TypeError, ValueError), match=message):
        call(mocked(lambda request: pytest.fail(f"sent {request}")))


def test_a_history_pages_back_and_a_stream_continues_it_exactly_across_loops(client, name):
    client.admin.create_topic(name, partitions=4, rf=3, index_keys=True)
    producer = client.producer(name)
    producer.publish_many([NewRecord(number, key="ann") for number in range(1005)])

    page = client.history(name, key="ann", last=1003)
    older = client.history(name, key="ann", before=page.before)
    assert [record.value for record in older.records + page.records] == list(range(1005))
    assert older.before is None

    producer.publish_many([NewRecord(number, key="ann") for number in range(120)])
    with client.stream(name, last_event_id=page.last_event_id) as stream:
        values = [record.value for count in (2, 63, 55) for record in itertools.islice(stream, count)]
    assert values == list(range(120))

    producer.publish("next")
    with client.stream(name, last_event_id=stream.last_event_id) as resumed:
        assert next(iter(resumed)).value == "next"


def test_a_stream_logs_a_gap(client, name, caplog):
    create(client, name, "one", "two")
    with client.stream(name, last=1, last_event_id="0:5@abc.1") as stream:
        assert next(iter(stream)).value == "two"
    assert f"may have missed records in {name} (replaced)" in caplog.text


def test_a_gap_goes_to_its_callback_and_the_id_resumes(client, name, caplog):
    create(client, name, "one", "two")
    gaps = []
    with client.stream(name, last_event_id="0:5@abc.1", on_gap=gaps.append) as stream:
        first = next(iter(stream))
    assert gaps == [{"topic": name, "reason": "replaced"}]
    assert "may have missed" not in caplog.text

    assert stream.short_event_id == stream.last_event_id
    assert stream.last_event_id.endswith(f"~0:0~{first.timestamp_ms}")
    with client.stream(name, last_event_id=stream.last_event_id) as resumed:
        assert next(iter(resumed)).value == "two"


def test_a_token_with_thousands_of_keys_reads_and_streams(cluster, client, name):
    create(client, name, NewRecord("hello", key="room/7"))
    issued = client.end_user_token(name, "ann", key=["room/7", *(f"room/{uuid.uuid4()}" for _ in range(4000))])
    with Client(cluster.urls, token=issued.token) as user, user.stream(name, last=1) as stream:
        assert user.history(name).records[0].value == next(iter(stream)).value == "hello"
