//! Additional options of a topic change, which brokers send to the controller together with the
//! [`TopicPatch`].
//!
//! The options cover requests that only Kafka and SQS clients can make. They also include three topic
//! settings, because brokers of release 0.3.0 expect those settings here. Add any new setting to
//! the patch, not here.

use super::Refusal;
use super::change::invalid;
use super::image::{Image, StoredConfig};
use super::kafka_settings::{self, Edit};
use crate::control::settings::settled;
use crate::feature::Feature;
use crate::ids::{BrokerId, TopicId, TopicName};
use crate::limits::DEDUP_WINDOW_MS_MAX;
use crate::peer::{Change, TopicChange};
use crate::wire::admin::{Partitioner, TopicCreation, TopicPatch};
use crate::wire::sqs::SqsQueue;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The options of a topic change that are sent separately from its [`TopicPatch`]. The controller
/// applies them after the settings in the patch, in the same commit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extras {
    /// The new partitioner.
    pub partitioner: Option<Partitioner>,
    /// The new deduplication window, or `Some(None)` for the default.
    #[serde(
        default,
        deserialize_with = "given",
        skip_serializing_if = "Option::is_none"
    )]
    pub dedup_window_ms: Option<Option<u64>>,
    /// Whether all Kafka settings are reset to their defaults before the edits.
    pub reset: bool,
    /// Changes of Kafka settings, by name.
    pub edits: BTreeMap<String, Edit>,
    /// The replicas of each new partition, preferred leader first. If it is empty, the controller
    /// chooses.
    pub replicas: Vec<Vec<BrokerId>>,
    /// Delete the topic only if it has this id.
    pub only_id: Option<TopicId>,
    /// Alter or delete the topic only if this is its id and its setting `sqs`. Requires `Feature::SqsQueues`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub only_queue: Option<(TopicId, Box<SqsQueue>)>,
}

/// Deserializes a field so that `null` becomes `Some(None)`. A missing field stays `None`, so the
/// two cases can be distinguished.
fn given<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Option<Option<u64>>, D::Error> {
    Option::deserialize(from).map(Some)
}

impl Extras {
    /// Removes `partitioner`, `dedup_window_ms` and `kafka_settings` from `settings`, and returns
    /// them as `Extras`. Brokers of release 0.3.0 accept these three settings only in that form.
    pub(crate) fn from_settings(settings: &mut TopicPatch) -> Self {
        let edits = std::mem::take(&mut settings.kafka_settings)
            .into_iter()
            .map(|(name, value)| (name, value.map_or(Edit::Delete, Edit::Set)));
        Self {
            partitioner: settings.partitioner.take(),
            dedup_window_ms: settings.dedup_window_ms.take(),
            edits: edits.collect(),
            ..Self::default()
        }
    }

    /// Returns whether no option is set.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Applies these options and returns the topic's final configuration. `fields` are the
    /// request's regular settings, and `config` is the configuration with those settings already
    /// applied.
    pub(super) fn apply(
        &self,
        image: &Image,
        fields: &TopicPatch,
        mut config: StoredConfig,
    ) -> Result<StoredConfig, Refusal> {
        kafka_settings::drop_outdated(&mut config);
        config.partitioner = self.partitioner.unwrap_or(config.partitioner);
        config.dedup_window_ms = self.dedup_window_ms.unwrap_or(config.dedup_window_ms);
        if let Some(ms) = config
            .dedup_window_ms
            .filter(|ms| !(1..=DEDUP_WINDOW_MS_MAX).contains(ms))
        {
            return Err(invalid(format!(
                "dedup_window_ms is {ms}: use 1 to {DEDUP_WINDOW_MS_MAX} (7 days)"
            )));
        }
        if self.reset || !self.edits.is_empty() {
            config = kafka_settings::edited(&config, self.reset, &self.edits).map_err(invalid)?;
            if let Some(name) =
                kafka_settings::overridden(&config, &settled(fields, Some(&config), 0))
            {
                return Err(invalid(format!(
                    "kafka_settings contradicts the field that stands for {name}: set only one of them"
                )));
            }
        }
        if !image.has(Feature::NewerKafkaSettings)
            && let Some(name) = config
                .kafka_settings
                .keys()
                .find(|name| kafka_settings::is_newer(name))
        {
            let detail = format!(
                "{name} is not available until about ten minutes after all brokers are upgraded"
            );
            return Err(Refusal::NotYet { detail });
        }
        if !image.has(Feature::TopicExtras) && !kafka_settings::reduce_to_fields(&mut config) {
            let detail = "partitioner, dedup_window_ms and most Kafka settings are not available until about ten minutes \
                after all brokers are upgraded";
            return Err(Refusal::NotYet {
                detail: detail.to_owned(),
            });
        }

        Ok(config)
    }
}

