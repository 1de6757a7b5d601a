"""One data set through a failover, a rolling restart of its consumers, and a backup, on the cluster of `make run`.

Not named test_*.py, because it takes minutes: `make suite SUITE=acceptance` runs it. RECORDS sets the number of records.
"""

from __future__ import annotations

import os
import random
import re
import signal
import socket
import subprocess
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest
from cluster import PORTS, eventually, program
from programs import Program
from pubsub_client import Client

RECORDS = int(os.environ.get("RECORDS") or 1_000_000)
TOPICS = ["orders", "payments"]
PARTITIONS = 3
GROUP = "billing"
#: For each step; enough for a development build on a busy machine.
DEADLINE = 90 + RECORDS / 2_000
#: Key and value follow their lengths (-1: none), so that any bytes can be parsed.
KCAT_FORMAT = r"%o %T %K %S %k%s%h\n"
KCAT_FIELDS = re.compile(rb"(\d+) (-?\d+) (-?\d+) (-?\d+) ")


@dataclass
class Local:
    """A running `pubsub local`."""

    urls: list[str]
    kafka: list[str]
    output: Path

    def kill(self, broker: int) -> None:
        """Kill a broker by the process id that was printed for it at the start."""
        found = re.search(rf"broker-{broker}\W+(\d+)", self.output.read_text())
        assert found, self.output.read_text()
        os.kill(int(found[1]), signal.SIGKILL)

    def run(self, *arguments: str | Path) -> None:
        subprocess.run([program(), *arguments, "--brokers", ",".join(self.urls)], check=True, timeout=DEADLINE)

    def kcat(self, topic: str, partition: int) -> bytes:
        command = ["kcat", "-C", "-b", ",".join(self.kafka), "-t", topic, "-p", str(partition), "-o", "beginning"]
        options = ["-e", "-q", "-X", "check.crcs=true", "-f", KCAT_FORMAT]
        return subprocess.run([*command, *options], stdout=subprocess.PIPE, check=True, timeout=DEADLINE).stdout

    def dump(self) -> dict[tuple[str, int], bytes]:
        return {(topic, number): self.kcat(topic, number) for topic in TOPICS for number in range(PARTITIONS)}


def free_ports(count: int) -> int:
    """Return the first of several consecutive ports that nothing listens on."""
    for first in random.sample(PORTS[:-count], 100):
        with ExitStack() as stack:
            try:
                for port in range(first, first + count):
                    stack.enter_context(socket.socket()).bind(("127.0.0.1", port))
            except OSError:
                continue
            return first
    raise RuntimeError("no free ports")


@contextmanager
def local(directory: Path) -> Iterator[Local]:
    base, output = free_ports(10), directory / "output.txt"
    ports = {
        "--discovery-port": base,
        "--port-base": base,
        "--election-port-base": base + 3,
        "--kafka-port-base": base + 6,
    }
    command = [
        program(),
        "local",
        "--topic=",
        f"--data={directory}/data",
        *(f"{flag}={port}" for flag, port in ports.items()),
    ]
    with output.open("wb") as file, subprocess.Popen(command, stdout=file, stderr=file) as process:

        def ready() -> bool | None:
            assert process.poll() is None, output.read_text()
            return "All brokers are ready" in output.read_text() or None

        try:
            eventually("the cluster is ready", ready, 90)
            print(f"\ndata and logs: {directory}")
            urls = [f"http://127.0.0.1:{base + broker}" for broker in (1, 2, 3)]
            yield Local(urls, [f"127.0.0.1:{base + 6 + broker}" for broker in (1, 2, 3)], output)
        finally:
            process.terminate()


def records(dump: dict[tuple[str, int], bytes]) -> list[str]:
    """Return what kcat printed in the form that Bulk.java prints."""
    found = []
    for (topic, partition), printed in dump.items():
        at = 0
        while at < len(printed):
            fields = KCAT_FIELDS.match(printed, at)
            assert fields, printed[at : at + 100]
            offset, timestamp, *lengths = map(int, fields.groups())
            line, at = f"{topic} {partition} {offset} {timestamp}", fields.end()
            for length in lengths:
                line += " -" if length < 0 else f" {printed[at : at + length].hex()}"
                at += max(length, 0)
            found.append(line)
            at = printed.index(b"\n", at) + 1
    return found


