//! The selectors that groups and consumers store at their coordinator.

use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::{ServiceError, ServiceResult};
use crate::service::groups::coordinator::coordinator_deadline;
use crate::service::topics::Topic;
use pubsub_core::access::{Action, What};
use pubsub_core::feature::Feature;
use pubsub_core::group::selectors::{
    MANAGED_SELECTORS_MAX, Matches, Operation, RESERVED_PER_PRINCIPAL, SELECTORS_MAX, SelectorReply,
};
use pubsub_core::group::work::SettingsChange;
use pubsub_core::group::{Reader, requests};
use pubsub_core::selector::Selector;
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::work::SelectorStatus;

/// Returns the topics that matched when `reader` first used `selector`, with their numbers of
/// partitions at that time. If this is the first time, stores `topics` as those. The caller
/// must have authorized the use of the group.
///
/// An anonymous reader has no identity to store them under, so for it this is always the first
/// time.
///
/// # Errors
/// 409 if the reader has too many selectors, and `UNSUPPORTED` during an upgrade.
pub(crate) async fn first_matches(
    service: &Service,
    cx: &Context,
    reader: &Reader,
    selector: &Selector,
    topics: &[Topic],
) -> ServiceResult<Matches> {
    let now: Matches = topics.iter().map(|it| (it.id, it.partitions())).collect();
    if *reader == Reader::Anonymous {
        return Ok(now);
    }
    allow_selectors(service).await?;

    let scoped = cx.own_consumer(reader)?;
    let reader = scoped.map_or_else(|| reader.clone(), Reader::Consumer);
    let ask = |operation| {
        let request = requests::selector(reader.clone(), selector.clone(), operation);
        service.group(request, coordinator_deadline())
    };
    let mut outcome = ask(Operation::FirstMatches(now.clone())).await?;

    if outcome == SelectorReply::TooManySelectors
        && reader.group().is_some()
        && let Some(identity) = cx.principal.identity()
        && service
            .await_level(Feature::ReservedSelectors, coordinator_deadline())
            .await
    {
        let reserved = Operation::ReservedFirstMatches {
            principal: identity.to_string(),
            matches: now,
        };
        outcome = ask(reserved).await?;
    }
    match outcome {
        SelectorReply::FirstMatches(first) => Ok(first),
        other => Err(refusal(&other)),
    }
}

/// Checks that every broker that can be the coordinator knows selectors.
pub(in crate::service) async fn allow_selectors(service: &Service) -> ServiceResult<()> {
    service
        .require_level(Feature::Selectors, "topic patterns and lists of topics")
        .await
}

/// Returns the error for an outcome other than the one that means success.
pub(in crate::service) fn refusal(outcome: &SelectorReply) -> ServiceError {
    if *outcome != SelectorReply::TooManySelectors {
        let detail = "the group's coordinator returned an unexpected response";
        return ServiceError::new(ProblemCode::Internal, detail);
    }
    let detail = format!(
        "the list of topics cannot be stored, because the group or consumer has too many: reading \
         stores up to {SELECTORS_MAX}, in a group up to {RESERVED_PER_PRINCIPAL} more for each principal, \
         and settings up to {MANAGED_SELECTORS_MAX}; reuse one of them, read with from=earliest, or use \
         another group or consumer id"
    );
    ServiceError::new(ProblemCode::Conflict, detail)
}

/// Describes a group's selectors, except those that name a topic that the caller may not see.
pub(in crate::service) fn statuses(
    cx: &Context,
    selectors: &[(Selector, SettingsChange)],
) -> Vec<SelectorStatus> {
    // Who holds which permission is part of the grants, which only administrators may see.
    let shows_principal = cx.principal.holds(Action::Manage, What::Cluster);

    selectors
        .iter()
        .filter(|(selector, _)| selector.names().all(|name| cx.lists_topic(name)))
        .map(|(selector, defaults)| {
            let mut settings = defaults.clone().into_request(selector.to_string());
            settings.dead_letter_principal.take_if(|_| !shows_principal);
            SelectorStatus::new(selector.clone(), &settings)
        })
        .collect()
}
