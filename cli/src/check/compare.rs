//! Comparing replicas side by side. This module does no IO.

use pubsub_core::ids::{BrokerId, Offset};
use pubsub_core::wire::client::{Polled, ReadRecord};
use serde::Serialize;
use std::collections::{BTreeMap, VecDeque};
use std::fmt;

/// Maximum number of characters of a value that are shown.
const SHOWN_MAX: usize = 60;

/// One replica, with the records that were read from it and not compared yet.
#[derive(Debug)]
pub(super) struct Replica {
    /// The broker that holds the replica.
    pub(super) broker: BrokerId,
    records: VecDeque<ReadRecord>,
    next: Offset,
    high_watermark: Offset,
    compared: bool,
}

impl Replica {
    /// Creates a replica from which nothing has been read yet.
    pub(super) fn new(broker: BrokerId) -> Self {
        Self {
            broker,
            records: VecDeque::new(),
            next: 0,
            high_watermark: 0,
            compared: false,
        }
    }

    /// Returns whether everything that was read has been compared.
    pub(super) fn needs_more(&self) -> bool {
        self.records.is_empty()
    }

    /// Returns the offset at which the next read from this replica starts.
    pub(super) fn next(&self) -> Offset {
        self.next
    }

    /// Returns the end offset of the records that are known to be readable from this replica.
    /// Normally this is its high watermark. If the last read returned no records, it is the current
    /// read position instead, even if the high watermark is higher.
    pub(super) fn end(&self) -> Offset {
        if self.records.is_empty() {
            self.next
        } else {
            self.next.max(self.high_watermark)
        }
    }

    /// Queues a page of records that was read from this replica for comparison. Returns whether the
    /// page advanced the read position.
    pub(super) fn extend(&mut self, page: Polled) -> bool {
        let before = self.next;
        self.high_watermark = self.high_watermark.max(page.high_watermark);
        let last = page.records.last().map_or(0, |record| record.offset + 1);
        self.next = self.next.max(page.next_offset).max(last);
        self.records.extend(page.records);
        self.next > before
    }

    fn first(&self) -> Option<Offset> {
        self.records.front().map(|record| record.offset)
    }
}

/// The reason why a partition's replicas could not be confirmed as identical.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub(super) enum Finding {
    /// Two replicas differ.
    Difference(Difference),
    /// A replica can't be read.
    Unreadable {
        /// The broker that holds the unreadable replica.
        broker: BrokerId,
        /// The first offset that can't be read.
        offset: Offset,
        /// The error from the broker or the connection.
        reason: String,
    },
}

/// The first difference found between two replicas of a partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Difference {
    pub(super) offset: Offset,
    /// The field that differs: `offset`, `timestamp`, `key`, `headers` or `value`.
    pub(super) field: &'static str,
    /// The broker with the first of the two differing replicas.
    pub(super) left: BrokerId,
    /// A description of what `left` holds.
    pub(super) left_holds: String,
    /// The broker with the second of the two differing replicas.
    pub(super) right: BrokerId,
    /// A description of what `right` holds.
    pub(super) right_holds: String,
}

impl Difference {
    /// Returns the difference for an in-sync replica that lacks records.
    pub(super) fn behind(broker: BrokerId, holds_below: Offset, end: Offset) -> Self {
        Self {
            offset: holds_below,
            field: "offset",
            left: broker,
            left_holds: format!(
                "only offsets below {holds_below}, although it is listed as in sync"
            ),
            right: broker,
            right_holds: format!("other replicas hold all offsets below {end}"),
        }
    }
}

impl Difference {
    fn missing(broker: BrokerId, offset: Offset) -> Self {
        Self {
            offset,
            field: "offset",
            left: broker,
            left_holds: format!("no record at offset {offset}"),
            right: broker,
            right_holds: "another replica has that record, and compaction cannot have removed it, \
                because no newer record has its key"
                .to_owned(),
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Difference(found) if found.left == found.right => {
                write!(
                    f,
                    "broker {} holds {}; {}",
                    found.left, found.left_holds, found.right_holds
                )
            }
            Self::Difference(found) => write!(
                f,
                "two replicas disagree about the record at offset {}: its {} field differs: \
                 broker {} has {}, but broker {} has {}",
                found.offset,
                found.field,
                found.left,
                found.left_holds,
                found.right,
                found.right_holds
            ),
            Self::Unreadable {
                broker,
                offset,
                reason,
            } => {
                write!(
                    f,
                    "can't read broker {broker}'s replica from offset {offset} onward: {reason}"
                )
            }
        }
    }
}

