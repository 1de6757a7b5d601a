//! Converts a spec to the brokers' topic settings, and finds the settings in which a topic differs
//! from the spec.

use crate::crd::{self, ByteSize, CleanupPolicy, TopicSpec};
use crate::tenancy::prefixed;
use pubsub_core::amount;
use pubsub_core::control::image::TopicConfig;
use pubsub_core::control::kafka_settings::without_field;
use pubsub_core::ids::GroupId;
use pubsub_core::limits::{DEDUP_WINDOW_MS_MAX, LARGE_RECORD_BYTES_MAX, min_isr_default};
use pubsub_core::record::Compression;
use pubsub_core::wire::admin::{Partitioner, TopicCreation, TopicDescription, TopicPatch};
use pubsub_core::wire::formats::{KeyFormat, Schema, Validation, ValueFormat};
use pubsub_core::wire::sqs::SqsQueue;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};

/// The brokers' default replication factor. In a cluster with fewer brokers, the default is the
/// number of brokers.
const USUAL_REPLICATION_FACTOR: u32 = 3;

/// How a [`Difference`] shows a setting without a value.
const UNSET: &str = "none";

/// The desired settings of a topic, converted from a `Topic` object's spec to the form that the
/// brokers use. If `replication_factor` or `min_isr` is `None`, the brokers choose it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Desired {
    /// Number of partitions.
    pub partitions: u32,
    /// Replicas per partition.
    pub replication_factor: Option<u32>,
    /// The minimum number of in-sync replicas.
    pub min_isr: Option<u32>,
    /// The age at which records are deleted. `None` means no limit.
    pub retention_ms: Option<u64>,
    /// The partition size above which records are deleted. `None` means no limit.
    pub retention_bytes: Option<u64>,
    /// The groups that must finish a record before it is deleted.
    pub retention_groups: BTreeSet<GroupId>,
    /// Whether finished records stay until they are old enough. `None` leaves that to the brokers.
    pub keep_finished: Option<bool>,
    /// The maximum record size. `None` means the brokers' default limit.
    pub max_record_bytes: Option<u64>,
    /// How brokers compress batches that arrive uncompressed.
    pub compression: Option<Compression>,
    /// Whether only the newest record of each key is kept.
    pub compact: bool,
    /// Whether brokers index the records of each key.
    pub index_keys: bool,
    /// How values are returned over HTTP. `None` keeps the topic's current format.
    pub value_format: Option<ValueFormat>,
    /// How keys are returned over HTTP.
    pub key_format: KeyFormat,
    /// What happens to an invalid value, if the spec says.
    pub validation: Option<Validation>,
    /// The JSON Schema of the values.
    pub schema: Option<Schema>,
    /// Set if the topic is an SQS queue.
    pub sqs: Option<Box<SqsQueue>>,
    /// Whether a replica that is not in sync, and may therefore lack committed records, can become
    /// leader.
    pub unclean_election: bool,
    /// How keys select partitions. `None` keeps the topic's current partitioner.
    pub partitioner: Option<Partitioner>,
    /// How long idempotency keys are remembered; `None` is the brokers' default.
    pub dedup_window_ms: Option<u64>,
    /// The declared Kafka settings. The topic keeps its others.
    pub kafka_settings: BTreeMap<&'static str, String>,
}

/// A setting whose value on the brokers differs from the spec.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// The spec's field, or the name of a Kafka setting.
    pub field: &'static str,
    /// The topic's value.
    pub found: String,
    /// The spec's value.
    pub declared: String,
}

impl Difference {
    /// Returns whether correcting the difference can delete records or move keys.
    pub fn may_lose_records(&self) -> bool {
        ["partitions", "cleanupPolicy"].contains(&self.field)
            || self.field.starts_with("retention.")
    }

    /// Returns whether the spec has a retention limit where the topic has none.
    pub fn adds_retention_limit(&self) -> bool {
        matches!(
            self.field,
            "retention.duration" | "retention.bytesPerPartition"
        ) && self.found == UNSET
    }

    /// Returns whether a mirror takes this setting from its source.
    pub fn is_mirrored(&self) -> bool {
        !matches!(
            self.field,
            "replicationFactor" | "minInSyncReplicas" | "uncleanElection"
        )
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}: {} instead of {}",
            self.field, self.found, self.declared
        )
    }
}

