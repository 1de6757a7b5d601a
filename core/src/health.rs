//! Detects partial failures of brokers and of the links between them (V2). Heartbeats cannot detect
//! partial failures, because a heartbeat shows only that one thread is running.
//!
//! Every broker reports its measurements to all other brokers, so all brokers reach the same
//! conclusions. A broker counts as slow only relative to its peers. If most brokers are slow, no
//! leadership moves. Instead, timeouts are extended by an amount called the *allowance*. Source:
//! Huang et al., Gray Failure (2017).

pub mod assessment;
pub mod report;

use crate::Mono;
use crate::control::image::Image;
use crate::ids::{BrokerId, RunId};
use crate::peer::notice::predates_notices;
use crate::rules::{Rules, Weakening};
use assessment::{Assessment, Cause, Fault};
use report::{Delay, Report, Samples};
use std::collections::{BTreeMap, BTreeSet};

/// The time between two calls of [`Monitor::step`], in milliseconds.
pub const TICK_MS: u64 = 250;
/// The interval at which sync time, pause time and round-trip time are sampled, in milliseconds.
pub const SAMPLE_MS: u64 = 1_000;
/// The upper limit of the allowance, in milliseconds. The allowance extends timeouts while brokers
/// are slow. It is limited so that a dead broker is still detected.
pub const ALLOWANCE_MS_MAX: u64 = 1_500;
/// The allowance, which extends timeouts while brokers are slow, is rounded down to a multiple of
/// this many milliseconds. As a result it seldom changes, and it is zero on disks of normal speed.
pub const ALLOWANCE_STEP_MS: u64 = 50;

/// The minimum interval between reports, in milliseconds. In a large cluster the interval grows, so
/// that a broker sends at most 50 reports per second.
const REPORT_MS: u64 = 500;
const REPORT_MS_PER_BROKER: u64 = 20;
/// The link to a broker counts as down after this many consecutive health reports from that broker
/// are missed. A dead broker is fenced sooner than that, so it is not mistaken for a broken link.
const MISSED_REPORTS: u64 = 6;
/// After a broker goes down, comes back or is blocked on its disk, its links are not reported as
/// down for this many health report intervals.
const SETTLING_REPORTS: u64 = 10;
/// If a disk write has been blocked for this many milliseconds, missing responses from the broker
/// are attributed to its disk rather than to its links.
const WAITING_MS: u64 = 1_000;
const STALLED_MS: u64 = 5_000;
/// A write counts as stalled only after it has lasted as long as this many disk syncs. Creating a
/// segment or running a checkpoint needs many syncs. On a slow disk, such a write must not be
/// mistaken for a stall.
const STALLED_SYNCS: u64 = 32;
/// A broker counts as slow only if a measured delay is at least this many times the median delay of
/// its peers. The delay must also reach the absolute threshold for its kind, which the constants
/// below define.
const SLOW_FACTOR: u64 = 4;
const SLOW_SYNC_MS: u64 = 200;
const SLOW_PAUSE_MS: u64 = 400;
const SLOW_ROUND_TRIP_MS: u64 = 250;
/// How long a broker is still avoided as a leader after its fault has ended, in milliseconds. The
/// time is multiplied by four each time the fault recurs.
const HOLD_MS: u64 = 2_000;
const HOLD_MS_MAX: u64 = 300_000;
/// A fault that has been absent for this many milliseconds is forgotten, so its next occurrence
/// does not count as a recurrence.
const FORGET_MS: u64 = 900_000;

/// The measurements that the broker has taken since the monitor's last step.
#[derive(Clone, Debug, Default)]
pub struct Observation {
    /// The duration of a probe write and its sync, if one has completed.
    pub sync_ms: Option<u64>,
    /// The shortest round trip to a peer, if one has completed.
    pub round_trip_ms: Option<u64>,
    /// How long a pending disk write has made no progress, in milliseconds. Time during which this
    /// process was paused is not counted.
    pub unfinished_ms: u64,
    /// The volume is below its free-space threshold.
    pub disk_full: bool,
    /// Records are refused because writes fail, whatever the error.
    pub cannot_write: bool,
    /// Corrupt data has been detected and is not repaired yet.
    pub corrupt: bool,
    /// The size of the files that remain of corrupt volumes.
    pub quarantined_bytes: u64,
    /// The usage of the pools that are nearly full, in percent, by their names in metrics.
    pub full_pools: BTreeMap<String, u64>,
    /// New client connections are being rejected.
    pub at_connection_limit: bool,
    /// The brokers whose followers have not responded to this broker's replication requests for
    /// several seconds (see [`crate::partition::Replicas::unresponsive`]).
    pub unresponsive: BTreeSet<BrokerId>,
}

