"""Workers that take single records, against three real brokers."""

from __future__ import annotations

import asyncio
import signal
import subprocess
import sys
import threading
import time
from collections import Counter
from contextlib import contextmanager
from typing import Any, Callable, Iterator, Optional

import pytest
from cluster import Cluster, eventually
from conftest import new_topic
from proxy import Proxy

from pubsub_client import AsyncClient, Client, Dead, GroupNotFound, ReceiptExpired, Record, Refused, Retry, Snooze, TakenRecord, TopicNotFound


def group_of(topic: str) -> str:
    return f"g-{topic}"


@contextmanager
def working(client: Client, topic: str, handler: Callable[[TakenRecord], object], **settings: Any) -> Iterator[threading.Event]:
    """Have a worker work during the block, or until the event is set; then it must have ended without an error."""
    stop = threading.Event()
    failed: list[BaseException] = []

    def work() -> None:
        try:
            client.work(topic, group_of(topic), handler, stop=stop, **settings)
        except BaseException as error:
            failed.append(error)

    thread = threading.Thread(target=work, daemon=True)
    thread.start()
    try:
        yield stop
    finally:
        stop.set()
        thread.join(60)
    assert not thread.is_alive() and not failed, failed


def work_of(client: Client, topic: str) -> dict[str, Any]:
    """Return how the group works on the topic."""
    [found] = [work for work in client.admin.group(group_of(topic))["work"] if work["topic"] == topic]
    return dict(found)


def finished(client: Client, topic: str) -> int:
    """Return the number of records before which the group has finished everything."""
    try:
        return sum(int(part["committed"]) + 1 for part in client.admin.group(group_of(topic))["partitions"])
    except GroupNotFound:
        return 0


def all_finished(client: Client, topic: str, count: int) -> None:
    eventually(f"{count} records are finished", lambda: finished(client, topic) == count or None)


def dead(client: Client, topic: str) -> Record:
    """Wait for the record that was set aside."""
    found: list[Record] = []

    def look() -> Optional[list[Record]]:
        try:
            found.extend(client.consumer(f"{topic}.dead", start="earliest", wait=1.0).poll())
        except TopicNotFound:
            return None
        return found or None

    [record] = eventually("a record is set aside", look)
    return record


def test_workers_share_records_and_each_is_done_once(client: Client, topic: str) -> None:
    client.producer(topic).publish_many(range(20))
    handled: dict[str, list[int]] = {"one": [], "two": []}
    # Each needs the other one to go on.
    together = threading.Barrier(2, timeout=30)

    def handler(name: str) -> Callable[[TakenRecord], None]:
        def handle(record: TakenRecord) -> None:
            together.wait()
            handled[name].append(record.value)

        return handle

    with working(client, topic, handler("one")), working(client, topic, handler("two")):
        all_finished(client, topic, 20)
    assert sorted(handled["one"] + handled["two"]) == list(range(20))
    assert len(handled["one"]) == len(handled["two"]) == 10


def test_a_worker_has_as_many_records_at_a_time_as_it_was_told(client: Client, topic: str) -> None:
    client.producer(topic).publish_many(range(12))
    together = threading.Barrier(4, timeout=30)
    with working(client, topic, lambda record: together.wait(), workers=4):
        all_finished(client, topic, 12)


def test_a_record_whose_handler_fails_comes_again_and_is_set_aside_with_the_reason(client: Client, topic: str) -> None:
    settings = client.admin.alter_group(group_of(topic), topic, max_attempts=2)
    assert (settings["max_attempts"], settings["ack_wait_ms"]) == (2, 30_000)
    client.producer(topic).publish_many(["bad", "good"])
    attempts: list[tuple[str, int]] = []

    def handle(record: TakenRecord) -> None:
        attempts.append((record.value, record.attempt))
        if record.value == "bad":
            raise ConnectionError("smtp 421 \udcff")

    with working(client, topic, handle):
        record = dead(client, topic)
        all_finished(client, topic, 2)
    assert sorted(attempts) == [("bad", 1), ("bad", 2), ("good", 1)]
    assert (record.value, record.headers["dead-letter-reason"]) == ("bad", "ConnectionError: smtp 421 ?")


def test_a_handler_may_ask_for_a_delay_or_give_a_record_up(client: Client, topic: str) -> None:
    client.producer(topic).publish("order")
    attempts: list[int] = []

    def handle(record: TakenRecord) -> None:
        attempts.append(record.attempt)
        raise Retry("busy", delay=0) if record.attempt < 4 else Dead("no such customer")

    begun = time.monotonic()
    with working(client, topic, handle):
        record = dead(client, topic)
        assert time.monotonic() - begun < 20, "without a delay of its own it would take 21 s"
    assert attempts == [1, 2, 3, 4]
    assert record.headers["dead-letter-reason"] == "no such customer"


