//! Changes to the cluster's metadata. Any broker accepts a change request and forwards it to the
//! controller, which decides whether to apply it. The broker responds to the client once the change
//! is committed and has reached its own copy of the metadata.

pub(crate) mod commands;
pub(crate) mod describe;
pub(crate) mod discard;
mod empty;
pub(crate) mod purge;
pub(crate) mod rebalance;
pub(crate) mod recovery;

use crate::auth::Principal;
use crate::service::Service;
use crate::service::access::tenants::{check_replica_counts, may_place};
use crate::service::context::Context;
use crate::service::error::{
    ServiceError, ServiceResult, invalid_name, refusal, topic_not_found, unavailable,
};
use crate::service::publish::validation::check_schema;
use crate::service::router::Operation;
use crate::service::router::attempts::{Attempts, Destination};
use crate::service::topics::Topic;
use commands::{command, repeatable};
use pubsub_core::access;
use pubsub_core::control::image::{Image, TopicEntry};
use pubsub_core::control::{self, Refusal};
use pubsub_core::feature::Feature;
use pubsub_core::ids::{At, BrokerId, GroupId, TopicId, TopicName};
use pubsub_core::limits::{PARTITIONS_MAX, REPLICATION_FACTOR_MAX};
use pubsub_core::mirror::wire::Action;
use pubsub_core::peer::request::Propose;
use pubsub_core::peer::{Applied, Change, TopicChange};
use pubsub_core::record::raises_record_limit;
use pubsub_core::wire::admin::{TopicCreation, TopicPatch};
use pubsub_core::wire::error::{FieldError, Problem, ProblemCode};
use pubsub_core::wire::formats::ValueFormat;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// A worker reports every few seconds, which would flood the audit log.
const MIRROR_REPORT: &str = "mirror.report";

/// How long a broker that receives forwarded changes waits to become the controller, if it is not
/// the controller yet. It probably soon will be, because the forwarding broker already considers it
/// the controller.
const FORWARDED_WAIT: Duration = Duration::from_millis(1_000);

/// How long a broker waits for the image that contains a committed change.
const COMMITTED_WAIT: Duration = Duration::from_secs(5);

/// The result of each change, in order.
type Results = Vec<ServiceResult<Applied>>;

/// Creates a topic that has no owner (no Kubernetes `Topic` resource manages it). Succeeds
/// without a change if the topic already exists with the same settings.
///
/// # Errors
/// Fails if the change was rejected or its outcome is unknown, as [`change`] does.
pub(crate) async fn create_topic(
    service: &Service,
    cx: &Context,
    request: TopicCreation,
    deadline: Instant,
) -> ServiceResult<Applied> {
    let creation = creation(request, None, false, "body")?;
    let (applied, _) = change(service, cx, creation, deadline).await?;
    Ok(applied)
}

/// Applies one change, and returns an image that contains it.
///
/// # Errors
/// Fails if the change was rejected, or if its outcome is unknown.
///
/// # Cancel safety
/// Dropping the future does not undo the change.
pub(crate) async fn change(
    service: &Service,
    cx: &Context,
    change: Change,
    deadline: Instant,
) -> ServiceResult<(Applied, Arc<Image>)> {
    let result = change_all(service, cx, &[change], deadline).await?.pop();
    let applied = result.unwrap_or_else(|| Err(refusal(&Refusal::Unknown)))?;

    let image = service.image().await?;
    Ok((applied, image))
}

/// Dry-runs a change against this broker's image, and returns the topic as it would be
/// afterwards. Nothing is changed.
///
/// # Errors
/// Fails if [`change`] would reject the change, judging by this broker's image.
pub(crate) async fn check_change(
    service: &Service,
    cx: &Context,
    change: &Change,
) -> ServiceResult<Option<Arc<TopicEntry>>> {
    permit(service, cx, change).await?;
    if let Some(feature) = required_feature(service, change) {
        service
            .await_level(feature, Instant::now() + COMMITTED_WAIT)
            .await;
    }

    let image = service.image().await?;
    let command = command(service, &image, change).await?;
    control::check(&image, &command).map_err(|refused| refusal(&refused))
}

