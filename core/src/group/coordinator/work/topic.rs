//! One group's work on one topic: its settings, the queues of the partitions, and the workers that wait.

use super::Of;
use crate::Mono;
use crate::control::Ticket;
use crate::group::queue::{Handed, Queue};
use crate::group::work::{Look, Receipt, Settings, SettingsChange, WaitingFor, Worked};
use crate::ids::TopicPartition;
use crate::limits::WORK_WAIT_MS_MAX;
use std::collections::{BTreeMap, VecDeque};

/// How long a worker that does not wait is kept while nobody knows what there is, ms.
const FIRST_LOOK_MS: u64 = 1_000;

#[derive(Debug, Default)]
pub(super) struct Topic {
    pub(super) settings: Settings,
    /// Whether the log has its settings, which may be the usual ones.
    pub(super) configured: bool,
    pub(super) queues: BTreeMap<u32, Queue>,
    pub(super) takers: VecDeque<Taker>,
    /// The partition that is asked first, so that all get their turn.
    turn: u32,
}

/// A worker that waits.
#[derive(Debug)]
pub(super) struct Taker {
    pub(super) ticket: Ticket,
    pub(super) most: usize,
    pub(super) since: Mono,
    pub(super) until: Mono,
    pub(super) refused: Vec<Receipt>,
}

impl Topic {
    /// Takes from the first partition that has something, and from others up to as many as are wanted.
    pub(super) fn take(&mut self, now: Mono, most: usize) -> Vec<(Receipt, u32)> {
        let mut taken = Vec::new();
        self.turn = self.turn.wrapping_add(1);
        let from = self.turn % u32::try_from(self.queues.len().max(1)).unwrap_or(u32::MAX);
        let (behind, first) = (self.queues.range(from..), self.queues.range(..from));
        let order: Vec<u32> = behind.chain(first).map(|(no, _)| *no).collect();
        for partition in order {
            let Some(queue) = self.queues.get_mut(&partition) else { continue };
            let receipt = |one: Handed| {
                (Receipt { partition, offset: one.offset, delivery: one.delivery }, one.attempt)
            };
            let ack_wait_ms = self.settings.ack_wait_ms;
            if taken.is_empty()
                && let Some(one) = queue.take_alone(now, ack_wait_ms)
            {
                return vec![receipt(one)];
            }
            taken.extend(queue.take(now, most - taken.len(), ack_wait_ms).into_iter().map(receipt));
            if taken.len() >= most {
                break;
            }
        }
        taken
    }

    /// Says what there is to wait for.
    fn waiting_for(&self) -> WaitingFor {
        let any = |is: fn(&Queue) -> bool| self.queues.values().any(is);
        if any(Queue::is_full) {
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

    /// Sends workers away that have waited for long enough, and says why.
    pub(super) fn dismiss(&mut self, now: Mono, served: &mut Vec<(Ticket, Worked)>) {
        if self.takers.iter().all(|taker| now < taker.until) {
            return;
        }
        let unsure = self.queues.values().any(|queue| queue.looking && !queue.at_end);
        let grace = if unsure { FIRST_LOOK_MS } else { 0 };
        let (waiting_for, ack_wait_ms) = (Some(self.waiting_for()), self.settings.ack_wait_ms);
        self.takers.retain_mut(|taker| {
            let stays = now < taker.until.max(taker.since + grace);
            if !stays {
                let refused = std::mem::take(&mut taker.refused);
                served.push((taker.ticket, Worked { taken: vec![], refused, waiting_for, ack_wait_ms }));
            }
            stays
        });
    }

    /// Looks for more records where few are at hand; if groups hold too many, only where there are none.
    pub(super) fn look(&mut self, (group, id): &Of, full: bool) -> Vec<Look> {
        let mut looks = Vec::new();
        for (partition, queue) in &mut self.queues {
            let wanted = !self.takers.is_empty() && (!full || !queue.has_more());
            let Some(from) = queue.next_look().filter(|_| wanted) else {
                // Nobody watches the end from now on.
                queue.at_end &= queue.looking;
                continue;
            };
            queue.looking = true;
            looks.push(Look {
                place: TopicPartition { topic: *id, partition: *partition },
                from,
                wait_ms: if queue.at_end { WORK_WAIT_MS_MAX } else { 0 },
                group: group.clone(),
                filter: self.settings.filter.clone(),
            });
        }
        looks
    }

    /// Changes the settings, also for records that were found and not yet handed out.
    pub(super) fn configure(&mut self, change: SettingsChange) {
        let new = self.settings.clone().changed(change);
        if (&new.filter, new.ordered) != (&self.settings.filter, self.settings.ordered) {
            self.queues.values_mut().for_each(Queue::look_anew);
        }
        self.settings = new;
        self.configured = true;
    }

    /// Whether nobody waits for its records, or ever had one, or said how to take them.
    pub(super) fn is_forgotten(&self) -> bool {
        self.takers.is_empty()
            && !self.configured
            && self.queues.values().all(|queue| !queue.is_logged() && !queue.looking)
    }

    pub(super) fn is_in_use(&self) -> bool {
        !self.takers.is_empty() || self.queues.values().any(Queue::is_out)
    }
}
