"""Writes the volumes of three brokers at several feature levels, each with what its level can hold.

`level-N/ID/` is the data directory of one broker. In `level-N.json`, every broker must give the responses in `stored` at any
time. The requests in `used` change data, and some need the newest feature level.
"""

from __future__ import annotations

import json
import shutil
import sqlite3
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import keys_and_values
import level_10
import redrives
from keys_and_values import KEYED, create, read
from make import free_port
from make_0_2_0 import CLOCK_MS, Broker, Json, lines, only, publish, wait

IDS = (1, 2, 3)
LEVELS = (1, 3, 8, 10)
#: The time at which the volumes are opened again.
RESTART_MS = CLOCK_MS + 600_000


@contextmanager
def running(program: str, directory: Path, level: int, clock_ms: int) -> Iterator[list[Broker]]:
    brokers = {number: Broker() for number in IDS}
    # The volumes keep these addresses. Tests listen on 127.0.0.1, so that none of them is reached by accident.
    peers = {number: (f"127.0.5.{number}", free_port()) for number in IDS}
    shared = {
        "BROKER_PEERS": ",".join(f"{number}=http://{host}:{port}" for number, (host, port) in peers.items()),
        "DISCOVERY_URL": "",
        "VOTERS": "1,2,3",
        "PUBSUB_CLUSTER_SECRET": "loopback-cluster-secret-for-tests-only",
        "PUBSUB_FEATURE_LEVEL": str(level),
        "PUBSUB_MIN_FREE_BYTES": "1",
        "PUBSUB_TEST_WALL_OFFSET_MS": str(clock_ms - int(time.time() * 1000)),
        "PUBSUB_LOG": "error",
        **(level_10.ENVIRONMENT if level == 10 else {}),
    }

    with ExitStack() as stack:
        processes = []
        for number, broker in brokers.items():
            own = {
                "BROKER_ID": str(number),
                "BROKER_HTTP_PORT": str(broker.http_port),
                "ELECTION_HOST": peers[number][0],
                "ELECTION_PORT": str(peers[number][1]),
                "PUBSUB_DATA_DIR": str(directory / str(number)),
                # Kafka producers request level 10.
                **({"PUBSUB_KAFKA_PORT": str(broker.kafka_port)} if level == 10 else {}),
            }
            processes.append(stack.enter_context(subprocess.Popen([program, "run-broker"], env=shared | own)))
        try:
            for broker in brokers.values():
                wait("the cluster is healthy", lambda broker=broker: is_healthy(broker))
            wait("the level is reached", lambda: levels(directory) == {level})
            yield list(brokers.values())
        finally:
            for process in processes:
                process.terminate()
    assert [process.returncode for process in processes] == [0, 0, 0]


def is_healthy(broker: Broker) -> bool:
    is_ready = broker.ask("GET /readyz")["status"] == 200
    return is_ready and broker.ask("GET /healthz/cluster")["answer"].get("status") == "ok"


def levels(directory: Path) -> set[int]:
    found = set()
    for number in IDS:
        with closing(sqlite3.connect(f"file:{directory}/{number}/meta.sqlite?mode=ro", uri=True)) as file:
            (image,) = file.execute("SELECT image FROM accepted").fetchone()
        found.add(json.loads(image)["feature_level"])
    return found


def fill(broker: Broker, level: int) -> None:
    keys_and_values.fill(broker, has_kafka=level == 10)
    broker.do("POST /commit", {"topic": KEYED, "partition": 1, "group_id": "readers", "offset": 1})
    if level >= 3:
        create(broker, "zstd", compression="zstd")
        publish(broker, "zstd", [{"value": "zstd " * 60}])
    if level == 8:
        redrives.fill_dead_letters(broker)
    if level == 10:
        redrives.fill(broker)
        level_10.fill(broker)


def stored(broker: Broker, level: int) -> list[Json]:
    found = keys_and_values.stored(broker, "&local=true")
    found.append(only(broker.do("GET /groups/readers"), ("partitions", "partition", "committed")))
    found.append(keys_and_values.publish_keys(broker, KEYED, keys_and_values.LATER_KEYS))
    if level >= 3:
        found.append(read(broker, "zstd", "&local=true"))
    if level == 10:
        found += redrives.stored(broker) + level_10.stored(broker)
    return found


def used(broker: Broker, level: int) -> list[Json]:
    found = [*keys_and_values.published_over_http(broker), keys_and_values.exact_bytes(broker)]
    if level == 8:
        found += [redrives.delivers(broker, []), redrives.redrive(broker), redrives.delivers(broker, [0, 1, 2, 3])]
    if level == 10:
        found += [*redrives.used(broker), redrives.redrive(broker), redrives.delivers(broker, [3])]
        found += level_10.used(broker)
    return found


def keep(directory: Path, place: Path) -> None:
    """Copy the databases of stopped brokers, with what their write-ahead logs hold."""
    for path in directory.rglob("*.sqlite"):
        with closing(sqlite3.connect(path)) as file:
            file.execute("PRAGMA wal_checkpoint(TRUNCATE)")
        copy = place / path.relative_to(directory)
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(path, copy)


def write(program: str, output: Path, level: int, scratch: Path) -> None:
    written = scratch / "written"
    with running(program, written, level, CLOCK_MS) as brokers:
        fill(brokers[0], level)
    assert levels(written) == {level}
    keep(written, output / f"level-{level}")

    replayed = shutil.copytree(output / f"level-{level}", scratch / "replayed")
    with running(program, replayed, level, RESTART_MS) as brokers:
        exchanges = f'"stored": {lines(stored(brokers[0], level))},\n"used": {lines(used(brokers[0], level))}'
    (output / f"level-{level}.json").write_text(f'{{"clock_ms": {RESTART_MS},\n{exchanges}}}\n')


def main(program: str, output: Path) -> None:
    shutil.rmtree(output, ignore_errors=True)
    for level in LEVELS:
        with tempfile.TemporaryDirectory() as scratch:
            write(program, output, level, Path(scratch))
