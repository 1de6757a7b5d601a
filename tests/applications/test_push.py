"""`pubsub work --post` against a real broker, checked by the CloudEvents, Standard Webhooks and OpenTelemetry libraries."""

import base64
import itertools
import json
import os
import ssl
import sys
import threading
import time
from email.utils import formatdate
from urllib.parse import unquote_to_bytes

import httpx
import pytest
import trustme
import yaml
from cloudevents.core.bindings import http as http_binding
from cloudevents.core.bindings import kafka as kafka_binding
from cloudevents.core.v1.event import CloudEvent
from cluster import ROOT, eventually, free_port
from confluent_kafka import Producer
from endpoint import Endpoint, Response
from opentelemetry import trace
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator
from pubsub_client import NewRecord
from standardwebhooks import Webhook, WebhookVerificationError

TRACEPARENT = "00-11111111111111111111111111111111-2222222222222222-01"


@pytest.fixture
def endpoint():
    endpoint = Endpoint()
    yield endpoint
    endpoint.close()
    assert not endpoint.repeated_headers


@pytest.fixture
def work(pubsub, topic, endpoint):
    def start(*options, url=endpoint.url, **environment):
        return pubsub("work", topic, "--group", topic, "--post", url, *options, **environment)

    return start


def event_of(request):
    return http_binding.from_http_event(http_binding.HTTPMessage(request.headers, request.body))


def new_secret():
    return "whsec_" + base64.b64encode(os.urandom(32)).decode()


def shows(process, text):
    eventually(f"the output has {text!r}", lambda: text in process.output or None, 60)


def dead_letters(broker, topic, count):
    """Return the reasons by value."""

    def read():
        response = httpx.get(f"{broker.url(1)}/topics/{topic}.dead/records?from=earliest", trust_env=False)
        records = response.json().get("records", [])
        return records if len(records) >= count else None

    return {record["value"]: record["headers"]["dead-letter-reason"] for record in eventually("dead letters", read)}


def test_every_kind_of_value_is_a_cloudevent(client, topic, endpoint, work):
    key = 'a "b" 100% é😀'
    values = [{"total": 12}, "héllo", b"\x00\xff", None, ""]
    keys = [key, b"\xff\x00", "line\r\nbreak", "", None]
    client.producer(topic).publish_many(NewRecord(value, key=key) for value, key in zip(values, keys))
    endpoint.start()
    assert "requests: 5 done" in work("--until-empty").finish()

    requests = sorted(endpoint.requests, key=lambda request: int(request.headers["pubsub-offset"]))
    events = [event_of(request) for request in requests]
    assert [request.body for request in requests[1:]] == ["héllo".encode(), b"\x00\xff", b"", b""]
    assert ["pubsub-tombstone" in request.headers for request in requests] == [False, False, False, True, False]
    assert events[0].get_data() == {"total": 12}
    text, binary = "text/plain; charset=utf-8", "application/octet-stream"
    assert [event.get_datacontenttype() for event in events] == ["application/json", text, binary, binary, text]
    assert [event.get_extension("partitionkey") for event in events] == [key, None, None, None, None]
    exact = [unquote_to_bytes(request.headers["pubsub-key"]) for request in requests[:4]]
    assert exact == [key.encode(), b"\xff\x00", b"line\r\nbreak", b""]
    assert "pubsub-key" not in requests[4].headers
    assert len({request.headers["ce-id"] for request in requests}) == 5
    assert {(event.get_source(), event.get_type()) for event in events} == {(f"/topics/{topic}", "dev.pubsub.record")}
    with client.consumer(topic, start="earliest") as consumer:
        assert round(events[0].get_time().timestamp() * 1000) == next(iter(consumer)).timestamp_ms


def test_the_id_stays_across_retries_and_changes_with_a_recreated_topic(client, topic, endpoint, work):
    endpoint.start(lambda request: Response(500 if request.headers["pubsub-attempt"] == "1" else 200))
    for _ in range(2):
        client.admin.create_topic(topic, partitions=1, rf=1)
        client.producer(topic).publish("order")
        work("--until-empty", "--delay", "0").finish()
        client.admin.delete_topic(topic)
    assert [request.headers["pubsub-attempt"] for request in endpoint.requests] == ["1", "2", "1", "2"]
    first, retried, recreated, _ = (request.headers["ce-id"] for request in endpoint.requests)
    assert first == retried != recreated


