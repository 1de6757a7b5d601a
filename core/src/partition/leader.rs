//! The leader's rules: which records are committed, which replicas are in sync, and where a
//! follower's log matches.

use super::log::Log;
use super::tail::Tail;
use super::{Acks, Action, AppendError, Appended};
use crate::Mono;
use crate::control::Ticket;
use crate::control::image::{BrokerState, Image, PartitionEntry};
use crate::ids::{BrokerEpoch, BrokerId, LeaderEpoch, Offset, PartEpoch};
use crate::record::{Batch, Compression};
use crate::rules::{Rules, Weakening};
use std::collections::{BTreeMap, VecDeque};

/// The leader's state for one partition in one leader epoch.
#[derive(Debug)]
pub(super) struct Leading {
    /// The log end when this leader epoch began.
    pub(super) epoch_start: Offset,
    /// The ISR that the controller has committed.
    pub(super) isr: Vec<BrokerId>,
    pub(super) part_epoch: PartEpoch,
    pub(super) min_isr: u32,
    /// Whether the image suspects a [loss](crate::loss), and waits for this leader's log end.
    pub(super) must_report_end: bool,
    /// The compression to apply to uncompressed batches.
    pub(super) compression: Option<Compression>,
    pub(super) indexes_keys: bool,
    /// The number of in-sync replicas that the image does not show as fenced.
    pub(super) alive: u32,
    pub(super) followers: BTreeMap<BrokerId, Progress>,
    pub(super) isr_request: Option<IsrRequest>,
    pub(super) tail: Tail,
    /// The `acks=all` publishes, in log order. Each is acknowledged once the high watermark has
    /// passed its records.
    pub(super) waiting_all: VecDeque<Waiting>,
    /// The `acks=leader` publishes, in log order. Each is acknowledged once the leader has synced
    /// its records to disk.
    pub(super) waiting_leader: VecDeque<Waiting>,
    /// The responses that are held until the followers confirm that this broker is still the
    /// leader, in order of arrival.
    pub(super) confirming: VecDeque<Confirming>,
}

/// A publish that is waiting for its acknowledgement. It is acknowledged once all records below
/// `end` are on disk. Its `acks` setting determines which replicas must have them.
#[derive(Debug)]
pub(super) struct Waiting {
    pub(super) end: Offset,
    /// When the wait began.
    pub(super) since: Mono,
    pub(super) ticket: Ticket,
    pub(super) appended: Appended,
}

/// A response that is held until the followers have confirmed that this broker is still the leader.
#[derive(Debug)]
pub(super) struct Confirming {
    /// The number of the last replication request that was sent before this confirmation started.
    /// Only responses to later requests confirm leadership.
    pub(super) after: u64,
    pub(super) ticket: Ticket,
    /// The error to return to a rejected publish once leadership is confirmed. `None` if the caller
    /// requested only the confirmation.
    pub(super) refusal: Option<AppendError>,
}

impl Confirming {
    /// Builds the response. `leads` is whether this broker is still the leader. If it is not, a
    /// rejected publish gets `NotLeader` instead of the original error, so that the client retries
    /// at the current leader.
    pub(super) fn response(self, leads: bool, leader: Option<BrokerId>) -> Action {
        let Self {
            ticket, refusal, ..
        } = self;
        match refusal {
            None => Action::Confirmed { ticket, leads },
            Some(error) if leads => Action::Acked {
                ticket,
                result: Err(error),
            },
            Some(_) => Action::Acked {
                ticket,
                result: Err(AppendError::NotLeader { leader }),
            },
        }
    }
}

/// An ISR change request that was sent to the controller. It is pending until an image shows
/// whether it was accepted.
#[derive(Debug)]
pub(super) struct IsrRequest {
    /// All requested members, with their broker epochs at the time of the request.
    pub(super) isr: Vec<(BrokerId, BrokerEpoch)>,
    /// The brokers that this request would add to the ISR, plus those of earlier requests with the
    /// same `part_epoch` (the version of the partition's metadata). The controller may still accept
    /// any one of these requests, so any of these brokers may become an ISR member.
    pub(super) adding: BTreeMap<BrokerId, BrokerEpoch>,
    /// Whether the controller would reject this request, because a broker in `isr` has since
    /// restarted or been fenced (marked as unavailable).
    pub(super) is_unusable: bool,
    pub(super) resend_at: Mono,
}

