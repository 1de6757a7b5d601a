//! Restores everything besides records: consumers' progress, queue settings, delayed records,
//! grants and tenants.

use super::fill::moved;
use crate::backup::{Failures, Origin, SavedFile, SavedGroup, SavedTopic};
use crate::exit::Failure;
use crate::signals::say;
use futures::StreamExt;
use pubsub_client::admin::Admin;
use pubsub_client::backup::Backup;
use pubsub_client::transport::CallError;
use pubsub_core::access::{GrantSpec, source_topic};
use pubsub_core::backup::{DelayedBatch, DelayedImport, Progress};
use pubsub_core::limits::DELAY_DELIVERY_REQUESTS_MAX;
use pubsub_core::wire::client::CommitRequest;
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::tenants::Tenant;
use std::collections::BTreeMap;

/// The number of consumers whose progress is imported concurrently. Importing concurrently is
/// faster, because the brokers can write several imports in one commit.
const PROGRESS_AT_ONCE: usize = 32;
/// The maximum size of the delayed records in one request, unless the request has only one batch.
const DELAYED_BYTES_MAX: usize = 1 << 20;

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

/// Imports the committed offsets and acknowledged jobs of a topic. `is_copy` is whether it has
/// another name than in the backup.
pub(super) async fn import_progress(
    backup: &Backup,
    origin: Origin<'_>,
    topic: &SavedTopic,
    is_copy: bool,
    failures: &mut Failures,
) -> Result<(), Failure> {
    let Some(file) = &topic.progress else {
        return Ok(());
    };
    // Read the whole file before starting any import. Otherwise the imports in flight would make no
    // progress while this task waits for the next part of the file to download.
    let mut lines = origin.lines(file)?;
    let mut all = Vec::new();
    while let Some(progress) = lines.line::<Progress>().await? {
        all.push(progress);
    }
    // Redriven jobs belong to the queue of another topic, which a copy must not change.
    if all
        .extract_if(.., |it| is_copy && it.has_redriven_jobs())
        .count()
        > 0
    {
        say(&format!(
            "[WARN] {} has dead letters that were redriven and are unfinished. Under another name, \
             no queue delivers them: read them from the topic",
            topic.name
        ));
    }
    let imports = all.into_iter().map(|progress| async move {
        let Some(log) = topic
            .logs
            .iter()
            .find(|log| log.partition == progress.partition)
        else {
            return Ok(None);
        };
        let progress = progress.before(log.end);
        match backup.import_progress(&topic.name, &progress).await {
            Ok(()) => Ok(None),
            Err(error @ CallError::Refused { .. }) => Ok(Some((progress.group_id, error))),
            Err(error) => Err(Failure::from(error)),
        }
    });
    let mut imports = futures::stream::iter(imports).buffer_unordered(PROGRESS_AT_ONCE);
    while let Some(imported) = imports.next().await {
        match imported? {
            Some((Some(group), error)) => {
                add_group_failure(failures, &topic.name, group.as_str(), error)
            }
            Some((None, error)) => {
                failures.add_about(
                    format!("topic {}, consumers without a group", topic.name),
                    skipped(error),
                );
            }
            None => {}
        }
    }
    Ok(())
}

