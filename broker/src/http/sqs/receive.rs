//! `ReceiveMessage`.

use super::account::Account;
use super::attributes::VISIBILITY_SECONDS;
use super::batch::ENTRIES_MAX;
use super::fault::{Fault, Outcome};
use super::message::{
    Attributes, DEDUPLICATION_HEADER, Headers, ID_HEADER, TRACE_ATTRIBUTE, TRACE_HEADER,
    WireAttributes, md5, message_id, sequence_number,
};
use super::receipts::handle;
use super::{MEDIA_TYPE, SqsCall, milliseconds, respond_empty, within};
use crate::http::serve::leased::leased;
use crate::service::error::ServiceError;
use crate::service::queue::Job;
use crate::service::queue::sqs::{self, Queue};
use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use pubsub_core::filter::parse_headers;
use pubsub_core::group::redrive::ADDED_HEADERS;
use pubsub_core::group::work::dead_letters::{
    ATTEMPTS_HEADER, OFFSET_HEADER, PARTITION_HEADER, PUBLISHED_HEADER, TOPIC_HEADER,
    TOPIC_ID_HEADER, is_dead_letter_in,
};
use pubsub_core::ids::Offset;
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::sqs::WAIT_SECONDS;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::str::FromStr;
use std::time::Duration;
use tokio::time::Instant;
use uuid::Uuid;

/// The attribute that marks a body which stands for a value that SQS cannot have.
const ENCODING_ATTRIBUTE: &str = "Pubsub.Encoding";
/// How long a failed long poll waits before it responds, unless the error says how long.
const PAUSE: Duration = Duration::from_secs(1);

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Receive {
    queue_url: String,
    max_number_of_messages: Option<i64>,
    wait_time_seconds: Option<i64>,
    visibility_timeout: Option<i64>,
    /// The older name of `message_system_attribute_names`.
    attribute_names: Option<Vec<String>>,
    message_system_attribute_names: Option<Vec<String>>,
    message_attribute_names: Option<Vec<String>>,
}

impl Receive {
    fn wants_system_attribute(&self, name: &str) -> bool {
        let lists = [&self.attribute_names, &self.message_system_attribute_names];
        let mut wanted = lists.into_iter().flatten().flatten();
        wanted.any(|wanted| wanted == name || wanted == "All")
    }

    fn wants_attribute(&self, name: &str) -> bool {
        let mut wanted = self.message_attribute_names.iter().flatten();
        wanted.any(|wanted| match wanted.strip_suffix(".*") {
            Some(prefix) => name.starts_with(prefix),
            None => wanted == name || wanted == "All" || wanted == "*",
        })
    }
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Received<'a> {
    messages: Vec<Message<'a>>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Message<'a> {
    message_id: Uuid,
    receipt_handle: String,
    body: Cow<'a, str>,
    #[serde(rename = "MD5OfBody")]
    body_md5: String,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    attributes: BTreeMap<&'static str, String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    message_attributes: WireAttributes,
    #[serde(
        rename = "MD5OfMessageAttributes",
        skip_serializing_if = "Option::is_none"
    )]
    attributes_md5: Option<String>,
}

impl SqsCall<'_> {
    pub(super) async fn receive(&self, input: Receive) -> Outcome<Response> {
        let (account, queue) = self.queue(&input.queue_url).await?;
        let count = within(
            "MaxNumberOfMessages",
            input.max_number_of_messages,
            1..=ENTRIES_MAX,
        )?;
        let timeout = within(
            "VisibilityTimeout",
            input.visibility_timeout,
            VISIBILITY_SECONDS,
        )?;
        let wait = within("WaitTimeSeconds", input.wait_time_seconds, WAIT_SECONDS)?;
        let wait_ms = milliseconds(wait.unwrap_or(queue.sqs().receive_wait_seconds));

        let deadline = Instant::now() + Duration::from_millis(wait_ms);
        let (count, timeout_ms) = (count.unwrap_or(1), timeout.map(milliseconds));
        let delivery = match sqs::receive(self.app, self.cx(), &queue, count, wait_ms, timeout_ms)
            .await
        {
            // Celery's workers exit or hang if a long poll is throttled or gets a server error.
            Err(error) if wait_ms > 0 && is_temporary(&error) => {
                tracing::debug!(queue = queue.name(), %error, "a long poll returns no messages");
                let pause = error.0.retry_after_ms.map_or(PAUSE, Duration::from_millis);
                tokio::time::sleep_until(deadline.min(Instant::now() + pause)).await;
                return respond_empty();
            }
            outcome => outcome?,
        };
        if delivery.jobs.is_empty() {
            return respond_empty();
        }

        let jobs = delivery.jobs.iter();
        let messages = jobs
            .map(|job| message(&input, &account, &queue, job))
            .collect();
        let body = serde_json::to_vec(&Received { messages }).expect("plain data");
        Ok(leased(delivery.lease, MEDIA_TYPE, body))
    }
}

fn is_temporary(error: &ServiceError) -> bool {
    let kind = Fault::from(error.clone()).kind;
    error.code() == ProblemCode::RateLimited || kind.status().is_server_error()
}

/// Where a message was first stored.
struct Origin<'a> {
    topic: &'a str,
    partition: u32,
    offset: Offset,
    timestamp_ms: i64,
    /// How often it was received there, if it is a dead letter.
    receives: Option<u32>,
}

