#!/usr/bin/env python3
"""Writes the fixtures in `0.4.0/` with the program of that release: `make_0_4_0.py "$(scripts/released.sh 770951b)"`.

It needs the packages confluent-kafka and boto3. The fixtures have the layout and the contents of those of 0.3.0, and also state
of feature level 9: a selector, snoozed and cancelled jobs, a discarded dead letter, retention by groups, a SCRAM user, the new
quotas and a mirror.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from functools import partial
from pathlib import Path

from make_0_2_0 import (
    CLOCK_MS,
    DAY_MS,
    HERE,
    Broker,
    Json,
    only,
    publish,
    records,
    running,
    wait,
    without,
)
from make_0_3_0 import Release, main

QUEUE = "tasks.eu"
TOPICS: dict[str, Json] = {QUEUE: {}, "retained": {"retention_groups": ["archivers"]}, "__heartbeats": {}}


def fill(program: str, broker: Broker) -> None:
    for name, settings in TOPICS.items():
        broker.do("POST /admin/topics?wait=ready", {"name": name, "replication_factor": 1, **settings})
        publish(broker, name, [{"value": number} for number in range(4)])

    quotas = {"groups": 3, "replication_factor_max": 3, "pool_percent": 20}
    broker.do("PUT /admin/tenants/limited", {"quotas": quotas})
    users = [{"name": "shop", "password": "a-password-for-tests-only"}]
    broker.do("PUT /admin/grants/shop", {"scram_users": users, "topics": ["retained"], "allow": ["read"]})

    fill_queue(broker)
    fill_mirror(program, broker)


def fill_queue(broker: Broker) -> None:
    """Snooze job 0, discard the dead letter of job 1, and cancel job 3 before its delivery."""
    broker.do("PATCH /groups/selecting", {"topic": "tasks.*", "rate_limit": 100, "backoff_jitter_percent": 10})
    broker.do("PATCH /groups/selecting", {"topic": QUEUE, "dead_letter_retention_ms": 90 * DAY_MS})

    take = {"topics": "tasks.*", "group_id": "selecting", "max_records": 2, "timeout_ms": 10_000}
    snoozed, dead = (job["receipt"] for job in broker.do("POST /take", take)["answer"]["records"])
    verdicts = {"snooze": [snoozed], "snooze_ms": DAY_MS, "dead": [dead]}
    broker.do("POST /ack", {"topic": QUEUE, "group_id": "selecting", **verdicts})
    broker.do("POST /groups/selecting/cancel", {"topic": QUEUE, "jobs": [{"partition": 0, "offset": 3}]})

    wait("the dead letter is recorded", lambda: not broker.do("GET /groups/selecting")["answer"]["work"][0]["dying"])
    discard = {"topic": QUEUE, "dead_letters": [{"partition": 0, "offset": 0}]}
    assert broker.do("POST /groups/selecting/discard", discard)["answer"]["discarded"] == 1


def fill_mirror(program: str, broker: Broker) -> None:
    with tempfile.TemporaryDirectory() as directory, running(program, Path(directory), CLOCK_MS, {}) as source:
        source.do("POST /admin/topics?wait=ready", {"name": "mirrored", "replication_factor": 1})
        publish(source, "mirrored", [{"value": number} for number in range(3)])
        source.do("POST /commit", {"topic": "mirrored", "group_id": "mirrored-readers", "offset": 1})

        command = [program, "mirror", "run", "--source", source.url, "--brokers", broker.url, "--topic", "mirrored"]
        with subprocess.Popen(command, env={}) as worker:
            try:
                wait("the group is copied", lambda: broker.ask("GET /groups/mirrored-readers")["status"] == 200)
            finally:
                worker.terminate()


def stored(broker: Broker) -> list[Json]:
    jobs = [broker.do(f"GET /groups/selecting/jobs/0/{offset}?topic={QUEUE}") for offset in range(4)]
    return [
        *(records(broker, topic) for topic in [*TOPICS, "mirrored"]),
        *(without(broker.do(f"GET /admin/topics/{topic}"), ("id", "partitions")) for topic in TOPICS),
        *(without(job, ("next_attempt_ms",)) for job in jobs),
        without(broker.do("GET /admin/tenants/limited"), ("usage",)),
        broker.do("GET /groups/selecting"),
        broker.do("GET /groups/mirrored-readers"),
        broker.do(f"GET /groups/selecting/dead-letters?topic={QUEUE}&include_redriven=true"),
    ]


def continued(broker: Broker) -> list[Json]:
    """The mirror is still read-only, and only the job that is neither snoozed nor finished is delivered."""
    refused = broker.ask("POST /topics/mirrored/publish", {"value": "refused"})
    assert refused["status"] == 409, refused
    taken = broker.do(
        "POST /take", {"topics": "tasks.*", "group_id": "selecting", "max_records": 4, "timeout_ms": 10_000}
    )
    assert [job["offset"] for job in taken["answer"]["records"]] == [2], taken
    return [refused, only(taken, ("records", "topic", "offset", "value"))]


if __name__ == "__main__":
    released = os.path.abspath(sys.argv[1])
    main(Release("770951b", HERE / "0.4.0", partial(fill, released), stored, continued), released)
