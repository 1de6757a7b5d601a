//! Writes the delayed records that a backup saves as pending.
//!
//! A partition with gaps in its offsets is saved beyond the end that was chosen for it, and may then
//! contain some of these records. So the backup follows the deliveries while it saves partitions,
//! and finally drops the records that it is known to hold twice. A delivery that it misses causes a
//! duplicate, never a loss.

use super::manifest::{Manifest, SavedTopic};
use super::spool::{Location, SPOOL_BYTES, Spool};
use super::writers::LineWriter;
use crate::exit::Failure;
use crate::snapshot::{DelayedCursor, Outage};
use pubsub_core::backup::{DelayedBatch, DelayedPage};
use pubsub_core::delay::records::OFFSET_SPREAD;
use pubsub_core::ids::Offset;
use pubsub_core::limits::DELAY_TOPIC;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::Instant;

/// How long a backup waits for in-flight deliveries of delayed records to finish. After this time,
/// the records are saved as pending. A record that is also in the saved part of its target
/// partition is then restored twice.
pub(super) const DELIVERY_WAIT: Duration = Duration::from_secs(5);
pub(super) const POLL_PAUSE: Duration = Duration::from_millis(20);
/// The pause between reads of new deliveries, which must be read before the brokers trim them.
const FOLLOW_PAUSE: Duration = Duration::from_millis(500);

/// A batch of delayed records whose content is held in the spool (the backup's temporary storage).
pub(super) struct Waiting {
    /// The topic's index in the manifest.
    pub(super) topic: usize,
    pub(super) partition: u32,
    pub(super) due_ms: i64,
    /// The partition count under which the records were published, if keys chose their partition
    /// and the topic has grown since. Otherwise `u32::MAX`.
    pub(super) outgrown_count: u32,
    pub(super) place: Location,
    pub(super) records: u32,
}

/// A batch of delayed records as the internal topic stores it.
#[derive(Default)]
pub(super) struct Stored {
    pub(super) topic: usize,
    pub(super) partition: u32,
    pub(super) identity: Option<Identity>,
    /// The entries that are saved for this batch. There are several if the topic has gained
    /// partitions, and the batch's keys now belong to more than one.
    pub(super) entries: Vec<Waiting>,
    /// Whether the delivery of this batch to its target partition has begun and has not finished
    /// yet.
    pub(super) is_claimed: bool,
    /// The offset in `partition` at which the batch was delivered.
    pub(super) delivered_at: Option<Offset>,
    /// Whether keys spread the batch over other partitions after their ends were chosen. Its
    /// offsets there are unknown, so it is saved as pending.
    pub(super) is_spread: bool,
}

impl Stored {
    /// Notes that the delivery has begun, or has finished at `offset`.
    pub(super) fn note_delivery(&mut self, offset: Option<Offset>) {
        self.is_claimed = offset.is_none();
        self.delivered_at = offset.filter(|offset| *offset != OFFSET_SPREAD);
    }
}

/// Recognizes a batch that a broker has moved within the internal topic, which changes its id.
pub(super) type Identity = [u8; 32];

pub(super) fn identity(batch: &DelayedBatch) -> Option<Identity> {
    let content = (
        &batch.topic,
        batch.partition,
        batch.publish_id?,
        batch.due_ms,
        &batch.batch,
    );
    Some(Sha256::digest(serde_json::to_vec(&content).expect("plain data")).into())
}

/// The batches that were not delivered below the chosen ends of their partitions.
pub(super) struct Pending {
    /// Where reading continues in the partitions of the internal topic that hold the batches.
    cursors: Vec<DelayedCursor>,
    by_id: BTreeMap<u64, Stored>,
    by_identity: BTreeMap<Identity, u64>,
    /// The keys in `by_id` of moved batches, by their later ids.
    moved: BTreeMap<u64, u64>,
}

impl Pending {
    pub(super) fn new(cursors: Vec<DelayedCursor>, by_id: BTreeMap<u64, Stored>) -> Self {
        let identities = by_id
            .iter()
            .filter_map(|(id, one)| Some((one.identity?, *id)));
        Self {
            cursors,
            by_identity: identities.collect(),
            by_id,
            moved: BTreeMap::new(),
        }
    }