/// The criteria for ISR membership.
#[derive(Clone, Copy)]
pub(super) struct Criteria<'a> {
    pub(super) steady: u64,
    /// An ISR member that has lagged behind the leader for this many milliseconds is removed from
    /// the ISR.
    pub(super) lag_ms_max: u64,
    /// A follower can join the ISR only if it has responded since this time.
    pub(super) heard_since: Mono,
    /// Brokers that are far slower than their peers. They would delay every commit, so they are
    /// removed from the ISR in this order, unless too few members would remain.
    pub(super) impaired: &'a [BrokerId],
}

/// The leader's view of one follower's progress.
#[derive(Debug)]
pub(super) struct Progress {
    /// The broker epoch of the follower's process. `matched` is valid only for that process.
    pub(super) registration: Option<BrokerEpoch>,
    /// Whether the image shows the follower as fenced, which means that the controller treats it as
    /// unavailable.
    pub(super) fenced: bool,
    /// Whether the follower may be added to the ISR.
    pub(super) active: bool,
    /// The follower's synced log is known to equal the leader's below this offset.
    pub(super) matched: Option<Offset>,
    /// The follower's synced log is known to start at or after this offset.
    pub(super) log_start: Offset,
    /// The number of the newest replication request that the follower accepted from this leader, or
    /// 0 for none. Used to confirm leadership.
    pub(super) proved: u64,
    /// The offset from which the next replication request to this follower starts, unless requests
    /// for the partition are in flight. It is a batch boundary in the leader's log.
    pub(super) next: Offset,
    /// While requests for the partition are in flight, the offset at which another request may
    /// continue them. `None` if the leader must wait for their outcomes.
    pub(super) sent_end: Option<Offset>,
    pub(super) load: Load,
    /// The leader's log start and high watermark in the last request that the follower
    /// acknowledged. `None` forces a request to be sent even if nothing has changed.
    pub(super) bounds: Option<Bounds>,
    /// When the follower last acknowledged a replication request for this partition. A follower
    /// that has not responded recently does not join the ISR, even if it has all records.
    pub(super) matched_at: Option<Mono>,
    /// Nothing is sent to the follower before this time.
    pub(super) hold_until: Mono,
    pub(super) lag: Option<Lag>,
    /// Whether the leader has already reported that this follower lost committed records. The loss
    /// is reported only once.
    pub(super) has_lost_records: bool,
}

/// The leader's log start and high watermark, which are sent to the follower in every replication
/// request for the partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Bounds {
    pub(super) log_start: Offset,
    pub(super) high_watermark: Offset,
}

/// The state of the disk read that supplies a follower's next batches.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) enum Load {
    /// No disk read is needed. The batches are in memory, or there are none to send.
    #[default]
    No,
    /// A disk read from this offset is in progress.
    Reading(Offset),
    /// The batches have been read from disk.
    Ready(VecDeque<Batch>),
}

/// A timer that measures how long an ISR member has been behind the leader. It is paused while the
/// leader itself causes the delay, such as during a disk read.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Lag {
    pub(super) before: u64,
    /// When the timer was last started. `None` while it is paused.
    pub(super) since: Option<u64>,
}

impl Lag {
    /// Returns a timer that starts at zero.
    pub(super) fn running_since(steady: u64) -> Self {
        Self {
            before: 0,
            since: Some(steady),
        }
    }

    pub(super) fn total(self, steady: u64) -> u64 {
        self.before + self.since.map_or(0, |since| steady - since)
    }

    pub(super) fn pause(&mut self, steady: u64) {
        *self = Self {
            before: self.total(steady),
            since: None,
        };
    }

    pub(super) fn run(&mut self, steady: u64) {
        self.since.get_or_insert(steady);
    }
}

