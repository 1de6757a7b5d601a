//! What a leader learns from the outcomes of its replication requests. Several requests may be in
//! flight, and both the follower and the leader may handle them in any order.

use super::leader::{self, Lag, Load};
use super::replica::{Duty, Replica};
use super::timers::Timer;
use super::window::{Outstanding, Sent};
use super::{Action, PushId, Replicas};
use crate::Mono;
use crate::ids::{BrokerId, Offset, TopicPartition};
use crate::peer::messages::{ReplicateOutcome, ReplicateReply};
use crate::rules::Weakening;
use std::collections::VecDeque;

impl Replicas {
    /// Handles the outcome of a replication request.
    pub(super) fn handle_reply(
        &mut self,
        id: PushId,
        from: BrokerId,
        reply: Option<ReplicateReply>,
    ) {
        let checks_broker_epoch = !self.rules.without(Weakening::NoBrokerEpoch);
        let Some(link) = self.links.get_mut(&from) else {
            return;
        };
        let Some(outstanding) = link.window.remove(id) else {
            return;
        };

        // Whatever the outcome is, these partitions may have been waiting for it.
        for sent in &outstanding.items {
            link.queue.insert(sent.partition);
        }
        self.busy.insert(from);

        // Ignore a response unless it comes from the broker process that the request was addressed
        // to, and has one outcome per item. Any other response is treated as a failed request.
        let matches_request = |reply: &ReplicateReply| {
            let is_same_process = reply.broker_epoch == outstanding.to_epoch;
            (is_same_process || !checks_broker_epoch)
                && reply.outcomes.len() == outstanding.items.len()
        };
        let Some(reply) = reply.filter(matches_request) else {
            self.back_off(from, &outstanding.items);
            return;
        };
        link.backoff_ms = 0;
        link.failing_since = None;

        let catch_up_bytes = outstanding.catch_up_bytes;
        if catch_up_bytes > 0
            && let Some(pause_end) =
                link.throttle
                    .charge(catch_up_bytes, self.now, self.published_at)
        {
            self.timers.set(pause_end, Timer::Link(from));
        }

        for (sent, outcome) in outstanding.items.iter().zip(reply.outcomes) {
            self.learn_outcome(from, &outstanding, *sent, outcome);
        }
    }

    /// Handles a replication request that got no response. Its items are sent again after a
    /// backoff, even though the request may have arrived.
    fn back_off(&mut self, id: BrokerId, items: &[Sent]) {
        let backoff_ms_min = self.ms(super::BACKOFF_MS);
        let backoff_ms_max = self.ms(super::BACKOFF_MS_MAX);
        let Some(link) = self.links.get_mut(&id) else {
            return;
        };

        // A broken connection fails all requests in flight at once. That counts as one failure.
        if link.ready_at <= self.now {
            link.backoff_ms = (link.backoff_ms * 2).clamp(backoff_ms_min, backoff_ms_max);
            link.ready_at = self.now + link.backoff_ms;
            self.timers.set(link.ready_at, Timer::Link(id));
        }
        link.failing_since.get_or_insert(self.steady);

        for sent in items {
            let replica = self.replicas.get_mut(&sent.partition);
            let Some((_, leading)) = replica.and_then(Replica::led) else {
                continue;
            };
            let Some(progress) = leading.followers.get_mut(&id) else {
                continue;
            };
            progress.bounds = None;
            progress.sent_end = None;

            // The leader confirms its leadership before some queries, which needs a response from
            // every ISR member. If a confirmation is waiting for this unresponsive follower, start
            // the follower's lag timer even if it has all records. The follower then eventually
            // leaves the ISR, and stops blocking the confirmation.
            if leading.needs_proof(id)
                && let Some(progress) = leading.followers.get_mut(&id)
            {
                progress.lag.get_or_insert(Lag::running_since(self.steady));
                self.behind.insert((sent.partition, id));
            }
        }
        self.arm_lag();
    }

