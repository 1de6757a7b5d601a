//! The requests of a consumer that are on their way.

use crate::transport::{Answer, CallError, Request, Transport};
use pubsub_core::ids::Offset;
use pubsub_core::wire::client::Subscribed;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// What came of a request.
pub(super) enum Done {
    /// Records of a partition, perhaps.
    Polled {
        /// The partition.
        partition: u32,
        /// The offset that was asked for.
        from: Offset,
        /// When.
        asked_at: Instant,
        /// The answer.
        result: Result<Answer, CallError>,
    },
    /// Of a reader without a group: which partitions there are by now.
    SubscriptionPolled(Result<Subscribed, CallError>),
}

/// Tasks of their own: an answer that came in time must not be late because the caller was busy.
#[derive(Default)]
pub(super) struct InFlight {
    tasks: JoinSet<Done>,
    /// Partitions that are asked for records.
    polled: Vec<u32>,
    /// Whether a look at the partitions is under way.
    polls_subscription: bool,
}

impl InFlight {
    /// Returns whether a partition is being asked.
    pub(super) fn polls(&self, partition: u32) -> bool {
        self.polled.contains(&partition)
    }

    /// Asks a partition for records from an offset on.
    pub(super) fn poll(
        &mut self,
        transport: &Transport,
        request: Request,
        partition: u32,
        from: Offset,
    ) {
        self.polled.push(partition);
        let (transport, asked_at) = (transport.clone(), Instant::now());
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

    /// Asks after a while which partitions there are, unless that is under way.
    pub(super) fn poll_subscription(
        &mut self,
        transport: &Transport,
        request: Request,
        after: Duration,
    ) {
        if std::mem::replace(&mut self.polls_subscription, true) {
            return;
        }
        let (transport, due) = (transport.clone(), Instant::now() + after);
        self.tasks.spawn(async move {
            tokio::time::sleep_until(due).await;
            Done::SubscriptionPolled(transport.json(request).await)
        });
    }

    /// Waits for the next outcome; `None` if nothing is on its way.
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
