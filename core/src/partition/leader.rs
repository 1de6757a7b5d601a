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
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The leader's state for one partition in one leader epoch.
#[derive(Debug)]
pub(super) struct Leading {
    /// The log end when this leader epoch began.
    pub(super) epoch_start: Offset,
    /// The ISR that the controller has committed.
    pub(super) isr: Vec<BrokerId>,
    pub(super) part_epoch: PartEpoch,
    pub(super) min_isr: u32,
    /// The compression to apply to uncompressed batches.
    pub(super) compression: Option<Compression>,
    /// The number of in-sync replicas that the image does not show as fenced.
    pub(super) alive: u32,
    pub(super) followers: BTreeMap<BrokerId, Progress>,
    pub(super) isr_request: Option<IsrRequest>,
    pub(super) tail: Tail,
    /// Publishes that wait for the high watermark, in log order.
    pub(super) waiting_all: VecDeque<Waiting>,
    /// Publishes that wait for the leader's own disk, in log order.
    pub(super) waiting_leader: VecDeque<Waiting>,
    /// Queries that wait for a leadership confirmation, in order of arrival.
    pub(super) confirming: VecDeque<Confirming>,
}

/// A publish to acknowledge once the log is durable up to `end`.
#[derive(Debug)]
pub(super) struct Waiting {
    pub(super) end: Offset,
    pub(super) ticket: Ticket,
    pub(super) appended: Appended,
}

/// A response that is held until it is known whether this broker still leads.
#[derive(Debug)]
pub(super) struct Confirming {
    /// The number of the last replication request that was sent before the query arrived.
    pub(super) after: u64,
    pub(super) ticket: Ticket,
    /// Why a publish is rejected. `None` for a plain leadership confirmation.
    pub(super) refusal: Option<AppendError>,
}

impl Confirming {
    /// Builds the response. If this broker no longer leads, a rejected publisher gets `NotLeader`,
    /// so that it retries at the current leader.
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

/// A pending ISR change request, whose outcome no image has shown yet.
#[derive(Debug)]
pub(super) struct IsrRequest {
    /// All requested members, with their broker epochs at the time of the request.
    pub(super) isr: Vec<(BrokerId, BrokerEpoch)>,
    /// All brokers that a request at this `part_epoch` would add, including earlier requests that
    /// the current one replaced. The controller may still accept any of these requests, but at most
    /// one.
    pub(super) adding: BTreeMap<BrokerId, BrokerEpoch>,
    /// Whether the controller would reject the current request.
    pub(super) is_unusable: bool,
    pub(super) resend_at: Mono,
}

/// The criteria for ISR membership.
#[derive(Clone, Copy)]
pub(super) struct Criteria<'a> {
    pub(super) steady: u64,
    /// A member that has lagged for this long is removed.
    pub(super) lag_ms_max: u64,
    /// A follower can join only if it has responded since this time.
    pub(super) heard_since: Mono,
    /// Brokers that are far slower than their peers. They would delay every commit, so they stay in
    /// the ISR only if there are too few other members.
    pub(super) impaired: &'a BTreeSet<BrokerId>,
}

/// The leader's view of one follower's progress.
#[derive(Debug)]
pub(super) struct Progress {
    /// The broker epoch of the process that `matched` refers to.
    pub(super) registration: Option<BrokerEpoch>,
    /// Whether the image shows the follower as fenced.
    pub(super) fenced: bool,
    /// Whether the follower may be added to the ISR.
    pub(super) active: bool,
    /// The follower's synced log is known to equal the leader's below this offset.
    pub(super) matched: Option<Offset>,
    /// The follower's synced log is known to start at or after this offset.
    pub(super) log_start: Offset,
    /// The number of the newest request that the follower accepted from this leader, or 0 for none.
    pub(super) proved: u64,
    /// The offset at which the next item starts. It is a batch boundary of the leader's log.
    pub(super) next: Offset,
    pub(super) load: Load,
    /// The bounds that the follower last acknowledged. `None` causes an item to be sent even if
    /// nothing has changed.
    pub(super) bounds: Option<Bounds>,
    /// When the follower last acknowledged an item. An unresponsive follower does not join the ISR,
    /// even if it lacks no records.
    pub(super) matched_at: Option<Mono>,
    /// Nothing is sent to the follower before this time.
    pub(super) hold_until: Mono,
    pub(super) lag: Option<Lag>,
    /// Whether the follower has already been reported for losing committed records.
    pub(super) has_lost_records: bool,
}

/// The bounds of the leader's log, which every item carries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Bounds {
    pub(super) log_start: Offset,
    pub(super) high_watermark: Offset,
}

/// Where the batches of the next item come from.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) enum Load {
    /// The batches come from memory, or there are none.
    #[default]
    No,
    /// A disk read from this offset is in progress.
    Reading(Offset),
    /// The batches have been read from disk.
    Ready(VecDeque<Batch>),
}

/// How long a member has lagged. The timer pauses while the leader itself causes the delay.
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
            load: Load::No,
            bounds: None,
            matched_at: None,
            hold_until: 0,
            lag: None,
            has_lost_records: false,
        }
    }

    /// Drops the batches that were loaded from disk and that the follower already has. Returns
    /// `true` if no loaded batches remain as a result.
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

    /// Stops a member's lag timer if the member has reached the log end that the leader had when it
    /// sent the request (`was_caught_up`). If more records have been appended since, the timer
    /// restarts.
    pub(super) fn update_lag(&mut self, was_caught_up: bool, is_caught_up: bool, steady: u64) {
        if self.lag.is_some() && was_caught_up {
            self.lag = (!is_caught_up).then_some(Lag::running_since(steady));
        }
    }

    fn lag_ms(&self, steady: u64) -> u64 {
        self.lag.map_or(0, |lag| lag.total(steady))
    }
}

