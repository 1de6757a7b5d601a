//! `SendMessage` and `SendMessageBatch`.

use super::batch::{Batch, checked_ids, respond_each};
use super::fault::{Fault, Kind, Outcome};
use super::message::{
    Attributes, DEDUPLICATION_HEADER, ID_HEADER, TRACE_ATTRIBUTE, TRACE_HEADER, WireAttributes,
    is_allowed_text, md5, message_id, sequence_number,
};
use super::{SqsCall, milliseconds, respond, within};
use crate::http::publish::json::NewRecord;
use crate::http::publish::records::{Deduplication, publish_records};
use crate::http::serve::call::header_text;
use crate::service::access::authorization::Requires;
use crate::service::publish::validation::is_validated;
use crate::service::queue::sqs::Queue;
use axum::response::Response;
use data_encoding::HEXLOWER;
use futures::future::join_all;
use pubsub_core::limits::TRACE_HEADER_BYTES_MAX;
use pubsub_core::record::ValueKind;
use pubsub_core::wire::sqs::{DELAY_SECONDS, MESSAGE_BYTES};
use ring::digest;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use uuid::Uuid;

/// The HTTP header in which a sender passes its trace, unless a message has its own.
const TRACE_ID_HEADER: &str = "x-amzn-trace-id";
pub(super) const DEDUPLICATION_WINDOW_MS: u32 = 5 * 60_000;
/// The longest message group id or deduplication id.
const TOKEN_BYTES_MAX: usize = 128;

/// The parameters of `SendMessage`, or an entry of a batch.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Outgoing {
    queue_url: Option<String>,
    id: Option<String>,
    message_body: Option<String>,
    delay_seconds: Option<i64>,
    message_attributes: Option<WireAttributes>,
    message_system_attributes: Option<WireAttributes>,
    message_group_id: Option<String>,
    message_deduplication_id: Option<String>,
}

impl Outgoing {
    /// Returns the size as SQS counts it.
    fn bytes(&self) -> usize {
        let attributes = self.message_attributes.iter().flatten();
        let attribute_bytes: usize = attributes.map(|(name, it)| it.bytes(name)).sum();
        self.message_body.as_ref().map_or(0, String::len) + attribute_bytes
    }

    /// Checks that a message for a FIFO queue has a group and can be deduplicated. Otherwise its
    /// whole batch fails, so that no later message overtakes it.
    fn check_for_fifo(&self, queue: &Queue, without_group: Kind) -> Outcome<()> {
        if !queue.is_fifo() {
            return Ok(());
        }
        if self.message_group_id.is_none() {
            return Err(without_group.because("a FIFO queue needs the parameter MessageGroupId"));
        }
        if self.message_deduplication_id.is_none() && !queue.sqs().content_based_deduplication {
            return Err(invalid(
                "a FIFO queue needs a MessageDeduplicationId, or the attribute ContentBasedDeduplication",
            ));
        }
        Ok(())
    }
}

#[derive(Clone, Serialize)]
struct Sent {
    #[serde(rename = "MessageId")]
    id: Uuid,
    #[serde(rename = "MD5OfMessageBody")]
    body_md5: String,
    #[serde(
        rename = "MD5OfMessageAttributes",
        skip_serializing_if = "Option::is_none"
    )]
    attributes_md5: Option<String>,
    #[serde(
        rename = "MD5OfMessageSystemAttributes",
        skip_serializing_if = "Option::is_none"
    )]
    system_attributes_md5: Option<String>,
    #[serde(rename = "SequenceNumber", skip_serializing_if = "Option::is_none")]
    sequence_number: Option<String>,
}

/// A valid message.
struct Message {
    group: Option<String>,
    headers: Vec<u8>,
    body: String,
    delay_ms: u64,
    deduplication_key: Option<String>,
    /// The response, which lacks the id unless the message is delayed.
    sent: Sent,
}

