"""Records on their way to a topic and from it."""

from __future__ import annotations

import base64
import threading
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any, Container, Mapping, NamedTuple, Optional, Protocol, Self, Union

from .json_form import JSON_NULL, JsonText, from_json, to_json

#: CRC-32C, by bytes.
_CRC_TABLE: list[int] = []
for _byte in range(256):
    _sum = _byte
    for _ in range(8):
        _sum = (_sum >> 1) ^ (0x82F63B78 if _sum & 1 else 0)
    _CRC_TABLE.append(_sum)


@dataclass(frozen=True)
class NewRecord:
    """A record to publish. The value is anything that JSON has a form for, or bytes. None is a tombstone.

    Records of one key stay in order.
    """

    value: Any
    key: Union[str, bytes, None] = None
    headers: Optional[Mapping[str, Any]] = None
    #: Brokers store the record once, however often it is published with this key within the topic's `dedup_window_ms`.
    idempotency_key: Optional[str] = field(default=None, repr=False)
    #: Consumers receive the record only after this many seconds, at most 30 days. Overrides the producer's delay.
    delay: Union[float, timedelta, None] = field(default=None, repr=False)
    #: Consumers receive the record only from this time on. An alternative to `delay`.
    at: Optional[datetime] = field(default=None, repr=False)

    def __post_init__(self) -> None:
        if isinstance(self.value, (Record, NewRecord)):
            raise TypeError(f"the value is a {type(self.value).__name__}: pass its value, key and headers separately, or use publish_many")
        if self.key is not None and not isinstance(self.key, (str, bytes)):
            raise TypeError(f"key is {self.key!r}: expected bytes or a string, such as str(key)")
        if self.headers is not None and not isinstance(self.headers, Mapping):
            raise TypeError(f"headers is {self.headers!r}: expected a dict")

    def wire(self) -> dict[str, Any]:
        """Return the record as a broker takes it."""
        wire: dict[str, Any] = {"value": self.value}
        if self.value is JSON_NULL:
            wire["json_null"] = True
        elif isinstance(self.value, (bytes, bytearray, memoryview)):
            wire = {"value": base64.b64encode(self.value).decode("ascii"), "value_encoding": "base64"}
        if isinstance(self.key, bytes):
            wire.update(_key_of(self.key))
        elif self.key is not None:
            wire["key"] = self.key
        if self.headers is not None:
            wire["headers"] = dict(self.headers)
        return wire


class _Origin(NamedTuple):
    """What is needed to copy or commit a record exactly."""

    #: The JSON that the value was parsed from.
    value_text: Optional[str] = None
    #: Changes if the topic is deleted and recreated.
    topic_id: Optional[str] = None


@dataclass(frozen=True)
class Record:
    """A record as read."""

    # `_origin` is not a field, and not in `vars`: programs compare and serialize records.
    __slots__ = ("__dict__", "__weakref__", "_origin")

    topic: str
    partition: int
    offset: int
    #: Given by the leader, milliseconds since 1970; the same on every replica.
    timestamp_ms: int
    #: Bytes if it is not UTF-8, or if the key format is `bytes`.
    key: Union[str, bytes, None]
    #: As published, unless the topic or the reader has a value format. None is a tombstone, and `JSON_NULL` the JSON `null`.
    value: Any
    headers: Mapping[str, Any] = field(default_factory=dict)

    @classmethod
    def of(cls, topic: str, wire: Mapping[str, Any], topic_id: Optional[str] = None, **more: Any) -> Self:
        """Read a record as a broker writes it. `more` has the fields of a subclass."""
        record = cls(topic, int(wire["partition"]), int(wire["offset"]), int(wire["ts_ms"]), *content_of(wire), **more)
        is_parsed = wire.get("value") is not None and not isinstance(record.value, bytes)
        object.__setattr__(record, "_origin", _Origin(wire.get("value_text") if is_parsed else None, topic_id))
        return record

    def __getstate__(self) -> dict[str, Any]:
        return {**vars(self), "_origin": _origin_of(self)}

    def __setstate__(self, state: Mapping[str, Any]) -> None:
        for name, value in state.items():
            object.__setattr__(self, name, value)


def _origin_of(record: Record) -> _Origin:
    return getattr(record, "_origin", _Origin())


def copy_to_publish(record: Record) -> NewRecord:
    """Return a record that was read as one to publish. Its value keeps its bytes, unless the program has changed it."""
    text = _origin_of(record).value_text
    if text is not None and to_json(from_json(text)) == to_json(record.value):
        return NewRecord(JsonText(text), record.key, record.headers)
    return NewRecord(record.value, record.key, record.headers)


def topic_id_of(record: Record) -> Optional[str]:
    """Return the id of the topic that a record was read from, if brokers reported it."""
    return _origin_of(record).topic_id


def is_superseded(record: Record, topic_id: Optional[str]) -> bool:
    """Return whether a record's topic was recreated with this id. Committing its offset there would skip records."""
    return topic_id_of(record) not in (None, topic_id)


def content_of(wire: Mapping[str, Any]) -> tuple[Union[str, bytes, None], Any, Mapping[str, Any]]:
    """Return the key, value and headers of a record in a response."""
    key = _decoded(wire.get("key"), wire.get("key_encoding"))
    value = JSON_NULL if wire.get("json_null") else _decoded(wire.get("value"), wire.get("value_encoding"))
    return key, value, wire.get("headers") or {}