def without(status: str, lines: list[str]) -> list[str]:
    return [line for line in lines if line != status]


def assert_same(expected: list[str], found: list[str], what: str) -> None:
    """Compare without pytest's diff, which would take hours for a million lines."""
    missing, extra = Counter(expected) - Counter(found), Counter(found) - Counter(expected)
    if missing or extra:
        pytest.fail(
            f"{what}: {len(found)} records instead of {len(expected)}\n"
            f"{missing.total()} missing, e.g. {list(missing)[:3]}\n{extra.total()} extra, e.g. {list(extra)[:3]}"
        )


@pytest.fixture(scope="module")
def source(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Local]:
    assert RECORDS >= 30_000, "with fewer RECORDS the group is done before its members are restarted"
    with local(tmp_path_factory.mktemp("source")) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def acknowledged(source: Local) -> list[str]:
    """Publish all records, and kill a leader after a third of them."""
    with Client(source.urls) as client:
        for topic in TOPICS:
            client.admin.create_topic(topic, partitions=PARTITIONS, rf=3)
        with Program("java-bulk", source, ",".join(TOPICS), "publish", "100") as producer:
            # The last third is held back: a fast producer would otherwise finish before the kill.
            producer.feed(str(RECORDS - RECORDS // 3))
            topic, partition, *_ = without("ready", producer.printed(RECORDS // 3, DEADLINE))[-1].split()
            source.kill(client.admin.topic(topic)["partitions"][int(partition)]["leader"])
            producer.feed(str(RECORDS // 3))
            producer.printed(RECORDS, DEADLINE)
    eventually("the broker is restarted", lambda: "restarted (pid" in source.output.read_text() or None)
    return without("ready", producer.lines)


@pytest.fixture(scope="module")
def stored(source: Local, acknowledged: list[str]) -> dict[tuple[str, int], bytes]:
    return source.dump()


def test_every_acknowledged_record_is_stored_once_although_a_leader_is_killed(acknowledged, stored) -> None:
    found = records(stored)
    assert_same(acknowledged, found, "stored")
    assert_same([f"{number:08x}" for number in range(RECORDS)], [line.split()[-1] for line in found], "values")
    order: dict[tuple[str, str], str] = {}
    for topic, partition, *_, value in map(str.split, found):
        assert order.get((topic, partition), "") < value, f"{topic}/{partition}: {value} is out of order"
        order[topic, partition] = value


def test_a_group_on_two_topics_reads_everything_once_through_a_rolling_restart(source, stored) -> None:
    expected = records(stored)
    # The members read a step at a time, so that records are left after every change of the group.
    step = len(expected) // 20
    everyone: list[Program] = []
    running: list[tuple[Program, ExitStack]] = []

    def count() -> int:
        return sum(len(member.lines) - member.lines.count("assigned") for member in everyone)

    def read(more: int, after: str) -> None:
        # Members may still be reading, so the count can have grown since the caller computed `more`.
        target = min(count() + more, len(expected))
        for member, _ in running:
            member.feed(str(more))
        eventually(f"the group reads {more} more records after {after}", lambda: count() >= target or None, DEADLINE)

    with ExitStack() as stack:

        def join() -> None:
            leaving = stack.enter_context(ExitStack())
            member = leaving.enter_context(Program("java-bulk", source, ",".join(TOPICS), "read", GROUP))
            everyone.append(member)
            running.append((member, leaving))
            member.printed(1, DEADLINE)

        for _ in range(2):
            join()
            read(step, "a member joined")
        for _ in range(2):
            running.pop(0)[1].close()
            read(step, "a member left")
            join()
            read(step, "a member joined")
        assert count() < len(expected)
        read(len(expected) - count(), "the last restart")
    assert_same(expected, [line for member in everyone for line in without("assigned", member.lines)], "read")


def test_kcat_prints_the_same_after_backup_and_restore(source, stored, tmp_path: Path) -> None:
    source.run("backup", tmp_path / "backup")
    with local(tmp_path) as target:
        target.run("restore", tmp_path / "backup")
        restored = target.dump()
    assert_same(records(stored), records(restored), "restored")
    different = [partition for partition in stored if stored[partition] != restored[partition]]
    assert not different, "headers differ"
