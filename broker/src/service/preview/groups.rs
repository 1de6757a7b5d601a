//! Finds the groups that depend on a topic's records, and what they have finished.

use crate::service::Service;
use crate::service::admin::describe::HIDDEN_GROUP;
use crate::service::backup::progress;
use crate::service::context::{Context, SYSTEM};
use crate::service::error::{ServiceResult, unavailable};
use crate::service::groups::behind;
use crate::service::monitoring::console::groups::depending_on;
use crate::service::topics::Topic;
use futures::{StreamExt, TryStreamExt};
use pubsub_core::access::DEAD_LETTERS;
use pubsub_core::backup::{Progress, cursor, split_cursor};
use pubsub_core::control::image::Image;
use pubsub_core::effect::Finished;
use pubsub_core::group::GroupDescription;
use pubsub_core::group::coordinator::partition_of;
use pubsub_core::group::work::WorkingOn;
use pubsub_core::ids::{GroupId, Offset, Reader, TopicName};
use pubsub_core::wire::preview::{GroupEffect, TopicEffect};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

/// The number of groups that are described concurrently.
const GROUPS_AT_ONCE: usize = 16;

/// The groups that read a topic, or have pending dead letters or redriven jobs in it.
#[derive(Default)]
pub(super) struct Readers {
    pub(super) all: Vec<GroupProgress>,
    /// Whether the queues go too. A purge keeps their redriven jobs, whose records are elsewhere.
    pub(super) loses_redriven_jobs: bool,
    /// Whether the deletion also takes the records of other topics' redriven jobs. Retention by age
    /// keeps those, and a purge of them is refused.
    pub(super) loses_held_jobs: bool,
}

pub(super) struct GroupProgress {
    group: GroupId,
    /// Whether the group reads the topic, and does not only have dead letters in it.
    reads: bool,
    pub(super) is_queue: bool,
    /// One for each partition.
    pub(super) finished: Vec<Finished>,
    pub(super) redriven_jobs: u64,
    /// The unfinished jobs that the group has redriven from this topic.
    held_jobs: u64,
    /// The pending dead letters that the group has in this topic.
    dead_letters: u64,
    /// Where the group's failed jobs of this topic go.
    dead_letter_topic: Option<String>,
}

impl Readers {
    pub(super) async fn of(service: &Service, topic: &Topic) -> ServiceResult<Self> {
        let names = depending_on(service, topic.id).await?;
        let names = names.ok_or_else(|| {
            unavailable("the effect is unknown, because a coordinator of groups does not respond")
        })?;

        let describe = |group: GroupId| async move {
            let found = service.find_group(&group).await;
            found.map(|found| found.map(|description| (group, description)))
        };
        let found = futures::stream::iter(names).map(describe);
        let found: Vec<_> = found.buffered(GROUPS_AT_ONCE).try_collect().await?;
        Self::described(service, topic, found.into_iter().flatten().collect()).await
    }

    pub(super) async fn described(
        service: &Service,
        topic: &Topic,
        groups: Vec<(GroupId, GroupDescription)>,
    ) -> ServiceResult<Self> {
        let image = service.image().await?;
        let mut exports = BTreeMap::new();
        let mut readers = Self::default();
        for (group, description) in groups {
            let mut progress = GroupProgress::new(group, &description, topic, &image);

            // A description only counts the jobs that were finished out of order. An export has
            // their offsets, but replays the coordinator's log.
            let queues = description.working_on.iter();
            let partitions = queues.filter(|it| it.topic == topic.id);
            if partitions
                .flat_map(|it| &it.partitions)
                .any(|it| it.finished_end > 0)
            {
                let coordinator = partition_of(&Reader::Group(progress.group.clone()));
                let entries = match exports.entry(coordinator) {
                    Entry::Occupied(known) => known.into_mut(),
                    Entry::Vacant(new) => new.insert(export(service, coordinator, topic).await?),
                };
                progress.add_acknowledged(entries);
            }
            readers.all.push(progress);
        }
        Ok(readers)
    }

