"""Publishing: once each, to whichever broker answers."""

from __future__ import annotations

import functools
import logging
import random
import time
import uuid
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from typing import Any, Iterable, Literal, Mapping, Optional, Sequence, Union

import httpx

from . import checks, cooldown
from .errors import (
    MalformedAnswer,
    PartitionNotFound,
    PubsubError,
    RecordTooLarge,
    Refused,
    TopicNotFound,
    ValidationFailed,
)
from .records import Delivery, NewRecord, Record, copy_to_publish, partition_of_key
from .retry import Backoff
from .sending import DELAY_MAX, Sending, lacks_deduplication
from .sequence import RECORDS_MAX, Body, Position, Publish, Sequencer, too_late
from .steps import Steps, Turn, run, run_async, runtime
from .tracing import spans_of
from .transport import Reply, Request, Transport, segment

Acks = Literal["all", "leader", "none"]
_LOG = logging.getLogger("pubsub_client")
#: How much longer than the broker's own limit an answer is waited for, in seconds.
_ANSWER_SLACK = 2.0
#: About the most bytes of one request of `publish_many`.
_BYTES_MAX = 1 << 20
#: A topic may grow: how many partitions it has is learned again after so many seconds, for the same key must go where
#: everybody else's goes.
_COUNT_AGE_MAX = 60.0
#: The lane of the records that have only an idempotency key. Brokers choose their partitions.
_ANY_PARTITION = -1
#: Longest wait that brokers take, in seconds.
_COMMIT_TIMEOUT_MAX = 60
#: After a cluster has refused an idempotency key as unsupported, none is generated for this many seconds.
_UPGRADE_CHECK_EVERY = 60.0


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
    acks: Acks = "all"
    #: The partition; without one it is chosen by key, or in turn.
    partition: Optional[int] = None
    #: How long the leader waits for its followers before it says that the outcome is not known.
    commit_timeout: float = 5.0
    #: Publishes again when the outcome of a try is not known, and has brokers store every record once all the same.
    #: Needs `acks="all"`; with others it does nothing.
    idempotent: bool = True
    #: For how long tries may begin, the wait for earlier records of the same partition included; None is the client's own deadline.
    deadline: Optional[float] = None
    #: The delay of records that have none of their own, at most 30 days. Needs `acks="all"`. 0 is no delay.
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
            checks.seconds("delay", self.delay, DELAY_MAX)
            if self.delay and self.acks != "all":
                raise ValueError(f"acks is {self.acks!r}: a delay requires acks='all'")


