"""Consuming by server-sent events: brokers push, the client goes on with `Last-Event-ID` at another one when one fails."""

from __future__ import annotations

import logging
import time
from contextlib import suppress
from dataclasses import dataclass
from types import TracebackType
from typing import Any, AsyncIterator, Iterator, Mapping, Optional, TypeVar

import httpx

from . import cooldown
from .errors import UNNAMED, MemberFenced, Refused, TakenOver, TopicNotFound
from .events import EventParser, Message
from .gaps import is_rewound, report_gap
from .json_form import from_json, with_value_texts
from .member import Member, log_start
from .options import StreamSettings, start_for_brokers
from .records import Record, is_superseded, place_of
from .selection import FILTERS, SELECTORS, Texts, is_selector, topic_text
from .session import keeping, leave
from .steps import NETWORK_ERRORS, Answer, Outcome, Pause, Steps, Try, lost, run, run_async
from .stopping import Block
from .tracing import received
from .transport import Reply, Request, Transport, judge, segment

_LOG = logging.getLogger("pubsub_client")
_MEDIA_TYPE = "text/event-stream"
#: Brokers show every few seconds that they live; one that is silent for so many seconds is given up.
_SILENCE_MAX = 20.0
#: The wait before a stream that ended is opened again, unless the broker said another one.
_REOPEN = 0.1
#: While received records are waiting, finished ones are committed this often, in seconds.
_COMMIT_EVERY = 1.0
#: Twice as many topics as a selector can match. Beyond that, those that no event has named for longest are forgotten.
_TOPICS_MAX = 2000

#: A topic's name and a partition.
_Partition = tuple[str, int]
_V = TypeVar("_V")


@dataclass(frozen=True)
class StreamEvent:
    """What a stream tells: `kind` is `record`, `control`, `rebalance`, `gap`, `warning` or what newer brokers send."""

    kind: str
    data: Mapping[str, Any]
    id: Optional[str]
    #: Of a `record`.
    record: Optional[Record] = None