    /// Returns what the groups lose by the deletion in `effect`.
    pub(super) fn losses(&self, cx: &Context, effect: &TopicEffect) -> Vec<GroupEffect> {
        let loss = |reader: &GroupProgress| {
            let name = Some(reader.group.as_str()).filter(|name| cx.lists_group(name));
            let mut loss = GroupEffect::default();
            loss.group_id = name.unwrap_or(HIDDEN_GROUP).to_owned();
            loss.is_queue = reader.is_queue || !reader.reads;
            loss.dead_letters = reader.dead_letters.min(effect.deleted_records);
            for moved in effect.partitions.iter().filter(|_| reader.reads) {
                let finished = &reader.finished[moved.partition as usize];
                loss.lost += finished.lacking(&(moved.from..moved.to));
            }
            if self.loses_redriven_jobs {
                loss.lost += reader.redriven_jobs;
            }
            if self.loses_held_jobs {
                loss.lost += reader.held_jobs.min(effect.deleted_records);
            }
            loss
        };
        let losses = self.all.iter().map(loss);
        losses.filter(|it| it.lost + it.dead_letters > 0).collect()
    }

    /// Returns the offset below which a group has finished all records of a partition.
    pub(super) fn next_offset(&self, group: &GroupId, partition: u32) -> Offset {
        let found = self.all.iter().find(|it| it.group == *group);
        found.map_or(0, |it| it.finished[partition as usize].next)
    }

    /// Returns the existing topics that hold dead letters of `topic`.
    pub(super) fn dead_letter_topics(&self, topic: &Topic, image: &Image) -> Vec<String> {
        let named = self
            .all
            .iter()
            .filter_map(|it| it.dead_letter_topic.clone());
        let mut names = BTreeSet::from_iter(named);
        names.insert(format!("{}{DEAD_LETTERS}", topic.name));

        let exists = |name: &String| {
            TopicName::try_from(name.as_str()).is_ok_and(|it| image.topic_by_name(&it).is_some())
        };
        names.into_iter().filter(exists).collect()
    }
}

impl GroupProgress {
    fn new(group: GroupId, description: &GroupDescription, topic: &Topic, image: &Image) -> Self {
        let mut finished = vec![Finished::default(); topic.partitions() as usize];
        let mut reads = false;
        for (at, standing) in description.places(image) {
            if at.topic == topic.id
                && let Some(finished) = finished.get_mut(at.partition as usize)
            {
                reads = true;
                finished.next = behind(standing.committed);
            }
        }

        let queues = description.working_on.iter();
        let queue = queues.clone().find(|it| it.topic == topic.id);
        let holding = queues
            .clone()
            .filter(|it| it.letter_topic == Some(topic.id));
        let dead_letters = queues
            .filter(|it| destination(it, image).as_deref() == Some(topic.name.as_str()))
            .filter_map(|it| Some(it.dead_letters?.count));
        Self {
            group,
            reads,
            is_queue: queue.is_some(),
            finished,
            redriven_jobs: queue.map_or(0, |it| it.totals().redriven),
            held_jobs: holding.map(|it| it.totals().redriven).sum(),
            dead_letters: dead_letters.sum(),
            dead_letter_topic: queue.and_then(|it| destination(it, image)),
        }
    }

    fn add_acknowledged(&mut self, entries: &[Progress]) {
        for entry in entries {
            if entry.group_id.as_ref() == Some(&self.group)
                && let Some(finished) = self.finished.get_mut(entry.partition as usize)
            {
                // The export is newer than the description.
                finished.next = finished.next.max(behind(entry.committed));
                let ranges = entry.acknowledged.iter().map(|(first, end)| *first..*end);
                finished.ahead.extend(ranges);
            }
        }
    }
}

/// Returns the name of a queue's dead-letter topic.
fn destination(queue: &WorkingOn, image: &Image) -> Option<String> {
    match &queue.settings.dead_letter_topic {
        Some(name) => Some(name.to_string()),
        None => Some(format!(
            "{}{DEAD_LETTERS}",
            image.topics.get(&queue.topic)?.name
        )),
    }
}

/// Returns the progress in a topic that one partition of `__groups` holds.
async fn export(
    service: &Service,
    coordinator: u32,
    topic: &Topic,
) -> ServiceResult<Vec<Progress>> {
    let mut entries = Vec::new();
    let mut next = Some(cursor(coordinator, 0));
    while let Some(at) = next.filter(|at| split_cursor(*at).0 == coordinator) {
        let mut page = progress::export(service, &SYSTEM, at).await?;
        page.progress
            .retain(|it| it.topic == topic.name.as_str() && it.redriven.is_none());
        entries.append(&mut page.progress);
        next = page.next;
    }
    Ok(entries)
}
