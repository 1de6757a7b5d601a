//! Replication links to the followers' brokers. Each link has at most one request in flight, which
//! all partitions share.

use super::leader::{self, Bounds, Lag, Load, Progress};
use super::log::Log;
use super::replica::{Duty, Replica};
use super::throttle::Throttle;
use super::timers::Timer;
use super::turns::Turns;
use super::{Action, Replicas};
use crate::Mono;
use crate::ids::{BrokerEpoch, BrokerId, LeaderEpoch, Offset, TopicPartition};
use crate::limits::{LOADS_MAX, REPLICATE_BYTES_MAX, REPLICATE_ITEM_BYTES};
use crate::peer::messages::{ReplicateItem, ReplicateOutcome, ReplicateReply, ReplicateRequest};
use crate::record::Batch;
use crate::rules::Weakening;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The link to one broker.
#[derive(Debug, Default)]
pub(super) struct Link {
    /// The partitions that this broker leads and that have a replica on the other broker.
    pub(super) led: Turns,
    /// The partitions that may have data to send over this link. Code that creates such data must
    /// add the partition here, because nothing else checks for unsent data.
    pub(super) queue: Turns,
    /// The partitions whose only update for the follower is a new high watermark. If new records
    /// are about to be replicated, the update waits and is sent with them. A separate request would
    /// occupy the link and delay those records.
    deferred: BTreeSet<TopicPartition>,
    outstanding: Option<Outstanding>,
    /// Nothing is sent on this link before this time. After a failed request it is set to the end
    /// of a backoff, which grows while the broker does not respond.
    ready_at: Mono,
    backoff_ms: u64,
    /// The time since which all requests on this link have failed. It is measured on the `steady`
    /// clock, which does not advance while this process is paused.
    failing_since: Option<u64>,
    /// Partitions whose batches are being read from disk or are waiting to be sent, each with the
    /// leader epoch in which the read was requested.
    pub(super) loads: BTreeMap<TopicPartition, LeaderEpoch>,
    /// The partitions that wait for a free entry in `loads` to start an urgent disk read. A read is
    /// urgent if publishes cannot be acknowledged until this follower catches up.
    pub(super) wait_urgent: Turns,
    /// The partitions that wait for a free entry in `loads` to start a disk read that is not
    /// urgent. They also wait while the catch-up throttle has paused reads.
    pub(super) wait_throttled: Turns,
    pub(super) throttle: Throttle,
}

#[derive(Debug)]
struct Outstanding {
    /// The request's sequence number among all replication requests of this broker.
    number: u64,
    to_epoch: BrokerEpoch,
    items: Vec<Sent>,
    /// The partitions that have batches in this request.
    carried: BTreeSet<TopicPartition>,
    /// The bytes of this request that count against the catch-up throttle. The throttle limits how
    /// fast a lagging follower receives batches from the leader's disk.
    catch_up_bytes: usize,
}

/// What the leader remembers about one partition in a replication request, in order to interpret
/// the follower's response.
#[derive(Debug, Clone, Copy)]
struct Sent {
    partition: TopicPartition,
    leader_epoch: LeaderEpoch,
    from: Offset,
    /// The highest offset that the follower's response can acknowledge in this partition.
    end: Offset,
    /// The leader's log end when the request was sent. A follower that acknowledges this offset was
    /// not lagging at that time.
    log_end: Offset,
    bounds: Bounds,
}

/// The next partition whose data is added to a link's replication request.
struct Turn {
    partition: TopicPartition,
    /// Whether the partition may start a disk read now.
    may_load: bool,
}

/// What a partition has to send over a link.
enum Next {
    Nothing,
    /// The only update for the follower is a new high watermark, which can be sent later.
    Later,
    /// The partition's data does not fit in this request.
    NoSpace,
    Item(ReplicateItem),
    /// Batches must be read from disk first.
    Load(Offset),
}

impl Link {
    /// Returns whether batches of a partition are in flight and not yet acknowledged.
    pub(super) fn carries(&self, partition: TopicPartition) -> bool {
        self.outstanding
            .as_ref()
            .is_some_and(|outstanding| outstanding.carried.contains(&partition))
    }

    pub(super) fn is_idle(&self) -> bool {
        self.outstanding.is_none() && self.queue.is_empty()
    }

    /// Records that `bytes` were published to a partition in which this follower's catch-up is
    /// throttled. The follower may then receive that many extra bytes without a pause. The throttle
    /// therefore slows down only the backlog, not new records.
    pub(super) fn note_published(&mut self, bytes: usize) {
        // Newly published bytes are normally exempt from the catch-up throttle, but not while the
        // follower is unresponsive. Records published during that time join the follower's backlog,
        // and are throttled with it.
        if self.backoff_ms == 0 {
            self.throttle.earn(bytes);
        }
    }

