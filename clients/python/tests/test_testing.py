"""The temporary cluster for the tests of applications."""

import os
import re
import socket
import subprocess
import sys

import pytest
from cluster import ROOT, eventually, program
from pubsub_client import Client
from pubsub_client.testing import local_cluster


def is_listening(address):
    host, port = address.removeprefix("http://").split(":")
    with socket.socket() as probe:
        return probe.connect_ex((host, int(port))) == 0


def test_the_example_of_the_guide_passes(tmp_path):
    guide = (ROOT / "docs/guides/testing.md").read_text("utf-8")
    [example] = re.findall(r"```python\n(.*?)```", guide, re.DOTALL)
    (tmp_path / "test_orders.py").write_text(example)

    environment = {**os.environ, "PUBSUB_PROGRAM": program()}
    run = subprocess.run([sys.executable, "-m", "pytest"], cwd=tmp_path, env=environment, check=False)
    assert run.returncode == 0


def test_leaving_the_block_stops_the_brokers_and_deletes_their_data():
    with local_cluster(2, program=program()) as cluster:
        addresses = [*cluster.urls, *cluster.bootstrap_servers.split(",")]
        assert [is_listening(address) for address in addresses] == [True] * 4

    assert not any(map(is_listening, addresses))
    assert not cluster.data.exists()


def test_a_cluster_with_authentication_accepts_the_token_of_its_data_directory():
    with local_cluster(program=program(), env={"PUBSUB_AUTH": "on", "PUBSUB_TIMEOUT_SCALE": 2}) as cluster:
        token = subprocess.check_output([program(), "token", "--data", cluster.data], text=True).strip()
        with Client(cluster.urls, token=token) as client:
            client.admin.create_topic("orders")
            assert client.producer("orders").publish("tea").offset == 0


def test_the_cluster_stops_when_the_test_process_is_killed(tmp_path):
    code = """
from pubsub_client.testing import local_cluster
with local_cluster() as cluster:
    print(cluster.urls[0], flush=True)
    input()
"""
    environment = {**os.environ, "PUBSUB_PROGRAM": program(), "TMPDIR": str(tmp_path)}
    with subprocess.Popen(
        [sys.executable, "-c", code], env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as process:
        url = process.stdout.readline().strip()
        assert is_listening(url)
        process.kill()

    eventually("the broker stops", lambda: not is_listening(url) or None)


@pytest.mark.parametrize(
    ("options", "cause"),
    [
        ({"program": "/no/such/program"}, "PUBSUB_PROGRAM"),
        ({"brokers": 99}, "--brokers"),
        ({"env": {"PUBSUB_AUTH": "perhaps"}}, "perhaps"),
    ],
)
def test_a_cluster_that_does_not_start_names_the_cause(options, cause):
    with pytest.raises(RuntimeError, match=cause), local_cluster(**{"program": program(), **options}):
        pass
