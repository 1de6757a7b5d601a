//! Changes to the cluster's metadata. Any broker accepts them, the controller decides, and the
//! response comes once the change is committed and known to the broker that accepted it.

mod commands;
mod empty;

use pubsub_core::feature::Feature;
use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::{
    ServiceError, ServiceResult, invalid_name, refusal, topic_not_found, unavailable,
};
use crate::service::topics::Topic;
use commands::{command, repeatable};
use pubsub_core::access;
use pubsub_core::control::image::{Image, TopicEntry};
use pubsub_core::control::{self, Refusal};
use pubsub_core::ids::{At, BrokerId, TopicId, TopicName};
use pubsub_core::limits::{PARTITIONS_MAX, REPLICATION_FACTOR_MAX};
use pubsub_core::peer::{Applied, Change, Request, TopicChange};
use pubsub_core::record::{raises_record_limit};
use pubsub_core::wire::admin::TopicCreation;
use pubsub_core::wire::error::{ProblemCode, FieldError, Problem};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The delay before another attempt to reach the controller.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// How long a broker waits to become the controller when it receives forwarded changes. The
/// forwarding broker already considers it the controller.
const FORWARDED_WAIT: Duration = Duration::from_millis(1_000);

/// How long a broker waits for the image that contains a committed change.
const COMMITTED_WAIT: Duration = Duration::from_secs(5);

/// The result of each change, in order.
type Results = Vec<ServiceResult<Applied>>;

impl Service {
    /// Creates a topic that has no owner, unless it exists with the same settings.
    ///
    /// # Errors
    /// As [`Service::change`].
    pub(crate) async fn create_topic(
        &self,
        cx: &Context,
        request: TopicCreation,
        deadline: Instant,
    ) -> ServiceResult<Applied> {
        Ok(self
            .change(cx, creation(request, None, false, "body")?, deadline)
            .await?
            .0)
    }

    /// Applies one change, and returns an image that contains it.
    ///
    /// # Errors
    /// Fails if the change was rejected, or if its outcome is unknown.
    ///
    /// # Cancel safety
    /// Dropping the future does not undo the change.
    pub(crate) async fn change(
        &self,
        cx: &Context,
        change: Change,
        deadline: Instant,
    ) -> ServiceResult<(Applied, Arc<Image>)> {
        let result = self.change_all(cx, &[change], deadline).await?.pop();
        Ok((
            result.unwrap_or_else(|| Err(refusal(&Refusal::Unknown)))?,
            self.image().await?,
        ))
    }

    /// Dry-runs a change against this broker's image, and returns the topic as it would be
    /// afterwards. Nothing is changed.
    ///
    /// # Errors
    /// See [`Service::change`].
    pub(crate) async fn check_change(
        &self,
        cx: &Context,
        change: &Change,
    ) -> ServiceResult<Option<Arc<TopicEntry>>> {
        self.permit(cx, change)?;
        if let Some(feature) = self.required_feature(change) {
            self.await_level(feature, Instant::now() + COMMITTED_WAIT)
                .await;
        }
        let image = self.image().await?;
        control::check(&image, &command(self, &image, change).await?)
            .map_err(|refused| refusal(&refused))
    }

    /// Returns a topic that the caller is about to change. A missing grant is audited as `action`.
    ///
    /// # Errors
    /// 401 or 403; 404, also for an internal topic; 503.
    pub(crate) async fn topic_to_manage(
        &self,
        cx: &Context,
        name: &str,
        action: &str,
    ) -> ServiceResult<Topic> {
        cx.audit_if_forbidden(action, name, std::future::ready(cx.may_manage_topic(name)))
            .await?;
        let topic = self.topic(cx, name).await?;
        if topic.name.is_internal() {
            Err(topic_not_found(name))
        } else {
            Ok(topic)
        }
    }

