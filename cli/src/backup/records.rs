//! Saves the records of all partitions, with those of schema registries last.

use super::destination::Destination;
use super::failures::Failures;
use super::format::{FORMAT_PLAIN, is_extended_topic, needs_level_11};
use super::manifest::{Manifest, SavedTopic};
use super::missing::Missing;
use super::outage::Outage;
use super::partition::{Source, Stop};
use super::state::add_new_topics;
use crate::exit::Failure;
use futures::StreamExt;
use indicatif::ProgressBar;
use pubsub_core::ids::TopicId;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// Maximum number of partitions that are copied concurrently. Each uses a few MiB of memory.
pub(crate) const AT_ONCE: usize = 4;
/// How often progress is saved to the manifest.
const STORE_EVERY: Duration = Duration::from_secs(1);

/// Partitions, by topic id and number.
pub(super) type Partitions = BTreeSet<(TopicId, u32)>;

/// Saves the partitions that the manifest lacks, and returns those that were unavailable.
///
/// A producer registers a schema before it publishes a record with it. So every saved record has
/// its schema, if the end of the registry's topic is looked up after all other records are saved.
pub(super) async fn save(
    outage: &Outage<'_>,
    to: Destination<'_>,
    manifest: &mut Manifest,
    bar: &ProgressBar,
) -> Result<Partitions, Failure> {
    // An interrupted run may have saved schemas that are older than the records saved next.
    for topic in manifest.topics.iter_mut().filter(|it| holds_schemas(it)) {
        topic.logs.clear();
    }
    let mut unavailable = save_topics(outage, to, manifest, bar, |it| !holds_schemas(it)).await?;

    if manifest.selected.is_empty() {
        add_new_topics(outage.client, manifest, holds_schemas).await?;
        let mut configs = manifest.topics.iter().map(|topic| &topic.config);
        if configs.any(is_extended_topic) {
            manifest.extend_format();
        }
        if manifest.topics.iter().any(|it| needs_level_11(&it.config)) {
            manifest.extend_format_for_level_11();
        }
    }
    unavailable.extend(save_topics(outage, to, manifest, bar, holds_schemas).await?);
    Ok(unavailable)
}

fn holds_schemas(topic: &SavedTopic) -> bool {
    super::holds_schemas(&topic.name)
}

async fn save_topics(
    outage: &Outage<'_>,
    to: Destination<'_>,
    manifest: &mut Manifest,
    bar: &ProgressBar,
    is_wanted: fn(&SavedTopic) -> bool,
) -> Result<Partitions, Failure> {
    let client = outage.client;
    let mut unsaved = Vec::new();
    let topics = manifest.topics.iter().enumerate();
    for (index, topic) in topics.filter(|(_, topic)| is_wanted(topic)) {
        // The ends that were chosen for delayed records are too early for a registry's topic, which
        // is always compacted.
        let keeps_ends = !(holds_schemas(topic) && topic.config.compact);
        for partition in topic.unsaved() {
            let source = Source::new(client, manifest.version, topic, partition);
            let file = topic.file(&format!("{partition}.batches"));
            let end = topic.ends.get(&partition).copied().filter(|_| keeps_ends);
            let name = topic.name.clone();
            unsaved.push(async move {
                let saved = if outage.includes(&name, partition).await {
                    Err(Stop::Skipped)
                } else {
                    source.save(to, file, end, bar).await
                };
                (index, partition, saved)
            });
        }
    }

    let mut saving = futures::stream::iter(unsaved).buffer_unordered(AT_ONCE);
    let mut stored = Instant::now();
    let mut failures = Failures::default();
    let mut unavailable = Partitions::new();
    // The plain format cannot mark a backup as incomplete.
    let may_skip = manifest.version != FORMAT_PLAIN;
    while let Some((index, partition, saved)) = saving.next().await {
        let topic = &mut manifest.topics[index];
        match saved {
            Ok((log, corrupt)) => {
                topic.logs.push(log);
                let name = topic.name.clone();
                for offsets in corrupt {
                    manifest
                        .note_unavailable(Missing::corrupt(&name, partition, offsets).to_string());
                }
            }
            // `leave_out_replaced` later removes the topic from the manifest.
            Err(Stop::Deleted) => {}
            Err(Stop::Skipped) => {
                unavailable.insert((topic.id, partition));
            }
            Err(Stop::Unavailable(failure)) if may_skip => {
                if outage.refresh().await.is_err() {
                    failures.add(&topic.name, failure);
                    break;
                }
                failure.warn(&format!("topic {}, partition {partition}", topic.name));
                unavailable.insert((topic.id, partition));
            }
            Err(Stop::Unavailable(failure) | Stop::Failed(failure)) => {
                failures.add(&topic.name, failure);
                if to.has_failed() || !Failures::can_continue(client).await {
                    break;
                }
            }
        }
        if stored.elapsed() >= STORE_EVERY {
            to.save_progress(manifest)?;
            stored = Instant::now();
        }
    }

    for topic in &mut manifest.topics {
        topic.logs.sort_by_key(|log| log.partition);
    }
    to.save_progress(manifest)?;
    failures.into_result().map(|()| unavailable)
}
