#!/usr/bin/env python3
"""Writes the fixtures in `0.3.0/` with the program of that release: `make_0_3_0.py "$(scripts/released.sh ffe5822)"`.

It needs the packages confluent-kafka and boto3. The fixtures have the layout and the contents of those of 0.2.0, and also
segments, transactions, receipts, a redrive, a cancelled delayed record and a tenant.

- `plain/` was stopped cleanly. `encrypted/` was copied from a running broker, so it is what a crash leaves.
- `bucket/` has the objects of two prefixes in S3, each with a full and an incremental backup.
- `backup.json` has the responses of the release after it restored `backup/`.
"""

from __future__ import annotations

import base64
import hashlib
import json
import os
import shutil
import sqlite3
import struct
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from pathlib import Path

import boto3
import make_0_2_0 as base
from confluent_kafka import Consumer, Producer, TopicPartition
from make import KEY, free_port, keep
from make_0_2_0 import (
    CLOCK_MS,
    DAY_MS,
    Broker,
    Json,
    only,
    publish,
    records,
    running,
    string,
    wait,
    without,
)

#: The head is flushed at half of this size.
SMALL_SEGMENTS = {"PUBSUB_TEST_SEGMENT_BYTES": "65536"}
TOPICS: dict[str, Json] = {
    "transactions": {},
    "deduplicated": {"dedup_window_ms": 3_600_000},
    "team.orders": {"partitioner": "murmur2"},
    "redriven": {},
    "large": {},
}
TENANT_TOKEN = "pst_" + "fedcba9876543210" * 4
BUCKET = "backups"
S3_KEY_ID, S3_SECRET = "GK" + "1".zfill(24), "1" * 64


@dataclass(frozen=True)
class Release:
    """A release whose fixtures have this layout, and what it adds to their contents."""

    commit: str
    output: Path
    fill: Callable[[Broker], None] = lambda _: None
    #: Requests that a restored backup must respond to as well.
    stored: Callable[[Broker], list[Json]] = lambda _: []
    #: Requests about what only a data directory has.
    continued: Callable[[Broker], list[Json]] = lambda _: []
    #: Requests that change data, for a data directory and for a restored backup.
    used: Callable[[Broker], list[Json]] = lambda _: []
    #: Variables of every broker.
    environment: dict[str, str] = field(default_factory=dict)
    #: Whether the examples of its Rust client are kept.
    has_rust_programs: bool = True


def deduplicated(broker: Broker, key: str, value: str = "once") -> Json:
    return broker.ask("POST /topics/deduplicated/publish", {"value": value}, {"Idempotency-Key": key})


def redrive(broker: Broker) -> Json:
    return broker.do("POST /groups/redrivers/redrive", {"topic": "redriven"})


def begin_transaction(broker: Broker, name: str) -> Producer:
    """Return a producer whose open transaction has one record, and an offset of the group with its name."""
    producer = Producer({**broker.kafka_settings, "transactional.id": name, "transaction.timeout.ms": 900_000})
    producer.init_transactions(60)
    producer.begin_transaction()
    producer.produce("transactions", name, timestamp=CLOCK_MS)
    assert producer.flush(30) == 0

    with closing(Consumer({**broker.kafka_settings, "group.id": name})) as consumer:
        producer.send_offsets_to_transaction([TopicPartition("kafka", 0, 3)], consumer.consumer_group_metadata(), 30)
    return producer


def fill_new_features(broker: Broker) -> None:
    members = {"tokens": [{"sha256": hashlib.sha256(TENANT_TOKEN.encode()).hexdigest()}]}
    broker.do("PUT /admin/tenants/team", {"members": members, "quotas": {"partitions": 5}})
    for name, settings in TOPICS.items():
        broker.do("POST /admin/topics?wait=ready", {"name": name, "replication_factor": 1, **settings})
    publish(broker, "team.orders", [{"key": "a", "value": "of a tenant"}])
    publish(broker, "large", [{"value": "straight into a segment " * 180}])
    assert deduplicated(broker, "in-segment")["status"] == 200

    begin_transaction(broker, "aborted").abort_transaction(30)
    begin_transaction(broker, "committed").commit_transaction(30)

    cancelled = broker.do(f"POST /topics/reminders/publish?delay_ms={DAY_MS}", {"value": "cancelled"})
    broker.do(f"DELETE /topics/reminders/delayed/{cancelled['answer']['id']}")

    queue = {"topic": "redriven", "group_id": "redrivers"}
    publish(broker, "redriven", [{"value": "fails once"}])
    (job,) = broker.do("POST /take", {**queue, "timeout_ms": 10_000})["answer"]["records"]
    broker.do("POST /ack", {**queue, "dead": [job["receipt"]]})
    wait("the dead letter is redriven", lambda: redrive(broker)["answer"]["redriven"] == 1)
    broker.do("PATCH /groups/redrivers", {"topic": "redriven", "paused": True, "max_in_flight": 7})


