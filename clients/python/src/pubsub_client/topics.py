"""Consuming all topics that a selector matches.

Brokers assign the partitions, and return an opaque position with which any of them continues. A poll releases the partitions that
are meant for other members, so finished records are committed before each one.
"""

from __future__ import annotations

import logging
import time
from collections import deque
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from . import cooldown
from .errors import (
    UNNAMED,
    MemberFenced,
    OutcomeUnknown,
    Refused,
    TakenOver,
    TopicNotFound,
    Unavailable,
)
from .gaps import READ_MS, is_rewound, report_gap
from .member import Member
from .options import WAIT_MAX, ConsumerSettings, start_for_brokers
from .records import Record, is_superseded, place_of
from .selection import SELECTORS
from .session import LEAVE_PATIENCE, Heartbeats, leave
from .steps import Steps
from .stopping import Block
from .tracing import receiving
from .transport import Reply, Request, Transport

_LOG = logging.getLogger("pubsub_client")
#: Seconds that a poll may take beyond its wait: the broker may first have to join topics, and to commit their start offsets.
_RESPONSE_SLACK = 10.0
#: A broker that lags behind may not know a topic or an offset yet, so the poll is repeated at this many others.
_STALE_RETRIES = 2
_STALE = ("TOPIC_NOT_FOUND", "OFFSET_OUT_OF_RANGE")

#: A topic's name and a partition.
_Partition = tuple[str, int]


