//! The console's list of groups. Each coordinator reports all of its groups in one response, so the
//! list costs one request per broker, however many groups there are.

use super::reporter::Reporter;
use crate::cluster::broker::Broker;
use crate::cluster::groups::coordinator;
use crate::service::Service;
use crate::service::context::{Context, SYSTEM};
use crate::service::error::{ServiceResult, unavailable};
use crate::service::router::Operation;
use crate::service::topics::Topic;
use pubsub_core::control::image::Image;
use pubsub_core::feature::Feature;
use pubsub_core::group::GroupDescription;
use pubsub_core::ids::{BrokerId, GroupId, TopicId, TopicName, TopicPartition};
use pubsub_core::limits::{GROUP_PARTITIONS, GROUPS_TOPIC};
use pubsub_core::peer::messages::PartitionEnds;
use pubsub_core::peer::request::GroupReports;
use pubsub_core::wire::admin::GroupAssignment;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Timeout for a coordinator's report. It allows for the previous report, the pause after it and
/// the report itself. Each report may wait a second for watermarks.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);

/// The groups that a caller may see, sorted by name.
#[derive(Serialize)]
pub(crate) struct GroupRows {
    groups: Vec<GroupRow>,
    /// Whether every coordinator has reported. Otherwise, groups may be missing.
    groups_complete: bool,
}

/// One group, summed over the topics that the caller may see.
#[derive(Serialize)]
struct GroupRow {
    group_id: GroupId,
    /// `consumer`, `queue`, or `both` if that differs between the topics. `None` without topics.
    kind: Option<&'static str>,
    topics: Vec<String>,
    members: usize,
    /// The jobs that workers are processing.
    in_flight: u64,
    /// `None` if the end of a partition is unknown.
    lag: Option<u64>,
    paused: bool,
    rebalancing: bool,
    /// The first partition that has lag and no consumer, as `topic/partition`.
    stuck: Option<String>,
    /// The longest time for which a partition has had work but no progress.
    #[serde(skip_serializing_if = "Option::is_none")]
    stalled_ms: Option<u64>,
    /// The pending dead letters that have been counted.
    dead_letters: u64,
}

/// The groups in each partition of `__groups` that a broker has loaded.
pub(in crate::service) type Reports = Vec<(u32, Vec<GroupReport>)>;

/// A coordinator's summary of one group.
#[derive(Clone, Serialize, Deserialize)]
pub(in crate::service) struct GroupReport {
    pub(super) group: GroupId,
    members: usize,
    rebalancing: bool,
    pub(super) topics: Vec<TopicProgress>,
}

/// A group's progress in one topic.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct TopicProgress {
    pub(super) topic: TopicId,
    lag: Option<u64>,
    paused: bool,
    /// The first partition that has lag and no consumer.
    stuck: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    stalled_ms: Option<u64>,
    #[serde(default)]
    dead_letters: u64,
    /// The queue's dead-letter topic, unless that is the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    dead_letter_topic: Option<TopicName>,
    /// The jobs in flight, if the group uses the topic as a work queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    in_flight: Option<u64>,
}

/// Lists the groups that the caller may see. With `topic`, lists only the groups that read it,
/// and only their progress in it.
///
/// # Errors
/// 401; 503 while this broker has no metadata.
pub(crate) async fn group_rows(
    service: &Service,
    cx: &Context,
    topic: Option<&str>,
) -> ServiceResult<GroupRows> {
    cx.is_authenticated()?;
    let image = service.image().await?;
    let (mut reports, groups_complete) = visible_groups(service, cx, &image).await;

    if let Some(wanted) = topic {
        for report in &mut reports {
            report
                .topics
                .retain(|progress| name_of(&image, progress.topic) == Some(wanted));
        }
        reports.retain(|report| !report.topics.is_empty());
    }

    let rows = reports.into_iter().map(|report| report.into_row(&image));
    Ok(GroupRows {
        groups: rows.collect(),
        groups_complete,
    })
}

/// Returns the groups that read a topic, or may have pending dead letters or redriven jobs in it.
/// Returns `None` unless every coordinator has reported.
pub(in crate::service) async fn depending_on(
    service: &Service,
    topic: TopicId,
) -> ServiceResult<Option<Vec<GroupId>>> {
    let image = service.image().await?;
    let name = TopicName::try_from(GROUPS_TOPIC).expect("a valid name");
    if image.topic_by_name(&name).is_none() {
        return Ok(Some(Vec::new()));
    }

    let (mut reports, is_complete) = visible_groups(service, &SYSTEM, &image).await;
    let has_redrives = image.topics.get(&topic).is_some_and(|it| it.has_redrives);
    let is_destination = |it: &TopicProgress| {
        let source = Topic::of(&image, it.topic);
        let both = source.zip(name_of(&image, topic));
        both.is_some_and(|(source, name)| {
            source.sends_letters_to(it.dead_letter_topic.as_ref(), name)
        })
    };
    let depends = |it: &TopicProgress| {
        let has_jobs = it.in_flight.is_some() && it.lag != Some(0);
        // A coordinator of 0.5.0 reports only that there are dead letters somewhere.
        let sends_letters = it.dead_letters > 0 || (it.in_flight.is_some() && is_destination(it));
        it.topic == topic || sends_letters || (has_redrives && has_jobs)
    };
    reports.retain(|report| report.topics.iter().any(depends));
    Ok(is_complete.then(|| reports.into_iter().map(|it| it.group).collect()))
}

