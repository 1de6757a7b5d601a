//! The groups that Kafka clients have recently left without members and offsets.
//!
//! Nothing is stored for such a group, so it no longer exists. Kafka keeps it until a periodic
//! cleanup, and tools therefore expect that they can still delete it. This state is not logged: a
//! failover has the effect of an early cleanup.

use crate::Mono;
use crate::ids::GroupId;
use std::collections::VecDeque;

/// How long a group is remembered, in milliseconds. Kafka's cleanup runs at this interval.
const REMEMBERED_MS: u64 = 600_000;
/// The maximum number of remembered groups. The oldest are forgotten first.
const GROUPS_MAX: usize = 1_000;

/// The groups and the times at which they became empty, oldest first.
#[derive(Debug, Default)]
pub(super) struct Emptied(VecDeque<(GroupId, Mono)>);

impl Emptied {
    pub(super) fn insert(&mut self, now: Mono, group: GroupId) {
        self.remove(&group);
        if self.0.len() >= GROUPS_MAX {
            self.0.pop_front();
        }
        self.0.push_back((group, now));
    }

    /// Forgets a group, and returns whether it was remembered.
    pub(super) fn remove(&mut self, group: &GroupId) -> bool {
        let before = self.0.len();
        self.0.retain(|(name, _)| name != group);
        self.0.len() < before
    }

    pub(super) fn expire(&mut self, now: Mono) {
        self.0.retain(|(_, since)| now < since + REMEMBERED_MS);
    }
}
