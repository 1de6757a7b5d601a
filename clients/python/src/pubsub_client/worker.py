"""A worker of a group: takes single records, has them handled, and says what became of them.

Each of its lanes has one record at a time. What became of it travels with the request for the next one.
"""

from __future__ import annotations

import asyncio
import logging
import threading
from typing import Callable, Optional

import httpx

from . import checks
from .errors import ReceiptExpired
from .member import own_name
from .options import WorkSettings
from .records import TakenRecord
from .renewals import Renewals
from .steps import Call, Raised, Steps, run, run_async
from .stopping import Block
from .transport import Transport
from .work import Dead, Retry, Verdict, Work

_LOG = logging.getLogger("pubsub_client")


class WorkerCore:
    """The steps of a worker, for threads and for asyncio."""

    def __init__(
        self, transport: Transport, topic: str, group: str, handler: Callable[[TakenRecord], object], settings: WorkSettings
    ) -> None:
        if not callable(handler):
            raise TypeError(f"handler is {handler!r}: give a function that takes a record")
        self.settings = settings
        self.block = Block()
        #: What ended the worker, if nobody told it to stop.
        self.failure: Optional[BaseException] = None
        self._work = Work(transport, topic, group, own_name())
        self._handler = handler
        self.renewals = Renewals(self._work, settings.work_max)
        self._ending = False

    @property
    def is_stopping(self) -> bool:
        """Whether nothing more is to be begun."""
        return self._ending or (self.settings.stop is not None and self.settings.stop.is_set())

    def stop(self) -> None:
        """Begin nothing more."""
        self._ending = True

    def fail(self, error: BaseException) -> None:
        """End the worker, as one of its lanes can't go on."""
        self.failure = self.failure or error
        self._ending = True

    def lane(self) -> Steps[None]:
        """Take records and have them handled, one at a time, until the worker is to stop."""
        work = self._work.fork()
        said: Optional[Verdict] = None
        while not self.is_stopping:
            yield from work.transport.learn()
            records = yield from work.take(1, self.settings.wait, said)
            said = None
            for record in records:
                said = yield from self._handle(record, work.ack_wait)
        if said:
            yield from self._say_last(work, said)

    def _say_last(self, work: Work, said: Verdict) -> Steps[None]:
        try:
            yield from work.ack(said)
        except ReceiptExpired as error:
            work.tell_expired(error.receipts)

    def _handle(self, record: TakenRecord, ack_wait: float) -> Steps[Optional[Verdict]]:
        """Have a record handled, and return what is to be said of it."""
        if self.is_stopping:
            return Verdict({"back": [record.receipt]})
        self.renewals.begin(record.receipt, ack_wait)
        outcome = yield Call(lambda: self._handler(record))
        error = outcome.error if isinstance(outcome, Raised) else None
        if error is not None:
            self._tell(record, error)
        still = yield from self.renewals.end(record.receipt, failed=error is not None)
        return Verdict.of(record.receipt, error) if still else None

    def _tell(self, record: TakenRecord, error: BaseException) -> None:
        expected = isinstance(error, (Retry, Dead))
        _LOG.log(
            logging.INFO if expected else logging.WARNING,
            "record %s of partition %s of %s failed, try %s: %s",
            record.offset,
            record.partition,
            record.topic,
            record.attempt,
            error,
            exc_info=None if expected else error,
        )


def work(core: WorkerCore, http: httpx.Client) -> None:
    """Have a worker work until it is to stop. Its lanes are threads, which signals don't interrupt."""

    def lane(ended: threading.Event) -> None:
        try:
            run(core.lane(), http)
        except BaseException as error:
            core.fail(error)
        finally:
            ended.set()

    # Threads can't be joined again once a signal has interrupted that: Python takes them for ended.
    lanes: list[threading.Event] = []
    core.block.enter()
    try:
        core.renewals.start(http)
        for number in range(core.settings.workers):
            ended = threading.Event()
            threading.Thread(target=lane, args=(ended,), name=f"pubsub-worker-{number}", daemon=True).start()
            lanes.append(ended)
        for ended in lanes:
            ended.wait()
    finally:
        with core.block.exit():
            core.stop()
            for ended in lanes:
                ended.wait()
            core.renewals.stop()
    if core.failure:
        raise core.failure


async def work_async(core: WorkerCore, http: httpx.AsyncClient) -> None:
    """As `work`, with tasks as lanes."""

    async def lane() -> None:
        try:
            await run_async(core.lane(), http)
        except Exception as error:
            core.fail(error)

    lanes: list[asyncio.Task[None]] = []
    core.block.enter_async()
    try:
        core.renewals.start_async(http)
        lanes = [asyncio.ensure_future(lane()) for _ in range(core.settings.workers)]
        await asyncio.wait(lanes)
    finally:
        async with core.block.exit_async():
            core.stop()
            try:
                if lanes:
                    await asyncio.wait(lanes)
            finally:
                # Whoever cancels a second time does not want to wait for handlers.
                for task in lanes:
                    task.cancel()
                core.renewals.stop()
    if core.failure:
        raise core.failure
