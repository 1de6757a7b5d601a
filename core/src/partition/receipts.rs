//! The idempotency keys that the replicas of a broker remember. See [`crate::dedup`]. A *receipt*
//! records where the records of a publish with such a key were stored.
//!
//! A replica adds receipts when it appends their batch, and removes them if the batch is truncated.
//! A new leader therefore knows every committed key. Retention and compaction do not remove
//! receipts, and a follower that skips deleted records is sent theirs.
//!
//! One index covers all partitions. This detects a request that reuses a key for different records,
//! even if those records go to another partition.

use super::producers::{Original, Verdict};
use super::{AppendError, Replicas};
use crate::Mono;
use crate::dedup::{KeyHash, KeyUse, Receipt, Receipts, StoredReceipts, codec};
use crate::ids::{Offset, TopicId, TopicPartition};
use crate::limits::{DEDUP_BYTES_MAX, REPLICATE_BODY_BYTES_MAX, REPLICATE_ITEM_BYTES};
use crate::peer::messages::{ReplicateItem, Skipped};
use crate::record::Batch;
use crate::rules::Weakening;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};

/// The memory that one receipt and its index entry use, in bytes. Receipts are grouped in rows, and
/// each row uses another `ROW_WEIGHT` bytes.
const RECEIPT_WEIGHT: usize = 128;
const ROW_WEIGHT: usize = 384;
/// How often expired receipts are removed, in milliseconds.
const SWEEP_MS: u64 = 1_000;

// Check at compile time that all receipts of a broker fit in one replication request. Compaction
// can replace any number of batches with one placeholder, a gap batch. The gap batch is then
// replicated with the receipts of all those batches. The receipts of deleted records are also sent
// together.
const _: () = assert!(
    DEDUP_BYTES_MAX / RECEIPT_WEIGHT * codec::RECEIPT_BYTES + 4 * REPLICATE_ITEM_BYTES
        <= REPLICATE_BODY_BYTES_MAX,
    "all receipts of a broker must fit into one replication request"
);

/// A broker's statistics on idempotency keys. If a request's records were split into several
/// batches, its key is counted once for each batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyCounts {
    /// The number of idempotency keys that the broker currently remembers.
    pub remembered: usize,
    /// The memory that those keys use, in bytes.
    pub bytes: usize,
    /// The number of keys that were evicted before their deduplication window ended, since the
    /// process started.
    pub evicted: usize,
}

#[derive(Debug)]
struct Row {
    partition: TopicPartition,
    until: Mono,
    receipts: Receipts,
}

impl Row {
    fn weight(&self) -> usize {
        ROW_WEIGHT + RECEIPT_WEIGHT * self.receipts.list.len()
    }

    fn index(&self, id: u64) -> impl Iterator<Item = (KeyHash, u32, u64, u32)> {
        (0..)
            .zip(self.receipts.list.iter())
            .map(move |(at, receipt)| (receipt.key, receipt.piece, id, at))
    }
}

/// The receipts of one topic: their memory use, and their row ids in order of expiry.
#[derive(Debug, Default)]
struct Share {
    bytes: usize,
    by_expiry: BTreeSet<(Mono, u64)>,
}

/// All idempotency key receipts of a broker. They are grouped in rows, and each row has the same id
/// in memory as on disk.
#[derive(Debug, Default)]
pub(super) struct Table {
    rows: BTreeMap<u64, Row>,
    /// An index of the receipts by idempotency key. Each entry holds the key's hash, the receipt's
    /// `piece` (which part of the request it covers), the row id, and the receipt's position in
    /// that row.
    by_key: BTreeSet<(KeyHash, u32, u64, u32)>,
    by_offset: BTreeSet<(TopicPartition, Offset, u64)>,
    shares: BTreeMap<TopicId, Share>,
    by_size: BTreeSet<(usize, TopicId)>,
    bytes: usize,
    evicted: usize,
    next_id: u64,
    sweep_at: Mono,
    /// The ids of the receipt rows that were removed from memory, and that the next write must
    /// delete from disk.
    pub(super) removed: Vec<u64>,
}

