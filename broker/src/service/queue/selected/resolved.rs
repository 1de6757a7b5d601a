//! The topics of a selector as work queues. They are cached, so that the cost of a take does not
//! depend on their number.

use crate::auth::Visibility;
use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::ServiceResult;
use crate::service::read::selection::{Cache, Selection, check_names};
use crate::service::topics::Topic;
use pubsub_core::access::DEAD_LETTERS;
use pubsub_core::group::selectors::{Candidate, Limit, digest};
use pubsub_core::ids::TopicId;
use pubsub_core::selector::Selector;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The results of [`resolve`], by selector, priority and caller.
pub(in crate::service) type ResolvedTakes = Cache<(Selector, bool, Option<String>), Arc<Resolved>>;

/// The topics that a selector matches for one caller, in one version of the metadata.
pub(in crate::service) struct Resolved {
    pub(in crate::service) selection: Selection,
    pub(super) candidates: Vec<Candidate>,
    pub(super) digest: u64,
    /// One topic of each tenant, which suffices to check the read quotas.
    pub(super) per_tenant: Vec<Topic>,
    pub(super) has_dead_letters: bool,
    /// Rights can expire while the metadata stays the same.
    visibility: Visibility,
}

impl Resolved {
    pub(super) fn find(&self, id: Option<TopicId>) -> Option<&Topic> {
        let id = id?;
        self.selection.topics.iter().find(|topic| topic.id == id)
    }
}

/// Returns the topics that `selector` matches.
///
/// # Errors
/// See [`check_names`]; 422 if a listed topic cannot be a work queue.
pub(in crate::service) async fn resolve(
    service: &Service,
    cx: &Context,
    selector: &Selector,
    has_priority: bool,
) -> ServiceResult<Arc<Resolved>> {
    check_names(service, cx, selector).await?;
    let image = service.image().await?;
    let visibility = cx.principal.visibility();

    let cache = &service.resolved_takes;
    let key = (
        selector.clone(),
        has_priority,
        cx.principal.identity().map(ToString::to_string),
    );
    if let Some(cached) = cache.get(image.at.version, &key)
        && cached.visibility.is_same(&visibility)
    {
        return Ok(cached);
    }

    let selections = &service.selections;
    let selection = selections.select(&image, &visibility, selector, Limit::GENERAL);
    let topics = &selection.topics;
    if let Some(internal) = topics.iter().find(|topic| topic.name.is_internal()) {
        service.user_topic(cx, internal.name.as_str()).await?;
    }

    let candidate = |topic: &Topic| {
        let rank = selector.rank(topic.name.as_str());
        Candidate {
            topic: topic.id,
            name: topic.name.clone(),
            partitions: topic.partitions(),
            rank: rank.filter(|_| has_priority).unwrap_or_default(),
            only: None,
        }
    };
    let candidates: Vec<Candidate> = topics.iter().map(candidate).collect();

    let mut tenants = BTreeSet::new();
    let is_tenants_first = |topic: &&Topic| {
        let tenant = image.tenants.of(topic.name.as_str());
        tenants.insert(tenant.map(|(name, _)| name))
    };
    let holds_dead_letters = |topic: &Topic| topic.name.as_str().ends_with(DEAD_LETTERS);
    let resolved = Arc::new(Resolved {
        digest: digest(selector, &candidates),
        candidates,
        per_tenant: topics.iter().filter(is_tenants_first).cloned().collect(),
        has_dead_letters: topics.iter().any(holds_dead_letters),
        selection,
        visibility,
    });

    let count = resolved.candidates.len();
    cache.insert(image.at.version, key, Arc::clone(&resolved), count);
    Ok(resolved)
}
