"""OpenTelemetry spans, following the semantic conventions for messaging. Only `tracing` imports this module."""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from typing import Any

from opentelemetry import context, trace
from opentelemetry.trace import Link, Span, SpanContext, SpanKind, Status, StatusCode
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from .errors import Refused
from .handlers import Raised
from .records import Delivery, NewRecord, Record, TakenRecord
from .steps import Outcome, Steps
from .transport import VERSION
from .work import Release, reason_of

#: Not the global propagator: that would also store baggage in records, and make a repeated publish differ from the first.
_W3C = TraceContextTextMapPropagator()
_HEADERS = ("traceparent", "tracestate")


class Spans:
    """Creates the spans of one topic and group."""

    def __init__(self, tracer: trace.Tracer, topic: str, group: str | None) -> None:
        self._tracer = tracer
        self._topic = topic
        self._group = group

    @staticmethod
    def of(topic: str, group: str | None) -> Spans | None:
        """Return None while the application has not set a tracer provider."""
        provider = trace.get_tracer_provider()
        if isinstance(provider, (trace.ProxyTracerProvider, trace.NoOpTracerProvider)):
            return None
        return Spans(_tracer_of(provider), topic, group)

    def send(
        self, records: Sequence[NewRecord], publish: Callable[[Sequence[NewRecord]], Steps[list[Delivery]]]
    ) -> Steps[list[Delivery]]:
        """Publish records in a span whose context goes into their headers. It links to those that already have a context."""
        own = [record.headers for record in records if record.headers and "traceparent" in record.headers]
        links = [Link(created) for headers in own if (created := _creation_context(headers))]
        kind = SpanKind.PRODUCER if len(own) < len(records) else SpanKind.CLIENT
        attributes = {"messaging.batch.message_count": len(records)} if len(records) > 1 else {}
        span = self._start("send", kind, attributes, links)
        with _current(span):
            carrier: dict[str, str] = {}
            _W3C.inject(carrier)
            deliveries = yield from publish([_with_context(record, carrier) for record in records])
            # A delayed record has no position yet.
            if len(deliveries) == 1 and deliveries[0].offset is not None:
                span.set_attributes(_position(deliveries[0]))
            return deliveries

    def receive(self, records: Sequence[Record], started_ns: int | None) -> None:
        """Create the span of records that are returned to the application, with a link to each."""
        links = [Link(created, _position(record)) for record in records if (created := _creation_context(record.headers))]
        attributes = _position(records[0]) if len(records) == 1 else {"messaging.batch.message_count": len(records)}
        self._start("receive", SpanKind.CLIENT, attributes, links, start_time=started_ns).end()

    def process(self, record: TakenRecord, call: Steps[Outcome]) -> Steps[Outcome]:
        """Call a handler in a span that continues the record's trace."""
        created = _creation_context(record.headers)
        ambient = trace.get_current_span().get_span_context()
        links = [Link(linked) for linked in (created, ambient) if linked.is_valid] if created else []
        parent = trace.set_span_in_context(trace.NonRecordingSpan(created)) if created else None
        attributes = {**_position(record), "messaging.pubsub.delivery_attempt": record.attempt}
        span = self._start("process", SpanKind.CONSUMER, attributes, links, context=parent)
        with _current(span):
            outcome = yield from call
            if isinstance(outcome, Raised) and not isinstance(outcome.error, Release):
                _record_failure(span, outcome.error)
            return outcome

    def _start(self, operation: str, kind: SpanKind, attributes: Mapping[str, Any], links: Sequence[Link], **options: Any) -> Span:
        common = {
            "messaging.system": "pubsub",
            "messaging.operation.name": operation,
            "messaging.operation.type": operation,
            "messaging.destination.name": self._topic,
        }
        if self._group is not None:
            common["messaging.consumer.group.name"] = self._group
        name = f"{operation} {self._topic}"
        return self._tracer.start_span(name, kind=kind, attributes={**common, **attributes}, links=links, **options)


@functools.lru_cache(maxsize=1)
def _tracer_of(provider: trace.TracerProvider) -> trace.Tracer:
    return provider.get_tracer("pubsub-client", VERSION)


@contextmanager
def _current(span: Span) -> Iterator[None]:
    token = context.attach(trace.set_span_in_context(span))
    try:
        yield
    except GeneratorExit:
        # The driver closes the steps of an operation that is cancelled or interrupted.
        span.set_attribute("error.type", "cancelled")
        span.set_status(Status(StatusCode.ERROR))
        raise
    except BaseException as error:
        _record_failure(span, error)
        raise
    finally:
        context.detach(token)
        span.end()


def _record_failure(span: Span, error: BaseException) -> None:
    span.set_attribute("error.type", error.code if isinstance(error, Refused) else type(error).__qualname__)
    span.set_status(Status(StatusCode.ERROR, reason_of(error)))
    # An exception whose `__str__` fails must not stop the worker.
    with suppress(Exception):
        span.record_exception(error)


def _creation_context(headers: Mapping[str, Any]) -> SpanContext | None:
    """Return the valid trace context in a record's headers, whose values can be any JSON."""
    carrier = {name: value for name in _HEADERS if isinstance(value := headers.get(name), str)}
    if "traceparent" not in carrier:
        return None
    created = trace.get_current_span(_W3C.extract(carrier, context.Context())).get_span_context()
    return created if created.is_valid else None


def _with_context(record: NewRecord, carrier: Mapping[str, str]) -> NewRecord:
    headers = record.headers or {}
    return record if not carrier or "traceparent" in headers else replace(record, headers={**headers, **carrier})


def _position(record: Record | Delivery) -> dict[str, Any]:
    return {"messaging.destination.partition.id": str(record.partition), "messaging.pubsub.offset": record.offset}
