//! Parses the body of a publish request: JSON, NDJSON, raw bytes or a binary batch.

use crate::http::publish::json::{
    JsonBody, KeyedRecord, NewRecord, check_batch, excess, read_json,
};
use crate::http::publish::lines::Lines;
use crate::http::serve::call::{header_text, without_mark};
use crate::http::serve::headers::{PRODUCER_EPOCH, PRODUCER_ID, PRODUCER_SEQ};
use crate::service::error::{ServiceError, ServiceResult};
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, header};
use pubsub_core::control::image::StoredConfig;
use pubsub_core::ids::TopicName;
use pubsub_core::limits::RECORD_BYTES_MAX;
use pubsub_core::record::{Batch, BatchError, Producer, ValueKind, check_record_size};
use pubsub_core::wire::client::{BATCH_MEDIA_TYPE, KEY_HEADER, NDJSON, RECORD_HEADER_PREFIX};
use pubsub_core::wire::error::ProblemCode;
use serde_json::value::{RawValue, to_raw_value};
use std::borrow::Cow;
use std::collections::BTreeMap;
use uuid::Uuid;

/// What a request publishes.
pub(super) enum Parsed<'a> {
    Whole(Body<'a>),
    /// Records that are each published like a request with that idempotency key.
    Keyed(Vec<KeyedRecord<'a>>),
}

/// The records of one publish.
pub(super) enum Body<'a> {
    /// A single record.
    One(NewRecord<'a>),
    /// Several records, published atomically per partition.
    Many(Vec<NewRecord<'a>>),
    /// Records from an NDJSON body, published in order as one or more batches.
    Lines(Lines<'a>),
    /// A binary batch that the client encoded.
    Batch {
        /// The batch as the client sent it.
        sent: Batch,
        /// The uncompressed batch.
        plain: Batch,
    },
}

impl Body<'_> {
    /// Returns a binary batch that is compressed as `sent` was.
    pub(super) fn like(sent: &Batch, plain: Batch) -> Self {
        let sent = sent
            .compression()
            .and_then(|how| plain.compressed(how))
            .unwrap_or_else(|| plain.clone());
        Self::Batch { sent, plain }
    }

    /// Rejects records that exceed the topic's size limit `most`.
    ///
    /// # Errors
    /// 413 with the topic's limit. Nothing was published.
    pub(super) fn check_sizes(&self, topic: &TopicName, most: u64) -> ServiceResult<()> {
        let most = usize::try_from(most).unwrap_or(usize::MAX);
        let check = |key: Option<&[u8]>, headers: &[u8], value: (ValueKind, &[u8])| {
            let beside = key.map_or(0, <[u8]>::len) + headers.len();
            check_record_size(
                topic,
                most,
                excess(key, headers, value, most).unwrap_or(beside),
                beside,
            )
        };
        let of_new = |record: &NewRecord<'_>| {
            check(
                record.key.as_deref(),
                &record.headers,
                (record.kind, &record.value),
            )
        };
        let checked = match self {
            Self::One(record) => of_new(record),
            Self::Many(records) => records.iter().try_for_each(of_new),
            Self::Lines(lines) => {
                let mut last = Ok(());
                lines.all(|record| {
                    last = of_new(record);
                    last.is_ok()
                });
                last
            }
            Self::Batch { plain, .. } => plain.records().try_for_each(|record| {
                check(record.key, record.headers, (record.kind, record.value))
            }),
        };
        checked.map_err(|detail| ServiceError::new(ProblemCode::RecordTooLarge, detail))
    }
}

/// Reads an idempotent producer's id, epoch and first sequence number. A request must have all
/// three headers or none.
///
/// # Errors
/// 422 if one of the headers is invalid, or is missing while another is present. The error names
/// that header.
pub(super) fn producer(headers: &HeaderMap) -> ServiceResult<Option<Producer>> {
    let names = [&PRODUCER_ID, &PRODUCER_EPOCH, &PRODUCER_SEQ];
    let [id, epoch, sequence] =
        names.map(|name| headers.get(name).map(|value| value.to_str().ok()));
    if [id, epoch, sequence].iter().all(Option::is_none) {
        return Ok(None);
    }
    let fault = |index: usize, msg: &str| {
        ServiceError::field("value_error", &["header", names[index].as_str()], msg)
    };
    let id = id
        .flatten()
        .and_then(|text| Uuid::try_parse(text).ok())
        .filter(|id| !id.is_nil());
    let msg = "set Producer-Id to a UUID that is not all zeros, and also send the headers Producer-Epoch and \
        Producer-Seq";
    let id = id.ok_or_else(|| fault(0, msg))?;
    let msg = "set this header to the producer's epoch, a number from 0 to 65535; start with 0";
    let epoch = epoch
        .flatten()
        .and_then(|text| text.parse().ok())
        .ok_or_else(|| fault(1, msg))?;
    let msg = "set this header to the sequence number of the first record, from 0 to 4294967295";
    let first_sequence = sequence
        .flatten()
        .and_then(|text| text.parse().ok())
        .ok_or_else(|| fault(2, msg))?;
    Ok(Some(Producer {
        id,
        epoch,
        first_sequence,
    }))
}

/// Returns the uncompressed size of a compressed batch, or `None` for any other body.
pub(super) fn expansion(body: &Bytes) -> Option<usize> {
    Batch::decode_header(body.clone()).ok()?.plain_length()
}

/// Parses a body according to its media type. Checks each record against the higher of two size
/// limits: the topic's and the default. If the topic's limit is lower, the caller must enforce it
/// with [`Body::check_sizes`].
///
/// # Errors
/// 415 for an unsupported media type, 422 for an invalid body or header, or 413 for a record that
/// is too large. Nothing was published.
pub(super) fn read<'a>(
    headers: &'a HeaderMap,
    body: &'a Bytes,
    config: &StoredConfig,
) -> ServiceResult<Parsed<'a>> {
    let most = config.record_bytes_max().max(RECORD_BYTES_MAX);
    let mut body = parse(headers, body, most, config.batch_bytes_max())?;
    let is_metadata = |name: &&str| *name == KEY_HEADER || name.starts_with(RECORD_HEADER_PREFIX);
    match (
        &mut body,
        headers.keys().map(HeaderName::as_str).find(is_metadata),
    ) {
        (_, None) => {}
        (Parsed::Whole(Body::One(record)), Some(_)) => add_metadata(record, headers)?,
        (_, Some(name)) => {
            let msg = "this HTTP header is allowed only when the body is a single record: instead, \
                set the key and headers fields in each record of the body";
            return Err(ServiceError::field("value_error", &["header", name], msg));
        }
    }
    if let Parsed::Whole(Body::One(record)) = &body
        && let Some(size) = record.excess(most)
    {
        let detail = format!(
            "the record has {size} bytes of key, headers and value; the limit is {most} (max_record_bytes)"
        );
        return Err(ServiceError::new(ProblemCode::RecordTooLarge, detail));
    }
    Ok(body)
}

