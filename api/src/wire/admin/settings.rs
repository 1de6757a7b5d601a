//! Request bodies that set a topic's settings.

use super::{Partitioner, present};
use crate::ids::{BrokerId, GroupId};
use crate::record::Compression;
use crate::topic::TopicConfig;
use crate::wire::formats::{KeyFormat, Schema, Validation, ValueFormat};
use crate::wire::sqs::SqsQueue;
use serde::de::value::MapAccessDeserializer;
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// Defines a builder method for each listed field. Other crates need these methods because they
/// cannot use struct literal syntax for a non-exhaustive struct.
macro_rules! setters {
    ($($method:ident($field:ident: $type:ty);)*) => {$(
        #[doc = concat!("Replaces [`Self::", stringify!($field), "`].")]
        #[must_use]
        pub fn $method(mut self, $field: $type) -> Self {
            self.$field = $field;
            self
        }
    )*};
}

/// Body of `PATCH /admin/topics/{name}`. An omitted setting keeps its value. In a new topic, it gets its default.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, remote = "Self")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = AlterTopicRequest))]
#[non_exhaustive]
pub struct TopicPatch {
    /// New number of partitions. It cannot be lower than the current number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partitions: Option<u32>,
    /// Treat the topic as one that has gained partitions, so that a key may be in several. It cannot be undone.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub grown: bool,
    /// For a restore: the id of the topic whose idempotency keys this one takes over. The topic forgets its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub key_space: Option<crate::ids::TopicId>,
    /// New number of replicas per partition. Added replicas catch up; surplus ones are dropped once enough others are in sync.
    #[serde(default, alias = "rf", skip_serializing_if = "Option::is_none")]
    pub replication_factor: Option<u32>,
    /// Minimum number of in-sync replicas for a publish. While it has its default value, it changes with the replication factor.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min_isr: Option<u32>,
    /// Delete records older than this; `null` for no limit.
    #[serde(default, with = "present", skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<u64>))]
    pub retention_ms: Option<Option<u64>>,
    /// Delete the oldest records when a partition exceeds this size; `null` for no limit.
    #[serde(default, with = "present", skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<u64>))]
    pub retention_bytes: Option<Option<u64>>,
    /// Keep a record beyond `retention_ms` until all of these groups have finished it; at most 32. `[]` or `null` for none.
    #[serde(
        default,
        deserialize_with = "null_as_default",
        skip_serializing_if = "Option::is_none"
    )]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<Vec<String>>))]
    pub retention_groups: Option<BTreeSet<GroupId>>,
    /// `false` deletes a record as soon as the `retention_groups` have finished it, whatever its age. Default `true` when a topic gets its first groups.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_finished: Option<bool>,
    /// Without `retention_ms`, delete the dead letters that are no longer needed at the age limit of the topic in which they failed. On in the dead-letter topics that brokers create.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub follow_source_retention: Option<bool>,
    /// Keep only the newest record of each key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compact: Option<bool>,
    /// Index the records of each key, so that reads by key need not scan the topic. Not allowed with `compact`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub index_keys: Option<bool>,
    /// How values are returned over HTTP, and what validation requires of them.
    #[serde(
        default,
        deserialize_with = "null_as_auto",
        skip_serializing_if = "Option::is_none"
    )]
    pub value_format: Option<ValueFormat>,
    /// How keys are returned over HTTP.
    #[serde(
        default,
        deserialize_with = "null_as_default",
        skip_serializing_if = "Option::is_none"
    )]
    pub key_format: Option<KeyFormat>,
    /// What happens to a value that does not match `value_format` or `schema`. Requires the format `json` or `text`.
    #[serde(
        default,
        deserialize_with = "null_as_default",
        skip_serializing_if = "Option::is_none"
    )]
    pub validation: Option<Validation>,
    /// The JSON Schema of the values, of at most 32 KiB; `null` removes it. A first schema implies the format `json` and the validation `enforce`.
    #[serde(default, with = "present", skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<serde_json::Value>))]
    pub schema: Option<Option<Schema>>,
    /// Serve the topic as an SQS queue, with these attributes; `null` ends that. Requires the format `text` or `json`.
    #[serde(default, with = "present", skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<SqsQueue>))]
    pub sqs: Option<Option<Box<SqsQueue>>>,
    /// Reject records larger than this; `null` for the global limit.
    #[serde(default, with = "present", skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<u64>))]
    pub max_record_bytes: Option<Option<u64>>,
    /// Compression that the leader applies to uncompressed batches: `lz4` or `zstd`; `null` for none.
    #[serde(default, with = "present", skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub compression: Option<Option<Compression>>,
    /// Allow an out-of-sync replica to become leader when no in-sync replica is alive. Acknowledged records that it lacks are LOST.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unclean_election: Option<bool>,
    /// Opaque JSON that identifies the program that manages the topic; `null` removes it.
    #[serde(default, with = "present", skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<serde_json::Value>))]
    pub owner: Option<Option<serde_json::Value>>,
    /// How a record's key selects its partition: `murmur2` (default) as in Kafka's Java client, or `crc32c`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub partitioner: Option<Partitioner>,
    /// How long the topic remembers an `Idempotency-Key`, in milliseconds, up to 7 days. `null` restores the default of 120000.
    #[serde(default, with = "present", skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<u64>, minimum = 1, maximum = 604800000))]
    pub dedup_window_ms: Option<Option<u64>>,
    /// Kafka topic settings by name, such as `delete.retention.ms`. Values are strings; `null` restores a default.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[cfg_attr(feature = "openapi", schema(required = false))]
    pub kafka_settings: BTreeMap<String, Option<String>>,
}

