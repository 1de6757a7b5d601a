//! One group's work queue state for one topic: its settings, the queue of each partition, and the
//! waiting workers.

use super::Of;
use crate::Mono;
use crate::control::Ticket;
use crate::group::queue::{Handed, KeyOrder, Queue, Terms};
use crate::group::work::dead_letters::DeadLetterMode;
use crate::group::work::{Peek, Purpose, Receipt, Settings, WaitingFor, Worked};
use crate::ids::TopicPartition;
use crate::limits::WORK_WAIT_MS_MAX;
use std::collections::{BTreeMap, VecDeque};

/// A take request does not time out while a peek is still determining whether there are jobs. This
/// constant limits that extension, in milliseconds from the start of the request.
const FIRST_PEEK_MS: u64 = 1_000;

#[derive(Debug, Default)]
pub(super) struct Topic {
    pub(super) settings: Settings,
    /// Whether the log has a settings record for this topic. The settings may still equal the
    /// defaults.
    pub(super) configured: bool,
    pub(super) queues: BTreeMap<u32, Queue>,
    pub(super) takers: VecDeque<Taker>,
    /// Rotates the partition that a take tries first, so that all partitions are served.
    turn: u32,
    order: KeyOrder,
    /// The number of the current scan of the partitions, or 0 if a new scan must start.
    pub(super) scan: u64,
}

/// A worker that is waiting for jobs.
#[derive(Debug)]
pub(super) struct Taker {
    pub(super) ticket: Ticket,
    pub(super) most: usize,
    pub(super) since: Mono,
    pub(super) until: Mono,
    pub(super) refused: Vec<Receipt>,
}

impl Topic {
    /// Decides which records are free, meaning ready for their first delivery. Call this after any
    /// change to the queues and before [`Topic::take`].
    pub(super) fn settle(&mut self, scans: &mut u64) {
        // Adding a partition changes which partition some keys map to. Restart all scans, so that a
        // key's older records are found before its newer ones are delivered.
        if self.scan == 0 || self.queues.values().any(Queue::is_new) {
            *scans += 1;
            self.scan = *scans;
            self.order = KeyOrder::default();
            self.queues.values_mut().for_each(Queue::reset_peek);
        }
        self.order.settle(&mut self.queues);
    }

    /// Returns how many more jobs may be in flight, or `None` if there is no limit.
    fn capacity(&self) -> Option<usize> {
        if self.settings.paused {
            return Some(0);
        }
        let limit = usize::try_from(self.settings.max_in_flight?.get()).unwrap_or(usize::MAX);
        Some(limit.saturating_sub(self.queues.values().map(Queue::in_flight).sum()))
    }

    /// Takes up to `most` jobs, as far as the group's settings allow.
    pub(super) fn take(
        &mut self,
        now: Mono,
        most: usize,
        state: (bool, bool),
        deliveries: &mut u64,
    ) -> Vec<(Receipt, u32)> {
        match self.capacity() {
            None => self.take_in_turn(now, most, state, deliveries),
            Some(0) => vec![],
            Some(capacity) => {
                let taken = self.take_in_turn(now, most.min(capacity), state, deliveries);
                // Partitions compete for the in-flight limit, so the next take starts after the
                // partition that was served last. Otherwise a partition that follows empty
                // partitions would also get their turns.
                self.turn = taken
                    .last()
                    .map_or(self.turn, |(receipt, _)| receipt.partition);
                taken
            }
        }
    }

    /// Takes up to `most` jobs from the partitions in round-robin order.
    fn take_in_turn(
        &mut self,
        now: Mono,
        most: usize,
        (grown, full): (bool, bool),
        deliveries: &mut u64,
    ) -> Vec<(Receipt, u32)> {
        let horizons = self
            .queues
            .values()
            .map(|queue| queue.horizon_ms(grown, full));
        let horizon_ms = horizons
            .min()
            .filter(|_| self.queues.len() > 1)
            .unwrap_or(Some(u64::MAX));
        let mut terms = Terms {
            now,
            ack_wait_ms: self.settings.ack_wait_ms,
            deliveries,
            horizon_ms,
        };
        let mut taken = Vec::new();
        self.turn = self.turn.wrapping_add(1);
        let from = self.turn % u32::try_from(self.queues.len().max(1)).unwrap_or(u32::MAX);
        let (behind, first) = (self.queues.range(from..), self.queues.range(..from));
        let order: Vec<u32> = behind.chain(first).map(|(no, _)| *no).collect();
        for partition in order {
            let Some(queue) = self.queues.get_mut(&partition) else {
                continue;
            };
            let receipt = |one: Handed| {
                (
                    Receipt {
                        partition,
                        offset: one.offset,
                        delivery: one.delivery,
                    },
                    one.attempt,
                )
            };
            if taken.is_empty()
                && let Some(one) = queue.take_alone(&mut terms)
            {
                return vec![receipt(one)];
            }
            taken.extend(
                queue
                    .take(most - taken.len(), &mut terms)
                    .into_iter()
                    .map(receipt),
            );
            if taken.len() >= most {
                break;
            }
        }
        taken
    }

