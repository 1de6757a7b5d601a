//! Warns if clients could not use the target, because grants and tenants are not copied.

use super::cluster::{Access, Cluster};
use super::source::Source;
use crate::output::list;
use crate::signals::say;
use std::collections::BTreeMap;

/// Compares the target's grants and tenants with the source's. Without those, which only an
/// administrator of Pubsub can read, it checks that the target has any.
pub(super) async fn warn(source: Option<&Source>, target: &Cluster) {
    let ours = match target.access().await {
        Ok(ours) => ours,
        Err(failure) => return failure.warn("can't check the target's grants and tenants"),
    };
    let theirs = match source {
        Some(Source::Pubsub(cluster)) => cluster.access().await.unwrap_or_default(),
        Some(Source::Kafka(_)) | None => Access::default(),
    };

    let grants = differing(&theirs.grants, &ours.grants);
    let tenants = differing(&theirs.tenants, &ours.tenants);
    for (kind, names) in [("grants", grants), ("tenants", tenants)] {
        if !names.is_empty() {
            say(&format!(
                "[WARN] {kind} are not copied, and these are missing or different in the target, so \
                 it may reject their clients: {}",
                list(names)
            ));
        }
    }
    if ours.is_enforced && ours.grants.is_empty() && ours.tenants.is_empty() {
        say("[WARN] the target has no grants or tenants, so it accepts only administrators");
    }
}

fn differing<'a, T: PartialEq>(
    theirs: &'a BTreeMap<String, T>,
    ours: &BTreeMap<String, T>,
) -> Vec<&'a String> {
    let names = theirs.keys();
    names
        .filter(|name| ours.get(*name) != theirs.get(*name))
        .collect()
}
