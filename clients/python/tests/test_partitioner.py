"""Topics that map keys to partitions as Kafka's Java client does. Brokers of 0.2.0 have none."""

from __future__ import annotations

import pytest
from cluster import Cluster
from conftest import new_topic
from pubsub_client import Client, ValidationFailed, partition_of_key


def test_a_producer_follows_the_partitioner_of_its_topic(cluster: Cluster, client: Client) -> None:
    topic = new_topic(client, partitions=5)

    def use(partitioner: str) -> None:
        # Each broker responds once it has the change.
        for url in cluster.urls:
            with Client([url]) as one:
                one.admin.alter_topic(topic, partitioner=partitioner)

    use("crc32c")
    producer = client.producer(topic)
    assert producer.publish(0, key="21").partition == partition_of_key("21", 5, "crc32c") != 0
    use("murmur2")
    with pytest.raises(ValidationFailed, match="murmur2"):
        producer.publish(0, key="21")
    assert [producer.publish(0, key=key).partition for key in ("21", "foobar", "abc")] == [0, 1, 2]
    # Among ten partitions the key belongs to partition 6, which the producer learns later.
    client.admin.alter_topic(topic, partitions=10)
    assert producer.publish(0, key="foobar").partition in (1, 6)
