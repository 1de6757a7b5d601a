//! The admin API, which inspects and manages a cluster's topics, brokers and groups.

use crate::events::EventStream;
use crate::transport::{CallError, Effect, Request, Transport, segment};
use pubsub_api::access::{Grant, Grants};
use pubsub_api::ids::{BrokerId, Offset};
use pubsub_api::limits::{POLL_RECORDS_MAX, REQUEST_TIMEOUT_MS_MAX};
use pubsub_api::wire::admin::{
    BrokerDescription, BrokerList, ControllerDescription, EventList, FoundAnewRequest,
    GroupDeleted, GroupList, GroupReset, GroupStatus, Metadata, ReassignRequest, ResetGroupRequest,
    TopicAltered, TopicCreated, TopicCreation, TopicDeleted, TopicDescription, TopicList,
    TopicPatch, TopicReplicas, TopicsCreated,
};
use pubsub_api::wire::client::{CommitRequest, Committed, FORWARDED_HEADER, Polled};
use pubsub_api::wire::work::{WorkSettings, WorkStatus};
use reqwest::Method;
use reqwest::header::HeaderValue;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;

/// Makes a broker serve a read from its own replica instead of forwarding it.
const LOCAL_HEADER: &str = "x-pubsub-local";
/// For a change request, the client asks the broker to time out this much earlier than the client
/// itself does. The broker's response then arrives while the client is still waiting for it.
const ANSWER_SLACK: Duration = Duration::from_secs(1);

/// Conditions on a topic's owner that must hold for a change to the topic. The owner is the program
/// that manages the topic, such as the Kubernetes operator. It is stored with the topic as a JSON
/// object, and is identified by that object's `uid` field.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Guard {
    /// Reject the change if the topic's owner has a different `uid`.
    pub owner_uid: Option<String>,
    /// Replace the current owner with the owner in the request.
    pub take_ownership: bool,
}

impl Guard {
    pub(crate) fn on(&self, request: Request) -> Request {
        request
            .query_opt("owner_uid", self.owner_uid.as_deref())
            .query_opt("take_ownership", self.take_ownership.then_some(true))
    }
}

/// The admin API. Any broker accepts these calls, and forwards them to the controller if necessary.
///
/// Every call returns a [`CallError`] on failure. A call may be dropped at any time, but it is then
/// unknown whether its change was applied. All changes except deletions are safe to repeat.
/// Repeating a deletion could delete an object that was recreated under the same name, so a
/// deletion whose response is lost is not retried.
#[derive(Clone, Debug)]
pub struct Admin {
    pub(crate) transport: Transport,
}

impl Admin {
    pub(crate) fn new(transport: Transport) -> Self {
        Self { transport }
    }

    /// Builds a request that changes the cluster's metadata. The broker responds only after the
    /// controller has committed the change, so the request includes a timeout for that wait.
    pub(crate) fn change(&self, method: Method, path: impl Into<String>) -> Request {
        let patience = self.transport.config().answer_timeout;
        let timeout = patience
            .saturating_sub(ANSWER_SLACK)
            .max(patience / 2)
            .as_millis();
        Request::new(method, path).query(
            "timeout_ms",
            timeout.clamp(1, REQUEST_TIMEOUT_MS_MAX.into()),
        )
    }

    /// Creates a topic, or confirms that it exists with these settings. Without
    /// [`Guard::take_ownership`], the owner in the request applies only to a new topic.
    ///
    /// # Errors
    /// `TOPIC_OWNED` if the topic has a different owner, `TOPIC_EXISTS` if it has different
    /// settings; otherwise see [`CallError`].
    pub async fn ensure_topic(
        &self,
        topic: &TopicCreation,
        guard: &Guard,
    ) -> Result<TopicCreated, CallError> {
        let request = self
            .change(Method::POST, "/admin/topics")
            .json(topic)
            .query_opt("take_ownership", guard.take_ownership.then_some(true));
        self.transport.json(request).await
    }