impl TopicPatch {
    /// Returns whether the change names a setting that can delete records or move keys, and so deserves a preview.
    pub fn may_lose_records(&self) -> bool {
        matches!(self.retention_ms, Some(Some(_)))
            || matches!(self.retention_bytes, Some(Some(_)))
            || self.retention_groups.is_some()
            || self.keep_finished.is_some()
            || self.follow_source_retention.is_some()
            || self.compact.is_some()
            || self.partitions.is_some()
            || !self.kafka_settings.is_empty()
    }

    /// Returns the settings that give a new topic the same configuration as `config`, except for
    /// the owner.
    pub fn like(config: &TopicConfig) -> Self {
        let kafka_settings = config
            .kafka_entries()
            .map(|(name, value)| (name.clone(), Some(value.clone())));
        let groups = Some(config.retention_groups()).filter(|groups| !groups.is_empty());
        Self {
            partitions: None,
            grown: false,
            key_space: None,
            replication_factor: Some(config.replication_factor),
            min_isr: Some(config.min_isr),
            retention_ms: config.retention_ms.map(Some),
            retention_bytes: config.retention_bytes.map(Some),
            keep_finished: groups.is_some().then(|| config.keep_finished()),
            retention_groups: groups,
            follow_source_retention: config.follow_source_retention().then_some(true),
            compact: config.compact.then_some(true),
            index_keys: config.index_keys().then_some(true),
            value_format: Some(config.value_format()),
            key_format: Some(config.key_format()).filter(|it| !it.is_default()),
            validation: Some(config.validation())
                .filter(|it| !it.is_default() || config.schema().is_some()),
            schema: config.schema().map(Some),
            sqs: config.sqs().map(Some),
            max_record_bytes: config.max_record_bytes.map(Some),
            compression: config.compression.map(Some),
            unclean_election: config.unclean_election.then_some(true),
            owner: None,
            partitioner: Some(config.partitioner),
            dedup_window_ms: config.dedup_window_ms.map(Some),
            kafka_settings: kafka_settings.collect(),
        }
    }

    /// Returns whether the patch has a format, validation or a schema.
    pub fn describes_values(&self) -> bool {
        self.value_format.is_some_and(|it| !it.is_default())
            || self.key_format.is_some()
            || self.validation.is_some()
            || self.schema.is_some()
    }

    setters! {
        with_partitions(partitions: Option<u32>);
        with_replication_factor(replication_factor: Option<u32>);
        with_min_isr(min_isr: Option<u32>);
        with_retention_ms(retention_ms: Option<Option<u64>>);
        with_retention_bytes(retention_bytes: Option<Option<u64>>);
        with_retention_groups(retention_groups: Option<BTreeSet<GroupId>>);
        with_keep_finished(keep_finished: Option<bool>);
        with_follow_source_retention(follow_source_retention: Option<bool>);
        with_compact(compact: Option<bool>);
        with_index_keys(index_keys: Option<bool>);
        with_value_format(value_format: Option<ValueFormat>);
        with_key_format(key_format: Option<KeyFormat>);
        with_validation(validation: Option<Validation>);
        with_schema(schema: Option<Option<Schema>>);
        with_sqs(sqs: Option<Option<Box<SqsQueue>>>);
        with_max_record_bytes(max_record_bytes: Option<Option<u64>>);
        with_compression(compression: Option<Option<Compression>>);
        with_unclean_election(unclean_election: Option<bool>);
        with_owner(owner: Option<Option<serde_json::Value>>);
        with_partitioner(partitioner: Option<Partitioner>);
        with_dedup_window_ms(dedup_window_ms: Option<Option<u64>>);
        with_kafka_settings(kafka_settings: BTreeMap<String, Option<String>>);
    }
}

