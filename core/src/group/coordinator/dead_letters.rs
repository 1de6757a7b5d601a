//! Counts the dead letters that wait for a redrive, from the tallies that the broker provides.

use super::Groups;
use super::work::QueueId;
use crate::group::redrive::{Excluded, LedgerId, PendingLetters};
use crate::group::work::WorkingOn;
use crate::ids::{GroupId, TopicId};
use std::collections::BTreeSet;

impl Groups {
    /// Returns the topics that [`super::Input::Tallies`] should cover.
    pub fn dead_letter_topics(&self) -> BTreeSet<TopicId> {
        let queues = self.work.ids();
        queues.filter_map(|id| self.work.destination(id)).collect()
    }

    /// Describes a group's queues, including their dead letters.
    pub(super) fn describe_queues(&self, group: &GroupId) -> Vec<WorkingOn> {
        let mut queues = self.work.describe(group);
        for queue in &mut queues {
            queue.dead_letters = self.pending_letters(&QueueId::new(group, queue.topic));
        }
        queues
    }

    fn pending_letters(&self, id: &QueueId) -> Option<PendingLetters> {
        let topic = self.work.entry(id.topic)?.name.clone();
        let Some(destination) = self.work.destination(id) else {
            return Some(PendingLetters::default());
        };

        // Only the coordinator of that queue knows which dead letters its consumers have deleted.
        if self.work.entry(destination)?.config.sqs.is_some() {
            return None;
        }
        let tallies = self.tallies.get(&destination)?;

        let ledger = LedgerId {
            group: id.group.clone(),
            topic,
            dead_letter_topic: destination,
        };
        let excluded = Excluded {
            processed: self.work.processed(&QueueId::new(&id.group, destination)),
            ..Excluded::default()
        };
        let mut pending = PendingLetters::default();
        for (partition, tally) in (0..).zip(tallies) {
            let settled = || {
                let marks = self.redrives.redriven_or_discarded(&ledger, partition);
                excluded.of(partition).with(marks.spans())
            };
            pending.count += tally.pending(&ledger.group, &ledger.topic, settled);
            pending.is_partial |= !tally.is_complete;
        }
        (pending.count > 0 || !pending.is_partial).then_some(pending)
    }
}