@pytest.mark.parametrize("is_stopping", [False, True])
def test_a_snooze_spends_an_attempt_only_if_the_brokers_reject_it(
    client: Client, topic: str, is_stopping: bool, caplog: pytest.LogCaptureFixture
) -> None:
    client.producer(topic).publish_many(["later"] if is_stopping else ["later", "last"])
    stop = threading.Event()

    def handle(record: TakenRecord) -> None:
        if is_stopping or record.value == "last":
            stop.set()
        if record.value == "later":
            raise Snooze(2 * 86_400)

    client.work(topic, group_of(topic), handle, stop=stop)

    [job] = client.admin.jobs(group_of(topic), topic)
    hours = round((job.next_attempt_ms / 1000 - time.time()) / 3600)
    assert (job.offset, job.state, job.attempts, hours) == (0, "waiting", 0, 48)
    assert "could not snooze" not in caplog.text


def test_work_that_takes_longer_than_a_worker_may_be_silent_is_done_once(client: Client, topic: str) -> None:
    client.admin.alter_group(group_of(topic), topic, ack_wait_ms=1_000)
    client.producer(topic).publish("long")
    attempts: list[int] = []

    def handle(record: TakenRecord) -> None:
        attempts.append(record.attempt)
        # It would be handed out again after 2.25 s, to the other lane.
        time.sleep(4)

    with working(client, topic, handle, workers=2):
        all_finished(client, topic, 1)
    assert attempts == [1]


def test_work_that_takes_too_long_goes_to_others_and_it_is_said(
    client: Client, topic: str, caplog: pytest.LogCaptureFixture
) -> None:
    client.admin.alter_group(group_of(topic), topic, ack_wait_ms=1_000)
    client.producer(topic).publish("hangs")
    again = threading.Event()

    def handle(record: TakenRecord) -> None:
        if record.attempt == 1:
            assert again.wait(30)
        else:
            again.set()

    with working(client, topic, handle, workers=2, work_max=0.5):
        all_finished(client, topic, 1)
    assert "takes longer than 0.5 s: its attempt fails unless the handler ends within 1 s" in caplog.text


@pytest.mark.parametrize("max_attempts", [10, 1])
def test_a_worker_that_stops_finishes_what_it_has_and_gives_back_what_it_has_not_begun(
    client: Client, topic: str, max_attempts: int
) -> None:
    client.admin.alter_group(group_of(topic), topic, max_attempts=max_attempts)
    client.producer(topic).publish("at hand")
    begun, finish = threading.Event(), threading.Event()
    handled: list[str] = []

    def handle(record: TakenRecord) -> None:
        begun.set()
        assert finish.wait(30)
        handled.append(record.value)

    with working(client, topic, handle, workers=2, wait=30.0) as stop:
        assert begun.wait(30)
        eventually("the other lane waits", lambda: work_of(client, topic)["waiting_workers"] or None)
        stop.set()
        client.producer(topic).publish("late")
        eventually("it is given back", lambda: work_of(client, topic)["retries"] or None)
        [late] = client.take(topic, group_of(topic), wait=20.0)
        assert (late.value, late.attempt) == ("late", 1), "to be given back is no try"
        finish.set()
    assert (handled, finished(client, topic)) == (["at hand"], 1)
    client.ack(topic, group_of(topic), done=[late])
    assert finished(client, topic) == 2


def test_answers_that_are_lost_are_asked_for_again(cluster: Cluster, client: Client, topic: str) -> None:
    client.admin.alter_group(group_of(topic), topic, ack_wait_ms=1_000)
    client.producer(topic).publish_many(range(4))
    proxy = Proxy(cluster.url(1))
    handled: list[int] = []

    def handle(record: TakenRecord) -> None:
        handled.append(record.value)
        if record.value == 0:
            proxy.lose_answers(1)

    try:
        with proxy.client() as behind, working(behind, topic, handle):
            all_finished(client, topic, 4)
    finally:
        proxy.close()
    assert sorted(handled) == [0, 1, 2, 3]


def test_every_record_is_done_although_brokers_are_killed(cluster: Cluster, client: Client) -> None:
    topic = new_topic(client, partitions=2)
    client.admin.alter_group(group_of(topic), topic, ack_wait_ms=2_000)
    client.producer(topic).publish_many(range(300))
    handled: list[int] = []
    with working(client, topic, lambda record: handled.append(record.value), workers=4):
        for number in (1, 2):
            before = len(handled)
            eventually("work goes on", lambda: len(handled) >= min(before + 50, 300) or None)
            cluster.kill(number)
            cluster.heal()
        all_finished(client, topic, 300)
    assert set(handled) == set(range(300))


