//! Looking at a cluster and managing it: topics, brokers, groups.

use crate::events::EventStream;
use crate::transport::{CallError, Effect, Request, Transport, segment};
use pubsub_core::access::{Grant, Grants};
use pubsub_core::ids::{BrokerId, Offset};
use pubsub_core::limits::{POLL_RECORDS_MAX, REQUEST_TIMEOUT_MS_MAX};
use pubsub_core::wire::admin::{
    AlterTopicRequest, BrokerDescription, BrokerList, ControllerDescription, CreateTopicRequest,
    CreateTopicsRequest, EventList, FoundAnewRequest, GroupDeleted, GroupDetail, GroupList,
    GroupReset, GroupStatus, Metadata, ReassignRequest, ResetGroupRequest, TopicAltered,
    TopicCreated, TopicDeleted, TopicDescription, TopicList, TopicOptions, TopicReplicas,
    TopicsCreated, WithOptions,
};
use pubsub_core::wire::client::{CommitRequest, Committed, FORWARDED_HEADER, Polled};
use pubsub_core::wire::work::{GroupSettingsRequest, GroupWork, WorkSettings, WorkStatus};
use reqwest::Method;
use reqwest::header::HeaderValue;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;

/// Makes a broker answer a read from its own replica, instead of passing it on.
const LOCAL_HEADER: &str = "x-pubsub-local";
/// How much sooner than this client gives an answer up a broker is to say what became of a change.
const ANSWER_SLACK: Duration = Duration::from_secs(1);

/// What a change of a topic expects of the topic's owner: the `uid` in the JSON that whoever manages it left there.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Guard {
    /// Refuse a topic whose owner has another `uid` than this.
    pub owner_uid: Option<String>,
    /// Let the owner in the request replace another one.
    pub take_ownership: bool,
}

impl Guard {
    fn on(&self, request: Request) -> Request {
        request
            .query_opt("owner_uid", self.owner_uid.as_deref())
            .query_opt("take_ownership", self.take_ownership.then_some(true))
    }
}

/// The admin calls. Any broker takes them; it passes on what only the controller can do.
///
/// Every call ends with [`CallError`] when it fails, and may be dropped at any time: whether a change that was sent is
/// made is then not known. All changes can be repeated without harm, but for deletions: what was made anew meanwhile under
/// the same name would be deleted too. One whose answer is lost is not sent again.
#[derive(Clone, Debug)]
pub struct Admin {
    pub(crate) transport: Transport,
}

impl Admin {
    pub(crate) fn new(transport: Transport) -> Self {
        Self { transport }
    }

    /// Begins the request for a change, which waits for the controller and for the commit.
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

    /// Creates a topic; a topic with the same settings may be there already ([`TopicCreated::created`]).
    ///
    /// # Errors
    /// `TOPIC_EXISTS` for one with other settings, and whatever [`CallError`] tells.
    pub async fn create_topic(
        &self,
        request: &CreateTopicRequest,
    ) -> Result<TopicCreated, CallError> {
        self.create_topic_as(request, &Guard::default()).await
    }

    /// As [`Admin::create_topic`], minding the owner of a topic that is there already. Without
    /// [`Guard::take_ownership`] the owner in the request becomes the owner of a new topic only.
    ///
    /// # Errors
    /// `TOPIC_OWNED` if that is another one, `TOPIC_EXISTS` for other settings, and whatever [`CallError`] tells.
    pub async fn create_topic_as(
        &self,
        request: &CreateTopicRequest,
        guard: &Guard,
    ) -> Result<TopicCreated, CallError> {
        self.create_topic_with_options(request, &TopicOptions::default(), guard)
            .await
    }

    /// As [`Admin::create_topic_as`], with a partitioner or Kafka settings.
    ///
    /// # Errors
    /// As [`Admin::create_topic_as`].
    pub async fn create_topic_with_options(
        &self,
        request: &CreateTopicRequest,
        options: &TopicOptions,
        guard: &Guard,
    ) -> Result<TopicCreated, CallError> {
        let call = self
            .change(Method::POST, "/admin/topics")
            .json(&WithOptions::new(request, options.clone()));
        self.transport
            .json(call.query_opt("take_ownership", guard.take_ownership.then_some(true)))
            .await
    }

    /// Returns all grants by name, without what only [`Admin::grant_specs`] can express.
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

