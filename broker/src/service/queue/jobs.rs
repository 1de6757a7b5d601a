//! Reading the records that a coordinator has reserved for a worker.

use super::Taking;
use super::origin::Origin;
use crate::service::limits::memory::Lease;
use crate::service::read::fetch::{Cursor, Reading, WAIT_MAX};
use crate::service::read::page::Indexed;
use pubsub_core::group::redrive::{as_job, letter_partition};
use pubsub_core::group::work::{Receipt, Verdicts, Worked, as_replayed};
use pubsub_core::ids::{LeaderEpoch, Offset};
use pubsub_core::limits::{POLL_BYTES_MAX, POLL_RECORDS_MAX};
use pubsub_core::quota::Rate;
use pubsub_core::record::{Batch, BatchError, FRAME_BYTES, Record};
use pubsub_core::wire::formats::Formats;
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
    /// The topic's formats.
    pub(crate) formats: Formats,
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

/// The approximate number of bytes to read ahead into the cache. [`AHEAD_RECORDS`] limits the
/// number of records.
const AHEAD_BYTES: usize = 128 << 10;

/// The threshold for reading ahead. If a worker's jobs in one partition span fewer offsets than
/// this, the records after them are also read into the cache.
const AHEAD_SPAN_MAX: u32 = 8;

/// The maximum age of a cached page (the result of one read from the log) that may be used for a
/// redelivery. An older page is read again, because the record may have been deleted in the
/// meantime.
const REDELIVERED_PAGE_AGE_MAX: Duration = Duration::from_secs(2);

/// The result of reading the records of reserved jobs.
pub(super) struct ReadJobs {
    pub(super) jobs: Vec<Job>,
    /// The jobs that cannot be delivered. `gone` lists the jobs whose records no longer exist.
    /// `back` lists the jobs that return to the queue, because their records cannot be read now or
    /// do not fit in the response.
    pub(super) undelivered: Verdicts,
    /// The memory that the response may use.
    pub(super) lease: Lease,
}

/// A job whose record has not been read yet.
#[derive(Clone, Copy)]
struct Reserved {
    receipt: Receipt,
    attempt: u32,
}

/// Reads the records of the taken jobs.
pub(super) async fn read(taking: &Taking, worked: &Worked) -> ReadJobs {
    let taken = &worked.taken;
    let origin = Origin::of(&taking.service, &taking.cx, &taking.topic, worked);

    let mut reservation = None;
    if !taken.is_empty() {
        let connection = taking.cx.connection.as_ref();
        let batch_bytes = origin.batch_bytes_max();
        reservation = taking
            .service
            .memory
            .reserve(connection, batch_bytes, POLL_BYTES_MAX, Instant::now())
            .await;
    }
    // If no memory could be reserved, `bytes_max` is 0, and all records are returned to the queue.
    let (lease, bytes_max) = reservation.unwrap_or_default();

    let replays = BTreeMap::from_iter(worked.replays.iter().copied());
    let mut jobs = Vec::new();
    let mut undelivered = Verdicts::default();
    let mut response_bytes = 0;
    let mut page_bytes = 0;
    for mut unread in by_partition(taken).into_values() {
        while response_bytes < bytes_max
            && let Some(first) = unread.front().copied()
            && let Some(last) = last_nearby(&unread)
            && let Some(page) = page(
                taking,
                &origin,
                worked,
                (first, last),
                bytes_max - response_bytes,
            )
            .await
        {
            // Retries and the jobs of a fair queue can be far apart, each in a page of its own.
            let keeps_page = page_bytes < bytes_max;
            if keeps_page {
                page_bytes += page.bytes();
            }
            if first.receipt.offset >= page.reach.end {
                // The replica that served the page does not have this record yet.
                break;
            }

            while response_bytes < bytes_max
                && let Some(job) = unread.pop_front_if(|job| job.receipt.offset < page.reach.end)
            {
                let Some(record) = page.record(job.receipt.offset) else {
                    undelivered.gone.push(job.receipt);
                    continue;
                };
                response_bytes += ENVELOPE_BYTES
                    + record.key.map_or(0, <[u8]>::len)
                    + record.headers.len()
                    + record.value.len();
                let copy = if letter_partition(job.receipt.partition).is_some() {
                    page_of(as_job(&record, None, record.offset), page.leader_epoch)
                } else if let Some(replay) = replays.get(&job.receipt.delivery) {
                    page_of(as_replayed(&record, None, Some(*replay)), page.leader_epoch)
                } else if keeps_page {
                    None
                } else {
                    page.part(job.receipt.offset, 0)
                };
                page_bytes += copy.as_ref().map_or(0, Indexed::bytes);
                jobs.push(Job {
                    receipt: job.receipt,
                    attempt: job.attempt,
                    formats: taking.topic.entry.config.formats(),
                    page: copy.map_or_else(|| Arc::clone(&page), Arc::new),
                });
            }
        }
        undelivered
            .back
            .extend(unread.iter().map(|job| job.receipt));
    }

    // Each job keeps the whole page (the result of one read from the log) that contains its record.
    // The memory reservation must therefore cover the full pages until the response is sent.
    lease.resize(page_bytes);

    // The read quota counts records at their stored size, so subtract the overhead that the
    // response adds to each job.
    let stored_bytes = response_bytes - jobs.len() * (ENVELOPE_BYTES - FRAME_BYTES);
    let topic = taking.topic.name.as_str();
    taking
        .service
        .quotas
        .charge(&taking.cx, topic, Rate::Read, stored_bytes);

    ReadJobs {
        jobs,
        undelivered,
        lease,
    }
}

