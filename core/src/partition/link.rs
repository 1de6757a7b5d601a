//! Replication links to the followers' brokers. Each link has at most one request in flight, which
//! all partitions share.

use super::leader::{self, Bounds, Lag, Load, Progress};
use super::log::Log;
use super::replica::Replica;
use super::throttle::Throttle;
use super::timers::Timer;
use super::turns::Turns;
use super::{Action, Replicas};
use crate::Mono;
use crate::control::image::BrokerState;
use crate::ids::{BrokerEpoch, BrokerId, LeaderEpoch, Offset, TopicPartition};
use crate::limits::{LOADS_MAX, REPLICATE_BYTES_MAX, REPLICATE_ITEM_BYTES};
use crate::record::Batch;
use crate::rules::Weakening;
use crate::peer::messages::{ReplicateItem, ReplicateOutcome, ReplicateReply, ReplicateRequest};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The link to one broker.
#[derive(Debug, Default)]
pub(super) struct Pushes {
    /// The partitions that this broker leads and that have a replica on the other broker.
    pub(super) led: Turns,
    /// Partitions that may have something to send. Any code that gives a partition something to
    /// send must add the partition here, because no timer checks for unsent data.
    pub(super) queue: Turns,
    /// Partitions whose only update is a new high watermark. If a commit is imminent, the update is
    /// sent with that commit's records, because a separate request would delay those records.
    deferred: BTreeSet<TopicPartition>,
    outstanding: Option<Outstanding>,
    /// Nothing is sent before this time. The backoff grows while the broker does not respond.
    ready_at: Mono,
    backoff_ms: u64,
    /// The time since which all requests have failed, on the `steady` clock.
    failing_since: Option<u64>,
    /// Partitions whose batches are being read from disk or are waiting to be sent, each with the
    /// leader epoch in which the read was requested.
    pub(super) loads: BTreeMap<TopicPartition, LeaderEpoch>,
    /// Partitions that need a free slot in `loads` urgently, because their publishers are waiting
    /// for this follower.
    pub(super) wait_urgent: Turns,
    /// The partitions that need a free slot in `loads` but are not urgent. They must also wait for
    /// the throttle.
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
    /// Bytes that were read from disk for throttled partitions.
    catch_up_bytes: usize,
}

/// The data of a sent item that the leader needs to interpret its outcome.
#[derive(Debug, Clone, Copy)]
struct Sent {
    partition: TopicPartition,
    leader_epoch: LeaderEpoch,
    from: Offset,
    /// The highest offset that the follower's response to this item can acknowledge.
    end: Offset,
    /// The leader's log end when the item was sent. A follower that acknowledges this offset was
    /// not lagging at that time.
    log_end: Offset,
    bounds: Bounds,
}

/// What a partition has to send over a link.
enum Next {
    Nothing,
    /// Only a new high watermark, which can wait.
    Later,
    /// The partition's data does not fit in this request.
    NoRoom,
    Item(ReplicateItem),
    /// Batches must be read from disk first.
    Load(Offset),
}

impl Pushes {
    /// Returns whether batches of a partition are in flight and not yet acknowledged.
    pub(super) fn carries(&self, partition: TopicPartition) -> bool {
        self.outstanding
            .as_ref()
            .is_some_and(|outstanding| outstanding.carried.contains(&partition))
    }

    pub(super) fn is_idle(&self) -> bool {
        self.outstanding.is_none() && self.queue.is_empty()
    }

    /// Credits the throttle with bytes that were published to a partition in which the follower is
    /// throttled.
    pub(super) fn note_published(&mut self, bytes: usize) {
        // Records that are published while the follower is down are part of its backlog, and earn
        // no credit.
        if self.backoff_ms == 0 {
            self.throttle.earn(bytes);
        }
    }

    /// Queues the deferred partitions, and returns whether there were any.
    fn queue_deferred(&mut self) -> bool {
        let any = !self.deferred.is_empty();
        std::mem::take(&mut self.deferred)
            .into_iter()
            .for_each(|partition| self.queue.insert(partition));
        any
    }

    /// Removes the next partition to serve, and returns it with whether it may start a disk read.
    fn pop(&mut self, now: Mono) -> Option<(TopicPartition, bool)> {
        let mut loading = None;
        if self.loads.len() < LOADS_MAX {
            loading = self.wait_urgent.advance();
            if loading.is_none() && !self.throttle.is_paused(now) {
                loading = self.wait_throttled.advance();
            }
        }
        let partition = loading.or_else(|| self.queue.advance())?;
        for turns in [
            &mut self.queue,
            &mut self.wait_urgent,
            &mut self.wait_throttled,
        ] {
            turns.remove(partition);
        }
        self.deferred.remove(&partition);
        Some((partition, loading.is_some()))
    }
}