    /// Commits the valid, authorized changes together, and rejects the others individually.
    ///
    /// # Errors
    /// Fails with an error that applies to all changes: there is no controller, or the outcome is
    /// unknown.
    ///
    /// # Cancel safety
    /// Dropping the future does not undo the changes.
    pub(crate) async fn change_all(
        &self,
        cx: &Context,
        changes: &[Change],
        deadline: Instant,
    ) -> ServiceResult<Results> {
        let checked: Vec<_> = changes
            .iter()
            .map(|change| self.permit(cx, change))
            .collect();
        if let Some(undecided) = checked
            .iter()
            .filter_map(|checked| checked.as_ref().err())
            .find(|error| is_transient(error))
        {
            return Err(undecided.clone());
        }
        let allowed = changes
            .iter()
            .zip(&checked)
            .filter(|(_, checked)| checked.is_ok());
        let allowed: Vec<_> = allowed.map(|(change, _)| change.clone()).collect();
        // Spawn a task, so that a client that disconnects cannot keep its change out of the audit
        // log.
        let (service, cx, audited) = (
            self.clone(),
            cx.clone(),
            changes.iter().map(audit_entry).collect::<Vec<_>>(),
        );
        let task = tokio::spawn(async move {
            let outcome = service.route(&cx, &allowed, deadline).await;
            let mut committed = outcome.clone().unwrap_or_default().into_iter();
            let missing = || {
                Err(outcome
                    .clone()
                    .err()
                    .unwrap_or_else(|| refusal(&Refusal::Unknown)))
            };
            let results: Results = checked
                .into_iter()
                .map(|checked| checked.and_then(|()| committed.next().unwrap_or_else(missing)))
                .collect();
            for ((action, resource), result) in audited.iter().zip(&results) {
                cx.audit(action, resource, result.as_ref().err());
            }
            outcome.map(|_| results)
        });
        task.await
            .unwrap_or_else(|_| Err(refusal(&Refusal::Unknown)))
    }

    fn permit(&self, cx: &Context, change: &Change) -> ServiceResult<()> {
        validate(change)
            .and_then(|()| authorize(cx, change))
            .and_then(|()| self.may_place(cx, change))
    }

