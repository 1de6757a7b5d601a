//! Describes the Kafka producers that a partition has state for, as shown to administrators.

use crate::ids::Offset;
use crate::partition::ProducerBatch;
use crate::record::transaction::ProducerEpoch;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// One Kafka producer in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActiveProducer {
    /// The producer's id and newest epoch.
    pub producer: ProducerEpoch,
    /// The sequence number of the last record that the producer wrote in its newest epoch.
    pub last_sequence: Option<u32>,
    /// When the producer's last batch or marker was appended, in milliseconds since 1970, or −1 if
    /// that is no longer known.
    pub last_timestamp_ms: i64,
    /// Whether one of the producer's transactions has ended in this partition.
    pub has_marker: bool,
    /// The first offset of the producer's open transaction.
    pub open_since: Option<Offset>,
}

impl ActiveProducer {
    /// Returns one entry per Kafka producer. The entries are built from `last_batches`, which holds
    /// each producer's last batch and last transaction marker, and from the `open` transactions.
    pub fn all(
        mut last_batches: Vec<ProducerBatch>,
        open: impl Iterator<Item = (ProducerEpoch, Offset)>,
    ) -> Vec<Self> {
        let new = |producer| Self {
            producer,
            last_sequence: None,
            last_timestamp_ms: -1,
            has_marker: false,
            open_since: None,
        };
        let mut all = BTreeMap::new();
        last_batches.sort_by_key(|batch| batch.base_offset);
        for ProducerBatch {
            producer,
            count,
            timestamp_ms,
            ..
        } in last_batches
        {
            let Some(id) = producer.kafka_number() else {
                continue;
            };
            let writer = ProducerEpoch {
                id,
                epoch: producer.epoch,
            };
            let it = all.entry(id).or_insert(new(writer));
            it.last_sequence = match producer.is_of_markers() {
                true => it.last_sequence.filter(|_| it.producer == writer),
                // Kafka's sequence numbers have 31 bits, and wrap around.
                false => {
                    Some(producer.first_sequence.wrapping_add(count).wrapping_sub(1) & 0x7fff_ffff)
                }
            };
            it.producer = writer;
            it.last_timestamp_ms = timestamp_ms;
            it.has_marker |= producer.is_of_markers();
        }
        for (producer, first_offset) in open {
            let it = all.entry(producer.id).or_insert(new(producer));
            it.producer = producer;
            it.open_since = Some(first_offset);
        }
        all.into_values().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::Producer;
    use uuid::Uuid;

    #[test]
    fn a_producer_and_its_markers_are_one_entry() {
        let batch = |id, epoch, base_offset: u64| ProducerBatch {
            producer: Producer {
                id,
                epoch,
                first_sequence: 10,
            },
            count: 5,
            base_offset,
            timestamp_ms: base_offset.cast_signed(),
        };
        let batches = vec![
            batch(Producer::markers_id(1), 4, 20),
            batch(Producer::kafka_id(1), 3, 10),
            batch(Producer::markers_id(2), 0, 30),
            batch(Producer::kafka_id(2), 0, 40),
            batch(Producer::kafka_id(3), 0, 50),
            batch(Uuid::from_u128(4), 0, 60),
        ];
        let all = ActiveProducer::all(
            batches,
            [(ProducerEpoch { id: 2, epoch: 0 }, 35)].into_iter(),
        );
        let fields = |it: ActiveProducer| {
            let ProducerEpoch { id, epoch } = it.producer;
            (
                id,
                epoch,
                it.last_sequence,
                it.last_timestamp_ms,
                it.has_marker,
                it.open_since,
            )
        };
        assert_eq!(
            Vec::from_iter(all.into_iter().map(fields)),
            [
                (1, 4, None, 20, true, None),
                (2, 0, Some(14), 40, true, Some(35)),
                (3, 0, Some(14), 50, false, None)
            ]
        );
    }
}
