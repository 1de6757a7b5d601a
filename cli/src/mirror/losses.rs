//! Names what a forced promotion loses. Nothing here can make it fail.

use super::cluster::Cluster;
use super::compare::Logs;
use super::content::SourceTopics;
use super::late_writes::{self, Missing};
use super::plan::link;
use super::source::{Source, SourceArgs};
use super::status::last_snapshot;
use crate::exit::Failure;
use crate::output::list;
use crate::signals::say;
use pubsub_core::control::kafka_settings::compaction_timing;
use pubsub_core::ids::{Offset, TopicName};
use pubsub_core::mirror::wire::ListedTopic;
use pubsub_core::mirror::{BEHIND_MS_MIN, CopyStatus, MISSED_TOMBSTONES, Mode, Origin};
use pubsub_core::selector::Selector;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::timeout;

/// How long to wait for a cluster that may be lost or degraded.
const TIMEOUT: Duration = Duration::from_secs(3);

/// What a mirror had when it was promoted.
#[derive(Serialize)]
pub(super) struct Promoted {
    pub(super) topic: TopicName,
    /// The log end of each partition, if it is known.
    pub(super) ends: Vec<Option<Offset>>,
    /// How current the mirror was. Only a forced promotion has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) copy: Option<CopyStatus>,
    /// Only a forced promotion has it.
    #[serde(skip)]
    pub(super) source: Option<Origin>,
}

/// Reports the names and patterns that match no mirror, promoted or not.
pub(super) fn warn_of_unmatched(selectors: &[Selector], topics: &[ListedTopic]) {
    let copies = || topics.iter().filter(|it| it.mirror.source.is_some());
    let items = selectors.iter().flat_map(Selector::items);
    let unmatched: Vec<_> = items
        .filter_map(|item| item.parse::<Selector>().ok())
        .filter(|selector| copies().all(|it| selector.rank(it.name.as_str()).is_none()))
        .collect();
    if !unmatched.is_empty() {
        say(&format!(
            "[WARN] the target has no mirror for these values of --topic: {}",
            list(unmatched)
        ));
    }
}

/// Repeats why mirrors have stopped, which their status no longer shows after the promotion.
pub(super) fn warn_of_problems(mirrors: &[&ListedTopic]) {
    let problems: Vec<_> = mirrors
        .iter()
        .filter_map(|it| Some((&it.name, it.mirror.copy.as_ref()?.problem.as_ref()?)))
        // That one has its own warning, without the advice to delete the mirror.
        .filter(|(_, problem)| !problem.starts_with(MISSED_TOMBSTONES))
        .collect();
    for (name, problem) in &problems {
        say(&format!("[WARN] mirror {name}: {problem}"));
    }

    // The usual remedy for a mirror's problem is to delete it.
    if !problems.is_empty() {
        say(
            "[WARN] those reports are from before the promotion. Do not delete a promoted topic: \
             it is not copied again, and may be the only copy",
        );
    }
}

/// Names the mirrors that may keep deleted keys. Call it after claiming them: with no worker
/// running, only that claim makes the target judge how far they are behind.
pub(super) async fn warn_of_tombstones(target: &Cluster, mirrors: &[&ListedTopic]) {
    let claimed = match in_time(target.list(false), "the target does not respond").await {
        Ok(listing) => listing.topics,
        Err(failure) => {
            failure.warn("can't tell whether compacted mirrors have missed tombstones");
            Vec::new()
        }
    };
    let claimed: BTreeMap<_, _> = claimed.iter().map(|it| (&it.name, it)).collect();

    for earlier in mirrors {
        let topic = claimed.get(&earlier.name).unwrap_or(earlier);
        let config = &topic.settings.config;
        let tombstone_ms = config
            .compact
            .then(|| compaction_timing(config).tombstone_ms);
        warn_of_deleted_keys(&topic.name, topic.mirror.copy.as_ref(), tombstone_ms);
    }
}

/// Warns if a mirror may keep deleted keys, and returns whether it may.
pub(super) fn warn_of_deleted_keys(
    name: &TopicName,
    copy: Option<&CopyStatus>,
    tombstone_ms: Option<i64>,
) -> bool {
    let text = if copy.is_some_and(|it| it.may_lack_tombstones) {
        MISSED_TOMBSTONES
    } else if tombstone_ms.is_some_and(|ms| ms < BEHIND_MS_MIN) {
        "it may keep deleted keys, because delete.retention.ms is too short to tell whether it missed tombstones"
    } else {
        return false;
    };
    say(&format!(
        "[WARN] mirror {name}: {text}. Keep the source's topic until you have compared the keys of both"
    ));
    true
}

