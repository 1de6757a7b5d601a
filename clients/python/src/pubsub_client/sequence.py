"""One partition as an idempotent producer sees it. One request is in flight, and the publishes that wait for it share the next one.

There is no background thread: the caller that has the turn sends for those behind it.
"""

from __future__ import annotations

import uuid
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import islice

from .errors import PubsubError, Refused, Unavailable, copy_of
from .json_form import to_json
from .records import Delivery, NewRecord
from .retry import Backoff
from .sending import Sending
from .steps import Steps, Turn

#: The most records in one request.
RECORDS_MAX = 1_000
#: A combined body stays well below the 1 MB that proxies commonly allow.
_COMBINED_BYTES_MAX = 256 << 10
#: A request has the earliest deadline of its calls. Each must keep this share of its remaining time.
_TIME_SHARE_MIN = 0.9
_SEQUENCE_MAX = 2**32 - 1
_EPOCH_MAX = 2**16 - 1
#: The broker has seen the sequence. Reusing it could get other records acknowledged as duplicates, without being stored.
_SEQUENCE_CONFLICTS = ("DUPLICATE_SEQUENCE", "PRODUCER_FENCED")
#: Rejections that do not depend on the records.
_GENERAL_REJECTIONS = (*_SEQUENCE_CONFLICTS, "UNAUTHENTICATED", "FORBIDDEN", "TOPIC_NOT_FOUND", "STORAGE_FULL")


@dataclass(frozen=True)
class Body:
    """The JSON of a record or a request, with and without the trace headers that the client added."""

    traced: bytes
    untraced: bytes

    @staticmethod
    def of(traced: NewRecord, given: NewRecord) -> Body:
        wire = to_json(traced.wire())
        return Body(wire, wire if traced is given else to_json(given.wire()))

    def keyed(self, idempotency_key: str) -> Body:
        """Return a record with its idempotency key, as it is sent among others."""
        start = b'{"idempotency_key":' + to_json(idempotency_key) + b","
        traced = start + self.traced[1:]
        return Body(traced, traced if self.traced is self.untraced else start + self.untraced[1:])

    @staticmethod
    def joined(records: Sequence[Body]) -> Body:
        traced = b'{"records":[' + b",".join(record.traced for record in records) + b"]}"
        if all(record.traced is record.untraced for record in records):
            return Body(traced, traced)
        return Body(traced, b'{"records":[' + b",".join(record.untraced for record in records) + b"]}")


@dataclass(frozen=True)
class Publish:
    """The records of one request."""

    records: Sequence[Body]
    #: Otherwise the body is the only record itself.
    is_list: bool
    sending: Sending
    tries: Backoff
    #: The idempotency key of each record, if they have any.
    keys: Sequence[str] = ()


@dataclass(frozen=True)
class Position:
    """The place of a request in its partition's sequence."""

    partition: int
    headers: Mapping[str, str]
    #: The sequence number after its records.
    end: int
    #: Whether an interrupted caller has sent the request before.
    is_repeat: bool = False


class _Call:
    """A publish and its result."""

    def __init__(self, publish: Publish) -> None:
        self.publish = publish
        self.size = sum(len(record.traced) for record in publish.records)
        #: A call that never had time still gets one attempt.
        self.had_time = publish.tries.left() > 0
        #: Whether it may share a request with earlier calls.
        self.may_join = True
        self.result: list[Delivery] | PubsubError | None = None
        self.is_cancelled = False

    @property
    def is_waiting(self) -> bool:
        return self.result is None and not self.is_cancelled


