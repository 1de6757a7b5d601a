//! The options of a publish, from its query string and headers.

use crate::http::admin::create::partitioner;
use crate::http::serve::query::Query;
use crate::http::serve::{Call, headers};
use crate::service::error::{ServiceError, ServiceResult};
use pubsub_core::delay::records::Schedule;
use pubsub_core::ids::Offset;
use pubsub_core::limits::{DELAY_MS_MAX, PUBLISH_TIMEOUT_MS_DEFAULT, REQUEST_TIMEOUT_MS_MAX};
use pubsub_core::partition::Acks;
use pubsub_core::wire::admin::Partitioner;
use pubsub_core::wire::client::EXPECTED_OFFSET_HEADER;
use pubsub_core::wire::moment::{Unit, time_meant};
use std::time::Duration;

/// The options of a publish request.
#[derive(Clone, Copy, Debug)]
pub(super) struct PublishOptions {
    pub(super) acks: Acks,
    pub(super) partition: Option<u32>,
    /// The partitioner that the client used to choose the partition.
    pub(super) partitioner: Option<Partitioner>,
    pub(super) expected_offset: Option<Offset>,
    /// The timeout for the publish, counted from when the request body has been received.
    pub(super) timeout: Duration,
    /// When the records are due, if they are delayed.
    pub(super) schedule: Option<Schedule>,
}

/// Reads the options from a request.
///
/// # Errors
/// Returns 422 if a query parameter or header is invalid. The error names that parameter or header.
pub(super) fn wanted(call: &Call) -> ServiceResult<PublishOptions> {
    let mut query = call.query();
    let acks = match query.text("acks").unwrap_or("all") {
        "all" | "-1" => Acks::All,
        "leader" | "1" => Acks::Leader,
        "none" | "0" => Acks::None,
        _ => {
            query.fault("enum", "acks", "use all, leader or none");
            Acks::All
        }
    };
    let partition = query.number("partition", 0, u32::MAX);
    let partitioner = partitioner(&mut query);
    let timeout_ms = query
        .number("timeout_ms", 1, REQUEST_TIMEOUT_MS_MAX)
        .unwrap_or(PUBLISH_TIMEOUT_MS_DEFAULT);
    let schedule = schedule(&mut query);
    if schedule.is_some() && acks != Acks::All {
        let msg = "records with delay_ms or deliver_at_ms are always stored by all in-sync replicas: omit acks";
        query.fault("value_error", "acks", msg);
    }
    query.finish()?;
    let expected_offset = call.headers.get(&headers::EXPECTED_OFFSET).map(|value| {
        let number = value.to_str().ok().and_then(|text| text.parse().ok());
        let msg =
            "set this header to the offset that you expect your first record to get, 0 or more";
        number.ok_or_else(|| {
            ServiceError::field("int_parsing", &["header", EXPECTED_OFFSET_HEADER], msg)
        })
    });
    let expected_offset = expected_offset.transpose()?;
    let timeout = Duration::from_millis(timeout_ms);
    if schedule.is_some() && expected_offset.is_some() {
        let msg = "an expected offset cannot be combined with delay_ms or deliver_at_ms";
        return Err(ServiceError::field(
            "value_error",
            &["header", EXPECTED_OFFSET_HEADER],
            msg,
        ));
    }
    Ok(PublishOptions {
        acks,
        partition,
        partitioner,
        expected_offset,
        timeout,
        schedule,
    })
}

/// Reads `delay_ms` and `deliver_at_ms`.
fn schedule(query: &mut Query<'_>) -> Option<Schedule> {
    let delay_ms = query.number("delay_ms", 0, DELAY_MS_MAX);
    let Some(due_ms) = query.number("deliver_at_ms", 0, i64::MAX) else {
        return delay_ms.filter(|delay| *delay > 0).map(Schedule::After);
    };
    let now_ms = crate::clock::trusted_ms();
    let msg = match time_meant(due_ms.into()) {
        _ if delay_ms.is_some() => "set either delay_ms or deliver_at_ms, not both".to_owned(),
        // Reject a time that appears to be in another unit. For example, a value in seconds would
        // be read as a time in 1970, and the records would be due immediately.
        Some((Unit::Seconds | Unit::Microseconds | Unit::Nanoseconds, ms)) => {
            format!("the time must be in milliseconds since 1970: you probably meant {ms}")
        }
        _ if due_ms > now_ms.saturating_add_unsigned(DELAY_MS_MAX) => {
            format!("the time can be at most 30 days ahead; the broker's time is {now_ms}")
        }
        Some((Unit::Milliseconds, _)) | None => return Some(Schedule::At { due_ms, now_ms }),
    };
    query.fault("value_error", "deliver_at_ms", msg);
    None
}