def flush_head(broker: Broker) -> None:
    """Move everything so far into segments, beside the rows of a deleted topic."""
    broker.do("POST /admin/topics?wait=ready", {"name": "filler"})
    for _ in range(600):
        publish(broker, "filler", [{"value": "." * 60}])
    broker.do("DELETE /admin/topics/filler")


def fill_head(broker: Broker) -> None:
    publish(broker, "large", [{"value": "in the head"}])
    assert deduplicated(broker, "in-head")["status"] == 200
    begin_transaction(broker, "open")


def committed_offset(broker: Broker, group: str) -> Json:
    return broker.kafka(f"OffsetFetch {group}", 9, 1, string(group) + base.first_partition("kafka"))


def stored(broker: Broker) -> list[Json]:
    """Requests that change nothing, about the data that backups have too."""
    found = [records(broker, topic) for topic in TOPICS]
    found += [without(broker.do(f"GET /admin/topics/{topic}"), ("id", "partitions")) for topic in TOPICS]
    found += [broker.ask(f"GET /topics/compacted/keys/{key}") for key in "abc"]
    return [
        *found,
        without(broker.do("GET /topics/reminders/delayed"), ("due_ms",)),
        without(broker.do("GET /admin/tenants/team"), ("usage",)),
        broker.do("GET /groups/committed"),
        broker.do("GET /groups/redrivers"),
        broker.do("GET /groups/redrivers/dead-letters?topic=redriven&include_redriven=true"),
    ]


def continued(broker: Broker) -> list[Json]:
    """Repeated requests are recognized, and the open transaction commits."""
    found = [deduplicated(broker, "in-segment"), deduplicated(broker, "in-head")]
    assert all(repeat["answer"]["duplicate"] for repeat in found), found
    found += [deduplicated(broker, "in-head", "another value"), redrive(broker), base.fetch(broker, "transactions")]
    found += [committed_offset(broker, group) for group in ("aborted", "committed", "open")]

    # Two records and their markers precede the open transaction. Its producer's id and epoch are at byte 43 of the batch.
    batch = base64.b64decode(base.fetch(broker, "transactions", 4)["response"])[48 + len("transactions") :]
    found.append(broker.kafka("EndTxn", 26, 1, string("open") + batch[43:53] + struct.pack(">?", True)))
    read = broker.do("GET /topics/transactions/records?from=4&wait_ms=20000")
    assert [record["value"] for record in read["answer"]["records"]] == ["open"], read
    return [*found, only(read, ("records", "offset", "value"))]


def authenticated(broker: Broker) -> list[Json]:
    token = {"Authorization": f"Bearer {TENANT_TOKEN}"}
    return [
        *base.authenticated(broker),
        broker.do("GET /topics/team.orders/records", headers=token),
        broker.ask("GET /topics/jobs/records", headers=token),
    ]