impl Progress {
    pub(super) fn new(registration: Option<Registration>, next: Offset) -> Self {
        let fenced = registration.is_none_or(Registration::is_fenced);
        Self {
            registration: registration.map(|found| found.broker_epoch),
            fenced,
            active: !fenced,
            matched: None,
            log_start: 0,
            proved: 0,
            next,
            sent_end: None,
            load: Load::No,
            bounds: None,
            matched_at: None,
            hold_until: 0,
            lag: None,
            has_lost_records: false,
        }
    }

    /// Drops the batches that were read from disk for this follower, as far as the follower has
    /// acknowledged them. Returns `true` if that used up all of those batches.
    pub(super) fn drop_loaded(&mut self) -> bool {
        let Load::Ready(batches) = &mut self.load else {
            return false;
        };

        while batches
            .front()
            .is_some_and(|batch| batch.end_offset() <= self.next)
        {
            batches.pop_front();
        }

        let used_up = batches.is_empty();
        if used_up {
            self.load = Load::No;
        }
        used_up
    }

    /// Updates an ISR member's lag timer after a response. If the member has reached the leader's
    /// current log end (`is_caught_up`), the timer stops. If it has reached only the log end as of
    /// the request (`was_caught_up`), the timer restarts at `since`, the time from which the
    /// member has been owing a response for the next records. Otherwise the timer is unchanged.
    pub(super) fn update_lag(&mut self, was_caught_up: bool, is_caught_up: bool, since: u64) {
        if self.lag.is_some() && was_caught_up {
            self.lag = (!is_caught_up).then_some(Lag::running_since(since));
        }
    }

    fn lag_ms(&self, steady: u64) -> u64 {
        self.lag.map_or(0, |lag| lag.total(steady))
    }
}

/// The broker epoch and state of a broker's registered process, copied from the image.
#[derive(Clone, Copy, Debug)]
pub(super) struct Registration {
    pub(super) broker_epoch: BrokerEpoch,
    state: BrokerState,
}

impl Registration {
    pub(super) fn is_fenced(self) -> bool {
        self.state == BrokerState::Fenced
    }
}

pub(super) fn registration(image: &Image, id: BrokerId) -> Option<Registration> {
    let entry = image.brokers.get(&id)?;
    Some(Registration {
        broker_epoch: entry.broker_epoch,
        state: entry.state,
    })
}

impl Leading {
    /// Starts a leader epoch at the current log end.
    pub(super) fn new(log: &Log, entry: &PartitionEntry, min_isr: u32) -> Self {
        Self {
            epoch_start: log.end,
            isr: entry.isr.clone(),
            part_epoch: entry.part_epoch,
            min_isr,
            must_report_end: entry.losses.is_suspected(),
            compression: None,
            indexes_keys: false,
            alive: 0,
            followers: BTreeMap::new(),
            isr_request: None,
            tail: Tail::default(),
            waiting_all: VecDeque::new(),
            waiting_leader: VecDeque::new(),
            confirming: VecDeque::new(),
        }
    }

