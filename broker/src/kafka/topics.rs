//! Topics and groups for Kafka's tools.

use super::{Begun, Conversation, deferred, now, topic_code};
use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::ServiceError;

use pubsub_core::control::image::TopicConfig;
use pubsub_core::ids::TopicName;
use pubsub_core::kafka::admin::{self, Changed, NewTopic, OF_TOPIC, Settings};
use pubsub_core::kafka::codec::{Reader, Writer};
use pubsub_core::kafka::{Api, Code, HeadError};
use pubsub_core::limits::{PUBLISH_TIMEOUT_MS_DEFAULT, RECORD_BYTES_MAX};
use pubsub_core::peer::{Applied, Change, TopicChange};
use pubsub_core::wire::error::ErrorCode;
use serde_json::{Map, Value};

use std::time::Duration;
use tokio::time::Instant;

/// Settings by Kafka's names, and by ours.
const SETTINGS: [(&str, &str); 4] = [
    ("retention.ms", "retention_ms"),
    ("retention.bytes", "retention_bytes"),
    ("min.insync.replicas", "min_isr"),
    ("max.message.bytes", "max_record_bytes"),
];

const REPEATED: &str = "the request names this topic more than once";
const NO_VALIDATE_ONLY: &str = "validate_only is not supported";

/// Returns the request that makes a topic.
///
/// # Errors
/// What can't be had here.
fn wanted(asked: &NewTopic<'_>) -> Result<Value, (Code, String)> {
    if asked.repeated {
        return Err((Code::InvalidRequest, REPEATED.to_owned()));
    }
    if asked.placed {
        return Err((
            Code::InvalidReplicaAssignment,
            "replica assignments are not supported: specify a replication factor".to_owned(),
        ));
    }
    let mut body = Map::from_iter([("name".to_owned(), asked.name.into())]);
    if asked.partitions > 0 {
        body.insert("partitions".to_owned(), asked.partitions.into());
    }
    if asked.replication_factor > 0 {
        body.insert("rf".to_owned(), asked.replication_factor.into());
    }
    for (name, value) in &asked.settings {
        let value = value.unwrap_or_default();
        let ours = SETTINGS.iter().find(|(theirs, _)| theirs == name);
        match (ours, value.parse::<i64>()) {
            // Without end is the default.
            (Some(_), Ok(-1)) => {}
            (Some((_, ours)), Ok(number)) => drop(body.insert((*ours).to_owned(), number.into())),
            _ if *name == "cleanup.policy"
                && ["delete", "compact", "compact,delete", "delete,compact"].contains(&value) =>
            {
                body.insert("compact".to_owned(), (value != "delete").into());
            }
            _ if (*name, value) == ("compression.type", "producer") => {}
            _ if *name == "compression.type" => drop(body.insert("compression".to_owned(), value.into())),
            _ => return Err((Code::InvalidConfig, format!("{name}={value} is not supported"))),
        }
    }
    // Kafka deletes nothing by age or size then.
    if asked.settings.contains(&("cleanup.policy", Some("compact"))) {
        body.retain(|name, _| !name.starts_with("retention_"));
    }
    Ok(Value::Object(body))
}

fn refused(name: String, error: &ServiceError) -> Changed {
    let code = match (error.code(), error.0.status) {
        (ErrorCode::TopicExists, _) => Code::TopicAlreadyExists,
        (ErrorCode::TopicNotFound, _) => Code::UnknownTopicOrPartition,
        (_, 401 | 403) => Code::TopicAuthorizationFailed,
        (_, 503 | 504) => Code::RequestTimedOut,
        _ => Code::InvalidRequest,
    };
    (name, code, Some(error.0.detail.to_string()))
}

fn deadline() -> Instant {
    Instant::now() + Duration::from_millis(PUBLISH_TIMEOUT_MS_DEFAULT)
}

fn settings(config: &TopicConfig) -> Vec<(&'static str, String, bool)> {
    let number = |name, value: Option<u64>, default: &str| {
        (name, value.map_or_else(|| default.to_owned(), |value| value.to_string()), value.is_none())
    };
    let deletes = config.retention_ms.is_some() || config.retention_bytes.is_some();
    let cleanup = match (config.compact, deletes) {
        (false, _) => "delete",
        (true, false) => "compact",
        (true, true) => "compact,delete",
    };
    vec![
        number("retention.ms", config.retention_ms, "-1"),
        number("retention.bytes", config.retention_bytes, "-1"),
        number("max.message.bytes", config.max_record_bytes, &RECORD_BYTES_MAX.to_string()),
        ("min.insync.replicas", config.min_isr.to_string(), false),
        ("cleanup.policy", cleanup.to_owned(), !config.compact),
    ]
}

