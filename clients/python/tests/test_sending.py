"""How idempotency keys and delays become requests, and how pages are followed. No cluster is needed."""

from __future__ import annotations

import json
from datetime import UTC, datetime, timedelta

import httpx
import pytest
from pubsub_client import Client, NewRecord, OutcomeUnknown, ValidationFailed
from stub import SETTINGS

#: What a broker of 0.2.0 responds to `dedup=true`.
UNKNOWN_PARAMETER = {"code": "VALIDATION_FAILED", "detail": [{"type": "extra_forbidden", "loc": ["query", "dedup"], "msg": "unknown"}]}


class Broker:
    """Records the requests, and returns the prepared responses first."""

    def __init__(self, *prepared, is_old=False):
        self.requests = []
        self._prepared = list(prepared)
        self._is_old = is_old
        self.client = Client("a:1", settings=SETTINGS)
        self.client._http = httpx.Client(transport=httpx.MockTransport(self._respond))

    def _respond(self, request):
        if request.method == "GET" and request.url.path.startswith("/admin/"):
            return httpx.Response(200, json={"partition_count": 1, "brokers": []})
        self.requests.append(request)
        if self._is_old and "dedup" in request.url.params:
            return httpx.Response(422, json=UNKNOWN_PARAMETER)
        response = self._prepared.pop(0) if self._prepared else None
        if isinstance(response, Exception):
            raise response
        position = {"partition": 0, "offset": 0}
        published = {**position, "results": [position] * len(values_of(request)), "due_ms": 1}
        return httpx.Response(200, json=response or published)


def values_of(request):
    body = json.loads(request.content or b"{}")
    return [record.get("value") for record in body.get("records", [body])]


def test_a_batch_is_split_at_records_with_their_own_options_and_keeps_its_order():
    broker = Broker()
    records = [NewRecord(n, "k", idempotency_key=f"i{n}" if n in (2, 3) else None) for n in range(6)]
    broker.client.producer("t").publish_many([*records, NewRecord(6, delay=1), NewRecord(7, delay=1)])
    assert [values_of(request) for request in broker.requests] == [[0, 1], [2, 3], [4, 5], [6], [7]]
    assert [request.headers.get("producer-seq") for request in broker.requests] == ["0", None, "2", None, None]
    keyed = broker.requests[1]
    assert [record["idempotency_key"] for record in json.loads(keyed.content)["records"]] == ["i2", "i3"]
    assert "idempotency-key" not in keyed.headers
    assert "partition" not in keyed.url.params


def test_a_records_delay_overrides_the_producers():
    broker = Broker()
    producer = broker.client.producer("t", delay=5)
    at = datetime(2030, 1, 1, tzinfo=UTC)
    for options in ({}, {"idempotency_key": "i"}, {"delay": timedelta(minutes=1)}, {"at": at}, {"delay": 0}):
        producer.publish(1, **options)
    sent = [(request.url.params.get("delay_ms"), request.url.params.get("deliver_at_ms")) for request in broker.requests]
    assert sent == [("5000", None), ("5000", None), ("60000", None), (None, "1893456000000"), (None, None)]
    assert "producer-id" in broker.requests[-1].headers


def test_a_generated_key_is_kept_for_retries_and_differs_between_publishes():
    broker = Broker(httpx.ReadError("lost"))
    producer = broker.client.producer("t")
    producer.publish(1, delay=1)
    producer.publish(1, delay=1)
    first, retry, second = (request.headers["idempotency-key"] for request in broker.requests)
    assert first == retry != second


def test_old_brokers_get_delayed_records_without_a_key_and_without_retries():
    broker = Broker(None, httpx.ReadError("lost"), is_old=True)
    producer = broker.client.producer("t", delay=1)
    assert producer.publish(1).id is None
    with pytest.raises(OutcomeUnknown):
        producer.publish(2)
    assert ["idempotency-key" in request.headers for request in broker.requests] == [True, False, False]


def test_the_callers_key_is_never_dropped_for_old_brokers():
    broker = Broker(is_old=True)
    with pytest.raises(ValidationFailed):
        broker.client.producer("t").publish(1, idempotency_key="i", delay=1)
    assert len(broker.requests) == 1


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"idempotency_key": ""}, "1 to 255"),
        ({"idempotency_key": "a b"}, "visible ASCII"),
        ({"idempotency_key": "a\n"}, "visible ASCII"),
        ({"idempotency_key": 7}, "expected a string"),
        ({"delay": 60_000_000}, "the unit is seconds"),
        ({"at": 1_900_000_000}, "expected a datetime"),
        ({"at": datetime.now(UTC).replace(tzinfo=None)}, "no time zone"),
        ({"delay": 1, "at": datetime.now(UTC)}, "cannot be combined"),
    ],
)
def test_an_invalid_option_fails_the_batch_before_anything_is_sent(options, message):
    broker = Broker()
    with pytest.raises((TypeError, ValueError), match=message):
        broker.client.producer("t").publish_many([1, NewRecord(2, **options)])
    assert broker.requests == []


def test_a_list_continues_after_an_empty_page():
    letter = {"partition": 0, "offset": 9, "ts_ms": 0, "value": 1, "reason": "no", "attempts": 1, "redriven": False}
    page = {"dead_letter_topic": "t.dead", "dead_letters": []}
    broker = Broker({**page, "next": "0:5"}, {**page, "dead_letters": [letter]})
    assert [found.offset for found in broker.client.admin.dead_letters("g", "t")] == [9]
    assert [request.url.params.get("after") for request in broker.requests] == [None, "0:5"]


def test_a_redrive_adds_up_its_pages():
    skipped = {"partition": 0, "offset": 1, "reason": "gone"}
    page = {"redriven": 2, "already_redriven": 1, "skipped": [skipped]}
    broker = Broker({**page, "next": "0:5"}, page)
    total = broker.client.admin.redrive("g", "t")
    assert (total["redriven"], total["already_redriven"], total["skipped"]) == (4, 2, [skipped, skipped])
    assert json.loads(broker.requests[1].content) == {"topic": "t", "after": "0:5"}


def test_a_long_selection_is_split_and_an_empty_one_selects_nothing():
    broker = Broker({"retried": 1000}, {"retried": 1})
    assert broker.client.admin.retry_jobs("g", "t", []) == 0
    assert broker.client.admin.redrive("g", "t", [])["redriven"] == 0
    assert broker.client.admin.retry_jobs("g", "t", ((0, offset) for offset in range(1001))) == 1001
    assert [len(json.loads(request.content)["jobs"]) for request in broker.requests] == [1000, 1]


@pytest.mark.parametrize("operation", ["purge_topic", "cancel_all_delayed"])
def test_deleting_everything_is_not_repeated_after_a_lost_response(operation):
    broker = Broker(httpx.ReadError("lost"))
    with pytest.raises(OutcomeUnknown):
        getattr(broker.client.admin, operation)("t")
    assert len(broker.requests) == 1