/// Returns a page with a job that has got a header, or `None` if only its stored record fits.
fn page_of(job: Result<Batch, BatchError>, leader_epoch: LeaderEpoch) -> Option<Indexed> {
    let job = job.ok()?;
    let reach = job.base_offset()..job.end_offset();
    Some(Indexed::new(reach, leader_epoch, vec![job]))
}

/// Returns the highest offset that is worth reading together with the first.
fn last_nearby(unread: &VecDeque<Reserved>) -> Option<Offset> {
    let end = unread.front()?.receipt.offset + u64::from(POLL_RECORDS_MAX);
    let offsets = unread.iter().map(|job| job.receipt.offset);
    offsets.take_while(|offset| *offset < end).last()
}

/// Groups jobs by partition, in offset order, so that one read from the log can serve several jobs.
fn by_partition(taken: &[(Receipt, u32)]) -> BTreeMap<u32, VecDeque<Reserved>> {
    let mut sorted = taken.to_vec();
    sorted.sort_unstable();

    let mut partitions: BTreeMap<u32, VecDeque<Reserved>> = BTreeMap::new();
    for (receipt, attempt) in sorted {
        let jobs = partitions.entry(receipt.partition).or_default();
        jobs.push_back(Reserved { receipt, attempt });
    }
    partitions
}

/// Returns a page (the result of one read from the log) that contains the offset of `job`, from the
/// cache if possible. `last` is the highest offset that the worker needs from this page. A
/// newly read page may extend beyond `last` because of read-ahead.
async fn page(
    taking: &Taking,
    origin: &Origin<'_>,
    worked: &Worked,
    (job, last): (Reserved, Offset),
    bytes_max: usize,
) -> Option<Arc<Indexed>> {
    let first = job.receipt;
    let (topic, place, cx) = origin.locate(first.partition)?;

    let mut reading = Reading {
        newest: false,
        ..Reading::of(&taking.service, topic, cx)
    };
    let cached = reading.current_page(place, first.offset).await;
    if let Some(page) =
        cached.filter(|page| job.attempt <= 1 || page.read_at.elapsed() < REDELIVERED_PAGE_AGE_MAX)
    {
        return Some(page);
    }

    let bulk_keys = worked.bulk_keys.filter(|keys| *keys > topic.partitions());
    // The next job of a fair queue belongs to another key, which needs a page of its own.
    let last = if bulk_keys.is_some() {
        first.offset
    } else {
        last
    };
    let span = u32::try_from(last - first.offset)
        .unwrap_or(u32::MAX)
        .saturating_add(1);
    (reading.records_max, reading.bytes_max) = if span < AHEAD_SPAN_MAX {
        (AHEAD_RECORDS, AHEAD_BYTES)
    } else {
        (span, bytes_max)
    };
    let cursor = Cursor::new(place, first.offset);
    let page = Arc::new(Indexed::from(
        reading.page(cursor, Instant::now() + WAIT_MAX).await.ok()?,
    ));

    // Cache the page only if it has records after this worker's last job, because only those
    // records are useful to other workers.
    if page.reach.end > last.saturating_add(1) {
        let (pages, partitions) = (&taking.service.pages, topic.partitions());
        match bulk_keys {
            Some(keys) => pages.keep_share_of_key(place, &page, last + 1, keys),
            None => pages.keep_share(place, &page, last + 1, partitions),
        }
    }
    Some(page)
}
