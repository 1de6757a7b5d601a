"""Queues in a cluster that was restored from a backup, or promoted from a standby."""

from __future__ import annotations

import subprocess
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest
from deployment import EVERYTHING, Deployment, receive, redrive_policy

QUEUES = ("failed", "jobs", "orders.fifo")


def restore(old: Deployment, new: Deployment, directory: Path) -> None:
    old.pubsub("backup", str(directory / "backup"))
    new.pubsub("restore", str(directory / "backup"))


def promote(old: Deployment, new: Deployment, _: Path) -> None:
    source = ["--source", old.cluster.url(1), "--topic", "*"]
    token = {"PUBSUB_SOURCE_TOKEN": old.pubsub("token").strip()}
    run, promotion = new.command("mirror", "run", *source), new.command("mirror", "promote", *source)
    with subprocess.Popen(run["args"], env=run["env"] | token) as worker:
        try:
            subprocess.run(promotion["args"], env=promotion["env"] | token, check=True, timeout=120)
        finally:
            worker.kill()


def describe(sqs) -> list[dict]:
    found = [sqs.get_queue_attributes(QueueUrl=name, AttributeNames=["All"])["Attributes"] for name in QUEUES]
    settings = [{name: value for name, value in it.items() if "Approximate" not in name} for it in found]
    return [*settings, sqs.list_queue_tags(QueueUrl="jobs")["Tags"]]


@pytest.mark.parametrize("move", [restore, promote])
def test_queues_keep_their_attributes_messages_and_keys(move: Callable[..., None], tmp_path: Path) -> None:
    with closing(Deployment()) as old, closing(Deployment()) as new:
        old.create("failed")
        old.create("jobs", VisibilityTimeout=600, RedrivePolicy=redrive_policy("failed", 2))
        old.create("orders.fifo", ContentBasedDeduplication="true")
        old.sqs.tag_queue(QueueUrl="jobs", Tags={"team": "shop"})

        ids = {}
        for body in ("deleted", "failed", "in flight", "waiting"):
            ids[body] = old.sqs.send_message(QueueUrl="jobs", MessageBody=body)["MessageId"]
        old.sqs.send_message(QueueUrl="jobs", MessageBody="delayed", DelaySeconds=900)
        for body in ("first", "second"):
            old.sqs.send_message(QueueUrl="orders.fifo", MessageBody=body, MessageGroupId="a")
        handles = {message["Body"]: message["ReceiptHandle"] for message in receive(old.sqs, "jobs", 3)}
        old.sqs.delete_message(QueueUrl="jobs", ReceiptHandle=handles["deleted"])
        old.sqs.change_message_visibility(QueueUrl="jobs", ReceiptHandle=handles["failed"], VisibilityTimeout=0)
        receive(old.sqs, "jobs", 1, VisibilityTimeout=0)
        receive(old.sqs, "failed", 1, VisibilityTimeout=0)
        receive(old.sqs, "orders.fifo", 2, VisibilityTimeout=0)
        before = describe(old.sqs)

        # Both clusters have the same SQS secret, so a grant for the token is enough.
        new.pubsub("grant", "set", "moved", "--token-sha256", old.key.sha256, *EVERYTHING)
        move(old, new, tmp_path)
        sqs = new.client(old.key)
        assert describe(sqs) == before

        messages = receive(sqs, "jobs", 2, VisibilityTimeout=1) + receive(sqs, "failed", 1)
        assert {it["Body"]: it["MessageId"] for it in messages} == {it: ids[it] for it in ids if it != "deleted"}
        assert [it["Body"] for it in receive(sqs, "orders.fifo", 1)] == ["first"]
        assert "Messages" not in sqs.receive_message(QueueUrl="orders.fifo")

        sqs.send_message(QueueUrl="orders.fifo", MessageBody="second", MessageGroupId="a")
        assert new.counts("orders.fifo") == [1, 1, 0], "the duplicate is recognized"

        # The redrive policy still works.
        receive(sqs, "jobs", 2, VisibilityTimeout=0)
        assert {it["Body"] for it in receive(sqs, "failed", 2)} == {"in flight", "waiting"}
        found = sqs.get_queue_attributes(QueueUrl="jobs", AttributeNames=["ApproximateNumberOfMessagesDelayed"])
        assert list(found["Attributes"].values()) == ["1"]
