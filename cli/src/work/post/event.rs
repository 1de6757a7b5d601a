//! Converts a record to an HTTP request in the CloudEvents 1.0 format, following the CloudEvents
//! HTTP binding. If the record already is a CloudEvent according to the CloudEvents Kafka binding,
//! that event is sent instead of a new one.
//!
//! A record cannot inject arbitrary HTTP headers. It can only add headers whose names start with
//! `ce-`, and set the content type and the trace context. Every value is encoded or validated.

use crate::work::value::value;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use percent_encoding::{AsciiSet, CONTROLS, percent_encode};
use pubsub_client::trace::TraceContext;
use pubsub_client::work::TakenRecord;
use pubsub_core::group::work::REPLAY_HEADER;
use pubsub_core::wire::client::ReadRecord;
use serde_json::value::RawValue;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;

const DEFAULT_TYPE: &str = "dev.pubsub.record";
/// The maximum total size of the HTTP headers, in bytes. Few servers accept more, and many would
/// close the connection instead of responding.
const HEADER_BYTES_MAX: usize = 64 << 10;
/// The ASCII characters that the CloudEvents HTTP binding requires to be percent-encoded in header
/// values. Non-ASCII bytes are always encoded.
const ENCODED: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'%');

/// The delivery id, headers and body of the HTTP request for one record.
#[derive(Debug)]
pub(super) struct Event {
    /// The id that identifies the record to the endpoint. It is the same in every delivery attempt.
    /// The Standard Webhooks specification requires that the id contain no dot.
    pub(super) delivery_id: String,
    pub(super) headers: Vec<(String, String)>,
    pub(super) body: Vec<u8>,
}

impl Event {
    /// Converts a record to the headers and body of an HTTP request. The content type that the
    /// record declares is used if the record is a CloudEvent, or if `passes_content_type` is set.
    ///
    /// # Errors
    /// Returns the failure reason if the record's key and headers do not fit into HTTP headers.
    pub(super) fn new(
        topic: &str,
        group: &str,
        taken: &TakenRecord,
        passes_content_type: bool,
    ) -> Result<Self, String> {
        let record = &taken.record;
        let delivery_id = delivery_id(topic, record);
        let (own, declared_type) = own_event(record);
        let is_structured = declared_type.as_deref().is_some_and(is_event_format);
        let is_event = is_structured || !own.is_empty();

        let content_type = declared_type
            .filter(|_| is_event || passes_content_type)
            .unwrap_or_else(|| default_content_type(record).to_owned());
        let body = value(record);

        let mut headers = vec![("content-type".to_owned(), content_type)];
        if !is_structured {
            let attributes = attributes(own, topic, &delivery_id, record).into_iter();
            headers.extend(
                attributes.map(|(name, text)| (format!("ce-{name}"), encoded(text.as_bytes()))),
            );
        }
        headers.extend(
            metadata(topic, group, taken)
                .into_iter()
                .map(|(name, text)| (name.to_owned(), text)),
        );
        let bytes: usize = headers
            .iter()
            .map(|(name, text)| name.len() + text.len())
            .sum();
        if bytes > HEADER_BYTES_MAX {
            return Err(format!(
                "the record's key and headers need {bytes} bytes of HTTP headers, but the limit is {HEADER_BYTES_MAX}"
            ));
        }
        Ok(Self {
            delivery_id,
            headers,
            body,
        })
    }
}

