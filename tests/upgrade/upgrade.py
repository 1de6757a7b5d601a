"""A cluster of the last release with its loads, and the steps of its upgrade."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import nullcontext

from deployment import CURRENT, RELEASED, RELEASED_LEVEL, Deployment, run
from http_load import DelayLoad, HttpLoad, QueueLoad
from kafka_load import KafkaLoad, LargeBatches, Transactions
from load import Load
from meaning_load import MeaningLoad
from redrive_load import RedriveLoad
from remote_reads import RemoteReads


class Upgrade:
    """At level 1, there are only the loads that request no higher level: those without Kafka, grants, delays and queues."""

    def __init__(self, deployment: Deployment, level: int) -> None:
        self.deployment, self.level = deployment, level
        self.has_all_features = level == RELEASED_LEVEL
        self.report(f"data and logs: {deployment.directory}")
        deployment.found(RELEASED, level)
        if self.has_all_features:
            deployment.grant_token()

        self.meanings = MeaningLoad(deployment)
        self.loads: list[Load] = [self.meanings, HttpLoad(deployment)]
        if self.has_all_features:
            self.large = LargeBatches(deployment)
            self.transactions = Transactions(deployment)
            self.remote_reads = RemoteReads(deployment)
            self.loads += [self.large, self.transactions]
            self.loads += [kind(deployment) for kind in (KafkaLoad, DelayLoad, QueueLoad, RedriveLoad)]
        self.meanings.add_topic()

    def report(self, text: str) -> None:
        print(f"{time.strftime('%H:%M:%S')} from level {self.level}: {text}", flush=True)

    def replace(self, broker: int, path: str, progress: Callable[[], None]) -> None:
        """Restart a broker with a program, while a transaction is open and the loads run."""
        with self.transactions.open() if self.has_all_features else nullcontext(), self.deployment.disruption():
            self.deployment.stop(f"broker-{broker}")
            # The broker has records to catch up on, and the others serve everything.
            progress()
            self.start_and_lead(broker, path)

        if self.has_all_features:
            assert self.large.publish()
            self.remote_reads.check()
        self.meanings.check_mixed()
        progress()

    def start_and_lead(self, broker: int, path: str) -> None:
        deployment = self.deployment
        deployment.start(broker, path)
        deployment.wait_healthy()
        version = deployment.call("GET", "/openapi.json", broker=broker)["info"]["version"]
        assert run(path, "--version").endswith(version)
        assert deployment.retry("GET", "/admin/topics", broker=broker, headers={"Authorization": ""}).status_code == 401

        # Otherwise leaderships would return to it after 30 s, outside the period in which repeats are expected.
        for topic in deployment.call("GET", "/admin/topics", params={"internal": True}, admin=True)["topics"]:
            deployment.call("POST", f"/admin/topics/{topic['name']}/elect", admin=True)
        self.report(f"broker {broker} runs the {'current' if path == CURRENT else 'released'} program")

    def assert_level_stays(self) -> None:
        assert self.deployment.feature_levels() == {self.level}

    def check(self) -> None:
        for load in self.loads:
            self.report(load.check())
