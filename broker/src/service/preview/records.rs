//! Reads the records on whose contents an effect depends.

use super::Survey;
use super::readers::Readers;
use crate::service::context::SYSTEM;
use crate::service::error::ServiceResult;
use crate::service::queue::redrive::not_pending;
use crate::service::read::fetch::{Cursor, Reading};
use crate::service::topics::Topic;
use pubsub_core::effect::length;
use pubsub_core::group::redrive::queue_of;
use pubsub_core::ids::{GroupId, Offset};
use pubsub_core::limits::REDRIVE_BATCH_BYTES;
use pubsub_core::record::Record;
use pubsub_core::wire::preview::OffsetMove;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::Ordering;
use tokio::time::Instant;

/// A preview examines this much, and takes the further records for lost. A limit on time would give
/// its confirmation another result.
const READ_BYTES_MAX: usize = 128 << 20;

impl Survey<'_> {
    /// Visits the records at `offsets`, and returns the offsets that it has not reached.
    pub(super) async fn examine(
        &self,
        topic: &Topic,
        partition: u32,
        mut offsets: Range<Offset>,
        mut visit: impl FnMut(Record<'_>),
    ) -> ServiceResult<Range<Offset>> {
        let at = topic.partition(partition)?;
        let reading = Reading {
            records_max: u32::MAX,
            bytes_max: REDRIVE_BATCH_BYTES,
            ..Reading::of(self.service, topic, &SYSTEM)
        };

        while !offsets.is_empty() && self.read_bytes.load(Ordering::Relaxed) < READ_BYTES_MAX {
            let _admitted = self.service.memory.admit_copy(&topic.entry.config).await;
            let page = reading
                .page(Cursor::new(at, offsets.start), Instant::now())
                .await?;
            let bytes = page.batches.iter().map(|batch| batch.bytes().len()).sum();
            self.read_bytes.fetch_add(bytes, Ordering::Relaxed);
            page.records()
                .filter(|it| offsets.contains(&it.offset))
                .for_each(&mut visit);

            let end = match page.batches.is_empty() {
                true => page.readable_end,
                false => page.end(),
            };
            if end <= offsets.start {
                break;
            }
            offsets.start = end;
        }
        Ok(offsets)
    }

    /// Counts each group's pending dead letters among the deleted records. The counts that groups
    /// report would miss those of the last seconds, and do not say where they are.
    pub(super) async fn pending_letters(
        &self,
        topic: &Topic,
        deleted: &[OffsetMove],
        readers: &Readers,
    ) -> ServiceResult<BTreeMap<GroupId, u64>> {
        let mut counts = BTreeMap::new();
        // The messages of an SQS queue count as its unfinished jobs.
        if topic.entry.config.sqs.is_some() || deleted.iter().all(|it| it.to <= it.from) {
            return Ok(counts);
        }

        let mut queues = BTreeMap::new();
        for reader in &readers.all {
            for source in &reader.sources {
                let settled = not_pending(self.service, &reader.group, source, topic).await?;
                let names = (reader.group.to_string(), source.name.to_string());
                queues.insert(names, (&reader.group, settled));
            }
        }

        for moved in deleted.iter().filter(|_| !queues.is_empty()) {
            let partition = moved.partition as usize;
            let count = |record: Record<'_>| {
                if let Some((group, settled)) = queue_of(&record).and_then(|it| queues.get(&it)) {
                    let is_pending = !settled[partition].contains(record.offset);
                    *counts.entry((*group).clone()).or_default() += u64::from(is_pending);
                }
            };
            let unread = self
                .examine(topic, moved.partition, moved.from..moved.to, count)
                .await?;

            for (group, settled) in queues.values() {
                let gaps = settled[partition].gaps(unread.clone()).into_iter();
                let unknown: u64 = gaps.map(|(from, end)| length(&(from..end))).sum();
                *counts.entry((*group).clone()).or_default() += unknown;
            }
        }
        Ok(counts)
    }
}
