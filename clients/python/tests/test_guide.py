"""The README's quick start is followed as a new user would: with the installed package, and its programs saved in an empty folder."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
import venv
from collections import Counter
from pathlib import Path
from typing import Iterator, NamedTuple

import pytest
from cluster import ROOT, Cluster, eventually
from test_documents import fits

from pubsub_client import Client, GroupNotFound

_PROGRAM = re.compile(r"^`(\w+\.py)`:\n\n```python\n(.*?)^```$", re.MULTILINE | re.DOTALL)
_COMMAND = re.compile(r"^```console\n\$ (python .*)\n((?:.*\n)*?)```$", re.MULTILINE)


class Guide(NamedTuple):
    folder: Path
    #: The commands that it shows, and what they print.
    commands: dict[str, str]
    environment: dict[str, str]
    started: list[subprocess.Popen[str]]

    def start(self, command: str) -> subprocess.Popen[str]:
        """Run a command as it is printed."""
        process = subprocess.Popen(
            command.split(), cwd=self.folder, env=self.environment, stdout=subprocess.PIPE, text=True
        )
        self.started.append(process)
        return process


@pytest.fixture(scope="module")
def installed(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Build the package, install it into a new environment, and return where that has its programs."""
    place = tmp_path_factory.mktemp("installed")
    build = [sys.executable, "-m", "pip", "wheel", "--quiet", "--no-deps", "--wheel-dir", str(place)]
    subprocess.run([*build, str(ROOT / "clients/python")], check=True)
    venv.create(place / "venv", with_pip=True)
    programs = place / "venv" / "bin"
    [wheel] = place.glob("*.whl")
    subprocess.run([str(programs / "python"), "-m", "pip", "install", "--quiet", str(wheel)], check=True)
    return programs


@pytest.fixture
def guide(installed: Path, cluster: Cluster, tmp_path: Path) -> Iterator[Guide]:
    text = (ROOT / "clients/python/README.md").read_text("utf-8").partition("\n## Publish\n")[0]
    for number, url in enumerate(cluster.urls, start=1):
        text = text.replace(f"http://127.0.0.1:808{number}", url)
    for name, program in _PROGRAM.findall(text):
        (tmp_path / name).write_text(program)
    environment = {"PATH": f"{installed}{os.pathsep}{os.environ['PATH']}"}
    guide = Guide(tmp_path, dict(_COMMAND.findall(text)), environment, [])
    yield guide
    for process in guide.started:
        process.kill()


def finished(client: Client, group: str) -> int:
    """Return how many records a group has finished."""
    try:
        return sum(int(part["committed"]) + 1 for part in client.admin.group(group)["partitions"])
    except GroupNotFound:
        return 0


def test_the_guide_names_no_worker_and_two_of_them_share_the_work(guide: Guide, client: Client) -> None:
    [publish, work, alarm] = guide.commands
    assert "consumer=" not in (guide.folder / "worker.py").read_text()

    def published() -> None:
        printed, _ = guide.start(publish).communicate(timeout=60)
        assert fits(guide.commands[publish], printed)

    published()
    workers = [guide.start(work) for _ in range(2)]

    def read(count: int, members: int) -> bool:
        if finished(client, "display") != count:
            return False
        reading = [member for member in client.admin.group("display")["members"] if member["assigned"]]
        return len(reading) == members

    eventually("both have partitions, and have read everything", lambda: read(30, 2) or None)
    published()
    eventually("they have read what came meanwhile", lambda: read(60, 2) or None)
    for worker in workers:
        worker.send_signal(signal.SIGTERM)
    printed = [worker.communicate(timeout=60)[0].splitlines() for worker in workers]
    assert all(printed), "each has done some of the work"
    expected = {f"sensor-{number % 6} {20 + number % 5}": 2 for number in range(30)}
    assert Counter(printed[0] + printed[1]) == expected, "every measurement comes once"

    single = guide.start(alarm)
    eventually("each was looked at", lambda: finished(client, "alarms") == 60 or None)
    single.send_signal(signal.SIGTERM)
    hot = {f"sensor-{number % 6} is hot": 2 for number in range(4, 30, 5)}
    assert Counter(single.communicate(timeout=60)[0].splitlines()) == hot
