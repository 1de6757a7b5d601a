//! The `Topic` custom resource: fields, defaults, columns and the validation rules that the API
//! server checks.
//!
//! The CRD is generated from these types. `manifests/crd.yaml` is the output of [`yaml`], and a
//! test fails if they differ.
//!
//! A `Topic` may be created before its Pubsub cluster is running. Checks that need the brokers are
//! therefore not validation rules. Their results are reported as status conditions
//! ([`crate::status`]).

#![allow(
    unreachable_pub,
    reason = "the derived schema repeats the types in a place that nobody can reach"
)]

pub mod grant;
pub mod subscription;
pub mod tenant;

use grant::Grant;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{
    CustomResourceDefinition, CustomResourceDefinitionVersion, JSON,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube::{CustomResource, CustomResourceExt, KubeSchema};
use pubsub_core::wire::formats;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Value, json};
use std::borrow::Cow;
use std::collections::BTreeMap;
use subscription::Subscription;

/// API group of all resources of Pubsub.
pub const GROUP: &str = "pubsub.dev";
/// Version of the API.
pub const VERSION: &str = "v1alpha1";
/// The finalizer that keeps a `Topic` object from being removed until its topic is deleted on the
/// brokers. The operator adds it only to objects whose deletion policy requires that deletion.
pub const FINALIZER: &str = "pubsub.dev/topic";
/// The maximum number of partitions that the status describes. For a topic with more, the status
/// sets `truncated`.
pub const STATUS_PARTITIONS_MAX: usize = 64;

