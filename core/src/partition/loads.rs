//! Disk reads for followers that are behind the in-memory tail. Each link runs only a few reads at
//! a time.

use super::leader::Load;
use super::link::Pushes;
use super::log::Log;
use super::replica::Replica;
use super::timers::Timer;
use super::{Action, Replicas};
use crate::ids::{BrokerId, Offset, TopicPartition};
use crate::limits::LOAD_BYTES_MAX;
use crate::record::Batch;

impl Replicas {
    /// Starts a disk read for a follower if it is the partition's turn. Otherwise queues the
    /// partition for a later turn.
    pub(super) fn load(
        &mut self,
        partition: TopicPartition,
        id: BrokerId,
        link: &mut Pushes,
        from: Offset,
        has_turn: bool,
    ) {
        let steady = self.steady;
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
        if let Some(lag) = &mut progress.lag {
            lag.pause(steady);
        }
        if link.loads.contains_key(&partition) {
            // An abandoned read is still in progress. Its completion wakes the partition.
            return;
        }
        if !has_turn {
            waiting.insert(partition);
            return;
        }
        if link.loads.is_empty() {
            link.throttle.begin(self.now);
        }
        progress.load = Load::Asked(from);
        link.loads.insert(partition, log.leader_epoch);
        self.out.rest.push(Action::Load {
            to: id,
            partition,
            from,
            bytes_max: LOAD_BYTES_MAX,
        });
    }

    /// Releases loaded batches. A read that is still in progress keeps its slot until it completes.
    /// Otherwise a second read of the partition could start, and the two results could not be
    /// distinguished.
    pub(super) fn release_load(&mut self, partition: TopicPartition, id: BrokerId, load: &Load) {
        if let (Load::Ready(_), Some(link)) = (load, self.links.get_mut(&id)) {
            link.loads.remove(&partition);
            self.busy.insert(id);
        }
    }

    /// Handles batches that were read from disk.
    pub(super) fn loaded(
        &mut self,
        id: BrokerId,
        partition: TopicPartition,
        from: Offset,
        mut batches: Vec<Batch>,
    ) {
        // Compaction may have extended a gap batch so that it starts below the follower's log end.
        // Cut off that part.
        if let Some(first) = batches
            .first_mut()
            .filter(|first| first.is_gap() && first.base_offset() < from)
        {
            *first = first.gap_from(from);
        }
        let (now, retry) = (self.now, self.ms(super::RETRY_MS));
        let Some(link) = self.links.get_mut(&id) else {
            return;
        };
        let Some(epoch) = link.loads.get(&partition).copied() else {
            return;
        };
        self.busy.insert(id);
        let led = self.replicas.get_mut(&partition).and_then(Replica::led);
        let progress = led.and_then(|(log, leading)| {
            let progress = leading.followers.get_mut(&id)?;
            (log.leader_epoch == epoch && progress.load == Load::Asked(from))
                .then_some((log, progress))
        });
        let Some((log, progress)) = progress else {
            link.loads.remove(&partition);
            link.queue.insert(partition);
            return;
        };
        if fits(log, from, &batches) {
            progress.load = Load::Ready(batches.into());
            link.queue.insert(partition);
        } else {
            progress.load = Load::No;
            progress.hold_until = now + retry;
            link.loads.remove(&partition);
            self.timers
                .set(progress.hold_until, Timer::Retry(id, partition));
        }
    }
}

/// Returns whether batches that were read from disk still match the log, starting with the batch
/// that contains `from`.
fn fits(log: &Log, from: Offset, batches: &[Batch]) -> bool {
    let Some(first) = batches.first() else {
        return false;
    };
    let mut end = first.base_offset();
    let contiguous = batches.iter().all(|batch| {
        let follows = batch.base_offset() == end && batch.end_offset() <= log.end;
        end = batch.end_offset();
        follows && log.epochs.epoch_at(end - 1) == Some(batch.leader_epoch())
    });
    contiguous && first.base_offset() <= from && from < first.end_offset()
}