    /// Writes the batches to a file for each topic, sorted by partition and due time.
    async fn write(&self, spool: &Spool<'_>, topics: &mut [SavedTopic]) -> Result<(), Failure> {
        let mut waiting: Vec<_> = self.by_id.values().flat_map(|one| &one.entries).collect();
        // The sort is stable, so records with the same due time keep their order. Among them,
        // those that were published under a lower partition count are older.
        waiting.sort_by_key(|one| (one.topic, one.partition, one.due_ms, one.outgrown_count));

        let mut unread = waiting.iter().map(|one| one.place).peekable();
        let mut lines = Vec::new().into_iter();
        for of_topic in waiting.chunk_by(|one, next| one.topic == next.topic) {
            let topic = &mut topics[of_topic[0].topic];
            let mut writer = LineWriter::new(spool.upload, topic.file("delayed.jsonl"));
            for _ in of_topic {
                if lines.len() == 0 {
                    let mut places = Vec::new();
                    let mut bytes = 0;
                    while let Some(place) = unread.next_if(|_| bytes < SPOOL_BYTES) {
                        bytes += place.length;
                        places.push(place);
                    }
                    lines = spool.read(&places).await?.into_iter();
                }
                writer
                    .write(lines.next().expect("one line was read for each entry"))
                    .await?;
            }
            topic.delayed = writer.finish().await?;
            topic.delayed_records = Some(of_topic.iter().map(|one| u64::from(one.records)).sum());
        }
        Ok(())
    }

    /// Reads deliveries until the future is dropped, which is safe at any time.
    pub(super) async fn follow(&mut self, outage: &Outage<'_>) -> Infallible {
        loop {
            tokio::time::sleep(FOLLOW_PAUSE).await;
            self.read_deliveries(outage).await;
        }
    }

    /// Drops the batches that the saved partitions contain, and writes the others.
    pub(super) async fn finish(
        mut self,
        outage: &Outage<'_>,
        spool: Spool<'_>,
        manifest: &mut Manifest,
    ) -> Result<(), Failure> {
        let mut ends = BTreeMap::new();
        for (index, topic) in manifest.topics.iter().enumerate() {
            let longer = topic
                .logs
                .iter()
                .filter(|log| topic.ends.get(&log.partition) < Some(&log.end));
            ends.extend(longer.map(|log| ((index, log.partition), log.end)));
        }
        let end_of = |one: &Stored| ends.get(&(one.topic, one.partition)).copied();

        if self.by_id.values().any(|one| end_of(one).is_some()) {
            let deadline = Instant::now() + DELIVERY_WAIT;
            self.read_deliveries(outage).await;

            // A delivery that begins from now on lies above the saved ends.
            let is_open = |one: &Stored| one.is_claimed && end_of(one).is_some();
            let open = self.by_id.iter().filter(|(_, one)| is_open(one));
            let open: Vec<u64> = open.map(|(id, _)| *id).collect();
            while open.iter().any(|id| self.by_id[id].is_claimed) && Instant::now() < deadline {
                tokio::time::sleep(POLL_PAUSE).await;
                self.read_deliveries(outage).await;
            }
        }

        let is_saved = |one: &Stored| one.delivered_at.is_some() && one.delivered_at < end_of(one);
        self.by_id.retain(|_, one| !is_saved(one));
        self.write(&spool, &mut manifest.topics).await?;
        spool.remove().await
    }

    /// Reads the internal topic to its end. A partition that fails is tried again in the next call.
    async fn read_deliveries(&mut self, outage: &Outage<'_>) {
        for index in 0..self.cursors.len() {
            loop {
                let cursor = self.cursors[index];
                let request = cursor.read(outage.client, 0);
                let Ok(Some(page)) = outage.read(DELAY_TOPIC, cursor.partition(), request).await
                else {
                    break;
                };
                self.note(&page);
                if !self.cursors[index].advance(&page) {
                    break;
                }
            }
        }
    }

    fn note(&mut self, page: &DelayedPage) {
        for added in &page.added {
            if let Some(id) = identity(added).and_then(|it| self.by_identity.get(&it)) {
                self.moved.insert(added.id, *id);
            }
        }
        for delivery in &page.deliveries {
            for id in &delivery.ids {
                if let Some(one) = self.by_id.get_mut(self.moved.get(id).unwrap_or(id)) {
                    one.note_delivery(delivery.offset);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use pubsub_core::backup::DelayedDelivery;

    #[test]
    fn only_the_delivery_of_the_same_publish_counts_for_a_moved_batch() {
        let batch = |id, publish: u32| {
            let mut batch = DelayedBatch::new(id, "t".to_owned(), 0, 0, b"same");
            batch.publish_id = Some(format!("{publish:032}").parse().unwrap());
            batch
        };
        let stored = Stored {
            identity: identity(&batch(1, 7)),
            ..Stored::default()
        };
        let mut pending = Pending::new(Vec::new(), BTreeMap::from([(1, stored)]));

        for (id, publish, expected) in [(2, 8, None), (3, 7, Some(40))] {
            let mut page = DelayedPage::default();
            page.added.push(batch(id, publish));
            page.deliveries
                .push(DelayedDelivery::new("t".to_owned(), vec![id], Some(40)));
            pending.note(&page);
            assert_eq!(pending.by_id[&1].delivered_at, expected);
        }
    }
}
