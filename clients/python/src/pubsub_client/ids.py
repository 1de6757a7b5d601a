"""Converts short event ids to the documented form, which programs may parse, and which brokers of any release accept."""

from __future__ import annotations

import re
import string
from collections.abc import Iterator

#: Each digit holds five bits of a number, lowest first. One of the second half is not the last.
_DIGITS = string.ascii_uppercase + string.ascii_lowercase + string.digits + "-_"
_BASE = 32
_ABSENT = -2
#: A longer id could not resume through a proxy with the usual limit on headers.
_LISTED_LENGTH_MAX = 8000


def listed_id(event_id: str | None) -> str | None:
    """Return an id as `partition:offset,…@topic`, unless only its packed form is short enough."""
    match = re.fullmatch(r"p([\w-]+)(@[^~]+)(.*)", event_id or "", re.ASCII)
    if not match:
        return event_id

    packed, topic, appended = match.groups()
    offsets = dict(enumerate(_unpack(packed)))
    offsets.update((int(partition), int(offset)) for partition, offset in re.findall(r"~(\d+):(\d+)", appended))
    listed = ",".join(f"{partition}:{offset}" for partition, offset in sorted(offsets.items()) if offset != _ABSENT) + topic
    return listed if len(listed) <= _LISTED_LENGTH_MAX else event_id


def _unpack(packed: str) -> Iterator[int]:
    """Each number is the difference from the previous partition, with the sign in its lowest bit."""
    offset, number, weight = 0, 0, 1
    for digit in map(_DIGITS.index, packed):
        number += digit % _BASE * weight
        weight *= _BASE
        if digit < _BASE:
            offset += (number >> 1) ^ -(number & 1)
            yield offset
            number, weight = 0, 1
