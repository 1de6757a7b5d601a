//! Enforces the quota on groups for the coordinators of one broker. A consumer without a group
//! counts as a group once it has committed an offset.

use super::{Exceeded, Quota};
use crate::control::image::Tenants;
use crate::ids::GroupId;
use std::collections::{BTreeMap, BTreeSet};

/// A number of groups for each tenant. Tenants without groups may be omitted.
pub type GroupCounts = BTreeMap<String, u64>;

/// The tenants' groups at the last count, and those that this broker has admitted since.
#[derive(Debug, Default)]
pub struct GroupCensus {
    /// The groups on this broker are kept by name. A group whose workers wait on an empty topic
    /// exists only during their requests, and must not count against itself between them.
    here: BTreeMap<String, BTreeSet<GroupId>>,
    /// The consumers without a group on this broker.
    consumers: GroupCounts,
    elsewhere: GroupCounts,
}

impl GroupCensus {
    /// Counts the `groups` that this broker coordinates, ignoring repeats. `elsewhere` is the sum
    /// of the other brokers' counts. Copies a tenant's names only if its groups have changed.
    pub fn recount<'a>(
        &mut self,
        tenants: &Tenants,
        groups: impl Iterator<Item = &'a GroupId>,
        elsewhere: GroupCounts,
    ) {
        // The names come in sorted runs, which the stable sort only has to merge.
        let mut names: Vec<&GroupId> = groups.collect();
        names.dedup();
        names.sort();
        names.dedup();

        let mut previous = std::mem::take(&mut self.here);
        for (name, tenant) in tenants.iter() {
            let prefix = tenant.prefix.as_str();
            let rest = &names[names.partition_point(|group| group.as_str() < prefix)..];
            let own = &rest[..rest.partition_point(|group| group.as_str().starts_with(prefix))];
            if own.is_empty() {
                continue;
            }

            let unchanged = previous
                .remove(name)
                .filter(|known| known.iter().eq(own.iter().copied()));
            let known = unchanged.unwrap_or_else(|| own.iter().copied().cloned().collect());
            self.here.insert(name.clone(), known);
        }
        self.elsewhere = elsewhere;
    }

    /// Counts the consumers without a group on this broker, given the tenant of each.
    pub fn recount_consumers<'a>(&mut self, tenants: impl Iterator<Item = &'a str>) {
        let mut counts = BTreeMap::<&str, u64>::new();
        for tenant in tenants {
            *counts.entry(tenant).or_default() += 1;
        }

        self.consumers = counts
            .into_iter()
            .map(|(tenant, count)| (tenant.to_owned(), count))
            .collect();
    }

    /// Returns how many groups of each tenant this broker coordinates.
    pub fn counts(&self) -> GroupCounts {
        let mut counts = self.consumers.clone();
        for (tenant, groups) in &self.here {
            *counts.entry(tenant.clone()).or_default() += count(groups);
        }
        counts
    }

    /// Counts a group that is about to be created.
    ///
    /// # Errors
    /// Fails if the group's tenant has reached its quota for groups.
    pub fn admit(&mut self, tenants: &Tenants, group: &GroupId) -> Result<(), Exceeded> {
        let Some((name, tenant)) = tenants.of(group.as_str()) else {
            return Ok(());
        };
        let Some(limit) = tenant.quotas.groups else {
            return Ok(());
        };

        if !self.here.get(name).is_some_and(|here| here.contains(group)) {
            self.check(name, limit)?;
            let here = self.here.entry(name.to_owned()).or_default();
            here.insert(group.clone());
        }
        Ok(())
    }

    /// Counts a consumer without a group that is about to commit its first offset.
    ///
    /// # Errors
    /// Fails if the tenant `name` has reached its quota for groups.
    pub fn admit_consumer(&mut self, tenants: &Tenants, name: &str) -> Result<(), Exceeded> {
        if let Some(limit) = tenants.get(name).and_then(|tenant| tenant.quotas.groups) {
            self.check(name, limit)?;
            *self.consumers.entry(name.to_owned()).or_default() += 1;
        }
        Ok(())
    }

    fn check(&self, name: &str, limit: u64) -> Result<(), Exceeded> {
        let of = |counts: &GroupCounts| counts.get(name).copied().unwrap_or(0);
        let here = self.here.get(name).map_or(0, count) + of(&self.consumers);
        if here.saturating_add(of(&self.elsewhere)) < limit {
            return Ok(());
        }

        Err(Exceeded {
            tenant: name.to_owned(),
            quota: Quota::Groups,
            limit,
            wait_ms: 0,
        })
    }
}

fn count(groups: &BTreeSet<GroupId>) -> u64 {
    u64::try_from(groups.len()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::wire::tenants::Tenant;

    #[test]
    fn groups_of_all_brokers_count_once_against_their_own_tenant() {
        let mut tenant = Tenant::default();
        tenant.prefix = "a.".to_owned();
        tenant.quotas.groups = Some(3);
        let tenants = Tenants::from(BTreeMap::from([("a".to_owned(), tenant)]));
        let id = |name: &str| GroupId::try_from(name).unwrap();
        let elsewhere = GroupCounts::from([("a".to_owned(), 1)]);
        let groups = ["a.1", "b.1", "a", "a.1"].map(id);
        let mut census = GroupCensus::default();
        census.recount(&tenants, groups.iter(), elsewhere);

        let admitted = ["a.2", "a.3", "a.2", "a.1", "b.2"]
            .map(|name| census.admit(&tenants, &id(name)).is_ok());

        assert_eq!(admitted, [true, false, true, true, true]);
        assert_eq!(census.counts(), GroupCounts::from([("a".to_owned(), 2)]));

        census.recount(&tenants, groups.iter(), GroupCounts::new());
        assert_eq!(census.counts(), GroupCounts::from([("a".to_owned(), 1)]));

        // Consumers without a group use the same quota.
        census.recount_consumers(["a"].into_iter());
        assert!(census.admit_consumer(&tenants, "a").is_ok());
        assert!(census.admit_consumer(&tenants, "a").is_err());
        assert!(census.admit(&tenants, &id("a.2")).is_err());
        assert_eq!(census.counts(), GroupCounts::from([("a".to_owned(), 3)]));
    }
}
