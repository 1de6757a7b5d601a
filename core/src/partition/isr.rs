//! The leader's work at the end of a step: advances high watermarks, acknowledges publishes, and
//! requests ISR changes.

use super::leader::{Criteria, IsrRequest, Lag, Leading};
use super::replica::Replica;
use super::timers::Timer;
use super::{Action, Replicas};
use crate::Mono;
use crate::health::assessment::Assessment;
use crate::ids::{BrokerEpoch, BrokerId, TopicPartition};
use crate::peer::messages::AlterIsr;
use crate::rules::Weakening;
use std::collections::{BTreeMap, BTreeSet};

impl Replicas {
    /// Updates the high watermark, the pending acknowledgements and the ISR of a partition that
    /// this broker leads. Returns the number of publishes that were acknowledged after waiting for
    /// followers.
    pub(super) fn settle(&mut self, partition: TopicPartition) -> usize {
        let me = self.config.me;
        let Some((log, leading)) = self.replicas.get_mut(&partition).and_then(Replica::led) else {
            return 0;
        };

        let high_watermark = leading.high_watermark(log, me, self.rules);
        let has_advanced = high_watermark > log.high_watermark;
        debug_assert!(
            high_watermark >= log.high_watermark,
            "R3: a leader's high watermark never decreases"
        );
        debug_assert!(
            !has_advanced || high_watermark <= log.synced_end,
            "R1: the leader has synced the records that it commits"
        );
        debug_assert!(
            !has_advanced
                || leading
                    .matches()
                    .all(|(id, matched)| !leading.isr.contains(&id)
                        || matched >= Some(high_watermark)),
            "R1: every in-sync follower has the records that are committed"
        );
        log.high_watermark = high_watermark;

        let has_in_sync_followers = leading.isr.len() > 1;
        let committed = leading.waiting_all.iter();
        let committed = committed.take_while(|waiting| waiting.end <= high_watermark);
        if has_in_sync_followers
            && let Some(newest) = committed
                .filter(|waiting| !waiting.appended.duplicate)
                .last()
        {
            self.rounds.committed(self.now, self.now - newest.since);
        }

        let waiting_before = leading.waiting_all.len();
        for waiting in leading.take_acknowledged(log) {
            self.out.rest.push(Action::Acked {
                ticket: waiting.ticket,
                result: Ok(waiting.appended),
            });
        }
        let acknowledged = if has_in_sync_followers {
            waiting_before - leading.waiting_all.len()
        } else {
            0
        };

        let other_tails_bytes = self.tail_bytes - leading.tail.bytes();
        if let Some(held) = leading.held_by_all() {
            leading.tail.forget_below(held);
        }
        leading.tail.evict(high_watermark, other_tails_bytes);
        self.tail_bytes = other_tails_bytes + leading.tail.bytes();

        // A batch that is no longer in memory must be read from disk, which is possible only after
        // it is synced. A follower may therefore have been waiting for a sync. Check whether any
        // follower lacks records that are now synced.
        let has_records_to_send = leading
            .followers
            .values()
            .any(|progress| progress.next < log.synced_end);
        if has_advanced {
            self.moved.insert(partition);
            self.changed_views.insert(partition);
        }
        if has_advanced || has_records_to_send {
            self.wake_followers(partition);
        }

        self.respond_to_confirmed(partition);

        // A follower may join the ISR once it has reached the high watermark, so this must run
        // after the high watermark has advanced. With an outdated value, a follower that is still
        // behind could join and needlessly delay commits.
        self.request_isr_change(partition, false);
        self.wake_awaited(partition);
        acknowledged
    }

    /// Schedules a replication request to each follower from which the leader needs a response.
    /// Must run after `request_isr_change`, which may start adding a follower to the ISR. That
    /// follower must also respond before the leader can confirm its leadership.
    fn wake_awaited(&mut self, partition: TopicPartition) {
        let heard_since = self.heard_since();
        let Some(leading) = self.replicas.get(&partition).and_then(Replica::leading) else {
            return;
        };

        for id in leading.followers.keys() {
            if leading.awaits_response(*id, heard_since) {
                self.links.entry(*id).or_default().queue.insert(partition);
                self.busy.insert(*id);
            }
        }
    }

    /// Returns the current time minus the maximum allowed lag. A follower may join the ISR only if
    /// it has responded since that time.
    pub(super) fn heard_since(&self) -> Mono {
        self.now.saturating_sub(self.lag_ms_max())
    }