    /// Updates a follower's progress in one partition from its response to a replication request.
    fn learn_outcome(
        &mut self,
        id: BrokerId,
        request: &Outstanding,
        sent: Sent,
        outcome: ReplicateOutcome,
    ) {
        let partition = sent.partition;
        let retry_at = self.now + self.ms(super::RETRY_MS);
        let Some((log, leading)) = self.replicas.get_mut(&partition).and_then(Replica::led) else {
            return;
        };
        if log.leader_epoch != sent.leader_epoch {
            return;
        }
        let Some(progress) = leading.followers.get_mut(&id) else {
            return;
        };

        // Ignore the response if the follower has restarted since the request was sent. The
        // response describes the log of the old process, and the new process may have a different
        // log (KIP-903).
        let is_same_process = progress.registration == Some(request.to_epoch);
        if !is_same_process && !self.rules.without(Weakening::NoBrokerEpoch) {
            return;
        }

        // The response to a newer request describes a later state of the follower's log.
        let is_fenced = matches!(outcome, ReplicateOutcome::Fenced { .. });
        if request.id.0 < progress.proved && !is_fenced {
            return;
        }

        // After a rejection, the requests behind this one cannot continue the follower's log. Send
        // nothing more until all of them have an outcome.
        if !matches!(outcome, ReplicateOutcome::Matched { .. }) {
            progress.sent_end = None;
        }

        match outcome {
            ReplicateOutcome::Matched { match_end } => {
                // Accept the acknowledgement only up to the end of the batches that were sent. The
                // request did not verify any later records in the follower's log.
                let verified_end = if self.rules.without(Weakening::AckOwnLogEnd) {
                    log.end
                } else {
                    sent.end
                };
                let match_end = match_end.min(verified_end);

                progress.matched = progress.matched.max(Some(match_end));
                // Record the follower's new log start. The follower adopts the log start from the
                // request, but not beyond `match_end`. It deletes only records that it knows to be
                // committed, and its records after `match_end` have not been compared with the
                // leader's.
                progress.log_start = progress.log_start.max(sent.bounds.log_start.min(match_end));
                progress.next = match_end;
                progress.matched_at = Some(self.now);
                progress.proved = request.id.0;
                progress.bounds = Some(sent.bounds);

                let was_caught_up = match_end >= sent.log_end;
                let is_caught_up = match_end >= log.end;
                let link = self.links.get(&id);
                let awaited_since = link.and_then(|link| link.window.batches_sent_at(partition));
                let since = awaited_since.unwrap_or(self.steady);
                progress.update_lag(was_caught_up, is_caught_up, since);

                let is_load_used_up = progress.drop_loaded();
                if progress.lag.is_none() {
                    self.behind.remove(&(partition, id));
                }
                if is_load_used_up {
                    self.release_load(partition, id, &Load::Ready(VecDeque::new()));
                }

                // The follower's progress may allow the high watermark to advance. Mark the
                // partition so that this is checked at the end of the step.
                self.changed_views.insert(partition);
                self.touched.insert(partition);
            }
            // The preceding request may have been lost, rejected or overtaken, so this says nothing
            // about the follower's log. If the logs do differ, the retry will show it.
            ReplicateOutcome::Diverged { .. } if sent.is_pipelined => {}
            ReplicateOutcome::Diverged { epoch, end_offset } => {
                let next = leader::agreement(log, epoch, end_offset);

                // An in-sync follower must have synced all records below the high watermark. If its
                // log diverges below that offset, it has lost committed records.
                let has_lost_records = next < log.high_watermark && leading.isr.contains(&id);
                if has_lost_records && !progress.has_lost_records {
                    progress.has_lost_records = true;
                    self.out.rest.push(Action::RecordsLost {
                        broker: id,
                        partition,
                        offsets: next..log.high_watermark,
                    });
                }

                // Send the next request immediately only if it starts at a lower offset than the
                // last request. Otherwise wait before retrying, because the same request and
                // response could repeat in a tight loop.
                let hold_until = if next < sent.from { 0 } else { retry_at };
                self.start_over(partition, id, next, hold_until);
            }
            ReplicateOutcome::Fenced { leader_epoch } if leader_epoch > log.leader_epoch => {
                // The follower knows a newer leader epoch, so step down, but do not adopt that
                // epoch yet. The next image may name this broker as the leader in that epoch. A
                // replica can start leading only in an epoch that is higher than any it has
                // adopted.
                self.set_duty(partition, Duty::Follower, None);
                self.note_replaced(partition, leader_epoch);
            }
            ReplicateOutcome::Fenced { .. }
            | ReplicateOutcome::Unknown
            | ReplicateOutcome::Full => {
                // The follower cannot accept records for this partition now. Retry later, starting
                // at the last offset that it acknowledged.
                progress.hold_until = retry_at;
                progress.next = progress.matched.unwrap_or(progress.next);

                let load = std::mem::take(&mut progress.load);
                self.release_load(partition, id, &load);
                self.timers.set(retry_at, Timer::Retry(id, partition));
            }
        }
    }

    /// Discards what the leader knows about a follower's log, and restarts the search for the
    /// offset up to which the two logs match. The search continues at `next`, and no request is
    /// sent before `hold_until`.
    fn start_over(
        &mut self,
        partition: TopicPartition,
        id: BrokerId,
        next: Offset,
        hold_until: Mono,
    ) {
        let Some((_, leading)) = self.replicas.get_mut(&partition).and_then(Replica::led) else {
            return;
        };
        let Some(progress) = leading.followers.get_mut(&id) else {
            return;
        };

        progress.matched = None;
        progress.next = next;
        progress.bounds = None;
        progress.hold_until = hold_until;
        let load = std::mem::take(&mut progress.load);
        self.release_load(partition, id, &load);
        self.changed_views.insert(partition);

        if hold_until > self.now {
            self.timers.set(hold_until, Timer::Retry(id, partition));
        }
    }
}
