"""Celery with `acks_late`. Only the broker's URL and the visibility timeout are configured."""

from __future__ import annotations

import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

from celery import Celery
from cluster import eventually
from deployment import Deployment
from harness import Program, each_broker_killed, through_kills

COUNTDOWNS = 50_000


class Application:
    def __init__(self, site: Deployment, queue: str, visibility_timeout: int | None = None) -> None:
        url = site.url.replace("http://", f"sqs://{site.key.id}:{site.key.secret}@")
        self._variables = {"BROKER_URL": url, "QUEUE": queue, "VISIBILITY_TIMEOUT": str(visibility_timeout or "")}
        self.celery = Celery(broker=url, set_as_current=False)
        self.celery.conf.task_default_queue = queue
        if visibility_timeout:
            self.celery.conf.broker_transport_options = {"visibility_timeout": visibility_timeout}

    def worker(self, **variables: str) -> Program:
        command = [sys.executable, "-m", "celery", "--workdir", str(Path(__file__).parent), "--app", "tasks", "worker"]
        return Program(command, self._variables | variables)

    def submit(self, numbers: range) -> None:
        for number in numbers:
            self.celery.send_task("work", [number], countdown=2 if number % 10 == 5 else None)


def test_retries_and_countdowns_survive_broker_kills(site: Deployment) -> None:
    application = Application(site, "celery", visibility_timeout=5)
    application.submit(range(600, 601))
    with closing(application.worker()) as worker:
        through_kills(site, "celery", application.submit, worker)
        worker.await_events("failed", range(0, 601, 10))


def test_the_tasks_of_a_killed_worker_run_again(site: Deployment) -> None:
    application = Application(site, "doomed", visibility_timeout=5)
    with closing(application.worker(IS_DOOMED="1")) as worker:
        for number in range(20):
            application.celery.send_task("hang", [number])
        worker.await_events("started", range(1))

    with closing(application.worker()) as worker:
        worker.await_events("done", range(20))


def test_countdown_tasks_in_flight_stop_no_other_task(site: Deployment) -> None:
    # Celery's default timeout of 30 minutes must exceed the countdown, as with Amazon SQS.
    application = Application(site, "countdowns")
    application.submit(range(1, 2))

    def schedule(number: int) -> None:
        application.celery.send_task("work", [number], countdown=1_700)

    with closing(application.worker()) as worker:
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(schedule, range(1_000, 1_000 + COUNTDOWNS)))
        eventually("the worker holds all", lambda: site.counts("countdowns") == [0, COUNTDOWNS, 0] or None, 900)

        for turn in each_broker_killed(site):
            others = range(100 * turn + 100, 100 * turn + 200)
            application.submit(others)
            worker.await_events("done", others)
        eventually("the others are deleted", lambda: site.counts("countdowns") == [0, COUNTDOWNS, 0] or None)
