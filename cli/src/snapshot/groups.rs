//! Reads the offsets, queues and selectors of all groups and consumers.

use super::{Entry, Outage, TRUE, state_page};
use crate::exit::Failure;
use futures::{StreamExt, TryStreamExt};
use pubsub_client::transport::{Request, segment};
use pubsub_core::backup::{
    ProgressPage, WITH_DISCARDED_HEADER, WITH_PARTS_HEADER, cursor_after, split_cursor,
};
use pubsub_core::group::coordinator::partition_of as coordinator_of;
use pubsub_core::ids::{GroupId, Reader};
use pubsub_core::limits::{GROUP_PARTITIONS, GROUPS_TOPIC};
use pubsub_core::wire::admin::{GroupList, GroupStatus};
use pubsub_core::wire::client::partition_of_key;
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::work::WorkSettings;
use std::collections::BTreeSet;

/// The number of groups that are described concurrently.
const GROUPS_AT_ONCE: usize = 16;

/// The state of a cluster's groups and consumers.
#[derive(Debug, Default)]
pub(crate) struct GroupState {
    pub(crate) progress: Vec<Entry>,
    pub(crate) queues: Vec<(GroupId, WorkSettings)>,
    /// Each group's selectors with their defaults, oldest first.
    pub(crate) selectors: Vec<(GroupId, WorkSettings)>,
    /// The topics with progress that the credentials may not read.
    pub(crate) withheld: BTreeSet<String>,
}

impl GroupState {
    /// Reads the state from brokers that have this version of the metadata. The settings come last,
    /// so that they name the dead-letter topic of every finished job.
    pub(crate) async fn read(outage: &Outage<'_>, version: u64) -> Result<Self, Failure> {
        let mut state = Self::default();
        state.read_progress(outage, version).await?;

        let mut described = futures::stream::iter(state.names(outage).await?)
            .map(|group| describe(outage, group))
            .buffered(GROUPS_AT_ONCE);
        while let Some(found) = described.try_next().await? {
            if let Some(group) = found {
                state.add_settings(group)?;
            }
        }
        Ok(state)
    }

    async fn read_progress(&mut self, outage: &Outage<'_>, version: u64) -> Result<(), Failure> {
        let mut next = Some(0);
        while let Some(cursor) = next {
            let (partition, _) = split_cursor(cursor);
            let request = state_page("/export/progress", cursor, version)
                .header(WITH_DISCARDED_HEADER, TRUE)
                .header(WITH_PARTS_HEADER, TRUE);
            let page = outage.client.transport().json::<ProgressPage>(request);
            let Some(page) = outage.read(GROUPS_TOPIC, partition, page).await? else {
                // The pages so far may have a part of a queue.
                let coordinator = |it: &Entry| coordinator_of(&it.head.reader());
                self.progress.retain(|it| coordinator(it) != partition);
                outage.note(format!(
                    "the consumer offsets and work queue state in partition {partition} of {GROUPS_TOPIC}"
                ));
                next = cursor_after(partition);
                continue;
            };
            let entries = page.progress.into_iter().map(Entry::from);
            self.progress.extend(entries);
            self.withheld.extend(page.withheld);
            next = page.next;
        }
        Ok(())
    }

    /// Listing the groups needs all coordinators. Without one of them, the names come from the
    /// offsets that the others hold.
    async fn names(&self, outage: &Outage<'_>) -> Result<BTreeSet<String>, Failure> {
        let request = Request::get("/groups").probed();
        let listed = outage.client.transport().json::<GroupList>(request).await;
        if let Some(listed) = outage.tolerate(listed).await? {
            return Ok(listed.groups.into_iter().map(|it| it.group_id).collect());
        }

        outage.note("the settings of groups without saved offsets".to_owned());
        let groups = self.progress.iter().flat_map(|it| &it.head.group_id);
        Ok(groups.map(ToString::to_string).collect())
    }

    fn add_settings(&mut self, group: GroupStatus) -> Result<(), Failure> {
        let name = GroupId::try_from(group.group_id.as_str())
            .map_err(|error| Failure::local(error.to_string()))?;

        for selector in &group.selectors {
            let defaults = selector.settings().map_err(|error| {
                Failure::local(format!(
                    "group {name} has settings that this program can't copy: {error}"
                ))
                .hint("use the `pubsub` version of the brokers")
            })?;
            self.selectors.push((name.clone(), defaults));
        }

        for mut queue in group.work {
            let principal = queue.dead_letter_principal.take();
            let mut settings = WorkSettings::from(queue);
            settings.dead_letter_principal = principal;
            self.queues.push((name.clone(), settings));
        }
        Ok(())
    }

    /// Returns pairs of a topic, and one to which its finished jobs or dead letters were moved.
    pub(crate) fn moves(&self) -> impl Iterator<Item = (&String, &str)> {
        let dead_letters = self
            .queues
            .iter()
            .filter_map(|(_, it)| Some((&it.topic, it.dead_letter_topic.as_deref()?)));
        let heads = self.progress.iter().map(|it| &it.head);
        let redrives =
            heads.filter_map(|it| Some((&it.topic, it.redriven.as_ref()?.topic.as_str())));
        dead_letters.chain(redrives)
    }

    /// Returns the topics and readers whose progress or queue `other` lacks entirely.
    pub(crate) fn absent_from(&self, other: &Self) -> BTreeSet<(String, Reader)> {
        let of_progress = |state: &Self| -> BTreeSet<_> {
            let heads = state.progress.iter().map(|it| &it.head);
            heads.map(|it| (it.topic.clone(), it.reader())).collect()
        };
        let of_queues = |state: &Self| -> BTreeSet<_> {
            let queues = state.queues.iter();
            queues
                .map(|(id, it)| (it.topic.clone(), Reader::Group(id.clone())))
                .collect()
        };

        let mut absent = &of_progress(self) - &of_progress(other);
        absent.extend(&of_queues(self) - &of_queues(other));
        absent
    }

    /// Removes a reader's progress and queue in a topic, and its selectors.
    pub(crate) fn remove(&mut self, topic: &str, reader: &Reader) {
        self.progress
            .retain(|it| it.head.topic != topic || it.head.reader() != *reader);
        self.queues
            .retain(|(id, it)| it.topic != topic || Reader::Group(id.clone()) != *reader);
        self.selectors.retain(|(id, _)| reader.group() != Some(id));
    }
}

/// Returns `None` if the group was deleted after it was listed, or is unavailable.
async fn describe(outage: &Outage<'_>, group: String) -> Result<Option<GroupStatus>, Failure> {
    let request = Request::get(format!("/groups/{}", segment(&group))).probed();
    let status = outage.client.transport().json(request);
    let partition = partition_of_key(group.as_bytes(), GROUP_PARTITIONS);
    match outage.read(GROUPS_TOPIC, partition, status).await {
        Ok(None) => {
            outage.note(format!("the settings of group {group}"));
            Ok(None)
        }
        Err(error) if error.problem_code() == Some(ProblemCode::GroupNotFound) => Ok(None),
        status => status.map_err(|error| Failure::from(error).about(&format!("group {group}"))),
    }
}