/// Derives the delivery id from the record's topic, partition, offset and timestamp. The timestamp
/// keeps ids unique if a topic is deleted and recreated. A replay gets another id, because the
/// endpoint would otherwise drop it as a duplicate.
fn delivery_id(topic: &str, record: &ReadRecord) -> String {
    let replay = headers_of(record)
        .get(REPLAY_HEADER)
        .map(|id| format!("/{id}"))
        .unwrap_or_default();
    let hash = Sha256::digest(format!(
        "{topic}/{}/{}/{}{replay}",
        record.partition, record.offset, record.ts_ms
    ));
    hash.iter()
        .take(16)
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

fn headers_of(record: &ReadRecord) -> BTreeMap<String, &RawValue> {
    serde_json::from_str(record.headers.get()).unwrap_or_default()
}

/// Returns the CloudEvents attributes in the record's `ce_*` headers, and the content type that the
/// record's headers declare, if any.
fn own_event(record: &ReadRecord) -> (BTreeMap<String, String>, Option<String>) {
    let headers = headers_of(record);
    let text = |json: &RawValue| match json.get().as_bytes().first() {
        Some(b'"') => serde_json::from_str::<String>(json.get())
            .ok()
            .filter(|text| !text.is_empty()),
        Some(b'{' | b'[' | b'n') | None => None,
        Some(_) => Some(json.get().to_owned()),
    };
    let is_attribute = |name: &&str| {
        !["", "data"].contains(name)
            && name
                .bytes()
                .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9'))
    };
    let mut attributes: BTreeMap<String, String> = headers
        .iter()
        .filter_map(|(name, json)| {
            Some((
                name.strip_prefix("ce_").filter(is_attribute)?.to_owned(),
                text(json)?,
            ))
        })
        .collect();
    // The HTTP binding sends `datacontenttype` only as the Content-Type header, never as a `ce-`
    // header.
    let attribute = attributes.remove("datacontenttype");
    let header = headers
        .iter()
        .find(|(name, _)| name.eq_ignore_ascii_case("content-type"));
    let declared = header.and_then(|(_, json)| text(json)).or(attribute);
    let is_media_type =
        |text: &String| text.contains('/') && text.bytes().all(|byte| matches!(byte, b' '..=b'~'));
    (
        attributes,
        declared
            .filter(is_media_type)
            .map(|text| text.trim().to_owned()),
    )
}

fn is_event_format(media_type: &str) -> bool {
    media_type
        .to_ascii_lowercase()
        .starts_with("application/cloudevents")
}

/// Adds defaults for the CloudEvents attributes that the record lacks. A record with `id`, `source`
/// and `type` is already a complete event. It gets no optional attributes, because they would
/// change that event.
fn attributes(
    mut own: BTreeMap<String, String>,
    topic: &str,
    id: &str,
    record: &ReadRecord,
) -> BTreeMap<String, String> {
    let mut defaults = vec![("specversion", "1.0".to_owned())];
    if !["id", "source", "type"]
        .iter()
        .all(|name| own.contains_key(*name))
    {
        defaults.push(("id", id.to_owned()));
        defaults.push(("source", format!("/topics/{topic}")));
        defaults.push(("type", DEFAULT_TYPE.to_owned()));
        let time = jiff::Timestamp::from_millisecond(record.ts_ms).ok();
        defaults.extend(time.map(|time| ("time", time.to_string())));
        // The key can be used as an attribute only if it is non-empty text without control
        // characters.
        let is_text = |key: &String| {
            record.key_encoding.is_none() && !key.is_empty() && !key.contains(char::is_control)
        };
        defaults.extend(
            record
                .key
                .clone()
                .filter(is_text)
                .map(|key| ("partitionkey", key)),
        );
    }
    for (name, text) in defaults {
        own.entry(name.to_owned()).or_insert(text);
    }
    own
}

fn default_content_type(record: &ReadRecord) -> &'static str {
    if record.value_encoding.is_some() || record.is_tombstone() {
        "application/octet-stream"
    } else if record.value.get().starts_with('"') && record.value_padding.is_none() {
        "text/plain; charset=utf-8"
    } else {
        "application/json"
    }
}

/// Returns the `pubsub-*` HTTP headers, which describe the record and the delivery attempt.
fn metadata(topic: &str, group: &str, taken: &TakenRecord) -> Vec<(&'static str, String)> {
    let record = &taken.record;
    let mut headers = vec![
        ("pubsub-topic", encoded(topic.as_bytes())),
        ("pubsub-group", encoded(group.as_bytes())),
        ("pubsub-partition", record.partition.to_string()),
        ("pubsub-offset", record.offset.to_string()),
        ("pubsub-attempt", taken.attempt.to_string()),
        ("pubsub-headers", ascii_json(record.headers.get())),
    ];
    if record.is_tombstone() {
        headers.push(("pubsub-tombstone", "true".to_owned()));
    }
    if let Some(key) = &record.key {
        let binary = record
            .key_encoding
            .as_ref()
            .and_then(|_| BASE64_STANDARD.decode(key).ok());
        headers.push((
            "pubsub-key",
            encoded(binary.as_deref().unwrap_or(key.as_bytes())),
        ));
    }
    if let Some(context) = TraceContext::of(record) {
        headers.push(("traceparent", context.traceparent().to_owned()));
        headers.extend(
            context
                .tracestate()
                .map(|state| ("tracestate", state.to_owned())),
        );
    }
    headers
}

fn encoded(bytes: &[u8]) -> String {
    percent_encode(bytes, ENCODED).to_string()
}

/// Converts valid JSON to equivalent JSON that contains only printable ASCII. Tabs and line breaks
/// are removed, which is safe because they can occur only between tokens. All other unprintable or
/// non-ASCII characters can occur only inside strings, so they are replaced with `\u` escapes.
fn ascii_json(json: &str) -> String {
    let mut ascii = String::with_capacity(json.len());
    for character in json.chars() {
        match character {
            ' '..='~' => ascii.push(character),
            '\t' | '\n' | '\r' => {}
            _ => ascii.extend(
                character
                    .encode_utf16(&mut [0; 2])
                    .iter()
                    .map(|unit| format!("\\u{unit:04x}")),
            ),
        }
    }
    ascii
}