impl Replicas {
    /// Returns the follower brokers that have not responded to replication requests for several
    /// seconds. Smaller messages may still reach those brokers.
    pub fn unresponsive(&self) -> BTreeSet<BrokerId> {
        let has_failed = |link: &Pushes| {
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

    pub(super) fn wake_deferred(&mut self) {
        if !self.rounds.is_imminent() {
            self.busy.extend(
                self.links
                    .iter_mut()
                    .filter_map(|(id, link)| link.queue_deferred().then_some(*id)),
            );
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

    /// Sends pending items to a broker, unless a request to it is already in flight.
    pub(super) fn pump(&mut self, id: BrokerId) {
        let now = self.now;
        let Some(image) = self.image.as_ref().filter(|_| self.registered.is_some()) else {
            return;
        };
        let Some((to_epoch, state)) = leader::registration(image, id) else {
            return;
        };
        let Some(mut link) = self.links.remove(&id) else {
            return;
        };
        if link.outstanding.is_none() && link.ready_at <= now {
            // Send only one item to a broker that is down. That is enough to detect when it is
            // back, however many partitions have data for it.
            let is_down = state == BrokerState::Fenced && link.backoff_ms > 0;
            let items = self.gather_items(id, &mut link, if is_down { 1 } else { usize::MAX });
            if !items.is_empty() {
                let sent = items.iter().filter_map(|item| self.sent(item)).collect();
                let with_batches = items.iter().filter(|item| !item.batches.is_empty());
                let carried = with_batches.map(|item| item.partition).collect();
                self.pushed += 1;
                let catch_up_bytes = self.catch_up_bytes(id, &link, &items);
                link.outstanding = Some(Outstanding {
                    number: self.pushed,
                    to_epoch,
                    items: sent,
                    carried,
                    catch_up_bytes,
                });
                let from_epoch = self.registered.unwrap_or(BrokerEpoch(0));
                let request = ReplicateRequest {
                    from_epoch,
                    to_epoch,
                    items,
                };
                self.out.pushes.push(Action::Push { to: id, request });
            }
        }
        self.links.insert(id, link);
    }

    fn catch_up_bytes(&self, id: BrokerId, link: &Pushes, items: &[ReplicateItem]) -> usize {
        let throttled = |item: &&ReplicateItem| {
            let leading = self
                .replicas
                .get(&item.partition)
                .and_then(Replica::leading);
            leading.is_some_and(|leading| leading.is_throttled(id))
        };
        let loaded = items
            .iter()
            .filter(|item| link.loads.contains_key(&item.partition));
        loaded.filter(throttled).map(batch_bytes).sum()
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

    fn gather_items(
        &mut self,
        id: BrokerId,
        link: &mut Pushes,
        items_max: usize,
    ) -> Vec<ReplicateItem> {
        let mut items = Vec::new();
        let mut room = REPLICATE_BYTES_MAX;
        while items.len() < items_max
            && let Some((partition, may_load)) = link.pop(self.now)
        {
            match self.next_item(partition, id, room, items.is_empty()) {
                Next::Nothing => {}
                Next::Later => {
                    link.deferred.insert(partition);
                }
                Next::NoRoom => {
                    link.queue.insert_first(partition);
                    break;
                }
                Next::Item(item) => {
                    room = room.saturating_sub(batch_bytes(&item) + REPLICATE_ITEM_BYTES);
                    items.push(item);
                    link.queue_deferred();
                }
                Next::Load(from) => self.load(partition, id, link, from, may_load),
            }
        }
        items
    }

    /// Builds a partition's next item for a follower. `room` is the space left in the request,
    /// which only the first item may exceed.
    fn next_item(
        &mut self,
        partition: TopicPartition,
        id: BrokerId,
        room: usize,
        first: bool,
    ) -> Next {
        let (now, steady, heard_since) = (self.now, self.steady, self.heard_since());
        let defers = first && self.rounds.is_imminent();
        let Some((log, leading)) = self.replicas.get_mut(&partition).and_then(Replica::led) else {
            return Next::Nothing;
        };
        let due = leading.awaits_response(id, heard_since);
        let Some(progress) = leading.followers.get_mut(&id) else {
            return Next::Nothing;
        };
        if progress.load == Load::No {
            // Records before the log start are deleted. A follower that lacks them restarts its log
            // at the leader's log start.
            progress.next = progress.next.max(log.start);
        }
        if progress.hold_until > now || matches!(progress.load, Load::Asked(_)) {
            return Next::Nothing;
        }
        let is_behind =
            progress.next < log.end || progress.matched.is_none_or(|matched| matched < log.end);
        match progress
            .bounds
            .filter(|bounds| !is_behind && !due && bounds.log_start == log.start)
        {
            Some(bounds) if bounds.high_watermark == log.high_watermark => return Next::Nothing,
            Some(_) if defers => return Next::Later,
            Some(_) | None => {}
        }
        if !first && room < REPLICATE_ITEM_BYTES {
            return Next::NoRoom;
        }
        let limit = if first {
            None
        } else {
            Some(room - REPLICATE_ITEM_BYTES)
        };
        let attach = |batch: &Batch| self.receipts.attach(now, partition, batch);
        let batches = match &progress.load {
            Load::Ready(loaded) => take(loaded.iter().map(attach), limit),
            Load::No | Load::Asked(_) if progress.next >= log.end => Vec::new(),
            Load::No | Load::Asked(_) => match leading.tail.from(progress.next) {
                Some(found) => take(found.map(attach), limit),
                // First send items without batches, to find the offset up to which the follower's
                // log matches. Reading from disk is only worthwhile after that.
                None if progress.matched.is_none() => Vec::new(),
                None if progress.next < log.synced_end => return Next::Load(progress.next),
                None => {
                    if let Some(lag) = &mut progress.lag {
                        lag.pause(steady);
                    }
                    return Next::Nothing;
                }
            },
        };
        if batches.is_empty()
            && limit.is_some()
            && progress.matched.is_some()
            && progress.next < log.end
        {
            return Next::NoRoom;
        }
        if let Some(lag) = &mut progress.lag {
            lag.run(steady);
        }
        progress.next = batches.first().map_or(progress.next, Batch::base_offset);
        Next::Item(item(partition, log, progress.next, batches))
    }

    /// Handles the outcome of a replication request.
    pub(super) fn replied(&mut self, from: BrokerId, reply: Option<ReplicateReply>) {
        let bound = !self.rules.without(Weakening::NoBrokerEpoch);
        let Some(link) = self.links.get_mut(&from) else {
            return;
        };
        let Some(outstanding) = link.outstanding.take() else {
            return;
        };
        let fits = |reply: &ReplicateReply| {
            (reply.broker_epoch == outstanding.to_epoch || !bound)
                && reply.outcomes.len() == outstanding.items.len()
        };
        self.busy.insert(from);
        let Some(reply) = reply.filter(fits) else {
            self.unanswered(from, &outstanding.items);
            return;
        };
        link.backoff_ms = 0;
        link.failing_since = None;
        if outstanding.catch_up_bytes > 0
            && let Some(at) =
                link.throttle
                    .charge(outstanding.catch_up_bytes, self.now, self.published_at)
        {
            self.timers.set(at, Timer::Link(from));
        }
        for (sent, outcome) in outstanding.items.iter().zip(reply.outcomes) {
            self.learn_outcome(from, &outstanding, *sent, outcome);
        }
    }

    /// Backs off from a broker that did not respond. The items are sent again, whether or not they
    /// arrived.
    fn unanswered(&mut self, id: BrokerId, items: &[Sent]) {
        let (now, least, most) = (
            self.now,
            self.ms(super::BACKOFF_MS),
            self.ms(super::BACKOFF_MS_MAX),
        );
        let Some(link) = self.links.get_mut(&id) else {
            return;
        };
        link.backoff_ms = (link.backoff_ms * 2).clamp(least, most);
        link.ready_at = now + link.backoff_ms;
        link.failing_since.get_or_insert(self.steady);
        self.timers.set(link.ready_at, Timer::Link(id));
        for sent in items {
            link.queue.insert(sent.partition);
            let led = self
                .replicas
                .get_mut(&sent.partition)
                .and_then(Replica::led);
            let Some((_, leading)) = led else { continue };
            let Some(progress) = leading.followers.get_mut(&id) else {
                continue;
            };
            progress.bounds = None;
            // An unresponsive member blocks leadership confirmation even if it lacks no records, so
            // it counts as lagging.
            if leading.needs_proof(id)
                && let Some(progress) = leading.followers.get_mut(&id)
            {
                progress.lag.get_or_insert(Lag {
                    before: 0,
                    since: Some(self.steady),
                });
                self.behind.insert((sent.partition, id));
            }
        }
        self.arm_lag();
    }

    fn learn_outcome(
        &mut self,
        id: BrokerId,
        request: &Outstanding,
        sent: Sent,
        outcome: ReplicateOutcome,
    ) {
        let bound = !self.rules.without(Weakening::NoBrokerEpoch);
        let own_end = self.rules.without(Weakening::AckOwnLogEnd);
        let partition = sent.partition;
        let (now, steady, retry) = (self.now, self.steady, self.ms(super::RETRY_MS));
        let Some((log, leading)) = self.replicas.get_mut(&partition).and_then(Replica::led) else {
            return;
        };
        if log.leader_epoch != sent.leader_epoch {
            return;
        }
        let Some(progress) = leading.followers.get_mut(&id) else {
            return;
        };
        // A response from an earlier process of the follower implies nothing about the log of its
        // current process (KIP-903).
        if bound && progress.registration != Some(request.to_epoch) {
            return;
        }
        match outcome {
            ReplicateOutcome::Matched { match_end } => {
                let match_end = match_end.min(if own_end { log.end } else { sent.end });
                progress.matched = progress.matched.max(Some(match_end));
                // A follower deletes only records that it knows to be committed.
                progress.log_start = progress.log_start.max(sent.bounds.log_start.min(match_end));
                progress.next = match_end;
                progress.matched_at = Some(now);
                progress.proved = request.number;
                progress.bounds = Some(sent.bounds);
                progress.judge_lag(match_end >= sent.log_end, match_end >= log.end, steady);
                let used_up = progress.drop_loaded();
                if progress.lag.is_none() {
                    self.behind.remove(&(partition, id));
                }
                if used_up {
                    self.release_load(partition, id, &Load::Ready(VecDeque::new()));
                }
                self.seen.insert(partition);
                self.touched.insert(partition);
                self.wake(partition, id);
            }
            ReplicateOutcome::Diverged { epoch, end_offset } => {
                let next = leader::agreement(log, epoch, end_offset);
                if next < log.high_watermark
                    && leading.isr.contains(&id)
                    && !progress.has_lost_records
                {
                    progress.has_lost_records = true;
                    self.out.rest.push(Action::RecordsLost {
                        broker: id,
                        partition,
                        offsets: next..log.high_watermark,
                    });
                }
                let hold = if next < sent.from { 0 } else { now + retry };
                self.start_over(partition, id, next, hold);
            }
            ReplicateOutcome::Fenced { leader_epoch } if leader_epoch > log.leader_epoch => {
                // Step down, but do not adopt the newer epoch. The next image may make this broker
                // the leader in that epoch, and a replica starts leading only in an epoch above
                // those it has adopted.
                self.set_part(partition, super::replica::Duty::Follower, None);
                self.note_replaced(partition, leader_epoch);
            }
            ReplicateOutcome::Fenced { .. }
            | ReplicateOutcome::Unknown
            | ReplicateOutcome::Full => {
                let (next, hold) = (progress.next, now + retry);
                progress.hold_until = hold;
                let load = std::mem::take(&mut progress.load);
                progress.next = progress.matched.unwrap_or(next);
                self.release_load(partition, id, &load);
                self.timers.set(hold, Timer::Retry(id, partition));
            }
        }
    }

    /// Restarts the search for the matching offset at `next`, and discards the follower's earlier
    /// progress.
    fn start_over(&mut self, partition: TopicPartition, id: BrokerId, next: Offset, hold: Mono) {
        let Some((_, leading)) = self.replicas.get_mut(&partition).and_then(Replica::led) else {
            return;
        };
        let Some(progress) = leading.followers.get_mut(&id) else {
            return;
        };
        progress.matched = None;
        progress.next = next;
        progress.bounds = None;
        progress.hold_until = hold;
        let load = std::mem::take(&mut progress.load);
        self.release_load(partition, id, &load);
        self.seen.insert(partition);
        if hold > self.now {
            self.timers.set(hold, Timer::Retry(id, partition));
        }
        self.wake(partition, id);
    }
}

/// Takes batches up to `limit` bytes. Without a limit, takes as many as fit in a request, and
/// always at least one.
fn take(batches: impl Iterator<Item = Batch>, limit: Option<usize>) -> Vec<Batch> {
    let most = limit.unwrap_or(REPLICATE_BYTES_MAX - REPLICATE_ITEM_BYTES);
    let mut taken = Vec::new();
    let mut bytes = 0;
    for batch in batches {
        bytes += batch.link_length();
        if bytes > most && !(taken.is_empty() && limit.is_none()) {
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
