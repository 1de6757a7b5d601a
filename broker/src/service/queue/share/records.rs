//! Reads the records of reserved jobs for a share consumer. Unlike a worker, it gets the stored
//! batches, without the records that it has not acquired.

use crate::service::Service;
use crate::service::context::Context;
use crate::service::limits::memory::Lease;
use crate::service::queue::origin::Origin;
use crate::service::read::fetch::{Cursor, Reading, WAIT_MAX};
use crate::service::read::page::Page;
use crate::service::topics::Topic;
use bytes::Bytes;
use pubsub_core::group::kafka::share::session::kafka_offset;
use pubsub_core::group::redrive::{as_job, letter_partition};
use pubsub_core::group::work::{Receipt, Verdicts, Worked, as_replayed};
use pubsub_core::ids::Offset;
use pubsub_core::limits::POLL_RECORDS_MAX;
use pubsub_core::record::{Batch, BatchError, KafkaForm, Keyed, Record, Thinned};
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::Instant;

/// The jobs that a consumer gets from one partition.
#[derive(Default)]
pub(crate) struct Acquired {
    /// In Kafka's format.
    pub(crate) batches: Vec<Bytes>,
    /// Each job with its attempt number, in offset order.
    pub(crate) jobs: Vec<(Receipt, u32)>,
}

/// The result of reading the records of reserved jobs.
#[derive(Default)]
pub(super) struct Read {
    pub(super) partitions: BTreeMap<u32, Acquired>,
    /// The jobs whose records no longer exist (`gone`), or cannot be sent now (`back`).
    pub(super) undelivered: Verdicts,
    /// The size of all batches.
    pub(super) bytes: usize,
    pub(super) lease: Lease,
}

/// The offsets of jobs, each with its replay if it has one.
type Wanted = BTreeMap<Offset, Option<u64>>;

/// What one read from the log has yielded.
#[derive(Default)]
struct Cut {
    batches: Vec<Bytes>,
    bytes: usize,
    /// The offsets of the records in `batches`.
    present: BTreeSet<Offset>,
    /// The other wanted records before this offset no longer exist.
    end: Offset,
}

/// Reads the records of the taken jobs that fit into `bytes_max`. As in Kafka, the first batch always
/// does. Redriven jobs are added to the partition `fallback`.
pub(super) async fn read(
    service: &Service,
    cx: &Context,
    (topic, fallback): (&Topic, u32),
    worked: &Worked,
    bytes_max: usize,
) -> Read {
    let origin = Origin::of(service, cx, topic, worked);
    let connection = cx.connection.as_ref();
    let batch_bytes = origin.batch_bytes_max();
    let reservation = service
        .memory
        .reserve(connection, batch_bytes, bytes_max, Instant::now());
    // Without memory, `bytes_max` is 0, and all jobs return to the queue.
    let (lease, mut bytes_max) = reservation.await.unwrap_or_default();

    let mut by_partition: BTreeMap<u32, BTreeMap<Offset, (Receipt, u32)>> = BTreeMap::new();
    for job in &worked.taken {
        let own = by_partition.entry(job.0.partition).or_default();
        own.insert(job.0.offset, *job);
    }

    let replays = BTreeMap::from_iter(worked.replays.iter().copied());
    let mut read = Read {
        lease,
        ..Read::default()
    };
    for (partition, mut unread) in by_partition {
        let shown = letter_partition(partition).map_or(partition, |_| fallback);
        while read.bytes < bytes_max {
            let replay_of = |(job, _): &(Receipt, u32)| replays.get(&job.delivery).copied();
            let wanted = unread
                .iter()
                .map(|(offset, job)| (*offset, replay_of(job)))
                .collect();
            let left = bytes_max - read.bytes;
            let Some(cut) = read_once(service, &origin, partition, wanted, left).await else {
                break;
            };
            if read.bytes > 0 && cut.bytes > left {
                // Further reads would most likely be wasted too.
                bytes_max = read.bytes;
                break;
            }
            let later = unread.split_off(&cut.end);
            read.add(shown, std::mem::replace(&mut unread, later), cut);
        }
        let left_over = unread.into_values().map(|(receipt, _)| receipt);
        read.undelivered.back.extend(left_over);
    }

    read.lease.resize(read.bytes);
    read
}

