//! The effect of resetting or deleting a group.

use super::readers::{Exports, GroupProgress};
use super::{Plan, Survey, Surveyed};
use crate::service::error::group as group_error;
use crate::service::groups::{authorize_deletion, behind, reset};
use crate::service::topics::Topic;
use pubsub_core::group::GroupError;
use pubsub_core::group::work::WorkingOn;
use pubsub_core::ids::{GroupId, Offset};
use pubsub_core::wire::admin::ResetGroupRequest;
use pubsub_core::wire::preview::{OffsetMove, TopicEffect};
use std::collections::BTreeSet;

impl Survey<'_> {
    pub(super) async fn reset(&self, group: GroupId, request: &ResetGroupRequest) -> Surveyed {
        let plan = reset::plan(self.service, self.cx, group, request, &self.shown).await?;
        plan.require_inactive()?;

        let mut exports = Exports::of_group(self.service, &plan.group);
        let mut effects = Vec::new();
        for places in plan
            .places
            .chunk_by(|one, next| one.topic.id == next.topic.id)
        {
            let topic = &places[0].topic;
            let reader = exports
                .progress(&plan.group, &plan.description, topic)
                .await?;
            let mut group = reader.effect();
            if plan.skips_redriven_jobs {
                group.lost = reader.redriven_jobs;
            }

            let logs = self.logs(topic).await?;
            let mut moves = Vec::new();
            for place in places {
                let partition = place.at.partition;
                let finished = &reader.finished[partition as usize];
                let log_start = logs[partition as usize].start;
                group.lost += finished.lacking(&(log_start..place.next));
                group.repeated += finished.count(&(place.next.max(log_start)..Offset::MAX));
                moves.push(move_of(
                    &reader,
                    partition,
                    behind(place.before),
                    place.next,
                ));
            }
            effects.push(TopicEffect::of_group(
                topic.name.to_string(),
                topic.id,
                moves,
                group,
            ));
        }
        Ok((effects, Plan::Reset(Box::new(plan))))
    }

    /// The group's backlog counts as lost, although its records stay. Topics that the caller may not
    /// see are left out.
    pub(super) async fn delete_group(&self, group: GroupId) -> Surveyed {
        authorize_deletion(self.service, self.cx, &group).await?;
        let description = self.service.describe_group(&group).await?;
        if !description.members.is_empty()
            || description.working_on.iter().any(WorkingOn::is_at_work)
        {
            return Err(group_error(&GroupError::NotEmpty));
        }

        let image = self.service.image().await?;
        let ids = BTreeSet::from_iter(description.places(&image).into_keys().map(|at| at.topic));
        let mut topics = Vec::from_iter(ids.into_iter().filter_map(|id| Topic::of(&image, id)));
        topics.retain(|topic| self.cx.lists_topic(topic.name.as_str()));

        let mut exports = Exports::of_group(self.service, &group);
        let mut effects = Vec::new();
        for topic in topics {
            let reader = exports.progress(&group, &description, &topic).await?;
            let mut loss = reader.effect();
            loss.lost = reader.redriven_jobs;

            let mut moves = Vec::new();
            for (partition, log) in (0..).zip(self.shown_logs(&topic).await?) {
                let finished = &reader.finished[partition as usize];
                loss.lost += finished.lacking(&log);
                moves.push(move_of(&reader, partition, finished.next, log.end));
            }
            effects.push(TopicEffect::of_group(
                topic.name.to_string(),
                topic.id,
                moves,
                loss,
            ));
        }
        Ok((effects, Plan::DeleteGroup(group)))
    }
}

fn move_of(reader: &GroupProgress, partition: u32, from: Offset, to: Offset) -> OffsetMove {
    let mut moved = OffsetMove::new(partition, from, to);
    moved.finished_ahead = reader.finished[partition as usize].count(&(from..Offset::MAX));
    moved
}