impl<'a> Origin<'a> {
    fn of(queue: &'a Queue, job: &Job, headers: &'a Headers) -> Self {
        let failed =
            is_dead_letter_in(headers, &queue.topic.name).then(|| Self::of_dead_letter(headers));
        failed.flatten().unwrap_or_else(|| Self {
            topic: queue.name(),
            partition: job.receipt.partition,
            offset: job.receipt.offset,
            timestamp_ms: job.record().timestamp_ms,
            receives: None,
        })
    }

    fn of_dead_letter(headers: &'a Headers) -> Option<Self> {
        Some(Self {
            topic: headers.get(TOPIC_HEADER)?.as_str()?,
            partition: parsed(headers, PARTITION_HEADER)?,
            offset: parsed(headers, OFFSET_HEADER)?,
            timestamp_ms: parsed(headers, PUBLISHED_HEADER)?,
            receives: Some(parsed(headers, ATTEMPTS_HEADER)?),
        })
    }
}

fn parsed<T: FromStr>(headers: &Headers, name: &str) -> Option<T> {
    headers.get(name)?.as_str()?.parse().ok()
}

fn message<'a>(input: &Receive, account: &Account, queue: &Queue, job: &'a Job) -> Message<'a> {
    let record = job.record();
    let headers = parse_headers(record.headers);
    let origin = Origin::of(queue, job, &headers);
    let id = parsed(&headers, ID_HEADER).unwrap_or_else(|| {
        message_id(
            origin.topic,
            origin.partition,
            origin.offset,
            origin.timestamp_ms,
        )
    });

    let has_failed = headers.contains_key(TOPIC_ID_HEADER);
    let is_added = |name: &str| has_failed && ADDED_HEADERS.contains(&name);
    let mut own = Attributes::of_headers(&headers, |it| input.wants_attribute(it) && !is_added(it));
    let (body, encoding) = body_of(record.value_bytes());
    if let Some(encoding) = encoding {
        own.insert_text(ENCODING_ATTRIBUTE, encoding);
    }

    let mut attributes = BTreeMap::new();
    let lists = [
        &input.attribute_names,
        &input.message_system_attribute_names,
    ];
    if lists.into_iter().flatten().any(|names| !names.is_empty()) {
        attributes = system_attributes(account, queue, job, &headers, &origin, id);
        attributes.retain(|name, _| input.wants_system_attribute(name));
    }
    Message {
        message_id: id,
        receipt_handle: handle(queue, job.receipt),
        body_md5: md5(body.as_bytes()),
        body,
        attributes,
        attributes_md5: own.md5(),
        message_attributes: own.into_wire(),
    }
}

/// Returns the body for a value, and its encoding if it is not the value itself.
fn body_of(value: Option<Cow<'_, [u8]>>) -> (Cow<'_, str>, Option<&'static str>) {
    let Some(value) = value else {
        return ("null".into(), Some("tombstone"));
    };
    if value.is_empty() {
        return ("null".into(), Some("empty"));
    }
    let text = match &value {
        Cow::Borrowed(bytes) => str::from_utf8(bytes).map(Cow::Borrowed),
        Cow::Owned(bytes) => str::from_utf8(bytes).map(|text| text.to_owned().into()),
    };
    match text {
        Ok(text) => (text, None),
        Err(_) => (STANDARD.encode(&value).into(), Some("base64")),
    }
}

fn system_attributes(
    account: &Account,
    queue: &Queue,
    job: &Job,
    headers: &Headers,
    origin: &Origin<'_>,
    id: Uuid,
) -> BTreeMap<&'static str, String> {
    let sent_ms = id.get_timestamp().map(|time| {
        let (seconds, nanoseconds) = time.to_unix();
        Duration::new(seconds, nanoseconds).as_millis()
    });
    let sent_ms = sent_ms.map_or_else(|| origin.timestamp_ms.to_string(), |ms| ms.to_string());
    let receives = job.attempt.saturating_add(origin.receives.unwrap_or(0));

    // Listeners of FIFO queues fail on a message without these, which another protocol can publish.
    let or_id = |text: Option<String>| text.or_else(|| queue.is_fifo().then(|| id.to_string()));
    let key = job
        .record()
        .key
        .map(|key| body_of(Some(key.into())).0.into_owned());
    let all = [
        ("SenderId", Some(account.id().to_owned())),
        ("SentTimestamp", Some(sent_ms)),
        ("ApproximateReceiveCount", Some(receives.to_string())),
        (
            "ApproximateFirstReceiveTimestamp",
            Some(crate::clock::trusted_ms().to_string()),
        ),
        ("MessageGroupId", or_id(key)),
        (
            "MessageDeduplicationId",
            or_id(parsed(headers, DEDUPLICATION_HEADER)),
        ),
        (
            "SequenceNumber",
            queue.is_fifo().then(|| sequence_number(job.receipt.offset)),
        ),
        (TRACE_ATTRIBUTE, parsed(headers, TRACE_HEADER)),
        (
            "DeadLetterQueueSourceArn",
            origin.receives.map(|_| account.arn(origin.topic)),
        ),
    ];
    all.into_iter()
        .filter_map(|(name, value)| Some((name, value?)))
        .collect()
}
