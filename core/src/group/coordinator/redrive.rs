//! The coordinator's redrive ledgers. A redrive publishes dead letters to their original topic
//! again, and a ledger records which dead letters have been redriven. This module handles requests
//! to the ledgers, creates their log records, and exports and imports them for backups.

use super::losses::LostEnds;
use super::round::Round;
use crate::backup::{Progress, RedrivenLetters};
use crate::group::records::{self, Record};
use crate::group::redrive::{
    Change, Intent, Ledger, LedgerId, Marks, Operation, RedriveReply, TooManyRanges,
};
use crate::ids::{GroupId, TopicId, TopicPartition};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Default)]
pub(super) struct Ledgers(BTreeMap<LedgerId, Ledger>);

impl Ledgers {
    pub(super) fn replay(&mut self, id: LedgerId, change: Option<Change>) {
        match change {
            Some(change) => self.0.entry(id).or_default().apply(change),
            None => drop(self.0.remove(&id)),
        }
    }

    /// Applies a change to the redrive ledger `id`, and returns the log record of that change. If
    /// `change` is `None`, the ledger is deleted.
    fn change(&mut self, id: LedgerId, change: Option<Change>) -> Record {
        let record = records::of_redrive(&id, change.as_ref());
        self.replay(id, change);
        record
    }

    /// Forgets the dead letters that their topics have lost, and returns the log records of that.
    pub(super) fn rewind(&mut self, ends: &LostEnds) -> Vec<Record> {
        let mut changed = Vec::new();
        for (id, ledger) in &self.0 {
            let topic = id.dead_letter_topic;
            let rewound =
                ledger.rewound(|partition| ends.get(&TopicPartition { topic, partition }).copied());
            if rewound != *ledger {
                changed.push((id.clone(), rewound));
            }
        }

        let replace = |(id, ledger)| self.change(id, Some(Change::Whole(ledger)));
        changed.into_iter().map(replace).collect()
    }

    /// Returns log records from which all ledgers can be rebuilt.
    pub(super) fn all(&self) -> impl Iterator<Item = Record> {
        self.0
            .iter()
            .map(|(id, ledger)| records::of_redrive(id, Some(&Change::Whole(ledger.clone()))))
    }

    /// Deletes each ledger whose id satisfies `gone`. Returns a tombstone for each, to be appended
    /// to the coordinator's log.
    pub(super) fn forget(&mut self, gone: impl Fn(&LedgerId) -> bool) -> Vec<Record> {
        let ids: Vec<LedgerId> = self.0.keys().filter(|id| gone(id)).cloned().collect();
        ids.into_iter().map(|id| self.change(id, None)).collect()
    }

    /// Cleans up after topics are deleted. If a ledger's dead-letter topic was deleted, the ledger
    /// is deleted. If a ledger has an open intent (an unfinished redrive step) that publishes to a
    /// deleted topic, the intent is abandoned. Returns the log records for these changes.
    pub(super) fn drop_topics(&mut self, deleted: &BTreeSet<TopicId>) -> Vec<Record> {
        let mut records = self.forget(|id| deleted.contains(&id.dead_letter_topic));
        let is_stranded = |ledger: &Ledger| {
            ledger
                .intent()
                .is_some_and(|intent| deleted.contains(&intent.topic))
        };
        let ids: Vec<LedgerId> = self
            .0
            .iter()
            .filter(|(_, ledger)| is_stranded(ledger))
            .map(|(id, _)| id.clone())
            .collect();
        records.extend(
            ids.into_iter()
                .map(|id| self.change(id, Some(Change::Abandon))),
        );
        records
    }

    pub(super) fn redriven_or_discarded(&self, id: &LedgerId, partition: u32) -> Marks {
        self.0.get(id).map_or_else(Marks::default, |ledger| {
            let discarded = ledger.discarded_of(partition);
            ledger.marks_of(partition).with(discarded.spans())
        })
    }

    /// Returns the open intents that publish to one of the topics, or copy dead letters from one.
    pub(super) fn intents_of(&self, topics: &[TopicId]) -> Vec<(LedgerId, Intent)> {
        self.0
            .iter()
            .filter_map(|(id, ledger)| Some((id, ledger.intent()?)))
            .filter(|(id, intent)| {
                topics.contains(&intent.topic) || topics.contains(&id.dead_letter_topic)
            })
            .map(|(id, intent)| (id.clone(), intent.clone()))
            .collect()
    }

