#![allow(clippy::unwrap_used)]

use super::*;
use crate::control::settings::settled;
use crate::wire::admin::TopicPatch;
use proptest::prelude::*;

fn set(settings: &[(&str, &str)]) -> Result<StoredConfig, String> {
    let edits = settings
        .iter()
        .map(|(name, value)| ((*name).to_owned(), Edit::Set((*value).to_owned())));
    edited(&StoredConfig::with_copies(3, 2), false, &edits.collect())
}

fn edit(config: &StoredConfig, name: &str, edit: Edit) -> StoredConfig {
    edited(config, false, &BTreeMap::from([(name.to_owned(), edit)])).unwrap()
}

fn views() -> impl Strategy<Value = Vec<(&'static str, &'static str)>> {
    let choices: [&[&str]; 7] = [
        &["delete", "compact", "compact,delete", "delete,compact", ""],
        &["-1", "0", "5"],
        &["-7", "0", "5"],
        &["1", "2", "3", "4"],
        &["0", "100", "1048588", "1048589", "10485772"],
        &["producer", "gzip", "lz4"],
        &["true", "false"],
    ];
    let each = choices.map(|values| prop::option::of(prop::sample::select(values)));
    each.prop_map(|values| {
        VIEWS
            .into_iter()
            .zip(values)
            .filter_map(|(name, value)| Some((name, value?)))
            .collect()
    })
}

fn field_changes() -> impl Strategy<Value = TopicPatch> {
    let limit = || prop::option::of(prop::option::of(1_u64..7));
    let flag = || prop::option::of(any::<bool>());
    (
        limit(),
        limit(),
        limit(),
        flag(),
        flag(),
        prop::option::of(1_u32..4),
    )
        .prop_map(
            |(
                retention_ms,
                retention_bytes,
                max_record_bytes,
                compact,
                unclean_election,
                min_isr,
            )| {
                TopicPatch::default()
                    .with_min_isr(min_isr)
                    .with_retention_ms(retention_ms)
                    .with_retention_bytes(retention_bytes)
                    .with_compact(compact)
                    .with_max_record_bytes(max_record_bytes)
                    .with_unclean_election(unclean_election)
            },
        )
}

proptest! {
    #[test]
    fn settings_read_back_as_they_were_set_and_a_copy_of_the_topic_has_them_too(settings in views()) {
        let config = set(&settings).unwrap();
        let expected: Values = settings.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        prop_assert_eq!(explicit(&config), expected);
        let mut unchanged = config.clone();
        drop_outdated(&mut unchanged);
        prop_assert_eq!(&unchanged, &config);
        let edits = crate::control::Extras::from_settings(&mut TopicPatch::like(&config.clone().into())).edits;
        prop_assert_eq!(edited(&settled(&TopicPatch::like(&config.clone().into()), None, 3), false, &edits).unwrap(), config);
    }

    #[test]
    fn after_a_change_of_fields_the_kafka_settings_mean_what_the_fields_say(
        settings in views(), change in field_changes(),
    ) {
        let mut config = settled(&change, Some(&set(&settings).unwrap()), 3);
        drop_outdated(&mut config);
        prop_assert_eq!(of_fields(&with_values(&config, explicit(&config))), of_fields(&config));
    }
}

#[test]
fn every_default_is_valid_and_changes_no_behavior() {
    let defaults = describe(&StoredConfig::with_copies(3, 2));
    let named: Vec<_> = defaults
        .iter()
        .map(|setting| (setting.definition.name, setting.default.as_str()))
        .collect();
    let config = set(&named).unwrap();
    assert!(
        describe(&config)
            .iter()
            .all(|setting| setting.set.as_ref() == Some(&setting.default))
    );
    assert_eq!(
        (
            compaction_timing(&config),
            allowed_timestamps(&config, || 0)
        ),
        (Timing::default(), None)
    );
    let expected = StoredConfig {
        max_record_bytes: Some(1 << 20),
        ..StoredConfig::with_copies(3, 2)
    };
    assert_eq!(
        StoredConfig {
            kafka_settings: Values::new(),
            ..config
        },
        expected
    );
}

