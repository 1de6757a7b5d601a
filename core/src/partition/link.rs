//! Replication links to the followers' brokers. All partitions share a link's requests. This
//! module decides what to send; `replies` handles the outcomes.

use super::leader::{self, Bounds, Load, Progress};
use super::log::Log;
use super::replica::Replica;
use super::throttle::Throttle;
use super::turns::Turns;
use super::window::{Outstanding, Sent, Window};
use super::writes::LARGE_BYTES;
use super::{Action, PushId, Replicas};
use crate::Mono;
use crate::control::image::Image;
use crate::feature::Feature;
use crate::ids::{BrokerId, LeaderEpoch, Offset, TopicPartition};
use crate::limits::{LOADS_MAX, REPLICATE_BYTES_MAX, REPLICATE_ITEM_BYTES};
use crate::peer::messages::{ReplicateItem, ReplicateRequest, Skipped};
use crate::record::Batch;
use crate::rules::Weakening;
use std::collections::{BTreeMap, BTreeSet};

/// The link to one broker.
#[derive(Debug, Default)]
pub(super) struct Link {
    /// The partitions that this broker leads and that have a replica on the other broker.
    pub(super) led: Turns,
    /// The partitions that may have data to send over this link. Code that creates such data must
    /// add the partition here, because nothing else checks for unsent data.
    pub(super) queue: Turns,
    /// The partitions whose only update for the follower is a new high watermark. While the
    /// link is in use, the update waits and is sent with the next records, which saves a request.
    deferred: BTreeSet<TopicPartition>,
    pub(super) window: Window,
    /// Nothing is sent on this link before this time. After a failed request it is set to the end
    /// of a backoff, which grows while the broker does not respond.
    pub(super) ready_at: Mono,
    pub(super) backoff_ms: u64,
    /// The time since which all requests on this link have failed. It is measured on the `steady`
    /// clock, which does not advance while this process is paused.
    pub(super) failing_since: Option<u64>,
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
    pub(super) fn is_idle(&self) -> bool {
        self.window.is_empty() && self.queue.is_empty()
    }

    fn is_failing(&self) -> bool {
        self.backoff_ms > 0
    }

    /// Returns whether the requests in flight leave space for another. After a failure, the link
    /// carries one request at a time until the broker responds.
    pub(super) fn is_open(&self) -> bool {
        if self.is_failing() {
            self.window.is_empty()
        } else {
            !self.window.is_full()
        }
    }

    /// Divides items into one request for the small ones, and one for the large ones. A follower
    /// responds to a request as a whole, and it stores small items sooner than large ones.
    fn separate(
        &self,
        items: Vec<ReplicateItem>,
    ) -> impl Iterator<Item = Vec<ReplicateItem>> + use<> {
        // On a failing link, a response to the small items would hide that the large ones still do
        // not arrive.
        let is_slow = |item: &ReplicateItem| {
            self.is_failing()
                || item.body_length() >= LARGE_BYTES
                || self.window.has_large_item(item.partition)
        };

        let (slow, fast): (Vec<_>, Vec<_>) = items.into_iter().partition(is_slow);
        [fast, slow].into_iter().filter(|items| !items.is_empty())
    }

