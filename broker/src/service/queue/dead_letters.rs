//! Determines the dead-letter topic of a queue, and whether it can be written.

use crate::service::Service;
use crate::service::admin::create_topic;
use crate::service::context::{Context, SYSTEM};
use crate::service::error::{ServiceError, ServiceResult};
use crate::service::topics::Topic;
use pubsub_core::access::{Action, DEAD_LETTERS, Identity, What};
use pubsub_core::control::image::{Image, TopicEntry};
use pubsub_core::control::{bounded_replication_factor, check_partition_quota};
use pubsub_core::describe;
use pubsub_core::feature::Feature;
use pubsub_core::group::work::{DeadLetters, WorkingOn};
use pubsub_core::ids::{GroupId, TopicName};
use pubsub_core::limits::TOPIC_NAME_BYTES_MAX;
use pubsub_core::wire::admin::TopicCreation;
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::formats::{Validation, ValueFormat};
use pubsub_core::wire::sqs::SqsQueue;
use pubsub_core::wire::work::{WorkSettings, WorkStatus};
use std::ops::Range;
use std::time::Duration;
use tokio::time::Instant;

/// How long the creation of a dead-letter topic may take.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum size of a principal that an administrator names, as JSON. It is stored in the
/// coordinator's log, and a user's list of groups has no bound of its own.
const PRINCIPAL_BYTES_MAX: usize = 64 << 10;

/// Handles the case that the topic `name` was not found. If `name` is the default dead-letter topic
/// of an existing topic, this function creates and returns the dead-letter topic. A worker can
/// therefore wait on a dead-letter topic before the first record is dead-lettered.
///
/// # Errors
/// Returns the error `missing` for any other name.
pub(crate) async fn create_if_expected(
    service: &Service,
    name: &str,
    missing: ServiceError,
) -> ServiceResult<Topic> {
    // Dead letters are never dead-lettered again, so a dead-letter topic does not get a dead-letter
    // topic of its own.
    let Some(of) = name
        .strip_suffix(DEAD_LETTERS)
        .filter(|of| !of.ends_with(DEAD_LETTERS))
    else {
        return Err(missing);
    };
    match service.topic(&SYSTEM, of).await {
        Ok(source) => dead_letter_topic(service, &source, None).await,
        Err(_) => Err(missing),
    }
}

/// Checks that a dead-letter topic is available for a group's permanently failed records. Without a
/// dead-letter topic, those records would stay unacknowledged forever.
///
/// # Errors
/// Fails if the name of the default dead-letter topic would be too long, and the group has not
/// configured another topic.
pub(crate) async fn require_destination(
    service: &Service,
    topic: &Topic,
    group: &GroupId,
) -> ServiceResult<()> {
    let name = topic.name.as_str();
    // The default dead-letter topic can be used if its name is short enough. A dead-letter topic
    // needs no dead-letter topic of its own, because its records are never dead-lettered again.
    if name.len() + DEAD_LETTERS.len() <= TOPIC_NAME_BYTES_MAX || name.ends_with(DEAD_LETTERS) {
        return Ok(());
    }

    let description = service.find_group(group).await?.unwrap_or_default();
    let mut queues = description.working_on.iter();
    if queues.any(|one| one.topic == topic.id && one.settings.dead_letter_topic.is_some()) {
        return Ok(());
    }

    let msg = format!(
        "the topic name is too long to add the dead-letter suffix {DEAD_LETTERS}: set dead_letter_topic with PATCH /groups/{group}"
    );
    Err(ServiceError::field("value_error", &["body", "topic"], msg))
}

