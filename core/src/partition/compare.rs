//! Log comparison: before a restarted replica becomes leader, it compares its log with the logs of
//! the other in-sync replicas. This ensures that it leads only if it has all committed records
//! (R7).
//!
//! The comparison is needed because SQLite silently drops the end of a corrupt write-ahead log. So
//! a successful start does not prove that a log is complete. The protocol assumes that fewer than
//! `min_isr` in-sync replicas lose data. Among any `min_isr` members of the ISR, at least one
//! therefore has an intact log. Source: Alagappan et al., Protocol-Aware Recovery (2018).

use super::replica::{Completeness, Duty};
use super::summary::LogSummary;
use super::timers::Timer;
use super::{Action, Replicas};
use crate::Mono;
use crate::control::image::{Image, PartitionEntry};
use crate::ids::{BrokerEpoch, BrokerId, LeaderEpoch, Offset, TopicPartition};
use crate::peer::notice::{Compare, Decline, Notice, predates_notices};
use crate::rules::Weakening;
use std::collections::BTreeMap;

/// How long a log comparison waits for all ISR members to respond, in milliseconds. After that, the
/// logs of `min_isr` members are enough, including this replica's own.
///
/// The wait matters if `min_isr` is 1. This replica's log would then be enough by itself, but only
/// another member's log can reveal that this replica has lost records.
const ALL_MEMBERS_MS: u64 = 2_000;
/// The base interval, in milliseconds, for resending log comparison requests and notices that
/// decline leadership. One millisecond is added for every [`PARTITIONS_PER_MS`] partitions that are
/// being compared.
const REPEAT_MS: u64 = 100;
const PARTITIONS_PER_MS: usize = 10;
/// The maximum number of partitions in one log comparison message. This bounds the size of the
/// message, and the time that the receiver needs to process it.
const NOTICE_PARTITIONS_MAX: usize = 2_000;

/// The partitions for which this broker was elected leader, but must compare logs before it leads.
#[derive(Debug, Default)]
pub(super) struct Comparisons {
    open: BTreeMap<TopicPartition, Comparison>,
    is_timer_set: bool,
}

#[derive(Debug)]
struct Comparison {
    leader_epoch: LeaderEpoch,
    since: Mono,
    /// Summaries of the other ISR members' logs. Each is stored with the sender's broker epoch, so
    /// that it can be discarded if the sender restarts.
    logs: BTreeMap<BrokerId, (BrokerEpoch, LogSummary)>,
}

enum Verdict {
    /// The comparison must keep waiting, because these ISR members have not sent their log
    /// summaries yet.
    Wait(Vec<BrokerId>),
    Lead,
    Decline {
        successor: Option<BrokerId>,
    },
}

impl Comparison {
    fn verdict(
        &self,
        me: BrokerId,
        own: &LogSummary,
        isr: &[BrokerId],
        required: usize,
        is_overdue: bool,
        image: &Image,
    ) -> Verdict {
        let mut logs = BTreeMap::from([(me, own)]);
        logs.extend(self.logs.iter().map(|(id, (_, log))| (*id, log)));
        let missing: Vec<_> = isr
            .iter()
            .filter(|id| !logs.contains_key(id))
            .copied()
            .collect();

        if let Some((id, complete)) = logs.iter().find(|(_, log)| log.is_complete) {
            return lead_or_decline(own, *id, complete);
        }
        if missing.is_empty() || (is_overdue && logs.len() >= required) {
            // Iterate in the order of broker ids, so that all brokers break a tie in the same way.
            // If this broker declines leadership in favor of another, that broker runs its own
            // comparison. It must then select its own log, or it would decline too.
            let best = logs
                .into_iter()
                .reduce(|best, next| if next.1.outranks(best.1) { next } else { best });
            let (id, best) = best.expect("the own log is among them");
            return lead_or_decline(own, id, best);
        }
        if is_overdue && image.count_alive(isr) < required {
            return Verdict::Decline { successor: None };
        }
        Verdict::Wait(missing)
    }
}

fn lead_or_decline(own: &LogSummary, id: BrokerId, best: &LogSummary) -> Verdict {
    if own.common_end(best) >= best.end {
        Verdict::Lead
    } else {
        Verdict::Decline {
            successor: Some(id),
        }
    }
}

