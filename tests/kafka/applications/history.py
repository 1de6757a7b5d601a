"""What transactional producers did and what readers saw, and the rules that such a history must follow.

A transaction counts as committed if its producer was told so, or if any reader got one of its records. So a transaction with an
unknown outcome may go either way, but must do so everywhere.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Literal, NamedTuple

#: The offset of a group that has not committed one.
NO_OFFSET = -1


@dataclass
class Transaction:
    #: Unique, and ascending in the order in which a transactional id's transactions begin. It is also the offset that is committed.
    number: int
    transactional_id: str
    #: The partition of each record, in the order of sending.
    partitions: list[int]
    #: Whether it commits offsets, for the group of its transactional id.
    has_offsets: bool = False
    #: "aborted" also if the producer never asked to commit.
    outcome: Literal["committed", "aborted", "unknown"] = "aborted"
    #: When the producer asked to commit.
    commit_at: float = math.inf
    #: Whether another producer had taken over the transactional id by then.
    fenced: bool = False

    def value(self, index: int) -> str:
        return f"t{self.number}-{index}"


class Read(NamedTuple):
    partition: int
    offset: int
    value: str
    at: float
    key: str = ""


class OffsetRead(NamedTuple):
    """The offsets of a transactional id's group. No transaction of that id starts to commit while they are fetched."""

    transactional_id: str
    offsets: list[int]
    at: float
    #: Whether the fetch waited for pending offsets.
    stable: bool


@dataclass
class History:
    transactions: list[Transaction] = field(default_factory=list)
    #: Everything that each reader got, in order. Each has read to the end.
    readers: dict[str, list[Read]] = field(default_factory=dict)
    offset_reads: list[OffsetRead] = field(default_factory=list)
    #: Each partition's last stable offset and high watermark, after all producers were gone for longer than their timeout.
    ends: dict[int, tuple[int, int]] = field(default_factory=dict)
    #: The values that a read_uncommitted consumer got.
    stored: set[str] = field(default_factory=set)


class Anomaly(NamedTuple):
    kind: str
    detail: str


def check(history: History, minimum: dict[str, int]) -> list[Anomaly]:
    """Return all anomalies. `minimum` is how many transactions each transactional id must have committed."""
    sent = {one.value(index): (one, index) for one in history.transactions for index in range(len(one.partitions))}
    seen = {sent[read.value][0].number for reads in history.readers.values() for read in reads if read.value in sent}
    committed = [one for one in history.transactions if one.outcome == "committed" or (one.outcome == "unknown" and one.number in seen)]
    found = [Anomaly("fenced commit", str(one)) for one in committed if one.fenced]
    for name, reads in history.readers.items():
        anomalies = [*_records(reads, sent), *_completeness(reads, committed)]
        found += [Anomaly(kind, f"{name}: {detail}") for kind, detail in anomalies]
    found += _agreement(history)
    found += _offsets(history, committed)
    for partition, (stable, end) in history.ends.items():
        if stable != end:
            found.append(Anomaly("hanging transaction", f"partition {partition} is stable up to {stable}, and ends at {end}"))
    return [*found, *_coverage(history, minimum)]


def _records(reads: list[Read], sent: dict[str, tuple[Transaction, int]]) -> Iterator[Anomaly]:
    values, last_offset, last_sent = set(), {}, {}
    for read in reads:
        transaction, index = sent.get(read.value, (None, 0))
        if transaction is None or transaction.partitions[index] != read.partition:
            yield Anomaly("unknown record", str(read))
            continue
        if read.value in values:
            yield Anomaly("duplicate", str(read))
            continue
        values.add(read.value)
        if transaction.outcome == "aborted":
            yield Anomaly("aborted read", f"{read} of {transaction}")
        elif read.at < transaction.commit_at:
            yield Anomaly("uncommitted read", f"{read} of {transaction}")
        source, position = (read.partition, transaction.transactional_id), (transaction.number, index)
        if read.offset <= last_offset.get(read.partition, -1) or position < last_sent.get(source, position):
            yield Anomaly("reordering", str(read))
        last_offset[read.partition], last_sent[source] = read.offset, position


def _completeness(reads: list[Read], committed: list[Transaction]) -> Iterator[Anomaly]:
    values = {read.value for read in reads}
    for one in committed:
        missing = [one.value(index) for index in range(len(one.partitions)) if one.value(index) not in values]
        if missing:
            kind = "lost write" if len(missing) == len(one.partitions) else "partial transaction"
            yield Anomaly(kind, f"{missing} of {one}")


def _agreement(history: History) -> Iterator[Anomaly]:
    offsets: dict[tuple[int, str], int] = {}
    for name, reads in history.readers.items():
        for record, offset in {(read.partition, read.value): read.offset for read in reads}.items():
            if offsets.setdefault(record, offset) != offset:
                yield Anomaly("divergence", f"{name} has {record} at {offset}, another reader at {offsets[record]}")


def _offsets(history: History, committed: list[Transaction]) -> Iterator[Anomaly]:
    waiting = sorted((one for one in committed if one.has_offsets), key=lambda one: one.commit_at, reverse=True)
    latest: dict[str, int] = {}
    earlier = set()
    for read in sorted(history.offset_reads, key=lambda read: read.at):
        while waiting and waiting[-1].commit_at < read.at:
            one = waiting.pop()
            latest[one.transactional_id] = one.number
            earlier.add((one.transactional_id, one.number))
        expected = latest.get(read.transactional_id, NO_OFFSET)
        if any(offset != NO_OFFSET and (read.transactional_id, offset) not in earlier for offset in read.offsets):
            yield Anomaly("offsets without records", f"{read}, expected {expected}")
        elif read.stable and set(read.offsets) != {expected}:
            yield Anomaly("records without offsets", f"{read}, expected {expected}")


def _coverage(history: History, minimum: dict[str, int]) -> Iterator[Anomaly]:
    """A run in which little happened proves nothing."""
    counts = {
        "commits": Counter(one.transactional_id for one in history.transactions if one.outcome == "committed"),
        "stable offset reads": Counter(read.transactional_id for read in history.offset_reads if read.stable),
    }
    aborted = {one.transactional_id for one in history.transactions if one.outcome == "aborted" and one.value(0) in history.stored}
    for name, least in minimum.items():
        for what, count in counts.items():
            if count[name] < least:
                yield Anomaly("too little", f"{name} has {count[name]} {what}, fewer than {least}")
        if name not in aborted:
            yield Anomaly("too little", f"{name} has no aborted record in the log")
    if not history.readers or not history.ends:
        yield Anomaly("too little", "nothing was read")
