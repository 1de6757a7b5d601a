"""Single records of a topic that the workers of a group share: taking them, and saying what became of them."""

from __future__ import annotations

import logging
import time
from dataclasses import dataclass, replace
from typing import Any, Iterable, Mapping, Optional, Union

from . import checks, cooldown
from .errors import OutcomeUnknown, ReceiptExpired, Refused
from .gaps import report_gap
from .options import WAIT_MAX
from .records import TakenRecord
from .selection import SELECTORS, Texts, is_selector, topic_text
from .steps import Steps
from .transport import Reply, Request, Transport

#: Records that were taken, or what brokers know them by.
Receipts = Iterable[Union[TakenRecord, str]]
_LOG = logging.getLogger("pubsub_client")
#: How much longer than for records an answer is waited for, in seconds: the group's coordinator may be away for 4.
_ANSWER_SLACK = 5.0
#: Longest delay that brokers take, in seconds.
_DELAY_MAX = 365 * 86_400
#: Longest visibility timeout that brokers take, in seconds.
_ACK_WAIT_MAX = 43_200
#: Brokers keep so many bytes of a reason.
_REASON_MAX = 256
#: The causes of a blocked queue that are no fault.
_BLOCKING_SETTINGS = ("max_in_flight", "rate_limit")


class Retry(Exception):
    """Raised by a handler: the record is to be tried again, after so many seconds if `delay` is given, and otherwise after the
    group's backoff. A delay of more than a year is shortened to one year, with a warning."""

    #: For subclasses that do not call this constructor.
    delay: Optional[float] = None

    def __init__(self, reason: str = "", *, delay: Optional[float] = None) -> None:
        if delay is not None:
            checks.seconds("delay", delay)
        super().__init__(reason)
        self.delay = delay


class DeadLetter(Exception):
    """Raised by a handler: the record has failed permanently, and is dead-lettered without retries."""

    def __init__(self, reason: str = "") -> None:
        super().__init__(reason)


#: An alias of `DeadLetter`.
Dead = DeadLetter


class Release(Exception):
    """Raised by a handler that gives up because its worker is stopping: the record is redelivered at once, and no attempt is counted."""


class Snooze(Release):
    """Raised by a handler: the record is redelivered after `delay` seconds, and no attempt is counted. Later records with the same key
    keep waiting. A delay of more than a year is shortened to one year, with a warning.

    While the cluster does not support snoozing, the worker logs a warning and retries the record after `delay`, which counts the attempt.
    """

    #: For subclasses that do not call this constructor. Without a delay, the group's backoff applies and the attempt counts.
    delay: Optional[float] = None

    def __init__(self, delay: float) -> None:
        checks.seconds("delay", delay)
        super().__init__(delay)
        self.delay = delay


def reason_of(error: BaseException) -> str:
    """Describe what a handler raised, as in the last line of a traceback. `Retry` and `Dead` carry a reason of their own."""
    kind = type(error).__name__
    try:
        text = str(error)
    except Exception:
        text = ""
    if not text:
        return kind
    return text if type(error) in (Retry, Dead) else f"{kind}: {text}"


def _delay_of(error: BaseException) -> Optional[float]:
    """Return the longest delay that brokers accept, up to the requested one. An error would lead to a retry within seconds."""
    delay = error.delay if isinstance(error, (Retry, Snooze)) else None
    if delay is not None and delay > _DELAY_MAX:
        _LOG.warning("a record can be delayed by at most a year: using %s s instead of %s s", _DELAY_MAX, delay)
        return _DELAY_MAX
    return delay


