//! Deletes groups that have been unused for a configured time.
//!
//! A group's idle time grows only while a coordinator is running and measuring it. A wrong wall
//! clock or a cluster outage therefore cannot cause a group to be deleted.

use super::round::Round;
use crate::Mono;
use crate::control::image::Image;
use crate::feature::Feature;
use crate::group::records::{self, Record};
use crate::ids::GroupId;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum interval between two updates of the groups' idle times, in milliseconds. The
/// interval (a step) is normally one eighth of the expiry limit. If the coordinator fails over, the
/// elapsed part of the current step is not counted.
const STEP_MS_MAX: u64 = 3_600_000;

#[derive(Debug, Default)]
pub(super) struct Expiry {
    limit_ms: Option<u64>,
    step_began: Mono,
    /// The idle time in milliseconds of each group that was idle at the last periodic update. Using
    /// a group removes its entry.
    idle_ms: BTreeMap<GroupId, u64>,
}

impl Expiry {
    pub(super) fn enable(&mut self, now: Mono, limit_ms: u64) {
        self.limit_ms = Some(limit_ms);
        self.step_began = now;
    }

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

    /// Returns whether the next periodic update of the groups' idle times is due.
    /// [`Self::count_step`] performs that update.
    pub(super) fn is_step_over(&self, now: Mono, image: Option<&Image>) -> bool {
        let Some(limit_ms) = self.limit_ms else {
            return false;
        };
        let has_level = image.is_some_and(|image| image.has(Feature::GroupExpiry));
        has_level && now >= self.step_began + step_ms(limit_ms)
    }

    /// Performs the periodic update of idle times. Adds one update interval (a step) to the idle
    /// time of each group that has been idle since the previous update. Returns the groups whose
    /// idle time has reached the expiry limit.
    pub(super) fn count_step(
        &mut self,
        now: Mono,
        idle: BTreeSet<GroupId>,
        next: &mut Round,
    ) -> BTreeSet<GroupId> {
        let mut expired = BTreeSet::new();
        let Some(limit_ms) = self.limit_ms else {
            return expired;
        };
        self.step_began = now;

        let mut before = std::mem::take(&mut self.idle_ms);
        for group in idle {
            let idle_ms = before
                .get(&group)
                .map_or(0, |idle_ms| idle_ms + step_ms(limit_ms));
            if idle_ms >= limit_ms {
                expired.insert(group);
            } else {
                before.remove(&group);
                next.records
                    .push(records::of_idle_time(&group, Some(idle_ms)));
                self.idle_ms.insert(group, idle_ms);
            }
        }

        // The groups that are left in `before` have either expired or are no longer idle. Delete
        // their idle times from the log.
        for group in before.keys() {
            next.records.push(records::of_idle_time(group, None));
        }
        expired
    }
}

fn step_ms(limit_ms: u64) -> u64 {
    (limit_ms / 8).clamp(1, STEP_MS_MAX)
}
