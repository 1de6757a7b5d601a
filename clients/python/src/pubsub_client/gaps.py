"""Tells the application about records that a reader has missed."""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from typing import Any

from . import cooldown

OnGap = Callable[[Mapping[str, Any]], object]
#: Has the time of a poll. Sent back with the offsets that it led to, it lets brokers tell if a log has lost records since.
READ_MS = "x-pubsub-read-ms"
_LOG = logging.getLogger("pubsub_client")


def report_gap(gap: Mapping[str, Any], reading: str, group: str | None, on_gap: OnGap | None = None) -> None:
    """Call `on_gap`, or else log a warning. `reading` is the reader's topic or selector."""
    if on_gap is not None:
        on_gap(gap)
        return

    topic, partition = gap.get("topic") or reading, gap.get("partition")
    if cooldown.is_due(group, topic, partition, gap["reason"]):
        reader = "a reader" if group is None else f"group {group}"
        missed = f"has missed {gap['missed']}" if gap.get("missed") else "may have missed"
        place = topic if partition is None else f"partition {partition} of {topic}"
        _LOG.warning("%s %s records in %s (%s)", reader, missed, place, gap["reason"])


def is_rewound(gap: Mapping[str, Any]) -> bool:
    """Return whether other records now have the offsets that were read. Committing those offsets would skip them."""
    return gap["reason"] in ("truncated", "replaced")