    /// Moves the partitions whose high watermark update was postponed to the send queue. Returns
    /// whether there were any.
    fn queue_deferred(&mut self) -> bool {
        let had_deferred = !self.deferred.is_empty();
        for partition in std::mem::take(&mut self.deferred) {
            self.queue.insert(partition);
        }
        had_deferred
    }

    /// Removes and returns the next partition to serve on this link. If a new disk read may start,
    /// the partitions that are waiting for a disk read go first.
    fn pop(&mut self, now: Mono) -> Option<Turn> {
        let mut loading = None;
        if self.loads.len() < LOADS_MAX {
            loading = self.wait_urgent.advance();
            if loading.is_none() && !self.throttle.is_paused(now) {
                loading = self.wait_throttled.advance();
            }
        }
        let partition = loading.or_else(|| self.queue.advance())?;

        self.queue.remove(partition);
        self.wait_urgent.remove(partition);
        self.wait_throttled.remove(partition);
        self.deferred.remove(&partition);

        Some(Turn {
            partition,
            may_load: loading.is_some(),
        })
    }
}

impl Replicas {
    /// Returns the followers' brokers that have not responded to replication requests for several
    /// seconds. Such a broker is not necessarily down, and smaller messages may still reach it.
    pub fn unresponsive(&self) -> BTreeSet<BrokerId> {
        let has_failed = |link: &Link| {
            link.failing_since
                .is_some_and(|at| self.steady >= at + self.lag_ms_max())
        };
        self.links
            .iter()
            .filter(|(_, link)| !link.led.is_empty() && has_failed(link))
            .map(|(id, _)| *id)
            .collect()
    }

    /// Queues a partition on one follower's link.
    pub(super) fn wake(&mut self, partition: TopicPartition, id: BrokerId) {
        self.links.entry(id).or_default().queue.insert(partition);
        self.busy.insert(id);
    }

    pub(super) fn wake_followers(&mut self, partition: TopicPartition) {
        let Some(leading) = self.replicas.get(&partition).and_then(Replica::leading) else {
            return;
        };
        for id in leading.followers.keys() {
            self.links.entry(*id).or_default().queue.insert(partition);
            self.busy.insert(*id);
        }
    }

    /// Schedules the postponed high watermark updates for sending. Does nothing if new records are
    /// about to be replicated, because the updates are then sent with those records.
    pub(super) fn wake_deferred(&mut self) {
        if self.rounds.is_imminent() {
            return;
        }

        for (id, link) in &mut self.links {
            if link.queue_deferred() {
                self.busy.insert(*id);
            }
        }
    }

    pub(super) fn add_follower(
        &mut self,
        partition: TopicPartition,
        id: BrokerId,
        progress: Progress,
    ) {
        let Some((_, leading)) = self.replicas.get_mut(&partition).and_then(Replica::led) else {
            return;
        };
        leading.followers.insert(id, progress);

        let link = self.links.entry(id).or_default();
        if link.led.is_empty() {
            link.failing_since = None;
        }
        link.led.insert(partition);

        self.wake(partition, id);
        self.arm_keep_alive();
    }

    pub(super) fn drop_follower(&mut self, partition: TopicPartition, id: BrokerId) {
        let Some((_, leading)) = self.replicas.get_mut(&partition).and_then(Replica::led) else {
            return;
        };
        if let Some(progress) = leading.followers.remove(&id) {
            self.forget_follower(partition, id, &progress);
        }
    }

    /// Releases the lag timer and link resources of a follower that was removed from a partition.
    pub(super) fn forget_follower(
        &mut self,
        partition: TopicPartition,
        id: BrokerId,
        progress: &Progress,
    ) {
        self.behind.remove(&(partition, id));
        self.release_load(partition, id, &progress.load);
        if let Some(link) = self.links.get_mut(&id) {
            link.led.remove(partition);
        }
    }

    /// Sends a replication request with the pending data to a broker, unless a request to that
    /// broker is already in flight.
    pub(super) fn send_pending(&mut self, id: BrokerId) {
        let Some(from_epoch) = self.registered else {
            return;
        };
        let Some(image) = &self.image else {
            return;
        };
        let Some(follower) = leader::registration(image, id) else {
            return;
        };

        // Take the link out of the map, because building the items needs the rest of `self`.
        let Some(mut link) = self.links.remove(&id) else {
            return;
        };
        if link.outstanding.is_none() && link.ready_at <= self.now {
            // If the broker is down, include only one partition in the request. That is enough to
            // detect when the broker is back, regardless of how many partitions have data for it.
            let is_down = follower.is_fenced() && link.backoff_ms > 0;
            let items_max = if is_down { 1 } else { usize::MAX };

            let items = self.gather_items(id, &mut link, items_max);
            if !items.is_empty() {
                let request = ReplicateRequest {
                    from_epoch,
                    to_epoch: follower.broker_epoch,
                    items,
                };
                self.send_request(id, &mut link, request);
            }
        }
        self.links.insert(id, link);
    }