/// The desired state of a topic.
#[derive(
    CustomResource, KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize,
)]
#[kube(
    group = "pubsub.dev",
    version = "v1alpha1",
    kind = "Topic",
    plural = "topics",
    shortname = "pst",
    category = "pubsub",
    namespaced,
    status = "TopicStatus",
    derive = "PartialEq",
    doc = "A topic of a Pubsub cluster. Its status shows the state that the brokers report.",
    printcolumn(name = "Parts", type_ = "integer", json_path = ".status.partitionCount"),
    printcolumn(name = "RF", type_ = "integer", json_path = ".status.replicationFactor"),
    printcolumn(name = "ISR", type_ = "string", json_path = ".status.isr"),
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
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    printcolumn(name = "Topic", type_ = "string", json_path = ".status.topicName", priority = 1),
    printcolumn(name = "Leaders", type_ = "string", json_path = ".status.leaders", priority = 1),
    printcolumn(name = "Epoch", type_ = "integer", json_path = ".status.maxLeaderEpoch", priority = 1),
    printcolumn(name = "Lag", type_ = "integer", json_path = ".status.groups.maxLag", priority = 1),
    printcolumn(name = "Policy", type_ = "string", json_path = ".spec.deletionPolicy", priority = 1),
    // This column comes last, so that scripts that select columns by position are not affected by
    // it.
    printcolumn(name = "Observed", type_ = "date", json_path = ".status.lastObserved"),
    validation = Rule::new(
        "(has(self.spec.topicName) ? self.spec.topicName : self.metadata.name) == \
         (has(oldSelf.spec.topicName) ? oldSelf.spec.topicName : oldSelf.metadata.name)"
    ).message("topicName can't be changed: create another Topic"),
    validation = Rule::new("has(self.spec.topicName) || size(self.metadata.name) <= 200")
        .message("a name of more than 200 characters needs a separate topicName"),
)]
#[serde(rename_all = "camelCase")]
// No rule refuses the way back from an allowed change, because a rollback would stop half applied.
#[x_kube(
    validation = Rule::new(
        "!has(self.minInSyncReplicas) || !has(self.replicationFactor) || \
         self.minInSyncReplicas <= self.replicationFactor"
    ).message("minInSyncReplicas must not be more than replicationFactor"),
    validation = Rule::new("!has(self.topicName) || !(self.topicName in ['.', '..'])")
        .message("topicName must not be '.' or '..'"),
)]
pub struct TopicSpec {
    /// Name of the topic on the brokers. Defaults to the name of this object. In a tenant it gets the tenant's prefix, and status.topicName shows the full name. Immutable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "topic_name_schema")]
    pub topic_name: Option<String>,
    /// Number of partitions. It can be increased. A lower number removes none, and the Topic is not Ready until it declares them all.
    #[serde(default = "one")]
    #[schemars(range(min = 1, max = 256))]
    pub partitions: u32,
    /// Number of replicas of each partition, each on a different broker. The default is chosen at creation: 3, or the number of brokers if that is lower.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "replicas_schema")]
    pub replication_factor: Option<u32>,
    /// Minimum number of in-sync replicas required to accept a record. Defaults to 2 if the replication factor is 3 or more, otherwise 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "replicas_schema")]
    pub min_in_sync_replicas: Option<u32>,
    /// How long records are kept. By default they are kept forever.
    #[serde(default)]
    pub retention: Retention,
    /// Whether old records are only deleted by retention, or also compacted by key.
    #[serde(default)]
    pub cleanup_policy: CleanupPolicy,
    /// Whether brokers index the records of each key, so that reads by key need not scan the topic. Not allowed with the cleanup policy Compact.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub index_keys: bool,
    /// How values are returned over HTTP, and what validation requires of them. If omitted, a new topic uses Auto, or Json with a schema, and an existing topic keeps its format.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "value_format_schema")]
    pub value_format: Option<ValueFormat>,
    /// How keys are returned over HTTP. Defaults to Auto.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "key_format_schema")]
    pub key_format: Option<KeyFormat>,
    /// Whether a value that does not match valueFormat or schema is reported or rejected. Defaults to Enforce for a new schema, and otherwise to None. Requires the valueFormat Json or Text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "validation_schema")]
    pub validation: Option<Validation>,
    /// The JSON Schema of the values, of at most 32 KiB. Implies the valueFormat Json.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "any_object_schema")]
    pub schema: Option<formats::Schema>,
    /// Serves the topic as an Amazon SQS queue; {} has the defaults. Requires the valueFormat Text or Json. A FIFO queue's name ends in .fifo.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sqs: Option<Sqs>,
    /// Maximum size of a record in bytes, for example 512Ki. Defaults to 1Mi, and can be at most 10Mi.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "byte_size_schema")]
    pub max_record_bytes: Option<ByteSize>,
    /// Compression that brokers apply to uncompressed record batches. Producers can compress batches regardless of this setting.
    #[serde(default)]
    pub compression: Compression,
    /// How a record's key selects its partition. Murmur2 agrees with Kafka's Java client. If omitted, a new topic uses Murmur2 and an existing topic keeps its partitioner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "partitioner_schema")]
    pub partitioner: Option<Partitioner>,
    /// How long the topic remembers the Idempotency-Key of a publish, for example 30s or 1h. Defaults to 2m, and can be at most 7d.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "duration_schema")]
    pub dedup_window: Option<String>,
    /// Kafka topic settings that have no field here, such as min.compaction.lag.ms. Values are strings. A setting that is not listed keeps its current value.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub kafka_settings: BTreeMap<String, String>,
    /// Whether records must be encrypted at rest. Inherit accepts the brokers' configuration.
    #[serde(default)]
    pub encryption: Encryption,
    /// Whether an out-of-sync replica may become leader when no in-sync replica is available. This restores availability, but loses acknowledged records.
    #[serde(default)]
    pub unclean_election: bool,
    /// Whether a change of the retention or the cleanup policy may delete unfinished jobs or pending dead letters. Otherwise it is held. Remove this again after the change.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_loss: bool,
    /// What to do if the topic exists and no Topic owns it: adopt it if it matches the spec, adopt and update it, or leave it unchanged. Outside the operator's namespace, adoption needs the consent of the previous owner or an administrator.
    #[serde(default)]
    pub adoption_policy: AdoptionPolicy,
    /// What happens to the topic and its records when this object is deleted.
    #[serde(default)]
    pub deletion_policy: DeletionPolicy,
    /// Namespace whose Topic may adopt this topic and its records after this object is deleted. By default only this namespace may. Use it with deletionPolicy Retain. A topic with a tenant's prefix cannot be transferred.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "namespace_schema")]
    pub transfer_to: Option<String>,
    /// If true, the operator reports the status but changes nothing. Deleting the object still follows deletionPolicy.
    #[serde(default)]
    pub paused: bool,
}