    /// Exports the ranges of redriven and discarded dead letters for a backup. A ledger yields one
    /// `Progress` entry per partition of its dead-letter topic, and one with the hashes of its
    /// redriven failures. Skips a ledger if `name_of` returns `None` for that topic.
    pub(super) fn export(&self, name_of: impl Fn(TopicId) -> Option<String>) -> Vec<Progress> {
        let mut all = Vec::new();
        for (id, ledger) in &self.0 {
            let Some(name) = name_of(id.dead_letter_topic) else {
                continue;
            };
            let entry = |partition, part, letters| {
                let mut progress = Progress::default();
                progress.topic = name.clone();
                progress.partition = partition;
                progress.part = part;
                progress.group_id = Some(id.group.clone());
                progress.committed = -1;
                progress.redriven = Some(letters);
                progress
            };

            for partition in ledger.partitions() {
                let mut letters =
                    RedrivenLetters::new(id.topic.clone(), ledger.marks_of(partition));
                letters.discarded = ledger.discarded_of(partition);
                all.push(entry(partition, 0, letters));
            }

            // The hashes belong to no partition, and outlive the ranges. As a later part, they are
            // not sent to clients of release 0.4.0.
            let mut letters = RedrivenLetters::new(id.topic.clone(), Marks::default());
            letters.failures = ledger.failures();
            if !letters.failures.is_empty() {
                all.push(entry(0, 1, letters));
            }
        }
        all
    }

    pub(super) fn request(
        &mut self,
        id: LedgerId,
        operation: Operation,
        next: &mut Round,
    ) -> RedriveReply {
        let empty = Ledger::default();
        let ledger = self.0.get(&id).unwrap_or(&empty);

        let (outcome, change) = ledger.decide(operation);
        if change.is_some() {
            next.records.push(self.change(id, change));
        }
        outcome
    }

