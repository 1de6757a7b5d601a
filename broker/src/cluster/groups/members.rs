//! The task that owns the state of Kafka group members, and sends their requests to the
//! coordinators. It performs no authorization.

use crate::cluster::broker::Broker;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use pubsub_core::control::Ticket;
use pubsub_core::group::classic::{
    self, Action, Assignment, Input, MemberError, MemberId, Reply, Request,
};
use pubsub_core::group::{GroupError, requests};
use pubsub_core::ids::TopicId;
use pubsub_core::limits::INBOX_MAX;
use pubsub_core::pool::Pool;
use std::collections::HashMap;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

/// How long a request waits for its coordinator.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The interval at which the number of members is reported as a metric.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

type Responder<T> = oneshot::Sender<Result<T, MemberError>>;

enum Message {
    /// The flag indicates whether the request may be forwarded to a coordinator on another broker.
    Request(Request, bool, Responder<Reply>),
    Assignment(MemberId, i32, Responder<Assignment>),
}

/// A handle to the task that owns the state of Kafka group members. The task exits when the last
/// handle is dropped. See [`Request`] for the operations.
#[derive(Clone)]
pub(crate) struct Members(mpsc::Sender<Message>);

impl Members {
    pub(crate) fn spawn(broker: Broker) -> Self {
        let (tx, rx) = mpsc::channel(INBOX_MAX);
        tokio::spawn(run(broker, rx));
        Self(tx)
    }

    /// Returns the member's topics and partitions, without asking the coordinator.
    pub(crate) async fn assignment(
        &self,
        member: MemberId,
        generation: i32,
    ) -> Result<Assignment, MemberError> {
        self.send(|reply| Message::Assignment(member, generation, reply))
            .await
    }

    pub(crate) async fn knows(&self, member: MemberId) -> bool {
        self.assignment(member, 0).await != Err(MemberError::Unknown)
    }

    pub(crate) async fn request(&self, request: Request) -> Result<Reply, MemberError> {
        self.request_with(request, true).await
    }

    /// Like [`Members::request`], but `forward` controls whether the request may go to another
    /// broker. See [`ask_with`].
    pub(crate) async fn request_with(
        &self,
        request: Request,
        forward: bool,
    ) -> Result<Reply, MemberError> {
        self.send(|reply| Message::Request(request, forward, reply))
            .await
    }

    async fn send<T>(
        &self,
        message: impl FnOnce(Responder<T>) -> Message,
    ) -> Result<T, MemberError> {
        let (reply, result) = oneshot::channel();
        self.0
            .send(message(reply))
            .await
            .map_err(|_| GroupError::Unavailable)?;
        result.await.map_err(|_| GroupError::Unknown)?
    }
}

async fn run(broker: Broker, mut inbox: mpsc::Receiver<Message>) {
    let mut members = classic::Members::default();
    let started = Instant::now();
    let now = || u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
    let mut reports = tokio::time::interval(REPORT_INTERVAL);
    let mut waiting = HashMap::new();
    let mut calls = FuturesUnordered::new();
    let mut tickets = 0;

    loop {
        // Errors from sending a reply are ignored. They only mean that the client has disconnected.
        let (input, forward) = tokio::select! {
            Some(response) = calls.next() => (response, true),
            _ = reports.tick() => {
                let (used, limit) = members.usage(now());
                broker.inner.metrics.pools.set(Pool::KafkaMembers, used, limit);
                continue;
            }
            message = inbox.recv() => match message {
                Some(Message::Request(request, forward, reply)) => {
                    tickets += 1;
                    waiting.insert(tickets, reply);
                    (Input::Request(Ticket(tickets), request), forward)
                }
                Some(Message::Assignment(member, generation, reply)) => {
                    let _ = reply.send(members.assignment(&member, generation));
                    continue;
                }
                None => return,
            },
        };
        let image = broker.image();
        let partitions =
            |id: TopicId| u32::try_from(image.as_ref()?.topics.get(&id)?.partitions.len()).ok();
        for action in members.step(now(), input, partitions) {
            match action {
                Action::Ask(call, request) => {
                    let broker = &broker;
                    calls.push(async move {
                        let request = requests::Request::from(request);
                        Input::Response(call, ask_with(broker, request, forward).await)
                    });
                }
                Action::Reply(ticket, result) => {
                    let _ = waiting.remove(&ticket.0).map(|reply| reply.send(result));
                }
            }
        }

        // Without an image no topic is known, and no client can join.
        if let Some(image) = &image {
            members.make_room(&image.tenants);
        }
    }
}

/// Sends a request to the group's coordinator. The timeout is short enough to leave a Kafka client
/// time for a retry.
pub(crate) async fn ask<R>(
    broker: &Broker,
    request: requests::Request<R>,
) -> Result<R, GroupError> {
    broker.group(request, Instant::now() + TIMEOUT).await
}

/// Like [`ask`], but if `forward` is false, only a coordinator on this broker serves the request.
pub(crate) async fn ask_with<R>(
    broker: &Broker,
    request: requests::Request<R>,
    forward: bool,
) -> Result<R, GroupError> {
    if forward {
        return ask(broker, request).await;
    }
    let asked = tokio::time::timeout(TIMEOUT, broker.inner.groups.ask_locally(request)).await;
    asked.unwrap_or(Err(GroupError::Unavailable))
}
