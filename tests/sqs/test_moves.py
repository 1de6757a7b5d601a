"""Tasks that move messages out of dead-letter queues."""

from __future__ import annotations

import json
from contextlib import closing

from cluster import eventually
from deployment import (
    Deployment,
    arn_of,
    bodies,
    error_of,
    receive,
    redrive_policy,
)

ATTRIBUTES = {"bytes": {"DataType": "Binary.gif", "BinaryValue": b"\xff\x00"}}


def fail(site: Deployment, source: str, failed: str, messages: list[str]) -> None:
    """Create a queue and its dead-letter queue, and let messages fail there."""
    site.create(failed)
    site.create(source, RedrivePolicy=redrive_policy(failed, 1))
    waiting = site.counts(failed)[0]
    for body in messages:
        ids = {"MessageGroupId": "a", "MessageDeduplicationId": body} if source.endswith(".fifo") else {}
        site.sqs.send_message(QueueUrl=source, MessageBody=body, MessageAttributes=ATTRIBUTES, **ids)

    receive(site.sqs, source, len(messages), VisibilityTimeout=0)
    eventually("they have failed", lambda: site.counts(failed)[0] == waiting + len(messages) or None)


def ended(sqs, queue: str, seconds: float = 60) -> dict:
    """Wait for the end of a queue's latest task, and return that task."""

    def latest() -> dict | None:
        [task] = sqs.list_message_move_tasks(SourceArn=arn_of(queue))["Results"]
        return None if task["Status"] in ("RUNNING", "CANCELLING") else task

    return eventually("the task ends", latest, seconds)


def move(site: Deployment, queue: str, **options: object) -> dict:
    site.sqs.start_message_move_task(SourceArn=arn_of(queue), **options)
    return ended(site.sqs, queue)


def test_messages_return_to_their_own_queues_and_to_no_other_reader(site: Deployment) -> None:
    fail(site, "orders", "shared-failed", ["order 1", "order 2"])
    fail(site, "bills", "shared-failed", ["bill"])

    task = move(site, "shared-failed")
    assert task.pop("StartedTimestamp") > 0
    assert task == {
        "Status": "COMPLETED",
        "SourceArn": arn_of("shared-failed"),
        "ApproximateNumberOfMessagesMoved": 3,
        "ApproximateNumberOfMessagesToMove": 3,
    }
    assert [site.counts(it) for it in ("orders", "bills", "shared-failed")] == [[2, 0, 0], [1, 0, 0], [0, 0, 0]]
    [bill] = receive(site.sqs, "bills", 1)
    assert (bill["Body"], bill["MessageAttributes"]) == ("bill", ATTRIBUTES)
    assert bill["Attributes"]["ApproximateReceiveCount"] == "1"

    request = {"topic": "orders", "group_id": "auditors", "max_records": 10}
    assert len(site.http.post("/take", json=request).raise_for_status().json()["records"]) == 2


def test_fifo_messages_keep_their_order_on_both_routes(site: Deployment) -> None:
    messages = [f"step-{number}" for number in range(12)]
    fail(site, "steps.fifo", "steps-failed.fifo", messages)
    assert move(site, "steps-failed.fifo")["ApproximateNumberOfMessagesMoved"] == 12
    assert bodies(receive(site.sqs, "steps.fifo", 12, VisibilityTimeout=0)) == messages
    eventually("they have failed again", lambda: site.counts("steps-failed.fifo")[0] == 12 or None)

    url = site.create("steps-other.fifo")
    task = move(site, "steps-failed.fifo", DestinationArn=arn_of("steps-other.fifo"))
    assert (task["Status"], task["DestinationArn"]) == ("COMPLETED", arn_of("steps-other.fifo"))
    assert [site.counts(it) for it in (url, "steps-failed.fifo")] == [[12, 0, 0], [0, 0, 0]]
    moved = receive(site.sqs, url, 10)
    assert [(it["Body"], it["MessageAttributes"]) for it in moved] == [(it, ATTRIBUTES) for it in messages[:10]]
    assert "DeadLetterQueueSourceArn" not in moved[0]["Attributes"]

    tasks = site.sqs.list_message_move_tasks(SourceArn=arn_of("steps-failed.fifo"), MaxResults=10)["Results"]
    assert ["DestinationArn" in it for it in tasks] == [True, False]


def test_deleting_a_dead_letter_queue_keeps_the_messages_that_it_has_returned(site: Deployment) -> None:
    fail(site, "heir-of-moves", "replaced", ["precious"])
    move(site, "replaced")
    site.sqs.send_message(QueueUrl="replaced", MessageBody="unwanted")
    site.sqs.delete_queue(QueueUrl="replaced")
    assert error_of(site.sqs.get_queue_url, QueueName="replaced") == "AWS.SimpleQueueService.NonExistentQueue"

    site.create("replaced", VisibilityTimeout=7)
    assert site.counts("replaced") == [0, 0, 0]
    site.sqs.delete_queue(QueueUrl="replaced")

    [message] = receive(site.sqs, "heir-of-moves", 1)
    assert message["Body"] == "precious"
    site.sqs.delete_message(QueueUrl="heir-of-moves", ReceiptHandle=message["ReceiptHandle"])
    eventually("the topic is deleted", lambda: "replaced" not in site.pubsub("topic", "list").split() or None)


