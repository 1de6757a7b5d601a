"""The front: a client of one cluster, for threads or for asyncio."""

from __future__ import annotations

from dataclasses import replace
from types import TracebackType
from typing import Awaitable, Callable, Iterable, Optional, Union

import httpx

from . import checks, lookup, tokens
from .admin import Admin, AsyncAdmin
from .brokers import BrokerBook, broker_list
from .connections import AsyncConnections, Connections
from .consumer import AsyncConsumer, Consumer, consumer_core
from .formats import KeyFormat, ValueFormat
from .gaps import OnGap
from .history import History, read_history
from .options import Commit, ConsumerSettings, Start, Stop, StreamSettings, WorkSettings
from .producer import Acks, AsyncProducer, Producer, ProducerCore, ProducerSettings
from .records import Record, TakenRecord
from .selection import Texts, filter_query
from .steps import run, run_async
from .stream import AsyncStream, Stream
from .tokens import EndUserToken
from .tracing import receiving
from .transport import Settings, Transport
from .work import Receipts, Verdict, Work, released
from .worker import WorkerCore, work, work_async

Brokers = Union[str, Iterable[str]]


def _transport(brokers: Brokers, settings: Optional[Settings], token: Optional[str], tracing: Optional[bool]) -> Transport:
    settings = settings or Settings()
    if tracing is not None:
        settings = replace(settings, tracing=tracing)
    return Transport(BrokerBook(broker_list(brokers)), settings if token is None else replace(settings, token=token))


