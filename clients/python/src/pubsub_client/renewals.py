"""Telling brokers that records are still worked on, so that no other worker gets them."""

from __future__ import annotations

import logging
import time
from dataclasses import dataclass

from .errors import PubsubError, ReceiptExpired
from .records import TakenRecord
from .steps import Beside, Pause, Steps, Turn
from .work import Verdict, Work

_LOG = logging.getLogger("pubsub_client")
#: It is looked so often, in seconds, whether anything is to be renewed: a group may allow as little as a second.
_LOOK_EVERY = 0.1


@dataclass
class _Held:
    """A record that is worked on."""

    renewed: float
    interval: float


class Renewals(Beside):
    """Renews the records that a worker has, each every third of the time in which it must be heard of."""

    def __init__(self, work: Work) -> None:
        # Which broker the worker asks next is not for renewals to decide.
        self._work = work.fork()
        #: By topic and receipt.
        self._held: dict[tuple[str, str], _Held] = {}
        self._sending = Turn()
        self._ended = False

    def begin(self, record: TakenRecord, ack_wait: float) -> None:
        """Renew a record from now on: it is worked on."""
        self._held[record.topic, record.receipt] = _Held(time.monotonic(), ack_wait / 3)

    def end(self, record: TakenRecord, failed: bool) -> Steps[bool]:
        """Stop to renew a record; return whether it still was this worker's, as far as known."""
        still = self._held.pop((record.topic, record.receipt), None) is not None
        if failed:
            # A renewal that comes behind the news of a failure would take the record back.
            yield self._sending
            self._sending.give_back()
        return still

    def stop(self) -> None:
        """End all of it."""
        self._ended = True
        self.cancel()

    def steps(self) -> Steps[None]:
        while not self._ended:
            yield Pause(_LOOK_EVERY)
            now = time.monotonic()
            due = [held.interval for held in list(self._held.values()) if now - held.renewed >= held.interval]
            if due:
                yield self._sending
                try:
                    yield from self._renew(now, min(due))
                finally:
                    self._sending.give_back()

    def _renew(self, now: float, interval: float) -> Steps[None]:
        receipts: dict[str, list[str]] = {}
        for (topic, receipt), held in list(self._held.items()):
            held.renewed = now
            receipts.setdefault(topic, []).append(receipt)

        for topic, of_topic in receipts.items():
            yield from self._renew_in(self._work.of_topic(topic), of_topic, interval)

    def _renew_in(self, work: Work, receipts: list[str], interval: float) -> Steps[None]:
        try:
            # A broker that hangs must leave time to ask another one.
            yield from work.ack(Verdict({"renew": receipts}), patience=interval)
        except ReceiptExpired as error:
            work.tell_expired(receipt for receipt in error.receipts if self._held.pop((work.topic, receipt), None))
        except PubsubError as error:
            _LOG.info("could not extend the visibility timeout of the records in progress; retrying later: %s", error)
