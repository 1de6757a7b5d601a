//! Saves the records of all partitions, with those of schema registries last.

use super::failures::Failures;
use super::manifest::{Manifest, SavedTopic};
use super::missing::Missing;
use super::partition::{Source, Stop};
use super::upload::Upload;
use crate::exit::Failure;
use crate::snapshot::{self, Outage, holds_schemas};
use futures::StreamExt;
use indicatif::ProgressBar;
use pubsub_core::ids::TopicId;
use std::collections::BTreeSet;

/// Maximum number of partitions that are copied concurrently. Each uses a few MiB of memory.
pub(crate) const AT_ONCE: usize = 4;

/// Partitions, by topic id and number.
pub(super) type Partitions = BTreeSet<(TopicId, u32)>;

/// Saves all partitions, and returns those that were unavailable.
///
/// A producer registers a schema before it publishes a record with it. So every saved record has
/// its schema, if the end of the registry's topic is looked up after all other records are saved.
pub(super) async fn save(
    outage: &Outage<'_>,
    upload: &Upload<'_>,
    manifest: &mut Manifest,
    bar: &ProgressBar,
) -> Result<Partitions, Failure> {
    let is_other = |name: &str| !holds_schemas(name);
    let mut unavailable = save_topics(outage, upload, manifest, bar, is_other).await?;

    if manifest.is_of_whole_cluster() {
        let known = manifest.topic_names();
        let mut listing = snapshot::topics(outage.client, true).await?;
        listing
            .topics
            .retain(|it| holds_schemas(it.name.as_str()) && !known.contains(it.name.as_str()));
        manifest.topics.extend(SavedTopic::all_of(listing));
    }
    unavailable.extend(save_topics(outage, upload, manifest, bar, holds_schemas).await?);
    Ok(unavailable)
}

async fn save_topics(
    outage: &Outage<'_>,
    upload: &Upload<'_>,
    manifest: &mut Manifest,
    bar: &ProgressBar,
    is_wanted: fn(&str) -> bool,
) -> Result<Partitions, Failure> {
    let client = outage.client;
    let mut unsaved = Vec::new();
    let mut topics = Vec::from_iter(manifest.topics.iter().enumerate());
    topics.retain(|(_, topic)| is_wanted(&topic.name));
    // A torn transaction can be left out of any partition, unless compaction has relied on it. The
    // earliest ends have the fewest torn transactions below them.
    topics.sort_by_key(|(_, topic)| !topic.config.compact);
    for (index, topic) in topics {
        // The ends that were chosen for delayed records are too early for a registry's topic, which
        // is always compacted.
        let keeps_ends = !(holds_schemas(&topic.name) && topic.config.compact);
        for partition in topic.unsaved() {
            let source = Source::new(client, topic, partition);
            let file = topic.file(&format!("{partition}.batches"));
            let end = topic.ends.get(&partition).copied().filter(|_| keeps_ends);
            let name = topic.name.clone();
            unsaved.push(async move {
                let saved = if outage.includes(&name, partition).await {
                    Err(Stop::Skipped)
                } else {
                    source.save(upload, file, end, bar).await
                };
                (index, partition, saved)
            });
        }
    }

    let mut saving = futures::stream::iter(unsaved).buffer_unordered(AT_ONCE);
    let mut failures = Failures::default();
    let mut unavailable = Partitions::new();
    while let Some((index, partition, saved)) = saving.next().await {
        let topic = &mut manifest.topics[index];
        match saved {
            Ok((log, corrupt)) => {
                topic.logs.push(log);
                for offsets in corrupt {
                    outage.note(Missing::corrupt(&topic.name, partition, offsets).to_string());
                }
            }
            // `leave_out_replaced` later removes the topic from the manifest.
            Err(Stop::Deleted) => {}
            Err(Stop::Skipped) => {
                unavailable.insert((topic.id, partition));
            }
            Err(Stop::Unavailable(failure)) => {
                if outage.refresh().await.is_err() {
                    failures.add(&topic.name, failure);
                    break;
                }
                failure.warn(&format!("topic {}, partition {partition}", topic.name));
                unavailable.insert((topic.id, partition));
            }
            Err(Stop::Failed(failure)) => {
                failures.add(&topic.name, failure);
                if upload.repository.has_failed() || !Failures::can_continue(client).await {
                    break;
                }
            }
        }
    }

    for topic in &mut manifest.topics {
        topic.logs.sort_by_key(|log| log.partition);
    }
    failures.into_result().map(|()| unavailable)
}
