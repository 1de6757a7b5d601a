"""Issuing tokens for end users."""

from __future__ import annotations

from dataclasses import dataclass, field

from . import checks
from .selection import Texts, texts
from .steps import Steps
from .transport import Request, Transport, segment

#: The longest lifetime that brokers grant, in seconds.
_TTL_MAX = 43_200


@dataclass(frozen=True)
class EndUserToken:
    """A token that can read some keys of one topic, and nothing else."""

    token: str = field(repr=False)
    #: Milliseconds since 1970.
    expires_ms: int
    #: The granted lifetime. It is shorter than requested if the caller's own credential expires first.
    ttl_ms: int


def issue(
    transport: Transport, topic: str, subject: str, key: Texts | None, key_prefix: Texts | None, ttl: float | None
) -> Steps[EndUserToken]:
    """Request a token."""
    checks.text("topic", topic)
    checks.text("subject", subject)
    body: dict[str, object] = {"subject": subject, "keys": texts("key", key), "key_prefixes": texts("key_prefix", key_prefix)}
    if ttl is not None:
        checks.seconds("ttl", ttl, _TTL_MAX)
        body["ttl_ms"] = round(ttl * 1000)

    request = Request("POST", f"/topics/{segment(topic)}/tokens", body=body, feature="tokens for end users")
    issued = yield from transport.call(request)
    return EndUserToken(issued["token"], issued["expires_ms"], issued["ttl_ms"])
