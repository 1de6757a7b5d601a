//! Restores topics and their settings.

use crate::backup::SavedTopic;
use crate::exit::Failure;
use crate::signals::say;
use pubsub_client::Client;
use pubsub_client::admin::{Admin, Guard};
use pubsub_client::backup::Backup;
use pubsub_client::transport::CallError;
use pubsub_core::control::image::TopicConfig;
use pubsub_core::control::kafka_settings::without_field;
use pubsub_core::ids::Offset;
use pubsub_core::wire::admin::{TopicCreation, TopicDescription, TopicPatch};
use pubsub_core::wire::error::ProblemCode;
use serde_json::Value;

/// What a topic was before this run of the restore.
#[derive(Clone, Copy, Default)]
pub(super) struct Found {
    /// Whether it has an owner, such as the operator, whose settings it keeps.
    pub(super) is_owned: bool,
    /// Whether it is the very topic that was saved. It then knows better than the backup which
    /// delayed records are still pending.
    pub(super) is_original: bool,
    /// Whether it is the original or has newer records, which its saved settings could delete.
    pub(super) is_in_use: bool,
}

impl Found {
    fn of(saved: &SavedTopic, found: &TopicDescription, ends: &[Offset]) -> Self {
        let mut is_original = found.id == saved.id;
        let mut newer = 0;
        for log in &saved.logs {
            let end = ends.get(log.partition as usize).copied().unwrap_or(0);
            // A log is shorter if its volumes were rolled back.
            is_original &= end >= log.end;
            newer += end.saturating_sub(log.end);
        }
        Self {
            is_owned: found.config.owner.is_some(),
            is_original,
            // The delayed records of an interrupted restore may have been delivered.
            is_in_use: is_original || newer > saved.delayed_records.unwrap_or(0),
        }
    }
}

/// Creates a topic unless it already exists. Leaves out limits such as retention, because they
/// could reject or immediately delete restored records.
pub(super) async fn create(
    client: &Client,
    topic: &SavedTopic,
    rf: Option<u32>,
    holds_dead_letters: bool,
) -> Result<Found, Failure> {
    let admin = client.admin();
    match admin.topic(&topic.name).await {
        Ok(found) => {
            let ends = log_ends(client, &found).await?;
            // A topic with records is either in use, or an earlier run has completed it.
            let is_empty = ends.iter().all(|end| *end == 0);
            let change = completion(topic, &found, is_empty, holds_dead_letters)?;
            if is_empty {
                patch(&admin, &topic.name, &change).await?;
            }
            if is_empty && rf.is_none() {
                replicate_as_saved(&admin, topic, &found.config).await?;
            }
            declare_growth(&admin, topic).await?;
            return Ok(Found::of(topic, &found, &ends));
        }
        Err(error) if error.problem_code() == Some(ProblemCode::TopicNotFound) => {}
        Err(error) => return Err(error.into()),
    }
    // Use the saved `min_isr` only if `--rf` is not given, because it may exceed the replication
    // factor that `--rf` sets.
    let min_isr = rf.is_none().then_some(topic.config.min_isr);
    let request = TopicCreation::named(topic.name.clone())
        .with_partitions(Some(topic.partitions))
        .with_replication_factor(Some(rf.unwrap_or(topic.config.replication_factor)))
        .with_min_isr(min_isr);
    let created = admin.ensure_topic(&request, &Guard::default()).await;
    created.map_err(|error| match error.problem_code() {
        Some(ProblemCode::TooFewBrokers) => {
            Failure::from(error).hint("use --rf for fewer replicas")
        }
        _ => error.into(),
    })?;

    // The defaults depend on the cluster's feature level.
    let change = layout(topic, &admin.topic(&topic.name).await?.config);
    patch(&admin, &topic.name, &change).await?;
    declare_growth(&admin, topic).await?;
    Ok(Found::default())
}

async fn declare_growth(admin: &Admin, saved: &SavedTopic) -> Result<(), Failure> {
    if !saved.grown {
        return Ok(());
    }
    let mut change = TopicPatch::default();
    change.grown = true;
    let otherwise = "may not keep the order of keys that are in several partitions";
    patch_or_warn(admin, &saved.name, &change, otherwise).await
}

/// Returns what the creator of an existing topic may have left out. That must precede the records,
/// because compaction may already be on, and would not wait for `min.compaction.lag.ms`.
fn completion(
    saved: &SavedTopic,
    found: &TopicDescription,
    is_empty: bool,
    holds_dead_letters: bool,
) -> Result<TopicPatch, Failure> {
    let has = u32::try_from(found.partitions.len()).unwrap_or(u32::MAX);
    let wants = saved.partitions;

    // The owner's declaration lacks the partitions that were added outside it. A dead-letter topic
    // gets as many as its source has at the time, and no key depends on their number.
    let grows = has < wants && is_empty && (found.config.owner.is_some() || holds_dead_letters);
    if has == wants || grows || (has > wants && holds_dead_letters) {
        // If the saved topic has this setting, it returns once the queues have their redriven jobs.
        let follows_sources = found.config.follow_source_retention() && found.id != saved.id;
        return Ok(undeclared(saved, &found.config)
            .with_partitions(grows.then_some(wants))
            .with_follow_source_retention(follows_sources.then_some(false)));
    }

    let text = format!(
        "the topic already exists with {has} partition(s), but in the backup it has {wants}"
    );
    Err(Failure::local(text).hint(match found.config.owner {
        Some(_) => "if it is empty, recreate it with the backup's partitions in its Topic resource",
        None => "restore into a cluster that does not have the backup's topics",
    }))
}