/// Returns a topic that the caller is about to change. If the caller lacks the required grant,
/// the denial is written to the audit log under the name `action`.
///
/// # Errors
/// 401 or 403 if the caller is not authorized. 404 if the topic does not exist or is internal.
/// 503 if this broker cannot serve the request right now.
pub(crate) async fn topic_to_manage(
    service: &Service,
    cx: &Context,
    name: &str,
    action: &str,
) -> ServiceResult<Topic> {
    cx.audit_if_forbidden(action, name, cx.may_manage_topic(name))?;

    let topic = service.topic(cx, name).await?;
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
    service: &Service,
    cx: &Context,
    changes: &[Change],
    deadline: Instant,
) -> ServiceResult<Results> {
    let mut checked = Vec::with_capacity(changes.len());
    for change in changes {
        checked.push(permit(service, cx, change).await);
    }

    // If the check of any change failed with a transient error, fail the whole request so that
    // the client can retry it.
    let mut rejections = checked.iter().filter_map(|check| check.as_ref().err());
    if let Some(undecided) = rejections.find(|error| is_transient(error)) {
        return Err(undecided.clone());
    }

    let allowed: Vec<_> = changes
        .iter()
        .zip(&checked)
        .filter(|(_, check)| check.is_ok())
        .map(|(change, _)| change.clone())
        .collect();

    // Run the changes in a separate task, so that they are written to the audit log even if the
    // client disconnects.
    let service = service.clone();
    let cx = cx.clone();
    let audit_entries: Vec<_> = changes.iter().map(audit_entry).collect();
    let task = tokio::spawn(async move {
        let outcome = route(&service, &cx, &allowed, deadline).await;
        let results = merge_results(checked, &outcome);

        for (entry, result) in audit_entries.iter().zip(&results) {
            if entry.action != MIRROR_REPORT {
                cx.audit(entry.action, &entry.resource, result.as_ref().err());
            }
        }
        outcome.map(|_| results)
    });

    task.await
        .unwrap_or_else(|_| Err(refusal(&Refusal::Unknown)))
}

/// Validates and authorizes a change.
async fn permit(service: &Service, cx: &Context, change: &Change) -> ServiceResult<()> {
    validate(change)?;
    authorize(cx, change)?;
    may_place(service, cx, change)?;
    check_replica_counts(service, cx, change)?;

    let Some(schema) = value_settings(change).and_then(|it| it.schema.flatten()) else {
        return Ok(());
    };
    control::check_schema_size(&schema).map_err(|refused| refusal(&refused))?;
    // A restore or a mirror copies a stored schema, which an older release may have accepted.
    if matches!(change, Change::Mirror { .. }) {
        return Ok(());
    }
    Box::pin(check_schema(service, &schema)).await
}

