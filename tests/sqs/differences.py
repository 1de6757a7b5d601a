"""Pubsub's results where they are not moto's, by scenario and label. A function changes moto's result."""

from __future__ import annotations


def unencrypted(found: dict) -> dict:
    return {**found, "SqsManagedSseEnabled": "false"}


def with_source(messages: list[dict]) -> list[dict]:
    source = {"DeadLetterQueueSourceArn": ":dead_letters-queue"}
    return [{**message, "Attributes": {**message["Attributes"], **source}} for message in messages]


def numbered(batch: dict) -> dict:
    return {**batch, "Successful": [{**entry, "SequenceNumber": "…"} for entry in batch["Successful"]]}


#: Here moto departs from botocore's model, from AWS's documentation or from what clients expect.
MOTO_IS_WRONG: dict[str, dict[str, object]] = {
    "creation": {
        "suffix without fifo": "InvalidParameterValue",
        "unknown attribute": "InvalidAttributeName",
        "deduplication of standard queue": "InvalidAttributeName",
    },
    "attributes": {
        "VisibilityTimeout too large": "InvalidAttributeValue",
        "DelaySeconds too large": "InvalidAttributeValue",
        "MaximumMessageSize too large": "InvalidAttributeValue",
        "MessageRetentionPeriod too large": "InvalidAttributeValue",
        "ReceiveMessageWaitTimeSeconds too large": "InvalidAttributeValue",
        "set Colour": "InvalidAttributeName",
    },
    "messages": {
        "send trace": lambda sent: {**sent, "MD5OfMessageSystemAttributes": "62a56dd927315f2b2e12832b84617ea5"},
    },
    "invalid_messages": {
        "too large with attributes": "InvalidParameterValue",
        "empty": "MissingParameter",
        "control character": "InvalidMessageContents",
        "deduplication id": "InvalidParameterValue",
        "reserved attribute": "InvalidParameterValue",
        "eleven attributes": "InvalidParameterValue",
        "no number": "InvalidParameterValue",
        "no text": "InvalidParameterValue",
    },
    "visibility": {"old handle": "InvalidParameterValue"},
    "batches": {
        "change_message_visibility_batch: empty": "EmptyBatchRequest",
        "change_message_visibility_batch: same ids": "BatchEntryIdsNotDistinct",
        "change_message_visibility_batch: invalid id": "InvalidBatchEntryId",
        "change_message_visibility_batch: eleven": "TooManyEntriesInBatchRequest",
        "delete_message_batch: invalid id": "InvalidBatchEntryId",
        "delete_message_batch: eleven": "TooManyEntriesInBatchRequest",
    },
    "fifo": {"batch": numbered},
    "dead_letters": {
        "dead letter": with_source,
        "no receives": "InvalidParameterValue",
        "no JSON": "InvalidParameterValue",
    },
}

#: Neither source says what SQS returns here.
UNSPECIFIED: dict[str, dict[str, object]] = {
    "tags": {"untagged": {}, "no keys": "MissingParameter"},
    "fifo": {"duplicate has the same id": True},
    "dead_letters": {"missing target": "InvalidParameterValue", "fifo source": "InvalidParameterValue"},
}

#: docs/reference/sqs.md lists these.
INTENDED: dict[str, dict[str, object]] = {
    "creation": {"dot in name": {"QueueUrl": "/creation-a.b"}},
    "attributes": {
        "standard defaults": unencrypted,
        "fifo defaults": unencrypted,
        "set Policy": "InvalidAttributeValue",
        "set KmsMasterKeyId": "InvalidAttributeValue",
    },
    "delays": {"purge again": {}},
    "permissions": dict.fromkeys(["add", "remove"], "UnsupportedOperation"),
}


def differences(scenario: str) -> dict[str, object]:
    return MOTO_IS_WRONG.get(scenario, {}) | UNSPECIFIED.get(scenario, {}) | INTENDED.get(scenario, {})
