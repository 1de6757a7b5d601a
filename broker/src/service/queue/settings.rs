//! The settings of a group's queue on a topic.

mod defaults;

use super::dead_letter_retention::RetentionChange;
use super::{no_result, within};
use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::{ServiceError, ServiceResult, invalid_name};
use crate::service::groups::coordinator::coordinator_deadline;
use crate::service::queue::dead_letters::{principal_to_store, work_status};
use crate::service::read::offsets::ends_of;
use crate::service::topics::Topic;
use pubsub_core::access::Identity;
use pubsub_core::feature::Feature;
use pubsub_core::group::requests;
use pubsub_core::group::work::warnings::{self, Before};
use pubsub_core::group::work::{Begin, Condition, DeadLetters, Lookback, SettingsChange};
use pubsub_core::ids::{GroupId, TopicName};
use pubsub_core::limits::{WORK_CONDITION_BYTES_MAX, WORK_CONDITIONS_MAX};
use pubsub_core::selector::Selector;
use pubsub_core::sqs;
use pubsub_core::wire::work::{BeginAt, WorkSettings, WorkStatus};

/// Changes a group's settings for a topic or a selector, and returns them with any warnings.
pub(crate) async fn configure(
    service: &Service,
    cx: &Context,
    group: GroupId,
    request: WorkSettings,
) -> ServiceResult<WorkStatus> {
    let configuration = async {
        cx.may_manage_group(group.as_str())?;
        if request.from_duration.is_some() && !(request.topic == "*" && request.defaults_only) {
            return Err(invalid_duration(
                "this setting needs the topic * and defaults_only",
            ));
        }
        if Selector::is_meant(&request.topic) || request.defaults_only {
            return defaults::configure(service, cx, &group, &request).await;
        }

        let mut change = change(&request)?;
        cx.may_configure(&request.topic, &change)?;
        change.dead_letter_principal =
            principal_to_store(cx, &group, &request, change.dead_letter_topic.as_ref())?;
        let topic = service.user_topic(cx, &request.topic).await?;
        if sqs::breaks_order(&topic.entry, &group, &change) {
            let msg = "the group of an SQS FIFO queue must be ordered";
            return Err(ServiceError::field(
                "value_error",
                &["body", "ordered"],
                msg,
            ));
        }
        require_levels(service, &request).await?;
        if request.from == Some(BeginAt::Latest) {
            change.begin = Some(Begin::Ends(ends_of(service, &topic).await?));
        }

        let retention = match request.dead_letter_retention_ms {
            Some(ms) => {
                let chosen = change.dead_letter_topic.as_ref();
                Some(RetentionChange::prepare(service, cx, &group, &topic, chosen, ms).await?)
            }
            None => None,
        };

        let mut of_change = prepare(service, &group, &topic, &change).await?;
        let configure = requests::configure(group.clone(), topic.id, change);
        service
            .change_group(cx, "group.configure", &group, configure)
            .await?;
        if let Some(retention) = retention {
            of_change.extend(retention.warning());
            retention.apply(service, cx).await?;
        }

        let description = service.describe_group(&group).await?;
        let image = service.image().await?;
        let working_on = description
            .working_on
            .iter()
            .find(|working_on| working_on.topic == topic.id);
        let status =
            working_on.and_then(|working_on| work_status(service, cx, &image, &group, working_on));
        status.ok_or_else(no_result).map(|mut status| {
            status.warnings.extend(of_change);
            status
        })
    };
    cx.audit_if_forbidden("group.configure", group.as_str(), configuration.await)
}

/// Checks that every broker that can be the coordinator knows the requested settings.
pub(in crate::service) async fn require_levels(
    service: &Service,
    request: &WorkSettings,
) -> ServiceResult<()> {
    service.allow_queues().await?;

    if let Some(principal) = &request.dead_letter_principal {
        let feature = match principal {
            Identity::Certificate(_) => Feature::ClientCertificates,
            _ => Feature::Backups,
        };
        service
            .require_level(feature, "the setting dead_letter_principal")
            .await?;
    }
    for (name, level) in request.levels() {
        service
            .require_level(Feature::QueueSetting(level), &format!("the setting {name}"))
            .await?;
    }
    Ok(())
}

