//! A group's total lag in one topic.

use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::{ServiceResult, unavailable};
use crate::service::topics::Topic;
use pubsub_core::group::GroupDescription;
use pubsub_core::ids::{GroupId, TopicPartition};
use pubsub_core::peer::messages::PartitionEnds;
use pubsub_core::wire::work::LagTotal;

/// Returns the total lag over all partitions. For a group that does not exist yet, every record
/// counts as lag.
///
/// # Errors
/// 503 if the lag of any partition cannot be determined. A partial sum is not returned, because an
/// autoscaler would act on a value that is too low.
pub(crate) async fn total(
    service: &Service,
    cx: &Context,
    group: GroupId,
    topic: &str,
) -> ServiceResult<LagTotal> {
    cx.may_describe_group(group.as_str())?;
    cx.may_describe_topic(topic)?;
    let topic = service.user_topic(cx, topic).await?;
    let description = service.find_group(&group).await?.unwrap_or_default();
    let lag = in_topic(service, &topic, &description).await?;
    let paused = description
        .working_on
        .iter()
        .any(|work| work.topic == topic.id && work.settings.paused);
    Ok(LagTotal::new(
        group.into(),
        topic.name.to_string(),
        lag,
        paused,
    ))
}

/// Returns the lag of a group that has just been described.
pub(in crate::service) async fn in_topic(
    service: &Service,
    topic: &Topic,
    description: &GroupDescription,
) -> ServiceResult<u64> {
    // Read the end offsets after the group's progress. Otherwise the group could advance past end
    // offsets that are already outdated, and the lag would appear too low.
    Ok(description.lag(leader_ends(service, topic, "lag").await?.iter()))
}

/// Returns the watermarks of each partition. `subject` names what is unknown without them.
///
/// # Errors
/// 503 if a leader does not respond.
pub(in crate::service) async fn leader_ends(
    service: &Service,
    topic: &Topic,
    subject: &str,
) -> ServiceResult<Vec<PartitionEnds>> {
    let partitions = (0..topic.partitions()).map(|partition| TopicPartition {
        topic: topic.id,
        partition,
    });
    let mut ends = service
        .broker
        .ends()
        .of_leaders(partitions.clone().collect())
        .await;

    let missing = |at: TopicPartition| {
        let detail = format!(
            "the {subject} is unknown, because partition {} of topic {} has no leader that responds; try again",
            at.partition, topic.name
        );
        unavailable(detail).partition(at.partition)
    };
    partitions
        .map(|at| ends.remove(&at).ok_or_else(|| missing(at)))
        .collect()
}