@dataclass(frozen=True)
class Verdict:
    """What became of records."""

    #: By `done`, `retry`, `dead`, `renew`, `back` and `snooze`.
    records: Mapping[str, Receipts]
    #: Why, for `retry` and `dead`.
    reason: Optional[str] = None
    #: For `retry`, in seconds.
    delay: Optional[float] = None
    #: For `snooze`, in seconds.
    snooze_delay: Optional[float] = None
    #: For `renew`, in seconds.
    ack_wait: Optional[float] = None

    def __post_init__(self) -> None:
        if self.delay is not None:
            checks.seconds("delay", self.delay, _DELAY_MAX)
        if self.snooze_delay is not None:
            checks.seconds("snooze_delay", self.snooze_delay, _DELAY_MAX)

    @staticmethod
    def of(receipt: Union[TakenRecord, str], error: Optional[BaseException]) -> "Verdict":
        """Return what became of a record whose handler raised this."""
        if error is None:
            return Verdict({"done": [receipt]})
        if isinstance(error, Snooze):
            if error.delay is not None:
                return Verdict({"snooze": [receipt]}, snooze_delay=_delay_of(error))
        elif isinstance(error, Release):
            return Verdict({"back": [receipt]})
        reason = reason_of(error)
        if isinstance(error, Dead):
            return Verdict({"dead": [receipt]}, reason)
        return Verdict({"retry": [receipt]}, reason, _delay_of(error))

    def as_retry(self) -> "Verdict":
        """Return what replaces a snooze that the cluster does not support."""
        return Verdict({"retry": self.records["snooze"]}, "the handler snoozed the record", self.snooze_delay)

    def by_topic(self) -> dict[str, "Verdict"]:
        """Split it by the topics of its records."""
        split: dict[str, dict[str, list[str]]] = {}
        for name, records in self.records.items():
            for record in _listed(name, records):
                if not isinstance(record, TakenRecord):
                    raise TypeError(f"{name} contains {record!r}, which names no topic: with a selector, pass the records")
                split.setdefault(record.topic, {}).setdefault(name, []).append(record.receipt)
        return {topic: replace(self, records=records) for topic, records in split.items()}

    def wire(self) -> dict[str, Any]:
        """Return it as a broker takes it."""
        wire: dict[str, Any] = {name: _receipts_of(name, records) for name, records in self.records.items()}
        if self.reason is not None:
            # The text of an exception may hold what is no character, such as the name of a file.
            wire["reason"] = str(self.reason)[:_REASON_MAX].encode("utf-8", "replace").decode()
        if self.delay is not None:
            wire["delay_ms"] = round(self.delay * 1000)
        if wire.get("renew"):
            wire.update(_own_timeout(self.ack_wait))

        # Brokers of 0.3.0 reject the field even if it is empty.
        snoozed = wire.pop("snooze", None)
        if snoozed:
            if self.snooze_delay is None:
                raise TypeError("snooze needs snooze_delay, the number of seconds until the records are redelivered")
            wire.update(snooze=snoozed, snooze_ms=round(self.snooze_delay * 1000))
        return wire


