"""Transactions while producers and brokers fail. history.py has the rules, and workload.py the producers."""

from __future__ import annotations

import itertools
import os
import pickle
import random
import re
import time
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack, closing

import pytest
import roles
from confluent_kafka import IsolationLevel, KafkaException, TopicPartition
from confluent_kafka.admin import OffsetSpec
from history import NO_OFFSET, History, OffsetRead, Transaction, check
from readers import Background, Reader, protocols
from system import DEADLINE, Programs, Target
from workload import CONSUMED, FAULTS, NUMBERS, PARTITIONS, TOPIC, Workload


def seconds(duration: str) -> int:
    found = re.fullmatch(r"(\d+)([smh])", duration)
    assert found, f"CHAOS_DURATION must look like 90s, 20m or 1h, not {duration}"
    return int(found[1]) * {"s": 1, "m": 60, "h": 3_600}[found[2]]


#: Each fault is injected at least once, however short this is.
DURATION = seconds(os.environ.get("CHAOS_DURATION") or "0s")
SEED = os.environ.get("CHAOS_SEED") or str(random.randrange(1_000_000))
ROLES = ["leader", "transaction coordinator", "group coordinator"]
BROKER_FAULTS = [*itertools.product(["kill", "pause"], ROLES), ("kill", "cluster")]


