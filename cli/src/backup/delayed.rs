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

use super::destination::Destination;
use super::files::verify;
use super::manifest::{Manifest, SavedTopic};
use super::origin::Origin;
use super::outage::Outage;
use super::partition::Source;
use super::pending::{DELIVERY_WAIT, FILE, POLL_PAUSE, Pending, Stored, Waiting, identity};
use super::spool::Spool;
use crate::exit::Failure;
use futures::StreamExt;
use pubsub_client::backup::Backup;
use pubsub_core::backup::{CURSOR_MAX, DelayedBatch, cursor_after, split_cursor};
use pubsub_core::delay::delivery::repartitioned;
use pubsub_core::delay::records::OFFSET_SPREAD;
use pubsub_core::ids::Offset;
use pubsub_core::limits::DELAY_TOPIC;
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::Instant;

/// Maximum number of partitions whose end is requested concurrently.
const ENDS_AT_ONCE: usize = 32;
/// Maximum number of attempts to look up the end offsets of the partitions that delayed records are
/// due for. The lookup is repeated if the internal delay topic was trimmed before the backup had
/// read the trimmed records.
const ATTEMPTS_MAX: u32 = 5;

/// The end offsets of the target partitions, by topic index and partition; `None` if the lookup
/// failed.
type Ends = BTreeMap<(usize, u32), Option<Offset>>;

/// Copies the delayed records into `spool`, the backup's temporary storage. For each partition that
/// the records are due for, stores in the manifest the offset up to which it must be saved.
pub(super) async fn collect<'a>(
    outage: &Outage<'_>,
    manifest: &mut Manifest,
    mut spool: Spool<'a>,
) -> Result<Pending<'a>, Failure> {
    let names = manifest.topics.iter().map(|topic| topic.name.clone());

    let mut reader = Reader {
        backup: Backup::new(outage.client),
        outage,
        unavailable: BTreeSet::new(),
        topics: names.zip(0..).collect(),
        saved: &manifest.topics,
        cursors: first_cursors().collect(),
        by_id: BTreeMap::new(),
        ends: Ends::new(),
    };
    for attempt in 1..=ATTEMPTS_MAX {
        reader.read_to_end(&mut spool).await?;
        reader.ends = ends(outage, manifest, &reader.by_id).await;
        if reader.ends.is_empty()
            || attempt == ATTEMPTS_MAX
            || reader.await_deliveries(&mut spool).await?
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
    cursors.retain(|cursor| reader.has_records_in(split_cursor(*cursor).0));

    let Reader {
        unavailable,
        ends,
        by_id,
        ..
    } = reader;
    for partition in unavailable {
        manifest.note_unavailable(format!(
            "the delayed records in partition {partition} of {DELAY_TOPIC}"
        ));
    }
    for ((index, partition), end) in ends {
        let topic = &mut manifest.topics[index];
        topic.partitions = topic.partitions.max(partition + 1);
        topic.ends.extend(end.map(|end| (partition, end)));
    }

    Ok(Pending::new(spool, cursors, by_id))
}

/// Reads back the delayed records that an interrupted backup has saved.
pub(super) async fn reload<'a>(
    to: Destination<'a>,
    manifest: &Manifest,
) -> Result<Pending<'a>, Failure> {
    let mut spool = Spool::create(to)?;
    let mut by_id = BTreeMap::new();
    for (index, topic) in manifest.topics.iter().enumerate() {
        let saved = topic.delayed.as_ref().filter(|it| it.file.ends_with(FILE));
        let (Destination::Directory(dir), Some(saved)) = (to, saved) else {
            continue;
        };
        verify(dir, saved.stored(), drop)?;
        let mut lines = Origin::Directory(dir).lines(saved)?;
        while let Some(batch) = lines.line().await? {
            // A line may be only a part of the batch with its id. So it gets an id that the brokers
            // never use, and is recognized by its identity.
            let id = CURSOR_MAX + 1 + by_id.len() as u64;
            by_id.insert(id, spool_batch(&mut spool, index, &batch, None).await?);
        }
    }
    let cursors = first_cursors().filter(|_| !by_id.is_empty()).collect();
    Ok(Pending::new(spool, cursors, by_id))
}

fn first_cursors() -> impl Iterator<Item = u64> {
    std::iter::successors(Some(0), |at| cursor_after(split_cursor(*at).0))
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

async fn ends(outage: &Outage<'_>, manifest: &Manifest, waiting: &BTreeMap<u64, Stored>) -> Ends {
    let mut partitions = BTreeSet::new();
    for one in waiting.values() {
        partitions.insert((one.topic, one.partition));
        partitions.extend(one.entries.iter().map(|it| (it.topic, it.partition)));
    }

    let ends = partitions.into_iter().map(|(index, partition)| async move {
        let topic = &manifest.topics[index];
        let source = Source::new(outage.client, manifest.version, topic, partition);
        // Ignore a failed lookup, so that one failing topic does not stop the backup of other
        // topics. The same error occurs again, and is reported, when the partition is saved.
        let end = outage.read(&topic.name, partition, source.end()).await;
        ((index, partition), end.ok().flatten())
    });
    futures::stream::iter(ends)
        .buffer_unordered(ENDS_AT_ONCE)
        .collect()
        .await
}

/// Reads the internal topic in which delayed records wait.
struct Reader<'a> {
    backup: Backup,
    outage: &'a Outage<'a>,
    /// The partitions of the internal topic that could not be read. They are not tried again.
    unavailable: BTreeSet<u32>,
    topics: BTreeMap<String, usize>,
    saved: &'a [SavedTopic],
    /// Where reading continues in each partition of the internal topic.
    cursors: Vec<u64>,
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
            if self.ends.is_empty() || self.has_records_in(split_cursor(cursor).0) {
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
        mut cursor: u64,
    ) -> Result<u64, Failure> {
        let (source, _) = split_cursor(cursor);
        if self.unavailable.contains(&source) {
            return Ok(cursor);
        }
        loop {
            let request = self.backup.export_delayed(cursor);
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
                .is_some_and(|(_, log_start)| *log_start > cursor)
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
            match page
                .next
                .filter(|next| split_cursor(*next).0 == split_cursor(cursor).0)
            {
                Some(next) => cursor = next,
                None => return Ok(cursor.max(page.end)),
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
