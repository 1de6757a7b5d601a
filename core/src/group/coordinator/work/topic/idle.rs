//! Puts a queue to sleep while no worker uses it. It then costs no time, and little memory.

use super::Topic;
use crate::Mono;
use crate::group::queue::Queue;

/// How long a queue stays awake after its last worker, in milliseconds.
const IDLE_MS: u64 = 10_000;

impl Topic {
    /// Returns whether a tick has nothing to do.
    pub(in crate::group::coordinator::work) fn is_asleep(&self, now: Mono) -> bool {
        !self.has_takers() && self.queues.is_asleep(now)
    }

    pub(in crate::group::coordinator::work) fn note_use(&mut self, now: Mono) {
        self.used_until = now + IDLE_MS;
    }

    /// Call this after serving the topic. If memory is short, the topic does not wait for a worker to
    /// return.
    pub(in crate::group::coordinator::work) fn sleep_if_idle(
        &mut self,
        now: Mono,
        is_memory_full: bool,
        scans: &mut u64,
    ) {
        if self.is_in_use() {
            return self.note_use(now);
        }
        let awaits_worker = now < self.used_until && !is_memory_full;
        if awaits_worker || self.is_rate_limited() || !self.queues.values().all(Queue::is_idle) {
            return;
        }

        // A queue that knows of undelivered records cannot rest.
        let queues = || self.queues.values();
        if queues().any(Queue::has_more) && queues().all(Queue::is_cheap_to_scan) {
            self.scan = 0;
            self.settle(scans);
        }
        self.frontiers.clear();
        self.queues.sleep();
    }
}
