//! The response to a change of a topic.

use super::TopicDescription;
use crate::control::image::TopicEntry;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

/// Response to `PATCH /admin/topics/{name}`.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct TopicAltered {
    /// The topic after the change.
    #[serde(flatten)]
    pub topic: TopicDescription,
    /// Consequences of the change that need attention.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

impl TopicAltered {
    /// Creates the response for a topic that changed from `before` to `topic`, including any
    /// warnings.
    pub fn new(before: Option<&TopicEntry>, topic: TopicDescription) -> Self {
        let keys_moved = before.is_some_and(|before| {
            before.partitions.len() < topic.partition_count
                || (before.grown && !before.config.compact)
        });
        let warning = (keys_moved && topic.config.compact).then(|| {
            format!(
                "{} is compacted and partitions were added to it, so some keys now map to a different \
                 partition. New values and tombstones for such a key go to the new partition, so the key's \
                 older records stay in the old partition. To remove those records, publish a tombstone for \
                 the key to the old partition",
                topic.name
            )
        });
        let repartitioned =
            before.is_some_and(|before| before.config.partitioner != topic.config.partitioner);
        let repartitioned = (repartitioned && topic.partition_count > 1).then(|| {
            format!(
                "the partitioner of {} was changed, so most keys now map to a different partition. Existing \
                 records stay where they are",
                topic.name
            )
        });
        Self {
            topic,
            warnings: warning.into_iter().chain(repartitioned).collect(),
        }
    }
}

// Not derived: serde cannot read maps with numeric keys inside a flattened field.
impl<'de> Deserialize<'de> for TopicAltered {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let body = Value::deserialize(deserializer)?;
        let warnings =
            Option::<Vec<String>>::deserialize(&body["warnings"]).map_err(D::Error::custom)?;
        let topic = serde_json::from_value(body).map_err(D::Error::custom)?;
        Ok(Self {
            topic,
            warnings: warnings.unwrap_or_default(),
        })
    }
}
