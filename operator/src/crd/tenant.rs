//! The `Tenant` resource, which makes a namespace a tenant, and the `TenantUsage` resource. A
//! `TenantUsage` copies the `Tenant`'s status, so that the users of the namespace can read it.

#![allow(clippy::duplicated_attributes, reason = "columns are alike")]

use super::{ByteSize, byte_size_schema};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube::{CustomResource, CustomResourceExt, KubeSchema};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use serde_json::json;

/// The name prefix, quotas and users of the namespace that has this object's name.
#[derive(
    CustomResource, KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize,
)]
#[kube(
    group = "pubsub.dev",
    version = "v1alpha1",
    kind = "Tenant",
    plural = "tenants",
    shortname = "psn",
    status = "TenantStatus",
    derive = "PartialEq",
    doc = "Makes the namespace of the same name a tenant of the Pubsub cluster that was installed with tenancy.enabled.",
    printcolumn(name = "Prefix", type_ = "string", json_path = ".status.prefix"),
    printcolumn(name = "Partitions", type_ = "integer", json_path = ".status.usage.partitions"),
    printcolumn(name = "Max-Partitions", type_ = "integer", json_path = ".status.quotas.partitions"),
    printcolumn(name = "Bytes", type_ = "integer", json_path = ".status.usage.storedBytes"),
    printcolumn(name = "Max-Bytes", type_ = "integer", json_path = ".status.quotas.storedBytes"),
    printcolumn(
        name = "Ready",
        type_ = "string",
        json_path = r#".status.conditions[?(@.type=="Ready")].status"#
    ),
    printcolumn(
        name = "Reason",
        type_ = "string",
        json_path = r#".status.conditions[?(@.type=="Ready")].reason"#
    ),
    printcolumn(name = "Observed", type_ = "date", json_path = ".status.lastObserved"),
    validation = Rule::new("size(self.metadata.name) <= 63 && !self.metadata.name.contains('.')")
        .message("the name must be that of a namespace"),
    validation = Rule::new(
        "(has(self.spec.prefix) ? self.spec.prefix : self.metadata.name + '.') == \
         (has(oldSelf.spec.prefix) ? oldSelf.spec.prefix : oldSelf.metadata.name + '.')"
    ).message("prefix cannot be changed, because topics cannot be renamed"),
)]
#[serde(rename_all = "camelCase")]
pub struct TenantSpec {
    /// What the names of the tenant's topics, groups and transactional ids start with. It ends with '.', '-' or '_'. Defaults to the name of the namespace followed by a dot. Immutable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "prefix_schema")]
    pub prefix: Option<String>,
    /// Limits for the whole cluster. A quota that is omitted is unlimited.
    #[serde(default)]
    pub quotas: QuotasSpec,
    /// OIDC users who have the same rights as the namespace's pods, for example corp:alice.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 200))]
    pub users: Vec<String>,
    /// OIDC groups whose members have the same rights as the namespace's pods, for example corp:team-a.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 200))]
    pub user_groups: Vec<String>,
}

impl Tenant {
    /// Returns the prefix of the tenant's topic names, group names and transactional ids. This is
    /// `spec.prefix`, or by default the tenant's name followed by a dot.
    pub fn prefix(&self) -> String {
        let name = self.metadata.name.as_deref().unwrap_or_default();
        self.spec
            .prefix
            .clone()
            .unwrap_or_else(|| pubsub_core::wire::tenants::Tenant::default_prefix(name))
    }
}

/// The limits of a tenant.
#[derive(JsonSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct QuotasSpec {
    /// Bytes that its topics store on all replicas together, for example 10Gi.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "byte_size_schema")]
    pub stored_bytes: Option<ByteSize>,
    /// Partitions of its topics.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "count_schema")]
    pub partitions: Option<u32>,
    /// Bytes published per second, for example 5Mi.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "byte_size_schema")]
    pub publish_bytes_per_second: Option<ByteSize>,
    /// Bytes read per second, for example 20Mi.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "byte_size_schema")]
    pub read_bytes_per_second: Option<ByteSize>,
    /// Open client connections.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "count_schema")]
    pub connections: Option<u32>,
    /// Groups whose names start with its prefix.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "count_schema")]
    pub groups: Option<u32>,
    /// The lowest replication factor that its topics may be given.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "count_schema")]
    pub replication_factor_min: Option<u32>,
    /// The highest replication factor that its topics may be given.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "count_schema")]
    pub replication_factor_max: Option<u32>,
    /// The percentage that it may hold of what others have left of each shared pool, for example 80.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "percent_schema")]
    pub pool_percent: Option<u32>,
}

/// The state of the tenant as the brokers report it.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TenantStatus {
    /// Generation of the Tenant that this status describes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// When the operator last read this status from the brokers. Updated at least every five minutes while the operator runs and the brokers respond.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_observed: Option<Time>,
    /// The prefix, once the brokers have accepted it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
    /// The quotas that the brokers enforce.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quotas: Option<Amounts>,
    /// What the tenant uses. Updated periodically.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub usage: Option<Amounts>,
    /// Ready: whether the brokers enforce the spec. QuotaReached: whether stored bytes, partitions, connections or groups are at their quota.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".to_owned()]))]
    pub conditions: Vec<Condition>,
}

/// One number for each quota.
#[derive(JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Amounts {
    /// Bytes stored on all replicas together.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stored_bytes: Option<i64>,
    /// Partitions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partitions: Option<i64>,
    /// Bytes published per second.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub publish_bytes_per_second: Option<i64>,
    /// Bytes read per second.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_bytes_per_second: Option<i64>,
    /// Open client connections.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub connections: Option<i64>,
    /// Groups.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub groups: Option<i64>,
}

/// Empty: the operator writes this object.
#[derive(
    CustomResource, KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize,
)]
#[kube(
    group = "pubsub.dev",
    version = "v1alpha1",
    kind = "TenantUsage",
    plural = "tenantusages",
    shortname = "psu",
    namespaced,
    status = "TenantStatus",
    doc = "A read-only copy of a Tenant's status in its namespace, for the team, which may not read Tenants."
)]
pub struct TenantUsageSpec {}

fn prefix_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({"type": "string", "maxLength": 64, "pattern": "^[a-zA-Z0-9][a-zA-Z0-9._-]*[._-]$"})
}

fn count_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({"type": "integer", "format": "int32", "minimum": 0})
}

fn percent_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({"type": "integer", "format": "int32", "minimum": 1, "maximum": 99})
}

/// Returns the definitions of `Tenant` and `TenantUsage`.
pub(super) fn definitions() -> [CustomResourceDefinition; 2] {
    let mut tenant = Tenant::crd();
    let mut usage = TenantUsage::crd();
    for (tenant, usage) in tenant
        .spec
        .versions
        .iter_mut()
        .zip(&mut usage.spec.versions)
    {
        usage
            .additional_printer_columns
            .clone_from(&tenant.additional_printer_columns);
        // Remove the status subresource, so that a single request can write a whole `TenantUsage`,
        // including its status.
        usage.subresources = None;
        super::make_spec_optional(tenant, json!({"quotas": {}}));
    }
    [tenant, usage]
}