/// Body of `POST /admin/topics`. You can also send each field as a query parameter instead.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, remote = "Self")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = CreateTopicRequest))]
#[non_exhaustive]
pub struct TopicCreation {
    /// Its name.
    pub name: String,
    /// Number of partitions; default 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partitions: Option<u32>,
    /// Replicas per partition, at most one per broker; default 3, or the number of brokers if lower.
    #[serde(default, alias = "rf", skip_serializing_if = "Option::is_none")]
    pub replication_factor: Option<u32>,
    /// Preferred leader of partition 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<u32>))]
    pub owner_id: Option<BrokerId>,
    /// Minimum number of in-sync replicas for a publish; default 2 with three or more replicas, otherwise 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min_isr: Option<u32>,
    /// Delete records older than this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retention_ms: Option<u64>,
    /// Delete the oldest records when a partition exceeds this size.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retention_bytes: Option<u64>,
    /// Keep a record beyond `retention_ms` until all of these groups have finished it; at most 32. Default none.
    #[serde(
        default,
        deserialize_with = "null_as_default",
        skip_serializing_if = "Option::is_none"
    )]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<Vec<String>>))]
    pub retention_groups: Option<BTreeSet<GroupId>>,
    /// `false` deletes a record as soon as the `retention_groups` have finished it, whatever its age. Default `true` when a topic gets its first groups.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_finished: Option<bool>,
    /// Without `retention_ms`, delete the dead letters that are no longer needed at the age limit of the topic in which they failed. On in the dead-letter topics that brokers create.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub follow_source_retention: Option<bool>,
    /// Keep only the newest record of each key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compact: Option<bool>,
    /// Index the records of each key, so that reads by key need not scan the topic. Not allowed with `compact`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub index_keys: Option<bool>,
    /// How values are returned over HTTP, and what validation requires of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value_format: Option<ValueFormat>,
    /// How keys are returned over HTTP.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_format: Option<KeyFormat>,
    /// What happens to a value that does not match `value_format` or `schema`. Requires the format `json` or `text`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub validation: Option<Validation>,
    /// The JSON Schema of the values, of at most 32 KiB. It implies the format `json` and the validation `enforce`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<serde_json::Value>))]
    pub schema: Option<Schema>,
    /// Serve the topic as an SQS queue, with these attributes. Requires the format `text` or `json`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<SqsQueue>))]
    pub sqs: Option<Box<SqsQueue>>,
    /// Reject records larger than this. The default and maximum is the global limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_record_bytes: Option<u64>,
    /// Compression that the leader applies to uncompressed batches; default none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub compression: Option<Compression>,
    /// Allow an out-of-sync replica to become leader when no in-sync replica is alive. Acknowledged records that it lacks are LOST.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unclean_election: Option<bool>,
    /// Opaque JSON that identifies the program that manages the topic.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<serde_json::Value>,
    /// How a record's key selects its partition: `murmur2` (default) as in Kafka's Java client, or `crc32c`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub partitioner: Option<Partitioner>,
    /// How long the topic remembers an `Idempotency-Key`, in milliseconds, up to 7 days. `null` restores the default of 120000.
    #[serde(default, with = "present", skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<u64>, minimum = 1, maximum = 604800000))]
    pub dedup_window_ms: Option<Option<u64>>,
    /// Kafka topic settings by name, such as `delete.retention.ms`. Values are strings; `null` restores a default.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[cfg_attr(feature = "openapi", schema(required = false))]
    pub kafka_settings: BTreeMap<String, Option<String>>,
}

impl TopicCreation {
    /// Creates a request for a topic with this name and the default settings.
    pub fn named(name: impl Into<String>) -> Self {
        Self::new(name, TopicPatch::default())
    }

    /// Creates a request for a topic with this name and these settings.
    pub fn new(name: impl Into<String>, settings: TopicPatch) -> Self {
        Self {
            name: name.into(),
            partitions: settings.partitions,
            replication_factor: settings.replication_factor,
            owner_id: None,
            min_isr: settings.min_isr,
            retention_ms: settings.retention_ms.flatten(),
            retention_bytes: settings.retention_bytes.flatten(),
            retention_groups: settings.retention_groups,
            keep_finished: settings.keep_finished,
            follow_source_retention: settings.follow_source_retention,
            compact: settings.compact,
            index_keys: settings.index_keys,
            value_format: settings.value_format,
            key_format: settings.key_format,
            validation: settings.validation,
            schema: settings.schema.flatten(),
            sqs: settings.sqs.flatten(),
            max_record_bytes: settings.max_record_bytes.flatten(),
            compression: settings.compression.flatten(),
            unclean_election: settings.unclean_election,
            owner: settings.owner.flatten(),
            partitioner: settings.partitioner,
            dedup_window_ms: settings.dedup_window_ms,
            kafka_settings: settings.kafka_settings,
        }
    }