/// Formats differences as one line.
pub fn listed(differences: &[Difference]) -> String {
    differences
        .iter()
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join(", ")
}

/// Formats differences that were corrected as one line.
pub fn corrections(differences: &[Difference]) -> String {
    let correction = |it: &Difference| format!("{} from {} to {}", it.field, it.found, it.declared);
    Vec::from_iter(differences.iter().map(correction)).join(", ")
}

fn dedup_window(text: &str) -> Result<u64, String> {
    let window = amount::milliseconds(text).filter(|ms| *ms <= DEDUP_WINDOW_MS_MAX);
    window.ok_or_else(|| {
        format!("dedupWindow {text:?} is not a valid window; use a value from 1ms to 7d")
    })
}

fn size(field: &str, given: Option<&ByteSize>) -> Result<Option<u64>, String> {
    let read = |size: &ByteSize| {
        amount::bytes(&size.0).ok_or_else(|| {
            format!(
                "{field} {:?} is not a valid size; use a value such as 1Gi",
                size.0
            )
        })
    };
    given.map(read).transpose()
}

/// Converts the names in `retention.groups`, adding the tenant's prefix to each.
fn retention_groups(names: &[String], prefix: &str) -> Result<BTreeSet<GroupId>, String> {
    let group = |name: &String| {
        GroupId::try_from(prefixed(prefix, name))
            .map_err(|error| format!("retention.groups: {error}"))
    };
    names.iter().map(group).collect()
}

fn sqs(declared: &crd::Sqs) -> Box<SqsQueue> {
    let mut queue = SqsQueue::default();
    queue.delay_seconds = declared.delay_seconds;
    queue.receive_wait_seconds = declared.receive_wait_seconds;
    queue.content_based_deduplication = declared.content_based_deduplication;
    queue.deduplication_per_group = declared.deduplication_per_group;
    queue.tags.clone_from(&declared.tags);
    queue.into()
}

impl Desired {
    /// Converts a spec to the brokers' topic settings. `prefix` is that of the object's tenant.
    ///
    /// # Errors
    /// Returns a message if the spec has a value that no broker supports. The CRD's schema already
    /// rejects most of these values, but lets a few through, such as a duration of zero.
    pub fn of(spec: &TopicSpec, prefix: &str) -> Result<Self, String> {
        let duration = |text: &String| {
            amount::milliseconds(text).ok_or_else(|| {
                format!(
                    "retention.duration {text:?} is not a valid duration; use a value such as 168h"
                )
            })
        };

        let max_record_bytes = size("maxRecordBytes", spec.max_record_bytes.as_ref())?;
        let largest = u64::try_from(LARGE_RECORD_BYTES_MAX).unwrap_or(u64::MAX);
        if let Some(bytes) = max_record_bytes.filter(|bytes| *bytes > largest) {
            return Err(format!(
                "maxRecordBytes {bytes} exceeds the brokers' limit of {largest}; lower it"
            ));
        }

        if spec.replication_factor.is_none()
            && let Some(min_isr) = spec.min_in_sync_replicas
            && min_isr > USUAL_REPLICATION_FACTOR
        {
            return Err(format!(
                "minInSyncReplicas {min_isr} needs an explicit replicationFactor: the default is at most {USUAL_REPLICATION_FACTOR}"
            ));
        }

        let declared = spec.kafka_settings.iter();
        let kafka_settings = declared
            .map(|(name, value)| without_field(name, value))
            .collect::<Result<_, _>>()
            .map_err(|error| format!("kafkaSettings: {error}"))?;

        Ok(Self {
            kafka_settings,
            partitions: spec.partitions,
            replication_factor: spec.replication_factor,
            min_isr: spec.min_in_sync_replicas,
            retention_ms: spec.retention.duration.as_ref().map(duration).transpose()?,
            retention_bytes: size(
                "retention.bytesPerPartition",
                spec.retention.bytes_per_partition.as_ref(),
            )?,
            retention_groups: retention_groups(&spec.retention.groups, prefix)?,
            // Without groups the brokers do not store it, so it would differ forever.
            keep_finished: spec
                .retention
                .keep_finished
                .filter(|_| !spec.retention.groups.is_empty()),
            max_record_bytes,
            compression: match spec.compression {
                crd::Compression::None => None,
                crd::Compression::Lz4 => Some(Compression::Lz4),
                crd::Compression::Zstd => Some(Compression::Zstd),
            },
            compact: spec.cleanup_policy == CleanupPolicy::Compact,
            unclean_election: spec.unclean_election,
            index_keys: spec.index_keys,
            value_format: match spec.value_format {
                None => spec.schema.as_ref().map(|_| ValueFormat::Json),
                Some(crd::ValueFormat::Auto) => Some(ValueFormat::Auto),
                Some(crd::ValueFormat::Json) => Some(ValueFormat::Json),
                Some(crd::ValueFormat::Text) => Some(ValueFormat::Text),
                Some(crd::ValueFormat::Bytes) => Some(ValueFormat::Bytes),
            },
            key_format: match spec.key_format {
                None | Some(crd::KeyFormat::Auto) => KeyFormat::Auto,
                Some(crd::KeyFormat::Bytes) => KeyFormat::Bytes,
            },
            validation: spec.validation.map(|validation| match validation {
                crd::Validation::None => Validation::Off,
                crd::Validation::Report => Validation::Report,
                crd::Validation::Enforce => Validation::Enforce,
            }),
            schema: spec.schema.clone(),
            sqs: spec.sqs.as_ref().map(sqs),
            partitioner: spec.partitioner.map(|partitioner| match partitioner {
                crd::Partitioner::Crc32c => Partitioner::Crc32c,
                crd::Partitioner::Murmur2 => Partitioner::Murmur2,
            }),
            dedup_window_ms: spec.dedup_window.as_deref().map(dedup_window).transpose()?,
        })
    }

