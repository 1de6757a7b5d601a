"""A group of librdkafka and HTTP consumers that checks who owns each partition, and what they read."""

from __future__ import annotations

import time
from contextlib import suppress

from confluent_kafka import Consumer, KafkaException, Producer

PARTITIONS = 6
DEADLINE = 120


class Sharing:
    """One thread runs all members, so their claims can be compared. `call` sends an HTTP request and returns its body."""

    def __init__(self, name, settings, call):
        self.name, self.settings, self.call = name, settings, call
        self.members, self.owned = {}, {}
        self.sent = 0
        #: The first offset of each partition that nobody has read.
        self.unread = [0] * PARTITIONS
        self.repeats = 0
        self.producer = Producer({**settings, "enable.idempotence": True})
        self.http = {"topic": name, "group_id": name, "consumer_id": "http"}

    def claim(self, member, partitions):
        for other, owned in self.owned.items():
            assert other == member or not owned & partitions, f"{member} got {partitions}, but {other} owns {owned}"
        self.owned[member] |= partitions

    def join(self, member, settings=None):
        """Add a Kafka consumer, which commits only when it loses partitions. Without settings, add the HTTP consumer."""
        self.owned[member] = set()
        if settings is None:
            return

        def revoked(consumer, partitions):
            # A failed commit shows as repeated records.
            with suppress(KafkaException):
                consumer.commit(asynchronous=False)
            self.owned[member] -= {it.partition for it in partitions}

        own = {"group.id": self.name, "auto.offset.reset": "earliest", "enable.auto.commit": False, "fetch.wait.max.ms": 50}
        if "group.protocol" not in settings:
            own["heartbeat.interval.ms"] = 300
        self.members[member] = Consumer({**self.settings, **own, **settings})
        self.members[member].subscribe(
            [self.name], on_assign=lambda _, added: self.claim(member, {it.partition for it in added}), on_revoke=revoked
        )

    def leave(self, member):
        if member in self.members:
            self.members.pop(member).close()
        else:
            self.call("POST", "/unsubscribe", json=self.http)
        del self.owned[member]

    def read(self, partition, offset):
        assert offset <= self.unread[partition], f"offset {self.unread[partition]} of partition {partition} was skipped"
        self.repeats += offset < self.unread[partition]
        self.unread[partition] = max(self.unread[partition], offset + 1)

    def poll(self):
        for consumer in self.members.values():
            while (message := consumer.poll(0.02)) is not None:
                assert not message.error(), message.error()
                self.read(message.partition(), message.offset())

        if "http" in self.owned:
            self.owned["http"] = set()
            for record in self.call("GET", "/poll", params={**self.http, "timeout_ms": 0})["records"]:
                self.claim("http", {record["partition"]})
                self.read(record["partition"], record["offset"])
                self.call("POST", "/commit", json={**self.http, "partition": record["partition"], "offset": record["offset"]})
            self.owned["http"] = set()
            self.claim("http", {it["partition"] for it in self.call("POST", "/subscribe", json=self.http)["partitions"]})

    def settle(self):
        """Publish until the shares are equal, and read everything. Return whether a member assigns."""
        end = time.monotonic() + DEADLINE
        least = self.sent + PARTITIONS
        while True:
            assert time.monotonic() < end, (self.owned, self.unread, self.sent)
            if self.sent < least or any(len(it) != PARTITIONS // len(self.owned) for it in self.owned.values()):
                self.producer.produce(self.name, "1", partition=self.sent % PARTITIONS)
                self.sent += 1
            elif sum(self.unread) == self.sent:
                return self.call("GET", f"/groups/{self.name}")["assignment"]["client_side"]
            self.poll()

    def close(self):
        for member in list(self.owned):
            self.leave(member)
