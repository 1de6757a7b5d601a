"""Publishing: once each, to whichever broker answers."""

from __future__ import annotations

import random
import time
import uuid
from dataclasses import dataclass, field, replace
from typing import Any, Iterable, Mapping, Optional, Sequence, Union

import httpx

from . import checks
from .errors import (
    MalformedAnswer,
    OutcomeUnknown,
    PartitionNotFound,
    PubsubError,
    Refused,
    TopicNotFound,
    Unavailable,
    ValidationFailed,
)
from .json_form import to_json
from .records import Delivery, NewRecord, partition_of_key
from .retry import Backoff
from .steps import Steps, Turn, run, run_async, runtime
from .transport import Reply, Request, Transport, segment

#: How much longer than the broker's own limit an answer is waited for, in seconds.
_ANSWER_SLACK = 2.0
#: Most records, and about the most bytes, of one request of `publish_many`.
_RECORDS_MAX = 1_000
_BYTES_MAX = 1 << 20
#: A topic may grow: how many partitions it has is learned again after so many seconds, for the same key must go where
#: everybody else's goes.
_COUNT_AGE_MAX = 60.0
#: Longest wait that brokers take, in seconds.
_COMMIT_TIMEOUT_MAX = 60
_SEQUENCE_MAX = 2**32 - 1
_EPOCH_MAX = 2**16 - 1
_DELAY_MAX = 30 * 24 * 3600.0
#: The broker has seen the sequence. Reusing it could get other records acknowledged as duplicates, without being stored.
_SEQUENCE_CONFLICTS = ("DUPLICATE_SEQUENCE", "PRODUCER_FENCED")


class PartiallyPublished(PubsubError):
    """Some of many records were published before a request failed; its error is `cause`.

    `deliveries` has one entry a record, in order; it is None for those that are not known to be published.
    """

    def __init__(self, deliveries: Sequence[Optional[Delivery]], cause: PubsubError) -> None:
        self.deliveries = list(deliveries)
        #: Unlike `__cause__`, it survives pickling.
        self.cause = cause
        done = sum(delivery is not None for delivery in deliveries)
        super().__init__(f"{done} of {len(deliveries)} records were published before an error: {cause}")


#: An alias of `PartiallyPublished`.
PartlyPublished = PartiallyPublished


@dataclass(frozen=True)
class ProducerSettings:
    """How records are published; times are in seconds."""

    #: What a broker waits for: `all` replicas in sync, the `leader`, or `none`.
    acks: str = "all"
    #: The partition; without one it is chosen by key, or in turn.
    partition: Optional[int] = None
    #: How long the leader waits for its followers before it says that the outcome is not known.
    commit_timeout: float = 5.0
    #: Publishes again when the outcome of a try is not known, and has brokers store every record once all the same.
    #: Needs `acks="all"`; with others it does nothing.
    idempotent: bool = True
    #: For how long tries may begin, the wait for earlier records of the same partition included; None is the client's own deadline.
    deadline: Optional[float] = None
    #: How long nobody is to read the records, at most 30 days: brokers keep them until then. Needs `acks="all"`, and such a producer
    #: is not idempotent. 0 is no delay.
    delay: Optional[float] = None

    def __post_init__(self) -> None:
        if self.acks not in ("all", "leader", "none"):
            raise ValueError(f"acks is {self.acks!r}: use all, leader or none")
        if self.partition is not None:
            checks.whole("partition", self.partition)
        checks.seconds("commit_timeout", self.commit_timeout, _COMMIT_TIMEOUT_MAX)
        checks.flag("idempotent", self.idempotent)
        if self.deadline is not None:
            checks.seconds("deadline", self.deadline)
        if self.delay is not None:
            checks.seconds("delay", self.delay, _DELAY_MAX)
            if self.delay and self.acks != "all":
                raise ValueError(f"acks is {self.acks!r}: a delay requires acks='all'")


@dataclass
class _Lane:
    """One partition as an idempotent producer sees it. One request is under way there at a time."""

    id: uuid.UUID = field(default_factory=uuid.uuid4)
    epoch: int = 0
    sequence: int = 0
    #: A request was sent that nobody took, as far as known.
    uncertain: bool = False
    turn: Turn = field(default_factory=Turn)

    def begin(self, count: int) -> Mapping[str, str]:
        """Return the headers of the next `count` records, which are about to be sent."""
        if self.uncertain or self.sequence + count > _SEQUENCE_MAX:
            # A higher epoch also fences what may still be under way.
            self.sequence, self.epoch = 0, self.epoch + 1
            if self.epoch > _EPOCH_MAX:
                self.id, self.epoch = uuid.uuid4(), 0
        # Until the outcome is told: a caller that goes away in between never tells it.
        self.uncertain = True
        return {
            "producer-id": str(self.id),
            "producer-epoch": str(self.epoch),
            "producer-seq": str(self.sequence),
        }

    def stored(self, count: int) -> None:
        self.sequence += count
        self.uncertain = False

    def refused(self) -> None:
        self.uncertain = False


