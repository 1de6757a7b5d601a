"""What needs no cluster: choosing partitions and brokers, waiting, reading streams, telling outcomes apart."""

from __future__ import annotations

import asyncio
import gzip
import json
from typing import Any, AsyncIterator, Iterator

import httpx
import pytest
from stub import Stub, async_client

from pubsub_client import Client, MemberFenced, RetryPolicy, Settings, ValidationFailed, partition_of_key
from pubsub_client.brokers import BROKERS_MAX, BrokerBook, base_url, broker_list
from pubsub_client.consumer import ConsumerCore
from pubsub_client.errors import Refused
from pubsub_client.events import EventParser, Message
from pubsub_client.records import crc32c
from pubsub_client.options import ConsumerSettings, StreamSettings
from pubsub_client.retry import Backoff
from pubsub_client.steps import Answer, Steps, Try, run
from pubsub_client.stream import StreamCore
from pubsub_client.transport import Transport, judge


def test_keys_have_the_partition_that_brokers_give_them() -> None:
    # The published check value of CRC-32C over these nine digits.
    assert crc32c(b"123456789") == 0xE3069283
    assert partition_of_key("123456789", 2**32 - 1, "crc32c") == 0xAC7081CC
    assert partition_of_key("123456789", 8, "crc32c") == 4
    assert partition_of_key("anything", 1) == 0


def test_murmur2_gives_the_partitions_of_the_java_client() -> None:
    keys = ["", "21", "abc", "foobar", "a-little-bit-long-string"]
    hashes = [275646681, 1173551340, 479470107, 1357151166, 1161502112]
    assert [partition_of_key(key, 2**31) for key in keys] == hashes


def test_addresses_are_taken_as_people_write_them() -> None:
    assert base_url("http://127.0.0.1:8081/") == "http://127.0.0.1:8081"
    assert base_url("broker-0.pubsub:8081") == "http://broker-0.pubsub:8081"
    assert broker_list("a:1, b:2,c:3") == ["http://a:1", "http://b:2", "http://c:3"]
    for bad in ("", "ftp://a", "http://", "http://a:99999", "http://a?x=1"):
        with pytest.raises(ValueError):
            base_url(bad)
    with pytest.raises(ValueError):
        broker_list(" , ")


def test_the_same_broker_is_asked_until_it_fails() -> None:
    book = BrokerBook(["a:1", "b:1", "c:1"])
    assert [book.pick(0.0), book.pick(0.0)] == ["http://a:1", "http://a:1"]
    book.failed("http://a:1", 0.0)
    assert book.pick(0.0) == "http://b:1"
    assert book.pick(60.0) == "http://b:1", "a broker that came back is not returned to for its own sake"


def test_with_every_broker_down_the_one_that_failed_first_is_tried_first() -> None:
    book = BrokerBook(["a:1", "b:1"])
    book.failed("http://a:1", 0.0)
    book.failed("http://b:1", 0.01)
    assert book.pick(0.02) == "http://a:1"
    book.failed("http://a:1", 0.02)
    assert book.pick(0.03) == "http://b:1"


def test_learned_brokers_come_last_once_each_and_not_without_bound() -> None:
    book = BrokerBook(["a:1"])
    book.learn(["http://b:1", "http://a:1", "no address?", "http://b:1/"])
    assert book.urls() == ["http://a:1", "http://b:1"]
    book.learn(f"c:{port}" for port in range(1, 1000))
    assert len(book) == BROKERS_MAX


def test_waits_double_up_to_the_cap_and_end_at_the_deadline() -> None:
    policy = RetryPolicy(first=0.1, cap=1.0, deadline=10.0)
    assert [policy.ceiling(retry) for retry in range(5)] == [0.1, 0.2, 0.4, 0.8, 1.0]
    assert policy.ceiling(10**9) == 1.0
    backoff = Backoff(policy)
    for retry in range(8):
        wait = backoff.next_wait()
        assert wait is not None and policy.ceiling(retry) / 2 <= wait <= policy.ceiling(retry)
    asked = backoff.next_wait(3.0)
    assert asked is not None and asked >= 3.0
    assert backoff.next_wait(11.0) is None


def test_an_event_stream_is_cut_from_any_pieces() -> None:
    text = (
        b'id: 0:5,1:-1\n\n: alive\r\n\r\nevent: record\nid: 0:6,1:-1\ndata: {"a":\ndata: 1}\n\nretry: 500\n\n'
    )
    expected = [
        Message(id="0:5,1:-1"),
        Message(event="record", id="0:6,1:-1", data='{"a":\n1}'),
        Message(retry=500),
    ]
    for size in (1, 7, len(text)):
        parser = EventParser()
        pieces = [text[at : at + size] for at in range(0, len(text), size)]
        assert [message for piece in pieces for message in parser.feed(piece)] == expected


