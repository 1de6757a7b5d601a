//! Checks that a topic is empty, for a request that deletes the topic only if it is empty
//! (`if_empty`).

use crate::cluster::delayed::{Led, delay_topic_name};
use crate::service::Service;
use crate::service::error::{ServiceError, ServiceResult, topic_not_found, unavailable};
use bytes::Bytes;
use futures::future::join_all;
use pubsub_core::control::image::{Image, TopicEntry};
use pubsub_core::delay::partition_of;
use pubsub_core::ids::{BrokerId, LeaderEpoch, TopicId, TopicName, TopicPartition};
use pubsub_core::peer::link::Kind;
use pubsub_core::peer::request::Describe;
use pubsub_core::wire::admin::PartitionDescription;
use pubsub_core::wire::error::ProblemCode;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The timeout for a leader to count pending publishes.
const QUERY_TIMEOUT: Duration = Duration::from_millis(1_000);

/// Asks the leader of every partition to confirm that the partition is empty. Returns the leader
/// and leader epoch of each partition.
pub(super) async fn empty(
    service: &Service,
    image: &Image,
    name: &TopicName,
) -> ServiceResult<Vec<(BrokerId, LeaderEpoch)>> {
    let (id, entry) = image
        .topic_by_name(name)
        .ok_or_else(|| topic_not_found(name.as_str()))?;
    // Check for delayed records before checking the partitions. A delayed record may become due
    // between the two checks. It is appended to its partition before it stops counting as pending,
    // so in this order at least one check sees the record.
    require_no_delayed(service, image, id, entry).await?;
    let leaders: BTreeSet<_> = entry
        .partitions
        .iter()
        .filter_map(|partition| partition.leader)
        .collect();
    let asked = leaders
        .into_iter()
        .map(async |leader| (leader, said(service, leader, id, entry).await));
    let said: BTreeMap<_, _> = join_all(asked).await.into_iter().collect();
    let whole = (0..).zip(&entry.partitions).map(async |(index, partition)| {
        let silent = || {
            unavailable(format!(
                "the leader of partition {index} of topic {name} cannot confirm right now that the partition \
                 is empty; nothing was deleted"
            ))
        };
        let leader = partition.leader.ok_or_else(silent)?;
        let found = said.get(&leader).and_then(|list| list.iter().find(|found| found.id == index));
        let found =
            found.filter(|found| found.leads_in == Some(partition.leader_epoch)).ok_or_else(silent)?;
        match (found.log_start, found.log_end) {
            (Some(start), Some(end)) if start == end => Ok((leader, partition.leader_epoch)),
            (Some(start), Some(end)) => {
                let led = (leader, partition.leader_epoch);
                let at = TopicPartition { topic: id, partition: index };
                match found.high_watermark == Some(start) && is_all_hidden(service, at, led).await {
                    true => Ok(led),
                    false => Err(not_empty(name, index, end.saturating_sub(start))),
                }
            }
            _ => Err(silent()),
        }
    });
    join_all(whole).await.into_iter().collect()
}

/// Returns whether the leader confirms that its log contains only transaction markers and records
/// of aborted transactions.
async fn is_all_hidden(
    service: &Service,
    at: TopicPartition,
    (leader, epoch): (BrokerId, LeaderEpoch),
) -> bool {
    let found = service.broker.ends().at_leader(leader, at).await;
    found.is_some_and(|found| found.ends.leader_epoch == epoch && found.is_all_hidden())
}

/// Fails if the topic has pending delayed records.
async fn require_no_delayed(
    service: &Service,
    image: &Image,
    topic: TopicId,
    entry: &TopicEntry,
) -> ServiceResult<()> {
    let Some((delays, _)) = image.topic_by_name(delay_topic_name()) else {
        return Ok(());
    };
    let partitions = (0..)
        .zip(&entry.partitions)
        .map(|(partition, _)| TopicPartition { topic, partition });
    let places: BTreeSet<u32> = partitions.map(partition_of).collect();
    let counts = places.into_iter().map(async |partition| {
        let place = TopicPartition {
            topic: delays,
            partition,
        };
        let entry = image.partition(place)?;
        delayed(service, entry.leader?, (place, entry.leader_epoch), topic).await
    });
    let name = &entry.name;
    match join_all(counts).await.into_iter().sum() {
        Some(0_usize) => Ok(()),
        Some(count) => {
            let detail = format!(
                "{count} delayed publish(es) are pending for topic {name}, so the topic was not deleted; to \
                 delete the topic and its delayed records, omit if_empty"
            );
            Err(ServiceError::new(ProblemCode::TopicNotEmpty, detail))
        }
        None => Err(unavailable(format!(
            "the broker cannot check right now whether topic {name} has delayed records, so nothing was \
             deleted; try again"
        ))),
    }
}

/// Asks the leader of a partition of the delay topic how many publishes are pending for a topic.
async fn delayed(service: &Service, leader: BrokerId, led: Led, topic: TopicId) -> Option<usize> {
    let inner = &service.broker.inner;
    if leader == service.id {
        return tokio::time::timeout(QUERY_TIMEOUT, inner.delayed.waiting_for(led, topic))
            .await
            .ok()?;
    }
    let body = Bytes::from(serde_json::to_vec(&(led, topic)).expect("plain data"));
    let response = inner
        .questions
        .ask(leader, Kind::Delayed, [body, Bytes::new()], QUERY_TIMEOUT)
        .await
        .ok()?;
    serde_json::from_slice(&response).ok()?
}

fn not_empty(name: &TopicName, partition: u32, offsets: u64) -> ServiceError {
    let detail = format!(
        "partition {partition} of topic {name} is not empty (it spans {offsets} offset(s)), so nothing was \
         deleted; to delete the topic and its records, omit if_empty"
    );
    ServiceError::new(ProblemCode::TopicNotEmpty, detail).partition(partition)
}

/// Returns a broker's description of a topic's partitions, or an empty list if it does not respond.
async fn said(
    service: &Service,
    broker: BrokerId,
    topic: TopicId,
    entry: &TopicEntry,
) -> Vec<PartitionDescription> {
    let described = service.ask(broker, Describe(entry.name.clone())).await.ok();
    described
        .filter(|described| described.id == topic)
        .map(|described| described.partitions)
        .unwrap_or_default()
}
