//! Where the records of a queue's jobs are stored.

use crate::service::Service;
use crate::service::context::{Context, SYSTEM};
use crate::service::topics::Topic;
use pubsub_core::group::redrive::letter_partition;
use pubsub_core::group::work::Worked;
use pubsub_core::ids::{TopicId, TopicPartition};

/// A queue's topic, and the dead-letter topic that has the records of its redriven jobs.
pub(super) struct Origin<'a> {
    cx: &'a Context,
    topic: &'a Topic,
    letters: Option<Topic>,
}

impl<'a> Origin<'a> {
    pub(super) fn new(
        service: &Service,
        cx: &'a Context,
        topic: &'a Topic,
        letter_topic: Option<TopicId>,
    ) -> Self {
        let letters = letter_topic.and_then(|id| Topic::of(&*service.current_image()?, id));
        Self { cx, topic, letters }
    }

    /// Returns the origin of the jobs in a coordinator's response.
    pub(super) fn of(
        service: &Service,
        cx: &'a Context,
        topic: &'a Topic,
        worked: &Worked,
    ) -> Self {
        Self::new(service, cx, topic, worked.letter_topic)
    }

    /// Returns where the records of one of the queue's partitions are, and as whom to read them. A
    /// worker needs no grant on the dead-letter topic, because it gets only its own queue's jobs.
    pub(super) fn locate(&self, partition: u32) -> Option<(&Topic, TopicPartition, &Context)> {
        let (topic, partition, cx): (_, _, &Context) = match letter_partition(partition) {
            Some(partition) => (self.letters.as_ref()?, partition, &SYSTEM),
            None => (self.topic, partition, self.cx),
        };
        let place = TopicPartition {
            topic: topic.id,
            partition,
        };
        Some((topic, place, cx))
    }

    pub(super) fn batch_bytes_max(&self) -> usize {
        let bytes_max = |topic: &Topic| topic.entry.config.batch_bytes_max();
        bytes_max(self.topic).max(self.letters.as_ref().map_or(0, bytes_max))
    }
}
