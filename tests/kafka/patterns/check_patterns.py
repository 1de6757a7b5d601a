"""A Java consumer of a pattern and an HTTP stream of one receive the same records. scripts/kafka-compatibility.sh runs this."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager

import httpx
from cluster import Cluster


class JavaConsumer:
    """The output of PatternReader."""

    def __init__(self, lines: Iterator[str]) -> None:
        self._lines = lines
        self._topics: list[str] = []
        self._records: list[str] = []

    def _read_line(self) -> None:
        kind, *words = next(self._lines).split()
        if kind == "assigned":
            self._topics = words
        elif kind == "record":
            self._records.append(" ".join(words))

    def receive(self, count: int) -> list[str]:
        """Return all records since the last call, once there are at least `count`."""
        while len(self._records) < count:
            self._read_line()
        records, self._records = self._records, []
        return records

    def await_assignment(self, topics: set[str]) -> None:
        """Wait for a rebalance that leaves the consumer with exactly these topics."""
        while set(self._topics) != topics:
            self._read_line()


@contextmanager
def java_consumer(cluster: Cluster, pattern: str) -> Iterator[JavaConsumer]:
    classes = f"{os.environ['KAFKA_BUILT']}:{os.environ['KAFKA_JARS']}/*"
    command = ["java", "-XX:TieredStopAtLevel=1", "-cp", classes, "PatternReader", ",".join(cluster.kafka), pattern]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout
        try:
            yield JavaConsumer(process.stdout)
        finally:
            process.kill()


def streamed_records(response: httpx.Response) -> Iterator[str]:
    kind = ""
    for line in response.iter_lines():
        field, _, text = line.partition(": ")
        if field == "event":
            kind = text
        elif field == "data":
            assert kind != "error", text
            if kind == "record":
                yield "{topic} {partition} {offset} {value}".format(**json.loads(text))


class Topics:
    """Changes topics through one broker, and gives each record a value of its own."""

    def __init__(self, http: httpx.Client) -> None:
        self._http = http
        self._partitions: dict[str, int] = {}
        self._published = 0

    def create(self, topic: str, partitions: int) -> None:
        self._http.post("/admin/topics?wait=ready", json={"name": topic, "partitions": partitions, "rf": 3}).raise_for_status()
        self._partitions[topic] = partitions

    def delete(self, topic: str) -> None:
        self._http.delete(f"/admin/topics/{topic}").raise_for_status()

    def publish(self, *topics: str) -> list[str]:
        """Publish two records to each partition, and return them as the consumers report them."""
        records = []
        for topic in topics:
            for partition in 2 * list(range(self._partitions[topic])):
                self._published += 1
                response = self._http.post(f"/topics/{topic}/publish?partition={partition}", json={"value": self._published})
                records.append(f"{topic} {partition} {response.raise_for_status().json()['offset']} {self._published}")
        return records


def test_both_receive_the_same_records_while_topics_are_created_deleted_and_recreated() -> None:
    with closing(Cluster()) as cluster, httpx.Client(base_url=cluster.url(1), timeout=60, trust_env=False) as http:
        topics = Topics(http)
        topics.create("orders.eu", 2)
        topics.create("other", 1)
        topics.publish("other")
        earlier = topics.publish("orders.eu")

        with java_consumer(cluster, r"orders\..*") as java, http.stream("GET", f"{cluster.url(2)}/stream?topics=orders.*") as response:
            stream = streamed_records(response.raise_for_status())

            def expect(records: list[str]) -> None:
                assert sorted(java.receive(len(records))) == sorted(records), "Java"
                assert sorted(next(stream) for _ in records) == sorted(records), "HTTP"

            expect(earlier)

            # The first records are published before the consumers need to have noticed the topic.
            topics.create("orders.us", 1)
            expect(topics.publish("orders.us"))
            expect(topics.publish("orders.eu", "orders.us"))

            for topic, other, partitions in [("orders.eu", "orders.us", 1), ("orders.us", "orders.eu", 3)]:
                topics.delete(topic)
                # A Java consumer keeps its position in a recreated topic unless it has noticed the deletion.
                java.await_assignment({other})
                expect(topics.publish(other))

                topics.create(topic, partitions)
                expect(topics.publish(topic))

            topics.publish("other")
            expect(topics.publish("orders.eu", "orders.us"))
