"""A worker of a group: takes single records, passes them to a handler, and reports the results.

Each of its lanes has one record at a time. The result travels with the request for the next record, unless the worker has a selector.
"""

from __future__ import annotations

import logging
import math
import threading
import time
from dataclasses import dataclass
from functools import partial
from typing import Callable, Optional
from weakref import WeakSet

import httpx

from . import handlers
from .errors import OutcomeUnknown, PubsubError, Unavailable
from .handlers import Call, Raised
from .lanes import Lane, TaskLane, ThreadLane
from .member import own_name
from .options import WorkSettings
from .records import Stopping, TakenRecord, with_stopping
from .renewals import Renewals
from .selection import Texts
from .shared import SharedRequests
from .steps import Outcome, Pause, Steps, run, run_async
from .stopping import GRACE_PERIOD, Block
from .tracing import spans_of
from .transport import Transport
from .work import Dead, Release, Retry, Snooze, Verdict, Work, reason_of

_LOG = logging.getLogger("pubsub_client")
#: The `stop` event, the lanes and the grace period are checked this often, in seconds.
_CHECK_EVERY = 0.05
#: During an outage one request is retried for at most this many seconds, so that the worker notices when it is to stop.
_RETRY_WINDOW = 2.0
#: Seconds between those requests.
_OUTAGE_PAUSE = 0.5
#: Seconds for releasing unfinished records after the grace period.
_RELEASE_TIMEOUT = 4.0
#: A thread cannot be killed. The worker ends once its hung threads outnumber its lanes by more than this.
_HUNG_THREADS_MAX = 100
#: A second handler lets a record succeed after one has hung. More would only pile up.
_HANDLERS_PER_RECORD_MAX = 2


@dataclass
class _Job:
    """A record whose handler runs. The deadlines are in `time.monotonic`."""

    record: TakenRecord
    #: When the work timeout expires, and the handler is notified.
    notify_at: float
    #: When the worker stops waiting for the handler.
    abandon_at: float
    has_timed_out: bool = False


class _Abandoned(Exception):
    """The worker stopped waiting for a lane's handler, and reported the result itself."""


