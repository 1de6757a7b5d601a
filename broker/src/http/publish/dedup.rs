//! The `Idempotency-Key` of a publish, and the fingerprint that identifies a repeated request.

use super::body::Body;
use super::json::NewRecord;
use super::options::PublishOptions;
use crate::http::serve::{Call, headers};
use crate::service::error::{ServiceError, ServiceResult};
use pubsub_core::dedup::fingerprint::Fingerprint;
use pubsub_core::delay::records::Schedule;
use pubsub_core::wire::dedup::{IDEMPOTENCY_KEY_HEADER, check_idempotency_key};

/// Reads the `Idempotency-Key` header of a request.
///
/// # Errors
/// 422 with the header's name, if the header is invalid, repeated, required but missing, or
/// combined with a producer id.
pub(super) fn idempotency_key(call: &Call) -> ServiceResult<Option<String>> {
    let mut query = call.query();
    let is_required = query.flag("dedup");
    query.finish()?;
    let mut values = call.headers.get_all(&headers::IDEMPOTENCY_KEY).iter();
    match (values.next(), values.next()) {
        (None, _) if is_required => Err(invalid("dedup=true requires this header")),
        (None, _) => Ok(None),
        (Some(_), Some(_)) => Err(invalid("send this header only once")),
        (Some(_), None) if call.headers.contains_key(&headers::PRODUCER_ID) => Err(with_producer()),
        (Some(value), None) => {
            let key = String::from_utf8_lossy(value.as_bytes());
            check_idempotency_key(&key).map_err(invalid)?;
            Ok(Some(key.into_owned()))
        }
    }
}

/// Rejects a binary batch that has a producer id, because a producer id cannot be combined with an
/// idempotency key.
pub(super) fn check_body(body: &Body<'_>) -> ServiceResult<()> {
    match body {
        Body::Batch { plain, .. } if plain.producer().is_some() => Err(with_producer()),
        Body::One(_) | Body::Many(_) | Body::Lines(_) | Body::Batch { .. } => Ok(()),
    }
}

fn with_producer() -> ServiceError {
    invalid("Idempotency-Key cannot be combined with a producer id: use only one of them")
}

fn invalid(msg: &str) -> ServiceError {
    ServiceError::field("value_error", &["header", IDEMPOTENCY_KEY_HEADER], msg)
}

/// Adds to a request's fingerprint every input that affects the stored records, or how they are
/// split into batches.
pub(super) fn describe(print: &mut Fingerprint, wanted: &PublishOptions, body: &Body<'_>) {
    print.property("partition", wanted.partition);
    match wanted.schedule {
        None => {}
        Some(Schedule::After(delay_ms)) => print.property("delay_ms", Some(delay_ms)),
        Some(Schedule::At { due_ms, .. }) => print.property("deliver_at_ms", Some(due_ms)),
    }
    match body {
        Body::One(record) => add(print, record),
        Body::Many(records) => records.iter().for_each(|record| add(print, record)),
        Body::Lines(lines) => lines.for_each(|batch, record| {
            print.property("batch", Some(batch).filter(|batch| *batch > 0));
            add(print, record);
        }),
        Body::Batch { plain, .. } => {
            print.property("binary", Some(plain.count()));
            plain
                .records()
                .for_each(|it| print.record(it.key, it.headers, it.kind, it.value));
        }
    }
}

fn add(print: &mut Fingerprint, record: &NewRecord<'_>) {
    print.record(
        record.key.as_deref(),
        &record.headers,
        record.kind,
        &record.value,
    );
    if let Some(form) = &record.kafka {
        print.kafka_form(form);
    }
}
