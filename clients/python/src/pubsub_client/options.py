"""The settings of consumers and streams, checked when they are made."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from datetime import datetime
from typing import Literal, Mapping, Optional, Protocol, Union

from . import checks
from .gaps import OnGap

Start = Union[str, int, datetime, None]
Commit = Literal["auto", "manual"]
#: Longest wait for a record that brokers take, in seconds.
WAIT_MAX = 55
#: A grace period of more seconds than a day has is a mistake, such as milliseconds.
_GRACE_PERIOD_MAX = 86_400


def start_for_brokers(start: Start) -> Union[str, int, None]:
    """Return a start as brokers take it: None for behind what the group has finished."""
    if isinstance(start, datetime):
        return start.isoformat()
    return None if start == "committed" else start


def _check_start(start: Start) -> None:
    if isinstance(start, datetime):
        if start.tzinfo is None:
            raise ValueError(f"start is {start}, which has no time zone: add one, as datetime.now(timezone.utc) does")
    elif start is not None and not isinstance(start, str):
        checks.whole("start", start)


def _check_reader(settings: Union[ConsumerSettings, StreamSettings]) -> None:
    if settings.on_gap is not None and not callable(settings.on_gap):
        raise TypeError(f"on_gap is {settings.on_gap!r}: use a function")
    if settings.filter and (settings.group is not None or settings.consumer is not None):
        raise ValueError("a filter cannot be combined with group or consumer: use a work queue with a filter")


@dataclass(frozen=True)
class ConsumerSettings:
    """How a topic is consumed; times are in seconds."""

    #: The group that shares the topic's partitions; without one every partition is read.
    group: Optional[str] = None
    #: Who reads. A member of a group gets a name of its own without it.
    consumer: Optional[str] = None
    #: `committed` (behind what the group has finished), `earliest`, `latest`, an offset in every partition, or a time: a
    #: `datetime`, a text as in RFC 3339 or `timestamp:<ms>`. In a group all but the first count only where it has no position.
    #: `latest` and times are committed there at once: whoever takes over before anything was finished begins there too.
    start: Start = "committed"
    #: Takes records as finished, and commits them, once the next ones are asked for.
    auto_commit: bool = True
    #: Most records of one poll, at most 1000.
    max_records: int = 500
    #: Longest wait of one poll; shorter if the membership, or what is known of the partitions, is to be renewed before.
    wait: float = 15.0
    #: Waits for a partition to become free; False fails with GroupBusy instead.
    standby: bool = True
    #: Broker that records should come from, if it holds the partition.
    prefer_replica: Optional[int] = None
    #: Longest work on records that were handed out, with a group: partitions are kept for so long, and then others may take them.
    work_timeout: float = 300.0
    #: The options `key`, `key_prefix` and `filter`. A record needs one of the keys or prefixes, and must meet all conditions.
    filter: Mapping[str, list[str]] = field(default_factory=dict)
    #: Called with `topic`, `partition`, `reason` and `missed` if records were missed, instead of a warning.
    on_gap: Optional[OnGap] = None

    def __post_init__(self) -> None:
        _check_reader(self)
        checks.optional_name("group", self.group)
        checks.optional_name("consumer", self.consumer)
        _check_start(self.start)
        if isinstance(self.start, str) and not re.match(r"(committed|earliest|latest)$|timestamp:|\d", self.start):
            raise ValueError(f"start is {self.start!r}: use committed, earliest, latest, an offset or a time")
        checks.flag("auto_commit", self.auto_commit)
        checks.whole("max_records", self.max_records, 1, 1000)
        checks.seconds("wait", self.wait)
        checks.flag("standby", self.standby)
        if self.prefer_replica is not None:
            checks.whole("prefer_replica", self.prefer_replica)
        checks.seconds("work_timeout", self.work_timeout)


@dataclass(frozen=True)
class StreamSettings:
    """How a topic is streamed."""

    #: The group that shares the topic's partitions; without one every partition is read.
    group: Optional[str] = None
    #: Who reads. A member of a group gets a name of its own without it.
    consumer: Optional[str] = None
    #: As of a consumer; None is `committed`.
    start: Start = None
    #: `auto`: a record is finished, and committed soon, once the next one is requested. `manual`: the reader calls `commit`.
    commit: Commit = "auto"
    #: Goes on behind this event of an earlier stream.
    last_event_id: Optional[str] = None
    #: The options `key`, `key_prefix` and `filter`. A record needs one of the keys or prefixes, and must meet all conditions.
    filter: Mapping[str, list[str]] = field(default_factory=dict)
    #: Instead of `start`: begins with this many of the newest matching records, up to 1,000.
    last: Optional[int] = None
    #: Called with `topic` and `reason` if the stream may have missed records, instead of a warning. An exception ends the loop.
    on_gap: Optional[OnGap] = None

    def __post_init__(self) -> None:
        _check_reader(self)
        checks.optional_name("group", self.group)
        checks.optional_name("consumer", self.consumer)
        if self.commit not in ("auto", "manual"):
            raise ValueError(f"commit is {self.commit!r}: use auto or manual")
        _check_start(self.start)
        # One that was kept of a stream that was never opened is empty.
        if self.last_event_id:
            checks.text("last_event_id", self.last_event_id)


class Stop(Protocol):
    """What tells a worker to stop: an `Event` of threading or of asyncio."""

    def is_set(self) -> bool:
        """Tell whether it is to stop."""


@dataclass(frozen=True)
class WorkSettings:
    """How a worker works; times are in seconds."""

    #: How many records are worked on at a time.
    workers: int = 1
    #: Longest work on one record. Then `record.stopping` is set, and after a further visibility timeout the attempt fails.
    work_max: float = 3600.0
    #: Longest wait of one request for a record. A worker that has none stops after it at the latest.
    wait: float = 2.0
    #: Ends the worker once it is set.
    stop: Optional[Stop] = None
    #: How long running handlers may continue once the worker stops; then their records are released. None is 8 s after SIGTERM or
    #: SIGHUP, and unlimited otherwise.
    grace_period: Optional[float] = None
    #: The standard name of `work_max`, which it overrides.
    work_timeout: Optional[float] = None
    #: With a selector: take from a later item only while no earlier one has a record to deliver. By default, topics take turns.
    priority: bool = False

    def __post_init__(self) -> None:
        checks.flag("priority", self.priority)
        if self.grace_period is not None:
            checks.seconds("grace_period", self.grace_period, _GRACE_PERIOD_MAX)
        if self.work_timeout is not None:
            checks.seconds("work_timeout", self.work_timeout)
            object.__setattr__(self, "work_max", self.work_timeout)
        checks.whole("workers", self.workers, 1)
        checks.seconds("work_max", self.work_max)
        checks.seconds("wait", self.wait, WAIT_MAX)
        if self.stop is not None and not callable(getattr(self.stop, "is_set", None)):
            raise TypeError(f"stop is {self.stop!r}: expected an Event")
