"""Kafka Connect in distributed mode."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import httpx
from cluster import free_port
from system import Programs, Target, jvm_with

FILES = "org.apache.kafka.connect.file"


def start_worker(target: Target, programs: Programs, name: str, address: str, jvm: list[str]) -> None:
    settings = {
        **{prefix + key: value for prefix in ["", "producer.", "consumer."] for key, value in target.java.items()},
        "bootstrap.servers": target.brokers,
        "group.id": "connect",
        "listeners": f"http://{address}",
        "key.converter": "org.apache.kafka.connect.storage.StringConverter",
        "value.converter": "org.apache.kafka.connect.storage.StringConverter",
        "config.storage.topic": "connect-configs",
        "offset.storage.topic": "connect-offsets",
        "status.storage.topic": "connect-status",
        # These only save time.
        "plugin.discovery": "service_load",
        "offset.flush.interval.ms": 1_000,
        "scheduled.rebalance.max.delay.ms": 0,
        "consumer.session.timeout.ms": 15_000,
    }
    programs.java(name, "org.apache.kafka.connect.cli.ConnectDistributed", programs.properties(name, settings), jvm=jvm)


def call(address: str, method: str, path: str, body: Any = None) -> Any:
    """Return the response of a worker, or nothing while it starts or rebalances."""
    try:
        response = httpx.request(method, f"http://{address}/{path}", json=body, timeout=120, trust_env=False)
    except httpx.TransportError:
        return {}
    return json.loads(response.text) if response.is_success else {}


def test_a_worker_takes_over_the_connectors_of_one_that_is_killed(target: Target, programs: Programs) -> None:
    workers = {name: f"127.0.0.1:{free_port()}" for name in ["first", "second"]}
    for name, address in workers.items():
        start_worker(target, programs, name, address, jvm_with("connect"))
    programs.wait("both are healthy", lambda: all(call(address, "GET", "health") for address in workers.values()))
    lines = [f"line {index}" for index in range(200)]
    source, sink = Path(programs.file("source.txt", "\n".join(lines[:100]) + "\n")), Path(programs.file("sink.txt", ""))
    connectors = {
        "source": {"connector.class": f"{FILES}.FileStreamSourceConnector", "file": str(source), "topic": "file-lines"},
        "sink": {"connector.class": f"{FILES}.FileStreamSinkConnector", "file": str(sink), "topics": "file-lines"},
    }
    for name, config in connectors.items():
        path = f"connectors/{name}/config"
        programs.wait(f"{name} is created", lambda path=path, config=config: call(workers["first"], "PUT", path, config))

    def running_on(asked: str) -> list[str]:
        tasks = [task for name in connectors for task in call(asked, "GET", f"connectors/{name}/status").get("tasks", [])]
        return [task["worker_id"] for task in tasks if task["state"] == "RUNNING"]

    def source_offsets() -> list[Any]:
        return [one["offset"] for one in call(workers["first"], "GET", "connectors/source/offsets").get("offsets", [])]

    programs.wait("each runs a task", lambda: sorted(running_on(workers["first"])) == sorted(workers.values()))
    programs.wait("the file is copied", lambda: sink.read_text().splitlines() == lines[:100])
    # With everything committed, the kill repeats nothing.
    programs.wait("the source commits", lambda: source_offsets() == [{"position": source.stat().st_size}])
    programs.wait("the sink commits", lambda: target.committed("connect-sink", "file-lines") == {0: 100})

    victim, survivor = sorted(workers, key=lambda name: workers[name] != running_on(workers["first"])[0])
    programs.kill(victim)
    with source.open("a") as file:
        file.write("\n".join(lines[100:]) + "\n")
    programs.wait("the other runs both tasks", lambda: running_on(workers[survivor]) == [workers[survivor]] * 2)
    programs.wait("the rest is copied", lambda: len(sink.read_text().splitlines()) >= len(lines))
    assert sink.read_text().splitlines() == lines
