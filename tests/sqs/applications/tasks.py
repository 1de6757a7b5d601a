"""The Celery application of check_celery.py."""

from __future__ import annotations

import os
import signal

from celery import Celery

app = Celery("tasks", broker=os.environ.get("BROKER_URL"))
app.conf.task_acks_late = True
app.conf.task_default_queue = os.environ.get("QUEUE")
if timeout := os.environ.get("VISIBILITY_TIMEOUT"):
    app.conf.broker_transport_options = {"visibility_timeout": int(timeout)}


def report(event: str, number: int) -> None:
    # Celery redirects sys.stdout.
    os.write(1, f"{event} {number}\n".encode())


@app.task(bind=True, name="work")
def work(task, number: int) -> None:
    if number % 10 == 0 and task.request.retries == 0:
        report("failed", number)
        raise task.retry(countdown=1)
    report("done", number)


@app.task(name="hang")
def hang(number: int) -> None:
    """Never ends in a worker that is going to be killed."""
    report("started", number)
    if os.environ.get("IS_DOOMED"):
        signal.pause()
    report("done", number)
