//! Asks coordinators how far the groups in topics' `retention_groups` have consumed.

use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::ServiceResult;
use futures::StreamExt;
use pubsub_core::group::{GroupDescription, requests};
use pubsub_core::ids::GroupId;
use pubsub_core::retention::{self, ConfirmedOffsets};
use pubsub_core::wire::admin::TopicDescription;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// How long a coordinator may take to respond. It is short, because other groups wait meanwhile.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of concurrent requests to coordinators.
const REQUESTS_MAX: usize = 32;

/// Returns the committed offsets of those groups that exist and whose coordinators respond. A
/// coordinator responds only after it has confirmed that it is still the coordinator.
pub(crate) async fn confirmed_offsets(
    service: &Service,
    groups: BTreeSet<GroupId>,
) -> ConfirmedOffsets {
    let lookups: Vec<_> = groups
        .into_iter()
        .map(|group| describe(service.clone(), group))
        .collect();
    let mut responses = futures::stream::iter(lookups).buffer_unordered(REQUESTS_MAX);

    let mut confirmed = ConfirmedOffsets::default();
    while let Some((group, response)) = responses.next().await {
        match response {
            Ok(description) => confirmed.insert(group, &description),
            Err(error) => tracing::debug!(%group, %error, "retention is waiting for a group"),
        }
    }
    confirmed
}

/// Returns warnings about a topic's `retention_groups`. Groups that the caller may not see are
/// left out.
pub(crate) async fn retention_warnings(
    service: &Service,
    cx: &Context,
    topic: &TopicDescription,
) -> Vec<String> {
    let mut groups = topic.config.retention_groups();
    if groups.is_empty() {
        return Vec::new();
    }
    groups.retain(|group| cx.lists_group(group.as_str()));

    let confirmed = confirmed_offsets(service, groups.clone()).await;
    let partitions = u32::try_from(topic.partition_count).unwrap_or(u32::MAX);
    let mut warnings: Vec<String> = groups
        .iter()
        .filter_map(|group| confirmed.warning(group, topic.id, partitions))
        .collect();

    warnings.extend(retention::warnings(&topic.config.clone().into()));
    warnings
}

async fn describe(service: Service, group: GroupId) -> (GroupId, ServiceResult<GroupDescription>) {
    let request = requests::describe(group.clone(), false);
    let response = service.group(request, Instant::now() + TIMEOUT).await;
    (group, response)
}