class Sequencer:
    """Orders, numbers and combines the publishes to one partition. `send` makes one request."""

    def __init__(self, partition: int, send: Callable[[Publish, Position | None], Steps[list[Delivery]]]) -> None:
        self._partition = partition
        self._send = send
        #: Guards everything below, except that any caller may append to `_calls`.
        self.turn = Turn()
        self._calls: list[_Call] = []
        self._id = uuid.uuid4()
        self._epoch = 0
        self.sequence = 0
        #: The last request may have been stored, or the broker may expect another sequence.
        self._uncertain = False
        #: The request in flight. It is still set for the next caller if its sender was interrupted.
        self._unfinished: tuple[list[_Call], Position] | None = None

    def publish(self, publish: Publish) -> Steps[list[Delivery]]:
        """Publish records after all earlier ones."""
        call = _Call(publish)
        try:
            self._calls.append(call)
            yield self.turn
            try:
                while call.result is None:
                    yield from self._send_next()
            finally:
                self.turn.give_back()
        finally:
            call.is_cancelled = call.result is None

        if isinstance(call.result, PubsubError):
            raise call.result
        return call.result

    def _send_next(self) -> Steps[None]:
        if self._unfinished:
            calls, position = self._unfinished
            # Only the same request is recognized as a duplicate, so it keeps the records of cancelled calls.
            if any(call.is_waiting for call in calls):
                yield from self._settle(calls, replace(position, is_repeat=True))
        elif calls := self._next_calls():
            # A record with an idempotency key has no sequence number. It is here so that records of one key stay in order.
            yield from self._settle(calls, self._begin(calls) if calls[0].publish.sending.idempotency_key is None else None)

        self._unfinished = None
        while self._calls and not self._calls[0].is_waiting:
            del self._calls[0]

    def _next_calls(self) -> list[_Call]:
        """Return the oldest calls that can share a request. Fail those whose deadline passed while they waited."""
        calls: list[_Call] = []
        records = size = 0
        for call in self._calls:
            if call.is_waiting and call.had_time and call.publish.tries.left() == 0:
                call.result = too_late(call.publish.tries)
            if not call.is_waiting:
                continue

            records += len(call.publish.records)
            size += call.size
            if calls and (records > RECORDS_MAX or size > _COMBINED_BYTES_MAX or not _can_follow(calls[0], call)):
                break
            calls.append(call)
        return calls

    def _begin(self, calls: list[_Call]) -> Position:
        """Number the records of a request that is about to be sent."""
        count = sum(len(call.publish.records) for call in calls)
        if self._uncertain or self.sequence + count > _SEQUENCE_MAX:
            # A higher epoch also fences what may still be in flight.
            self.sequence, self._epoch = 0, self._epoch + 1
            if self._epoch > _EPOCH_MAX:
                self._id, self._epoch = uuid.uuid4(), 0

        headers = {"producer-id": str(self._id), "producer-epoch": str(self._epoch), "producer-seq": str(self.sequence)}
        return Position(self._partition, headers, self.sequence + count)

    def _settle(self, calls: list[_Call], position: Position | None) -> Steps[None]:
        """Send one request, and either give each call its result or divide the calls for smaller requests."""
        if position:
            self._uncertain, self._unfinished = True, (calls, position)
        try:
            deliveries = iter((yield from self._send(_combined(calls), position)))
        except PubsubError as error:
            # Other errors leave it set, even if nothing was done: a broker that lacks earlier records accepts only a higher epoch.
            if position and isinstance(error, Refused) and error.code not in _SEQUENCE_CONFLICTS:
                self._uncertain = False

            if len(calls) > 1 and isinstance(error, Refused) and error.code not in _GENERAL_REJECTIONS:
                # Nothing was stored. Halving finds the calls that the broker rejects on their own.
                calls[len(calls) // 2].may_join = False
            else:
                for call in calls:
                    call.result = copy_of(error)
        else:
            if position:
                self.sequence, self._uncertain = position.end, False
            for call in calls:
                call.result = list(islice(deliveries, len(call.publish.records)))


def too_late(tries: Backoff) -> Unavailable:
    """Return the error of a publish that was not sent."""
    return Unavailable(0, tries.elapsed(), "the deadline passed while waiting for earlier publishes")


def _can_follow(first: _Call, call: _Call) -> bool:
    shorter, longer = sorted([first.publish.tries.left(), call.publish.tries.left()])
    return call.may_join and call.publish.sending.can_share(first.publish.sending) and shorter >= _TIME_SHARE_MIN * longer


def _combined(calls: list[_Call]) -> Publish:
    if len(calls) == 1:
        return calls[0].publish

    # One call's large record must not cost the others their trace headers.
    records = [Body(record.traced, record.traced) for call in calls for record in call.publish.records]
    keys = [key for call in calls for key in call.publish.keys]
    return Publish(records, True, calls[0].publish.sending, min((call.publish.tries for call in calls), key=Backoff.left), keys)