class ProducerCore:
    """The steps of publishing to one topic, for threads and for asyncio."""

    def __init__(self, transport: Transport, topic: str, settings: ProducerSettings) -> None:
        checks.text("topic", topic)
        self._transport = transport
        self._topic = topic
        self._settings = settings
        self._idempotent = settings.idempotent and settings.acks == "all"
        self._default = Sending.of(None, settings.delay, None)
        self._generate_keys_from = 0.0
        self._begin()
        self._partitions = 0
        #: The topic's partitioner, once it is known.
        self._partitioner: Optional[str] = None
        self._counted = 0.0
        self._next_turn = random.randrange(1 << 16)

    def _begin(self) -> None:
        """Begin with new ids and turns. A process that is forked must not go on with those of its parent: brokers would take its
        records for the parent's, and turns that were held stay so."""
        self._lanes: dict[int, Sequencer] = {}
        self._counting = Turn()
        self._runtime = runtime()

    def publish(self, records: Sequence[NewRecord], *, is_batch: bool) -> Steps[list[Delivery]]:
        """Publish a batch, or a single record, in a span if the application is traced."""
        if self._runtime != runtime():
            self._begin()
        publish = functools.partial(self._publish_many if is_batch else self._publish_one, records)
        spans = spans_of(self._transport, self._topic) if records else None
        return (yield from spans.send(records, publish) if spans else publish(records))

    def _publish_one(self, given: Sequence[NewRecord], records: Sequence[NewRecord]) -> Steps[list[Delivery]]:
        [record] = records
        body, sending = Body.of(record, given[0]), self._sending(record)
        tries = self._tries()
        partitions = (yield from self._count(tries)) if _is_ordered(record, sending) else 0
        partition = self._place(record, sending, partitions, self._turn() if record.key is None else 0)
        return (yield from self._deliver(partition, Publish([body], False, sending, tries, _keys([sending]))))

    def _publish_many(self, given: Sequence[NewRecord], records: Sequence[NewRecord]) -> Steps[list[Delivery]]:
        """Publish records, in as few requests as fit; those of one key stay in order."""
        # All before the first is sent: an invalid record must not leave the others half published.
        wires = [Body.of(record, given[index]) for index, record in enumerate(records)]
        sendings = [self._sending(record) for record in records]
        shares: dict[Optional[int], list[int]] = {}
        partitions = (yield from self._count(self._tries())) if any(map(_is_ordered, records, sendings)) else 0
        turn = self._turn()
        for index, record in enumerate(records):
            shares.setdefault(self._place(record, sendings[index], partitions, turn), []).append(index)
        deliveries: list[Optional[Delivery]] = [None] * len(records)
        try:
            for partition, indices in shares.items():
                for piece in _pieces(indices, wires, sendings):
                    try:
                        sent = yield from self._send_piece(partition, [wires[at] for at in piece], [sendings[at] for at in piece])
                    except ValidationFailed as error:
                        raise _renumbered(error, piece) from None
                    for index, delivery in zip(piece, sent):
                        deliveries[index] = delivery
        except PubsubError as error:
            if any(delivery is not None for delivery in deliveries):
                raise PartlyPublished(deliveries, error) from error
            raise
        return [delivery for delivery in deliveries if delivery is not None]

    def _sending(self, record: NewRecord) -> Sending:
        """Return how a record is sent; raise for invalid options."""
        if record.idempotency_key is None and record.delay is None and record.at is None:
            return self._default
        sending = Sending.of(record.idempotency_key, record.delay, record.at)
        if record.delay is None and record.at is None:
            return replace(sending, delay=self._settings.delay)
        if sending.is_delayed and self._settings.acks != "all":
            raise ValueError(f"acks is {self._settings.acks!r}: a delay requires acks='all'")
        return sending

    def _send_piece(self, partition: Optional[int], wires: list[Body], sendings: list[Sending]) -> Steps[list[Delivery]]:
        sending, keys = sendings[0], _keys(sendings)
        is_list = len(keys) != 1 and not sending.is_delayed
        return self._deliver(partition, Publish(wires, is_list, sending, self._tries(), keys))

    def _deliver(self, partition: Optional[int], publish: Publish) -> Steps[list[Delivery]]:
        """Publish records, and return one delivery for each."""
        if self._idempotent and not publish.sending.is_delayed:
            partition = _ANY_PARTITION if partition is None else partition
            lane = self._lanes.get(partition) or self._lanes.setdefault(partition, Sequencer(partition, self._send))
            deliveries = yield from lane.publish(publish)
        else:
            deliveries = yield from self._send(publish, None)
        yield from self._transport.learn()
        return deliveries

    def _deliveries_of(self, reply: Reply, publish: Publish) -> list[Delivery]:
        sending, count = publish.sending, len(publish.records)
        response = reply.json()
        # Only requests that are safe to repeat are repeated after an unknown outcome, so none is possibly duplicated.
        if sending.is_delayed:
            duplicate = sending.idempotency_key is not None and bool(response.get("duplicate"))
            # A warning about a generated key would mean nothing to the caller.
            warnings: tuple[str, ...] = () if sending.idempotency_key is None else tuple(response.get("warnings") or ())
            for warning in warnings:
                if cooldown.is_due(self._topic, warning):
                    _LOG.warning("topic %s: %s", self._topic, warning)
            return [Delivery(None, None, reply.retries, False, int(response["due_ms"]), duplicate, response.get("id"), warnings)]
        results = response.get("results", []) if publish.is_list else [response]
        if len(results) != count:
            raise MalformedAnswer(reply.broker, f"{count} records were sent, but the response has {len(results)} results")
        due_ms = None if sending.delay is None else round(time.time() * 1000)
        duplicates = [bool(publish.keys and result.get("duplicate")) for result in results]
        return [Delivery(int(it["partition"]), int(it["offset"]), reply.retries, False, due_ms, was) for it, was in zip(results, duplicates)]

    def _place(self, record: NewRecord, sending: Sending, partitions: int, turn: int) -> Optional[int]:
        """Choose a record's partition, if this producer is the one to choose."""
        if partitions == 0 or not _is_ordered(record, sending):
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
            self._partitioner = topic.get("config", {}).get("partitioner", "crc32c")
        except PubsubError:
            if known == 0:
                raise
            # Few topics grow: the number of before will do until it is asked for again.
        self._partitions, self._counted = known, time.monotonic()
        return known

    def _send(self, publish: Publish, position: Optional[Position]) -> Steps[list[Delivery]]:
        """Send one request."""
        sending, tries = publish.sending, publish.tries
        request = Request(
            "POST",
            f"/topics/{segment(self._topic)}/publish",
            {
                "acks": self._settings.acks,
                "timeout_ms": round(self._settings.commit_timeout * 1000),
                # Brokers choose the partition of a record with an idempotency key, so that every repeat goes to the same one.
                "partition": self._settings.partition,
                **sending.query(),
            },
            repeatable=False,
            patience=self._settings.commit_timeout + _ANSWER_SLACK,
            deadline=tries.left(),
        )
        records = list(map(Body.keyed, publish.records, publish.keys)) if len(publish.keys) > 1 else publish.records
        body = Body.joined(records) if publish.is_list else records[0]

        if position:
            reply = yield from self._send_in_sequence(request, body, position)
        elif len(publish.keys) > 1:
            reply = yield from self._post(replace(request, repeatable=True), body)
        elif sending.idempotency_key is not None:
            reply = yield from self._post(_with_key(request, sending.idempotency_key), body)
        elif sending.is_delayed and self._idempotent:
            reply = yield from self._send_with_generated_key(request, body, tries)
        else:
            reply = yield from self._post(request, body)
        return self._deliveries_of(reply, publish)

    def _post(self, request: Request, body: Body) -> Steps[Reply]:
        """Send a body. Trace headers must not make a publish fail, and only brokers know the topic's current size limit."""
        try:
            return (yield from self._transport.send(replace(request, body=body.traced)))
        except RecordTooLarge:
            if body.untraced == body.traced:
                raise
        return (yield from self._transport.send(replace(request, body=body.untraced)))

    def _send_with_generated_key(self, request: Request, body: Body, tries: Backoff) -> Steps[Reply]:
        """Make a delayed publish safe to retry, if the cluster supports idempotency keys."""
        if time.monotonic() >= self._generate_keys_from:
            try:
                return (yield from self._post(_with_key(request, str(uuid.uuid4())), body))
            except Refused as error:
                if not lacks_deduplication(error):
                    raise
            self._generate_keys_from = time.monotonic() + _UPGRADE_CHECK_EVERY
        return (yield from self._post(replace(request, deadline=tries.left()), body))

    def _send_in_sequence(self, request: Request, body: Body, position: Position) -> Steps[Reply]:
        query = {**request.query, "partition": position.partition, "partitioner": self._partitioner}
        request = replace(request, query=query, headers=position.headers, repeatable=True, is_repeat=position.is_repeat)
        try:
            return (yield from self._post(request, body))
        except (TopicNotFound, PartitionNotFound, ValidationFailed):
            # A topic whose partitioner was changed reports an invalid partition.
            self._partitions = 0
            raise