@pytest.mark.parametrize(
    ("status", "problem", "verdict"),
    [
        (503, {}, "again"),
        (503, {"code": "OTHER"}, "unknown"),
        (504, {}, "unknown"),
        (504, {"ambiguous": True}, "unknown"),
        (504, {"ambiguous": False}, "again"),
        (503, {"ambiguous": True}, "unknown"),
        (500, {}, "unknown"),
        (500, {"ambiguous": False}, "no"),
        (507, {}, "no"),
        (429, {}, "slow"),
        (404, {"code": "TOPIC_NOT_FOUND"}, "no"),
        (409, {"code": "OUT_OF_ORDER"}, "again"),
        (409, {"code": "MEMBER_FENCED", "ambiguous": True}, "unknown"),
    ],
)
def test_an_answer_says_whether_anything_was_done(
    status: int, problem: dict[str, object], verdict: str
) -> None:
    assert judge(status, problem) == verdict


def test_a_refusal_is_of_the_class_of_its_code_and_names_the_fields() -> None:
    fields = [{"type": "missing", "loc": ["body", "value"], "msg": "add it"}]
    error = Refused.of("b", {"code": "VALIDATION_FAILED", "status": 422, "detail": fields})
    assert isinstance(error, ValidationFailed)
    assert str(error) == "body.value: add it (VALIDATION_FAILED)"
    newer = Refused.of("b", {"code": "FROM_THE_FUTURE", "status": 409, "detail": "why"})
    assert type(newer) is Refused and (newer.code, newer.status, newer.detail) == (
        "FROM_THE_FUTURE",
        409,
        "why",
    )


def test_iterating_commits_what_is_finished_before_a_partition_is_given_up() -> None:
    asked: list[object] = []
    # One of a partition that was just added has the consumer look at once what it is to read.
    records = [{"partition": partition, "offset": 0, "ts_ms": 0, "value": 0} for partition in (1, 0, 2, 3)]

    def answer(one: Try) -> Answer:
        body = json.loads(one.body or b"{}")
        if one.url.endswith("/commit"):
            asked.append((body["partition"], body["offset"]))
        if not one.url.endswith("/subscribe"):
            return Answer(200, {}, json.dumps({"records": records}).encode())
        asked.append(body.get("owned"))
        assigned = [0, 2] if "owned" in body else [0, 1, 2]
        parts = [{"partition": partition, "committed": -1} for partition in assigned]
        return Answer(200, {}, json.dumps({"partitions": parts, "member_epoch": 1}).encode())

    settings = ConsumerSettings(group="g", consumer="c")
    core = ConsumerCore(Transport(BrokerBook(["b:1"]), Settings()), "t", settings)
    with httpx.Client() as http:
        read = [run(core.next(), http, answer).partition for _ in range(3)]
    assert read == [1, 0, 2]
    assert asked == [None, (1, 0), [0, 1, 2], (0, 0), [0, 2]]


class Asked:
    """Answers what a stream asks of brokers, and keeps it. Commits of the partitions in `fenced` are refused."""

    def __init__(self, fenced: tuple[int, ...] = ()) -> None:
        self.commits: dict[int, int] = {}
        self.left = False
        #: Where a stream was to begin.
        self.starts: list[Any] = []
        self._fenced = fenced

    def run(self, steps: Steps[None]) -> None:
        with httpx.Client() as http:
            run(steps, http, self._answer)

    def _answer(self, one: Try) -> Answer:
        body = json.loads(one.body or b"{}")
        if one.url.endswith("/stream"):
            self.starts.append(dict(one.query).get("from"))
        elif one.url.endswith("/unsubscribe"):
            self.left = True
        elif one.url.endswith("/commit"):
            if body["partition"] in self._fenced:
                return Answer(409, {}, b'{"code": "MEMBER_FENCED"}')
            self.commits[body["partition"]] = body["offset"]
        return Answer(200, {}, b"{}")


def streaming(handed: dict[int, int], commit: str = "auto") -> StreamCore:
    """Return a stream of a group that is open and has handed out a record of each of some partitions."""
    settings = StreamSettings(group="g", consumer="c", commit=commit)
    core = StreamCore(Transport(BrokerBook(["b:1"]), Settings()), "t", settings)
    Asked().run(core.open())
    place = ",".join(f"{partition}:{offset}" for partition, offset in handed.items())
    for partition, offset in handed.items():
        record = {"partition": partition, "offset": offset, "ts_ms": 0, "value": 0}
        core.take(Message("record", json.dumps(record), f"{place}@a1"))
    return core


