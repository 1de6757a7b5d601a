from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import closing

import pytest
from deployment import ISOLATION, Deployment

for name in [name for name in os.environ if name.startswith("AWS_")]:
    del os.environ[name]
os.environ.update(ISOLATION)


@pytest.fixture(scope="session")
def site() -> Iterator[Deployment]:
    with closing(Deployment(brokers=3)) as deployment:
        yield deployment
        deployment.cluster.wait_ready()