impl Table {
    /// Adds a row that was loaded from disk.
    pub(super) fn load(&mut self, now: Mono, partition: TopicPartition, stored: StoredReceipts) {
        let StoredReceipts { id, receipts } = stored;
        self.next_id = self.next_id.max(id + 1);

        let row = Row {
            partition,
            until: now + u64::from(receipts.left_ms),
            receipts,
        };

        self.by_key.extend(row.index(id));
        self.by_offset
            .insert((partition, row.receipts.base_offset, id));
        self.change_share(row.receipts.topic, |share| {
            share.bytes += row.weight();
            share.by_expiry.insert((row.until, id));
        });

        self.rows.insert(id, row);
        self.evict(now);
    }

    /// Adds the receipts of an appended batch, and returns the row to write.
    pub(super) fn enter(
        &mut self,
        now: Mono,
        partition: TopicPartition,
        receipts: Receipts,
    ) -> StoredReceipts {
        let stored = StoredReceipts {
            id: self.next_id,
            receipts,
        };
        self.load(now, partition, stored.clone());
        stored
    }

    /// Evicts receipts until the memory limit is met. Receipts are always evicted from the topic
    /// that uses the most memory, so that a busy topic cannot displace the keys of other topics.
    fn evict(&mut self, now: Mono) {
        while self.bytes > DEDUP_BYTES_MAX
            && let Some((_, topic)) = self.by_size.last()
            && let Some((until, id)) = self.shares[topic].by_expiry.first().copied()
        {
            let keys = self.remove(id);
            // A key whose window has already ended does not count as evicted.
            if until > now {
                self.evicted += keys;
            }
        }
    }

    fn change_share(&mut self, topic: TopicId, change: impl FnOnce(&mut Share)) {
        let share = self.shares.entry(topic).or_default();
        self.by_size.remove(&(share.bytes, topic));
        self.bytes -= share.bytes;
        change(share);
        self.bytes += share.bytes;
        if share.bytes == 0 {
            self.shares.remove(&topic);
        } else {
            self.by_size.insert((share.bytes, topic));
        }
    }

    /// Removes a row, and returns how many receipts it had.
    fn remove(&mut self, id: u64) -> usize {
        let row = self
            .rows
            .remove(&id)
            .expect("the indexes name only rows that exist");

        for entry in row.index(id) {
            self.by_key.remove(&entry);
        }
        self.by_offset
            .remove(&(row.partition, row.receipts.base_offset, id));

        self.change_share(row.receipts.topic, |share| {
            share.bytes -= row.weight();
            share.by_expiry.remove(&(row.until, id));
        });
        self.removed.push(id);
        row.receipts.list.len()
    }

    /// Removes the receipts whose deduplication window has ended. Does nothing if the last sweep
    /// was less than `SWEEP_MS` ago.
    pub(super) fn sweep(&mut self, now: Mono) {
        if self.rows.is_empty() || now < self.sweep_at {
            return;
        }
        self.sweep_at = now + SWEEP_MS;

        let expired = self
            .shares
            .values()
            .flat_map(|share| share.by_expiry.range(..=(now, u64::MAX)));
        let expired: Vec<_> = expired.map(|(_, id)| *id).collect();
        for id in expired {
            self.remove(id);
        }
    }

    /// Removes the receipts of a replica's batches at and above `to`.
    pub(super) fn truncate(&mut self, partition: TopicPartition, to: Offset) {
        let truncated: Vec<_> = self.within(partition, to..Offset::MAX).collect();
        for id in truncated {
            self.remove(id);
        }
    }

    /// Iterates over the ids of a partition's receipt rows. Includes only the rows whose batch
    /// starts within `offsets`.
    fn within(
        &self,
        partition: TopicPartition,
        offsets: Range<Offset>,
    ) -> impl Iterator<Item = u64> {
        self.by_offset
            .range((partition, offsets.start, 0)..(partition, offsets.end, 0))
            .map(|(.., id)| *id)
    }

    /// Returns a copy of the batch for sending to a follower. The copy carries the batch's
    /// unexpired idempotency key receipts, with the remaining time of their deduplication window.
    pub(super) fn attach(&self, now: Mono, partition: TopicPartition, batch: &Batch) -> Batch {
        let offsets = batch.base_offset()..batch.end_offset();
        let receipts = self.unexpired(now, partition, offsets);
        batch.clone().with_receipts(&receipts)
    }

