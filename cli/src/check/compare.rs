//! Comparing replicas side by side. This module does no IO.

use pubsub_core::ids::{BrokerId, Offset};
use pubsub_core::wire::client::{Polled, ReadRecord};
use serde::Serialize;
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, HashMap, VecDeque};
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
        self.high_watermark = self.high_watermark.max(page.high_watermark.unwrap_or(0));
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
    /// Returns the difference for an in-sync replica whose readable records end before another's.
    pub(super) fn behind(short: &Replica, long: &Replica) -> Self {
        Self {
            offset: short.end(),
            field: "offset",
            left: short.broker,
            left_holds: format!(
                "only offsets below {}, although it is listed as in sync",
                short.end()
            ),
            right: long.broker,
            right_holds: format!("offsets below {}", long.end()),
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Difference(found) if found.field == "offset" => write!(
                f,
                "two replicas disagree about the record at offset {}: broker {} has {}, but broker {} has {}",
                found.offset, found.left, found.left_holds, found.right, found.right_holds
            ),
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

/// What a reader of each replica of a compacted topic would know so far. Replicas compact
/// independently, so they must agree only on the newest record of each key that is not deleted.
#[derive(Debug, Default)]
pub(super) struct Tables {
    /// For each broker, the offset of each key's value. Keys may be long, so they are hashed.
    values: BTreeMap<BrokerId, HashMap<[u8; 16], Offset>>,
}

impl Tables {
    fn apply(&mut self, broker: BrokerId, record: &ReadRecord) {
        if record.key.is_none() {
            return;
        }
        let digest = Sha256::digest(key(record));
        let hash = digest[..16].try_into().expect("a digest has 32 bytes");
        let table = self.values.entry(broker).or_default();
        match record.value.get() {
            "null" => table.remove(&hash),
            _ => table.insert(hash, record.offset),
        };
    }

    /// Returns the first record that is its key's value in one of `replicas`, but not in another.
    /// Either of them may be wrong: the one may lack a tombstone or marker, or the other the record.
    pub(super) fn difference(&self, replicas: &[Replica]) -> Option<Difference> {
        let brokers = || replicas.iter().map(|replica| replica.broker);
        let value = |broker, hash: &[u8; 16]| self.values.get(&broker)?.get(hash).copied();

        let differing = brokers().flat_map(|left| {
            let table = self.values.get(&left).into_iter().flatten();
            table.filter_map(move |(hash, &offset)| {
                let right = brokers().find(|right| value(*right, hash) != Some(offset))?;
                Some((offset, left, right, value(right, hash)))
            })
        });
        let (offset, left, right, other) = differing.min()?;
        Some(Difference {
            offset,
            field: "offset",
            left,
            left_holds: "it as the value of its key".to_owned(),
            right,
            right_holds: other.map_or("no value for that key".to_owned(), |other| {
                format!("that key's value at offset {other}")
            }),
        })
    }
}

/// Compares the replicas' queued records offset by offset, as far as all replicas have been read.
/// Returns the number of offsets at which all have the same record. `tables` is for a compacted
/// topic.
///
/// Replicas may start at different offsets, because each deletes old records independently. Records
/// below the highest log start are therefore skipped at the beginning.
pub(super) fn step(
    replicas: &mut [Replica],
    mut tables: Option<&mut Tables>,
) -> Result<u64, Difference> {
    let mut alike = 0;
    while let Some(offset) = replicas.iter().filter_map(Replica::first).min()
        && replicas.iter().all(|replica| replica.next > offset)
    {
        let (holders, lacking): (Vec<&Replica>, Vec<&Replica>) = replicas
            .iter()
            .partition(|replica| replica.first() == Some(offset));
        let holder = holders[0];
        if let Some(difference) = holders[1..].iter().find_map(|other| differ(holder, other)) {
            return Err(difference);
        }

        let may_be_removed = match tables {
            Some(_) => holder.records[0].key.is_some(),
            None => !holder.compared,
        };
        if let Some(other) = lacking.first().filter(|_| !may_be_removed) {
            return Err(missing(offset, holder.broker, other.broker));
        }

        let is_everywhere = lacking.is_empty();
        alike += u64::from(is_everywhere);
        for replica in replicas.iter_mut() {
            replica.compared |= is_everywhere;
            let record = replica
                .records
                .pop_front_if(|record| record.offset == offset);
            if let (Some(tables), Some(record)) = (&mut tables, record) {
                tables.apply(replica.broker, &record);
            }
        }
    }
    Ok(alike)
}

fn missing(offset: Offset, holder: BrokerId, lacking: BrokerId) -> Difference {
    Difference {
        offset,
        field: "offset",
        left: holder,
        left_holds: "a record".to_owned(),
        right: lacking,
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

    /// Compares two compacted logs. A text is a key's letter and a value, or only the letter for a
    /// tombstone. A difference is returned as its offset, and the broker that has a value there.
    fn compare_compacted(logs: [&[(Offset, &str)]; 2]) -> Result<u64, (Offset, u32)> {
        let mut replicas = [replica(1, logs[0]), replica(2, logs[1])];
        for (replica, log) in replicas.iter_mut().zip(logs) {
            replica.next = 9;
            for (record, (_, text)) in replica.records.iter_mut().zip(log) {
                record.key = Some(text[..1].to_owned());
                if text.len() == 1 {
                    record.value = serde_json::from_str("null").unwrap();
                }
            }
        }

        let mut tables = Tables::default();
        step(&mut replicas, Some(&mut tables))
            .and_then(|alike| tables.difference(&replicas).map_or(Ok(alike), Err))
            .map_err(|found| (found.offset, found.left.0))
    }

    #[test]
    fn in_a_compacted_topic_only_the_newest_record_of_each_key_must_be_everywhere() {
        let whole = [(0, "a1"), (1, "b1"), (2, "a2"), (3, "c1")];
        let compare = |other: &[(Offset, &str)]| compare_compacted([&whole, other]);
        assert_eq!(compare(&[(1, "b1"), (2, "a2"), (3, "c1")]), Ok(3));
        assert_eq!(compare(&[(2, "a2"), (3, "c1")]), Err((1, 1)), "b is gone");
        assert_eq!(compare(&[(1, "b1"), (3, "c1")]), Err((2, 1)));
        assert_eq!(compare(&[(1, "b1"), (2, "a9"), (3, "c1")]), Err((2, 1)));
        assert_eq!(compare(&[(1, "b1"), (2, "a2")]), Err((3, 1)));
    }

    #[test]
    fn a_value_without_its_tombstone_is_a_difference() {
        let whole = [(0, "a1"), (1, "a"), (2, "b1")];
        let revived = [(0, "a1"), (2, "b1")];
        for removed in 0..=2 {
            let correct = &whole[removed..];
            assert_eq!(compare_compacted([correct, &revived]), Err((0, 2)));
            assert!(compare_compacted([correct, &whole]).is_ok());
        }
    }

    #[test]
    fn a_replica_with_fewer_records_is_waited_for() {
        let mut replicas = [replica(1, &[(0, "a"), (1, "b")]), replica(2, &[(0, "a")])];
        assert_eq!(step(&mut replicas, None), Ok(1));
        assert!(!replicas[0].needs_more() && replicas[1].needs_more());
        assert_eq!((replicas[0].end(), replicas[1].end()), (2, 1));
    }
}
