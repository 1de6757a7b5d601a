"""Calls whose results are compared between moto and Pubsub. Each has a label that is unique in its scenario."""

from __future__ import annotations

import json
import re
from collections.abc import Callable

from botocore.exceptions import ClientError
from deployment import receive

#: These differ between any two runs, so only their presence is compared.
VARYING = re.compile(r"MessageId|ReceiptHandle|SequenceNumber|SenderId|NextToken|.*Timestamp")
TEXT = {"DataType": "String", "StringValue": "text"}
ATTRIBUTES = {
    "a.text": {"DataType": "String", "StringValue": "größe 🙂"},
    "a.number": {"DataType": "Number", "StringValue": "1.50"},
    "bytes": {"DataType": "Binary", "BinaryValue": b"\xff\x00"},
    "labelled": {"DataType": "Binary.gif", "BinaryValue": b"GIF"},
    "json": {"DataType": "String.json", "StringValue": '{"base64": "AA=="}'},
}
COUNTS = [f"ApproximateNumberOfMessages{suffix}" for suffix in ("", "NotVisible", "Delayed")]


def comparable(value: object, name: str = "") -> object:
    if VARYING.fullmatch(name):
        return "…"
    if name == "RedrivePolicy" and isinstance(value, str):
        return comparable(json.loads(value))
    if isinstance(value, dict):
        return {key: comparable(item, key) for key, item in value.items() if key != "ResponseMetadata"}
    if isinstance(value, list):
        return [comparable(item) for item in value]
    if isinstance(value, str):
        return re.sub(r"^(http://.*/|arn:aws:sqs:us-east-1:)\d{12}", "", value)
    return value


class Observer:
    """Calls one server, and keeps each result or error code."""

    def __init__(self, sqs, prefix: str) -> None:
        self.sqs = sqs
        self.prefix = prefix
        self.results: dict[str, object] = {}

    def queue(self, name: str = "queue", **attributes: str) -> str:
        if name.endswith(".fifo"):
            attributes["FifoQueue"] = "true"
        return self.sqs.create_queue(QueueName=self.prefix + name, Attributes=attributes)["QueueUrl"]

    def arn(self, url: str) -> str:
        return self.sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]

    def note(self, label: str, result: object) -> None:
        assert label not in self.results
        self.results[label] = comparable(result)

    def see(self, label: str, action: str, url: str | None = None, **parameters: object) -> dict:
        if url:
            parameters["QueueUrl"] = url
        try:
            output = getattr(self.sqs, action)(**parameters)
        except ClientError as error:
            self.note(label, error.response["Error"]["Code"].removeprefix("AWS.SimpleQueueService."))
            return {}

        # The wording of errors is free.
        for entry in output.get("Failed", []):
            entry.pop("Message", None)
        self.note(label, output)
        return output

    def receive(self, label: str, url: str, count: int, **options: object) -> list[dict]:
        messages = receive(self.sqs, url, count, **options)
        self.note(label, sorted(messages, key=lambda message: message["Body"]))
        return messages

    def counts(self, label: str, url: str) -> None:
        self.see(label, "get_queue_attributes", url, AttributeNames=COUNTS)


SCENARIOS: dict[str, Callable[[Observer], None]] = {}


def scenario(function: Callable[[Observer], None]) -> None:
    SCENARIOS[function.__name__] = function


def entries(count: int, **fields: object) -> list[dict]:
    return [{"Id": f"m{index}", "MessageBody": f"body {index}", **fields} for index in range(count)]


@scenario
def creation(it: Observer) -> None:
    def create(label: str, name: str, **attributes: str) -> dict:
        return it.see(label, "create_queue", QueueName=it.prefix + name, Attributes=attributes)

    url = create("new", "a", VisibilityTimeout="5")["QueueUrl"]
    create("same attributes", "a", VisibilityTimeout="5")
    create("no attributes", "a")
    create("other attributes", "a", VisibilityTimeout="6")
    create("space in name", "a b")
    create("long name", "n" * 81)
    create("dot in name", "a.b")
    create("fifo", "a.fifo", FifoQueue="true")
    create("fifo without suffix", "b", FifoQueue="true")
    create("suffix without fifo", "c.fifo")
    create("unknown attribute", "d", Colour="red")
    create("deduplication of standard queue", "e", ContentBasedDeduplication="true")

    it.see("url", "get_queue_url", QueueName=it.prefix + "a")
    it.see("missing url", "get_queue_url", QueueName=it.prefix + "missing")
    it.see("delete", "delete_queue", url)
    it.see("url after delete", "get_queue_url", QueueName=it.prefix + "a")
    it.see("delete again", "delete_queue", url)


