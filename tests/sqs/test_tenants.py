"""A tenant is an account, with its own names and quotas."""

from __future__ import annotations

import pytest
from botocore.exceptions import ClientError
from cluster import eventually
from deployment import Deployment, error_of, receive


def test_two_tenants_have_queues_of_the_same_name(site: Deployment) -> None:
    billing, shipping = (site.client(site.new_key("tenant", name)) for name in ("billing", "shipping"))
    urls = [sqs.create_queue(QueueName="celery")["QueueUrl"] for sqs in (billing, shipping)]
    assert urls == [f"{site.url}/billing/celery", f"{site.url}/shipping/celery"]
    assert billing.list_queues()["QueueUrls"] == urls[:1]

    # A program may keep the URL that it had in AWS.
    billing.send_message(QueueUrl="https://sqs.eu-west-1.amazonaws.com/123456789012/celery", MessageBody="invoice")
    assert receive(site.sqs, f"{site.url}/000000000000/billing.celery", 1)[0]["Body"] == "invoice"

    assert error_of(shipping.receive_message, QueueUrl=urls[0]) == "AWS.SimpleQueueService.NonExistentQueue"
    assert error_of(shipping.receive_message, QueueUrl=f"{site.url}/000000000000/billing.celery") == "AccessDenied"


def test_quotas_apply(site: Deployment) -> None:
    sqs = site.client(site.new_key("tenant", "small"))
    site.pubsub("quota", "set", "small", "--partitions", "1", "--publish-rate", "1KiB")
    url = sqs.create_queue(QueueName="first")["QueueUrl"]
    with pytest.raises(ClientError, match=r"quota"):
        sqs.create_queue(QueueName="second")

    error = eventually("it is throttled", lambda: error_of(sqs.send_message, QueueUrl=url, MessageBody="x" * 50_000))
    assert error == "RequestThrottled"