    /// Returns the minimum number of in-sync replicas for a topic with this replication factor.
    fn min_isr(&self, replication_factor: u32) -> u32 {
        self.min_isr.unwrap_or(min_isr_default(replication_factor))
    }

    /// Returns the format that the topic should have. `Auto` also stands for `legacy`, which is what
    /// it meant when such a topic was created.
    fn value_format_of(&self, found: &TopicConfig) -> ValueFormat {
        match (self.value_format, found.value_format()) {
            (None, current) | (Some(ValueFormat::Auto), current @ ValueFormat::Legacy) => current,
            (Some(declared), _) => declared,
        }
    }

    /// Returns the validation that the topic should have. A schema is enforced, unless the topic
    /// already has one without validation, as was the default up to release 0.5.0.
    fn validation_of(&self, found: &TopicConfig) -> Validation {
        let is_unchecked = found.schema().is_some() && found.validation() == Validation::Off;
        match self.validation {
            Some(declared) => declared,
            None if self.schema.is_some() && !is_unchecked => Validation::Enforce,
            None => Validation::Off,
        }
    }

    fn kafka_patch(&self, is_wanted: impl Fn(&str) -> bool) -> BTreeMap<String, Option<String>> {
        let wanted = self
            .kafka_settings
            .iter()
            .filter(|(name, _)| is_wanted(name));
        wanted
            .map(|(name, value)| ((*name).to_owned(), Some(value.clone())))
            .collect()
    }

    /// Returns the request that creates the topic.
    pub fn creation(&self, name: &str, owner: Value) -> TopicCreation {
        // Older brokers reject this setting, even if it is empty.
        let groups = Some(self.retention_groups.clone()).filter(|groups| !groups.is_empty());
        let settings = TopicPatch::default()
            .with_partitions(Some(self.partitions))
            .with_replication_factor(self.replication_factor)
            .with_min_isr(self.min_isr)
            .with_retention_ms(Some(self.retention_ms))
            .with_retention_bytes(Some(self.retention_bytes))
            .with_retention_groups(groups)
            .with_keep_finished(self.keep_finished)
            .with_max_record_bytes(Some(self.max_record_bytes))
            .with_compression(Some(self.compression))
            .with_compact(self.compact.then_some(true))
            .with_unclean_election(self.unclean_election.then_some(true))
            .with_index_keys(self.index_keys.then_some(true))
            .with_value_format(self.value_format.filter(|it| !it.is_undeclared()))
            .with_key_format(Some(self.key_format).filter(|it| !it.is_default()))
            .with_validation(
                self.validation
                    .filter(|it| !it.is_default() || self.schema.is_some()),
            )
            .with_schema(self.schema.clone().map(Some))
            .with_sqs(self.sqs.clone().map(Some))
            .with_partitioner(self.partitioner)
            .with_dedup_window_ms(self.dedup_window_ms.map(Some))
            .with_kafka_settings(self.kafka_patch(|_| true))
            .with_owner(Some(Some(owner)));
        TopicCreation::new(name, settings)
    }

