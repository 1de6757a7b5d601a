//! The invariants of the consumer group, checked against its committed state:
//! - G1: each partition has one owner. Only the owner moves the committed offset, and only forward.
//! - G2: an offset commit is acknowledged only after it is committed to the log.
//! - G3: every partition is assigned to a live member.

use super::{Checked, ensure};
use crate::sim::checks::logs::Extended;
use pubsub_core::ids::{TopicId, TopicPartition};
use pubsub_core::invariants::Invariant;
use pubsub_core::record::{Batch, ValueKind};
use serde_json::Value;
use std::collections::BTreeMap;

/// The member that owns a partition, and may therefore commit its offsets.
#[derive(Clone, Debug)]
struct Owner {
    name: String,
    since: u64,
}

/// The committed state of the consumer group. A simulation run has only one such group.
#[derive(Debug, Default)]
pub struct GroupChecks {
    epoch: u64,
    owners: BTreeMap<TopicPartition, Owner>,
    /// The committed offset of each partition.
    positions: BTreeMap<TopicPartition, i64>,
    /// The history of offset commits, keyed by partition and offset. For each commit of that
    /// offset, the value lists the partition's owner and the group epoch.
    commits: BTreeMap<(TopicPartition, i64), Vec<(Owner, u64)>>,
}

impl GroupChecks {
    /// Processes newly committed records of the internal topic that stores the group's state.
    ///
    /// # Errors
    /// Fails if a partition has two owners, or if the group epoch or a committed offset decreases
    /// (G1). Also fails if a partition is not assigned to a member of the group (G3).
    pub fn committed(&mut self, extended: &Extended) -> Checked {
        for record in extended.batches.iter().flat_map(Batch::records) {
            let Ok(key) = std::str::from_utf8(record.key.unwrap_or_default()) else {
                continue;
            };
            let value =
                (record.kind != ValueKind::None).then(|| serde_json::from_slice(record.value).ok());
            if key.starts_with("g/") {
                self.members(value.flatten().unwrap_or_default())?;
            } else if let (Some((topic, partition)), Some(Some(value))) = (
                key.strip_prefix("o/readers/")
                    .and_then(|place| place.split_once('/')),
                value,
            ) {
                let partition = place(topic, partition);
                self.position(partition, &value)?;
            }
        }
        Ok(())
    }

    fn members(&mut self, group: Value) -> Checked {
        self.owners.clear();
        if let Some(epoch) = group["group_epoch"].as_u64() {
            let before = std::mem::replace(&mut self.epoch, epoch);
            ensure(epoch >= before, Invariant::G1, || {
                format!("the group's epoch {before} became {epoch}")
            })?;
        }
        for (topic, sharing) in group["topics"].as_object().into_iter().flatten() {
            for partition in 0..sharing["partitions"].as_u64().unwrap_or_default() {
                let target = sharing["target"][partition.to_string()].as_str();
                let is_member = target.is_some_and(|name| sharing["members"].get(name).is_some());
                ensure(is_member, Invariant::G3, || {
                    format!(
                        "partition {partition} of {topic} is meant for {target:?}, which is no member: {group}"
                    )
                })?;
            }
            for (name, member) in sharing["members"].as_object().into_iter().flatten() {
                for (partition, since) in member["assigned"].as_object().into_iter().flatten() {
                    let owner = Owner {
                        name: name.clone(),
                        since: since.as_u64().unwrap_or_default(),
                    };
                    let other = self.owners.insert(place(topic, partition), owner);
                    ensure(other.is_none(), Invariant::G1, || {
                        format!("{name} and {other:?} own partition {partition}: {group}")
                    })?;
                }
            }
        }
        Ok(())
    }

    fn position(&mut self, partition: TopicPartition, value: &Value) -> Checked {
        let offset = value["offset"].as_i64().unwrap_or(-1);
        let before = self.positions.insert(partition, offset).unwrap_or(-1);
        ensure(offset >= before, Invariant::G1, || {
            format!("position {before} of partition {partition} was set back to {offset}")
        })?;
        if let Some(owner) = self.owners.get(&partition) {
            let entry = self.commits.entry((partition, offset)).or_default();
            entry.push((owner.clone(), self.epoch));
        }
        Ok(())
    }

    /// Returns the committed offset of a partition, or −1 if no offset has been committed.
    pub fn position_of(&self, partition: TopicPartition) -> i64 {
        self.positions.get(&partition).copied().unwrap_or(-1)
    }

    /// Checks an offset commit that was acknowledged to a member.
    ///
    /// # Errors
    /// Fails if the offset is not committed to the log (G2), or if the member no longer owned the
    /// partition (G1).
    pub fn acknowledged(
        &self,
        name: &str,
        member_epoch: u64,
        partition: TopicPartition,
        offset: i64,
    ) -> Checked {
        let position = self.position_of(partition);
        ensure(position >= offset, Invariant::G2, || {
            format!("{offset} of partition {partition} was acknowledged, {position} is committed")
        })?;
        let taken = self.commits.get(&(partition, offset)).into_iter().flatten();
        let own = taken.clone().any(|(owner, epoch)| {
            owner.name == name && (owner.since..=*epoch).contains(&member_epoch)
        });
        ensure(own, Invariant::G1, || {
            let taken: Vec<_> = taken.collect();
            format!(
                "{offset} of partition {partition} was taken from {name} in {member_epoch}, owned by {taken:?}"
            )
        })
    }
}

fn place(topic: &str, partition: &str) -> TopicPartition {
    let topic = TopicId(topic.parse().expect("group records name topics by id"));
    TopicPartition {
        topic,
        partition: partition.parse().expect("a partition number"),
    }
}
