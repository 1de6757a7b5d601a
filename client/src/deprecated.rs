//! The methods that take or return deprecated types. They are kept so that programs written for
//! earlier releases still compile.

#![allow(deprecated)]

use crate::admin::{Admin, Guard};
use crate::transport::{CallError, Request, segment};
use pubsub_api::wire::admin::{
    AlterTopicRequest, CreateTopicRequest, CreateTopicsRequest, GroupDetail, TopicAltered,
    TopicCreated, TopicDescription, TopicOptions, TopicsCreated, WithOptions,
};
use pubsub_api::wire::error::ErrorCode;
use pubsub_api::wire::work::{GroupSettingsRequest, GroupWork};
use reqwest::Method;
use serde_json::json;

impl CallError {
    /// Returns the error code if a broker rejected the request.
    #[deprecated(since = "0.4.0", note = "use `CallError::problem_code`")]
    pub fn code(&self) -> Option<ErrorCode> {
        self.problem_code().map(ErrorCode::from)
    }
}

impl Admin {
    /// Creates a topic. Also succeeds if the topic already exists with the same settings (see
    /// [`TopicCreated::created`]).
    ///
    /// # Errors
    /// `TOPIC_EXISTS` if the topic exists with different settings; otherwise see [`CallError`].
    #[deprecated(since = "0.4.0", note = "use `Admin::ensure_topic`")]
    pub async fn create_topic(
        &self,
        request: &CreateTopicRequest,
    ) -> Result<TopicCreated, CallError> {
        self.create_topic_as(request, &Guard::default()).await
    }

    /// Like [`Admin::create_topic`], but checks the owner of an existing topic. Without
    /// [`Guard::take_ownership`], the owner in the request applies only to a new topic.
    ///
    /// # Errors
    /// `TOPIC_OWNED` if the topic has a different owner, `TOPIC_EXISTS` if it has different
    /// settings; otherwise see [`CallError`].
    #[deprecated(since = "0.4.0", note = "use `Admin::ensure_topic`")]
    pub async fn create_topic_as(
        &self,
        request: &CreateTopicRequest,
        guard: &Guard,
    ) -> Result<TopicCreated, CallError> {
        self.create_topic_with_options(request, &TopicOptions::default(), guard)
            .await
    }

    /// Like [`Admin::create_topic_as`], with a partitioner or Kafka settings.
    ///
    /// # Errors
    /// See [`Admin::create_topic_as`].
    #[deprecated(since = "0.4.0", note = "use `Admin::ensure_topic`")]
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

    /// Creates several topics in one commit. Each is handled as in [`Admin::create_topic_as`].
    ///
    /// # Errors
    /// Returns a [`CallError`] if the request as a whole fails. The result for each topic is in the
    /// response.
    #[deprecated(since = "0.4.0", note = "use `Admin::ensure_topics`")]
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

    /// Like [`Admin::create_topics`], with partitioners or Kafka settings.
    ///
    /// # Errors
    /// See [`Admin::create_topics`].
    #[deprecated(since = "0.4.0", note = "use `Admin::ensure_topics`")]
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

    /// Changes a topic's settings.
    ///
    /// # Errors
    /// See [`CallError`].
    #[deprecated(since = "0.4.0", note = "use `Admin::patch_topic`")]
    pub async fn alter_topic(
        &self,
        name: &str,
        change: &AlterTopicRequest,
    ) -> Result<TopicDescription, CallError> {
        self.alter_topic_as(name, change, &Guard::default()).await
    }

    /// Like [`Admin::alter_topic`], but checks the topic's owner.
    ///
    /// # Errors
    /// `TOPIC_OWNED` if the topic has a different owner; otherwise see [`CallError`].
    #[deprecated(since = "0.4.0", note = "use `Admin::patch_topic`")]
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

    /// Like [`Admin::alter_topic_as`], but also returns the brokers' warnings about the change.
    ///
    /// # Errors
    /// See [`Admin::alter_topic_as`].
    #[deprecated(since = "0.4.0", note = "use `Admin::patch_topic`")]
    pub async fn alter_topic_with_warnings(
        &self,
        name: &str,
        change: &AlterTopicRequest,
        guard: &Guard,
    ) -> Result<TopicAltered, CallError> {
        self.alter_topic_with_options(name, change, &TopicOptions::default(), guard)
            .await
    }

    /// Like [`Admin::alter_topic_with_warnings`], but also changes the partitioner or Kafka
    /// settings.
    ///
    /// # Errors
    /// See [`Admin::alter_topic_as`].
    #[deprecated(since = "0.4.0", note = "use `Admin::patch_topic`")]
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

    /// Returns a group's members, committed offsets and lag.
    ///
    /// # Errors
    /// See [`CallError`].
    #[deprecated(since = "0.4.0", note = "use `Admin::group_status`")]
    pub async fn group(&self, id: &str) -> Result<GroupDetail, CallError> {
        self.transport
            .json(Request::get(format!("/groups/{}", segment(id))))
            .await
    }

    /// Changes a group's work queue settings for a topic. The group does not have to exist yet.
    ///
    /// # Errors
    /// See [`CallError`].
    #[deprecated(since = "0.4.0", note = "use `Admin::configure_group`")]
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
}
