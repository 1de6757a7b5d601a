//! The tenants of an image, indexed by name and by the prefix that they own.

use super::{Image, TopicEntry};
use crate::access::source_topic;
use crate::ids::TopicId;
use crate::wire::tenants::Tenant;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::collections::BTreeMap;
use std::ops::{Bound, Deref};
use std::sync::Arc;

/// Tenants by name, readable like a map. The controller ensures that no tenant's prefix starts with
/// another tenant's prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tenants {
    by_name: BTreeMap<String, Tenant>,
    names_by_prefix: BTreeMap<String, String>,
}

impl Tenants {
    /// Adds a tenant, or replaces it.
    pub fn insert(&mut self, name: String, tenant: Tenant) {
        self.remove(&name);
        self.names_by_prefix
            .insert(tenant.prefix.clone(), name.clone());
        self.by_name.insert(name, tenant);
    }

    /// Removes a tenant, if it exists.
    pub fn remove(&mut self, name: &str) {
        if let Some(tenant) = self.by_name.remove(name) {
            self.names_by_prefix.remove(&tenant.prefix);
        }
    }

    /// Returns the tenant that owns `name`, that is, the tenant whose prefix is at the start of
    /// `name`.
    pub fn of(&self, name: &str) -> Option<(&str, &Tenant)> {
        // Only the last prefix that sorts at or before `name` can match. If `name` starts with a
        // prefix P, so does every string that sorts between P and `name`. None of those strings is
        // another tenant's prefix, because no tenant's prefix starts with another tenant's.
        let mut before = self
            .names_by_prefix
            .range::<str, _>((Bound::Unbounded, Bound::Included(name)));
        let (_, tenant) = before
            .next_back()
            .filter(|(prefix, _)| name.starts_with(prefix.as_str()))?;
        Some((tenant, self.by_name.get(tenant)?))
    }

    pub(super) fn is_unused(&self) -> bool {
        self.by_name.is_empty()
    }
}

impl Image {
    /// Returns the tenant that owns the topic with that name. Dead letters belong to the owner of
    /// their source topic.
    pub fn tenant_of(&self, topic: &str) -> Option<(&str, &Tenant)> {
        self.tenants.of(source_topic(topic))
    }

    /// Returns the topics of a tenant, sorted by name.
    pub fn tenant_topics<'a>(
        &'a self,
        tenant: &'a Tenant,
    ) -> impl Iterator<Item = (TopicId, &'a Arc<TopicEntry>)> {
        let topics = self.topics.with_prefix(&tenant.prefix);
        topics.filter(|(_, topic)| source_topic(topic.name.as_str()).starts_with(&tenant.prefix))
    }

    /// Returns how many partitions the topics of a tenant have.
    pub fn tenant_partitions(&self, tenant: &Tenant) -> u64 {
        let partitions: usize = self
            .tenant_topics(tenant)
            .map(|(_, topic)| topic.partitions.len())
            .sum();
        u64::try_from(partitions).expect("a count fits 64 bits")
    }
}

impl Deref for Tenants {
    type Target = BTreeMap<String, Tenant>;
    fn deref(&self) -> &Self::Target {
        &self.by_name
    }
}

impl From<BTreeMap<String, Tenant>> for Tenants {
    fn from(by_name: BTreeMap<String, Tenant>) -> Self {
        let prefixes = by_name
            .iter()
            .map(|(name, tenant)| (tenant.prefix.clone(), name.clone()));
        Self {
            names_by_prefix: prefixes.collect(),
            by_name,
        }
    }
}

impl Serialize for Tenants {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.by_name.serialize(to)
    }
}

impl<'de> Deserialize<'de> for Tenants {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        BTreeMap::deserialize(from).map(Self::from)
    }
}