    /// Sends changes to the controller, and retries while there is none.
    async fn route(
        &self,
        cx: &Context,
        changes: &[Change],
        deadline: Instant,
    ) -> ServiceResult<Results> {
        if changes.is_empty() {
            return Ok(Vec::new());
        }
        if let Some(feature) = changes
            .iter()
            .filter_map(|change| self.required_feature(change))
            .max_by_key(|feature| feature.level())
        {
            self.await_level(feature, deadline).await;
        }
        let retry_until = if cx.is_forwarded() {
            deadline.min(Instant::now() + FORWARDED_WAIT)
        } else {
            deadline
        };
        let mut perhaps = false;
        loop {
            if self.broker.has_lost_controller() {
                return Err(if perhaps {
                    unknown(self.cut_off())
                } else {
                    self.cut_off()
                });
            }

            let status = self.broker.status();
            let attempt = match status
                .controller
                .filter(|id| *id != self.id && !cx.is_forwarded())
            {
                _ if status.leading => self.propose(changes, deadline, &mut perhaps).await,
                Some(controller) => self.forward(cx, controller, changes, deadline).await,
                None => Err(unavailable(
                    "this broker does not know right now which broker is the cluster's controller",
                )),
            };
            let failed = match attempt {
                Ok(results) => match &results[..] {
                    [Err(error)] if perhaps || is_transient(error) => error.clone(),
                    _ => {
                        if let Some(at) = results.iter().flatten().map(|applied| applied.at).max() {
                            self.known_here(at).await?;
                        }
                        return Ok(results);
                    }
                },
                Err(error) => error,
            };
            if !is_transient(&failed) || Instant::now() + RETRY_PAUSE >= retry_until {
                return Err(if perhaps { unknown(failed) } else { failed });
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Returns the feature that a change needs, or `None` if every cluster can store it.
    fn required_feature(&self, change: &Change) -> Option<Feature> {
        let (name, change) = match change {
            Change::Topic { extras, .. } if !extras.is_empty() => return Some(Feature::TopicExtras),
            Change::Topic { name, change, .. } => (name, &**change),
            Change::SetTenant(..) => return Some(Feature::Tenants),
            Change::RecordBackup(_) => return Some(Feature::Backups),
            Change::DeleteTenant(_) => return None,
            Change::SetGrant(_, grant) => return Some(access::required_feature(grant)),
            Change::SetAccountKeys(_) => return Some(Feature::Grants),
            Change::StartRebalance => return Some(Feature::Rebalancing),
            Change::ForgetBroker(id) => {
                return self
                    .broker
                    .image()?
                    .is_drained(*id)
                    .then_some(Feature::Rebalancing);
            }
            Change::CancelRebalance => return None,
            Change::Drain(_) | Change::CancelDrain(_) | Change::DeleteGrant(_) => return None,
        };
        let partitions =
            || u32::try_from(self.broker.image()?.topic_by_name(name)?.1.partitions.len()).ok();
        match change {
            TopicChange::Create { request, .. }
                if raises_record_limit(request.max_record_bytes) =>
            {
                Some(Feature::LargeRecords)
            }
            TopicChange::Alter { settings, .. }
                if raises_record_limit(settings.max_record_bytes.flatten()) =>
            {
                Some(Feature::LargeRecords)
            }
            // `Feature::Rebalancing` lets the image record that a placement is manual. Request that level
            // only if it can be reached immediately. Moving a replica is not worth waiting for the
            // level, or losing the option to roll back an upgrade.
            TopicChange::Reassign(_)
            | TopicChange::AddReplica(_)
            | TopicChange::RemoveReplica(_)
            | TopicChange::Elect {
                broker: Some(_),
                unclean: false,
                ..
            } => self
                .broker
                .image()?
                .can_reach_balance_level()
                .then_some(Feature::Rebalancing),
            TopicChange::Create { request, .. } => {
                request.compression.map(|_| Feature::TopicCompression)
            }
            TopicChange::Alter { settings, .. } if settings.partitions > partitions() => {
                Some(Feature::GrownTopics)
            }
            TopicChange::Alter { settings, .. } => settings
                .compression
                .flatten()
                .map(|_| Feature::TopicCompression),
            _ => None,
        }
    }

    async fn forward(
        &self,
        cx: &Context,
        controller: BrokerId,
        changes: &[Change],
        deadline: Instant,
    ) -> ServiceResult<Results> {
        let timeout = deadline.saturating_duration_since(Instant::now());
        // Give the controller a slightly shorter timeout. Its error is more precise, and then
        // arrives before this broker's own timeout expires.
        let theirs = timeout.saturating_sub((timeout / 10).min(Duration::from_millis(200)));
        let request = Request::Propose {
            changes: changes.to_vec(),
            principal: cx.principal.identity().cloned(),
            timeout_ms: u64::try_from(theirs.as_millis()).unwrap_or(u64::MAX),
        };
        let results: Vec<Result<Applied, Box<Problem>>> =
            self.query_peer(controller, &request, timeout).await?;
        Ok(results
            .into_iter()
            .map(|result| result.map_err(ServiceError))
            .collect())
    }

    /// Proposes changes as the controller. Sets `perhaps` if they may have been applied and can
    /// safely be proposed again.
    async fn propose(
        &self,
        changes: &[Change],
        deadline: Instant,
        perhaps: &mut bool,
    ) -> ServiceResult<Results> {
        let image = self.image().await?;
        let mut commands = Vec::with_capacity(changes.len());
        for change in changes {
            commands.push(command(self, &image, change).await);
        }
        let proposed: Vec<_> = commands.iter().flatten().cloned().collect();
        let (can_repeat, count) = (proposed.iter().all(repeatable), proposed.len());
        let outcomes = match count {
            0 => Vec::new(),
            _ => tokio::time::timeout_at(deadline, self.broker.inner.control.propose_all(proposed))
                .await
                .unwrap_or_else(|_| vec![Err(Refusal::Unknown); count]),
        };
        if can_repeat
            && outcomes
                .iter()
                .any(|outcome| matches!(outcome, Err(Refusal::Unknown)))
        {
            *perhaps = true;
            return Err(unavailable("the controller is changing"));
        }
        if let Some(Err(deposed)) = outcomes
            .iter()
            .find(|outcome| matches!(outcome, Err(Refusal::NotController { .. })))
        {
            *perhaps |= outcomes.iter().any(Result::is_ok);
            return Err(refusal(deposed));
        }
        let mut outcomes = outcomes.into_iter();
        let results = commands.into_iter().zip(changes).map(|(command, change)| {
            command?;
            let outcome = outcomes.next().unwrap_or(Err(Refusal::Unknown)).map_err(|refused| refusal(&refused))?;
            let created = matches!(change, Change::Topic { change, .. } if matches!(**change, TopicChange::Create { id, .. } if id == outcome.topic));
            Ok(Applied { at: outcome.at, topic: outcome.topic, created })
        });
        Ok(results.collect())
    }

    /// Waits until this broker has applied what was committed at `at`, and returns the image.
    ///
    /// # Errors
    /// `OUTCOME_UNKNOWN` if the image does not arrive in time.
    pub(super) async fn known_here(&self, at: At) -> ServiceResult<Arc<Image>> {
        let detail = "your change was saved, but this broker has not received the updated cluster metadata \
            yet";
        let image = self
            .image_where(Instant::now() + COMMITTED_WAIT, |image| image.at >= at)
            .await;
        image.ok_or_else(|| ServiceError::new(ProblemCode::OutcomeUnknown, detail))
    }
}

/// Returns the change that creates a topic. `place` names the part of the request that holds the
/// topic name, such as `body`, for use in validation errors.
///
/// # Errors
/// 422 for an invalid or reserved name.
pub(crate) fn creation(
    request: TopicCreation,
    owner_uid: Option<String>,
    take_ownership: bool,
    place: &str,
) -> ServiceResult<Change> {
    let name = changeable(request.name.clone(), place)?;
    Ok(Change::topic(
        name,
        owner_uid,
        TopicChange::Create {
            request,
            id: TopicId(uuid::Uuid::new_v4()),
            take_ownership,
        },
    ))
}

fn validate(change: &Change) -> ServiceResult<()> {
    let Change::Topic { name, change, .. } = change else {
        return Ok(());
    };
    match &**change {
        TopicChange::Create { request, .. } => check_bounds(
            request.partitions,
            request.replication_factor,
            request.min_isr,
        )?,
        TopicChange::Alter { settings, .. } => check_bounds(
            settings.partitions,
            settings.replication_factor,
            settings.min_isr,
        )?,
        TopicChange::Elect { .. } | TopicChange::Unpin => return Ok(()),
        _ => {}
    }
    changeable(name.to_string(), "path").map(drop)
}

fn authorize(cx: &Context, change: &Change) -> ServiceResult<()> {
    match change {
        Change::Topic { name, .. } => cx.may_manage_topic(name.as_str()),
        _ => cx.may_administer(),
    }
}

/// Returns the action and the resource of a change, for the audit log.
fn audit_entry(change: &Change) -> (&'static str, String) {
    match change {
        Change::Topic { name, change, .. } => {
            let action = match **change {
                TopicChange::Create { .. } => "topic.create",
                TopicChange::Alter { .. } => "topic.alter",
                TopicChange::Delete { .. } => "topic.delete",
                TopicChange::AddReplica(_) => "topic.add_replica",
                TopicChange::RemoveReplica(_) => "topic.remove_replica",
                TopicChange::Reassign(_) => "topic.reassign",
                TopicChange::Unpin => "topic.unpin",
                TopicChange::CancelMoves => "topic.cancel_reassign",
                TopicChange::Elect { unclean: false, .. } => "topic.elect",
                TopicChange::Elect { unclean: true, .. } => "topic.elect_unclean",
            };
            (action, name.to_string())
        }
        Change::ForgetBroker(broker) => ("broker.forget", broker.to_string()),
        Change::StartRebalance => ("rebalance.start", "cluster".to_owned()),
        Change::CancelRebalance => ("rebalance.cancel", "cluster".to_owned()),
        Change::Drain(broker) => ("broker.drain", broker.to_string()),
        Change::CancelDrain(broker) => ("broker.cancel_drain", broker.to_string()),
        Change::SetGrant(name, _) => ("grant.set", name.clone()),
        Change::DeleteGrant(name) => ("grant.delete", name.clone()),
        Change::SetTenant(name, _) => ("tenant.set", name.clone()),
        Change::DeleteTenant(name) => ("tenant.delete", name.clone()),
        Change::RecordBackup(_) => ("backup.record", "cluster".to_owned()),
        Change::SetAccountKeys(_) => ("account_keys.set", "cluster".to_owned()),
    }
}

/// Returns whether nothing was changed and a retry may succeed.
fn is_transient(error: &ServiceError) -> bool {
    error.0.ambiguous == Some(false)
        && matches!(
            error.code(),
            ProblemCode::Unavailable | ProblemCode::BrokerUnreachable
        )
}

/// Converts an error to `OUTCOME_UNKNOWN`, for use once an attempt may have applied the change. The
/// failure of a later attempt does not undo an earlier one.
fn unknown(failed: ServiceError) -> ServiceError {
    if failed.code() == ProblemCode::OutcomeUnknown {
        return failed;
    }
    let detail = format!(
        "your change may have been applied despite this error: {}; check the current state, or repeat the \
         request",
        failed.0.detail
    );
    ServiceError::new(ProblemCode::OutcomeUnknown, detail)
}

pub(crate) fn named(name: String, place: &str) -> ServiceResult<TopicName> {
    TopicName::try_from(name).map_err(|error| invalid_name(&error, &[place, "name"]))
}

pub(crate) fn changeable(name: String, place: &str) -> ServiceResult<TopicName> {
    let name = named(name, place)?;
    if name.is_internal() {
        let msg = "names that start with __ are reserved for internal topics";
        return Err(ServiceError::field("value_error", &[place, "name"], msg));
    }
    Ok(name)
}

pub(crate) fn check_bounds(
    partitions: Option<u32>,
    rf: Option<u32>,
    min_isr: Option<u32>,
) -> ServiceResult<()> {
    let bounded = [
        ("partitions", partitions, PARTITIONS_MAX),
        ("replication_factor", rf, REPLICATION_FACTOR_MAX),
        ("min_isr", min_isr, REPLICATION_FACTOR_MAX),
    ];
    let faults: Vec<_> = bounded
        .into_iter()
        .filter(|(_, given, most)| given.is_some_and(|given| given < 1 || given > *most))
        .map(|(name, given, most)| FieldError {
            kind: if given == Some(0) {
                "greater_than_equal"
            } else {
                "less_than_equal"
            }
            .to_owned(),
            loc: vec!["body".to_owned(), name.to_owned()],
            msg: format!("this field must be a whole number from 1 to {most}"),
        })
        .collect();
    if faults.is_empty() {
        Ok(())
    } else {
        Err(ServiceError::fields(faults))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_may_have_been_done_is_never_answered_as_something_definite() {
        for failed in [
            unavailable("the controller is changing"),
            refusal(&Refusal::Overloaded),
            refusal(&Refusal::Unknown),
        ] {
            let told = unknown(failed);
            assert_eq!(
                (told.code(), told.0.status),
                (ProblemCode::OutcomeUnknown, 504)
            );
            assert_eq!(told.0.ambiguous, Some(true), "{told}");
        }
    }
}
