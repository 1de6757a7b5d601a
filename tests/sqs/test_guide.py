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
from contextlib import contextmanager
from pathlib import Path
from typing import TextIO

from cluster import ROOT, program

GUIDE = (ROOT / "docs/guides/sqs.md").read_text("utf-8")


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
    local, call, worker = (shlex.split(line) for line in re.findall(r"^\$ (.*)", GUIDE, re.MULTILINE)[:3])
    options = ["--free-ports", "--output", "json", "--stop-on-stdin-eof"]
    with running([program(), *local[1:], *options], tmp_path, subprocess.DEVNULL) as output:
        address = json.loads(output.readline())["brokers"][0]["url"].removeprefix("http://")
        [source] = re.findall(r"```python\n(.*?)```", GUIDE, re.DOTALL)
        (tmp_path / "tasks.py").write_text(source.replace("127.0.0.1:8081", address))

        subprocess.run([sys.executable, "-m", *call], cwd=tmp_path, check=True, timeout=60)
        with running([sys.executable, "-m", *worker], tmp_path, subprocess.STDOUT) as log:
            assert any("Hello, Ada" in line for line in log)