fn parse<'a>(
    headers: &HeaderMap,
    body: &'a Bytes,
    most: usize,
    batch_bytes_max: usize,
) -> ServiceResult<Parsed<'a>> {
    let full = header_text(headers, header::CONTENT_TYPE);
    let media = full
        .split(';')
        .next()
        .unwrap_or_default()
        .trim()
        .to_ascii_lowercase();
    match media.as_str() {
        "" | "application/json" => json(body, most),
        // This is the default content type of `curl -d`, so try to parse the body as JSON anyway.
        "application/x-www-form-urlencoded" => {
            json(body, most).map_err(|error| match error.is_no_json() {
                true => ServiceError::field("json_invalid", &["body"], FORM),
                false => error,
            })
        }
        NDJSON | "application/ndjson" | "application/jsonl" => {
            Ok(Parsed::Whole(Body::Lines(Lines::read(body, most)?)))
        }
        "application/octet-stream" => Ok(raw(ValueKind::Bytes, Cow::Borrowed(body))),
        BATCH_MEDIA_TYPE => {
            let (sent, plain) = read_batch(body, most, batch_bytes_max)?;
            Ok(Parsed::Whole(Body::Batch { sent, plain }))
        }
        text if text.starts_with("text/") => {
            let foreign =
                charset(full).is_some_and(|name| !["utf-8", "utf8", "us-ascii"].contains(&&*name));
            let text = std::str::from_utf8(without_mark(body))
                .ok()
                .filter(|_| !foreign);
            let text = text.ok_or_else(|| {
                invalid("the body is not UTF-8; send it as application/octet-stream")
            })?;
            let value = serde_json::to_vec(text).expect("a string is JSON");
            Ok(raw(ValueKind::Json, Cow::Owned(value)))
        }
        other if other.ends_with("+json") => json(body, most),
        other => {
            let detail = format!(
                "{other} is not supported; use application/json, {NDJSON}, application/octet-stream, text/plain or {BATCH_MEDIA_TYPE}"
            );
            Err(ServiceError::new(ProblemCode::UnsupportedMediaType, detail))
        }
    }
}

