"""The history checker accepts a correct history, and finds each kind of anomaly in it."""

from __future__ import annotations

import pytest
from history import NO_OFFSET, History, OffsetRead, Read, Transaction, check


@pytest.fixture
def history() -> History:
    """Transaction 1 commits and 2 aborts. The outcomes of 3 and 4 are unknown: 3 has committed, and 4 has not."""
    reads = [Read(0, 0, "t1-0", 11), Read(0, 1, "t1-1", 11), Read(1, 0, "t1-2", 11), Read(0, 5, "t3-0", 31), Read(1, 4, "t3-1", 31)]
    return History(
        transactions=[
            Transaction(1, "a", [0, 0, 1], True, "committed", 10),
            Transaction(2, "a", [0, 1], True, "aborted"),
            Transaction(3, "a", [0, 1], True, "unknown", 30),
            Transaction(4, "a", [0, 1], True, "unknown", 40),
        ],
        readers={"kafka": list(reads), "http": list(reads)},
        offset_reads=[
            OffsetRead("a", [NO_OFFSET, NO_OFFSET], 5, True),
            OffsetRead("a", [1, 1], 25, True),
            OffsetRead("a", [1, 1], 35, False),
            OffsetRead("a", [3, 3], 45, True),
        ],
        ends={0: (9, 9), 1: (8, 8)},
        stored={"t2-0"},
    )


def kinds(history: History, minimum: int = 1) -> set[str]:
    return {anomaly.kind for anomaly in check(history, {"a": minimum})}


def remove(history: History, readers: list[str], *values: str) -> None:
    for name in readers:
        history.readers[name] = [read for read in history.readers[name] if read.value not in values]


def test_a_correct_history_has_no_anomaly(history: History) -> None:
    assert kinds(history) == set()


def test_a_record_of_an_aborted_transaction(history: History) -> None:
    history.readers["http"].insert(3, Read(0, 3, "t2-0", 21))
    assert kinds(history) == {"aborted read"}


def test_a_record_that_is_read_before_its_commit(history: History) -> None:
    history.readers["http"][0] = Read(0, 0, "t1-0", 9)
    assert kinds(history) == {"uncommitted read"}


def test_an_acknowledged_transaction_that_nobody_reads(history: History) -> None:
    remove(history, ["kafka", "http"], "t1-0", "t1-1", "t1-2")
    assert kinds(history) == {"lost write"}


def test_an_unknown_outcome_that_only_one_reader_gets(history: History) -> None:
    remove(history, ["kafka"], "t3-0", "t3-1")
    assert kinds(history) == {"lost write"}


@pytest.mark.parametrize("value", ["t1-2", "t3-1"])
def test_a_transaction_that_lacks_a_record(history: History, value: str) -> None:
    remove(history, ["kafka", "http"], value)
    assert kinds(history) == {"partial transaction"}


@pytest.mark.parametrize("offsets", [[1, 1], [3, 1], [NO_OFFSET, NO_OFFSET]])
def test_committed_records_whose_offsets_are_missing(history: History, offsets: list[int]) -> None:
    history.offset_reads.append(OffsetRead("a", offsets, 50, True))
    assert kinds(history) == {"records without offsets"}


@pytest.mark.parametrize(("offset", "at"), [(2, 25), (4, 50), (3, 29)], ids=["aborted", "unknown", "pending"])
def test_offsets_of_a_transaction_that_has_not_committed(history: History, offset: int, at: int) -> None:
    history.offset_reads.append(OffsetRead("a", [offset, offset], at, False))
    assert kinds(history) == {"offsets without records"}


def test_a_record_that_is_stored_twice(history: History) -> None:
    for reads in history.readers.values():
        reads.append(Read(1, 5, "t3-1", 31))
    assert kinds(history) == {"duplicate"}


def test_records_that_are_stored_out_of_order(history: History) -> None:
    for reads in history.readers.values():
        reads[:2] = [Read(0, 0, "t1-1", 11), Read(0, 1, "t1-0", 11)]
    assert kinds(history) == {"reordering"}


def test_offsets_that_go_back(history: History) -> None:
    for reads in history.readers.values():
        reads[3] = Read(0, 1, "t3-0", 31)
    assert kinds(history) == {"reordering"}


def test_readers_that_disagree_about_an_offset(history: History) -> None:
    history.readers["http"][3] = Read(0, 6, "t3-0", 31)
    assert kinds(history) == {"divergence"}


@pytest.mark.parametrize("value", ["marker", "t1-2"])
def test_a_record_that_nobody_sent_to_the_partition(history: History, value: str) -> None:
    history.readers["http"].append(Read(0, 8, value, 50))
    assert kinds(history) == {"unknown record"}


@pytest.mark.parametrize("index", [0, 2])
def test_a_commit_of_a_replaced_producer(history: History, index: int) -> None:
    history.transactions[index].fenced = True
    assert kinds(history) == {"fenced commit"}


def test_a_last_stable_offset_that_stays_behind(history: History) -> None:
    history.ends[1] = (6, 8)
    assert kinds(history) == {"hanging transaction"}


def test_too_few_commits(history: History) -> None:
    assert kinds(history, minimum=2) == {"too little"}


@pytest.mark.parametrize("part", ["stored", "offset_reads", "ends"])
def test_a_history_that_lacks_evidence(history: History, part: str) -> None:
    getattr(history, part).clear()
    assert kinds(history) == {"too little"}
