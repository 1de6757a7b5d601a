//! Deletes groups that have been unused for a configured time.
//!
//! A group's idle time grows only while a coordinator is running and measuring it. So neither a
//! wrong clock nor a cluster outage causes a group to be deleted.

use crate::feature::Feature;
use super::Groups;
use crate::Mono;
use crate::group::records::{self, Record};
use crate::ids::GroupId;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum step by which idle times grow, in milliseconds. A step is an eighth of the expiry
/// limit, up to this maximum. A failover loses the time counted in the current step.
const STEP_MS_MAX: u64 = 3_600_000;

#[derive(Debug, Default)]
pub(super) struct Expiry {
    limit_ms: Option<u64>,
    step_began: Mono,
    /// The groups that were idle when the current step began, with their idle time. Using a group
    /// removes its entry.
    idle_ms: BTreeMap<GroupId, u64>,
}

impl Expiry {
    pub(super) fn is_enabled(&self) -> bool {
        self.limit_ms.is_some()
    }

    pub(super) fn replay(&mut self, group: GroupId, idle_ms: Option<u64>) {
        match idle_ms {
            Some(idle_ms) => self.idle_ms.insert(group, idle_ms),
            None => self.idle_ms.remove(&group),
        };
    }

    /// Resets a group's idle time, even while expiry is disabled. Returns the log record for the
    /// change, if any.
    pub(super) fn note_use(&mut self, group: &GroupId) -> Option<Record> {
        self.idle_ms
            .remove(group)
            .map(|_| records::of_idle_time(group, None))
    }

    pub(super) fn all(&self) -> impl Iterator<Item = Record> {
        self.idle_ms
            .iter()
            .map(|(group, idle_ms)| records::of_idle_time(group, Some(*idle_ms)))
    }
}

impl Groups {
    /// From now on, deletes consumer groups that have had no members and no commits for `limit_ms`.
    pub fn expire_after(&mut self, now: Mono, limit_ms: u64) {
        (self.expiry.limit_ms, self.expiry.step_began) = (Some(limit_ms), now);
    }

    pub(super) fn expire_groups(&mut self, now: Mono) {
        let Some(limit_ms) = self.expiry.limit_ms else {
            return;
        };
        let step_ms = (limit_ms / 8).clamp(1, STEP_MS_MAX);
        let has_level = self
            .work
            .image()
            .is_some_and(|image| image.has(Feature::GroupExpiry));
        if now < self.expiry.step_began + step_ms || !has_level {
            return;
        }
        self.expiry.step_began = now;
        self.sweep(now);
        let (mut before, mut expired) = (std::mem::take(&mut self.expiry.idle_ms), BTreeSet::new());
        // Work queues never expire, because they guarantee that no job is lost. Also, the operator
        // would recreate the deleted queue of a `Subscription` resource, starting from the first
        // record.
        let queues: BTreeSet<&GroupId> = self.work.groups().collect();
        let mut candidates = self.positions.groups();
        let has_members = |group: &GroupId| {
            self.groups.contains_key(group) || self.rebalances.contains_key(group)
        };
        candidates.retain(|group| !has_members(group) && !queues.contains(group));
        for group in candidates {
            let idle_ms = before.get(&group).map_or(0, |idle_ms| idle_ms + step_ms);
            if idle_ms >= limit_ms {
                expired.insert(group);
            } else {
                before.remove(&group);
                self.next
                    .records
                    .push(records::of_idle_time(&group, Some(idle_ms)));
                self.expiry.idle_ms.insert(group, idle_ms);
            }
        }
        self.next.records.extend(
            before
                .keys()
                .map(|group| records::of_idle_time(group, None)),
        );

        let gone = |group: &GroupId| expired.contains(group);
        self.next.records.extend(
            self.positions
                .forget(|reader, _| reader.group().is_some_and(gone)),
        );
        self.next
            .records
            .extend(self.redrives.forget(|id| gone(&id.group)));
        self.next.expired.extend(expired);
    }
}
