"""Operations as generators of steps, so that the rules are written once and run with threads as well as with asyncio.

An operation yields what is to be done (a request, a pause, waiting for a lock, an operation beside it, code of the caller) and is
sent the outcome.
A driver that is interrupted closes the generator, whose `finally` blocks then give locks back.
"""

from __future__ import annotations

import asyncio
import os
import threading
import time
from collections import OrderedDict
from concurrent.futures import Future, InvalidStateError
from contextlib import suppress
from dataclasses import dataclass
from typing import Awaitable, Callable, Generator, Mapping, Optional, Tuple, TypeVar, Union

import httpx

from .handlers import Call, Raised

T = TypeVar("T")

#: The connection was never made, so nothing can have reached the broker.
_NOT_SENT = (httpx.ConnectError, httpx.ConnectTimeout, httpx.PoolTimeout, httpx.UnsupportedProtocol)
#: A request failed on its way. httpx lets some errors of sockets and TLS through.
NETWORK_ERRORS = (httpx.HTTPError, httpx.InvalidURL, OSError)


@dataclass(frozen=True)
class Try:
    """One request to one broker."""

    method: str
    url: str
    query: Tuple[Tuple[str, str], ...]
    headers: Mapping[str, str]
    body: Optional[bytes]
    #: Longest wait for the answer, in seconds.
    patience: float
    connect_timeout: float


@dataclass(frozen=True)
class Pause:
    """Some seconds in which nothing is done."""

    seconds: float


def runtime() -> object:
    """Return a value that changes when locks and connections become unusable: after a fork, and when gevent patches `threading`."""
    return (os.getpid(), threading.Lock)


class Turn:
    """Held by one operation at a time, in order of arrival."""

    def __init__(self) -> None:
        #: The first holds the turn. `threading.Lock` keeps no order, and `asyncio.Lock` would work in only one event loop.
        self._tickets: OrderedDict[Future[None], None] = OrderedDict()
        #: Reentrant, because the garbage collector may close an abandoned operation at any point. It is looked up now, not at import:
        #: gevent may have replaced it since.
        self._guard = threading.RLock()

    def take(self, ticket: Future[None]) -> None:
        """Wait for the turn, as a thread."""
        if self._must_wait(ticket):
            ticket.result()

    async def take_async(self, ticket: Future[None]) -> None:
        """Wait for the turn, as a task."""
        if self._must_wait(ticket):
            await asyncio.wrap_future(ticket)

    def give_back(self) -> None:
        """End the turn."""
        with self._guard:
            self.leave(next(iter(self._tickets)))

    def leave(self, ticket: Future[None]) -> None:
        """Stop holding the turn or waiting for it. This is safe to repeat."""
        with self._guard:
            self._tickets.pop(ticket, None)
            # The first may have the turn already. If it was cancelled, it passes the turn on when it leaves.
            if self._tickets:
                with suppress(InvalidStateError):
                    next(iter(self._tickets)).set_result(None)

    def _must_wait(self, ticket: Future[None]) -> bool:
        """Join the queue, and return whether others are ahead."""
        with self._guard:
            self._tickets[ticket] = None
            return len(self._tickets) > 1


class Gate:
    """Holds back any number of operations until it is opened."""

    def __init__(self) -> None:
        self._opened: Future[None] = Future()
        # A running future cannot be cancelled, so a cancelled task does not affect the others.
        self._opened.set_running_or_notify_cancel()

    def wait(self) -> None:
        """Wait as a thread."""
        self._opened.result()

    async def wait_async(self) -> None:
        """Wait as a task."""
        await asyncio.wrap_future(self._opened)

    def open(self) -> None:
        """Let all continue."""
        self._opened.set_result(None)


class Beside:
    """An operation that goes on beside the one that yields it, and keeps no process alive. Nobody is told how it ends."""

    _task: Optional[asyncio.Task[None]] = None

    def steps(self) -> Steps[None]:
        """Return what is to be done."""
        raise NotImplementedError

    def start(self, http: httpx.Client) -> None:
        """Begin, in a thread."""
        # There may be no thread to be had: that must not fail the operation that goes on.
        with suppress(RuntimeError):
            threading.Thread(target=self._run, args=(http,), name="pubsub-client", daemon=True).start()

    def start_async(self, http: httpx.AsyncClient) -> None:
        """Begin, in a task."""
        self._task = asyncio.ensure_future(self._run_async(http))

    @property
    def is_cancelled(self) -> bool:
        """Whether its task was cancelled, as happens when the event loop ends."""
        return self._task is not None and self._task.cancelled()

    def cancel(self) -> None:
        """End the task, if it is one: a loop that is closed would complain of it."""
        if self._task is not None:
            self._task.cancel()

    def _run(self, http: httpx.Client) -> None:
        # The caller may close the client at any time.
        with suppress(RuntimeError):
            run(self.steps(), http)

    async def _run_async(self, http: httpx.AsyncClient) -> None:
        with suppress(RuntimeError):
            await run_async(self.steps(), http)


