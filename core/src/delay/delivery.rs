//! Builds the batches in which due delayed records are published to their destination topic.

use super::records::{Claim, Waiting, built};
use crate::record::{Batch, BatchBuilder, Producer};
use std::collections::BTreeMap;

/// Builds the batches that deliver the delayed records listed in a claim, one batch for each
/// destination partition. A claim is the log entry that commits the scheduler to delivering those
/// records. `waiting` holds the delayed records themselves.
///
/// Records go to the partition that was chosen when they were published. The exception is that
/// keyed records are partitioned again if the topic has gained partitions.
pub fn batches(Claim { to, intent, .. }: &Claim, waiting: &[Waiting]) -> BTreeMap<u32, Batch> {
    let mut shares: BTreeMap<u32, BatchBuilder> = BTreeMap::new();
    for Waiting { wait, records, .. } in waiting {
        // Keep the original partition, unless the records were partitioned by key and the topic has
        // gained partitions since.
        //
        // `before` is the partition count at publish time, and `intent.partitions` is the count
        // when delivery began. The latter can even be lower, if it came from outdated metadata.
        if wait
            .keyed_among
            .is_none_or(|before| before >= intent.partitions)
        {
            shares.entry(to.partition).or_default().append(records);
            continue;
        }
        for record in records.records() {
            let by_key = record
                .key
                .map(|key| intent.partitioner.partition(key, intent.partitions));
            let share = shares.entry(by_key.unwrap_or(to.partition)).or_default();
            share.push(record.key, record.headers, record.kind, record.value);
        }
    }
    let signed = shares.into_iter().map(|(partition, mut share)| {
        share.producer(Producer {
            id: intent.producer,
            epoch: intent.epoch,
            first_sequence: 0,
        });
        (partition, built(share))
    });
    signed.collect()
}
