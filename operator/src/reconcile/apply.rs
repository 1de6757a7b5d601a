//! Sends topic changes to the brokers and interprets the responses.

use super::{Again, Found, Pass};
use crate::plan::desired::{listed, options};
use crate::plan::{Change, Obstacle, Why};
use crate::status::Outcome;
use pubsub_client::transport::CallError;
use pubsub_core::wire::admin::TopicCreation;
use pubsub_core::wire::error::{ProblemCode};
use tracing::{info, warn};

impl Pass<'_> {
    /// Creates the topic. Returns an outcome only if that failed.
    pub(super) async fn create(&mut self, request: &TopicCreation) -> Option<Found> {
        let options = options(&self.topic.spec, &[]);
        let request = request
            .clone()
            .with_partitioner(options.partitioner)
            .with_dedup_window_ms(options.dedup_window_ms);
        let created = match self.context.brokers.create(&request).await {
            Ok(created) => created,
            Err(error) => return Some(self.refused(&error)),
        };
        if !created.created {
            // The topic was created concurrently. The next observation shows its owner.
            return None;
        }
        info!(topic = %self.me, id = %created.id, "topic created");
        let before = self.topic.status.as_ref();
        let old_cluster = before.and_then(|status| status.cluster_id.as_deref());
        let new_cluster = self
            .observed
            .as_ref()
            .and_then(|observed| observed.cluster_id.as_deref());
        match before.and_then(|status| status.topic_id.as_deref()) {
            None => {
                self.note("Created", &format!("topic {} was created", self.name))
                    .await
            }
            Some(id)
                if old_cluster.is_some() && new_cluster.is_some() && old_cluster != new_cluster =>
            {
                let text = format!(
                    "topic {} was created in cluster {}; the records of the previous topic in cluster {} (id {id}) were not carried over",
                    self.name,
                    new_cluster.unwrap_or_default(),
                    old_cluster.unwrap_or_default()
                );
                self.warn("ClusterReplaced", &text).await;
            }
            Some(id) => {
                self.context.metrics.drifts.inc();
                warn!(topic = %self.me, id, "topic had been deleted outside the operator");
                let text = format!(
                    "topic {} (id {id}) had been deleted outside the operator; it was recreated, without its records",
                    self.name
                );
                self.warn("DriftCorrected", &text).await;
            }
        }
        None
    }

    /// Changes the topic. Returns an outcome only if that failed.
    pub(super) async fn alter(&mut self, change: &Change) -> Option<Found> {
        let options = options(&self.topic.spec, &change.differences);
        let patch = change
            .request
            .clone()
            .with_partitioner(options.partitioner)
            .with_dedup_window_ms(options.dedup_window_ms);
        let sent = self.context.brokers.alter(
            &self.name,
            &patch,
            &self.me.uid,
            change.take_ownership,
        );
        let altered = match sent.await {
            Ok(altered) => altered,
            Err(error) => return Some(self.refused(&error)),
        };
        for warning in &altered.warnings {
            warn!(topic = %self.me, warning, "brokers warned about a change");
            self.warn("BrokerWarning", warning).await;
        }
        let differences = listed(&change.differences);
        info!(topic = %self.me, why = ?change.why, differences, "topic changed");
        match change.why {
            Why::Updated if change.differences.is_empty() => {}
            Why::Updated => {
                self.note("Updated", &format!("changed: {differences}"))
                    .await
            }
            Why::Drifted => {
                self.context.metrics.drifts.inc();
                self.warn(
                    "DriftCorrected",
                    &format!(
                        "the topic had been changed outside the operator; corrected: {differences}"
                    ),
                )
                .await;
            }
            Why::Adopted if change.differences.is_empty() => {
                self.note(
                    "Adopted",
                    &format!("existing topic {} was adopted", self.name),
                )
                .await;
            }
            Why::Adopted => {
                self.note(
                    "Adopted",
                    &format!("existing topic was changed: {differences}"),
                )
                .await
            }
            Why::TakenOver => {
                self.warn("TakenOver", "the topic was taken over from a newer object")
                    .await;
            }
        }
        None
    }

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
            // The topic changed since it was observed, or another change is in progress, so retry.
            ProblemCode::TopicOwned
            | ProblemCode::TopicExists
            | ProblemCode::TopicNotFound
            | ProblemCode::Conflict => Found::new(Outcome::Pending(message), Again::BackOff),
            _ => Found::new(Outcome::Rejected(message), Again::BackOff),
        }
    }
}
