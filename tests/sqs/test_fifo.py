"""Message groups, repeated receives and dead letters in FIFO queues."""

from __future__ import annotations

import pytest
from botocore.exceptions import ClientError
from deployment import Deployment, bodies, error_of, receive, redrive_policy


def fill(site: Deployment, name: str, *messages: str, **attributes: object) -> str:
    """Create a queue with messages. The first letter of each is its group."""
    url = site.create(name, ContentBasedDeduplication="true", **attributes)
    send(site, url, *messages)
    return url


def send(site: Deployment, url: str, *messages: str) -> None:
    for body in messages:
        site.sqs.send_message(QueueUrl=url, MessageBody=body, MessageGroupId=body[0])


def receive_once(site: Deployment, url: str, count: int = 10, **options: object) -> list[dict]:
    return site.sqs.receive_message(QueueUrl=url, MaxNumberOfMessages=count, **options).get("Messages", [])


def receive_some(site: Deployment, url: str, count: int = 10, **options: object) -> list[dict]:
    return receive_once(site, url, count, WaitTimeSeconds=20, **options)


def delete(site: Deployment, url: str, message: dict) -> None:
    site.sqs.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])


def release(site: Deployment, url: str, message: dict) -> None:
    site.sqs.change_message_visibility(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"], VisibilityTimeout=0)


def test_a_receive_returns_all_it_can_of_one_group_and_then_the_next(site: Deployment) -> None:
    url = fill(site, "grouped.fifo", "a1", "b1", "a2", "b2", "a3", "b3", "c1")
    held = receive_some(site, url, 5)
    assert bodies(held) == ["a1", "a2", "a3", "b1", "b2"]

    delete(site, url, held[3])
    assert bodies(receive_some(site, url)) == ["c1"]
    delete(site, url, held[4])
    assert bodies(receive_some(site, url)) == ["b3"]


def test_a_receive_includes_what_was_sent_since_the_last_one(site: Deployment) -> None:
    url = fill(site, "polled.fifo")
    assert receive_once(site, url) == []

    messages = [f"a{number}" for number in range(8)]
    send(site, url, *messages)
    assert bodies(receive_some(site, url)) == messages


def test_a_visible_message_waits_for_the_earlier_ones_of_its_group(site: Deployment) -> None:
    url = fill(site, "partial.fifo", "a1", "a2", "a3", "a4")
    first, second, third = receive_some(site, url, 3)

    release(site, url, second)
    assert receive_once(site, url) == []
    release(site, url, first)
    again = receive_some(site, url)
    assert bodies(again) == ["a1", "a2"]

    for message in (*again, third):
        delete(site, url, message)
    assert bodies(receive_some(site, url)) == ["a4"]


def test_a_group_returns_whole_after_its_timeout_and_old_handles_expire(site: Deployment) -> None:
    url = fill(site, "slow.fifo", "a1", "a2", "a3")
    old = receive_some(site, url, 2, VisibilityTimeout=1)
    assert bodies(receive_some(site, url)) == ["a1", "a2", "a3"]

    with pytest.raises(ClientError, match=r"InvalidParameterValue.*The receipt handle has expired"):
        delete(site, url, old[0])
    assert site.counts(url) == [0, 3, 0]


def test_an_attempt_id_repeats_a_receive(site: Deployment) -> None:
    url = fill(site, "repeated.fifo", "a1", "a2", "b1")
    options = {"ReceiveRequestAttemptId": "first", "AttributeNames": ["All"]}
    first = receive_some(site, url, 2, **options)
    assert receive_some(site, url, 2, **options) == first
    assert bodies(receive_some(site, url, ReceiveRequestAttemptId="second")) == ["b1"]

    for message in first:
        delete(site, url, message)
    assert receive_once(site, url, **options) == []
    assert error_of(site.sqs.receive_message, QueueUrl=url, ReceiveRequestAttemptId="a b") == "InvalidParameterValue"


def test_a_dead_letter_can_be_sent_back_with_its_deduplication_id(site: Deployment) -> None:
    failed = site.create("resent-failed.fifo")
    url = fill(site, "resent.fifo", "a1", RedrivePolicy=redrive_policy("resent-failed.fifo", 1))
    receive(site.sqs, url, 1, VisibilityTimeout=0)

    [letter] = receive(site.sqs, failed, 1)
    ids = {name: letter["Attributes"][name] for name in ("MessageGroupId", "MessageDeduplicationId")}
    site.sqs.send_message(QueueUrl=url, MessageBody=letter["Body"], **ids)
    assert ids["MessageDeduplicationId"] == letter["MessageId"]
    assert bodies(receive(site.sqs, url, 1)) == ["a1"]


@pytest.mark.parametrize("missing", ["MessageGroupId", "MessageDeduplicationId"])
def test_a_batch_fails_as_a_whole_if_an_entry_lacks_an_id(site: Deployment, missing: str) -> None:
    url = site.create(f"lacks-{missing}.fifo")
    entries = [{"Id": it, "MessageBody": it, "MessageGroupId": "a", "MessageDeduplicationId": it} for it in "12"]
    del entries[0][missing]

    assert error_of(site.sqs.send_message_batch, QueueUrl=url, Entries=entries) == "InvalidParameterValue"
    assert site.counts(url) == [0, 0, 0]