class ProducerCore:
    """The steps of publishing to one topic, for threads and for asyncio."""

    def __init__(self, transport: Transport, topic: str, settings: ProducerSettings) -> None:
        checks.text("topic", topic)
        self._transport = transport
        self._topic = topic
        self._settings = settings
        self._idempotent = settings.idempotent and settings.acks == "all" and not settings.delay
        self._begin()
        self._partitions = 0
        #: The topic's partitioner, unless it is the default.
        self._partitioner: Optional[str] = None
        self._counted = 0.0
        self._next_turn = random.randrange(1 << 16)

    def _begin(self) -> None:
        """Begin with new ids and turns. A process that is forked must not go on with those of its parent: brokers would take its
        records for the parent's, and turns that were held stay so."""
        self._lanes: dict[int, _Lane] = {}
        self._counting = Turn()
        self._runtime = runtime()

    def publish(self, record: NewRecord) -> Steps[Delivery]:
        """Publish one record."""
        body = to_json(record.wire())
        tries = self._tries()
        partitions = yield from self._count(tries)
        partition = self._place(record, partitions, self._turn() if record.key is None else 0)
        reply = yield from self._send(partition, 1, body, tries)
        yield from self._transport.learn()
        return self._delivery(reply, reply.json())

    def publish_many(self, records: Sequence[NewRecord]) -> Steps[list[Delivery]]:
        """Publish records, in as few requests as fit; those of one key stay in order."""
        # All before the first is sent: one without a form in JSON must not leave the others half published.
        wires = [to_json(record.wire()) for record in records]
        shares: dict[Optional[int], list[int]] = {}
        partitions = yield from self._count(self._tries())
        turn = self._turn()
        for index, record in enumerate(records):
            shares.setdefault(self._place(record, partitions, turn), []).append(index)
        deliveries: list[Optional[Delivery]] = [None] * len(records)
        try:
            for partition, indices in shares.items():
                for piece in _pieces(indices, wires):
                    sent = yield from self._send_piece(partition, [wires[index] for index in piece])
                    for index, delivery in zip(piece, sent):
                        deliveries[index] = delivery
        except PubsubError as error:
            if any(delivery is not None for delivery in deliveries):
                raise PartlyPublished(deliveries, error) from error
            raise
        return [delivery for delivery in deliveries if delivery is not None]

    def _send_piece(self, partition: Optional[int], wires: list[bytes]) -> Steps[list[Delivery]]:
        body = b'{"records":[' + b",".join(wires) + b"]}"
        reply = yield from self._send(partition, len(wires), body, self._tries())
        yield from self._transport.learn()
        if self._settings.delay:
            return [self._delivery(reply, reply.json())] * len(wires)
        results = reply.json().get("results", [])
        if len(results) != len(wires):
            raise MalformedAnswer(
                reply.broker, f"{len(wires)} records were sent, but the response has {len(results)} results"
            )
        return [self._delivery(reply, result) for result in results]

    def _delivery(self, reply: Reply, place: Mapping[str, Any]) -> Delivery:
        twice = not self._idempotent and reply.unknown_tries > 0
        if self._settings.delay:
            return Delivery(0, 0, reply.retries, twice, int(place["due_ms"]))
        due_ms = None if self._settings.delay is None else round(time.time() * 1000)
        return Delivery(int(place["partition"]), int(place["offset"]), reply.retries, twice, due_ms)

    def _place(self, record: NewRecord, partitions: int, turn: int) -> Optional[int]:
        """Choose a record's partition, if this producer is the one to choose."""
        if partitions == 0:
            return self._settings.partition
        if record.key is None:
            return turn % partitions
        return partition_of_key(record.key, partitions, self._partitioner or "crc32c")

    def _turn(self) -> int:
        self._next_turn += 1
        return self._next_turn

    def _tries(self) -> Backoff:
        """Return the tries of one request; their time begins now."""
        return Backoff(self._transport.settings.retry, self._settings.deadline)

    def _count(self, tries: Backoff) -> Steps[int]:
        """Return how many partitions there are to choose from; 0 if it is not this producer that chooses."""
        if self._runtime != runtime():
            self._begin()
        if self._settings.partition is not None or not self._idempotent:
            return 0
        # Everybody takes it: who came first goes on first, so that records of one key stay in order.
        turn = self._counting
        yield from _take(turn, tries)
        try:
            known = self._partitions
            if known > 0 and time.monotonic() - self._counted < _COUNT_AGE_MAX:
                return known
            return (yield from self._look_up(known, tries.left()))
        finally:
            turn.give_back()

    def _look_up(self, known: int, deadline: float) -> Steps[int]:
        """Ask how many partitions there are."""
        request = Request("GET", f"/admin/topics/{segment(self._topic)}", deadline=deadline)
        try:
            topic = yield from self._transport.json(request)
            known = int(topic["partition_count"])
            self._partitioner = topic.get("config", {}).get("partitioner")
        except PubsubError:
            if known == 0:
                raise
            # Few topics grow: the number of before will do until it is asked for again.
        self._partitions, self._counted = known, time.monotonic()
        return known

    def _send(self, partition: Optional[int], count: int, body: bytes, tries: Backoff) -> Steps[Reply]:
        delay = self._settings.delay
        request = Request(
            "POST",
            f"/topics/{segment(self._topic)}/publish",
            {
                "acks": self._settings.acks,
                "timeout_ms": round(self._settings.commit_timeout * 1000),
                "partition": partition,
                "partitioner": self._partitioner,
                "delay_ms": max(1, round(delay * 1000)) if delay else None,
            },
            body,
            repeatable=self._idempotent,
            patience=self._settings.commit_timeout + _ANSWER_SLACK,
            deadline=tries.left(),
        )
        if not self._idempotent or partition is None:
            return (yield from self._transport.send(request))
        lane = self._lanes.setdefault(partition, _Lane())
        yield from _take(lane.turn, tries)
        try:
            request = replace(request, headers=lane.begin(count), deadline=tries.left())
            reply = yield from self._transport.send(request)
            lane.stored(count)
            return reply
        except (OutcomeUnknown, MalformedAnswer, Unavailable):
            # Also when nothing was done: a broker that lacks earlier records of this producer takes only a higher epoch.
            raise
        except PubsubError as error:
            if not (isinstance(error, Refused) and error.code in _SEQUENCE_CONFLICTS):
                lane.refused()
            # A topic whose partitioner was changed reports an invalid partition.
            if isinstance(error, (TopicNotFound, PartitionNotFound, ValidationFailed)):
                self._partitions = 0
            raise
        finally:
            lane.turn.give_back()


