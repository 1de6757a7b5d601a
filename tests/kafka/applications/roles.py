"""Finds the broker that has a role, so that a fault can be aimed at it."""

from __future__ import annotations

import socket
import struct
from contextlib import suppress

from cluster import eventually
from confluent_kafka import KafkaException
from system import DEADLINE, Target

FIND_COORDINATOR = 10
GROUP, TRANSACTION = 0, 1


def leader(target: Target, topic: str, partition: int) -> int:
    def find() -> int | None:
        with suppress(KafkaException, KeyError):
            found = target.admin.list_topics(timeout=5).topics[topic].partitions[partition].leader
            return found if found > 0 else None
        return None

    return eventually(f"{topic} has a leader", find, DEADLINE)


def coordinator(target: Target, kind: int, key: str) -> int:
    """Ask with a request of our own, because librdkafka does not reveal a transaction's coordinator."""
    host, port = target.cluster.kafka[0].split(":")
    request = struct.pack(f">hhihh{len(key)}sb", FIND_COORDINATOR, 1, 0, -1, len(key), key.encode(), kind)

    def find() -> int | None:
        with socket.create_connection((host, int(port)), DEADLINE) as connection, connection.makefile("rb") as response:
            connection.sendall(struct.pack(">i", len(request)) + request)
            *_, error, message_length = struct.unpack(">iiihh", response.read(16))
            response.read(max(message_length, 0))
            return None if error else struct.unpack(">i", response.read(4))[0]

    return eventually(f"{key} has a coordinator", find, DEADLINE)
