//! Pauses partitions before their leadership moves, so that no publish is in flight when it does.
//!
//! A paused partition rejects publishes as if it had already moved. That rejection is definite, so
//! the publish is retried.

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

/// The interval between checks of whether the paused partitions are idle. They are polled so that
/// publishes do not have to send notifications.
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
    // Close the gate for all partitions, because this broker may be about to start leading
    // partitions of a topic that was just created.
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

/// Returns the paused partitions whose accepted records were all committed within `wait`.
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
            // Also wait for the high watermark, because records with `acks=leader` or `acks=none`
            // are acknowledged before the next leader has them. The log end is read only once,
            // because some of the broker's own appends continue during the pause.
            view.role != Role::Leader || view.high_watermark >= *log_end.get_or_insert(view.log_end)
        });
        idle.extend(done.map(|(term, _)| term));
        if busy.is_empty() || Instant::now() >= deadline {
            return idle;
        }
        tokio::time::sleep(CHECK_EVERY).await;
    }
}
