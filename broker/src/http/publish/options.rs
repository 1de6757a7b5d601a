//! What a publish asks for in its address and headers.

use crate::http::admin::create::partitioner;
use crate::http::serve::Call;
use crate::service::error::{ServiceError, ServiceResult};
use pubsub_core::ids::Offset;
use pubsub_core::limits::{LATER_DELAY_MS_MAX, PUBLISH_TIMEOUT_MS_DEFAULT, REQUEST_TIMEOUT_MS_MAX};
use pubsub_core::partition::Acks;
use pubsub_core::wire::admin::Partitioner;
use pubsub_core::wire::client::EXPECTED_OFFSET_HEADER;
use std::time::Duration;

/// What a publish asks for beside its records.
#[derive(Clone, Copy, Debug)]
pub(super) struct PublishOptions {
    pub(super) acks: Acks,
    pub(super) partition: Option<u32>,
    /// What the client chose the partition with.
    pub(super) partitioner: Option<Partitioner>,
    pub(super) expected_offset: Option<Offset>,
    /// Longest time to wait once the body is there, however long that took.
    pub(super) timeout: Duration,
    /// How long nobody is to read the records, ms.
    pub(super) delay_ms: Option<u64>,
}

/// Reads them from a request.
///
/// # Errors
/// 422 naming the parameter or header.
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
    let timeout_ms =
        query.number("timeout_ms", 1, REQUEST_TIMEOUT_MS_MAX).unwrap_or(PUBLISH_TIMEOUT_MS_DEFAULT);
    let delay_ms = query.number("delay_ms", 0, LATER_DELAY_MS_MAX).filter(|delay| *delay > 0);
    if delay_ms.is_some() && acks != Acks::All {
        let msg = "records with delay_ms are always stored by all in-sync replicas: omit acks";
        query.fault("value_error", "acks", msg);
    }
    query.finish()?;
    let expected_offset = call.headers.get(EXPECTED_OFFSET_HEADER).map(|value| {
        let number = value.to_str().ok().and_then(|text| text.parse().ok());
        let msg = "set this header to the offset that you expect your first record to get, 0 or more";
        number.ok_or_else(|| ServiceError::field("int_parsing", &["header", EXPECTED_OFFSET_HEADER], msg))
    });
    let (expected_offset, timeout) = (expected_offset.transpose()?, Duration::from_millis(timeout_ms));
    if delay_ms.is_some() && expected_offset.is_some() {
        let msg = "an expected offset cannot be combined with delay_ms";
        return Err(ServiceError::field("value_error", &["header", EXPECTED_OFFSET_HEADER], msg));
    }
    Ok(PublishOptions { acks, partition, partitioner, expected_offset, timeout, delay_ms })
}