impl Conversation {
    /// Begins one of this module's requests.
    pub(super) fn topic_request(&self, api: Api, request: &mut Reader<'_>, to: Writer, v: i16) -> Begun {
        match api {
            Api::CreateTopics => self.create_topics(request, to, v),
            Api::DeleteTopics => self.delete_topics(request, to, v),
            Api::DescribeConfigs => self.describe_configs(request, to, v),
            _ => Err(HeadError::Unknown { api: api as i16, version: v }.into()),
        }
    }

    pub(super) fn create_topics(&self, request: &mut Reader<'_>, mut to: Writer, v: i16) -> Begun {
        let (topics, only_try) = admin::create_topics(request)?;
        let topics: Vec<_> = topics.iter().map(|asked| (asked.name.to_owned(), wanted(asked))).collect();
        let (service, cx) = self.caller();
        Ok(deferred(async move {
            let mut all = Vec::with_capacity(topics.len());
            for (name, wanted) in topics {
                let changed = match wanted {
                    Err((code, why)) => (name, code, Some(why)),
                    Ok(_) if only_try => (name, Code::InvalidRequest, Some(NO_VALIDATE_ONLY.to_owned())),
                    Ok(body) => create(&service, &cx, name, body).await,
                };
                let made = service.topic_to_describe(&cx, &changed.0);
                all.push((changed, made.map(|topic| topic.id.0).unwrap_or_default()));
            }
            admin::created(&mut to, v, &all);
            to
        }))
    }

    pub(super) fn delete_topics(&self, request: &mut Reader<'_>, mut to: Writer, v: i16) -> Begun {
        let names = admin::delete_topics(request)?;
        let names: Vec<_> = names.into_iter().map(|(name, repeated)| (name.to_owned(), repeated)).collect();
        let (service, cx) = self.caller();
        Ok(deferred(async move {
            let mut all = Vec::with_capacity(names.len());
            for (name, repeated) in names {
                all.push(if repeated {
                    (name, Code::InvalidRequest, Some(REPEATED.to_owned()))
                } else {
                    delete(&service, &cx, name).await
                });
            }
            admin::deleted(&mut to, v, &all);
            to
        }))
    }

    pub(super) fn describe_configs(&self, request: &mut Reader<'_>, to: Writer, v: i16) -> Begun {
        let all: Vec<_> = admin::describe_configs(request)?.into_iter().map(|of| self.settings(of)).collect();
        Ok(now(to, |to| admin::configs(to, v, &all)))
    }

    fn settings(&self, (kind, name): (i8, &str)) -> Settings {
        let refused = |code| Settings { kind, name: name.to_owned(), code, all: Vec::new() };
        if kind != OF_TOPIC {
            // Brokers have none that could be told in Kafka's words.
            return refused(Code::None);
        }
        match self.kafka.service.topic_to_describe(&self.cx, name) {
            Ok(topic) => Settings { all: settings(&topic.entry.config), ..refused(Code::None) },
            Err(error) => refused(topic_code(&error)),
        }
    }
}

async fn create(service: &Service, cx: &Context, name: String, body: Value) -> Changed {
    let request = match serde_json::from_value(body) {
        Ok(request) => request,
        Err(error) => return (name, Code::InvalidRequest, Some(error.to_string())),
    };
    match service.create_topic(cx, request, deadline()).await {
        Ok(Applied { created: true, .. }) => (name, Code::None, None),
        Ok(_) => (name, Code::TopicAlreadyExists, Some("the topic exists".to_owned())),
        Err(error) => refused(name, &error),
    }
}

async fn delete(service: &Service, cx: &Context, name: String) -> Changed {
    let change = match TopicName::try_from(name.as_str()) {
        Ok(valid) => Change::topic(valid, None, TopicChange::Delete { if_empty: false }),
        Err(invalid) => return (name, Code::UnknownTopicOrPartition, Some(invalid.to_string())),
    };
    match service.change(cx, change, deadline()).await {
        Ok(_) => (name, Code::None, None),
        Err(error) => refused(name, &error),
    }
}