    pub(super) fn matches(&self) -> impl Iterator<Item = (BrokerId, Option<Offset>)> + '_ {
        self.followers
            .iter()
            .map(|(id, progress)| (*id, progress.matched))
    }

    /// Computes the new high watermark, which is never below the current one (R3).
    ///
    /// It is the lowest log end among the ISR members, including any replicas that the leader has
    /// asked to add. The next leader therefore holds all committed records, whether or not the
    /// controller adds those replicas.
    ///
    /// The high watermark does not advance while the ISR has fewer than `min_isr` members. This
    /// ensures that a committed record survives the loss of `min_isr - 1` volumes (R1).
    pub(super) fn high_watermark(&self, log: &Log, me: BrokerId, rules: Rules) -> Offset {
        let isr_size = u32::try_from(self.isr.len()).unwrap_or(u32::MAX);
        let needed = if rules.without(Weakening::CommitBelowMinIsr) {
            1
        } else {
            self.min_isr.max(1)
        };

        // Advancing the high watermark also commits records from earlier leader epochs. When
        // replicas compare their logs after a restart, they must know in which epoch those records
        // were committed. The leader therefore first persists that its log is verified in the
        // current epoch. Do not advance until that write has completed (R7).
        let is_verifying = log.verifying.is_some() && !self.followers.is_empty();
        if isr_size < needed || is_verifying {
            return log.high_watermark;
        }

        let adding = match &self.isr_request {
            Some(request) if !rules.without(Weakening::PendingNotCounted) => {
                Some(request.adding.keys())
            }
            Some(_) | None => None,
        };
        let maximal_isr = self.isr.iter().chain(adding.into_iter().flatten());

        // The leader's own log counts only as far as it is synced.
        let mut end = log.synced_end.min(log.end);
        for member in maximal_isr.filter(|member| **member != me) {
            let progress = self.followers.get(member);
            let Some(matched) = progress.and_then(|progress| progress.matched) else {
                // It is not known yet how much of the log this member has, so the high watermark
                // cannot advance.
                return log.high_watermark;
            };
            end = end.min(matched);
        }
        end.max(log.high_watermark)
    }

    /// Returns the offset below which records are deleted on every live follower and on every
    /// replica that could become the next leader.
    pub(super) fn low_watermark(&self, log: &Log) -> Offset {
        let counted = self
            .followers
            .iter()
            .filter(|(id, progress)| !progress.fenced || self.may_lead_next(**id));
        counted
            .map(|(_, progress)| progress.log_start)
            .fold(log.synced_start, Offset::min)
    }

    /// Removes and returns the publishes that can be acknowledged now.
    pub(super) fn take_acknowledged(&mut self, log: &Log) -> Vec<Waiting> {
        let queues = [
            (&mut self.waiting_all, log.high_watermark),
            (&mut self.waiting_leader, log.synced_end),
        ];

        let mut acknowledged = Vec::new();
        for (queue, durable_end) in queues {
            while let Some(mut waiting) = queue.pop_front_if(|waiting| waiting.end <= durable_end) {
                debug_assert!(
                    queue.front().is_none_or(|next| next.end >= waiting.end),
                    "publishes are acknowledged in log order"
                );
                waiting.appended.isr = self.isr.clone();
                acknowledged.push(waiting);
            }
        }
        acknowledged
    }

    /// Queues a publish for acknowledgement. A publish that needs no wait is returned, to be
    /// acknowledged immediately.
    pub(super) fn wait(&mut self, acks: Acks, waiting: Waiting) -> Option<Waiting> {
        let queue = match acks {
            Acks::All => &mut self.waiting_all,
            Acks::Leader => &mut self.waiting_leader,
            Acks::None => return Some(waiting),
        };

        // Keep the queue in log order. A new publish belongs at the back. Only a duplicate can
        // belong earlier, because it waits for the offsets of its original records.
        let later = queue
            .iter()
            .rev()
            .take_while(|other| other.end > waiting.end)
            .count();
        queue.insert(queue.len() - later, waiting);
        None
    }

    /// Returns whether a follower may join the ISR. It must hold every record that this leader or
    /// an earlier leader may have committed.
    ///
    /// Reaching the high watermark is not enough, because a new leader's high watermark can be
    /// lower than its predecessor's. So the follower must also reach `epoch_start`, the log end at
    /// which this leader took over.
    fn may_join(&self, id: BrokerId, log: &Log, heard_since: Mono, rules: Rules) -> bool {
        let Some(progress) = self.followers.get(&id) else {
            return false;
        };

        let required_end = if rules.without(Weakening::JoinAtHighWatermark) {
            log.high_watermark
        } else {
            log.high_watermark.max(self.epoch_start)
        };
        let has_records = progress
            .matched
            .is_some_and(|matched| matched >= required_end);
        let has_responded = progress.matched_at.is_some_and(|at| at >= heard_since);
        // A follower that has not trimmed its log would serve deleted records again if it became
        // the leader.
        let has_trimmed = progress.log_start >= log.start;

        progress.active && has_records && has_responded && has_trimmed
    }

    /// Returns whether the leader needs a response from a follower even if there is nothing new to
    /// replicate. The leader needs one to confirm its leadership. It also needs one to see that a
    /// follower outside the ISR is alive and may join.
    pub(super) fn awaits_response(&self, id: BrokerId, heard_since: Mono) -> bool {
        if self.needs_proof(id) {
            return true;
        }

        let is_overdue = |progress: &Progress| {
            progress.active && progress.matched_at.is_some_and(|at| at < heard_since)
        };
        !self.isr.contains(&id) && self.followers.get(&id).is_some_and(is_overdue)
    }

    /// Returns whether a follower's catch-up may be throttled, which is allowed only if no publish
    /// depends on the follower. The follower must be outside the ISR, with no pending request to
    /// add it. The ISR must also have at least `min_isr` live members.
    pub(super) fn is_throttled(&self, id: BrokerId) -> bool {
        !self.may_lead_next(id) && self.alive >= self.min_isr
    }

    /// Returns the ISR that the leader should request from the controller, or `None` if the current
    /// ISR needs no change.
    ///
    /// The ISR never shrinks below `min_isr` members (the ISR floor of KIP-966 in its simplest
    /// form). At that size, even a dead member stays in the ISR. It then blocks commits, which is
    /// safer than committing records with too few replicas.
    pub(super) fn wanted_isr(
        &self,
        log: &Log,
        me: BrokerId,
        criteria: Criteria<'_>,
        rules: Rules,
    ) -> Option<Vec<BrokerId>> {
        let Criteria {
            steady,
            lag_ms_max,
            heard_since,
            impaired,
        } = criteria;

        let joining = self
            .followers
            .keys()
            .filter(|id| !self.isr.contains(id) && self.may_join(**id, log, heard_since, rules));
        let mut wanted: Vec<BrokerId> = self.isr.iter().chain(joining).copied().collect();
        let has_joiners = wanted.len() > self.isr.len();

        let floor = if rules.without(Weakening::NoIsrFloor) {
            1
        } else {
            self.min_isr.max(1)
        };

        let keeps_up = |id: &&BrokerId| {
            self.followers
                .get(id)
                .is_none_or(|progress| !progress.fenced && progress.lag_ms(steady) < lag_ms_max / 2)
        };
        let commits_without = |members: &[BrokerId], id: BrokerId| {
            let rest = members
                .iter()
                .filter(|member| **member != id)
                .filter(keeps_up)
                .count();
            u32::try_from(rest).unwrap_or(u32::MAX) >= floor
        };

        // Remove a lagging member only if the remaining members could commit records without it. If
        // they are lagging too, this leader may be at fault. All followers should then stay in the
        // ISR, so that any of them can replace the leader.
        let mut lagging = self.lagging(steady, lag_ms_max);
        lagging.retain(|id| {
            commits_without(&wanted, *id) || rules.without(Weakening::FollowersBlamed)
        });

        // The controller rejects a request that adds ISR members if the request also lists a fenced
        // (unavailable) member. So when adding members, remove the fenced ones, provided that at
        // least `min_isr` members remain.
        let fenced = self
            .followers
            .iter()
            .filter(|(_, progress)| has_joiners && progress.fenced)
            .map(|(id, _)| *id);
        for leaving in lagging.iter().copied().chain(fenced) {
            let is_above_floor = u32::try_from(wanted.len()).unwrap_or(u32::MAX) > floor;
            if is_above_floor && leaving != me {
                wanted.retain(|member| *member != leaving);
            }
        }

        if !rules.without(Weakening::ImpairedStaysInIsr) {
            for id in impaired {
                if *id != me && commits_without(&wanted, *id) {
                    wanted.retain(|member| member != id);
                }
            }
        }

        debug_assert!(
            wanted.contains(&me) || !self.isr.contains(&me),
            "a leader never removes itself from the ISR"
        );
        debug_assert!(
            wanted.len() >= self.isr.len()
                || u32::try_from(wanted.len()).unwrap_or(u32::MAX) >= floor,
            "R1: a leader never shrinks the ISR below its minimum size"
        );
        (wanted != self.isr).then_some(wanted)
    }

    /// Updates the leader's ISR state from a new image. The image may show the outcome of a pending
    /// ISR change request, or show that the request can never succeed.
    ///
    /// The controller accepts a request only under two conditions. The request's `part_epoch` (the
    /// version of the partition's metadata) must match the image. Each broker that it adds must be
    /// active and registered with the stated broker epoch.
    ///
    /// A request can wait in the controller's inbox for any length of time. The leader therefore
    /// treats each broker that it asked to add as a possible ISR member, until one of these
    /// happens:
    ///
    /// - The image has a new `part_epoch`.
    /// - The `part_epoch` is unchanged, but the broker has registered again. No request has been
    ///   applied yet in that case. None that adds the broker can be applied later, because broker
    ///   epochs are never reused.
    ///
    /// It is not enough that the broker is fenced, because the controller may unfence it before
    /// reading the request. In that case the leader withdraws its request by requesting the current
    /// ISR again. That advances `part_epoch`, which invalidates all older requests.
    pub(super) fn learn(&mut self, entry: &PartitionEntry, min_isr: u32, image: &Image) {
        self.min_isr = min_isr;
        self.must_report_end = entry.losses.is_suspected();
        if entry.part_epoch != self.part_epoch {
            self.part_epoch = entry.part_epoch;
            self.isr.clone_from(&entry.isr);
            self.isr_request = None;
        }

        let is_same_process = |id: BrokerId, epoch: BrokerEpoch| {
            registration(image, id).is_some_and(|found| found.broker_epoch == epoch)
        };
        let is_alive =
            |id: BrokerId| registration(image, id).is_some_and(|found| !found.is_fenced());

        if let Some(request) = &mut self.isr_request {
            request
                .adding
                .retain(|id, epoch| is_same_process(*id, *epoch));

            let is_usable =
                |&(id, epoch): &(BrokerId, BrokerEpoch)| is_same_process(id, epoch) && is_alive(id);
            request.is_unusable = !request.isr.iter().all(is_usable);
        }

        let alive = self.isr.iter().filter(|id| is_alive(**id)).count();
        self.alive = u32::try_from(alive).unwrap_or(u32::MAX);
    }

    /// Returns the members that have lagged for at least `lag_ms_max`, the worst first.
    fn lagging(&self, steady: u64, lag_ms_max: u64) -> Vec<BrokerId> {
        let mut lags: Vec<(u64, BrokerId)> = self
            .followers
            .iter()
            .map(|(id, progress)| (progress.lag_ms(steady), *id))
            .collect();
        lags.retain(|(lag_ms, id)| *lag_ms >= lag_ms_max && self.isr.contains(id));

        lags.sort_unstable_by(|one, other| other.cmp(one));
        lags.into_iter().map(|(_, id)| id).collect()
    }

    /// Returns the offset below which every follower is known to have all records. Returns `None`
    /// if the progress of any follower is unknown.
    pub(super) fn held_by_all(&self) -> Option<Offset> {
        let mut least = Offset::MAX;
        for progress in self.followers.values() {
            least = least.min(progress.matched?);
        }
        Some(least)
    }
}

/// Returns the offset up to which a follower's log may match the leader's log (KIP-101, KIP-279).
/// The result is always a batch boundary in the leader's log.
///
/// `epoch` and `end_offset` come from the follower's response. `epoch` is the follower's newest
/// leader epoch that does not exceed the request's `prev_epoch`. `end_offset` is where `epoch` ends
/// in the follower's log.
///
/// - If the leader also has records of `epoch`, the logs match up to the lower of their two end
///   offsets for that epoch. That holds because a single broker wrote all records of an epoch.
///   Replication preserves batch boundaries, so `end_offset` is also a boundary in the leader's
///   log, unless it lies in a gap that compaction left.
/// - Otherwise, all of the follower's records of `epoch` conflict with the leader's log. The search
///   continues from the end of the leader's next older epoch. `end_offset` is not used, because it
///   may lie inside one of the leader's batches.
pub(super) fn agreement(log: &Log, epoch: LeaderEpoch, end_offset: Offset) -> Offset {
    match log.epochs.newest_up_to(epoch, log.end) {
        Some((found, end)) if found == epoch => end.min(end_offset).max(log.start),
        Some((_, end)) => end.max(log.start),
        None => log.start,
    }
}