class StreamCore:
    """What a stream knows, for threads and for asyncio."""

    def __init__(self, transport: Transport, topic: Texts, settings: StreamSettings) -> None:
        self.transport = transport
        self.topic = topic_text(topic)
        self._is_selector = is_selector(self.topic)
        self.settings = settings
        self.last_event_id = settings.last_event_id
        #: The member epoch in the last event about each topic.
        self._epochs: dict[str, int] = {}
        #: The topic id in the last record of each topic.
        self._topic_ids: dict[str, str] = {}
        self.block = Block()
        self._member = Member(settings.group, settings.consumer)
        self.parser = EventParser()
        self.broker = ""
        self._wait = _REOPEN
        self._first = True
        self._start = start_for_brokers(settings.start)
        #: Whether the caller sees only records, so that other events can be short.
        self._is_minimal = False
        #: Whether the caller is to be told where its group goes on instead of at the start.
        self._start_untold = settings.group is not None and self._start is not None and not settings.last_event_id
        #: The last record that was handed out and is not committed, by partition.
        self._handed: dict[_Partition, int] = {}
        #: The same for records that the caller has finished, with automatic commits.
        self._finished: dict[_Partition, int] = {}
        #: The timestamp of the last record that was handed out, by partition.
        self._read_ms: dict[_Partition, str] = {}
        self._auto_commit = settings.commit == "auto" and self._member.name is not None
        self._committed_at = time.monotonic()
        #: Partitions that a commit was refused of: what is not committed there is read again.
        self._fenced: set[_Partition] = set()

    def begin(self, records_only: bool) -> None:
        """Prepare a loop over the stream."""
        self._is_minimal = records_only and self._member.name is None
        self.finish()

    def open(self) -> Steps[None]:
        """Open the stream at whichever broker serves it."""
        if not self._first:
            yield Pause(self._wait)
        with self._member.acting():
            try:
                reply = yield from self._opened()
            except MemberFenced as error:
                if not self._epochs or isinstance(error, TakenOver):
                    raise
                # A membership that ended is begun anew.
                self._epochs.clear()
                reply = yield from self._opened()
        self.broker = reply.broker
        self.parser = EventParser()
        self._fenced.clear()
        self._first = False
        yield from self.transport.learn()

    def _opened(self) -> Steps[Reply]:
        query: dict[str, object] = {
            # For partitions that the last event does not name yet.
            "from": self._start,
            "last": self.settings.last,
            # The broker's `auto` would commit what it has sent, although the caller may never get to it.
            "commit": "manual" if self._member.name is not None else None,
            **self.settings.filter,
            **self._member.fields(self._last_epoch()),
        }
        headers = {"accept": f"{_MEDIA_TYPE}; format=minimal" if self._is_minimal else _MEDIA_TYPE, "cache-control": "no-store"}
        if self.last_event_id is not None:
            headers["last-event-id"] = self.last_event_id

        path, feature = f"/topics/{segment(self.topic)}/stream", FILTERS if self.settings.filter else None
        if self._is_selector:
            path, feature, query["topics"] = "/stream", SELECTORS, self.topic
        request = Request("GET", path, query, headers=headers, patience=_SILENCE_MAX, feature=feature)
        return (yield from self.transport.send(self.transport.formatted(request)))

    def _last_epoch(self) -> Optional[int]:
        """Return the epoch to reconnect with. Without one, the stream would take its name back from a newer process."""
        # Any value will do for a selector, which may have matched no topic yet.
        return max(self._epochs.values(), default=0 if self._is_selector and not self._first else None)

    def ended(self) -> None:
        """Note that the stream broke off or was closed: another broker is asked next."""
        self.transport.avoid(self.broker)

    def take(self, message: Message) -> Optional[StreamEvent]:
        """Take a message in; raise the error that ends the stream for good."""
        self.block.check()
        if message.id is not None:
            # Without an id, the stream resumes at its committed offsets. Brokers send an empty one if the position has outgrown it.
            self.last_event_id = message.id if message.id and not self._fenced else None
        if message.retry is not None:
            self._wait = message.retry / 1000
        if not message.data:
            return None
        try:
            data = from_json(with_value_texts(message.data))
        except ValueError:
            return None
        if not isinstance(data, dict):
            return None
        kind = message.event or "message"
        if kind == "error":
            # A token or a membership that ended has a successor, perhaps: opening the stream again tells.
            may_continue = data.get("code") in ("UNAUTHENTICATED", "MEMBER_FENCED") and not data.get("taken_over")
            if judge(int(data.get("status", 500)), data) == "no" and not may_continue:
                with self._member.acting():
                    raise Refused.of(self.broker, data)
            return None

        topic = data.get("topic", self.topic) if self._is_selector else self.topic
        if isinstance(data.get("member_epoch"), int):
            _remember(self._epochs, topic, data["member_epoch"])
        if kind == "rebalance":
            self._rebalanced(topic, data)
        if kind == "warning" and cooldown.is_due(data["message"]):
            _LOG.warning("%s", data["message"])
        if kind == "gap":
            if is_rewound(data):
                self._forget(topic)
            report_gap(data, self.topic, self.settings.group, self.settings.on_gap)
        if kind != "record":
            return StreamEvent(kind, data, message.id)

        if "topic_id" in data:
            self._note_topic_id(topic, data["topic_id"])
        record = Record.of(topic, data, data.get("topic_id"))
        if self._is_minimal and message.id is None and self.last_event_id:
            self.last_event_id += f"~{record.partition}:{record.offset}~{record.timestamp_ms}"
        if self._member.name is not None:
            self._handed[topic, record.partition] = record.offset
            self._read_ms[topic, record.partition] = str(record.timestamp_ms)
        received(self.transport, self.settings.group, [record])
        return StreamEvent(kind, data, message.id, record)

    def _note_topic_id(self, topic: str, topic_id: str) -> None:
        """Drop the pending offsets of an earlier topic with this name."""
        if self._topic_ids.get(topic) != topic_id:
            self._forget(topic)
        _remember(self._topic_ids, topic, topic_id)

    def _forget(self, topic: str) -> None:
        """Drop a topic's uncommitted offsets."""
        self._handed = {at: offset for at, offset in self._handed.items() if at[0] != topic}
        self._finished = {at: offset for at, offset in self._finished.items() if at[0] != topic}
        self._read_ms = {at: ms for at, ms in self._read_ms.items() if at[0] != topic}

    def _rebalanced(self, topic: str, data: Mapping[str, Any]) -> None:
        """Forget what was handed out of partitions that went elsewhere: others go on there, and committing it would take them
        back. One that is back, or that another connection had, is still this reader's if it is sent the next record."""
        gained = {(topic, partition) for partition in data.get("gained") or []}
        parts = data.get("partitions") or []
        held = {(topic, int(part["partition"])): int(part["next_offset"]) for part in parts}
        if parts and self._start_untold:
            self._start_untold = False
            log_start(self.settings.group, self.settings.start, parts)
        self._handed = {
            at: offset
            for at, offset in self._handed.items()
            if at[0] != topic or (at in held and (at not in gained or held[at] == offset + 1))
        }
        self._finished = {at: offset for at, offset in self._finished.items() if at in self._handed}
        self._fenced.difference_update(gained)

    def finish(self) -> None:
        """Count every record that was handed out as finished: the caller asks for more."""
        if self._auto_commit:
            self._finished = dict(self._handed)

    def is_commit_due(self, upcoming: Message) -> bool:
        """Return whether to commit before the next message: a rebalance may take partitions away."""
        return bool(self._finished) and (upcoming.event == "rebalance" or time.monotonic() - self._committed_at > _COMMIT_EVERY)

    def commit_finished(self) -> Steps[None]:
        """Commit automatically. If the membership has ended, the next rebalance shows what can still be committed."""
        for at, offset in list(self._finished.items()):
            try:
                with self._member.acting():
                    yield from self._commit_to(at, offset)
            except Refused as error:
                # A pattern stops matching a topic whose grant is revoked.
                is_revoked = self._is_selector and error.code == "FORBIDDEN"
                if is_revoked:
                    self._finished.pop(at, None)
                    self._handed.pop(at, None)
                elif isinstance(error, TakenOver) or error.code not in ("MEMBER_FENCED", "OFFSET_OUT_OF_RANGE"):
                    raise
                level = logging.WARNING if is_revoked else logging.INFO
                _LOG.log(level, "could not commit partition %s of %s up to offset %s: %s", at[1], at[0], offset, error)
        self._committed_at = time.monotonic()

    def commit(self, record: Optional[Record]) -> Steps[None]:
        """Commit up to a record, or everything that was handed out."""
        if self._member.name is None:
            raise ValueError(UNNAMED)
        due = dict(self._handed)
        if record is not None:
            partition, offset = place_of(record, self.topic, self._topic_ids)
            if is_superseded(record, self._topic_ids.get(record.topic)):
                return
            due = {(record.topic, partition): offset}
        with self._member.acting():
            yield from self._commit_each(due)

    def _commit_each(self, due: Mapping[_Partition, int]) -> Steps[None]:
        first: Optional[MemberFenced] = None
        for at, offset in due.items():
            try:
                yield from self._commit_to(at, offset)
            except TakenOver:
                raise
            except MemberFenced as error:
                first = first or error
                self._handed.pop(at, None)
                self._finished.pop(at, None)
                self._fenced.add(at)
                self.last_event_id = None
        if first is not None:
            raise first

    def _commit_to(self, at: _Partition, offset: int) -> Steps[None]:
        topic, partition = at
        body = {"topic": topic, "partition": partition, "offset": offset, **self._member.fields(self._epochs.get(topic))}
        # The offsets of a deleted topic were deleted with it. The stream itself reports the deletion.
        with suppress(TopicNotFound):
            if topic in self._topic_ids:
                yield from self.transport.as_member("/commit", {**body, "topic_id": self._topic_ids[topic]}, SELECTORS, self._read_ms.get(at))
            elif not self._is_selector:
                yield from self.transport.as_member("/commit", body)
        for uncommitted in (self._handed, self._finished):
            if uncommitted.get(at, offset + 1) <= offset:
                del uncommitted[at]

    def close(self) -> Steps[None]:
        """Commit the finished records and leave the group, so that others take its partitions over at once."""
        if self._auto_commit:
            for at, offset in self._handed.items():
                if self._finished.get(at) != offset:
                    self._move_before(at[1], offset)
            self._handed = dict(self._finished)
        if self._first or self._member.name is None or self._member.is_taken_over:
            return
        self._first = True
        yield from leave(self.transport, self.commit_finished(), self._leaving)

    def _move_before(self, partition: int, offset: int) -> None:
        """Let a stream that continues, here or from `last_event_id`, read a record again. A selector's id can only be dropped."""
        if self._is_selector or not self.last_event_id:
            self.last_event_id = None
        else:
            self.last_event_id += f"~{partition}:{offset - 1}"

    def _leaving(self) -> Optional[Mapping[str, Any]]:
        if self.settings.group is None:
            return None
        member = self._member.leaving(max(self._epochs.values(), default=None))
        return {"topics" if self._is_selector else "topic": self.topic, **member}


