"""What a real client does when its grant is revoked."""

from __future__ import annotations

import json
import subprocess
from contextlib import closing

from cluster import Cluster, eventually, program
from confluent_kafka import Consumer, KafkaError

SECRET = "loopback-cluster-secret-for-tests-only"


def test_a_member_that_loses_its_group_gives_its_partitions_up_before_its_session_ends() -> None:
    with closing(Cluster(brokers=1, auth="on")) as cluster:

        def run(*arguments: str) -> str:
            environment = {"PUBSUB_CLUSTER_SECRET": SECRET, "PUBSUB_BROKERS": cluster.url(1)}
            return subprocess.check_output([program(), *arguments], env=environment, text=True, timeout=30)

        def grant(group: str) -> None:
            rights = ["--topic", "orders", "--group", group, "--allow", "read"]
            run("grant", "set", "reader", "--token-sha256", credentials["sha256"], *rights)

        credentials = json.loads(run("token", "new", "--output", "json"))
        run("topic", "create", "orders", "--rf", "1")
        grant("readers")
        settings = {
            "bootstrap.servers": cluster.kafka[0],
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": "PLAIN",
            "sasl.username": "reader",
            "sasl.password": credentials["token"],
            "group.id": "readers",
            "session.timeout.ms": 120_000,
        }
        with closing(Consumer(settings)) as consumer:
            consumer.subscribe(["orders"])
            eventually("it has its partition", lambda: consumer.poll(0.1) or consumer.assignment() or None)
            grant("others")
            refusal = eventually("it is refused", lambda: consumer.poll(0.1))
            assert refusal.error().code() == KafkaError.GROUP_AUTHORIZATION_FAILED
            assert consumer.assignment() == []
