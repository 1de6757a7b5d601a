"""Concurrent publishes share requests. Against real brokers."""

import asyncio
from concurrent.futures import Future, ThreadPoolExecutor
from threading import Thread
from unittest.mock import Mock

import httpx
import pytest
from cluster import eventually
from observed import Observed
from pubsub_client import OutcomeUnknown, RecordTooLarge, TopicNotFound


@pytest.fixture
def seen(cluster):
    return Observed(cluster)


@pytest.fixture
def producer(seen, topic):
    return seen.client.producer(topic, partition=0)


def stored(client, topic):
    with client.consumer(topic, start="earliest") as consumer:
        return [record.value for record in consumer.poll()]


def together(seen, calls):
    """Return the offset or the type of error of each call. The first is sent at once, and the others wait for it."""
    results = seen.run(lambda: asyncio.gather(*calls, return_exceptions=True))
    return [getattr(result, "offset", type(result)) for result in results]


def with_cancellation(seen, producer, values, request, call):
    """Publish concurrently, and cancel one call when a broker has answered that request."""
    tasks = []

    async def publish(value):
        tasks.append(asyncio.current_task())
        return await producer.publish(value)

    async def cancel():
        tasks[call].cancel()
        await asyncio.sleep(0)

    seen.after_publish[request] = cancel
    return together(seen, map(publish, values))


def test_tasks_share_requests_and_each_gets_its_own_offset_in_order(seen, topic):
    producer = seen.client.producer(topic, partition=0, deadline=600)
    assert together(seen, map(producer.publish, range(1_501))) == list(range(1_501))
    assert seen.sizes() == [1, 1_000, 500]


def test_threads_share_requests(client, topic):
    producer = client.producer(topic, deadline=600)
    producer.publish("first")
    requests = set()
    client._http.event_hooks = {"request": [lambda request: requests.add(request.headers.get("producer-seq"))]}

    lane = producer._core._lanes[0]
    with ThreadPoolExecutor(16) as threads:
        lane.turn.take(Future())
        try:
            results = threads.map(producer.publish_many, [[number, -number] for number in range(16)])
            eventually("all wait", lambda: len(lane._calls) == 16 or None)
        finally:
            lane.turn.give_back()

    log = stored(client, topic)
    assert [[log[delivery.offset] for delivery in result] for result in results] == [[number, -number] for number in range(16)]
    assert (requests - {None}, len(log)) == ({"1"}, 33)


def test_large_records_are_not_combined_into_a_larger_body(seen, producer):
    together(seen, [producer.publish("x" * size) for size in [1, 100_000, 100_000, 900_000, 1]])
    assert seen.sizes() == [1, 2, 1, 1]


def test_a_rejected_record_fails_only_its_own_call(client, seen):
    client.admin.create_topic("small-records", rf=3, max_record_bytes=2_000)
    producer = seen.client.producer("small-records", partition=0)
    large = "x" * 3_000
    assert together(seen, map(producer.publish, [0, 1, large, 2, 3, large, 4])) == [0, 1, RecordTooLarge, 2, 3, RecordTooLarge, 4]
    assert stored(client, "small-records") == list(range(5))


def test_a_missing_topic_fails_all_calls_of_a_request_at_once(seen):
    assert together(seen, map(seen.client.producer("missing", partition=0).publish, range(5))) == [TopicNotFound] * 5
    assert seen.sizes() == [1, 4]


def test_records_with_idempotency_keys_share_a_request_and_order_is_kept_around_them(seen, producer):
    keys = [None, None, None, "a", "a", None, None]
    assert together(seen, [producer.publish("same", idempotency_key=key) for key in keys]) == [0, 1, 2, 3, 3, 4, 5]
    assert seen.sizes() == [1, 2, 2, 2]


def test_records_with_only_an_idempotency_key_share_a_request(seen, topic):
    producer = seen.client.producer(topic)
    offsets = together(seen, [producer.publish(value, idempotency_key=f"i{value}") for value in range(50)])
    assert (sorted(offsets), seen.sizes()) == (list(range(50)), [1, 49])


def test_a_delay_is_never_shared(seen, topic):
    together(seen, map(seen.client.producer(topic, partition=0, delay=3_600).publish, range(3)))
    assert seen.sizes() == [1, 1, 1]


def test_a_lost_response_stores_each_record_once(client, topic, seen, producer):
    async def lose():
        raise httpx.ReadError("lost")

    seen.after_publish[2] = lose
    assert together(seen, map(producer.publish, range(5))) == stored(client, topic) == list(range(5))


def test_a_call_that_is_cancelled_while_it_waits_is_not_published(client, topic, seen, producer):
    assert with_cancellation(seen, producer, "abcd", request=1, call=2) == [0, 1, asyncio.CancelledError, 2]
    assert stored(client, topic) == list("abd")


def test_the_others_get_their_results_if_the_sender_is_cancelled(client, topic, seen, producer):
    assert with_cancellation(seen, producer, "abcd", request=2, call=1) == [0, asyncio.CancelledError, 2, 3]
    assert stored(client, topic) == list("abcd")


def test_a_cancelled_request_does_not_make_the_next_one_a_duplicate(client, topic, seen, producer):
    assert with_cancellation(seen, producer, "ab", request=1, call=0)[0] is asyncio.CancelledError
    assert stored(client, topic)[-1] == "b"


def test_a_rejection_after_the_sender_was_cancelled_is_an_unknown_outcome(seen):
    producer = seen.client.producer("missing", partition=0)
    assert with_cancellation(seen, producer, "abc", request=2, call=1) == [TopicNotFound, asyncio.CancelledError, OutcomeUnknown]


def test_a_new_call_does_not_inherit_the_deadline_of_one_that_has_waited_long(seen, topic, ahead):
    producer = seen.client.producer(topic, partition=0, deadline=600)

    async def publish_later():
        ahead[0] += 300
        return await producer.publish("new")

    assert together(seen, [producer.publish("first"), producer.publish("old"), publish_later()]) == [0, 1, 2]
    assert seen.sizes() == [1, 1, 1]


def test_ctrl_c_at_the_end_of_a_turn_does_not_block_other_threads(client, topic, monkeypatch):
    producer = client.producer(topic)
    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr("pubsub_client.steps.Turn.give_back", Mock(side_effect=KeyboardInterrupt))
        producer.publish("interrupted")

    other = Thread(target=producer.publish, args=["other"], daemon=True)
    other.start()
    other.join(30)
    assert stored(client, topic) == ["other"]
