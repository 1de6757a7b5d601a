"""transactor.py BROKERS TOPIC TRANSACTIONAL_ID GROUP TIMEOUT_MS: a producer with version 1 of the transaction protocol.

It performs each line of its input, and prints "ok" or the name of an error:

    init | begin | send PARTITION VALUE | flush | offsets OFFSET PARTITION... | commit | abort
"""

from __future__ import annotations

import sys

from confluent_kafka import (
    Consumer,
    KafkaError,
    KafkaException,
    Producer,
    TopicPartition,
)

TIMEOUT = 20


def main(brokers: str, topic: str, transactional_id: str, group: str, timeout_ms: str) -> None:
    settings = {"transactional.id": transactional_id, "transaction.timeout.ms": timeout_ms, "socket.timeout.ms": 6_000}
    consumer = Consumer({"group.id": group, "log_level": 0})
    metadata = consumer.consumer_group_metadata()
    consumer.close()
    for line in sys.stdin:
        try:
            command, *arguments = line.split()
            if command == "init":
                producer = Producer({"bootstrap.servers": brokers, "reconnect.backoff.max.ms": 1_000, **settings})
                producer.init_transactions(TIMEOUT)
                # Otherwise the first record waits for a periodic lookup.
                producer.list_topics(topic, TIMEOUT)
            elif command == "begin":
                producer.begin_transaction()
            elif command == "send":
                partition, value = arguments
                producer.produce(topic, value, partition=int(partition))
            elif command == "flush":
                if producer.flush(TIMEOUT):
                    raise KafkaException(KafkaError(KafkaError._TIMED_OUT))
            elif command == "offsets":
                offset, *partitions = arguments
                offsets = [TopicPartition(topic, int(index), int(offset)) for index in partitions]
                producer.send_offsets_to_transaction(offsets, metadata, TIMEOUT)
            elif command == "commit":
                producer.commit_transaction(TIMEOUT)
            elif command == "abort":
                producer.abort_transaction(TIMEOUT)
            else:
                raise AssertionError(line)
            print("ok", flush=True)
        except (KafkaException, SystemError) as error:
            # A fatal error that a callback reports is wrapped in a SystemError.
            cause = error if isinstance(error, KafkaException) else error.__cause__
            print(line.strip(), cause, file=sys.stderr)
            print(cause.args[0].name(), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
