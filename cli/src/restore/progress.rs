//! Restores committed offsets and the jobs of queues.

use crate::backup::{Failures, Origin, SavedGroup, SavedTopic};
use crate::exit::Failure;
use crate::signals::say;
use crate::snapshot::{self, Entry};
use futures::StreamExt;
use pubsub_client::Client;
use pubsub_client::backup::Backup;
use pubsub_client::transport::CallError;
use pubsub_core::backup::Progress;
use pubsub_core::feature::Feature;
use pubsub_core::ids::{Offset, Reader};
use pubsub_core::wire::error::ProblemCode;
use std::collections::BTreeMap;
use tokio::sync::Mutex;

/// The number of entries that are imported concurrently, so that they share the brokers' commits.
const PROGRESS_AT_ONCE: usize = 32;
/// How often a transfer starts, if its coordinator keeps changing.
const ATTEMPTS_MAX: u32 = 3;

pub(super) struct ProgressImport<'a> {
    backup: Backup,
    origin: Origin<'a>,
    /// Whether the topic gets another name than it has in the backup.
    is_copy: bool,
    /// Whether the cluster can collect the parts of a queue before it applies them.
    stages: bool,
    /// A coordinator collects one transfer of a group at a time.
    turn: Mutex<()>,
}

/// An entry, and the end of its partition's saved records.
type Bounded = (Entry, Offset);

impl<'a> ProgressImport<'a> {
    pub(super) async fn new(
        client: &Client,
        origin: Origin<'a>,
        is_copy: bool,
    ) -> Result<Self, CallError> {
        let level = snapshot::topics(client, false).await?.feature_level;
        Ok(Self {
            backup: Backup::new(client),
            origin,
            is_copy,
            stages: level >= Feature::Release0_6.level(),
            turn: Mutex::default(),
        })
    }

    /// Imports the progress in a topic, and the offsets of `stand_ins`.
    pub(super) async fn run(
        &self,
        topic: &SavedTopic,
        stand_ins: &[&SavedGroup],
        failures: &mut Failures,
    ) -> Result<(), Failure> {
        let by_reader = self.read(topic, stand_ins).await?;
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

    /// Reads the entries of a topic's saved partitions.
    async fn read(
        &self,
        topic: &SavedTopic,
        stand_ins: &[&SavedGroup],
    ) -> Result<BTreeMap<Reader, Vec<Bounded>>, Failure> {
        let ends = BTreeMap::from_iter(topic.logs.iter().map(|log| (log.partition, log.end)));
        let mut by_reader = BTreeMap::<_, Vec<_>>::new();
        let mut add = |progress: Progress| {
            if let Some(end) = ends.get(&progress.partition) {
                let entries = by_reader.entry(progress.reader()).or_default();
                entries.push((progress.into(), *end));
            }
        };

        // An import never moves a group back, so a stand-in does not harm an entry of the file.
        for group in stand_ins {
            for saved in group.positions.iter().filter(|it| it.topic == topic.name) {
                let mut progress = Progress::default();
                progress.group_id = Some(group.group.clone());
                progress.partition = saved.partition;
                progress.committed = saved.committed;
                add(progress);
            }
        }

        let mut has_foreign_jobs = false;
        if let Some(file) = &topic.progress {
            let mut lines = self.origin.lines(file)?;
            while let Some(progress) = lines.line::<Progress>().await? {
                // Redriven jobs belong to the queue of another topic, which a copy must not change.
                if self.is_copy && progress.has_redriven_jobs() {
                    has_foreign_jobs = true;
                } else {
                    add(progress);
                }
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
    let is_active = error.problem_code() == Some(ProblemCode::GroupNotEmpty);
    let failure = skipped(error);
    let failure = if is_active {
        failure.hint(format!("stop the consumers of group {group}"))
    } else {
        failure
    };
    failures.add_of_group(topic, group, failure);
}
