//! Handles an object that is being deleted, and decides what happens to its topic.
//!
//! An object has a finalizer only while its deletion policy may require deleting the topic. The
//! finalizer is removed:
//! - once the topic is gone or does not belong to this object;
//! - immediately if the cluster itself is gone;
//! - after a deadline if the brokers do not respond.
//!
//! An unavailable cluster therefore never blocks the deletion of a namespace forever.
//!
//! Regardless of the policy, the topic is kept if another object declares the topic and may take it
//! over, if the deletion orphans the object's dependents, or if the CRD itself is deleted.

use super::{Again, Found, Pass};
use crate::crd::{DeletionPolicy, Topic};
use crate::metrics::CauseLabel;
use crate::plan::Observed;
use crate::status::Outcome;
use pubsub_client::transport::CallError;
use pubsub_core::access::DEAD_LETTERS;
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::preview::Proposal;
use std::time::Duration;
use tokio::time::Instant;
use tracing::{info, warn};

/// How long a topic outlives the deletion of its object. A successor that is applied at the same
/// time, or the deletion of the CRD, may take that long to become visible.
const GRACE_PERIOD: Duration = Duration::from_secs(3);

/// Returns whether a `Topic` object with this deletion policy needs a finalizer. It does if the
/// operator may have to delete the topic when the object is deleted.
pub(super) fn needs_finalizer(policy: DeletionPolicy) -> bool {
    match policy {
        DeletionPolicy::Delete | DeletionPolicy::DeleteIfEmpty => true,
        DeletionPolicy::Retain => false,
    }
}

/// Returns whether deleting this object may require deleting a topic. That is so if the object has
/// ever had a topic on the brokers, and its deletion policy deletes topics.
///
/// An object that never had a topic needs no finalizer while the brokers do not respond. The
/// finalizer would only delay the object's deletion.
pub(super) fn may_leave_a_topic(topic: &Topic) -> bool {
    topic.had_topic() && needs_finalizer(topic.spec.deletion_policy)
}

/// The relation between a topic and an object that is being deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ownership {
    /// The object owns the topic.
    Ours,
    /// The topic has another owner, or none.
    Others,
    /// The responding broker does not have the topic. That broker may be lagging, so the controller
    /// has to confirm this.
    Missing,
    /// According to the responding broker, the object does not own the topic. However, that broker
    /// knows of no controller, so its response may be stale.
    Unsure,
}

impl Ownership {
    fn of(observed: &Observed, uid: &str) -> Self {
        if observed.owner().is_some_and(|owner| owner.uid == uid) {
            return Self::Ours;
        }
        match &observed.topic {
            _ if !observed.controller => Self::Unsure,
            Some(_) => Self::Others,
            None => Self::Missing,
        }
    }
}

