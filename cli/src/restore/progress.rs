//! Restores committed offsets and the jobs of queues.

use crate::backup::{Failures, Origin, SavedGroup, SavedTopic};
use crate::exit::Failure;
use crate::signals::say;
use crate::snapshot::Entry;
use futures::StreamExt;
use pubsub_client::Client;
use pubsub_client::admin::Admin;
use pubsub_client::backup::Backup;
use pubsub_client::transport::CallError;
use pubsub_core::backup::Progress;
use pubsub_core::ids::{Offset, Reader};
use pubsub_core::wire::client::CommitRequest;
use pubsub_core::wire::error::ProblemCode;
use std::collections::BTreeMap;
use tokio::sync::Mutex;

/// The number of entries that are imported concurrently, so that they share the brokers' commits.
const PROGRESS_AT_ONCE: usize = 32;
/// How often a transfer starts, if its coordinator keeps changing.
const ATTEMPTS_MAX: u32 = 3;

pub(super) struct ProgressImport {
    backup: Backup,
    /// Whether the cluster can collect the parts of a queue before it applies them.
    stages: bool,
    /// A coordinator collects one transfer of a group at a time.
    turn: Mutex<()>,
}

/// An entry, and the end of its partition's saved records.
type Bounded = (Entry, Offset);

impl ProgressImport {
    pub(super) fn new(client: &Client, stages: bool) -> Self {
        Self {
            backup: Backup::new(client),
            stages,
            turn: Mutex::default(),
        }
    }

    /// Imports the progress in a topic. `is_copy` is whether it has another name than in the backup.
    pub(super) async fn run(
        &self,
        origin: Origin<'_>,
        topic: &SavedTopic,
        is_copy: bool,
        failures: &mut Failures,
    ) -> Result<(), Failure> {
        let by_reader = read(origin, topic, is_copy).await?;
        let units = by_reader.values().flat_map(|entries| {
            let is_one = self.stages && entries.iter().any(|(it, _)| it.needs_others());
            entries.chunks(if is_one { entries.len() } else { 1 })
        });
        let imports = units.map(async |unit| (&unit[0].0.head, self.import(topic, unit).await));

        let mut imports = futures::stream::iter(imports).buffer_unordered(PROGRESS_AT_ONCE);
        while let Some((head, imported)) = imports.next().await {
            match (imported, &head.group_id) {
                (Ok(()), _) => {}
                (Err(error @ CallError::Refused { .. }), Some(group)) => {
                    add_group_failure(failures, &topic.name, group.as_str(), error);
                }
                (Err(error @ CallError::Refused { .. }), None) => {
                    let subject = format!("topic {}, consumers without a group", topic.name);
                    failures.add_about(subject, skipped(error));
                }
                (Err(error), _) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Imports entries of one reader, which take effect together.
    async fn import(&self, topic: &SavedTopic, unit: &[Bounded]) -> Result<(), CallError> {
        if let [(entry, end)] = unit {
            let progress = entry.unpack().before(*end);
            return self.backup.import_progress(&topic.name, &progress).await;
        }

        let _turn = self.turn.lock().await;
        for _ in 1..ATTEMPTS_MAX {
            match self.transfer(&topic.name, unit).await {
                Err(error) if error.problem_code() == Some(ProblemCode::Conflict) => {}
                transferred => return transferred,
            }
        }
        self.transfer(&topic.name, unit).await
    }

    async fn transfer(&self, topic: &str, unit: &[Bounded]) -> Result<(), CallError> {
        let (transfer, count) = (rand::random(), unit.len().try_into().unwrap_or(u32::MAX));
        for (index, (entry, end)) in (0..).zip(unit) {
            let part = entry.unpack().before(*end);
            self.backup
                .import_part(topic, &part, transfer, (index, count))
                .await?;
        }
        Ok(())
    }
}

/// Reads the entries of a topic's saved partitions.
async fn read(
    origin: Origin<'_>,
    topic: &SavedTopic,
    is_copy: bool,
) -> Result<BTreeMap<Reader, Vec<Bounded>>, Failure> {
    let mut by_reader = BTreeMap::<_, Vec<_>>::new();
    let Some(file) = &topic.progress else {
        return Ok(by_reader);
    };
    let ends = BTreeMap::from_iter(topic.logs.iter().map(|log| (log.partition, log.end)));

    let mut has_foreign_jobs = false;
    let mut lines = origin.lines(file)?;
    while let Some(progress) = lines.line::<Progress>().await? {
        // Redriven jobs belong to the queue of another topic, which a copy must not change.
        if is_copy && progress.has_redriven_jobs() {
            has_foreign_jobs = true;
        } else if let Some(end) = ends.get(&progress.partition) {
            let entries = by_reader.entry(progress.reader()).or_default();
            entries.push((progress.into(), *end));
        }
    }
    if has_foreign_jobs {
        say(&format!(
            "[WARN] {} has dead letters that were redriven and are unfinished. Under another name, \
             no queue delivers them: read them from the topic",
            topic.name
        ));
    }
    Ok(by_reader)
}

/// Converts an error from importing consumer offsets into the failure to report. If the error is a
/// missing permission, adds a hint that the rest of the topic is still restored.
fn skipped(error: CallError) -> Failure {
    match error.problem_code() {
        Some(ProblemCode::Forbidden) => Failure::from(error)
            .hint("the rest of the topic is restored without this; an administrator can add it"),
        _ => error.into(),
    }
}

/// Records the error of one group, so that the restore can continue with the topic's other groups.
pub(super) fn add_group_failure(
    failures: &mut Failures,
    topic: &str,
    group: &str,
    error: CallError,
) {
    let is_active = matches!(
        error.problem_code(),
        Some(ProblemCode::MemberFenced | ProblemCode::GroupNotEmpty)
    );
    let failure = skipped(error);
    let failure = if is_active {
        failure.hint(format!("stop the consumers of group {group}"))
    } else {
        failure
    };
    failures.add_of_group(topic, group, failure);
}

/// Commits a group's offsets from the manifest, unless the group is already further ahead.
pub(super) async fn commit_offsets(
    admin: &Admin,
    topic: &SavedTopic,
    saved: &SavedGroup,
) -> Result<(), CallError> {
    let before = match admin.group_status(saved.group.as_str()).await {
        Ok(found) => found.partitions,
        Err(error) if error.problem_code() == Some(ProblemCode::GroupNotFound) => Vec::new(),
        Err(error) => return Err(error),
    };
    for position in saved
        .positions
        .iter()
        .filter(|position| position.topic == topic.name)
    {
        let Some(log) = topic
            .logs
            .iter()
            .find(|log| log.partition == position.partition)
        else {
            continue;
        };
        let last = i64::try_from(log.end).unwrap_or(i64::MAX) - 1;
        let offset = position.committed.min(last);
        let same = before
            .iter()
            .find(|at| at.topic == topic.name && at.partition == log.partition);
        if same.is_some_and(|at| at.committed >= offset) {
            continue;
        }
        let commit = CommitRequest {
            topic: topic.name.clone(),
            partition: Some(log.partition),
            offset: Some(offset),
            next_offset: None,
            group_id: Some(saved.group.clone()),
            consumer_id: None,
            member_epoch: None,
            instance: None,
        };
        admin.set_position(&commit).await?;
    }
    Ok(())
}
