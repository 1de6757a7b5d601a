"""The lanes of a worker share requests. Against real brokers."""

import asyncio
import threading
import time

import pytest
from cluster import eventually
from conftest import new_topic
from observed import Observed
from pubsub_client import Retry, Snooze, TopicNotFound
from test_handlers import work_async
from test_work import all_finished, group_of, working

HOUR = 3_600


@pytest.mark.parametrize("suffix", ["", "*"])
def test_tasks_take_and_acknowledge_together(cluster, client, topic, suffix):
    client.producer(topic).publish_many(range(641))
    seen, stop, handled = Observed(cluster), threading.Event(), []

    def handle(record):
        handled.append(record.value)
        if len(handled) == 641:
            stop.set()

    seen.run(lambda: seen.client.work(topic + suffix, group_of(topic), handle, workers=64, wait=0.2, stop=stop))
    all_finished(client, topic, 641)
    assert sorted(handled) == list(range(641))
    assert [len(body["done"]) for body in seen.bodies("take") + seen.bodies("ack") if "done" in body] == [64] * 10 + [1]


def test_threads_run_each_job_once(client, topic):
    client.producer(topic).publish_many(range(640))
    handled = []
    with working(client, topic, lambda record: handled.append(record.value), workers=32, wait=0.2):
        all_finished(client, topic, 640)
    assert sorted(handled) == list(range(640))


def test_no_job_is_taken_that_no_lane_can_start_and_a_result_does_not_wait_for_other_lanes(client, topic):
    client.producer(topic).publish_many(range(20))
    running = []

    def handle(record):
        if record.value % 3 == 0:
            running.append(record)
            record.stopping.wait(60)

    with working(client, topic, handle, workers=4, wait=0.2):
        eventually("all lanes are busy", lambda: len(running) == 4 or None)
        assert [job.offset for job in client.admin.jobs(group_of(topic), topic)] == [0, 3, 6, 9]


def test_each_job_keeps_its_own_outcome_reason_and_delay(cluster, client, topic):
    raised = [None, *(Retry(reason, delay=hours * HOUR) for reason, hours in zip("aaba", [1, 1, 1, 2])), Snooze(3 * HOUR), None, None]
    client.producer(topic).publish_many(range(len(raised)))
    stop, handled = threading.Event(), []

    def handle(record):
        handled.append(record)
        if len(handled) == len(raised):
            stop.set()
        if raised[record.value]:
            raise raised[record.value]

    work_async(cluster, topic, handle, workers=len(raised) - 1, stop=stop)
    jobs = client.admin.jobs(group_of(topic), topic)
    found = [(job.offset, job.last_error, round((job.next_attempt_ms / 1000 - time.time()) / HOUR)) for job in jobs]
    assert found == [(1, "a", 1), (2, "a", 1), (3, "b", 1), (4, "a", 2), (5, None, 3)]


def test_a_rejection_ends_all_lanes_of_a_request(cluster):
    with pytest.raises(TopicNotFound):
        work_async(cluster, "missing", print, workers=8)


def test_a_deleted_topic_does_not_cost_another_topic_its_results(cluster, client, topic):
    deleted = new_topic(client)
    for name in (deleted, topic):
        client.producer(name).publish(name)
    seen = Observed(cluster)

    async def main():
        started = asyncio.Queue()
        may_end = {deleted: asyncio.Event(), topic: asyncio.Event()}

        async def handle(record):
            started.put_nowait(record)
            await may_end[record.topic].wait()

        worker = asyncio.ensure_future(seen.client.work([deleted, topic], group_of(topic), handle, workers=2, wait=0.2))
        for _ in may_end:
            await started.get()
        client.admin.delete_topic(deleted)
        for event in may_end.values():
            event.set()
        await worker

    with pytest.raises(TopicNotFound):
        seen.run(main)
    assert list(client.admin.jobs(group_of(topic), topic)) == []


def test_a_worker_on_a_pattern_outlives_the_topic_of_its_job(cluster, client, topic):
    deleted = f"{topic}-gone"
    client.admin.create_topic(deleted)
    client.producer(deleted).publish("first")

    async def main():
        continued = asyncio.get_running_loop().create_future()

        async def handle(record):
            if record.topic == topic:
                return continued.set_result(record.value)
            client.admin.delete_topic(deleted)
            client.producer(topic).publish("second")

        worker = asyncio.ensure_future(seen.client.work(f"{topic}*", group_of(topic), handle, wait=0.2))
        (first,), _ = await asyncio.wait([worker, continued], return_when=asyncio.FIRST_COMPLETED)
        worker.cancel()
        assert first.result() == "second"

    seen = Observed(cluster)
    seen.run(main)