impl Change {
    /// Creates a request to change a topic. Moves the partitioner, the deduplication window and the
    /// Kafka settings from `change` into `Extras`, where brokers of release 0.3.0 expect them.
    pub fn topic(name: TopicName, owner_uid: Option<String>, mut change: TopicChange) -> Self {
        let extras = match &mut change {
            TopicChange::Create { request, .. } => {
                let mut settings = request.settings();
                let extras = Extras::from_settings(&mut settings);
                *request =
                    TopicCreation::new(&request.name, settings).with_owner_id(request.owner_id);
                extras
            }
            TopicChange::Alter { settings, .. } => Extras::from_settings(settings),
            _ => Extras::default(),
        };
        Self::Topic {
            name,
            owner_uid,
            change: Box::new(change),
            extras,
        }
    }

    /// Attaches the additional options of a Kafka or SQS request to a topic change. Panics if the change
    /// already has additional options.
    #[must_use]
    pub fn with(mut self, added: Extras) -> Self {
        if let Self::Topic { extras, .. } = &mut self {
            assert!(
                extras.is_empty(),
                "the settings of the change would be lost"
            );
            *extras = added;
        }
        self
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::control::fixture::{self, b};
    use crate::control::image::{BrokerState, TopicEntry};
    use crate::control::{Command, check};
    use std::sync::Arc;

    const ID: TopicId = TopicId(uuid::Uuid::from_u128(7));

    fn set(settings: &[(&str, &str)]) -> Extras {
        let edits = settings
            .iter()
            .map(|(name, value)| ((*name).to_owned(), Edit::Set((*value).to_owned())));
        Extras {
            edits: edits.collect(),
            ..Extras::default()
        }
    }

    fn create(image: &Image, extras: Extras) -> Result<Arc<TopicEntry>, Refusal> {
        let settings = TopicPatch::default()
            .with_partitions(Some(2))
            .with_replication_factor(Some(2));
        let name = TopicName::try_from("a").unwrap();
        let wanted = Box::new(Command::CreateTopic {
            name,
            id: ID,
            settings,
            leader: None,
            take_ownership: false,
        });
        check(image, &Command::WithExtras { extras, wanted }).map(Option::unwrap)
    }

    #[test]
    fn below_the_feature_level_only_what_older_brokers_can_store_is_accepted() {
        let image = Image {
            feature_level: Feature::TopicExtras.level() - 1,
            ..fixture::image(3)
        };
        let config = &create(
            &image,
            set(&[("retention.ms", "5"), ("retention.bytes", "-1")]),
        )
        .unwrap()
        .config;
        assert_eq!(
            *config,
            StoredConfig {
                retention_ms: Some(5),
                ..fixture::config(2, 1)
            }
        );
        create(&image, set(&[("max.message.bytes", "1048588")])).unwrap();
        let murmur2 = Extras {
            partitioner: Some(Partitioner::Murmur2),
            ..Extras::default()
        };
        let window = Extras {
            dedup_window_ms: Some(Some(5)),
            ..Extras::default()
        };
        for extras in [
            set(&[("segment.ms", "5")]),
            set(&[("max.message.bytes", "2000000")]),
            murmur2,
            window,
        ] {
            assert!(matches!(
                create(&image, extras.clone()),
                Err(Refusal::NotYet { .. })
            ));
            create(
                &Image {
                    feature_level: Feature::TopicExtras.level(),
                    ..image.clone()
                },
                extras,
            )
            .unwrap();
        }
    }

    #[test]
    fn a_field_and_a_kafka_setting_must_agree() {
        let image = Image {
            feature_level: Feature::TopicExtras.level(),
            ..fixture::image(3)
        };
        let fields = TopicPatch::default()
            .with_compact(Some(true))
            .with_retention_ms(Some(Some(100)));
        let applied = |setting| set(&[setting]).apply(&image, &fields, settled(&fields, None, 3));
        for agreeing in [
            ("retention.ms", "100"),
            ("cleanup.policy", "delete,compact"),
            ("min.insync.replicas", "1"),
        ] {
            applied(agreeing).unwrap();
        }
        for other in [
            ("retention.ms", "5"),
            ("cleanup.policy", "delete"),
            ("cleanup.policy", "compact"),
        ] {
            assert!(applied(other).is_err(), "{other:?}");
        }
    }

    #[test]
    fn a_reset_of_the_kafka_settings_keeps_the_retention_groups() {
        let image = Image {
            feature_level: Feature::GroupRetention.level(),
            ..fixture::image(3)
        };
        let mut config = fixture::config(2, 1);
        config
            .retention_groups
            .insert("billing".try_into().unwrap());

        let extras = Extras {
            reset: true,
            ..set(&[("segment.ms", "5")])
        };
        let after = extras.apply(&image, &TopicPatch::default(), config.clone());
        assert_eq!(after.unwrap().retention_groups, config.retention_groups);
    }

    #[test]
    fn a_deletion_by_id_spares_another_topic_of_the_same_name() {
        let image = fixture::done(&fixture::image(1), &[fixture::add_topic("a", 1, &[1])]);
        let delete = |id| {
            let name = TopicName::try_from("a").unwrap();
            let wanted = Box::new(Command::DeleteTopic {
                name,
                owner_uid: None,
                empty: None,
            });
            check(
                &image,
                &Command::WithExtras {
                    extras: Extras {
                        only_id: Some(id),
                        ..Extras::default()
                    },
                    wanted,
                },
            )
        };
        assert!(matches!(delete(ID), Err(Refusal::TopicNotFound { .. })));
        assert_eq!(delete(*image.topics.keys().next().unwrap()), Ok(None));
    }

    #[test]
    fn assigned_replicas_are_used_in_order_and_only_active_ones_are_in_sync() {
        let mut image = fixture::image(4);
        for id in [3, 4] {
            image.brokers.get_mut(&b(id)).unwrap().state = BrokerState::Fenced;
        }
        let on = |lists: &[&[u32]]| {
            let replicas = lists
                .iter()
                .map(|ids| ids.iter().copied().map(b).collect())
                .collect();
            create(
                &image,
                Extras {
                    replicas,
                    ..Extras::default()
                },
            )
        };
        let partitions = &on(&[&[2, 1], &[3, 1]]).unwrap().partitions;
        assert_eq!(
            (partitions[0].leader, &partitions[0].isr),
            (Some(b(2)), &vec![b(2), b(1)])
        );
        assert_eq!(
            (partitions[1].leader, &partitions[1].isr),
            (Some(b(1)), &vec![b(1)])
        );
        assert_eq!(partitions[1].replicas, [b(3), b(1)]);
        assert_eq!(
            on(&[&[1, 2], &[1, 9]]),
            Err(Refusal::BrokerNotFound { broker: b(9) })
        );
        for wrong in [
            &[&[1, 2][..]][..],
            &[&[1, 2], &[1]],
            &[&[1, 2], &[1, 1]],
            &[&[1, 2], &[3, 4]],
        ] {
            assert!(
                matches!(on(wrong), Err(Refusal::Conflict { .. })),
                "{wrong:?}"
            );
        }
    }

    #[test]
    fn a_controller_gets_three_settings_as_extras() {
        let text = r#"{"min_isr":2,"partitioner":"murmur2","dedup_window_ms":null,"kafka_settings":{"a":"b"}}"#;
        let settings: TopicPatch = serde_json::from_str(text).unwrap();
        let request = TopicCreation::new("a", settings.clone());
        let changes = [
            TopicChange::Create {
                request,
                id: ID,
                take_ownership: false,
            },
            TopicChange::Alter {
                settings,
                take_ownership: false,
            },
        ];

        for change in changes {
            let change = Change::topic(TopicName::try_from("a").unwrap(), None, change);
            let Change::Topic { change, extras, .. } = change else {
                panic!("not a change of a topic")
            };
            let rest = serde_json::to_string(&change).unwrap();
            assert!(rest.contains("min_isr"), "{rest}");
            for name in ["partitioner", "dedup_window_ms", "kafka_settings"] {
                assert!(!rest.contains(name), "{rest}");
            }

            let expected = Extras {
                partitioner: Some(Partitioner::Murmur2),
                dedup_window_ms: Some(None),
                ..set(&[("a", "b")])
            };
            assert_eq!(extras, expected);
        }
    }
}
