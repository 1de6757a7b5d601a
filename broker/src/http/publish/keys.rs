//! Checks that a record's key belongs to the partition that it is sent to, unless the user has
//! chosen that partition.

use super::body::Body;
use super::json::NewRecord;
use super::options::PublishOptions;
use crate::service::error::{ServiceError, ServiceResult};
use crate::service::topics::Topic;
use pubsub_core::dedup::Layout;

/// Returns the single partition that all records go to, or `None` if each record is placed
/// separately.
///
/// A binary batch is never split between partitions. If the request names no partition, the first
/// key in such a batch determines it.
///
/// # Errors
/// 422 if a record's key belongs to another partition. Nothing was published.
pub(super) fn checked_partition(
    topic: &Topic,
    layout: Layout,
    wanted: &PublishOptions,
    body: &Body<'_>,
) -> ServiceResult<Option<u32>> {
    let partitioner = layout.partitioner();
    // A client that hashes keys itself names its partitioner, which is out of date if the topic was
    // altered or recreated. With the right one, it may still choose another partition than the
    // broker would, if it does not know of newly added partitions yet. Kafka allows that too.
    let is_outdated = wanted.partitioner.is_some_and(|used| used != partitioner);
    if layout.partitions() == 1 || (wanted.partition.is_some() && !is_outdated) {
        return Ok(wanted.partition);
    }

    let of_key = |key: &[u8]| partitioner.partition(key, layout.partitions());
    let chosen = wanted.partition.or_else(|| match body {
        Body::Batch { plain, .. } => plain.records().find_map(|record| record.key).map(of_key),
        Body::One(_) | Body::Many(_) | Body::Lines(_) => None,
    });
    let Some(chosen) = chosen else {
        return Ok(None);
    };
    let fits = |key: Option<&[u8]>| key.is_none_or(|key| of_key(key) == chosen);
    let record_fits = |record: &NewRecord<'_>| fits(record.key.as_deref());
    let all_fit = match body {
        Body::One(record) => record_fits(record),
        Body::Many(records) => records.iter().all(record_fits),
        Body::Lines(lines) => lines.all(record_fits),
        Body::Batch { plain, .. } => plain.records().all(|record| fits(record.key)),
    };
    if all_fit {
        return Ok(Some(chosen));
    }
    let msg = format!(
        "topic {} uses the {} partitioner, and a record's key does not belong to partition {chosen}: send each \
         record to its key's partition, or let the broker choose",
        topic.name,
        partitioner.name()
    );
    Err(ServiceError::field(
        "value_error",
        &["query", "partition"],
        msg,
    ))
}