class WorkerCore:
    """The steps of a worker, for threads and for asyncio."""

    def __init__(
        self, transport: Transport, topic: Texts, group: str, handler: Callable[[TakenRecord], object], settings: WorkSettings
    ) -> None:
        handlers.check(handler)
        self.settings = settings
        grace_period = GRACE_PERIOD if settings.grace_period is None else settings.grace_period
        self.block = Block(grace_period + _RELEASE_TIMEOUT)
        #: The error that ended the worker, if any.
        self.failure: Optional[BaseException] = None
        #: The lanes that the worker waits for.
        self.lanes: set[Lane] = set()
        #: The lanes that were replaced because their handler did not end, each with the name of its record.
        self._hung: list[tuple[Lane, str]] = []
        self._work = Work(transport, topic, group, own_name(), settings.priority)
        self._handler = handler
        self._timeout_reason = f"the handler exceeded the work timeout of {settings.work_max:g} s"
        self.renewals = Renewals(self._work)
        self._requests = SharedRequests(self._work.fork(), settings)
        self._ending = False
        #: The job of each lane whose handler runs. Whoever removes a job reports its result.
        self._running: dict[Lane, _Job] = {}
        #: The events of all records that are still in use, also by something that a handler has left running.
        self._events: WeakSet[Stopping] = WeakSet()
        #: Guards `_events`, and removals from `_running`.
        self._lock = threading.Lock()
        #: Until a broker has responded, silence is more likely a wrong address than an outage.
        self._has_connected = False
        self._is_disconnected = False

    @property
    def is_stopping(self) -> bool:
        """Whether no further record is to be started."""
        return self._ending or (self.settings.stop is not None and self.settings.stop.is_set())

    def fail(self, error: BaseException) -> None:
        """End the worker, because one of its lanes cannot continue."""
        self.failure = self.failure or error
        self._ending = True

    def supervise(self, new_lane: Callable[[], Lane]) -> Steps[None]:
        """Start the lanes, and enforce the work timeout until the worker is to stop."""
        for _ in range(self.settings.workers):
            self._start(new_lane())
        while not self.is_stopping:
            yield Pause(_CHECK_EVERY)
            self._enforce_timeouts(new_lane)

    def drain(self, new_lane: Callable[[], Lane]) -> Steps[None]:
        """Notify the handlers, and wait for the lanes until the grace period ends."""
        self._ending = True
        with self._lock:
            events = list(self._events)
        for event in events:
            event.set()
        began = time.monotonic()
        while self._has_running_lanes() and time.monotonic() - began < self._grace_period():
            yield Pause(_CHECK_EVERY)
            self._enforce_timeouts(new_lane)

    def _start(self, lane: Lane, inherited: Optional[TakenRecord] = None) -> None:
        self.lanes.add(lane)
        lane.start(self._lane(lane, inherited), self.fail)

    def _has_running_lanes(self) -> bool:
        return any(lane.is_running() for lane in self.lanes)

    def _enforce_timeouts(self, new_lane: Callable[[], Lane]) -> None:
        now = time.monotonic()
        for lane, job in self._running.copy().items():
            if now >= job.notify_at and not job.has_timed_out:
                job.has_timed_out = True
                _LOG.warning(
                    "%s takes longer than %s s: its attempt fails unless the handler ends within %g s",
                    _name_of(job.record),
                    self.settings.work_max,
                    job.abandon_at - job.notify_at,
                )
                job.record.stopping.set()
            # The lane may have begun its next job since the copy was made.
            if now >= job.abandon_at and self._abandon_lane(lane, job):
                self._replace(lane, job, new_lane())

    def _remove(self, lane: Lane, job: _Job) -> bool:
        """Take a job from its lane. Return False if another thread has done so."""
        with self._lock:
            if self._running.get(lane) is not job:
                return False
            del self._running[lane]
            return True

    def _abandon_lane(self, lane: Lane, job: _Job) -> bool:
        """Take a job from its lane, and stop waiting for that lane. Return False if the lane no longer has the job."""
        if not self._remove(lane, job):
            return False
        self.lanes.discard(lane)
        lane.cancel()
        return True

    def _replace(self, lane: Lane, job: _Job, successor: Lane) -> None:
        """Give the place of a lane whose handler does not end to a new lane."""
        _LOG.warning("the handler of %s has not ended: its attempt fails, and its result will be ignored", _name_of(job.record))
        self._hung = [(hung, name) for hung, name in self._hung if hung.is_running()]
        self._hung.append((lane, _name_of(job.record)))
        if len(self._hung) > self.settings.workers + _HUNG_THREADS_MAX:
            self.fail(PubsubError(f"{len(self._hung)} handlers still run after their work timeout: restart the process to end them"))
        self._start(successor, inherited=job.record)

    def _grace_period(self) -> float:
        if self.settings.grace_period is not None:
            return self.settings.grace_period
        return GRACE_PERIOD if self.block.is_signalled else math.inf

    def abandon(self) -> list[_Job]:
        """Stop waiting for the handlers that still run; return their jobs."""
        return [job for lane, job in self._running.copy().items() if self._abandon_lane(lane, job)]

    def release(self, jobs: list[_Job]) -> Steps[None]:
        """Return unfinished records to the group. The other lanes get time to report their results, and to return what they receive."""
        end = time.monotonic() + _RELEASE_TIMEOUT
        if jobs:
            _LOG.warning("releasing %s unfinished record(s) of %s: the worker is stopping", len(jobs), self._work.topic)
        for job in jobs:
            yield from self.renewals.end(job.record, failed=True)
        released = [job.record for job in jobs if not job.has_timed_out]
        timed_out = [job.record for job in jobs if job.has_timed_out]
        result = Verdict({"back": released, "retry": timed_out}, self._timeout_reason) if timed_out else Verdict({"back": released})
        try:
            yield from self._work.ack(result, patience=_RELEASE_TIMEOUT / 2)
        except PubsubError as error:
            _LOG.warning("could not release the records; they are redelivered after their visibility timeout: %s", error)
        while self._has_running_lanes() and time.monotonic() < end:
            yield Pause(_CHECK_EVERY)

    def _lane(self, lane: Lane, inherited: Optional[TakenRecord]) -> Steps[None]:
        """Take and process records, one at a time, until the worker is to stop or abandons this lane.

        `inherited` is the record whose handler hangs in the lane that this one replaces.
        """
        result: Optional[Verdict] = None
        if inherited and (yield from self.renewals.end(inherited, failed=True)):
            result = Verdict({"retry": [inherited]}, self._timeout_reason)
        while not self.is_stopping:
            taken = yield from self._take(result)
            if taken is None:
                continue
            records, ack_wait = taken
            result = None
            for record in records:
                try:
                    result = yield from self._handle(lane, record, ack_wait)
                except _Abandoned:
                    return
        if result:
            yield from self._requests.settle(result)

    def _take(self, result: Optional[Verdict]) -> Steps[Optional[tuple[list[TakenRecord], float]]]:
        """Report a result and take the next record. Return None during an outage: the result must be sent again."""
        deadline = _RETRY_WINDOW if self._has_connected else None
        try:
            taken = yield from self._requests.take(result or Verdict({}), deadline)
        except (Unavailable, OutcomeUnknown) as error:
            if not self._has_connected:
                raise
            if not self._is_disconnected:
                self._is_disconnected = True
                _LOG.warning("cannot take records of %s; retrying until a broker is available: %s", self._work.topic, error)
            yield Pause(_OUTAGE_PAUSE)
            return None
        if self._is_disconnected:
            _LOG.info("a broker is available; taking records of %s again", self._work.topic)
        self._has_connected, self._is_disconnected = True, False
        return taken

    def _handle(self, lane: Lane, record: TakenRecord, ack_wait: float) -> Steps[Optional[Verdict]]:
        """Process a record, and return the result to report."""
        notify_at = time.monotonic() + self.settings.work_max
        stopping = lane.new_event()
        with self._lock:
            self._events.add(stopping)
        job = _Job(with_stopping(record, stopping), notify_at, notify_at + ack_wait)
        # Before the check, so that `drain` and `abandon` cannot miss a handler that is about to start.
        self._running[lane] = job
        if self.is_stopping:
            return Verdict({"back": [record]}) if self._remove(lane, job) else None
        self.renewals.begin(record, ack_wait)
        call = self._call(job)
        spans = spans_of(self._work.transport, record.topic, self._work.group)
        outcome = yield from (spans.process(record, call) if spans else call)
        if not self._remove(lane, job):
            raise _Abandoned
        error = outcome.error if isinstance(outcome, Raised) else None
        if error is not None:
            _log_failure(record, error)
        if not (yield from self.renewals.end(record, failed=error is not None)):
            return None
        return Verdict.of(record, error)

    def _call(self, job: _Job) -> Steps[Outcome]:
        """Call the handler. A release or snooze after the work timeout becomes a failure."""
        if sum(lane.is_running() for lane, name in self._hung if name == _name_of(job.record)) >= _HANDLERS_PER_RECORD_MAX:
            return Raised(Retry("the handler of an earlier attempt is still running"))

        outcome = yield Call(lambda: self._handler(job.record))
        # A release counts no attempt, so a record that always times out would never be dead-lettered.
        if job.has_timed_out and isinstance(outcome, Raised) and isinstance(outcome.error, Release):
            return Raised(Retry(self._timeout_reason))
        return outcome


