//! The effect of a replay, and of a change of a queue's settings.

use super::readers::Exports;
use super::{Plan, Survey, Surveyed};
use crate::service::error::{ServiceError, ServiceResult};
use crate::service::queue::dead_letter_retention;
use crate::service::queue::selected::resolve;
use crate::service::queue::{replay, settings};
use crate::service::topics::Topic;
use pubsub_core::backup::Marks;
use pubsub_core::filter::{conditions_hold, header_texts, parse_headers};
use pubsub_core::group::GroupDescription;
use pubsub_core::group::work::SettingsChange;
use pubsub_core::group::work::dead_letters::GROUP_HEADER;
use pubsub_core::ids::GroupId;
use pubsub_core::record::Record;
use pubsub_core::selector::Selector;
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::preview::{GroupEffect, OffsetMove, TopicEffect};
use pubsub_core::wire::work::WorkSettings;

impl Survey<'_> {
    pub(super) async fn replay(&self, group: GroupId, name: &str, range: [&str; 2]) -> Surveyed {
        let topic = replay::queue_topic(self.service, self.cx, &group, name).await?;
        let logs = self.logs(&topic).await?;

        // The coordinator leaves out what is no longer finished, so nothing needs to be compared.
        let effect = match self.shown_effect(&topic) {
            Some(shown) => shown.clone(),
            None => self.replayed(&group, &topic, range).await?,
        };
        let id = self.at_ms.cast_unsigned();
        let plan = replay::Plan::new(group, topic, id, &effect.replayed, &logs)?;
        Ok((vec![effect], Plan::Replay(Box::new(plan))))
    }

    async fn replayed(
        &self,
        group: &GroupId,
        topic: &Topic,
        range: [&str; 2],
    ) -> ServiceResult<TopicEffect> {
        let windows = replay::windows(self.service, topic, range, self.at_ms).await?;
        let mut exports = Exports::of_group(self.service, group);
        let entries = exports.entries(group, topic).await?;

        let (mut replayed, mut cancelled_jobs) = (Vec::new(), 0);
        for window in &windows {
            let offsets = window.from..window.to;
            let own = entries.iter().filter(|it| it.partition == window.partition);
            let finished = Marks::of(own.clone().flat_map(|it| it.finished()));
            let cancelled = Vec::from_iter(own.flat_map(|it| it.cancelled.spans()).copied());

            let unfinished = Marks::of(finished.gaps(offsets.clone()));
            let left_out = unfinished.with(&cancelled);
            cancelled_jobs += left_out.without(&unfinished).count(offsets.clone());
            let ranges = left_out.gaps(offsets).into_iter();
            replayed.extend(ranges.map(|(from, end)| (window.partition, from, end)));
        }

        let mut queue = GroupEffect::default();
        queue.group_id = group.to_string();
        queue.is_queue = true;
        queue.repeated = replayed.iter().map(|(_, from, end)| end - from).sum();
        let mut effect = TopicEffect::of_group(topic.name.to_string(), topic.id, windows, queue);
        let description = self.service.describe_group(group).await?;
        let mut queues = description.working_on.iter();
        effect.is_upper_bound =
            queues.any(|it| it.topic == topic.id && !it.settings.filter.is_empty());
        (effect.replayed, effect.cancelled_jobs) = (replayed, cancelled_jobs);
        Ok(effect)
    }

    pub(super) async fn configure(&self, group: GroupId, request: Box<WorkSettings>) -> Surveyed {
        let (service, cx) = (self.service, self.cx);
        cx.may_manage_group(group.as_str())?;
        let change = settings::change(&request)?;
        let topics = self.configured_topics(&request, &change).await?;
        let description = service.find_group(&group).await?.unwrap_or_default();

        let mut exports = Exports::of_group(service, &group);
        let mut effects = Vec::new();
        for topic in &topics {
            let queue = (&group, &description, topic);
            effects.extend(self.filtered(queue, &change, &mut exports).await?);
        }

        if let (Some(ms), [topic]) = (request.dead_letter_retention_ms, topics.as_slice()) {
            let chosen = change.dead_letter_topic.as_ref();
            let name = dead_letter_retention::authorize(service, cx, &group, topic, chosen).await?;
            match service
                .topic(cx, &topic.dead_letter_name(name.as_ref()))
                .await
            {
                Ok(letters) => effects.push(
                    self.altered(letters, dead_letter_retention::alteration(ms))
                        .await?,
                ),
                Err(error) if error.code() == ProblemCode::TopicNotFound => {}
                Err(error) => return Err(error),
            }
        }
        Ok((effects, Plan::Configure(group, request)))
    }

    /// Returns the topics whose queues a request changes.
    async fn configured_topics(
        &self,
        request: &WorkSettings,
        change: &SettingsChange,
    ) -> ServiceResult<Vec<Topic>> {
        if request.defaults_only {
            return Ok(Vec::new());
        }
        if !Selector::is_meant(&request.topic) {
            self.cx.may_configure(&request.topic, change)?;
            return Ok(vec![
                self.service.user_topic(self.cx, &request.topic).await?,
            ]);
        }

        let invalid = |msg: String| ServiceError::field("value_error", &["body", "topic"], msg);
        let selector = request.topic.parse::<Selector>();
        let selector = selector.map_err(|error| invalid(error.to_string()))?;
        let resolved = resolve(self.service, self.cx, &selector, false).await?;
        Ok(resolved.selection.topics.clone())
    }

    /// Returns the jobs that a queue would get now, but not after a change of what it receives.
    async fn filtered(
        &self,
        (group, description, topic): (&GroupId, &GroupDescription, &Topic),
        change: &SettingsChange,
        exports: &mut Exports<'_>,
    ) -> ServiceResult<Option<TopicEffect>> {
        let mut queues = description.working_on.iter();
        let Some(old) = queues
            .find(|it| it.topic == topic.id)
            .map(|it| &it.settings)
        else {
            return Ok(None);
        };
        let filter = change.filter.as_deref().unwrap_or_default();
        let drops_others =
            change.dead_letters.is_some_and(|it| it.is_own()) && !old.dead_letters.is_own();
        if !drops_others && filter.iter().all(|it| old.filter.contains(it)) {
            return Ok(None);
        }
        let is_skipped = |record: &Record<'_>| {
            let headers = header_texts(parse_headers(record.headers));
            let is_foreign = headers
                .get(GROUP_HEADER)
                .is_some_and(|it| it != group.as_str());
            conditions_hold(&old.filter, record.key, &headers)
                && ((drops_others && is_foreign) || !conditions_hold(filter, record.key, &headers))
        };

        let reader = exports.progress(group, description, topic).await?;
        let mut loss = reader.effect();
        let mut moves = Vec::new();
        for (partition, log) in (0..).zip(self.shown_logs(topic).await?) {
            let finished = &reader.finished[partition as usize];
            let ahead = Marks::of(finished.ahead.iter().map(|it| (it.start, it.end)));
            let backlog = finished.next.max(log.start)..log.end;
            moves.push(OffsetMove::new(partition, backlog.start, backlog.end));

            let count = |record: Record<'_>| {
                loss.lost += u64::from(!ahead.contains(record.offset) && is_skipped(&record));
            };
            let unread = self.examine(topic, partition, backlog, count).await?;
            loss.lost += finished.lacking(&unread);
        }

        // Open jobs are included, although a filter may still let them run.
        let mut effect = TopicEffect::of_group(topic.name.to_string(), topic.id, moves, loss);
        effect.is_upper_bound = true;
        Ok(Some(effect))
    }
}
