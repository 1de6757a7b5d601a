//! A group's settings for all topics that match a selector, now or later.

use super::{change, require_levels};
use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::{ServiceError, ServiceResult};
use crate::service::groups::patterns::{allow_selectors, refusal};
use crate::service::queue::dead_letters::principal_to_store;
use crate::service::queue::selected::{NO_MATCH, resolve, warnings_of};
use crate::service::queue::share::admin::may_configure_queues;
use crate::service::read::offsets::ends_of;
use crate::service::topics::Topic;
use futures::future::try_join_all;
use pubsub_core::access::{Action, What};
use pubsub_core::describe;
use pubsub_core::group::kafka::share::is_configuration;
use pubsub_core::group::selectors::{Configure, Operation, SelectorReply, Target, is_listed};
use pubsub_core::group::work::{DeadLetters, Settings, SettingsChange, WorkingOn};
use pubsub_core::group::{GroupDescription, Reader, requests};
use pubsub_core::ids::{GroupId, TopicId};
use pubsub_core::selector::Selector;
use pubsub_core::wire::work::{BeginAt, WorkSettings, WorkStatus};
use std::collections::BTreeSet;

/// Changes a selector's settings. Returns them with the summed counts of the matching topics.
pub(super) async fn configure(
    service: &Service,
    cx: &Context,
    group: &GroupId,
    request: &WorkSettings,
) -> ServiceResult<WorkStatus> {
    let selector = request.topic.parse::<Selector>();
    let selector = selector.map_err(|error| invalid("topic", &error.to_string()))?;
    let change = authorized_change(service, cx, group, &selector, request).await?;

    let (topics, omitted) = if request.defaults_only {
        (Vec::new(), None)
    } else {
        let selection = &resolve(service, cx, &selector, false).await?.selection;
        (selection.topics.clone(), selection.warning.clone())
    };
    require_levels(service, request).await?;
    allow_selectors(service).await?;

    let mut targets = Vec::new();
    for topic in &topics {
        targets.push(target(service, topic, request.from));
    }
    let targets = try_join_all(targets).await?;
    let operation = Operation::Configure(Box::new(Configure { change, targets }));
    let configure = requests::selector(Reader::Group(group.clone()), selector.clone(), operation);
    let outcome = service
        .change_group(cx, "group.configure", group, configure)
        .await?;
    let SelectorReply::Configured(left_out) = outcome else {
        return Err(refusal(&outcome));
    };

    let description = service.describe_group(group).await?;
    let mut status = status(&description, &selector, &topics);
    status.warnings.extend(warnings_of(&left_out));
    status.warnings.extend(omitted);
    if topics.is_empty() && !request.defaults_only {
        status.warnings.push(NO_MATCH.to_owned());
    }
    Ok(status)
}

fn invalid(field: &str, msg: &str) -> ServiceError {
    ServiceError::field("value_error", &["body", field], msg)
}

/// Validates and authorizes a request for every topic that can ever match.
async fn authorized_change(
    service: &Service,
    cx: &Context,
    group: &GroupId,
    selector: &Selector,
    request: &WorkSettings,
) -> ServiceResult<SettingsChange> {
    let mut change = change(request)?;

    if request.defaults_only {
        may_store(service, cx, group, selector, &change).await?;
    } else {
        may_read_all_matches(cx, selector)?;
    }

    for item in selector.items() {
        let mut for_item = request.clone();
        item.clone_into(&mut for_item.topic);
        let destination = change.dead_letter_topic.as_ref();
        let principal = principal_to_store(cx, group, &for_item, destination)?;
        change.dead_letter_principal = principal.or(change.dead_letter_principal);
    }

    if let Some(DeadLetters::Named(name)) = &change.dead_letter_topic
        && is_listed(selector, name)
    {
        let msg = "a queue cannot be its own dead-letter topic: specify another topic";
        return Err(invalid("dead_letter_topic", msg));
    }
    if request.dead_letter_retention_ms.is_some() {
        let msg = "this setting changes one dead-letter topic, so it cannot be set for a pattern \
            or a list of topics";
        return Err(invalid("dead_letter_retention_ms", msg));
    }
    Ok(change)
}

/// Checks each pattern as if it were a name. Only a grant that covers all of its matches covers
/// that name, so the settings never reach a topic that the caller may not read.
fn may_read_all_matches(cx: &Context, selector: &Selector) -> ServiceResult<()> {
    for item in selector.items() {
        cx.may_consume(item, None)?;
    }
    Ok(())
}

/// Authorizes storing a selector without changing any queue. Consumers and Kafka's admin tools
/// store patterns that are wider than their grants, so a restore with those grants may do so too.
async fn may_store(
    service: &Service,
    cx: &Context,
    group: &GroupId,
    selector: &Selector,
    defaults: &SettingsChange,
) -> ServiceResult<()> {
    let Err(forbidden) = may_read_all_matches(cx, selector) else {
        return Ok(());
    };
    // The response shows the defaults that others have stored.
    cx.require(Action::Read, What::Group(group.as_str()))?;

    if *defaults == SettingsChange::default() {
        for name in selector.names() {
            cx.may_consume(name, None)?;
        }
        Ok(())
    } else if is_configuration(selector, defaults) {
        may_configure_queues(service, cx, group, defaults).await
    } else {
        Err(forbidden)
    }
}

async fn target(service: &Service, topic: &Topic, from: Option<BeginAt>) -> ServiceResult<Target> {
    let ends = match from {
        Some(BeginAt::Latest) => Some(ends_of(service, topic).await?),
        Some(BeginAt::Earliest) | None => None,
    };
    Ok(Target {
        topic: topic.id,
        name: topic.name.clone(),
        partitions: topic.partitions(),
        ends,
    })
}

/// Describes a selector as if it were one topic with the partitions of all of `topics`.
fn status(group: &GroupDescription, selector: &Selector, topics: &[Topic]) -> WorkStatus {
    let stored = group.selectors.iter().find(|(own, _)| own == selector);
    let defaults = stored.map(|(_, defaults)| defaults.clone());
    let mut all = WorkingOn {
        letter_topic: None,
        topic: TopicId(uuid::Uuid::nil()),
        settings: Settings::default().changed(defaults.unwrap_or_default()),
        waiting_workers: 0,
        partitions: Vec::new(),
        blocked: None,
        dead_letters: None,
    };

    let ids: BTreeSet<TopicId> = topics.iter().map(|topic| topic.id).collect();
    for queue in group.working_on.iter().filter(|it| ids.contains(&it.topic)) {
        // A worker counts in every topic that it waits for.
        all.waiting_workers = all.waiting_workers.max(queue.waiting_workers);
        all.partitions.extend_from_slice(&queue.partitions);
    }

    let mut status = describe::work_status(selector.to_string(), &all);
    if all.settings.dead_letter_topic.is_none() {
        "<topic>.dead".clone_into(&mut status.dead_letter_topic);
    }
    status
}
