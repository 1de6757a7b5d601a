"""Inspecting and repairing a work queue: jobs, dead letters and lag."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Literal, Protocol

from . import checks
from .pages import PAGE_MAX, Listing
from .records import Delivery, Record
from .steps import Steps
from .transport import Request, Transport, segment
from .types import Discarded, JobsCancelled, Redriven


class _Positioned(Protocol):
    @property
    def partition(self) -> int | None: ...

    @property
    def offset(self) -> int | None: ...


#: Jobs or dead letters, or their `(partition, offset)` pairs.
Positions = Iterable[_Positioned | tuple[int, int]]
OpenState = Literal["in_flight", "waiting", "dead_lettering"]


@dataclass(frozen=True)
class OpenJob:
    """A record that a worker has received, and that is neither acknowledged nor dead-lettered."""

    partition: int
    offset: int
    #: `in_flight`, `waiting` (for its next attempt) or `dead_lettering`.
    state: str
    attempts: int
    last_error: str | None
    #: Milliseconds since 1970.
    next_attempt_ms: int | None
    #: Whether the job was cancelled in flight, and finishes when its worker reports or times out.
    cancelled: bool = False


@dataclass(frozen=True)
class JobDetail:
    """Any record of a topic, as a job of one group."""

    partition: int
    offset: int
    #: `pending`, `blocked` (by an earlier record with its key), a state of `OpenJob`, `finished` or `removed`.
    state: str
    #: None unless the job is open.
    attempts: int | None
    last_error: str | None
    #: Milliseconds since 1970.
    next_attempt_ms: int | None
    #: Whether the job was cancelled in flight, and finishes when its worker reports or times out.
    cancelled: bool
    #: None if the record is no longer in the log.
    record: Record | None


@dataclass(frozen=True)
class DeadLetterRecord(Record):
    """A dead-lettered record. Its topic, partition and offset are those in the dead-letter topic."""

    reason: str = ""
    attempts: int = 0
    redriven: bool = False
    discarded: bool = False
    #: Whether the same group's workers on the dead-letter topic have finished it.
    processed: bool = False


def jobs(group: str, topic: str, state: OpenState | None) -> Listing[OpenJob]:
    """Return the open jobs of a group."""

    def read(page: Mapping[str, Any]) -> list[OpenJob]:
        return [
            OpenJob(
                partition=job["partition"],
                offset=job["offset"],
                state=job["state"],
                attempts=job["attempts"],
                last_error=job.get("last_error"),
                next_attempt_ms=job.get("next_attempt_ms"),
                cancelled=job.get("cancelled", False),
            )
            for job in page["jobs"]
        ]

    return Listing(_path(group, topic, "jobs"), {"topic": topic, "state": state}, read)


def job(transport: Transport, group: str, topic: str, partition: int, offset: int) -> Steps[JobDetail]:
    """Look up one job."""
    checks.whole("partition", partition)
    checks.whole("offset", offset)
    request = Request("GET", _path(group, topic, f"jobs/{partition}/{offset}"), {"topic": topic})
    found = yield from transport.call(transport.formatted(request))
    return JobDetail(
        partition=found["partition"],
        offset=found["offset"],
        state=found["state"],
        attempts=found.get("attempts"),
        last_error=found.get("last_error"),
        next_attempt_ms=found.get("next_attempt_ms"),
        cancelled=found.get("cancelled", False),
        record=Record.of(topic, found["record"]) if found.get("record") else None,
    )


def cancel(transport: Transport, group: str, topic: str, selected: Positions) -> Steps[JobsCancelled]:
    """Cancel jobs, and add up the responses."""
    path = _path(group, topic, "cancel")
    items = _listed("jobs", selected)
    # The partition and offset of these would select an unrelated job.
    for item in items:
        if isinstance(item, DeadLetterRecord):
            raise TypeError("jobs contains a dead letter, whose position is in the dead-letter topic: use discard_dead_letters")
        if isinstance(item, Delivery) and item.offset is None:
            raise TypeError("jobs contains the delivery of a delayed record, which has no offset: use cancel_delayed")

    total: JobsCancelled = {"group": group, "topic": topic, "cancelled": 0, "in_flight": 0}
    for selection in _selections("jobs", items):
        response = yield from transport.call(Request("POST", path, body={"topic": topic, **selection}))
        for name in ("cancelled", "in_flight"):
            total[name] += response[name]
    return total


def dead_letters(group: str, topic: str, include_redriven: bool, reason: str | None) -> Listing[DeadLetterRecord]:
    """Return the dead letters of a group."""
    checks.flag("include_redriven", include_redriven)
    if reason is not None:
        checks.text("reason", reason)

    def read(page: Mapping[str, Any]) -> list[DeadLetterRecord]:
        return [
            DeadLetterRecord.of(
                page["dead_letter_topic"],
                wire,
                reason=wire["reason"],
                attempts=wire["attempts"],
                redriven=wire["redriven"],
                discarded=wire.get("discarded", False),
                processed=wire.get("processed", False),
            )
            for wire in page["dead_letters"]
        ]

    query = {"topic": topic, "include_redriven": True if include_redriven else None, "reason": reason}
    return Listing(_path(group, topic, "dead-letters"), query, read)


def retry(transport: Transport, group: str, topic: str, selected: Positions | None) -> Steps[int]:
    """End the backoff of waiting jobs, and return their number."""
    path = _path(group, topic, "retry")
    retried = 0
    for selection in _selections("jobs", selected):
        response = yield from transport.call(Request("POST", path, body={"topic": topic, **selection}))
        retried += response["retried"]
    return retried


def redrive(transport: Transport, group: str, topic: str, selected: Positions | None) -> Steps[Redriven]:
    """Return dead letters to their group, and add up the responses."""
    path = _path(group, topic, "redrive")
    total: Redriven = {"group": group, "topic": topic, "redriven": 0, "already_redriven": 0, "skipped": []}
    for selection in _selections("dead_letters", selected):
        body = {"topic": topic, **selection}
        while True:
            response = yield from transport.call(Request("POST", path, body=body))
            for name in ("redriven", "already_redriven", "skipped"):
                total[name] += response[name]
            # As in the API, these are omitted while they are 0.
            for optional in ("discarded", "processed"):
                if response.get(optional):
                    total[optional] = total.get(optional, 0) + response[optional]
            if response.get("next") is None:
                break
            body = {**body, "after": response["next"]}
    return total


def discard(transport: Transport, group: str, topic: str, selected: Positions) -> Steps[Discarded]:
    """Discard dead letters, and add up the responses."""
    path = _path(group, topic, "discard")
    total: Discarded = {"group": group, "topic": topic, "discarded": 0, "already_discarded": 0, "already_redriven": 0, "skipped": []}
    for selection in _selections("dead_letters", _listed("dead_letters", selected)):
        response = yield from transport.call(Request("POST", path, body={"topic": topic, **selection}))
        for name in ("discarded", "already_discarded", "already_redriven", "skipped"):
            total[name] += response[name]
    return total


def lag(group: str, topic: str) -> Request:
    """Return the request for a group's total lag."""
    return Request("GET", _path(group, topic, "lag"), {"topic": topic})


def _path(group: str, topic: str, operation: str) -> str:
    checks.name("group", group)
    checks.text("topic", topic)
    return f"/groups/{segment(group)}/{operation}"


def _selections(name: str, selected: Positions | None) -> list[dict[str, Any]]:
    """Return the selection of each request. None selects everything, and an empty list needs no request."""
    if selected is None:
        return [{}]
    positions = [_position(name, item) for item in _listed(name, selected)]
    return [{name: positions[start : start + PAGE_MAX]} for start in range(0, len(positions), PAGE_MAX)]


def _listed(name: str, selected: Positions) -> list[Any]:
    if not isinstance(selected, Iterable):
        raise TypeError(f"{name} is of type {type(selected).__name__}: expected a list")
    return list(selected)


def _position(name: str, item: Any) -> dict[str, int]:
    if isinstance(item, (tuple, list)) and len(item) == 2:
        partition, offset = item
    elif hasattr(item, "partition") and hasattr(item, "offset"):
        partition, offset = item.partition, item.offset
    else:
        raise TypeError(f"{name} contains a value of type {type(item).__name__}: expected listed items or (partition, offset) pairs")
    checks.whole("partition", partition)
    checks.whole("offset", offset)
    return {"partition": partition, "offset": offset}
