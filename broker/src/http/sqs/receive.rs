//! `ReceiveMessage`.

use super::account::Account;
use super::attributes::VISIBILITY_SECONDS;
use super::batch::ENTRIES_MAX;
use super::fault::{Fault, Kind, Outcome};
use super::message::{
    Attributes, DEDUPLICATION_HEADER, Headers, TRACE_ATTRIBUTE, TRACE_HEADER, WireAttributes,
    id_of, md5, sequence_number, text_of,
};
use super::receipts::handle;
use super::send::checked_token;
use super::{MEDIA_TYPE, SqsCall, milliseconds, respond_empty, within};
use crate::http::serve::leased::leased;
use crate::service::error::ServiceError;
use crate::service::queue::Job;
use crate::service::queue::sqs::{self, Queue, Wanted};
use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use pubsub_core::filter::parse_headers;
use pubsub_core::group::work::Worked;
use pubsub_core::group::work::dead_letters::{TOPIC_HEADER, TOPIC_ID_HEADER, is_dead_letter_in};
use pubsub_core::sqs::Origin;
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::sqs::WAIT_SECONDS;
use pubsub_core::wire::work::BlockedBy;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::BTreeMap;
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
    queue_url: Option<String>,
    max_number_of_messages: Option<i64>,
    wait_time_seconds: Option<i64>,
    visibility_timeout: Option<i64>,
    receive_request_attempt_id: Option<String>,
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

        let attempt_id = input
            .receive_request_attempt_id
            .clone()
            .filter(|_| queue.is_fifo());
        let attempt_id = checked_token("ReceiveRequestAttemptId", attempt_id)?;
        let wanted = Wanted {
            jobs_max: count.unwrap_or(1),
            wait_ms,
            timeout_ms: timeout.map(milliseconds),
            attempt_id: attempt_id.as_deref(),
        };

        let deadline = Instant::now() + Duration::from_millis(wait_ms);
        let delivery = match sqs::receive(self.app, self.cx(), &queue, wanted).await {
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
            // SQS reports its limit on messages in flight only to short polls of standard queues.
            let blocked = delivery
                .worked
                .blocked
                .filter(|_| wait_ms == 0 && !queue.is_fifo());
            return match blocked.filter(|it| it.cause == BlockedBy::OpenJobs) {
                Some(blocked) => Err(Kind::OverLimit.because(blocked.message)),
                None => respond_empty(),
            };
        }

        let jobs = delivery.jobs.iter();
        let messages = jobs
            .map(|job| message(&input, &account, &queue, job, &delivery.worked))
            .collect();
        let body = serde_json::to_vec(&Received { messages }).expect("plain data");
        Ok(leased(delivery.lease, MEDIA_TYPE, body))
    }
}

fn is_temporary(error: &ServiceError) -> bool {
    let kind = Fault::from(error.clone()).kind;
    error.code() == ProblemCode::RateLimited || kind.status().is_server_error()
}

fn message<'a>(
    input: &Receive,
    account: &Account,
    queue: &Queue,
    job: &'a Job,
    worked: &Worked,
) -> Message<'a> {
    let record = job.record();
    let headers = parse_headers(record.headers);
    let origin = queue.origin(job, &headers);
    let id = id_of(&origin, &headers);

    let mut own = Attributes::of_headers(&headers, |it| input.wants_attribute(it));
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
        attributes = system_attributes(
            account,
            queue,
            job,
            &headers,
            &origin,
            first_received_ms(job, worked),
        );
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

/// Coordinators keep this time only from feature level 11 on.
fn first_received_ms(job: &Job, worked: &Worked) -> i64 {
    let mut times = worked.taken.iter().zip(&worked.first_received_ms);
    let found = times.find(|((receipt, _), _)| *receipt == job.receipt);
    found.map_or_else(crate::clock::trusted_ms, |(_, ms)| ms.cast_signed())
}

fn system_attributes(
    account: &Account,
    queue: &Queue,
    job: &Job,
    headers: &Headers,
    origin: &Origin,
    first_received_ms: i64,
) -> BTreeMap<&'static str, String> {
    let text = |name: &str| text_of(headers, name).map(str::to_owned);
    let id = id_of(origin, headers);
    let sent_ms = id.get_timestamp().and_then(|time| {
        let (seconds, nanoseconds) = time.to_unix();
        i64::try_from(Duration::new(seconds, nanoseconds).as_millis()).ok()
    });
    let sent_ms = sent_ms.unwrap_or(origin.timestamp_ms);
    let receives = job.attempt.saturating_add(origin.receives);
    let failed_in = text(TOPIC_HEADER).filter(|_| is_dead_letter_in(headers, &queue.topic.name));

    // A dead letter gets its id instead. Otherwise its queue would drop it as a duplicate if a
    // program sent it back.
    let deduplication_id =
        text(DEDUPLICATION_HEADER).filter(|_| !headers.contains_key(TOPIC_ID_HEADER));

    // Listeners of FIFO queues fail on a message without these, which another protocol can publish.
    let or_id = |text: Option<String>| text.or_else(|| queue.is_fifo().then(|| id.to_string()));
    let key = job
        .record()
        .key
        .map(|key| body_of(Some(key.into())).0.into_owned());
    let all = [
        ("SenderId", Some(account.id().to_owned())),
        ("SentTimestamp", Some(sent_ms.to_string())),
        ("ApproximateReceiveCount", Some(receives.to_string())),
        (
            "ApproximateFirstReceiveTimestamp",
            Some(first_received_ms.max(sent_ms).to_string()),
        ),
        ("MessageGroupId", or_id(key)),
        ("MessageDeduplicationId", or_id(deduplication_id)),
        (
            "SequenceNumber",
            queue.is_fifo().then(|| sequence_number(job.receipt.offset)),
        ),
        (TRACE_ATTRIBUTE, text(TRACE_HEADER)),
        (
            "DeadLetterQueueSourceArn",
            failed_in.map(|topic| account.arn(&topic)),
        ),
    ];
    all.into_iter()
        .filter_map(|(name, value)| Some((name, value?)))
        .collect()
}