/// The health monitor of one broker.
#[derive(Debug)]
pub struct Monitor {
    me: BrokerId,
    run_id: RunId,
    timeout_scale: u64,
    rules: Rules,
    stepped_at: Mono,
    /// A clock in milliseconds that advances by `TICK_MS` in each step. Unlike real time, it does
    /// not advance while this process is paused, so a pause does not make other brokers appear
    /// unresponsive.
    steady: u64,
    report_at: Mono,
    window: Window,
    syncs: Samples,
    pauses: Samples,
    round_trips: Samples,
    /// All brokers that send reports, this one included.
    members: BTreeMap<BrokerId, Member>,
    episodes: BTreeMap<Fault, Episode>,
    assessment: Assessment,
}

/// The pause and round-trip measurements of the current sampling interval, which lasts `SAMPLE_MS`
/// milliseconds.
#[derive(Debug, Default)]
struct Window {
    since: Mono,
    pause_ms: u64,
    round_trip_ms: Option<u64>,
}

/// The monitor's state for one registered broker process.
#[derive(Debug)]
struct Member {
    run_id: RunId,
    is_alive: bool,
    /// The broker's latest report. It is dropped when it is too old.
    report: Option<Report>,
    heard_at: u64,
    /// The last time at which the broker went down, came back or was blocked on its disk. If the
    /// broker fails to respond shortly after such an event, its links are not counted as down.
    unsettled_at: u64,
}

/// A current or recent fault of a broker or link. After the fault was last seen, the affected
/// brokers are still avoided as leaders for `hold_ms`.
#[derive(Debug)]
struct Episode {
    seen_at: u64,
    hold_ms: u64,
}

impl Monitor {
    /// Creates the health monitor for broker `me`.
    pub fn new(now: Mono, me: BrokerId, run_id: RunId, timeout_scale: u32, rules: Rules) -> Self {
        Self {
            me,
            run_id,
            timeout_scale: u64::from(timeout_scale.max(1)),
            rules,
            stepped_at: now,
            steady: 0,
            report_at: now,
            window: Window {
                since: now,
                ..Window::default()
            },
            syncs: Samples::default(),
            pauses: Samples::default(),
            round_trips: Samples::default(),
            members: BTreeMap::new(),
            episodes: BTreeMap::new(),
            assessment: Assessment::default(),
        }
    }

    /// Returns the conclusions of the last step.
    pub fn assessment(&self) -> &Assessment {
        &self.assessment
    }

    /// Accepts a broker's report.
    pub fn receive(&mut self, from: BrokerId, report: Report) {
        let Some(member) = self.members.get_mut(&from) else {
            return;
        };
        member.heard_at = self.steady;
        if report.unfinished_ms >= WAITING_MS {
            member.unsettled_at = self.steady;
        }
        if report.run_id == member.run_id {
            member.report = Some(report);
        }
    }

    /// Updates the assessment, and returns the reports to send.
    pub fn step(
        &mut self,
        now: Mono,
        image: Option<&Image>,
        observation: Observation,
    ) -> Vec<(BrokerId, Report)> {
        self.sample(now, &observation);
        let Some(image) = image else {
            // A new cluster has no image until its first election. Compute the allowance (the time
            // by which timeouts are extended) anyway, because that election also needs longer
            // timeouts if this broker is slow.
            self.assessment.allowance_ms = self.allowance_ms();
            return Vec::new();
        };
        self.follow(image);

        let report = self.own_report(observation);
        self.receive(self.me, report.clone());
        self.assess(image);

        if now < self.report_at {
            return Vec::new();
        }
        self.report_at = now + self.report_ms() - TICK_MS / 2;
        self.members
            .keys()
            .filter(|id| **id != self.me)
            .map(|id| (*id, report.clone()))
            .collect()
    }

