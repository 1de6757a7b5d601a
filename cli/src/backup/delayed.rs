//! Collects the pending delayed records for a backup.
//!
//! A delayed record can be delivered to its target partition while the backup runs, so it could be
//! saved twice or not at all. To prevent that, this module also chooses the end offset up to which
//! each target partition is saved. A record that was delivered below that offset is saved as part
//! of the partition. Any other record is saved as pending.
//!
//! Delayed records wait in an internal topic, which also logs the offset at which each was
//! delivered. The backup reads all partitions of that topic to their ends, and only then looks up the
//! end offsets of the target partitions. It then keeps reading until the deliveries that were in
//! flight have been logged.
//!
//! No end offset may be chosen earlier. After a topic has grown, a record in any partition of the
//! internal topic can be delivered to any of the topic's partitions. A record that was delivered
//! above a chosen end offset before the backup had seen it would be missing.

use super::manifest::{Manifest, SavedTopic};
use super::partition::{Ends, ends};
use super::pending::{DELIVERY_WAIT, POLL_PAUSE, Pending, Stored, Waiting, identity};
use super::spool::Spool;
use crate::exit::Failure;
use crate::snapshot::{DelayedCursor, Outage};
use pubsub_core::backup::{DelayedBatch, split_cursor};
use pubsub_core::delay::delivery::repartitioned;
use pubsub_core::delay::records::OFFSET_SPREAD;
use pubsub_core::ids::Offset;
use pubsub_core::limits::DELAY_TOPIC;
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::Instant;

/// Maximum number of attempts to look up the end offsets of the partitions that delayed records are
/// due for. The lookup is repeated if the internal delay topic was trimmed before the backup had
/// read the trimmed records.
const ATTEMPTS_MAX: u32 = 5;

/// Copies the delayed records into `spool`, the backup's temporary storage. For each partition that
/// the records are due for, stores in the manifest the offset up to which it must be saved.
pub(super) async fn collect(
    outage: &Outage<'_>,
    manifest: &mut Manifest,
    spool: &mut Spool<'_>,
) -> Result<Pending, Failure> {
    let names = manifest.topics.iter().map(|topic| topic.name.clone());

    let mut reader = Reader {
        outage,
        unavailable: BTreeSet::new(),
        topics: names.zip(0..).collect(),
        saved: &manifest.topics,
        cursors: DelayedCursor::starts(),
        by_id: BTreeMap::new(),
        ends: Ends::new(),
    };
    for attempt in 1..=ATTEMPTS_MAX {
        reader.read_to_end(spool).await?;
        reader.ends = ends(outage, manifest, targets(&reader.by_id)).await;
        if reader.ends.is_empty()
            || attempt == ATTEMPTS_MAX
            || reader.await_deliveries(spool).await?
        {
            break;
        }
    }

    // Even a batch that was delivered before the lookup can lie above the end, which stops at an
    // open transaction.
    reader.by_id.retain(|_, one| {
        let end = end_of(&reader.ends, one);
        one.delivered_at
            .is_none_or(|at| end.is_some_and(|end| at >= end))
    });

    let mut cursors = reader.cursors.clone();
    cursors.retain(|cursor| reader.has_records_in(cursor.partition()));

    let Reader {
        unavailable,
        ends,
        by_id,
        ..
    } = reader;
    for partition in unavailable {
        outage.note(format!(
            "the delayed records in partition {partition} of {DELAY_TOPIC}"
        ));
    }
    for ((index, partition), end) in ends {
        let topic = &mut manifest.topics[index];
        topic.partitions = topic.partitions.max(partition + 1);
        topic.ends.extend(end.map(|end| (partition, end)));
    }

    Ok(Pending::new(cursors, by_id))
}

/// Adds a batch to the spool, or its `shares` if its records would now go to other partitions.
async fn spool_batch(
    spool: &mut Spool<'_>,
    topic: usize,
    batch: &DelayedBatch,
    shares: Option<Vec<DelayedBatch>>,
) -> Result<Stored, Failure> {
    let outgrown_count = batch.keyed_among.filter(|_| shares.is_some());

    let mut entries = Vec::new();
    for share in shares.as_deref().unwrap_or(std::slice::from_ref(batch)) {
        let line = serde_json::to_vec(share).expect("plain data");
        entries.push(Waiting {
            topic,
            partition: share.partition,
            due_ms: share.due_ms,
            outgrown_count: outgrown_count.unwrap_or(u32::MAX),
            place: spool.add(&line).await?,
            records: share.record_count().unwrap_or_default(),
        });
    }
    Ok(Stored {
        topic,
        partition: batch.partition,
        identity: identity(batch),
        entries,
        ..Stored::default()
    })
}

fn end_of(ends: &Ends, one: &Stored) -> Option<Offset> {
    *ends.get(&(one.topic, one.partition))?
}

/// Returns the partitions that the batches are due for.
fn targets(waiting: &BTreeMap<u64, Stored>) -> BTreeSet<(usize, u32)> {
    let mut partitions = BTreeSet::new();
    for one in waiting.values() {
        partitions.insert((one.topic, one.partition));
        partitions.extend(one.entries.iter().map(|it| (it.topic, it.partition)));
    }
    partitions
}

