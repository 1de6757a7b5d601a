//! *Runs*: several jobs of one key that an ordered queue delivers in one response, as SQS does.
//!
//! All but the oldest open job of a run are *followers*. A follower is never ready by itself. It is
//! delivered again only in a run behind all earlier open jobs of its key, or once those are finished
//! (W2). The log stores which jobs follow, because a new coordinator does not know their keys yet.

use super::backlog::Key;
use super::{Handed, Queue, State, Terms};
use crate::ids::Offset;
use std::collections::BTreeMap;

/// Takes up to `jobs_max` jobs that directly follow the job at `head` among those of its key. The
/// same response must have that job.
pub(in crate::group) fn take_run(
    queues: &mut BTreeMap<u32, Queue>,
    (partition, head): (u32, Offset),
    jobs_max: usize,
    terms: &Terms,
    deliveries: &mut u64,
) -> Vec<Handed> {
    let mut run = Vec::new();
    let Some(key) = queues.get(&partition).and_then(|it| it.key_of_run(head)) else {
        return run;
    };

    // The run ends where another partition has the key's next record.
    let others = queues.iter().filter(|(other, _)| **other != partition);
    let rival = others
        .filter_map(|(other, queue)| Some((queue.backlog.first(key)?.published_ms, *other)))
        .min();
    let is_next = |published_ms| {
        Some(published_ms) <= terms.horizon_ms
            && rival.is_none_or(|rival| (published_ms, partition) < rival)
    };

    let mut last = head;
    while run.len() < jobs_max
        && let Some(queue) = queues.get_mut(&partition)
        && let Some(offset) = queue.next_in_run(key, last, terms, is_next)
    {
        run.push(queue.hand_out(offset, key, terms, deliveries));
        queue.follow(offset, key);
        last = offset;
    }
    run
}

impl Queue {
    /// Returns the key of the job at `head`, if all its other open jobs are followers.
    fn key_of_run(&self, head: Offset) -> Option<Key> {
        let key = self.open.get(&head)?.key;
        (self.leaders(key)? == 1).then_some(key)
    }

    /// Returns the job of `key` that comes after `last`, if it can be delivered.
    fn next_in_run(
        &mut self,
        key: Key,
        last: Offset,
        terms: &Terms,
        is_next: impl Fn(u64) -> bool,
    ) -> Option<Offset> {
        if let Some(offset) = self.followers_of(key).find(|offset| *offset > last) {
            let open = self.open.get(&offset)?;
            let is_due = open.state == State::Waiting && open.until <= terms.now;
            return (is_due && !self.is_busy()).then_some(offset);
        }

        // The next record could be a copy that is skipped once its original is finished.
        if self.is_full() || !self.copies.is_empty() {
            return None;
        }
        let record = self.next_record(key)?;
        is_next(record.published_ms).then_some(record.offset)
    }

    fn followers_of(&self, key: Key) -> impl Iterator<Item = Offset> {
        let all = self.followers.range((key, 0)..=(key, Offset::MAX));
        all.map(|(_, offset)| *offset)
    }

    /// Returns how many open jobs of an ordered key are not followers, or `None` if it has no open
    /// job.
    fn leaders(&self, key: Key) -> Option<usize> {
        Some(*self.open_keys.get(&key)? as usize - self.followers_of(key).count())
    }

    /// Makes an open job a follower.
    pub(super) fn follow(&mut self, offset: Offset, key: Key) {
        if let Some(open) = self.open.get_mut(&offset) {
            open.follows = true;
            self.followers.insert((key, offset));
        }
    }

    /// Lets the first follower of a key lead, if no earlier job is open any more.
    pub(super) fn advance_run(&mut self, key: Key) {
        let first = self.followers_of(key).next();
        if let Some(offset) = first.filter(|_| self.leaders(key) == Some(0)) {
            self.stop_following(offset);
        }
    }

    pub(super) fn stop_following(&mut self, offset: Offset) {
        let Some(open) = self.open.get_mut(&offset).filter(|open| open.follows) else {
            return;
        };
        open.follows = false;
        self.followers.remove(&(open.key, offset));
        self.changed.insert(offset);

        // A follower that is due has lost its timer without becoming ready.
        if open.state == State::Waiting {
            self.times.insert((open.until, offset), ());
        }
    }
}
