"""Symfony Messenger, which creates its queue. It retries a task by sending it again.

Only the transport's DSN is configured.
"""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from urllib.parse import quote

import pytest
import tools
from deployment import Deployment
from harness import Program, through_kills


def start(role: str, site: Deployment, queue: str) -> Program:
    # With a key in the DSN, the SDK asks no other source of credentials.
    address = site.url.replace("http://", f"sqs://{site.key.id}:{quote(site.key.secret, safe='')}@")
    variables = {"MESSENGER_TRANSPORT_DSN": f"{address}/{queue}?sslmode=disable&visibility_timeout=5"}
    return Program([*tools.php(), str(Path(__file__).with_name("messenger.php")), role], variables)


@pytest.mark.parametrize("queue", ["symfony", "symfony.fifo"], ids=["standard", "fifo"])
def test_no_task_is_lost(queue: str, site: Deployment) -> None:
    with closing(start("send", site, queue)) as sender, closing(start("work", site, queue)) as worker:
        through_kills(site, queue, sender.feed, worker)
        worker.await_events("failed", range(0, 600, 10))

    if queue.endswith(".fifo"):
        # All tasks are in one message group. A retry joins its end.
        done = [int(event.split()[1]) for event in worker.events if event.startswith("done ")]
        assert [number for number in done if number % 10] == [number for number in range(600) if number % 10]
