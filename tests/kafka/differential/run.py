"""run.py differential|record PATTERN: see scripts/kafka-compatibility.sh, which prepares the environment."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import tempfile
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

import librdkafka_scenarios
from reference import JAVA, Kafka, Pubsub

HERE = Path(__file__).parent
RECORDED = HERE / "kafka.txt"
DIFFERENCES = HERE / "differences.txt"
MANUAL = HERE.parents[2] / "docs/reference/kafka.md"
#: Seconds after which a scenario gives up waiting. A shorter time helps while many scenarios fail.
DEADLINE = int(os.environ.get("DEADLINE", "90"))
ABSENT = "(not observed)"


class Difference(NamedTuple):
    """What Pubsub returns instead of Kafka's result."""

    value: str
    intended: bool
    reason: str


def observe(system: Kafka | Pubsub, oauth: str, pattern: str) -> tuple[dict[str, str], list[str]]:
    """Run the scenarios, and return their observations and the Java client's log. Broker 1 checks tokens at `oauth`."""
    brokers = ",".join(system.kafka)
    options = [f"-Dreference={isinstance(system, Kafka)}", f"-Dsasl={system.sasl}", f"-Ddeadline={DEADLINE}"]
    options += [f"-Dmanual={MANUAL}", f"-Doauth={oauth}"]
    command = [*JAVA, *options, "Supervised", "Differential", brokers, pattern]
    found = librdkafka_scenarios.run(brokers, pattern, DEADLINE)
    with tempfile.TemporaryFile("w+") as log:
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True) as java:
            for line in java.stdout:
                if line == "kill\n":
                    system.kill(3)
                    java.stdin.close()
                else:
                    key, value = line.rstrip("\n").split(" = ", 1)
                    assert key not in found, f"{key} is reported twice"
                    found[key] = value
        log.seek(0)
        lines = log.read().splitlines()
    assert java.returncode == 0, "\n".join(lines[-50:])
    assert found, f"no scenario matches {pattern}"
    return found, lines


def scenario(key: str) -> str:
    return key.split("/")[0]


def recorded() -> dict[str, str]:
    lines = RECORDED.read_text().splitlines()
    return dict(line.split(" = ", 1) for line in lines if not line.startswith("#"))


def differences() -> dict[str, Difference]:
    found = {}
    for line in DIFFERENCES.read_text().splitlines():
        if line.startswith(("intended: ", "known: ")):
            kind, reason = line.split(": ", 1)
        elif line and not line.startswith("#"):
            key, value = line.strip().split(" = ", 1)
            found[key] = Difference(value, kind == "intended", reason)
    return found


def print_log(log: list[str], keys: list[str]) -> None:
    for name in sorted({scenario(key) for key in keys}):
        lines = [line[:400] for line in log if line.startswith((f"{name}: ", f"[{name}]"))]
        for line in list(dict.fromkeys(lines))[-10:]:
            print(line)


def record(pattern: str) -> bool:
    with closing(Kafka()) as kafka:
        found, log = observe(kafka, kafka.sasl, pattern)
    kept = {key: value for key, value in recorded().items() if not re.search(pattern, scenario(key))}
    lines = [f"{key} = {value}\n" for key, value in sorted({**kept, **found}.items())]
    RECORDED.write_text("# What the scenarios observe with Apache Kafka 4.4. Written by `make suite SUITE=kafka-record`.\n" + "".join(lines))
    broken = [
        key
        for key, value in found.items()
        if (key.endswith("/completed") and value != "ok") or value.startswith("timed out") or "/version " in key
    ]
    print_log(log, broken)
    for key in broken:
        print(f"the scenario fails with Kafka: {key} = {found[key]}")
    return not broken


def compare(pattern: str) -> bool:
    with closing(Pubsub()) as pubsub, closing(Pubsub(brokers=1, auth="on")) as secured:
        pubsub.add_scram_users()
        found, log = observe(pubsub, secured.sasl, pattern)
    kafka, listed = recorded(), differences()
    keys = sorted(key for key in {*kafka, *found, *listed} if re.search(pattern, scenario(key)))
    failed = []
    for key in keys:
        reference, value = kafka.get(key, ABSENT), found.get(key, ABSENT)
        expected = listed[key].value if key in listed else reference
        if value != expected or (key in listed and expected == reference):
            failed.append(key)
            print(f"{key}\n    Kafka:  {reference}\n    Pubsub: {value}")
            if key in listed:
                print(f"    listed in {DIFFERENCES.name}: {expected}")
    print_log(log, failed)
    manual = " ".join(MANUAL.read_text().split())
    undocumented = {one.reason for one in listed.values() if one.intended and one.reason not in manual}
    for reason in sorted(undocumented):
        print(f"docs/reference/kafka.md does not say: {reason}")
    intended = [listed[key].intended for key in keys if key in listed]
    print(f"{len(keys)} observations, {intended.count(True)} intended and {intended.count(False)} known differences")
    names, failures = {scenario(key) for key in keys}, {scenario(key) for key in failed}
    print(f"test result: Kafka differential. {len(names - failures)} passed; {len(failures) + len(undocumented)} failed")
    return not failed and not undocumented


if __name__ == "__main__":
    mode, selection = sys.argv[1:]
    sys.exit(0 if {"differential": compare, "record": record}[mode](selection) else 1)
