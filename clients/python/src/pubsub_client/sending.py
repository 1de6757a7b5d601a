"""The options that apply to a whole publish request: its idempotency key and its delay."""

from __future__ import annotations

import re
from dataclasses import dataclass
from datetime import datetime, timedelta

from . import checks
from .errors import Refused

#: The longest delay that brokers accept, in seconds.
DELAY_MAX = 30 * 24 * 3600.0
_IDEMPOTENCY_KEY = re.compile(r"[!-~]{1,255}")


@dataclass(frozen=True)
class Sending:
    """How a record is sent."""

    idempotency_key: str | None = None
    #: In seconds.
    delay: float | None = None
    deliver_at_ms: int | None = None

    @staticmethod
    def of(idempotency_key: str | None, delay: float | timedelta | None, at: datetime | None) -> Sending:
        """Validate the options of one record."""
        if idempotency_key is not None:
            if not isinstance(idempotency_key, str):
                raise TypeError(f"idempotency_key is of type {type(idempotency_key).__name__}: expected a string")
            if not _IDEMPOTENCY_KEY.fullmatch(idempotency_key):
                raise ValueError("idempotency_key must be 1 to 255 visible ASCII characters, without spaces")
        if delay is not None and at is not None:
            raise ValueError("delay and at cannot be combined: pass one of them")
        seconds = delay.total_seconds() if isinstance(delay, timedelta) else delay
        if seconds is not None:
            checks.seconds("delay", seconds, DELAY_MAX)
        deliver_at_ms = None if at is None else checks.time_ms("at", at)
        return Sending(idempotency_key, seconds, deliver_at_ms)

    @property
    def is_delayed(self) -> bool:
        """Whether brokers hold the records until they are due."""
        return bool(self.delay) or self.deliver_at_ms is not None

    def can_share(self, other: Sending) -> bool:
        """Return whether two records can be in one request. A delayed one cannot, because its id covers the whole request."""
        has_equal_options = self.delay == other.delay and (self.idempotency_key is None) == (other.idempotency_key is None)
        return has_equal_options and not self.is_delayed and not other.is_delayed

    def query(self) -> dict[str, object]:
        """Return the query parameters of the delay."""
        return {"delay_ms": max(1, round(self.delay * 1000)) if self.delay else None, "deliver_at_ms": self.deliver_at_ms}


def lacks_deduplication(error: Refused) -> bool:
    """Return whether a publish was refused because the cluster does not support idempotency keys."""
    detail = error.problem.get("detail")
    fields = detail if isinstance(detail, list) else []
    return error.code == "UNSUPPORTED" or any(field.get("loc") == ["query", "dedup"] for field in fields)