/// The error message for text or lines that were sent with the default content type of `curl -d`.
const FORM: &str = "the body is not JSON, and was sent as a form (the default content type of `curl -d`); \
    for text add -H 'content-type: text/plain', for JSON lines -H 'content-type: application/x-ndjson' and \
    --data-binary";

fn json(body: &[u8], most: usize) -> ServiceResult<Parsed<'_>> {
    Ok(match read_json(body, most)? {
        JsonBody::One(record) => Parsed::Whole(Body::One(record)),
        JsonBody::Many(records) => Parsed::Whole(Body::Many(records)),
        JsonBody::Keyed(records) => Parsed::Keyed(records),
    })
}

/// Returns the character set that a media type names.
fn charset(media: &str) -> Option<String> {
    let named = |parameter: &str| {
        let (name, value) = parameter.split_once('=')?;
        name.trim()
            .eq_ignore_ascii_case("charset")
            .then(|| value.trim().trim_matches('"').to_ascii_lowercase())
    };
    media.split(';').skip(1).find_map(named)
}

fn raw(kind: ValueKind, value: Cow<'_, [u8]>) -> Parsed<'_> {
    Parsed::Whole(Body::One(NewRecord {
        key: None,
        headers: Cow::Borrowed(&[]),
        kind,
        value,
        kafka: None,
    }))
}

/// Sets a record's key and headers from the request's HTTP headers. Fails if the body already gives
/// the key or one of those headers a different value.
fn add_metadata<'a>(record: &mut NewRecord<'a>, headers: &'a HeaderMap) -> ServiceResult<()> {
    let fault = |name: &str, msg: &str| ServiceError::field("value_error", &["header", name], msg);
    let text = |name: &str, value: &'a HeaderValue| {
        std::str::from_utf8(value.as_bytes()).map_err(|_| fault(name, "not UTF-8"))
    };
    let differs = |name: &str| {
        fault(
            name,
            "this HTTP header conflicts with the record's key or headers in the body: \
            set the value in only one place",
        )
    };
    if let Some(key) = headers.get(KEY_HEADER) {
        let key = text(KEY_HEADER, key)?.as_bytes();
        if record
            .key
            .replace(Cow::Borrowed(key))
            .is_some_and(|own| *own != *key)
        {
            return Err(differs(KEY_HEADER));
        }
    }
    let mut added = BTreeMap::new();
    for (name, value) in headers {
        if let Some(short) = name.as_str().strip_prefix(RECORD_HEADER_PREFIX) {
            added.insert(short, (name.as_str(), text(name.as_str(), value)?));
        }
    }
    if added.is_empty() {
        return Ok(());
    }
    let own: &[u8] = if record.headers.is_empty() {
        b"{}"
    } else {
        &record.headers
    };
    let mut all: BTreeMap<String, Box<RawValue>> =
        serde_json::from_slice(own).map_err(|error| {
            ServiceError::field("value_error", &["body", "headers"], error.to_string())
        })?;
    for (short, (name, value)) in added {
        let own = all.insert(
            short.to_owned(),
            to_raw_value(value).expect("a string is JSON"),
        );
        if own.is_some_and(|own| {
            serde_json::from_str::<String>(own.get()).ok().as_deref() != Some(value)
        }) {
            return Err(differs(name));
        }
    }
    record.headers = Cow::Owned(serde_json::to_vec(&all).expect("a map with string keys is JSON"));
    Ok(())
}