class Work:
    """The steps of working on a topic or a selector for a group."""

    def __init__(self, transport: Transport, topic: Texts, group: str, consumer: Optional[str] = None, priority: bool = False) -> None:
        self.topic = topic_text(topic)
        checks.name("group", group)
        checks.flag("priority", priority)
        self.transport = transport
        self.group = group
        self._consumer = consumer
        self._priority = priority
        self._is_selector = is_selector(self.topic)
        #: How long a worker may be silent about the records that were taken last, in seconds.
        self.ack_wait = 0.0

    def fork(self) -> "Work":
        """Return the same with a transport that picks brokers on its own."""
        return Work(self.transport.fork(), self.topic, self.group, self._consumer, self._priority)

    def of_topic(self, topic: str) -> "Work":
        """Return the steps for one of a selector's topics. Receipts are valid only in their own topic."""
        return Work(self.transport, topic, self.group)

    def take(
        self,
        max_records: int,
        wait: float,
        said: Optional[Verdict] = None,
        deadline: Optional[float] = None,
        ack_wait: Optional[float] = None,
    ) -> Steps[list[TakenRecord]]:
        """Wait for records, and say what became of former ones."""
        checks.whole("max_records", max_records, 1, 1000)
        checks.seconds("wait", wait, WAIT_MAX)
        query: dict[str, Any] = {"max_records": max_records, "timeout_ms": round(wait * 1000), **_own_timeout(ack_wait)}
        if self._consumer is not None:
            query["consumer_id"] = self._consumer
        if self._is_selector:
            query["priority"] = bool(self._priority)
            # A request for several topics cannot carry results.
            if said:
                yield from self.report(said, deadline)
                said = None

        # Before the wait, during which the broker may fail.
        yield from self.transport.learn()
        asked = time.monotonic()
        reply = yield from self._ask("/take", {**query, **(said.wire() if said else {})}, wait + _ANSWER_SLACK, deadline)
        answer = reply.json()
        self.ack_wait = answer["ack_wait_ms"] / 1000
        self.tell_expired(answer.get("refused") or [])
        self._log_warnings(answer)
        for gap in answer.get("gaps", ()):
            report_gap(gap, self.topic, self.group)
        if answer.get("blocked"):
            self._log_blocked(answer["blocked"])
        if not answer["records"] and time.monotonic() - asked < wait / 2:
            # A broker that is stopping lets go of its workers.
            yield from self.transport.pass_over(reply.broker)
        topic = answer["topic"] if self._is_selector and answer["records"] else self.topic
        return [TakenRecord.of(topic, wire, receipt=str(wire["receipt"]), attempt=int(wire["attempt"])) for wire in answer["records"]]

    def ack(self, said: Verdict, patience: Optional[float] = None) -> Steps[None]:
        """Report results. ReceiptExpired is raised only after all topics have got theirs."""
        expired: list[ReceiptExpired] = []
        for work, part in self._split(said):
            try:
                yield from work._ack(part, patience, deadline=patience)
            except ReceiptExpired as error:
                expired.append(error)

        if expired:
            expired[0].problem["refused"] = [receipt for each in expired for receipt in each.receipts]
            raise expired[0]

    def report(self, said: Verdict, deadline: Optional[float] = None) -> Steps[None]:
        """As `ack`, but only log expired receipts, and the loss of one of a selector's topics."""
        for work, part in self._split(said):
            try:
                yield from work._ack(part, None, deadline)
            except ReceiptExpired as error:
                work.tell_expired(error.receipts)
            except Refused as error:
                if not self._is_selector or error.code not in ("TOPIC_NOT_FOUND", "FORBIDDEN"):
                    raise
                work.log_repeated("lost", f"could not report the result of a record: {error}")

    def _split(self, said: Verdict) -> list[tuple["Work", Verdict]]:
        if not self._is_selector:
            return [(self, said)]
        return [(self.of_topic(topic), part) for topic, part in said.by_topic().items()]

    def _ack(self, said: Verdict, patience: Optional[float], deadline: Optional[float]) -> Steps[None]:
        body = said.wire()
        if any(body.get(name) for name in said.records):
            reply = yield from self._ask("/ack", body, patience, deadline)
            self._log_warnings(reply.json())

    def _log_warnings(self, response: Mapping[str, Any]) -> None:
        for warning in response.get("warnings") or ():
            self.log_repeated(warning, warning)

    def log_repeated(self, subject: str, message: str, level: int = logging.WARNING) -> None:
        """Log a message, unless one about this subject and queue was logged within the last minute."""
        if cooldown.is_due(self.group, self.topic, subject):
            _LOG.log(level, "group %s, topic %s: %s", self.group, self.topic, message)

    def _log_blocked(self, blocked: Mapping[str, Any]) -> None:
        reason = f"({blocked['cause']}): {blocked['message']}"
        if blocked["cause"] in _BLOCKING_SETTINGS:
            self.log_repeated("blocked", f"the work queue is at a limit that its settings impose {reason}", logging.INFO)
        else:
            self.log_repeated("blocked", f"the work queue is blocked {reason}")

    def tell_expired(self, receipts: Iterable[str]) -> None:
        """Tell of records whose workers said too late what became of them."""
        for receipt in receipts:
            partition, offset, _ = receipt.split(":")
            _LOG.warning(
                "record %s of partition %s of %s was redelivered or dead-lettered before its result reached group %s",
                offset,
                partition,
                self.topic,
                self.group,
            )

    def _ask(
        self, path: str, body: Mapping[str, Any], patience: Optional[float] = None, deadline: Optional[float] = None
    ) -> Steps[Reply]:
        field, feature = ("topics", SELECTORS) if self._is_selector else ("topic", None)
        whole = {field: self.topic, "group_id": self.group, **body}
        request = Request("POST", path, body=whole, patience=patience, deadline=deadline, feature=feature)
        try:
            return (yield from self.transport.send(self.transport.formatted(request) if path == "/take" else request))
        except OutcomeUnknown as error:
            # Saying something again changes nothing, so that the last answer tells everything.
            if isinstance(error.__cause__, Refused):
                raise error.__cause__ from None
            raise


def _own_timeout(ack_wait: Optional[float]) -> dict[str, int]:
    if ack_wait is None:
        return {}
    checks.seconds("ack_wait", ack_wait, _ACK_WAIT_MAX)
    return {"ack_wait_ms": round(ack_wait * 1000)}


def released(back: Receipts, release: Receipts) -> Receipts:
    """Join the records that were passed under either name."""
    return [*_listed("back", back), *_listed("release", release)]


def _listed(name: str, records: Receipts) -> Receipts:
    if isinstance(records, (str, TakenRecord)) or not isinstance(records, Iterable):
        raise TypeError(f"{name} is {records!r}: expected a list of records")
    return records


def _receipts_of(name: str, records: Receipts) -> list[str]:
    found = [record.receipt if isinstance(record, TakenRecord) else record for record in _listed(name, records)]
    for receipt in found:
        checks.text(f"the receipt of a record in {name}", receipt)
    return found