/// Returns the dead-letter topic of `source`, and creates it if necessary. `named` overrides the
/// default name `<source>.dead`.
pub(crate) async fn dead_letter_topic(
    service: &Service,
    source: &Topic,
    named: Option<&TopicName>,
) -> ServiceResult<Topic> {
    let name = source.dead_letter_name(named);
    match service.topic(&SYSTEM, &name).await {
        Err(error) if error.code() == ProblemCode::TopicNotFound => {
            let config = &source.entry.config;
            let image = service.image().await?;
            let factor = bounded_replication_factor(&image, &name, config.replication_factor);
            let mut request = TopicCreation::named(name.clone())
                .with_partitions(Some(source.partitions()))
                .with_replication_factor(Some(factor))
                .with_max_record_bytes(
                    config
                        .max_record_bytes
                        .filter(|_| config.allows_large_records()),
                );
            // Below this level, a topic without a format gets `legacy` anyway.
            let may_name_legacy = image.has(Feature::Release0_6);
            request.value_format =
                Some(config.value_format).filter(|it| may_name_legacy || !it.is_default());
            request.key_format = Some(config.key_format).filter(|it| !it.is_default());

            let is_named = name.strip_suffix(DEAD_LETTERS) != Some(source.name.as_str());
            let source_queue = config.sqs.as_ref();
            if is_named && source_queue.is_some_and(|it| it.created_ms.is_some()) {
                // The target of a redrive policy was deleted. SQS clients must see its successor.
                let mut queue = SqsQueue::default();
                queue.created_ms = Some(crate::clock::trusted_ms());
                request = request
                    .with_partitions(Some(1))
                    .with_value_format(Some(ValueFormat::Text))
                    .with_max_record_bytes(config.max_record_bytes)
                    .with_sqs(Some(queue.into()));
            } else if image.has(Feature::Release0_6) {
                request.follow_source_retention = Some(true);
            }
            create_topic(service, &SYSTEM, request, Instant::now() + TIMEOUT).await?;
            service.topic(&SYSTEM, &name).await
        }
        found => found,
    }
}

/// Authorizes a request's choice of the dead-letter topic, `destination`. Returns the principal to
/// store with that setting, whose grants authorize each later write of dead letters.
pub(in crate::service) fn principal_to_store(
    cx: &Context,
    group: &GroupId,
    request: &WorkSettings,
    destination: Option<&DeadLetters>,
) -> ServiceResult<Option<Identity>> {
    let invalid =
        |msg: String| ServiceError::field("value_error", &["body", "dead_letter_principal"], msg);
    let named = request.dead_letter_principal.as_ref();
    let to = match destination {
        Some(DeadLetters::Named(to)) => to.as_str(),
        Some(DeadLetters::Usual) | None if named.is_none() => return Ok(None),
        Some(DeadLetters::Usual) | None => {
            let msg = "this field requires a topic name in dead_letter_topic";
            return Err(invalid(msg.to_owned()));
        }
    };

    // The grants of another principal are not checked now, because a restore creates grants last.
    if let Some(other) = named.filter(|named| !is_caller(cx, named)) {
        cx.may_administer()?;
        if serde_json::to_vec(other).expect("plain data").len() > PRINCIPAL_BYTES_MAX {
            let msg = format!("the principal can have at most {PRINCIPAL_BYTES_MAX} bytes");
            return Err(invalid(msg));
        }
        return Ok(Some(other.clone()));
    }

    // Naming the default topic needs no grant. If the caller lacks the grant, no principal is
    // stored, so the caller gains no access.
    let is_default = to.strip_suffix(DEAD_LETTERS) == Some(request.topic.as_str());
    match may_redirect(cx, &request.topic, group, to) {
        Ok(()) => Ok(cx.principal.to_store()),
        Err(_) if is_default => Ok(None),
        Err(denied) => Err(denied),
    }
}

fn is_caller(cx: &Context, named: &Identity) -> bool {
    let caller = cx.principal.identity();
    caller.is_some_and(|caller| caller.is_same_principal(named))
}

/// Checks that the caller may copy a group's failed records to the topic `to`. The caller needs
/// permission to consume `topic` in that group, and to publish to `to`.
fn may_redirect(cx: &Context, topic: &str, group: &GroupId, to: &str) -> ServiceResult<()> {
    cx.may_publish(to)?;
    cx.may_consume(topic, Some(group))
}

