//! CreateTopics and DeleteTopics, and the requests that read and change settings.

use super::groups::share::admin::{alter_group_configs, group_configs};
use super::{Begun, Conversation, deferred};
use crate::service;
use crate::service::Service;
use crate::service::admin::commands::default_replication_factor;
use crate::service::admin::{check_change, creation};
use crate::service::context::Context;
use crate::service::error::ServiceError;
use pubsub_core::control::Extras;
use pubsub_core::control::image::TopicEntry;
use pubsub_core::control::kafka_settings::Edit;
use pubsub_core::ids::{TopicId, TopicName};
use pubsub_core::kafka::admin::configs::{
    self, Config, OF_BROKER, OF_GROUP, OF_TOPIC, OfResource, Refused, WITHOUT_SETTINGS,
};
use pubsub_core::kafka::admin::{self, REPEATED, TopicRef};
use pubsub_core::kafka::codec::{Reader, Writer};
use pubsub_core::kafka::{Api, Code, HeadError};
use pubsub_core::limits::PUBLISH_TIMEOUT_MS_DEFAULT;
use pubsub_core::peer::{Change, TopicChange};
use pubsub_core::wire::admin::{TopicCreation, TopicPatch};
use pubsub_core::wire::error::{Detail, ProblemCode};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

impl Conversation {
    /// Starts to handle a Kafka request that creates or deletes topics, or that describes or
    /// changes settings.
    pub(super) fn topic_request(
        &self,
        api: Api,
        request: &mut Reader<'_>,
        to: Writer,
        v: i16,
    ) -> Begun {
        match api {
            Api::CreateTopics => self.create_topics(request, to, v),
            Api::DeleteTopics => self.delete_topics(request, to, v),
            Api::DescribeConfigs => self.describe_configs(request, to, v),
            Api::AlterConfigs => self.alter_configs(request, to, false),
            Api::IncrementalAlterConfigs => self.alter_configs(request, to, true),
            _ => Err(HeadError::Unknown {
                api: api as i16,
                version: v,
            }
            .into()),
        }
    }

    fn create_topics(&self, request: &mut Reader<'_>, mut to: Writer, v: i16) -> Begun {
        let (topics, validate_only) = admin::create_topics(request)?;
        let names = topics.iter().map(|topic| topic.name.to_owned());
        let creations = admin::creations(&topics, self.kafka.default_partitions);
        let topics: Vec<_> = names.zip(creations).collect();
        let (service, cx) = self.caller();
        Ok(deferred(async move {
            let mut all = Vec::with_capacity(topics.len());
            for (name, wanted) in topics {
                let result = async { create(&service, &cx, wanted?, validate_only).await };
                all.push((name, result.await));
                tokio::task::yield_now().await;
            }
            admin::created(&mut to, v, &all);
            to
        }))
    }

    fn delete_topics(&self, request: &mut Reader<'_>, mut to: Writer, v: i16) -> Begun {
        let topics = admin::delete_topics(request, v)?;
        let (service, cx) = self.caller();
        Ok(deferred(async move {
            let mut all = Vec::with_capacity(topics.len());
            for (mut topic, repeated) in topics {
                let result = if repeated {
                    Err((Code::InvalidRequest, REPEATED.to_owned()))
                } else {
                    delete(&service, &cx, &mut topic).await
                };
                all.push((topic, result));
            }
            admin::deleted(&mut to, v, &all);
            to
        }))
    }

    fn describe_configs(&self, request: &mut Reader<'_>, mut to: Writer, v: i16) -> Begun {
        let (resources, with_synonyms) = configs::describe_configs(request)?;
        let mut found = Vec::with_capacity(resources.len());
        for ((kind, name), wanted) in resources {
            let wanted: BTreeSet<String> = wanted.into_iter().map(str::to_owned).collect();
            // Only its coordinator knows a group's settings.
            let known = (kind != OF_GROUP).then(|| self.configs(kind, name));
            found.push((kind, name.to_owned(), wanted, known));
        }

        let (service, cx) = self.caller();
        Ok(deferred(async move {
            let mut all = Vec::with_capacity(found.len());
            for (kind, name, wanted, known) in found {
                let mut result = match known {
                    Some(result) => result,
                    None => group_configs(&service, &cx, &name).await,
                };
                if let Ok(settings) = &mut result {
                    settings.retain(|config| wanted.is_empty() || wanted.contains(config.name));
                }
                all.push(OfResource { kind, name, result });
            }
            configs::configs(&mut to, v, &all, with_synonyms);
            to
        }))
    }

