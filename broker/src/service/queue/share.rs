//! The work queues behind Kafka's share groups.

pub(crate) mod admin;
mod records;
pub(crate) mod session;

use super::no_result;
use crate::service::Service;
use crate::service::context::SYSTEM;
use crate::service::error::{ServiceResult, unavailable};
use crate::service::groups::coordinator::coordinator_deadline;
use crate::service::read::offsets::{ends_of, leader_view, search_time};
use crate::service::topics::Topic;
use futures::future::{join_all, try_join_all};
use pubsub_core::feature::Feature;
use pubsub_core::group::kafka::share::{Operation, ShareReply};
use pubsub_core::group::requests;
use pubsub_core::ids::{GroupId, Offset, TopicId, TopicPartition};
use pubsub_core::isolation::Isolation;
use pubsub_core::record::timestamps::TimeQuery;
use std::collections::BTreeSet;

/// Checks that every broker can coordinate share groups.
///
/// # Errors
/// 503, so that clients retry until an upgrade is over.
pub(in crate::service) async fn allow_share_groups(service: &Service) -> ServiceResult<()> {
    let allowed = service.require_level(Feature::ShareGroups, "share groups");
    allowed
        .await
        .map_err(|error| unavailable(error.0.detail.to_string()))
}

/// Creates the group's missing queues for `topics`, which the caller has authorized. Returns
/// the topics that have no queue yet, for example because a partition has no leader or the
/// topic is read-only.
pub(in crate::service) async fn start_share_queues(
    service: &Service,
    group: &GroupId,
    topics: &[Topic],
) -> ServiceResult<BTreeSet<TopicId>> {
    if topics.is_empty() {
        return Ok(BTreeSet::new());
    }
    allow_share_groups(service).await?;

    let without_starts = topics.iter().map(|topic| (topic.id, None)).collect();
    let (mut unstarted, lookback_ms) = start_queues(service, group, without_starts).await?;

    let mut lookups = Vec::new();
    for topic in topics {
        if unstarted.contains(&topic.id) && !is_read_only(topic) {
            let starts = share_starts(service, topic, lookback_ms);
            lookups.push(async move { (topic.id, starts.await.ok()) });
        }
    }
    if lookups.is_empty() {
        return Ok(unstarted);
    }

    let with_starts = join_all(lookups).await;
    for (topic, _) in &with_starts {
        unstarted.remove(topic);
    }
    let (still_unstarted, _) = start_queues(service, group, with_starts).await?;
    unstarted.extend(still_unstarted);
    Ok(unstarted)
}

/// Returns the offset at which a new queue starts in each partition.
async fn share_starts(
    service: &Service,
    topic: &Topic,
    lookback_ms: Option<i64>,
) -> ServiceResult<Vec<Offset>> {
    let Some(lookback_ms) = lookback_ms else {
        return ends_of(service, topic).await;
    };

    let since_ms = crate::clock::trusted_ms()
        .saturating_sub(lookback_ms)
        .max(0);
    let starts = (0..topic.partitions())
        .map(|partition| share_start_since(service, topic, partition, since_ms));
    try_join_all(starts).await
}

/// Returns the offset of the first record since a time, or else the partition's end. As in
/// Kafka, this goes by the timestamps that Kafka clients see, which may be the producer's.
async fn share_start_since(
    service: &Service,
    topic: &Topic,
    partition: u32,
    since_ms: i64,
) -> ServiceResult<Offset> {
    let at = TopicPartition {
        topic: topic.id,
        partition,
    };
    let view = leader_view(service, &SYSTEM, topic, at, false).await?;
    let (query, isolation) = (TimeQuery::AtOrAfter(since_ms), Isolation::ReadCommitted);
    if let Some(found) = search_time(service, &view, query, isolation).await? {
        return Ok(found.offset);
    }

    // A new leader's high watermark may still be below records that are too old.
    let ends = view.ends();
    if ends.high_watermark < ends.acked_end {
        return Err(unavailable("the partition's end is not known yet"));
    }
    Ok(view.end(isolation))
}

/// Returns the fields of [`ShareReply::Unstarted`].
async fn start_queues(
    service: &Service,
    group: &GroupId,
    topics: Vec<(TopicId, Option<Vec<Offset>>)>,
) -> ServiceResult<(BTreeSet<TopicId>, Option<i64>)> {
    let request = requests::share_group(group.clone(), Operation::Start(topics));
    let ShareReply::Unstarted(unstarted, lookback_ms) =
        service.group(request, coordinator_deadline()).await?
    else {
        return Err(no_result());
    };
    Ok((unstarted, lookback_ms))
}

/// Returns whether the topic is frozen or a mirror.
fn is_read_only(topic: &Topic) -> bool {
    !topic.entry.mirroring.accepts_state(None)
}
