//! Restores delayed records, grants and tenants.

use crate::backup::{Failures, Origin, SavedFile, SavedTopic};
use crate::exit::Failure;
use crate::signals::say;
use pubsub_client::admin::Admin;
use pubsub_client::backup::Backup;
use pubsub_client::transport::CallError;
use pubsub_core::access::{GrantSpec, source_topic};
use pubsub_core::backup::{DelayedBatch, DelayedImport};
use pubsub_core::limits::DELAY_DELIVERY_REQUESTS_MAX;
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::tenants::Tenant;
use std::collections::BTreeMap;

/// The maximum size of the delayed records in one request, unless the request has only one batch.
const DELAYED_BYTES_MAX: usize = 1 << 20;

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
) -> Result<u64, Failure> {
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
) -> Result<u64, Failure> {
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