class TopicsCore:
    """The steps of consuming a selector. It has the interface of `ConsumerCore`."""

    def __init__(self, transport: Transport, selector: str, settings: ConsumerSettings) -> None:
        if isinstance(settings.start, int):
            raise TypeError(f"start is {settings.start}, but offsets differ between topics: use earliest, latest or a time")
        if not settings.standby:
            raise ValueError("standby=False needs a single topic: a selector may match free partitions later")

        self.transport = transport
        self.block = Block()
        self._selector = selector
        self._settings = settings
        self._member = Member(settings.group, settings.consumer)
        self._heartbeats = Heartbeats(transport, self._member, settings.work_timeout)
        #: The highest epoch of any topic; None outside a group.
        self._epoch: int | None = None
        #: Whether a poll got no response. It may have joined topics in a later epoch.
        self._is_epoch_stale = False
        #: A third of the session timeout, in seconds.
        self._interval = 0.0
        #: Where the next poll continues. None is the committed offsets, or the start.
        self._position: str | None = None
        #: The entries of the last response's `topics`, by name.
        self._topics: dict[str, Mapping[str, Any]] = {}
        self._waiting: deque[Record] = deque()
        #: The records that the caller is processing.
        self._returned: list[Record] = []
        #: The last finished offset of each partition, until it is committed.
        self._finished: dict[_Partition, int] = {}
        #: The time of the last poll, and of the one that brought the last returned record of each partition.
        self._polled_ms: str | None = None
        self._read_ms: dict[_Partition, str | None] = {}
        self._committed_at = time.monotonic()

    def assignment(self) -> dict[str, list[int]]:
        """Return the partitions that the last poll read in each matching topic."""
        topics = {} if self._member.is_taken_over else self._topics
        return {name: [part["partition"] for part in topic["partitions"]] for name, topic in topics.items()}

    def poll(self) -> Steps[list[Record]]:
        """Wait for records. There are none at the end of the wait."""
        return receiving(self.transport, self._settings.group, self._receive(self._settings.max_records))

    def next(self) -> Steps[Record]:
        """Wait for one record."""
        while True:
            if records := (yield from receiving(self.transport, self._settings.group, self._receive(1))):
                return records[0]

    def seek(self, partition: int, offset: int) -> None:
        """Fail, because a partition number does not identify a topic."""
        raise ValueError(f"seek needs a single topic, but this consumer reads {self._selector}")

    def _receive(self, count: int) -> Steps[list[Record]]:
        self.block.check()
        self._finish()
        try:
            with self._member.acting():
                if self._waiting and time.monotonic() - self._committed_at >= self._interval:
                    yield from self._auto_commit()
                if not self._waiting:
                    yield from self._fetch()
        except BaseException:
            # The caller may never come back.
            self._heartbeats.rest()
            raise

        if self._waiting and self._epoch is not None:
            yield from self._heartbeats.begin(self._membership(), self._interval)
        else:
            self._heartbeats.rest()
        self._returned = [self._waiting.popleft() for _ in range(min(count, len(self._waiting)))]
        self._read_ms.update({(record.topic, record.partition): self._polled_ms for record in self._returned})
        return list(self._returned)

    def _finish(self) -> None:
        if self._member.name is not None:
            self._finished.update({(record.topic, record.partition): record.offset for record in self._returned})
        self._returned = []

    def _membership(self) -> dict[str, Any]:
        return {"topics": self._selector, **self._member.fields(self._epoch)}

    def _fetch(self) -> Steps[None]:
        """Poll until there are records, or until the wait is over and no backlog is left to scan."""
        end = time.monotonic() + self._settings.wait
        if self._settings.group is not None and self._epoch is None:
            # Without an epoch, this takes over the name from an earlier process.
            joined = yield from self.transport.as_member("/subscribe", self._membership(), SELECTORS)
            self._epoch = joined["member_epoch"]

        while True:
            yield from self._auto_commit()

            # The first poll does not wait: if its response were lost, `latest` would move.
            position, asked = self._position, time.monotonic()
            wait_max = self._interval if self._settings.group is not None else WAIT_MAX
            wait = 0.0 if position is None else min(max(end - asked, 0.0), wait_max)
            reply = yield from self._request(wait)
            self._polled_ms = reply.answer.headers.get(READ_MS)
            self._accept(reply.json())
            yield from self.transport.learn()

            has_moved = self._position != position
            has_backlog = any(part["lag"] for topic in self._topics.values() for part in topic["partitions"])
            if self._waiting or (time.monotonic() >= end and not (has_moved and has_backlog)):
                return
            if not has_moved and time.monotonic() - asked < wait / 2:
                # A broker that is stopping responds at once.
                yield from self.transport.pass_over(reply.broker)

    def _request(self, wait: float) -> Steps[Reply]:
        query: dict[str, object] = {
            "topics": self._selector,
            "from": start_for_brokers(self._settings.start),
            "position": self._position,
            "max_records": self._settings.max_records,
            "timeout_ms": round(wait * 1000),
            "prefer_replica": self._settings.prefer_replica,
            **self._settings.filter,
            **self._member.fields(None),
        }
        request = self.transport.formatted(Request("GET", "/poll", query, patience=wait + _RESPONSE_SLACK, feature=SELECTORS))

        self._is_epoch_stale = True
        for _ in range(_STALE_RETRIES):
            try:
                return (yield from self.transport.send(request))
            except Refused as error:
                if error.code not in _STALE:
                    raise
                yield from self.transport.pass_over(error.broker)
        return (yield from self.transport.send(request))

    def _accept(self, polled: Mapping[str, Any]) -> None:
        for gap in polled.get("gaps", ()):
            if is_rewound(gap):
                self._finished = {at: offset for at, offset in self._finished.items() if at[0] != gap["topic"]}
            report_gap(gap, self._selector, self._settings.group, self._settings.on_gap)

        topics = {topic["topic"]: topic for topic in polled["topics"]}
        for name, topic in topics.items():
            if topic.get("error") and not self._topics.get(name, {}).get("error"):
                _LOG.warning("cannot read all of %s; retrying with each poll: %s", name, topic["error"])
        for warning in filter(cooldown.is_due, polled.get("warnings", ())):
            _LOG.warning("%s", warning)

        self._finished = {at: offset for at, offset in self._finished.items() if self._is_due(at, offset, topics.get(at[0]))}
        self._topics = topics
        self._position = polled["position"]
        self._interval = polled["session_timeout_ms"] / 3000
        self._epoch = polled["member_epoch"] if self._settings.group is not None else None
        self._is_epoch_stale = False

        self._read_ms = {at: ms for at, ms in self._read_ms.items() if at[0] in topics}
        records = (Record.of(wire["topic"], wire, topics[wire["topic"]]["topic_id"]) for wire in polled["records"])
        self._waiting.extend(filter(self._is_new, records))

    def _is_new(self, record: Record) -> bool:
        """After a rewind, brokers also return the records that are finished but not committed."""
        at = (record.topic, record.partition)
        if record.offset > self._finished.get(at, -1):
            return True
        if (read_ms := self._read_ms.get(at)) and record.timestamp_ms > int(read_ms):
            # The log has lost the finished record, and another one has its offset.
            del self._finished[at]
            return True
        return False

    def _is_due(self, at: _Partition, offset: int, topic: Mapping[str, Any] | None) -> bool:
        """Return whether a finished offset is still to be committed, given its topic's entry in a new response."""
        name, partition = at
        if topic is None or topic["topic_id"] != self._topics[name]["topic_id"]:
            return False
        for part in topic["partitions"]:
            if part["partition"] == partition:
                return bool(part["committed"] < offset)

        # The partition is unavailable, or belongs to another member. A manual commit must report the latter.
        return bool(topic.get("error")) or not self._settings.auto_commit

    def _rewind(self) -> None:
        """Continue at the committed offsets. The position is opaque, so it cannot be moved back in one partition."""
        self._position = None
        self._waiting.clear()

    def commit(self, record: Record | None) -> Steps[None]:
        """Commit up to a record, or everything that was returned."""
        if self._member.name is None:
            raise ValueError(UNNAMED)
        if record is None:
            self._finish()
            due = dict(self._finished)
        else:
            partition, offset = place_of(record, self._selector, self._topics)
            if is_superseded(record, self._topics[record.topic]["topic_id"]):
                return
            due = {(record.topic, partition): offset}

        with self._member.acting():
            fenced = yield from self._commit_each(due)

        # Their records are read again.
        self._finished = {at: offset for at, offset in self._finished.items() if at not in fenced}
        self._returned = [returned for returned in self._returned if (returned.topic, returned.partition) not in fenced]
        if fenced:
            raise next(iter(fenced.values()))

    def _auto_commit(self) -> Steps[None]:
        """Commit the finished records. A fenced commit is repeated if the next poll gets the partition back."""
        if self._settings.auto_commit:
            owned = {(name, partition) for name, partitions in self.assignment().items() for partition in partitions}
            for at, offset in [(at, offset) for at, offset in self._finished.items() if at in owned]:
                try:
                    yield from self._commit_each({at: offset})
                except Refused as error:
                    # A pattern stops matching a topic whose grant is revoked.
                    if error.code != "FORBIDDEN":
                        raise
                    _LOG.warning("could not commit partition %s of %s up to offset %s: %s", at[1], at[0], offset, error)
        self._committed_at = time.monotonic()

    def _commit_each(self, due: Mapping[_Partition, int]) -> Steps[dict[_Partition, MemberFenced]]:
        """Commit offsets, and return the errors of the partitions that this member no longer owns."""
        fenced: dict[_Partition, MemberFenced] = {}
        for at, offset in due.items():
            try:
                yield from self._commit_to(at, offset)
            except TakenOver:
                raise
            except MemberFenced as error:
                _LOG.info("could not commit partition %s of %s up to offset %s: %s", at[1], at[0], offset, error)
                fenced[at] = error
                self._rewind()
                continue
            except Refused:
                # Repeating this commit would fail every later poll, for all topics.
                self._finished.pop(at, None)
                raise
            if self._finished.get(at, offset + 1) <= offset:
                del self._finished[at]
        return fenced

    def _commit_to(self, at: _Partition, offset: int) -> Steps[None]:
        name, partition = at
        topic = self._topics[name]
        body = {"topic": name, "topic_id": topic["topic_id"], "partition": partition, "offset": offset}
        # The offsets of a deleted topic were deleted with it.
        with suppress(TopicNotFound):
            body |= self._member.fields(topic["member_epoch"])
            yield from self.transport.as_member("/commit", body, SELECTORS, self._read_ms.get(at))

    def close(self) -> Steps[None]:
        """Leave the group. The records that were returned last are unfinished, and are returned again if the consumer continues."""
        self._waiting.extendleft(reversed(self._returned))
        self._returned = []

        try:
            if not self._member.is_taken_over:
                with self._member.acting():
                    yield from leave(self.transport, self._prepare_to_leave(), self._end_membership)
        finally:
            self._heartbeats.stop()

    def _prepare_to_leave(self) -> Steps[None]:
        yield from self._auto_commit()
        if self._epoch is None or not self._is_epoch_stale:
            return

        # Memberships of a later epoch end only if the request to leave names that epoch.
        renewal = Request("POST", "/subscribe", body=self._membership(), patience=LEAVE_PATIENCE, deadline=0.0)
        with suppress(Unavailable, OutcomeUnknown):
            self._epoch = max(self._epoch, (yield from self.transport.json(renewal))["member_epoch"])

    def _end_membership(self) -> Mapping[str, Any] | None:
        """Forget the membership, and return the body of the request that ends it."""
        if self._epoch is None:
            return None
        member = {"topics": self._selector, **self._member.leaving(self._epoch)}
        self._epoch = None
        self._topics = {name: {**topic, "partitions": []} for name, topic in self._topics.items()}
        self._rewind()
        return member