def _is_ordered(record: NewRecord, sending: Sending) -> bool:
    """Return whether a record waits for earlier ones of its partition. A delayed record is ordered by its due time instead, and
    the partition of one that has only an idempotency key is not known."""
    return not sending.is_delayed and (sending.idempotency_key is None or record.key is not None)


def _keys(sendings: Sequence[Sending]) -> list[str]:
    return [sending.idempotency_key for sending in sendings if sending.idempotency_key is not None]


def _renumbered(error: ValidationFailed, piece: Sequence[int]) -> ValidationFailed:
    """Name an invalid record by its index in the caller's list, and not in the request that had the records in `piece`."""
    detail = error.problem.get("detail")
    if not isinstance(detail, list) or detail[0].get("type") != "invalid_value":
        return error
    location = detail[0]["loc"]
    index = piece[int(location[2]) if "records" in location else 0]
    return ValidationFailed(error.broker, {**error.problem, "detail": [{**detail[0], "loc": ["body", "records", str(index), "value"]}]})


def _with_key(request: Request, idempotency_key: str) -> Request:
    # Brokers of 0.2.0 would ignore the header and store duplicates, but they reject the parameter.
    query = {**request.query, "dedup": True}
    return replace(request, query=query, headers={"idempotency-key": idempotency_key}, repeatable=True)


