#!/usr/bin/env python3
"""Writes the fixtures in `0.2.0/` with the program of that release: `make_0_2_0.py "$(scripts/released.sh 6317a83)"`.

It needs the package confluent-kafka, and writes:

- `plain/` and `encrypted/`: data directories that use every feature. The JSON file beside each lists several starts of a broker on
  a copy of it, each with its clock, its environment, and requests with the responses of the release.
- `backup/`: a backup of the same data. `backup.json` has the requests that must get the same responses after a restore.
- `openapi.json` and `rust/`: the API description, the Rust client's examples and the programs of the Rust guide.

Brokers run with their clocks set to CLOCK_MS, here and in the tests, so that nothing expires or comes due as the calendar advances.
"""

from __future__ import annotations

import base64
import hashlib
import json
import os
import re
import shutil
import socket
import struct
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

from confluent_kafka import Consumer, Producer, TopicPartition
from make import KEY, PRODUCER, free_port, keep

COMMIT = "6317a83"
HERE = Path(__file__).resolve().parent
OUTPUT = HERE / "0.2.0"
DAY_MS = 86_400_000
#: 2026-01-01, midnight UTC.
CLOCK_MS = 1_767_225_600_000
TOKEN = "pst_" + "0123456789abcdef" * 4
CODECS = ("none", "gzip", "snappy", "lz4", "zstd")
#: Topics with their settings. Those for dead letters are created by the broker.
TOPICS: dict[str, dict[str, Any]] = {
    "plain": {"partitions": 2, "owner": {"uid": "7f2c", "name": "shop/plain"}},
    "settings": {
        "retention_ms": 7 * DAY_MS,
        "retention_bytes": 1 << 30,
        "max_record_bytes": 5000,
        "unclean_election": True,
    },
    "lz4": {"compression": "lz4"},
    "zstd": {"compression": "zstd"},
    "counted": {},
    "trimmed": {"retention_bytes": 1},
    "compacted": {},
    "kafka": {},
    "kafka-compacted": {},
    "jobs": {},
    "reminders": {},
}
GROUPS = ("plain-readers", "trimmed-readers", "compacted-readers", "kafka-readers", "mailers", "filtered", "latest")
#: Fields that differ between starts of a broker, or that it computes in the background.
VOLATILE = (
    *("leader_epoch", "leads_in", "epoch", "member_epoch", "expires_in_ms", "stuck", "receipt"),
    "pending_dead_letters",
)

Json = Any


class Broker:
    """A broker that is a cluster of its own."""

    def __init__(self) -> None:
        self.http_port, self.kafka_port = free_port(), free_port()
        self.url = f"http://127.0.0.1:{self.http_port}"
        self.kafka_settings = {"bootstrap.servers": f"127.0.0.1:{self.kafka_port}"}

    def ask(self, request: str, body: Json = None, headers: dict[str, str] | None = None) -> Json:
        """Return the request together with its response."""
        method, path = request.split(" ", 1)
        asked = {"request": request, "headers": headers or {}, "body": body}
        # Brokers store a value's white space, and the tests replay bodies without any.
        data = None if body is None else json.dumps(body, separators=(",", ":")).encode()
        sent = urllib.request.Request(self.url + path, data, {"content-type": "application/json", **(headers or {})})
        sent.method = method
        try:
            with urllib.request.urlopen(sent, timeout=30) as response:
                return {**asked, "status": response.status, "answer": json.load(response)}
        except urllib.error.HTTPError as error:
            return {**asked, "status": error.code, "answer": {"code": json.load(error).get("code")}}
        except urllib.error.URLError:
            return {"status": 0}

    def do(self, request: str, body: Json = None, headers: dict[str, str] | None = None) -> Json:
        """The same for a request that must succeed."""
        done = self.ask(request, body, headers)
        assert done["status"] in (200, 202), done
        return done

    def kafka(self, name: str, api: int, version: int, body: bytes) -> Json:
        """Return a Kafka request together with its response, both without their lengths."""
        request = struct.pack(">hhi", api, version, 1) + string("fixture") + body
        with socket.create_connection(("127.0.0.1", self.kafka_port), timeout=30) as connection:
            connection.sendall(struct.pack(">i", len(request)) + request)
            with connection.makefile("rb") as stream:
                response = stream.read(*struct.unpack(">i", stream.read(4)))
        return {
            "kafka": name,
            "request": base64.b64encode(request).decode(),
            "response": base64.b64encode(response).decode(),
        }


