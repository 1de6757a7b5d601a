//! Measures how long records have been waiting for workers.

use crate::service::Service;
use crate::service::context::SYSTEM;
use crate::service::read::fetch::{Cursor, Reading};
use crate::service::topics::Topic;
use futures::StreamExt;
use pubsub_core::ids::{Offset, TopicPartition};
use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::time::Duration;
use tokio::time::Instant;

/// Maximum number of records that are read concurrently.
const AT_ONCE: usize = 8;
/// The total time allowed for reading the records whose ages are measured in one call to `ages`.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Seconds since each record was published, by partition and offset.
pub(crate) type Ages = BTreeMap<(TopicPartition, Offset), u64>;

/// Returns the age of the record at each given partition and offset. If that record has been
/// deleted, the age of the next remaining record is used. Records that cannot be read within
/// `TIMEOUT` are omitted.
pub(crate) async fn ages(service: &Service, records: BTreeSet<(TopicPartition, Offset)>) -> Ages {
    let read = |(place, offset)| async move {
        Some(((place, offset), age(service, place, offset).await?))
    };
    let ages = futures::stream::iter(records)
        .map(read)
        .buffer_unordered(AT_ONCE);
    ages.filter_map(ready)
        .take_until(tokio::time::sleep(TIMEOUT))
        .collect()
        .await
}

async fn age(service: &Service, place: TopicPartition, offset: Offset) -> Option<u64> {
    let topic = Topic::of(&*service.cluster_layer().image()?, place.topic)?;
    let cursor = Cursor::new(place, offset);
    let page = Reading::of(service, &topic, &SYSTEM)
        .page(cursor, Instant::now())
        .await
        .ok()?;
    let published_ms = page.records().next()?.timestamp_ms;
    Some(
        u64::try_from(crate::clock::trusted_ms().saturating_sub(published_ms)).unwrap_or_default()
            / 1_000,
    )
}
