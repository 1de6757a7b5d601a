//! Administration of partitions and of the cluster. Any broker serves these requests.

mod cluster;
mod elections;
mod partitions;
mod reassignments;
mod records;
mod resources;

use super::{Begun, Conversation, millis, now};
use crate::service::admin::topic_to_manage;
use crate::service::context::Context;
use crate::service::error::{ServiceError, ServiceResult};
use crate::service::router::concurrency::concurrently;
use crate::service::topics::Topic;
use crate::service::{Service, admin};
use futures::future::BoxFuture;
use pubsub_core::control::image::{Image, PartitionEntry};
use pubsub_core::ids::BrokerId;
use pubsub_core::kafka::answers::OfTopic;
use pubsub_core::kafka::cluster::{CodedResult, acls, users};
use pubsub_core::kafka::codec::{Reader, Writer};
use pubsub_core::kafka::{Api, Code, HeadError};
use pubsub_core::peer::{Change, TopicChange};
use pubsub_core::wire::error::ProblemCode;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The lower and upper bounds of an admin request's timeout. The lower bound is needed because
/// clients send a timeout of 0 when they do not want to wait for a change to propagate. Those
/// clients still expect the result of the change.
const TIMEOUT_MIN: Duration = Duration::from_secs(5);
const TIMEOUT_MAX: Duration = Duration::from_secs(60);
/// The maximum number of topics that one request changes concurrently. The same limit applies to
/// the partitions of each topic.
const AT_ONCE: usize = 16;

/// An error code with its message.
type Refused = (Code, Arc<str>);

/// The context in which a decoded admin request runs.
struct Admin {
    service: Service,
    cx: Context,
    deadline: Instant,
}

impl Conversation {
    /// Decodes a Kafka request of the type `api` that administers partitions or the cluster, and
    /// starts processing it.
    pub(super) fn admin_request(
        &self,
        api: Api,
        request: &mut Reader<'_>,
        to: Writer,
        v: i16,
    ) -> Begun {
        match api {
            Api::CreatePartitions => self.create_partitions(request, to),
            Api::DeleteRecords => self.delete_records(request, to),
            Api::ElectLeaders => self.elect_leaders(request, to, v),
            Api::AlterPartitionReassignments => self.alter_reassignments(request, to),
            Api::ListPartitionReassignments => self.list_reassignments(request, to),
            Api::DescribeCluster => self.describe_cluster(request, to, v),
            Api::DescribeAcls => self.describe_acls(request, to),
            Api::CreateAcls | Api::DeleteAcls => {
                let changes = acls::read_changes(request)?;
                Ok(now(to, |to| acls::refuse_changes(to, api, &changes)))
            }
            Api::ListConfigResources => self.list_config_resources(request, to, v),
            Api::DescribeClientQuotas => Ok(now(to, users::no_quotas)),
            Api::DescribeUserScramCredentials => self.describe_scram_users(request, to),
            Api::AlterUserScramCredentials => {
                let names = users::read_altered(request)?;
                Ok(now(to, |to| users::refuse_changes(to, &names)))
            }
            _ => Err(HeadError::Unknown {
                api: api as i16,
                version: v,
            }
            .into()),
        }
    }

    fn admin(&self, timeout_ms: i32) -> Admin {
        let (service, cx) = self.caller();
        Admin {
            service,
            cx,
            deadline: Instant::now() + millis(timeout_ms, TIMEOUT_MAX).max(TIMEOUT_MIN),
        }
    }
}

/// A function that changes one existing partition.
type PartitionChange<T> =
    for<'a> fn(&'a Admin, &'a Topic, (u32, &'a PartitionEntry), T) -> BoxFuture<'a, CodedResult>;

impl Admin {
    /// Applies `change` to each listed partition separately, because the Kafka response has one
    /// result per partition. `action` is the operation's name in the audit log.
    async fn change_partitions<T: Send + 'static>(
        &self,
        topics: Vec<OfTopic<T>>,
        action: &'static str,
        change: PartitionChange<T>,
    ) -> Vec<OfTopic<CodedResult>> {
        let changes = topics.into_iter().map(|(name, partitions)| async move {
            let topic = &self.topic(&name, action).await;
            let changes = partitions.into_iter().map(|(index, wanted)| async move {
                let outcome = async {
                    let topic = topic.as_ref().map_err(Clone::clone)?;
                    let unknown = || {
                        (
                            Code::UnknownTopicOrPartition,
                            "the topic has no such partition".into(),
                        )
                    };
                    change(
                        self,
                        topic,
                        partition(topic, index).ok_or_else(unknown)?,
                        wanted,
                    )
                    .await
                };
                (index, outcome.await)
            });
            let outcomes = concurrently(AT_ONCE, changes).await;
            (name, outcomes)
        });
        concurrently(AT_ONCE, changes).await
    }

    async fn topic(&self, name: &str, action: &str) -> Result<Topic, Refused> {
        let topic = topic_to_manage(&self.service, &self.cx, name, action).await;
        topic.map_err(|error| refused(&error, Code::InvalidRequest))
    }

    /// Changes a topic, and returns a version of the cluster metadata that includes the change.
    async fn change(&self, topic: &Topic, change: TopicChange) -> ServiceResult<Arc<Image>> {
        let change = Change::topic(topic.name.clone(), None, change);
        Ok(
            admin::change(&self.service, &self.cx, change, self.deadline)
                .await?
                .1,
        )
    }
}

fn partition(topic: &Topic, index: i32) -> Option<(u32, &PartitionEntry)> {
    Some((
        u32::try_from(index).ok()?,
        topic.entry.partitions.get(usize::try_from(index).ok()?)?,
    ))
}

/// Returns the value of `select` for each partition that the caller may see, grouped by topic.
/// Partitions for which `select` returns `None` are omitted.
fn select_partitions<T>(
    cx: &Context,
    image: &Image,
    select: impl Fn(&PartitionEntry) -> Option<T>,
) -> Vec<OfTopic<T>> {
    let topics = cx.listed_topics(image, false).map(|(_, topic)| {
        let selected = (0..)
            .zip(&topic.partitions)
            .filter_map(|(index, entry)| Some((index, select(entry)?)));
        (topic.name.to_string(), selected.collect::<Vec<_>>())
    });
    topics
        .filter(|(_, partitions)| !partitions.is_empty())
        .collect()
}

fn broker_ids(numbers: &[i32]) -> Result<Vec<BrokerId>, Refused> {
    let ids: Result<_, _> = numbers
        .iter()
        .map(|number| u32::try_from(*number).map(BrokerId))
        .collect();
    ids.map_err(|_| {
        (
            Code::InvalidReplicaAssignment,
            "a broker id is negative".into(),
        )
    })
}

/// Returns the Kafka error code and message for a failed change. `invalid` is the code that this
/// API uses for a change that cannot be made as requested.
fn refused(error: &ServiceError, invalid: Code) -> Refused {
    let code = match (error.code(), error.0.status) {
        (ProblemCode::TooFewBrokers, _) => Code::InvalidReplicationFactor,
        _ if error.code() == ProblemCode::QuotaExceeded => Code::PolicyViolation,
        (_, 401 | 403) => Code::TopicAuthorizationFailed,
        (_, 404) => Code::UnknownTopicOrPartition,
        (_, 503 | 504) => Code::RequestTimedOut,
        (_, 500..) => Code::UnknownServerError,
        _ => invalid,
    };
    (code, error.0.detail.to_string().into())
}