    fn sample(&mut self, now: Mono, observation: &Observation) {
        self.steady += TICK_MS;
        self.window.pause_ms += now.saturating_sub(self.stepped_at + TICK_MS);
        self.stepped_at = now;
        self.window.round_trip_ms = self
            .window
            .round_trip_ms
            .into_iter()
            .chain(observation.round_trip_ms)
            .min();
        if let Some(ms) = observation.sync_ms {
            self.syncs.add(ms);
        }

        if now >= self.window.since + SAMPLE_MS {
            let window = std::mem::replace(
                &mut self.window,
                Window {
                    since: now,
                    ..Window::default()
                },
            );
            self.pauses.add(window.pause_ms);
            if let Some(ms) = window.round_trip_ms {
                self.round_trips.add(ms);
            }
        }
    }

    /// Updates the set of monitored brokers from the image. When a broker restarts, its recent
    /// faults are forgotten, because administrators restart a broker to fix a fault.
    fn follow(&mut self, image: &Image) {
        self.members
            .retain(|id, member| image.registered(*id, member.run_id).is_some());
        self.episodes.retain(|fault, episode| {
            let mut ends = std::iter::once(fault.broker).chain(fault.cause.peer());
            ends.all(|id| self.members.contains_key(&id))
                && self.steady < episode.seen_at + FORGET_MS
        });

        let steady = self.steady;
        let timeout = self.time_of(MISSED_REPORTS);
        for (id, entry) in image
            .brokers
            .iter()
            .filter(|(id, _)| !predates_notices(image, **id))
        {
            let is_alive = image.is_alive(*id);
            let new = Member {
                run_id: entry.run_id,
                is_alive,
                report: None,
                heard_at: steady,
                unsettled_at: steady,
            };
            let member = self.members.entry(*id).or_insert(new);
            if member.is_alive != is_alive {
                member.is_alive = is_alive;
                member.unsettled_at = steady;
            }
            if steady > member.heard_at + timeout {
                member.report = None;
            }
        }
    }

    fn own_report(&self, observation: Observation) -> Report {
        let Observation {
            unfinished_ms,
            disk_full,
            cannot_write,
            corrupt,
            quarantined_bytes,
            full_pools,
            at_connection_limit,
            unresponsive: mut unreachable,
            ..
        } = observation;
        let unfinished_ms = if self.rules.without(Weakening::NoWatchdog) {
            0
        } else {
            unfinished_ms
        };
        let timeout = self.time_of(MISSED_REPORTS);
        let silent = self
            .members
            .iter()
            .filter(|(_, member)| self.steady > member.heard_at + timeout);
        unreachable.extend(silent.map(|(id, _)| *id));

        Report {
            run_id: self.run_id,
            sync: self.syncs.delay(),
            pause: self.pauses.delay(),
            round_trip: self.round_trips.delay(),
            unfinished_ms,
            disk_full,
            cannot_write,
            corrupt,
            quarantined_bytes,
            full_pools,
            at_connection_limit,
            unreachable,
        }
    }

    fn assess(&mut self, image: &Image) {
        let mut faults = BTreeSet::new();
        let mut handicaps = BTreeSet::new();
        for (broker, report) in self.reports() {
            // The only broker has no peer to compare with, or to hand its work to.
            let is_slow_alone = image.brokers.len() == 1
                && report.sync.best_ms >= SLOW_SYNC_MS * self.timeout_scale;
            let states = [
                (Cause::DiskSlow, is_slow_alone),
                (Cause::DiskStalled, self.is_stalled(report)),
                (Cause::DiskFull, report.disk_full),
                (Cause::CorruptData, report.corrupt),
            ];
            faults.extend(
                states
                    .into_iter()
                    .filter(|(_, holds)| *holds)
                    .map(|(cause, _)| Fault { broker, cause }),
            );
            // A full disk moves leaderships by itself, and its replicas still store group state.
            let is_failing = report.cannot_write && !report.disk_full;
            let cause = is_failing.then_some(Cause::DiskFailing);
            let cause = cause.or_else(|| self.slowness(broker, report));
            handicaps.extend(cause.map(|cause| Fault { broker, cause }));
        }
        let slow: BTreeSet<_> = handicaps.iter().map(|fault| fault.broker).collect();

        let links = self.links_down(&slow);
        let link = |(broker, peer): &(BrokerId, BrokerId)| Fault {
            broker: *broker,
            cause: Cause::LinkDown(*peer),
        };
        handicaps.extend(
            links
                .iter()
                .filter(|(one, other)| image.is_alive(*one) && image.is_alive(*other))
                .map(link),
        );
        let refusing = self
            .reports()
            .filter(|(_, report)| report.at_connection_limit);
        handicaps.extend(refusing.map(|(broker, _)| Fault {
            broker,
            cause: Cause::ConnectionLimit,
        }));
        faults.extend(&handicaps);

        for broker in image.missed().filter(|id| !slow.contains(id)) {
            let peers = self.members.iter().filter(|(_, member)| member.is_alive);
            let ends = peers.map(|(peer, _)| (broker.min(*peer), broker.max(*peer)));
            let (down, up): (Vec<_>, Vec<_>) = ends.partition(|ends| links.contains(ends));
            // The controller has fenced `broker`, but perhaps only because the link between the two
            // is down. If `broker` can still reach other brokers, report its broken links instead
            // of reporting it as unreachable.
            if !down.is_empty() && !up.is_empty() && self.is_heard(broker) {
                faults.extend(down.iter().map(link));
            } else {
                faults.insert(Fault {
                    broker,
                    cause: Cause::Unreachable,
                });
            }
        }

        let quarantined_bytes = self
            .reports()
            .map(|(broker, report)| (broker, report.quarantined_bytes))
            .filter(|(_, bytes)| *bytes > 0)
            .collect();
        let mut full_pools = BTreeMap::<String, u64>::new();
        for (pool, percent) in self.reports().flat_map(|(_, report)| &report.full_pools) {
            let highest = full_pools.entry(pool.clone()).or_default();
            *highest = (*highest).max(*percent);
        }
        self.assessment = Assessment {
            faults,
            quarantined_bytes,
            full_pools,
            allowance_ms: self.allowance_ms(),
            ..Assessment::default()
        };
        self.hold(handicaps, image);
    }