    /// Returns how long an ISR member may lag, in milliseconds. While disks are slow, the limit is
    /// extended by six times the health monitor's `allowance_ms`. That value estimates one disk
    /// sync, and a large commit needs six syncs.
    pub(super) fn lag_ms_max(&self) -> u64 {
        self.ms(super::LAG_MS) + 6 * self.health.allowance_ms
    }

    /// Stores the health monitor's latest assessment. If the impaired brokers have changed, all
    /// partitions that this broker leads are rechecked, because impaired brokers may have to leave
    /// their ISRs.
    pub(super) fn apply_health(&mut self, health: Assessment) {
        if health.impaired_worst_first() != self.health.impaired_worst_first() {
            let led = self
                .replicas
                .iter()
                .filter(|(_, replica)| replica.leading().is_some());
            self.touched.extend(led.map(|(partition, _)| *partition));
        }
        self.health = health;
    }

    /// Requests an ISR change from the controller if a follower must join or leave the ISR. A
    /// pending request is replaced only if it is due to be resent, or if the controller would
    /// reject it.
    fn request_isr_change(&mut self, partition: TopicPartition, is_resend_due: bool) {
        let Some(own_epoch) = self.registered else {
            return;
        };
        let me = self.config.me;
        let resend_at = self.now + self.ms(super::ISR_RESEND_MS);
        let shrinks_early = self.rules.without(Weakening::ShrinkBeforeCommit);
        let criteria = Criteria {
            steady: self.steady,
            lag_ms_max: self.lag_ms_max(),
            heard_since: self.heard_since(),
            impaired: &self.health.impaired_worst_first(),
        };

        let Some((log, leading)) = self.replicas.get_mut(&partition).and_then(Replica::led) else {
            return;
        };
        if let Some(pending) = &leading.isr_request
            && !is_resend_due
            && !pending.is_unusable
        {
            return;
        }

        // A crash could still shorten a log that is not synced.
        if leading.must_report_end && log.synced_end < log.end {
            return;
        }

        // Carry over the members that the pending request adds. The controller may still accept
        // that request, so the high watermark must continue to wait for those members.
        let pending = leading.isr_request.take();
        let mut adding = match &pending {
            Some(pending) => pending.adding.clone(),
            None => BTreeMap::new(),
        };

        let wanted = leading.wanted_isr(log, me, criteria, self.rules);
        let wanted = wanted.or_else(|| leading.must_report_end.then(|| leading.isr.clone()));
        let wanted = wanted.and_then(|wanted| registered_isr(leading, me, own_epoch, &wanted));
        let isr = match (wanted, pending) {
            (Some(isr), _) => isr,
            // The ISR no longer needs to change, but the controller may already have received the
            // pending request. Resend that request until its outcome is known. If the controller
            // would now reject it, withdraw it by requesting the current ISR instead.
            (None, Some(pending)) if shrinks_early || !adding.is_empty() => {
                let committed = registered_isr(leading, me, own_epoch, &leading.isr);
                let withdrawal = committed.filter(|_| pending.is_unusable);
                withdrawal.unwrap_or(pending.isr)
            }
            (None, Some(_) | None) => return,
        };

        let new_members = isr.iter().filter(|(id, _)| !leading.isr.contains(id));
        adding.extend(new_members.copied());
        if shrinks_early {
            leading
                .isr
                .retain(|member| isr.iter().any(|(id, _)| id == member));
        }

        leading.isr_request = Some(IsrRequest {
            isr,
            adding,
            is_unusable: false,
            resend_at,
        });
        self.timers.set(resend_at, Timer::IsrRequest(partition));
        self.send_isr_request(partition);
    }

    fn send_isr_request(&mut self, partition: TopicPartition) {
        let Some(replica) = self.replicas.get(&partition) else {
            return;
        };
        let Some(leading) = replica.leading() else {
            return;
        };
        let Some(broker_epoch) = self.registered else {
            return;
        };
        let Some(request) = &leading.isr_request else {
            return;
        };

        debug_assert!(
            request
                .isr
                .iter()
                .all(|(id, _)| leading.isr.contains(id) || request.adding.contains_key(id)),
            "R1: commits wait for every replica that a request adds to the ISR"
        );
        self.out.rest.push(Action::AlterIsr(AlterIsr {
            partition,
            leader: self.config.me,
            broker_epoch,
            leader_epoch: replica.log.leader_epoch,
            part_epoch: leading.part_epoch,
            isr: request.isr.clone(),
            log_end: leading.must_report_end.then_some(leading.epoch_start),
        }));
    }