/// Names the mirrors that the newest snapshot left out, and the groups that it advanced.
pub(super) async fn warn_of_groups(target: &Cluster, mirrors: &[&ListedTopic]) {
    let copies = mirrors
        .iter()
        .filter_map(|it| Some((it.name.as_str(), it.mirror.copy.as_ref()?)));
    let applied = copies.clone().filter(|(_, copy)| copy.has_snapshot);
    let ages: BTreeMap<_, _> = applied
        .map(|(name, copy)| (name, copy.snapshot_age_ms))
        .collect();
    let age_of = |topic: &str| ages.get(topic).copied().unwrap_or(u64::MAX);

    let newest = ages.values().min().copied().unwrap_or(u64::MAX);
    let behind: Vec<_> = copies.filter(|(name, _)| age_of(name) > newest).collect();
    if behind.is_empty() {
        return;
    }

    let groups = timeout(TIMEOUT, target.groups()).await;
    let groups = groups.ok().and_then(Result::ok).unwrap_or_default();
    for (name, copy) in behind {
        let ahead: BTreeSet<_> = groups
            .progress
            .iter()
            .map(|it| &it.head)
            .filter(|it| age_of(&it.topic) < age_of(name))
            .filter_map(|it| it.group_id.as_ref())
            .collect();
        say(&format!(
            "[WARN] topic {name} is behind the other mirrors (last snapshot: {}). Consumers that \
             publish to it may be ahead of their output: before you start them, move them back to \
             where they were then. Groups known to have newer progress: {}",
            last_snapshot(copy),
            list(ahead)
        ));
    }
}

/// Names the offsets and topics that only the source has, if there is a source and it responds.
pub(super) async fn warn_of_records(args: &SourceArgs, target: &Cluster, promoted: &[Promoted]) {
    if !args.is_used() || promoted.is_empty() {
        return;
    }
    let survey = async {
        let source = Source::new(args)?;
        let listed = source.topics().await.map_err(Failure::of_source)?;
        let missing = find_missing(&source, &listed, promoted).await?;
        Ok((source, listed, missing))
    };
    let (source, listed, missing) = match in_time(survey, "the source does not respond").await {
        Ok(found) => found,
        Err(failure) => return failure.warn("can't list the missing offsets"),
    };
    if missing.is_empty() {
        say("[WARN] the source is still running");
    } else {
        say(&format!(
            "[WARN] the source is still running, and has offsets that were not copied: {}",
            late_writes::describe(&missing)
        ));
    }

    let topics = warn_of_topics(&listed, target);
    if let Err(failure) = in_time(topics, "the target does not respond").await {
        failure.warn("can't list the topics that were not copied");
    }

    let differences = async {
        warn_of_differences(&source, &listed, target, promoted).await;
        Ok(())
    };
    if let Err(failure) = in_time(differences, "that takes too long").await {
        failure.warn("can't compare all copied records with the source's");
    }
}

/// Fails with the text `late` if the work takes longer than [`TIMEOUT`].
async fn in_time<T>(
    work: impl Future<Output = Result<T, Failure>>,
    late: &str,
) -> Result<T, Failure> {
    let outcome = timeout(TIMEOUT, work).await;
    outcome.unwrap_or_else(|_| Err(Failure::local(late)))
}

/// Names the source's topics that had no mirror, such as those created after the worker stopped.
async fn warn_of_topics(listed: &SourceTopics, target: &Cluster) -> Result<(), Failure> {
    let own = target.list(false).await?.topics;
    // A mirror of the same name may be that of another cluster's topic, or of a deleted one.
    let copied: BTreeSet<_> = own
        .iter()
        .filter_map(|it| Some((&it.name, it.mirror.source.as_ref()?)))
        .filter(|(_, origin)| origin.cluster_id == listed.cluster_id)
        .map(|(name, origin)| (name, &origin.topic_id))
        .collect();

    let missing: Vec<_> = listed
        .topics
        .iter()
        .filter(|it| it.mirror.mode != Mode::Mirror && !copied.contains(&(&it.name, &it.id)))
        .map(|it| &it.name)
        .collect();
    if !missing.is_empty() {
        say(&format!(
            "[WARN] these topics of the source were never copied: {}",
            list(missing)
        ));
    }
    Ok(())
}

/// A source that was rolled back also has records of its own below the promoted ends.
async fn warn_of_differences(
    source: &Source,
    listed: &SourceTopics,
    target: &Cluster,
    promoted: &[Promoted],
) {
    let originals: BTreeMap<_, _> = listed.topics.iter().map(|it| (&it.name, it)).collect();

    for Promoted {
        topic,
        ends,
        source: origin,
        ..
    } in promoted
    {
        let is_ours = origin
            .as_ref()
            .is_some_and(|it| it.cluster_id == listed.cluster_id);
        let Some(original) = originals.get(topic).filter(|_| is_ours) else {
            continue;
        };
        let link = &link(original, 0, original.settings.config.compact);

        for (partition, end) in (0..).zip(ends) {
            let logs = Logs {
                source,
                target,
                link,
                partition,
            };
            let text = match logs.difference(end.unwrap_or(0)).await {
                Ok(None) => continue,
                Ok(Some(offset)) => format!(
                    "the source has other records at offset {offset} and perhaps before it, which were not copied"
                ),
                Err(reason) => reason,
            };
            say(&format!(
                "[WARN] topic {topic}, partition {partition}: {text}"
            ));
        }
    }
}

async fn find_missing(
    source: &Source,
    listed: &SourceTopics,
    promoted: &[Promoted],
) -> Result<Vec<Missing>, Failure> {
    let ends_of = |topic: &Promoted| {
        let origin = topic.source.as_ref()?;
        let ends: Option<Vec<_>> = topic.ends.iter().copied().collect();
        (origin.cluster_id == listed.cluster_id).then_some((topic.topic.clone(), ends?))
    };
    let copied = promoted.iter().filter_map(ends_of).collect();
    late_writes::beyond(source, &listed.topics, &copied).await
}
