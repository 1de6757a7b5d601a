//! Applies the settings of a request to a topic's configuration.

use super::image::{Image, StoredConfig};
use crate::feature::Feature;
use crate::limits::min_isr_default;
use crate::wire::admin::{Partitioner, TopicPatch};
use crate::wire::formats::{Validation, ValueFormat};

/// Returns the configuration that a request gives a topic. `before` is `None` for a new topic.
///
/// Stored settings leave the defaults of release 0.5.0 unstated, so a new topic gets today's
/// defaults written out.
pub(super) fn requested(
    image: &Image,
    settings: &TopicPatch,
    before: Option<&StoredConfig>,
    default_replication_factor: u32,
) -> StoredConfig {
    let mut config = settled(settings, before, default_replication_factor);

    if !image.has(Feature::Release0_6) {
        // An older broker would read `auto` as what is now `legacy`.
        if config.value_format == ValueFormat::Auto {
            config.value_format = ValueFormat::Legacy;
        }
    } else if before.is_none() {
        config.partitioner = Partitioner::Murmur2;
        config.value_format = settings.value_format.unwrap_or(ValueFormat::Auto);
    }

    // Groups that a topic already has keep their rule.
    let had_groups = before.is_some_and(|it| !it.retention_groups.is_empty());
    if config.retention_groups.is_empty() {
        config.keep_finished = false;
    } else if !had_groups && settings.keep_finished.is_none() {
        config.keep_finished = image.has(Feature::Release0_6);
    }

    let gains_schema = config.schema.is_some() && before.is_none_or(|it| it.schema.is_none());
    if gains_schema {
        if settings.value_format.is_none() && config.value_format.is_undeclared() {
            config.value_format = ValueFormat::Json;
        }
        if settings.validation.is_none() && config.validation == Validation::Off {
            config.validation = Validation::Enforce;
        }
    }
    config
}

/// Returns the topic's configuration after `settings` are applied to its previous configuration,
/// `before`. `before` is `None` for a new topic. The request's additional options in
/// [`super::Extras`], such as the partitioner, are not applied here.
pub(super) fn settled(
    settings: &TopicPatch,
    before: Option<&StoredConfig>,
    default_replication_factor: u32,
) -> StoredConfig {
    let replication_factor = settings
        .replication_factor
        .or(before.map(|before| before.replication_factor))
        .unwrap_or(default_replication_factor);

    // If the topic's `min_isr` is the default for its old replication factor, use the default for
    // the new factor. Otherwise a topic reduced from three replicas to two would keep a `min_isr`
    // of 2. It would then reject writes whenever one of its brokers restarts.
    let customized =
        before.filter(|before| before.min_isr != min_isr_default(before.replication_factor));
    let min_isr = settings
        .min_isr
        .or(customized.map(|before| before.min_isr))
        .unwrap_or(min_isr_default(replication_factor));

    let before = before
        .cloned()
        .unwrap_or_else(|| StoredConfig::with_copies(replication_factor, min_isr));
    StoredConfig {
        replication_factor,
        min_isr,
        retention_ms: settings.retention_ms.unwrap_or(before.retention_ms),
        retention_bytes: settings.retention_bytes.unwrap_or(before.retention_bytes),
        compact: settings.compact.unwrap_or(before.compact),
        max_record_bytes: settings.max_record_bytes.unwrap_or(before.max_record_bytes),
        compression: settings.compression.unwrap_or(before.compression),
        unclean_election: settings.unclean_election.unwrap_or(before.unclean_election),
        owner: settings.owner.clone().unwrap_or(before.owner),
        retention_groups: settings
            .retention_groups
            .clone()
            .unwrap_or(before.retention_groups),
        keep_finished: settings.keep_finished.unwrap_or(before.keep_finished),
        follow_source_retention: settings
            .follow_source_retention
            .unwrap_or(before.follow_source_retention),
        index_keys: settings.index_keys.unwrap_or(before.index_keys),
        value_format: settings.value_format.unwrap_or(before.value_format),
        key_format: settings.key_format.unwrap_or(before.key_format),
        validation: settings.validation.unwrap_or(before.validation),
        schema: settings.schema.clone().unwrap_or(before.schema),
        sqs: settings.sqs.clone().unwrap_or(before.sqs),
        partitioner: before.partitioner,
        dedup_window_ms: before.dedup_window_ms,
        kafka_settings: before.kafka_settings,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::control::fixture;
    use serde_json::{from_value, json};

    #[test]
    fn only_a_topics_first_groups_keep_finished_records_by_default() {
        let mut image = fixture::image(1);
        image.feature_level = Feature::Release0_6.level();
        let mut config: StoredConfig = from_value(json!({
            "replication_factor": 1, "min_isr": 1, "retention_groups": ["stored"],
        }))
        .unwrap();

        for (patch, expected) in [
            (json!({"retention_ms": 5}), false),
            (json!({"retention_groups": ["stored", "new"]}), false),
            (json!({"keep_finished": true}), true),
            (json!({"retention_groups": ["new"]}), true),
            (json!({"retention_groups": []}), false),
            (json!({"retention_groups": ["first"]}), true),
            (json!({"keep_finished": false}), false),
        ] {
            let settings = from_value(patch.clone()).unwrap();
            config = requested(&image, &settings, Some(&config), 0);
            assert_eq!(config.keep_finished, expected, "after {patch}");
        }
    }
}
