//! Sends topic changes to the brokers and interprets the responses.

use super::{Again, Found, Pass};
use crate::brokers::preview::{Guarded, HELD, WOULD_LOSE_JOBS};
use crate::plan::desired::{Difference, corrections};
use crate::plan::{Change, Obstacle, Why};
use crate::status::Outcome;
use pubsub_client::transport::CallError;
use pubsub_core::wire::admin::{TopicAltered, TopicCreation};
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::preview::Proposal;
use tracing::{info, warn};

impl Pass<'_> {
    /// Creates the topic on the brokers. Returns `None` on success. If the request fails, returns
    /// the outcome of this reconciliation.
    pub(super) async fn create(&mut self, request: &TopicCreation) -> Option<Found> {
        let created = match self.context.brokers.create(request).await {
            Ok(created) => created,
            Err(error) => return Some(self.refused(&error)),
        };
        if !created.created {
            // The topic was created concurrently, so there is no creation to report. The next
            // observation of the brokers will show which object owns the topic.
            return None;
        }

        info!(topic = %self.me, id = %created.id, "topic created");
        self.report_creation().await;
        None
    }

    /// Publishes a Kubernetes Event that reports the creation of the topic. If the object already
    /// had a topic earlier, the Event is a warning, because the earlier topic's records are lost.
    async fn report_creation(&self) {
        let before = self.topic.status.as_ref();
        let old_cluster = before.and_then(|status| status.cluster_id.as_deref());
        let new_cluster = self
            .observed
            .as_ref()
            .and_then(|observed| observed.cluster_id.as_deref());

        let old_id = before.and_then(|status| status.topic_id.as_deref());
        let Some(id) = old_id else {
            let text = format!("topic {} was created", self.name);
            self.note("Created", &text).await;
            return;
        };

        match (old_cluster, new_cluster) {
            (Some(old), Some(new)) if old != new => {
                let text = format!(
                    "topic {} was created in cluster {new}; the records of the previous topic in \
                     cluster {old} (id {id}) were not carried over",
                    self.name
                );
                self.warn("ClusterReplaced", &text).await;
            }
            _ => {
                self.context.metrics.drifts.inc();
                warn!(topic = %self.me, id, "topic had been deleted outside the operator");
                let text = format!(
                    "topic {} (id {id}) had been deleted outside the operator; it was recreated, without its records",
                    self.name
                );
                self.warn("DriftCorrected", &text).await;
            }
        }
    }

    /// Changes the topic on the brokers. Returns `None` on success. If the request fails, returns
    /// the outcome of this reconciliation.
    pub(super) async fn alter(&mut self, change: &Change) -> Option<Found> {
        let (altered, effect) = match self.send(change).await {
            Ok(Guarded::Applied(altered, effect)) => (altered, effect),
            Ok(Guarded::Held(effect)) => {
                self.warn(WOULD_LOSE_JOBS, &effect).await;
                let outcome = Outcome::Waiting(Obstacle::WouldLoseJobs, HELD.to_owned());
                return Some(Found::new(outcome, Again::BackOff));
            }
            Err(error) => return Some(self.refused(&error)),
        };

        if !effect.is_empty() {
            self.note("Effect", &effect).await;
        }
        for warning in &altered.warnings {
            warn!(topic = %self.me, warning, "brokers warned about a change");
            self.warn("BrokerWarning", warning).await;
        }

        self.report_change(change).await;
        None
    }

    async fn send(&self, change: &Change) -> Result<Guarded<TopicAltered>, CallError> {
        let Change {
            request,
            take_ownership,
            ..
        } = change;
        let brokers = &self.context.brokers;
        let apply = brokers.alter(&self.name, request, &self.me.uid, *take_ownership);
        if !change.differences.iter().any(Difference::may_lose_records) {
            return Ok(Guarded::Applied(apply.await?, String::new()));
        }

        let proposal = Proposal::AlterTopic {
            topic: self.name.clone(),
            settings: Box::new(request.clone()),
            take_ownership: *take_ownership,
        };
        let owner_uid = (!take_ownership).then_some(self.me.uid.as_str());
        brokers
            .guarded(&proposal, owner_uid, self.topic.spec.allow_loss, apply)
            .await
    }

    /// Logs a change that was applied, and publishes its Event.
    async fn report_change(&self, change: &Change) {
        let differences = corrections(&change.differences);
        info!(topic = %self.me, why = ?change.why, differences, "topic changed");

        match change.why {
            Why::Updated if change.differences.is_empty() => {}
            Why::Updated => {
                let text = format!("changed: {differences}");
                self.note("Updated", &text).await;
            }
            Why::Drifted => {
                self.context.metrics.drifts.inc();
                let text = format!(
                    "the topic had been changed outside the operator; corrected: {differences}"
                );
                self.warn("DriftCorrected", &text).await;
            }
            Why::Adopted if change.differences.is_empty() => {
                let text = format!("existing topic {} was adopted", self.name);
                self.note("Adopted", &text).await;
            }
            Why::Adopted => {
                let text = format!("existing topic was changed: {differences}");
                self.note("Adopted", &text).await;
            }
            Why::TakenOver => {
                self.warn("TakenOver", "the topic was taken over from a newer object")
                    .await;
            }
        }
    }

    /// Converts the error of a failed request to the brokers into the outcome of this
    /// reconciliation pass.
    fn refused(&self, error: &CallError) -> Found {
        info!(topic = %self.me, %error, "brokers did not apply a change");
        let Some(problem) = error.problem() else {
            let message = "the brokers did not accept the change in time; retrying".to_owned();
            return Found::new(Outcome::Pending(message), Again::BackOff);
        };
        if problem.code() == ProblemCode::QuotaExceeded {
            return Found::new(
                Outcome::Waiting(Obstacle::QuotaExceeded, problem.detail.to_string()),
                Again::BackOff,
            );
        }
        let message = error.to_string();
        match problem.code() {
            ProblemCode::TooFewBrokers => Found::new(
                Outcome::Waiting(Obstacle::InsufficientBrokers, message),
                Again::BackOff,
            ),
            // The topic changed since it was observed, another change is in progress, or the brokers
            // are still being upgraded, so retry.
            ProblemCode::TopicOwned
            | ProblemCode::RouteNotFound
            | ProblemCode::TopicExists
            | ProblemCode::TopicNotFound
            | ProblemCode::Conflict => Found::new(Outcome::Pending(message), Again::BackOff),
            _ => Found::new(Outcome::Rejected(message), Again::BackOff),
        }
    }
}
