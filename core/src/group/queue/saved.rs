//! Exports and imports a queue for backups. A backup holds which jobs are acknowledged, and the
//! attempt count, remaining delay and last error of the jobs that have failed or are snoozed. Its
//! first part also says which jobs were cancelled, and which belong to a replay.

use super::{Open, Queue, State};
use crate::Mono;
use crate::backup::{JobRetry, Marks, Progress, QUEUE_RANGES_MAX, Replay};
use crate::ids::Offset;
use crate::limits::{WORK_DELAY_MS_MAX, WORK_OPEN_MAX};

/// The maximum total size of the error messages that a backup keeps in one entry, in bytes of
/// JSON. The limit exists because an entry must fit in one request when it is imported.
/// It is reached only if the messages contain many JSON escape sequences.
const ERROR_BYTES_MAX: usize = 8 << 20;

impl Queue {
    /// Returns the queue's entries in a backup, each a copy of `empty` with a part of its state. A
    /// job in flight is saved as if its current delivery had not happened, or as finished if it is
    /// cancelled.
    pub(in crate::group) fn export(&self, now: Mono, empty: &Progress) -> Vec<Progress> {
        let ranges = self.finished_or_cancelled();
        let mut replays = self.replays_outside(&ranges);
        let mut ranges = ranges.into_iter();
        // A follower is saved as a new job, which then waits for the earlier ones of its key.
        let unfinished = self
            .open
            .iter()
            .filter(|(_, open)| !open.is_cancelled && !open.follows);
        let mut retries = unfinished.filter_map(|(offset, open)| {
            let (attempts, wait_ms) = match open.state {
                State::Out => (open.attempt.saturating_sub(1), 0),
                State::Waiting => (open.attempt, open.until.saturating_sub(now)),
                State::Dying { .. } => (open.attempt, 0),
            };
            let last_error = open.error().map(str::to_owned);
            (attempts > 0 || wait_ms > 0)
                .then(|| JobRetry::new(*offset, attempts, wait_ms, last_error))
        });

        let parts = (0..).map(|part| {
            let mut entry = empty.clone();
            entry.part = part;
            if part == 0 {
                entry.cancelled = self.cancelled().clone();
                entry.replays = std::mem::take(&mut replays);
            }
            entry.acknowledged = ranges.by_ref().take(QUEUE_RANGES_MAX).collect();
            entry.retries = retries.by_ref().take(WORK_OPEN_MAX).collect();
            entry.retries.shrink_to_fit();
            limit_errors(&mut entry.retries);
            entry
        });
        parts
            .take_while(|it| it.part == 0 || !it.acknowledged.is_empty() || !it.retries.is_empty())
            .collect()
    }

    /// Returns the replays that have jobs outside of the `finished` ranges from `floor` on.
    fn replays_outside(&self, finished: &[(Offset, Offset)]) -> Vec<Replay> {
        if !self.is_replaying() {
            return Vec::new();
        }
        let finished = Marks::of(finished.iter().copied().chain([(0, self.floor)]));
        self.running_replays(|from| finished.skip(from))
    }

    /// Returns the ranges of offsets from `floor` on that must not be delivered after a restore.
    fn finished_or_cancelled(&self) -> Vec<(Offset, Offset)> {
        // Finish the cancelled jobs in a copy, which merges ranges that touch, as a backup requires.
        let mut merged = Self {
            floor: self.floor,
            done: self.done.clone(),
            done_count: self.done_count,
            ..Self::default()
        };
        for (offset, _) in self.open.iter().filter(|(_, open)| open.is_cancelled) {
            merged.finish_quietly(*offset, offset + 1);
        }

        let first = (merged.floor > self.floor).then_some((self.floor, merged.floor));
        let later = merged.done.iter().map(|(from, end)| (*from, *end));
        first.into_iter().chain(later).collect()
    }

    /// Returns whether the backup `saved` has progress that this queue lacks, so that
    /// [`Queue::import`] would change the queue.
    pub(in crate::group) fn lacks(&self, saved: &Progress) -> bool {
        saved
            .finished()
            .any(|(first, end)| self.next_unfinished(first) < end)
            || saved.retries.iter().any(|retry| self.lacks_retry(retry))
            || self.lacks_replay_state(saved)
    }

    fn lacks_replay_state(&self, saved: &Progress) -> bool {
        let is_unknown = |replay: &Replay| self.replayed(replay.id).is_none();
        self.deliveries == 0
            && (saved.replays.iter().any(is_unknown)
                || !saved.cancelled.without(self.cancelled()).is_empty())
    }

    /// Once a queue has delivered a job, it is newer than the attempts in any backup.
    fn lacks_retry(&self, retry: &JobRetry) -> bool {
        let is_known = self.is_finished(retry.offset) || self.open.contains_key(&retry.offset);
        self.deliveries == 0 && !is_known
    }

    /// Imports a queue's state from a backup, whose parts can come in any order. A failed job for
    /// which there is no memory becomes a new job.
    pub(in crate::group) fn import(&mut self, now: Mono, saved: &Progress) {
        // A backup does not say which of its finished records were jobs.
        self.history = None;
        // Reset the scan first, to forget the records that wait behind a job with the same key.
        // Otherwise, closing that job below would make the next waiting record ready for delivery.
        self.reset_peek(self.ready.rules());
        for (first, end) in saved.finished() {
            let open: Vec<Offset> = self
                .open
                .range(first..end)
                .map(|(offset, _)| *offset)
                .collect();
            open.into_iter().for_each(|offset| self.close(offset));
            self.finish(first, end);
        }
        for retry in &saved.retries {
            if self.lacks_retry(retry) && !self.is_full() {
                let job = Open::new(0, retry.attempts, State::Waiting);
                self.open.insert(retry.offset, job);
                let until = now + retry.wait_ms.min(WORK_DELAY_MS_MAX);
                self.set(retry.offset, State::Waiting, until);
                retry
                    .last_error
                    .iter()
                    .for_each(|text| self.note_error(retry.offset, text));
            }
        }
        if self.lacks_replay_state(saved) {
            self.keep_cancelled(&saved.cancelled);
            for replay in &saved.replays {
                self.replays.unlogged.push(replay.clone());
                self.note_replay(replay.clone());
            }
        }
        self.begun = true;
        self.seen = self.floor;
        // Mark this queue as new, so that the scans of the topic's other partitions restart too.
        // That is needed because records with the same key are delivered in order even if they are
        // in different partitions.
        self.attached = false;
    }
}

fn limit_errors(retries: &mut [JobRetry]) {
    let mut bytes = 0;
    for retry in retries {
        retry.last_error.take_if(|text| {
            bytes += serde_json::to_vec(text).expect("plain data").len();
            bytes > ERROR_BYTES_MAX
        });
    }
}
