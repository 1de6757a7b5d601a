//! The Rust client's spans, as the OpenTelemetry SDK exports them, against a real broker.

#![allow(clippy::unwrap_used)]

use opentelemetry::propagation::TextMapPropagator;
use opentelemetry::trace::{FutureExt, SpanKind, Status, TraceContextExt, Tracer};
use opentelemetry::{Context, global};
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::{InMemorySpanExporter, SdkTracerProvider, SpanData};
use pubsub_client::producer::ProducerConfig;
use pubsub_client::record::NewRecord;
use pubsub_client::work::{Failed, TakenRecord, WorkConfig};
use pubsub_client::{Client, json};
use pubsub_core::limits::RECORD_BYTES_MAX;
use pubsub_tests::cluster::Settings;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::shared::{Common, Shared};
use pubsub_tests::cluster::topic::{Topic, unique};
use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::LazyLock;
use std::time::Duration;

static CLUSTER: Shared = Shared::new(Settings::default);
static EXPORTER: LazyLock<InMemorySpanExporter> = LazyLock::new(|| {
    let exporter = InMemorySpanExporter::default();
    global::set_tracer_provider(
        SdkTracerProvider::builder()
            .with_simple_exporter(exporter.clone())
            .build(),
    );
    exporter
});

const DEADLINE: Duration = Duration::from_secs(90);
const FOREIGN: &str = "00-11111111111111111111111111111111-2222222222222222-01";

async fn start() -> (Common, Client, String) {
    LazyLock::force(&EXPORTER);
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "traced", "rf=3").await;
    let client = Client::new(&cluster.urls()).unwrap();
    (cluster, client, topic.name)
}

/// Starts a span that represents the calling application's own work. The span belongs to a remote
/// trace that has a `tracestate` header.
fn request() -> Context {
    let headers = [("traceparent", FOREIGN), ("tracestate", "shop=1")];
    let headers: HashMap<String, String> = headers
        .map(|(name, text)| (name.to_owned(), text.to_owned()))
        .into();
    let remote = TraceContextPropagator::new().extract(&headers);
    remote.with_span(global::tracer("test").start_with_context("request", &remote))
}

fn spans(operation: &str, topic: &str) -> Vec<SpanData> {
    let name = format!("{operation} {topic}");
    EXPORTER
        .get_finished_spans()
        .unwrap()
        .into_iter()
        .filter(|span| span.name == name)
        .collect()
}

fn attribute(span: &SpanData, name: &str) -> Option<String> {
    span.attributes
        .iter()
        .find(|pair| pair.key.as_str() == name)
        .map(|pair| pair.value.to_string())
}

fn headers(taken: &TakenRecord) -> HashMap<String, String> {
    serde_json::from_str(taken.record.headers.get()).unwrap()
}