    /// Returns the requested settings.
    pub fn settings(&self) -> TopicPatch {
        TopicPatch {
            partitions: self.partitions,
            grown: false,
            key_space: None,
            replication_factor: self.replication_factor,
            min_isr: self.min_isr,
            retention_ms: self.retention_ms.map(Some),
            retention_bytes: self.retention_bytes.map(Some),
            retention_groups: self.retention_groups.clone(),
            keep_finished: self.keep_finished,
            follow_source_retention: self.follow_source_retention,
            compact: self.compact,
            index_keys: self.index_keys,
            value_format: self.value_format,
            key_format: self.key_format,
            validation: self.validation,
            schema: self.schema.clone().map(Some),
            sqs: self.sqs.clone().map(Some),
            max_record_bytes: self.max_record_bytes.map(Some),
            compression: self.compression.map(Some),
            unclean_election: self.unclean_election,
            owner: self.owner.clone().map(Some),
            partitioner: self.partitioner,
            dedup_window_ms: self.dedup_window_ms,
            kafka_settings: self.kafka_settings.clone(),
        }
    }

    setters! {
        with_partitions(partitions: Option<u32>);
        with_replication_factor(replication_factor: Option<u32>);
        with_owner_id(owner_id: Option<BrokerId>);
        with_min_isr(min_isr: Option<u32>);
        with_retention_ms(retention_ms: Option<u64>);
        with_retention_bytes(retention_bytes: Option<u64>);
        with_retention_groups(retention_groups: Option<BTreeSet<GroupId>>);
        with_keep_finished(keep_finished: Option<bool>);
        with_follow_source_retention(follow_source_retention: Option<bool>);
        with_compact(compact: Option<bool>);
        with_index_keys(index_keys: Option<bool>);
        with_value_format(value_format: Option<ValueFormat>);
        with_key_format(key_format: Option<KeyFormat>);
        with_validation(validation: Option<Validation>);
        with_schema(schema: Option<Schema>);
        with_sqs(sqs: Option<Box<SqsQueue>>);
        with_max_record_bytes(max_record_bytes: Option<u64>);
        with_compression(compression: Option<Compression>);
        with_unclean_election(unclean_election: Option<bool>);
        with_owner(owner: Option<serde_json::Value>);
        with_partitioner(partitioner: Option<Partitioner>);
        with_dedup_window_ms(dedup_window_ms: Option<Option<u64>>);
        with_kafka_settings(kafka_settings: BTreeMap<String, Option<String>>);
    }
}

/// Reads `null` as the default value, because `null` resets the other settings too.
fn null_as_default<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    from: D,
) -> Result<Option<T>, D::Error> {
    Ok(Some(Option::deserialize(from)?.unwrap_or_default()))
}

/// Reads `null` as the format that a new topic gets.
fn null_as_auto<'de, D: Deserializer<'de>>(from: D) -> Result<Option<ValueFormat>, D::Error> {
    Ok(Option::deserialize(from)?.or(Some(ValueFormat::Auto)))
}

/// Implements `Serialize` and `Deserialize` for a type that has `#[serde(remote = "Self")]`. The
/// implementations call the derived functions, but deserialization accepts only an object. The
/// derived code alone would also accept an array, and assign its elements to the fields in order.
macro_rules! serialize_as_object {
    ($name:ident) => {
        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                $name::serialize(self, to)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                struct Object;

                impl<'de> Visitor<'de> for Object {
                    type Value = $name;

                    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                        f.write_str("an object with topic settings")
                    }

                    fn visit_map<A: MapAccess<'de>>(self, members: A) -> Result<$name, A::Error> {
                        $name::deserialize(MapAccessDeserializer::new(members))
                    }
                }

                from.deserialize_map(Object)
            }
        }
    };
}

serialize_as_object!(TopicPatch);
serialize_as_object!(TopicCreation);

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use serde_json::from_str;

    #[test]
    fn null_differs_from_an_omitted_setting() {
        let text = r#"{"retention_ms":null,"dedup_window_ms":null,"kafka_settings":{"a":null}}"#;
        let patch: TopicPatch = from_str(text).unwrap();
        assert_eq!(patch.retention_ms, Some(None));
        assert_eq!(patch.dedup_window_ms, Some(None));
        assert_eq!(patch.retention_bytes, None);
        assert_eq!(serde_json::to_string(&patch).unwrap(), text);
    }

    #[test]
    fn arrays_and_unknown_members_are_refused() {
        assert!(from_str::<TopicPatch>("[3]").is_err());
        assert!(from_str::<TopicCreation>(r#"["a",3]"#).is_err());

        let error = from_str::<TopicCreation>(r#"{"name":"a","other":1}"#).unwrap_err();
        assert!(error.to_string().contains("`other`"), "{error}");
    }
}
