//! Listing, describing and deleting groups.

use super::super::{Begun, Conversation, deferred};
use super::member_code;
use crate::service::Service;
use crate::service::context::Context;
use crate::service::groups::delete;
use crate::service::groups::members::admin;
use crate::service::groups::members::admin::group_state;
use pubsub_core::ids::GroupId;
use pubsub_core::kafka::codec::{Reader, Writer};
use pubsub_core::kafka::groups::describe::{self, Described, Filter};
use pubsub_core::kafka::{Api, Code};
use pubsub_core::wire::error::ProblemCode;

impl Conversation {
    /// Lists groups. A broker normally lists only the groups that it coordinates, and clients merge
    /// the lists of all brokers. The outside listener presents the cluster as a single broker, so
    /// it lists all groups of the cluster.
    pub(super) fn list_groups(&self, request: &mut Reader<'_>, mut to: Writer, v: i16) -> Begun {
        let filter = Filter::read(request, v)?;
        let all = self.kafka.outside.is_some();
        let (service, cx) = self.caller();
        Ok(deferred(async move {
            match admin::summaries(&service, &cx, all).await {
                Ok(groups) => filter.write(&mut to, v, Code::None, &groups),
                Err(_) => filter.write(&mut to, v, Code::CoordinatorLoadInProgress, &[]),
            }
            to
        }))
    }

    pub(super) fn describe_groups(
        &self,
        api: Api,
        request: &mut Reader<'_>,
        mut to: Writer,
        v: i16,
    ) -> Begun {
        let names = describe::names(request)?;
        let (service, cx) = self.caller();
        Ok(deferred(async move {
            let mut all = Vec::new();
            for name in names {
                let described = described(&service, &cx, &name).await;
                all.push((name, described));
            }
            let write = if api == Api::DescribeGroups {
                describe::classic
            } else {
                describe::consumer
            };
            write(&mut to, v, &all);
            to
        }))
    }

    pub(super) fn delete_groups(&self, request: &mut Reader<'_>, mut to: Writer) -> Begun {
        let names = describe::names(request)?;
        let (service, cx) = self.caller();
        Ok(deferred(async move {
            let mut all = Vec::new();
            for name in names {
                let code = deleted(&service, &cx, &name).await;
                all.push((name, code));
            }
            describe::deleted(&mut to, &all);
            to
        }))
    }
}

async fn described(service: &Service, cx: &Context, name: &str) -> Result<Described, Code> {
    let (group, image) = group_state(service, cx, name, true)
        .await
        .map_err(|refused| member_code(&refused))?;
    let group = group.ok_or(Code::GroupIdNotFound)?;
    let ids = group.members.iter().flat_map(|member| {
        let joined = member.details.iter().flat_map(|details| &details.topics);
        joined.chain(member.assigned.iter().map(|(topic, _)| topic))
    });
    let topics = ids
        .filter_map(|id| Some((*id, image.topics.get(id)?.name.to_string())))
        .collect();
    Ok(Described { group, topics })
}

async fn deleted(service: &Service, cx: &Context, name: &str) -> Code {
    let Ok(group) = GroupId::try_from(name) else {
        return Code::InvalidGroupId;
    };
    let Err(error) = delete(service, cx, &group).await else {
        return Code::None;
    };
    match (error.code(), error.0.status) {
        (ProblemCode::GroupNotFound, _) => Code::GroupIdNotFound,
        (ProblemCode::GroupNotEmpty, _) => Code::NonEmptyGroup,
        (_, 401 | 403) => Code::GroupAuthorizationFailed,
        _ => Code::CoordinatorNotAvailable,
    }
}
