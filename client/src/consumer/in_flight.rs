//! A consumer's requests in flight.

use crate::transport::{Answer, CallError, Request, Transport};
use pubsub_api::ids::Offset;
use pubsub_api::wire::client::Subscribed;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// A completed request.
pub(super) enum Done {
    /// A poll of one partition.
    Polled {
        /// The partition that was polled.
        partition: u32,
        /// The offset that was requested.
        from: Offset,
        /// When the request was started.
        asked_at: Instant,
        /// The response, or the error.
        result: Result<Answer, CallError>,
    },
    /// The topic's current partitions, for a consumer without a group.
    SubscriptionPolled(Result<Subscribed, CallError>),
}

/// The requests in flight. Each request runs in its own task, so that its response is received even
/// while the application is processing records. Otherwise a request could time out although the
/// broker responded in time.
#[derive(Default)]
pub(super) struct InFlight {
    tasks: JoinSet<Done>,
    /// The partitions that have a poll in flight.
    polled: Vec<u32>,
    /// Whether a request for the list of partitions is scheduled or in flight.
    polls_subscription: bool,
}

impl InFlight {
    /// Returns whether a partition has a poll in flight.
    pub(super) fn polls(&self, partition: u32) -> bool {
        self.polled.contains(&partition)
    }

    /// Starts a poll of a partition from the offset `from`.
    pub(super) fn poll(
        &mut self,
        transport: &Transport,
        request: Request,
        partition: u32,
        from: Offset,
    ) {
        self.polled.push(partition);
        let transport = transport.clone();
        let asked_at = Instant::now();
        self.tasks.spawn(async move {
            let result = transport.send(request).await;
            Done::Polled {
                partition,
                from,
                asked_at,
                result,
            }
        });
    }

    /// Requests the list of partitions after a delay, unless such a request is already pending.
    pub(super) fn poll_subscription(
        &mut self,
        transport: &Transport,
        request: Request,
        after: Duration,
    ) {
        if std::mem::replace(&mut self.polls_subscription, true) {
            return;
        }
        let transport = transport.clone();
        let due = Instant::now() + after;
        self.tasks.spawn(async move {
            tokio::time::sleep_until(due).await;
            Done::SubscriptionPolled(transport.json(request).await)
        });
    }

    /// Waits for the next request to complete. Returns `None` if no request is in flight.
    ///
    /// # Cancel safety
    /// Safe: the outcome is returned by the next call.
    pub(super) async fn next(&mut self) -> Option<Done> {
        let outcome = self
            .tasks
            .join_next()
            .await?
            .expect("asking does not panic");
        match &outcome {
            Done::Polled { partition, .. } => self.polled.retain(|polled| polled != partition),
            Done::SubscriptionPolled(_) => self.polls_subscription = false,
        }
        Some(outcome)
    }
}
