//! Topic settings that [`TopicSettings`](super::TopicSettings) and [`CreateTopicRequest`](super::CreateTopicRequest) have no
//! fields for. In JSON they are members of the same object.

use crate::control::image::TopicConfig;
use crate::wire::client::partition_of_key;
use serde::de::value::{MapAccessDeserializer, StrDeserializer};
use serde::de::{DeserializeSeed, Error, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;

/// How a record's key selects its partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Partitioner {
    /// See [`partition_of_key`].
    #[default]
    Crc32c,
    /// As in Kafka's Java client.
    Murmur2,
}

impl Partitioner {
    /// Returns the partition of a key.
    pub fn partition(self, key: &[u8], partitions: u32) -> u32 {
        match self {
            Self::Crc32c => partition_of_key(key, partitions),
            Self::Murmur2 => (murmur2(key) & 0x7fff_ffff) % partitions.max(1),
        }
    }

    /// Returns its name in the API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Crc32c => "crc32c",
            Self::Murmur2 => "murmur2",
        }
    }

    /// Returns whether topics have it unless they choose another one.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// Austin Appleby's 32-bit MurmurHash2, with Kafka's seed.
fn murmur2(key: &[u8]) -> u32 {
    const SEED: u32 = 0x9747_b28c;
    const FACTOR: u32 = 0x5bd1_e995;
    let (words, tail) = key.as_chunks::<4>();
    let mut hash = SEED ^ u32::try_from(key.len()).unwrap_or(u32::MAX);
    for word in words {
        let word = u32::from_le_bytes(*word).wrapping_mul(FACTOR);
        hash = hash.wrapping_mul(FACTOR) ^ (word ^ (word >> 24)).wrapping_mul(FACTOR);
    }
    if !tail.is_empty() {
        hash = (hash ^ tail.iter().rfold(0, |word, byte| word << 8 | u32::from(*byte))).wrapping_mul(FACTOR);
    }
    hash = (hash ^ (hash >> 13)).wrapping_mul(FACTOR);
    hash ^ (hash >> 15)
}

/// Further settings of a topic that is created or changed. An omitted setting keeps its value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct TopicOptions {
    /// How a record's key selects its partition: `crc32c` (default), or `murmur2` as in Kafka's Java client.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub partitioner: Option<Partitioner>,
    /// Kafka topic settings by name, such as `delete.retention.ms`. Values are strings; `null` restores a default.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[cfg_attr(feature = "openapi", schema(required = false))]
    pub kafka_settings: BTreeMap<String, Option<String>>,
}

impl TopicOptions {
    /// Returns the options that make a new topic like another one.
    pub fn like(config: &TopicConfig) -> Self {
        let settings = config.kafka_settings.iter().map(|(name, value)| (name.clone(), Some(value.clone())));
        Self {
            partitioner: Some(config.partitioner).filter(|partitioner| !partitioner.is_default()),
            kafka_settings: settings.collect(),
        }
    }

    /// Returns these options with another partitioner.
    #[must_use]
    pub fn with_partitioner(self, partitioner: Option<Partitioner>) -> Self {
        Self { partitioner, ..self }
    }
}

/// The body of a request that creates or changes a topic, with its options.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[non_exhaustive]
pub struct WithOptions<T> {
    /// The other members.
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

// Not derived: with flattened fields, serde neither refuses unknown members nor reports where an error is.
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
        let request = T::deserialize(MapAccessDeserializer::new(Others { members, options: &mut options }))?;
        Ok(WithOptions { request, options })
    }
}

/// Reads the options from an object, and passes its other members on.
struct Others<'a, A> {
    members: A,
    options: &'a mut TopicOptions,
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Others<'_, A> {
    type Error = A::Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, mut seed: K) -> Result<Option<K::Value>, A::Error> {
        loop {
            seed = match self.members.next_key_seed(KeySeed(seed))? {
                None => return Ok(None),
                Some(Key::Other(key)) => return Ok(Some(key)),
                Some(Key::Partitioner(unused)) => {
                    self.options.partitioner = self.members.next_value()?;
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
            "kafka_settings" => Ok(Key::KafkaSettings(self.0)),
            _ => self.0.deserialize(StrDeserializer::new(name)).map(Key::Other),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::wire::admin::TopicSettings;

    #[test]
    fn murmur2_gives_the_hashes_of_the_java_client() {
        // From `Utils.murmur2` in kafka-clients 4.1.0.
        for (key, hash) in [
            ("", 275_646_681),
            ("21", -973_932_308),
            ("abc", 479_470_107),
            ("foobar", -790_332_482),
            ("a-little-bit-long-string", -985_981_536),
        ] {
            assert_eq!(murmur2(key.as_bytes()).cast_signed(), hash, "{key}");
        }
        assert_eq!(Partitioner::Murmur2.partition(b"foobar", 1_000), 166);
    }

    #[test]
    fn options_share_an_object_with_the_settings_and_unknown_members_are_refused() {
        let read = serde_json::from_str::<WithOptions<TopicSettings>>;
        let text = r#"{"retention_ms":null,"partitioner":"murmur2","kafka_settings":{"a":"1","b":null}}"#;
        let body = read(text).unwrap();
        assert_eq!(body.request.retention_ms, Some(None));
        assert_eq!(body.options.partitioner, Some(Partitioner::Murmur2));
        assert_eq!(serde_json::to_string(&body).unwrap(), text);
        assert!(read(r#"{"partitioner":"murmur2","other":1}"#).unwrap_err().to_string().contains("`other`"));
    }
}
