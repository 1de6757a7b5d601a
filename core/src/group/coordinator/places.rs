//! A look at how far all groups of a coordinator are.

use super::Groups;
use crate::group::work::OpenRecords;
use crate::ids::{GroupId, Offset, TopicPartition};
use std::collections::BTreeMap;

/// How far each group is in all that it reads or has read.
pub type Places = BTreeMap<GroupId, BTreeMap<TopicPartition, Standing>>;

/// How far a group is in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Standing {
    /// Offset of the last finished record (−1: none); where records are finished out of order, their number less one.
    pub finished: i64,
    /// Records that workers took one by one.
    pub open: OpenRecords,
    /// The first record that is not finished, if the group takes them one by one.
    pub oldest: Option<Offset>,
}

impl From<i64> for Standing {
    fn from(finished: i64) -> Self {
        Self { finished, open: OpenRecords::default(), oldest: None }
    }
}

impl Groups {
    /// Returns how far each group has come, as far as is known here: nothing is proven, so this is for metrics only.
    pub fn places(&self) -> Places {
        let mut places = Places::new();
        for (group, membership) in &self.groups {
            let places = places.entry(group.clone()).or_default();
            for (topic, sharing) in &membership.topics {
                let read = sharing.members.values().flat_map(|member| member.assigned.keys());
                places.extend(
                    read.map(|no| (TopicPartition { topic: *topic, partition: *no }, Standing::from(-1))),
                );
            }
        }
        for group in self.positions.groups() {
            let finished = self.positions.of(&group).into_iter();
            let finished = finished.map(|(topic, partition, offset)| {
                (TopicPartition { topic, partition }, Standing::from(offset))
            });
            places.entry(group).or_default().extend(finished);
        }
        self.work.places(&mut places);
        places
    }
}
