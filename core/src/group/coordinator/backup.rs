//! Exports committed offsets and queues to a backup, and imports them from one.

use super::Groups;
use super::work::QueueId;
use crate::Mono;
use crate::backup::Progress;
use crate::group::kafka::Annotation;
use crate::group::records::{Finished, Position};
use crate::group::redrive::TooManyRanges;
use crate::group::selectors::SELECTORS_MAX;
use crate::group::{GroupError, Reader};
use crate::ids::{TopicId, TopicPartition};
use std::collections::BTreeMap;

impl Groups {
    /// Returns the committed offsets and work queue state of every reader (a group, or a consumer
    /// without a group), for a backup. The result also lists which dead letters were redriven.
    /// Skips topics for which `name_of` returns `None`.
    pub fn export(&self, now: Mono, name_of: impl Fn(TopicId) -> Option<String>) -> Vec<Progress> {
        let mut all = Vec::new();
        for (Position(reader, topic, partition), finished) in self.positions.iter() {
            let Some(name) = name_of(*topic) else {
                continue;
            };
            // To a Kafka consumer, a negative offset means the same as none. A backup could only
            // hold it as offset 0, from which the group would replay the topic.
            if finished.annotation.negative_offset.is_some() {
                continue;
            }

            // The leader epoch is not exported, because leader epochs start over in a restored
            // cluster.
            let mut progress = Progress::default();
            progress.topic = name;
            progress.partition = *partition;
            progress.committed = finished.offset;
            progress.metadata = finished.annotation.metadata.clone();
            match reader {
                Reader::Group(group) => {
                    progress.group_id = Some(group.clone());
                    all.extend(
                        self.work
                            .export(now, &QueueId::new(group, *topic), progress),
                    );
                    continue;
                }
                Reader::Consumer(consumer) => {
                    // A group's selectors are saved with its description.
                    let own = self.selectors.of(reader).into_iter();
                    progress.selectors = own
                        .map(|(selector, _)| selector.clone())
                        .filter(|selector| selector.rank(&progress.topic).is_some())
                        .collect();
                    progress.consumer_id = Some(consumer.clone());
                }
                Reader::Anonymous => {}
            }
            all.push(progress);
        }

        all.extend(self.redrives.export(&name_of));
        all.extend(self.export_redriven_jobs(now, &name_of));
        all
    }

    /// Imports one entry of a backup. The entry records either which dead letters were redriven, or
    /// a reader's progress.
    pub(super) fn import(
        &mut self,
        now: Mono,
        topic: TopicId,
        saved: &Progress,
    ) -> Result<Result<(), TooManyRanges>, GroupError> {
        if let (Some(group), Some(redriven)) = (&saved.group_id, &saved.redriven) {
            if saved.has_redriven_jobs() {
                self.import_redriven_jobs(now, (group, &redriven.topic), topic, saved)?;
            }
            let dead_letters = TopicPartition {
                topic,
                partition: saved.partition,
            };
            return Ok(self
                .redrives
                .import(group, dead_letters, redriven, &mut self.next));
        }
        self.import_progress(now, topic, saved).map(Ok)
    }

