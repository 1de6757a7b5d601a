//! What a queue remembers about the open jobs that SQS clients have received.

use super::dense::DenseMap;
use super::{Handed, Queue, State, Terms};
use crate::Mono;
use crate::ids::Offset;
use std::collections::{BTreeMap, BTreeSet};

/// How long a receive can be repeated, as in SQS. A new coordinator starts that time again.
const REPEATABLE_MS: u64 = 5 * 60_000;

/// The receive that delivered a job, as long as nothing else has happened to that job.
#[derive(Clone, Copy, Debug)]
pub(super) struct Attempt {
    pub(super) id: u64,
    pub(super) since: Mono,
    /// Whether two responses have had the job. If one is not sent, the other may still have
    /// arrived, so the job must not be released.
    pub(super) is_repeated: bool,
}

#[derive(Debug, Default)]
pub(super) struct Receives {
    /// When each job was first received, in milliseconds since the Unix epoch.
    pub(super) first_ms: DenseMap<Offset, u64>,
    attempts: BTreeMap<Offset, Attempt>,
    by_id: BTreeSet<(u64, Offset)>,
}

impl Receives {
    pub(super) fn bytes(&self) -> usize {
        let attempt_bytes = size_of::<(Offset, Attempt, u64, Offset)>();
        self.first_ms.bytes() + self.attempts.len() * attempt_bytes
    }

    pub(super) fn attempt(&self, offset: Offset) -> Option<Attempt> {
        self.attempts.get(&offset).copied()
    }

    pub(super) fn begin_attempt(&mut self, offset: Offset, attempt: Attempt) {
        self.attempts.insert(offset, attempt);
        self.by_id.insert((attempt.id, offset));
    }

    pub(super) fn end_attempt(&mut self, offset: Offset) {
        if let Some(attempt) = self.attempts.remove(&offset) {
            self.by_id.remove(&(attempt.id, offset));
        }
    }

    pub(super) fn forget(&mut self, offset: Offset) {
        self.end_attempt(offset);
        self.first_ms.remove(&offset);
    }

    /// Starts the clocks after the log is replayed.
    pub(super) fn begin(&mut self, now: Mono) {
        for attempt in self.attempts.values_mut() {
            attempt.since = now;
        }
    }
}

impl Queue {
    /// Notes a job that has just been reserved, if an SQS client gets it.
    pub(super) fn note_receive(&mut self, job: Handed, terms: &Terms) {
        let Some(receive) = terms.receive else {
            return;
        };

        // An earlier delivery that did not count as an attempt has reached nobody.
        if job.attempt == 1 || !self.receives.first_ms.contains_key(&job.offset) {
            self.receives.first_ms.insert(job.offset, receive.at_ms);
        }
        if let Some(id) = receive.attempt_id {
            let attempt = Attempt {
                id,
                since: terms.now,
                is_repeated: false,
            };
            self.receives.begin_attempt(job.offset, attempt);
        }
    }

    /// Returns when an open job was first received, in milliseconds since the Unix epoch.
    pub(in crate::group) fn first_received_ms(&self, offset: Offset) -> Option<u64> {
        self.receives.first_ms.get(&offset).copied()
    }

    pub(super) fn is_repeated(&self, offset: Offset) -> bool {
        let attempt = self.receives.attempt(offset);
        attempt.is_some_and(|attempt| attempt.is_repeated)
    }

    /// Returns the jobs that the receive with this id still holds, and restarts their timeouts.
    pub(in crate::group) fn repeat(&mut self, id: u64, terms: &Terms) -> Vec<Handed> {
        let held = self.receives.by_id.range((id, 0)..=(id, Offset::MAX));
        let held: Vec<Offset> = held.map(|(_, offset)| *offset).collect();

        let mut jobs = Vec::new();
        for offset in held {
            let found = self
                .receives
                .attempt(offset)
                .zip(self.open.get_mut(&offset));
            let Some((mut attempt, open)) = found else {
                continue;
            };
            if open.is_cancelled || terms.now >= open.until.min(attempt.since + REPEATABLE_MS) {
                continue;
            }

            open.grant(terms.ack_wait_ms, terms.has_own_timeout);
            jobs.push(Handed {
                offset,
                delivery: open.delivery,
                attempt: open.attempt,
            });
            self.set(offset, State::Out, terms.now + terms.ack_wait_ms);
            attempt.is_repeated = true;
            self.receives.begin_attempt(offset, attempt);
        }
        jobs
    }
}