#[test]
fn a_record_limit_just_above_the_default_survives_edits_of_other_settings() {
    let config = StoredConfig {
        max_record_bytes: Some(1_048_580),
        ..StoredConfig::with_copies(3, 2)
    };
    assert_eq!(edit(&config, RETENTION_MS, Edit::Delete), config);
    assert_eq!(
        set(&[(MESSAGE_BYTES, "10485772")])
            .unwrap()
            .max_record_bytes,
        Some(10 << 20)
    );
}

#[test]
fn a_message_limit_above_the_maximum_is_lowered_to_it() {
    let largest = set(&[(MESSAGE_BYTES, "10485772")]).unwrap();
    for bytes in ["10485773", "2147483647"] {
        assert_eq!(set(&[(MESSAGE_BYTES, bytes)]).unwrap(), largest);
    }
}

#[test]
fn retention_applies_only_while_the_policy_includes_delete() {
    let compacted = set(&[(POLICY, "compact"), (RETENTION_MS, "5")]).unwrap();
    assert_eq!(
        (compacted.retention_ms, is_only_compacted(&compacted)),
        (None, true)
    );
    let both = edit(&compacted, POLICY, Edit::Append("delete".to_owned()));
    assert_eq!(
        (both.compact, both.retention_ms, is_only_compacted(&both)),
        (true, Some(5), false)
    );
    assert!(both.kafka_settings.is_empty(), "the fields say it all");
    assert!(!is_only_compacted(&edit(&both, RETENTION_MS, Edit::Delete)));
    assert_eq!(
        edit(&both, POLICY, Edit::Subtract("delete".to_owned())),
        compacted
    );
}

#[test]
fn an_invalid_value_is_refused_with_the_name_of_its_setting() {
    for (name, value) in [
        ("no.such.setting", "1"),
        (RETENTION_MS, "-2"),
        (RETENTION_MS, "soon"),
        (POLICY, "compact,shred"),
        (MIN_ISR, "0"),
        (MESSAGE_BYTES, "2147483648"),
        ("segment.bytes", "1024"),
        ("segment.bytes", "2147483648"),
        ("min.cleanable.dirty.ratio", "NaN"),
        ("message.timestamp.type", "logappendtime"),
        ("preallocate", "yes"),
        ("remote.storage.enable", "TRUE"),
        ("leader.replication.throttled.replicas", "0:1,*"),
    ] {
        assert!(
            set(&[(name, value)]).unwrap_err().starts_with(name),
            "{name}={value}"
        );
    }
    set(&[
        ("min.compaction.lag.ms", "2"),
        ("max.compaction.lag.ms", "1"),
    ])
    .unwrap_err();
    apply(RETENTION_MS, None, &Edit::Append("1".to_owned())).unwrap_err();
}

#[test]
fn a_mirror_takes_the_effective_settings_of_a_kafka_topic() {
    let config = |policy: &str| {
        let values = [
            ("cleanup.policy", policy),
            ("retention.ms", "604800000"),
            ("retention.bytes", "-1"),
            ("max.message.bytes", "50000000"),
            ("message.timestamp.type", "LogAppendTime"),
            ("remote.storage.enable", "true"),
        ];
        let values = values.map(|(name, value)| (name.to_owned(), value.to_owned()));
        super::mirrored(&values.into()).unwrap()
    };

    let deleting = config("delete");
    assert_eq!(deleting.retention_ms, Some(604_800_000));
    assert_eq!(deleting.retention_bytes, None);
    assert_eq!(deleting.max_record_bytes, Some(10 << 20));
    assert!(deleting.uses_append_time() && !deleting.partitioner.is_default());

    let compacted = config("compact");
    assert_eq!((compacted.compact, compacted.retention_ms), (true, None));
}

#[test]
fn a_mirror_keeps_tombstones_as_long_as_redpanda_does() {
    const NAME: &str = "delete.retention.ms";
    let config = super::mirrored(&[(NAME.to_owned(), "-1".to_owned())].into()).unwrap();
    assert_eq!(super::explicit(&config)[NAME], i64::MAX.to_string());
}
