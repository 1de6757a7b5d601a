//! Pausing partitions before their leadership moves, so that no publish is in flight when it does.
//!
//! A paused partition refuses publishes as if it had moved already. That refusal is definite, so it is retried.

use crate::cluster::broker::Broker;
use crate::cluster::control::ToControl;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use pubsub_core::control::Input;
use pubsub_core::ids::{LeaderEpoch, Offset, TopicPartition};
use pubsub_core::partition::Role;
use pubsub_core::wire::internal::Pause;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Time between two checks of paused partitions. Polling keeps notifications off the path of every publish.
const CHECK_EVERY: Duration = Duration::from_millis(2);

/// A partition in one leader epoch.
type Term = (TopicPartition, LeaderEpoch);

/// The controller's request to pause partitions.
#[derive(Clone)]
pub(crate) struct PauseRequest {
    pub(crate) pause: Pause,
    /// How long to wait for the publishes in flight.
    pub(crate) wait: Duration,
    /// When to accept publishes again if leadership has not moved.
    pub(crate) lasts: Duration,
}

/// Admits publishes to partitions that are not paused, and counts those in flight.
#[derive(Clone, Default)]
pub(crate) struct Gate(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    in_flight: HashMap<TopicPartition, usize>,
    paused: HashMap<TopicPartition, (LeaderEpoch, Instant)>,
}

/// Counts a publish as in flight until it is dropped.
pub(crate) struct InFlight(Gate, TopicPartition);

impl Gate {
    /// Admits a publish, unless the partition is paused in this leader epoch or a later one.
    pub(crate) fn enter(&self, partition: TopicPartition, leader_epoch: LeaderEpoch) -> Option<InFlight> {
        let mut state = self.state();
        let paused = state.paused.get(&partition);
        if paused.is_some_and(|(epoch, until)| leader_epoch <= *epoch && Instant::now() < *until) {
            return None;
        }
        *state.in_flight.entry(partition).or_default() += 1;
        Some(InFlight(self.clone(), partition))
    }

    fn pause(&self, terms: &[Term], lasts: Duration) {
        let (mut state, now) = (self.state(), Instant::now());
        state.paused.retain(|_, (_, until)| now < *until);
        for (partition, epoch) in terms {
            // A delayed request must not replace the pause of a later term.
            let paused = state.paused.entry(*partition).or_insert((*epoch, now));
            *paused = (*paused).max((*epoch, now + lasts));
        }
    }

    fn is_idle(&self, partition: TopicPartition) -> bool {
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

/// Serves the controller's requests until cancelled.
pub(crate) async fn run(broker: Broker, cancel: CancellationToken) -> anyhow::Result<()> {
    let mut requests = broker.inner.control.pauses.subscribe();
    let mut serving = FuturesUnordered::new();
    loop {
        tokio::select! {
            () = cancel.cancelled() => return Ok(()),
            // An error means that requests were dropped. The controller expects loss.
            request = requests.recv() => serving.extend(request.ok().map(|request| serve(&broker, request))),
            Some(()) = serving.next() => {}
        }
    }
}

async fn serve(broker: &Broker, PauseRequest { pause: request, wait, lasts }: PauseRequest) {
    let partitions = pause(broker, &request.partitions, wait, lasts).await;
    let input = Input::Paused(Pause { partitions, ..request });
    // The control task ends only with the process.
    let _ = broker.inner.control.inbox.send(ToControl::Input(input)).await;
}

/// Pauses every partition that this broker leads. Returns whether all of them became idle within `wait`.
pub(crate) async fn pause_all(broker: &Broker, wait: Duration, lasts: Duration) -> bool {
    let led = broker.views().into_iter().filter(|(_, view)| view.role == Role::Leader);
    let terms: Vec<Term> = led.map(|(partition, view)| (partition, view.leader_epoch)).collect();
    pause(broker, &terms, wait, lasts).await.len() == terms.len()
}

/// Pauses partitions, and returns those whose accepted records were all committed within `wait`.
async fn pause(broker: &Broker, terms: &[Term], wait: Duration, lasts: Duration) -> Vec<Term> {
    let (gate, deadline) = (&broker.inner.gate, Instant::now() + wait);
    gate.pause(terms, lasts);
    let mut busy: Vec<(Term, Option<Offset>)> = terms.iter().map(|term| (*term, None)).collect();
    let mut idle = Vec::new();
    loop {
        let done = busy.extract_if(.., |((partition, _), log_end)| {
            let Some(view) = broker.view(*partition).filter(|_| gate.is_idle(*partition)) else {
                return false;
            };
            let view = view.borrow();
            // Records with `acks=leader` or `acks=none` are acknowledged before the next leader has them. The log end is
            // read once, because the broker's own appends to internal topics are not paused.
            view.role != Role::Leader || view.high_watermark >= *log_end.get_or_insert(view.log_end)
        });
        idle.extend(done.map(|(term, _)| term));
        if busy.is_empty() || Instant::now() >= deadline {
            return idle;
        }
        tokio::time::sleep(CHECK_EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pubsub_core::ids::TopicId;

    const PARTITION: TopicPartition = TopicPartition { topic: TopicId(uuid::Uuid::nil()), partition: 0 };
    const LASTS: Duration = Duration::from_secs(5);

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