def test_a_cloudevent_from_kafka_arrives_as_the_same_event(broker, topic, endpoint, work):
    def event(number, content_type, data):
        attributes = {"id": str(number), "source": "/shop", "type": "order.placed", "subject": "100% é"}
        return CloudEvent({**attributes, "region": "eu", "datacontenttype": content_type}, data)

    events = [
        event(0, "application/json", {"total": 12}),
        event(1, "application/avro", b"\x00\xff"),
        event(2, "text/xml", "<order/>"),
        event(3, "application/json", None),
        event(4, "application/json", {"total": 13}),
    ]
    messages = [*map(kafka_binding.to_binary_event, events[:4]), kafka_binding.to_structured_event(events[4])]
    producer = Producer({"bootstrap.servers": broker.kafka[0]})
    for message in messages:
        producer.produce(topic, message.value or None, headers=message.headers)
    for text in (b'"12"', b'"[draft] order"'):
        producer.produce(topic, text, headers=messages[0].headers)
    assert producer.flush(60) == 0
    endpoint.start()
    work("--until-empty").finish()

    received = [event_of(request) for request in endpoint.requests]
    assert [event.get_attributes() for event in received[:5]] == [event.get_attributes() for event in events]
    assert [event.get_data() for event in received] == [*(event.get_data() for event in events), "12", "[draft] order"]


def test_record_headers_cannot_become_http_headers(client, topic, endpoint, work):
    headers = {
        "authorization": "Bearer other",
        "host": "other",
        "content-length": "0",
        "content-type": "text/html\r\nx-added: 1",
        "webhook-id": "other",
        "pubsub-attempt": "9",
        "traceparent": f"{TRACEPARENT}\r\nx-added: 1",
        "ce_a\r\nx-added": "1",
        "ce_data": "1",
        "ce_type": "a\r\nx-added: 1",
        "note": ["é😀\x7f", 1.5],
    }
    client.producer(topic).publish("order", headers=headers)
    endpoint.start()
    work("--until-empty", PUBSUB_TOKEN="pst_for-the-brokers-only").finish()

    [request] = endpoint.requests
    assert json.loads(request.headers.pop("pubsub-headers")) == headers
    assert set(request.headers) == {
        *("host", "accept", "user-agent", "content-type", "content-length"),
        *("ce-specversion", "ce-id", "ce-source", "ce-type", "ce-time"),
        *("pubsub-topic", "pubsub-group", "pubsub-partition", "pubsub-offset", "pubsub-attempt"),
    }
    assert (request.headers["host"], request.headers["pubsub-attempt"]) == (f"127.0.0.1:{endpoint.port}", "1")
    assert (request.headers["content-type"], request.body) == ("text/plain; charset=utf-8", b"order")
    assert request.headers["ce-type"] == "a%0D%0Ax-added:%201"


def test_headers_that_are_too_large_are_dead_lettered_and_a_large_value_is_sent(broker, client, topic, endpoint, work):
    client.admin.alter_topic(topic, max_record_bytes=10 << 20)
    large = os.urandom(10 << 20)
    client.producer(topic).publish("order", headers={"note": "x" * 70_000})
    client.producer(topic).publish(large)
    endpoint.start()
    work("--until-empty").finish()
    assert [request.body == large for request in endpoint.requests] == [True]
    assert "bytes of HTTP headers" in dead_letters(broker, topic, 1)["order"]


@pytest.mark.parametrize("source", ["file", "variable"])
def test_each_secret_verifies_the_signature(client, topic, endpoint, work, tmp_path, source):
    secrets = [new_secret(), new_secret()]
    client.producer(topic).publish_many([NewRecord(b"\x00\xff", headers={"ce_id": "a.b"}), {"name": "é"}])
    endpoint.start()
    (tmp_path / "secrets").write_text("\n".join(secrets) + "\n")
    if source == "file":
        output = work("--until-empty", "--webhook-secret-file", "secrets").finish()
    else:
        output = work("--until-empty", PUBSUB_WEBHOOK_SECRET=" ".join(secrets)).finish()

    assert len(endpoint.requests) == 2
    for request, secret in itertools.product(endpoint.requests, secrets):
        Webhook(secret).verify(request.body, request.headers, json_parse=False)
        assert "." not in request.headers["webhook-id"]
        assert secret[6:] not in output
        with pytest.raises(WebhookVerificationError):
            Webhook(secret).verify(request.body + b" ", request.headers, json_parse=False)


def test_invalid_options_are_refused_without_quoting_secrets(work, endpoint, tmp_path):
    (tmp_path / "empty").write_text("")
    for process, message in [
        (work(PUBSUB_WEBHOOK_SECRET="whsec_hunter22"), "secret 1 is invalid"),
        (work(PUBSUB_WEBHOOK_SECRET=""), "found 0 secrets"),
        (work("--webhook-secret-file", "whsec_hunter22"), "can't read the file"),
        (work("--post-ca-file", "empty"), "no valid PEM certificates"),
        (work(url="user:hunter22@127.0.0.1/orders"), "starts with http://"),
        (work(url="http://user:hunter22@127.0.0.1:port/"), "invalid port"),
        (work("--exec", "true", url=f"{endpoint.url}?hunter22"), "cannot be used with"),
    ]:
        output = process.finish(2)
        assert message in output
        assert "hunter22" not in output