    /// Records that `bytes` were published to a partition in which this follower's catch-up is
    /// throttled. The follower may then receive that many extra bytes without a pause. The throttle
    /// therefore slows down only the backlog, not new records.
    pub(super) fn note_published(&mut self, bytes: usize) {
        // Newly published bytes are normally exempt from the catch-up throttle, but not while the
        // follower is unresponsive. Records published during that time join the follower's backlog,
        // and are throttled with it.
        if !self.is_failing() {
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

    /// Schedules the postponed high watermark updates of the links that have nothing in flight.
    /// Does nothing if new records are about to be replicated, because the updates are then sent
    /// with those records.
    pub(super) fn wake_deferred(&mut self) {
        if self.rounds.is_imminent() {
            return;
        }

        for (id, link) in &mut self.links {
            if link.window.is_empty() && link.queue_deferred() {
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

    /// Sends the pending data to a broker, as far as the link's window allows.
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
        while link.is_open() && link.ready_at <= self.now {
            // If the broker is down, include only one partition in the request. That is enough to
            // detect when the broker is back, regardless of how many partitions have data for it.
            let is_down = follower.is_fenced() && link.is_failing();
            let items_max = if is_down { 1 } else { usize::MAX };

            let items = self.gather_items(id, &mut link, items_max);
            if items.is_empty() {
                break;
            }
            for items in link.separate(items) {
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
    fn send_request(&mut self, to: BrokerId, link: &mut Link, request: ReplicateRequest) {
        let items = &request.items;
        let sent: Vec<_> = items
            .iter()
            .filter_map(|item| self.sent(link, item))
            .collect();
        let sizes: BTreeMap<_, _> = items
            .iter()
            .map(|item| (item.partition, item.body_length()))
            .collect();

        // The batches that did not fit may follow in the next request.
        for unfinished in sent.iter().filter(|sent| sent.end < sent.log_end) {
            link.queue.insert(unfinished.partition);
        }

        self.pushed += 1;
        let id = PushId(self.pushed);
        let catch_up_bytes = self.catch_up_bytes(to, link, items);
        link.window.insert(Outstanding {
            id,
            to_epoch: request.to_epoch,
            sent_at: self.steady,
            items: sent,
            bytes: sizes.values().sum(),
            sizes,
            catch_up_bytes,
        });

        self.out.pushes.push(Action::Push { id, to, request });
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
        loaded
            .filter(is_throttled)
            .map(ReplicateItem::body_length)
            .sum()
    }

    fn sent(&self, link: &Link, item: &ReplicateItem) -> Option<Sent> {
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
            is_pipelined: link.window.contains(item.partition),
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
            let is_first = items.is_empty();
            let next = if link.window.contains(partition) {
                self.pipelined_item(partition, id, space, is_first)
            } else {
                self.next_item(partition, id, &link.window, space, is_first)
            };

            match next {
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
                    space = space.saturating_sub(item.body_length() + REPLICATE_ITEM_BYTES);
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

    /// Like `next_item`, for a partition that has requests in flight to the follower. Only new
    /// batches from memory may follow those requests. Everything else waits for their outcomes,
    /// which queue the partition again.
    fn pipelined_item(
        &mut self,
        partition: TopicPartition,
        id: BrokerId,
        space: usize,
        is_first: bool,
    ) -> Next {
        let Some((log, leading)) = self.replicas.get_mut(&partition).and_then(Replica::led) else {
            return Next::Nothing;
        };
        let Some(progress) = leading.followers.get_mut(&id) else {
            return Next::Nothing;
        };
        let Some(from) = progress.sent_end.filter(|end| *end >= log.start) else {
            return Next::Nothing;
        };
        let Some(in_memory) = leading.tail.from(from) else {
            return Next::Nothing;
        };

        let attach = |batch: &Batch| self.receipts.attach(self.now, partition, batch);
        let limit = (!is_first).then(|| space.saturating_sub(REPLICATE_ITEM_BYTES));
        let batches = take_batches(in_memory.map(attach), limit);
        let (Some(first), Some(last)) = (batches.first(), batches.last()) else {
            return Next::NoSpace;
        };

        progress.sent_end = Some(last.end_offset());
        Next::Item(item(partition, log, first.base_offset(), batches))
    }

    /// Builds a partition's entry (item) for the next replication request to a follower. `space` is
    /// the number of bytes left in the request. Only the first item of a request may exceed
    /// `space`.
    fn next_item(
        &mut self,
        partition: TopicPartition,
        id: BrokerId,
        window: &Window,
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
            // Postpone the high watermark update if another request is likely to follow soon.
            if is_first && (self.rounds.is_imminent() || !window.is_empty()) {
                return Next::Later;
            }
        }

        // Idempotency keys outlive their records, so a follower that skips records needs theirs.
        let unmatched = progress.matched.unwrap_or(0)..progress.next;
        let is_understood = |image: &Image| image.all_support(Feature::SkippedKeys);
        let needs_keys = progress.next <= log.start
            && !unmatched.is_empty()
            && self.image.as_deref().is_some_and(is_understood)
            && !self.rules.without(Weakening::SkippedKeysForgotten);
        let skipped = match needs_keys {
            true => self.receipts.skipped(self.now, partition, unmatched),
            false => None,
        };

        let fixed_bytes = REPLICATE_ITEM_BYTES + skipped.as_ref().map_or(0, Skipped::link_length);
        if !is_first && space < fixed_bytes {
            return Next::NoSpace;
        }
        let limit = if is_first && skipped.is_none() {
            None
        } else {
            Some(space.saturating_sub(fixed_bytes))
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

        // Further batches may follow this item only if it is known to continue the follower's log.
        // Batches from disk are kept until they are acknowledged, so nothing follows them either.
        let may_pipeline = progress.matched == Some(progress.next) && progress.load == Load::No;
        let end = batches.last().map_or(progress.next, Batch::end_offset);
        progress.sent_end = may_pipeline.then_some(end);
        Next::Item(ReplicateItem {
            skipped,
            ..item(partition, log, progress.next, batches)
        })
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

fn item(partition: TopicPartition, log: &Log, from: Offset, batches: Vec<Batch>) -> ReplicateItem {
    ReplicateItem {
        partition,
        leader_epoch: log.leader_epoch,
        from,
        prev_epoch: log.epoch_before(from),
        batches,
        high_watermark: log.high_watermark,
        log_start: log.start,
        skipped: None,
    }
}