/// Checks that a group's dead letters may be written now. `named` is the configured dead-letter
/// topic, if any, and `principal` is the caller that configured it.
///
/// Writing to the default topic `<topic>.dead` normally needs no grant. In two cases, `principal`
/// needs permission to consume the queue and to publish to the dead-letter topic:
///
/// - The dead-letter topic is not the default.
/// - The default topic is compacted, so a dead letter could replace a record with the same key.
///
/// `principal` is `None` if the settings were stored by release 0.2.0, or while authentication was
/// off. The first case is then allowed, and the second is rejected.
pub(crate) fn authorize(
    service: &Service,
    topic: &TopicName,
    group: &GroupId,
    named: Option<&TopicName>,
    principal: Option<&Identity>,
) -> ServiceResult<()> {
    authorize_showing(service, topic, group, named, principal, principal)
}

/// Like [`authorize`], but the error names the principal only if it is also given as `shown`.
fn authorize_showing(
    service: &Service,
    topic: &TopicName,
    group: &GroupId,
    named: Option<&TopicName>,
    principal: Option<&Identity>,
    shown: Option<&Identity>,
) -> ServiceResult<()> {
    let default = format!("{topic}{DEAD_LETTERS}");
    let to = named.map_or(default.as_str(), TopicName::as_str);
    if !service.access().requires_token() || (to == default && !is_compacted(service, to)) {
        return Ok(());
    }

    let reason = match principal {
        Some(subject) => {
            let cx = Context::new(
                service.access().on_behalf_of(subject.clone()),
                "internal",
                None,
            );
            match may_redirect(&cx, topic.as_str(), group, to) {
                Ok(()) => return Ok(()),
                Err(undecided) if undecided.code() == ProblemCode::Unavailable => {
                    return Err(undecided);
                }
                Err(_) => {
                    let name = shown.map(|it| format!(" ({it})")).unwrap_or_default();
                    format!(
                        "the account that chose this dead-letter topic{name} is no longer allowed to \
                         publish to it, or is no longer allowed to read the queue"
                    )
                }
            }
        }
        None if to == default => {
            "that topic is compacted, so dead letters would overwrite its records".to_owned()
        }
        None => return Ok(()),
    };

    let detail = format!(
        "dead letters cannot be written to topic {to}: {reason}; set the group's dead_letter_topic, using a \
         token that is allowed to publish to the topic you choose"
    );
    Err(ServiceError::new(ProblemCode::Forbidden, detail))
}

fn is_compacted(service: &Service, name: &str) -> bool {
    let Some(image) = service.broker.image() else {
        return false;
    };
    let Ok(name) = TopicName::try_from(name) else {
        return false;
    };
    image
        .topic_by_name(&name)
        .is_some_and(|(_, entry)| entry.config.compact)
}

/// Returns a queue's settings and counts. If dead letters cannot currently be written, the result
/// includes the reason. Returns `None` if the queue's topic has been deleted.
pub(in crate::service) fn work_status(
    service: &Service,
    cx: &Context,
    image: &Image,
    group: &GroupId,
    working_on: &WorkingOn,
) -> Option<WorkStatus> {
    let topic = &image.topics.get(&working_on.topic)?.name;
    let settings = &working_on.settings;
    let mut status = describe::work_status(topic.to_string(), working_on);

    // Who holds which permission is part of the grants, which only administrators may see.
    let principal = settings.dead_letter_principal.as_ref();
    let shown = principal.filter(|_| cx.principal.holds(Action::Manage, What::Cluster));
    status.dead_letter_principal = shown.cloned();

    if cx.lists_topic(&status.dead_letter_topic) {
        let name = TopicName::try_from(status.dead_letter_topic.as_str()).ok();
        let destination = name.and_then(|name| Some(image.topic_by_name(&name)?.0));
        let retention_ms = destination.and_then(|id| image.topics.get(&id)?.config.retention_ms);
        status.dead_letter_retention_ms = Some(retention_ms.unwrap_or(0));
    }

    let allowed = authorize_showing(
        service,
        topic,
        group,
        settings.dead_letter_topic.as_ref(),
        principal,
        shown,
    );
    status.dead_letter_error = allowed
        .err()
        .filter(|error| error.code() == ProblemCode::Forbidden)
        .map(|error| error.0.detail.to_string())
        .or_else(|| queue_obstacle(service, image, group, working_on));
    Some(status)
}

