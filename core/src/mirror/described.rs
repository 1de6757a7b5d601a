//! A topic's description with its mode, for which the released [`TopicDescription`] has no field.

use super::{Mode, Status};
use crate::wire::admin::TopicDescription;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value};

/// The response to `GET /admin/topics/{name}`.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct DescribedTopic {
    #[serde(flatten)]
    pub topic: TopicDescription,
    /// Present if the topic was ever frozen or a mirror.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mirror: Option<Status>,
}

impl DescribedTopic {
    pub fn mode(&self) -> Mode {
        self.mirror
            .as_ref()
            .map_or(Mode::Writable, |status| status.mode)
    }
}

/// Serde's buffer for flattened fields cannot parse numeric map keys, which a leader's description
/// has in `lag`. A [`Value`] can, so it serves as the buffer instead.
impl<'de> Deserialize<'de> for DescribedTopic {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let mut fields = Map::<String, Value>::deserialize(from)?;
        let mirror = fields.remove("mirror").unwrap_or_default();

        Ok(Self {
            topic: serde_json::from_value(Value::Object(fields)).map_err(D::Error::custom)?,
            mirror: serde_json::from_value(mirror).map_err(D::Error::custom)?,
        })
    }
}

/// The response to `GET /admin/topics`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DescribedTopics {
    pub topics: Vec<DescribedTopic>,
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use pubsub_api::topic::StoredConfig;
    use serde_json::json;

    #[test]
    fn a_description_from_a_leader_is_parsed_with_and_without_a_mode() {
        let partition = json!({
            "id": 0, "leader": 1, "leader_epoch": 3, "replicas": [1, 2], "isr": [1], "lag": {"2": 7},
        });
        let mut body = json!({
            "topic": "orders", "name": "orders", "id": "7d444840-9dc0-41d1-b245-5ffdce74fad2",
            "owner": 1, "leader": 1, "followers": [2], "replicas": [1, 2], "isr": [1],
            "replica_count": 2, "alive_brokers": [1, 2], "partition_count": 1,
            "replication_factor": 2, "config": StoredConfig::with_copies(2, 1),
            "partitions": [partition],
        });
        let assert_parsed = |body: &Value, mode: Mode| {
            let described: DescribedTopic = serde_json::from_str(&body.to_string()).unwrap();
            assert_eq!(described.mode(), mode);
            assert_eq!(&serde_json::to_value(&described).unwrap(), body);
        };
        assert_parsed(&body, Mode::Writable);

        body["mirror"] = json!({"mode": Mode::Frozen, "generation": 2});
        assert_parsed(&body, Mode::Frozen);
    }
}