    /// Returns the allowance by which timeouts are extended, in milliseconds. It is the disk sync
    /// time of the slowest broker, or this process's pause time if that is longer. Each of these
    /// times is the best of its recent samples. The result is capped and rounded down.
    fn allowance_ms(&self) -> u64 {
        let own_ms = self.syncs.delay().best_ms.max(self.pauses.delay().best_ms);
        let syncs = self.reports().map(|(_, report)| report.sync.best_ms);
        let delay_ms = syncs.fold(own_ms, u64::max).min(ALLOWANCE_MS_MAX);
        delay_ms - delay_ms % ALLOWANCE_STEP_MS
    }

    /// Returns the cause if a broker is far slower than most of its peers, and `None` otherwise.
    /// Process pauses are checked before sync and round-trip times, because pauses also inflate
    /// those two measurements.
    fn slowness(&self, broker: BrokerId, report: &Report) -> Option<Cause> {
        let is_slow = |cause: Cause, threshold_ms: u64, delay: fn(&Report) -> Delay| {
            // To detect a new fault, compare `broker` with its peers' worst samples. If the fault
            // has already been detected, compare with their best samples instead. Otherwise one bad
            // sample from a peer could clear the fault.
            let is_established = self.assessment.faults.contains(&Fault { broker, cause });
            let peers = self
                .reports()
                .filter(|(id, _)| *id != broker)
                .map(|(_, report)| delay(report));
            let typical = || {
                median(peers.map(|peer| {
                    if is_established {
                        peer.best_ms
                    } else {
                        peer.worst_ms
                    }
                }))
            };
            let own_ms = delay(report).best_ms;
            let is_slow = own_ms >= threshold_ms * self.timeout_scale
                && (self.rules.without(Weakening::AbsoluteSlowness)
                    || typical().is_some_and(|ms| own_ms / SLOW_FACTOR >= ms));
            is_slow.then_some(cause)
        };
        let unfinished = |it: &Report| Delay {
            best_ms: it.unfinished_ms,
            worst_ms: it.unfinished_ms,
        };
        let sync = |it: &Report| Delay {
            worst_ms: it.sync.worst_ms.max(it.unfinished_ms),
            ..it.sync
        };

        is_slow(Cause::DiskStalled, STALLED_MS, unfinished)
            .filter(|_| self.is_stalled(report))
            .or_else(|| is_slow(Cause::CpuStarved, SLOW_PAUSE_MS, |it| it.pause))
            .or_else(|| is_slow(Cause::DiskSlow, SLOW_SYNC_MS, sync))
            .or_else(|| is_slow(Cause::NetworkSlow, SLOW_ROUND_TRIP_MS, |it| it.round_trip))
    }

