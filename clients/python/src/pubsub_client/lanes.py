"""Runs a worker's lanes, as threads or as asyncio tasks. A lane processes one record at a time."""

from __future__ import annotations

import asyncio
import itertools
import threading
from collections.abc import Callable
from typing import Protocol

import httpx

from .records import Stopping
from .steps import Steps, run, run_async

_THREAD_NUMBERS = itertools.count()


class Lane(Protocol):
    """A thread or a task."""

    def start(self, steps: Steps[None], fail: Callable[[BaseException], None]) -> None:
        """Run the steps, and pass whatever they raise to `fail`."""

    def cancel(self) -> None:
        """Interrupt the steps, if that is possible."""

    def is_running(self) -> bool:
        """Return whether the steps have started and not yet ended."""

    def new_event(self) -> Stopping:
        """Return an event that a handler in this lane can wait for."""


class ThreadLane:
    """A lane in a thread, which neither signals nor `cancel` interrupt."""

    def __init__(self, http: httpx.Client) -> None:
        self._http = http
        self._is_running = False

    def start(self, steps: Steps[None], fail: Callable[[BaseException], None]) -> None:
        def main() -> None:
            try:
                run(steps, self._http)
            except BaseException as error:  # noqa: BLE001 (the worker raises it in the caller's thread)
                fail(error)
            finally:
                self._is_running = False

        self._is_running = True
        try:
            threading.Thread(target=main, name=f"pubsub-worker-{next(_THREAD_NUMBERS)}", daemon=True).start()
        except RuntimeError:
            self._is_running = False
            raise

    def cancel(self) -> None:
        pass

    def is_running(self) -> bool:
        return self._is_running

    def new_event(self) -> Stopping:
        return threading.Event()


class TaskLane:
    """A lane in an asyncio task."""

    def __init__(self, http: httpx.AsyncClient) -> None:
        self._http = http
        self._task: asyncio.Task[None] | None = None

    def start(self, steps: Steps[None], fail: Callable[[BaseException], None]) -> None:
        async def main() -> None:
            try:
                await run_async(steps, self._http)
            except Exception as error:  # noqa: BLE001 (the worker raises it in the caller's task)
                fail(error)

        self._task = asyncio.ensure_future(main())

    def cancel(self) -> None:
        if self._task is not None:
            self._task.cancel()

    def is_running(self) -> bool:
        return self._task is not None and not self._task.done()

    def new_event(self) -> Stopping:
        return asyncio.Event()
