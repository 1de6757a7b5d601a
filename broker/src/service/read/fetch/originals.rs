//! Reads records in order to copy them exactly. The batches are read once, as they are stored, and
//! yield both the records and the details that only Kafka clients see.

use super::{Cursor, Reading, WAIT_MAX};
use crate::service::Service;
use crate::service::context::SYSTEM;
use crate::service::error::{ServiceError, ServiceResult, unavailable};
use crate::service::read::page::{Indexed, Page, Pages};
use crate::service::topics::Topic;
use pubsub_core::ids::{Offset, TopicPartition};
use pubsub_core::limits::BATCH_RECORDS_MAX;
use pubsub_core::memory::READ_BYTES;
use pubsub_core::record::{Batch, BatchError};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use tokio::time::Instant;

/// The approximate size of one read for several records, in bytes. The first batch is read even if
/// it is larger.
const PAGE_BYTES: usize = 256 << 10;
/// Smaller pages are not cached, because they are cheap to read again.
const CACHED_BYTES_MIN: usize = 16 << 10;

/// The result of one read. An offset below `page.reach.end` that has no record was removed.
pub(crate) struct Originals {
    pub(crate) page: Arc<Indexed>,
    /// The first retained offset. `page` may still have deleted records below it.
    pub(crate) log_start: Offset,
}

/// Reads one partition on behalf of the broker itself. It reserves no memory, so the caller must
/// limit the number of concurrent reads.
pub(crate) struct OriginalsReader<'a> {
    pub(crate) service: &'a Service,
    /// A cache that only such readers use. Its pages include the records of aborted transactions.
    pub(crate) cache: &'a Pages,
    pub(crate) topic: &'a Topic,
    pub(crate) place: TopicPartition,
}

impl OriginalsReader<'_> {
    /// Returns a page that reaches beyond `wanted.start`, but not necessarily to `wanted.end`. The
    /// offsets must be those of records that consumers may read.
    ///
    /// # Errors
    /// 503 if no replica has the first offset; 404 if the topic was deleted.
    pub(crate) async fn read(&self, wanted: Range<Offset>) -> ServiceResult<Originals> {
        if let Some(cached) = self.cached(wanted.start).await? {
            return Ok(cached);
        }

        let is_single = wanted.end == wanted.start + 1;
        let reading = Reading {
            bytes_max: if is_single { 1 } else { PAGE_BYTES },
            retry_for: WAIT_MAX,
            ..Reading::exact(self.service, std::slice::from_ref(self.topic), &SYSTEM)
        };
        let cursor = Cursor::new(self.place, wanted.start);
        let stored = reading.page(cursor, Instant::now()).await?;
        if stored.batches.is_empty() {
            return self.removed(cursor).await;
        }

        let log_start = stored.log_start;
        let page = tokio::task::spawn_blocking(move || index(&stored))
            .await
            .map_err(|error| self.unreadable(&error.to_string()))?
            .map_err(|error| self.unreadable(&error.to_string()))?;

        // Jobs of one large batch often fail a few at a time, so keep it for the next ones.
        let page = Arc::new(page);
        if page.reach.end > page.reach.start + 1 && page.bytes() >= CACHED_BYTES_MIN {
            let partitions = self.topic.partitions();
            self.cache
                .keep_share(self.place, &page, wanted.end, partitions);
        }
        Ok(Originals { page, log_start })
    }

    /// Returns the cached page that covers `offset`, unless a new leader has made it outdated.
    async fn cached(&self, offset: Offset) -> ServiceResult<Option<Originals>> {
        let Some(page) = self.cache.find(self.place, offset) else {
            return Ok(None);
        };

        // Get the current log start, so that records are not copied after a purge.
        let current = self.visible().empty_page(self.place).await?;

        let is_valid = current.leader_epoch == page.leader_epoch;
        let log_start = current.log_start;
        Ok(is_valid.then_some(Originals { page, log_start }))
    }

    /// Handles a read that returned no batch. Either the records were removed, or the replica does
    /// not have them yet. A consumer's read shows which, because it skips removed records.
    async fn removed(&self, cursor: Cursor) -> ServiceResult<Originals> {
        let reading = self.visible();
        let visible = reading.page(cursor, Instant::now() + WAIT_MAX).await?;
        if visible.from <= cursor.from {
            return Err(self.unreadable("the replica does not have the record yet"));
        }

        let log_start = visible.log_start;
        let reach = cursor.from..visible.from;
        let page = Arc::new(Indexed::new(reach, visible.leader_epoch, vec![]));
        Ok(Originals { page, log_start })
    }

    fn visible(&self) -> Reading<'_> {
        Reading {
            newest: false,
            ..Reading::of(self.service, self.topic, &SYSTEM)
        }
    }

    fn unreadable(&self, cause: &str) -> ServiceError {
        let (topic, partition) = (&self.topic.name, self.place.partition);
        unavailable(format!(
            "partition {partition} of topic {topic} cannot be read: {cause}"
        ))
    }
}

/// Decodes stored batches, starting with the one that holds `stored.from`. Stops early if they
/// expand to more than the size of a read.
fn index(stored: &Page) -> Result<Indexed, BatchError> {
    let mut batches: Vec<Batch> = Vec::new();
    let mut forms = BTreeMap::new();
    let mut bytes = 0;
    let mut end = stored.from;
    for batch in &stored.batches {
        let from = stored.from.max(batch.base_offset());
        end = batch.end_offset().min(from + BATCH_RECORDS_MAX as u64);
        if batch.is_marker() {
            continue;
        }

        let plain = batch.dense_in(from..end, READ_BYTES)?;
        let plain_bytes: usize = plain.iter().map(|part| part.bytes().len()).sum();
        if let Some((first, last)) = plain.first().zip(plain.last()) {
            forms.extend(batch.kafka_forms(first.base_offset()..last.end_offset())?);

            // If the size limit ended the conversion, the next offsets may still have records.
            end = if plain_bytes >= READ_BYTES {
                last.end_offset()
            } else {
                end.max(last.end_offset())
            };
        }

        batches.extend(plain);
        bytes += plain_bytes;
        if end < batch.end_offset() || bytes >= READ_BYTES {
            break;
        }
    }

    let start = batches.first().map_or(stored.from, Batch::base_offset);
    let mut page = Indexed::new(start.min(stored.from)..end, stored.leader_epoch, batches);
    page.forms = forms;
    Ok(page)
}