    fn is_stalled(&self, report: &Report) -> bool {
        report.unfinished_ms
            >= (STALLED_MS * self.timeout_scale).max(STALLED_SYNCS * report.sync.best_ms)
    }

    /// Returns the links that are reported as down by either of their two brokers, as pairs with
    /// the lower id first.
    ///
    /// A link is omitted if one of its brokers is slow, or recently went down, came back or was
    /// blocked on its disk. In those cases the broker, not the link, is the likely cause.
    fn links_down(&self, slow: &BTreeSet<BrokerId>) -> BTreeSet<(BrokerId, BrokerId)> {
        let settling = self.time_of(SETTLING_REPORTS);
        let is_settled = |id: &BrokerId| {
            !slow.contains(id)
                && self
                    .members
                    .get(id)
                    .is_some_and(|it| self.steady >= it.unsettled_at + settling)
        };
        let reported = self
            .reports()
            .flat_map(|(id, report)| report.unreachable.iter().map(move |peer| (id, *peer)));
        reported
            .filter(|(id, peer)| is_settled(id) && is_settled(peer))
            .map(|(id, peer)| (id.min(peer), id.max(peer)))
            .collect()
    }

    /// Returns whether any other broker receives the reports of `broker`.
    fn is_heard(&self, broker: BrokerId) -> bool {
        self.reports()
            .any(|(id, report)| id != broker && !report.unreachable.contains(&broker))
    }

    /// Records in the assessment which brokers and links are impaired: those with a `current`
    /// fault, and those whose fault ended recently. An ended fault still counts for its episode's
    /// `hold_ms`, so that leadership does not return too soon.
    fn hold(&mut self, current: BTreeSet<Fault>, image: &Image) {
        for fault in current {
            let episode = self.episodes.entry(fault).or_insert(Episode {
                seen_at: self.steady,
                hold_ms: HOLD_MS,
            });
            if self.steady > episode.seen_at + episode.hold_ms
                && !self.rules.without(Weakening::NoReturnDelay)
            {
                episode.hold_ms = (episode.hold_ms * 4).min(HOLD_MS_MAX);
            }
            episode.seen_at = self.steady;
        }

        let held = self
            .episodes
            .iter()
            .filter(|(_, episode)| self.steady <= episode.seen_at + episode.hold_ms);
        for (fault, _) in held {
            let Some(peer) = fault.cause.peer() else {
                match fault.cause {
                    Cause::ConnectionLimit => {
                        self.assessment.at_connection_limit.insert(fault.broker)
                    }
                    _ => self.assessment.impaired.insert(fault.broker),
                };
                continue;
            };
            if image.is_alive(fault.broker) && image.is_alive(peer) {
                for end in [fault.broker, peer] {
                    *self.assessment.links_down.entry(end).or_default() += 1;
                }
            }
        }
    }

    fn reports(&self) -> impl Iterator<Item = (BrokerId, &Report)> {
        self.members
            .iter()
            .filter_map(|(id, member)| Some((*id, member.report.as_ref()?)))
    }

    fn report_ms(&self) -> u64 {
        let brokers = u64::try_from(self.members.len()).expect("a cluster has few brokers");
        REPORT_MS.max(brokers * REPORT_MS_PER_BROKER)
    }

    /// Returns a timeout that lasts for `reports` health report intervals, in milliseconds. Like
    /// the broker session timeout, it is extended while brokers are slow.
    fn time_of(&self, reports: u64) -> u64 {
        reports * self.report_ms() * self.timeout_scale + 4 * self.assessment.allowance_ms
    }
}

/// Returns the median. For an even number of values, returns the higher of the two middle values.
fn median(values: impl Iterator<Item = u64>) -> Option<u64> {
    let mut values: Vec<_> = values.collect();
    values.sort_unstable();
    values.get(values.len() / 2).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_of_many_slow_syncs_is_no_stall() {
        let is_stalled = |sync_ms, unfinished_ms| {
            let mut monitor = Monitor::new(
                0,
                BrokerId(1),
                RunId(uuid::Uuid::nil()),
                1,
                Rules::default(),
            );
            (0..3).for_each(|_| monitor.syncs.add(sync_ms));
            monitor.is_stalled(&monitor.own_report(Observation {
                unfinished_ms,
                ..Observation::default()
            }))
        };

        assert_eq!(
            [
                is_stalled(2, 6_000),
                is_stalled(800, 6_000),
                is_stalled(800, 30_000)
            ],
            [true, false, true]
        );
    }
}
