//! Topic settings that [`TopicSettings`](super::topics::TopicSettings) and
//! [`CreateTopicRequest`](super::topics::CreateTopicRequest) have no fields for. In JSON they are members
//! of the same object.

use crate::topic::TopicConfig;
use crate::wire::admin::Partitioner;
use serde::de::value::{MapAccessDeserializer, StrDeserializer};
use serde::de::{DeserializeSeed, Error, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;

/// Further settings of a topic that is created or changed. An omitted setting keeps its value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
#[deprecated(
    since = "0.4.0",
    note = "use `TopicPatch` or `TopicCreation`, which have all settings"
)]
pub struct TopicOptions {
    /// How a record's key selects its partition: `crc32c` (default), or `murmur2` as in Kafka's Java client.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partitioner: Option<Partitioner>,
    /// How long the topic remembers an `Idempotency-Key`, in milliseconds, up to 7 days. `null` restores the default of 120000.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dedup_window_ms: Option<Option<u64>>,
    /// Kafka topic settings by name, such as `delete.retention.ms`. Values are strings; `null` restores a default.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub kafka_settings: BTreeMap<String, Option<String>>,
}

impl TopicOptions {
    /// Returns the options that give a new topic the same configuration as `config`.
    pub fn like(config: &TopicConfig) -> Self {
        let settings = config
            .kafka_entries()
            .map(|(name, value)| (name.clone(), Some(value.clone())));
        Self {
            partitioner: Some(config.partitioner).filter(|partitioner| !partitioner.is_default()),
            dedup_window_ms: config.dedup_window_ms.map(Some),
            kafka_settings: settings.collect(),
        }
    }

    /// Returns these options with another partitioner.
    #[must_use]
    pub fn with_partitioner(self, partitioner: Option<Partitioner>) -> Self {
        Self {
            partitioner,
            ..self
        }
    }

    /// Returns these options with another deduplication window. `Some(None)` restores the default.
    #[must_use]
    pub fn with_dedup_window_ms(self, dedup_window_ms: Option<Option<u64>>) -> Self {
        Self {
            dedup_window_ms,
            ..self
        }
    }
}

/// The body of a request that creates or changes a topic, with its options.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[non_exhaustive]
#[deprecated(
    since = "0.4.0",
    note = "use `TopicPatch` or `TopicCreation`, which have all settings"
)]
pub struct WithOptions<T> {
    /// The rest of the request body.
    #[serde(flatten)]
    pub request: T,
    /// The options.
    #[serde(flatten)]
    pub options: TopicOptions,
}

impl<T> WithOptions<T> {
    /// Combines a request and options.
    pub fn new(request: T, options: TopicOptions) -> Self {
        Self { request, options }
    }
}

// Not derived: with flattened fields, serde neither refuses unknown members nor reports where an
// error is.
impl<'de, T: Deserialize<'de>> Deserialize<'de> for WithOptions<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_map(Body(PhantomData))
    }
}

struct Body<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for Body<T> {
    type Value = WithOptions<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object with topic settings")
    }

    fn visit_map<A: MapAccess<'de>>(self, members: A) -> Result<Self::Value, A::Error> {
        let mut options = TopicOptions::default();
        let request = T::deserialize(MapAccessDeserializer::new(Others {
            members,
            options: &mut options,
        }))?;
        Ok(WithOptions { request, options })
    }
}

/// Wraps the members of a JSON object. It stores the topic options in `options`, and passes all
/// other members to the request's deserializer.
struct Others<'a, A> {
    members: A,
    options: &'a mut TopicOptions,
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Others<'_, A> {
    type Error = A::Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        mut seed: K,
    ) -> Result<Option<K::Value>, A::Error> {
        loop {
            seed = match self.members.next_key_seed(KeySeed(seed))? {
                None => return Ok(None),
                Some(Key::Other(key)) => return Ok(Some(key)),
                Some(Key::Partitioner(unused)) => {
                    self.options.partitioner = self.members.next_value()?;
                    unused
                }
                Some(Key::DedupWindow(unused)) => {
                    self.options.dedup_window_ms = Some(self.members.next_value()?);
                    unused
                }
                Some(Key::KafkaSettings(unused)) => {
                    self.options.kafka_settings = self.members.next_value()?;
                    unused
                }
            };
        }
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, A::Error> {
        self.members.next_value_seed(seed)
    }
}

enum Key<K, V> {
    Partitioner(K),
    DedupWindow(K),
    KafkaSettings(K),
    Other(V),
}

struct KeySeed<K>(K);

impl<'de, K: DeserializeSeed<'de>> DeserializeSeed<'de> for KeySeed<K> {
    type Value = Key<K, K::Value>;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<Self::Value, D::Error> {
        from.deserialize_identifier(self)
    }
}

impl<'de, K: DeserializeSeed<'de>> Visitor<'de> for KeySeed<K> {
    type Value = Key<K, K::Value>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the name of a setting")
    }

    fn visit_str<E: Error>(self, name: &str) -> Result<Self::Value, E> {
        match name {
            "partitioner" => Ok(Key::Partitioner(self.0)),
            "dedup_window_ms" => Ok(Key::DedupWindow(self.0)),
            "kafka_settings" => Ok(Key::KafkaSettings(self.0)),
            _ => self
                .0
                .deserialize(StrDeserializer::new(name))
                .map(Key::Other),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::wire::admin::{CreateTopicRequest, TopicCreation, TopicPatch, TopicSettings};

    #[test]
    fn released_types_write_the_same_json_as_their_successors() {
        let config: TopicConfig = serde_json::from_str(
            r#"{"replication_factor":3,"min_isr":1,"retention_ms":2,"retention_bytes":3,"compact":true,
                "max_record_bytes":4,"compression":"lz4","unclean_election":true,"partitioner":"murmur2",
                "dedup_window_ms":5,"kafka_settings":{"a":"b"}}"#,
        )
        .unwrap();
        let settings = TopicSettings::like(&config);
        let options = TopicOptions::like(&config);
        let patch = TopicPatch::like(&config).with_value_format(None);

        assert_eq!(
            serde_json::to_string(&WithOptions::new(&settings, options.clone())).unwrap(),
            serde_json::to_string(&patch).unwrap()
        );
        let request = CreateTopicRequest::new("a", settings);
        assert_eq!(
            serde_json::to_string(&WithOptions::new(request, options)).unwrap(),
            serde_json::to_string(&TopicCreation::new("a", patch)).unwrap()
        );
    }

    #[test]
    fn options_share_an_object_with_the_settings_and_unknown_members_are_refused() {
        let read = serde_json::from_str::<WithOptions<TopicSettings>>;
        let text =
            r#"{"retention_ms":null,"partitioner":"murmur2","kafka_settings":{"a":"1","b":null}}"#;
        let body = read(text).unwrap();
        assert_eq!(body.request.retention_ms, Some(None));
        assert_eq!(body.options.partitioner, Some(Partitioner::Murmur2));
        assert_eq!(serde_json::to_string(&body).unwrap(), text);
        assert!(
            read(r#"{"partitioner":"murmur2","other":1}"#)
                .unwrap_err()
                .to_string()
                .contains("`other`")
        );
    }
}