/// Sends changes to the controller. Retries while no controller is available.
async fn route(
    service: &Service,
    cx: &Context,
    changes: &[Change],
    deadline: Instant,
) -> ServiceResult<Results> {
    if changes.is_empty() {
        return Ok(Vec::new());
    }

    let _waiting = service.quotas.admit_changes(cx, changes.len())?;

    // The first topics of a new cluster must not get the defaults of an older release.
    if changes.iter().any(may_create_topic) && service.broker.has_requested(Feature::Release0_6) {
        service.adopts(Feature::Release0_6).await;
    }

    // An older controller could not decode such a change.
    if changes.iter().any(names_legacy_format) {
        service
            .require_level(Feature::Release0_6, "the value_format legacy")
            .await?;
    }
    if changes.iter().any(declares_growth) {
        service
            .require_level(Feature::DeclaredGrowth, "the field grown")
            .await?;
    }
    let names_key_space = |change| settings_of(change).is_some_and(|it| it.key_space.is_some());
    if changes.iter().any(names_key_space) {
        service
            .require_level(Feature::Release0_6, "the field key_space")
            .await?;
    }
    let needs_new_retention = |change| needs_new_retention(service, change);
    if changes.iter().any(needs_new_retention) {
        service
            .require_level(Feature::Release0_6, "these retention settings")
            .await?;
    }
    if changes.iter().any(names_key_index) {
        service
            .require_level(Feature::KeyHistoryIndex, "the setting index_keys")
            .await?;
    }
    if changes.iter().any(names_sqs) {
        service
            .require_level(Feature::SqsQueues, "SQS queues")
            .await?;
    }
    if changes.iter().any(extends_sqs) {
        service
            .require_level(Feature::Release0_6, "this attribute or action of SQS")
            .await?;
    }
    if changes.iter().any(|it| value_settings(it).is_some()) {
        service
            .require_level(Feature::ValueFormats, "formats and validation")
            .await?;
    }
    if changes.iter().any(|it| retention_groups(it).is_some()) {
        service
            .require_level(Feature::GroupRetention, "the setting retention_groups")
            .await?;
    }

    let features = changes
        .iter()
        .filter_map(|change| required_feature(service, change));
    match features.max_by_key(|feature| feature.level()) {
        // An older controller would store the tenant without the quotas that it does not know.
        Some(feature @ Feature::ExtendedQuotas) => {
            service
                .require_level(feature, "quotas on groups, pools and replication factors")
                .await?;
        }
        Some(feature) => {
            service.await_level(feature, deadline).await;
        }
        None => {}
    }

    let retry_until = if cx.is_forwarded() {
        deadline.min(Instant::now() + FORWARDED_WAIT)
    } else {
        deadline
    };
    let mut attempts = Attempts::new(Destination::Controller);
    loop {
        attempts.require_contact(service)?;

        // Changes are forwarded one hop at most.
        let status = service.broker.status();
        let forward_to = status
            .controller
            .filter(|id| *id != service.id && !cx.is_forwarded());
        let attempt = match forward_to {
            _ if status.leading => propose(service, changes, deadline, &mut attempts).await,
            Some(controller) => forward(service, cx, controller, changes, deadline).await,
            None => Err(unavailable(
                "this broker does not know right now which broker is the cluster's controller",
            )),
        };

        let error = match attempt {
            Ok(results) => match &results[..] {
                // If the request has only one change, treat that change's error as the error of
                // the whole attempt, so that the retry logic below handles it.
                [Err(error)] if attempts.may_be_applied || is_transient(error) => error.clone(),
                _ => {
                    // Wait until this broker has the updated metadata, so that the client's
                    // next request sees the change.
                    let positions = results.iter().flatten().map(|applied| applied.at);
                    if let Some(newest) = positions.max() {
                        known_here(service, newest).await?;
                    }
                    let report = |it: ServiceResult<_>| it.map_err(|it| attempts.report(it));
                    return Ok(results.into_iter().map(report).collect());
                }
            },
            Err(error) => error,
        };

        if !is_transient(&error) {
            return Err(attempts.report(error));
        }
        attempts.pause(service, error, retry_until).await?;
    }
}