    /// Sends a request, and keeps what is needed to interpret its response.
    fn send_request(&mut self, id: BrokerId, link: &mut Link, request: ReplicateRequest) {
        let items = &request.items;
        let with_batches = items.iter().filter(|item| !item.batches.is_empty());

        self.pushed += 1;
        link.outstanding = Some(Outstanding {
            number: self.pushed,
            to_epoch: request.to_epoch,
            items: items.iter().filter_map(|item| self.sent(item)).collect(),
            carried: with_batches.map(|item| item.partition).collect(),
            catch_up_bytes: self.catch_up_bytes(id, link, items),
        });

        self.out.pushes.push(Action::Push { to: id, request });
    }

    /// Returns how many bytes of a request count against the limit on a follower's catch-up rate. A
    /// batch counts if it was read from disk and the follower is throttled in its partition.
    fn catch_up_bytes(&self, id: BrokerId, link: &Link, items: &[ReplicateItem]) -> usize {
        let is_throttled = |item: &&ReplicateItem| {
            let replica = self.replicas.get(&item.partition);
            let leading = replica.and_then(Replica::leading);
            leading.is_some_and(|leading| leading.is_throttled(id))
        };

        let loaded = items
            .iter()
            .filter(|item| link.loads.contains_key(&item.partition));
        loaded.filter(is_throttled).map(batch_bytes).sum()
    }

    fn sent(&self, item: &ReplicateItem) -> Option<Sent> {
        let log_end = self.replicas.get(&item.partition)?.log.end;
        Some(Sent {
            partition: item.partition,
            leader_epoch: item.leader_epoch,
            from: item.from,
            end: item.batches.last().map_or(item.from, Batch::end_offset),
            log_end,
            bounds: Bounds {
                log_start: item.log_start,
                high_watermark: item.high_watermark,
            },
        })
    }

    /// Builds the items of one replication request, one item per partition. The link's partitions
    /// are served in round-robin order.
    fn gather_items(
        &mut self,
        id: BrokerId,
        link: &mut Link,
        items_max: usize,
    ) -> Vec<ReplicateItem> {
        let mut items = Vec::new();
        let mut space = REPLICATE_BYTES_MAX;

        while items.len() < items_max
            && let Some(Turn {
                partition,
                may_load,
            }) = link.pop(self.now)
        {
            match self.next_item(partition, id, space, items.is_empty()) {
                Next::Nothing => {}
                Next::Later => {
                    link.deferred.insert(partition);
                }
                Next::NoSpace => {
                    // The request is full. Put the partition first in line for the next request.
                    link.queue.insert_first(partition);
                    break;
                }
                Next::Item(item) => {
                    space = space.saturating_sub(batch_bytes(&item) + REPLICATE_ITEM_BYTES);
                    items.push(item);
                    // A request will now be sent anyway, so add the postponed high watermark
                    // updates to it.
                    link.queue_deferred();
                }
                Next::Load(from) => self.load(partition, id, link, from, may_load),
            }
        }
        items
    }