def rebalance(next_offsets: dict[int, int], gained: list[int], lost: list[int]) -> Message:
    parts: list[dict[str, Any]] = [
        {"partition": partition, "next_offset": offset, "committed": -1}
        for partition, offset in next_offsets.items()
    ]
    return Message("rebalance", json.dumps({"partitions": parts, "gained": gained, "lost": lost}))


def test_a_stream_that_is_closed_commits_only_what_it_still_has() -> None:
    core = streaming({0: 5, 1: 7, 2: 9})
    core.take(rebalance({0: 6, 2: 10}, gained=[], lost=[1]))
    core.take(rebalance({0: 6, 1: 51, 2: 10}, gained=[1], lost=[]))
    # Another connection begins with everything that it has: nobody tells what was lost in between.
    core.take(rebalance({0: 6, 1: 51}, gained=[0, 1], lost=[]))
    asked = Asked()
    core.finish()
    asked.run(core.close())
    assert (asked.commits, asked.left) == ({0: 5}, True)


def test_a_stream_leaves_its_group_although_the_last_commit_is_refused() -> None:
    core = streaming({0: 5, 1: 7})
    asked = Asked(fenced=(0,))
    core.finish()
    asked.run(core.close())
    assert (asked.commits, asked.left) == ({1: 7}, True)


def test_a_stream_reads_again_what_was_refused_to_be_committed() -> None:
    core = streaming({0: 5, 1: 7}, commit="manual")
    asked = Asked(fenced=(0,))
    with pytest.raises(MemberFenced):
        asked.run(core.commit(None))
    assert (asked.commits, core.last_event_id) == ({1: 7}, None)
    asked.run(core.commit(None))
    core.take(Message(id="0:6,1:8@a1"))
    assert core.last_event_id is None, "until another connection begins behind what is committed"
    core.take(rebalance({0: 3, 1: 9}, gained=[0], lost=[]))
    core.take(Message(id="0:3,1:8@a1"))
    assert core.last_event_id == "0:3,1:8@a1"


def test_a_stream_that_reconnects_says_again_where_to_begin() -> None:
    core = StreamCore(Transport(BrokerBook(["b:1"]), Settings()), "t", StreamSettings(start="latest"))
    asked = Asked()
    asked.run(core.open())
    core.take(Message(id="0:5@a1"))
    asked.run(core.open())
    assert asked.starts == ["latest", "latest"], "the broker may not have placed every partition yet"


class Compressed(httpx.SyncByteStream, httpx.AsyncByteStream):
    """A stream of one record as a proxy may pass it on."""

    content = gzip.compress(b'event: record\ndata: {"partition": 0, "offset": 0, "ts_ms": 0, "value": 0}\n\n')

    def __iter__(self) -> Iterator[bytes]:
        yield self.content

    async def __aiter__(self) -> AsyncIterator[bytes]:
        yield self.content


def test_a_stream_is_read_behind_a_proxy_that_compresses() -> None:
    def answer(request: httpx.Request) -> httpx.Response:
        if streams and request.url.path.endswith("/stream"):
            return httpx.Response(200, headers={"content-encoding": "gzip"}, stream=streams.pop())
        return httpx.Response(404, json={"code": "TOPIC_NOT_FOUND"})

    async def answer_async(request: httpx.Request) -> httpx.Response:
        return answer(request)

    async def first() -> Any:
        async with async_client(answer_async) as client:
            async for record in client.stream("t"):
                return record.value

    streams = [Compressed()]
    client = Client("a:1")
    client._http = httpx.Client(transport=httpx.MockTransport(answer))
    assert next(iter(client.stream("t"))).value == 0
    streams = [Compressed()]
    assert asyncio.run(first()) == 0


def test_a_token_is_sent_whether_it_is_given_or_the_environment_has_it(monkeypatch: pytest.MonkeyPatch, tmp_path: Any) -> None:
    def sent(token: Any = None) -> Any:
        headers: list[Any] = []
        broker = Stub()
        broker.before = lambda name, request: headers.append(request.headers.get("authorization"))
        client = Client("a:1", token=token)
        client._http = httpx.Client(transport=httpx.MockTransport(broker))
        client.producer("t").publish(1)
        return headers[0]

    for name in ("PUBSUB_TOKEN", "PUBSUB_TOKEN_FILE"):
        monkeypatch.delenv(name, raising=False)
    assert sent() is None
    file = tmp_path / "token"
    file.write_text("of-the-pod\n")
    monkeypatch.setenv("PUBSUB_TOKEN_FILE", str(file))
    assert sent() == "Bearer of-the-pod"
    monkeypatch.setenv("PUBSUB_TOKEN", "of-the-environment")
    assert sent() == "Bearer of-the-environment"
    assert sent("given") == "Bearer given"
    assert "given" not in repr(Settings(token="given"))
    with pytest.raises(ValueError, match="copy it again"):
        Client("a:1", token="pst_…")