/// Tracks the records that some replica of a compacted topic lacks. Each replica compacts
/// independently, so a missing record is legitimate if a newer record with the same key follows.
#[derive(Debug, Default)]
pub(super) struct Superseded {
    /// Maps a broker and a record key to the offset of a record that this broker lacks but another
    /// replica has. The entry is removed when a newer record or tombstone with that key is found.
    /// Any entry that remains at the end is a real difference.
    owed: BTreeMap<(BrokerId, String), Offset>,
}

impl Superseded {
    /// Skips the record at `offset`, which only some replicas have. Unless the record is a
    /// tombstone, notes that each replica without it must have a newer record with the same key.
    /// Fails if the record has no key, because compaction cannot explain its absence.
    fn pass_over(&mut self, replicas: &mut [Replica], offset: Offset) -> Result<(), Difference> {
        let has = |replica: &&Replica| replica.first() == Some(offset);
        let holder = replicas.iter().find(has).expect("one has the lowest");
        let record = holder.records.front().expect("it has a first record");
        let keyed = record.key.is_some();
        let deletes = record.value.get() == "null";
        let key = key(record);
        for replica in replicas.iter_mut() {
            let place = (replica.broker, key.clone());
            if replica.first() == Some(offset) {
                replica.records.pop_front();
                self.owed.remove(&place);
            } else if !keyed {
                return Err(Difference::missing(replica.broker, offset));
            } else if deletes {
                self.owed.remove(&place);
            } else {
                self.owed.insert(place, offset);
            }
        }
        Ok(())
    }

    fn settle(&mut self, replicas: &[Replica]) {
        if self.owed.is_empty() {
            return;
        }
        for replica in replicas {
            if let Some(record) = replica.records.front() {
                self.owed.remove(&(replica.broker, key(record)));
            }
        }
    }

    /// Returns the first missing record that compaction cannot explain, because no newer record has
    /// the same key.
    pub(super) fn left(self) -> Option<Difference> {
        let first = self.owed.into_iter().min_by_key(|(_, offset)| *offset);
        first.map(|((broker, _), offset)| Difference::missing(broker, offset))
    }
}

/// Compares the replicas' queued records offset by offset, until one replica has no queued records
/// left. Returns the number of offsets at which the records were identical.
///
/// Replicas may start at different offsets, because each deletes old records independently. Records
/// below the highest log start are therefore skipped at the beginning.
pub(super) fn step(
    replicas: &mut [Replica],
    mut superseded: Option<&mut Superseded>,
) -> Result<u64, Difference> {
    let mut alike = 0;
    loop {
        let Some(firsts) = replicas
            .iter()
            .map(Replica::first)
            .collect::<Option<Vec<Offset>>>()
        else {
            return Ok(alike);
        };
        let Some(highest) = firsts.iter().copied().max() else {
            return Ok(alike);
        };
        let beginning = replicas.iter().all(|replica| !replica.compared);
        if firsts.iter().any(|first| *first != highest) {
            if let Some(superseded) = &mut superseded {
                superseded.pass_over(replicas, firsts.into_iter().min().unwrap_or(highest))?;
                continue;
            }
            if !beginning {
                return Err(missing(replicas, &firsts));
            }
            for replica in replicas.iter_mut() {
                while replica.first().is_some_and(|first| first < highest) {
                    replica.records.pop_front();
                }
            }
            continue;
        }
        let (left, others) = replicas
            .split_first()
            .expect("there are records, so there are replicas");
        for right in others {
            if let Some(difference) = differ(left, right) {
                return Err(difference);
            }
        }
        if let Some(superseded) = &mut superseded {
            superseded.settle(replicas);
        }
        for replica in replicas.iter_mut() {
            replica.records.pop_front();
            replica.compared = true;
        }
        alike += 1;
    }
}

fn missing(replicas: &[Replica], firsts: &[Offset]) -> Difference {
    let lowest = firsts.iter().copied().min().expect("there are replicas");
    let holder = replicas
        .iter()
        .find(|replica| replica.first() == Some(lowest))
        .expect("one has the lowest");
    let lacking = replicas
        .iter()
        .find(|replica| replica.first() != Some(lowest))
        .expect("not all have it");
    Difference {
        offset: lowest,
        field: "offset",
        left: holder.broker,
        left_holds: "a record".to_owned(),
        right: lacking.broker,
        right_holds: "no record".to_owned(),
    }
}

fn differ(left: &Replica, right: &Replica) -> Option<Difference> {
    let a = left.records.front()?;
    let b = right.records.front()?;
    let fields = [
        ("timestamp", a.ts_ms.to_string(), b.ts_ms.to_string()),
        ("key", key(a), key(b)),
        (
            "headers",
            a.headers.get().to_owned(),
            b.headers.get().to_owned(),
        ),
        ("value", value(a), value(b)),
    ];
    let (field, left_holds, right_holds) = fields.into_iter().find(|(_, a, b)| a != b)?;
    let shown = |text: String| text.chars().take(SHOWN_MAX).collect();
    Some(Difference {
        offset: a.offset,
        field,
        left: left.broker,
        left_holds: shown(left_holds),
        right: right.broker,
        right_holds: shown(right_holds),
    })
}

