//! The effect of a change of a topic's retention, compaction or partitions.

use super::Survey;
use super::groups::Readers;
use crate::service::admin::check_change;
use crate::service::error::{ServiceResult, topic_not_found};
use crate::service::read::offsets::find_offset;
use crate::service::router::concurrency::concurrently;
use crate::service::topics::Topic;
use pubsub_core::effect::length;
use pubsub_core::ids::{Offset, TopicPartition};
use pubsub_core::peer::request::ReplicaSizes;
use pubsub_core::peer::{Start, TopicChange};
use pubsub_core::retention::{Ends, Rule};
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
    pub(super) async fn alter(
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
        if rules[0] == rules[1] && !compacts && !grows {
            return Ok(TopicEffect::new(name, topic.id, Vec::new()));
        }

        let limits_size = rules[0].bytes != rules[1].bytes && rules[1].bytes.is_some();
        let mut readers = Readers::of(self.service, &topic).await?;
        readers.loses_held_jobs = compacts || limits_size;
        let logs = Logs {
            readers,
            offsets: self.logs(&topic).await?,
            bytes: self.sizes(&topic).await,
            topic,
        };
        let mut searches = Vec::new();
        for partition in 0..logs.topic.partitions() {
            searches.push(self.retained(&logs, partition, &rules, compacts));
        }
        let moves = concurrently(PARTITIONS_AT_ONCE, searches).await;
        let moves = moves.into_iter().collect::<ServiceResult<_>>()?;

        let mut effect = self.deletion(&logs.topic, moves, &logs.readers);
        effect.is_estimate = limits_size;
        effect.compacts = compacts && effect.deleted_records > 0;
        effect.moves_keys = grows && logs.offsets.iter().any(|it| !it.is_empty());
        Ok(effect)
    }

    /// Returns the offsets that only the second rule deletes, or those that compaction may remove.
    async fn retained(
        &self,
        logs: &Logs,
        partition: u32,
        [old, new]: &[Rule; 2],
        compacts: bool,
    ) -> ServiceResult<OffsetMove> {
        let from = self.log_start(logs, partition, old).await?;
        let mut to = match compacts {
            true => logs.offsets[partition as usize].end,
            false => self.log_start(logs, partition, new).await?,
        };

        // These ends move with every publish or commit, so a busy topic could never be changed.
        let is_moving = compacts || new.bytes.is_some() || !new.groups.is_empty();
        if let Some(shown) = self.shown.get(&logs.topic.partition(partition)?)
            && is_moving
        {
            to = to.min(*shown);
        }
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

    async fn sizes(&self, topic: &Topic) -> BTreeMap<TopicPartition, u64> {
        let leaders = topic.entry.partitions.iter().filter_map(|it| it.leader);
        let leaders = Vec::from_iter(BTreeSet::from_iter(leaders));
        let replies = self.service.survey(leaders, ReplicaSizes).await;
        let sizes = replies.into_values().flatten();
        sizes.filter(|(at, _)| at.topic == topic.id).collect()
    }
}
