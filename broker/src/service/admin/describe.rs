//! Descriptions of topics and brokers, from this broker's image and replicas.

use crate::auth::Principal;
use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::{ServiceResult, topic_not_found};
use crate::service::router::Operation;
use crate::service::topics::Topic;
use pubsub_core::access::GrantSpecs;
use pubsub_core::control::image::{BrokerState, Image, PartitionEntry, StoredConfig, TopicEntry};
use pubsub_core::ids::{BrokerId, GroupId, TopicId, TopicPartition};
use pubsub_core::partition::{ReplicaView, Role};
use pubsub_core::peer::request::Describe;
use pubsub_core::wire::admin::{
    BrokerDescription, BrokerStanding, ControllerDescription, PartitionDescription,
    TopicDescription,
};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Stands for the retention groups that the caller may not see.
pub(in crate::service) const HIDDEN_GROUP: &str = "(hidden)";

/// Returns the topic with the given name, if the caller has at least one permission on it.
///
/// # Errors
/// 403 if the caller has no permission on the topic, 404 if the topic does not exist.
pub(crate) async fn visible_topic(
    service: &Service,
    cx: &Context,
    name: &str,
) -> ServiceResult<Topic> {
    cx.may_describe_topic(name)?;
    service.confirmed_image().await?;
    service.topic(cx, name).await
}

/// Returns all grants of the cluster, without the verifiers of their SCRAM users.
///
/// # Errors
/// 401 if the caller is not authenticated, 403 if the caller is not an administrator.
pub(crate) async fn grants(service: &Service, cx: &Context) -> ServiceResult<GrantSpecs> {
    cx.may_administer()?;
    let grants = service.confirmed_image().await?.grants.as_ref().clone();
    Ok(grants
        .into_iter()
        .map(|(name, grant)| (name, grant.without_secrets()))
        .collect())
}

/// Returns the keys that verify service account tokens.
///
/// # Errors
/// 401 if the caller is not authenticated, 403 if the caller is not an administrator.
pub(crate) async fn account_keys(
    service: &Service,
    cx: &Context,
) -> ServiceResult<Option<Arc<serde_json::Value>>> {
    cx.may_administer()?;
    Ok(service.image().await?.account_keys.clone())
}

pub(crate) fn describe_controller(service: &Service) -> ControllerDescription {
    let status = service.broker.status();
    ControllerDescription {
        broker_id: service.id,
        this_broker_is_leader: status.leading,
        controller_id: status.controller,
        leader_id: status.controller,
        controller_epoch: status.epoch,
    }
}

/// Describes a topic. If `ends` is set, also asks other brokers for the start and end offsets
/// of partitions that have no replica on this broker.
///
/// # Errors
/// 403 if the caller has no permission on the topic, 404 if the topic does not exist.
pub(crate) async fn describe_topic(
    service: &Service,
    cx: &Context,
    name: &str,
    ends: bool,
) -> ServiceResult<TopicDescription> {
    let topic = visible_topic(service, cx, name).await?;
    let image = service.image().await?;
    let entry = image
        .topics
        .get(&topic.id)
        .ok_or_else(|| topic_not_found(name))?;
    let mut described = describe(service, cx, &image, topic.id, entry);
    if ends {
        add_ends(service, std::slice::from_mut(&mut described)).await;
    }
    Ok(described)
}

pub(crate) fn followers(entry: &PartitionEntry) -> Vec<BrokerId> {
    entry
        .replicas
        .iter()
        .copied()
        .filter(|id| Some(*id) != entry.leader)
        .collect()
}

/// Describes a topic.
pub(crate) fn describe(
    service: &Service,
    cx: &Context,
    image: &Image,
    id: TopicId,
    entry: &TopicEntry,
) -> TopicDescription {
    let first = entry.partitions.first();
    let partitions = describe_partitions(service, id, entry);
    let leader = partitions.first().and_then(|first| first.leader);

    TopicDescription {
        topic: entry.name.to_string(),
        name: entry.name.to_string(),
        id,
        owner: leader,
        leader,
        followers: first.map(followers).unwrap_or_default(),
        replicas: first
            .map(|first| first.replicas.clone())
            .unwrap_or_default(),
        isr: first.map(|first| first.isr.clone()).unwrap_or_default(),
        replica_count: first.map_or(0, |first| first.replicas.len()),
        alive_brokers: image
            .brokers
            .keys()
            .copied()
            .filter(|id| image.is_alive(*id))
            .collect(),
        partition_count: entry.partitions.len(),
        replication_factor: entry.config.replication_factor,
        config: visible_config(cx, &entry.config).into(),
        partitions,
    }
}