def _take(turn: Turn, tries: Backoff) -> Steps[None]:
    """Wait for a turn; raise Unavailable if nothing may be tried any more once it came."""
    in_time = tries.left() > 0
    yield turn
    if in_time and tries.left() == 0:
        turn.give_back()
        raise too_late(tries)


def _pieces(indices: Sequence[int], wires: Sequence[Body], sendings: Sequence[Sending]) -> Iterable[list[int]]:
    piece: list[int] = []
    size = 0
    for index in indices:
        grown, sending = len(wires[index].traced), sendings[index]
        is_full = len(piece) >= RECORDS_MAX or size + grown > _BYTES_MAX
        if piece and (is_full or not sending.can_share(sendings[piece[0]])):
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
    return [_as_record(record) for record in records]


def _as_record(item: object) -> NewRecord:
    if isinstance(item, Record):
        return copy_to_publish(item)
    return item if isinstance(item, NewRecord) else NewRecord(item)


class Producer:
    """Publishes to one topic. Threads may share it, and then share requests if it is idempotent."""

    def __init__(self, core: ProducerCore, http: httpx.Client) -> None:
        self._core = core
        self._http = http

    @checks.named_options
    def publish(
        self,
        value: Any,
        *,
        key: Union[str, bytes, None] = None,
        headers: Optional[Mapping[str, Any]] = None,
        idempotency_key: Optional[str] = None,
        delay: Union[float, timedelta, None] = None,
        at: Optional[datetime] = None,
    ) -> Delivery:
        """Publish one record and wait as `acks` says; `NewRecord` explains the options.

        Raises OutcomeUnknown if it may or may not be published; after any other error it certainly is not.
        """
        record = NewRecord(value, key, headers, idempotency_key, delay, at)
        return run(self._core.publish([record], is_batch=False), self._http)[0]

    def publish_many(self, records: Iterable[Any]) -> list[Delivery]:
        """Publish many records (`NewRecord`, records that were read, or plain values); the answer has their order.

        A record with a delay is sent in a request of its own. Raises PartlyPublished if a request failed after another one succeeded.
        """
        return run(self._core.publish(as_records(records), is_batch=True), self._http)


class AsyncProducer:
    """Publishes to one topic. Tasks may share it, and then share requests if it is idempotent."""

    def __init__(self, core: ProducerCore, http: httpx.AsyncClient) -> None:
        self._core = core
        self._http = http

    @checks.named_options
    async def publish(
        self,
        value: Any,
        *,
        key: Union[str, bytes, None] = None,
        headers: Optional[Mapping[str, Any]] = None,
        idempotency_key: Optional[str] = None,
        delay: Union[float, timedelta, None] = None,
        at: Optional[datetime] = None,
    ) -> Delivery:
        """As `Producer.publish`."""
        record = NewRecord(value, key, headers, idempotency_key, delay, at)
        return (await run_async(self._core.publish([record], is_batch=False), self._http))[0]

    async def publish_many(self, records: Iterable[Any]) -> list[Delivery]:
        """As `Producer.publish_many`."""
        return await run_async(self._core.publish(as_records(records), is_batch=True), self._http)