fn one() -> u32 {
    1
}

impl Topic {
    /// Returns the topic's name on the brokers. Until the operator has recorded that name in the
    /// status, returns the declared name.
    pub fn topic_name(&self) -> &str {
        let recorded = self
            .status
            .as_ref()
            .and_then(|status| status.topic_name.as_deref());
        recorded.unwrap_or_else(|| self.declared_name())
    }

    /// Returns whether the object has ever had a topic on the brokers. Once it has, the topic's
    /// name can no longer change.
    pub fn had_topic(&self) -> bool {
        self.status
            .as_ref()
            .is_some_and(|status| status.topic_id.is_some())
    }

    /// Returns the name that the spec asks for, without a tenant's prefix.
    pub fn declared_name(&self) -> &str {
        self.spec
            .topic_name
            .as_deref()
            .or(self.metadata.name.as_deref())
            .unwrap_or_default()
    }
}

/// The attributes of an SQS queue. Its visibility timeout and redrive policy belong to the group with the topic's name.
#[derive(JsonSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Sqs {
    /// The delay of the messages that SQS clients send, in seconds.
    #[serde(default)]
    #[schemars(range(max = 900))]
    pub delay_seconds: u32,
    /// How long a receive waits by default, in seconds.
    #[serde(default)]
    #[schemars(range(max = 20))]
    pub receive_wait_seconds: u32,
    /// Whether a FIFO queue recognizes duplicates by their body, if they have no deduplication id.
    #[serde(default)]
    pub content_based_deduplication: bool,
    /// Whether a FIFO queue recognizes duplicates only within a message group.
    #[serde(default)]
    pub deduplication_per_group: bool,
    /// The queue's tags.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tags: BTreeMap<String, String>,
}

/// How long records are kept; the first limit that is reached applies.
#[derive(JsonSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Retention {
    /// Records older than this are deleted, for example 168h, 7d or 90m.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "duration_schema")]
    pub duration: Option<String>,
    /// Maximum size of a partition in bytes, for example 1Gi. Above it the oldest records are deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "byte_size_schema")]
    pub bytes_per_partition: Option<ByteSize>,
    /// A record stays beyond duration until all of these groups have finished it. In a tenant, the names get the tenant's prefix.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32))]
    pub groups: Vec<String>,
    /// If false, a record is deleted as soon as the groups have finished it, and duration has no effect. If omitted, it is true when the topic gets its first groups, and is otherwise left unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_finished: Option<bool>,
}

/// Whether old records are only deleted by retention, or also compacted by key.
#[derive(JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum CleanupPolicy {
    /// Records are deleted according to the retention.
    #[default]
    Delete,
    /// Only the newest record of each key is kept. Retention also applies.
    Compact,
}

/// How batches of records are compressed.
#[derive(JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Compression {
    /// Batches are stored as received.
    #[default]
    None,
    /// LZ4, which is faster.
    Lz4,
    /// Zstandard, which compresses better.
    Zstd,
}

/// How a record's key selects its partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Partitioner {
    /// Hashes the key with CRC-32C. This is the brokers' default.
    Crc32c,
    /// Hashes the key with Murmur2, as Kafka's Java client does.
    Murmur2,
}

/// How values are returned over HTTP.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ValueFormat {
    Auto,
    Json,
    Text,
    Bytes,
}

/// How keys are returned over HTTP.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyFormat {
    Auto,
    Bytes,
}

/// What happens to an invalid value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Validation {
    /// The brokers call this `off`, which YAML would read as a boolean.
    None,
    Report,
    Enforce,
}

/// Whether records must be encrypted at rest.
#[derive(JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Encryption {
    /// Use the brokers' configuration.
    #[default]
    Inherit,
    /// The topic is rejected if any broker does not encrypt.
    Required,
    /// The topic is rejected if any broker encrypts.
    Disabled,
}

/// What to do with an existing topic that no `Topic` owns.
#[derive(JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdoptionPolicy {
    /// Adopt it if it matches the spec.
    #[default]
    AdoptIfMatching,
    /// Adopt it and update it to match the spec.
    Adopt,
    /// Leave it unchanged.
    Never,
}

