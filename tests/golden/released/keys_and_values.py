"""Topics with the default partitioner and value format of release 0.5.0, which later releases must not reinterpret.

The recorded responses hold only what the records mean. Each request can be repeated after later publishes.
"""

from __future__ import annotations

import base64
import struct

from confluent_kafka import Producer
from make_0_2_0 import CLOCK_MS, Broker, Json, fetch, first_partition, only, publish

KEYED, VALUES = "keyed", "awkward"
PARTITIONS = 6
#: How many keys a topic has stored, and how many are published to it later.
STORED_KEYS, LATER_KEYS = 24, 40
HTTP_VALUES: list[Json] = [
    *({"value": value} for value in (12, 1.5, 1234567890123456789, True, {"id": 7}, [1, "2"])),
    *({"value": text} for text in ("12", "007", "1.10", "null", '"Smith"', "hello", "", '{"id": 7}')),
    {"value": None, "json_null": True},
    {"value": None, "key": "deleted"},
    {"value": "AP8=", "value_encoding": "base64"},
    {"value": "MTI=", "value_encoding": "base64"},
]
KAFKA_VALUES = [
    *(b"12", b"007", b"1.10", b"null", b'"Smith"', b"true", b" 12\n", b"1234567890123456789"),
    *(b"hello", b'{"id": 7}', b"[1]", b"{malformed", b"", b"\xff\x00", None),
]
#: The absence of one of these fields is recorded too, as `null`.
RECORD_FIELDS = ("partition", "offset", "key", "key_encoding", "value", "value_encoding", "json_null")


def create(broker: Broker, name: str, **settings: Json) -> None:
    broker.do("POST /admin/topics?wait=ready", {"name": name, **settings})


def meaning(exchange: Json) -> Json:
    """Return an exchange whose response has only the places, keys and values of its records."""
    found = [{name: record.get(name) for name in RECORD_FIELDS} for record in exchange["answer"]["records"]]
    return {**exchange, "answer": {"records": found}}


def read(broker: Broker, topic: str, query: str = "", start: int = 0, partition: int = 0) -> Json:
    """Return the records of a partition, as a request that does not get later ones."""
    request = f"GET /topics/{topic}/records?partition={partition}&from={start}{query}"
    count = len(broker.do(f"{request}&max_records=1000")["answer"]["records"])
    assert count, request
    return meaning(broker.do(f"{request}&max_records={count}"))


def publish_keys(broker: Broker, topic: str, count: int) -> Json:
    """Let the broker choose the partition of each key, and return its choices."""
    batch = [{"key": f"user-{number}", "value": number} for number in range(count)]
    published = only(broker.do(f"POST /topics/{topic}/publish", {"records": batch}), ("results", "partition"))
    assert len({result["partition"] for result in published["answer"]["results"]}) > 1, published
    return {**published, "answer": {"results": published["answer"]["results"]}}


def read_partitions(broker: Broker, topic: str, query: str = "") -> list[Json]:
    count = broker.do(f"GET /admin/topics/{topic}")["answer"]["partition_count"]
    return [read(broker, topic, query, partition=partition) for partition in range(count)]


def fill(broker: Broker, has_kafka: bool = True) -> None:
    create(broker, KEYED, partitions=PARTITIONS)
    publish_keys(broker, KEYED, STORED_KEYS)

    create(broker, VALUES)
    if has_kafka:
        producer = Producer({**broker.kafka_settings, "linger.ms": 5000})
        producer.list_topics(timeout=10)
        for value in KAFKA_VALUES:
            producer.produce(VALUES, value, partition=0, timestamp=CLOCK_MS)
        assert producer.flush(30) == 0
    publish(broker, VALUES, HTTP_VALUES)


def stored(broker: Broker, query: str = "") -> list[Json]:
    return [*read_partitions(broker, KEYED, query), read(broker, VALUES, query)]


def published_over_http(broker: Broker) -> list[Json]:
    """Known and new keys get the release's partitions, and new values read like the stored ones."""
    published = broker.do(f"POST /topics/{VALUES}/publish", {"records": HTTP_VALUES})
    start = published["answer"]["results"][0]["offset"]
    return [publish_keys(broker, KEYED, LATER_KEYS), only(published, ()), read(broker, VALUES, start=start)]


def produced_over_kafka(broker: Broker) -> list[Json]:
    """The topic's first batch is produced again. It follows 48 bytes of fields and the topic's name."""
    batches = base64.b64decode(fetch(broker, VALUES)["response"])[48 + len(VALUES) :]
    batch = batches[: 12 + struct.unpack_from(">i", batches, 8)[0]]
    start = len(read(broker, VALUES)["answer"]["records"])

    request = struct.pack(">hhi", -1, -1, 10_000) + first_partition(VALUES) + struct.pack(">i", len(batch)) + batch
    found = [broker.kafka("Produce awkward values", 0, 3, request), read(broker, VALUES, start=start)]
    assert len(found[1]["answer"]["records"]) == len(KAFKA_VALUES), found
    return found


def exact_bytes(broker: Broker) -> Json:
    """What Kafka consumers get. The request needs feature level 10."""
    return read(broker, VALUES, "&value_format=bytes")