@scenario
def listing(it: Observer) -> None:
    for name in "abc":
        it.queue(name)
    it.see("prefix", "list_queues", QueueNamePrefix=it.prefix)
    it.see("none", "list_queues", QueueNamePrefix=it.prefix + "z")
    page = it.see("first page", "list_queues", QueueNamePrefix=it.prefix, MaxResults=2)
    it.see("last page", "list_queues", QueueNamePrefix=it.prefix, MaxResults=2, NextToken=page.get("NextToken", ""))


@scenario
def attributes(it: Observer) -> None:
    url = it.queue()
    for kind, queue in [("standard", url), ("fifo", it.queue("queue.fifo"))]:
        found = it.sqs.get_queue_attributes(QueueUrl=queue, AttributeNames=["All"])["Attributes"]
        it.note(f"{kind} defaults", found)
    it.see("no names", "get_queue_attributes", url)
    it.see("unknown name", "get_queue_attributes", url, AttributeNames=["Colour"])
    it.see("unset", "get_queue_attributes", url, AttributeNames=["RedrivePolicy", "Policy"])

    for name, least, most in [
        ("VisibilityTimeout", 0, 43_200),
        ("DelaySeconds", 0, 900),
        ("MaximumMessageSize", 1_024, 1_048_576),
        ("MessageRetentionPeriod", 60, 1_209_600),
        ("ReceiveMessageWaitTimeSeconds", 0, 20),
    ]:
        for value in (least, most):
            it.see(f"set {name} {value}", "set_queue_attributes", url, Attributes={name: str(value)})
            it.see(f"get {name} {value}", "get_queue_attributes", url, AttributeNames=[name])
        it.see(f"{name} too large", "set_queue_attributes", url, Attributes={name: str(most + 1)})

    policy = json.dumps({"Version": "2012-10-17", "Statement": []})
    for name, value in [("Colour", "red"), ("Policy", policy), ("KmsMasterKeyId", "alias/aws/sqs")]:
        it.see(f"set {name}", "set_queue_attributes", url, Attributes={name: value})


@scenario
def tags(it: Observer) -> None:
    url = it.sqs.create_queue(QueueName=it.prefix + "queue", tags={"team": "shop"})["QueueUrl"]
    it.see("created", "list_queue_tags", url)
    it.see("tag", "tag_queue", url, Tags={"team": "büro", "empty": ""})
    it.see("tagged", "list_queue_tags", url)
    it.see("untag", "untag_queue", url, TagKeys=["team", "empty", "missing"])
    it.see("untagged", "list_queue_tags", url)
    it.see("no tags", "tag_queue", url, Tags={})
    it.see("no keys", "untag_queue", url, TagKeys=[])
    it.see("too many", "tag_queue", url, Tags={str(index): "" for index in range(51)})


@scenario
def messages(it: Observer) -> None:
    url = it.queue()
    it.see("empty queue", "receive_message", url)
    trace = {"AWSTraceHeader": {"DataType": "String", "StringValue": "Root=1-5759e988-bd862e3fe1be46a994272793"}}
    body = ' {"price": 1.50}\r\n\t<é&🙂> '
    sent = it.see("send", "send_message", url, MessageBody=body, MessageAttributes=ATTRIBUTES)
    it.counts("waiting", url)
    [message] = it.receive("everything", url, 1)
    it.note("same id", message["MessageId"] == sent["MessageId"])
    it.counts("in flight", url)
    it.see("invisible", "receive_message", url)

    it.see("release", "change_message_visibility", url, ReceiptHandle=message["ReceiptHandle"], VisibilityTimeout=0)
    for label, names in [("no", []), ("one", ["bytes"]), ("prefix", ["a.*"]), ("wildcard", [".*"])]:
        it.see(f"{label} attributes", "receive_message", url, MessageAttributeNames=names, VisibilityTimeout=0)
    names = ["ApproximateReceiveCount"]
    [message] = it.see("count", "receive_message", url, MessageSystemAttributeNames=names)["Messages"]
    for label in ("delete", "delete again"):
        it.see(label, "delete_message", url, ReceiptHandle=message["ReceiptHandle"])
    it.counts("deleted", url)

    it.see("send trace", "send_message", url, MessageBody="traced", MessageSystemAttributes=trace)
    it.receive("trace", url, 1)