    /// Returns the topic's settings that differ from the spec.
    pub fn differences(&self, topic: &TopicDescription) -> Vec<Difference> {
        let mut found = Vec::new();
        let mut compare = |field, actual: Option<String>, declared: Option<String>| {
            if actual != declared {
                let shown = |value: Option<String>| value.unwrap_or_else(|| UNSET.to_owned());
                found.push(Difference {
                    field,
                    found: shown(actual),
                    declared: shown(declared),
                });
            }
        };
        let text = |number: Option<u64>| number.map(|number| number.to_string());
        let config = &topic.config;

        compare(
            "partitions",
            Some(topic.partition_count.to_string()),
            Some(self.partitions.to_string()),
        );
        let factor = self.replication_factor.unwrap_or(config.replication_factor);
        compare(
            "replicationFactor",
            Some(config.replication_factor.to_string()),
            Some(factor.to_string()),
        );
        compare(
            "minInSyncReplicas",
            Some(config.min_isr.to_string()),
            Some(self.min_isr(factor).to_string()),
        );

        compare(
            "retention.duration",
            text(config.retention_ms),
            text(self.retention_ms),
        );
        compare(
            "retention.bytesPerPartition",
            text(config.retention_bytes),
            text(self.retention_bytes),
        );
        let names = |groups: &BTreeSet<GroupId>| {
            let names: Vec<&str> = groups.iter().map(GroupId::as_str).collect();
            Some(format!("{names:?}"))
        };
        compare(
            "retention.groups",
            names(&config.retention_groups()),
            names(&self.retention_groups),
        );
        if let Some(declared) = self.keep_finished {
            // A topic without groups has no such rule yet.
            let has_rule = !config.retention_groups().is_empty();
            compare(
                "retention.keepFinished",
                has_rule.then(|| config.keep_finished().to_string()),
                Some(declared.to_string()),
            );
        }
        compare(
            "maxRecordBytes",
            text(config.max_record_bytes),
            text(self.max_record_bytes),
        );
        compare(
            "dedupWindow",
            text(config.dedup_window_ms),
            text(self.dedup_window_ms),
        );

        let named = |how: Option<Compression>| how.map(|how| format!("{how:?}"));
        compare(
            "compression",
            named(config.compression),
            named(self.compression),
        );
        compare(
            "uncleanElection",
            Some(config.unclean_election.to_string()),
            Some(self.unclean_election.to_string()),
        );
        compare(
            "indexKeys",
            Some(config.index_keys().to_string()),
            Some(self.index_keys.to_string()),
        );
        for (field, actual, declared) in [
            (
                "valueFormat",
                config.value_format().name(),
                self.value_format_of(config).name(),
            ),
            (
                "keyFormat",
                config.key_format().name(),
                self.key_format.name(),
            ),
            (
                "validation",
                config.validation().name(),
                self.validation_of(config).name(),
            ),
        ] {
            compare(field, Some(actual.to_owned()), Some(declared.to_owned()));
        }
        compare(
            "schema",
            config.schema().as_ref().map(summary),
            self.schema.as_ref().map(summary),
        );
        compare(
            "sqs",
            config.sqs().map(|queue| queue.to_json()),
            self.sqs.as_ref().map(|queue| queue.to_json()),
        );
        compare(
            "cleanupPolicy",
            Some(policy(config.compact)),
            Some(policy(self.compact)),
        );
        let partitioner = self.partitioner.unwrap_or(config.partitioner);
        compare(
            "partitioner",
            Some(format!("{:?}", config.partitioner)),
            Some(format!("{partitioner:?}")),
        );

        for (name, declared) in &self.kafka_settings {
            let actual = config.kafka_settings.get(*name).cloned();
            compare(*name, actual, Some(declared.clone()));
        }
        found
    }