/// A broker's process, as the image shows it.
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
            compression: None,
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
    /// It is the minimum log end over the maximal ISR. So every member holds all committed records,
    /// whether the controller elects the next leader from the committed ISR or from the requested
    /// ISR. The high watermark does not advance while the committed ISR has fewer than `min_isr`
    /// members, because losing `min_isr - 1` volumes must not lose a committed record (R1).
    pub(super) fn high_watermark(&self, log: &Log, me: BrokerId, rules: Rules) -> Offset {
        let isr_size = u32::try_from(self.isr.len()).unwrap_or(u32::MAX);
        let needed = if rules.without(Weakening::CommitBelowMinIsr) {
            1
        } else {
            self.min_isr.max(1)
        };

        // The records that this leader inherited become committed in its epoch, so that epoch must
        // be stored on its disk first (R7).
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
                // Nothing is known about this member's log yet.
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

        // This almost always inserts at the back. Only a duplicate can be earlier in the log than
        // other waiting publishes.
        let later = queue
            .iter()
            .rev()
            .take_while(|other| other.end > waiting.end)
            .count();
        queue.insert(queue.len() - later, waiting);
        None
    }

    /// Returns whether a follower outside the ISR holds every record that may be committed. That
    /// includes the records that this leader has committed, and all records that earlier leaders
    /// may have committed. A new leader's high watermark can be lower than an earlier leader's, so
    /// the follower must also reach `epoch_start`, which covers all those records.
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

    /// Returns whether a follower must respond to an item even if nothing has changed. That is
    /// needed to confirm leadership, or to show that the follower is still alive before it joins
    /// the ISR.
    pub(super) fn awaits_response(&self, id: BrokerId, heard_since: Mono) -> bool {
        if self.needs_proof(id) {
            return true;
        }

        let is_overdue = |progress: &Progress| {
            progress.active && progress.matched_at.is_some_and(|at| at < heard_since)
        };
        !self.isr.contains(&id) && self.followers.get(&id).is_some_and(is_overdue)
    }

    /// Returns whether a follower's catch-up may be throttled, which is the case if no publisher
    /// waits for it.
    pub(super) fn is_throttled(&self, id: BrokerId) -> bool {
        !self.may_lead_next(id) && self.alive >= self.min_isr
    }

    /// Returns the ISR to request, if it differs from the committed one.
    ///
    /// At least `min_isr` members must remain (the ISR floor of KIP-966 in its simplest form). Dead
    /// members stay and block commits, rather than leaving records with too few replicas.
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

        // Keep a lagging member if the remaining members could not commit without it either. In
        // that case the fault may lie with this leader, and every follower is a possible successor.
        let mut lagging = self.lagging(steady, lag_ms_max);
        lagging.retain(|id| {
            commits_without(&wanted, *id) || rules.without(Weakening::FollowersBlamed)
        });

        // A fenced member would cause the whole request to be rejected, so remove it if at least
        // `min_isr` members remain.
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

        (wanted != self.isr).then_some(wanted)
    }

    /// Learns from an image the outcome of a pending ISR change request, or that the request can
    /// never succeed.
    ///
    /// The controller rejects a request unless its `part_epoch` matches the image, and every broker
    /// that it adds is active and registered with the stated broker epoch. A request can wait in
    /// the controller's inbox for any length of time, so an added member counts as part of the
    /// maximal ISR until one of these happens:
    ///
    /// - The image has a new `part_epoch`.
    /// - The `part_epoch` is unchanged, but the member has registered again. No request that adds
    ///   it was applied before this image, and none can be applied later, because broker epochs are
    ///   never reused.
    ///
    /// It is not enough that the image shows the member as fenced. A controller may unfence it
    /// under the same registration before it reads the request. In that case the leader withdraws
    /// the request by requesting the committed ISR itself. That advances `part_epoch` and
    /// invalidates all older requests.
    pub(super) fn learn(&mut self, entry: &PartitionEntry, min_isr: u32, image: &Image) {
        self.min_isr = min_isr;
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

    /// Returns the offset below which every follower is known to hold the log.
    pub(super) fn held_by_all(&self) -> Option<Offset> {
        let mut least = Offset::MAX;
        for progress in self.followers.values() {
            least = least.min(progress.matched?);
        }
        Some(least)
    }
}

/// Returns the offset up to which a follower's log may match the leader's (KIP-101, KIP-279).
/// `epoch` is the follower's newest epoch that is not above the one in the request, and
/// `end_offset` is where that epoch ends in the follower's log. The result is always a batch
/// boundary of the leader's log.
///
/// - If the leader also has records of `epoch`, one broker wrote them all, so the logs match up to
///   the lower of the two ends. Batches keep their boundaries, so the follower's end is also a
///   batch boundary on the leader, or lies in a gap.
/// - Otherwise, all the follower's records of `epoch` conflict, and the search continues from the
///   end of the leader's next older epoch. The follower's `end_offset` may be inside one of the
///   leader's batches, and is not used.
pub(super) fn agreement(log: &Log, epoch: LeaderEpoch, end_offset: Offset) -> Offset {
    match log.epochs.newest_up_to(epoch, log.end) {
        Some((found, end)) if found == epoch => end.min(end_offset).max(log.start),
        Some((_, end)) => end.max(log.start),
        None => log.start,
    }
}
