"""What messages keep, and the errors that clients branch on."""

from __future__ import annotations

import subprocess

import pytest
from botocore.exceptions import ClientError
from cluster import eventually
from deployment import Deployment, arn_of, bodies, error_of, receive, redrive_policy

TRACE = "Root=1-5759e988-bd862e3fe1be46a994272793;Parent=53995c3f42cd8ad8;Sampled=1"


def text(value: str) -> dict:
    return {"DataType": "String", "StringValue": value}


UNUSUAL = {
    "binary": {"bytes": {"DataType": "Binary", "BinaryValue": b"\xff" * (2**20 - 20)}},
    "escaped": {"quotes": text('"' * (2**20 - 20))},
    "letters": {"attr.1øßä": text("é")},
    "reserved": {"dead-letter-reason": text("mine")},
}


@pytest.mark.parametrize("kind", UNUSUAL)
def test_attributes_survive_a_dead_letter_queue_and_a_redrive(site: Deployment, kind: str) -> None:
    failed = site.create(f"{kind}-failed")
    url = site.create(f"{kind}-source", RedrivePolicy=redrive_policy(f"{kind}-failed", 1))
    site.sqs.send_message(QueueUrl=url, MessageBody="body", MessageAttributes=UNUSUAL[kind])

    messages = [receive(site.sqs, queue, 1, VisibilityTimeout=0) for queue in (url, failed)]
    site.pubsub("group", "redrive", f"{kind}-source", "--topic", f"{kind}-source")
    messages.append(receive(site.sqs, url, 1))
    assert [it["MessageAttributes"] == UNUSUAL[kind] for [it] in messages] == [True] * 3


def test_the_trace_of_a_request_becomes_that_of_its_messages(site: Deployment) -> None:
    url = site.create("traced")
    sqs = site.client(site.key)
    sqs.meta.events.register("before-sign", lambda request, **_: request.headers.add_header("X-Amzn-Trace-Id", TRACE))

    sent = sqs.send_message(QueueUrl=url, MessageBody="single")
    own = {"Id": "b", "MessageBody": "own", "MessageSystemAttributes": {"AWSTraceHeader": text("Root=own")}}
    sqs.send_message_batch(QueueUrl=url, Entries=[{"Id": "a", "MessageBody": "entry"}, own])

    traces = {it["Body"]: it["Attributes"].get("AWSTraceHeader") for it in receive(site.sqs, url, 3)}
    assert traces == {"single": TRACE, "entry": TRACE, "own": "Root=own"}
    assert "MD5OfMessageSystemAttributes" not in sent


def test_expired_messages_come_together_and_keep_the_time_of_their_first_receive(site: Deployment) -> None:
    url = site.create("expired")
    site.sqs.send_message_batch(QueueUrl=url, Entries=[{"Id": it, "MessageBody": it} for it in "abc"])
    options = {"QueueUrl": url, "MaxNumberOfMessages": 10, "WaitTimeSeconds": 20, "AttributeNames": ["All"]}
    first, second = (site.sqs.receive_message(**options, VisibilityTimeout=1)["Messages"] for _ in range(2))

    assert bodies(first) == bodies(second) == list("abc")
    for before, after in zip(first, second, strict=True):
        assert after["Attributes"] == before["Attributes"] | {"ApproximateReceiveCount": "2"}


def test_a_message_keeps_its_id_through_a_chain_of_dead_letter_queues(site: Deployment) -> None:
    site.create("third")
    site.create("second", RedrivePolicy=redrive_policy("third", 1))
    site.create("first", RedrivePolicy=redrive_policy("second", 1))
    sent = site.sqs.send_message(QueueUrl="first", MessageBody="poison")

    messages = [receive(site.sqs, queue, 1, VisibilityTimeout=0)[0] for queue in ("first", "second", "third")]
    found = [message["Attributes"] for message in messages]
    assert {message["MessageId"] for message in messages} == {sent["MessageId"]}
    assert len({it["SentTimestamp"] for it in found}) == 1
    assert [it["ApproximateReceiveCount"] for it in found] == ["1", "2", "3"]
    assert [it.get("DeadLetterQueueSourceArn") for it in found] == [None, arn_of("first"), arn_of("second")]
    eventually("it has left the second queue", lambda: site.counts("second") == [0, 0, 0] or None)


def test_a_redriven_message_keeps_its_new_id_when_it_fails_again(site: Deployment) -> None:
    failed = site.create("relapse-failed")
    url = site.create("relapse", RedrivePolicy=redrive_policy("relapse-failed", 1))
    site.sqs.send_message(QueueUrl=url, MessageBody="poison")

    ids = []
    for _ in range(2):
        ids += [receive(site.sqs, queue, 1, VisibilityTimeout=0)[0]["MessageId"] for queue in (url, failed)]
        site.pubsub("group", "redrive", "relapse", "--topic", "relapse")
    assert ids[0] == ids[1] != ids[2] == ids[3]


def test_a_deleted_message_is_not_available_for_a_change_of_visibility(site: Deployment) -> None:
    url = site.create("vanished")
    site.sqs.send_message(QueueUrl=url, MessageBody="job")
    held = {"QueueUrl": url, "ReceiptHandle": receive(site.sqs, url, 1)[0]["ReceiptHandle"]}
    site.sqs.delete_message(**held)

    with pytest.raises(ClientError, match=r"InvalidParameterValue.*not available for visibility timeout change"):
        site.sqs.change_message_visibility(**held, VisibilityTimeout=5)


def test_a_batch_with_an_oversized_entry_fails_as_a_whole(site: Deployment) -> None:
    url = site.create("oversized")
    entries = [{"Id": "small", "MessageBody": "x"}, {"Id": "large", "MessageBody": "x" * (2**20 + 1)}]
    error = error_of(site.sqs.send_message_batch, QueueUrl=url, Entries=entries)
    assert (error, site.counts(url)) == ("AWS.SimpleQueueService.BatchRequestTooLong", [0, 0, 0])


def test_a_missing_parameter_is_named_as_in_sqs(site: Deployment) -> None:
    url = site.create("incomplete")
    for call, parameters in [
        (site.sqs.receive_message, {}),
        (site.sqs.send_message_batch, {}),
        (site.sqs.delete_message, {"QueueUrl": url}),
        (site.sqs.delete_message, {"ReceiptHandle": "any"}),
        (site.sqs.start_message_move_task, {}),
    ]:
        with pytest.raises(ClientError) as raised:
            call(**parameters)
        error = raised.value.response["Error"]
        assert (error["Code"], error["QueryErrorCode"]) == ("MissingParameter", "MissingRequiredParameterException")


def test_only_a_short_poll_reports_too_many_messages_in_flight(site: Deployment) -> None:
    url = site.create("crowded", VisibilityTimeout=600)
    site.pubsub("group", "set", "crowded", "--topic", "crowded", "--max-in-flight", "10000")
    lines = "".join(f"{number}\n" for number in range(10_001))
    subprocess.run(**site.command("publish", "crowded"), input=lines, text=True, check=True, timeout=120)

    taken = 0
    while taken < 10_000:
        request = {"topic": "crowded", "group_id": "crowded", "max_records": 1_000}
        taken += len(site.http.post("/take", json=request).raise_for_status().json()["records"])
    assert error_of(site.sqs.receive_message, QueueUrl=url) == "OverLimit"
    assert "Messages" not in site.sqs.receive_message(QueueUrl=url, WaitTimeSeconds=1)