    /// Returns the reason why no job is available.
    fn waiting_for(&self) -> WaitingFor {
        let any = |is: fn(&Queue) -> bool| self.queues.values().any(is);
        if self.settings.paused {
            WaitingFor::Unknown
        } else if any(Queue::is_full) || self.capacity() == Some(0) {
            WaitingFor::OpenLimit
        } else if any(Queue::has_retries) {
            WaitingFor::Retries
        } else if any(Queue::holds_back) {
            WaitingFor::Keys
        } else if any(|queue| !queue.at_end) {
            WaitingFor::Unknown
        } else if any(Queue::is_out) {
            WaitingFor::Workers
        } else {
            WaitingFor::Records
        }
    }

    /// Completes the take requests that have timed out. Each gets an empty response that states why
    /// no job was available.
    pub(super) fn dismiss(&mut self, now: Mono, served: &mut Vec<(Ticket, Worked)>) {
        if self.takers.iter().all(|taker| now < taker.until) {
            return;
        }
        let unsure = self
            .queues
            .values()
            .any(|queue| queue.is_peeking && !queue.at_end);
        let grace = if unsure { FIRST_PEEK_MS } else { 0 };
        let (waiting_for, ack_wait_ms) = (Some(self.waiting_for()), self.settings.ack_wait_ms);
        let paused = self.settings.paused;
        self.takers.retain_mut(|taker| {
            let stays = now < taker.until.max(taker.since + grace);
            if !stays {
                let refused = std::mem::take(&mut taker.refused);
                served.push((
                    taker.ticket,
                    Worked {
                        taken: vec![],
                        refused,
                        waiting_for,
                        ack_wait_ms,
                        paused,
                    },
                ));
            }
            stays
        });
    }

    /// Returns peeks for the partitions that have few known jobs. If the coordinator holds too many
    /// records (`full`), returns peeks only for the partitions that have no known jobs.
    pub(super) fn peek(&mut self, (group, id): &Of, full: bool) -> Vec<Peek> {
        let mut peeks = Vec::new();
        for (partition, queue) in &mut self.queues {
            let wanted = !self.takers.is_empty() && (!full || !queue.has_more());
            let Some(from) = queue.next_peek().filter(|_| wanted) else {
                // Without a peek in flight, new records would go unnoticed, so the queue can no
                // longer assume that it is at the end of the log.
                queue.at_end &= queue.is_peeking;
                continue;
            };
            queue.is_peeking = true;
            peeks.push(Peek {
                place: TopicPartition {
                    topic: *id,
                    partition: *partition,
                },
                from,
                wait_ms: if queue.at_end { WORK_WAIT_MS_MAX } else { 0 },
                group: group.clone(),
                filter: self.settings.filter.clone(),
                dead_letters: self.settings.dead_letters,
                dead_letters_of: vec![],
                purpose: Purpose::Scan(self.scan),
            });
        }
        peeks
    }

    /// Returns probes that check whether compaction has removed failed jobs that block their keys.
    /// Probes run only while workers are waiting.
    pub(super) fn probe(&mut self, now: Mono, (group, id): &Of) -> Vec<Peek> {
        let queues = self.queues.iter_mut().filter(|_| !self.takers.is_empty());
        let peeks = queues.filter_map(|(partition, queue)| {
            Some(Peek {
                place: TopicPartition {
                    topic: *id,
                    partition: *partition,
                },
                from: queue.next_probe(now)?,
                wait_ms: 0,
                group: group.clone(),
                filter: vec![],
                dead_letters: DeadLetterMode::All,
                dead_letters_of: vec![],
                purpose: Purpose::Probe,
            })
        });
        peeks.collect()
    }

    /// Changes the settings. They also apply to records that were scanned but not yet delivered.
    pub(super) fn configure(&mut self, new: Settings) {
        let old = &self.settings;
        if (&new.filter, new.ordered, new.dead_letters)
            != (&old.filter, old.ordered, old.dead_letters)
        {
            self.scan = 0;
        }
        self.settings = new;
        self.configured = true;
    }

    /// Returns whether this state can be dropped: no worker is waiting, no peek is in flight, and
    /// the log has neither settings nor queue state for the topic.
    pub(super) fn is_forgotten(&self) -> bool {
        self.takers.is_empty()
            && !self.configured
            && self
                .queues
                .values()
                .all(|queue| !queue.is_logged() && !queue.is_peeking)
    }

    pub(super) fn is_in_use(&self) -> bool {
        !self.takers.is_empty() || self.queues.values().any(Queue::is_out)
    }
}