    fn configs(&self, kind: i8, name: &str) -> Result<Vec<Config>, Refused> {
        let service = &self.kafka.service;
        let own_id = self
            .kafka
            .outside
            .as_ref()
            .map_or(service.id.0.cast_signed(), |node| node.id);
        match kind {
            OF_TOPIC => {
                TopicName::try_from(name)
                    .map_err(|invalid| (Code::InvalidTopic, invalid.to_string()))?;
                let topic = service
                    .topic_to_describe(&self.cx, name)
                    .map_err(|error| refused(&error))?;
                Ok(Config::of_topic(&topic.entry.config))
            }
            OF_BROKER if name == own_id.to_string() => Ok(Config::of_broker(
                own_id,
                default_replication_factor(service),
                self.kafka.default_partitions,
                self.kafka.auto_creates_topics,
            )),
            // An empty resource name refers to the cluster-wide dynamic broker settings. Pubsub
            // reports none.
            OF_BROKER if name.is_empty() => Ok(Vec::new()),
            OF_BROKER => Err((
                Code::InvalidRequest,
                format!("broker {own_id} describes only itself"),
            )),
            _ if WITHOUT_SETTINGS.contains(&kind) => Ok(Vec::new()),
            _ => Err((
                Code::InvalidRequest,
                format!("resource type {kind} is unknown"),
            )),
        }
    }

    fn alter_configs(&self, request: &mut Reader<'_>, mut to: Writer, incremental: bool) -> Begun {
        let (resources, validate_only) = configs::alter_configs(request, incremental)?;
        let (service, cx) = self.caller();
        Ok(deferred(async move {
            let mut all = Vec::with_capacity(resources.len());
            for OfResource { kind, name, result } in resources {
                let result =
                    async { alter(&service, &cx, (kind, &name), result?, validate_only).await }
                        .await;
                all.push(OfResource { kind, name, result });
                tokio::task::yield_now().await;
            }
            configs::altered(&mut to, &all);
            to
        }))
    }
}

async fn create(
    service: &Service,
    cx: &Context,
    (request, extras): (TopicCreation, Extras),
    validate_only: bool,
) -> Result<(Option<TopicId>, Arc<TopicEntry>), Refused> {
    let name = request.name.clone();
    let change = creation(request, None, false, "body")
        .map_err(|error| (Code::InvalidTopic, message(&error)))?;
    let is_assigned = !extras.replicas.is_empty();
    let change = change.with(extras);
    let exists = || service.topic_to_describe(cx, &name).is_ok();
    let created = if validate_only {
        check_change(service, cx, &change)
            .await
            .map(|topic| topic.filter(|_| !exists()).map(|topic| (None, topic)))
    } else {
        service::admin::change(service, cx, change, deadline())
            .await
            .map(|(applied, image)| {
                let topic = image.topics.get(&applied.topic).filter(|_| applied.created);
                topic.map(|topic| (Some(applied.topic), Arc::clone(topic)))
            })
    };
    let already = || {
        (
            Code::TopicAlreadyExists,
            format!("topic {name} already exists"),
        )
    };
    let created = created.map_err(|error| match error.code() {
        ProblemCode::TopicExists => already(),
        ProblemCode::ValidationFailed if exists() => already(),
        ProblemCode::UnknownBroker | ProblemCode::Conflict if is_assigned => {
            (Code::InvalidReplicaAssignment, message(&error))
        }
        _ => refused(&error),
    });
    created?.ok_or_else(already)
}

