"""The broker takes over the assignment of a group that another kind of consumer joins, and revokes deleted topics."""

from __future__ import annotations

from contextlib import closing

import httpx
import pytest
from cluster import eventually
from confluent_kafka import Consumer, Producer
from kafka import KafkaProducer
from sharing import PARTITIONS, Sharing
from test_kafka import new_topic

EAGER = {"partition.assignment.strategy": "range"}
COOPERATIVE = {"partition.assignment.strategy": "cooperative-sticky"}


@pytest.fixture
def group(cluster):
    with httpx.Client(base_url=cluster.url(1), trust_env=False, timeout=30) as http:

        def call(method, path, **options):
            response = http.request(method, path, **options).raise_for_status()
            return response.json() if response.content else None

        with closing(Sharing(new_topic(cluster, PARTITIONS), {"bootstrap.servers": cluster.kafka[0]}, call)) as sharing:
            yield sharing


@pytest.mark.parametrize(
    ("first", "name", "newcomer"),
    [
        (EAGER, "http", None),
        (COOPERATIVE, "http", None),
        (COOPERATIVE, "subscriber", {"group.protocol": "consumer"}),
        (EAGER, "cooperative", COOPERATIVE),
    ],
)
def test_no_record_is_skipped_or_repeated_and_no_partition_is_owned_twice(group, first, name, newcomer):
    group.join("a", first)
    group.join("b", first)
    assert group.settle()

    repeats = group.repeats
    group.join(name, newcomer)
    assert not group.settle()
    group.leave(name)
    assert not group.settle()
    assert group.repeats == repeats

    group.close()
    group.join("c", first)
    assert group.settle()


@pytest.mark.parametrize("settings", [EAGER, COOPERATIVE, {"group.protocol": "consumer"}])
def test_a_recreated_topic_is_read_from_its_start(group, settings):
    group.join("a", settings)
    assert group.settle() or "group.protocol" in settings
    count = group.sent + 1

    group.call("DELETE", f"/admin/topics/{group.name}")
    group.call("POST", "/admin/topics", params={"name": group.name, "partitions": PARTITIONS, "wait": "ready"})
    group.call("POST", f"/topics/{group.name}/publish?partition=0", json={"records": [{"value": 1}] * count})

    def first_record():
        message = group.members["a"].poll(0.1)
        return (message is not None and not message.error() and message.offset() == 0) or None

    eventually("the first record arrives", first_record)


def test_a_producer_finds_the_leader_of_a_recreated_topic_whose_leader_had_changed(cluster, group):
    path = f"/admin/topics/{group.name}"
    producer = Producer({"bootstrap.servers": cluster.kafka[0], "enable.idempotence": True, "message.timeout.ms": 30_000})
    errors = []

    def publish():
        producer.produce(group.name, b"1", partition=0, on_delivery=lambda error, _: errors.append(error))
        producer.flush()

    for leader in (1, 2):
        group.call("POST", f"{path}/elect", params={"partition": 0, "broker_id": leader})
        publish()
    group.call("DELETE", path)
    group.call("POST", "/admin/topics", params={"name": group.name, "owner_id": 3, "wait": "ready"})
    publish()
    assert errors == [None] * 3


def test_an_open_transaction_continues_in_a_recreated_topic(cluster, group):
    def committed():
        records = group.call("GET", f"/topics/{group.name}/records?from=earliest&partition=0")["records"]
        return [record["value"] for record in records] or None

    with closing(KafkaProducer(bootstrap_servers=cluster.kafka, transactional_id=group.name)) as producer:
        producer.init_transactions()
        producer.begin_transaction()
        producer.send(group.name, b"old", partition=0).get(30)

        group.call("DELETE", f"/admin/topics/{group.name}")
        group.call("POST", "/admin/topics", params={"name": group.name, "wait": "ready"})
        producer.send(group.name, b"new", partition=0).get(30)
        producer.commit_transaction()
    assert eventually("the transaction is readable", committed) == ["new"]


def test_a_busy_member_that_commits_automatically_reads_a_recreated_topic_from_its_start(cluster, group):
    def publish(count):
        group.call("POST", f"/topics/{group.name}/publish?partition=0", json={"records": [{"value": 1}] * count})

    def next_offset():
        message = consumer.poll(0.1)
        return None if message is None or message.error() else message.offset()

    settings = {"group.id": group.name, "group.protocol": "consumer", "auto.offset.reset": "earliest"}
    with closing(Consumer({"bootstrap.servers": cluster.kafka[0], **settings})) as consumer:
        consumer.subscribe([group.name])
        publish(1)
        assert eventually("the old record arrives", next_offset) == 0

        group.call("DELETE", f"/admin/topics/{group.name}")
        group.call("POST", "/admin/topics", params={"name": group.name, "wait": "ready"})
        publish(2)
        # Until the revocation reaches it, the member may read on from its old position.
        eventually("the first new record arrives", lambda: next_offset() == 0 or None)
