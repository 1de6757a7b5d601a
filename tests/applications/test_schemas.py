"""Brokers give the same verdicts as Python's jsonschema and Ajv, wherever those two agree."""

from __future__ import annotations

import json
import os
import random
import subprocess
from decimal import Decimal

import httpx
from confluent_kafka import Producer
from jsonschema import Draft202012Validator

SEED = int(os.environ.get("SEED") or 1)
SCHEMAS = int(os.environ.get("SCHEMAS") or 220)
VALUES_PER_SCHEMA = 5
NAMES = ["a", "b", "id", "é", "a/b"]
NUMBERS = [0, 1, -1, 2, 3, 10, 1.0, 1.5, -0.0, 0.1, 0.3, 1e2, 2**31, 2**53 - 1, 1e300]
STRINGS = ["", "a", "ab", "abc", "A1", "12", "é", "😀", "😀😀", "a\n", "a b", "\u00a0", "١", "2026-05-01", "\x00"]
PATTERNS = ["^a", "b$", "^[a-z]+$", r"\d", r"^\w*$", r"\s", "^.$", "^(a|ab){1,2}$", r"^\d{4}-\d\d"]
TYPES = ["null", "boolean", "integer", "number", "string", "array", "object"]
AJV = """
const Ajv = require('ajv/dist/2020');
const cases = JSON.parse(require('node:fs').readFileSync(0, 'utf8'));
const ajv = new Ajv({ strict: false, validateFormats: false });
console.log(JSON.stringify(cases.map(([schema, values]) => values.map((value) => ajv.validate(schema, value)))));
"""


class Generator(random.Random):
    def some(self, items, most=3):
        return self.sample(items, self.randint(1, most))

    def value(self, depth=2):
        kind = self.choice(["scalar"] + ["array", "object"] * (depth > 0))
        if kind == "array":
            return [self.value(depth - 1) for _ in range(self.randint(0, 3))]
        if kind == "object":
            return {name: self.value(depth - 1) for name in self.sample(NAMES, self.randint(0, 3))}
        return self.choice(self.choice([NUMBERS, STRINGS, [None, True, False]]))

    def schema(self, depth, has_reference=True):
        def inner():
            return self.choice([True, False]) if self.random() < 0.1 else self.schema(depth - 1, has_reference)

        def several():
            return [inner() for _ in range(self.randint(1, 3))]

        keywords = {
            "type": lambda: self.choice([self.choice(TYPES), self.some(TYPES, 4)]),
            "enum": lambda: self.some([1, 1.5, "a", "é", None, False, [], {}, [1], {"a": 1}], 6),
            "const": lambda: self.value(1),
            "multipleOf": lambda: self.choice([1, 2, 0.5, 0.1, 1.5]),
            "pattern": lambda: self.choice(PATTERNS),
            "format": lambda: self.choice(["date", "email", "unknown"]),
            "uniqueItems": lambda: True,
            "required": lambda: self.some(NAMES, 2),
            "dependentRequired": lambda: {self.choice(NAMES): self.some(NAMES, 2)},
        }
        keywords |= dict.fromkeys(["minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum"], lambda: self.choice(NUMBERS))
        for counted in ("Length", "Items", "Properties", "Contains"):
            keywords |= dict.fromkeys([f"min{counted}", f"max{counted}"], lambda: self.randint(0, 2))
        if has_reference:
            keywords["$ref"] = lambda: "#/$defs/shared"
        if depth > 0:
            applied = ["items", "contains", "additionalProperties", "propertyNames", "unevaluatedItems", "unevaluatedProperties"]
            keywords |= dict.fromkeys([*applied, "not", "if", "then", "else"], inner)
            keywords |= dict.fromkeys(["allOf", "anyOf", "oneOf", "prefixItems"], several)
            keywords |= dict.fromkeys(["properties", "dependentSchemas"], lambda: {name: inner() for name in self.some(NAMES)})
            keywords["patternProperties"] = lambda: {self.choice(PATTERNS): inner()}
        return {keyword: keywords[keyword]() for keyword in self.some(list(keywords), 5)}

    def case(self):
        schema = {**self.schema(2), "$defs": {"shared": self.schema(1, has_reference=False)}}
        return schema, [self.value() for _ in range(VALUES_PER_SCHEMA)]


def http_verdict(http, topic, text):
    record = f'{{"value":{text},"json_null":{json.dumps(text == "null")}}}'
    response = http.post(f"/topics/{topic}/publish", content=record.encode(), headers={"content-type": "application/json"})
    assert response.status_code == 200 or response.json()["detail"][0]["type"] == "invalid_value", response.text
    return response.status_code == 200


def kafka_verdict(producer, topic, text):
    errors = []
    producer.produce(topic, text.encode(), on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(60) == 0
    assert errors[0] is None or errors[0].name() == "INVALID_RECORD", errors
    return errors[0] is None


def is_rounding_error(schema, text):
    """Both other validators divide doubles, and so find that 0.3 is no multiple of 0.1. Brokers divide decimals, as the standard says."""
    exact_schema, exact_value = (json.loads(it, parse_float=Decimal) for it in (json.dumps(schema), text))
    verdicts = Draft202012Validator(schema).is_valid(json.loads(text)), Draft202012Validator(exact_schema).is_valid(exact_value)
    return '"multipleOf": 0.1' in json.dumps(schema) and verdicts[0] != verdicts[1]


def test_brokers_agree_with_two_other_validators(broker, client, topic):
    generator = Generator(SEED)
    cases = [generator.case() for _ in range(SCHEMAS)]
    by_ajv = json.loads(subprocess.run(["node", "-e", AJV], input=json.dumps(cases), stdout=subprocess.PIPE, text=True, check=True).stdout)

    producer = Producer({"bootstrap.servers": broker.kafka[0], "linger.ms": 0, "log_level": 0})
    verdicts, differences = [], []
    with httpx.Client(base_url=broker.url(1), trust_env=False, timeout=60) as http:
        for (schema, values), expectations in zip(cases, by_ajv):
            client.admin.alter_topic(topic, value_format="json", validation="enforce", schema=schema)
            for value, expected in zip(values, expectations):
                text = json.dumps(value, ensure_ascii=generator.random() < 0.5)
                found = http_verdict(http, topic, text)
                assert kafka_verdict(producer, topic, text) == found, (schema, text)
                if Draft202012Validator(schema).is_valid(value) == expected:
                    verdicts.append(expected)
                    if found != expected and not is_rounding_error(schema, text):
                        differences.append(f"{json.dumps(schema)} {text}: {found}")

    assert not differences, "\n".join(differences)
    assert len(verdicts) >= 1_000
    assert 0.25 < verdicts.count(True) / len(verdicts) < 0.75
