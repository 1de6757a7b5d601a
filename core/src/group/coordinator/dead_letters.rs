//! Tells which dead letters wait for a redrive, and counts them from the tallies that the broker
//! provides.

use super::Groups;
use super::work::QueueId;
use crate::group::redrive::{Excluded, Ledger, LedgerId, Marks, PendingLetters, Settled, Tallies};
use crate::group::work::WorkingOn;
use crate::ids::{GroupId, TopicId, TopicPartition};
use std::collections::BTreeSet;
use std::sync::Arc;

impl Groups {
    /// Returns the topics that [`super::Input::Tallies`] should cover.
    pub fn dead_letter_topics(&self) -> BTreeSet<TopicId> {
        let queues = self.work.ids();
        let destinations = queues.filter_map(|id| self.work.destination(id));
        let abandoned = self.abandoned_ledgers().map(|(id, _)| id.dead_letter_topic);
        destinations.chain(abandoned).collect()
    }

    /// Takes new tallies. The ledger of a deleted group is kept until they show that its dead letters
    /// are deleted too.
    pub(super) fn follow_tallies(&mut self, tallies: Arc<Tallies>) {
        self.tallies = tallies;

        let obsolete: BTreeSet<LedgerId> = self
            .abandoned_ledgers()
            .filter(|(id, ledger)| self.has_no_letters(id, ledger))
            .map(|(id, _)| id.clone())
            .collect();
        let records = self.redrives.forget(|id| obsolete.contains(id));
        self.next.records.extend(records);
    }

    fn abandoned_ledgers(&self) -> impl Iterator<Item = (&LedgerId, &Ledger)> {
        // A mirror gets its ledgers from the source, and loses them in the same way.
        self.redrives.iter().filter(|(id, _)| {
            !self.exists(&id.group) && !self.work.is_read_only(id.dead_letter_topic)
        })
    }

    fn has_no_letters(&self, id: &LedgerId, ledger: &Ledger) -> bool {
        let Some(tallies) = self.tallies.get(&id.dead_letter_topic) else {
            return false;
        };

        // A restore imports ledgers before their groups, and the tallies may be older than it.
        let is_read = |partition: u32| {
            let marks = ledger.redriven_or_discarded(partition);
            let end = marks.spans().last().map_or(0, |(_, end, _)| *end);
            let tally = tallies.get(partition as usize);
            tally.is_some_and(|tally| end <= tally.read().end)
        };
        ledger.partitions().into_iter().all(is_read)
            && tallies.iter().all(|tally| {
                tally.is_complete && tally.pending(&id.group, &id.topic, Marks::default) == 0
            })
    }

    /// Returns the ledger for a queue's current dead-letter topic, if that topic exists.
    pub(super) fn ledger_of(&self, id: &QueueId) -> Option<LedgerId> {
        Some(LedgerId {
            group: id.group.clone(),
            topic: self.work.entry(id.topic)?.name.clone(),
            dead_letter_topic: self.work.destination(id)?,
        })
    }

    /// Returns the dead letters in a partition that were discarded or processed, or whose redriven
    /// jobs are finished.
    pub(super) fn settled_letters(&self, id: &LedgerId, partition: u32) -> Settled {
        let topic = id.dead_letter_topic;
        let excluded = Excluded {
            processed: self.work.processed(&QueueId::new(&id.group, topic)),
            ..Excluded::default()
        };
        let marks = self.redrives.redriven_or_discarded(id, partition);
        let mut offsets = excluded.of(partition).with(marks.spans());

        let is_of_group = |queue: &QueueId| queue.group == id.group;
        for jobs in self.work.export_redriven(self.swept, is_of_group) {
            if jobs.letters == (TopicPartition { topic, partition }) {
                offsets = offsets.without(&jobs.unfinished);
            }
        }
        Settled {
            offsets,
            followed_loss: self.losses.version(),
        }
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
