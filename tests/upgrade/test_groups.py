"""A Kafka group that the last release assigned, on its way to the feature level at which members assign."""

from __future__ import annotations

import time
from contextlib import closing

from deployment import BROKERS, CURRENT, DEADLINE, RELEASED, Deployment
from sharing import PARTITIONS, Sharing
from test_upgrade import FEATURE_LEVEL, RAISE_DELAY, levels


def test_a_group_continues_through_the_upgrade_and_the_new_feature_level(tmp_path):
    with closing(Deployment(tmp_path)) as cluster:
        cluster.found(RELEASED)
        tokens = [{"sha256": cluster.credentials["sha256"]}]
        grant = {"tokens": tokens, "topics": ["*"], "groups": ["*"], "allow": ["publish", "read"]}
        cluster.call("PUT", "/admin/grants/load", json=grant, admin=True)
        cluster.call("POST", f"/admin/topics?name=shared&partitions={PARTITIONS}&wait=ready", admin=True)
        for broker in BROKERS:
            cluster.wait_authenticated(broker)

        with closing(Sharing("shared", cluster.kafka_settings(), cluster.call)) as group:
            group.join("a", {})
            group.join("b", {})
            assert not group.settle()

            cluster.settings["PUBSUB_FEATURE_LEVEL"] = FEATURE_LEVEL
            for broker in BROKERS:
                cluster.stop(f"broker-{broker}")
                cluster.start(broker, CURRENT)
                cluster.wait_healthy()
                assert not group.settle()
            end = time.monotonic() + RAISE_DELAY + DEADLINE
            while levels(cluster) != {FEATURE_LEVEL}:
                assert time.monotonic() < end
                assert not group.settle()

            group.join("c", {})
            assert not group.settle()
            group.close()
            group.join("d", {})
            assert group.settle()

            group.join("http")
            assert not group.settle()
            group.leave("http")
            assert not group.settle()
