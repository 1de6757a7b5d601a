//! Reading the records that a coordinator has reserved for a worker.

use super::Taking;
use crate::service::fetch::{Cursor, Reading, WAIT_MAX};
use crate::service::memory::Lease;
use crate::service::page::Indexed;
use pubsub_core::group::work::{Receipt, Verdicts};
use pubsub_core::ids::{Offset, TopicPartition};
use pubsub_core::limits::{POLL_BYTES_MAX, POLL_RECORDS_MAX};
use pubsub_core::quota::Rate;
use pubsub_core::record::{FRAME_BYTES, Record};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Overhead of a job in a response, in addition to its record's contents, in bytes.
const ENVELOPE_BYTES: usize = 128;

/// One delivery of one record.
pub(crate) struct Job {
    pub(crate) receipt: Receipt,
    pub(crate) attempt: u32,
    page: Arc<Indexed>,
}

impl Job {
    pub(crate) fn record(&self) -> Record<'_> {
        self.page
            .record(self.receipt.offset)
            .expect("a job is made from a page that has its record")
    }
}

/// Number of records to read ahead into the cache, in case other workers of the group take the
/// following records.
const AHEAD_RECORDS: u32 = 200;

/// Approximate read-ahead in bytes. See [`AHEAD_RECORDS`].
const AHEAD_BYTES: usize = 128 << 10;

/// If the records that a worker takes from a partition span at least this many offsets, only that
/// span is read, without read-ahead.
const AHEAD_SPAN_MAX: u32 = 8;

/// A redelivered record is read again if its page is older than this: it may have been deleted
/// since.
const REDELIVERED_PAGE_AGE_MAX: Duration = Duration::from_secs(2);

/// Reads the records of the taken jobs. Returns the jobs, the verdicts for the remaining records,
/// and the lease of the response.
///
/// A remaining record is reported as `gone` if it no longer exists, or as `back` (to be
/// redelivered) if it can't be read now or doesn't fit in the response.
pub(super) async fn read(taking: &Taking, taken: &[(Receipt, u32)]) -> (Vec<Job>, Verdicts, Lease) {
    let mut reserved = None;
    if !taken.is_empty() {
        let (memory, batch_bytes) = (
            &taking.service.memory,
            taking.topic.entry.config.batch_bytes_max(),
        );
        reserved = memory
            .reserve(
                taking.cx.connection.as_ref(),
                batch_bytes,
                POLL_BYTES_MAX,
                Instant::now(),
            )
            .await;
    }
    // If no memory could be reserved, `bytes_max` is 0, and all records are returned to the queue.
    let (lease, bytes_max) = reserved.unwrap_or_default();
    let mut page_bytes = 0;
    let mut partitions: BTreeMap<u32, VecDeque<(Receipt, u32)>> = BTreeMap::new();
    let mut sorted = taken.to_vec();
    sorted.sort_unstable();
    for (receipt, attempt) in sorted {
        partitions
            .entry(receipt.partition)
            .or_default()
            .push_back((receipt, attempt));
    }
    let (mut jobs, mut bytes, mut others) = (Vec::new(), 0, Verdicts::default());
    for wanted in partitions.values_mut() {
        while let (Some(first), Some((last, _))) = (wanted.front().copied(), wanted.back().copied())
        {
            if bytes >= bytes_max {
                break;
            }
            let Some(page) = page(taking, first, last.offset, bytes_max - bytes).await else {
                break;
            };
            let before = wanted.len();
            page_bytes += page.bytes();
            while bytes < bytes_max
                && let Some((receipt, attempt)) =
                    wanted.pop_front_if(|(next, _)| next.offset < page.reach.end)
            {
                match page.record(receipt.offset) {
                    Some(record) => {
                        bytes += ENVELOPE_BYTES
                            + record.key.map_or(0, <[u8]>::len)
                            + record.headers.len()
                            + record.value.len();
                        jobs.push(Job {
                            receipt,
                            attempt,
                            page: Arc::clone(&page),
                        });
                    }
                    None => others.gone.push(receipt),
                }
            }
            if wanted.len() == before {
                // This replica does not have the record yet.
                break;
            }
        }
        others
            .back
            .extend(wanted.drain(..).map(|(receipt, _)| receipt));
    }
    lease.resize(page_bytes);
    let delivered = bytes - jobs.len() * (ENVELOPE_BYTES - FRAME_BYTES);
    taking.service.charge(
        &taking.cx,
        taking.topic.name.as_str(),
        Rate::Read,
        delivered,
    );
    (jobs, others, lease)
}

/// Returns a page that covers the record `first`, from the cache if possible. A page that has to be
/// read may extend beyond the requested records.
async fn page(
    taking: &Taking,
    (first, attempt): (Receipt, u32),
    last: Offset,
    bytes_max: usize,
) -> Option<Arc<Indexed>> {
    let place = TopicPartition {
        topic: taking.topic.id,
        partition: first.partition,
    };
    let cached = taking.service.current_page(place, first.offset);
    if let Some(page) =
        cached.filter(|page| attempt <= 1 || page.read_at.elapsed() < REDELIVERED_PAGE_AGE_MAX)
    {
        return Some(page);
    }
    let span = u32::try_from(last - first.offset)
        .unwrap_or(u32::MAX)
        .saturating_add(1);
    let (records_max, bytes_max) = match span {
        ..AHEAD_SPAN_MAX => (AHEAD_RECORDS, AHEAD_BYTES),
        _ => (span.min(POLL_RECORDS_MAX), bytes_max),
    };
    let reading = Reading {
        newest: false,
        records_max,
        bytes_max,
        ..Reading::of(&taking.service, &taking.topic, &taking.cx)
    };
    let cursor = Cursor::new(place, first.offset);
    let page = Arc::new(Indexed::from(
        reading.page(cursor, Instant::now() + WAIT_MAX).await.ok()?,
    ));
    if page.reach.end > last.saturating_add(1) {
        taking.service.pages.keep(place, &page);
    }
    Some(page)
}
