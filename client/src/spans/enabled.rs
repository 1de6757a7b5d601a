//! Spans that follow OpenTelemetry's semantic conventions for messaging, created by the global
//! tracer provider.
//!
//! Records always carry W3C Trace Context, whichever propagator the application has configured,
//! because brokers and the other clients support no other format.

use crate::record::NewRecord;
use crate::trace::TraceContext;
use opentelemetry::trace::{
    FutureExt, Link, SpanBuilder, SpanContext, SpanKind, Status, TraceContextExt, WithContext,
};
use opentelemetry::{Context, InstrumentationScope, KeyValue, SpanId, TraceFlags, TraceId, global};
use pubsub_api::wire::work::TakenRecord;
use std::borrow::Cow;
use std::fmt::Display;

/// The OpenTelemetry SDK's default limit on the number of links per span.
const LINKS_MAX: usize = 128;

/// A tracing span that ends when this value is dropped, even if a spawned task still holds the
/// span's context.
pub(crate) struct Span(Context);

impl Span {
    /// Starts the span of a publish, and returns the records with the span's trace context added to
    /// their headers. A record that already has a trace context keeps it, and the new span gets a
    /// link to that context.
    pub(crate) fn send<'a>(topic: &str, records: &'a [NewRecord]) -> (Self, Cow<'a, [NewRecord]>) {
        let own = records.iter().take(LINKS_MAX).filter_map(own_context);
        let links: Vec<Link> = own.map(Link::with_context).collect();
        // Use the kind `Producer` only if some record will carry this span's context. Records that
        // already have a trace context keep their own.
        let is_producer = records.iter().any(|record| own_context(record).is_none());
        let kind = if is_producer {
            SpanKind::Producer
        } else {
            SpanKind::Client
        };
        let mut builder = builder("send", topic, kind).with_links(links);
        if records.len() != 1 {
            let count = KeyValue::new("messaging.batch.message_count", integer(records.len()));
            builder.attributes.get_or_insert_default().push(count);
        }
        let span = Self::start(builder, &Context::current());
        let records = match span.trace_context() {
            Some(context) => Cow::Owned(
                records
                    .iter()
                    .map(|record| record.clone().trace_context(&context))
                    .collect(),
            ),
            None => Cow::Borrowed(records),
        };
        (span, records)
    }

    /// Creates a separate span for a record that will be sent in a batch, and adds the span's
    /// context to the record. One span for the whole batch would not work, because the records of a
    /// batch belong to many different traces.
    pub(crate) fn create(topic: &str, record: NewRecord) -> NewRecord {
        if own_context(&record).is_some() {
            return record;
        }
        match Self::start(
            builder("create", topic, SpanKind::Producer),
            &Context::current(),
        )
        .trace_context()
        {
            Some(context) => record.trace_context(&context),
            None => record,
        }
    }

    /// Starts the span for one attempt of a worker to process a record. The span continues the
    /// record's trace, and links to the record's context and to the worker's current span.
    pub(crate) fn process(topic: &str, group: &str, taken: &TakenRecord) -> Self {
        let TakenRecord {
            record, attempt, ..
        } = taken;
        let mut builder = builder("process", topic, SpanKind::Consumer);
        builder.attributes.get_or_insert_default().extend([
            KeyValue::new("messaging.consumer.group.name", group.to_owned()),
            KeyValue::new(
                "messaging.destination.partition.id",
                record.partition.to_string(),
            ),
            KeyValue::new("messaging.pubsub.offset", integer(record.offset)),
            KeyValue::new("messaging.pubsub.delivery_attempt", i64::from(*attempt)),
        ]);
        let current = Context::current();
        let Some(creation) = TraceContext::of(record).as_ref().and_then(span_context) else {
            return Self::start(builder, &current);
        };
        let linked = [creation.clone(), current.span().span_context().clone()];
        let links = linked
            .into_iter()
            .filter(SpanContext::is_valid)
            .map(Link::with_context)
            .collect();
        Self::start(
            builder.with_links(links),
            &current.with_remote_span_context(creation),
        )
    }

    /// Makes this the current span whenever `future` is polled.
    pub(crate) fn around<F: Future>(&self, future: F) -> WithContext<F> {
        future.with_context(self.0.clone())
    }

    /// Marks the operation as failed.
    pub(crate) fn fail(&self, error_type: &str, description: &dyn Display) {
        let span = self.0.span();
        span.set_attribute(KeyValue::new("error.type", error_type.to_owned()));
        span.set_status(Status::error(description.to_string()));
    }

    fn start(builder: SpanBuilder, parent: &Context) -> Self {
        let scope = InstrumentationScope::builder("pubsub-client")
            .with_version(env!("CARGO_PKG_VERSION"))
            .build();
        Self(
            parent.with_span(builder.start_with_context(&global::tracer_with_scope(scope), parent)),
        )
    }

    /// Returns this span's W3C trace context, or `None` if the application has no tracer provider
    /// and no current span.
    fn trace_context(&self) -> Option<TraceContext> {
        let span = self.0.span();
        let context = Some(span.span_context()).filter(|context| context.is_valid())?;
        let flags = u8::from(context.is_sampled());
        let parent = format!(
            "00-{}-{}-{flags:02x}",
            context.trace_id(),
            context.span_id()
        );
        TraceContext::new(&parent, Some(&context.trace_state().header()))
    }
}

impl Drop for Span {
    fn drop(&mut self) {
        self.0.span().end();
    }
}

fn builder(operation: &'static str, topic: &str, kind: SpanKind) -> SpanBuilder {
    SpanBuilder::from_name(format!("{operation} {topic}"))
        .with_kind(kind)
        .with_attributes([
            KeyValue::new("messaging.system", "pubsub"),
            KeyValue::new("messaging.operation.name", operation),
            KeyValue::new("messaging.operation.type", operation),
            KeyValue::new("messaging.destination.name", topic.to_owned()),
        ])
}

fn integer(number: impl TryInto<i64>) -> i64 {
    number.try_into().unwrap_or(i64::MAX)
}

fn own_context(record: &NewRecord) -> Option<SpanContext> {
    span_context(&TraceContext::in_headers(record.wire().headers?)?)
}

fn span_context(context: &TraceContext) -> Option<SpanContext> {
    let mut fields = context.traceparent().split('-').skip(1);
    let trace = TraceId::from_hex(fields.next()?).ok()?;
    let span = SpanId::from_hex(fields.next()?).ok()?;
    let flags = TraceFlags::new(u8::from_str_radix(fields.next()?, 16).ok()?) & TraceFlags::SAMPLED;
    let state = context
        .tracestate()
        .and_then(|state| state.parse().ok())
        .unwrap_or_default();
    Some(SpanContext::new(trace, span, flags, true, state))
}
