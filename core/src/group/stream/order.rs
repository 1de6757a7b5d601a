//! Merges a stream's partitions by the time of their records. After partitions are added, a key has
//! older records in one partition and newer ones in another.

use crate::ids::{Offset, TopicPartition};
use crate::record::Batch;
use std::collections::BTreeMap;

/// What one read has returned for a partition.
pub struct Read<'a> {
    pub at: TopicPartition,
    pub from: Offset,
    pub batches: &'a [Batch],
    /// Whether the partition has records after `batches`.
    pub has_more: bool,
}

/// The times that a stream has seen, so that it need not read every partition for every chunk.
#[derive(Default)]
pub struct TimeOrder {
    /// For each batch of a partition's last read: the offset from which it is the next, and its time.
    seen: BTreeMap<TopicPartition, Vec<(Offset, i64)>>,
}

impl TimeOrder {
    /// Returns a time that no record from `offset` on precedes. A stream makes progress if it reads
    /// the partition with the lowest such time.
    pub fn oldest_ms(&self, at: TopicPartition, offset: Offset) -> i64 {
        let mut seen = self.seen.get(&at).into_iter().flatten();
        seen.rfind(|(from, _)| *from <= offset)
            .map_or(i64::MIN, |(_, ms)| *ms)
    }

    /// Returns the batches that no unread record precedes, oldest first, each with the index of its
    /// read. A partition that is not among `reads` holds nothing back.
    pub fn merge<'a>(&mut self, reads: &[Read<'a>]) -> Vec<(usize, &'a Batch)> {
        let mut horizon_ms = i64::MAX;
        let mut timed = Vec::new();

        for (index, read) in reads.iter().enumerate() {
            let mut from = read.from;
            let mut ms = self.oldest_ms(read.at, from);
            let mut seen = Vec::new();
            for batch in read.batches {
                // Offsets keep their order even if a leader's clock went back.
                ms = ms.max(batch.base_timestamp_ms());
                seen.push((from, ms));
                timed.push((ms, index, batch));
                from = batch.end_offset();
            }

            if !seen.is_empty() {
                self.seen.insert(read.at, seen);
            }
            if read.has_more {
                horizon_ms = horizon_ms.min(ms);
            }
        }

        timed.retain(|(ms, ..)| *ms <= horizon_ms);
        timed.sort_by_key(|(ms, ..)| *ms);
        timed
            .into_iter()
            .map(|(_, index, batch)| (index, batch))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::ids::{LeaderEpoch, TopicId};
    use crate::search::placeholder;
    use proptest::collection::vec;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn short_reads_and_chunks_deliver_everything_by_time(
            partitions in vec(0..4_usize, 0..60),
            read_max in 1..5_usize,
            chunk_max in 1..5_usize,
        ) {
            let mut logs = vec![Vec::new(); 4];
            for (ms, partition) in (0..).zip(&partitions) {
                let log = &mut logs[*partition];
                log.push(placeholder(log.len() as Offset, ms, LeaderEpoch(1)));
            }
            let topic = TopicId(uuid::Uuid::nil());
            let at = |index: usize| TopicPartition { topic, partition: index.try_into().unwrap() };

            let (mut order, mut next, mut delivered) = (TimeOrder::default(), [0; 4], Vec::new());
            for _ in 0..2 * partitions.len() {
                let behind = (0..4).filter(|index| next[*index] < logs[*index].len());
                let oldest = behind.min_by_key(|it| order.oldest_ms(at(*it), next[*it] as Offset));
                let reads = [0, 1, 2, 3].map(|index| {
                    let unread = &logs[index][next[index]..];
                    let count = if oldest == Some(index) { read_max.min(unread.len()) } else { 0 };
                    let (from, has_more) = (next[index] as Offset, count < unread.len());
                    Read { at: at(index), from, batches: &unread[..count], has_more }
                });
                for (index, _) in order.merge(&reads).into_iter().take(chunk_max) {
                    next[index] += 1;
                    delivered.push(index);
                }
            }
            prop_assert_eq!(delivered, partitions);
        }
    }
}