fn read_batch(body: &Bytes, most: usize, bytes_max: usize) -> ServiceResult<(Batch, Batch)> {
    let fault = |error: BatchError| invalid(error.to_string());
    let batch = Batch::decode(body.clone()).map_err(fault)?;
    let length = batch.plain_length().unwrap_or(0).max(batch.bytes().len());
    if length > bytes_max {
        return Err(fault(BatchError::Limits {
            count: batch.count(),
            length,
        }));
    }
    if batch.is_sparse() && !batch.is_gap() {
        return Err(invalid(
            "this batch cannot be published because compaction removed some of its records: send its \
             remaining records in a new batch",
        ));
    }
    if batch.is_kafka() {
        return Err(invalid(
            "this is a Kafka batch: publish it with a Kafka client",
        ));
    }
    if batch.bytes().len() != body.len() {
        return Err(invalid("send exactly one batch, without trailing bytes"));
    }
    let last = batch
        .producer()
        .map(|producer| producer.first_sequence.checked_add(batch.count() - 1));
    if last == Some(None) {
        return Err(invalid(
            "the batch's sequence numbers exceed 4294967295: use a higher producer epoch, and restart the \
             sequence at 0",
        ));
    }
    let plain = batch.plain().map_err(fault)?;
    if !batch.is_gap() {
        check_batch(&plain, most)?;
    }
    Ok((batch, plain))
}

