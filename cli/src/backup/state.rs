//! Saves everything other than records and settings: grants, tenants, consumer progress and delayed
//! records.

use super::BackupArgs;
use super::delayed::collect;
use super::destination::Destination;
use super::format::{
    is_extended_grant, is_extended_progress, is_extended_tenant, is_extended_topic, needs_level_11,
};
use super::manifest::{Manifest, SavedTopic};
use super::outage::Outage;
use super::partition::Source;
use super::pending::{FILE, Pending};
use super::spool::Spool;
use super::transactions;
use crate::exit::Failure;
use pubsub_client::Client;
use pubsub_client::backup::Backup;
use pubsub_core::access::source_topic;
use pubsub_core::backup::{Progress, cursor_after, split_cursor};
use pubsub_core::ids::Offset;
use pubsub_core::limits::GROUPS_TOPIC;
use pubsub_core::wire::error::ProblemCode;
use std::collections::{BTreeMap, BTreeSet};

/// Saves consumer progress and delayed records to files in the backup, and lists those files in the
/// manifest. Does the same for grants and tenants if the backup includes grants.
pub(super) async fn save<'a>(
    outage: &Outage<'_>,
    to: Destination<'a>,
    manifest: &mut Manifest,
    args: &BackupArgs,
) -> Result<Pending<'a>, Failure> {
    let client = outage.client;
    if manifest.with_grants {
        let admin = client.admin();
        let grants = admin.export_grants().await?;
        if grants.values().any(is_extended_grant) {
            manifest.extend_format();
        }
        if grants.values().any(|grant| !grant.certificates.is_empty()) {
            manifest.extend_format_for_queues();
        }
        manifest.grants = to.write_lines("grants.jsonl".into(), grants).await?;

        let tenants = admin.tenants().await?;
        if tenants.iter().any(|it| is_extended_tenant(&it.tenant)) {
            manifest.extend_format();
        }
        let tenants = tenants.into_iter().map(|it| (it.name, it.tenant));
        manifest.tenants = to.write_lines("tenants.jsonl".into(), tenants).await?;
    }
    let mut progress = progress(outage, manifest)
        .await
        .map_err(|failure| failure.about("consumer offsets"))?;
    if manifest.selected.is_empty() {
        add_new_topics(client, manifest, |_| true).await?;
    } else {
        add_dead_letter_topics(client, manifest, &progress).await?;
    }
    let awaited = transactions::await_open(outage, manifest, args).await;
    awaited.map_err(|failure| failure.about("open transactions"))?;
    let pending = collect(outage, manifest, Spool::create(to)?).await;
    let pending = pending.map_err(|failure| failure.about("delayed records"))?;
    pending.write(to, &mut manifest.topics, FILE).await?;

    let mut is_extended = false;
    let mut has_parts = false;
    let mut has_redriven_jobs = false;
    for topic in &mut manifest.topics {
        let all = progress.remove(&topic.name).unwrap_or_default();
        is_extended |= is_extended_topic(&topic.config) || all.iter().any(is_extended_progress);
        has_parts |= all.iter().any(|entry| entry.part > 0);
        has_redriven_jobs |= all.iter().any(Progress::has_redriven_jobs);
        topic.progress = to.write_lines(topic.file("progress.jsonl"), all).await?;
    }
    // The topics may have been added above, after the version was first chosen.
    if has_redriven_jobs || manifest.topics.iter().any(|it| needs_level_11(&it.config)) {
        manifest.extend_format_for_level_11();
    } else if has_parts {
        manifest.extend_format_for_queues();
    } else if is_extended {
        manifest.extend_format();
    }

    manifest.state_saved = true;
    to.save_progress(manifest)?;
    Ok(pending)
}

/// Adds the dead-letter topics of the selected topics that were created since the backup began, and
/// earlier ones that have unfinished redriven jobs. Notes those that the token may not read.
async fn add_dead_letter_topics(
    client: &Client,
    manifest: &mut Manifest,
    progress: &BTreeMap<String, Vec<Progress>>,
) -> Result<(), Failure> {
    let saved = manifest.topic_names();
    let mut needed = manifest.dead_letter_topics(&saved);
    for entry in progress.values().flatten() {
        if let Some(letters) = &entry.redriven
            && entry.has_redriven_jobs()
            && saved.contains(letters.topic.as_str())
        {
            needed.insert(entry.topic.clone());
        }
    }
    add_new_topics(client, manifest, |topic| needed.contains(&topic.name)).await?;

    // A grant on a topic covers its default dead-letter topic.
    let absent = &needed - &manifest.topic_names();
    for name in absent
        .iter()
        .filter(|name| !saved.contains(source_topic(name)))
    {
        let read = Backup::new(client).export(name, 0, Offset::MAX).await;
        if read.is_err_and(|error| error.problem_code() == Some(ProblemCode::Forbidden)) {
            manifest.omit_unreadable(name);
        }
    }
    Ok(())
}

/// Returns how far each group, and each consumer without a group, has processed each partition. The
/// result is keyed by topic name. Notes the unavailable coordinators in the manifest.
pub(super) async fn progress(
    outage: &Outage<'_>,
    manifest: &mut Manifest,
) -> Result<BTreeMap<String, Vec<Progress>>, Failure> {
    let backup = Backup::new(outage.client);
    let mut all = BTreeMap::<_, Vec<_>>::new();
    let mut next = Some(0);
    while let Some(cursor) = next {
        let (partition, _) = split_cursor(cursor);
        let request = backup.export_progress(cursor);
        let Some(page) = outage.read(GROUPS_TOPIC, partition, request).await? else {
            manifest.note_unavailable(format!(
                "the consumer offsets and work queue state in partition {partition} of {GROUPS_TOPIC}"
            ));
            next = cursor_after(partition);
            continue;
        };
        page.progress
            .into_iter()
            .for_each(|one| all.entry(one.topic.clone()).or_default().push(one));
        next = page.next;
    }
    Ok(all)
}

/// Adds to the manifest the topics that were created since the backup began. One of them may be a
/// dead-letter topic. The saved consumer progress may already count a job as moved there, so
/// omitting the topic would lose the job.
pub(super) async fn add_new_topics(
    client: &Client,
    manifest: &mut Manifest,
    is_wanted: impl Fn(&SavedTopic) -> bool,
) -> Result<(), Failure> {
    let known: BTreeSet<String> = manifest
        .topics
        .iter()
        .map(|topic| topic.name.clone())
        .collect();
    let all = client.admin().topics(false).await?.topics.into_iter();
    for topic in all
        .filter(|topic| !known.contains(&topic.name))
        .map(SavedTopic::from)
        .filter(is_wanted)
    {
        let end = Source::new(client, manifest.version, &topic, 0).end().await;
        // Skip a topic that the token may not read. No extra note is needed, because the manifest
        // already states that such topics are omitted.
        if !end.is_err_and(|error| error.problem_code() == Some(ProblemCode::Forbidden)) {
            manifest.topics.push(topic);
        }
    }
    Ok(())
}