def _remember(by_topic: dict[str, _V], topic: str, value: _V) -> None:
    # Removed first, so that the most recent topic comes last.
    by_topic.pop(topic, None)
    by_topic[topic] = value
    if len(by_topic) > _TOPICS_MAX:
        del by_topic[next(iter(by_topic))]


def _has_backlog(response: httpx.Response) -> bool:
    """Return whether more has arrived already. With a commit per chunk, a stream would never catch up while commits are slow."""
    connection = response.extensions.get("network_stream")
    return connection is not None and bool(connection.get_extra_info("is_readable"))


class Stream:
    """A stream of records that survives its broker. Iterate over it; `close` it, or use it in a `with` block."""

    def __init__(
        self, transport: Transport, http: httpx.Client, topic: Texts, settings: StreamSettings
    ) -> None:
        self._core = StreamCore(transport, topic, settings)
        self._http = http
        self._response: Optional[httpx.Response] = None

    @property
    def last_event_id(self) -> Optional[str]:
        """Where the stream stands, as an opaque id. Pass it as `last_event_id` to continue from there, at any broker."""
        return self._core.last_event_id

    @property
    def short_event_id(self) -> Optional[str]:
        """An alias of `last_event_id`."""
        return self._core.last_event_id

    @property
    def broker(self) -> str:
        """The broker that serves the stream now."""
        return self._core.broker

    def __iter__(self) -> Iterator[Record]:
        for event in self._events(records_only=True):
            if event.record is not None:
                yield event.record

    def events(self) -> Iterator[StreamEvent]:
        """Return everything that the stream tells, records included."""
        return self._events(records_only=False)

    def _events(self, records_only: bool) -> Iterator[StreamEvent]:
        self._core.begin(records_only)
        while True:
            if self._response is None:
                self._open()
            response = self._response
            if response is None:
                return
            try:
                for chunk in response.iter_bytes():
                    for message in self._core.parser.feed(chunk):
                        if self._core.is_commit_due(message):
                            run(self._core.commit_finished(), self._http)
                        event = self._core.take(message)
                        if event is not None:
                            yield event
                            self._core.finish()
                    if not _has_backlog(response):
                        run(self._core.commit_finished(), self._http)
            except (httpx.HTTPError, httpx.StreamError) as error:
                _LOG.info("the stream from %s was interrupted: %s", self._core.broker, error)
            finally:
                self._drop()
            self._core.ended()

    def commit(self, record: Optional[Record] = None) -> None:
        """Commit everything that was handed out, or one partition up to a record."""
        run(self._core.commit(record), self._http)

    def close(self) -> None:
        """End the stream and leave the group, so that others take its partitions over at once.

        With `commit="auto"` the records before the current one are committed; call `commit` first if that one is finished too.
        Breaking out of a loop only closes the connection: iterating again continues after the last event.
        """
        self._drop()
        run(self._core.close(), self._http)

    def _drop(self) -> None:
        response, self._response = self._response, None
        if response is not None:
            response.close()

    def __enter__(self) -> "Stream":
        self._core.block.enter()
        return self

    def __exit__(
        self,
        kind: Optional[type[BaseException]],
        error: Optional[BaseException],
        trace: Optional[TracebackType],
    ) -> None:
        with self._core.block.exit(), keeping(error):
            self.close()

    def _open(self) -> None:
        try:
            run(self._core.open(), self._http, self._begin)
        except BaseException:
            # The transport may have rejected a response that had already begun.
            self._drop()
            raise

    def _begin(self, one: Try) -> Outcome:
        timeout = httpx.Timeout(one.patience, connect=one.connect_timeout)
        try:
            request = self._http.build_request(
                one.method, one.url, params=one.query, headers=one.headers, content=one.body, timeout=timeout
            )
            response = self._http.send(request, stream=True)
            if response.status_code == 200 and one.headers.get("accept", "").startswith(_MEDIA_TYPE):
                self._drop()
                self._response = response
                return Answer(200, response.headers, b"")
            try:
                body = response.read()
            finally:
                response.close()
        except NETWORK_ERRORS as error:
            return lost(error)
        return Answer(response.status_code, response.headers, body)