class Stopping(Protocol):
    """An `Event` of threading or of asyncio."""

    def set(self) -> None:
        """Announce that the handler should stop."""


@dataclass(frozen=True)
class TakenRecord(Record):
    """A record that belongs to one worker until it reports a result."""

    # Not a field, and not in `vars`: handlers copy, pickle and serialize records.
    __slots__ = ("_stopping",)

    #: What brokers know this handing out by.
    receipt: str = ""
    #: How often the record was handed out, this time included.
    attempt: int = 1

    @property
    def stopping(self) -> Any:
        """Set by `work` when the worker begins to stop, or when the work timeout expires.

        A `threading.Event`, or an `asyncio.Event` with `AsyncClient`.
        """
        return getattr(self, "_stopping", None) or threading.Event()


def with_stopping(record: TakenRecord, stopping: Stopping) -> TakenRecord:
    """Attach the event that asks the record's handler to stop."""
    object.__setattr__(record, "_stopping", stopping)
    return record


@dataclass(frozen=True)
class Delivery:
    """What became of a record that was published."""

    #: Both are None for a delayed record, which gets its position when it is due.
    partition: Optional[int]
    offset: Optional[int]
    #: How many tries failed before.
    retries: int = 0
    #: Whether one of them may have taken it as well, so that it is there twice. Never of an idempotent producer.
    perhaps_twice: bool = False
    #: Of a delayed record: nobody can read it before this time, ms since 1970.
    due_ms: Optional[int] = None
    #: Whether brokers had already stored a record with this idempotency key, for an earlier call or an earlier attempt of this one.
    #: The other fields then describe that record.
    duplicate: bool = False
    #: Of a delayed record: the id for `Admin.cancel_delayed`. No other record has it.
    id: Optional[str] = None
    #: Of a delayed record with an idempotency key: the brokers' warnings, such as that the key belongs to a cancelled record.
    warnings: tuple[str, ...] = ()

    @property
    def possibly_duplicated(self) -> bool:
        """Whether an earlier attempt may have stored the record too. The standard name of `perhaps_twice`."""
        return self.perhaps_twice

    def __repr__(self) -> str:
        names = ["partition", "offset", "retries", "possibly_duplicated", "due_ms"]
        names += [name for name in ("duplicate", "id", "warnings") if getattr(self, name)]
        return f"{type(self).__name__}({', '.join(f'{name}={getattr(self, name)!r}' for name in names)})"


def place_of(record: Record, topic: str, matches: Container[str] = ()) -> tuple[int, int]:
    """Return the partition and offset of a record to commit. It must be from `topic`, or from one of the `matches` of that selector."""
    if not isinstance(record, Record):
        raise TypeError(f"commit was given {record!r}: pass the last processed record, or omit the argument to commit all")
    if record.topic != topic and record.topic not in matches:
        raise ValueError(f"commit was given a record of {record.topic}, but this consumer reads {topic}")
    return record.partition, record.offset


def _key_of(key: bytes) -> dict[str, str]:
    """Return the fields of a key: those of a text, if it is one."""
    try:
        return {"key": key.decode()}
    except UnicodeDecodeError:
        return {"key": base64.b64encode(key).decode("ascii"), "key_encoding": "base64"}


def _decoded(value: Any, encoding: Optional[str]) -> Any:
    return base64.b64decode(value) if encoding == "base64" and isinstance(value, str) else value


def crc32c(data: bytes) -> int:
    """Return the CRC-32C of some bytes."""
    total = 0xFFFFFFFF
    for byte in data:
        total = (total >> 8) ^ _CRC_TABLE[(total ^ byte) & 0xFF]
    return total ^ 0xFFFFFFFF


def _murmur2(data: bytes) -> int:
    """Return the 32-bit MurmurHash2 of some bytes, with Kafka's seed."""
    factor, whole = 0x5BD1E995, len(data) & ~3
    total = 0x9747B28C ^ len(data)
    for at in range(0, whole, 4):
        word = int.from_bytes(data[at : at + 4], "little") * factor & 0xFFFFFFFF
        total = (total * factor ^ (word ^ (word >> 24)) * factor) & 0xFFFFFFFF
    if whole < len(data):
        total = (total ^ int.from_bytes(data[whole:], "little")) * factor & 0xFFFFFFFF
    total = (total ^ (total >> 13)) * factor & 0xFFFFFFFF
    return total ^ (total >> 15)


def partition_of_key(key: Union[str, bytes], partitions: int, partitioner: str = "murmur2") -> int:
    """Return the partition of a key, as brokers and all clients choose it.

    The topic's `partitioner` is `murmur2` as in Kafka's Java client, or `crc32c` if its settings name none.
    """
    data = key.encode() if isinstance(key, str) else key
    if partitioner == "murmur2":
        return (_murmur2(data) & 0x7FFFFFFF) % max(partitions, 1)
    if partitioner != "crc32c":
        raise ValueError(f"partitioner is {partitioner!r}: this client knows crc32c and murmur2")
    mixed = crc32c(data)
    mixed = (mixed ^ (mixed >> 16)) * 0x85EBCA6B & 0xFFFFFFFF
    mixed = (mixed ^ (mixed >> 13)) * 0xC2B2AE35 & 0xFFFFFFFF
    return (mixed ^ (mixed >> 16)) % max(partitions, 1)
