"""The scenarios that every client and the CLI must pass. docs/reference/clients.md states the rules, and the intended differences.

A scenario is a generator. All clients play it at once on one cluster. It yields a fault, which is applied once every client has
reached that point.
"""

from __future__ import annotations

import signal
import time
from collections.abc import Callable, Iterator
from typing import NamedTuple

from cluster import Cluster, eventually
from proxy import Proxy
from stage import CLIENTS, STREAMING, TIMEOUT, WAYS, Actor, Program

Faults = Iterator[Callable[[Cluster], None]]
#: Longer than the retry deadline of a request, 30 s.
OUTAGE_SECONDS = 45


def kill_first_broker(cluster: Cluster) -> None:
    cluster.kill(1)


def outage(cluster: Cluster) -> None:
    cluster.kill(1)
    time.sleep(OUTAGE_SECONDS)
    cluster.heal()


def pipeline(actor: Actor, **publishing: int) -> tuple[Program, Program, Program]:
    """Start a publisher, a consumer and a worker, and pass one record through them."""
    topic = actor.topic.create()
    publisher, consumer, worker = actor.start("publish", None, **publishing), actor.start("consume"), actor.start("work")
    publisher.send("first")
    consumer.prints("first")
    worker.prints("done first")
    topic.is_finished(topic.readers, 1)
    topic.is_finished(topic.workers, 1)
    return publisher, consumer, worker


def round_trip(actor: Actor) -> Faults:
    publisher, _, _ = pipeline(actor)
    assert publisher.outcome() == "stored"
    actor.topic.holds("first")
    yield from ()


def large_record(actor: Actor) -> Faults:
    actor.topic.create(max_record_bytes=10 << 20)
    publisher, consumer, worker = actor.start("publish"), actor.start("consume"), actor.start("work")
    for each in ("before", 'abc-"def"-' * (1 << 20), "after"):
        publisher.send(each)
        consumer.prints(each)
        worker.prints(f"done {each}")
    assert publisher.outcome() == "stored"
    actor.topic.is_finished(actor.topic.readers, 3)
    actor.topic.is_finished(actor.topic.workers, 3)
    yield from ()


def failover_from_one_address(actor: Actor) -> Faults:
    publisher, consumer, worker = pipeline(actor)
    yield kill_first_broker
    publisher.send("second")
    assert publisher.outcome() == "stored"
    consumer.prints("second")
    worker.prints("done second")
    actor.topic.holds("first", "second")


def foreign_cluster(actor: Actor) -> Faults:
    foreign = actor.foreign.create("foreign-0", "foreign-1")
    publisher, consumer, worker = pipeline(actor, DEADLINE_MS=3_000)
    yield kill_first_broker
    publisher.send("second")
    # The request may have been written to a connection that was still open.
    assert publisher.outcome() in ("failed", "unknown")
    for program in (publisher, consumer, worker):
        program.logs("another cluster")
        assert "foreign-" not in "".join(program.lines)
    foreign.holds("foreign-0", "foreign-1")
    assert [foreign.group(group).get("code") for group in (foreign.readers, foreign.workers)] == ["GROUP_NOT_FOUND"] * 2


def recreated_cluster(actor: Actor) -> Faults:
    actor.topic.create()
    publisher = actor.start("publish")
    publisher.send("first")
    publisher.send("second")
    actor.topic.holds("first", "second")
    yield Cluster.recreate
    actor.topic.create()
    publisher.send("third")
    assert publisher.outcome() == "stored"
    actor.topic.holds("third")
    # Without the header a client notices only if a request failed in between.
    if actor.topic.has_cluster_header():
        assert "recreated" in publisher.errors


def failing_handler(actor: Actor) -> Faults:
    topic = actor.topic.create("fail", "panic", "healthy")
    topic.configure(max_attempts=1)
    worker = actor.start("work")
    worker.prints("done healthy")
    topic.is_finished(topic.workers, 3)
    reasons = {record["value"]: record["headers"]["dead-letter-reason"] for record in topic.records(".dead")}
    assert set(reasons) == {"fail", "panic"} and all("boom" in reason for reason in reasons.values()), reasons
    typed = {"python": "KeyError: 'boom'", "javascript": "RangeError: boom"}.get(actor.client.split("-")[0])
    assert typed in (None, reasons["fail"])
    assert worker.process.poll() is None
    yield from ()


def failing_consumer(actor: Actor) -> Faults:
    topic = actor.topic.create("0", "1", "2", "fail", *map(str, range(4, 100)))
    consumer = actor.start("consume")
    consumer.prints("2")
    consumer.process.wait(TIMEOUT)
    assert topic.finished(topic.readers) <= 3
    assert not topic.group(topic.readers).get("members")
    yield from ()


def leaving_by(way: str) -> Scenario:
    """Return the scenario in which each kind of loop is left at the fourth of 100 records."""

    def play(actor: Actor) -> Faults:
        topic = actor.topic.create("0", "1", "2", "stop", *map(str, range(4, 100)))
        for reader in ("poll", "iterate", "stream") if actor.client in STREAMING else ("poll",):
            group = f"{topic.readers}-{reader}"
            consumer = actor.start("leave", GROUP=group, READER=reader, WAY=way)
            consumer.prints("stop")
            if way.startswith("SIG"):
                consumer.process.send_signal(signal.Signals[way])
            status = consumer.process.wait(TIMEOUT)
            assert status == 0 or way == "error" or way.startswith("SIG"), reader

            finished = 0 if reader == "poll" else 3
            if way == "SIGKILL":
                assert topic.finished(group) <= finished, reader
            else:
                assert (topic.finished(group), topic.group(group).get("members") or []) == (finished, []), reader
        yield from ()

    play.__name__ = f"leaving_by_{way.lower()}"
    # The CLI has no loop of its caller to leave: `failing_consumer` and `sigterm` cover how it ends.
    return Scenario(play, clients=("rust", *STREAMING))


