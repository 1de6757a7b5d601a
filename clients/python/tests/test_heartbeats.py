"""Members of a group whose caller works for long on what it was handed. No cluster is needed."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
from pathlib import Path
from typing import Any, Optional

import httpx
import pytest
from cluster import eventually
from stub import Stub, async_client

from pubsub_client import Consumer, Refused

#: A session, in seconds, that a test can wait for.
SHORT = 0.15


def working(broker: Stub, session: float = SHORT, **settings: Any) -> Consumer:
    """Return a member whose caller was handed one record, and works on it from now on."""
    broker.session = session
    consumer = broker.client().consumer("t", group="g", consumer="c", max_records=1, **settings)
    assert [record.value for record in consumer.poll()] == [0]
    return consumer


def beats(broker: Stub, count: int = 1) -> Optional[bool]:
    return len(broker.heartbeats) >= count or None


def silence(broker: Stub) -> None:
    """Wait until nothing was asked for in the time of twenty heartbeats."""
    broker.session = 1.0
    eventually("nothing is asked for any more", lambda: broker.session_is_over() or None)


def test_work_that_takes_longer_than_the_session_keeps_the_membership() -> None:
    broker = Stub(records=2)
    consumer = working(broker, session=1.5)
    eventually("a session and a third are over", lambda: beats(broker, 4))
    consumer.commit()
    assert (broker.committed, [record.value for record in consumer.poll()]) == (0, [1])


@pytest.mark.parametrize("part", [b'"offset"', b'"owned"'], ids=["commit", "renewal"])
def test_a_broker_that_takes_long_to_answer_costs_no_membership(part: bytes) -> None:
    broker = Stub(records=2)
    consumer = working(broker, session=1.5)

    def hang(name: str, request: httpx.Request) -> None:
        if part in request.content:
            seen = len(broker.heartbeats)
            eventually("heartbeats go on", lambda: beats(broker, seen + 2))

    broker.before = hang
    consumer._core._session.renew_at = 0.0
    assert ([record.value for record in consumer.poll()], broker.committed) == ([1], 0)
    consumer.commit()
    consumer.close()
    assert broker.committed == 1


def test_a_heartbeat_names_the_member_and_no_partitions() -> None:
    broker = Stub(records=1)
    consumer = working(broker)
    eventually("a heartbeat comes", lambda: beats(broker))
    member = {"group_id": "g", "consumer_id": "c", "member_epoch": 1, "instance": broker.instance}
    assert broker.heartbeats[0] == {"topic": "t", **member}
    consumer.close()


def test_a_worker_that_hangs_loses_its_partitions() -> None:
    broker = Stub(records=1)
    consumer = working(broker, work_timeout=2 * SHORT)
    eventually("a heartbeat comes", lambda: beats(broker))
    silence(broker)
    consumer.close()


def test_a_consumer_whose_poll_fails_sends_no_heartbeats() -> None:
    broker = Stub(records=1)
    consumer = working(broker)
    eventually("a heartbeat comes", lambda: beats(broker))
    broker._poll = lambda asked: (500, {"code": "CORRUPT_RECORD", "ambiguous": False})  # type: ignore[method-assign]
    with pytest.raises(Refused):
        consumer.poll()
    silence(broker)


def test_a_consumer_that_was_handed_nothing_sends_no_heartbeats() -> None:
    broker = Stub(records=1)
    consumer = working(broker, wait=SHORT)
    eventually("a heartbeat comes", lambda: beats(broker))
    assert consumer.poll() == []
    silence(broker)
    consumer.close()


def test_a_consumer_that_is_closed_sends_no_heartbeats() -> None:
    broker = Stub(records=1)
    consumer = working(broker)
    eventually("a heartbeat comes", lambda: beats(broker))
    consumer.close()
    silence(broker)


def test_a_consumer_that_is_dropped_sends_no_heartbeats() -> None:
    broker = Stub(records=1)
    consumer = working(broker)
    eventually("a heartbeat comes", lambda: beats(broker))
    del consumer
    silence(broker)


def test_a_heartbeat_that_is_refused_changes_nothing_for_the_consumer() -> None:
    broker = Stub(records=2)
    consumer = working(broker)
    broker.member = "other"
    eventually("a heartbeat is refused, and others follow", lambda: beats(broker, 3))
    assert consumer.partitions == [0]
    broker.member = None
    assert ([record.value for record in consumer.poll()], broker.committed) == ([1], 0)
    consumer.commit()
    consumer.close()


def test_work_in_a_forked_process_keeps_the_membership() -> None:
    broker = Stub(records=2)
    consumer = working(broker)
    child = os.fork()
    if child == 0:
        try:
            broker.heartbeats.clear()
            consumer.poll()
            eventually("a heartbeat comes", lambda: beats(broker))
        finally:
            os._exit(0 if broker.heartbeats else 1)
    assert os.waitpid(child, 0)[1] == 0
    consumer.close()


def test_heartbeats_keep_no_process_alive() -> None:
    program = "from test_heartbeats import *; consumer = working(Stub(records=1), session=10.0)"
    subprocess.run([sys.executable, "-c", program], cwd=Path(__file__).parent, timeout=60, check=True)


def test_tasks_have_heartbeats_until_the_consumer_is_closed() -> None:
    broker = Stub(records=1)
    broker.session = SHORT

    async def work() -> None:
        beat = asyncio.Event()

        async def answer(request: httpx.Request) -> httpx.Response:
            answered = broker(request)
            if broker.heartbeats:
                beat.set()
            return answered

        async with async_client(answer) as client:
            async with client.consumer("t", group="g", consumer="c") as consumer:
                await consumer.poll()
                await asyncio.wait_for(beat.wait(), 30.0)
                [beating] = asyncio.all_tasks() - {asyncio.current_task()}
            await asyncio.wait([beating], timeout=30.0)
            assert beating.cancelled()

    asyncio.run(work())
