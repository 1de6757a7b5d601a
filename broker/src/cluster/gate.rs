//! Tracks which partitions are paused for a leadership handover, and which have publishes in
//! flight.

use pubsub_core::ids::{LeaderEpoch, TopicPartition};
use pubsub_core::peer::messages::Pause;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::time::Instant;

/// The interval between checks for whether a pause has expired.
const CHECK_EVERY: Duration = Duration::from_millis(20);

/// A partition and one of its leader epochs.
pub(super) type Term = (TopicPartition, LeaderEpoch);

/// The controller's request to pause partitions.
#[derive(Clone)]
pub(crate) struct PauseRequest {
    pub(crate) pause: Pause,
    /// How long to wait for the publishes in flight.
    pub(crate) wait: Duration,
    /// How long the pause lasts. If leadership has not moved by then, publishes are accepted again.
    pub(crate) lasts: Duration,
}

/// Admits publishes to partitions that are not paused, and counts those in flight.
#[derive(Clone, Default)]
pub(crate) struct Gate(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    in_flight: BTreeMap<TopicPartition, usize>,
    paused: BTreeMap<TopicPartition, (LeaderEpoch, Instant)>,
    /// If set, publishes to all partitions are rejected until this time.
    closed_until: Option<Instant>,
}

/// A guard that counts one publish as in flight until the guard is dropped.
pub(crate) struct InFlight(Gate, TopicPartition);

impl Gate {
    /// Counts a publish as in flight and returns its guard. Returns `None` if all partitions are
    /// paused. Also returns `None` if this partition has a pause for a leadership handover whose
    /// epoch is `leader_epoch` or later.
    pub(crate) fn enter(
        &self,
        partition: TopicPartition,
        leader_epoch: LeaderEpoch,
    ) -> Option<InFlight> {
        let mut state = self.state();
        let paused = state.paused.get(&partition);
        if paused.is_some_and(|(epoch, until)| leader_epoch <= *epoch && Instant::now() < *until)
            || state
                .closed_until
                .is_some_and(|until| Instant::now() < until)
        {
            return None;
        }
        *state.in_flight.entry(partition).or_default() += 1;
        Some(InFlight(self.clone(), partition))
    }

    /// Waits until the partition is no longer paused, and then counts a write as in flight. Use
    /// this for writes that must not be rejected.
    pub(super) async fn await_entry(
        &self,
        partition: TopicPartition,
        leader_epoch: LeaderEpoch,
    ) -> InFlight {
        loop {
            match self.enter(partition, leader_epoch) {
                Some(in_flight) => return in_flight,
                None => tokio::time::sleep(CHECK_EVERY).await,
            }
        }
    }

    pub(super) fn pause(&self, terms: &[Term], lasts: Duration) {
        let mut state = self.state();
        let now = Instant::now();
        state.paused.retain(|_, (_, until)| now < *until);
        for (partition, epoch) in terms {
            // A pause request that arrives late must not replace the pause of a later leader epoch.
            let paused = state.paused.entry(*partition).or_insert((*epoch, now));
            *paused = (*paused).max((*epoch, now + lasts));
        }
    }

    /// Pauses all partitions, including those that this broker has yet to start leading.
    pub(super) fn close(&self, lasts: Duration) {
        self.state().closed_until = Some(Instant::now() + lasts);
    }

    pub(super) fn is_idle(&self, partition: TopicPartition) -> bool {
        !self.state().in_flight.contains_key(&partition)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no holder of this lock panics")
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        let mut state = self.0.state();
        match state.in_flight.get_mut(&self.1) {
            Some(count) if *count > 1 => *count -= 1,
            Some(_) | None => drop(state.in_flight.remove(&self.1)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pubsub_core::ids::TopicId;

    const PARTITION: TopicPartition = TopicPartition {
        topic: TopicId(uuid::Uuid::nil()),
        partition: 0,
    };
    const LASTS: Duration = Duration::from_secs(5);

    #[tokio::test(start_paused = true)]
    async fn a_closed_gate_refuses_partitions_that_it_has_never_seen() {
        let gate = Gate::default();
        gate.close(LASTS);
        assert!(gate.enter(PARTITION, LeaderEpoch(7)).is_none());
        tokio::time::advance(LASTS).await;
        assert!(gate.enter(PARTITION, LeaderEpoch(7)).is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_pause_ends_with_its_leader_epoch_or_when_it_expires() {
        let gate = Gate::default();
        gate.pause(&[(PARTITION, LeaderEpoch(2))], LASTS);
        gate.pause(&[(PARTITION, LeaderEpoch(1))], LASTS);
        let admits = |epoch| gate.enter(PARTITION, LeaderEpoch(epoch)).is_some();
        assert_eq!([1, 2, 3].map(admits), [false, false, true]);
        tokio::time::advance(LASTS).await;
        assert!(admits(2));
    }

    #[test]
    fn a_partition_is_idle_once_its_last_publish_has_ended() {
        let gate = Gate::default();
        let [first, second] = [(); 2].map(|()| gate.enter(PARTITION, LeaderEpoch(1)));
        drop(first);
        assert!(!gate.is_idle(PARTITION));
        drop(second);
        assert!(gate.is_idle(PARTITION));
    }
}