class Client:
    """A client of one cluster. One broker's address is enough: the others are learned with the first record that is published or
    read. Threads may share it, and so may forked processes, but for its consumers and streams.

    `ca_file`, or `PUBSUB_CA_FILE`, names the authorities (PEM) that `https://` brokers are checked against. `token` lets the program in
    where brokers ask who it is; pods have one. `tracing=False` turns OpenTelemetry spans off. Use it in a `with` block, or close it.

    Consumers, streams and workers accept a selector as `topic`: a list of names and patterns such as `orders.*`, or the same items
    separated by commas.

    Every call that returns records accepts `value_format` and `key_format`, which replace the topic's. `"bytes"` returns exact bytes.
    """

    @checks.named_options
    def __init__(
        self,
        brokers: Brokers,
        *,
        settings: Optional[Settings] = None,
        ca_file: Optional[str] = None,
        token: Optional[str] = None,
        tracing: Optional[bool] = None,
    ) -> None:
        self._transport = _transport(brokers, settings, token, tracing)
        # Brokers are named by address: a proxy of the environment must not come between.
        self._http = httpx.Client(transport=Connections(ca_file), trust_env=False)

    @property
    def admin(self) -> Admin:
        """The admin calls."""
        return Admin(self._transport, self._http)

    @property
    def brokers(self) -> list[str]:
        """The brokers known now."""
        return self._transport.book.urls()

    @checks.named_options
    def producer(
        self,
        topic: str,
        *,
        acks: Acks = "all",
        partition: Optional[int] = None,
        commit_timeout: float = 5.0,
        idempotent: bool = True,
        deadline: Optional[float] = None,
        delay: Optional[float] = None,
    ) -> Producer:
        """Return a producer of a topic; `ProducerSettings` explains the settings. Nothing is sent yet."""
        settings = ProducerSettings(acks, partition, commit_timeout, idempotent, deadline, delay)
        return Producer(ProducerCore(self._transport.fork(), topic, settings), self._http)

    @checks.named_options
    def consumer(
        self,
        topic: Texts,
        *,
        group: Optional[str] = None,
        consumer: Optional[str] = None,
        start: Start = "committed",
        auto_commit: bool = True,
        max_records: int = 500,
        wait: float = 15.0,
        standby: bool = True,
        prefer_replica: Optional[int] = None,
        work_timeout: float = 300.0,
        key: Optional[Texts] = None,
        key_prefix: Optional[Texts] = None,
        filter: Optional[Texts] = None,
        on_gap: Optional[OnGap] = None,
        value_format: Optional[ValueFormat] = None,
        key_format: Optional[KeyFormat] = None,
    ) -> Consumer:
        """Return a consumer of a topic or a selector; `ConsumerSettings` explains the settings. It joins its group with the first poll."""
        matching = filter_query(key, key_prefix, filter)
        settings = ConsumerSettings(
            group, consumer, start, auto_commit, max_records, wait, standby, prefer_replica, work_timeout, matching, on_gap
        )
        transport = self._transport.with_formats(value_format, key_format)
        return Consumer(consumer_core(transport.fork(), topic, settings), self._http)

    @checks.named_options
    def stream(
        self,
        topic: Texts,
        *,
        group: Optional[str] = None,
        consumer: Optional[str] = None,
        start: Start = None,
        commit: Commit = "auto",
        last_event_id: Optional[str] = None,
        key: Optional[Texts] = None,
        key_prefix: Optional[Texts] = None,
        filter: Optional[Texts] = None,
        last: Optional[int] = None,
        on_gap: Optional[OnGap] = None,
        value_format: Optional[ValueFormat] = None,
        key_format: Optional[KeyFormat] = None,
    ) -> Stream:
        """Return a stream of server-sent events; `StreamSettings` explains the settings. It opens with the first record."""
        settings = StreamSettings(group, consumer, start, commit, last_event_id, filter_query(key, key_prefix, filter), last, on_gap)
        transport = self._transport.with_formats(value_format, key_format)
        return Stream(transport.fork(), self._http, topic, settings)

    @checks.named_options
    def work(
        self,
        topic: Texts,
        group: str,
        handler: Callable[[TakenRecord], object],
        *,
        workers: int = 1,
        work_max: float = 3600.0,
        wait: float = 2.0,
        stop: Optional[Stop] = None,
        grace_period: Optional[float] = None,
        work_timeout: Optional[float] = None,
        priority: bool = False,
        value_format: Optional[ValueFormat] = None,
        key_format: Optional[KeyFormat] = None,
    ) -> None:
        """Call a handler for each record of a topic, which the group's workers share; `WorkSettings` explains the settings.

        A record is acknowledged when the handler returns. If it raises, the record is retried later, and after the last attempt (10 by
        default) it is moved to `<topic>.dead`; see also `Retry`, `DeadLetter`, `Release` and `Snooze`. Handlers run in their own
        threads. The worker waits through outages. It stops on `stop`, Ctrl-C and SIGTERM: `record.stopping` is set, and running handlers
        get `grace_period` to finish.
        """
        settings = WorkSettings(workers, work_max, wait, stop, grace_period, work_timeout, priority)
        transport = self._transport.with_formats(value_format, key_format)
        work(WorkerCore(transport.fork(), topic, group, handler, settings), self._http)

    @checks.named_options
    def take(
        self,
        topic: Texts,
        group: str,
        *,
        max_records: int = 1,
        wait: float = 15.0,
        priority: bool = False,
        ack_wait: Optional[float] = None,
        value_format: Optional[ValueFormat] = None,
        key_format: Optional[KeyFormat] = None,
    ) -> list[TakenRecord]:
        """Wait for records that no other worker of the group has; there are none at the end of the wait.

        They are the caller's until it says what became of them with `ack`, or for `ack_wait` seconds: by default the queue's
        visibility timeout. `work` does all that.
        """
        transport = self._transport.with_formats(value_format, key_format)
        steps = Work(transport, topic, group, priority=priority).take(max_records, wait, ack_wait=ack_wait)
        return run(receiving(self._transport, group, steps), self._http)

    @checks.named_options
    def ack(
        self,
        topic: Texts,
        group: str,
        *,
        done: Receipts = (),
        retry: Receipts = (),
        dead: Receipts = (),
        renew: Receipts = (),
        release: Receipts = (),
        back: Receipts = (),
        snooze: Receipts = (),
        reason: Optional[str] = None,
        delay: Optional[float] = None,
        snooze_delay: Optional[float] = None,
        ack_wait: Optional[float] = None,
    ) -> None:
        """Report results for records from `take`: acknowledge them (`done`), retry them after `delay` seconds, dead-letter them, renew
        their timeout, `release` them (`back` is the same), or `snooze` them for `snooze_delay` seconds. The last two count no attempt.
        `ack_wait` gives the renewed records a new timeout, in seconds.
        Raises ReceiptExpired for records that were redelivered meanwhile. Repeating the call is safe."""
        back = released(back, release)
        records = {"done": done, "retry": retry, "dead": dead, "renew": renew, "back": back, "snooze": snooze}
        said = Verdict(records, reason, delay, snooze_delay, ack_wait)
        run(Work(self._transport, topic, group).ack(said), self._http)

    @checks.named_options
    def get(
        self, topic: str, key: Union[str, bytes], *, value_format: Optional[ValueFormat] = None, key_format: Optional[KeyFormat] = None
    ) -> Optional[Record]:
        """Return the newest record of a key in a compacted topic, or None if the key is missing or was deleted."""
        transport = self._transport.with_formats(value_format, key_format)
        return run(lookup.get(transport, topic, key), self._http)

    @checks.named_options
    def history(
        self,
        topic: str,
        *,
        last: int = 20,
        before: Optional[str] = None,
        key: Optional[Texts] = None,
        key_prefix: Optional[Texts] = None,
        filter: Optional[Texts] = None,
        value_format: Optional[ValueFormat] = None,
        key_format: Optional[KeyFormat] = None,
    ) -> History:
        """Return the last records that match a filter. It is fast for whole keys in a topic with `index_keys`."""
        transport = self._transport.with_formats(value_format, key_format)
        return run(read_history(transport, topic, last, before, filter_query(key, key_prefix, filter)), self._http)

    @checks.named_options
    def end_user_token(
        self, topic: str, subject: str, *, key: Optional[Texts] = None, key_prefix: Optional[Texts] = None, ttl: Optional[float] = None
    ) -> EndUserToken:
        """Return a token with which the end user `subject` can read some keys of a topic for `ttl` seconds (default 900).

        The caller needs the `read` permission. Each prefix must end in a delimiter, such as `/`.
        """
        return run(tokens.issue(self._transport, topic, subject, key, key_prefix, ttl), self._http)

    def close(self) -> None:
        """Close all connections."""
        self._http.close()

    def __enter__(self) -> "Client":
        return self

    def __exit__(
        self,
        kind: Optional[type[BaseException]],
        error: Optional[BaseException],
        trace: Optional[TracebackType],
    ) -> None:
        self.close()


