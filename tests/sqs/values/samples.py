"""Values that a guess, a parser or an encoding would change."""

from __future__ import annotations

import base64
import json
import random
from dataclasses import dataclass
from typing import Literal

type Kind = Literal["text", "json", "binary", "tombstone"]

TEXTS = (
    *("hello", "12", "007", "1.10", "1e999", "null", "true", '"Smith"', "", " ", "12\n", "a\r\nb", "1\x002\x003\x00"),
    *("größe 🙂\u2028", "\ufeffmarked", "\\u0041", "aGk=", "{", '{"z": 1.50,\n "a": [12345678901234567890123, "\\u00e9"]}', " [1]\n"),
)
#: Each is written as every client writes it.
JSONS = ("null", "false", "12", "1.5", "1234567890123456789", '{"id":1234567890123456789,"none":null}', "[]")
BINARIES = (b"\xff\x00", b"\xc3", b"\xff\xfe1\x00")
KEYS = (b"", b"\xff\x00", b"a\x00b", "größe %2F".encode(), b"null")
FRAGMENTS = ('"', "\\", "0", "1", ".", "e", "-", "null", " ", "\t", "\n", "\x00", "é")
RANDOM_TEXTS = 8


@dataclass(frozen=True)
class Sample:
    key: bytes
    #: The type that a writer gives the value, if its protocol has types.
    kind: Kind
    value: bytes | None

    @property
    def is_padded_document(self) -> bool:
        return self.value is not None and self.value != self.value.strip() and self.value.strip().startswith(b"[")

    def wire(self) -> str:
        """Return the record as the JSON that brokers and the CLI accept."""
        match self.kind:
            case "text":
                value = json.dumps(self.value.decode())
            case "json":
                value = self.value.decode() + (', "json_null": true' if self.value == b"null" else "")
            case "binary":
                value = f'"{_base64(self.value)}", "value_encoding": "base64"'
            case "tombstone":
                value = "null"
        return f'{{"key": "{_base64(self.key)}", "key_encoding": "base64", "value": {value}}}'


def generate(source: random.Random, has_awkward_keys: bool) -> list[Sample]:
    """Return samples that each have their own key."""
    mixed = ["".join(source.choices(FRAGMENTS, k=source.randint(1, 5))) for _ in range(RANDOM_TEXTS)]
    values: list[tuple[Kind, bytes | None]] = [
        *(("text", text.encode()) for text in (*TEXTS, *mixed)),
        *(("json", text.encode()) for text in JSONS),
        *(("binary", value) for value in (*BINARIES, source.randbytes(40))),
        ("tombstone", None),
    ]

    keys = list(KEYS) if has_awkward_keys else []
    keys += [f"key-{number}".encode() for number in range(len(values) - len(keys))]
    source.shuffle(keys)
    return [Sample(key, kind, value) for key, (kind, value) in zip(keys, values, strict=True)]


def _base64(data: bytes) -> str:
    return base64.b64encode(data).decode()