/// Returns the [`obstacle`] for any of a queue's partitions.
fn queue_obstacle(
    service: &Service,
    image: &Image,
    group: &GroupId,
    working_on: &WorkingOn,
) -> Option<String> {
    let source = Topic::of(image, working_on.topic)?;
    let named = working_on.settings.dead_letter_topic.as_ref();

    // Dead letters are never dead-lettered again, so such a queue rarely needs a destination.
    if named.is_none() && source.name.as_str().ends_with(DEAD_LETTERS) {
        return None;
    }
    obstacle(service, &source, group, named, 0..source.partitions())
}

/// Returns an explanation if a quota, validation or an outage prevents writing the dead letters of these
/// `partitions` of `source`. It uses only what this broker already knows.
pub(crate) fn obstacle(
    service: &Service,
    source: &Topic,
    group: &GroupId,
    named: Option<&TopicName>,
    partitions: Range<u32>,
) -> Option<String> {
    let image = service.current_image()?;
    let to = match named {
        Some(named) => named.clone(),
        None => TopicName::try_from(format!("{}{DEAD_LETTERS}", source.name)).ok()?,
    };

    let reason = over_quota(service, &image, &to, group).or_else(|| {
        let Some((_, destination)) = image.topic_by_name(&to) else {
            let refusal = check_partition_quota(&image, to.as_str(), source.partitions()).err()?;
            return Some(refusal.to_string());
        };
        if destination.config.validation == Validation::Enforce {
            return Some(format!(
                "topic {to} enforces validation, which failed jobs may not pass: set its validation \
                 to report or off, or choose another dead_letter_topic"
            ));
        }
        outage(&image, destination, partitions)
    })?;
    Some(format!("dead letters cannot be written: {reason}"))
}

/// Returns an explanation if the storage quota of the owner of `to` has no space for the group's
/// dead letters, or if that is not known yet.
fn over_quota(service: &Service, image: &Image, to: &TopicName, group: &GroupId) -> Option<String> {
    if service.quotas.dead_letters_await_usage(to.as_str(), group) {
        return Some(format!(
            "the brokers are still counting the stored bytes of the tenant that owns topic {to}"
        ));
    }

    let exceeded = service.quotas.dead_letter_limit(to.as_str(), group)?;
    let group_tenant = image.tenants.of(group.as_str());
    if group_tenant.is_some_and(|(name, _)| name == exceeded.tenant) {
        return Some(format!("{exceeded}, and stores twice that or more"));
    }

    Some(format!(
        "{exceeded}; that tenant owns topic {to} but not this group: set the group's dead_letter_topic \
         to a topic of your own"
    ))
}

/// Returns an explanation if `destination` cannot accept the dead letters of one of the source's
/// `partitions`.
fn outage(image: &Image, destination: &TopicEntry, mut partitions: Range<u32>) -> Option<String> {
    let name = &destination.name;
    partitions.find_map(|source| {
        let partition = source as usize % destination.partitions.len().max(1);
        let entry = destination.partitions.get(partition)?;
        if entry.leader.is_none() {
            return Some(format!(
                "partition {partition} of topic {name} is offline, because it has no leader"
            ));
        }

        let alive = image.count_alive(&entry.isr);
        let needed = entry.floor(&destination.config) as usize;
        (alive < needed).then(|| {
            format!(
                "partition {partition} of topic {name} has {alive} live in-sync replicas, and needs {needed}"
            )
        })
    })
}