/// What happens to the topic when its object is deleted.
#[derive(JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeletionPolicy {
    /// It is deleted with its records.
    #[default]
    Delete,
    /// It is deleted if it has no records. Otherwise the object remains until the topic is empty.
    DeleteIfEmpty,
    /// It is kept, and another Topic of this namespace may adopt it.
    Retain,
}

/// A number of bytes as it was written: a number, or a number with a unit (`512Ki`, `1Gi`, `20M`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct ByteSize(pub String);

impl<'de> Deserialize<'de> for ByteSize {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(untagged)]
        enum Written {
            Number(i64),
            Text(String),
        }
        Ok(Self(match Written::deserialize(from)? {
            Written::Number(number) => number.to_string(),
            Written::Text(text) => text,
        }))
    }
}

/// The state of the topic as the brokers report it.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TopicStatus {
    /// Generation of the object that this status describes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// When the operator last read this status from the brokers. Updated at least every five minutes while the operator runs and the brokers respond. If it is older, the status is stale.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_observed: Option<Time>,
    /// ID of the cluster. It changes when the cluster is recreated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_id: Option<String>,
    /// Full name of the topic on the brokers, which clients use.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topic_name: Option<String>,
    /// ID of the topic. It changes when the topic is deleted and recreated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topic_id: Option<String>,
    /// Number of partitions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partition_count: Option<u32>,
    /// Replication factor that is configured on the brokers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication_factor: Option<u32>,
    /// In-sync replicas and total replicas of the least replicated partition, for example 3/3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub isr: Option<String>,
    /// IDs of the brokers that lead partitions, for example 1,2,3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leaders: Option<String>,
    /// Highest leader epoch of all partitions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_leader_epoch: Option<u32>,
    /// State of each partition, up to the first 64.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub partitions: Vec<PartitionStatus>,
    /// Whether there are more partitions than are listed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub truncated: bool,
    /// The consumer groups that read the topic.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub groups: Option<GroupsStatus>,
    /// Always the complete set: Accepted, Programmed, Available, Replicated, Ready, Reconciling, Stalled.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".to_owned()]))]
    pub conditions: Vec<Condition>,
}

/// One partition.
#[derive(JsonSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PartitionStatus {
    /// Index within the topic.
    pub id: u32,
    /// The broker that accepts writes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<u32>,
    /// Increases with every change of leader.
    pub leader_epoch: u32,
    /// Brokers that hold it, preferred leader first.
    pub replicas: Vec<u32>,
    /// Replicas that hold every committed record.
    pub isr: Vec<u32>,
    /// Records below this offset are committed. Updated periodically, and omitted if the queried broker does not know it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub high_watermark: Option<i64>,
}

/// The consumer groups of a topic.
#[derive(JsonSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct GroupsStatus {
    /// Number of groups whose lag is known.
    pub count: u32,
    /// Largest lag of any group in any partition, in offsets. For a work queue it counts unfinished jobs. Updated periodically.
    pub max_lag: i64,
    /// The group with the largest lag.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_lag_group: Option<String>,
}

fn topic_name_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "string",
        "maxLength": 200,
        "pattern": "^[a-zA-Z0-9._-]{1,200}$",
    })
}

fn namespace_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({"type": "string", "maxLength": 63, "pattern": "^[a-z0-9]([a-z0-9-]*[a-z0-9])?$"})
}

fn partitioner_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({"type": "string", "enum": ["Crc32c", "Murmur2"]})
}

fn value_format_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({"type": "string", "enum": ["Auto", "Json", "Text", "Bytes"]})
}

fn key_format_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({"type": "string", "enum": ["Auto", "Bytes"]})
}

fn validation_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({"type": "string", "enum": ["None", "Report", "Enforce"]})
}

fn any_object_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({"type": "object", "x-kubernetes-preserve-unknown-fields": true})
}

fn replicas_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({"type": "integer", "format": "uint32", "minimum": 1, "maximum": 9})
}

fn duration_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "string",
        "maxLength": 32,
        "pattern": "^([0-9]{1,9}(d|h|m|s|ms))+$",
    })
}