class Run:
    def __init__(self, target: Target, programs: Programs, stack: ExitStack) -> None:
        self.target, self.history = target, History()
        self._stack, self._random, self._start = stack, random.Random(SEED), time.monotonic()
        self._threads: list[Background] = []
        self._readers: dict[str, Reader] = {}
        for client in ["java", *protocols(target)]:
            self._read(f"{client} during the run", client)
        self.workloads = [
            Workload(client, f"{client}-{index}", target, self.history, programs.directory, f"{SEED} {client} {index}")
            for client, index in itertools.product(["java", "librdkafka"], [1, 2])
        ]
        for workload in self.workloads:
            self._threads.append(stack.enter_context(closing(workload)))

    def _read(self, name: str, client: str, urls: list[str] | None = None) -> None:
        reader = self._readers[name] = self._stack.enter_context(closing(Reader(client, self.target, TOPIC, urls)))
        self.history.readers[name] = reader.reads
        self._threads.append(reader)

    def _reaches(self, condition: Callable[[], bool]) -> bool:
        end = time.monotonic() + DEADLINE
        while not condition():
            for thread in self._threads:
                thread.check()
            if time.monotonic() > end:
                return False
            time.sleep(0.5)
        return True

    def _await_commits(self, workloads: list[Workload], count: int) -> None:
        goals = {one: one.commits + count for one in workloads}
        assert self._reaches(lambda: all(one.commits >= goal for one, goal in goals.items())), "the producers make no progress"

    def inject_faults(self) -> None:
        self._await_commits(self.workloads, 3)
        faults = itertools.cycle(self._random.sample(BROKER_FAULTS, len(BROKER_FAULTS)))
        for count, fault in enumerate(faults, 1):
            self._break_broker(*fault)
            if count >= len(BROKER_FAULTS) and time.monotonic() - self._start > DURATION:
                break
        assert self._reaches(lambda: all(len(one.faults) == len(FAULTS) for one in self.workloads)), "a producer is stuck"
        self._await_commits(self.workloads, 10)

    def _break_broker(self, fault: str, role: str) -> None:
        cluster, workload = self.target.cluster, self._random.choice(self.workloads)
        brokers = {
            "leader": lambda: [roles.leader(self.target, TOPIC, self._random.randrange(PARTITIONS))],
            "transaction coordinator": lambda: [roles.coordinator(self.target, roles.TRANSACTION, workload.name)],
            "group coordinator": lambda: [roles.coordinator(self.target, roles.GROUP, workload.group)],
            "cluster": lambda: [1, 2, 3],
        }[role]()
        # The shortest faults end before a failover, and the longest after the clients have timed out.
        length = self._random.choice([1, 7, 13])
        # Aim at the moment between the decision and its markers.
        workload.committing.clear()
        workload.committing.wait(3)
        time.sleep(self._random.uniform(0, 0.02))
        for broker in brokers:
            (cluster.kill if fault == "kill" else cluster.freeze)(broker)
        print(f"{time.strftime('%X')} {fault} {role} {brokers} for {length} s, after {sum(one.commits for one in self.workloads)} commits")
        time.sleep(length)
        cluster.heal()
        self._await_commits([workload], 5)

    def settle(self) -> None:
        """Stop the producers, and record the final state. What does not settle in time is left for the checker to report."""
        for workload in self.workloads:
            workload.stopping.set()
        for workload in self.workloads:
            workload.close()
        stable = self._reaches(self._is_stable)
        if stable:
            for workload in self.workloads:
                found = self.target.committed(workload.group, TOPIC)
                offsets = [found.get(index, NO_OFFSET) for index in CONSUMED]
                self.history.offset_reads.append(OffsetRead(workload.name, offsets, time.monotonic(), True))
        # A last record in each partition shows that a reader has reached the end.
        last = Transaction(next(NUMBERS), "last", list(range(PARTITIONS)), outcome="committed", commit_at=time.monotonic())
        self.history.transactions.append(last)
        values = {index: last.value(index) for index in last.partitions}
        self.target.send(TOPIC, [{"partition": index, "value": value} for index, value in values.items()])
        for client in ["java", "librdkafka"]:
            self._read(f"{client} at the end", client)
        for url in self.target.cluster.urls if "http" in protocols(self.target) else []:
            self._read(f"{url} at the end", "http", [url])
        for reader in self._readers.values() if stable else []:
            self._reaches(lambda reader=reader: set(values.values()) <= {read.value for read in reader.reads})
        self.history.stored = {message.value().decode() for message in self.target.read(TOPIC, "read_uncommitted")}

    def _is_stable(self) -> bool:
        # An older client may keep asking a former leader.
        admin = Target(self.target.cluster).admin

        def end(index: int, level: IsolationLevel) -> int:
            found = admin.list_offsets({TopicPartition(TOPIC, index): OffsetSpec.latest()}, isolation_level=level)
            return next(iter(found.values())).result().offset

        try:
            levels = [IsolationLevel.READ_COMMITTED, IsolationLevel.READ_UNCOMMITTED]
            self.history.ends = {index: (end(index, levels[0]), end(index, levels[1])) for index in range(PARTITIONS)}
        except KafkaException as error:
            print(f"the end offsets are not available: {error}")
            return False
        return all(stable == end for stable, end in self.history.ends.values())

    def report(self) -> None:
        for workload in self.workloads:
            outcomes = Counter(one.outcome for one in self.history.transactions if one.transactional_id == workload.name)
            print(f"{workload.name}: {dict(outcomes)}, faults {dict(workload.faults)}, errors {dict(workload.errors)}")
        reads = {name: len(reads) for name, reads in self.history.readers.items()}
        print(f"{len(self.history.stored)} records stored, {len(self.history.offset_reads)} offset reads, records read: {reads}")


@pytest.mark.timeout(DURATION + 1_800)
def test_a_history_under_chaos_has_no_anomaly(disposable: Target, programs: Programs) -> None:
    print(f"seed {SEED}")
    disposable.create(TOPIC, PARTITIONS)
    with ExitStack() as stack:
        run = Run(disposable, programs, stack)
        stack.callback(run.report)
        run.inject_faults()
        run.settle()
    anomalies = check(run.history, {one.name: max(20, DURATION // 10) for one in run.workloads})
    if anomalies:
        (disposable.cluster.directory / "history.pickle").write_bytes(pickle.dumps(run.history))
    examples = [f"{kind}: {detail}" for kind, detail in anomalies[:20]]
    assert not anomalies, "\n".join([str(Counter(one.kind for one in anomalies)), *examples])
