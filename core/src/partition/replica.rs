//! One replica: its log and its current role.

use super::leader::Leading;
use super::log::Log;
use super::summary::LogSummary;
use super::{ReplicaView, Role};
use crate::ids::Offset;
use crate::rules::{Rules, Weakening};

/// One replica held by this broker.
#[derive(Debug, Default)]
pub(super) struct Replica {
    pub(super) log: Log,
    pub(super) duty: Duty,
    /// Whether an invariant violation was already reported in this leader epoch.
    pub(super) alarmed: bool,
    pub(super) completeness: Completeness,
    /// Whether the current leader has tracked this log without a break since the log was empty or
    /// had all committed records. The leader then has every tombstone and marker that it needs.
    pub(super) is_tracked: bool,
}

/// Whether a log is known to still hold all committed records that this broker acknowledged before
/// it restarted (R7).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Completeness {
    #[default]
    Unknown,
    /// The log is complete once it matches the current leader's log up to this offset.
    OnceMatched(Offset),
    Complete,
}

/// The current role of a replica.
#[derive(Debug, Default)]
pub(super) enum Duty {
    #[default]
    Offline,
    Follower,
    Leader(Box<Leading>),
}

impl Replica {
    pub(super) fn new(log: Log) -> Self {
        Self {
            log,
            ..Self::default()
        }
    }

    pub(super) fn is_complete(&self) -> bool {
        self.completeness == Completeness::Complete
    }

    pub(super) fn summary(&self) -> LogSummary {
        let Log {
            start,
            high_watermark,
            end,
            verified,
            ..
        } = self.log;
        let epochs = self.log.epochs.since(high_watermark).to_vec();
        LogSummary {
            start,
            high_watermark,
            end,
            epochs,
            verified,
            is_complete: self.is_complete(),
        }
    }

    pub(super) fn leading(&self) -> Option<&Leading> {
        match &self.duty {
            Duty::Leader(leading) => Some(leading),
            Duty::Follower | Duty::Offline => None,
        }
    }

    /// Returns the log together with the leader's state, if this replica is the leader.
    pub(super) fn led(&mut self) -> Option<(&mut Log, &mut Leading)> {
        match &mut self.duty {
            Duty::Leader(leading) => Some((&mut self.log, leading)),
            Duty::Follower | Duty::Offline => None,
        }
    }

    pub(super) fn view(&self, rules: Rules, may_start_over: bool) -> ReplicaView {
        let log = &self.log;
        let role = match &self.duty {
            Duty::Offline => Role::Offline,
            Duty::Follower => Role::Follower,
            Duty::Leader(_) => Role::Leader,
        };
        let leading = self.leading();

        let high_watermark = log.readable_end();
        let low_watermark = leading.map_or(log.synced_start, |leading| leading.low_watermark(log));
        // A new leader's high watermark may be lower than its predecessor's. So assume that any
        // record from before this leader's epoch may have been acknowledged.
        let acked_end = leading.map_or(high_watermark, |leading| {
            high_watermark.max(leading.epoch_start)
        });
        let followers = leading.into_iter().flat_map(Leading::matches).collect();
        let ignores_open = rules.without(Weakening::StableAtHighWatermark);

        ReplicaView {
            role,
            leader_epoch: log.leader_epoch,
            log_start: log.start,
            low_watermark,
            high_watermark,
            acked_end,
            log_end: log.end,
            followers,
            transactions: log.producers.transactions.view(ignores_open),
            may_start_over,
        }
    }
}
