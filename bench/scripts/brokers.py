"""Starts, calls and observes the brokers that the scripts in this directory measure."""

from __future__ import annotations

import contextlib
import http.client
import os
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

PROGRAM = os.environ["PUBSUB_PROGRAM"]
HOST = "127.0.0.1"

local = threading.local()


def call(port: int, method: str, path: str, body: bytes | None = None, media_type: str = "application/json") -> bytes:
    """Send a request on this thread's connection to the port."""
    connections = vars(local)
    connection, used = connections.pop(str(port), (None, 0.0))
    if connection and time.monotonic() - used > 5:
        # The broker may have closed it.
        connection.close()
    connection = connection or http.client.HTTPConnection(HOST, port, timeout=60)

    connection.request(method, path, body, {"accept" if body is None else "content-type": media_type})
    response = connection.getresponse()
    data = response.read()
    connections[str(port)] = (connection, time.monotonic())
    if response.status >= http.HTTPStatus.MULTIPLE_CHOICES:
        raise OSError(f"{method} {path}: {response.status} {data.decode()}")
    return data


def wait_until(condition: Callable[[], Any], seconds: float = 120) -> Any:
    """Return the condition's first true result."""
    deadline, last = time.monotonic() + seconds, "the condition is false"
    while time.monotonic() < deadline:
        try:
            if result := condition():
                return result
        except OSError as error:
            last = str(error)
        time.sleep(0.05)
    raise TimeoutError(last)


def start(
    stack: contextlib.ExitStack, arguments: list[str], environment: dict[str, object], program: str = PROGRAM
) -> int:
    """Run the program until the stack is closed, and return its process id."""
    variables = {name: str(value) for name, value in environment.items()}
    process = subprocess.Popen([program, *arguments], env={"PUBSUB_LOG": "error", **variables})
    stack.callback(process.wait)
    stack.callback(process.kill)
    return process.pid


@contextlib.contextmanager
def single_broker(port: int, data: Path, program: str = PROGRAM) -> Iterator[int]:
    """Run a cluster of one broker, and kill it at the end, so that the next start has to recover."""
    environment = {"BROKER_ID": 1, "VOTERS": 1, "DISCOVERY_URL": "", "PUBSUB_DATA_DIR": data, "PUBSUB_LOG": "warn"}
    environment |= {"BROKER_HTTP_PORT": port, "ELECTION_PORT": port + 1, "PUBSUB_MIN_FREE_BYTES": 50_000_000}
    with contextlib.ExitStack() as stack:
        pid = start(stack, ["run-broker"], environment, program)
        wait_until(lambda: call(port, "GET", "/readyz"))
        yield pid


def statistic(pid: int, file: str, name: str) -> int:
    for line in Path(f"/proc/{pid}/{file}").read_text().splitlines():
        if line.startswith(name):
            return int(line.split()[1])
    raise OSError(f"process {pid} has exited")


def peak_mib(pid: int) -> float:
    return statistic(pid, "status", "VmHWM") / 1_024


def cpu_seconds(*pids: int) -> float:
    """Return the user and system time of the processes."""
    stats = (Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split() for pid in pids)
    return sum(int(fields[11]) + int(fields[12]) for fields in stats) / os.sysconf("SC_CLK_TCK")