/// Reads the internal topic in which delayed records wait.
struct Reader<'a> {
    outage: &'a Outage<'a>,
    /// The partitions of the internal topic that could not be read. They are not tried again.
    unavailable: BTreeSet<u32>,
    topics: BTreeMap<String, usize>,
    saved: &'a [SavedTopic],
    /// Where reading continues in each partition of the internal topic.
    cursors: Vec<DelayedCursor>,
    by_id: BTreeMap<u64, Stored>,
    /// The end offsets of the target partitions. Empty until they are looked up. Cleared again if
    /// the internal topic is trimmed past unread records, because the lookup must then be repeated.
    ends: Ends,
}

impl Reader<'_> {
    /// Reads the partitions of the internal topic to their ends. Once the end offsets are looked up,
    /// only the partitions that hold pending records are read.
    async fn read_to_end(&mut self, spool: &mut Spool<'_>) -> Result<(), Failure> {
        for index in 0..self.cursors.len() {
            let cursor = self.cursors[index];
            if self.ends.is_empty() || self.has_records_in(cursor.partition()) {
                self.cursors[index] = self.read_partition(spool, cursor).await?;
            }
        }
        Ok(())
    }

    fn has_records_in(&self, partition: u32) -> bool {
        let mut ids = self
            .by_id
            .range(pubsub_core::backup::cursor(partition, 0)..);
        ids.next()
            .is_some_and(|(id, _)| split_cursor(*id).0 == partition)
    }

    /// Reads one partition of the internal topic from `cursor` to its end. Returns the cursor of
    /// that end.
    async fn read_partition(
        &mut self,
        spool: &mut Spool<'_>,
        mut cursor: DelayedCursor,
    ) -> Result<DelayedCursor, Failure> {
        let source = cursor.partition();
        if self.unavailable.contains(&source) {
            return Ok(cursor);
        }
        loop {
            let request = cursor.read(self.outage.client, 0);
            let page = self.outage.read(DELAY_TOPIC, source, request).await?;
            let Some(page) = page else {
                self.unavailable.insert(source);
                return Ok(cursor);
            };
            // The first range in `page.removed` is the trimmed beginning of the log. If it extends
            // past the cursor, records were trimmed before this backup read them. One of them may
            // have stated the offset at which a delayed batch was delivered. The backup then cannot
            // tell whether that batch is below its partition's end offset, so look up the end
            // offsets again.
            if page
                .removed
                .first()
                .is_some_and(|(_, log_start)| *log_start > cursor.0)
            {
                self.ends.clear();
                self.by_id.retain(|_, one| !one.is_spread);
            }
            for added in &page.added {
                let Some(&topic) = self.topics.get(&added.topic) else {
                    continue;
                };
                let partition = added.partition;
                // After the end offsets have been looked up, skip a batch whose target partition
                // has no entry in `ends`. Such a batch must have been published after the backup
                // began.
                if self.ends.is_empty() || self.ends.contains_key(&(topic, partition)) {
                    let SavedTopic {
                        config, partitions, ..
                    } = &self.saved[topic];
                    let shares = repartitioned(added, config.partitioner, *partitions);
                    let one = spool_batch(spool, topic, added, shares).await?;
                    self.by_id.insert(added.id, one);
                }
            }
            for delivery in &page.deliveries {
                for id in &delivery.ids {
                    if let Some(one) = self.by_id.get_mut(id) {
                        one.note_delivery(delivery.offset);
                        one.is_spread |=
                            !self.ends.is_empty() && delivery.offset == Some(OFFSET_SPREAD);
                    }
                }
            }
            for &(first, end) in page.removed.iter().skip(usize::from(!self.ends.is_empty())) {
                self.by_id
                    .extract_if(first..end, |_, one| {
                        !one.is_spread && one.delivered_at.is_none()
                    })
                    .for_each(drop);
            }
            if !cursor.advance(&page) {
                return Ok(cursor);
            }
        }
    }

    /// Keeps reading the internal topic until the deliveries in flight have finished, for at most
    /// `DELIVERY_WAIT`. Call it after looking up the end offsets. Returns false if that lookup must
    /// be repeated, because unread records of the internal topic were trimmed in the meantime.
    async fn await_deliveries(&mut self, spool: &mut Spool<'_>) -> Result<bool, Failure> {
        let deadline = Instant::now() + DELIVERY_WAIT;
        self.read_to_end(spool).await?;

        let open = self
            .by_id
            .iter()
            .filter(|(_, one)| one.is_claimed && end_of(&self.ends, one).is_some());
        let mut open: Vec<u64> = open.map(|(id, _)| *id).collect();
        while !open.is_empty() && !self.ends.is_empty() && Instant::now() < deadline {
            tokio::time::sleep(POLL_PAUSE).await;
            self.read_to_end(spool).await?;
            open.retain(|id| self.by_id.get(id).is_some_and(|one| one.is_claimed));
        }
        Ok(!self.ends.is_empty())
    }
}
