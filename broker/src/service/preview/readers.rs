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
use pubsub_core::backup::{Progress, cursor, split_cursor};
use pubsub_core::control::image::Image;
use pubsub_core::effect::Finished;
use pubsub_core::group::GroupDescription;
use pubsub_core::group::coordinator::partition_of;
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
    pub(super) group: GroupId,
    /// Whether the group reads the topic, and does not only have dead letters in it.
    reads: bool,
    pub(super) is_queue: bool,
    /// One for each partition.
    pub(super) finished: Vec<Finished>,
    pub(super) redriven_jobs: u64,
    /// The unfinished jobs that the group has redriven from this topic.
    held_jobs: u64,
    /// The topics of the group's queues whose dead letters go to this topic.
    pub(super) sources: Vec<Topic>,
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

        let mut exports = Exports::new(service, Wanted::Topic(topic.name.clone()));
        let mut readers = Self::default();
        for (group, description) in found.into_iter().flatten() {
            readers
                .all
                .push(exports.progress(&group, &description, topic).await?);
        }
        Ok(readers)
    }

    /// Returns what the groups lose by the deletion in `effect`.
    pub(super) fn losses(
        &self,
        cx: &Context,
        effect: &TopicEffect,
        dead_letters: &BTreeMap<GroupId, u64>,
    ) -> Vec<GroupEffect> {
        let loss = |reader: &GroupProgress| {
            let mut loss = reader.effect();
            if !cx.lists_group(&loss.group_id) {
                HIDDEN_GROUP.clone_into(&mut loss.group_id);
            }
            let pending = dead_letters.get(&reader.group).copied();
            loss.dead_letters = pending.unwrap_or_default().min(effect.deleted_records);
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
        names.insert(topic.dead_letter_name(None));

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
        let sources = queues.filter_map(|it| {
            let source = Topic::of(image, it.topic)?;
            let named = it.settings.dead_letter_topic.as_ref();
            source
                .sends_letters_to(named, topic.name.as_str())
                .then_some(source)
        });
        Self {
            group,
            reads,
            is_queue: queue.is_some(),
            finished,
            redriven_jobs: queue.map_or(0, |it| it.totals().redriven),
            held_jobs: holding.map(|it| it.totals().redriven).sum(),
            sources: sources.collect(),
            dead_letter_topic: queue
                .map(|it| topic.dead_letter_name(it.settings.dead_letter_topic.as_ref())),
        }
    }

    /// Returns an effect on this group without any counts.
    pub(super) fn effect(&self) -> GroupEffect {
        let mut effect = GroupEffect::default();
        effect.group_id = self.group.to_string();
        effect.is_queue =
            self.is_queue || (!self.reads && !self.sources.is_empty()) || self.held_jobs > 0;
        effect
    }
}

/// Which exported entries are kept.
enum Wanted {
    Topic(TopicName),
    Group(GroupId),
}

/// The exported progress of groups. An export replays a coordinator's log, so each happens once.
pub(super) struct Exports<'a> {
    service: &'a Service,
    wanted: Wanted,
    /// By partition of `__groups`.
    entries: BTreeMap<u32, Vec<Progress>>,
}

impl<'a> Exports<'a> {
    fn new(service: &'a Service, wanted: Wanted) -> Self {
        Self {
            service,
            wanted,
            entries: BTreeMap::new(),
        }
    }

    pub(super) fn of_group(service: &'a Service, group: &GroupId) -> Self {
        Self::new(service, Wanted::Group(group.clone()))
    }

    /// Returns what a group that has just been described has finished in a topic.
    pub(super) async fn progress(
        &mut self,
        group: &GroupId,
        description: &GroupDescription,
        topic: &Topic,
    ) -> ServiceResult<GroupProgress> {
        let image = self.service.image().await?;
        let mut progress = GroupProgress::new(group.clone(), description, topic, &image);

        // A description only counts the jobs that were finished out of order.
        let queues = description
            .working_on
            .iter()
            .filter(|it| it.topic == topic.id);
        if queues
            .flat_map(|it| &it.partitions)
            .all(|it| it.finished_end == 0)
        {
            return Ok(progress);
        }
        for entry in self.entries(group, topic).await? {
            if let Some(finished) = progress.finished.get_mut(entry.partition as usize) {
                // The export is newer than the description.
                finished.next = behind(entry.committed);
                let ranges = entry.acknowledged.iter().map(|(first, end)| *first..*end);
                finished.ahead.extend(ranges);
            }
        }
        Ok(progress)
    }

    pub(super) async fn entries(
        &mut self,
        group: &GroupId,
        topic: &Topic,
    ) -> ServiceResult<Vec<&Progress>> {
        let coordinator = partition_of(&Reader::Group(group.clone()));
        let all = match self.entries.entry(coordinator) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                new.insert(export(self.service, coordinator, &self.wanted).await?)
            }
        };
        let is_own =
            |it: &&Progress| it.group_id.as_ref() == Some(group) && it.topic == topic.name.as_str();
        Ok(all.iter().filter(is_own).collect())
    }
}

/// Returns the progress that one partition of `__groups` holds.
async fn export(
    service: &Service,
    coordinator: u32,
    wanted: &Wanted,
) -> ServiceResult<Vec<Progress>> {
    let is_wanted = |it: &Progress| match wanted {
        Wanted::Topic(name) => it.topic == name.as_str(),
        Wanted::Group(group) => it.group_id.as_ref() == Some(group),
    };
    let mut entries = Vec::new();
    let mut next = Some(cursor(coordinator, 0));
    while let Some(at) = next.filter(|at| split_cursor(*at).0 == coordinator) {
        let mut page = progress::export(service, &SYSTEM, at).await?;
        page.progress
            .retain(|it| is_wanted(it) && it.redriven.is_none());
        entries.append(&mut page.progress);
        next = page.next;
    }
    Ok(entries)
}