    /// Advances a reader (a group, or a consumer without a group) to the progress that a backup
    /// recorded for it. A reader is never moved back, so a repeated import changes nothing.
    fn import_progress(
        &mut self,
        now: Mono,
        topic: TopicId,
        saved: &Progress,
    ) -> Result<(), GroupError> {
        // The sender has seen the feature level. Until this broker has too, the retries would not fit.
        if saved.part > 0 && !self.work.allows_large_queues() {
            return Err(GroupError::Unavailable);
        }
        let reader = saved.reader();

        // Topics have new ids now. Without first matches, all of them start at their beginning (W6).
        for selector in saved.selectors.iter().take(SELECTORS_MAX) {
            let log = &mut self.next.records;
            self.selectors
                .store(&reader, selector, BTreeMap::new(), None, log);
        }

        let committed = self
            .positions
            .find(&reader, topic, saved.partition)
            .map(|finished| finished.offset);
        let advances = committed.is_none_or(|committed| committed < saved.committed);

        if let Reader::Group(group) = &reader {
            let id = QueueId::new(group, topic);
            let adds_jobs = self.work.lacks(&id, committed, saved);

            self.members.expire(now, group, &mut self.next);
            // A mirror may have members and reservations left from before it was frozen.
            let is_in_use = self.is_in_use(group, topic) && !self.work.is_read_only(topic);
            if (advances || adds_jobs) && is_in_use {
                return Err(GroupError::NotEmpty);
            }
            if adds_jobs {
                self.work.import(now, &id, committed, saved);
                // Log the imported queue. No separate offset record is needed, because a queue's
                // log record includes its committed offset.
                self.work
                    .log_changes(now, &mut self.positions, &mut self.next);
                return Ok(());
            }
        }

        if advances {
            let finished = Finished {
                by: saved.consumer_id.clone(),
                annotation: Annotation {
                    metadata: saved.metadata.clone(),
                    ..Annotation::default()
                },
                ..Finished::at(saved.committed)
            };
            let position = Position(reader, topic, saved.partition);
            self.next
                .records
                .push(self.positions.set(position, finished));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::backup::JobRetry;
    use crate::group::records::{Record, barrier, begin_whole, end_whole};
    use crate::ids::{ConsumerId, GroupId};

    const TOPIC: TopicId = TopicId(uuid::Uuid::from_u128(1));

    fn queue(committed: i64, acknowledged: &[(u64, u64)], retries: &[u64]) -> Progress {
        let mut progress = Progress::default();
        progress.topic = "t".to_owned();
        progress.group_id = Some(GroupId::try_from("g").unwrap());
        progress.committed = committed;
        progress.acknowledged = acknowledged.to_vec();
        progress.retries = retries
            .iter()
            .map(|offset| JobRetry::new(*offset, 2, 500, Some(format!("error {offset}"))))
            .collect();
        progress
    }

    /// Imports the backup entries into one coordinator, and replays that coordinator's log into a
    /// second one. Returns the second coordinator's export, and the length of the log.
    fn imported(all: &[Progress]) -> (Vec<Progress>, usize) {
        let mut groups = Groups::new();
        let mut replayed = Groups::new();
        all.iter()
            .for_each(|saved| groups.import(0, TOPIC, saved).unwrap().unwrap());
        groups
            .next
            .records
            .iter()
            .for_each(|(key, value)| replayed.replay(key, value.as_deref(), 0));
        (
            replayed.export(0, |_| Some("t".to_owned())),
            groups.next.records.len(),
        )
    }

    #[test]
    fn imported_progress_is_logged_once_and_exported_as_it_was() {
        let consumer = Some(ConsumerId::try_from("c").unwrap());
        let mut single = queue(7, &[], &[]);
        single.group_id = None;
        single.consumer_id = consumer;
        for saved in [
            queue(4, &[(6, 9), (10, 100)], &[5, 9]),
            queue(-1, &[], &[0]),
            {
                let mut progress = queue(-1, &[], &[]);
                progress.metadata = "m".to_owned();
                progress
            },
            single,
        ] {
            assert_eq!(imported(&[saved.clone(), saved.clone()]), (vec![saved], 1));
        }
    }

    #[test]
    fn a_transfer_that_a_failover_has_cut_short_is_not_replayed() {
        let mut groups = Groups::new();
        let saved = [queue(4, &[(6, 9)], &[5]), queue(20, &[], &[])];
        for part in &saved {
            groups.import(0, TOPIC, part).unwrap().unwrap();
        }
        let [first, second] = groups.next.records.as_array().unwrap().clone();
        let replayed = |log: &[Record]| {
            let mut groups = Groups::new();
            for (key, value) in log {
                groups.replay(key, value.as_deref(), 0);
            }
            groups.export(0, |_| Some("t".to_owned()))
        };

        let whole = [begin_whole(), first.clone(), second.clone(), end_whole()];
        assert_eq!(replayed(&whole), saved[1..]);
        assert_eq!(replayed(&whole[..3]), []);
        assert_eq!(
            replayed(&[begin_whole(), second, barrier(), first]),
            saved[..1]
        );
    }

    #[test]
    fn an_import_never_takes_progress_back() {
        assert_eq!(
            imported(&[queue(50, &[], &[]), queue(4, &[(6, 9)], &[5])]).0,
            [queue(50, &[], &[])]
        );
        let merged = imported(&[
            queue(0, &[(2, 3), (20, 30)], &[1, 7]),
            queue(4, &[(6, 7)], &[5]),
        ])
        .0;
        assert_eq!(merged, [queue(4, &[(6, 7), (20, 30)], &[5, 7])]);
    }
}
