//! Directs consumers to a replica in their zone. The rules are in [`locality`].

use crate::service::Service;
use pubsub_core::feature::Feature;
use pubsub_core::ids::{BrokerId, Offset, TopicPartition};
use pubsub_core::locality;
use pubsub_core::partition::ReplicaView;

/// Returns whether this broker is in `zone`.
pub(crate) fn is_in_zone(service: &Service, zone: &str) -> bool {
    let image = service.broker.image();
    image.is_some_and(|image| locality::is_in_zone(&image, service.id, zone))
}

/// Returns the live brokers in `zone` that serve Kafka clients. Returns none while the cluster
/// may have older brokers, whose followers do not let a consumer wait for records.
pub(crate) fn kafka_brokers_in(service: &Service, zone: &str) -> Vec<BrokerId> {
    let image = service.broker.image();
    let Some(image) = image.filter(|_| service.reaches(Feature::FollowerFetching)) else {
        return Vec::new();
    };

    let brokers = service.kafka_addresses().into_keys();
    brokers
        .filter(|id| image.is_alive(*id) && locality::is_in_zone(&image, *id, zone))
        .collect()
}

/// Returns the follower among `near` that a consumer at `offset` should read from, and the state
/// of this broker's replica. The caller must have authorized the read.
pub(crate) fn preferred_replica(
    service: &Service,
    at: TopicPartition,
    offset: Offset,
    near: &[BrokerId],
) -> Option<(BrokerId, ReplicaView)> {
    if near.is_empty() {
        return None;
    }

    let image = service.broker.image()?;
    let view = service.broker.online_view(at)?;
    let is_near = |id: BrokerId| near.contains(&id);
    let replica = locality::preferred_replica(image.partition(at)?, &view, offset, is_near)?;
    Some((replica, view))
}