@contextmanager
def s3_server(directory: Path) -> Iterator[str]:
    """Run Garage on loopback with an empty bucket, and yield its URL."""
    rpc, api = (f"127.0.0.1:{free_port()}" for _ in range(2))
    config = directory / "garage.toml"
    config.write_text(
        f'metadata_dir = "{directory}/meta"\ndata_dir = "{directory}/objects"\ndb_engine = "sqlite"\n'
        f'replication_factor = 1\nrpc_bind_addr = "{rpc}"\nrpc_public_addr = "{rpc}"\nrpc_secret = "{S3_SECRET}"\n'
        f'[s3_api]\ns3_region = "us-east-1"\napi_bind_addr = "{api}"\n'
    )
    program = subprocess.check_output([base.HERE.parents[2] / "scripts/garage.sh"], text=True).strip()

    def garage(line: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        return subprocess.run([program, "-c", config, *line.split()], capture_output=True, text=True, check=check)

    with subprocess.Popen([program, "-c", config, "server"], stderr=subprocess.DEVNULL) as server:
        try:
            wait("Garage responds", lambda: garage("status", check=False).returncode == 0)
            garage(f"layout assign --zone one --capacity 1G {garage('node id --quiet').stdout[:16]}")
            garage("layout apply --version 1")
            garage(f"bucket create {BUCKET}")
            garage(f"key import --yes {S3_KEY_ID} {S3_SECRET}")
            garage(f"bucket allow --read --write {BUCKET} --key {S3_KEY_ID}")
            yield f"http://{api}"
        finally:
            server.kill()


def back_up_to_bucket(program: str, broker: Broker, endpoint: str) -> None:
    access = {"AWS_ENDPOINT_URL": endpoint, "AWS_ACCESS_KEY_ID": S3_KEY_ID, "AWS_SECRET_ACCESS_KEY": S3_SECRET}
    for prefix, key in [("plain", {}), ("encrypted", {"PUBSUB_BACKUP_KEY": KEY})]:
        command = [program, "backup", f"s3://{BUCKET}/{prefix}", "--quiet", "--brokers", broker.url]
        subprocess.run(command, env=access | key, check=True)


def download_bucket(release: Release, endpoint: str) -> None:
    session = boto3.Session(S3_KEY_ID, S3_SECRET, region_name="us-east-1")
    for found in session.resource("s3", endpoint_url=endpoint).Bucket(BUCKET).objects.all():
        file = release.output / "bucket" / found.key
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(found.get()["Body"].read())


def keep_volume(release: Release, data: Path, name: str) -> None:
    copy = shutil.copytree(data, data.with_suffix(".copy"))
    keep(copy, release.output / name)
    shutil.copytree(copy / "segments", release.output / name / "segments")
    with closing(sqlite3.connect(copy / "key-index.sqlite")) as index:
        index.execute("PRAGMA wal_checkpoint(TRUNCATE)")
    shutil.copy(copy / "key-index.sqlite", release.output / name)


def write_volume(
    release: Release, program: str, name: str, environment: dict[str, str], scratch: Path, endpoint: str
) -> str:
    """Write a data directory, and the backups of the plain one. Return the receipt of a job in flight."""
    data, is_plain = scratch / name, name == "plain"
    with running(program, data, CLOCK_MS, environment | SMALL_SEGMENTS) as broker:
        base.fill_logs(broker)
        base.fill_from_kafka(broker)
        base.fill_groups(broker)
        receipt = base.fill_queues(broker)
        base.fill_delays_and_grants(broker)
        fill_new_features(broker)
        release.fill(broker)
        flush_head(broker)
        if is_plain:
            back_up_to_bucket(program, broker, endpoint)

    with running(program, data, CLOCK_MS + 300_000, environment) as broker:
        fill_head(broker)
        if is_plain:
            back_up_to_bucket(program, broker, endpoint)
            subprocess.run(
                [program, "backup", release.output / "backup", "--quiet", "--brokers", broker.url], check=True
            )
        else:
            keep_volume(release, data, name)
    if is_plain:
        keep_volume(release, data, name)
    return receipt


def record_starts(
    release: Release, program: str, name: str, environment: dict[str, str], scratch: Path, receipt: str
) -> None:
    def first(broker: Broker) -> list[Json]:
        found = base.stored(broker) + stored(broker) + release.stored(broker)
        found += base.continued(broker, receipt) + continued(broker) + release.continued(broker)
        return found + release.used(broker)

    data = shutil.copytree(release.output / name, scratch / f"{name}.replayed")
    starts = []
    for after_ms, more, requests in [
        (600_000, {}, first),
        (1_200_000, {"PUBSUB_AUTH": "on"}, authenticated),
        (3 * DAY_MS, {}, lambda broker: [base.delivered(broker, 1), base.take(broker, "mailers", 10)]),
        (31 * DAY_MS, {}, lambda broker: [base.delivered(broker, 3), committed_offset(broker, "open")]),
    ]:
        with running(program, data, CLOCK_MS + after_ms, environment | more) as broker:
            settings = f'"clock_ms": {CLOCK_MS + after_ms}, "environment": {json.dumps(environment | more)}'
            starts.append(f'{{{settings}, "exchanges": {base.lines(requests(broker))}}}')
    (release.output / f"{name}.json").write_text("[\n" + ",\n".join(starts) + "\n]\n")


def record_restore(release: Release, program: str, scratch: Path) -> None:
    with running(program, scratch / "restored", CLOCK_MS + 600_000, release.environment) as broker:
        subprocess.run([program, "restore", release.output / "backup", "--quiet", "--brokers", broker.url], check=True)
        found = [*base.restored(broker), *stored(broker), *release.stored(broker), broker.do("GET /admin/grants")]
        found += [base.take(broker, "mailers", 10), *release.used(broker)]
    (release.output / "backup.json").write_text(base.lines(found) + "\n")


def main(release: Release, program: str) -> None:
    shutil.rmtree(release.output, ignore_errors=True)
    release.output.mkdir()
    base.copy_description(release.commit, release.output)
    if release.has_rust_programs:
        base.copy_rust_programs(release.commit, release.output)

    with tempfile.TemporaryDirectory() as directory, s3_server(Path(directory)) as endpoint:
        scratch = Path(directory)
        for name, key in [("plain", {}), ("encrypted", {"PUBSUB_STORAGE_KEY": KEY})]:
            environment = release.environment | key
            receipt = write_volume(release, program, name, environment, scratch, endpoint)
            record_starts(release, program, name, environment, scratch, receipt)
        download_bucket(release, endpoint)
        record_restore(release, program, scratch)


if __name__ == "__main__":
    main(Release("ffe5822", base.HERE / "0.3.0"), os.path.abspath(sys.argv[1]))