def stream_failover(actor: Actor) -> Faults:
    topic = actor.topic.create("first", "second")
    stream = actor.start("stream")
    topic.is_finished(topic.readers, 2)
    yield kill_first_broker
    actor.start("publish", actor.cluster.url(3)).send("third")
    topic.is_finished(topic.readers, 3)
    assert stream.lines == ["first", "second", "third"]


def idempotency_key(actor: Actor) -> Faults:
    topic = actor.topic.create()
    reports = [actor.publish_keyed(value, key) for value, key in (("paid", "one"), ("paid", "one"), ("paid", "two"))]
    assert ["duplicate" in report for report in reports] == [False, True, False]
    topic.holds("paid", "paid")
    yield from ()


def delayed_record(actor: Actor) -> Faults:
    topic = actor.topic.create("unrelated")
    first, repeat = (actor.publish_keyed("later", "one", DELAY_MS=3_600_000) for _ in range(2))
    [pending] = topic.delayed()
    assert pending["id"] in first and pending["id"] in repeat
    assert "0:0" not in first.split(), "that is the position of another record"

    actor.publish_keyed("soon", "two", DELAY_MS=1_000)
    topic.holds("unrelated", "soon")
    assert topic.cancel(pending["id"]) == 1
    yield from ()


def ambiguous_outcome(actor: Actor) -> Faults:
    topic = actor.topic.create()
    proxy = Proxy(actor.cluster.url(1))
    try:
        for mode, value, outcome in (("publish", "retried", "stored"), ("publish-once", "reported", "unknown")):
            proxy.lose_answer_to(value.encode())
            publisher = actor.start(mode, proxy.url)
            publisher.send(value)
            assert publisher.outcome() == outcome
    finally:
        proxy.close()
    topic.holds("retried", "reported")
    yield from ()


def long_outage(actor: Actor) -> Faults:
    topic = actor.topic.create("before")
    worker = actor.start("work")
    topic.is_finished(topic.workers, 1)
    yield outage
    topic.publish("after")
    worker.prints("done after")


def sigterm(actor: Actor) -> Faults:
    topic = actor.topic.create("slow")
    consumer, worker = actor.start("consume"), actor.start("work", GRACE_MS=20_000)
    worker.prints("start slow 1")
    worker.terminate()
    assert "done slow" in worker.lines and topic.finished(topic.workers) == 1, "a job that fits into the grace period is finished"

    topic.publish("hang")
    worker = actor.start("work", GRACE_MS=1_000)
    worker.prints("start hang 1")
    worker.terminate()
    assert topic.take() == [("hang", 1)], "an unfinished job is released, and no attempt is counted"

    consumer.prints("hang")
    eventually("the consumer is a member", lambda: topic.group(topic.readers).get("members") or None)
    consumer.terminate()
    assert not topic.group(topic.readers)["members"]
    yield from ()


def selector_consumer(actor: Actor) -> Faults:
    first = actor.subtopic("first").create("before")
    consumer = actor.start("consume", selector=f"{actor.client}.*")
    consumer.prints(f"{first.name}\tbefore")
    later = actor.subtopic("later").create("after")
    consumer.prints(f"{later.name}\tafter")
    actor.topic.is_finished(actor.topic.readers, 2)

    consumer.terminate()
    assert not actor.topic.group(actor.topic.readers)["members"]
    yield from ()


def selector_worker_with_priority(actor: Actor) -> Faults:
    actor.subtopic("bulk").create("bulk-1", "bulk-2")
    urgent = actor.subtopic("urgent").create("urgent-1", "urgent-2")
    worker = actor.start("work", selector=f"{urgent.name},{actor.client}.*", PRIORITY=1)
    actor.topic.is_finished(actor.topic.workers, 4)
    assert [line for line in worker.lines if line.startswith("done")] == ["done urgent-1", "done urgent-2", "done bulk-1", "done bulk-2"]
    yield from ()


class Scenario(NamedTuple):
    play: Callable[[Actor], Faults]
    brokers: int = 1
    #: Whether the cluster advertises the address of another one.
    tunnelled: bool = False
    clients: tuple[str, ...] = CLIENTS


TABLE = {
    scenario.play.__name__: scenario
    for scenario in (
        # First, so that the others run while it waits.
        Scenario(long_outage),
        Scenario(round_trip),
        Scenario(large_record),
        Scenario(failover_from_one_address, brokers=3),
        Scenario(foreign_cluster, tunnelled=True),
        Scenario(recreated_cluster),
        Scenario(failing_handler),
        Scenario(failing_consumer),
        *map(leaving_by, WAYS),
        Scenario(stream_failover, brokers=3, clients=STREAMING),
        Scenario(idempotency_key),
        Scenario(delayed_record),
        Scenario(ambiguous_outcome),
        Scenario(sigterm),
        Scenario(selector_consumer),
        Scenario(selector_worker_with_priority),
    )
}
