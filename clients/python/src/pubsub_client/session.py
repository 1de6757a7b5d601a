"""The session of a consumer, and the heartbeats that keep it while the caller works on records.

A member of a group that asks for nothing during a whole session is none any more. A heartbeat subscribes with the epoch that the
member was told last, and does not say which partitions it reads: that renews the session and changes nothing else, however late
it arrives.
"""

from __future__ import annotations

import logging
import os
import time
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any, Callable, Collection, Iterator, Mapping, Optional

from .errors import OutcomeUnknown, PubsubError, TakenOver, Unavailable
from .member import Member
from .steps import Beside, Pause, Steps
from .transport import Request, Transport

_LOG = logging.getLogger("pubsub_client")
#: For how many seconds a member tries to leave its group, and waits for one broker: its session ends by itself.
_LEAVE_DEADLINE = 4.0
LEAVE_PATIENCE = 2.0


@dataclass
class Session:
    """The membership in a group; for who reads without one, what is known of the topic."""

    epoch: Optional[int] = None
    #: It is renewed so often, in seconds, and next at this time: at once, to begin with.
    interval: float = 0.0
    renew_at: float = 0.0
    #: Partitions that are to be given up: the coordinator does not know yet that they are not read any more.
    releasing: Collection[int] = ()
    #: An answer told of partitions that this reader does not know of.
    outdated: bool = False

    def due(self) -> bool:
        return bool(self.releasing) or self.outdated or time.monotonic() >= self.renew_at


@dataclass
class _Work:
    """The work on records that were handed out."""

    #: The member as it was then: the consumer may join anew while a heartbeat is under way.
    member: Mapping[str, Any]
    interval: float
    begun: float
    #: No heartbeat is sent from then on.
    end: float


class _Beating(Beside):
    """Sends the heartbeats. It does not know the consumer, which may be dropped without being closed."""

    def __init__(self, transport: Transport, member: Member) -> None:
        self._transport = transport
        self._member = member
        #: The latest work; None ends the heartbeats for good.
        self.work: Optional[_Work] = None

    def steps(self) -> Steps[None]:
        sent = 0.0
        while (work := self.work) and not self._member.is_taken_over:
            now = time.monotonic()
            wait = max(work.begun, sent) + work.interval - now
            if wait > 0:
                yield Pause(wait)
                continue
            sent = now
            if now < work.end:
                yield from self._send(work)

    def _send(self, work: _Work) -> Steps[None]:
        # A broker that hangs must leave time to ask another one.
        patience = work.interval / 2
        request = Request("POST", "/subscribe", body=work.member, patience=patience, deadline=work.interval)
        # Whether the membership has ended is for the consumer's next request to find out. One that was taken over makes none.
        with suppress(PubsubError), self._member.acting():
            yield from self._transport.send(request)


class Heartbeats:
    """Keeps a membership while the caller works, from another thread or task.

    There is no lock, which a process that is forked could find held for ever: each change is one that Python makes as a whole.
    """

    def __init__(self, transport: Transport, member: Member, work_timeout: float) -> None:
        # Which broker the consumer asks next is not for heartbeats to decide.
        self._transport = transport.fork()
        self._member = member
        self._work_timeout = work_timeout
        self._beating = _Beating(self._transport, member)
        #: Where they are sent from: a process that is forked has none of its parent's threads.
        self._process: Optional[int] = None

    def begin(self, member: Mapping[str, Any], interval: float) -> Steps[None]:
        """Keep a membership from now on: its caller is about to get records."""
        if self._work_timeout <= 0:
            return
        started = self._process == os.getpid() and not self._beating.is_cancelled
        if not started:
            self._process, self._beating = os.getpid(), _Beating(self._transport, self._member)
        now = time.monotonic()
        self._beating.work = _Work(member, interval, now, now + self._work_timeout)
        if not started:
            yield self._beating

    def rest(self) -> None:
        """Send none for now: there is no work, or no membership."""
        if self._beating.work:
            self._beating.work.end = 0.0

    def stop(self) -> None:
        """End the thread or task, until there is work again."""
        self._beating.work = None
        self._beating.cancel()
        self._process = None

    def __del__(self) -> None:
        self._beating.work = None


def leave(
    transport: Transport, last_commit: Optional[Steps[None]], member: Callable[[], Optional[Mapping[str, Any]]]
) -> Steps[None]:
    """Make a last commit, and have the member leave its group, if there is one then: others take its partitions over at once."""
    try:
        if last_commit is not None:
            yield from last_commit
    except (Unavailable, TakenOver):
        # No broker would hear of this either, or it would be the other one that leaves.
        raise
    except PubsubError:
        yield from _unsubscribe(transport, member())
        raise
    yield from _unsubscribe(transport, member())


@contextmanager
def keeping(error: Optional[BaseException]) -> Iterator[None]:
    """Keep a failure to leave the group from replacing the error that ended a `with` block."""
    try:
        yield
    except PubsubError as failure:
        if error is None:
            raise
        _LOG.info("could not leave the group; the membership ends when its session times out: %s", failure)


def _unsubscribe(transport: Transport, member: Optional[Mapping[str, Any]]) -> Steps[None]:
    if member is None:
        return
    request = Request("POST", "/unsubscribe", body=member, patience=LEAVE_PATIENCE, deadline=_LEAVE_DEADLINE)
    try:
        yield from transport.send(request)
    except (Unavailable, OutcomeUnknown) as error:
        _LOG.info("could not leave the group; the membership ends when its session times out: %s", error)