    /// Imports the ranges of redriven and discarded dead letters from a backup, for one partition of
    /// a dead-letter topic, and the hashes of redriven failures. They are merged with those that the
    /// ledger already has.
    pub(super) fn import(
        &mut self,
        group: &GroupId,
        dead_letters: TopicPartition,
        saved: &RedrivenLetters,
        next: &mut Round,
    ) -> Result<(), TooManyRanges> {
        let id = LedgerId {
            group: group.clone(),
            topic: saved.topic.clone(),
            dead_letter_topic: dead_letters.topic,
        };
        let empty = Ledger::default();
        let ledger = self.0.get(&id).unwrap_or(&empty);

        let partition = dead_letters.partition;
        let redriven = ledger.import(partition, &saved.ranges)?;
        let discarded = ledger.add_discarded(vec![(partition, saved.discarded.clone())])?;
        // This change replaces the whole ledger, so it must be applied first.
        let failures = ledger.import_failures(&saved.failures);
        for change in [failures, redriven, discarded].into_iter().flatten() {
            next.records.push(self.change(id.clone(), Some(change)));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::group::coordinator::Groups;
    use crate::group::redrive::{Candidate, Plan};
    use crate::group::work::SettingsChange;
    use crate::group::{GroupError, GroupReply, GroupRequest};
    use uuid::Uuid;

    const QUEUE: TopicId = TopicId(Uuid::from_u128(1));
    const DEAD: TopicId = TopicId(Uuid::from_u128(2));

    fn id() -> LedgerId {
        LedgerId {
            group: "a/b".try_into().unwrap(),
            topic: "jobs".try_into().unwrap(),
            dead_letter_topic: DEAD,
        }
    }

    fn begin(offset: u64) -> Operation {
        let candidates = vec![Candidate {
            offset,
            job: offset,
            target: 0,
            is_kafka: false,
            bytes: 1,
        }];
        let id = Uuid::from_u128(offset.into());
        let ranges = vec![(offset, offset + 1)];
        Operation::Begin(Plan {
            id,
            topic: QUEUE,
            partition: 3,
            ranges,
            candidates,
        })
    }

    /// Returns a coordinator that has finished redriving the dead letter at offset 5, and has
    /// started but not finished redriving the dead letter at offset 7.
    fn coordinator() -> Groups {
        let mut groups = Groups::new();
        groups
            .configure(id().group, QUEUE, SettingsChange::default())
            .unwrap();
        for operation in [begin(5), Operation::Finish(Uuid::from_u128(5)), begin(7)] {
            groups.redrive(id(), operation).unwrap();
        }
        groups
    }

    fn replayed(records: &[Record]) -> BTreeMap<LedgerId, Ledger> {
        let mut groups = Groups::new();
        records
            .iter()
            .for_each(|(key, value)| groups.replay(key, value.as_deref(), 0));
        assert!(groups.foreign.is_empty());
        groups.redrives.0
    }

    #[test]
    fn the_log_and_its_snapshot_restore_marks_and_the_open_intent() {
        let groups = coordinator();
        assert!(groups.redrives.0[&id()].intent().is_some());
        assert_eq!(replayed(&groups.next.records), groups.redrives.0);
        assert_eq!(replayed(&groups.snapshot(0)), groups.redrives.0);
    }

    #[test]
    fn an_open_intent_is_found_by_either_of_its_topics() {
        let mut groups = coordinator();
        let other = TopicId(Uuid::from_u128(3));
        let counts = [QUEUE, DEAD, other].map(|topic| groups.redrives.intents_of(&[topic]).len());
        assert_eq!(counts, [1, 1, 0]);

        let finish = Operation::Finish(Uuid::from_u128(7));
        groups.redrive(id(), finish).unwrap();
        assert!(groups.redrives.intents_of(&[QUEUE, DEAD]).is_empty());
    }

    #[test]
    fn a_ledger_is_deleted_with_its_group_or_its_dead_letter_topic() {
        let mut groups = coordinator();
        groups.delete(&id().group).unwrap();
        assert_eq!(groups.redrive(id(), begin(9)), Err(GroupError::NotFound));
        assert!(replayed(&groups.next.records).is_empty());
        let mut groups = coordinator();
        groups.drop_topics([DEAD].into());
        assert!(replayed(&groups.next.records).is_empty());
    }

    #[test]
    fn deleting_the_queues_topic_keeps_the_marks_and_drops_the_intent() {
        let mut groups = coordinator();
        groups.drop_topics([QUEUE].into());
        let ledger = &replayed(&groups.next.records)[&id()];
        assert_eq!(
            (ledger.marks_of(3).spans(), ledger.intent()),
            (&[(5, 6, 1)][..], None)
        );
    }

    #[test]
    fn exported_marks_are_imported_once_and_commit_no_offset() {
        let name_of = |_| Some("jobs.dead".to_owned());
        let saved = coordinator().export(0, name_of);
        let mut restored = Groups::new();
        for progress in saved.iter().chain(&saved) {
            assert_eq!(restored.import(0, DEAD, progress), Ok(Ok(())));
        }
        assert_eq!(
            (restored.export(0, name_of), restored.next.records.len()),
            (saved, 2)
        );
    }

    #[test]
    fn an_entry_with_both_ranges_and_failures_is_imported_whole() {
        let name_of = |_| Some("jobs.dead".to_owned());
        let saved = coordinator().export(0, name_of);
        let [mut both, failures] = saved.clone().try_into().unwrap();
        both.redriven.as_mut().unwrap().failures = failures.redriven.unwrap().failures;
        assert!(both.check().is_err());
        both.part = 1;

        let mut restored = Groups::new();
        assert_eq!(restored.import(0, DEAD, &both), Ok(Ok(())));
        assert_eq!(restored.export(0, name_of), saved);
        assert_eq!(replayed(&restored.next.records), restored.redrives.0);
    }

    #[test]
    fn requests_and_replies_pass_between_brokers() {
        let request = GroupRequest::Redrive {
            ledger: id(),
            operation: begin(9),
        };
        assert_eq!(
            serde_json::from_str::<GroupRequest>(&serde_json::to_string(&request).unwrap())
                .unwrap(),
            request
        );
        let discard = Operation::Discard(vec![(3, 7), (3, 9)]);
        for operation in [Operation::Read(vec![]), begin(9), discard] {
            let outcome = coordinator().redrive(id(), operation).unwrap();
            assert_ne!(outcome, RedriveReply::Unneeded);
            let reply = GroupReply::Redrive { outcome };
            assert_eq!(
                serde_json::from_str::<GroupReply>(&serde_json::to_string(&reply).unwrap())
                    .unwrap(),
                reply
            );
        }
    }
}
