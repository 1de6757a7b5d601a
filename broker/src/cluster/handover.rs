//! Pauses partitions before their leadership moves, so that no publish is in flight at the time of
//! the move.
//!
//! A paused partition rejects publishes with the same error as after the move. That error
//! guarantees that nothing was written, so the publish is safe to retry.

use crate::cluster::broker::Broker;
use crate::cluster::control::ToControl;
use crate::cluster::gate::{PauseRequest, Term};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use pubsub_core::control::Input;
use pubsub_core::ids::Offset;
use pubsub_core::partition::Role;
use pubsub_core::peer::messages::Pause;
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The interval between checks of whether paused partitions still have publishes in flight. Polling
/// spares each publish from sending a notification when it completes.
const CHECK_EVERY: Duration = Duration::from_millis(2);

/// Serves the controller's pause requests until cancelled.
pub(crate) async fn run(broker: Broker, cancel: CancellationToken) -> anyhow::Result<()> {
    let mut requests = broker.inner.control.pauses.subscribe();
    let mut serving = FuturesUnordered::new();
    loop {
        tokio::select! {
            () = cancel.cancelled() => return Ok(()),
            // An error means that requests were dropped. The controller tolerates lost requests.
            request = requests.recv() => serving.extend(request.ok().map(|request| serve(&broker, request))),
            Some(()) = serving.next() => {}
        }
    }
}

async fn serve(
    broker: &Broker,
    PauseRequest {
        pause: request,
        wait,
        lasts,
    }: PauseRequest,
) {
    broker.inner.replicas.gate.pause(&request.partitions, lasts);
    let partitions = await_idle(broker, &request.partitions, wait).await;
    let input = Input::Paused(Pause {
        partitions,
        ..request
    });
    // The send result can be ignored, because the control task exits only when the process does.
    let _ = broker
        .inner
        .control
        .inbox
        .send(ToControl::Input(input))
        .await;
}

/// Pauses every partition that this broker leads. Returns whether all of them became idle within
/// `wait`.
pub(crate) async fn pause_all(broker: &Broker, wait: Duration, lasts: Duration) -> bool {
    // Pause all partitions, not only those that this broker leads now. The broker may be about to
    // become the leader of partitions in a topic that was just created.
    broker.inner.replicas.gate.close(lasts);
    let led = broker
        .views()
        .into_iter()
        .filter(|(_, view)| view.role == Role::Leader);
    let terms: Vec<Term> = led
        .map(|(partition, view)| (partition, view.leader_epoch))
        .collect();
    await_idle(broker, &terms, wait).await.len() == terms.len()
}

/// Waits up to `wait` for the paused partitions in `terms` to become idle, and returns the
/// partitions that did. A partition is idle once it has no publishes in flight and all its accepted
/// records are committed.
async fn await_idle(broker: &Broker, terms: &[Term], wait: Duration) -> Vec<Term> {
    let gate = &broker.inner.replicas.gate;
    let deadline = Instant::now() + wait;
    let mut busy: Vec<(Term, Option<Offset>)> = terms.iter().map(|term| (*term, None)).collect();
    let mut idle = Vec::new();
    loop {
        let done = busy.extract_if(.., |((partition, _), log_end)| {
            let Some(view) = broker.view(*partition).filter(|_| gate.is_idle(*partition)) else {
                return false;
            };
            let view = view.borrow();
            // Also wait until the high watermark reaches the log end. Otherwise records with
            // `acks=leader` or `acks=none` could be lost, because they are acknowledged before the
            // next leader has them. Sample the log end only once, because some internal appends
            // continue during the pause.
            view.role != Role::Leader || view.high_watermark >= *log_end.get_or_insert(view.log_end)
        });
        idle.extend(done.map(|(term, _)| term));
        if busy.is_empty() || Instant::now() >= deadline {
            return idle;
        }
        tokio::time::sleep(CHECK_EVERY).await;
    }
}