@scenario
def invalid_messages(it: Observer) -> None:
    url = it.queue(MaximumMessageSize="1024")

    def send(label: str, body: str = "body", **parameters: object) -> None:
        it.see(label, "send_message", url, MessageBody=body, **parameters)

    send("largest", "x" * 1_024)
    send("too large", "x" * 1_025)
    send("too large with attributes", "x" * 1_020, MessageAttributes={"name": TEXT})
    send("empty", "")
    send("control character", "\x00")
    send("long delay", DelaySeconds=901)
    send("deduplication id", MessageDeduplicationId="id")
    send("reserved attribute", MessageAttributes={"AWS.own": TEXT})
    send("space in attribute", MessageAttributes={"a b": TEXT})
    send("eleven attributes", MessageAttributes={f"n{index}": TEXT for index in range(11)})
    for label, kind, value in [("unknown type", "Date", "1"), ("no number", "Number", "one"), ("no text", "String", "")]:
        send(label, MessageAttributes={"name": {"DataType": kind, "StringValue": value}})

    for name, value in [
        ("MaxNumberOfMessages", 0),
        ("MaxNumberOfMessages", 11),
        ("WaitTimeSeconds", -1),
        ("WaitTimeSeconds", 21),
    ]:
        it.see(f"{name} {value}", "receive_message", url, **{name: value})


@scenario
def visibility(it: Observer) -> None:
    url = it.queue(VisibilityTimeout="1")
    it.sqs.send_message(QueueUrl=url, MessageBody="slow")
    [first] = it.receive("first", url, 1)
    [second] = it.receive("after the timeout", url, 1, VisibilityTimeout=60)

    def change(label: str, handle: str, seconds: int) -> None:
        it.see(label, "change_message_visibility", url, ReceiptHandle=handle, VisibilityTimeout=seconds)

    change("extend", second["ReceiptHandle"], 600)
    change("too long", second["ReceiptHandle"], 43_201)
    change("old handle", first["ReceiptHandle"], 600)
    change("no handle", "garbage", 5)
    it.see("delete with no handle", "delete_message", url, ReceiptHandle="garbage")
    it.see("delete in other queue", "delete_message", it.queue("other"), ReceiptHandle=second["ReceiptHandle"])
    it.see("delete with old handle", "delete_message", url, ReceiptHandle=first["ReceiptHandle"])
    it.counts("deleted", url)


@scenario
def delays(it: Observer) -> None:
    url = it.queue(DelaySeconds="900")
    it.see("queue's delay", "send_message", url, MessageBody="late")
    it.see("not due", "receive_message", url)
    it.counts("delayed", url)
    sent = it.see("own delay", "send_message", url, MessageBody="soon", DelaySeconds=1)
    it.note("same id", it.receive("due", url, 1)[0]["MessageId"] == sent["MessageId"])
    it.see("no delay", "send_message", url, MessageBody="now", DelaySeconds=0)
    it.see("at once", "receive_message", url, WaitTimeSeconds=1)

    it.sqs.send_message(QueueUrl=url, MessageBody="waits", DelaySeconds=1)
    it.see("purge", "purge_queue", url)
    it.counts("purged", url)
    it.see("purge again", "purge_queue", url)


@scenario
def batches(it: Observer) -> None:
    url = it.queue()
    it.see("send", "send_message_batch", url, Entries=entries(10, MessageAttributes={"name": TEXT}))
    handles = [message["ReceiptHandle"] for message in it.receive("receive", url, 10)]
    held = [{"Id": f"m{index}", "ReceiptHandle": handle} for index, handle in enumerate([*handles[:9], "garbage"])]
    changes = [{**entry, "VisibilityTimeout": 60} for entry in held]
    it.see("change", "change_message_visibility_batch", url, Entries=changes)
    it.see("delete", "delete_message_batch", url, Entries=held)
    it.counts("one is left", url)

    late = {"Id": "late", "MessageBody": "late", "DelaySeconds": 901}
    it.see("one fails", "send_message_batch", url, Entries=[*entries(1), late])
    it.see("too large", "send_message_batch", url, Entries=entries(2, MessageBody="x" * 600_000))
    for action, entry in [
        ("send_message_batch", entries(1)[0]),
        ("change_message_visibility_batch", {**changes[0], "ReceiptHandle": handles[9]}),
        ("delete_message_batch", {**held[0], "ReceiptHandle": handles[9]}),
    ]:
        it.see(f"{action}: empty", action, url, Entries=[])
        it.see(f"{action}: same ids", action, url, Entries=[entry, entry])
        it.see(f"{action}: invalid id", action, url, Entries=[{**entry, "Id": "a b"}])
        it.see(f"{action}: eleven", action, url, Entries=[{**entry, "Id": str(index)} for index in range(11)])


