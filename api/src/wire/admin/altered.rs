//! The response to a change of a topic.

use super::TopicDescription;
use crate::topic::TopicConfig;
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
    /// Creates a response without warnings.
    pub fn of(topic: TopicDescription) -> Self {
        Self {
            topic,
            warnings: Vec::new(),
        }
    }

    /// Adds warnings about record keys that now map to a different partition. `before` and
    /// `partitions` are the topic's configuration and partition count before the change.
    /// `had_grown` is true if an earlier change added partitions to the topic.
    #[must_use]
    pub fn compared_with(
        mut self,
        before: &TopicConfig,
        partitions: usize,
        had_grown: bool,
    ) -> Self {
        let topic = &self.topic;

        let keys_moved = partitions < topic.partition_count || (had_grown && !before.compact);
        if keys_moved && topic.config.compact {
            self.warnings.push(format!(
                "{} is compacted and partitions were added to it, so some keys now map to a different \
                 partition. New values and tombstones for such a key go to the new partition, so the key's \
                 older records stay in the old partition. To remove those records, publish a tombstone for \
                 the key to the old partition",
                topic.name
            ));
        }

        if before.partitioner != topic.config.partitioner && topic.partition_count > 1 {
            self.warnings.push(format!(
                "the partitioner of {} was changed, so most keys now map to a different partition. Existing \
                 records stay where they are",
                topic.name
            ));
        }
        self
    }
}

// `Deserialize` is implemented by hand, because the derived implementation cannot read maps with
// numeric keys inside a flattened field.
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
