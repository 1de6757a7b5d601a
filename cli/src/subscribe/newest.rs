//! Finds the newest N records across several partitions, from the newest N of each partition.

use pubsub_core::ids::{BrokerId, Offset};
use pubsub_core::wire::client::ReadRecord;
use std::collections::BTreeMap;

/// The maximum number of records that can be requested. They are all held in memory.
pub(super) const COUNT_MAX: i64 = 10_000;

/// A record, and the replica that it came from.
pub(super) type Received = (Option<BrokerId>, ReadRecord);

/// The newest records received so far, ordered by timestamp, then by partition, and then by offset.
#[derive(Debug)]
pub(super) struct Newest {
    count: usize,
    records: BTreeMap<(i64, u32, Offset), Received>,
}

impl Newest {
    /// Keeps the newest `count` records.
    pub(super) fn new(count: u32) -> Self {
        Self {
            count: usize::try_from(count).expect("it was bounded"),
            records: BTreeMap::new(),
        }
    }

    /// Adds records, and then drops the oldest records until at most `count` remain.
    pub(super) fn add(&mut self, records: Vec<Received>) {
        let keyed = |one: Received| ((one.1.ts_ms, one.1.partition, one.1.offset), one);
        self.records.extend(records.into_iter().map(keyed));
        while self.records.len() > self.count {
            self.records.pop_first();
        }
    }

    /// Returns the records, oldest first.
    pub(super) fn into_records(self) -> Vec<Received> {
        self.records.into_values().collect()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn of_several_partitions_the_newest_records_stay_in_order_of_time() {
        let record = |partition: u32, offset: u64, ts_ms: i64| {
            let json = serde_json::json!({
                "partition": partition, "offset": offset, "ts_ms": ts_ms, "key": null, "value": 0, "headers": {},
            });
            (None, serde_json::from_value(json).unwrap())
        };
        let mut newest = Newest::new(3);
        newest.add(vec![record(0, 0, 10), record(0, 1, 40), record(0, 2, 50)]);
        newest.add(vec![record(1, 0, 20), record(1, 1, 45)]);
        let places: Vec<_> = newest
            .into_records()
            .iter()
            .map(|(_, record)| (record.partition, record.offset))
            .collect();
        assert_eq!(places, [(0, 1), (1, 1), (0, 2)]);
    }
}
