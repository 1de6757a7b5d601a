"""Attributes read back as they were set, which Terraform waits for."""

from __future__ import annotations

import base64
import json
from contextlib import closing

import pytest
from deployment import Deployment, error_of, redrive_policy

OWN_ACCOUNT = "arn:aws:sqs:eu-central-1:123456789012"


def read(site: Deployment, url: str, name: str) -> str | None:
    return site.sqs.get_queue_attributes(QueueUrl=url, AttributeNames=[name]).get("Attributes", {}).get(name)


def write(site: Deployment, url: str, **attributes: str) -> str | None:
    return error_of(site.sqs.set_queue_attributes, QueueUrl=url, Attributes=attributes)


def test_a_redrive_policy_keeps_its_region_and_account(site: Deployment) -> None:
    site.create("abroad-failed")
    site.create("abroad-other")
    policy = {"deadLetterTargetArn": f"{OWN_ACCOUNT}:abroad-failed", "maxReceiveCount": 4}
    url = site.create("abroad", RedrivePolicy=json.dumps(policy))
    assert json.loads(read(site, url, "RedrivePolicy")) == policy

    # Another spelling is the same policy, and another protocol can still change its target.
    assert site.create("abroad", RedrivePolicy=redrive_policy("abroad-failed", 4)) == url
    site.pubsub("group", "set", "abroad", "--topic", "abroad", "--dead-letter-topic", "abroad-other")
    assert json.loads(read(site, url, "RedrivePolicy")) == json.loads(redrive_policy("abroad-other", 4))


def test_a_redrive_allow_policy_reads_back_and_decides_who_may_use_the_queue(site: Deployment) -> None:
    failed = site.create("guarded")
    sources = [site.create("invited"), site.create("uninvited")]
    refused = "InvalidParameterValue"

    for policy, errors in [
        ({"redrivePermission": "denyAll"}, [refused, refused]),
        ({"redrivePermission": "byQueue", "sourceQueueArns": [f"{OWN_ACCOUNT}:invited"]}, [None, refused]),
        ({"redrivePermission": "allowAll"}, [None, None]),
    ]:
        assert write(site, failed, RedriveAllowPolicy=json.dumps(policy)) is None
        assert json.loads(read(site, failed, "RedriveAllowPolicy")) == policy
        assert [write(site, url, RedrivePolicy=redrive_policy("guarded", 1)) for url in sources] == errors

    assert write(site, failed, RedriveAllowPolicy="") is None
    assert read(site, failed, "RedriveAllowPolicy") is None


@pytest.mark.parametrize(
    "policy",
    [
        {"redrivePermission": "byQueue"},
        {"redrivePermission": "byQueue", "sourceQueueArns": ["name"]},
        {"redrivePermission": "byQueue", "sourceQueueArns": [f"{OWN_ACCOUNT}:{it}" for it in range(11)]},
        {"redrivePermission": "allowAll", "sourceQueueArns": [f"{OWN_ACCOUNT}:name"]},
        {"redrivePermission": "some"},
    ],
)
def test_an_invalid_redrive_allow_policy_is_refused(site: Deployment, policy: dict) -> None:
    assert write(site, site.create("misguided"), RedriveAllowPolicy=json.dumps(policy)) == "InvalidParameterValue"


def test_a_queue_is_encrypted_only_if_the_brokers_encrypt(site: Deployment) -> None:
    url = site.create("plain", SqsManagedSseEnabled="false", KmsDataKeyReusePeriodSeconds=600)
    assert write(site, url, SqsManagedSseEnabled="true") == "InvalidAttributeValue"
    assert [read(site, url, it) for it in ("SqsManagedSseEnabled", "KmsDataKeyReusePeriodSeconds")] == ["false", "600"]

    with closing(Deployment(PUBSUB_STORAGE_KEY=base64.b64encode(bytes(range(32))).decode())) as encrypted:
        url = encrypted.create("encrypted")
        assert read(encrypted, url, "SqsManagedSseEnabled") == "true"
        for value in ("false", "true"):
            assert write(encrypted, url, SqsManagedSseEnabled=value) is None
            assert read(encrypted, url, "SqsManagedSseEnabled") == value