    /// Like [`Admin::ensure_topic`], for up to 1,000 topics. Each has its own result in the
    /// response.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn ensure_topics(
        &self,
        topics: &[TopicCreation],
        guard: &Guard,
    ) -> Result<TopicsCreated, CallError> {
        let request = self
            .change(Method::POST, "/admin/topics:batch")
            .json(&json!({ "topics": topics }))
            .query_opt("take_ownership", guard.take_ownership.then_some(true));
        self.transport.json(request).await
    }

    /// Changes the settings of a topic, or adds partitions. The response includes the broker's
    /// warnings.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`; `TOPIC_OWNED` if the guard names another owner; otherwise see
    /// [`CallError`].
    pub async fn patch_topic(
        &self,
        name: &str,
        patch: &TopicPatch,
        guard: &Guard,
    ) -> Result<TopicAltered, CallError> {
        let request = self.change(Method::PATCH, format!("/admin/topics/{}", segment(name)));
        self.transport.json(guard.on(request.json(patch))).await
    }

    /// Returns all grants by name, in a simplified form that omits some of their fields. Use
    /// [`Admin::grant_specs`] to get the complete grants.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn grants(&self) -> Result<Grants, CallError> {
        Ok(self
            .grant_specs()
            .await?
            .into_iter()
            .map(|(name, grant)| (name, grant.to_grant()))
            .collect())
    }

    /// Creates a grant, or replaces the grant with that name.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn set_grant(&self, name: &str, grant: &Grant) -> Result<Grant, CallError> {
        let path = format!("/admin/grants/{}", segment(name));
        self.transport
            .json(self.change(Method::PUT, path).json(grant))
            .await
    }

    /// Sets the keys that brokers use to verify Kubernetes service account tokens.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn set_account_keys(&self, keys: &Value) -> Result<(), CallError> {
        let request = self
            .change(Method::PUT, "/admin/account-keys".to_owned())
            .json(keys);
        self.transport.json::<Value>(request).await.map(drop)
    }

    /// Deletes a grant.
    ///
    /// # Errors
    /// `GRANT_NOT_FOUND` if the grant does not exist; otherwise see [`CallError`].
    pub async fn delete_grant(&self, name: &str) -> Result<(), CallError> {
        let path = format!("/admin/grants/{}", segment(name));
        self.transport
            .json::<Value>(self.change(Method::DELETE, path))
            .await
            .map(drop)
    }

    /// Returns all topics, sorted by name. Internal topics are included only if `internal` is set.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn topics(&self, internal: bool) -> Result<TopicList, CallError> {
        let request = Request::get("/admin/topics").query_opt("internal", internal.then_some(true));
        self.transport.json(request).await
    }

    /// Returns one topic.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn topic(&self, name: &str) -> Result<TopicDescription, CallError> {
        self.transport
            .json(Request::get(format!("/admin/topics/{}", segment(name))))
            .await
    }

    /// Starts moving partitions of a topic to other brokers. The reassignment is complete once the
    /// partitions' `adding` and `removing` lists are empty.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn reassign(
        &self,
        name: &str,
        request: &ReassignRequest,
    ) -> Result<TopicDescription, CallError> {
        let path = format!("/admin/topics/{}/reassign", segment(name));
        self.transport
            .json(self.change(Method::POST, path).json(request))
            .await
    }

    /// Cancels all of a topic's reassignments that are in progress.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn cancel_moves(&self, name: &str) -> Result<TopicDescription, CallError> {
        let path = format!("/admin/topics/{}/reassign", segment(name));
        self.transport.json(self.change(Method::DELETE, path)).await
    }

    /// Deletes a topic and its records. With `if_empty`, deletes the topic only if it has no
    /// records.
    ///
    /// # Errors
    /// `TOPIC_NOT_EMPTY` if `if_empty` is set and the topic has records; otherwise see
    /// [`CallError`].
    pub async fn delete_topic(
        &self,
        name: &str,
        if_empty: bool,
    ) -> Result<TopicDeleted, CallError> {
        self.delete_topic_as(name, if_empty, None).await
    }

    /// Like [`Admin::delete_topic`], but fails if the `uid` of the topic's owner differs from
    /// `owner_uid`.
    ///
    /// # Errors
    /// `TOPIC_OWNED` if the owner differs, `TOPIC_NOT_EMPTY` if `if_empty` is set and the topic has
    /// records; otherwise see [`CallError`].
    pub async fn delete_topic_as(
        &self,
        name: &str,
        if_empty: bool,
        owner_uid: Option<&str>,
    ) -> Result<TopicDeleted, CallError> {
        let request = self
            .change(Method::DELETE, format!("/admin/topics/{}", segment(name)))
            .query_opt("if_empty", if_empty.then_some(true))
            .query_opt("owner_uid", owner_uid)
            .effect(Effect::Once);
        self.transport.json(request).await
    }

    /// Returns a topic's replicas, and each partition's log offsets if the responding broker knows
    /// them.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn replicas(&self, topic: &str) -> Result<TopicReplicas, CallError> {
        self.transport
            .json(Request::get(format!("/replicas/{}", segment(topic))))
            .await
    }

    /// Returns the registered brokers.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn brokers(&self) -> Result<BrokerList, CallError> {
        self.transport.json(Request::get("/admin/brokers")).await
    }

    /// Returns up to `limit` events from the responding broker's event log. If `after` is given,
    /// returns the events that follow the event with that id, which must come from the same broker.
    /// Otherwise, returns the newest events.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn events(&self, after: Option<&str>, limit: u32) -> Result<EventList, CallError> {
        let request = Request::get("/admin/events")
            .query_opt("after", after)
            .query("limit", limit);
        self.transport
            .json(request.header("accept", HeaderValue::from_static("application/json")))
            .await
    }

    /// Returns a stream of the events that follow the event with the id `after`. If `after` is
    /// `None`, the stream has only new events. No request is sent yet.
    pub fn follow_events(&self, after: Option<String>) -> EventStream {
        EventStream::new(self.transport.fork(), after)
    }

    /// Starts draining a broker. The drain is complete once the broker's state is
    /// [`BrokerStanding::Drained`](pubsub_api::wire::admin::BrokerStanding).
    ///
    /// # Errors
    /// `CONFLICT` if a topic's replicas would not fit on the other brokers; otherwise see
    /// [`CallError`].
    pub async fn drain(&self, broker: BrokerId) -> Result<BrokerDescription, CallError> {
        self.transport
            .json(self.change(Method::POST, format!("/admin/brokers/{broker}/drain")))
            .await
    }

    /// Cancels a drain and returns the broker to service.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn cancel_drain(&self, broker: BrokerId) -> Result<BrokerDescription, CallError> {
        self.transport
            .json(self.change(Method::DELETE, format!("/admin/brokers/{broker}/drain")))
            .await
    }

    /// Recovers a cluster after the voters in `lost` have permanently lost their volumes. The
    /// surviving broker `broker` becomes the only voter. This client must be configured with that
    /// broker's address only.
    ///
    /// # Errors
    /// `CONFLICT` if recovery is unnecessary or unsafe; otherwise see [`CallError`].
    pub async fn recover(
        &self,
        broker: BrokerId,
        lost: BTreeSet<BrokerId>,
    ) -> Result<BrokerDescription, CallError> {
        self.found_anew(broker, lost).await
    }

    /// Older name of [`Admin::recover`].
    ///
    /// # Errors
    /// See [`Admin::recover`].
    pub async fn found_anew(
        &self,
        broker: BrokerId,
        lost: BTreeSet<BrokerId>,
    ) -> Result<BrokerDescription, CallError> {
        let path = format!("/admin/brokers/{broker}/found-anew");
        let request = self
            .change(Method::POST, path)
            .json(&FoundAnewRequest { lost })
            .effect(Effect::Once);
        self.transport.json(request).await
    }

    /// Elects a leader for one partition of a topic, or for all of its partitions if `partition` is
    /// `None`. The new leader is `broker` if given. Otherwise it is the preferred replica, provided
    /// that this replica is in sync.
    ///
    /// If `unclean` is true, a partition that has no leader may get an out-of-sync replica as its
    /// leader. Acknowledged records that the new leader lacks are then lost.
    ///
    /// # Errors
    /// `CONFLICT` if no eligible replica is alive; otherwise see [`CallError`].
    pub async fn elect(
        &self,
        name: &str,
        partition: Option<u32>,
        broker: Option<BrokerId>,
        unclean: bool,
    ) -> Result<TopicDescription, CallError> {
        let request = self
            .change(
                Method::POST,
                format!("/admin/topics/{}/elect", segment(name)),
            )
            .query_opt("partition", partition)
            .query_opt("broker_id", broker)
            .query_opt("unclean", unclean.then_some(true));
        self.transport.json(request).await
    }

    /// Returns the cluster's controller, according to the responding broker.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn controller(&self) -> Result<ControllerDescription, CallError> {
        self.transport.json(Request::get("/admin/leader")).await
    }

    /// Returns the cluster's identity and a summary of its topics.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn metadata(&self) -> Result<Metadata, CallError> {
        self.transport.json(Request::get("/metadata")).await
    }

    /// Returns the consumer groups.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn groups(&self) -> Result<GroupList, CallError> {
        self.transport.json(Request::get("/groups")).await
    }

    /// Returns a group's members, committed offsets and lag. Unlike [`Admin::group`], it also
    /// returns all settings and counters of the group's work queues.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn group_status(&self, id: &str) -> Result<GroupStatus, CallError> {
        self.transport
            .json(Request::get(format!("/groups/{}", segment(id))))
            .await
    }

    /// Changes a group's work queue settings for a topic. Unlike [`Admin::set_group`], it supports
    /// all settings.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn configure_group(
        &self,
        id: &str,
        settings: &WorkSettings,
    ) -> Result<WorkStatus, CallError> {
        let path = format!("/groups/{}", segment(id));
        self.transport
            .json(Request::new(Method::PATCH, path).json(settings))
            .await
    }

    /// Deletes a group that has no members, including its committed offsets.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn delete_group(&self, id: &str) -> Result<GroupDeleted, CallError> {
        let request = Request::new(Method::DELETE, format!("/groups/{}", segment(id)));
        self.transport.json(request.effect(Effect::Once)).await
    }

    /// Resets the offsets of an inactive group.
    ///
    /// # Errors
    /// `GROUP_NOT_EMPTY` while a member consumes one of the topics; otherwise see [`CallError`].
    pub async fn reset_group(
        &self,
        id: &str,
        request: &ResetGroupRequest,
    ) -> Result<GroupReset, CallError> {
        let path = format!("/groups/{}/reset", segment(id));
        self.transport
            .json(Request::new(Method::POST, path).json(request))
            .await
    }

    /// Sets a committed offset of an inactive group. The group does not have to exist yet.
    ///
    /// # Errors
    /// `MEMBER_FENCED` while a member consumes the topic; otherwise see [`CallError`].
    pub async fn set_position(&self, position: &CommitRequest) -> Result<Committed, CallError> {
        self.transport
            .json(Request::new(Method::POST, "/commit").json(position))
            .await
    }

    /// Commits an offset for a group. This is an alias of [`Admin::set_position`].
    pub async fn commit_offset(&self, commit: &CommitRequest) -> Result<Committed, CallError> {
        self.set_position(commit).await
    }

    /// Returns a partition's records, oldest first, from the local replica of the broker at the
    /// address `broker`.
    ///
    /// Check [`Polled::replica_id`] to confirm that this replica served the read.
    ///
    /// # Errors
    /// See [`CallError`]. A broker rejects the request if it has no replica of the partition, or if
    /// its replica is corrupt.
    pub async fn local_records(
        &self,
        broker: &str,
        topic: &str,
        partition: u32,
        from: Offset,
    ) -> Result<Polled, CallError> {
        let only =
            self.transport
                .only_advertised(broker)
                .map_err(|error| CallError::Unavailable {
                    tries: 0,
                    waited: Duration::ZERO,
                    last: error.to_string(),
                })?;
        let request = Request::get(format!("/topics/{}/records", segment(topic)))
            .query("partition", partition)
            .query("from", from)
            .query("max_records", POLL_RECORDS_MAX)
            .query("local", true)
            .header(LOCAL_HEADER, HeaderValue::from_static("true"))
            // Mark the request as already forwarded, so that the broker does not forward it to
            // another broker.
            .header(FORWARDED_HEADER, HeaderValue::from_static("pubsub-client"));
        only.json(request).await
    }
}