/// Commits a group's offsets from the manifest, unless the group is already further ahead.
pub(super) async fn commit_offsets(
    admin: &Admin,
    topic: &SavedTopic,
    saved: &SavedGroup,
    renumbered: bool,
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
        let offset = if renumbered {
            moved(position.committed, log)
        } else {
            position.committed.min(last)
        };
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

/// Imports a topic's delayed records. If the restore is run again, it sends exactly the same
/// requests, so the brokers recognize them as duplicates and do not store the records twice.
pub(super) async fn import_delayed(
    backup: &Backup,
    origin: Origin<'_>,
    topic: &SavedTopic,
) -> Result<(), Failure> {
    let Some(file) = &topic.delayed else {
        return Ok(());
    };
    let mut request = DelayedImport::new(&file.sha256, 0, Vec::new());
    let mut lines = origin.lines(file)?;
    let mut bytes = 0;
    while let Some(next) = lines.line::<DelayedBatch>().await? {
        if let Some(last) = request.delayed.last() {
            let same = last.partition == next.partition;
            let count = request.delayed.len();
            if !same
                || count == DELAY_DELIVERY_REQUESTS_MAX
                || bytes + next.batch.len() > DELAYED_BYTES_MAX
            {
                backup.import_delayed(&topic.name, &request).await?;
                let sent = request.sequence + u32::try_from(count).expect("bounded above");
                request = DelayedImport::new(&file.sha256, if same { sent } else { 0 }, Vec::new());
                bytes = 0;
            }
        }
        bytes += next.batch.len();
        request.delayed.push(next);
    }
    if !request.delayed.is_empty() {
        backup.import_delayed(&topic.name, &request).await?;
    }
    Ok(())
}

/// Creates the missing grants, and returns how many of the backup's grants now exist in the
/// cluster.
pub(super) async fn create_grants(
    admin: &Admin,
    origin: Origin<'_>,
    file: &SavedFile,
) -> Result<usize, Failure> {
    let existing = admin
        .grant_specs()
        .await
        .map_err(|error| match error.problem_code() {
            Some(ProblemCode::Forbidden) => {
                Failure::from(error).hint("restore as an administrator, or add --no-grants")
            }
            _ => error.into(),
        })?;
    let mut lines = origin.lines(file)?;
    let mut restored = 0;
    while let Some((name, grant)) = lines.line::<(String, GrantSpec)>().await? {
        match existing.get(&name) {
            Some(other) if *other != grant.clone().without_secrets() => {
                say(&format!(
                    "[WARN] grant {name} exists and differs from the backup: it was not changed"
                ));
                continue;
            }
            Some(_) => {}
            None => drop(
                admin
                    .set_grant_spec(&name, &grant)
                    .await
                    .map_err(|error| Failure::from(error).about(&name))?,
            ),
        }
        restored += 1;
    }
    Ok(restored)
}

/// Creates the missing tenants, and returns how many of the backup's tenants now exist in the
/// cluster. `unfinished` lists the topics that were not restored completely. Their tenants are not
/// created yet, because a tenant's quotas might reject the remaining records when the restore is
/// run again.
pub(super) async fn create_tenants(
    admin: &Admin,
    origin: Origin<'_>,
    file: &SavedFile,
    unfinished: &[&str],
    failures: &mut Failures,
) -> Result<usize, Failure> {
    let existing: BTreeMap<_, _> = admin
        .tenants()
        .await?
        .into_iter()
        .map(|it| (it.name, it.tenant))
        .collect();
    let mut lines = origin.lines(file)?;
    let mut restored = 0;
    while let Some((name, mut tenant)) = lines.line::<(String, Tenant)>().await? {
        if let Some(other) = existing.get(&name) {
            // Exclude the owner from the comparison. The owner differs if the Kubernetes operator
            // has recreated the tenant in this cluster.
            tenant.owner.clone_from(&other.owner);
            if *other == tenant {
                restored += 1;
            } else {
                say(&format!(
                    "[WARN] tenant {name} exists and differs from the backup: it was not changed"
                ));
            }
            continue;
        }
        if let Some(topic) = unfinished
            .iter()
            .find(|topic| source_topic(topic).starts_with(&tenant.prefix))
        {
            say(&format!(
                "[WARN] tenant {name} is not created until its topic {topic} is restored"
            ));
            continue;
        }
        match admin.set_tenant(&name, &tenant).await {
            Ok(_) => restored += 1,
            Err(error) if error.problem_code() == Some(ProblemCode::Forbidden) => {
                return Err(
                    Failure::from(error).hint("restore as an administrator, or add --no-grants")
                );
            }
            Err(error @ CallError::Refused { .. }) => {
                failures.add_about(format!("tenant {name}"), error.into())
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(restored)
}
