"""The last records of a topic or of some keys, in pages that lead further back."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from . import checks
from .records import Record
from .steps import Steps
from .transport import Request, Transport, segment

#: The most records that one request can ask for.
_REQUEST_MAX = 1000


@dataclass(frozen=True)
class History:
    """One page of records."""

    #: Oldest first.
    records: list[Record]
    #: Pass it as `before` to get older records. None once the start of the topic is reached.
    before: str | None
    #: In the newest page: pass it to a stream, which then continues after these records.
    last_event_id: str | None


def read_history(transport: Transport, topic: str, last: int, before: str | None, terms: Mapping[str, list[str]]) -> Steps[History]:
    """Repeat the request until the page is full, because a broker ends a long search early."""
    checks.text("topic", topic)
    checks.whole("last", last, 1)
    checks.optional_name("before", before)

    records: list[Record] = []
    last_event_id = None
    while True:
        query = {**terms, "last": min(last - len(records), _REQUEST_MAX), "before": before}
        page = yield from transport.call(transport.formatted(Request("GET", f"/topics/{segment(topic)}/records", query)))
        records[:0] = (Record.of(topic, wire) for wire in page["records"])
        before = page.get("before")
        last_event_id = last_event_id or page.get("last_event_id")
        if before is None or len(records) >= last:
            return History(records, before, last_event_id)
