//! Retention. The leader decides where a log starts. It never moves the log start above the high
//! watermark, so only committed records are deleted (T1).

use super::Replicas;
use super::replica::Replica;
use crate::ids::{LeaderEpoch, Offset, TopicPartition};
use crate::rules::Weakening;

impl Replicas {
    /// Advances the log start, if this broker leads the partition in `epoch`, and notifies the
    /// followers.
    pub(super) fn trim(&mut self, partition: TopicPartition, epoch: LeaderEpoch, to: Offset) {
        let unbounded = self.rules.without(Weakening::TrimUncommitted);
        let led = self.replicas.get_mut(&partition).and_then(Replica::led);
        let Some((log, _)) = led.filter(|(log, _)| log.leader_epoch == epoch) else {
            return;
        };

        let to = if unbounded {
            to
        } else {
            to.min(log.high_watermark)
        };
        if to <= log.start {
            return;
        }

        log.start = to;
        log.epochs.forget_below(to);
        self.writes.stage(partition, log);
        self.changed_views.insert(partition);
        self.wake_followers(partition);
    }
}
