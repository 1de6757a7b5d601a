//! Adds redriven jobs to queues, and relates them to their records in the dead-letter topic.

use super::{QueueId, Work};
use crate::Mono;
use crate::backup::{JobRetry, Marks, Progress};
use crate::group::coordinator::round::Round;
use crate::group::positions::Positions;
use crate::group::records;
use crate::group::redrive::{letter_partition, redriven_partition};
use crate::group::work::dead_letters::{DeadLetterMode, GROUP_HEADER, TOPIC_HEADER};
use crate::group::work::{Condition, Peek};
use crate::ids::{Offset, TopicId, TopicPartition};
use crate::limits::{REDRIVE_STEP_LETTERS, WORK_CANCEL_RANGES_MAX};

/// The unfinished jobs of one redriven partition, as a backup holds them.
pub(in crate::group::coordinator) struct RedrivenJobs {
    pub(in crate::group::coordinator) id: QueueId,
    pub(in crate::group::coordinator) letters: TopicPartition,
    pub(in crate::group::coordinator) unfinished: Marks,
    pub(in crate::group::coordinator) retries: Vec<Vec<JobRetry>>,
}

impl Work {
    /// Returns whether a queue has unfinished jobs from a dead-letter topic other than `letters`.
    pub(in crate::group::coordinator) fn has_other_letters(
        &self,
        id: &QueueId,
        letters: TopicId,
    ) -> bool {
        let mut redriven = self.topics.get(id).into_iter().flat_map(|it| it.redriven());
        redriven
            .any(|(_, queue)| queue.letter_topic() != Some(letters) && queue.redriven_jobs() > 0)
    }

    /// Returns whether the coordinator has the memory for more of a queue's redriven jobs.
    pub(in crate::group::coordinator) fn has_room_for_letters(&self, id: &QueueId) -> bool {
        let redriven = self.topics.get(id).into_iter().flat_map(|it| it.redriven());
        let ranges: usize = redriven.map(|(_, queue)| queue.finished_ranges()).sum();
        ranges < WORK_CANCEL_RANGES_MAX || self.may_grow(&id.group)
    }

    /// Makes jobs of the dead letters at `offsets`, and logs that. The queue must not have
    /// [other letters](Self::has_other_letters).
    pub(in crate::group::coordinator) fn redrive(
        &mut self,
        now: Mono,
        id: &QueueId,
        (letters, offsets): (TopicPartition, &Marks),
        positions: &mut Positions,
        next: &mut Round,
    ) {
        self.drop_redriven(|own, topic| own == id && topic != letters.topic, next);
        self.log_changes(now, positions, next);

        // Each part fits into one log record, so that a failover cannot split it.
        let partition = redriven_partition(letters.partition);
        for part in offsets.spans().chunks(REDRIVE_STEP_LETTERS) {
            let topic = self.topics.entry(id.clone()).or_default();
            let queue = topic.queues.entry(partition).or_default();
            queue.redrive(letters.topic, &Marks::default().with(part));
            self.changed.insert((id.clone(), partition));
            self.log_changes(now, positions, next);
        }
    }

    /// Deletes the redriven partitions for whose queue and dead-letter topic `is_dropped` holds.
    pub(in crate::group::coordinator) fn drop_redriven(
        &mut self,
        is_dropped: impl Fn(&QueueId, TopicId) -> bool,
        next: &mut Round,
    ) {
        for (id, topic) in &mut self.topics {
            if !topic.letter_topic().is_some_and(|it| is_dropped(id, it)) {
                continue;
            }
            for partition in topic.queues.split_off(&redriven_partition(0)).into_keys() {
                next.records
                    .push(records::of_queue(&id.group, id.topic, partition, None));
            }
            // Their jobs may have held back keys in other partitions.
            topic.scan = 0;
        }
    }

    /// Directs the peek of a redriven partition to the dead-letter topic.
    pub(in crate::group::coordinator) fn locate(&self, peek: &mut Peek) {
        let Some(partition) = letter_partition(peek.place.partition) else {
            return;
        };
        let id = QueueId::new(&peek.group, peek.place.topic);
        let queue = self.queue(&id, peek.place.partition);
        let Some(topic) = queue.and_then(|queue| queue.letter_topic()) else {
            return;
        };
        peek.redriven_to = Some(id.topic);
        peek.place = TopicPartition { topic, partition };

        // Workers need no grant on that topic, so no record but the queue's own may reach them.
        let equals = |header: &str, text: &str| Condition {
            header: Some(header.to_owned()),
            equals: Some(text.to_owned()),
            prefix: None,
        };
        let name = self.entry(id.topic).map(|entry| entry.name.as_str());
        // The queue's own filter is dropped, because it would use up a dead letter without running it.
        peek.filter = vec![equals(GROUP_HEADER, id.group.as_str())];
        peek.filter.extend(name.map(|it| equals(TOPIC_HEADER, it)));
        peek.dead_letters = DeadLetterMode::All;
    }

    /// Returns the first unfinished job of each redriven partition that has its records in the
    /// topic `letters`, as a partition and an offset of that topic.
    pub(in crate::group::coordinator) fn holds(&self, letters: TopicId) -> Vec<(u32, Offset)> {
        let redriven = self.topics.values().flat_map(|topic| topic.redriven());
        redriven
            .filter(|(_, queue)| queue.letter_topic() == Some(letters))
            .filter_map(|(at, queue)| letter_partition(*at).zip(queue.first_redriven_job()))
            .collect()
    }

    pub(in crate::group::coordinator) fn export_redriven(
        &self,
        now: Mono,
        is_wanted: impl Fn(&QueueId) -> bool,
    ) -> Vec<RedrivenJobs> {
        let mut all = Vec::new();
        for (id, topic) in self.topics.iter().filter(|(id, _)| is_wanted(id)) {
            for (at, queue) in topic.redriven() {
                if let Some((topic, partition)) = queue.letter_topic().zip(letter_partition(*at)) {
                    let (unfinished, retries) = queue.export_redriven(now);
                    all.push(RedrivenJobs {
                        id: id.clone(),
                        letters: TopicPartition { topic, partition },
                        unfinished,
                        retries,
                    });
                }
            }
        }
        all
    }

    /// Imports one entry of a backup that has redriven jobs. The entries can come in any order.
    pub(in crate::group::coordinator) fn import_redriven(
        &mut self,
        now: Mono,
        (id, letters): (&QueueId, TopicId),
        saved: &Progress,
        positions: &mut Positions,
        next: &mut Round,
    ) {
        let failed = Marks::of(saved.retries.iter().map(|it| (it.offset, it.offset + 1)));
        let unfinished = saved.redriven.iter().flat_map(|it| it.unfinished.spans());
        let mut offsets = failed.with(&Vec::from_iter(unfinished.copied()));

        // Once a queue has delivered a job, it is newer than any backup of its offsets.
        let partition = redriven_partition(saved.partition);
        if let Some(queue) = self.queue(id, partition)
            && queue.letter_topic() == Some(letters)
            && queue.last_delivery() > 0
        {
            let known = Marks::of(queue.redriven_end().map(|end| (0, end)));
            offsets = offsets.without(&known);
        }
        if offsets.is_empty() {
            return;
        }

        let place = TopicPartition {
            topic: letters,
            partition: saved.partition,
        };
        self.redrive(now, id, (place, &offsets), positions, next);

        let mut retries = Progress::default();
        retries.partition = partition;
        retries.committed = -1;
        retries.retries.clone_from(&saved.retries);
        self.import(now, id, None, &retries);
        self.log_changes(now, positions, next);
    }
}