class AsyncStream:
    """As `Stream`, for asyncio: `async with`, `async for`."""

    def __init__(
        self, transport: Transport, http: httpx.AsyncClient, topic: Texts, settings: StreamSettings
    ) -> None:
        self._core = StreamCore(transport, topic, settings)
        self._http = http
        self._response: Optional[httpx.Response] = None

    @property
    def last_event_id(self) -> Optional[str]:
        """As `Stream.last_event_id`."""
        return self._core.last_event_id

    @property
    def short_event_id(self) -> Optional[str]:
        """As `Stream.short_event_id`."""
        return self._core.last_event_id

    @property
    def broker(self) -> str:
        """The broker that serves the stream now."""
        return self._core.broker

    async def __aiter__(self) -> AsyncIterator[Record]:
        async for event in self._events(records_only=True):
            if event.record is not None:
                yield event.record

    def events(self) -> AsyncIterator[StreamEvent]:
        """As `Stream.events`."""
        return self._events(records_only=False)

    async def _events(self, records_only: bool) -> AsyncIterator[StreamEvent]:
        self._core.begin(records_only)
        while True:
            if self._response is None:
                await self._open()
            response = self._response
            if response is None:
                return
            try:
                async for chunk in response.aiter_bytes():
                    for message in self._core.parser.feed(chunk):
                        if self._core.is_commit_due(message):
                            await run_async(self._core.commit_finished(), self._http)
                        event = self._core.take(message)
                        if event is not None:
                            yield event
                            self._core.finish()
                    if not _has_backlog(response):
                        await run_async(self._core.commit_finished(), self._http)
            except (httpx.HTTPError, httpx.StreamError) as error:
                _LOG.info("the stream from %s was interrupted: %s", self._core.broker, error)
            finally:
                await self._drop()
            self._core.ended()

    async def commit(self, record: Optional[Record] = None) -> None:
        """As `Stream.commit`."""
        await run_async(self._core.commit(record), self._http)

    async def close(self) -> None:
        """As `Stream.close`."""
        await self._drop()
        await run_async(self._core.close(), self._http)

    async def _drop(self) -> None:
        response, self._response = self._response, None
        if response is not None:
            await response.aclose()

    async def __aenter__(self) -> "AsyncStream":
        self._core.block.enter_async()
        return self

    async def __aexit__(
        self,
        kind: Optional[type[BaseException]],
        error: Optional[BaseException],
        trace: Optional[TracebackType],
    ) -> None:
        async with self._core.block.exit_async():
            with keeping(error):
                await self.close()

    async def _open(self) -> None:
        try:
            await run_async(self._core.open(), self._http, self._begin)
        except BaseException:
            # The transport may have rejected a response that had already begun.
            await self._drop()
            raise

    async def _begin(self, one: Try) -> Outcome:
        timeout = httpx.Timeout(one.patience, connect=one.connect_timeout)
        try:
            request = self._http.build_request(
                one.method, one.url, params=one.query, headers=one.headers, content=one.body, timeout=timeout
            )
            response = await self._http.send(request, stream=True)
            if response.status_code == 200 and one.headers.get("accept", "").startswith(_MEDIA_TYPE):
                await self._drop()
                self._response = response
                return Answer(200, response.headers, b"")
            try:
                body = await response.aread()
            finally:
                await response.aclose()
        except NETWORK_ERRORS as error:
            return lost(error)
        return Answer(response.status_code, response.headers, body)