@contextmanager
def running(program: str, data: Path, clock_ms: int, environment: dict[str, str]) -> Iterator[Broker]:
    broker = Broker()
    variables = {
        "BROKER_HTTP_PORT": str(broker.http_port),
        "PUBSUB_KAFKA_PORT": str(broker.kafka_port),
        "ELECTION_PORT": str(free_port()),
        "DISCOVERY_URL": "",
        "VOTERS": "1",
        "PUBSUB_CLUSTER_SECRET": "loopback-cluster-secret-for-tests-only",
        "PUBSUB_DATA_DIR": str(data),
        "PUBSUB_MIN_FREE_BYTES": "1",
        "PUBSUB_TEST_WALL_OFFSET_MS": str(clock_ms - int(time.time() * 1000)),
        "PUBSUB_LOG": "error",
    }
    with subprocess.Popen([program, "run-broker"], env=variables | environment) as process:
        try:
            wait("the broker is ready", lambda: broker.ask("GET /readyz")["status"] == 200)
            yield broker
        finally:
            process.terminate()
    assert process.returncode == 0


def wait(what: str, check: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 60
    while not check():
        assert time.monotonic() < deadline, f"timed out: {what}"
        time.sleep(0.05)


def string(text: str) -> bytes:
    return struct.pack(">h", len(text)) + text.encode()


def first_partition(topic: str) -> bytes:
    """Return how a Kafka request names partition 0 of one topic."""
    return struct.pack(">i", 1) + string(topic) + struct.pack(">ii", 1, 0)


def fetch(broker: Broker, topic: str, offset: int = 0) -> Json:
    limits = struct.pack(">iiiib", -1, 10_000, 1, 1 << 20, 0)
    return broker.kafka(f"Fetch {topic}", 1, 4, limits + first_partition(topic) + struct.pack(">qi", offset, 1 << 20))


def records(broker: Broker, topic: str, query: str = "") -> Json:
    return broker.do(f"GET /topics/{topic}/records?from=earliest&max_records=1000{query}")


def offsets(broker: Broker, topic: str) -> list[int]:
    return [record["offset"] for record in records(broker, topic)["answer"]["records"]]


def publish(broker: Broker, topic: str, batch: list[Json], query: str = "") -> None:
    broker.do(f"POST /topics/{topic}/publish{query}", {"records": batch})


def produce(broker: Broker, sequence: int) -> Json:
    """Publish as an idempotent producer."""
    headers = {"Producer-Id": PRODUCER, "Producer-Epoch": "0", "Producer-Seq": str(sequence)}
    return broker.do("POST /topics/counted/publish", {"value": f"number {sequence}"}, headers)


def take(broker: Broker, group: str, count: int, timeout_ms: int = 10_000) -> Json:
    return broker.do("POST /take", {"topic": "jobs", "group_id": group, "max_records": count, "timeout_ms": timeout_ms})


def ack(broker: Broker, group: str, **verdicts: Json) -> Json:
    return broker.do("POST /ack", {"topic": "jobs", "group_id": group, **verdicts})


def compact(broker: Broker, topic: str, remaining: list[int]) -> None:
    """Turn compaction on once a topic is filled. After an earlier pass, the rest might be too little for another."""
    broker.do(f"PATCH /admin/topics/{topic}", {"compact": True})
    wait("the log is compacted", lambda: offsets(broker, topic) == remaining)


def fill_logs(broker: Broker) -> None:
    for name, settings in {**TOPICS, "deleted": {}}.items():
        broker.do("POST /admin/topics?wait=ready", {"name": name, "replication_factor": 1, **settings})
    publish(broker, "deleted", [{"value": "deleted with its topic"}])
    broker.do("DELETE /admin/topics/deleted")
    kinds = [
        {"value": "text, also beyond ASCII: \u20ac \U0001f980"},
        {"value": {"json": [1, 2.5, None, True]}, "headers": {"trace": "a", "nested": {"b": 1}}},
        {"value": "AP8=", "value_encoding": "base64", "key": "/wA=", "key_encoding": "base64"},
        {"value": None, "key": "tombstone"},
    ]
    for partition in range(2):
        publish(broker, "plain", kinds, f"?partition={partition}")
    for number in range(2):
        publish(broker, "settings", [{"value": f"kept for a week: {number}"}])
    for topic in ("lz4", "zstd"):
        publish(broker, topic, [{"key": f"key-{number}", "value": f"{topic} " * 60} for number in range(3)])
    for sequence in range(3):
        produce(broker, sequence)
    for number in range(5):
        publish(broker, "trimmed", [{"value": number}])
    # Compaction removes the first two batches whole, and a part of the third.
    for keys in ("a", "b", "abcd"):
        publish(broker, "compacted", [{"key": key, "value": keys} for key in keys])
    publish(broker, "compacted", [{"key": "b", "value": "newest"}, {"key": "c", "value": None}])
    for number in range(8):
        publish(broker, "compacted", [{"key": "last", "value": number}])
    wait("the log is trimmed", lambda: offsets(broker, "trimmed") == [4])
    compact(broker, "compacted", [2, 5, 6, 7, 15])


def fill_from_kafka(broker: Broker) -> None:
    values = [b"hello", b'{"n": 1}', bytes([8, 7, 18, 3, 65, 100, 97]), b"\xff\x00", b"", None]
    for codec in CODECS:
        producer = Producer(
            {**broker.kafka_settings, "enable.idempotence": True, "compression.type": codec, "linger.ms": 5000}
        )
        producer.list_topics(timeout=10)
        # The last value makes compression worthwhile; otherwise the client sends the batch uncompressed.
        for number, value in enumerate([*values, f"{codec} ".encode() * 60]):
            headers = [("z", b"\xff"), ("a", b"1"), ("z", b"x")] if number == 0 else []
            producer.produce(
                "kafka", value, codec if number % 2 else None, timestamp=CLOCK_MS - DAY_MS + number, headers=headers
            )
        assert producer.flush(30) == 0
    for keys in ("abcd", "bc", *"eeeeeeee"):
        for key in keys:
            producer.produce("kafka-compacted", f"{keys} " * 30, key, timestamp=CLOCK_MS)
        assert producer.flush(30) == 0
    assert len(offsets(broker, "kafka")) == len(CODECS) * (len(values) + 1)
    compact(broker, "kafka-compacted", [0, 3, 4, 5, 13])
    settings = {"group.id": "kafka-readers", "auto.offset.reset": "earliest", "enable.auto.commit": False}
    with closing(Consumer(broker.kafka_settings | settings)) as consumer:
        consumer.subscribe(["kafka"])
        assert consumer.poll(30).offset() == 0
        consumer.commit(offsets=[TopicPartition("kafka", 0, 10)], asynchronous=False)


def fill_groups(broker: Broker) -> None:
    for topic, partition, offset in [("plain", 0, 1), ("plain", 1, 3), ("trimmed", 0, 3), ("compacted", 0, 4)]:
        broker.do(
            "POST /commit", {"topic": topic, "partition": partition, "group_id": f"{topic}-readers", "offset": offset}
        )
    broker.do("POST /commit", {"topic": "counted", "consumer_id": "alone", "offset": 1})


def fill_queues(broker: Broker) -> str:
    """Leave jobs in every state, and return the receipt of one that is with a worker."""
    hour_ms = DAY_MS // 24
    broker.do("PATCH /groups/mailers", {"topic": "jobs", "max_attempts": 3, "ack_wait_ms": hour_ms})
    conditions = [{"header": "kind", "equals": "odd"}, {"prefix": "job-"}]
    settings = {"dead_letter_topic": "failed", "ordered": False, "filter": conditions, "max_attempts": 1}
    broker.do("PATCH /groups/filtered", {"topic": "jobs", "ack_wait_ms": hour_ms, **settings})
    # The last job has the key of the one that waits for a retry, and so waits too.
    keys = [0, 1, 2, 3, 4, 5, 6, 3]
    jobs = [
        {"key": f"job-{key}", "value": number, "headers": {"kind": "odd" if number % 2 else "even"}}
        for number, key in enumerate(keys)
    ]
    publish(broker, "jobs", jobs)
    broker.do("PATCH /groups/latest", {"topic": "jobs", "from": "latest"})
    receipts = [job["receipt"] for job in take(broker, "mailers", 6)["answer"]["records"]]
    ack(broker, "mailers", done=[receipts[0], receipts[2], receipts[5]])
    ack(broker, "mailers", retry=[receipts[3]], delay_ms=DAY_MS, reason="busy")
    ack(broker, "mailers", dead=[receipts[4]], reason="no address")
    (first,) = take(broker, "filtered", 1)["answer"]["records"]
    ack(broker, "filtered", retry=[first["receipt"]], reason="out of attempts")
    for topic in ("jobs.dead", "failed"):
        wait(
            "a dead letter arrives",
            lambda topic=topic: (
                broker.ask(f"GET /admin/topics/{topic}")["status"] == 200 and bool(offsets(broker, topic))
            ),
        )
    for group in ("mailers", "filtered"):
        wait(
            "dead letters are recorded",
            lambda group=group: not broker.do(f"GET /groups/{group}")["answer"]["work"][0]["dying"],
        )
    return receipts[1]


def fill_delays_and_grants(broker: Broker) -> None:
    publish(broker, "reminders", [{"key": "a", "value": "after 30 days"}], f"?delay_ms={30 * DAY_MS}")
    waiting = [
        {"key": "a", "value": "after two days", "headers": {"h": 1}},
        {"value": "AP8=", "value_encoding": "base64"},
    ]
    publish(broker, "reminders", waiting, f"?delay_ms={2 * DAY_MS}")
    publish(broker, "reminders", [{"value": "already delivered"}], "?delay_ms=1")
    records(broker, "reminders", "&wait_ms=10000")
    tokens = [{"sha256": hashlib.sha256(TOKEN.encode()).hexdigest()}]
    broker.do("PUT /admin/grants/partner", {"tokens": tokens, "topics": ["plain", "kafka*"], "allow": ["read"]})
    accounts = {"service_accounts": ["billing/*"], "tokens": [{"sha256": "ab" * 32, "expires_ms": CLOCK_MS + DAY_MS}]}
    broker.do(
        "PUT /admin/grants/billing",
        {**accounts, "topics": ["*"], "groups": ["billing.*"], "allow": ["publish", "manage"]},
    )


def only(exchange: Json, fields: tuple[str, ...]) -> Json:
    """Return an exchange whose response has only the fields with these names, at any depth."""

    def kept(value: Json) -> Json:
        if isinstance(value, list):
            return [kept(item) for item in value]
        return (
            {name: kept(item) for name, item in value.items() if name in fields} if isinstance(value, dict) else value
        )

    return {**exchange, "answer": kept(exchange["answer"])}


def without(exchange: Json, fields: tuple[str, ...]) -> Json:
    """Return an exchange whose response lacks the fields with these names, at any depth."""

    def kept(value: Json) -> Json:
        if isinstance(value, list):
            return [kept(item) for item in value]
        return (
            {name: kept(item) for name, item in value.items() if name not in fields}
            if isinstance(value, dict)
            else value
        )

    return {**exchange, "answer": kept(exchange["answer"])} if "answer" in exchange else exchange


def logs(broker: Broker) -> list[Json]:
    return [
        *(records(broker, topic, "&partition=0") for topic in [*TOPICS, "jobs.dead", "failed"]),
        records(broker, "plain", "&partition=1"),
    ]


def stored(broker: Broker) -> list[Json]:
    """Requests that change nothing."""
    found = [*logs(broker), broker.ask("GET /topics/deleted/records")]
    found += [
        only(broker.do(f"GET /admin/topics/{topic}"), ("id", "partitions", "log_start", "log_end")) for topic in TOPICS
    ]
    found += [without(broker.do(f"GET /admin/topics/{topic}"), ("partitions",)) for topic in TOPICS]
    found += [broker.do(f"GET /groups/{group}") for group in GROUPS]
    found += [
        broker.do(request)
        for request in ("GET /groups", "GET /admin/grants", "GET /poll?topic=counted&consumer_id=alone")
    ]
    found += [fetch(broker, "kafka"), fetch(broker, "kafka-compacted")]
    return [*found, broker.kafka("OffsetFetch", 9, 1, string("kafka-readers") + first_partition("kafka"))]


def continued(broker: Broker, receipt: str) -> list[Json]:
    """Producers and workers continue where they were."""
    # The last Kafka batch is sent again, as after a lost response. It follows 48 bytes of fields and the topic's name.
    last = base64.b64decode(fetch(broker, "kafka", offsets(broker, "kafka")[-1])["response"])[48 + len("kafka") :]
    again = struct.pack(">hhi", -1, -1, 10_000) + first_partition("kafka") + struct.pack(">i", len(last)) + last
    end = only(broker.do("GET /admin/topics/kafka"), ("partitions", "log_end"))
    found = [
        broker.kafka("Produce a duplicate", 0, 3, again),
        only(broker.do("GET /admin/topics/kafka"), ("partitions", "log_end")),
    ]
    assert found[-1] == end and base64.b64decode(found[0]["response"])[23:25] == b"\0\0", found
    found += [produce(broker, 2), without(produce(broker, 3), ("timestamp_ms",))]
    found += [take(broker, "mailers", 10), ack(broker, "mailers", done=[receipt]), take(broker, "filtered", 10)]
    return [*found, only(take(broker, "latest", 10, timeout_ms=0), ("records",))]


def authenticated(broker: Broker) -> list[Json]:
    token = {"Authorization": f"Bearer {TOKEN}"}
    found = [
        broker.do("GET /topics/plain/records?partition=0", headers=token),
        broker.ask("GET /topics/plain/records?partition=0"),
    ]
    return [
        *found,
        broker.ask("GET /topics/jobs/records", headers=token),
        broker.ask("POST /topics/plain/publish", {"value": 1}, token),
    ]


def delivered(broker: Broker, offset: int) -> Json:
    """Wait for the delayed records that are due. They get new timestamps."""
    return without(broker.do(f"GET /topics/reminders/records?from={offset}&wait_ms=20000"), ("ts_ms",))


def restored(broker: Broker) -> list[Json]:
    """What a backup of this release holds: topics without their owners, records, committed offsets and queue settings."""
    found = [
        {**log, "answer": {"records": log["answer"]["records"], "high_watermark": log["answer"]["high_watermark"]}}
        for log in logs(broker)
    ]
    for topic in TOPICS:
        described = without(broker.do(f"GET /admin/topics/{topic}"), ("owner",))
        found.append(
            {**described, "answer": {name: described["answer"][name] for name in ("partition_count", "config")}}
        )
    for group in GROUPS:
        found.append(without(broker.do(f"GET /groups/{group}"), ("out", "retries", "members")))
    return found


def lines(exchanges: list[Json]) -> str:
    return "[\n" + ",\n".join(json.dumps(without(one, VOLATILE), ensure_ascii=False) for one in exchanges) + "\n]"


def write(program: str, name: str, environment: dict[str, str], scratch: Path) -> None:
    data = scratch / name
    with running(program, data, CLOCK_MS, environment) as broker:
        fill_logs(broker)
        fill_from_kafka(broker)
        fill_groups(broker)
        receipt = fill_queues(broker)
        fill_delays_and_grants(broker)
        if not environment:
            subprocess.run([program, "backup", OUTPUT / "backup", "--quiet", "--brokers", broker.url], check=True)
            (OUTPUT / "backup.json").write_text(lines(restored(broker)) + "\n")
    keep(data, OUTPUT / name)
    starts = []
    for after_ms, more, requests in [
        (600_000, {}, lambda broker: stored(broker) + continued(broker, receipt)),
        (1_200_000, {"PUBSUB_AUTH": "on"}, authenticated),
        (3 * DAY_MS, {}, lambda broker: [delivered(broker, 1), take(broker, "mailers", 10)]),
        (31 * DAY_MS, {}, lambda broker: [delivered(broker, 3)]),
    ]:
        with running(program, data, CLOCK_MS + after_ms, environment | more) as broker:
            settings = f'"clock_ms": {CLOCK_MS + after_ms}, "environment": {json.dumps(environment | more)}'
            starts.append(f'{{{settings}, "exchanges": {lines(requests(broker))}}}')
    (OUTPUT / f"{name}.json").write_text("[\n" + ",\n".join(starts) + "\n]\n")


def released_file(commit: str, path: str) -> str:
    return subprocess.check_output(["git", "-C", HERE, "show", f"{commit}:{path}"], text=True)


def copy_description(commit: str, output: Path) -> None:
    (output / "openapi.json").write_text(released_file(commit, "tests/golden/openapi.json"))


def copy_rust_programs(commit: str, output: Path) -> None:
    (output / "rust").mkdir()
    for name in ("publish", "consume"):
        (output / f"rust/example_{name}.rs").write_text(released_file(commit, f"client/examples/{name}.rs"))
    guide = re.findall(r"```rust\n(.*?)```", released_file(commit, "docs/guides/rust.md"), re.DOTALL)
    for name, source in zip(("publish", "consume", "work"), guide, strict=True):
        (output / f"rust/guide_{name}.rs").write_text(source)


def main(program: str) -> None:
    shutil.rmtree(OUTPUT, ignore_errors=True)
    OUTPUT.mkdir()
    copy_description(COMMIT, OUTPUT)
    copy_rust_programs(COMMIT, OUTPUT)
    with tempfile.TemporaryDirectory() as scratch:
        write(program, "plain", {}, Path(scratch))
        write(program, "encrypted", {"PUBSUB_STORAGE_KEY": KEY}, Path(scratch))


if __name__ == "__main__":
    main(os.path.abspath(sys.argv[1]))