    /// Makes a grant, or replaces the one of that name.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn set_grant(&self, name: &str, grant: &Grant) -> Result<Grant, CallError> {
        let path = format!("/admin/grants/{}", segment(name));
        self.transport
            .json(self.change(Method::PUT, path).json(grant))
            .await
    }

    /// Tells brokers the keys with which Kubernetes signs the tokens of service accounts.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn set_account_keys(&self, keys: &Value) -> Result<(), CallError> {
        let request = self
            .change(Method::PUT, "/admin/account-keys".to_owned())
            .json(keys);
        self.transport.json::<Value>(request).await.map(drop)
    }

    /// Takes a grant away.
    ///
    /// # Errors
    /// `GRANT_NOT_FOUND`, and whatever [`CallError`] tells.
    pub async fn delete_grant(&self, name: &str) -> Result<(), CallError> {
        let path = format!("/admin/grants/{}", segment(name));
        self.transport
            .json::<Value>(self.change(Method::DELETE, path))
            .await
            .map(drop)
    }

    /// Creates topics, each as [`Admin::create_topic_as`] does, committed together.
    ///
    /// # Errors
    /// See [`CallError`], about the request as a whole; what became of each topic is in the answer.
    pub async fn create_topics(
        &self,
        request: &CreateTopicsRequest,
        guard: &Guard,
    ) -> Result<TopicsCreated, CallError> {
        let topics = request
            .topics
            .iter()
            .map(|topic| WithOptions::new(topic.clone(), TopicOptions::default()));
        self.create_topics_with_options(&topics.collect::<Vec<_>>(), guard)
            .await
    }

    /// As [`Admin::create_topics`], with partitioners or Kafka settings.
    ///
    /// # Errors
    /// As [`Admin::create_topics`].
    pub async fn create_topics_with_options(
        &self,
        topics: &[WithOptions<CreateTopicRequest>],
        guard: &Guard,
    ) -> Result<TopicsCreated, CallError> {
        let call = self
            .change(Method::POST, "/admin/topics:batch")
            .json(&json!({ "topics": topics }));
        self.transport
            .json(call.query_opt("take_ownership", guard.take_ownership.then_some(true)))
            .await
    }

    /// Returns all topics in order of name; internal ones only if asked for.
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

    /// Changes a topic's settings.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn alter_topic(
        &self,
        name: &str,
        change: &AlterTopicRequest,
    ) -> Result<TopicDescription, CallError> {
        self.alter_topic_as(name, change, &Guard::default()).await
    }

    /// As [`Admin::alter_topic`], minding the topic's owner.
    ///
    /// # Errors
    /// `TOPIC_OWNED` if that is another one, and whatever [`CallError`] tells.
    pub async fn alter_topic_as(
        &self,
        name: &str,
        change: &AlterTopicRequest,
        guard: &Guard,
    ) -> Result<TopicDescription, CallError> {
        Ok(self
            .alter_topic_with_warnings(name, change, guard)
            .await?
            .topic)
    }

    /// As [`Admin::alter_topic_as`], and also returns the brokers' warnings about the change.
    ///
    /// # Errors
    /// As [`Admin::alter_topic_as`].
    pub async fn alter_topic_with_warnings(
        &self,
        name: &str,
        change: &AlterTopicRequest,
        guard: &Guard,
    ) -> Result<TopicAltered, CallError> {
        self.alter_topic_with_options(name, change, &TopicOptions::default(), guard)
            .await
    }

    /// As [`Admin::alter_topic_with_warnings`], and also changes the partitioner or Kafka settings.
    ///
    /// # Errors
    /// As [`Admin::alter_topic_as`].
    pub async fn alter_topic_with_options(
        &self,
        name: &str,
        change: &AlterTopicRequest,
        options: &TopicOptions,
        guard: &Guard,
    ) -> Result<TopicAltered, CallError> {
        let call = self.change(Method::PATCH, format!("/admin/topics/{}", segment(name)));
        self.transport
            .json(guard.on(call.json(&WithOptions::new(change, options.clone()))))
            .await
    }

    /// Moves partitions of a topic to other brokers. It is over once their `adding` and `removing` are empty.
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

    /// Takes back every move of a topic that is under way.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn cancel_moves(&self, name: &str) -> Result<TopicDescription, CallError> {
        let path = format!("/admin/topics/{}/reassign", segment(name));
        self.transport.json(self.change(Method::DELETE, path)).await
    }

    /// Deletes a topic and its records; with `if_empty` only one without records.
    ///
    /// # Errors
    /// `TOPIC_NOT_EMPTY` with `if_empty`, and whatever [`CallError`] tells.
    pub async fn delete_topic(
        &self,
        name: &str,
        if_empty: bool,
    ) -> Result<TopicDeleted, CallError> {
        self.delete_topic_as(name, if_empty, None).await
    }

    /// As [`Admin::delete_topic`], unless the topic's owner has another `uid` than the one given.
    ///
    /// # Errors
    /// `TOPIC_OWNED` if so, `TOPIC_NOT_EMPTY` with `if_empty`, and whatever [`CallError`] tells.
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

    /// Returns who holds a topic, and how far each partition's log reaches where the answering broker knows.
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

    /// Returns up to `limit` events behind the one with the id `after` (of the same broker), or the newest ones, as the
    /// answering broker saw them.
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

    /// Returns a stream of events behind the one with the id `after`, or from now on. Nothing is sent yet.
    pub fn follow_events(&self, after: Option<String>) -> EventStream {
        EventStream::new(self.transport.fork(), after)
    }

    /// Empties a broker. It is over once its state is [`BrokerStanding::Drained`](pubsub_core::wire::admin::BrokerStanding).
    ///
    /// # Errors
    /// `CONFLICT` if a topic's replicas would not fit on the other brokers, and whatever [`CallError`] tells.
    pub async fn drain(&self, broker: BrokerId) -> Result<BrokerDescription, CallError> {
        self.transport
            .json(self.change(Method::POST, format!("/admin/brokers/{broker}/drain")))
            .await
    }

    /// Lets a broker that was being emptied take part again.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn cancel_drain(&self, broker: BrokerId) -> Result<BrokerDescription, CallError> {
        self.transport
            .json(self.change(Method::DELETE, format!("/admin/brokers/{broker}/drain")))
            .await
    }

    /// Recovers a cluster whose `lost` voters permanently lost their volumes, by making `broker` the only voter. The client
    /// must be connected to that broker alone.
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
    /// As [`Admin::recover`].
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

    /// Gives one partition of a topic, or all, another leader: `broker`, or the preferred replica where it is in sync.
    /// With `unclean`, partitions without a leader go to a live replica that may lack acknowledged records: those are lost.
    ///
    /// # Errors
    /// `CONFLICT` if no such replica is alive, and whatever [`CallError`] tells.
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

    /// Returns who controls the cluster, as the answering broker sees it.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn controller(&self) -> Result<ControllerDescription, CallError> {
        self.transport.json(Request::get("/admin/leader")).await
    }

    /// Returns which cluster it is, and its topics in short.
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

    /// Returns one group: members, positions, lag.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn group(&self, id: &str) -> Result<GroupDetail, CallError> {
        self.transport
            .json(Request::get(format!("/groups/{}", segment(id))))
            .await
    }

    /// As [`Admin::group`], with all settings and counts of the group's work queues.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn group_status(&self, id: &str) -> Result<GroupStatus, CallError> {
        self.transport
            .json(Request::get(format!("/groups/{}", segment(id))))
            .await
    }

    /// As [`Admin::set_group`], with all settings.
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

    /// Deletes a group without members, and its positions.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn delete_group(&self, id: &str) -> Result<GroupDeleted, CallError> {
        let request = Request::new(Method::DELETE, format!("/groups/{}", segment(id)));
        self.transport.json(request.effect(Effect::Once)).await
    }

    /// Changes how a group takes single records of a topic; there need not be such a group before.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn set_group(
        &self,
        id: &str,
        settings: &GroupSettingsRequest,
    ) -> Result<GroupWork, CallError> {
        let path = format!("/groups/{}", segment(id));
        self.transport
            .json(Request::new(Method::PATCH, path).json(settings))
            .await
    }

    /// Has a group that nobody reads for begin somewhere else.
    ///
    /// # Errors
    /// `GROUP_NOT_EMPTY` while a member reads one of the topics, and whatever [`CallError`] tells.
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

    /// Sets how far a group has come that nobody reads for; there need not be such a group before.
    ///
    /// # Errors
    /// `MEMBER_FENCED` while a member reads the topic, and whatever [`CallError`] tells.
    pub async fn set_position(&self, position: &CommitRequest) -> Result<Committed, CallError> {
        self.transport
            .json(Request::new(Method::POST, "/commit").json(position))
            .await
    }

    /// Commits an offset for a group: the standard name of [`Admin::set_position`].
    ///
    /// # Errors
    /// As [`Admin::set_position`].
    pub async fn commit_offset(&self, commit: &CommitRequest) -> Result<Committed, CallError> {
        self.set_position(commit).await
    }

    /// Returns records of a partition from the replica of the broker at `broker` itself, oldest first.
    ///
    /// [`Polled::replica_id`] says whether it was that replica indeed.
    ///
    /// # Errors
    /// See [`CallError`]; a broker that does not hold the partition, or whose copy is damaged, refuses.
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
            // A request that was passed on already is not passed on again.
            .header(FORWARDED_HEADER, HeaderValue::from_static("pubsub-client"));
        only.json(request).await
    }
}
