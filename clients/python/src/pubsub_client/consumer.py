"""Consuming by long-poll: subscribe, poll, commit, and go on with another broker when one fails.

A consumer keeps its own place in every partition and always asks for records from there, so that whichever broker answers,
records come in order of offset and none comes twice in one session. What is kept beyond a session is only what was committed.
"""

from __future__ import annotations

import logging
import time
from types import TracebackType
from typing import Any, AsyncIterator, Iterable, Iterator, Mapping, Optional, Union

import httpx

from . import checks
from .errors import UNNAMED, GroupBusy, MemberFenced, Refused, TakenOver
from .gaps import READ_MS, is_rewound, report_gap
from .member import Member, has_position, log_start
from .options import ConsumerSettings, start_for_brokers
from .places import Places
from .records import Record, place_of, topic_id_of
from .selection import FILTERS, Texts, is_selector, topic_text
from .session import Heartbeats, Session, keeping, leave
from .steps import Pause, Steps, run, run_async
from .stopping import Block
from .topics import TopicsCore
from .tracing import receiving
from .transport import Reply, Request, Transport, segment

_LOG = logging.getLogger("pubsub_client")
#: How much longer than the long-poll itself an answer is waited for, in seconds.
_ANSWER_SLACK = 3.0
#: A member without partitions asks this often whether one has become free.
_STANDBY_PAUSE = 0.5
#: Who reads without a group looks this often, in seconds, whether the topic has further partitions.
_LOOK_AGAIN = 10.0
#: Brokers that lag behind may not know a topic or an offset yet: so many refusals are taken for that.
_REFUSALS_MIN = 3
_STALE = ("TOPIC_NOT_FOUND", "PARTITION_NOT_FOUND", "OFFSET_OUT_OF_RANGE")
#: A partition is another's by now, or its records or its topic are gone: others can be committed all the same.
_NOT_COMMITTED = ("MEMBER_FENCED", "OFFSET_OUT_OF_RANGE", "TOPIC_NOT_FOUND")