/// Deletes a topic. If `topic` identifies it by id, also sets `topic.name`.
async fn delete(service: &Service, cx: &Context, topic: &mut TopicRef) -> Result<(), Refused> {
    if topic.name.is_some() == topic.id.is_some() {
        return Err((
            Code::InvalidRequest,
            "specify either the topic's name or its id".to_owned(),
        ));
    }
    let unknown = if topic.id.is_some() {
        Code::UnknownTopicId
    } else {
        Code::UnknownTopicOrPartition
    };
    let refused = |error: ServiceError| match error.code() {
        ProblemCode::TopicNotFound => (unknown, message(&error)),
        _ => refused(&error),
    };
    if let Some(id) = topic.id {
        // If the lookup by id fails, replace the error's message. The original could reveal the
        // topic's name to an unauthorized caller.
        let found = service.topic_to_describe_by_id(cx, id).map_err(|error| {
            (
                refused(error).0,
                format!("cannot delete the topic with id {id}"),
            )
        });
        topic.name = Some(found?.name.to_string());
    }
    let name = changeable(topic.name.as_deref().unwrap_or_default())?;
    let change = Change::topic(name, None, TopicChange::Delete { if_empty: false });
    let change = change.with(Extras {
        only_id: topic.id,
        ..Extras::default()
    });
    service::admin::change(service, cx, change, deadline())
        .await
        .map(drop)
        .map_err(refused)
}

async fn alter(
    service: &Service,
    cx: &Context,
    (kind, name): (i8, &str),
    extras: Extras,
    validate_only: bool,
) -> Result<(), Refused> {
    if kind == OF_GROUP {
        return alter_group_configs(service, cx, name, extras, validate_only).await;
    }
    if kind != OF_TOPIC {
        // Accept requests that only delete broker settings. kafka-reassign-partitions removes the
        // brokers' throttles after every move, whether or not any were set.
        let changes_nothing =
            kind == OF_BROKER && extras.edits.values().all(|edit| *edit == Edit::Delete);
        let why = "only the settings of topics and groups can be changed through Kafka's protocol";
        return if changes_nothing {
            Ok(())
        } else {
            Err((Code::InvalidRequest, why.to_owned()))
        };
    }
    let change = TopicChange::Alter {
        settings: TopicPatch::default(),
        take_ownership: false,
    };
    let change = Change::topic(changeable(name)?, None, change).with(extras);
    let done = if validate_only {
        check_change(service, cx, &change).await.map(drop)
    } else {
        service::admin::change(service, cx, change, deadline())
            .await
            .map(drop)
    };
    done.map_err(|error| refused(&error))
}

/// Validates the name of a topic to change. Internal topics are reported as unknown, because they
/// are hidden from Kafka clients.
fn changeable(name: &str) -> Result<TopicName, Refused> {
    let valid = TopicName::try_from(name)
        .ok()
        .filter(|name| !name.is_internal());
    valid.ok_or_else(|| {
        (
            Code::UnknownTopicOrPartition,
            "there is no such topic".to_owned(),
        )
    })
}

fn refused(error: &ServiceError) -> Refused {
    let code = match (error.code(), error.0.status) {
        _ if error.code() == pubsub_core::wire::error::ProblemCode::QuotaExceeded => {
            Code::PolicyViolation
        }
        // The usual message suggests an HTTP request, which does not help a Kafka client.
        (ProblemCode::TopicNotFound, _) => {
            return (
                Code::UnknownTopicOrPartition,
                "there is no such topic".to_owned(),
            );
        }
        (ProblemCode::TooFewBrokers, _) => Code::InvalidReplicationFactor,
        // The rest of the request was validated earlier, so only the settings can be invalid.
        (ProblemCode::ValidationFailed, _) => Code::InvalidConfig,
        (ProblemCode::Conflict | ProblemCode::TopicReadOnly, _) => Code::PolicyViolation,
        (_, 401 | 403) => Code::TopicAuthorizationFailed,
        (_, 500..) => Code::RequestTimedOut,
        _ => Code::InvalidRequest,
    };
    (code, message(error))
}

/// Returns an error's message without the field locations, which refer to an HTTP request.
fn message(error: &ServiceError) -> String {
    match &error.0.detail {
        Detail::Fields(fields) => fields
            .iter()
            .map(|field| field.msg.as_str())
            .collect::<Vec<_>>()
            .join("; "),
        detail => detail.to_string(),
    }
}

fn deadline() -> Instant {
    Instant::now() + Duration::from_millis(PUBLISH_TIMEOUT_MS_DEFAULT)
}