    /// Returns an error message if the topic has more partitions than the spec declares. Partitions
    /// cannot be removed, because they hold records.
    pub fn shrinks(&self, topic: &TopicDescription) -> Option<String> {
        let declared = usize::try_from(self.partitions).unwrap_or(usize::MAX);
        (topic.partition_count > declared).then(|| {
            format!(
                "the topic has {} partitions and {declared} are declared; partitions cannot be removed, so declare {} or delete the topic",
                topic.partition_count, topic.partition_count
            )
        })
    }

    /// Returns the request that corrects `differences` in the topic's settings. The request also
    /// records `owner`, the Kubernetes object that manages the topic.
    pub fn alteration(&self, differences: &[Difference], owner: Value) -> TopicPatch {
        let differs = |field: &str| {
            differences
                .iter()
                .any(|difference| difference.field == field)
        };

        let factor = self
            .replication_factor
            .filter(|_| differs("replicationFactor"));
        // Whenever the replication factor changes, also send `min_isr`. Otherwise the brokers may
        // recompute `min_isr` from the new factor, even though its current value matches the spec.
        let min_isr = factor.map(|factor| self.min_isr(factor)).or_else(|| {
            let found = differences
                .iter()
                .find(|difference| difference.field == "minInSyncReplicas");
            found.and_then(|difference| difference.declared.parse().ok())
        });

        // Brokers of version 0.2.0 reject this setting. Send it only if the spec sets a window, or
        // if the topic's window must be reset to the default.
        let sends_window = self.dedup_window_ms.is_some() || differs("dedupWindow");

        // The brokers enforce a first schema unless the request says otherwise.
        let validation = differences
            .iter()
            .find(|difference| difference.field == "validation")
            .and_then(|difference| difference.declared.parse().ok())
            .or(self.validation.filter(|_| differs("schema")));

        TopicPatch::default()
            .with_partitions(differs("partitions").then_some(self.partitions))
            .with_replication_factor(factor)
            .with_min_isr(min_isr)
            .with_retention_ms(differs("retention.duration").then_some(self.retention_ms))
            .with_retention_bytes(
                differs("retention.bytesPerPartition").then_some(self.retention_bytes),
            )
            .with_retention_groups(
                differs("retention.groups").then(|| self.retention_groups.clone()),
            )
            .with_keep_finished(
                self.keep_finished
                    .filter(|_| differs("retention.keepFinished")),
            )
            .with_compact(differs("cleanupPolicy").then_some(self.compact))
            .with_max_record_bytes(differs("maxRecordBytes").then_some(self.max_record_bytes))
            .with_compression(differs("compression").then_some(self.compression))
            .with_unclean_election(differs("uncleanElection").then_some(self.unclean_election))
            .with_index_keys(differs("indexKeys").then_some(self.index_keys))
            .with_value_format(self.value_format.filter(|_| differs("valueFormat")))
            .with_key_format(differs("keyFormat").then_some(self.key_format))
            .with_validation(validation)
            .with_schema(differs("schema").then(|| self.schema.clone()))
            .with_sqs(differs("sqs").then(|| self.sqs.clone()))
            .with_partitioner(self.partitioner)
            .with_dedup_window_ms(sends_window.then_some(self.dedup_window_ms))
            .with_kafka_settings(self.kafka_patch(differs))
            .with_owner(Some(Some(owner)))
    }
}

/// Identifies a schema, which is too long for a condition or an event.
fn summary(schema: &Schema) -> String {
    let mut hasher = DefaultHasher::new();
    schema.hash(&mut hasher);
    format!(
        "{} bytes with hash {:016x}",
        schema.as_str().len(),
        hasher.finish()
    )
}

fn policy(compact: bool) -> String {
    if compact { "Compact" } else { "Delete" }.to_owned()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use serde_json::json;

    #[test]
    fn retention_groups_get_the_tenants_prefix_and_are_sent_only_if_declared() {
        let sent = |spec: Value| {
            let desired = Desired::of(&serde_json::from_value(spec).unwrap(), "shop.").unwrap();
            json!(desired.creation("shop.orders", json!({})))["retention_groups"].clone()
        };

        let declared = json!({"retention": {"groups": ["billing", "shop.mail"]}});
        assert_eq!(sent(declared), json!(["shop.billing", "shop.mail"]));
        assert_eq!(sent(json!({})), Value::Null);
    }
}