impl Message {
    /// The message must have passed [`Outgoing::check_for_fifo`].
    fn parse(queue: &Queue, outgoing: Outgoing, trace: Option<&str>) -> Outcome<Self> {
        let bytes = outgoing.bytes();
        let body = checked_body(outgoing.message_body)?;
        let attributes = Attributes::parse(outgoing.message_attributes)?;
        let system = Attributes::parse(outgoing.message_system_attributes)?;
        let bytes_max = queue
            .sqs()
            .max_message_bytes
            .unwrap_or(*MESSAGE_BYTES.end());
        if bytes > bytes_max as usize {
            return Err(invalid(format!(
                "Message must be shorter than {bytes_max} bytes. It has {bytes}, with its attributes."
            )));
        }

        let own_trace = system.only_text(TRACE_ATTRIBUTE);
        if own_trace.is_none() && !system.is_empty() {
            return Err(invalid(format!(
                "the only system attribute is {TRACE_ATTRIBUTE}, a String"
            )));
        }
        let mut headers = attributes.to_headers();
        if let Some(trace) = own_trace.or(trace) {
            headers.insert(TRACE_HEADER.to_owned(), trace.into());
        }

        let delay_ms = delay_ms(queue, outgoing.delay_seconds)?;
        let mut id = Uuid::nil();
        if delay_ms > 0 {
            // This version of UUID holds the time of sending.
            id = Uuid::now_v7();
            headers.insert(ID_HEADER.to_owned(), id.to_string().into());
        }

        let group = checked_token("MessageGroupId", outgoing.message_group_id)?;
        let given = checked_token("MessageDeduplicationId", outgoing.message_deduplication_id)?;
        let mut deduplication_key = None;
        if let Some((scope, id)) = deduplication(queue, group.as_deref(), given, &body)? {
            // An Idempotency-Key has no spaces, so it cannot be mistaken for this key.
            deduplication_key = Some(format!("sqs {scope} {id}"));
            headers.insert(DEDUPLICATION_HEADER.to_owned(), id.into());
        }

        Ok(Self {
            sent: Sent {
                id,
                body_md5: md5(body.as_bytes()),
                attributes_md5: attributes.md5(),
                system_attributes_md5: system.md5(),
                sequence_number: None,
            },
            headers: match headers.is_empty() {
                true => Vec::new(),
                false => serde_json::to_vec(&headers).expect("plain data"),
            },
            group,
            body,
            delay_ms,
            deduplication_key,
        })
    }

    fn record(&self) -> NewRecord<'_> {
        NewRecord {
            key: self.group.as_ref().map(|group| group.as_bytes().into()),
            headers: Cow::Borrowed(&self.headers),
            kind: ValueKind::Bytes,
            value: self.body.as_bytes().into(),
            kafka: None,
        }
    }

    fn record_bytes(&self) -> usize {
        self.group.as_ref().map_or(0, String::len) + self.headers.len() + self.body.len()
    }
}

fn invalid(message: impl Into<String>) -> Fault {
    Kind::InvalidParameterValue.because(message)
}

fn checked_body(body: Option<String>) -> Outcome<String> {
    match body.filter(|body| !body.is_empty()) {
        None => Err(Kind::MissingParameter.because("a message needs a MessageBody")),
        Some(body) if is_allowed_text(&body) => Ok(body),
        Some(_) => Err(Kind::InvalidMessageContents.because(
            "the body has a control character, or another that SQS does not allow: encode it as base64",
        )),
    }
}

pub(super) fn checked_token(name: &str, token: Option<String>) -> Outcome<Option<String>> {
    let is_valid = |token: &String| {
        (1..=TOKEN_BYTES_MAX).contains(&token.len())
            && token.bytes().all(|it| it.is_ascii_graphic())
    };
    if token.as_ref().is_none_or(is_valid) {
        return Ok(token);
    }
    Err(invalid(format!(
        "{name} must have 1 to {TOKEN_BYTES_MAX} letters, digits or punctuation marks"
    )))
}

fn delay_ms(queue: &Queue, requested: Option<i64>) -> Outcome<u64> {
    let seconds = match within("DelaySeconds", requested, DELAY_SECONDS)? {
        Some(1..) if queue.is_fifo() => {
            return Err(invalid(
                "a FIFO queue has DelaySeconds only as an attribute of the queue",
            ));
        }
        Some(seconds) if !queue.is_fifo() => seconds,
        Some(_) | None => queue.sqs().delay_seconds,
    };
    Ok(milliseconds(seconds))
}

/// Returns the scope and the id by which a FIFO queue recognizes a duplicate.
fn deduplication<'a>(
    queue: &Queue,
    group: Option<&'a str>,
    given: Option<String>,
    body: &str,
) -> Outcome<Option<(&'a str, String)>> {
    if !queue.is_fifo() {
        return match given {
            Some(_) => Err(invalid("only a FIFO queue takes a MessageDeduplicationId")),
            None => Ok(None),
        };
    }

    let scope = group.filter(|_| queue.sqs().deduplication_per_group);
    let id = given.unwrap_or_else(|| {
        HEXLOWER.encode(digest::digest(&digest::SHA256, body.as_bytes()).as_ref())
    });
    Ok(Some((scope.unwrap_or_default(), id)))
}

