"""Real brokers of release 0.2.0, which cannot be in one cluster with the current release."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from deployment import BROKERS, CURRENT, DEADLINE, Deployment

OUTDATED = os.path.abspath(os.environ["PUBSUB_OUTDATED_PROGRAM"])


@pytest.fixture
def deployment(tmp_path: Path) -> Iterator[Deployment]:
    with closing(Deployment(tmp_path)) as cluster:
        cluster.found(OUTDATED)
        cluster.call("POST", "/admin/topics?name=orders&rf=3&wait=ready", admin=True)
        cluster.call("POST", "/topics/orders/publish", json={"value": "kept"}, admin=True)
        yield cluster


def assert_serves(deployment: Deployment) -> None:
    deployment.wait_healthy()
    records = deployment.call("GET", "/topics/orders/records?from=0", admin=True)["records"]
    assert {record["value"] for record in records} == {"kept"}


def assert_refused(deployment: Deployment, broker: int, path: str, current: list[int]) -> None:
    """Checks that `broker` exits, and that a broker of the `current` release logs the upgrade path."""
    assert deployment.start(broker, path).wait(DEADLINE) != 0
    assert any("upgrade all brokers to 0.3.0 first" in deployment.log(f"broker-{other}") for other in current)


def test_a_current_broker_refuses_to_start_beside_them_and_does_not_migrate_its_volume(deployment: Deployment) -> None:
    deployment.stop("broker-1")
    assert_refused(deployment, 1, CURRENT, current=[1])

    deployment.start(1, OUTDATED)
    assert_serves(deployment)


def test_once_all_are_stopped_their_volumes_are_upgraded_and_none_can_rejoin(deployment: Deployment) -> None:
    for broker in BROKERS:
        deployment.stop(f"broker-{broker}")
    deployment.start(2, CURRENT)
    deployment.start(3, CURRENT)
    deployment.call("POST", "/admin/topics?name=later&rf=2&wait=ready", broker=3, admin=True)

    assert_refused(deployment, 1, OUTDATED, current=[2, 3])

    deployment.start(1, CURRENT)
    assert_serves(deployment)
