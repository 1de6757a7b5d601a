"""Looking up the newest record of a key in a compacted topic."""

from __future__ import annotations

import base64

from . import checks
from .errors import Refused
from .records import Record
from .steps import Steps
from .transport import Request, Transport, segment


def get(transport: Transport, topic: str, key: str | bytes) -> Steps[Record | None]:
    """Return the newest record of a key, or None if the key is missing or deleted."""
    checks.text("topic", topic)
    if not isinstance(key, (str, bytes)):
        raise TypeError(f"key is {key!r}: expected bytes or a string, such as str(key)")
    # Always base64, because a key such as `..` cannot be a path segment.
    encoded = base64.urlsafe_b64encode(key.encode() if isinstance(key, str) else key).decode().rstrip("=")
    request = Request("GET", f"/topics/{segment(topic)}/keys/{encoded}", {"key_encoding": "base64"})
    try:
        return Record.of(topic, (yield from transport.call(transport.formatted(request))))
    except Refused as error:
        if error.code != "KEY_NOT_FOUND":
            raise
    yield from transport.learn()
    return None