def test_records_are_taken_and_acknowledged_one_by_one(client: Client, topic: str) -> None:
    group = group_of(topic)
    client.producer(topic).publish_many(range(3))
    taken = client.take(topic, group, max_records=3)
    assert [(record.value, record.offset, record.attempt) for record in taken] == [(0, 0, 1), (1, 1, 1), (2, 2, 1)]
    assert client.take(topic, group, wait=0) == []
    client.ack(topic, group, back=taken)
    taken = client.take(topic, group, max_records=3)
    assert [record.attempt for record in taken] == [1, 1, 1]
    client.ack(topic, group, renew=taken)
    client.ack(topic, group, done=[taken[0], taken[1].receipt])
    client.ack(topic, group, done=taken[:2])
    client.ack(topic, group, done=[])
    client.ack(topic, group, retry=taken[2:], reason="busy", delay=0)
    [again] = client.take(topic, group)
    assert (again.value, again.attempt) == (2, 2)
    with pytest.raises(ReceiptExpired) as late:
        client.ack(topic, group, done=taken)
    assert late.value.receipts == [taken[2].receipt]
    client.ack(topic, group, done=[again])
    assert finished(client, topic) == 3


def test_a_worker_ends_with_what_can_not_pass(client: Client, topic: str) -> None:
    with pytest.raises(TopicNotFound):
        client.work(f"missing-{topic}", "g", print)
    client.producer(topic).publish(1)
    with client.consumer(topic, group=group_of(topic)) as consumer:
        assert len(consumer.poll()) == 1
        with pytest.raises(Refused) as conflict:
            client.work(topic, group_of(topic), print, workers=2)
    assert conflict.value.code == "CONFLICT"


def test_a_handler_that_would_never_run_takes_no_record_as_done(client: Client, topic: str) -> None:
    async def handle(record: TakenRecord) -> None:
        raise AssertionError("nobody awaits it")

    client.producer(topic).publish(1)
    with pytest.raises(TypeError, match="use AsyncClient"):
        client.work(topic, group_of(topic), lambda record: handle(record))
    assert finished(client, topic) == 0


def test_tasks_work_as_threads_do(cluster: Cluster, client: Client, topic: str) -> None:
    client.producer(topic).publish_many(range(9))
    handled: Counter[int] = Counter()

    async def main() -> None:
        stop, together = asyncio.Event(), asyncio.Condition()

        async def handle(record: TakenRecord) -> None:
            handled[record.value] += 1
            if record.value == 4 and record.attempt == 1:
                # Only the handler ends with it.
                raise asyncio.CancelledError
            async with together:
                together.notify_all()
                await together.wait_for(lambda: len(handled) >= 3)
            if sum(handled.values()) == 10:
                stop.set()

        async with AsyncClient(cluster.urls) as own:
            await asyncio.wait_for(own.work(topic, group_of(topic), handle, workers=3, stop=stop), 60)
            await own.producer(topic).publish(9)
            await own.ack(topic, group_of(topic), done=await own.take(topic, group_of(topic)))

    asyncio.run(main())
    assert handled == {**dict.fromkeys(range(9), 1), 4: 2}
    assert finished(client, topic) == 10


def test_a_task_that_is_cancelled_finishes_what_it_has(cluster: Cluster, client: Client, topic: str) -> None:
    client.producer(topic).publish(1)

    async def main() -> None:
        begun, finish = asyncio.Event(), asyncio.Event()

        async def handle(record: TakenRecord) -> None:
            begun.set()
            await finish.wait()

        async with AsyncClient(cluster.urls) as own:
            task = asyncio.ensure_future(own.work(topic, group_of(topic), handle))
            await asyncio.wait_for(begun.wait(), 30)
            task.cancel()
            asyncio.get_running_loop().call_later(0.1, finish.set)
            with pytest.raises(asyncio.CancelledError):
                await task

    asyncio.run(main())
    assert finished(client, topic) == 1


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
@pytest.mark.parametrize("asynchronous", [False, True], ids=["threads", "tasks"])
def test_a_worker_that_is_told_to_stop_finishes_what_it_has(
    cluster: Cluster, client: Client, topic: str, number: int, asynchronous: bool
) -> None:
    client.producer(topic).publish_many(["at hand", "next"])
    program = f"""
import sys, time
from pubsub_client import Client

def handle(record):
    print(record.value, flush=True)
    time.sleep(1)
    print("finished", flush=True)

with Client("{cluster.url(1)}") as client:
    client.work("{topic}", "{group_of(topic)}", handle)
print("never reached")
"""
    if asynchronous:
        program = f"""
import asyncio
from pubsub_client import AsyncClient

async def handle(record):
    print(record.value, flush=True)
    await asyncio.sleep(1)
    print("finished", flush=True)

async def main():
    async with AsyncClient("{cluster.url(1)}") as client:
        await client.work("{topic}", "{group_of(topic)}", handle)
    print("never reached")

asyncio.run(main())
"""
    with subprocess.Popen([sys.executable, "-c", program], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as worker:
        try:
            assert worker.stdout and worker.stdout.readline() == "at hand\n"
            worker.send_signal(number)
            printed, _ = worker.communicate(timeout=60)
        finally:
            worker.kill()
    assert (printed, worker.returncode) == ("finished\n", -number)
    assert finished(client, topic) == 1
