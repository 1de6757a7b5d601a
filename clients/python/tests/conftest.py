"""One cluster for all tests: starting it takes longer than most of them."""

from __future__ import annotations

import time
import uuid
from types import SimpleNamespace
from typing import Iterator

import pytest
from cluster import Cluster

from pubsub_client import Client


@pytest.fixture
def ahead(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """How many seconds the clock of the tries is ahead."""
    seconds = [0.0]
    clock = SimpleNamespace(monotonic=lambda: time.monotonic() + seconds[0])
    monkeypatch.setattr("pubsub_client.retry.time", clock)
    return seconds


@pytest.fixture(scope="session")
def shared() -> Iterator[Cluster]:
    cluster = Cluster()
    yield cluster
    cluster.close()


@pytest.fixture
def cluster(shared: Cluster) -> Iterator[Cluster]:
    """The cluster, whole; brokers that a test killed are started again after it."""
    yield shared
    shared.heal()


@pytest.fixture
def client(cluster: Cluster) -> Iterator[Client]:
    with Client(cluster.urls) as client:
        yield client


@pytest.fixture
def topic(client: Client) -> str:
    """A new topic of one partition with three replicas."""
    return new_topic(client)


def new_topic(client: Client, partitions: int = 1) -> str:
    name = f"t-{uuid.uuid4()}"
    # `created` is false if the client had to repeat a request that had taken effect.
    assert client.admin.create_topic(name, partitions=partitions, rf=3)["topic"] == name
    return name