    /// Returns the receipts for a follower whose log matches below `skipped`, and that is to continue
    /// after it. Returns `None` if there is nothing to send, and nothing for the follower to keep.
    pub(super) fn skipped(
        &self,
        now: Mono,
        partition: TopicPartition,
        skipped: Range<Offset>,
    ) -> Option<Skipped> {
        self.within(partition, 0..skipped.end).next()?;
        Some(Skipped {
            from: skipped.start,
            receipts: self.unexpired(now, partition, skipped),
        })
    }

    fn unexpired(
        &self,
        now: Mono,
        partition: TopicPartition,
        offsets: Range<Offset>,
    ) -> Vec<Receipts> {
        let rows = self.within(partition, offsets).map(|id| &self.rows[&id]);
        let live = rows.filter(|row| row.until > now).map(|row| Receipts {
            left_ms: u32::try_from(row.until - now).unwrap_or(u32::MAX),
            ..row.receipts.clone()
        });
        live.collect()
    }

    /// Iterates over the unexpired receipts of an idempotency key. A request may be split into
    /// several batches, called pieces. A piece is identified by the index of its first record in
    /// the request. Only the receipts of the pieces in `pieces` are returned.
    fn of_key(
        &self,
        now: Mono,
        key: KeyHash,
        pieces: RangeInclusive<u32>,
    ) -> impl Iterator<Item = (&Row, &Receipt)> {
        let first = (key, *pieces.start(), 0, 0);
        let last = (key, *pieces.end(), u64::MAX, u32::MAX);

        let entries = self.by_key.range(first..=last);
        entries.filter_map(move |(_, _, id, index)| {
            let row = self.rows.get(id).filter(|row| row.until > now)?;
            let receipt = row.receipts.list.get(*index as usize)?;
            Some((row, receipt))
        })
    }
}

/// Returns the receipt that the leader must issue when it appends a publisher's batch, or `None` if
/// the batch has no idempotency key.
pub(super) fn claim_of(batch: &Batch) -> Option<&Receipt> {
    batch.claim()?.list.first()
}

/// Returns the idempotency key receipts for `placed`. The leader built `placed` by merging the
/// publishers' batches, `parts`, and assigning offsets.
pub(super) fn issue<'a>(placed: &Batch, parts: impl Iterator<Item = &'a Batch>) -> Vec<Receipts> {
    // Group the receipts into rows, one for each topic, deduplication window and time.
    let mut lists = BTreeMap::<(TopicId, u32, i64), Vec<Receipt>>::new();
    let mut delta = 0;
    for part in parts {
        for claimed in part.receipts() {
            // An imported receipt keeps the time of the first publish.
            let time = match claimed.timestamp_ms {
                0 => placed.max_timestamp_ms(),
                imported => imported,
            };
            let list = lists
                .entry((claimed.topic, claimed.left_ms, time))
                .or_default();
            list.extend(claimed.list.iter().map(|receipt| Receipt {
                delta: delta + receipt.delta,
                ..*receipt
            }));
        }
        delta += part.count();
    }

    let base_offset = placed.base_offset();
    let rows = lists
        .into_iter()
        .map(|((topic, left_ms, timestamp_ms), list)| Receipts {
            topic,
            base_offset,
            timestamp_ms,
            left_ms,
            list: list.into(),
        });
    rows.collect()
}

impl Replicas {
    /// Looks up an idempotency key in this broker's in-sync replicas. Returns the fingerprint (a
    /// hash) of the request that used the key, and how that request was partitioned. Out-of-sync
    /// replicas are ignored, because they may hold records that will be truncated.
    pub fn find_key(&self, now: Mono, key: KeyHash) -> Option<KeyUse> {
        let is_in_sync = |row: &Row| {
            let entry = self.entry(row.partition);
            entry.is_some_and(|entry| entry.isr.contains(&self.config.me))
        };

        let mut known = self.receipts.of_key(now, key, 0..=u32::MAX);
        let (_, receipt) = known.find(|(row, _)| is_in_sync(row))?;
        Some(receipt.used)
    }

    /// Returns the unexpired receipts of the batches that start within `offsets`.
    pub fn receipts_within(
        &self,
        now: Mono,
        partition: TopicPartition,
        offsets: Range<Offset>,
    ) -> Vec<Receipts> {
        self.receipts.unexpired(now, partition, offsets)
    }

