"""Values as JSON. Nothing is changed on the way: `json` alone rounds long numbers, and stores some values as something else."""

from __future__ import annotations

import dataclasses
import enum
import json
import math
import re
from decimal import Decimal
from typing import Any, Iterable, Mapping


class JsonNull(enum.Enum):
    """The type of `JSON_NULL`."""

    JSON_NULL = "null"

    def __bool__(self) -> bool:
        return False

    def __repr__(self) -> str:
        return self.name


#: A record's value that is the JSON `null`. A value of None is a tombstone, which deletes its key in a compacted topic.
JSON_NULL = JsonNull.JSON_NULL


class ExactNumber(float):
    """A number that was read with more digits than a float holds. It computes as a float, and is published with all its digits."""

    #: The number as it was published, for `Decimal(number.text)`.
    text: str


@dataclasses.dataclass(frozen=True)
class JsonText:
    """JSON that is written as it is."""

    text: str


def _number(text: str) -> float:
    number = float(text)
    if repr(number) == text or (Decimal(repr(number)) == Decimal(text) if number else not _NONZERO.match(text)):
        return number
    exact = ExactNumber(number)
    exact.text = text
    return exact


#: Matches a number other than zero, whose exponent may be too small even for a Decimal.
_NONZERO = re.compile(r"[-0.]*[1-9]")
_DECODER = json.JSONDecoder(parse_float=_number)
_ENCODER = json.JSONEncoder(ensure_ascii=False)
#: The members of a record that hold its publisher's JSON.
_CONTENT = re.compile(r'"(value|headers)":\s*')


def from_json(text: str) -> Any:
    """Parse JSON; raise ValueError if it is malformed."""
    return _DECODER.decode(text)


def with_value_texts(response: str) -> str:
    """Add the member `value_text` to each record in a response: its value as the JSON that it was published as."""
    pieces: list[str] = []
    done = 0
    while member := _CONTENT.search(response, done):
        _, end = _DECODER.raw_decode(response, member.end())
        pieces.append(response[done:end])
        if member[1] == "value":
            pieces.append(f',"value_text":{_ENCODER.encode(response[member.end() : end])}')
        done = end
    return "".join([*pieces, response[done:]])


def to_json(value: object) -> bytes:
    """Return a value as JSON; raise ValueError or TypeError for one that has no form there, and say what to send."""
    try:
        return _written(value, "").encode()
    except RecursionError:
        raise ValueError("the value contains itself, or is nested too deeply") from None
    except UnicodeEncodeError as error:
        broken = error.object[error.start : error.end]
        raise ValueError(f"a string contains {broken!r}, which is not valid Unicode: remove or replace it") from None


def _written(value: Any, place: str) -> str:
    """Return a value as JSON; `place` is where it was found."""
    match value:
        case str():
            return _ENCODER.encode(value)
        case None | JsonNull():
            return "null"
        case bool():
            return "true" if value else "false"
        case int():
            return int.__repr__(value)
        case ExactNumber() | JsonText():
            return value.text
        case float() if math.isfinite(value):
            return float.__repr__(value)
        case float():
            raise ValueError(f"{place or 'the value'} is {value}, which JSON cannot represent: send None or a string")
        case dict():
            return "{" + ",".join([_member(key, item, place) for key, item in value.items()]) + "}"
        case list() | tuple():
            return "[" + ",".join([_written(item, f"{place}[{number}]") for number, item in enumerate(value)]) + "]"
        case _:
            kind = type(value).__name__
            raise TypeError(f"{place or 'the value'} is of type {kind}, which JSON cannot represent: send {_advice(value)}")


def _member(key: object, item: object, place: str) -> str:
    if not isinstance(key, str):
        raise TypeError(f"{place or 'the value'} has the key {key!r}: JSON keys must be strings, so send str(key)")
    return f"{_ENCODER.encode(key)}:{_written(item, f'{place}.{key}' if place else key)}"


def _advice(value: Any) -> str:
    """Tell what to send in the place of a value."""
    if isinstance(value, (bytes, bytearray, memoryview)):
        return "bytes as the whole value, or encode them as a base64 string"
    if dataclasses.is_dataclass(value):
        return "dataclasses.asdict(it), or only the fields that you need"
    for method in ("isoformat", "tolist"):
        if hasattr(value, method):
            return f"it.{method}()"
    if isinstance(value, Mapping):
        return "dict(it)"
    if isinstance(value, Iterable):
        return "list(it)"
    return "a dict, list, string or number, such as str(it)"