@scenario
def fifo(it: Observer) -> None:
    url = it.queue("queue.fifo")

    def send(label: str, group: str, body: str, **parameters: object) -> dict:
        parameters = {"MessageDeduplicationId": body, **parameters}
        return it.see(label, "send_message", url, MessageGroupId=group, MessageBody=body, **parameters)

    it.see("no group", "send_message", url, MessageBody="x", MessageDeduplicationId="x")
    it.see("no deduplication id", "send_message", url, MessageBody="x", MessageGroupId="a")
    send("own delay", "a", "x", DelaySeconds=5)
    first = send("a1", "a", "a1")
    send("a2", "a", "a2")
    send("b1", "b", "b1")
    it.note("duplicate has the same id", send("duplicate", "a", "a1")["MessageId"] == first["MessageId"])
    it.counts("deduplicated", url)

    [message] = it.receive("oldest", url, 1)
    it.receive("other group", url, 1)
    it.see("groups are locked", "receive_message", url)
    it.sqs.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])
    it.receive("next of the group", url, 1)

    url = it.queue("content.fifo", ContentBasedDeduplication="true")
    batch = [*entries(2, MessageGroupId="a"), {"Id": "again", "MessageBody": "body 0", "MessageGroupId": "b"}]
    it.see("batch", "send_message_batch", url, Entries=batch)
    it.counts("deduplicated by content", url)
    it.see("two of one group", "receive_message", url, MaxNumberOfMessages=10)


@scenario
def dead_letters(it: Observer) -> None:
    failed = it.queue("failed")

    def policy(arn: str, receives: int = 2) -> dict[str, str]:
        return {"RedrivePolicy": json.dumps({"deadLetterTargetArn": arn, "maxReceiveCount": receives})}

    arn = it.arn(failed)
    url = it.queue(VisibilityTimeout="1", **policy(arn))
    it.see("policy", "get_queue_attributes", url, AttributeNames=["RedrivePolicy"])
    it.see("sources", "list_dead_letter_source_queues", failed)
    it.see("no sources", "list_dead_letter_source_queues", url)

    sent = it.sqs.send_message(QueueUrl=url, MessageBody="poison", MessageAttributes=ATTRIBUTES)
    it.receive("two receives", url, 2)
    it.see("no third", "receive_message", url, WaitTimeSeconds=2)
    it.note("same id", it.receive("dead letter", failed, 1)[0]["MessageId"] == sent["MessageId"])

    it.see("missing target", "set_queue_attributes", url, Attributes=policy(arn + "-missing"))
    it.see("no receives", "set_queue_attributes", url, Attributes=policy(arn, 0))
    it.see("no JSON", "set_queue_attributes", url, Attributes={"RedrivePolicy": "{"})
    it.see("fifo source", "set_queue_attributes", it.queue("queue.fifo"), Attributes=policy(arn))
    it.see("remove", "set_queue_attributes", url, Attributes={"RedrivePolicy": ""})
    it.see("removed", "get_queue_attributes", url, AttributeNames=["RedrivePolicy"])


@scenario
def missing_queue(it: Observer) -> None:
    url = it.queue() + "-missing"
    held = {"ReceiptHandle": "garbage"}
    for action, parameters in {
        "send_message": {"MessageBody": "x"},
        "send_message_batch": {"Entries": entries(1)},
        "receive_message": {},
        "delete_message": held,
        "delete_message_batch": {"Entries": [{"Id": "a", **held}]},
        "change_message_visibility": {**held, "VisibilityTimeout": 1},
        "change_message_visibility_batch": {"Entries": [{"Id": "a", **held, "VisibilityTimeout": 1}]},
        "get_queue_attributes": {},
        "set_queue_attributes": {"Attributes": {"DelaySeconds": "1"}},
        "list_queue_tags": {},
        "tag_queue": {"Tags": {"a": "b"}},
        "untag_queue": {"TagKeys": ["a"]},
        "list_dead_letter_source_queues": {},
        "purge_queue": {},
        "delete_queue": {},
        "add_permission": {"Label": "a", "AWSAccountIds": ["111111111111"], "Actions": ["SendMessage"]},
        "remove_permission": {"Label": "a"},
    }.items():
        it.see(action, action, url, **parameters)


@scenario
def permissions(it: Observer) -> None:
    url = it.queue()
    it.see("add", "add_permission", url, Label="a", AWSAccountIds=["111111111111"], Actions=["SendMessage"])
    it.see("remove", "remove_permission", url, Label="a")
