//! The versions of the backup format, and which content needs which version.
//!
//! A released version is never extended, because an older program would reject the new content or
//! silently drop it. A backup gets the oldest version that can hold its content, so that it stays
//! usable after a rollback.

use pubsub_core::access::{GrantSpec, Identity};
use pubsub_core::backup::Progress;
use pubsub_core::control::image::TopicConfig;
use pubsub_core::wire::formats::ValueFormat;
use pubsub_core::wire::tenants::Tenant;
use pubsub_core::wire::work::WorkSettings;
use serde::Serialize;
use serde_json::Value;

/// The original backup format, which stores batches in the form in which HTTP readers receive them.
/// It is still written if the brokers are too old to have the export API.
pub(crate) const FORMAT_PLAIN: u32 = 1;
/// The format of backups in a directory. It holds batches in the form in which brokers store them.
/// It also holds consumer progress, delayed records and grants.
pub(super) const FORMAT_STORED: u32 = 2;
/// The format of backups in a bucket. It has the same files as `FORMAT_STORED`, but each file is
/// split into chunks, and several backups can share a chunk.
pub(super) const FORMAT_CHUNKED: u32 = 3;
/// `FORMAT_STORED` with fields that release 0.3.0 does not know.
pub(super) const FORMAT_STORED_EXTENDED: u32 = 4;
/// `FORMAT_CHUNKED` with fields that release 0.3.0 does not know.
pub(super) const FORMAT_CHUNKED_EXTENDED: u32 = 5;
/// `FORMAT_STORED` with queues or settings that release 0.4.0 does not know.
pub(super) const FORMAT_STORED_QUEUES: u32 = 6;
/// `FORMAT_CHUNKED` with queues or settings that release 0.4.0 does not know.
pub(super) const FORMAT_CHUNKED_QUEUES: u32 = 7;
/// `FORMAT_STORED` with content that release 0.5.0 does not know.
pub(super) const FORMAT_STORED_LEVEL_11: u32 = 8;
/// `FORMAT_CHUNKED` with content that release 0.5.0 does not know.
pub(super) const FORMAT_CHUNKED_LEVEL_11: u32 = 9;
/// The feature level that a cluster needs to restore version 4 or 5.
pub(super) const EXTENDED_FEATURE_LEVEL: u16 = 9;
/// The feature level that a cluster needs to restore version 6 or 7.
pub(super) const QUEUES_FEATURE_LEVEL: u16 = 10;

/// Returns the version in a bucket that has the content of `version`.
pub(super) fn chunked(version: u32) -> u32 {
    match version {
        FORMAT_STORED => FORMAT_CHUNKED,
        FORMAT_STORED_EXTENDED => FORMAT_CHUNKED_EXTENDED,
        FORMAT_STORED_QUEUES => FORMAT_CHUNKED_QUEUES,
        FORMAT_STORED_LEVEL_11 => FORMAT_CHUNKED_LEVEL_11,
        other => other,
    }
}

/// Returns whether a queue's settings need version 6 or 7.
pub(super) fn needs_queue_format(settings: &WorkSettings) -> bool {
    let mut levels = settings.levels().into_iter();
    levels.any(|(_, level)| level > EXTENDED_FEATURE_LEVEL)
        // A selector also stores a value that is the default.
        || settings.fair.is_some()
        || settings.max_in_flight_per_key.is_some()
        || matches!(settings.dead_letter_principal, Some(Identity::Certificate(_)))
}

