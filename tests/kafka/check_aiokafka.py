"""Cases in which aiokafka is stricter than other clients. Only scripts/kafka-clients.sh installs it."""

from __future__ import annotations

import asyncio
import subprocess
from contextlib import closing, nullcontext

import pytest
from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, TopicPartition
from aiokafka.abc import AbstractTokenProvider
from cluster import Cluster, program
from programs import COMMANDS
from pubsub_client import Client
from test_kafka import new_topic
from test_scram import SECRET


def test_a_restarted_consumer_can_seek_while_its_old_session_lasts(cluster: Cluster) -> None:
    topic, brokers = new_topic(cluster), ",".join(cluster.kafka)
    with Client(cluster.urls) as client:
        client.producer(topic).publish(1)

    command = [*COMMANDS["aiokafka"], brokers, topic, "read", topic]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as crashed:
        try:
            assert crashed.stdout and crashed.stdout.readline() == "1\n"
        finally:
            crashed.kill()

    async def replay() -> bytes:
        async with AIOKafkaConsumer(topic, bootstrap_servers=brokers, group_id=topic) as consumer:
            consumer.seek(TopicPartition(topic, 0), 0)
            return (await consumer.getone()).value

    assert asyncio.run(replay()) == b"1"


def run(cluster: Cluster, *arguments: str) -> str:
    environment = {"PUBSUB_CLUSTER_SECRET": SECRET, "PUBSUB_BROKERS": cluster.url(1)}
    return subprocess.check_output([program(), *arguments], env=environment, text=True, timeout=30).strip()


@pytest.mark.parametrize("transactional_id", [None, "writer"])
def test_a_producer_continues_in_a_recreated_topic(cluster: Cluster, transactional_id: str | None) -> None:
    topic = new_topic(cluster)

    async def produce() -> None:
        async with AIOKafkaProducer(bootstrap_servers=cluster.kafka, enable_idempotence=True, transactional_id=transactional_id) as producer:
            for _ in range(3):
                async with producer.transaction() if transactional_id else nullcontext():
                    assert (await producer.send_and_wait(topic, b"1")).offset == 0
                run(cluster, "topic", "delete", topic, "--yes")
                run(cluster, "topic", "create", topic)

    asyncio.run(produce())


class ShortTokens(AbstractTokenProvider):
    """Issues a new token for every connection."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster

    async def token(self) -> str:
        return await asyncio.to_thread(run, self.cluster, "token", "--for", "3s", "--as", "shop/reader")


def test_a_token_that_expires_during_a_fetch_raises_no_error() -> None:
    async def read(cluster: Cluster) -> bytes:
        consumer = AIOKafkaConsumer(
            "orders",
            bootstrap_servers=cluster.kafka,
            auto_offset_reset="earliest",
            fetch_max_wait_ms=20_000,
            security_protocol="SASL_PLAINTEXT",
            sasl_mechanism="OAUTHBEARER",
            sasl_oauth_token_provider=ShortTokens(cluster),
        )
        async with consumer:
            # This wait outlasts two tokens.
            assert await consumer.getmany(timeout_ms=8_000) == {}
            with Client(cluster.urls, token=run(cluster, "token")) as client:
                client.producer("orders").publish(1)
            return (await consumer.getone()).value

    with closing(Cluster(brokers=1, auth="on")) as cluster:
        run(cluster, "topic", "create", "orders", "--rf", "1")
        run(cluster, "grant", "set", "reader", "--service-account", "shop/reader", "--topic", "orders", "--allow", "read")
        assert asyncio.run(read(cluster)) == b"1"