/// Compares a change with the group's current state. Requests the feature level that the change
/// should have, and returns the warnings about the change.
async fn prepare(
    service: &Service,
    group: &GroupId,
    topic: &Topic,
    change: &SettingsChange,
) -> ServiceResult<Vec<String>> {
    let description = service.find_group(group).await?;
    let before = Before::of(description.as_ref(), topic.id);
    let mut found = warnings::of_change(before, change);

    // Jobs keep the timeout that their workers received. A new coordinator knows that timeout only
    // if the feature level lets it be logged, but the change must succeed without that level too.
    let lowers_timeout = before
        .queue
        .zip(change.ack_wait_ms)
        .is_some_and(|(queue, ms)| queue.is_at_work() && ms < queue.settings.ack_wait_ms);
    let feature = Feature::ExtendedJobControl;
    if lowers_timeout && !service.await_level(feature, coordinator_deadline()).await {
        found.push(format!(
            "until the cluster reaches feature level {}, a broker restart gives jobs in flight the \
             shorter timeout, so they can be delivered twice",
            feature.level()
        ));
    }

    if let Some(DeadLetters::Named(name)) = &change.dead_letter_topic
        && service.image().await?.topic_by_name(name).is_none()
    {
        found.push(format!("the dead-letter topic {name} does not exist yet"));
    }
    Ok(found)
}

pub(in crate::service) fn change(request: &WorkSettings) -> ServiceResult<SettingsChange> {
    let fault =
        |name: &str, msg: String| Err(ServiceError::field("value_error", &["body", name], msg));
    for (name, number, allowed) in request.numbers() {
        within(name, number, allowed)?;
    }
    if request.dead_letter_topic.as_ref() == Some(&request.topic) {
        return fault(
            "dead_letter_topic",
            "a queue cannot be its own dead-letter topic, or dead letters would be delivered again: specify another topic".to_owned(),
        );
    }
    let filter = request.filter.as_deref().unwrap_or_default();
    if filter.len() > WORK_CONDITIONS_MAX {
        return fault(
            "filter",
            format!("at most {WORK_CONDITIONS_MAX} conditions are allowed"),
        );
    }
    if filter
        .iter()
        .any(|Condition { equals, prefix, .. }| equals.is_some() == prefix.is_some())
    {
        return fault(
            "filter",
            "each condition must have either equals or prefix".to_owned(),
        );
    }
    let texts = |one: &Condition| {
        [&one.header, &one.equals, &one.prefix].map(|text| text.as_ref().map_or(0, String::len))
    };
    if filter
        .iter()
        .flat_map(texts)
        .any(|length| length > WORK_CONDITION_BYTES_MAX)
    {
        return fault(
            "filter",
            format!(
                "in a filter condition, the fields header, equals and prefix can each have at most \
                 {WORK_CONDITION_BYTES_MAX} bytes"
            ),
        );
    }
    let dead_letter_topic = match request.dead_letter_topic.as_deref() {
        None => None,
        Some("") => Some(DeadLetters::Usual),
        Some(name) => match TopicName::try_from(name) {
            Ok(name) if name.is_internal() => {
                return fault(
                    "dead_letter_topic",
                    "this name is reserved for an internal topic".to_owned(),
                );
            }
            Ok(name) => Some(DeadLetters::Named(name)),
            Err(error) => return Err(invalid_name(&error, &["body", "dead_letter_topic"])),
        },
    };
    Ok(SettingsChange {
        dead_letter_topic,
        begin: begin(request)?,
        filter: request.filter.clone(),
        ..SettingsChange::plain_of(request)
    })
}

/// Returns the requested start. `latest` has no offsets yet, because they depend on the topic.
fn begin(request: &WorkSettings) -> ServiceResult<Option<Begin>> {
    match (request.from, &request.from_duration) {
        (None, None) => Ok(None),
        (Some(BeginAt::Earliest), None) => Ok(Some(Begin::Earliest)),
        (Some(BeginAt::Latest), None) => Ok(Some(Begin::Ends(Vec::new()))),
        (None, Some(text)) => Lookback::parse(text)
            .map(|lookback| Some(Begin::Lookback(Box::new(lookback))))
            .ok_or_else(|| invalid_duration("use PnDTnHnMn.nS, such as PT1H")),
        (Some(_), Some(_)) => Err(invalid_duration("specify either from or from_duration")),
    }
}

fn invalid_duration(msg: &str) -> ServiceError {
    ServiceError::field("value_error", &["body", "from_duration"], msg)
}