class ConsumerCore:
    """The steps of consuming one topic, for threads and for asyncio."""

    def __init__(self, transport: Transport, topic: str, settings: ConsumerSettings) -> None:
        self.transport = transport
        self.topic = topic
        self.settings = settings
        self.assigned: list[int] = []
        self.block = Block()
        self._member = Member(settings.group, settings.consumer)
        self._places = Places()
        self._session = Session()
        self._heartbeats = Heartbeats(transport, self._member, settings.work_timeout)
        self._start = start_for_brokers(settings.start)
        self._first = True
        self._topic_id: Optional[str] = None
        #: The topic id in the last read. Commits name it, so that they cannot reach a new topic with the same name.
        self._read_topic_id: Optional[str] = None
        self._refusals = 0

    def assignment(self) -> dict[str, list[int]]:
        """Return the partitions that may be read now, by topic."""
        return {self.topic: [] if self._member.is_taken_over else list(self.assigned)}

    def poll(self) -> Steps[list[Record]]:
        """Wait for records and hand them out; there are none at the end of the wait."""
        return receiving(self.transport, self.settings.group, self._poll())

    def next(self) -> Steps[Record]:
        """Wait for a record and hand it out."""
        return (yield from receiving(self.transport, self.settings.group, self._next()))[0]

    def _poll(self) -> Steps[list[Record]]:
        yield from self._go_on()
        return (yield from self._hand_out(len(self._places.waiting)))

    def _next(self) -> Steps[list[Record]]:
        while True:
            yield from self._go_on()
            if self._places.waiting:
                return (yield from self._hand_out(1))

    def _hand_out(self, count: int) -> Steps[list[Record]]:
        """Return the next records, and have the membership kept while the caller works on them."""
        if self._places.waiting and self._session.epoch is not None:
            yield from self._heartbeats.begin(self._named({}), self._session.interval)
        else:
            self._heartbeats.rest()
        return self._places.hand_out(count)

    def _go_on(self) -> Steps[None]:
        """Take what was handed out as finished, and have further records waiting, or none at the end of the wait. Heartbeats go on
        meanwhile: a broker that hangs may take up a whole session."""
        self.block.check()
        self._places.finish()
        try:
            with self._member.acting():
                # A renewal may give partitions up: what was finished there is committed before.
                if self.settings.auto_commit and (self._session.due() or not self._places.waiting):
                    yield from self.commit_finished()
                yield from self._fetch()
        except BaseException:
            # The caller may never come back.
            self._heartbeats.rest()
            raise

    def commit(self, record: Optional[Record]) -> Steps[None]:
        """Commit up to a record, or everything that was handed out."""
        if self._member.name is None:
            raise ValueError(UNNAMED)
        if record is None:
            self._places.finish()
        due = self._places.due() if record is None else [place_of(record, self.topic)]
        with self._member.acting():
            refused = yield from self._commit_each(due, None if record is None else topic_id_of(record))
        for partition, error in refused.items():
            # A record that the caller named may never have been there.
            if record is None or isinstance(error, MemberFenced):
                self._places.fenced(partition)
        if refused:
            raise next(iter(refused.values()))

    def commit_finished(self) -> Steps[None]:
        """Commit what is finished, as nobody asked for it. If the work took longer than the session, this consumer joins again,
        which tells where somebody else has moved the group, and commits the rest."""
        if self._member.name is None:
            return
        if not (yield from self._commit_each(self._own_due())):
            return
        try:
            yield from self._join()
        except GroupBusy:
            return
        for partition, error in (yield from self._commit_each(self._own_due())).items():
            if not isinstance(error, MemberFenced):
                # The record was read and is not there any more: it was lost.
                self._places.fenced(partition)

    def _own_due(self) -> list[tuple[int, int]]:
        """Return what is finished in partitions that are still this consumer's to commit."""
        own = {*self.assigned, *self._session.releasing}
        return [(partition, offset) for partition, offset in self._places.due() if partition in own]

    def _commit_each(self, due: Iterable[tuple[int, int]], topic_id: Optional[str] = None) -> Steps[dict[int, Refused]]:
        """Commit wherever this consumer may; return why it may not elsewhere."""
        refused: dict[int, Refused] = {}
        for partition, offset in due:
            try:
                yield from self._commit_to(partition, offset, topic_id)
            except Refused as error:
                if error.code not in _NOT_COMMITTED or isinstance(error, TakenOver):
                    raise
                _LOG.info("could not commit partition %s up to offset %s: %s", partition, offset, error)
                refused[partition] = error
                self._session.outdated |= error.code == "TOPIC_NOT_FOUND"
        return refused

    def _commit_to(self, partition: int, offset: int, topic_id: Optional[str] = None) -> Steps[None]:
        self._places.committing(partition, offset)
        body = self._named({"partition": partition, "offset": offset})
        if topic_id := topic_id or self._read_topic_id:
            body["topic_id"] = topic_id
        read_ms = self._places[partition].read_ms if partition in self._places else None
        yield from self.transport.as_member("/commit", body, read_ms=read_ms)
        self._places.committed(partition, offset)

    def seek(self, partition: int, offset: int) -> None:
        """Read on from an offset in a partition; records before it may come again."""
        checks.whole("partition", partition)
        checks.whole("offset", offset)
        self._places.seek(partition, offset)

    def close(self) -> Steps[None]:
        """Leave the group, so that others take its partitions over at once; commit what is finished with `auto_commit`."""
        self._places.abandon()
        try:
            if not self._member.is_taken_over:
                with self._member.acting():
                    last_commit = self.commit_finished() if self.settings.auto_commit else None
                    yield from leave(self.transport, last_commit, self._end_membership)
        finally:
            self._heartbeats.stop()

    def _end_membership(self) -> Optional[Mapping[str, Any]]:
        """Forget the membership, and return whose it was."""
        if self._session.epoch is None:
            return None
        member = {"topic": self.topic, **self._member.leaving(self._session.epoch)}
        self._forget_membership()
        return member

    def _named(self, body: dict[str, Any]) -> dict[str, Any]:
        """Add the topic, and who reads it, to a body."""
        return {"topic": self.topic, **body, **self._member.fields(self._session.epoch)}

    def _fetch(self) -> Steps[None]:
        """Have records waiting. Before partitions go to other members there are none once: what is finished can be committed
        until the next call, which gives them up."""
        end = time.monotonic() + self.settings.wait
        while True:
            if self._session.due():
                yield from self._join()
                if self._session.releasing:
                    return
            if self._places.waiting:
                return
            while not self.assigned:
                yield Pause(_STANDBY_PAUSE)
                yield from self._join()
                if not self.assigned and time.monotonic() >= end:
                    return
            try:
                yield from self._keep_starts()
                yield from self._ask()
                return
            except Refused as error:
                yield from self._refused(error)

    def _ask(self) -> Steps[None]:
        """Poll until there are records, or until the wait is over and a filter has no backlog left to scan."""
        end = time.monotonic() + min(self.settings.wait, self._session.interval)
        while True:
            asked = time.monotonic()
            wait = max(end - asked, 0.0)
            offsets = self._next_offsets()
            reply = yield from self.transport.send(self._request(wait))
            self._refusals = 0
            if self._take(reply):
                return

            if self.settings.filter and self._next_offsets() != offsets:
                if time.monotonic() < end or any(part["lag"] for part in reply.json()["partitions"]):
                    continue
                return
            if time.monotonic() - asked >= wait / 2:
                return
            # A broker that is stopping lets go of its readers.
            yield from self.transport.pass_over(reply.broker)

    def _keep_starts(self) -> Steps[None]:
        """Commit where this member begins, if that means something else later on: who takes over before anything was finished
        must begin there too."""
        for partition in self.assigned:
            if self._places[partition].keep:
                yield from self._commit_to(partition, self._places[partition].start - 1)

    def _next_offsets(self) -> str:
        return ",".join(f"{partition}:{self._places[partition].next}" for partition in self.assigned)

    def _request(self, wait: float) -> Request:
        query: dict[str, object] = {
            "topic": self.topic,
            "partition": self.assigned[0] if len(self.assigned) == 1 else None,
            "from_offset": self._next_offsets(),
            "max_records": self.settings.max_records,
            "timeout_ms": round(wait * 1000),
            "prefer_replica": self.settings.prefer_replica,
            **self.settings.filter,
            **self._member.fields(self._session.epoch),
        }
        times = ",".join(f"{partition}:{ms}" for partition in self.assigned if (ms := self._places[partition].read_ms))
        feature = FILTERS if self.settings.filter else None
        request = Request("GET", "/poll", query, headers={READ_MS: times} if times else {}, patience=wait + _ANSWER_SLACK, feature=feature)
        return self.transport.formatted(request)

    def _take(self, reply: Reply) -> bool:
        """Take an answer in; return whether the poll is over."""
        body = reply.json()
        if body.get("topic_id", self._topic_id) != self._topic_id:
            # The offsets that were asked for are those of an earlier topic.
            self._session.outdated = True
            return True
        self._read_topic_id = body.get("topic_id")

        positions = {int(position["partition"]): position for position in body.get("partitions") or []}
        for gap in body.get("gaps", ()):
            if is_rewound(gap) and gap.get("partition") in positions:
                self._places.rewind(gap["partition"], int(positions[gap["partition"]]["next_offset"]))
            report_gap(gap, self.topic, self.settings.group, self.settings.on_gap)
        for wire in body["records"]:
            record = Record.of(self.topic, wire, self._read_topic_id)
            if record.partition in self.assigned:
                self._places.fetched(record)
            else:
                # It was just assigned, and is read once its start is known.
                self._session.outdated = True
        for partition in positions.keys() & self.assigned:
            # Compaction and retention leave offsets without records behind; the broker says where the next ones are.
            self._places.skip_to(partition, int(positions[partition]["next_offset"]))
            if positions[partition].get("lag") is not None:
                self._places[partition].read_ms = reply.answer.headers.get(READ_MS)
        return bool(body["records"])

    def _refused(self, error: Refused) -> Steps[None]:
        """Decide what a poll's failure means; return to go on."""
        if isinstance(error, TakenOver):
            raise error
        if isinstance(error, (MemberFenced, GroupBusy)) and self.settings.group is not None:
            self._forget_membership()
            # A coordinator that is just taking over may fence and admit in turns.
            yield Pause(self.transport.settings.retry.first)
            yield from self._join()
            return
        if error.code not in _STALE:
            raise error
        self._refusals += 1
        if self._refusals >= max(_REFUSALS_MIN, len(self.transport.book)):
            self._refusals = 0
            raise error
        # The topic may have been recreated with fewer records, which subscribing again shows.
        self._session.outdated |= error.code == "OFFSET_OUT_OF_RANGE"
        yield from self.transport.pass_over(error.broker)

    def _forget_membership(self) -> None:
        self._heartbeats.rest()
        self._places.put_back(self.assigned)
        self.assigned = []
        self._session = Session()

    def _join(self) -> Steps[None]:
        """Take or renew the membership, and learn which partitions are to be read."""
        grouped = self.settings.group is not None
        answer = yield from self._subscribed()
        answered = time.monotonic()
        self._session.epoch = int(answer.get("member_epoch") or 0) if grouped else None
        yield from self.transport.add_brokers(answer.get("brokers") or [])
        self._notice_topic(answer.get("topic_id"))
        self._places.follow(answer.get("truncations") or [])
        parts = answer.get("partitions") or []
        if not parts and not grouped:
            parts = [{**answer, "partition": 0}]
        if grouped and self._first and self._start is not None:
            log_start(self.settings.group, self.settings.start, parts)
        for part in parts:
            if int(part["partition"]) not in self.assigned:
                yield from self._take_up(part)
        assigned = [int(part["partition"]) for part in parts]
        lost = set(self.assigned).difference(assigned)
        self._places.put_back(lost)
        self.assigned = assigned
        # Who waits as a spare has not begun yet.
        self._first = self._first and not parts
        session = int(answer.get("session_timeout_ms") or 0) / 1000 if grouped else 0.0
        interval = session / 3 or _LOOK_AGAIN
        self._session = Session(self._session.epoch, interval, answered + interval, releasing=lost)

    def _subscribed(self) -> Steps[Mapping[str, Any]]:
        while True:
            body = self._named({"standby": self.settings.standby})
            if self._session.epoch is not None:
                body["owned"] = self.assigned
            try:
                answer: Mapping[str, Any] = yield from self.transport.as_member("/subscribe", body)
                return answer
            except MemberFenced as error:
                if self._session.epoch is None or isinstance(error, TakenOver):
                    raise
                # A membership that ended is begun anew, holding nothing.
                self._forget_membership()

    def _notice_topic(self, topic_id: Optional[str]) -> None:
        """Forget every place if the topic was deleted and made again: all its records are newer than this reader."""
        if topic_id is None or topic_id == self._topic_id:
            return
        if self._topic_id is not None:
            self._places.forget()
            self.assigned = []
            self._start = self._read_topic_id = None
        self._topic_id = topic_id

    def _take_up(self, part: Mapping[str, Any]) -> Steps[None]:
        """Find out where to read a partition that was just assigned."""
        partition, committed = int(part["partition"]), int(part["committed"])
        if partition in self._places:
            self._places.resume(partition, committed)
            return
        unset = self.settings.group is not None and not has_position(part)
        start = yield from self._start_of(partition, committed, unset)
        self._places.begin(partition, start, committed, keep=unset and self._is_looked_up())

    def _start_of(self, partition: int, committed: int, unset: bool) -> Steps[int]:
        sought = self._places.sought(partition)
        if sought is not None:
            return sought
        counts = unset if self.settings.group is not None else self._first
        if counts and self._is_looked_up():
            return (yield from self._look_up(partition))
        if counts and self._first and self._start is not None:
            return self._start if isinstance(self._start, int) else 0
        # What is in a partition that was added is newer than a reader without a group.
        return committed + 1 if self._first or self.settings.group is not None else 0

    def _is_looked_up(self) -> bool:
        """Tell whether the start is `latest` or a time, which mean another offset later on."""
        return isinstance(self._start, str) and self._start != "earliest"

    def _look_up(self, partition: int) -> Steps[int]:
        query = {"partition": partition, "from": self._start, "max_records": 1, "wait_ms": 0}
        answer = yield from self.transport.json(
            Request("GET", f"/topics/{segment(self.topic)}/records", query)
        )
        self._read_topic_id = answer.get("topic_id")
        return int(answer["records"][0]["offset"] if answer["records"] else answer["next_offset"])


