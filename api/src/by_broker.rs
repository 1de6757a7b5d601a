//! Deserializes maps whose keys are broker ids, and accepts each id as either a number or a string.
//! This is needed because serde passes map keys as strings when the map is inside a tagged enum.

use crate::ids::BrokerId;
use serde::de::{self, Deserialize, Deserializer, Visitor};
use std::collections::BTreeMap;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Key(BrokerId);

struct KeyVisitor;

impl Visitor<'_> for KeyVisitor {
    type Value = Key;
    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a broker id")
    }
    fn visit_u64<E: de::Error>(self, number: u64) -> Result<Key, E> {
        u32::try_from(number)
            .map(|id| Key(BrokerId(id)))
            .map_err(E::custom)
    }
    fn visit_str<E: de::Error>(self, text: &str) -> Result<Key, E> {
        text.parse().map(|id| Key(BrokerId(id))).map_err(E::custom)
    }
}

impl<'de> Deserialize<'de> for Key {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(KeyVisitor)
    }
}

pub fn deserialize<'de, V: Deserialize<'de>, D: Deserializer<'de>>(
    from: D,
) -> Result<BTreeMap<BrokerId, V>, D::Error> {
    let map = BTreeMap::<Key, V>::deserialize(from)?;
    Ok(map.into_iter().map(|(key, value)| (key.0, value)).collect())
}
