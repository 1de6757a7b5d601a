"""Applications with default settings. Each sends the numbers on its input, and works on them.

A worker fails its first attempt at every tenth number, so that the message must come again.
"""

from __future__ import annotations

import os
from contextlib import closing

import pytest
from deployment import Deployment
from harness import Program, through_kills

BUILT = os.environ["SQS_BUILT"]
COMMANDS = {
    "sqs-consumer": ["node", f"{BUILT}/consumer.mjs"],
    "go": [f"{BUILT}/go"],
    "spring": ["java", "-XX:TieredStopAtLevel=1", "-cp", f"{BUILT}:{BUILT}/jars/*", "shop.Shop"],
}


@pytest.mark.parametrize("kind", ["", ".fifo"], ids=["standard", "fifo"])
@pytest.mark.parametrize("name", COMMANDS)
def test_no_task_is_lost(name: str, kind: str, site: Deployment) -> None:
    queue = name + kind
    url = site.create(queue, VisibilityTimeout=2)
    with closing(Program(COMMANDS[name], {**site.variables(), "QUEUE": queue, "QUEUE_URL": url})) as program:
        through_kills(site, queue, program.feed, program)
        program.await_events("failed", range(0, 600, 10))

    if kind:
        done = [int(event.split()[1]) for event in program.events if event.startswith("done ")]
        for group in range(7):
            assert [number for number in done if number % 7 == group] == list(range(group, 600, 7))