def test_the_status_decides_as_the_guide_says(broker, client, topic, endpoint, work):
    accepted, rejected = [200, 202, 204, 299], [400, 413, 415, 422, 431]
    retried = [301, 302, 307, 308, 401, 403, 404, 405, 408, 409, 410, 418, 429, 500, 501, 502, 503, 504]
    client.producer(topic).publish_many(map(str, accepted + rejected + retried))

    def respond(request):
        status = int(request.body) if request.headers["pubsub-attempt"] == "1" else 200
        return Response(status, {"location": f"http://127.0.0.1:{endpoint.port}/moved"}, [b"no such\naddress"])

    endpoint.start(respond)
    output = work("--until-empty", "--delay", "0", "--workers", "4").finish()

    assert {request.path for request in endpoint.requests} == {"/orders"}
    assert sorted(int(request.body) for request in endpoint.requests) == sorted(accepted + rejected + retried * 2)
    reasons = dead_letters(broker, topic, len(rejected))
    assert sorted(map(int, reasons)) == rejected
    assert reasons["400"] == "HTTP 400 Bad Request: no such address"
    assert "HTTP 400" in output
    assert "address" not in output


@pytest.mark.parametrize(("form", "asked", "expected"), [("seconds", 900, 900), ("date", 1800, 1800), ("seconds", 10**9, 3600)])
def test_retry_after_schedules_the_next_attempt(broker, client, topic, endpoint, work, form, asked, expected):
    client.producer(topic).publish("order")
    before = time.time()
    value = formatdate(before + asked, usegmt=True) if form == "date" else str(asked)
    endpoint.start(lambda _: Response(429, {"retry-after": value}))
    work("--max", "1", "--delay", "0").finish()
    [job] = httpx.get(f"{broker.url(1)}/groups/{topic}/jobs?topic={topic}", trust_env=False).json()["jobs"]
    assert before + expected - 5 <= job["next_attempt_ms"] / 1000 <= time.time() + expected + 5


def test_credentials_in_the_url_reach_only_the_endpoint(broker, client, topic, endpoint, work):
    client.admin.alter_group(topic, topic, max_attempts=1)
    client.producer(topic).publish_many(["echo", "close"])
    url = f"http://user:hunter22@127.0.0.1:{endpoint.port}/hunter22?token=hunter22"
    worker = work("--until-empty", url=url, PUBSUB_TOKEN="pst_for-the-brokers-only")
    shows(worker, "can't connect")
    endpoint.start(lambda request: Response(404, body=[request.path.encode()]) if request.body == b"echo" else None)

    assert "hunter22" not in worker.finish()
    reasons = dead_letters(broker, topic, 2)
    assert reasons["echo"] == "HTTP 404 Not Found"
    assert reasons["close"].startswith("the request failed")
    assert "hunter22" not in reasons["close"]
    basic = "Basic " + base64.b64encode(b"user:hunter22").decode()
    assert {request.headers["authorization"] for request in endpoint.requests} == {basic}


def test_an_endpoint_that_is_down_uses_up_no_attempts_and_holds_back_no_record(client, topic, endpoint, work):
    client.admin.alter_group(topic, topic, max_attempts=1)
    client.producer(topic).publish_many(range(20))
    stranded = work("--workers", "4", url=f"http://127.0.0.1:{free_port()}/")
    early = work("--max", "20")
    shows(stranded, "can't connect")
    shows(early, "can't connect")
    endpoint.start()

    assert "connected to" in early.finish()
    assert sorted(int(request.body) for request in endpoint.requests) == list(range(20))
    assert {request.headers["pubsub-attempt"] for request in endpoint.requests} == {"1"}
    stranded.child.terminate()
    assert stranded.finish().count("can't connect") == 1


def test_a_worker_that_is_asked_to_wait_reports_the_failure_first_and_can_be_stopped(broker, client, topic, endpoint, work):
    client.admin.alter_group(topic, topic, max_attempts=1)
    client.producer(topic).publish_many(map(str, range(20)))
    endpoint.start(lambda _: Response(503, {"retry-after": "60"}))
    worker = work()
    assert dead_letters(broker, topic, 1) == {"0": "HTTP 503 Service Unavailable"}
    worker.child.terminate()
    worker.finish()
    assert len(endpoint.requests) == 1