/// Runs a worker until its handler has been called `calls` times. Returns each call's record, with
/// the trace context that was current in the handler after an `await`.
async fn work(
    client: &Client,
    topic: &str,
    calls: u64,
    outcome: impl Fn(&TakenRecord) -> Result<(), Failed>,
) -> Vec<(TakenRecord, Context)> {
    let seen = RefCell::new(Vec::new());
    let worker = client
        .worker(WorkConfig {
            calls_max: Some(calls),
            ..WorkConfig::new(topic, "mailers")
        })
        .unwrap();
    let handler = async |taken: TakenRecord| {
        tokio::task::yield_now().await;
        let result = outcome(&taken);
        seen.borrow_mut().push((taken, Context::current()));
        result
    };
    worker
        .run(tokio::time::sleep(DEADLINE), handler)
        .await
        .unwrap();
    assert_eq!(u64::try_from(seen.borrow().len()).unwrap(), calls);
    seen.take()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trace_continues_through_a_delay_a_retry_and_a_dead_letter() {
    let (_cluster, client, topic) = start().await;
    let request = request();
    let config = ProducerConfig {
        delay: Some(Duration::from_millis(1)),
        ..ProducerConfig::default()
    };
    let producer = client.producer_with(&topic, config);
    let record = NewRecord::text("order");
    producer
        .publish(&record)
        .with_context(request.clone())
        .await
        .unwrap();
    let seen = work(&client, &topic, 2, |taken| match taken.attempt {
        1 => Err(Failed::retry_after(Duration::ZERO, "busy")),
        _ => Err(Failed::permanent("no address")),
    })
    .await;

    let [send] = spans("send", &topic).try_into().unwrap();
    assert_eq!(send.span_kind, SpanKind::Producer);
    assert_eq!(send.parent_span_id, request.span().span_context().span_id());
    assert_eq!(attribute(&send, "messaging.system").unwrap(), "pubsub");
    assert_eq!(
        attribute(&send, "messaging.operation.type").unwrap(),
        "send"
    );
    assert_eq!(
        attribute(&send, "messaging.destination.name").unwrap(),
        topic
    );
    let extracted = TraceContextPropagator::new().extract(&headers(&seen[0].0));
    assert_eq!(
        extracted.span().span_context().span_id(),
        send.span_context.span_id()
    );
    assert_eq!(
        extracted.span().span_context().trace_state().header(),
        "shop=1"
    );

    let attempts = spans("process", &topic);
    let statuses: Vec<_> = attempts.iter().map(|span| span.status.clone()).collect();
    assert_eq!(
        statuses,
        [Status::error("busy"), Status::error("no address")]
    );
    for (span, (taken, current)) in attempts.iter().zip(&seen) {
        assert_eq!(span.span_kind, SpanKind::Consumer);
        assert_eq!(span.span_context.trace_id(), send.span_context.trace_id());
        assert_eq!(span.parent_span_id, send.span_context.span_id());
        assert_eq!(
            span.links.links[0].span_context.span_id(),
            send.span_context.span_id()
        );
        assert_eq!(current.span().span_context(), &span.span_context);
        assert_eq!(
            attribute(span, "messaging.consumer.group.name").unwrap(),
            "mailers"
        );
        assert_eq!(
            attribute(span, "messaging.pubsub.delivery_attempt").unwrap(),
            taken.attempt.to_string()
        );
    }

    let dead = format!("{topic}.dead");
    eventually("the dead-letter topic", DEADLINE, async || {
        Ok(client.admin().topic(&dead).await?)
    })
    .await;
    work(&client, &dead, 1, |_| Ok(())).await;
    let [letter] = spans("process", &dead).try_into().unwrap();
    assert_eq!(
        (letter.parent_span_id, letter.status),
        (send.span_context.span_id(), Status::Unset)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_record_keeps_its_own_context_and_one_at_the_size_limit_gets_none() {
    let (_cluster, client, topic) = start().await;
    let own = NewRecord::text("own")
        .headers_text(&json!({"traceparent": FOREIGN}).to_string())
        .unwrap();
    let records = [
        own,
        NewRecord::text("plain"),
        NewRecord::binary(&vec![255; RECORD_BYTES_MAX]),
    ];
    client
        .producer(&topic)
        .publish_many(&records)
        .await
        .unwrap();
    let seen = work(&client, &topic, 3, |_| Ok(())).await;

    let [send] = spans("send", &topic).try_into().unwrap();
    assert_eq!(
        attribute(&send, "messaging.batch.message_count").unwrap(),
        "3"
    );
    assert_eq!(
        send.links.links[0].span_context.span_id().to_string(),
        "2222222222222222"
    );
    let injected = format!(
        "00-{}-{}-01",
        send.span_context.trace_id(),
        send.span_context.span_id()
    );
    let parents: Vec<_> = seen
        .iter()
        .map(|(taken, _)| headers(taken).remove("traceparent"))
        .collect();
    assert_eq!(parents, [Some(FOREIGN.to_owned()), Some(injected), None]);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_record_of_a_batch_producer_stays_in_the_trace_of_its_caller() {
    let (_cluster, client, topic) = start().await;
    let producer = client.batch_producer(&topic, ProducerConfig::default());
    let requests = [request(), request()];
    for request in &requests {
        drop(
            producer
                .send(NewRecord::text("order"))
                .with_context(request.clone())
                .await
                .unwrap(),
        );
    }
    producer.close().await;
    work(&client, &topic, 2, |_| Ok(())).await;

    let created = spans("create", &topic);
    let processed = spans("process", &topic);
    for (index, request) in requests.iter().enumerate() {
        assert_eq!(
            created[index].parent_span_id,
            request.span().span_context().span_id()
        );
        assert_eq!(
            processed[index].parent_span_id,
            created[index].span_context.span_id()
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_publish_is_a_duplicate_although_its_span_differs() {
    let (_cluster, client, topic) = start().await;
    let producer = client.producer(&topic);
    let key = "order-1".parse().unwrap();
    producer
        .publish_once(&key, &[NewRecord::text("order")])
        .await
        .unwrap();
    assert!(
        producer
            .publish_once(&key, &[NewRecord::text("order")])
            .await
            .unwrap()
            .duplicate
    );
    work(&client, &topic, 1, |_| Ok(())).await;

    let [first, _repeat] = spans("send", &topic).try_into().unwrap();
    assert_eq!(
        spans("process", &topic)[0].parent_span_id,
        first.span_context.span_id()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_span_of_a_failed_publish_has_the_error_code() {
    let (_cluster, client, _) = start().await;
    let missing = unique("missing");
    client
        .producer(&missing)
        .publish(&NewRecord::text("order"))
        .await
        .unwrap_err();
    let [send] = spans("send", &missing).try_into().unwrap();
    assert_eq!(attribute(&send, "error.type").unwrap(), "TOPIC_NOT_FOUND");
    assert!(matches!(send.status, Status::Error { .. }));
}
