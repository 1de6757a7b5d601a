//! Describing share groups, and the requests about their offsets and settings.

use super::super::super::{Begun, Conversation, deferred, topic_code};
use super::super::member_code;
use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::ServiceError;
use crate::service::groups::members::share::describe_share_group;
use crate::service::queue::share::admin::{
    configure_share_group, delete_share_queues, reset_share_group, share_configuration,
    share_offsets, topic_to_reset,
};
use pubsub_core::control::Extras;
use pubsub_core::ids::{GroupId, Offset, TopicId, TopicPartition};
use pubsub_core::kafka::Code;
use pubsub_core::kafka::admin::configs::{Config, Refused, group};
use pubsub_core::kafka::codec::{Reader, Writer};
use pubsub_core::kafka::groups::describe;
use pubsub_core::kafka::groups::share::admin::{
    self, Described, Named, OfGroup, OfTopic, Progress,
};
use pubsub_core::wire::error::ProblemCode;
use std::collections::BTreeMap;

impl Conversation {
    pub(in crate::kafka::groups) fn describe_share_groups(
        &self,
        request: &mut Reader<'_>,
        mut to: Writer,
    ) -> Begun {
        let names = describe::names(request)?;
        let (service, cx) = self.caller();
        Ok(deferred(async move {
            let mut all = Vec::new();
            for name in names {
                let result = described(&service, &cx, &name).await;
                all.push((name, result));
            }
            admin::described(&mut to, &all);
            to
        }))
    }

    pub(in crate::kafka::groups) fn describe_share_offsets(
        &self,
        request: &mut Reader<'_>,
        mut to: Writer,
        v: i16,
    ) -> Begun {
        let groups = admin::describe_offsets(request)?;
        let (service, cx) = self.caller();
        Ok(deferred(async move {
            let mut all = Vec::new();
            for (name, wanted) in groups {
                let result = offsets(&service, &cx, &name, wanted).await;
                all.push((name, result));
            }
            admin::offsets(&mut to, v, &all);
            to
        }))
    }

    pub(in crate::kafka::groups) fn alter_share_offsets(
        &self,
        request: &mut Reader<'_>,
        mut to: Writer,
    ) -> Begun {
        let (name, topics) = admin::alter_offsets(request)?;
        let (service, cx) = self.caller();
        Ok(deferred(async move {
            let result = altered(&service, &cx, &name, topics).await;
            admin::altered(&mut to, &result);
            to
        }))
    }

    pub(in crate::kafka::groups) fn delete_share_offsets(
        &self,
        request: &mut Reader<'_>,
        mut to: Writer,
    ) -> Begun {
        let (name, topics) = admin::delete_offsets(request)?;
        let (service, cx) = self.caller();
        Ok(deferred(async move {
            let result = deleted(&service, &cx, &name, topics).await;
            admin::deleted(&mut to, &result);
            to
        }))
    }
}

async fn described(service: &Service, cx: &Context, name: &str) -> Result<Described, Code> {
    let group = describe_share_group(service, cx, name).await;
    let group = group.map_err(|refused| member_code(&refused))?;

    let mut topics = BTreeMap::new();
    for name in group.members.iter().flat_map(|it| &it.subscription.names) {
        if let Ok(topic) = service.topic_to_describe(cx, name) {
            topics.insert(name.clone(), (topic.id, topic.partitions()));
        }
    }
    Ok(Described { group, topics })
}

async fn offsets(
    service: &Service,
    cx: &Context,
    name: &str,
    wanted: Option<Named<()>>,
) -> OfGroup<Vec<(i32, Progress)>> {
    let known = share_offsets(service, cx, &group_id(name)?).await;
    let known = known.map_err(|error| group_code(&error))?;
    let wanted = wanted.unwrap_or_else(|| named(service, cx, known.keys()));

    let mut all = Vec::new();
    for (name, partitions) in wanted {
        // As in Kafka, a topic that does not exist merely has no offsets.
        let (id, code) = match service.topic_to_describe(cx, &name) {
            Ok(topic) => (Some(topic.id), Code::None),
            Err(error) if error.code() == ProblemCode::TopicNotFound => (None, Code::None),
            Err(error) => (None, topic_code(&error)),
        };
        let progress = |(index, ()): (i32, ())| {
            let partition = index.cast_unsigned();
            let found = id.and_then(|topic| known.get(&TopicPartition { topic, partition }));
            let (start, lag) = found.copied().unzip();
            let lag = lag.flatten();
            (index, Progress { code, start, lag })
        };
        let result = partitions.into_iter().map(progress).collect();
        all.push(OfTopic { name, id, result });
    }
    Ok(all)
}

