"""Starts the servers that are compared. Each syncs a job to disk before it acknowledges it."""

from __future__ import annotations

import json
import os
import socket
import subprocess
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

from brokers import HOST, call, wait_until

PORT = int(os.environ.get("PORT_BASE", "28400"))
URL = f"http://{HOST}:{PORT}"
ROUNDS = int(os.environ.get("ROUNDS", "3"))


@dataclass(frozen=True)
class Servers:
    #: The first argument of the load.
    system: str
    addresses: list[str]
    pids: list[int]


def spawn(stack: ExitStack, command: list[object], **environment: str) -> subprocess.Popen[str]:
    """Run a command until the stack is closed."""
    process = subprocess.Popen(list(map(str, command)), env=os.environ | environment, stdout=subprocess.PIPE, text=True)
    stack.enter_context(process)
    stack.callback(process.terminate)
    return process


def read_line(process: subprocess.Popen[str]) -> str:
    line = process.stdout.readline() if process.stdout else ""
    if not line:
        raise OSError(f"{process.args!r} has ended")
    return line


def pubsub(program: str, count: int, stack: ExitStack, data: Path) -> Servers:
    command = [program, "local", "--free-ports", "--output", "json", "--brokers", count, "--data", data / "cluster"]
    brokers = json.loads(read_line(spawn(stack, command, PUBSUB_LOG="error")))["brokers"]
    port = urlsplit(brokers[0]["url"]).port or 0
    wait_until(lambda: call(port, "POST", f"/admin/topics?name=jobs&rf={count}&wait=ready"))
    wait_until(lambda: call(port, "PATCH", "/groups/workers", b'{"topic": "jobs"}'))
    return Servers("pubsub", [broker["url"] for broker in brokers], [broker["pid"] for broker in brokers])


def nats(stack: ExitStack, data: Path) -> Servers:
    ports, pids = range(PORT, PORT + 3), []
    for port in ports:
        settings = {
            "server_name": f"n{port}",
            "listen": f"{HOST}:{port}",
            "http": f"{HOST}:{port + 20}",
            "log_file": str(data / f"{port}.log"),
            "jetstream": {"store_dir": str(data / str(port)), "sync_interval": "always"},
            "cluster": {"name": "bench", "listen": f"{HOST}:{port + 10}", "routes": [f"nats://{HOST}:{to + 10}" for to in ports]},
        }
        file = data / f"{port}.conf"
        file.write_text(json.dumps(settings, indent=2))
        pids.append(spawn(stack, [os.environ["NATS_PROGRAM"], "-c", file]).pid)
    wait_until(lambda: all(call(port + 20, "GET", "/healthz") for port in ports))
    return Servers("nats", [f"{HOST}:{port}" for port in ports], pids)


def redis(stack: ExitStack, data: Path) -> Servers:
    durable = ["--appendonly", "yes", "--appendfsync", "always", "--save", ""]
    server = spawn(stack, ["redis-server", "--bind", HOST, "--port", PORT, "--dir", data, "--logfile", "log", *durable])
    wait_until(lambda: socket.create_connection((HOST, PORT))).close()
    return Servers("bullmq", [f"{HOST}:{PORT}"], [server.pid])