Core = Union[ConsumerCore, TopicsCore]


def consumer_core(transport: Transport, topic: Texts, settings: ConsumerSettings) -> Core:
    """Return the steps of consuming a topic or a selector."""
    text = topic_text(topic)
    return TopicsCore(transport, text, settings) if is_selector(text) else ConsumerCore(transport, text, settings)


class Consumer:
    """Reads a topic or a selector. Iterate over it, or call `poll`; use it in a `with` block, which leaves the group at its end.

    Not for several threads at once.
    """

    def __init__(self, core: Core, http: httpx.Client) -> None:
        self._core = core
        self._http = http

    @property
    def partitions(self) -> list[int]:
        """The partitions that this consumer may read now. With a selector, use `assignment`."""
        return [partition for partitions in self.assignment.values() for partition in partitions]

    @property
    def assignment(self) -> dict[str, list[int]]:
        """The partitions that this consumer may read now, by topic."""
        return self._core.assignment()

    @property
    def brokers(self) -> list[str]:
        """The brokers known now, those that answers named included."""
        return self._core.transport.book.urls()

    def poll(self) -> list[Record]:
        """Wait for records, at most the configured time. With `auto_commit` those of the poll before are committed first.

        The list is empty when none came in time, and once before partitions go to other members: what was finished in them
        can be committed until the next call. After an error the call can be made again; the place is kept.
        With a filter, the call outlasts the wait while it scans a backlog, so an empty list means that nothing matched up to the end.
        """
        return run(self._core.poll(), self._http)

    def commit(self, record: Optional[Record] = None) -> None:
        """Commit everything that was handed out, or one partition up to a record.

        Raises MemberFenced when a partition has another consumer by now, or the work took longer than the session: nothing was
        committed there, and its records are read again. In all others it was done. Raises ValueError without a name.
        """
        run(self._core.commit(record), self._http)

    def seek(self, partition: int, offset: int) -> None:
        """Read on from an offset in a partition; records before it may come again."""
        self._core.seek(partition, offset)

    def close(self) -> None:
        """Leave the group, so that others take its partitions over at once; commits what is finished with `auto_commit`.

        The record or batch that was returned last is not finished: call `commit` first if you have processed it. If no broker is
        reached within a few seconds, the membership ends when its session times out.
        """
        run(self._core.close(), self._http)

    def __iter__(self) -> Iterator[Record]:
        while True:
            yield run(self._core.next(), self._http)

    def __enter__(self) -> "Consumer":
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