def _name_of(record: TakenRecord) -> str:
    return f"record {record.offset} of partition {record.partition} of {record.topic}"


def _log_failure(record: TakenRecord, error: BaseException) -> None:
    if isinstance(error, Snooze):
        _LOG.debug("%s is snoozed for %s s", _name_of(record), error.delay)
        return

    expected = isinstance(error, (Retry, Dead, Release))
    _LOG.log(
        logging.INFO if expected else logging.WARNING,
        "%s failed on attempt %s: %s",
        _name_of(record),
        record.attempt,
        reason_of(error),
        exc_info=None if expected else error,
    )


def work(core: WorkerCore, http: httpx.Client) -> None:
    """Run a worker until it is to stop. Its lanes are threads, which signals do not interrupt."""
    new_lane = partial(ThreadLane, http)
    core.block.enter()
    try:
        core.renewals.start(http)
        run(core.supervise(new_lane), http)
    finally:
        with core.block.exit():
            try:
                run(core.drain(new_lane), http)
            finally:
                # A second Ctrl-C ends the grace period early.
                core.renewals.stop()
                run(core.release(core.abandon()), http)
    if core.failure:
        raise core.failure


async def work_async(core: WorkerCore, http: httpx.AsyncClient) -> None:
    """As `work`, with tasks as lanes."""
    new_lane = partial(TaskLane, http)
    core.block.enter_async()
    try:
        core.renewals.start_async(http)
        await run_async(core.supervise(new_lane), http)
    finally:
        async with core.block.exit_async(warn=False):
            try:
                await run_async(core.drain(new_lane), http)
            finally:
                # A second cancellation ends the grace period early.
                try:
                    await run_async(core.release(core.abandon()), http)
                finally:
                    for lane in core.lanes:
                        lane.cancel()
                    core.renewals.stop()
    if core.failure:
        raise core.failure