def test_a_request_without_a_response_times_out(broker, client, topic, endpoint, work):
    client.admin.alter_group(topic, topic, max_attempts=1)
    client.producer(topic).publish("order")
    endpoint.start(lambda _: endpoint.closing.wait() and None)
    work("--until-empty", "--time-limit", "500ms").finish()
    assert dead_letters(broker, topic, 1) == {"order": "no response within the time limit of 0.5 s"}


def test_a_response_body_that_never_ends_is_not_awaited(client, topic, endpoint, work):
    def stalled():
        yield b"x"
        endpoint.closing.wait()

    client.producer(topic).publish_many(["endless", "stalled"])
    bodies = {b"endless": itertools.repeat(b"x" * 8192), b"stalled": stalled()}
    endpoint.start(lambda request: Response(200, body=bodies[request.body]))
    assert "2 done, 0 failed" in work("--until-empty", "--time-limit", "1h").finish()


def test_sigterm_lets_requests_finish_and_a_second_one_releases_the_rest(client, topic, endpoint, work):
    client.producer(topic).publish_many(["finishes", "hangs", "waits"])
    proceed, restarted = threading.Event(), threading.Event()

    def respond(request):
        (proceed if request.body == b"finishes" else restarted).wait()
        return Response(422 if request.body == b"finishes" else 200)

    endpoint.start(respond)
    worker = work("--workers", "2", "--time-limit", "1h")
    eventually("two requests at a time", lambda: len(endpoint.requests) == 2 or None, 60)
    worker.child.terminate()
    shows(worker, "stopping once")
    proceed.set()
    shows(worker, "HTTP 422")
    worker.child.terminate()
    worker.finish()
    restarted.set()
    work("--until-empty").finish()
    later = sorted((request.body, request.headers["pubsub-attempt"]) for request in endpoint.requests[2:])
    assert later == [(b"hangs", "1"), (b"waits", "1")]


def test_an_https_endpoint_must_have_a_trusted_certificate(client, topic, endpoint, work, tmp_path):
    authority, tls = trustme.CA(), ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    authority.issue_cert("127.0.0.1").configure_cert(tls)
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    trustme.CA().cert_pem.write_to_path(tmp_path / "other.pem")
    client.producer(topic).publish("order")
    endpoint.start(tls=tls)
    url = endpoint.url.replace("http:", "https:")
    shows(work("--post-ca-file", "other.pem", url=url), "invalid peer certificate")
    assert not endpoint.requests
    work("--until-empty", "--post-ca-file", "ca.pem", url=url).finish()
    assert [request.body for request in endpoint.requests] == [b"order"]


def test_a_trace_passes_from_the_environment_through_a_command_to_the_endpoint(client, pubsub, topic, endpoint, work):
    source = f"{topic}.source"
    client.admin.create_topic(source, partitions=1, rf=1)
    pubsub("publish", source, "traced", "--delay", "1ms", TRACEPARENT=TRACEPARENT, TRACESTATE="shop=1").finish()
    pubsub("publish", source, "plain", TRACEPARENT="invalid").finish()
    forward = ("--exec", os.environ["PUBSUB_PROGRAM"], "publish", topic)
    # The worker's own context must not leak into a record that has none.
    pubsub("work", source, "--group", source, "--max", "2", *forward, TRACEPARENT=TRACEPARENT.replace("1", "3")).finish()
    endpoint.start()
    work("--until-empty").finish()

    headers = {request.body: request.headers for request in endpoint.requests}
    context = trace.get_current_span(TraceContextTextMapPropagator().extract(headers[b"traced"])).get_span_context()
    assert (context.trace_id, context.span_id) == (int("1" * 32, 16), int("2" * 16, 16))
    assert context.trace_flags.sampled
    assert context.trace_state["shop"] == "1"
    assert "traceparent" not in headers[b"plain"]


def test_the_containers_of_the_sidecar_sample_work_together(client, pubsub, spawn):
    manifest = (ROOT / "examples/sidecar/mailer.yaml").read_text().replace("3000", str(free_port()))
    app, sidecar = next(yaml.safe_load_all(manifest))["spec"]["template"]["spec"]["containers"]
    client.admin.create_topic("orders", partitions=1, rf=1)
    client.producer("orders").publish("order")
    worker = pubsub(*sidecar["args"])
    shows(worker, "can't connect")
    server = spawn(sys.executable, *app["command"][1:], *app["args"])
    shows(worker, "connected to")
    worker.child.terminate()
    server.child.terminate()
    assert "1 done, 0 failed" in worker.finish()
    assert "5 bytes" in server.finish()