/// Returns the groups that the caller may see, sorted by name and without the topics that the
/// caller may not see. Also returns whether every coordinator has reported.
pub(super) async fn visible_groups(
    service: &Service,
    cx: &Context,
    image: &Image,
) -> (Vec<GroupReport>, bool) {
    let coordinators: BTreeSet<BrokerId> = (0..GROUP_PARTITIONS)
        .filter_map(|partition| coordinator(image, partition))
        .collect();
    let can_report = |id: &BrokerId| {
        let entry = image.brokers.get(id);
        *id == service.id || entry.is_some_and(|it| it.supports(Feature::GroupReports))
    };
    let asked = coordinators.into_iter().filter(can_report).collect();
    let replies = service.survey(asked, GroupReports).await.into_values();

    let reported: BTreeMap<_, _> = replies.flat_map(Arc::unwrap_or_clone).collect();
    let is_complete = (0..GROUP_PARTITIONS).all(|partition| reported.contains_key(&partition));

    let mut groups: Vec<GroupReport> = reported.into_values().flatten().collect();
    groups.retain(|report| cx.lists_group(report.group.as_str()));
    groups.sort_unstable_by(|one, other| one.group.cmp(&other.group));
    for report in &mut groups {
        report.topics.retain(|progress| {
            name_of(image, progress.topic).is_some_and(|name| cx.lists_topic(name))
        });
    }
    (groups, is_complete)
}

/// Starts the task that summarizes the groups that `broker` coordinates.
pub(in crate::service) fn spawn_reporter(broker: Broker) -> Reporter<Reports> {
    Reporter::spawn(move || summarize(broker.clone()))
}

async fn summarize(broker: Broker) -> Reports {
    let Some(image) = broker.image() else {
        return Reports::new();
    };
    let described = broker.inner.groups.descriptions().await;

    let mut partitions = BTreeSet::new();
    for (_, description) in described.values().flatten() {
        partitions.extend(description.places(&image).into_keys());
    }
    let ends = broker.ends().of(partitions).await;

    let reports = described.into_iter().map(|(partition, groups)| {
        let groups: Vec<_> = groups
            .into_iter()
            .map(|(group, description)| GroupReport::new(group, description, &image, &ends))
            .collect();
        (partition, groups)
    });
    reports.collect()
}

impl GroupReport {
    fn new(
        group: GroupId,
        description: GroupDescription,
        image: &Image,
        ends: &BTreeMap<TopicPartition, PartitionEnds>,
    ) -> Self {
        let queues = description.working_on.iter();
        let queues = BTreeMap::from_iter(queues.map(|it| (it.topic, it)));

        let mut topics = BTreeMap::<TopicId, TopicProgress>::new();
        for (at, standing) in description.places(image) {
            let progress = topics.entry(at.topic).or_insert(TopicProgress {
                topic: at.topic,
                lag: Some(0),
                paused: false,
                stuck: None,
                stalled_ms: None,
                dead_letters: standing.dead_letters.unwrap_or_default(),
                dead_letter_topic: queues
                    .get(&at.topic)
                    .and_then(|it| it.settings.dead_letter_topic.clone()),
                in_flight: queues.get(&at.topic).map(|it| it.totals().out),
            });
            let lag = ends.get(&at).map(|ends| standing.lag(ends));
            progress.lag = progress.lag.zip(lag).map(|(sum, lag)| sum + lag);
            progress.paused |= standing.paused;
            let stalled_ms = ends
                .get(&at)
                .and_then(|it| description.stalled_ms(&standing, it));
            progress.stalled_ms = progress.stalled_ms.max(stalled_ms);
            if progress.stuck.is_none() && description.is_stuck(at, &standing, lag) {
                progress.stuck = Some(at.partition);
            }
        }

        let assignment = description.summary.map(GroupAssignment::from);
        Self {
            group,
            members: description.members.len(),
            rebalancing: assignment.is_some_and(|assignment| assignment.rebalancing),
            topics: topics.into_values().collect(),
        }
    }

    fn into_row(self, image: &Image) -> GroupRow {
        let stuck = self.topics.iter().find_map(|progress| {
            let partition = progress.stuck?;
            Some(format!("{}/{partition}", name_of(image, progress.topic)?))
        });
        let names = self.topics.iter().filter_map(|it| name_of(image, it.topic));
        let mut names: Vec<_> = names.map(str::to_owned).collect();
        names.sort_unstable();

        let in_flight = self.topics.iter().filter_map(|it| it.in_flight);
        let kind = match in_flight.clone().count() {
            _ if self.topics.is_empty() => None,
            0 => Some("consumer"),
            queues if queues == self.topics.len() => Some("queue"),
            _ => Some("both"),
        };
        GroupRow {
            group_id: self.group,
            kind,
            topics: names,
            in_flight: in_flight.sum(),
            members: self.members,
            lag: self.topics.iter().map(|progress| progress.lag).sum(),
            paused: self.topics.iter().any(|progress| progress.paused),
            rebalancing: self.rebalancing,
            stuck,
            stalled_ms: self.topics.iter().filter_map(|it| it.stalled_ms).max(),
            dead_letters: self.topics.iter().map(|it| it.dead_letters).sum(),
        }
    }
}

fn name_of(image: &Image, topic: TopicId) -> Option<&str> {
    image.topics.get(&topic).map(|entry| entry.name.as_str())
}

impl Operation for GroupReports {
    type Reply = Arc<Reports>;
    const TIMEOUT: Duration = REPORT_TIMEOUT;

    async fn run(self, service: &Service) -> ServiceResult<Self::Reply> {
        service.image().await?;
        let next = tokio::time::timeout(REPORT_TIMEOUT, service.group_reporter.next_report());
        let reports = next.await.ok().flatten();
        reports.ok_or_else(|| unavailable("this broker cannot report its groups now"))
    }
}
