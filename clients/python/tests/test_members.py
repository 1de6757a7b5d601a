"""Workers of a group: names, spares, those whose place another one takes, and where they begin. No cluster is needed."""

from __future__ import annotations

import json
import os
import re
from typing import Any, Iterator, Optional

import httpx
import pytest
from cluster import eventually
from stub import Stub

from pubsub_client import Client, Consumer, GroupBusy, TakenOver


def worker(broker: Stub, consumer: Optional[str] = None, **settings: Any) -> Consumer:
    return broker.client().consumer("t", group="g", consumer=consumer, wait=0.0, **settings)


def read(consumer: Consumer) -> list[Any]:
    return [record.value for record in consumer.poll()]


def test_workers_without_names_have_names_of_their_own() -> None:
    broker = Stub(records=1)
    first, second = worker(broker), worker(broker)
    assert read(first) == [0]
    assert broker.member is not None and re.fullmatch(rf"[\w.-]+-{os.getpid()}-[0-9a-f]{{8}}", broker.member)
    assert read(second) == [] and not broker.taken_over
    assert len(broker.spares) == 1 and broker.member not in broker.spares


def test_a_worker_waits_for_a_partition_and_takes_it_when_it_is_free() -> None:
    broker = Stub(records=2)
    first, spare = worker(broker, max_records=1), worker(broker)
    assert (read(first), read(spare)) == ([0], [])
    with pytest.raises(GroupBusy):
        worker(broker, standby=False).poll()
    first.commit()
    first.close()
    assert read(spare) == [1]


def test_a_poll_waits_for_a_partition_as_long_as_for_records() -> None:
    broker = Stub(records=1)
    first = worker(broker)
    assert read(first) == [0]
    broker.log.append(1)
    spare = broker.client().consumer("t", group="g", wait=30.0)

    def leave(name: str, request: httpx.Request) -> None:
        if broker.asked.count("subscribe") == 4:
            broker.member = None

    broker.before = leave
    assert read(spare) == [0, 1], "nothing was committed"


@pytest.mark.parametrize("act", ["poll", "commit", "close"])
def test_a_worker_whose_place_another_one_took_is_told_and_stops_for_good(
    act: str, caplog: pytest.LogCaptureFixture
) -> None:
    broker = Stub(records=2)
    first, second = worker(broker, "c"), worker(broker, "c")
    assert [next(iter(first)).value for _ in range(2)] == read(second) == [0, 1]
    with pytest.raises(TakenOver):
        getattr(first, act)()
    asked = len(broker.asked)
    for again in (first.poll, first.commit):
        with pytest.raises(TakenOver):
            again()
    first.close()
    assert (len(broker.asked), first.partitions) == (asked, []), "it asks for nothing more"
    assert caplog.messages == ["consumer c of group g is stopping: another consumer with the same name has replaced it"]
    second.commit()
    second.close()
    assert broker.committed == 1


def test_a_worker_whose_place_is_taken_while_it_works_sends_no_further_heartbeats() -> None:
    broker = Stub(records=2)
    broker.session = 0.15
    first = worker(broker, "c", max_records=1)
    assert read(first) == [0]
    beating = first._core._heartbeats._beating
    assert broker.instance is not None
    broker.taken_over.add(broker.instance)
    eventually("a heartbeat is told", lambda: first._core._member.is_taken_over or None)
    asked = len(broker.asked)
    with pytest.raises(TakenOver):
        first.poll()
    assert len(broker.asked) == asked, "it is known already"
    assert next(beating.steps(), None) is None, "no heartbeat follows"


def test_leaving_a_group_names_no_instance() -> None:
    broker = Stub()
    left: list[Any] = []

    def see(name: str, request: httpx.Request) -> None:
        if name == "unsubscribe":
            left.append(json.loads(request.content))

    broker.before = see
    with worker(broker, "c") as consumer:
        consumer.poll()
    assert left == [{"topic": "t", "group_id": "g", "consumer_id": "c", "member_epoch": 1}]