impl Replicas {
    /// Returns whether this replica must compare its log with those of the other ISR members before
    /// it becomes leader. Returns false if any ISR member or voter runs a release without log
    /// comparison.
    pub(super) fn must_compare(
        &self,
        partition: TopicPartition,
        entry: &PartitionEntry,
        image: &Image,
    ) -> bool {
        let replica = self.replicas.get(&partition);
        let is_complete = replica.is_some_and(|replica| replica.is_complete());
        let is_upgrading = || {
            let mut involved = entry.isr.iter().chain(image.voters.keys());
            involved.any(|id| predates_notices(image, *id))
        };

        !is_complete
            && entry.isr.len() > 1
            && !is_upgrading()
            && !self.rules.without(Weakening::NoLogComparison)
    }

    pub(super) fn begin_comparison(
        &mut self,
        partition: TopicPartition,
        leader_epoch: LeaderEpoch,
    ) {
        let comparison = Comparison {
            leader_epoch,
            since: self.steady,
            logs: BTreeMap::new(),
        };
        self.comparisons.open.insert(partition, comparison);
    }

    pub(super) fn comparisons_due(&mut self) {
        self.comparisons.is_timer_set = false;
        self.review_comparisons();
    }

    /// Completes each log comparison that has enough responses. For the other comparisons, requests
    /// the missing log summaries from the ISR members.
    pub(super) fn review_comparisons(&mut self) {
        let requests = self.decide_all(self.comparisons.open.keys().copied().collect());
        for (to, terms) in requests {
            for terms in terms.chunks(NOTICE_PARTITIONS_MAX) {
                self.notify(to, Notice::Compare(Compare::Request(terms.to_vec())));
            }
        }

        if !self.comparisons.open.is_empty() && !self.comparisons.is_timer_set {
            self.comparisons.is_timer_set = true;
            let work_ms = u64::try_from(self.comparisons.open.len() / PARTITIONS_PER_MS)
                .expect("it fits 64 bits");
            self.timers
                .set(self.now + self.ms(REPEAT_MS + work_ms), Timer::Compare);
        }
    }

    pub(super) fn receive_compare(&mut self, from: BrokerId, message: Compare) {
        let Some(own_epoch) = self.registered else {
            return;
        };
        match message {
            Compare::Request(terms) => {
                let summarize = |(partition, epoch)| {
                    Some((partition, epoch, self.summarize(from, partition, epoch)?))
                };
                let logs = terms.into_iter().filter_map(summarize).collect();
                let response = Compare::Response {
                    broker_epoch: own_epoch,
                    logs,
                };
                self.notify(from, Notice::Compare(response));
            }
            Compare::Response { broker_epoch, logs } => {
                let mut updated = Vec::new();
                for (partition, epoch, log) in logs {
                    let open = self.comparisons.open.get_mut(&partition);
                    if let Some(comparison) = open.filter(|open| open.leader_epoch == epoch) {
                        comparison.logs.insert(from, (broker_epoch, log));
                        updated.push(partition);
                    }
                }
                // `decide_all` returns the log summaries that are still missing. Ignore them,
                // because they have already been requested.
                self.decide_all(updated);
            }
        }
    }

    fn summarize(
        &mut self,
        leader: BrokerId,
        partition: TopicPartition,
        epoch: LeaderEpoch,
    ) -> Option<LogSummary> {
        let replica = self
            .replicas
            .get(&partition)
            .filter(|replica| !matches!(replica.duty, Duty::Offline))?;

        // Adopt the new leader epoch before reporting this log, so that this replica accepts no
        // more records from the previous leader. The new leader may have confirmed a record as a
        // follower, and then lost it in its restart. The previous leader must not be able to commit
        // that record after this report.
        if epoch > replica.log.leader_epoch {
            self.set_duty(partition, Duty::Follower, Some(leader));
            self.adopt(partition, epoch);
        }

        let replica = self.replicas.get(&partition)?;
        (replica.log.leader_epoch == epoch).then(|| replica.summary())
    }

