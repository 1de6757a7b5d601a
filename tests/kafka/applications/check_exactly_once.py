"""Kafka Streams with exactly_once_v2. Every line has every word, and caching is off, so each word's counts must be 1, 2, 3 and so on."""

from __future__ import annotations

import json
import signal
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager

import pytest
import roles
from readers import Background, Reader, protocols
from system import DEADLINE, Programs, Target

APPLICATION, INPUT, OUTPUT = "exact", "exact-lines", "exact-counts"
WORDS = [f"word{index}" for index in range(8)]
INSTANCES = ["first", "second"]
#: Seconds: longer than a failover and than the transaction timeout of Streams.
PAUSE = 15


class Input(Background):
    """Sends five lines a second, so that faults meet open transactions."""

    def __init__(self, target: Target) -> None:
        self.lines = 0
        self._producer = target.producer(**{"socket.timeout.ms": 10_000, "reconnect.backoff.max.ms": 1_000})
        super().__init__(self._send)

    def _send(self) -> None:
        errors = []
        while not self.stopping.wait(0.2):
            self._producer.produce(INPUT, " ".join(WORDS), partition=self.lines % 2, on_delivery=lambda error, _: errors.append(error))
            self._producer.poll(0)
            self.lines += 1
        self._producer.flush(DEADLINE / 2)
        assert errors == [None] * self.lines


class Application:
    def __init__(self, target: Target, programs: Programs, stack: ExitStack) -> None:
        self._target, self._programs = target, programs
        target.create(INPUT, 2)
        target.create(OUTPUT, 2)
        self._readers = [stack.enter_context(closing(Reader(client, target, OUTPUT))) for client in protocols(target)]
        for name in INSTANCES:
            self.start(name)
        self.await_shares([2, 2])
        self._input = stack.enter_context(closing(Input(target)))
        self.await_progress("the start")

    def start(self, name: str) -> None:
        settings = {
            **self._target.java,
            "bootstrap.servers": self._target.brokers,
            "application.id": APPLICATION,
            "state.dir": self._programs.directory / name,
            "processing.guarantee": "exactly_once_v2",
            "statestore.cache.max.bytes": 0,
            # A transaction is open nearly all the time.
            "commit.interval.ms": 1_000,
            # These only save time.
            "session.timeout.ms": 15_000,
            "request.timeout.ms": 8_000,
        }
        self._programs.java(name, "WordCount", self._programs.properties(name, settings), INPUT, OUTPUT)

    def transactional_id(self, name: str) -> str:
        metadata = self._programs.directory / name / APPLICATION / "kafka-streams-process-metadata"
        return f"{APPLICATION}-{json.loads(metadata.read_text())['processId']}-1"

    def await_shares(self, shares: list[int]) -> None:
        self._programs.wait(f"the instances have {shares} tasks", lambda: self._target.shares(APPLICATION) == shares)

    def await_progress(self, after: str) -> None:
        """Wait until a line that is sent from now on has been counted."""
        goal = self._input.lines + 1
        self._programs.wait(f"counting continues after {after}", lambda: min(map(lowest_count, self._readers)) >= goal)
        print(f"{goal} lines are counted after {after}")

    def kill_instance(self, name: str) -> None:
        self._programs.kill(name)
        self.await_progress(f"{name} was killed")

    def pause_instance(self, name: str) -> None:
        """The instance wakes up after its transaction has timed out and the other has taken over its tasks."""
        self._programs.signal(name, signal.SIGSTOP)
        self.await_shares([4])
        self.await_progress(f"{name} was paused")
        self._programs.signal(name, signal.SIGCONT)
        self.await_shares([2, 2])
        self.await_progress(f"{name} was resumed")

    def finish(self) -> None:
        self._input.close()
        lines = self._input.lines
        # Once all input is committed, nothing more can be written.
        self._programs.wait("the input is consumed", lambda: sum(self._target.committed(APPLICATION, INPUT).values()) == lines)
        self._programs.wait("the repartition topic is consumed", lambda: self._is_consumed(f"{APPLICATION}-words-repartition"))
        self._programs.wait("all lines are counted", lambda: min(map(lowest_count, self._readers)) >= lines)
        assert {lowest_count(reader) for reader in self._readers} == {lines}
        final = [(message.key().decode(), int(message.value())) for message in self._target.read(OUTPUT)]
        for word in WORDS:
            assert [count for key, count in final if key == word] == list(range(1, lines + 1))

    def _is_consumed(self, topic: str) -> bool:
        committed = self._target.committed(APPLICATION, topic)
        return all(message.offset() < committed.get(message.partition(), 0) for message in self._target.read(topic))


def lowest_count(reader: Reader) -> int:
    """Check that a reader has seen no count repeated or skipped, and return how far all words have got."""
    reader.check()
    counts = dict.fromkeys(WORDS, 0)
    for read in list(reader.reads):
        counts[read.key] += 1
        assert int(read.value) == counts[read.key], f"{read} should have the count {counts[read.key]}"
    return min(counts.values())


@contextmanager
def running(target: Target, programs: Programs) -> Iterator[Application]:
    with ExitStack() as stack:
        application = Application(target, programs, stack)
        yield application
        application.finish()


def test_counts_are_exact_when_an_instance_is_killed(target: Target, programs: Programs) -> None:
    with running(target, programs) as application:
        application.kill_instance("first")


@pytest.mark.timeout(1_800)
def test_counts_are_exact_when_instances_leaders_and_coordinators_fail(disposable: Target, programs: Programs) -> None:
    cluster = disposable.cluster
    with running(disposable, programs) as application:
        application.pause_instance("first")
        application.kill_instance("second")
        application.start("second")
        application.await_shares([2, 2])
        brokers = {
            "a leader": lambda: roles.leader(disposable, OUTPUT, 0),
            "a transaction coordinator": lambda: roles.coordinator(disposable, roles.TRANSACTION, application.transactional_id("first")),
            "the group coordinator": lambda: roles.coordinator(disposable, roles.GROUP, APPLICATION),
        }
        for role, find in brokers.items():
            cluster.kill(find())
            application.await_progress(f"{role} was killed")
            cluster.heal()
            application.await_progress(f"{role} was restarted")
            # Clients keep trying a paused broker, so progress during the pause is a matter of luck, with Kafka too.
            cluster.freeze(find())
            time.sleep(PAUSE)
            cluster.heal()
            application.await_progress(f"{role} was paused")
