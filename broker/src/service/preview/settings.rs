//! The effect of a change of a topic's retention, compaction or partitions.

use super::readers::Readers;
use super::{Plan, Survey, Surveyed};
use crate::service::admin::check_change;
use crate::service::admin::rebalance::SIZES_MAX;
use crate::service::error::{ServiceResult, topic_not_found, unavailable};
use crate::service::read::offsets::find_offset;
use crate::service::router::concurrency::concurrently;
use crate::service::topics::Topic;
use pubsub_core::effect::length;
use pubsub_core::ids::{Offset, TopicPartition};
use pubsub_core::peer::request::ReplicaSizes;
use pubsub_core::peer::{Start, TopicChange};
use pubsub_core::retention::{Ends, Rule};
use pubsub_core::wire::admin::TopicPatch;
use pubsub_core::wire::preview::{OffsetMove, TopicEffect};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// The maximum number of partitions that are searched concurrently.
const PARTITIONS_AT_ONCE: usize = 64;

/// What retention depends on, besides the time.
struct Logs {
    topic: Topic,
    /// One for each partition.
    offsets: Vec<Range<Offset>>,
    bytes: BTreeMap<TopicPartition, u64>,
    readers: Readers,
}

impl Survey<'_> {
    pub(super) async fn alter_topic(
        &self,
        name: &str,
        settings: Box<TopicPatch>,
        take_ownership: bool,
    ) -> Surveyed {
        let change = TopicChange::Alter {
            settings: (*settings).clone(),
            take_ownership,
        };
        let topic = self.managed(name, "topic.alter").await?;
        let plan = Plan::Alter(topic.name.clone(), settings, take_ownership);
        Ok((vec![self.altered(topic, change).await?], plan))
    }

    pub(super) async fn altered(
        &self,
        topic: Topic,
        change: TopicChange,
    ) -> ServiceResult<TopicEffect> {
        let name = topic.name.to_string();
        let after = check_change(self.service, self.cx, &self.change(&topic, change)).await?;
        let (before, after) = (
            topic.entry.clone(),
            after.ok_or_else(|| topic_not_found(&name))?,
        );

        let rules = [Rule::of(&before.config), Rule::of(&after.config)];
        let compacts = after.config.compact && !before.config.compact;
        let grows = after.config.compact && after.partitions.len() > before.partitions.len();
        // Which letters their queues have settled, and when, is not examined.
        let follows = rules[1].follows_sources && !before.config.follow_source_retention;
        if rules[0] == rules[1] && !compacts && !grows {
            return Ok(TopicEffect::new(name, topic.id, Vec::new()));
        }

        let limits_size = rules[0].bytes != rules[1].bytes && rules[1].bytes.is_some();
        let mut readers = Readers::of(self.service, &topic).await?;
        readers.loses_held_jobs = compacts || limits_size;
        let logs = Logs {
            readers,
            offsets: self.logs(&topic).await?,
            bytes: match rules.iter().any(|rule| rule.bytes.is_some()) {
                true => self.sizes(&topic).await?,
                false => BTreeMap::new(),
            },
            topic,
        };
        let mut searches = Vec::new();
        for partition in 0..logs.topic.partitions() {
            searches.push(self.retained(&logs, partition, &rules, compacts || follows));
        }
        let moves = concurrently(PARTITIONS_AT_ONCE, searches).await;
        let moves = moves.into_iter().collect::<ServiceResult<_>>()?;

        let mut effect = self.deletion(&logs.topic, moves, &logs.readers).await?;
        if follows && !limits_size {
            effect
                .groups
                .iter_mut()
                .for_each(|group| group.dead_letters = 0);
            effect.groups.retain(|group| group.lost > 0);
        }
        effect.is_upper_bound = compacts || follows;
        effect.is_estimate = limits_size;
        effect.compacts = compacts && effect.deleted_records > 0;
        effect.moves_keys = grows && logs.offsets.iter().any(|it| !it.is_empty());
        Ok(effect)
    }

    /// Returns the offsets that only the second rule deletes, or all, if any of them may go.
    async fn retained(
        &self,
        logs: &Logs,
        partition: u32,
        [old, new]: &[Rule; 2],
        may_take_any: bool,
    ) -> ServiceResult<OffsetMove> {
        let from = self.log_start(logs, partition, old).await?;
        let to = match may_take_any {
            true => logs.offsets[partition as usize].end,
            false => self.log_start(logs, partition, new).await?,
        };
        Ok(OffsetMove::new(partition, from, to.max(from)))
    }

    /// Returns where a log starts once a rule has been applied.
    async fn log_start(&self, logs: &Logs, partition: u32, rule: &Rule) -> ServiceResult<Offset> {
        let log = &logs.offsets[partition as usize];
        let mut ends = Ends::default();

        if let Some(age_ms) = rule.age_ms {
            let oldest = Start::Timestamp(self.at_ms.saturating_sub_unsigned(age_ms).max(0));
            ends.old = find_offset(self.service, &logs.topic, partition, oldest).await?;
        }

        // Records are taken to be of equal size.
        let bytes = logs.bytes.get(&logs.topic.partition(partition)?);
        if let Some((limit, bytes)) = rule
            .bytes
            .zip(bytes.copied())
            .filter(|(limit, bytes)| bytes > limit)
        {
            let kept = u128::from(length(log)) * u128::from(limit) / u128::from(bytes);
            ends.excess = log.end - u64::try_from(kept).expect("less than the length");
        }

        let finished = rule.groups.iter();
        let finished = finished.map(|group| logs.readers.next_offset(group, partition));
        ends.finished = finished.min().unwrap_or(0);
        Ok(rule
            .deleted_end(ends)
            .clamp(log.start, log.end.max(log.start)))
    }

    /// Returns the size of each partition at its leader.
    async fn sizes(&self, topic: &Topic) -> ServiceResult<BTreeMap<TopicPartition, u64>> {
        let leaders = topic.entry.partitions.iter().filter_map(|it| it.leader);
        let leaders = Vec::from_iter(BTreeSet::from_iter(leaders));
        let replies = self.service.survey(leaders, ReplicaSizes).await;

        let mut sizes = BTreeMap::new();
        for (partition, entry) in (0..).zip(&topic.entry.partitions) {
            let at = topic.partition(partition)?;
            let report = entry.leader.and_then(|leader| replies.get(&leader));
            let report = report.ok_or_else(|| {
                unavailable(format!(
                    "the effect is unknown, because the size of partition {partition} is"
                ))
            })?;

            // A report omits empty replicas. One that is full also omits the smallest others.
            let smallest = report.get(SIZES_MAX - 1);
            let found = report.iter().find(|(other, _)| *other == at).or(smallest);
            sizes.insert(at, found.map_or(0, |(_, bytes)| *bytes));
        }
        Ok(sizes)
    }
}