fn byte_size_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "x-kubernetes-int-or-string": true,
        "maxLength": 16,
        "pattern": "^[1-9][0-9]{0,11}(Ki|Mi|Gi|Ti|k|M|G|T)?$",
    })
}

impl JsonSchema for ByteSize {
    fn schema_name() -> Cow<'static, str> {
        "ByteSize".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        byte_size_schema(generator)
    }
}

/// Returns the `Topic` CRD, as it is installed in a Kubernetes cluster.
pub fn definition() -> CustomResourceDefinition {
    let mut definition = Topic::crd();
    for version in &mut definition.spec.versions {
        make_spec_optional(version, spec_default());
    }
    definition
}

/// Some validation rules compare the new spec with the old one, so both must exist. An omitted spec
/// therefore gets `default`. It must list every field that those rules read, because the API server
/// checks it against them when the CRD is installed.
fn make_spec_optional(version: &mut CustomResourceDefinitionVersion, default: serde_json::Value) {
    let validation = version.schema.as_mut();
    let Some(schema) = validation.and_then(|it| it.open_api_v3_schema.as_mut()) else {
        return;
    };
    schema.required = None;
    if let Some(spec) = schema.properties.as_mut().and_then(|it| it.get_mut("spec")) {
        spec.default = Some(JSON(default));
    }
}

/// Returns the default spec for an object that has none.
fn spec_default() -> Value {
    let spec: TopicSpec =
        serde_json::from_value(json!({})).expect("no field of a spec is required");
    serde_json::to_value(spec).expect("plain fields always serialise")
}

