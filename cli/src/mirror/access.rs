//! Copies grants and tenants on request, and otherwise warns if clients could not use the target.

use super::cluster::Cluster;
use super::source::Source;
use crate::exit::Failure;
use crate::output::list;
use crate::signals::say;
use crate::snapshot::Access;
use std::collections::BTreeMap;

/// Keeps the target's grants and tenants like the source's.
pub(super) struct AccessCopy<'a> {
    source: &'a Cluster,
    /// What the source had at the last copy. Nothing else tells a revoked grant from the target's own.
    copied: Access,
    /// Whether the target counts as having that. It is written only after a change, because an
    /// operator there may undo every copy.
    pub(super) is_current: bool,
}

impl<'a> AccessCopy<'a> {
    pub(super) fn new(source: &'a Source) -> Result<Self, Failure> {
        let Source::Pubsub(source) = source else {
            return Err(Failure::usage(
                "--grants cannot copy Kafka's users and ACLs",
            ));
        };
        Ok(Self {
            source,
            copied: Access::default(),
            is_current: false,
        })
    }

    pub(super) async fn read(&self) -> Result<Access, Failure> {
        self.source
            .export_access()
            .await
            .map_err(|it| it.about("--grants").of_source())
    }

    pub(super) async fn update(&mut self, target: &Cluster) -> Result<(), Failure> {
        let theirs = self.read().await?;
        if self.is_current && theirs == self.copied {
            return Ok(());
        }
        let ours = target.export_access().await?;
        let admin = target.admin();

        // Deletions come first, because a new entry may take over a prefix or a SCRAM user.
        for name in revoked("grants", &theirs.grants, &ours.grants, &self.copied.grants) {
            admin.delete_grant(name).await?;
        }
        for name in revoked(
            "tenants",
            &theirs.tenants,
            &ours.tenants,
            &self.copied.tenants,
        ) {
            admin.delete_tenant(name).await?;
        }

        // An entry that the target refuses must not hold up the others.
        let mut result = Ok(());
        for name in differing(&theirs.grants, &ours.grants, PartialEq::eq) {
            if let Err(error) = admin.set_grant_spec(name, &theirs.grants[name]).await {
                result = Err(Failure::from(error).about(&format!("grant {name}")));
            }
        }
        for (name, mut tenant) in theirs.tenants.clone() {
            // As with topics, each cluster has its own owners.
            let own = ours.tenants.get(&name);
            tenant.owner = own.and_then(|own| own.owner.clone());
            if own != Some(&tenant)
                && let Err(error) = admin.set_tenant(&name, &tenant).await
            {
                result = Err(Failure::from(error).about(&format!("tenant {name}")));
            }
        }

        self.copied = theirs;
        self.is_current = result.is_ok();
        result
    }
}

/// Returns the copies that the source no longer has, and warns of the target's other entries.
fn revoked<'a, T>(
    kind: &str,
    theirs: &BTreeMap<String, T>,
    ours: &'a BTreeMap<String, T>,
    copied: &BTreeMap<String, T>,
) -> Vec<&'a String> {
    let surplus = ours.keys().filter(|name| !theirs.contains_key(*name));
    let (revoked, own): (Vec<_>, Vec<_>) = surplus.partition(|name| copied.contains_key(*name));
    if !own.is_empty() {
        say(&format!(
            "[WARN] only the target has these {kind}; delete those that the source has revoked: {}",
            list(own)
        ));
    }
    revoked
}

/// Compares the target's grants and tenants with the source's. Without those, which only an
/// administrator of Pubsub can read, it checks that the target has any.
pub(super) async fn warn(source: Option<&Source>, target: &Cluster) {
    let (ours, is_enforced) = match target.access().await {
        Ok(ours) => ours,
        Err(failure) => return failure.warn("can't check the target's grants and tenants"),
    };
    let theirs = match source {
        Some(Source::Pubsub(cluster)) => cluster.access().await.unwrap_or_default().0,
        Some(Source::Kafka(_)) | None => Access::default(),
    };

    let grants = differing(&theirs.grants, &ours.grants, PartialEq::eq);
    let tenants = differing(&theirs.tenants, &ours.tenants, |one, other| {
        one.prefix == other.prefix && one.members == other.members
    });
    for (kind, names) in [("grants", grants), ("tenants", tenants)] {
        if !names.is_empty() {
            say(&format!(
                "[WARN] {kind} are copied only with --grants, and these are missing or different in \
                 the target, so it may reject their clients: {}",
                list(names)
            ));
        }
    }
    if is_enforced && ours.grants.is_empty() && ours.tenants.is_empty() {
        say("[WARN] the target has no grants or tenants, so it accepts only administrators");
    }
}

fn differing<'a, T>(
    theirs: &'a BTreeMap<String, T>,
    ours: &BTreeMap<String, T>,
    is_same: impl Fn(&T, &T) -> bool,
) -> Vec<&'a String> {
    let names = theirs.keys();
    names
        .filter(|name| {
            !ours
                .get(*name)
                .is_some_and(|own| is_same(own, &theirs[*name]))
        })
        .collect()
}
