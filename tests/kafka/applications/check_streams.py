"""A stateful Kafka Streams application with at-least-once processing."""

from __future__ import annotations

from confluent_kafka import TopicPartition
from confluent_kafka.admin import OffsetSpec
from system import Programs, Target

WORDS = [f"word{index}" for index in range(20)]
REPARTITION = "wordcount-words-repartition"


def test_an_instance_restores_the_counts_of_one_that_is_killed(target: Target, programs: Programs) -> None:
    target.create("lines", 4)
    target.create("counts", 2)
    for name in ["first", "second"]:
        settings = {
            **target.java,
            "bootstrap.servers": target.brokers,
            "application.id": "wordcount",
            "state.dir": programs.directory / name,
            # These only save time.
            "commit.interval.ms": 1_000,
            "repartition.purge.interval.ms": 1_000,
            "session.timeout.ms": 15_000,
        }
        programs.java(name, "WordCount", programs.properties(name, settings), "lines", "counts")

    def send(lines: int) -> None:
        target.send("lines", [{"value": " ".join(WORDS), "partition": index % 4} for index in range(lines)])

    def counts() -> dict[str, int]:
        return {message.key().decode(): int(message.value()) for message in target.read("counts")}

    def committed(topic: str) -> int:
        return sum(target.committed("wordcount", topic).values())

    def purged() -> int:
        starts = target.admin.list_offsets({TopicPartition(REPARTITION, index): OffsetSpec.earliest() for index in range(4)})
        return sum(start.result().offset for start in starts.values())

    programs.wait("each instance has four tasks", lambda: target.shares("wordcount") == [4, 4])
    send(100)
    programs.wait("the words are counted", lambda: counts() == dict.fromkeys(WORDS, 100))
    # With everything committed, the kill repeats nothing, and the counts stay exact.
    programs.wait("the input is committed", lambda: (committed("lines"), committed(REPARTITION)) == (100, 2_000))
    programs.wait("the repartition topic is purged", lambda: purged() == 2_000)

    programs.kill("first")
    send(60)
    programs.wait("the second has all tasks", lambda: target.shares("wordcount") == [8])
    programs.wait("it continues from the changelog", lambda: counts() == dict.fromkeys(WORDS, 160))