/// Returns all CRDs as YAML, as `pubsub-operator crd` prints them.
///
/// # Errors
/// Not expected to fail, because CRDs are trees of plain values.
pub fn yaml() -> Result<String, serde_yaml::Error> {
    let [tenant, usage] = tenant::definitions();
    let mut definitions = [
        definition(),
        Grant::crd(),
        Subscription::crd(),
        tenant,
        usage,
    ];
    for definition in &mut definitions {
        definition
            .metadata
            .annotations
            .get_or_insert_default()
            .extend(crate::keep::annotations());
    }

    let texts: Result<Vec<_>, _> = definitions.iter().map(serde_yaml::to_string).collect();
    Ok(texts?.join("---\n"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn version() -> Value {
        serde_json::to_value(definition()).unwrap()["spec"]["versions"][0].clone()
    }

    fn schema() -> Value {
        version()["schema"]["openAPIV3Schema"].clone()
    }

    /// Resolves the JSON path of a printer column in a schema, and returns the schema of that
    /// field.
    fn resolve<'a>(mut schema: &'a Value, path: &str) -> Option<&'a Value> {
        let mut rest = path;
        while !rest.is_empty() {
            if let Some(after) = rest.strip_prefix("[?(@.") {
                let (test, after) = after.split_once(")]")?;
                let (field, _) = test.split_once("==")?;
                schema = schema.get("items")?;
                schema["properties"].get(field)?;
                rest = after;
            } else {
                let name = rest.strip_prefix('.')?;
                let end = name.find(['.', '[']).unwrap_or(name.len());
                schema = schema["properties"].get(&name[..end])?;
                rest = &name[end..];
            }
        }
        Some(schema)
    }

    #[test]
    fn every_column_shows_a_field_that_exists_and_has_its_type() {
        let version = version();
        let schema = schema();
        let columns = version["additionalPrinterColumns"].as_array().unwrap();
        assert_eq!(columns.len(), 12);
        for column in columns {
            let path = column["jsonPath"].as_str().unwrap();
            // Standard object metadata is not part of a resource's schema.
            if path == ".metadata.creationTimestamp" {
                continue;
            }
            let field = resolve(&schema, path).unwrap_or_else(|| panic!("{path} leads nowhere"));
            let type_ = if field["format"] == "date-time" {
                &json!("date")
            } else {
                &field["type"]
            };
            assert_eq!(*type_, column["type"], "{path}");
        }
        assert!(resolve(&schema, ".status.nothing").is_none());
    }

    #[test]
    fn defaults_are_in_the_schema_so_that_every_reader_sees_them() {
        let schema = schema();
        let spec = &schema["properties"]["spec"]["properties"];
        let expected = [
            ("partitions", json!(1)),
            ("retention", json!({})),
            ("cleanupPolicy", json!("Delete")),
            ("encryption", json!("Inherit")),
            ("uncleanElection", json!(false)),
            ("adoptionPolicy", json!("AdoptIfMatching")),
            ("deletionPolicy", json!("Delete")),
            ("paused", json!(false)),
        ];
        for (field, default) in expected {
            assert_eq!(spec[field]["default"], default, "{field}");
        }
        for field in [
            "topicName",
            "replicationFactor",
            "minInSyncReplicas",
            "maxRecordBytes",
        ] {
            assert!(
                spec[field]["default"].is_null(),
                "{field} depends on the cluster"
            );
        }
    }

    #[test]
    fn rules_that_compare_with_the_object_before_are_on_what_is_always_there() {
        let schema = schema();
        let rules = |of: &Value| -> Vec<String> {
            let rules = of["x-kubernetes-validations"].as_array().unwrap();
            rules
                .iter()
                .map(|rule| rule["rule"].as_str().unwrap().to_owned())
                .collect()
        };
        assert_eq!(rules(&schema).len(), 2);
        assert_eq!(rules(&schema["properties"]["spec"]).len(), 2);
        assert!(
            schema["required"].is_null(),
            "all of a spec may be left out"
        );
        for (name, field) in schema["properties"]["spec"]["properties"]
            .as_object()
            .unwrap()
        {
            let text = field["x-kubernetes-validations"].to_string();
            assert!(
                !text.contains("oldSelf"),
                "{name}: leaving the field out would dodge its rule"
            );
        }
    }

    #[test]
    fn sizes_are_read_as_numbers_and_as_text() {
        let spec: TopicSpec = serde_json::from_value(
            json!({"maxRecordBytes": 1024, "retention": {"bytesPerPartition": "1Gi"}}),
        )
        .unwrap();
        assert_eq!(spec.max_record_bytes, Some(ByteSize("1024".to_owned())));
        assert_eq!(
            spec.retention.bytes_per_partition,
            Some(ByteSize("1Gi".to_owned()))
        );
        assert_eq!(
            spec.partitions, 1,
            "what is not given has the schema's default"
        );
    }

    #[test]
    fn the_group_and_the_names_are_the_constants() {
        let crd = definition();
        assert_eq!(crd.spec.group, GROUP);
        assert_eq!(crd.spec.versions[0].name, VERSION);
        assert_eq!(crd.metadata.name.as_deref(), Some("topics.pubsub.dev"));
        assert_eq!(crd.spec.names.short_names, Some(vec!["pst".to_owned()]));
        assert_eq!(crd.spec.names.categories, Some(vec!["pubsub".to_owned()]));
        assert_eq!(FINALIZER.split_once('/').unwrap().0, GROUP);
    }

    #[test]
    fn no_word_of_the_definition_is_a_boolean_to_older_readers() {
        // `kubectl` reads YAML 1.1, where these unquoted words are booleans.
        const BOOLEANS: [&str; 6] = ["on", "off", "yes", "no", "y", "n"];
        let yaml = yaml().unwrap();
        let words = yaml
            .lines()
            .filter_map(|line| line.trim_start().strip_prefix("- "));
        let mut words: Vec<_> = words
            .map(|word| word.trim_matches(['\'', '"']).to_lowercase())
            .collect();
        assert!(
            words.iter().any(|word| word == "disabled"),
            "the elements of lists were looked at"
        );
        words.retain(|word| BOOLEANS.contains(&word.as_str()));
        assert!(
            words.is_empty(),
            "these need quotes whenever somebody writes them: {words:?}"
        );
    }

    #[test]
    fn the_definition_in_manifests_is_the_generated_one() {
        let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../manifests/crd.yaml");
        let written = std::fs::read_to_string(path).unwrap_or_default();
        let again = "write it with: cargo run -p pubsub-operator -- crd > manifests/crd.yaml";
        assert_eq!(written, yaml().unwrap(), "{again}");
    }
}
