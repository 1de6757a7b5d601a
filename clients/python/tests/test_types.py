"""What a type checker says about programs, and whether the typed results are those of the API."""

import inspect
import json
import re
import subprocess
import sys

import pytest
from cluster import ROOT
from pubsub_client import types

PROGRAM = """
from pubsub_client import Client

client = Client("a:1")
created = client.admin.create_topic("t", partitions=2, retention_ms=7, value_format="json", schema={"type": "object"})
name: str = created["topic"]
client.admin.alter_group("g", "t", from_="latest", filter=[{"header": "kind", "equals": "mail"}])
lags: list[int | None] = [partition["lag"] for partition in client.admin.group("g")["partitions"]]

client.admin.create_topic("t", partitons=2)  # wrong
client.admin.alter_topic("t", retention_ms="7d")  # wrong
client.admin.alter_group("g", "t", max_attempts="3")  # wrong
client.admin.topic("t")["partition_cuont"]  # wrong
client.admin.lag("g", "t")["lag"].upper()  # wrong
client.consumer("t", value_format="avro")  # wrong
client.producer("t", acks="1")  # wrong
"""
SCHEMAS = json.loads((ROOT / "tests/golden/openapi.json").read_text())["components"]["schemas"]
RESULTS = [kind for name, kind in inspect.getmembers(types, inspect.isclass) if name in SCHEMAS]


def test_mypy_finds_exactly_the_mistakes(tmp_path):
    command = [sys.executable, "-m", "mypy", "--strict", "--cache-dir", str(tmp_path), "-c", PROGRAM]
    report = subprocess.run(command, capture_output=True, text=True, cwd=tmp_path, check=False).stdout

    wrong = {number for number, line in enumerate(PROGRAM.split("\n"), 1) if line.endswith("# wrong")}
    assert {int(number) for number in re.findall(r":(\d+): error", report)} == wrong, report


@pytest.mark.parametrize("kind", RESULTS)
def test_a_result_has_the_fields_of_the_api(kind):
    assert set(kind.__annotations__) - {"warnings"} == set(SCHEMAS[kind.__name__]["properties"]) - {"warnings", "next"}