impl Pass<'_> {
    /// Returns whether it is too early to decide about the topic. A pass must not wait for that
    /// itself, because it knows only the objects that existed when it began.
    pub(super) fn is_in_grace_period(&self) -> bool {
        self.has_finalizer()
            && !self.job.is_orphaning
            && self.job.generation_since.elapsed() < GRACE_PERIOD
    }

    /// Deletes or keeps the topic according to the object's deletion policy. Returns `None` once
    /// the object's finalizer is removed.
    pub(super) async fn depart(&mut self) -> Result<Option<Found>, kube::Error> {
        if !self.has_finalizer() {
            return Ok(None);
        }
        let is_foreign = self
            .job
            .tenancy
            .is_foreign_topic(&self.me.namespace, &self.name);
        if is_foreign || !needs_finalizer(self.topic.spec.deletion_policy) {
            return self.let_go().await;
        }
        if self.job.is_orphaning {
            let text = format!(
                "topic {} and its records are kept, as --cascade=orphan requests",
                self.name
            );
            self.note("Retained", &text).await;
            return self.let_go().await;
        }
        if let Some(heir) = self.job.heir.clone()
            && self.stays(&heir).await?
        {
            // Hand the topic over to `heir`, another object that declares it. This needs no request
            // to the brokers. When `heir` is reconciled, it will find that the topic's owner no
            // longer exists, and will adopt the topic.
            info!(topic = %self.me, %heir, "topic is handed over to another object");
            let text = format!(
                "topic {} is not deleted: Topic {heir} declares it too",
                self.name
            );
            self.note("PassedOn", &text).await;
            return self.let_go().await;
        }
        if self.definition_was_deleted().await? {
            let text = format!(
                "the Topic CRD was deleted; topic {} and its records are kept",
                self.name
            );
            self.forsake("definition_deleted", "DefinitionDeleted", &text)
                .await;
            return self.let_go().await;
        }
        self.delete_topic().await
    }

    async fn delete_topic(&mut self) -> Result<Option<Found>, kube::Error> {
        let observed = match self.observe().await {
            Ok(observed) => observed,
            Err(_) => {
                return self
                    .without_brokers("no broker responds for this cluster")
                    .await;
            }
        };
        match Ownership::of(&observed, &self.me.uid) {
            // Delete only a topic that is known to belong to this object.
            Ownership::Ours => {}
            Ownership::Others => return self.let_go().await,
            Ownership::Unsure => {
                return self.without_brokers("the cluster has no controller").await;
            }
            Ownership::Missing => match self.context.brokers.confirmed(&self.name).await {
                Ok(None) => return self.let_go().await,
                // The controller has the topic, although the observed broker did not. Retry soon,
                // so that the next pass can observe the topic and its owner.
                Ok(Some(_)) => {
                    let text = "the topic was first seen only a moment ago".to_owned();
                    return Ok(Some(Found::new(Outcome::Deleting(text), Again::Soon)));
                }
                Err(_) => {
                    let what = "no broker can confirm whether the topic exists";
                    return self.without_brokers(what).await;
                }
            },
        }
        if self.keep_dead_letters().await.is_err() {
            return self
                .without_brokers("the brokers did not assign the dead-letter topic")
                .await;
        }
        let if_empty = self.topic.spec.deletion_policy == DeletionPolicy::DeleteIfEmpty;
        let proposal = Proposal::DeleteTopic {
            topic: self.name.clone(),
        };
        let effect = self
            .context
            .brokers
            .effect(&proposal, Some(&self.me.uid))
            .await;
        match self
            .context
            .brokers
            .delete(&self.name, &self.me.uid, if_empty)
            .await
        {
            Ok(_) => {
                info!(topic = %self.me, "topic deleted");
                let text = format!("topic {} and its records were deleted. {effect}", self.name);
                self.note("Deleted", text.trim_end()).await;
                self.let_go().await
            }
            Err(error) if if_empty && observed.controller && error.problem().is_none() => {
                let text = "the brokers cannot confirm that the topic is empty; wait until they can, or set deletionPolicy to \
                    Delete or Retain";
                Ok(Some(Found::new(
                    Outcome::Deleting(text.to_owned()),
                    Again::BackOff,
                )))
            }
            Err(error) => self.not_deleted(&error).await,
        }
    }

    /// If the topic's dead-letter topic has no owner, assigns it to this object's namespace. An
    /// unowned dead-letter topic belongs to the namespace of its source topic. That namespace could
    /// not be determined once the source topic is deleted.
    async fn keep_dead_letters(&self) -> Result<(), CallError> {
        let owner = self.me.left_behind(&self.context.config.place.namespace);
        if owner.is_none() || self.name.ends_with(DEAD_LETTERS) {
            return Ok(());
        }
        match self
            .companion()
            .await?
            .filter(|topic| topic.config.owner.is_none())
        {
            Some(topic) => {
                self.context
                    .brokers
                    .set_owner(&topic.name, &self.me.uid, owner)
                    .await
            }
            None => Ok(()),
        }
    }

    async fn not_deleted(&mut self, error: &CallError) -> Result<Option<Found>, kube::Error> {
        let Some(problem) = error.problem() else {
            return self
                .without_brokers("the brokers did not delete the topic in time")
                .await;
        };
        let message = error.to_string();
        match problem.code() {
            ProblemCode::TopicOwned => self.let_go().await,
            ProblemCode::TopicNotEmpty => {
                let text = format!(
                    "{message}; wait until it is empty, or set deletionPolicy to Delete or Retain"
                );
                let told = self
                    .topic
                    .status
                    .iter()
                    .flat_map(|status| &status.conditions);
                if !told
                    .into_iter()
                    .any(|condition| condition.reason == "NotEmpty")
                {
                    self.warn("NotEmpty", &text).await;
                }
                Ok(Some(Found::new(Outcome::NotEmpty(text), Again::Resync)))
            }
            _ => Ok(Some(Found::new(Outcome::Rejected(message), Again::BackOff))),
        }
    }

    async fn without_brokers(&mut self, what: &str) -> Result<Option<Found>, kube::Error> {
        let since = *self
            .held_up_since
            .insert(self.job.held_up_since.unwrap_or_else(Instant::now));
        if self.cluster_is_gone().await {
            self.forsake(
                "cluster_gone",
                "Orphaned",
                "the brokers' StatefulSet is gone; the topic was not deleted, and returns with its records if the brokers are \
                 reinstalled on the retained volumes",
            )
            .await;
            return self.let_go().await;
        }
        let deadline = self.context.config.deletion_deadline;
        // Measure the deadline from when the brokers became unavailable, not from when the object
        // was deleted. With `DeleteIfEmpty`, the object may already have waited a long time for its
        // topic to become empty while the brokers were healthy.
        if since.elapsed() >= deadline {
            let text = format!(
                "{what}, and the topic could not be deleted for {} s; the finalizer was removed, and topic {} still exists if its \
                 cluster does",
                deadline.as_secs(),
                self.name
            );
            self.forsake("deadline", "DeletionDeadline", &text).await;
            return self.let_go().await;
        }
        let text = format!(
            "{what}; the finalizer is removed once that has lasted for {} s",
            deadline.as_secs()
        );
        Ok(Some(Found::new(Outcome::Deleting(text), Again::BackOff)))
    }

    async fn forsake(&self, cause: &'static str, reason: &str, text: &str) {
        warn!(topic = %self.me, cause, "finalizer removed without deleting the topic");
        self.context
            .metrics
            .released
            .get_or_create(&CauseLabel { cause })
            .inc();
        self.warn(reason, text).await;
    }

    async fn let_go(&mut self) -> Result<Option<Found>, kube::Error> {
        self.set_finalizer(false).await?;
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::crd::{FINALIZER, TopicStatus};
    use crate::fixtures::{
        agreeing_api_server, cut_off, job, object, observed, owner, refusal, scripted_api_server,
        topic,
    };
    use crate::owner::Owner;
    use crate::reconcile::{Context, Job, reconcile};
    use axum::http::{Method, StatusCode};
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
    use serde_json::json;
    use std::sync::{Arc, Mutex};

    fn after_grace_period(object: Topic) -> Job {
        Job {
            generation_since: Instant::now() - GRACE_PERIOD,
            ..job(object)
        }
    }

    #[tokio::test]
    async fn the_deadline_counts_from_when_brokers_stopped_answering_and_not_from_the_deletion() {
        let kube =
            scripted_api_server(
                |_, path, _| match path.contains("customresourcedefinitions") {
                    true => (StatusCode::OK, json!({"metadata": {}}).to_string()),
                    false => refusal(500),
                },
            );
        let context = Context {
            kube: kube.await,
            ..cut_off()
        };
        let released = || {
            let cause = CauseLabel { cause: "deadline" };
            context.metrics.released.get_or_create(&cause).get()
        };
        let mut object = object("t", 1);
        object.metadata.finalizers = Some(vec![FINALIZER.to_owned()]);
        object.metadata.deletion_timestamp = Some(Time(jiff::Timestamp::UNIX_EPOCH));
        let first = after_grace_period(object);
        let done = reconcile(&context, first.clone()).await;
        assert_eq!(
            released(),
            0,
            "it was deleted long ago, and they are away only now"
        );
        tokio::time::pause();
        tokio::time::advance(context.config.deletion_deadline).await;
        tokio::time::resume();
        let again = Job {
            held_up_since: done.held_up_since,
            ..first
        };
        let done = reconcile(&context, again).await;
        assert!(done.held_up_since.is_some());
        assert_eq!(released(), 1);
    }

    #[tokio::test]
    async fn an_object_that_had_a_topic_gets_its_finalizer_also_while_no_broker_answers() {
        use DeletionPolicy::{Delete, DeleteIfEmpty, Retain};
        for (policy, had_one, held) in [
            (Delete, true, true),
            (DeleteIfEmpty, true, true),
            (Retain, true, false),
            (Delete, false, false),
        ] {
            let (kube, mut requests) = agreeing_api_server().await;
            let context = Context { kube, ..cut_off() };
            let mut object = object("t", 1);
            object.spec.deletion_policy = policy;
            let topic_id = had_one.then(|| "1".to_owned());
            object.status = Some(TopicStatus {
                topic_id,
                ..TopicStatus::default()
            });
            reconcile(&context, job(object)).await;
            let (_, first) = requests.try_recv().expect("at least the status is written");
            assert_eq!(
                first.contains(FINALIZER),
                held,
                "{policy:?} {had_one}: {first}"
            );
        }
    }

    #[tokio::test]
    async fn a_topic_that_another_object_declares_is_left_to_it_whether_or_not_brokers_answer() {
        let going = |mut object: Topic| {
            object.metadata.deletion_timestamp = Some(Time(jiff::Timestamp::UNIX_EPOCH));
            object
        };
        for (heir, left) in [(object("heir", 1), true), (going(object("heir", 1)), false)] {
            let found = json!(heir).to_string();
            let written = Arc::new(Mutex::new(Vec::new()));
            let writes = Arc::clone(&written);
            let kube = scripted_api_server(move |method, path, body| match *method {
                _ if path.contains("customresourcedefinitions") => {
                    (StatusCode::OK, json!({"metadata": {}}).to_string())
                }
                Method::GET => (StatusCode::OK, found.clone()),
                _ => {
                    writes.lock().unwrap().push(body);
                    (StatusCode::OK, json!(object("t", 1)).to_string())
                }
            })
            .await;
            let context = Context { kube, ..cut_off() };
            let mut leaving = going(object("t", 1));
            leaving.metadata.finalizers = Some(vec![FINALIZER.to_owned()]);
            // `Job::heir` names the object that would take over the topic. It comes from a watch
            // cache that may be stale, so the pass must confirm it with the API server.
            let known = Job {
                heir: Owner::of(&object("heir", 1)),
                ..after_grace_period(leaving)
            };
            let done = reconcile(&context, known).await;
            assert_eq!(done.again == Again::Never, left, "{:?}", done.again);
            let first = written.lock().unwrap().remove(0);
            assert_eq!(first.contains(r#""finalizers":[]"#), left, "{first}");
        }
    }

    #[test]
    fn a_topic_that_one_broker_does_not_have_is_not_gone_yet() {
        let mine = owner("me", 1, 1);
        let owned = |by: Option<&Owner>| {
            let mut topic = topic(1, 3);
            topic.config.owner = by.map(Owner::to_value);
            observed(Some(topic))
        };
        let blind = |seen: Observed| Observed {
            controller: false,
            ..seen
        };
        for (seen, standing) in [
            (owned(Some(&mine)), Ownership::Ours),
            (owned(Some(&owner("other", 1, 1))), Ownership::Others),
            (owned(None), Ownership::Others),
            (observed(None), Ownership::Missing),
            (blind(observed(None)), Ownership::Unsure),
            (blind(owned(None)), Ownership::Unsure),
            // The responding broker knows of no controller, so its response may be stale. A topic
            // that appears to belong to the object still counts as `Ours`. That is safe, because
            // the controller checks the owner again before it deletes the topic.
            (blind(owned(Some(&mine))), Ownership::Ours),
        ] {
            assert_eq!(Ownership::of(&seen, &mine.uid), standing, "{seen:?}");
        }
    }
}
