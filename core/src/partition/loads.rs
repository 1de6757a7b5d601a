//! Reads batches from disk for a follower, if the leader no longer has them in memory. Only a few
//! reads run at a time for each follower's broker.

use super::leader::Load;
use super::link::Link;
use super::log::Log;
use super::replica::Replica;
use super::timers::Timer;
use super::{Action, Replicas};
use crate::ids::{BrokerId, Offset, TopicPartition};
use crate::limits::LOAD_BYTES_MAX;
use crate::record::Batch;

impl Replicas {
    /// Starts reading a partition's batches from disk for the follower on broker `id`. Only a few
    /// reads may run per link. If `has_turn` is false, the partition is queued on the link until
    /// its turn comes.
    pub(super) fn load(
        &mut self,
        partition: TopicPartition,
        id: BrokerId,
        link: &mut Link,
        from: Offset,
        has_turn: bool,
    ) {
        let Some((log, leading)) = self.replicas.get_mut(&partition).and_then(Replica::led) else {
            return;
        };
        let waiting = if leading.is_throttled(id) {
            &mut link.wait_throttled
        } else {
            &mut link.wait_urgent
        };
        let Some(progress) = leading.followers.get_mut(&id) else {
            return;
        };

        // The follower now waits for the leader to read from disk. That wait is not the follower's
        // fault, so pause the timer that measures the follower's lag.
        if let Some(lag) = &mut progress.lag {
            lag.pause(self.steady);
        }
        if link.loads.contains_key(&partition) {
            // An earlier read of this partition is still in progress, although its result is no
            // longer needed. When that read completes, the partition is queued again.
            return;
        }
        if !has_turn {
            waiting.insert(partition);
            return;
        }

        if link.loads.is_empty() {
            link.throttle.begin(self.now);
        }
        progress.load = Load::Reading(from);
        link.loads.insert(partition, log.leader_epoch);
        self.out.rest.push(Action::Load {
            to: id,
            partition,
            from,
            bytes_max: LOAD_BYTES_MAX,
        });
    }

    /// Frees the link's read slot for a partition, if its disk read has completed. A read in
    /// progress keeps its slot. Otherwise a second read of the partition could start, and the two
    /// results could be confused.
    pub(super) fn release_load(&mut self, partition: TopicPartition, id: BrokerId, load: &Load) {
        if matches!(load, Load::Ready(_))
            && let Some(link) = self.links.get_mut(&id)
        {
            link.loads.remove(&partition);
            self.busy.insert(id);
        }
    }

    /// Handles batches that were read from disk.
    pub(super) fn handle_loaded(
        &mut self,
        id: BrokerId,
        partition: TopicPartition,
        from: Offset,
        mut batches: Vec<Batch>,
    ) {
        // The first batch may be a gap batch, the placeholder for compacted records. Compaction may
        // have extended it to start below `from`. Cut off that part, because the follower already
        // has those offsets.
        if let Some(first) = batches.first_mut()
            && first.is_gap()
            && first.base_offset() < from
        {
            *first = first.gap_from(from);
        }

        let retry_at = self.now + self.ms(super::RETRY_MS);
        let Some(link) = self.links.get_mut(&id) else {
            return;
        };
        let Some(epoch) = link.loads.get(&partition).copied() else {
            return;
        };
        self.busy.insert(id);

        // Discard the batches that were read if the leader epoch has changed since the read began,
        // or if the follower no longer waits for this read.
        let led = self.replicas.get_mut(&partition).and_then(Replica::led);
        let requester = led.and_then(|(log, leading)| {
            let progress = leading.followers.get_mut(&id)?;
            let is_awaited = log.leader_epoch == epoch && progress.load == Load::Reading(from);
            is_awaited.then_some((log, progress))
        });
        let Some((log, progress)) = requester else {
            link.loads.remove(&partition);
            link.queue.insert(partition);
            return;
        };

        if matches_log(log, from, &batches) {
            progress.load = Load::Ready(batches.into());
            link.queue.insert(partition);
        } else {
            progress.load = Load::No;
            progress.hold_until = retry_at;
            link.loads.remove(&partition);
            self.timers.set(retry_at, Timer::Retry(id, partition));
        }
    }
}

/// Returns whether batches that were read from disk still match the log, starting with the batch
/// that contains `from`.
fn matches_log(log: &Log, from: Offset, batches: &[Batch]) -> bool {
    let Some(first) = batches.first() else {
        return false;
    };

    let mut end = first.base_offset();
    for batch in batches {
        if batch.base_offset() != end || batch.end_offset() > log.end {
            return false;
        }
        end = batch.end_offset();
        if log.epochs.epoch_at(end - 1) != Some(batch.leader_epoch()) {
            return false;
        }
    }

    (first.base_offset()..first.end_offset()).contains(&from)
}
