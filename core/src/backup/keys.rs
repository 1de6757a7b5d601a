//! Carries idempotency keys to another topic, beside the records that they belong to.
//!
//! Keys are hashed with the id of the first topic in a line of copies, its *key space*. An exported
//! [`Receipts`] has that id as its topic, and its window counts from its timestamp.

use crate::dedup::{Receipt, Receipts};
use crate::ids::{Offset, TopicId};
use crate::record::Batch;
use std::ops::Range;

/// The receipts of a part of a log, in their exported form.
#[derive(Debug, Default)]
pub struct ExportedKeys {
    /// Sorted by the offset of the first record.
    keys: Vec<Key>,
}

#[derive(Debug)]
struct Key {
    offset: Offset,
    space: TopicId,
    timestamp_ms: i64,
    window_ms: u32,
    receipt: Receipt,
}

impl ExportedKeys {
    /// `space_of` returns a topic's key space, unless the topic was deleted.
    pub fn new(
        stored: &[Receipts],
        space_of: impl Fn(TopicId) -> Option<TopicId>,
        now_ms: i64,
    ) -> Self {
        let mut keys = Vec::new();
        for row in stored {
            let Some(space) = space_of(row.topic) else {
                continue;
            };
            let age_ms = now_ms.saturating_sub(row.timestamp_ms);
            let window_ms = u32::try_from(age_ms + i64::from(row.left_ms)).unwrap_or_default();
            keys.extend(row.list.iter().map(|receipt| Key {
                offset: row.base_offset + u64::from(receipt.delta),
                space,
                timestamp_ms: row.timestamp_ms,
                window_ms,
                receipt: Receipt {
                    key: receipt.key.moved(row.topic, space),
                    ..*receipt
                },
            }));
        }
        keys.sort_by_key(|key| key.offset);
        Self { keys }
    }

    /// Returns the receipts of the records at `offsets`, with deltas from their start.
    pub fn of(&self, offsets: Range<Offset>) -> Vec<Receipts> {
        let before = |offset| self.keys.partition_point(|key| key.offset < offset);
        let keys = &self.keys[before(offsets.start)..before(offsets.end)];
        let placed = |key: &Key| Receipt {
            delta: u32::try_from(key.offset - offsets.start).expect("within one batch"),
            ..key.receipt
        };

        let row = |key: &Key| (key.space, key.timestamp_ms, key.window_ms);
        keys.chunk_by(|one, next| row(one) == row(next))
            .map(|alike| Receipts {
                topic: alike[0].space,
                base_offset: 0,
                timestamp_ms: alike[0].timestamp_ms,
                left_ms: alike[0].window_ms,
                list: alike.iter().map(placed).collect(),
            })
            .collect()
    }

    /// Returns the batch with the receipts of its records.
    pub fn attach(&self, batch: Batch) -> Batch {
        let receipts = self.of(batch.base_offset()..batch.end_offset());
        batch.with_receipts(&receipts)
    }
}

/// Converts the exported receipts of a batch for `topic`, and drops the expired ones.
pub fn adopted(batch: Batch, topic: TopicId, now_ms: i64) -> Batch {
    let adopt = |exported: &Receipts| {
        let age_ms = now_ms.saturating_sub(exported.timestamp_ms).max(0);
        let left_ms = exported.left_ms.checked_sub(age_ms.try_into().ok()?)?;
        let inside = exported.list.iter().filter(|it| it.delta < batch.count());
        let moved = inside.map(|receipt| Receipt {
            key: receipt.key.moved(exported.topic, topic),
            ..*receipt
        });
        Some(Receipts {
            topic,
            base_offset: 0,
            timestamp_ms: exported.timestamp_ms.max(1),
            left_ms,
            list: moved.collect(),
        })
    };
    let receipts: Vec<_> = batch.receipts().iter().filter_map(adopt).collect();
    batch.with_receipts(&receipts)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::dedup::{KeyHash, KeyUse, Layout};
    use crate::ids::LeaderEpoch;
    use crate::record::{BatchBuilder, ValueKind};
    use crate::wire::admin::Partitioner;

    #[test]
    fn a_key_follows_its_record_through_a_line_of_copies_until_it_expires() {
        let [first, second, third] = [1, 2, 3].map(|id| TopicId(uuid::Uuid::from_u128(id)));
        let original = KeyHash::new(first, None, "key");
        let receipt = Receipt {
            key: original.moved(first, second),
            used: KeyUse {
                fingerprint: 1,
                layout: Layout::new(Partitioner::default(), 1),
            },
            piece: 0,
            delta: 2,
        };
        let stored = Receipts {
            topic: second,
            base_offset: 10,
            timestamp_ms: 5,
            left_ms: 1_000,
            list: [receipt].into(),
        };
        let exported = ExportedKeys::new(&[stored], |_| Some(first), 2_000);
        let batch = |offset| {
            let mut builder = BatchBuilder::new();
            builder.push(None, b"", ValueKind::None, b"");
            exported.attach(builder.build(offset, LeaderEpoch(1), 5).unwrap())
        };

        assert!(batch(11).receipts().is_empty());
        assert!(adopted(batch(12), third, 3_001).receipts().is_empty());
        let copy = adopted(batch(12), third, 2_400);
        let [Receipts { left_ms, list, .. }] = copy.receipts() else {
            panic!("{copy:?}");
        };
        let key = original.moved(first, third);
        assert_eq!((*left_ms, list[0].key, list[0].delta), (600, key, 0));
        assert!(key != original && key.turn() == original.turn());
    }
}