impl Read {
    fn add(&mut self, partition: u32, jobs: BTreeMap<Offset, (Receipt, u32)>, cut: Cut) {
        let acquired = self.partitions.entry(partition).or_default();
        for (offset, job) in jobs {
            if cut.present.contains(&offset) {
                acquired.jobs.push(job);
            } else {
                self.undelivered.gone.push(job.0);
            }
        }
        acquired.batches.extend(cut.batches);
        self.bytes += cut.bytes;
    }
}

/// Reads from the first of `wanted` on. Returns `None` if there is none, or if the read does not
/// reach beyond it.
async fn read_once(
    service: &Service,
    origin: &Origin<'_>,
    partition: u32,
    wanted: Wanted,
    bytes_max: usize,
) -> Option<Cut> {
    let (topic, at, cx) = origin.locate(partition)?;

    // Redelivered jobs can be far apart, and the records between them need not be read.
    let first = *wanted.keys().next()?;
    let near = first..first + u64::from(POLL_RECORDS_MAX);
    let last = *wanted.range(near).next_back()?.0;

    let reading = Reading {
        records_max: u32::try_from(last - first + 1).ok()?,
        bytes_max,
        retry_for: WAIT_MAX,
        ..Reading::exact(service, std::slice::from_ref(topic), cx)
    };
    let cursor = Cursor::new(at, first);
    let page = reading.page(cursor, Instant::now()).await.ok()?;

    let cutting =
        tokio::task::spawn_blocking(move || cut_out(&page, partition, &wanted, bytes_max));
    let cut = cutting.await.ok()?.ok()?;
    (cut.end > first).then_some(cut)
}

/// Removes all records but `wanted` from stored batches, and converts them to Kafka's format.
fn cut_out(
    page: &Page,
    partition: u32,
    wanted: &Wanted,
    bytes_max: usize,
) -> Result<Cut, BatchError> {
    let mut cut = Cut {
        end: page.log_start,
        ..Cut::default()
    };
    for batch in &page.batches {
        let start = cut.end;
        cut.end = start.max(batch.end_offset());
        let mut own = wanted.range(batch.base_offset()..batch.end_offset());
        if batch.is_marker() || own.clone().next().is_none() {
            continue;
        }

        let keep = |record: Keyed<'_>| {
            record.offset >= page.log_start
                && wanted.contains_key(&record.offset)
                && cut.present.insert(record.offset)
        };
        let kept = match batch.thinned(keep)? {
            (Thinned::Nothing, _) | (_, 0) => continue,
            (Thinned::Whole, _) => batch.clone(),
            (Thinned::Some(thinned), _) => thinned,
        };
        let converted = if letter_partition(partition).is_some() {
            each_job(&kept, |letter, form| {
                let offset = kafka_offset(&Receipt::from((partition, letter.offset, 0)));
                as_job(letter, form, offset)
            })?
        } else if own.any(|(_, replay)| replay.is_some()) {
            each_job(&kept, |record, form| {
                as_replayed(record, form, wanted[&record.offset])
            })?
        } else {
            kept.to_kafka()?
        };
        // Batches that were published over HTTP can become many times larger in Kafka's format.
        if cut.bytes > 0 && cut.bytes + converted.len() > bytes_max {
            cut.end = start;
            cut.present.retain(|offset| *offset < start);
            break;
        }
        cut.bytes += converted.len();
        cut.batches.push(converted);
    }
    Ok(cut)
}

/// Makes a batch of each record, and returns those in Kafka's format.
fn each_job(
    batch: &Batch,
    job_of: impl Fn(&Record<'_>, Option<&KafkaForm>) -> Result<Batch, BatchError>,
) -> Result<Bytes, BatchError> {
    let forms = BTreeMap::from_iter(batch.kafka_forms(0..Offset::MAX)?);
    let runs = batch.dense()?;

    let mut jobs = Vec::new();
    for record in runs.iter().flat_map(Batch::records) {
        let job = job_of(&record, forms.get(&record.offset))?;
        jobs.extend_from_slice(&job.to_kafka()?);
    }
    Ok(jobs.into())
}