class AsyncConsumer:
    """As `Consumer`, for asyncio: `async with`, `async for`, `await poll()`."""

    def __init__(self, core: Core, http: httpx.AsyncClient) -> None:
        self._core = core
        self._http = http

    @property
    def partitions(self) -> list[int]:
        """The partitions that this consumer may read now. With a selector, use `assignment`."""
        return [partition for partitions in self.assignment.values() for partition in partitions]

    @property
    def assignment(self) -> dict[str, list[int]]:
        """The partitions that this consumer may read now, by topic."""
        return self._core.assignment()

    @property
    def brokers(self) -> list[str]:
        """The brokers known now, those that answers named included."""
        return self._core.transport.book.urls()

    async def poll(self) -> list[Record]:
        """As `Consumer.poll`."""
        return await run_async(self._core.poll(), self._http)

    async def commit(self, record: Optional[Record] = None) -> None:
        """As `Consumer.commit`."""
        await run_async(self._core.commit(record), self._http)

    def seek(self, partition: int, offset: int) -> None:
        """As `Consumer.seek`."""
        self._core.seek(partition, offset)

    async def close(self) -> None:
        """As `Consumer.close`."""
        await run_async(self._core.close(), self._http)

    async def __aiter__(self) -> AsyncIterator[Record]:
        while True:
            yield await run_async(self._core.next(), self._http)

    async def __aenter__(self) -> "AsyncConsumer":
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
