//! Keeps a promotion from losing records at the start of a log.

use super::cluster::Cluster;
use super::compare::advanced;
use super::plan::{FRESH_COPY, Link, positions_of};
use super::source::Source;
use crate::exit::Failure;
use crate::signals::say;
use crate::snapshot::GroupState;
use futures::{StreamExt, TryStreamExt};
use pubsub_core::control::image::StoredConfig;
use pubsub_core::ids::{Offset, TopicName};
use pubsub_core::mirror::unread;
use pubsub_core::mirror::wire::{Action, ITEMS_MAX, ItemResult, ListedTopic, ModeChange};
use pubsub_core::retention::Rule;
use std::time::Duration;

/// The number of topics whose unread records are measured concurrently.
const TOPICS_AT_ONCE: usize = 16;

const READ_BYTES: usize = 2 << 20;

/// Fails if the source has records below a mirror's log start, as it does after a rollback has
/// undone a purge. With retention, that is only a warning, because replicas trim at different
/// times. Returns whether the mirrors start early enough.
pub(super) async fn check_log_starts(
    source: &Source,
    target: &Cluster,
    links: &[Link],
) -> Result<bool, Failure> {
    let mut topics = target.list(false).await?.topics;
    topics.retain(|topic| Link::index_of(links, topic.name.as_str()).is_some());
    let positions: Vec<_> = topics.iter().flat_map(positions_of).collect();
    let has_retention = |topic: &ListedTopic| {
        let rule = Rule::of(&topic.settings.config);
        rule.age_ms.is_some() || rule.bytes.is_some() || rule.follows_sources
    };

    let mut is_complete = true;
    for some in positions.chunks(ITEMS_MAX) {
        let ours = target.read(some.to_vec(), 0, Duration::ZERO).await?;
        let theirs = source.read(some.to_vec(), 0, Duration::ZERO).await;
        let theirs = theirs.map_err(Failure::of_source)?;

        for ((position, ours), theirs) in some.iter().zip(ours).zip(theirs) {
            let ours = ours.map_err(Failure::local)?.log_start;
            let theirs = theirs.map_err(Failure::local)?.log_start;
            if theirs >= ours {
                continue;
            }

            let text = format!(
                "topic {}, partition {}: the mirror starts at offset {ours}, and the source at {theirs}",
                position.topic, position.partition
            );
            if !topics
                .iter()
                .any(|it| it.name == position.topic && has_retention(it))
            {
                return Err(Failure::local(format!(
                    "{text}; purge the source up to {ours}, or, {FRESH_COPY}"
                )));
            }
            say(&format!("[WARN] {text}"));
            is_complete = false;
        }
    }
    Ok(is_complete)
}

/// Removes the limits that would delete unread records as soon as the mirrors are promoted.
pub(super) async fn keep_unread(target: &Cluster, mirrors: &[TopicName]) -> Result<(), Failure> {
    let mut topics = target.list(false).await?.topics;
    topics.retain(|topic| has_limit(&topic.settings.config) && mirrors.contains(&topic.name));
    if topics.is_empty() {
        return Ok(());
    }

    let groups = target.groups().await?;
    futures::stream::iter(&topics)
        .map(|topic| keep_unread_of(target, topic, &groups))
        .buffer_unordered(TOPICS_AT_ONCE)
        .try_collect()
        .await
}

async fn keep_unread_of(
    target: &Cluster,
    topic: &ListedTopic,
    groups: &GroupState,
) -> Result<(), Failure> {
    let name = topic.name.as_str();
    let heads = groups.progress.iter().map(|it| &it.head);
    let progress = heads.filter(|it| it.topic == name);
    let queues = groups.queues.iter().filter(|(_, it)| it.topic == name);
    let firsts = unread::first_offsets(
        topic.settings.partitions,
        progress,
        queues.map(|(id, _)| id),
    );

    let mut settings = Box::new(topic.settings.clone());
    let config = &mut settings.config;
    for position in (0..).zip(firsts) {
        // Records that cannot be read now may be at risk too.
        if lift_limits(target, &topic.name, position, config)
            .await
            .is_err()
        {
            (config.retention_ms, config.retention_bytes) = (None, None);
        }
    }
    if *config == topic.settings.config {
        return Ok(());
    }

    say(&format!(
        "[WARN] removing a retention limit of topic {name}, because it could delete records that a \
         group has not read. Once the groups have caught up, run `pubsub topic alter {name}{}`",
        limit_options(&topic.settings.config)
    ));
    let generation = topic.mirror.generation;
    let change = ModeChange {
        topic: topic.name.clone(),
        action: Action::Update {
            generation,
            settings,
        },
    };
    target.change_all(&[change]).await
}

/// Removes the limits from `config` that threaten a partition's records from an offset on.
async fn lift_limits(
    target: &Cluster,
    topic: &TopicName,
    (partition, first): (u32, Offset),
    config: &mut StoredConfig,
) -> ItemResult<()> {
    let now_ms = jiff::Timestamp::now().as_millisecond();
    let mut from = first;
    let mut bytes = 0;
    while config.retention_bytes.is_some() || (config.retention_ms.is_some() && bytes == 0) {
        let page = target.page(topic, partition, from, READ_BYTES).await?;

        // Retention deletes in order, so only the age of the first unread batch matters.
        if let Some(oldest) = page.batches.first().filter(|_| bytes == 0) {
            if config.retention_groups.is_empty() || config.keep_finished {
                let appended_ms = oldest.max_timestamp_ms();
                config
                    .retention_ms
                    .take_if(|limit| unread::is_too_old(appended_ms, *limit, now_ms));
            }
            // The page lacks the finished part of that batch, which counts towards the limit.
            if first > page.log_start {
                bytes = config.batch_bytes_max();
            }
        }

        bytes += page
            .batches
            .iter()
            .map(|it| it.bytes().len())
            .sum::<usize>();
        let total = u64::try_from(bytes).unwrap_or(u64::MAX);
        config
            .retention_bytes
            .take_if(|limit| unread::is_too_large(total, *limit));

        if page.next >= page.end {
            break;
        }
        from = advanced(from, page.next)?;
    }
    Ok(())
}

fn limit_options(config: &StoredConfig) -> String {
    let age = config
        .retention_ms
        .map(|ms| format!(" --retention-ms {ms}"));
    let size = config
        .retention_bytes
        .map(|bytes| format!(" --retention-bytes {bytes}"));
    age.into_iter().chain(size).collect()
}

fn has_limit(config: &StoredConfig) -> bool {
    config.retention_ms.is_some() || config.retention_bytes.is_some()
}