fn key(record: &ReadRecord) -> String {
    let encoding = if record.key_encoding.is_some() {
        "bytes "
    } else {
        ""
    };
    record
        .key
        .as_ref()
        .map_or("no key".to_owned(), |key| format!("{encoding}{key:?}"))
}

fn value(record: &ReadRecord) -> String {
    let encoding = if record.value_encoding.is_some() {
        "bytes "
    } else {
        ""
    };
    format!("{encoding}{}", record.value)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn replica(broker: u32, records: &[(Offset, &str)]) -> Replica {
        let records: Vec<ReadRecord> = records
            .iter()
            .map(|(offset, value)| {
                let json = format!(
                    r#"{{"partition":0,"offset":{offset},"ts_ms":1,"key":null,"value":{value:?},"headers":{{}}}}"#
                );
                serde_json::from_str(&json).unwrap()
            })
            .collect();
        let next = records.last().map_or(0, |record| record.offset + 1);
        let mut replica = Replica::new(BrokerId(broker));
        replica.next = next;
        replica.high_watermark = next;
        replica.records = records.into();
        replica
    }

    #[test]
    fn equal_replicas_are_alike_at_every_offset() {
        let mut replicas = [
            replica(1, &[(0, "a"), (1, "b")]),
            replica(2, &[(0, "a"), (1, "b")]),
        ];
        assert_eq!(step(&mut replicas, None), Ok(2));
        assert!(replicas.iter().all(Replica::needs_more));
    }

    #[test]
    fn the_first_difference_is_named_with_both_sides() {
        let mut replicas = [
            replica(1, &[(0, "a"), (1, "b")]),
            replica(2, &[(0, "a"), (1, "x")]),
        ];
        let found = step(&mut replicas, None).unwrap_err();
        assert_eq!(
            (found.offset, found.field, found.left.0, found.right.0),
            (1, "value", 1, 2)
        );
        assert_eq!(
            (found.left_holds.as_str(), found.right_holds.as_str()),
            ("\"b\"", "\"x\"")
        );
    }

    #[test]
    fn a_hole_is_a_difference_but_a_later_begin_is_not() {
        let mut holed = [
            replica(1, &[(0, "a"), (1, "b"), (2, "c")]),
            replica(2, &[(0, "a"), (2, "c")]),
        ];
        let found = step(&mut holed, None).unwrap_err();
        assert_eq!(
            (found.offset, found.field, found.right),
            (1, "offset", BrokerId(2))
        );
        let mut trimmed = [
            replica(1, &[(0, "a"), (1, "b"), (2, "c")]),
            replica(2, &[(2, "c")]),
        ];
        assert_eq!(step(&mut trimmed, None), Ok(1));
    }

    #[test]
    fn in_a_compacted_topic_only_the_newest_record_of_each_key_must_be_everywhere() {
        let keyed = |broker, records: &[(Offset, &str)]| {
            let mut replica = replica(broker, records);
            let keys = records.iter().map(|(_, text)| text[..1].to_owned());
            replica
                .records
                .iter_mut()
                .zip(keys)
                .for_each(|(record, key)| record.key = Some(key));
            replica
        };
        let whole = [(0, "a1"), (1, "b1"), (2, "a2"), (3, "c1")];
        let compare = |compacted: &[(Offset, &str)]| {
            let mut replicas = [keyed(1, &whole), keyed(2, compacted)];
            let mut superseded = Superseded::default();
            let alike = step(&mut replicas, Some(&mut superseded)).map_err(|found| found.offset)?;
            superseded
                .left()
                .map_or(Ok(alike), |found| Err(found.offset))
        };
        assert_eq!(compare(&[(1, "b1"), (2, "a2"), (3, "c1")]), Ok(3));
        assert_eq!(compare(&[(2, "a2"), (3, "c1")]), Err(1), "b is gone");
        assert_eq!(compare(&[(1, "b1"), (3, "c1")]), Err(2));
        assert_eq!(compare(&[(1, "b1"), (2, "a9"), (3, "c1")]), Err(2));
    }

    #[test]
    fn a_replica_with_fewer_records_is_waited_for() {
        let mut replicas = [replica(1, &[(0, "a"), (1, "b")]), replica(2, &[(0, "a")])];
        assert_eq!(step(&mut replicas, None), Ok(1));
        assert!(!replicas[0].needs_more() && replicas[1].needs_more());
        assert_eq!((replicas[0].end(), replicas[1].end()), (2, 1));
    }
}
