"""Leaving groups when the process is told to stop.

By default SIGTERM and SIGHUP end Python at once: its members don't leave, and their partitions wait until the sessions are over.
Process 1 of a container even ignores them. While the main thread is in a `with` block of a consumer or a stream they end the block
instead, as Ctrl-C does, and those around it, and then the process. Whoever handles a signal otherwise goes on doing so.
"""

from __future__ import annotations

import asyncio
import atexit
import logging
import os
import signal
import sys
import threading
from contextlib import asynccontextmanager, contextmanager, suppress
from types import FrameType
from typing import Any, AsyncIterator, Iterator, Optional

_LOG = logging.getLogger("pubsub_client")
_SIGNALS = [getattr(signal, name) for name in ("SIGTERM", "SIGHUP") if hasattr(signal, name)]
#: By default the process ends after so many seconds, whatever its code still does. Docker kills one after 10.
GRACE_PERIOD = 8.0


class Block:
    """A `with` block that a consumer or a stream is used in."""

    def __init__(self, exit_timeout: float = GRACE_PERIOD) -> None:
        #: How many seconds the block may delay the end of the process after a signal.
        self.exit_timeout = exit_timeout
        self.leaving = False
        #: The task that is in the block, and what it waits for until the others have left: none with threads.
        self.task: Optional[asyncio.Task[Any]] = None
        self.left: Optional[asyncio.Future[None]] = None

    @property
    def is_signalled(self) -> bool:
        """Whether a signal is ending the process."""
        return _WATCH.told is not None

    def enter(self) -> None:
        """Begin the block, in this thread."""
        _WATCH.add(self)

    def enter_async(self) -> None:
        """Begin the block, in this task."""
        self.task = asyncio.current_task()
        self.left = asyncio.get_running_loop().create_future()
        _WATCH.add(self)

    def check(self) -> None:
        """End the block, if the process was told to stop and code in the block has caught that."""
        if _WATCH.told is not None and self in _WATCH.blocks:
            raise asyncio.CancelledError if self.task else _WATCH.stop()

    @contextmanager
    def exit(self) -> Iterator[None]:
        """End the block: what is done to leave is not interrupted."""
        self.leaving = True
        try:
            yield
        finally:
            watched = _WATCH.remove(self)
        if watched and _WATCH.told is not None:
            raise _WATCH.stop()

    @asynccontextmanager
    async def exit_async(self, warn: bool = True) -> AsyncIterator[None]:
        """As `exit`. The event loop ends with the first task that ends the process: it waits until all have left."""
        self.leaving = True
        try:
            yield
        except (asyncio.CancelledError, GeneratorExit):
            # An event loop that is ending does not wait for the cleanup of an abandoned generator.
            if warn:
                _LOG.warning(
                    "closing a consumer or stream was interrupted: processed records might not be committed, and the consumer stays "
                    "in its group until its session times out. If you opened the consumer or stream in an async generator, "
                    "wrap the generator in contextlib.aclosing()"
                )
            raise
        finally:
            watched = _WATCH.remove(self)
            if self.left and not self.left.done():
                self.left.set_result(None)
        if not watched or _WATCH.told is None:
            return
        if any(block.task is self.task for block in _WATCH.blocks):
            raise asyncio.CancelledError
        others = [block.left for block in _WATCH.blocks if block.left]
        if others:
            await asyncio.wait(others)
        raise _WATCH.stop()


class _Watch:
    """The blocks that the main thread is in, and the signals that are handled meanwhile."""

    def __init__(self) -> None:
        self.blocks: list[Block] = []
        #: The signal that told the process to stop.
        self.told: Optional[int] = None

    def add(self, block: Block) -> None:
        if threading.current_thread() is not threading.main_thread():
            return
        self.blocks.append(block)
        for number in _SIGNALS:
            if signal.getsignal(number) is signal.SIG_DFL:
                signal.signal(number, self._receive)

    def remove(self, block: Block) -> bool:
        """Forget a block; return whether it was one of these."""
        if block not in self.blocks:
            return False
        self.blocks.remove(block)
        if not self.blocks:
            self._take_back()
        return True

    def stop(self) -> SystemExit:
        """Return what ends the process."""
        return SystemExit(128 + (self.told or 0))

    def forget(self) -> None:
        """Begin anew: a process that was forked is in none of its parent's blocks."""
        self.blocks.clear()
        self.told = None
        self._take_back()

    def _take_back(self) -> None:
        for number in _SIGNALS:
            if signal.getsignal(number) == self._receive:
                signal.signal(number, signal.SIG_DFL)

    def _receive(self, number: int, frame: Optional[FrameType]) -> None:
        # From here on another signal ends the process at once.
        self._take_back()
        self.told = number
        timeout = max((block.exit_timeout for block in self.blocks), default=GRACE_PERIOD)
        timer = threading.Timer(timeout, _end_process, (number,))
        timer.daemon = True
        # There may be no thread to be had.
        with suppress(RuntimeError):
            timer.start()
        staying = [block for block in self.blocks if not block.leaving]
        for task in {block.task for block in staying if block.task}:
            task.get_loop().call_soon_threadsafe(self._cancel, task)
        if staying and not staying[-1].task:
            raise self.stop()

    def _cancel(self, task: asyncio.Task[Any]) -> None:
        """End the blocks of a task, unless it has begun to leave them by now."""
        own = [block for block in self.blocks if block.task is task]
        if own and not any(block.leaving for block in own):
            task.cancel()

    def end(self) -> None:
        """End the process by the signal that told it to stop, if one did, so that others see why it ended."""
        if self.told is not None:
            for stream in (sys.stdout, sys.stderr):
                with suppress(Exception):
                    stream.flush()
            _end_process(self.told)


def _end_process(number: int) -> None:
    os.kill(os.getpid(), number)
    # The system keeps signals without a handler from process 1.
    os._exit(128 + number)


_WATCH = _Watch()
atexit.register(_WATCH.end)
if sys.platform != "win32":
    os.register_at_fork(after_in_child=_WATCH.forget)
