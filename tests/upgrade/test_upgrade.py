"""A rolling upgrade from the real program of the last release. `make upgrade-test` runs it; the tests build on each other."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import closing

import pytest
from cluster import eventually
from deployment import BROKERS, CURRENT, DEADLINE, RELEASED, SCALE, Deployment, run
from http_load import DelayLoad, HttpLoad, QueueLoad
from kafka_load import KafkaLoad, LargeBatches, Transactions
from load import Load, running
from remote_reads import RemoteReads

#: The highest level of the release. The loads avoid what requests a higher one, such as a redrive.
FEATURE_LEVEL = 8
#: How long after the last broker's upgrade the controller would raise the level, in seconds.
RAISE_DELAY = 600 * SCALE


def report(text: str) -> None:
    print(f"{time.strftime('%H:%M:%S')} {text}", flush=True)


def levels(deployment: Deployment) -> set[int]:
    return {deployment.feature_level(broker) for broker in BROKERS}


@pytest.fixture(scope="module")
def deployment(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Deployment]:
    assert run(RELEASED, "--version") != run(CURRENT, "--version"), "both programs have the same version"
    with closing(Deployment(tmp_path_factory.mktemp("upgrade"))) as cluster:
        print(f"\ndata and logs: {cluster.directory}")
        cluster.found()
        tokens = [{"sha256": cluster.credentials["sha256"]}]
        grant = {"tokens": tokens, "topics": ["*"], "groups": ["*"], "allow": ["publish", "read"]}
        cluster.call("PUT", "/admin/grants/load", json=grant, admin=True)
        for broker in BROKERS:
            cluster.wait_authenticated(broker)
        eventually("the feature level is reached", lambda: levels(cluster) == {FEATURE_LEVEL} or None, DEADLINE)
        yield cluster


@pytest.fixture(scope="module")
def large(deployment: Deployment) -> LargeBatches:
    return LargeBatches(deployment)


@pytest.fixture(scope="module")
def loads(deployment: Deployment, large: LargeBatches) -> list[Load]:
    return [HttpLoad(deployment), KafkaLoad(deployment), DelayLoad(deployment), QueueLoad(deployment), large]


def start_and_lead(deployment: Deployment, broker: int, path: str) -> None:
    deployment.start(broker, path)
    deployment.wait_healthy()
    version = deployment.call("GET", "/openapi.json", broker=broker)["info"]["version"]
    assert run(path, "--version").endswith(version)
    assert deployment.retry("GET", "/admin/topics", broker=broker, headers={"Authorization": ""}).status_code == 401
    # Otherwise leaderships would return to it after 30 s, outside the period in which repeats are expected.
    for topic in deployment.call("GET", "/admin/topics", params={"internal": True}, admin=True)["topics"]:
        deployment.call("POST", f"/admin/topics/{topic['name']}/elect", admin=True)
    report(f"broker {broker} runs the {'released' if path == RELEASED else 'current'} program")


def downgrade(deployment: Deployment, broker: int) -> None:
    assert deployment.start(broker, RELEASED).wait(DEADLINE) != 0
    assert "has schema" in deployment.log(f"broker-{broker}").splitlines()[-1]
    run(CURRENT, "downgrade", "--data", str(deployment.directory / f"broker-{broker}"))


def test_nothing_is_lost_or_duplicated_in_a_rolling_upgrade_with_a_rollback(deployment, loads, large) -> None:
    remote_reads = RemoteReads(deployment)
    transactions = Transactions(deployment)
    with running(loads, pause=0.1) as progress:
        progress()
        deployment.upgrade_discovery()
        for broker, path in [(3, CURRENT), (2, CURRENT), (3, RELEASED), (3, CURRENT), (1, CURRENT)]:
            with transactions.open(), deployment.disruption():
                deployment.stop(f"broker-{broker}")
                # The broker has records to catch up on, and the others serve everything.
                progress()
                if path == RELEASED:
                    downgrade(deployment, broker)
                start_and_lead(deployment, broker, path)
            assert large.publish()
            remote_reads.check()
            progress()
            assert levels(deployment) == {FEATURE_LEVEL}
    for load in [*loads, transactions]:
        report(load.check())


def test_the_feature_level_stays_and_all_brokers_can_be_rolled_back_later(deployment, loads, large) -> None:
    report(f"running for over {RAISE_DELAY // 60} minutes, after which the feature level could rise")
    end = time.monotonic() + RAISE_DELAY + DEADLINE
    with running(loads, pause=1) as progress:
        # Brokers return leaderships by themselves during this time.
        with deployment.disruption():
            while time.monotonic() < end:
                progress()
                assert levels(deployment) == {FEATURE_LEVEL}

        for broker in reversed(BROKERS):
            with deployment.disruption():
                deployment.stop(f"broker-{broker}")
                downgrade(deployment, broker)
                start_and_lead(deployment, broker, RELEASED)
            assert large.publish()
            progress()
    for load in loads:
        report(load.check())
