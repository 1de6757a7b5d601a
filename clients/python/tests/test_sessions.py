"""Consumers whose session ends while they work, and what else may become of their commits. No cluster is needed."""

from __future__ import annotations

from typing import Any

import httpx
import pytest
from stub import Stub

from pubsub_client import Consumer, GroupBusy, MemberFenced, OutcomeUnknown, TopicNotFound, Unavailable


def member(broker: Stub, wait: float = 0.0, **settings: Any) -> Consumer:
    return broker.client().consumer("t", group="g", consumer="c", wait=wait, **settings)


def read(consumer: Consumer) -> list[Any]:
    return [record.value for record in consumer.poll()]


def test_work_that_took_longer_than_the_session_is_committed_and_not_done_again() -> None:
    broker = Stub(records=4)
    consumer = member(broker, max_records=2)
    assert read(consumer) == [0, 1]
    broker.member = None
    assert ([next(iter(consumer)).value for _ in range(2)], broker.committed) == ([2, 3], 1)
    broker.member = None
    consumer.close()
    assert broker.committed == 2, "closing commits what is finished as well"


def test_a_group_that_was_moved_during_the_work_is_followed() -> None:
    broker = Stub(records=4)
    consumer = member(broker)
    assert read(consumer) == [0, 1, 2, 3]
    broker.member, broker.committed = None, 1
    assert (read(consumer), broker.committed) == ([2, 3], 1)


def test_work_is_kept_while_another_member_has_the_partition() -> None:
    broker = Stub(records=2)
    consumer = member(broker, standby=False)
    assert read(consumer) == [0, 1]
    broker.member = "other"
    with pytest.raises(GroupBusy):
        consumer.poll()
    assert broker.committed == -1
    # It has finished nothing.
    broker.member = None
    assert (read(consumer), read(consumer), broker.committed) == ([], [], 1)


def test_a_consumer_that_lost_its_partition_does_not_take_the_group_back() -> None:
    broker = Stub(records=4)
    consumer = member(broker, max_records=2)
    assert read(consumer) == [0, 1]
    broker.member = "other"
    assert (read(consumer), broker.committed) == ([], -1)
    broker.member, broker.committed = None, 2
    assert (read(consumer), broker.committed) == ([3], 2)
    broker.member = "other"
    consumer.close()
    assert broker.committed == 2, "closing leaves the partition to the other one"


def test_a_commit_that_was_asked_for_is_refused_after_the_session() -> None:
    broker = Stub(records=2)
    consumer = member(broker)
    assert read(consumer) == [0, 1]
    broker.member = None
    with pytest.raises(MemberFenced):
        consumer.commit()
    assert read(consumer) == [0, 1]


@pytest.mark.parametrize("lost", ["commit", "subscribe", "poll"])
def test_a_consumer_goes_on_although_a_broker_hung_until_its_session_was_over(lost: str) -> None:
    broker = Stub(records=2)
    consumer = member(broker)
    assert read(consumer) == [0, 1]

    def hang(name: str, request: httpx.Request) -> None:
        if name == lost and request.url.host == "a":
            broker.member = None
            raise httpx.ReadTimeout("no answer")

    broker.before = hang
    # A membership is renewed now and then.
    consumer._core._session.renew_at = 0.0
    broker.log.append(2)
    assert (read(consumer), broker.committed) == ([2], 1)


def test_what_is_only_looked_up_is_refused_for_certain_although_a_broker_hung() -> None:
    broker = Stub()

    def hang(name: str, request: httpx.Request) -> None:
        if request.url.host == "a":
            raise httpx.ReadTimeout("no answer")

    broker.before = hang
    broker._described = lambda asked: (404, {"code": "TOPIC_NOT_FOUND"})  # type: ignore[method-assign]
    with pytest.raises(TopicNotFound):
        broker.client().admin.topic("missing")


def test_of_a_topic_that_was_made_again_every_record_is_read_with_automatic_commits() -> None:
    broker = Stub(records=5)
    consumer = member(broker)
    assert read(consumer) == [0, 1, 2, 3, 4]
    broker.log, broker.topic_id, broker.member = ["new", "newer"], "second", None
    assert read(consumer) == ["new", "newer"]
    assert (read(consumer), broker.committed) == ([], 1)


def test_records_that_were_lost_hold_up_no_automatic_commit() -> None:
    broker = Stub(records=5)
    consumer = member(broker)
    assert read(consumer) == [0, 1, 2, 3, 4]
    del broker.log[3:]
    assert read(consumer) == [0, 1, 2], "nothing was committed"
    assert (read(consumer), broker.committed) == ([], 2)


def test_a_reader_without_a_name_commits_nothing() -> None:
    broker = Stub(records=2)
    client = broker.client()
    consumer = client.consumer("t", wait=0.0)
    assert read(consumer) == [0, 1]
    for reader in (consumer, client.stream("t")):
        with pytest.raises(ValueError, match="cannot commit without a name"):
            reader.commit()
    assert read(consumer) == []
    consumer.close()
    assert "commit" not in broker.asked


def test_a_broker_that_lets_go_of_its_readers_is_left() -> None:
    broker = Stub(records=1)
    polled: list[str] = []

    def stop(name: str, request: httpx.Request) -> None:
        if name == "poll":
            polled.append(request.url.host)
            broker.log = [] if request.url.host == "a" else ["new"]

    broker.before = stop
    assert (read(member(broker, wait=15.0)), polled) == (["new"], ["a", "b"])


def test_closing_without_a_broker_waits_once(ahead: list[float]) -> None:
    broker = Stub(records=2)
    consumer = member(broker)
    assert [next(iter(consumer)).value for _ in range(2)] == [0, 1]

    def die(name: str, request: httpx.Request) -> None:
        ahead[0] += 10.0
        raise httpx.ConnectError("refused")

    broker.before = die
    with pytest.raises(Unavailable):
        consumer.close()
    assert "unsubscribe" not in broker.asked
    broker.before = lambda name, request: None
    consumer.close()
    assert (broker.committed, broker.member) == (0, None), "closing can be tried again"


def test_leaving_a_group_takes_a_few_seconds_at_most(ahead: list[float]) -> None:
    broker = Stub()
    consumer = member(broker)
    assert read(consumer) == []

    def hang(name: str, request: httpx.Request) -> None:
        ahead[0] += request.extensions["timeout"]["read"]
        raise httpx.ReadTimeout("no answer")

    broker.before = hang
    consumer.close()
    assert broker.asked[-1] == "unsubscribe" and ahead[0] < 10.0


@pytest.mark.parametrize("delete", ["delete_topic", "delete_group"])
def test_a_deletion_whose_answer_is_lost_is_not_sent_again(delete: str) -> None:
    broker = Stub()

    def hang(name: str, request: httpx.Request) -> None:
        raise httpx.ReadTimeout("no answer")

    broker.before = hang
    with pytest.raises(OutcomeUnknown):
        getattr(broker.client().admin, delete)("old")
    assert broker.asked == ["old"]