def _take(turn: Turn, tries: Backoff) -> Steps[None]:
    """Wait for a turn; raise Unavailable if nothing may be tried any more once it came."""
    in_time = tries.left() > 0
    yield turn
    if in_time and tries.left() == 0:
        turn.give_back()
        raise Unavailable(0, tries.elapsed(), "the deadline passed while waiting for earlier publishes")


def _pieces(indices: Sequence[int], wires: Sequence[bytes]) -> Iterable[list[int]]:
    piece: list[int] = []
    size = 0
    for index in indices:
        grown = len(wires[index])
        if piece and (len(piece) >= _RECORDS_MAX or size + grown > _BYTES_MAX):
            yield piece
            piece, size = [], 0
        piece.append(index)
        size += grown
    if piece:
        yield piece


def as_records(records: Iterable[Any]) -> list[NewRecord]:
    """Take plain values for records without a key. One value that Python could iterate over is not many."""
    if isinstance(records, (str, bytes, bytearray, memoryview, Mapping)) or not isinstance(records, Iterable):
        kind = type(records).__name__
        raise TypeError(f"publish_many was given a single value of type {kind}: pass a list, or use publish")
    return [record if isinstance(record, NewRecord) else NewRecord(record) for record in records]


class Producer:
    """Publishes to one topic. Threads may share it; it has one request a partition under way."""

    def __init__(self, core: ProducerCore, http: httpx.Client) -> None:
        self._core = core
        self._http = http

    @checks.named_options
    def publish(
        self, value: Any, *, key: Union[str, bytes, None] = None, headers: Optional[Mapping[str, Any]] = None
    ) -> Delivery:
        """Publish one record and wait as `acks` says.

        Raises OutcomeUnknown if it may or may not be published; after any other error it certainly is not.
        """
        return run(self._core.publish(NewRecord(value, key, headers)), self._http)

    def publish_many(self, records: Iterable[Any]) -> list[Delivery]:
        """Publish many records (`NewRecord`, or plain values); the answer has their order.

        Raises PartlyPublished if a request failed after another one succeeded.
        """
        return run(self._core.publish_many(as_records(records)), self._http)


class AsyncProducer:
    """Publishes to one topic. Tasks may share it; it has one request a partition under way."""

    def __init__(self, core: ProducerCore, http: httpx.AsyncClient) -> None:
        self._core = core
        self._http = http

    @checks.named_options
    async def publish(
        self, value: Any, *, key: Union[str, bytes, None] = None, headers: Optional[Mapping[str, Any]] = None
    ) -> Delivery:
        """As `Producer.publish`."""
        return await run_async(self._core.publish(NewRecord(value, key, headers)), self._http)

    async def publish_many(self, records: Iterable[Any]) -> list[Delivery]:
        """As `Producer.publish_many`."""
        return await run_async(self._core.publish_many(as_records(records)), self._http)
