//! Exports committed offsets and queues to a backup, and imports them from one.

use crate::Mono;
use crate::backup::Progress;
use crate::group::coordinator::Groups;
use crate::group::kafka::Annotation;
use crate::group::queue::Queue;
use crate::group::records::{Finished, Position};
use crate::group::{GroupError, GroupReply, Reader};
use crate::ids::{GroupId, TopicId};

impl Groups {
    /// Returns the progress of every reader. Skips topics for which `name_of` returns `None`.
    pub fn export(&self, now: Mono, name_of: impl Fn(TopicId) -> Option<String>) -> Vec<Progress> {
        let exported =
            self.positions
                .iter()
                .filter_map(|(Position(reader, topic, partition), finished)| {
                    let (partition, committed) = (*partition, finished.offset);
                    let mut progress = Progress::default();
progress.topic = name_of(*topic)?;
progress.partition = partition;
progress.committed = committed;
                    // The leader epoch is not exported, because leader epochs start over in a
                    // restored cluster.
                    progress.metadata.clone_from(&finished.annotation.metadata);
                    match reader {
                        Reader::Group(group) => {
                            if let Some(queue) = self.queue(group, *topic, partition) {
                                queue.export(now, &mut progress);
                            }
                            progress.group_id = Some(group.clone());
                        }
                        Reader::Consumer(consumer) => progress.consumer_id = Some(consumer.clone()),
                        Reader::Anonymous => {}
                    }
                    Some(progress)
                });
        exported.chain(self.redrives.export(&name_of)).collect()
    }

    fn queue(&self, group: &GroupId, topic: TopicId, partition: u32) -> Option<&Queue> {
        self.work
            .topics
            .get(&(group.clone(), topic))?
            .queues
            .get(&partition)
    }

    /// Advances a reader to the progress in a backup. It never moves a reader back, so a repeated
    /// import changes nothing.
    pub(in crate::group::coordinator) fn import(
        &mut self,
        now: Mono,
        topic: TopicId,
        saved: &Progress,
    ) -> Result<GroupReply, GroupError> {
        if let (Some(group), Some(redriven)) = (&saved.group_id, &saved.redriven) {
            return Ok(self.import_redriven(group, (topic, saved.partition), redriven));
        }
        let (reader, partition) = (saved.reader(), saved.partition);
        let committed = self
            .positions
            .find(&reader, topic, partition)
            .map(|finished| finished.offset);
        let advances = committed.is_none_or(|committed| committed < saved.committed);
        if let Reader::Group(group) = &reader {
            let has_jobs = !saved.acknowledged.is_empty() || !saved.retries.is_empty();
            let adds_jobs = match self.queue(group, topic, partition) {
                Some(queue) => queue.lacks(saved),
                None => has_jobs && Queue::behind(committed).lacks(saved),
            };
            self.expire_members(now, group);
            if (advances || adds_jobs)
                && (self.reads(group, topic) || self.work.is_in_use(group, Some(topic)))
            {
                return Err(GroupError::NotEmpty);
            }
            if adds_jobs {
                let of = (group.clone(), topic);
                let queues = &mut self.work.topics.entry(of.clone()).or_default().queues;
                queues
                    .entry(partition)
                    .or_insert_with(|| Queue::behind(committed))
                    .import(now, saved);
                self.work.changed.insert((of, partition));
                // A queue's record includes its committed offset.
                self.note_queues(now);
                return Ok(GroupReply::Done);
            }
        }
        if advances {
            let by = saved.consumer_id.clone();
            let annotation = Annotation {
                metadata: saved.metadata.clone(),
                leader_epoch: None,
            };
            let finished = Finished {
                by,
                annotation,
                ..Finished::at(saved.committed)
            };
            self.next.records.push(
                self.positions
                    .set(Position(reader, topic, partition), finished),
            );
        }
        Ok(GroupReply::Done)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::backup::JobRetry;
    use crate::ids::ConsumerId;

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

    /// Imports the entries in order. Returns the export of a coordinator that replays the resulting
    /// log, and the length of that log.
    fn imported(all: &[Progress]) -> (Vec<Progress>, usize) {
        let (mut groups, mut replayed) = (Groups::new(), Groups::new());
        all.iter()
            .for_each(|saved| drop(groups.import(0, TOPIC, saved).unwrap()));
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
        assert_eq!(merged, [queue(4, &[(6, 7), (20, 30)], &[7])]);
    }
}
