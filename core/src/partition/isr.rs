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
    /// Updates a led partition whose state has changed. Returns how many publishes it acknowledged
    /// that had waited for followers.
    pub(super) fn settle(&mut self, partition: TopicPartition) -> usize {
        let me = self.config.me;
        let Some((log, leading)) = self.replicas.get_mut(&partition).and_then(Replica::led) else {
            return 0;
        };

        let high_watermark = leading.high_watermark(log, me, self.rules);
        let has_advanced = high_watermark > log.high_watermark;
        log.high_watermark = high_watermark;

        let waiting_before = leading.waiting_all.len();
        for waiting in leading.take_acknowledged(log) {
            self.out.rest.push(Action::Acked {
                ticket: waiting.ticket,
                result: Ok(waiting.appended),
            });
        }
        let has_in_sync_followers = leading.isr.len() > 1;
        let acknowledged = if has_in_sync_followers {
            waiting_before - leading.waiting_all.len()
        } else {
            0
        };

        let other_tails_bytes = self.tail_bytes - leading.tail.bytes();
        if let Some(held) = leading.held_by_all() {
            leading.tail.forget_below(held);
        }
        self.tail_bytes = other_tails_bytes + leading.tail.bytes();

        // A batch that is not in memory can be read for a follower only once it is synced.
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

        // Request ISR changes after the high watermark has advanced. Otherwise a follower could
        // join while it lacks records that can be committed without it, and would hold the high
        // watermark back.
        self.request_isr_change(partition, false);
        self.wake_awaited(partition);
        acknowledged
    }

    /// Wakes the followers whose response is needed. Must run after `request_isr_change`, because a
    /// member that is being added must confirm leadership too.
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

    /// Returns the time since which a follower must have responded in order to join the ISR.
    pub(super) fn heard_since(&self) -> Mono {
        self.now.saturating_sub(self.lag_ms_max())
    }

    /// Returns how long an ISR member may lag, in milliseconds. The health monitor's allowance for
    /// a slow sync is added six times, because a large commit takes six syncs.
    pub(super) fn lag_ms_max(&self) -> u64 {
        self.ms(super::LAG_MS) + 6 * self.health.allowance_ms
    }

    /// Adopts the health monitor's conclusions. Impaired brokers may have to leave ISRs.
    pub(super) fn apply_health(&mut self, health: Assessment) {
        if health.impaired != self.health.impaired {
            let led = self
                .replicas
                .iter()
                .filter(|(_, replica)| replica.leading().is_some());
            self.touched.extend(led.map(|(partition, _)| *partition));
        }
        self.health = health;
    }

    /// Requests an ISR change from the controller if the rules call for one. If a request is
    /// already pending, it is replaced only when it is due to be resent, or when the controller
    /// would reject it.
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
            impaired: &self.health.impaired,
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

        // The controller may still accept an earlier request, so the members that it adds keep
        // counting for the high watermark.
        let pending = leading.isr_request.take();
        let mut adding = match &pending {
            Some(pending) => pending.adding.clone(),
            None => BTreeMap::new(),
        };

        let wanted = leading.wanted_isr(log, me, criteria, self.rules);
        let wanted = wanted.and_then(|wanted| registered_isr(leading, me, own_epoch, &wanted));
        let isr = match (wanted, pending) {
            (Some(isr), _) => isr,
            // No change is needed any more, but the controller may still accept the pending
            // request. Withdraw the request if it would be rejected now. Either way, keep sending
            // until the outcome is known.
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

        self.out.rest.push(Action::AlterIsr(AlterIsr {
            partition,
            leader: self.config.me,
            broker_epoch,
            leader_epoch: replica.log.leader_epoch,
            part_epoch: leading.part_epoch,
            isr: request.isr.clone(),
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

    /// Starts the lag timer of ISR members that are not known to have caught up, and stops it for
    /// all other followers.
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

    /// Persists the high watermarks that have moved. After a restart, committed records above the
    /// persisted high watermark are invisible at first, and this keeps their number small.
    pub(super) fn persist_due(&mut self, at: Mono) {
        if self.persist_at != Some(at) {
            return;
        }
        self.persist_at = None;

        for partition in std::mem::take(&mut self.moved) {
            if let Some(replica) = self.replicas.get_mut(&partition)
                && replica.log.high_watermark > replica.log.high_watermark_written
            {
                // Every write stores the high watermark, so an empty change is enough.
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

/// Returns the desired ISR members with their broker epochs, or `None` if any of them is not
/// registered.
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