/// Returns the feature that the cluster must have enabled before it can store a change, or
/// `None` if the change needs no such feature.
fn required_feature(service: &Service, change: &Change) -> Option<Feature> {
    if value_settings(change).is_some() {
        return Some(Feature::ValueFormats);
    }
    if names_key_index(change) {
        return Some(Feature::KeyHistoryIndex);
    }
    if let Change::Topic { extras, .. } = change
        && extras
            .edits
            .keys()
            .any(|name| control::kafka_settings::is_newer(name))
    {
        return Some(Feature::NewerKafkaSettings);
    }
    if retention_groups(change).is_some() {
        return Some(Feature::GroupRetention);
    }
    if let Change::Topic { name, change, .. } = change
        && matches!(**change, TopicChange::Create { .. })
        && let Some(feature) = Feature::of_topic_name(name.as_str())
    {
        return Some(feature);
    }

    let (name, change) = match change {
        Change::Topic { extras, .. } if !extras.is_empty() => {
            return Some(Feature::TopicExtras);
        }
        Change::Topic { name, change, .. } => (name, &**change),
        Change::SetTenant(_, tenant) => return Some(control::tenant_feature(tenant)),
        Change::Mirror { .. } => return Some(Feature::Snapshots),
        Change::NoteRedrives(_) => return Some(Feature::Release0_6),
        Change::RecordBackup(_) => return Some(Feature::Backups),
        Change::DeleteTenant(_) => return None,
        Change::SetGrant(_, grant) => return Some(access::required_feature(grant)),
        Change::SetAccountKeys(_) => return Some(Feature::Grants),
        Change::StartRebalance => return Some(Feature::Rebalancing),
        Change::ForgetBroker(id) => {
            return service
                .broker
                .image()?
                .is_drained(*id)
                .then_some(Feature::Rebalancing);
        }
        Change::CancelRebalance => return None,
        Change::Drain(_) | Change::CancelDrain(_) | Change::DeleteGrant(_) => return None,
    };

    let partitions = || {
        let image = service.broker.image()?;
        let (_, topic) = image.topic_by_name(name)?;
        u32::try_from(topic.partitions.len()).ok()
    };
    match change {
        TopicChange::Create { request, .. } if raises_record_limit(request.max_record_bytes) => {
            Some(Feature::LargeRecords)
        }
        TopicChange::Alter { settings, .. }
            if raises_record_limit(settings.max_record_bytes.flatten()) =>
        {
            Some(Feature::LargeRecords)
        }
        // These changes place replicas or leaders manually. They work without
        // `Feature::Rebalancing`, but only with it can the metadata record the placement as
        // manual. So require the feature only if the cluster can enable it immediately. That is
        // the case if all brokers are alive and support it, and no upgrade might still be
        // rolled back.
        TopicChange::Reassign(_)
        | TopicChange::AddReplica(_)
        | TopicChange::RemoveReplica(_)
        | TopicChange::Elect {
            broker: Some(_),
            unclean: false,
            ..
        } => service
            .broker
            .image()?
            .can_reach_at_once(Feature::Rebalancing)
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

/// Sends changes to the controller. The request includes the caller's principal, so that the
/// controller can authorize the changes again.
async fn forward(
    service: &Service,
    cx: &Context,
    controller: BrokerId,
    changes: &[Change],
    deadline: Instant,
) -> ServiceResult<Results> {
    // Give the controller a slightly shorter timeout than this broker uses. The controller's
    // error is more precise than a local timeout, and the margin lets that error arrive in
    // time.
    let timeout = deadline.saturating_duration_since(Instant::now());
    let margin = (timeout / 10).min(Duration::from_millis(200));
    let controller_timeout = timeout.saturating_sub(margin);

    let request = Propose {
        changes: changes.to_vec(),
        principal: cx.principal.identity().cloned(),
        timeout_ms: u64::try_from(controller_timeout.as_millis()).unwrap_or(u64::MAX),
    };
    let results = service.ask_other(controller, request, timeout).await?;

    let results = results
        .into_iter()
        .map(|result| result.map_err(ServiceError));
    Ok(results.collect())
}

/// Proposes changes as the controller. Sets `may_be_applied` if the outcome is unknown and the
/// changes are safe to propose again.
async fn propose(
    service: &Service,
    changes: &[Change],
    deadline: Instant,
    attempts: &mut Attempts,
) -> ServiceResult<Results> {
    let image = service.image().await?;
    let mut commands = Vec::with_capacity(changes.len());
    for change in changes {
        commands.push(command(service, &image, change).await);
    }

    // Propose only the commands that were built successfully. If building a command failed,
    // only that change fails.
    let proposed: Vec<_> = commands.iter().flatten().cloned().collect();
    let can_repeat = proposed.iter().all(repeatable);
    let count = proposed.len();
    let outcomes = if count == 0 {
        Vec::new()
    } else {
        let control = &service.control;
        let decided = tokio::time::timeout_at(deadline, control.propose_all(proposed)).await;
        decided.unwrap_or_else(|_| vec![Err(Refusal::Unknown); count])
    };

    // An unknown outcome and the loss of the controller role both affect the whole attempt, not
    // just one change. Return them as errors that make the caller retry.
    let refusals = || outcomes.iter().filter_map(|outcome| outcome.as_ref().err());
    if can_repeat && refusals().any(|refused| matches!(refused, Refusal::Unknown)) {
        attempts.may_be_applied = true;
        return Err(unavailable("the controller is changing"));
    }
    let deposed = refusals().find(|refused| matches!(refused, Refusal::NotController { .. }));
    if let Some(deposed) = deposed {
        attempts.may_be_applied |= outcomes.iter().any(Result::is_ok);
        return Err(refusal(deposed));
    }

    // There is one outcome for each command that was proposed, in the same order.
    let mut outcomes = outcomes.into_iter();
    let results = commands.into_iter().zip(changes).map(|(command, change)| {
        command?;
        let outcome = outcomes.next().unwrap_or(Err(Refusal::Unknown));
        let committed = outcome.map_err(|refused| refusal(&refused))?;

        Ok(Applied {
            at: committed.at,
            topic: committed.topic,
            created: creates_topic(change, committed.topic),
        })
    });
    Ok(results.collect())
}

/// Waits until this broker's image (its copy of the cluster metadata) has reached version `at`,
/// and returns that image.
///
/// # Errors
/// `OUTCOME_UNKNOWN` if the image does not arrive in time.
pub(super) async fn known_here(service: &Service, at: At) -> ServiceResult<Arc<Image>> {
    let detail = "your change was saved, but this broker has not received the updated cluster metadata \
        yet";
    let image = service
        .image_where(Instant::now() + COMMITTED_WAIT, |image| image.at >= at)
        .await;
    image.ok_or_else(|| ServiceError::new(ProblemCode::OutcomeUnknown, detail))
}

/// Returns one result for each change. `checked` has each change's validation result. `outcome` has
/// results only for the changes that passed validation.
fn merge_results(checked: Vec<ServiceResult<()>>, outcome: &ServiceResult<Results>) -> Results {
    let mut routed = outcome.iter().flatten();

    let results = checked.into_iter().map(|check| {
        check?;
        match (routed.next(), outcome) {
            (Some(result), _) => result.clone(),
            (None, Err(error)) => Err(error.clone()),
            (None, Ok(_)) => Err(refusal(&Refusal::Unknown)),
        }
    });
    results.collect()
}

/// Returns whether `change` created `topic`. Each creation request generates a new topic id, so the
/// ids differ if the topic existed before the request.
fn creates_topic(change: &Change, topic: TopicId) -> bool {
    let Change::Topic { change, .. } = change else {
        return false;
    };
    matches!(**change, TopicChange::Create { id, .. } if id == topic)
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
    let create = TopicChange::Create {
        request,
        id: TopicId(uuid::Uuid::new_v4()),
        take_ownership,
    };
    Ok(Change::topic(name, owner_uid, create))
}

fn validate(change: &Change) -> ServiceResult<()> {
    let queue = settings_of(change).and_then(|settings| settings.sqs?);
    let Change::Topic {
        name,
        change,
        extras,
        ..
    } = change
    else {
        return Ok(());
    };
    // A task names the principal as which it runs, so only the SQS API may write one.
    if extras.only_queue.is_none() && queue.is_some_and(|queue| queue.has_private_state()) {
        let detail = "sqs has a field that only brokers may set";
        return Err(ServiceError::new(ProblemCode::ValidationFailed, detail));
    }

    match &**change {
        TopicChange::Create { request, .. } => check_creation(request)?,
        TopicChange::Alter { settings, .. } => check_alteration(settings)?,
        TopicChange::Elect { .. } | TopicChange::Unpin => return Ok(()),
        _ => {}
    }
    changeable(name.to_string(), "path").map(drop)
}

fn authorize(cx: &Context, change: &Change) -> ServiceResult<()> {
    match change {
        Change::Topic { name, .. } => cx.may_manage_topic(name.as_str())?,
        _ => cx.may_administer()?,
    }

    // The log start would reveal the progress of these groups.
    retention_groups(change)
        .into_iter()
        .flatten()
        .try_for_each(|group| cx.may_describe_group(group.as_str()))
}

/// Returns the value that a change gives to a topic's `retention_groups`, if it has one.
fn retention_groups(change: &Change) -> Option<&BTreeSet<GroupId>> {
    let Change::Topic { change, .. } = change else {
        return None;
    };
    match &**change {
        TopicChange::Create { request, .. } => request.retention_groups.as_ref(),
        TopicChange::Alter { settings, .. } => settings.retention_groups.as_ref(),
        _ => None,
    }
}

fn may_create_topic(change: &Change) -> bool {
    match change {
        Change::Topic { change, .. } => matches!(**change, TopicChange::Create { .. }),
        Change::Mirror { change, .. } => matches!(change.action, Action::Follow(_)),
        _ => false,
    }
}

fn names_legacy_format(change: &Change) -> bool {
    matches!(change, Change::Topic { .. })
        && settings_of(change).is_some_and(|it| it.value_format == Some(ValueFormat::Legacy))
}

fn declares_growth(change: &Change) -> bool {
    let Change::Topic { change, .. } = change else {
        return false;
    };
    matches!(&**change, TopicChange::Alter { settings, .. } if settings.grown)
}

/// Returns whether a change has retention settings that an older controller would refuse or drop. It
/// would also let a topic's first retention groups delete all that they have finished.
fn needs_new_retention(service: &Service, change: &Change) -> bool {
    let Some(settings) = settings_of(change) else {
        return false;
    };
    let Change::Topic { name, .. } = change else {
        // A mirror's settings are sent as they are stored, without those that are off.
        return [settings.keep_finished, settings.follow_source_retention].contains(&Some(true));
    };

    let has_groups = service.current_image().is_some_and(|image| {
        let topic = image.topic_by_name(name);
        topic.is_some_and(|(_, entry)| !entry.config.retention_groups.is_empty())
    });
    let gains_groups = !has_groups && settings.retention_groups.is_some_and(|it| !it.is_empty());
    gains_groups || settings.keep_finished.is_some() || settings.follow_source_retention.is_some()
}

/// Returns whether a change has the setting `index_keys`.
fn names_key_index(change: &Change) -> bool {
    match change {
        Change::Topic { change, .. } => match &**change {
            TopicChange::Create { request, .. } => request.index_keys.is_some(),
            TopicChange::Alter { settings, .. } => settings.index_keys.is_some(),
            _ => false,
        },
        Change::Mirror { change, .. } => match &change.action {
            Action::Follow(follow) => follow.settings.config.index_keys,
            Action::Update { settings, .. } => settings.config.index_keys,
            _ => false,
        },
        _ => false,
    }
}

/// Returns whether a change has the setting `sqs`.
fn names_sqs(change: &Change) -> bool {
    settings_of(change).is_some_and(|settings| settings.sqs.is_some())
}

/// Returns whether a change has a setting `sqs` that brokers before 0.6.0 refuse.
fn extends_sqs(change: &Change) -> bool {
    let queue = settings_of(change).and_then(|settings| settings.sqs?);
    queue.is_some_and(|queue| queue.is_extended())
}

/// Returns the settings of a change, if they have a format, validation or a schema.
fn value_settings(change: &Change) -> Option<TopicPatch> {
    settings_of(change).filter(TopicPatch::describes_values)
}

fn settings_of(change: &Change) -> Option<TopicPatch> {
    let settings = match change {
        Change::Topic { change, .. } => match &**change {
            TopicChange::Create { request, .. } => request.settings(),
            TopicChange::Alter { settings, .. } => settings.clone(),
            _ => return None,
        },
        Change::Mirror { change, .. } => match &change.action {
            Action::Follow(follow) => TopicPatch::like(&follow.settings.config.clone().into()),
            Action::Update { settings, .. } => TopicPatch::like(&settings.config.clone().into()),
            _ => return None,
        },
        _ => return None,
    };
    Some(settings)
}

/// What the audit log records about a change.
struct AuditEntry {
    action: &'static str,
    resource: String,
}

fn audit_entry(change: &Change) -> AuditEntry {
    let (action, resource) = match change {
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
        Change::Mirror { change, .. } => {
            let action = match change.action {
                Action::Follow(_) => "mirror.follow",
                Action::Update { .. } => "mirror.update",
                Action::Report { .. } => MIRROR_REPORT,
                Action::StopConsumers | Action::Freeze => "topic.freeze",
                Action::Unfreeze | Action::Release => "topic.unfreeze",
                Action::Promote { .. } => "mirror.promote",
            };
            (action, change.topic.to_string())
        }
        Change::NoteRedrives(topic) => ("topic.note_redrives", topic.0.to_string()),
        Change::RecordBackup(_) => ("backup.record", "cluster".to_owned()),
        Change::SetAccountKeys(_) => ("account_keys.set", "cluster".to_owned()),
    };
    AuditEntry { action, resource }
}

/// Returns whether an error is temporary: the failed attempt definitely changed nothing, and a
/// retry may succeed.
fn is_transient(error: &ServiceError) -> bool {
    error.0.ambiguous == Some(false)
        && matches!(
            error.code(),
            ProblemCode::Unavailable | ProblemCode::BrokerUnreachable
        )
}

pub(crate) fn named(name: String, place: &str) -> ServiceResult<TopicName> {
    TopicName::try_from(name).map_err(|error| invalid_name(&error, &[place, "name"]))
}

pub(crate) fn changeable(name: String, place: &str) -> ServiceResult<TopicName> {
    let name = named(name, place)?;
    if name.is_internal() {
        let msg = "this name is reserved for an internal topic";
        return Err(ServiceError::field("value_error", &[place, "name"], msg));
    }
    Ok(name)
}

pub(crate) fn check_creation(request: &TopicCreation) -> ServiceResult<()> {
    check_owner_size(request.owner.as_ref())?;
    check_bounds(
        request.partitions,
        request.replication_factor,
        request.min_isr,
    )
}

/// Like [`check_creation`], for a change of settings.
pub(in crate::service) fn check_alteration(settings: &TopicPatch) -> ServiceResult<()> {
    check_owner_size(settings.owner.as_ref().and_then(Option::as_ref))?;
    check_bounds(
        settings.partitions,
        settings.replication_factor,
        settings.min_isr,
    )
}

/// The controller checks this too, but by then the settings have been copied several times.
fn check_owner_size(owner: Option<&serde_json::Value>) -> ServiceResult<()> {
    let checked = owner.map_or(Ok(()), control::check_owner_size);
    checked.map_err(|refused| refusal(&refused))
}

fn check_bounds(
    partitions: Option<u32>,
    replication_factor: Option<u32>,
    min_isr: Option<u32>,
) -> ServiceResult<()> {
    let bounded = [
        ("partitions", partitions, PARTITIONS_MAX),
        (
            "replication_factor",
            replication_factor,
            REPLICATION_FACTOR_MAX,
        ),
        ("min_isr", min_isr, REPLICATION_FACTOR_MAX),
    ];

    let mut errors = Vec::new();
    for (name, given, max) in bounded {
        let kind = match given {
            Some(0) => "greater_than_equal",
            Some(given) if given > max => "less_than_equal",
            Some(_) | None => continue,
        };
        errors.push(FieldError {
            kind: kind.to_owned(),
            loc: vec!["body".to_owned(), name.to_owned()],
            msg: format!("this field must be a whole number from 1 to {max}"),
        });
    }

    if errors.is_empty() {
        Ok(())
    } else {
        Err(ServiceError::fields(errors))
    }
}

impl Operation for Propose {
    /// The result of each change, in order.
    type Reply = Vec<Result<Applied, Box<Problem>>>;

    async fn run(self, service: &Service) -> ServiceResult<Self::Reply> {
        let caller = self.principal.map(|it| service.access().on_behalf_of(it));
        let cx = Context::of_peer(caller.unwrap_or(Principal::System));
        let deadline = Instant::now() + Duration::from_millis(self.timeout_ms);

        let results = change_all(service, &cx, &self.changes, deadline).await?;
        let results = results.into_iter().map(|it| it.map_err(|error| error.0));
        Ok(results.collect())
    }
}
