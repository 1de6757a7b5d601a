//! Parses the operator's `Topic` manifests (`operator/src/crd.rs`), for clusters that run without
//! the operator.

use pubsub_core::ids::GroupId;
use pubsub_core::wire::admin::{self, TopicCreation};
use pubsub_core::wire::formats;
use pubsub_core::wire::sqs::SqsQueue;
use pubsub_core::{amount, record};
use serde::de::{Error, IgnoredAny};
use serde::{Deserialize, Deserializer};
use std::collections::{BTreeMap, BTreeSet};

/// A Kubernetes `Topic` manifest.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Manifest {
    #[serde(rename = "apiVersion")]
    _api_version: Option<IgnoredAny>,
    #[serde(rename = "kind")]
    _kind: IgnoredAny,
    metadata: Metadata,
    #[serde(default)]
    spec: Spec,
    #[serde(rename = "status")]
    _status: Option<IgnoredAny>,
}

#[derive(Deserialize)]
struct Metadata {
    name: String,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Spec {
    topic_name: Option<String>,
    partitions: Option<u32>,
    replication_factor: Option<u32>,
    min_in_sync_replicas: Option<u32>,
    retention: Retention,
    cleanup_policy: CleanupPolicy,
    #[serde(deserialize_with = "size")]
    max_record_bytes: Option<u64>,
    compression: Compression,
    unclean_election: bool,
    index_keys: bool,
    value_format: Option<ValueFormat>,
    key_format: Option<KeyFormat>,
    validation: Option<Validation>,
    schema: Option<formats::Schema>,
    sqs: Option<Sqs>,
    partitioner: Option<Partitioner>,
    #[serde(deserialize_with = "duration")]
    dedup_window: Option<u64>,
    // The following fields are accepted but ignored, because only the Kubernetes operator
    // implements them.
    encryption: Option<IgnoredAny>,
    adoption_policy: Option<IgnoredAny>,
    deletion_policy: Option<IgnoredAny>,
    paused: Option<IgnoredAny>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Retention {
    #[serde(deserialize_with = "duration")]
    duration: Option<u64>,
    #[serde(deserialize_with = "size")]
    bytes_per_partition: Option<u64>,
    groups: BTreeSet<GroupId>,
    keep_finished: Option<bool>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Sqs {
    delay_seconds: u32,
    receive_wait_seconds: u32,
    content_based_deduplication: bool,
    deduplication_per_group: bool,
    tags: BTreeMap<String, String>,
}

impl Sqs {
    fn into_setting(self) -> Box<SqsQueue> {
        let mut queue = SqsQueue::default();
        queue.delay_seconds = self.delay_seconds;
        queue.receive_wait_seconds = self.receive_wait_seconds;
        queue.content_based_deduplication = self.content_based_deduplication;
        queue.deduplication_per_group = self.deduplication_per_group;
        queue.tags = self.tags;
        queue.into()
    }
}

#[derive(Default, PartialEq, Eq, Deserialize)]
enum CleanupPolicy {
    #[default]
    Delete,
    Compact,
}

#[derive(Default, Deserialize)]
enum Compression {
    #[default]
    None,
    Lz4,
    Zstd,
}

#[derive(Deserialize)]
enum Partitioner {
    Crc32c,
    Murmur2,
}

#[derive(Deserialize)]
enum ValueFormat {
    Auto,
    Json,
    Text,
    Bytes,
}

#[derive(Deserialize)]
enum KeyFormat {
    Auto,
    Bytes,
}

#[derive(Deserialize)]
enum Validation {
    None,
    Report,
    Enforce,
}

impl Manifest {
    /// Returns the request that creates the topic. Adds the fields that the request cannot express
    /// to `left_out`.
    pub(super) fn request(self, left_out: &mut BTreeSet<String>) -> TopicCreation {
        let spec = self.spec;
        let others = [
            ("encryption", spec.encryption),
            ("adoptionPolicy", spec.adoption_policy),
            ("deletionPolicy", spec.deletion_policy),
            ("paused", spec.paused),
        ];
        left_out.extend(
            others
                .into_iter()
                .filter(|(_, given)| given.is_some())
                .map(|(name, _)| name.to_owned()),
        );
        let partitioner = spec.partitioner.map(|partitioner| match partitioner {
            Partitioner::Crc32c => admin::Partitioner::Crc32c,
            Partitioner::Murmur2 => admin::Partitioner::Murmur2,
        });
        TopicCreation::named(spec.topic_name.unwrap_or(self.metadata.name))
            .with_partitions(spec.partitions)
            .with_replication_factor(spec.replication_factor)
            .with_min_isr(spec.min_in_sync_replicas)
            .with_retention_ms(spec.retention.duration)
            .with_retention_bytes(spec.retention.bytes_per_partition)
            .with_retention_groups(Some(spec.retention.groups).filter(|groups| !groups.is_empty()))
            .with_keep_finished(spec.retention.keep_finished)
            .with_compact((spec.cleanup_policy == CleanupPolicy::Compact).then_some(true))
            .with_max_record_bytes(spec.max_record_bytes)
            .with_compression(match spec.compression {
                Compression::None => None,
                Compression::Lz4 => Some(record::Compression::Lz4),
                Compression::Zstd => Some(record::Compression::Zstd),
            })
            .with_unclean_election(spec.unclean_election.then_some(true))
            .with_sqs(spec.sqs.map(Sqs::into_setting))
            .with_index_keys(spec.index_keys.then_some(true))
            .with_value_format(match spec.value_format {
                None | Some(ValueFormat::Auto) => None,
                Some(ValueFormat::Json) => Some(formats::ValueFormat::Json),
                Some(ValueFormat::Text) => Some(formats::ValueFormat::Text),
                Some(ValueFormat::Bytes) => Some(formats::ValueFormat::Bytes),
            })
            .with_key_format(match spec.key_format {
                None | Some(KeyFormat::Auto) => None,
                Some(KeyFormat::Bytes) => Some(formats::KeyFormat::Bytes),
            })
            .with_validation(match spec.validation {
                None => None,
                Some(Validation::None) => Some(formats::Validation::Off),
                Some(Validation::Report) => Some(formats::Validation::Report),
                Some(Validation::Enforce) => Some(formats::Validation::Enforce),
            })
            .with_schema(spec.schema)
            .with_partitioner(partitioner)
            .with_dedup_window_ms(spec.dedup_window.map(Some))
    }
}

fn duration<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u64>, D::Error> {
    let text = String::deserialize(from)?;
    let wrong = || {
        D::Error::custom(format!(
            "{text:?} is not a valid duration: use one such as 168h"
        ))
    };
    amount::milliseconds(&text).map(Some).ok_or_else(wrong)
}

fn size<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u64>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Written {
        Number(u64),
        Text(String),
    }
    let text = match Written::deserialize(from)? {
        Written::Number(number) => number.to_string(),
        Written::Text(text) => text,
    };
    let wrong = || D::Error::custom(format!("{text:?} is not a valid size: use one such as 1Gi"));
    amount::bytes(&text).map(Some).ok_or_else(wrong)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::declared;
    use super::*;

    #[test]
    fn the_sample_manifest_makes_the_topic_that_the_operator_would_make() {
        let found = declared(include_str!("../../../../../manifests/samples/topic.yaml")).unwrap();
        let expected = TopicCreation::named("orders".to_owned())
            .with_partitions(Some(3))
            .with_replication_factor(Some(3))
            .with_min_isr(Some(2))
            .with_retention_ms(Some(604_800_000));
        assert_eq!(
            (found.topics, found.left_out),
            (vec![expected], BTreeSet::new())
        );
    }

    #[test]
    fn what_only_an_operator_does_is_named() {
        let text = "apiVersion: v1\nkind: List\nitems:\n- kind: Topic\n  metadata: {name: a, namespace: n}\n  spec: \
                    {topicName: A, deletionPolicy: Retain, maxRecordBytes: 512Ki, retention: {bytesPerPartition: 7}}\n  status: {}\n";
        let found = declared(text).unwrap();
        let topic = &found.topics[0];
        assert_eq!(
            (
                topic.name.as_str(),
                topic.max_record_bytes,
                topic.retention_bytes
            ),
            ("A", Some(524_288), Some(7))
        );
        assert_eq!(
            found.left_out,
            BTreeSet::from(["deletionPolicy".to_owned()])
        );
    }

    #[test]
    fn what_is_wrong_with_a_manifest_is_named_with_its_line() {
        let text = |spec: &str| format!("kind: Topic\nmetadata: {{name: a}}\nspec:\n  {spec}\n");
        for (spec, named) in [
            ("partitons: 3", "`partitons`"),
            (
                "retention: {duration: 1w}",
                "\"1w\" is not a valid duration",
            ),
            ("maxRecordBytes: 1KiB", "\"1KiB\" is not a valid size"),
            ("cleanupPolicy: compact", "`compact`"),
        ] {
            let error = declared(&text(spec)).unwrap_err();
            assert!(error.contains(named) && error.contains("line 4"), "{error}");
        }
        assert!(
            declared("kind: ConfigMap\nmetadata: {name: a}\n")
                .unwrap_err()
                .contains("ConfigMap")
        );
    }
}