fn invalid(msg: impl Into<String>) -> ServiceError {
    ServiceError::field("value_error", &["body"], msg)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use pubsub_core::record::BatchBuilder;

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in pairs {
            headers.insert(*name, HeaderValue::from_static(value));
        }
        headers
    }

    fn refused(media: &'static str, body: &[u8]) -> ProblemCode {
        let headers = headers(&[("content-type", media)]);
        let body = Bytes::copy_from_slice(body);
        match read(&headers, &body, &StoredConfig::with_copies(1, 1)) {
            Ok(_) => panic!("{media} was taken"),
            Err(error) => error.code(),
        }
    }

    #[test]
    fn raw_bodies_take_key_and_headers_from_the_request() {
        let headers = headers(&[
            ("content-type", "application/octet-stream"),
            ("pubsub-key", "k"),
            ("pubsub-header-trace", "7"),
        ]);
        let body = Bytes::from_static(&[0, 255]);
        let Parsed::Whole(Body::One(record)) =
            read(&headers, &body, &StoredConfig::with_copies(1, 1)).unwrap()
        else {
            panic!("one record")
        };
        assert_eq!(
            (record.kind, record.value.as_ref()),
            (ValueKind::Bytes, &[0_u8, 255][..])
        );
        assert_eq!(record.key.as_deref(), Some(&b"k"[..]));
        assert_eq!(record.headers.as_ref(), b"{\"trace\":\"7\"}");
    }

    #[test]
    fn text_becomes_a_json_string() {
        let headers = headers(&[("content-type", "text/plain; charset=utf-8")]);
        let body = Bytes::from_static(b"a \"b\"");
        let Parsed::Whole(Body::One(record)) =
            read(&headers, &body, &StoredConfig::with_copies(1, 1)).unwrap()
        else {
            panic!("one record")
        };
        assert_eq!(
            (record.kind, record.value.as_ref()),
            (ValueKind::Json, &br#""a \"b\"""#[..])
        );
    }

    #[test]
    fn what_curl_sends_as_a_form_is_explained() {
        let form = headers(&[("content-type", "application/x-www-form-urlencoded")]);
        let said = |body: &'static str| {
            read(
                &form,
                &Bytes::from_static(body.as_bytes()),
                &StoredConfig::with_copies(1, 1),
            )
            .err()
            .map(|error| error.to_string())
        };
        assert_eq!(said("{\"value\":1}"), None);
        for text in ["hello", "value=1", "{\"value\":1}{\"value\":2}"] {
            assert!(
                said(text).unwrap().contains("content-type: text/plain"),
                "{text}"
            );
        }
        assert!(
            said("{\"sensor\":1}").unwrap().contains("sensor"),
            "a fault of its own"
        );
    }

    #[test]
    fn media_types_and_bodies_that_make_no_record_are_refused() {
        assert_eq!(
            refused("image/png", b"x"),
            ProblemCode::UnsupportedMediaType
        );
        assert_eq!(
            refused("text/plain", b"\xff"),
            ProblemCode::ValidationFailed
        );
        assert_eq!(
            refused("text/plain; charset=utf-16le", b"a\0"),
            ProblemCode::ValidationFailed
        );
        assert_eq!(
            refused(BATCH_MEDIA_TYPE, b"PSB1"),
            ProblemCode::ValidationFailed
        );
        assert_eq!(
            refused("application/octet-stream", &vec![0; RECORD_BYTES_MAX + 1]),
            ProblemCode::RecordTooLarge
        );
    }

    #[test]
    fn a_clients_batch_is_checked_like_any_other_record() {
        for (kind, headers, value) in [
            (ValueKind::Json, &b""[..], &b"{"[..]),
            (ValueKind::Json, b"", b"1 "),
            (ValueKind::Json, b"[]", b"1"),
            (ValueKind::Json, b"", b"\"\\ud800\""),
        ] {
            let mut builder = BatchBuilder::new();
            builder.push(None, headers, kind, value);
            let batch = builder.build(0, Default::default(), 0).unwrap();
            assert_eq!(
                refused(BATCH_MEDIA_TYPE, batch.bytes()),
                ProblemCode::ValidationFailed,
                "{value:?}"
            );
        }
        let mut builder = BatchBuilder::new();
        builder.push(Some(&[0xff]), b"{\"a\":1}", ValueKind::Bytes, b"{");
        let batch = builder.build(0, Default::default(), 0).unwrap();
        assert_eq!(
            read_batch(batch.bytes(), 100, 200).unwrap(),
            (batch.clone(), batch)
        );
    }

    #[test]
    fn a_topics_own_limit_counts_key_headers_and_value_in_every_form_of_body() {
        let topic = TopicName::try_from("a").unwrap();
        let mut builder = BatchBuilder::new();
        builder.push(Some(b"key"), b"", ValueKind::Bytes, b"12345");
        let batch = builder.build(0, Default::default(), 0).unwrap();
        for (media, body) in [
            ("application/json", &br#"{"key":"key","value":12345}"#[..]),
            (
                "application/json",
                br#"{"records":[{"value":1},{"key":"key","value":12345}]}"#,
            ),
            (
                "application/x-ndjson",
                b"{\"key\":\"key\",\"value\":12345}\n{\"value\":1}\n",
            ),
            (BATCH_MEDIA_TYPE, batch.bytes()),
        ] {
            let headers = headers(&[("content-type", media)]);
            let body = Bytes::copy_from_slice(body);
            let Ok(Parsed::Whole(body)) = read(&headers, &body, &StoredConfig::with_copies(1, 1))
            else {
                panic!("{media} was refused")
            };
            assert!(body.check_sizes(&topic, 8).is_ok(), "{media}");
            let refused = body.check_sizes(&topic, 7).unwrap_err();
            assert_eq!(refused.code(), ProblemCode::RecordTooLarge, "{media}");
            assert!(refused.to_string().contains("at most 7"), "{refused}");
        }
    }

    #[test]
    fn an_idempotent_producer_gives_three_headers_or_none() {
        let id = "0193d3a0-0000-7000-8000-000000000001";
        let all = [
            ("producer-id", id),
            ("producer-epoch", "2"),
            ("producer-seq", "7"),
        ];
        let found = producer(&headers(&all)).unwrap().unwrap();
        assert_eq!(
            (
                found.id.to_string().as_str(),
                found.epoch,
                found.first_sequence
            ),
            (id, 2, 7)
        );
        assert!(producer(&HeaderMap::new()).unwrap().is_none());
        for missing in 0..3 {
            let mut some = all.to_vec();
            some.remove(missing);
            assert_eq!(
                producer(&headers(&some)).unwrap_err().code(),
                ProblemCode::ValidationFailed
            );
        }
        for (at, bad) in [
            (0, "7"),
            (0, "00000000-0000-0000-0000-000000000000"),
            (1, "65536"),
            (2, "-1"),
        ] {
            let mut some = all.to_vec();
            some[at].1 = bad;
            assert_eq!(
                producer(&headers(&some)).unwrap_err().code(),
                ProblemCode::ValidationFailed,
                "{bad}"
            );
        }
    }
}