    /// Returns the numbers of remembered and evicted idempotency keys.
    pub fn key_counts(&self) -> KeyCounts {
        KeyCounts {
            remembered: self.receipts.by_key.len(),
            bytes: self.receipts.bytes,
            evicted: self.receipts.evicted,
        }
    }

    /// Stores those receipts of deleted records that an item carries and this replica lacks.
    pub(super) fn learn_skipped_keys(&mut self, item: &ReplicateItem) {
        let partition = item.partition;
        let (Some(skipped), Some(replica)) = (&item.skipped, self.replicas.get_mut(&partition))
        else {
            return;
        };

        // The item's first batch may begin before the leader's log start, and has its own receipts.
        let is_lacking = |receipts: &&Receipts| {
            let offset = receipts.base_offset;
            let first_held = || self.receipts.within(partition, offset..offset + 1).next();
            offset < item.from && first_held().is_none()
        };
        let lacking: Vec<_> = skipped.receipts.iter().filter(is_lacking).collect();
        for receipts in lacking {
            let stored = self.receipts.enter(self.now, partition, receipts.clone());
            let write = self.writes.stage(partition, &mut replica.log);
            write.receipts.push(stored);
        }
    }

    /// A publish with an idempotency key may span several partitions. Checks whether its records
    /// for `partition` are new or a duplicate. Rejects them if the key was already used for a
    /// different request, or for the same request with a different partitioning.
    pub(super) fn check_claim(&self, partition: TopicPartition, claim: &Receipt) -> Verdict {
        let mut same_piece = self
            .receipts
            .of_key(self.now, claim.key, claim.piece..=claim.piece);
        let stored = same_piece
            .find(|(row, receipt)| row.partition == partition && receipt.used == claim.used);
        if let Some((row, receipt)) = stored {
            return Verdict::Duplicate(Original {
                base_offset: row
                    .receipts
                    .base_offset
                    .saturating_add(receipt.delta.into()),
                timestamp_ms: row.receipts.timestamp_ms,
            });
        }

        match self.find_key(self.now, claim.key) {
            Some(_) if self.rules.without(Weakening::KeyReuseAccepted) => Verdict::New,
            Some(first) if first.fingerprint != claim.used.fingerprint => {
                Verdict::Refused(AppendError::KeyReused)
            }
            Some(first) if first.layout != claim.used.layout => {
                Verdict::Refused(AppendError::Repartitioned)
            }
            Some(_) | None => Verdict::New,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dedup::Layout;
    use crate::wire::admin::Partitioner;
    use uuid::Uuid;

    fn topic(number: u128) -> TopicId {
        TopicId(Uuid::from_u128(number))
    }

    /// Adds a row of a thousand receipts that share one idempotency key, and returns the key's
    /// hash. The key is `base_offset` as text.
    fn enter(table: &mut Table, topic: TopicId, base_offset: Offset) -> KeyHash {
        let key = KeyHash::new(topic, None, &base_offset.to_string());
        let used = KeyUse {
            fingerprint: 0,
            layout: Layout::new(Partitioner::Crc32c, 1),
        };
        let list = (0..1_000)
            .map(|piece| Receipt {
                key,
                used,
                piece,
                delta: piece,
            })
            .collect();
        let receipts = Receipts {
            topic,
            base_offset,
            timestamp_ms: 0,
            left_ms: 60_000,
            list,
        };
        table.enter(
            0,
            TopicPartition {
                topic,
                partition: 0,
            },
            receipts,
        );
        key
    }

    #[test]
    fn a_busy_topic_evicts_its_own_oldest_keys_and_expiry_frees_everything() {
        let mut table = Table::default();
        let quiet = enter(&mut table, topic(1), 0);
        let busy: Vec<_> = (0..530)
            .map(|row| enter(&mut table, topic(2), row * 1_000))
            .collect();
        let has = |key| table.of_key(0, key, 0..=0).next().is_some();
        assert_eq!([quiet, busy[0], busy[529]].map(has), [true, false, true]);
        assert!(table.bytes <= DEDUP_BYTES_MAX);
        assert_eq!(table.evicted + table.by_key.len(), 531_000);
        let evicted = table.evicted;
        table.sweep(60_000);
        assert_eq!(
            (table.bytes, table.evicted, table.removed.len()),
            (0, evicted, 531)
        );
        assert!(table.by_key.is_empty() && table.by_offset.is_empty() && table.shares.is_empty());
    }
}
