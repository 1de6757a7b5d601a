"""Runs the Celery application of docs/guides/sqs.md."""

from __future__ import annotations

import json
import os
import re
import shlex
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import TextIO

from cluster import ROOT, Cluster, eventually, program
from deployment import connect

GUIDE = (ROOT / "docs/guides/sqs.md").read_text("utf-8")
APPLICATION, WORKAROUND = re.findall(r"```python\n(.*?)```", GUIDE, re.DOTALL)
LOCAL, CALL, WORKER = (shlex.split(line) for line in re.findall(r"^\$ (.*)", GUIDE, re.MULTILINE)[:3])


@contextmanager
def running(command: list[str], directory: Path, stderr: int) -> Iterator[TextIO]:
    with subprocess.Popen(
        command, cwd=directory, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=stderr, text=True, start_new_session=True
    ) as process:
        try:
            yield process.stdout
        finally:
            os.killpg(process.pid, signal.SIGKILL)


def test_the_worker_greets(tmp_path: Path) -> None:
    options = ["--free-ports", "--output", "json", "--stop-on-stdin-eof"]
    with running([program(), *LOCAL[1:], *options], tmp_path, subprocess.DEVNULL) as output:
        address = json.loads(output.readline())["brokers"][0]["url"].removeprefix("http://")
        (tmp_path / "tasks.py").write_text(APPLICATION.replace("127.0.0.1:8081", address))

        subprocess.run([sys.executable, "-m", *CALL], cwd=tmp_path, check=True, timeout=60)
        with running([sys.executable, "-m", *WORKER], tmp_path, subprocess.STDOUT) as log:
            assert any("Hello, Ada" in line for line in log)


def test_the_worker_outlives_a_restart_of_its_only_broker(tmp_path: Path) -> None:
    with closing(Cluster(1, PUBSUB_SQS="true")) as cluster:
        address = cluster.url(1).removeprefix("http://")
        (tmp_path / "tasks.py").write_text(APPLICATION.replace("127.0.0.1:8081", address) + WORKAROUND)

        with running([sys.executable, "-m", *WORKER], tmp_path, subprocess.STDOUT) as log:
            for _ in range(2):
                subprocess.run([sys.executable, "-m", *CALL], cwd=tmp_path, check=True, timeout=60)
                assert any("Hello, Ada" in line for line in log)
                eventually("the task is deleted", lambda: in_flight(cluster) == 0 or None)
                cluster.kill(1)
                cluster.heal()


def in_flight(cluster: Cluster) -> int:
    name = "ApproximateNumberOfMessagesNotVisible"
    found = connect(cluster.url(1), "key", "secret").get_queue_attributes(QueueUrl="celery", AttributeNames=[name])
    return int(found["Attributes"][name])
