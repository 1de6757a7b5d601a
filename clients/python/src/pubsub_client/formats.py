"""The formats in which a reader gets keys and values."""

from __future__ import annotations

from typing import Literal, get_args

#: `bytes` returns the exact bytes, and `text` a string if they are UTF-8. `json` returns whatever is valid JSON as a parsed value.
ValueFormat = Literal["auto", "json", "text", "bytes", "legacy"]
#: `auto` returns a string if the key is UTF-8.
KeyFormat = Literal["auto", "bytes"]


def format_fields(value_format: ValueFormat | None, key_format: KeyFormat | None) -> dict[str, str]:
    """Return the request fields for the formats that replace the topic's."""
    fields: dict[str, str] = {}
    for name, given, known in (("value_format", value_format, get_args(ValueFormat)), ("key_format", key_format, get_args(KeyFormat))):
        if given is None:
            continue
        if given not in known:
            raise ValueError(f"{name} is {given!r}: use {', '.join(known[:-1])} or {known[-1]}")
        fields[name] = given
    return fields