    /// Builds a partition's entry (item) for the next replication request to a follower. `space` is
    /// the number of bytes left in the request. Only the first item of a request may exceed
    /// `space`.
    fn next_item(
        &mut self,
        partition: TopicPartition,
        id: BrokerId,
        space: usize,
        is_first: bool,
    ) -> Next {
        let heard_since = self.heard_since();
        let Some((log, leading)) = self.replicas.get_mut(&partition).and_then(Replica::led) else {
            return Next::Nothing;
        };
        let needs_response = leading.awaits_response(id, heard_since);
        let Some(progress) = leading.followers.get_mut(&id) else {
            return Next::Nothing;
        };

        if progress.load == Load::No {
            // Records before the log start are deleted. A follower that lacks them restarts its log
            // at the leader's log start.
            progress.next = progress.next.max(log.start);
        }
        if progress.hold_until > self.now || matches!(progress.load, Load::Reading(_)) {
            return Next::Nothing;
        }

        // If the follower already has all records and the current log start, the only possible
        // update is a new high watermark.
        let is_behind =
            progress.next < log.end || progress.matched.is_none_or(|matched| matched < log.end);
        if !is_behind
            && !needs_response
            && let Some(known) = progress.bounds
            && known.log_start == log.start
        {
            if known.high_watermark == log.high_watermark {
                return Next::Nothing;
            }
            // New records are about to be replicated. Postpone the high watermark update, because a
            // request of its own would occupy the link and delay those records.
            if is_first && self.rounds.is_imminent() {
                return Next::Later;
            }
        }

        if !is_first && space < REPLICATE_ITEM_BYTES {
            return Next::NoSpace;
        }
        let limit = if is_first {
            None
        } else {
            Some(space - REPLICATE_ITEM_BYTES)
        };

        let attach = |batch: &Batch| self.receipts.attach(self.now, partition, batch);
        let batches = match &progress.load {
            Load::Ready(loaded) => take_batches(loaded.iter().map(attach), limit),
            Load::No | Load::Reading(_) if progress.next >= log.end => Vec::new(),
            Load::No | Load::Reading(_) => match leading.tail.from(progress.next) {
                Some(in_memory) => take_batches(in_memory.map(attach), limit),
                // The leader does not know yet how far the follower's log matches its own, so a
                // disk read could start at the wrong offset. Until it knows, send no batches for
                // this partition.
                None if progress.matched.is_none() => Vec::new(),
                None if progress.next < log.synced_end => return Next::Load(progress.next),
                // The batch is neither in memory nor synced yet. The leader causes this delay, so
                // it does not count as the follower's lag.
                None => {
                    if let Some(lag) = &mut progress.lag {
                        lag.pause(self.steady);
                    }
                    return Next::Nothing;
                }
            },
        };

        let has_batches_to_send = progress.matched.is_some() && progress.next < log.end;
        if has_batches_to_send && batches.is_empty() && !is_first {
            return Next::NoSpace;
        }

        if let Some(lag) = &mut progress.lag {
            lag.run(self.steady);
        }
        // Always send whole batches. If the follower's log ends inside the first batch, move the
        // start of the request back to the start of that batch.
        if let Some(first) = batches.first() {
            progress.next = first.base_offset();
        }
        Next::Item(item(partition, log, progress.next, batches))
    }

    /// Handles the outcome of a replication request.
    pub(super) fn handle_reply(&mut self, from: BrokerId, reply: Option<ReplicateReply>) {
        let checks_broker_epoch = !self.rules.without(Weakening::NoBrokerEpoch);
        let Some(link) = self.links.get_mut(&from) else {
            return;
        };
        let Some(outstanding) = link.outstanding.take() else {
            return;
        };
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

    /// Handles a replication request that got no response. The request's partitions are queued
    /// again, even though the request may have arrived, and are sent after a backoff.
    fn back_off(&mut self, id: BrokerId, items: &[Sent]) {
        let backoff_ms_min = self.ms(super::BACKOFF_MS);
        let backoff_ms_max = self.ms(super::BACKOFF_MS_MAX);
        let Some(link) = self.links.get_mut(&id) else {
            return;
        };

        link.backoff_ms = (link.backoff_ms * 2).clamp(backoff_ms_min, backoff_ms_max);
        link.ready_at = self.now + link.backoff_ms;
        link.failing_since.get_or_insert(self.steady);
        self.timers.set(link.ready_at, Timer::Link(id));

        for sent in items {
            link.queue.insert(sent.partition);

            let replica = self.replicas.get_mut(&sent.partition);
            let Some((_, leading)) = replica.and_then(Replica::led) else {
                continue;
            };
            let Some(progress) = leading.followers.get_mut(&id) else {
                continue;
            };
            progress.bounds = None;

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
                progress.proved = request.number;
                progress.bounds = Some(sent.bounds);

                let was_caught_up = match_end >= sent.log_end;
                let is_caught_up = match_end >= log.end;
                progress.update_lag(was_caught_up, is_caught_up, self.steady);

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
                self.wake(partition, id);
            }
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
        self.wake(partition, id);
    }
}

/// Returns the first batches, up to a total of `limit` bytes. If `limit` is `None`, returns as many
/// batches as fit in a replication request, and includes the first batch even if it is too large.
fn take_batches(batches: impl Iterator<Item = Batch>, limit: Option<usize>) -> Vec<Batch> {
    let bytes_max = limit.unwrap_or(REPLICATE_BYTES_MAX - REPLICATE_ITEM_BYTES);

    let mut taken = Vec::new();
    let mut bytes = 0;
    for batch in batches {
        bytes += batch.link_length();
        let may_exceed = taken.is_empty() && limit.is_none();
        if bytes > bytes_max && !may_exceed {
            break;
        }
        taken.push(batch);
    }
    taken
}

fn batch_bytes(item: &ReplicateItem) -> usize {
    item.batches.iter().map(Batch::link_length).sum()
}

fn item(partition: TopicPartition, log: &Log, from: Offset, batches: Vec<Batch>) -> ReplicateItem {
    ReplicateItem {
        partition,
        leader_epoch: log.leader_epoch,
        from,
        prev_epoch: log.epoch_before(from),
        batches,
        high_watermark: log.high_watermark,
        log_start: log.start,
    }
}
