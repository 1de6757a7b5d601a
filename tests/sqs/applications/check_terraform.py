"""OpenTofu with Terraform's AWS provider manages the queues of queues.tf.

This takes minutes, because the provider polls after each change until it has seen the result several times.
"""

from __future__ import annotations

import json
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
import tools
from deployment import Deployment, receive

DEAD_LETTER_QUEUES = {"orders.fifo": "failed-orders.fifo", "emails": "failed-emails"}
CREATED = {"visibility_timeout": 60, "receives": 5, "tags": {"team": "shop", "stage": "trial"}}
UPDATED = {"visibility_timeout": 1, "receives": 1, "tags": {"team": "billing"}}


class Workspace:
    def __init__(self, site: Deployment, directory: Path) -> None:
        self._directory = directory
        self._endpoint = site.url
        shutil.copy(Path(__file__).with_name("queues.tf"), directory)

        # An override needs no `init`, and without another method of installation no registry is asked.
        settings = directory / "tofurc"
        override = f'"hashicorp/aws" = "{tools.aws_provider()}"'
        settings.write_text(f"provider_installation {{\n dev_overrides {{\n {override}\n }}\n}}\n")
        self._environment = {
            **site.variables(),
            "HOME": str(directory),
            "TF_CLI_CONFIG_FILE": str(settings),
            "CHECKPOINT_DISABLE": "1",
        }

    def run(self, command: str, option: str, variables: dict) -> None:
        (self._directory / "terraform.tfvars.json").write_text(json.dumps({"endpoint": self._endpoint, **variables}))
        arguments = [tools.tofu(), command, option, "-input=false", "-no-color"]
        subprocess.run(arguments, cwd=self._directory, env=self._environment, check=True, timeout=600)

    def apply(self, variables: dict) -> None:
        self.run("apply", "-auto-approve", variables)
        # This exits with 2 unless the plan is empty.
        self.run("plan", "-detailed-exitcode", variables)


@pytest.fixture
def encrypted() -> Iterator[Deployment]:
    with closing(Deployment(brokers=3, PUBSUB_STORAGE_KEY="A" * 43 + "=")) as deployment:
        yield deployment


def test_queues_are_created_updated_and_destroyed(encrypted: Deployment, tmp_path: Path) -> None:
    sqs = encrypted.sqs
    workspace = Workspace(encrypted, tmp_path)

    workspace.apply(CREATED)
    urls = {url.rpartition("/")[2]: url for url in sqs.list_queues()["QueueUrls"]}
    assert urls.keys() == {*DEAD_LETTER_QUEUES, *DEAD_LETTER_QUEUES.values()}
    for name in DEAD_LETTER_QUEUES:
        sqs.send_message(QueueUrl=urls[name], MessageBody=name, MessageGroupId="customer")

    # The update keeps each message, and makes its first receive the last one.
    workspace.apply(UPDATED)
    for name, target in DEAD_LETTER_QUEUES.items():
        assert sqs.list_queue_tags(QueueUrl=urls[name])["Tags"] == UPDATED["tags"]
        assert receive(sqs, urls[name], 1)[0]["Body"] == name
        assert receive(sqs, urls[target], 1)[0]["Body"] == name

    workspace.run("destroy", "-auto-approve", UPDATED)
    assert not sqs.list_queues().get("QueueUrls")