class AsyncClient:
    """As `Client`, for asyncio: use it in an `async with` block, or `await` its `close()`. Several event loops may share it."""

    @checks.named_options
    def __init__(
        self,
        brokers: Brokers,
        *,
        settings: Optional[Settings] = None,
        ca_file: Optional[str] = None,
        token: Optional[str] = None,
        tracing: Optional[bool] = None,
    ) -> None:
        self._transport = _transport(brokers, settings, token, tracing)
        self._http = httpx.AsyncClient(transport=AsyncConnections(ca_file), trust_env=False)

    @property
    def admin(self) -> AsyncAdmin:
        """The admin calls."""
        return AsyncAdmin(self._transport, self._http)

    @property
    def brokers(self) -> list[str]:
        """The brokers known now."""
        return self._transport.book.urls()

    @checks.named_options
    def producer(
        self,
        topic: str,
        *,
        acks: Acks = "all",
        partition: Optional[int] = None,
        commit_timeout: float = 5.0,
        idempotent: bool = True,
        deadline: Optional[float] = None,
        delay: Optional[float] = None,
    ) -> AsyncProducer:
        """As `Client.producer`."""
        settings = ProducerSettings(acks, partition, commit_timeout, idempotent, deadline, delay)
        return AsyncProducer(ProducerCore(self._transport.fork(), topic, settings), self._http)

    @checks.named_options
    def consumer(
        self,
        topic: Texts,
        *,
        group: Optional[str] = None,
        consumer: Optional[str] = None,
        start: Start = "committed",
        auto_commit: bool = True,
        max_records: int = 500,
        wait: float = 15.0,
        standby: bool = True,
        prefer_replica: Optional[int] = None,
        work_timeout: float = 300.0,
        key: Optional[Texts] = None,
        key_prefix: Optional[Texts] = None,
        filter: Optional[Texts] = None,
        on_gap: Optional[OnGap] = None,
        value_format: Optional[ValueFormat] = None,
        key_format: Optional[KeyFormat] = None,
    ) -> AsyncConsumer:
        """As `Client.consumer`."""
        matching = filter_query(key, key_prefix, filter)
        settings = ConsumerSettings(
            group, consumer, start, auto_commit, max_records, wait, standby, prefer_replica, work_timeout, matching, on_gap
        )
        transport = self._transport.with_formats(value_format, key_format)
        return AsyncConsumer(consumer_core(transport.fork(), topic, settings), self._http)

    @checks.named_options
    def stream(
        self,
        topic: Texts,
        *,
        group: Optional[str] = None,
        consumer: Optional[str] = None,
        start: Start = None,
        commit: Commit = "auto",
        last_event_id: Optional[str] = None,
        key: Optional[Texts] = None,
        key_prefix: Optional[Texts] = None,
        filter: Optional[Texts] = None,
        last: Optional[int] = None,
        on_gap: Optional[OnGap] = None,
        value_format: Optional[ValueFormat] = None,
        key_format: Optional[KeyFormat] = None,
    ) -> AsyncStream:
        """As `Client.stream`."""
        settings = StreamSettings(group, consumer, start, commit, last_event_id, filter_query(key, key_prefix, filter), last, on_gap)
        transport = self._transport.with_formats(value_format, key_format)
        return AsyncStream(transport.fork(), self._http, topic, settings)

    @checks.named_options
    async def work(
        self,
        topic: Texts,
        group: str,
        handler: Callable[[TakenRecord], Awaitable[object]],
        *,
        workers: int = 1,
        work_max: float = 3600.0,
        wait: float = 2.0,
        stop: Optional[Stop] = None,
        grace_period: Optional[float] = None,
        work_timeout: Optional[float] = None,
        priority: bool = False,
        value_format: Optional[ValueFormat] = None,
        key_format: Optional[KeyFormat] = None,
    ) -> None:
        """As `Client.work`. Cancelling its task stops the worker; cancelling it again ends the grace period, which cancels handlers."""
        settings = WorkSettings(workers, work_max, wait, stop, grace_period, work_timeout, priority)
        transport = self._transport.with_formats(value_format, key_format)
        await work_async(WorkerCore(transport.fork(), topic, group, handler, settings), self._http)

    @checks.named_options
    async def take(
        self,
        topic: Texts,
        group: str,
        *,
        max_records: int = 1,
        wait: float = 15.0,
        priority: bool = False,
        ack_wait: Optional[float] = None,
        value_format: Optional[ValueFormat] = None,
        key_format: Optional[KeyFormat] = None,
    ) -> list[TakenRecord]:
        """As `Client.take`."""
        transport = self._transport.with_formats(value_format, key_format)
        steps = Work(transport, topic, group, priority=priority).take(max_records, wait, ack_wait=ack_wait)
        return await run_async(receiving(self._transport, group, steps), self._http)

    @checks.named_options
    async def ack(
        self,
        topic: Texts,
        group: str,
        *,
        done: Receipts = (),
        retry: Receipts = (),
        dead: Receipts = (),
        renew: Receipts = (),
        release: Receipts = (),
        back: Receipts = (),
        snooze: Receipts = (),
        reason: Optional[str] = None,
        delay: Optional[float] = None,
        snooze_delay: Optional[float] = None,
        ack_wait: Optional[float] = None,
    ) -> None:
        """As `Client.ack`."""
        back = released(back, release)
        records = {"done": done, "retry": retry, "dead": dead, "renew": renew, "back": back, "snooze": snooze}
        said = Verdict(records, reason, delay, snooze_delay, ack_wait)
        await run_async(Work(self._transport, topic, group).ack(said), self._http)

    @checks.named_options
    async def get(
        self, topic: str, key: Union[str, bytes], *, value_format: Optional[ValueFormat] = None, key_format: Optional[KeyFormat] = None
    ) -> Optional[Record]:
        """As `Client.get`."""
        transport = self._transport.with_formats(value_format, key_format)
        return await run_async(lookup.get(transport, topic, key), self._http)

    @checks.named_options
    async def history(
        self,
        topic: str,
        *,
        last: int = 20,
        before: Optional[str] = None,
        key: Optional[Texts] = None,
        key_prefix: Optional[Texts] = None,
        filter: Optional[Texts] = None,
        value_format: Optional[ValueFormat] = None,
        key_format: Optional[KeyFormat] = None,
    ) -> History:
        """As `Client.history`."""
        transport = self._transport.with_formats(value_format, key_format)
        return await run_async(read_history(transport, topic, last, before, filter_query(key, key_prefix, filter)), self._http)

    @checks.named_options
    async def end_user_token(
        self, topic: str, subject: str, *, key: Optional[Texts] = None, key_prefix: Optional[Texts] = None, ttl: Optional[float] = None
    ) -> EndUserToken:
        """As `Client.end_user_token`."""
        return await run_async(tokens.issue(self._transport, topic, subject, key, key_prefix, ttl), self._http)

    async def close(self) -> None:
        """Close all connections."""
        await self._http.aclose()

    async def __aenter__(self) -> "AsyncClient":
        return self

    async def __aexit__(
        self,
        kind: Optional[type[BaseException]],
        error: Optional[BaseException],
        trace: Optional[TracebackType],
    ) -> None:
        await self.close()
