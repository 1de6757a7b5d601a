//! Moves work queues back after logs have lost their ends (G4).

use super::Work;
use crate::group::coordinator::losses::LostEnds;
use crate::group::redrive::letter_partition;
use crate::ids::TopicPartition;

impl Work {
    pub(in crate::group::coordinator) fn rewind(&mut self, ends: &LostEnds) {
        for (id, topic) in &mut self.topics {
            let letter_topic = topic.letter_topic();
            for partition in topic.queues.partitions() {
                let letters = letter_topic.zip(letter_partition(partition));
                let (topic_id, index) = letters.unwrap_or((id.topic, partition));
                let place = TopicPartition {
                    topic: topic_id,
                    partition: index,
                };
                let Some(end) = ends.get(&place) else {
                    continue;
                };

                topic
                    .queues
                    .update(partition, |queue| queue.rewind_to(*end));
                self.changed.insert((id.clone(), partition));
                // The order of keys spans partitions, so all of them are scanned again.
                topic.scan = 0;
            }
        }
    }
}