impl SqsCall<'_> {
    pub(super) async fn send(&self, outgoing: Outgoing) -> Outcome<Response> {
        let queue = self.queue_to_send(&outgoing.queue_url).await?;
        outgoing.check_for_fifo(&queue, Kind::MissingParameter)?;

        let message = Message::parse(&queue, outgoing, self.trace())?;
        self.admit(&queue, [&message])?;
        respond(&self.publish(&queue, &[&message]).await?[0])
    }

    pub(super) async fn send_batch(&self, batch: Batch<Outgoing>) -> Outcome<Response> {
        let queue = self.queue_to_send(&batch.queue_url).await?;
        let entries = batch.entries.unwrap_or_default();
        let ids = checked_ids(entries.iter().map(|entry| &entry.id))?;
        for entry in &entries {
            entry.check_for_fifo(&queue, Kind::InvalidParameterValue)?;
        }

        let bytes: usize = entries.iter().map(Outgoing::bytes).sum();
        if bytes > *MESSAGE_BYTES.end() as usize {
            let message = format!(
                "the batch has {bytes} bytes; the limit is {}",
                MESSAGE_BYTES.end()
            );
            return Err(Kind::BatchRequestTooLong.because(message));
        }

        let parse = |entry| Message::parse(&queue, entry, self.trace());
        let parsed: Vec<Outcome<Message>> = entries.into_iter().map(parse).collect();
        self.admit(&queue, parsed.iter().flatten())?;

        let outcomes = match queue.is_fifo() {
            true => Box::pin(self.publish_in_order(&queue, &parsed)).await,
            false => self.publish_concurrently(&queue, &parsed).await,
        };
        respond_each(ids, outcomes)
    }

    async fn queue_to_send(&self, url: &Option<String>) -> Outcome<Queue> {
        let (_, queue) = self.queue(url).await?;
        self.cx()
            .screen(Requires::Publish, Some(queue.name()), None)?;
        Ok(queue)
    }

    fn trace(&self) -> Option<&str> {
        let trace = header_text(&self.whole.headers, TRACE_ID_HEADER);
        (1..=TRACE_HEADER_BYTES_MAX)
            .contains(&trace.len())
            .then_some(trace)
    }

    fn admit<'a>(&self, queue: &Queue, all: impl IntoIterator<Item = &'a Message>) -> Outcome<()> {
        let bytes = all.into_iter().map(Message::record_bytes).sum();
        Ok(self
            .app
            .quotas
            .admit_publish(self.cx(), queue.name(), bytes)?)
    }

    /// Publishes one message after another. After a failure that the sender will retry, the later
    /// messages of that group fail too, so that they cannot overtake it.
    async fn publish_in_order(
        &self,
        queue: &Queue,
        all: &[Outcome<Message>],
    ) -> Vec<Outcome<Sent>> {
        let mut outcomes = Vec::new();
        let mut stalled = BTreeSet::new();
        for parsed in all {
            let outcome = match parsed {
                Err(fault) => Err(fault.clone()),
                Ok(message) if stalled.contains(&message.group) => Err(Kind::ServiceUnavailable
                    .because("not sent, because an earlier message of its group has failed")),
                Ok(message) => {
                    let outcome = self.publish(queue, &[message]).await;
                    if outcome.as_ref().is_err_and(|fault| fault.kind.is_retried()) {
                        stalled.insert(&message.group);
                    }
                    outcome.map(|mut sent| sent.remove(0))
                }
            };
            outcomes.push(outcome);
        }
        outcomes
    }

    /// Publishes the messages with the same delay together, unless the topic could reject one.
    async fn publish_concurrently(
        &self,
        queue: &Queue,
        all: &[Outcome<Message>],
    ) -> Vec<Outcome<Sent>> {
        let bytes_max = queue
            .topic
            .entry
            .config
            .record_bytes_max()
            .min(*MESSAGE_BYTES.end() as usize);
        let mut parts: BTreeMap<_, (Vec<usize>, Vec<&Message>)> = BTreeMap::new();
        let mut outcomes = BTreeMap::new();
        for (index, parsed) in all.iter().enumerate() {
            match parsed {
                Err(fault) => drop(outcomes.insert(index, Err(fault.clone()))),
                Ok(message) => {
                    let is_alone = is_validated(&queue.topic) || message.record_bytes() > bytes_max;
                    let key = (message.delay_ms, is_alone.then_some(index));
                    let (indexes, messages) = parts.entry(key).or_default();
                    indexes.push(index);
                    messages.push(message);
                }
            }
        }

        let mut publishes = Vec::new();
        for (_, messages) in parts.values() {
            publishes.push(self.publish(queue, messages));
        }
        for ((indexes, _), published) in parts.values().zip(join_all(publishes).await) {
            let indexes = indexes.iter().copied();
            match published {
                Ok(sent) => outcomes.extend(indexes.zip(sent.into_iter().map(Ok))),
                Err(fault) => outcomes.extend(indexes.map(|index| (index, Err(fault.clone())))),
            }
        }
        outcomes.into_values().collect()
    }

    /// Publishes one message, or several that have the same delay and are not deduplicated.
    async fn publish(&self, queue: &Queue, messages: &[&Message]) -> Outcome<Vec<Sent>> {
        let first = messages[0];
        let deduplication = first.deduplication_key.as_deref().map(|key| Deduplication {
            key,
            window_ms: DEDUPLICATION_WINDOW_MS,
        });
        let records = messages.iter().map(|message| message.record()).collect();
        let (app, topic) = (self.app, &queue.topic);
        let positions = publish_records(
            app,
            self.cx(),
            topic,
            records,
            first.delay_ms,
            deduplication,
        )
        .await?;

        let mut all = Vec::new();
        for (message, position) in messages.iter().zip(positions) {
            let mut sent = message.sent.clone();
            if let Some((at, timestamp_ms)) = position {
                sent.id = message_id(queue.name(), at.partition, at.offset, timestamp_ms);
                sent.sequence_number = queue.is_fifo().then(|| sequence_number(at.offset));
            }
            all.push(sent);
        }
        Ok(all)
    }
}
