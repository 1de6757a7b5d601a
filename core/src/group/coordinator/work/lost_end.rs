//! Moves work queues back after logs have lost their ends (G4).

use super::Work;
use crate::group::coordinator::losses::LostEnds;
use crate::group::redrive::letter_partition;
use crate::ids::TopicPartition;

impl Work {
    pub(in crate::group::coordinator) fn rewind(&mut self, ends: &LostEnds) {
        for (id, topic) in &mut self.topics {
            for (partition, queue) in &mut topic.queues {
                let place = TopicPartition {
                    topic: queue.letter_topic().unwrap_or(id.topic),
                    partition: letter_partition(*partition).unwrap_or(*partition),
                };
                let Some(end) = ends.get(&place) else {
                    continue;
                };

                queue.rewind_to(*end);
                self.changed.insert((id.clone(), *partition));
                // The order of keys spans partitions, so all of them are scanned again.
                topic.scan = 0;
            }
        }
    }
}
