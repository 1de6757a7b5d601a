//! The console's list of topics. The page sorts and searches it, so it has a short row for every
//! topic. Sizes, offsets and groups each cost one request per broker.

use crate::service::admin::rebalance::{SIZES_MAX, sizes_by_broker};
use crate::service::context::Context;
use crate::service::error::ServiceResult;
use crate::service::monitoring::console::groups::{GroupReport, visible_groups};
use crate::service::{Service, mirror};
use pubsub_core::control::image::{Image, PartitionEntry, TopicEntry};
use pubsub_core::control::rebalance::Sizes;
use pubsub_core::ids::{BrokerId, GroupId, TopicId, TopicName, TopicPartition};
use pubsub_core::mirror::Status;
use pubsub_core::peer::messages::PartitionEnds;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of groups that a row names. Further groups are only counted.
const GROUPS_NAMED_MAX: usize = 3;

/// The topics that a caller may see, sorted by name.
#[derive(Serialize)]
pub(crate) struct TopicRows {
    topics: Vec<TopicRow>,
    /// Whether every coordinator has reported. Otherwise, a topic may have more groups.
    groups_complete: bool,
}

/// One topic, summed over its partitions.
#[derive(Serialize)]
struct TopicRow {
    name: TopicName,
    partitions: usize,
    replication_factor: u32,
    compact: bool,
    without_leader: usize,
    under_replicated: usize,
    /// The partitions that reject writes, because too few in-sync replicas are up.
    below_min_isr: usize,
    /// The number of retained offsets, or `None` if it is unknown for a partition.
    offsets: Option<u64>,
    /// The stored size of one replica of each partition, or `None` if it is unknown for a partition.
    bytes: Option<u64>,
    /// The number of the topic's groups that the caller may see.
    group_count: usize,
    /// The first of those groups by name.
    groups: Vec<GroupId>,
    /// Omitted if the topic was never frozen or a mirror.
    #[serde(skip_serializing_if = "Option::is_none")]
    mirror: Option<Status>,
}

/// What the brokers have reported about the topics.
struct Reported {
    sizes: BTreeMap<BrokerId, Sizes>,
    ends: BTreeMap<TopicPartition, PartitionEnds>,
    groups: BTreeMap<TopicId, Vec<GroupId>>,
}

/// Lists the topics that the caller may see.
///
/// # Errors
/// 401; 503 while this broker has no metadata.
pub(crate) async fn topic_rows(service: &Service, cx: &Context) -> ServiceResult<TopicRows> {
    cx.is_authenticated()?;
    let image = service.confirmed_image().await?;
    let mut topics: Vec<_> = cx.listed_topics(&image, false).collect();
    topics.sort_unstable_by(|(_, one), (_, other)| one.name.cmp(&other.name));

    let mut partitions = BTreeSet::new();
    for &(id, entry) in &topics {
        partitions.extend(partitions_of(id, entry).map(|(at, _)| at));
    }
    let (sizes, ends, (groups, groups_complete)) = tokio::join!(
        sizes_by_broker(service, &image),
        service.broker.ends().of(partitions),
        visible_groups(service, cx, &image),
    );

    let reported = Reported {
        sizes,
        ends,
        groups: groups_by_topic(&groups),
    };
    let rows = topics
        .into_iter()
        .map(|(id, entry)| topic_row(service, &image, id, entry, &reported));
    Ok(TopicRows {
        topics: rows.collect(),
        groups_complete,
    })
}

fn topic_row(
    service: &Service,
    image: &Image,
    id: TopicId,
    entry: &TopicEntry,
    reported: &Reported,
) -> TopicRow {
    let partitions = || partitions_of(id, entry);
    // A broker that is down stays in an ISR that must not shrink, and without a controller it even
    // stays the leader.
    let is_up = |id: &BrokerId| image.is_alive(*id) && !service.is_cut_from(*id);
    let leaders = partitions().map(|(at, it)| service.reported_leader(at, it));
    let without_leader = leaders.filter(|it| !it.as_ref().is_some_and(is_up)).count();
    let (mut under_replicated, mut below_min_isr) = (0, 0);
    for partition in &entry.partitions {
        let in_sync = partition.isr.iter().filter(|id| is_up(id)).count();
        under_replicated += usize::from(in_sync < partition.replicas.len());
        below_min_isr += usize::from(in_sync < partition.floor(&entry.config) as usize);
    }
    let groups = reported.groups.get(&id).map_or(&[][..], Vec::as_slice);

    TopicRow {
        name: entry.name.clone(),
        partitions: entry.partitions.len(),
        replication_factor: entry.config.replication_factor,
        compact: entry.config.compact,
        without_leader,
        under_replicated,
        below_min_isr,
        offsets: partitions().map(|(at, _)| reported.offsets(at)).sum(),
        bytes: partitions()
            .map(|(at, partition)| reported.bytes(at, partition))
            .sum(),
        group_count: groups.len(),
        groups: groups.iter().take(GROUPS_NAMED_MAX).cloned().collect(),
        mirror: mirror::status(image, id),
    }
}

impl Reported {
    fn offsets(&self, at: TopicPartition) -> Option<u64> {
        let ends = self.ends.get(&at)?;
        Some(ends.high_watermark.saturating_sub(ends.log_start))
    }

    /// Returns the size of a partition's largest in-sync replica, if a broker has reported one.
    fn bytes(&self, at: TopicPartition, partition: &PartitionEntry) -> Option<u64> {
        let replicas = partition.isr.iter().filter_map(|id| {
            // A report omits empty replicas. One that is full also omits the smallest others.
            let sizes = self.sizes.get(id)?;
            let omitted = (sizes.len() < SIZES_MAX).then_some(0);
            sizes.get(&at).copied().or(omitted)
        });
        replicas.max()
    }
}

fn partitions_of(
    topic: TopicId,
    entry: &TopicEntry,
) -> impl Iterator<Item = (TopicPartition, &PartitionEntry)> {
    (0..)
        .zip(&entry.partitions)
        .map(move |(partition, entry)| (TopicPartition { topic, partition }, entry))
}

fn groups_by_topic(reports: &[GroupReport]) -> BTreeMap<TopicId, Vec<GroupId>> {
    let mut by_topic = BTreeMap::<TopicId, Vec<GroupId>>::new();
    for report in reports {
        for progress in &report.topics {
            let groups = by_topic.entry(progress.topic).or_default();
            groups.push(report.group.clone());
        }
    }
    by_topic
}
