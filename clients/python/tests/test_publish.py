"""What a producer sends, when, and to whom. No cluster is needed."""

from __future__ import annotations

import asyncio
from concurrent.futures import Future
from multiprocessing import get_context

import httpx
import pytest
from stub import Server, Stub, async_client

from pubsub_client import Client, OutcomeUnknown, Refused, Unavailable


def test_a_forked_process_publishes_as_another_producer_over_its_own_connection() -> None:
    with Server(Stub()) as server, Client(f"127.0.0.1:{server.server_port}") as client:
        producer = client.producer("t")
        producer.publish("parent")
        # As if another thread published at that moment.
        producer._core._lanes[0].turn.take(Future())
        producer._core._counting.take(Future())
        child = get_context("fork").Process(target=producer.publish, args=("child",))
        child.start()
        child.join(10)
        child.kill()
        server.shutdown()
    [parent, forked] = server.published
    assert parent[0] != forked[0] and parent[1] != forked[1]


def test_a_value_without_a_form_in_json_is_refused_before_anything_is_sent() -> None:
    broker = Stub()
    producer = broker.client().producer("t")
    for values in ([1, object()], [1, {2}], [1, {"nested": b"bytes"}], [1, float("nan")]):
        with pytest.raises((TypeError, ValueError)):
            producer.publish_many(values)
    assert broker.asked == []


def test_records_of_one_key_stay_in_order_while_partitions_are_looked_up() -> None:
    broker = Stub()
    rounds = iter(range(100, 0, -10))

    async def answer(request: httpx.Request) -> httpx.Response:
        if request.method == "GET":
            # Who asks later is answered sooner.
            for _ in range(next(rounds)):
                await asyncio.sleep(0)
        return broker(request)

    async def scenario() -> None:
        async with async_client(answer) as client:
            producer = client.producer("t")
            await asyncio.gather(*(producer.publish(number, key="k") for number in range(5)))

    asyncio.run(scenario())
    assert broker.log == [0, 1, 2, 3, 4]


def test_a_proxy_that_can_not_serve_may_have_passed_the_record_on() -> None:
    broker = Stub()
    # As the proxy of a Kubernetes API says it.
    broker._publish = lambda asked: (503, {"kind": "Status", "code": 503})  # type: ignore[method-assign]
    with pytest.raises(OutcomeUnknown):
        broker.client().producer("t", idempotent=False, deadline=0.0).publish(0)


def test_a_redirect_is_refused_at_once() -> None:
    broker = Stub()
    broker._publish = lambda asked: (307, {})  # type: ignore[method-assign]
    with pytest.raises(Refused, match="redirect"):
        broker.client().producer("t").publish(0)
    assert broker.asked.count("publish") == 1


def test_a_publish_whose_time_ran_out_behind_others_is_not_sent(ahead: list[float]) -> None:
    broker = Stub()

    async def answer(request: httpx.Request) -> httpx.Response:
        # The others begin to wait, for longer than they may.
        await asyncio.sleep(0)
        ahead[0] += 60.0
        return broker(request)

    async def scenario() -> None:
        async with async_client(answer) as client:
            producer = client.producer("t", partition=0)
            first, *others = await asyncio.gather(
                *(producer.publish(number) for number in range(3)), return_exceptions=True
            )
            assert not isinstance(first, BaseException)
            assert [type(error) for error in others] == [Unavailable, Unavailable]
            await producer.publish("later")

    asyncio.run(scenario())
    assert broker.log == [0, "later"]


def test_who_waits_for_brokers_is_told_why(ahead: list[float], caplog: pytest.LogCaptureFixture) -> None:
    broker = Stub()

    def die(name: str, request: httpx.Request) -> None:
        ahead[0] += 2.0
        raise httpx.ConnectError("refused")

    broker.before = die
    with pytest.raises(Unavailable):
        broker.client("a:1").admin.topics()
    assert caplog.messages == ["no broker has accepted the request for 6 s; still retrying: http://a:1: refused"]


def test_one_address_is_enough_for_all_that_a_client_makes() -> None:
    broker = Stub()
    client = broker.client("a:1")
    idle, producer = client.producer("t"), client.producer("t")
    producer.publish(0)
    producer.publish(1)
    assert (client.brokers, broker.asked.count("brokers")) == (["http://a:1", "http://b:1"], 1)

    def die(name: str, request: httpx.Request) -> None:
        if request.url.host == "a":
            raise httpx.ConnectError("refused")

    broker.before = die
    for other in (idle, producer):
        other.publish(2)
    assert client.consumer("t").poll()[0].value == 0
    assert client.admin.topic("t") == {"partition_count": 1}


def test_a_stream_learns_the_other_brokers() -> None:
    broker = Stub()
    event = b'event: record\ndata: {"partition": 0, "offset": 0, "ts_ms": 0, "value": 0}\n\n'

    def answer(request: httpx.Request) -> httpx.Response:
        streams = request.url.path.endswith("/stream")
        return httpx.Response(200, content=iter([event])) if streams else broker(request)

    client = broker.client("a:1")
    client._http = httpx.Client(transport=httpx.MockTransport(answer))
    assert next(iter(client.stream("t"))).value == 0
    assert client.brokers == ["http://a:1", "http://b:1"]


def test_addresses_are_asked_for_again_if_no_answer_came() -> None:
    broker = Stub()
    lost = iter([True])

    def lose_one(name: str, request: httpx.Request) -> None:
        if name == "brokers" and next(lost, False):
            raise httpx.ReadTimeout("no answer")

    broker.before = lose_one
    client = broker.client("a:1")
    producer = client.producer("t")
    producer.publish(0)
    assert client.brokers == ["http://a:1"]
    producer.publish(1)
    assert client.brokers == ["http://a:1", "http://b:1"]


def test_admin_calls_learn_the_other_brokers_too() -> None:
    client = Stub().client("a:1")
    client.admin.topic("t")
    assert client.brokers == ["http://a:1", "http://b:1"]


def test_a_sequence_that_the_broker_has_seen_is_not_used_again() -> None:
    broker = Stub()
    sent: list[tuple[str, str]] = []

    def note(name: str, request: httpx.Request) -> None:
        if name == "publish":
            sent.append((request.headers["producer-epoch"], request.headers["producer-seq"]))

    broker.before = note
    broker._publish = lambda asked: (409, {"code": "DUPLICATE_SEQUENCE"})  # type: ignore[method-assign]
    producer = broker.client().producer("t")
    for value in range(2):
        with pytest.raises(Refused):
            producer.publish(value)
    assert sent == [("0", "0"), ("1", "0")]