@pytest.mark.parametrize("start", ["earliest", "latest", 0])
def test_a_start_counts_only_where_the_group_has_no_position(start: Any, caplog: pytest.LogCaptureFixture) -> None:
    broker = Stub(records=5)
    broker.committed = 2
    assert read(worker(broker, start=start)) == [3, 4]
    assert caplog.messages == [
        f"start={start!r} applies only where group g has no committed offset: resuming at offset 3 of partition 0"
    ]


def test_nothing_is_lost_while_a_worker_that_began_with_the_latest_restarts(caplog: pytest.LogCaptureFixture) -> None:
    broker = Stub(records=5)
    with worker(broker, start="latest") as first:
        assert read(first) == [] and caplog.messages == []
    broker.log.append("meanwhile")
    assert read(worker(broker, start="latest")) == ["meanwhile"]


def test_a_worker_begins_where_it_is_told_in_a_group_without_a_position(caplog: pytest.LogCaptureFixture) -> None:
    assert read(worker(Stub(records=5), start=3)) == [3, 4]
    assert read(worker(Stub(records=5), start="earliest")) == [0, 1, 2, 3, 4]
    assert read(worker(Stub(records=5), start="timestamp:2")) == [2, 3, 4]
    assert caplog.messages == []


class Streams:
    """Answers streams with one piece each, and keeps what was asked for. What is no text is a problem."""

    def __init__(self, *pieces: Any) -> None:
        self.asked: list[dict[str, str]] = []
        self._pieces: Iterator[Any] = iter(pieces)

    def client(self) -> Client:
        client = Client("a:1")
        client._transport.book.known.asked = True
        client._http = httpx.Client(transport=httpx.MockTransport(self._answer))
        return client

    def _answer(self, request: httpx.Request) -> httpx.Response:
        if request.url.path == "/commit":
            return httpx.Response(200, json={})
        self.asked.append(dict(request.url.params))
        piece = next(self._pieces)
        if isinstance(piece, str):
            return httpx.Response(200, content=piece.encode())
        return httpx.Response(409, json=piece)


def event(kind: str, **data: Any) -> str:
    return f"retry: 0\nevent: {kind}\ndata: {json.dumps(data)}\n\n"


REBALANCE = event("rebalance", member_epoch=7, partitions=[{"partition": 0, "next_offset": 3, "committed": 2}])
RECORD = event("record", partition=0, offset=3, ts_ms=0, value="x")
FENCED = {"code": "MEMBER_FENCED", "status": 409}


@pytest.mark.parametrize("last", [event("error", **FENCED, taken_over=True), {**FENCED, "taken_over": True}])
def test_a_stream_whose_place_another_one_took_is_told_and_stops_for_good(last: Any) -> None:
    streams = Streams(REBALANCE + RECORD, last)
    with streams.client().stream("t", group="g", consumer="c") as stream:
        records = iter(stream)
        assert next(records).value == "x"
        with pytest.raises(TakenOver):
            next(records)
        with pytest.raises(TakenOver):
            next(iter(stream))
    first, second = streams.asked
    assert "member_epoch" not in first and second["member_epoch"] == "7"
    assert first["instance"] == second["instance"]


def test_a_stream_whose_membership_ended_meanwhile_joins_again() -> None:
    streams = Streams(REBALANCE, FENCED, REBALANCE + RECORD)
    stream = streams.client().stream("t", group="g")
    assert next(iter(stream)).value == "x"
    assert [asked.get("member_epoch") for asked in streams.asked] == [None, "7", None]


def test_a_stream_tells_where_its_group_goes_on_instead_of_at_the_start(caplog: pytest.LogCaptureFixture) -> None:
    stream = Streams(REBALANCE + REBALANCE + RECORD).client().stream("t", group="g", start="earliest")
    assert next(iter(stream)).value == "x"
    assert caplog.messages == [
        "start='earliest' applies only where group g has no committed offset: resuming at offset 3 of partition 0"
    ]