@dataclass(frozen=True)
class Answer:
    """What came back."""

    status: int
    headers: Mapping[str, str]
    body: bytes


@dataclass(frozen=True)
class Lost:
    """No answer came."""

    #: Whether the request may have reached the broker.
    sent: bool
    what: str


Step = Union[Try, Pause, Turn, Gate, Beside, Call]
Outcome = Union[Answer, Lost, Raised, None]
Steps = Generator[Step, Outcome, T]


def send(one: Try) -> Steps[Union[Answer, Lost]]:
    """Make one try."""
    outcome = yield one
    if not isinstance(outcome, (Answer, Lost)):
        raise RuntimeError("the driver returned an unexpected outcome for a request")
    return outcome


def lost(error: Exception) -> Lost:
    """Tell what a failure on the way means."""
    what = (
        "request timed out"
        if isinstance(error, httpx.TimeoutException)
        else str(error) or type(error).__name__
    )
    return Lost(sent=not isinstance(error, _NOT_SENT), what=what)


def timeouts(one: Try) -> httpx.Timeout:
    """Return the limits of one try."""
    return httpx.Timeout(one.patience, connect=min(one.connect_timeout, one.patience))


def run(steps: Steps[T], http: httpx.Client, perform: Optional[Callable[[Try], Outcome]] = None) -> T:
    """Run an operation in this thread; `perform` makes a try in another way."""
    outcome: Outcome = None
    tickets: dict[Turn, Future[None]] = {}
    try:
        while True:
            step = steps.send(outcome)
            outcome = None
            if isinstance(step, Try):
                outcome = perform(step) if perform else _perform(step, http)
            elif isinstance(step, Pause):
                time.sleep(step.seconds)
            elif isinstance(step, Beside):
                step.start(http)
            elif isinstance(step, Call):
                outcome = step.perform()
            elif isinstance(step, Gate):
                step.wait()
            else:
                tickets[step] = Future()
                step.take(tickets[step])
    except StopIteration as done:
        result: T = done.value
        return result
    finally:
        _close(steps, tickets)


def _close(steps: Steps[T], tickets: Mapping[Turn, Future[None]]) -> None:
    """End an operation, and leave its turns. It may still wait for one, and Ctrl-C may have kept it from giving one back."""
    try:
        steps.close()
    finally:
        for turn, ticket in tickets.items():
            turn.leave(ticket)


def _perform(one: Try, http: httpx.Client) -> Outcome:
    try:
        answer = http.request(
            one.method,
            one.url,
            params=one.query,
            headers=one.headers,
            content=one.body,
            timeout=timeouts(one),
        )
    except NETWORK_ERRORS as error:
        return lost(error)
    return Answer(answer.status_code, answer.headers, answer.content)


async def run_async(
    steps: Steps[T], http: httpx.AsyncClient, perform: Optional[Callable[[Try], Awaitable[Outcome]]] = None
) -> T:
    """Run an operation in this task; `perform` makes a try in another way."""
    outcome: Outcome = None
    tickets: dict[Turn, Future[None]] = {}
    try:
        while True:
            step = steps.send(outcome)
            outcome = None
            if isinstance(step, Try):
                outcome = await (perform(step) if perform else _perform_async(step, http))
            elif isinstance(step, Pause):
                await asyncio.sleep(step.seconds)
            elif isinstance(step, Beside):
                step.start_async(http)
            elif isinstance(step, Call):
                outcome = await step.perform_async()
            elif isinstance(step, Gate):
                await step.wait_async()
            else:
                tickets[step] = Future()
                await step.take_async(tickets[step])
    except StopIteration as done:
        result: T = done.value
        return result
    finally:
        _close(steps, tickets)


async def _perform_async(one: Try, http: httpx.AsyncClient) -> Outcome:
    try:
        answer = await http.request(
            one.method,
            one.url,
            params=one.query,
            headers=one.headers,
            content=one.body,
            timeout=timeouts(one),
        )
    except NETWORK_ERRORS as error:
        return lost(error)
    return Answer(answer.status_code, answer.headers, answer.content)