    /// Evaluates the log comparisons of these partitions, and takes or declines leadership where a
    /// comparison is complete. Returns, for each broker, the partitions whose log summaries are
    /// still missing.
    fn decide_all(
        &mut self,
        partitions: Vec<TopicPartition>,
    ) -> BTreeMap<BrokerId, Vec<(TopicPartition, LeaderEpoch)>> {
        let mut requests = BTreeMap::<_, Vec<_>>::new();
        let mut declines = Vec::new();
        let Some(image) = self.image.clone() else {
            return requests;
        };

        for partition in partitions {
            let Some(mut comparison) = self.comparisons.open.remove(&partition) else {
                continue;
            };

            let leader_epoch = comparison.leader_epoch;
            match self.evaluate_comparison(partition, &mut comparison, &image) {
                None => continue,
                Some(Verdict::Lead) => {
                    self.learn_from_members(partition, &comparison);
                    self.lead(partition, &image);
                    continue;
                }
                Some(Verdict::Decline { successor }) => declines.push(Decline {
                    partition,
                    leader_epoch,
                    successor,
                }),
                Some(Verdict::Wait(missing)) => {
                    for id in missing {
                        requests
                            .entry(id)
                            .or_default()
                            .push((partition, leader_epoch));
                    }
                }
            }
            self.comparisons.open.insert(partition, comparison);
        }

        for declines in declines.chunks(NOTICE_PARTITIONS_MAX) {
            for voter in image.voters.keys() {
                self.notify(*voter, Notice::Decline(declines.to_vec()));
            }
        }
        requests
    }

    /// Returns the verdict of a log comparison: lead, decline leadership, or keep waiting. Returns
    /// `None` if the leader epoch for which the comparison was started has ended.
    fn evaluate_comparison(
        &self,
        partition: TopicPartition,
        comparison: &mut Comparison,
        image: &Image,
    ) -> Option<Verdict> {
        let entry = image.partition(partition)?;
        let replica = self.replicas.get(&partition)?;
        let is_current = entry.leader_epoch == comparison.leader_epoch
            && replica.log.leader_epoch == comparison.leader_epoch
            && matches!(replica.duty, Duty::Follower);
        if !is_current {
            return None;
        }

        comparison.logs.retain(|id, (broker_epoch, _)| {
            let is_same_process = image
                .brokers
                .get(id)
                .is_some_and(|broker| broker.broker_epoch == *broker_epoch);
            is_same_process && image.is_alive(*id) && entry.isr.contains(id)
        });
        if !self.must_compare(partition, entry, image) {
            return Some(Verdict::Lead);
        }

        let mut required = entry.logs_to_compare(&image.topics.get(&partition.topic)?.config);
        if self.rules.without(Weakening::ComparisonTimesOut) {
            required = 1;
        }
        let is_overdue = self.steady >= comparison.since + self.ms(ALL_MEMBERS_MS);

        let own = replica.summary();
        Some(comparison.verdict(
            self.config.me,
            &own,
            &entry.isr,
            required,
            is_overdue,
            image,
        ))
    }

    /// After a log comparison, raises this replica's high watermark and log start to those of the
    /// other ISR members. The log start can be too low because the restart may have lost a write
    /// that deleted old records.
    fn learn_from_members(&mut self, partition: TopicPartition, comparison: &Comparison) {
        let Some(replica) = self.replicas.get_mut(&partition) else {
            return;
        };
        let own = replica.summary();
        let log = &mut replica.log;

        for (_, other) in comparison.logs.values() {
            let committed = other.high_watermark.min(own.common_end(other));
            log.high_watermark = log.high_watermark.max(committed);

            let deleted = other.start.min(log.high_watermark);
            log.start = log.start.max(deleted);
        }

        log.epochs.forget_below(log.start);
        if log.start != own.start || log.high_watermark != own.high_watermark {
            self.writes.stage(partition, log);
        }
    }

    /// Records that this broker's replica of `partition` has the same records as the current leader
    /// at all offsets below `end`.
    pub(super) fn note_verified(&mut self, partition: TopicPartition, end: Offset) {
        let Some(replica) = self.replicas.get_mut(&partition) else {
            return;
        };
        if matches!(replica.completeness, Completeness::OnceMatched(target) if end >= target) {
            replica.completeness = Completeness::Complete;
        }

        if !self.rules.without(Weakening::NoVerifiedEpoch)
            && let Some(verified) = replica.log.verify(self.writes.id(), end)
        {
            self.writes.stage(partition, &mut replica.log).verified = Some(verified);
        }
    }

    fn notify(&mut self, to: BrokerId, notice: Notice) {
        self.out.rest.push(Action::Notify { to, notice });
    }
}
