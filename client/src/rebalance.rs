//! Rebalancing replicas and leaders, and removing brokers from the cluster's metadata.

use crate::admin::Admin;
use crate::transport::{CallError, Request, segment};
use pubsub_api::ids::BrokerId;
use pubsub_api::wire::admin::TopicDescription;
use pubsub_api::wire::rebalance::{BrokerForgotten, RebalancePlan};
use reqwest::Method;

const PATH: &str = "/admin/rebalance";

impl Admin {
    /// Returns the state of the running rebalance. If none is running, returns the plan that a new
    /// rebalance would follow. Changes nothing.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn rebalance_plan(&self) -> Result<RebalancePlan, CallError> {
        self.transport.json(Request::get(PATH)).await
    }

    /// Starts a rebalance, unless one is running, and returns without waiting for it.
    ///
    /// # Errors
    /// `UNAVAILABLE` until all brokers are upgraded; otherwise see [`CallError`].
    pub async fn rebalance(&self) -> Result<RebalancePlan, CallError> {
        self.transport
            .json(self.change(Method::POST, PATH.to_owned()))
            .await
    }

    /// Stops the rebalance, if one is running. Partition moves that have already started still
    /// finish.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn cancel_rebalance(&self) -> Result<RebalancePlan, CallError> {
        self.transport
            .json(self.change(Method::DELETE, PATH.to_owned()))
            .await
    }

    /// Allows rebalances to move a topic's manually placed partitions.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`; otherwise see [`CallError`].
    pub async fn unpin(&self, topic: &str) -> Result<TopicDescription, CallError> {
        self.transport
            .json(self.change(
                Method::DELETE,
                format!("/admin/topics/{}/pins", segment(topic)),
            ))
            .await
    }

    /// Removes a drained and stopped broker from the cluster's metadata. Succeeds if the broker is
    /// unknown.
    ///
    /// # Errors
    /// `CONFLICT` if the broker is a voter, is not drained, or is still running; otherwise see
    /// [`CallError`].
    pub async fn forget_broker(&self, broker: BrokerId) -> Result<BrokerForgotten, CallError> {
        self.transport
            .json(self.change(Method::DELETE, format!("/admin/brokers/{broker}")))
            .await
    }
}