/// Returns a topic's settings without the names of groups that the caller may not see. They are
/// replaced rather than omitted, because a backup or a mirror without them would delete records
/// that they have not finished.
pub(in crate::service) fn visible_config(cx: &Context, config: &StoredConfig) -> StoredConfig {
    let shown = |group: GroupId| match cx.lists_group(group.as_str()) {
        true => group,
        false => GroupId::try_from(HIDDEN_GROUP).expect("a valid name"),
    };
    StoredConfig {
        retention_groups: config.retention_groups.iter().cloned().map(shown).collect(),
        ..config.clone()
    }
}

pub(crate) fn describe_partitions(
    service: &Service,
    topic: TopicId,
    entry: &TopicEntry,
) -> Vec<PartitionDescription> {
    let partitions = (0..).zip(&entry.partitions);
    partitions
        .map(|(id, partition)| {
            describe_partition(
                service,
                TopicPartition {
                    topic,
                    partition: id,
                },
                partition,
            )
        })
        .collect()
}

fn describe_partition(
    service: &Service,
    tp: TopicPartition,
    entry: &PartitionEntry,
) -> PartitionDescription {
    let view = service.broker.online_view(tp);
    let lag = view
        .iter()
        .filter(|view| view.role == Role::Leader)
        .flat_map(|view| {
            let end = view.log_end;
            view.followers
                .iter()
                .map(move |(id, matched)| (*id, end.saturating_sub(matched.unwrap_or(0))))
        });
    PartitionDescription {
        id: tp.partition,
        leader: service.reported_leader(tp, entry),
        leader_epoch: entry.leader_epoch,
        replicas: entry.replicas.clone(),
        isr: entry.isr.clone(),
        adding: entry.adding.clone(),
        removing: entry.removing.clone(),
        former_min_isr: entry.former_min_isr,
        lag: lag.collect(),
        leads_in: view
            .as_ref()
            .filter(|view| view.role == Role::Leader)
            .map(|view| view.leader_epoch),
        log_start: view.as_ref().map(|view| view.log_start),
        high_watermark: view.as_ref().map(ReplicaView::visible_end),
        log_end: view.as_ref().map(|view| view.log_end),
    }
}

/// Adds the start and end offsets of partitions that have no replica on this broker, if their
/// leaders respond in time.
pub(crate) async fn add_ends(service: &Service, topics: &mut [TopicDescription]) {
    let at = |topic, partition: &PartitionDescription| TopicPartition {
        topic,
        partition: partition.id,
    };
    let unknown = topics.iter().flat_map(|topic| {
        let missing = topic
            .partitions
            .iter()
            .filter(|partition| partition.high_watermark.is_none());
        missing.map(move |partition| at(topic.id, partition))
    });
    let said = service.broker.ends().of(unknown.collect()).await;
    for topic in topics {
        for partition in &mut topic.partitions {
            if let Some(ends) = said.get(&at(topic.id, partition)) {
                partition.log_start = Some(ends.log_start);
                partition.high_watermark = Some(ends.high_watermark);
            }
        }
    }
}

/// Describes every broker, in one pass over the partitions.
pub(crate) fn describe_brokers(
    image: &Image,
    controller: Option<BrokerId>,
) -> Vec<BrokerDescription> {
    let mut leads = BTreeMap::<BrokerId, usize>::new();
    let mut holds = BTreeMap::<BrokerId, usize>::new();
    for partition in image.topics.values().flat_map(|entry| &entry.partitions) {
        if let Some(leader) = partition.leader {
            *leads.entry(leader).or_default() += 1;
        }
        for replica in &partition.replicas {
            *holds.entry(*replica).or_default() += 1;
        }
    }
    let count = |of: &BTreeMap<BrokerId, usize>, id| of.get(&id).copied().unwrap_or_default();
    let brokers = image.brokers.iter().map(|(&id, entry)| {
        let leads = count(&leads, id);
        let holds = count(&holds, id);
        let state = match entry.state {
            _ if entry.draining && holds == 0 => BrokerStanding::Drained,
            BrokerState::Active => BrokerStanding::Active,
            BrokerState::Fenced => BrokerStanding::Fenced,
            BrokerState::Draining => BrokerStanding::Draining,
        };
        BrokerDescription {
            broker_id: id,
            api_base: entry.api_base.clone(),
            state,
            draining: entry.draining,
            voter: image.is_voter(id, entry.storage_id),
            controller: controller == Some(id),
            zone: entry.zone.clone(),
            sealed: entry.sealed,
            leads,
            holds,
        }
    });
    brokers.collect()
}

/// Describes one broker; `None` if it is not registered.
pub(crate) fn describe_broker(
    service: &Service,
    image: &Image,
    id: BrokerId,
) -> Option<BrokerDescription> {
    describe_brokers(image, service.controller())
        .into_iter()
        .find(|broker| broker.broker_id == id)
}

impl Operation for Describe {
    type Reply = TopicDescription;
    const TIMEOUT: Duration = Duration::from_secs(1);

    async fn run(self, service: &Service) -> ServiceResult<Self::Reply> {
        let cx = Context::of_peer(Principal::System);
        describe_topic(service, &cx, self.0.as_str(), false).await
    }
}
