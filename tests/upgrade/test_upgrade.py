"""Rolling upgrades from the real programs of releases. `make upgrade-test` runs them; the tests build on each other."""

from __future__ import annotations

import filecmp
import os
import time
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass

import pytest
from cluster import eventually
from deployment import BROKERS, CURRENT, DEADLINE, RELEASED, SCALE, Deployment, run
from http_load import DelayLoad, HttpLoad, QueueLoad
from kafka_load import KafkaLoad, LargeBatches, Transactions
from load import Load, running
from remote_reads import RemoteReads

#: The highest level of the current program.
FEATURE_LEVEL = 10
#: How long after the last broker's upgrade the controller would raise the level, in seconds.
RAISE_DELAY = 600 * SCALE


@dataclass(frozen=True)
class Release:
    program: str
    #: The highest level of the release. The loads avoid what requests a higher one, such as a redrive.
    feature_level: int
    #: Whether the current program migrates its volumes, so that a rollback needs `pubsub downgrade`.
    is_migrated: bool


RELEASES = {
    "0.4.0": Release(RELEASED, feature_level=9, is_migrated=False),
    "0.3.0": Release(os.path.abspath(os.environ["PUBSUB_OLDER_PROGRAM"]), feature_level=8, is_migrated=True),
}


def report(text: str) -> None:
    print(f"{time.strftime('%H:%M:%S')} {text}", flush=True)


def levels(deployment: Deployment) -> set[int]:
    return {deployment.feature_level(broker) for broker in BROKERS}


@pytest.fixture(scope="module", params=list(RELEASES))
def release(request: pytest.FixtureRequest) -> Release:
    found = RELEASES[request.param]
    assert run(found.program, "--version") == f"pubsub {request.param}"
    # A checkout has the version of the last release until the next one.
    assert not filecmp.cmp(found.program, CURRENT), "both programs are the same"
    return found


@pytest.fixture(scope="module")
def deployment(release: Release, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Deployment]:
    with closing(Deployment(tmp_path_factory.mktemp("upgrade"), release.program)) as cluster:
        print(f"\ndata and logs: {cluster.directory}")
        cluster.found(release.program)
        tokens = [{"sha256": cluster.credentials["sha256"]}]
        grant = {"tokens": tokens, "topics": ["*"], "groups": ["*"], "allow": ["publish", "read"]}
        cluster.call("PUT", "/admin/grants/load", json=grant, admin=True)
        for broker in BROKERS:
            cluster.wait_authenticated(broker)
        if release.feature_level >= 9:
            # Only the use of one of its features raises a cluster to this level.
            cluster.call("PUT", "/admin/tenants/limited", json={"quotas": {"groups": 1}}, admin=True)
        eventually("the feature level is reached", lambda: levels(cluster) == {release.feature_level} or None, DEADLINE)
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
    report(f"broker {broker} runs the {'current' if path == CURRENT else 'released'} program")


def downgrade(deployment: Deployment, broker: int, release: Release) -> None:
    if not release.is_migrated:
        return
    assert deployment.start(broker, release.program).wait(DEADLINE) != 0
    assert "has schema" in deployment.log(f"broker-{broker}").splitlines()[-1]
    run(CURRENT, "downgrade", "--data", str(deployment.directory / f"broker-{broker}"))


def test_nothing_is_lost_or_duplicated_in_a_rolling_upgrade_with_a_rollback(release, deployment, loads, large) -> None:
    remote_reads = RemoteReads(deployment)
    transactions = Transactions(deployment)
    with running(loads, pause=0.1) as progress:
        progress()
        deployment.upgrade_discovery()
        for broker, path in [(3, CURRENT), (2, CURRENT), (3, release.program), (3, CURRENT), (1, CURRENT)]:
            with transactions.open(), deployment.disruption():
                deployment.stop(f"broker-{broker}")
                # The broker has records to catch up on, and the others serve everything.
                progress()
                if path == release.program:
                    downgrade(deployment, broker, release)
                start_and_lead(deployment, broker, path)
            assert large.publish()
            remote_reads.check()
            progress()
            assert levels(deployment) == {release.feature_level}
    for load in [*loads, transactions]:
        report(load.check())


def test_the_feature_level_stays_and_all_brokers_can_be_rolled_back_later(release, deployment, loads, large) -> None:
    end = time.monotonic()
    if release.feature_level < FEATURE_LEVEL:
        report(f"running for over {RAISE_DELAY // 60} minutes, after which the feature level could rise")
        end += RAISE_DELAY + DEADLINE
    with running(loads, pause=1) as progress:
        # Brokers return leaderships by themselves during this time.
        with deployment.disruption():
            while time.monotonic() < end:
                progress()
                assert levels(deployment) == {release.feature_level}

        for broker in reversed(BROKERS):
            with deployment.disruption():
                deployment.stop(f"broker-{broker}")
                downgrade(deployment, broker, release)
                start_and_lead(deployment, broker, release.program)
            assert large.publish()
            progress()
    for load in loads:
        report(load.check())