// These lists are the fields of versions 2 and 3, so they never change. A newer field is not
// serialized while it has its default value.
const TOPIC_FIELDS: &[&str] = &[
    "replication_factor",
    "min_isr",
    "retention_ms",
    "retention_bytes",
    "compact",
    "max_record_bytes",
    "compression",
    "unclean_election",
    "owner",
    "partitioner",
    "dedup_window_ms",
    "kafka_settings",
];
const QUEUE_FIELDS: &[&str] = &[
    "topic",
    "max_attempts",
    "ack_wait_ms",
    "dead_letter_topic",
    "ordered",
    "filter",
    "from",
    "dead_letters",
    "paused",
    "max_in_flight",
    "backoff_initial_ms",
    "backoff_multiplier",
    "backoff_max_ms",
];
const PROGRESS_FIELDS: &[&str] = &[
    "topic",
    "partition",
    "group_id",
    "consumer_id",
    "committed",
    "acknowledged",
    "retries",
    "metadata",
    "redriven",
];
const REDRIVEN_FIELDS: &[&str] = &["topic", "ranges"];
const GRANT_FIELDS: &[&str] = &[
    "service_accounts",
    "tokens",
    "users",
    "user_groups",
    "topics",
    "groups",
    "allow",
];
const TENANT_FIELDS: &[&str] = &["prefix", "members", "quotas", "owner"];
const QUOTA_FIELDS: &[&str] = &[
    "stored_bytes",
    "partitions",
    "publish_bytes_per_second",
    "read_bytes_per_second",
    "connections",
];

/// Returns whether a topic's settings need an extended format.
pub(super) fn is_extended_topic(config: &TopicConfig) -> bool {
    has_other_fields(config, TOPIC_FIELDS)
}

/// Returns whether a topic needs version 8 or 9. Release 0.5.0 gives `auto` another meaning, and
/// does not know how such a topic stores strings.
pub(super) fn needs_level_11(config: &TopicConfig) -> bool {
    config.value_format() == ValueFormat::Auto
}

/// Returns whether a queue's settings need an extended format.
pub(super) fn is_extended_queue(settings: &WorkSettings) -> bool {
    has_other_fields(settings, QUEUE_FIELDS)
}

/// Returns whether a progress entry needs an extended format.
pub(super) fn is_extended_progress(progress: &Progress) -> bool {
    has_other_fields(progress, PROGRESS_FIELDS)
        || has_other_fields(&progress.redriven, REDRIVEN_FIELDS)
}

/// Returns whether a grant needs an extended format.
pub(super) fn is_extended_grant(grant: &GrantSpec) -> bool {
    has_other_fields(grant, GRANT_FIELDS)
}

/// Returns whether a tenant needs an extended format.
pub(super) fn is_extended_tenant(tenant: &Tenant) -> bool {
    has_other_fields(tenant, TENANT_FIELDS) || has_other_fields(&tenant.quotas, QUOTA_FIELDS)
}

fn has_other_fields(value: &impl Serialize, known: &[&str]) -> bool {
    let Value::Object(fields) = serde_json::to_value(value).expect("plain data") else {
        return false;
    };
    fields.keys().any(|name| !known.contains(&name.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use pubsub_core::wire::work::WorkStatus;
    use serde_json::json;

    #[test]
    fn content_without_new_settings_keeps_the_released_format() {
        let queue = WorkSettings::from(WorkStatus::idle("orders".to_owned()));
        let redriven = json!({"topic": "orders", "ranges": [[0, 2, 2]]});
        let progress = json!({"partition": 0, "committed": -1, "redriven": redriven});
        let progress: Progress = serde_json::from_value(progress).unwrap();

        assert!(!is_extended_queue(&queue) && !needs_queue_format(&queue));
        assert!(!is_extended_progress(&progress));
        assert!(!is_extended_tenant(&Tenant::default()));
    }

    #[test]
    fn the_newest_format_covers_the_level_of_every_queue_setting() {
        assert!(WorkSettings::newest_level() <= QUEUES_FEATURE_LEVEL);
    }

    #[test]
    fn each_new_queue_setting_needs_an_extended_format() {
        for settings in [
            json!({"topic": "orders", "rate_limit": 5}),
            json!({"topic": "orders", "rate_period_ms": 5}),
            json!({"topic": "orders", "backoff_jitter_percent": 5}),
            json!({"topic": "orders", "dead_letter_principal": "administrator"}),
        ] {
            let queue: WorkSettings = serde_json::from_value(settings).unwrap();
            assert!(is_extended_queue(&queue), "{queue:?}");
        }
    }
}