/// Groups partitions by the names of their topics.
fn named<'a>(
    service: &Service,
    cx: &Context,
    partitions: impl Iterator<Item = &'a TopicPartition>,
) -> Named<()> {
    let mut by_id: BTreeMap<TopicId, Vec<(i32, ())>> = BTreeMap::new();
    for at in partitions {
        let own = by_id.entry(at.topic).or_default();
        own.push((at.partition.cast_signed(), ()));
    }

    let found = by_id.into_iter().filter_map(|(id, partitions)| {
        let topic = service.topic_to_describe_by_id(cx, id).ok()?;
        Some((topic.name.to_string(), partitions))
    });
    found.collect()
}

async fn altered(
    service: &Service,
    cx: &Context,
    name: &str,
    topics: Named<i64>,
) -> OfGroup<Vec<(i32, Code)>> {
    let group = group_id(name)?;
    let mut all = Vec::new();
    let mut starts = Vec::new();
    for (name, partitions) in topics {
        let topic = topic_to_reset(service, cx, &name);
        let mut own = Vec::new();
        let mut result = Vec::new();
        for (index, start) in partitions {
            let partition = index.cast_unsigned();
            let code = match &topic {
                Err(error) => topic_code(error),
                Ok(topic) if partition >= topic.partitions() => Code::UnknownTopicOrPartition,
                Ok(_) => {
                    own.push((partition, Offset::try_from(start).unwrap_or(0)));
                    Code::None
                }
            };
            result.push((index, code));
        }

        let id = topic.as_ref().ok().map(|topic| topic.id);
        all.push(OfTopic { name, id, result });
        if let Ok(topic) = topic
            && !own.is_empty()
        {
            starts.push((topic, own));
        }
    }

    let reset = reset_share_group(service, cx, &group, &starts).await;
    reset.map(|()| all).map_err(|error| group_code(&error))
}

async fn deleted(service: &Service, cx: &Context, name: &str, names: Vec<String>) -> OfGroup<Code> {
    let group = group_id(name)?;
    let mut all = Vec::new();
    let mut topics = Vec::new();
    for name in names {
        let topic = topic_to_reset(service, cx, &name);
        all.push(OfTopic {
            name,
            id: topic.as_ref().ok().map(|topic| topic.id),
            result: topic.as_ref().err().map_or(Code::None, topic_code),
        });
        topics.extend(topic);
    }

    let deletion = delete_share_queues(service, cx, &group, &topics).await;
    deletion.map(|()| all).map_err(|error| group_code(&error))
}

/// Returns the settings of a group. A caller that may not see the group gets none.
pub(in crate::kafka) async fn group_configs(
    service: &Service,
    cx: &Context,
    name: &str,
) -> Result<Vec<Config>, Refused> {
    let Ok(id) = GroupId::try_from(name) else {
        return Ok(Vec::new());
    };
    match share_configuration(service, cx, &id).await {
        Ok(stored) => Ok(group::describe(&stored)),
        Err(error) if error.code() == ProblemCode::Forbidden => Ok(Vec::new()),
        Err(error) => Err(with_message(&error)),
    }
}

/// Changes the settings of a group.
pub(in crate::kafka) async fn alter_group_configs(
    service: &Service,
    cx: &Context,
    name: &str,
    extras: Extras,
    validate_only: bool,
) -> Result<(), Refused> {
    let id = GroupId::try_from(name).map_err(|error| (Code::InvalidRequest, error.to_string()))?;
    let change = group::change(&extras)?;
    let configured = configure_share_group(service, cx, &id, change, validate_only);
    configured
        .await
        .map_err(|error| match with_message(&error) {
            (_, message) if error.0.status == 422 => (Code::InvalidConfig, message),
            refused => refused,
        })
}

fn group_id(name: &str) -> Result<GroupId, Code> {
    GroupId::try_from(name).map_err(|_| Code::InvalidGroupId)
}

fn with_message(error: &ServiceError) -> Refused {
    (group_code(error), error.0.detail.to_string())
}

fn group_code(error: &ServiceError) -> Code {
    match error.code() {
        ProblemCode::Forbidden => Code::GroupAuthorizationFailed,
        // A conflict means that the group is a consumer group.
        ProblemCode::GroupNotFound | ProblemCode::Conflict => Code::GroupIdNotFound,
        ProblemCode::GroupNotEmpty => Code::NonEmptyGroup,
        ProblemCode::QuotaExceeded | ProblemCode::GroupBusy | ProblemCode::TopicReadOnly => {
            Code::PolicyViolation
        }
        _ => Code::CoordinatorNotAvailable,
    }
}
