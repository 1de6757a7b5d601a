//! A Kafka cluster's topics with their settings.

use super::client::Client;
use super::error::{Error, check};
use super::layout::Topic;
use crate::mirror::content::{SourceTopic, SourceTopics};
use pubsub_core::access::DEAD_LETTERS;
use pubsub_core::control::image::StoredConfig;
use pubsub_core::control::kafka_settings;
use pubsub_core::ids::TopicName;
use pubsub_core::kafka::admin::configs::OF_TOPIC;
use pubsub_core::kafka::codec::{Malformed, Reader, Writer};
use pubsub_core::kafka::{Api, Code};
use pubsub_core::mirror::Status;
use pubsub_core::mirror::wire::TopicSettings;
use std::collections::BTreeMap;

/// The number of topics in one DescribeConfigs request.
const TOPICS_PER_REQUEST: usize = 200;

/// A topic's error code, and the values of its settings.
type Described = (i16, BTreeMap<String, String>);

pub(super) async fn list(client: &Client) -> Result<SourceTopics, Error> {
    let layout = client.fresh_layout().await?;
    let mut listed: Vec<(TopicName, &Topic)> = Vec::new();
    for (name, topic) in &layout.topics {
        // A source that runs Pubsub flags its dead-letter topics, which are the user's data.
        let is_internal = topic.is_internal && !name.ends_with(DEAD_LETTERS);
        // A topic that is being created has no partitions yet.
        if let Ok(name) = TopicName::try_from(name.as_str())
            && !(is_internal || name.is_internal() || topic.leaders.is_empty())
        {
            listed.push((name, topic));
        }
    }

    let mut topics = Vec::new();
    for chunk in listed.chunks(TOPICS_PER_REQUEST) {
        let names: Vec<_> = chunk.iter().map(|(name, _)| name).collect();
        let mut described = describe(client, &names).await?;
        for (name, topic) in chunk {
            let described = described.remove(name.as_str()).ok_or(Malformed)?;
            let Some(config) = config_of(client, name, &described)? else {
                continue;
            };
            topics.push(SourceTopic {
                name: name.clone(),
                id: layout.id_of(topic),
                settings: TopicSettings {
                    partitions: u32::try_from(topic.leaders.len()).unwrap_or(u32::MAX),
                    // Kafka does not record this.
                    grown: false,
                    tombstones_expired_ms: None,
                    key_space: None,
                    config,
                },
                mirror: Status::default(),
            });
        }
    }
    Ok(SourceTopics {
        cluster_id: layout.cluster_id.clone(),
        topics,
    })
}

/// Kafka checks the permission first, so a hidden topic gets another error.
pub(super) async fn is_unknown(client: &Client, name: &TopicName) -> Result<bool, Error> {
    let described = describe(client, &[name]).await?;
    let (code, _) = described.get(name.as_str()).ok_or(Malformed)?;
    Ok(*code == Code::UnknownTopicOrPartition as i16)
}

/// Returns `None` for a topic that cannot be mirrored. That is no error, because the user may not
/// have selected the topic.
fn config_of(
    client: &Client,
    name: &TopicName,
    (code, values): &Described,
) -> Result<Option<StoredConfig>, Error> {
    if *code == Code::UnknownTopicOrPartition as i16 {
        return Ok(None);
    }
    let config = match check(*code) {
        Ok(()) => kafka_settings::mirrored(values),
        Err(Error::Denied(_)) => Err("the user lacks the permission DescribeConfigs".to_owned()),
        Err(error) => return Err(error.about(format!("the settings of topic {name}"))),
    };
    if let Err(why) = &config {
        client.warn(&format!("Kafka's topic {name} cannot be mirrored: {why}"));
    }
    Ok(config.ok())
}

async fn describe(
    client: &Client,
    topics: &[&TopicName],
) -> Result<BTreeMap<String, Described>, Error> {
    let body = |to: &mut Writer, _: i16| {
        to.list(topics, |to, name| {
            to.i8(OF_TOPIC).string(name.as_str());
            to.list(&kafka_settings::MIRRORED, |to, key| _ = to.string(key));
        });
        // No synonyms are needed.
        to.i8(0);
    };
    let broker = client.contact();
    let response = client
        .call(&broker, Api::DescribeConfigs, &[2], &body)
        .await?;

    let mut from = response.reader();
    let _throttle_ms = from.i32()?;
    let results = from.list(|from| {
        let code = from.i16()?;
        let _message = from.nullable_string()?;
        let _resource_type = from.i8()?;
        let name = from.string()?.to_owned();
        let settings = from.list(read_setting)?.unwrap_or_default();
        let values: BTreeMap<String, String> = settings.into_iter().flatten().collect();
        Ok((name, (code, values)))
    })?;
    Ok(results.into_iter().flatten().collect())
}

/// Reads a setting's name and value, if it has a value.
fn read_setting(from: &mut Reader<'_>) -> Result<Option<(String, String)>, Malformed> {
    let name = from.string()?;
    let value = from.nullable_string()?;
    let _is_read_only = from.bool()?;
    let _source = from.i8()?;
    let _is_sensitive = from.bool()?;
    let _synonyms = from.list(|from| Ok((from.string()?, from.nullable_string()?, from.i8()?)))?;
    Ok(value.map(|value| (name.to_owned(), value.to_owned())))
}
