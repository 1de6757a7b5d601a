//! Runs an operation on the broker that is responsible for it, whether that is this one or another.

pub(super) mod attempts;
pub(crate) mod concurrency;
mod contact;
mod leadership;
pub(super) mod levels;
pub(crate) mod peer_handlers;
pub(super) mod reply;

use crate::peer::link::LinkError;
use crate::service::Service;
use crate::service::error::{
    ServiceError, ServiceResult, unanswered_read, unanswered_write, unavailable,
};
use futures::future::join_all;
use pubsub_core::ids::{BrokerId, TopicPartition};
use pubsub_core::peer::link::Kind;
use pubsub_core::peer::request::Request;
use pubsub_core::wire::error::ProblemCode;
use reply::Reply;
use std::collections::BTreeMap;
use std::time::Duration;

/// A request, paired with its reply and with the code that produces the reply.
pub(super) trait Operation: Into<Request> + Send {
    type Reply: Reply;

    /// How long another broker may take to reply.
    const TIMEOUT: Duration = Duration::from_secs(2);

    /// Runs the operation on this broker. The caller has authorized it, and has reserved memory for
    /// any records in the reply.
    fn run(self, service: &Service) -> impl Future<Output = ServiceResult<Self::Reply>> + Send;
}

impl Service {
    /// Runs an operation on the broker `at`. Nothing is encoded if that is this broker.
    ///
    /// # Errors
    /// Returns the operation's error. If another broker does not reply, the error is 504 for a
    /// write that may have reached it, and 503 otherwise.
    ///
    /// # Cancel safety
    /// Dropping the future leaves the outcome of a write unknown.
    pub(super) async fn ask<O: Operation>(
        &self,
        at: BrokerId,
        operation: O,
    ) -> ServiceResult<O::Reply> {
        self.ask_within(at, operation, O::TIMEOUT).await
    }

    /// Like [`Self::ask`], for an operation whose timeout depends on the client's request.
    pub(super) async fn ask_within<O: Operation>(
        &self,
        at: BrokerId,
        operation: O,
        timeout: Duration,
    ) -> ServiceResult<O::Reply> {
        if at == self.id {
            operation.run(self).await
        } else {
            Box::pin(self.ask_other(at, operation, timeout)).await
        }
    }

    /// Like [`Self::ask`], at a partition's leader.
    pub(super) async fn ask_leader<O: Operation>(
        &self,
        at: TopicPartition,
        operation: O,
    ) -> ServiceResult<O::Reply> {
        self.ask(self.leader_of(at)?, operation).await
    }

    /// Asks several brokers at once, and leaves out those that fail.
    pub(super) async fn survey<O: Operation + Clone>(
        &self,
        brokers: Vec<BrokerId>,
        operation: O,
    ) -> BTreeMap<BrokerId, O::Reply> {
        let asked = join_all(brokers.iter().map(|id| self.ask(*id, operation.clone())));
        let replies = brokers.iter().zip(asked.await);
        replies
            .filter_map(|(id, reply)| Some((*id, reply.ok()?)))
            .collect()
    }

    /// Sends an operation over a link. Use this directly only in code that the operation itself
    /// runs, where [`Self::ask`] would be recursive.
    pub(super) async fn ask_other<O: Operation>(
        &self,
        to: BrokerId,
        operation: O,
        timeout: Duration,
    ) -> ServiceResult<O::Reply> {
        let request: Request = operation.into();
        let links = match request.reads_records() {
            true => &self.broker.inner.reads,
            false => &self.broker.inner.questions,
        };
        let unanswered = match request.is_write() {
            true => unanswered_write,
            false => unanswered_read,
        };

        let response = links.ask(to, Kind::Rpc, request.encode(), timeout).await;
        let reply = response.and_then(|bytes| reply::decode(bytes).ok_or(LinkError::NoAnswer));
        reply.map_err(|error| unanswered(to, error))?
    }

    /// Returns a partition's leader according to this broker's metadata, or 503.
    pub(super) fn leader_of(&self, at: TopicPartition) -> ServiceResult<BrokerId> {
        self.leader(at).ok_or_else(|| self.no_leader(at))
    }

    pub(super) fn leader(&self, at: TopicPartition) -> Option<BrokerId> {
        self.broker.image()?.partition(at)?.leader
    }

    /// Replaces a definite `NOT_LEADER`, for clients that may send their request to any broker.
    pub(super) fn without_redirect(&self, at: TopicPartition, error: ServiceError) -> ServiceError {
        if error.code() == ProblemCode::NotLeader && !error.is_ambiguous() {
            self.no_leader(at)
        } else {
            error
        }
    }

    /// Returns the error for a partition whose leader is missing, or cannot confirm that it leads.
    pub(super) fn no_leader(&self, at: TopicPartition) -> ServiceError {
        let image = self.broker.image();
        let topic = image.as_ref().and_then(|image| image.topics.get(&at.topic));
        let name = topic.map(|topic| format!("{}/", topic.name));

        let detail = format!(
            "partition {}{} has no leader that can reach its in-sync replicas, and nothing was \
             done; try again",
            name.unwrap_or_default(),
            at.partition
        );
        unavailable(detail).partition(at.partition)
    }
}