def test_a_dead_letter_queue_gets_back_its_own_dead_letters(site: Deployment) -> None:
    fail(site, "near", "middle", ["poison"])
    site.create("far")
    site.sqs.set_queue_attributes(QueueUrl="middle", Attributes={"RedrivePolicy": redrive_policy("far", 1)})
    receive(site.sqs, "middle", 1, VisibilityTimeout=0)
    eventually("it has failed again", lambda: site.counts("far") == [1, 0, 0] or None)

    assert move(site, "far")["Status"] == "COMPLETED"
    assert bodies(receive(site.sqs, "middle", 1)) == ["poison"]


def test_a_message_that_was_sent_to_the_dead_letter_queue_needs_a_destination(site: Deployment) -> None:
    fail(site, "known", "mixed", ["failed"])
    site.sqs.send_message(QueueUrl="mixed", MessageBody="sent")

    task = move(site, "mixed")
    assert (task["Status"], task["FailureReason"]) == ("FAILED", "CouldNotDetermineMessageSource")
    assert [site.counts(it) for it in ("known", "mixed")] == [[1, 0, 0], [1, 0, 0]]

    assert move(site, "mixed", DestinationArn=arn_of("known"))["Status"] == "COMPLETED"
    assert sorted(bodies(receive(site.sqs, "known", 2))) == ["failed", "sent"]


def test_a_task_leaves_the_messages_that_arrive_after_its_start(site: Deployment) -> None:
    fail(site, "busy", "busy-failed", ["held", "old 1", "old 2", "old 3"])
    receive(site.sqs, "busy-failed", 1, VisibilityTimeout=600)

    site.sqs.start_message_move_task(SourceArn=arn_of("busy-failed"), MaxNumberOfMessagesPerSecond=2)
    site.sqs.send_message(QueueUrl="busy-failed", MessageBody="new")
    task = ended(site.sqs, "busy-failed")
    assert (task["Status"], task["ApproximateNumberOfMessagesMoved"]) == ("COMPLETED", 3)
    assert site.counts("busy-failed") == [1, 1, 0]


def test_a_running_task_excludes_another_and_can_be_cancelled(site: Deployment) -> None:
    fail(site, "paced", "paced-failed", [str(number) for number in range(40)])
    source = {"SourceArn": arn_of("paced-failed")}
    handle = site.sqs.start_message_move_task(**source, MaxNumberOfMessagesPerSecond=1)["TaskHandle"]

    [task] = site.sqs.list_message_move_tasks(**source)["Results"]
    assert (task["Status"], task["TaskHandle"], task["MaxNumberOfMessagesPerSecond"]) == ("RUNNING", handle, 1)
    assert error_of(site.sqs.start_message_move_task, **source) == "InvalidParameterValue"

    site.sqs.cancel_message_move_task(TaskHandle=handle)
    task = ended(site.sqs, "paced-failed")
    moved = task["ApproximateNumberOfMessagesMoved"]
    assert task["Status"] == "CANCELLED" and "TaskHandle" not in task and moved < 40
    assert [site.counts(it) for it in ("paced", "paced-failed")] == [[moved, 0, 0], [40 - moved, 0, 0]]
    assert error_of(site.sqs.cancel_message_move_task, TaskHandle=handle).endswith("UnsupportedOperation")


def test_invalid_tasks_get_the_errors_of_sqs(site: Deployment) -> None:
    fail(site, "strict", "strict-failed", ["poison"])
    site.create("strict-other.fifo")
    start, cancel = site.sqs.start_message_move_task, site.sqs.cancel_message_move_task
    source = {"SourceArn": arn_of("strict-failed")}
    invalid, missing = "InvalidParameterValue", "ResourceNotFoundException"

    for call, parameters, expected in [
        (start, {"SourceArn": "strict-failed"}, invalid),
        (start, {"SourceArn": arn_of("strict")}, invalid),
        (start, {"SourceArn": arn_of("nowhere")}, missing),
        (start, {**source, "DestinationArn": arn_of("nowhere")}, missing),
        (start, {**source, "DestinationArn": arn_of("strict-failed")}, invalid),
        (start, {**source, "DestinationArn": arn_of("strict-other.fifo")}, invalid),
        (start, {**source, "MaxNumberOfMessagesPerSecond": 501}, invalid),
        (site.sqs.list_message_move_tasks, {"SourceArn": arn_of("nowhere")}, missing),
        (site.sqs.list_message_move_tasks, {**source, "MaxResults": 11}, invalid),
        (cancel, {"TaskHandle": "garbage"}, invalid),
        (cancel, {"TaskHandle": f"{'0' * 32}/strict-failed"}, missing),
    ]:
        assert error_of(call, **parameters) == expected, parameters
    assert site.counts("strict-failed") == [1, 0, 0]


def test_a_task_continues_when_its_broker_is_killed() -> None:
    with closing(Deployment(brokers=3)) as site:
        sent = [str(number) for number in range(12)]
        fail(site, "jobs", "failed", sent)
        site.sqs.start_message_move_task(SourceArn=arn_of("failed"), MaxNumberOfMessagesPerSecond=2)

        eventually("a message has moved", lambda: site.counts("jobs")[0] or None)
        site.cluster.kill(json.loads(site.pubsub("topic", "describe", "failed", "-o", "json"))["partitions"][0]["leader"])
        site.cluster.heal()

        # The killed broker may have held a batch, which stays invisible for a minute.
        task = ended(site.sqs, "failed", 120)
        assert (task["Status"], task["ApproximateNumberOfMessagesMoved"]) == ("COMPLETED", len(sent))
        assert sorted(bodies(receive(site.sqs, "jobs", len(sent))), key=int) == sent