    /// Resends a pending ISR change request, which may have been lost.
    pub(super) fn isr_request_due(&mut self, at: Mono, partition: TopicPartition) {
        let leading = self.replicas.get(&partition).and_then(Replica::leading);
        let request = leading.and_then(|leading| leading.isr_request.as_ref());
        if request.is_some_and(|request| request.resend_at == at) {
            self.request_isr_change(partition, true);
            self.touched.insert(partition);
        }
    }

    /// Starts the lag timer of each ISR member that is not known to have caught up. Stops the lag
    /// timers of all other followers.
    pub(super) fn watch_members(&mut self, partition: TopicPartition) {
        let Some((log, leading)) = self.replicas.get_mut(&partition).and_then(Replica::led) else {
            return;
        };
        let Leading { isr, followers, .. } = leading;

        for (id, progress) in followers {
            let is_behind =
                isr.contains(id) && progress.matched.is_none_or(|matched| matched < log.end);
            if !is_behind {
                progress.lag = None;
                self.behind.remove(&(partition, *id));
            } else if progress.lag.is_none() {
                progress.lag = Some(Lag::running_since(self.steady));
                self.behind.insert((partition, *id));
            }
        }
        self.arm_lag();
    }

    pub(super) fn arm_lag(&mut self) {
        if self.lag_at.is_none() && !self.behind.is_empty() {
            let at = self.now + self.ms(super::LAG_CHECK_MS);
            self.lag_at = Some(at);
            self.timers.set(at, Timer::Lag);
        }
    }

    /// Checks whether lagging members must be removed from the ISR.
    pub(super) fn lag_due(&mut self, at: Mono) {
        if self.lag_at != Some(at) {
            return;
        }
        self.lag_at = None;

        let partitions: BTreeSet<TopicPartition> = self
            .behind
            .iter()
            .map(|(partition, _)| *partition)
            .collect();
        for partition in partitions {
            self.request_isr_change(partition, false);
            self.touched.insert(partition);
        }
        self.arm_lag();
    }

    /// Writes the high watermarks that have advanced to disk. After a restart, committed records
    /// above the stored high watermark are temporarily unreadable, so regular writes keep the
    /// number of such records small.
    pub(super) fn persist_due(&mut self, at: Mono) {
        if self.persist_at != Some(at) {
            return;
        }
        self.persist_at = None;

        for partition in std::mem::take(&mut self.moved) {
            if let Some(replica) = self.replicas.get_mut(&partition)
                && replica.log.high_watermark > replica.log.high_watermark_written
            {
                // Add an otherwise empty write for this replica. That is enough, because every
                // write stores the high watermark.
                self.writes.stage(partition, &mut replica.log);
            }
        }
    }

    pub(super) fn arm_persist(&mut self) {
        if self.persist_at.is_none() && !self.moved.is_empty() {
            let at = self.now + self.ms(super::PERSIST_MS);
            self.persist_at = Some(at);
            self.timers.set(at, Timer::Persist);
        }
    }

    /// Returns the partition's leader according to the image, unless that is this broker.
    pub(super) fn leader_by_image(&self, partition: TopicPartition) -> Option<BrokerId> {
        let leader = self.entry(partition)?.leader;
        leader.filter(|leader| *leader != self.config.me)
    }

    /// Returns the image's entry of a partition.
    pub(super) fn entry(
        &self,
        partition: TopicPartition,
    ) -> Option<&crate::control::image::PartitionEntry> {
        let topic = self.image.as_ref()?.topics.get(&partition.topic)?;
        let index = usize::try_from(partition.partition).ok()?;
        topic.partitions.get(index)
    }
}

/// Returns the desired ISR members, each with its broker epoch, which identifies the broker's
/// current registration with the controller. Returns `None` if any member is not registered.
fn registered_isr(
    leading: &Leading,
    me: BrokerId,
    own_epoch: BrokerEpoch,
    wanted: &[BrokerId],
) -> Option<Vec<(BrokerId, BrokerEpoch)>> {
    let epoch_of = |id: &BrokerId| match leading.followers.get(id) {
        Some(progress) => progress.registration.map(|epoch| (*id, epoch)),
        None => (*id == me).then_some((me, own_epoch)),
    };
    wanted.iter().map(epoch_of).collect()
}
