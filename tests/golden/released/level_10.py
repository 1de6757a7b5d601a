"""State of feature level 10: value formats, a schema, an index of keys, grown topics, fair queues and SQS queues."""

from __future__ import annotations

from keys_and_values import (
    LATER_KEYS,
    STORED_KEYS,
    create,
    meaning,
    publish_keys,
    read,
    read_partitions,
)
from make_0_2_0 import DAY_MS, Broker, Json, only, publish

ENVIRONMENT = {"PUBSUB_SQS": "true", "PUBSUB_SQS_SECRET": "sqs-secret-for-tests-only"}
SCHEMA = {"type": "object", "required": ["total"], "properties": {"total": {"type": "number"}}}
#: Topics with one partition, each with its settings and its records.
TOPICS: dict[str, tuple[Json, list[Json]]] = {
    "enforced": ({"value_format": "json", "schema": SCHEMA, "validation": "enforce"}, [{"value": {"total": 2}}]),
    "reported": ({"value_format": "json", "schema": SCHEMA, "validation": "report"}, [{"value": "invalid"}]),
    "unchecked": ({"value_format": "json", "schema": SCHEMA}, [{"value": "invalid"}]),
    "lines": ({"value_format": "text"}, [{"value": text} for text in ("12", "null", '"Smith"')]),
    "binary": ({"value_format": "bytes", "key_format": "bytes"}, [{"key": "a", "value": "12"}]),
    "indexed": ({"index_keys": True}, [{"key": key, "value": number} for number, key in enumerate("abab")]),
}
KEYED_TOPICS = ("grown", "murmured")
FAIR = {"topic": "fair-jobs", "group_id": "fair-workers"}
SQS_QUEUES = {
    "sqs-tasks": {"VisibilityTimeout": "3600", "MessageRetentionPeriod": "1209600"},
    "sqs-tasks.fifo": {"VisibilityTimeout": "3600", "FifoQueue": "true", "ContentBasedDeduplication": "true"},
}


def sqs(broker: Broker, action: str, queue: str | None = None, **request: Json) -> Json:
    """Send an SQS request. Brokers ignore the host in a queue's URL."""
    if queue:
        request["QueueUrl"] = f"http://localhost/000000000000/{queue}"
    headers = {"Content-Type": "application/x-amz-json-1.0", "X-Amz-Target": f"AmazonSQS.{action}"}
    return broker.do("POST /", request, headers)


def fill(broker: Broker) -> None:
    for name, (settings, batch) in TOPICS.items():
        create(broker, name, **settings)
        publish(broker, name, batch)

    create(broker, "murmured", partitions=3, partitioner="murmur2")
    create(broker, "grown", partitions=2)
    publish_keys(broker, "grown", STORED_KEYS // 2)
    broker.do("PATCH /admin/topics/grown", {"partitions": 3})
    for name in KEYED_TOPICS:
        publish_keys(broker, name, STORED_KEYS // 2)

    fill_fair_queue(broker)
    fill_sqs_queues(broker)


def fill_fair_queue(broker: Broker) -> None:
    """The first job of key `a` waits for a retry and blocks the second. That of `b` is finished, and that of `c` is new."""
    create(broker, FAIR["topic"])
    settings = {"topic": FAIR["topic"], "fair": True, "max_attempts": 0}
    broker.do("PATCH /groups/fair-workers", settings)
    broker.do("PATCH /groups/limited-workers", {**settings, "ordered": False, "max_in_flight_per_key": 2})

    publish(broker, FAIR["topic"], [{"key": key, "value": number} for number, key in enumerate("aab")])
    jobs = broker.do("POST /take", {**FAIR, "max_records": 3, "timeout_ms": 10_000})["answer"]["records"]
    receipts = {job["key"]: [job["receipt"]] for job in jobs}
    broker.do("POST /ack", {**FAIR, "retry": receipts["a"], "done": receipts["b"], "delay_ms": DAY_MS})
    publish(broker, FAIR["topic"], [{"key": "c", "value": 3}])


def fill_sqs_queues(broker: Broker) -> None:
    """Each queue has a deleted message, and one that was never received."""
    attributes = {"count": {"DataType": "Number", "StringValue": "007"}}
    for name, settings in SQS_QUEUES.items():
        sqs(broker, "CreateQueue", QueueName=name, Attributes=settings, tags={"team": "shop"})
        group = {"MessageGroupId": "a"} if name.endswith(".fifo") else {}
        for body in ("deleted", "1.10"):
            sqs(broker, "SendMessage", name, MessageBody=body, MessageAttributes=attributes, **group)
        (message,) = sqs(broker, "ReceiveMessage", name, WaitTimeSeconds=10)["answer"]["Messages"]
        sqs(broker, "DeleteMessage", name, ReceiptHandle=message["ReceiptHandle"])


def config(broker: Broker, topic: str) -> Json:
    described = broker.do(f"GET /admin/topics/{topic}")
    return {**described, "answer": {name: described["answer"][name] for name in ("partition_count", "config")}}


def stored(broker: Broker) -> list[Json]:
    found = [config(broker, topic) for topic in [*TOPICS, *KEYED_TOPICS]]
    found += [read(broker, topic) for topic in [*TOPICS, *SQS_QUEUES]]
    for topic in KEYED_TOPICS:
        found += read_partitions(broker, topic)
    found.append(meaning(broker.do("GET /topics/indexed/records?key=a&last=10")))

    settings = ("work", "paused", "fair", "max_attempts", "ordered", "max_in_flight_per_key")
    found += [only(broker.do(f"GET /groups/{group}"), settings) for group in ("fair-workers", "limited-workers")]
    for name, attributes in SQS_QUEUES.items():
        found.append(sqs(broker, "GetQueueAttributes", name, AttributeNames=list(attributes)))
        found.append(sqs(broker, "ListQueueTags", name))
    return found


def used(broker: Broker) -> list[Json]:
    """Schemas give the release's verdicts, keys get its partitions, and queues deliver only their unfinished jobs."""
    invalid = {"value": {"total": "4"}}
    found = [
        only(broker.ask(f"POST /topics/{topic}/publish", invalid), ("code",))
        for topic in ("enforced", "reported", "unchecked")
    ]
    assert [exchange["status"] for exchange in found] == [422, 200, 200], found
    found += [publish_keys(broker, topic, LATER_KEYS) for topic in KEYED_TOPICS]

    found.append(meaning(broker.do("POST /take", {**FAIR, "max_records": 10, "timeout_ms": 10_000})))
    assert [job["key"] for job in found[-1]["answer"]["records"]] == ["c"], found[-1]

    receive = {"MaxNumberOfMessages": 10, "WaitTimeSeconds": 10, "MessageAttributeNames": ["All"]}
    fields = ("Messages", "Body", "MessageAttributes", "count", "DataType", "StringValue")
    return found + [only(sqs(broker, "ReceiveMessage", name, **receive), fields) for name in SQS_QUEUES]
