//! Publishes records that another protocol on the HTTP port has decoded.

use super::Publish;
use super::body::Body;
use super::json::NewRecord;
use super::options::PublishOptions;
use crate::http::serve::App;
use crate::service::context::Context;
use crate::service::error::{ServiceError, ServiceResult};
use crate::service::publish::dedup::{Search, claim};
use crate::service::publish::validation::is_validated;
use crate::service::topics::Topic;
use bytes::Bytes;
use pubsub_core::dedup::Claim;
use pubsub_core::delay::records::Schedule;
use pubsub_core::limits::PUBLISH_TIMEOUT_MS_DEFAULT;
use pubsub_core::partition::Acks;
use pubsub_core::record::check_record_size;
use pubsub_core::wire::client::Placed;
use pubsub_core::wire::error::ProblemCode;
use std::time::Duration;
use tokio::time::Instant;

/// An idempotency key under which any later records count as a repetition, whatever they hold.
#[derive(Clone, Copy)]
pub(in crate::http) struct Deduplication<'a> {
    pub(in crate::http) key: &'a str,
    pub(in crate::http) window_ms: u32,
}

/// Publishes records whose bytes the caller has already charged to its quota. Returns the position
/// and timestamp of each, or `None` if they are delayed.
pub(in crate::http) async fn publish_records(
    app: &App,
    cx: &Context,
    topic: &Topic,
    records: Vec<NewRecord<'_>>,
    delay_ms: u64,
    deduplication: Option<Deduplication<'_>>,
) -> ServiceResult<Vec<Option<(Placed, i64)>>> {
    let timeout = Duration::from_millis(PUBLISH_TIMEOUT_MS_DEFAULT);
    let deadline = Instant::now() + timeout;
    let schedule = (delay_ms > 0).then_some(Schedule::After(delay_ms));

    let mut results = vec![None; records.len()];
    records.iter().try_for_each(|it| check_size(topic, it))?;
    let body = Body::Many(records);

    let mut claimed = None;
    if let Some(Deduplication { key, window_ms }) = deduplication {
        let to = (topic, schedule.is_some());
        let (found, _) = claim(app, cx, to, (key, Search::IfNeeded), |_| {}, deadline).await?;
        claimed = Some(Claim { window_ms, ..found });
    }
    let at = Publish {
        app,
        topic,
        layout: topic.layout(),
        wanted: PublishOptions {
            acks: Acks::All,
            partition: None,
            partitioner: None,
            expected_offset: None,
            timeout,
            schedule,
        },
        deadline,
        producer: None,
        claim: claimed.as_ref(),
        trace: None,
        invalid: None,
        cx,
    };

    let invalid = match is_validated(topic) {
        true => at.validate(&body, &Bytes::new()).await?,
        false => None,
    };
    let at = Publish {
        invalid: invalid.as_ref(),
        ..at
    };
    if let Some(rejection) = at.rejection().filter(|_| !at.may_be_retry(&body)) {
        return Err(rejection);
    }

    if let Some(schedule) = schedule {
        at.publish_delayed(body, schedule).await?;
    } else if let Body::Many(records) = &body {
        let note =
            |index: usize, placed, timestamp_ms| results[index] = Some((placed, timestamp_ms));
        at.shares(records, 0, note).await?;
        at.report_invalid(|index| results[index].map(|(it, _)| (it.partition, it.offset)));
    }
    Ok(results)
}

/// The limit on headers does not apply: a message's attributes have their own, and take a third
/// more as base64.
fn check_size(topic: &Topic, record: &NewRecord<'_>) -> ServiceResult<()> {
    let most = topic.entry.config.record_bytes_max();
    let key_bytes = record.key.as_deref().map_or(0, <[u8]>::len);
    check_record_size(
        &topic.name,
        most,
        record.excess(most).unwrap_or(0),
        key_bytes,
    )
    .map_err(|detail| ServiceError::new(ProblemCode::RecordTooLarge, detail))
}