/// Gives an empty topic its saved replication factor, if its `Topic` resource declares none.
async fn replicate_as_saved(
    admin: &Admin,
    saved: &SavedTopic,
    found: &TopicConfig,
) -> Result<(), Failure> {
    let is_undeclared = |owner: &Value| owner["keepsReplicationFactor"] == true;
    if !found.owner.as_ref().is_some_and(is_undeclared)
        || found.replication_factor == saved.config.replication_factor
    {
        return Ok(());
    }

    let change = TopicPatch::default()
        .with_replication_factor(Some(saved.config.replication_factor))
        .with_min_isr(Some(saved.config.min_isr));
    // The new release may have fewer brokers.
    let otherwise = format!("keeps its {} replica(s)", found.replication_factor);
    patch_or_warn(admin, &saved.name, &change, &otherwise).await
}

async fn patch(admin: &Admin, topic: &str, change: &TopicPatch) -> Result<(), CallError> {
    if *change != TopicPatch::default() {
        admin.patch_topic(topic, change, &Guard::default()).await?;
    }
    Ok(())
}

/// Makes a change whose refusal must not keep the records out.
async fn patch_or_warn(
    admin: &Admin,
    topic: &str,
    change: &TopicPatch,
    otherwise: &str,
) -> Result<(), Failure> {
    match patch(admin, topic, change).await {
        Err(error @ CallError::Refused { .. }) => {
            say(&format!("[WARN] topic {topic} {otherwise}: {error}"));
        }
        patched => patched?,
    }
    Ok(())
}

/// Returns the saved settings that a `Topic` resource leaves alone unless it declares them, and that
/// the existing topic does not set.
fn undeclared(saved: &SavedTopic, found: &TopicConfig) -> TopicPatch {
    let mut change = layout(saved, found);
    for (name, value) in saved.config.kafka_entries() {
        if without_field(name, value).is_ok() && !found.kafka_settings.contains_key(name) {
            change
                .kafka_settings
                .insert(name.clone(), Some(value.clone()));
        }
    }
    change
}

/// Returns the change that makes a topic place keys, recognize retries and show values as the saved
/// one did. A format that the topic declares stays.
fn layout(topic: &SavedTopic, found: &TopicConfig) -> TopicPatch {
    let saved = &topic.config;
    let mut change = TopicPatch::default();
    change.key_space = topic.key_space;
    let has_other_format =
        found.value_format().is_undeclared() && found.value_format() != saved.value_format();
    change
        .with_partitioner((found.partitioner != saved.partitioner).then_some(saved.partitioner))
        .with_value_format(has_other_format.then(|| saved.value_format()))
}

async fn log_ends(client: &Client, topic: &TopicDescription) -> Result<Vec<Offset>, CallError> {
    let backup = Backup::new(client);
    let mut ends = Vec::new();
    for partition in &topic.partitions {
        let page = backup.export(&topic.name, partition.id, Offset::MAX);
        ends.push(page.await?.log_end);
    }
    Ok(ends)
}

/// Applies the topic's saved settings, such as retention limits. `create` leaves them out so that
/// they do not interfere with restoring the records. The owner comes last too, because the operator
/// then takes the topic for complete.
pub(super) async fn bound(
    admin: &Admin,
    topic: &SavedTopic,
    owner: Option<Value>,
) -> Result<(), Failure> {
    let mut change = TopicPatch::like(&topic.config)
        .with_replication_factor(None)
        .with_min_isr(None)
        .with_owner(owner.map(Some));
    // `create` has seen to the settings that a backup leaves unstated.
    change.partitioner.take_if(|it| it.is_default());
    change.value_format.take_if(|it| it.is_default());
    // Older brokers reject this setting, and newer ones get it from `complete_retention`.
    change.keep_finished.take_if(|keeps| !*keeps);
    patch(admin, &topic.name, &change).await?;
    complete_retention(admin, topic).await
}

/// Gives a topic the saved retention rule, where its defaults or its owner have left that open.
///
/// A topic that waits for groups also waits for its saved ones, because a declared name may have
/// meant a group from before the tenant's prefix. The operator removes the others again.
pub(super) async fn complete_retention(admin: &Admin, topic: &SavedTopic) -> Result<(), Failure> {
    let (saved, groups) = (&topic.config, topic.config.retention_groups());
    if groups.is_empty() && !saved.follow_source_retention() {
        return Ok(());
    }
    let found = admin.topic(&topic.name).await?.config;
    let declared = found.retention_groups();

    let mut change = TopicPatch::default();
    if !groups.is_empty() && !declared.is_empty() {
        change.retention_groups = Some(&declared | &groups).filter(|all| *all != declared);
        change.keep_finished =
            Some(saved.keep_finished()).filter(|it| *it != found.keep_finished());
    }
    if saved.follow_source_retention() && !found.follow_source_retention() {
        change.follow_source_retention = Some(true);
    }
    let otherwise = "does not have all retention groups and rules of the backup";
    patch_or_warn(admin, &topic.name, &change, otherwise).await
}
