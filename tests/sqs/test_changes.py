"""Queues that are changed concurrently, or while they hold messages."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from botocore.exceptions import ClientError
from cluster import eventually
from deployment import (
    EVERYTHING,
    Deployment,
    connect,
    error_of,
    receive,
    redrive_policy,
)


def test_of_concurrent_creations_with_different_attributes_one_succeeds(site: Deployment) -> None:
    def create(seconds: int) -> str | None:
        return error_of(site.sqs.create_queue, QueueName="contested", Attributes={"VisibilityTimeout": str(seconds)})

    with ThreadPoolExecutor(4) as pool:
        errors = list(pool.map(create, range(4)))
    found = site.sqs.get_queue_attributes(QueueUrl="contested", AttributeNames=["VisibilityTimeout"])
    winner = int(found["Attributes"]["VisibilityTimeout"])
    assert errors == [None if seconds == winner else "QueueAlreadyExists" for seconds in range(4)]


def test_concurrent_tags_are_all_stored(site: Deployment) -> None:
    url = site.create("tagged")
    names = [str(number) for number in range(20)]
    with ThreadPoolExecutor(10) as pool:
        list(pool.map(lambda name: site.sqs.tag_queue(QueueUrl=url, Tags={name: ""}), names))
    assert site.sqs.list_queue_tags(QueueUrl=url)["Tags"] == dict.fromkeys(names, "")


def test_sequence_numbers_ascend_also_as_text(site: Deployment) -> None:
    url = site.create("numbered.fifo", ContentBasedDeduplication="true")
    sent = [site.sqs.send_message(QueueUrl=url, MessageBody=str(index), MessageGroupId="a") for index in range(12)]
    numbers = [it["SequenceNumber"] for it in sent]
    assert numbers == sorted(set(numbers)) == sorted(numbers, key=int)


def test_a_fifo_queue_refuses_a_delay_that_would_reorder_it(site: Deployment) -> None:
    url = site.create("patient.fifo", DelaySeconds=5)
    site.sqs.set_queue_attributes(QueueUrl=url, Attributes={"DelaySeconds": "6"})
    with pytest.raises(ClientError, match="would overtake"):
        site.sqs.set_queue_attributes(QueueUrl=url, Attributes={"DelaySeconds": "0"})


def test_a_deleted_dead_letter_queue_returns_as_a_queue(site: Deployment) -> None:
    failed = site.create("gone")
    url = site.create("orphan", RedrivePolicy=redrive_policy("gone", 1))
    site.sqs.delete_queue(QueueUrl=failed)
    site.sqs.send_message(QueueUrl=url, MessageBody="poison")
    receive(site.sqs, url, 1, VisibilityTimeout=0)

    eventually("it has moved", lambda: site.counts(url) == [0, 0, 0] or None)
    assert receive(site.sqs, site.create("gone"), 1)[0]["Body"] == "poison"


def test_a_dead_letter_queue_cannot_enforce_validation(site: Deployment) -> None:
    site.pubsub("topic", "create", "picky", "--sqs", "--value-format", "json", "--validation", "enforce")
    with pytest.raises(ClientError, match="enforces validation"):
        site.create("careless", RedrivePolicy=redrive_policy("picky", 1))


def test_repeating_a_redrive_policy_takes_it_over_from_a_revoked_token(site: Deployment) -> None:
    failed, url = site.create("heir"), site.create("inherited")
    policy = {"RedrivePolicy": redrive_policy("heir", 1)}
    site.client(site.new_key("grant", "old", *EVERYTHING)).set_queue_attributes(QueueUrl=url, Attributes=policy)
    site.pubsub("grant", "delete", "old")

    site.sqs.set_queue_attributes(QueueUrl=url, Attributes=policy)
    site.sqs.send_message(QueueUrl=url, MessageBody="poison")
    receive(site.sqs, url, 1, VisibilityTimeout=0)
    assert receive(site.sqs, failed, 1)[0]["Body"] == "poison"


def test_a_long_poll_without_a_coordinator_returns_no_messages() -> None:
    with closing(Deployment(brokers=3)) as site:
        url = site.create("outage")
        sqs = connect(site.cluster.url(1), site.key.id, site.key.secret)
        site.cluster.kill(2)
        site.cluster.kill(3)

        assert error_of(sqs.receive_message, QueueUrl=url) in ("ServiceUnavailable", "InternalError")
        assert "Messages" not in sqs.receive_message(QueueUrl=url, WaitTimeSeconds=1)


def test_a_visibility_batch_may_name_a_message_twice(site: Deployment) -> None:
    url = site.create("twice")
    site.sqs.send_message(QueueUrl=url, MessageBody="job")
    [message] = receive(site.sqs, url, 1)

    entries = [{"Id": name, "ReceiptHandle": message["ReceiptHandle"], "VisibilityTimeout": 0} for name in "ab"]
    changed = site.sqs.change_message_visibility_batch(QueueUrl=url, Entries=entries)

    assert [entry["Id"] for entry in changed["Successful"]] == ["a", "b"]
    assert receive(site.sqs, url, 1)[0]["MessageId"] == message["MessageId"]
