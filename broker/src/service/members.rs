//! Group members that keep a generation, and hear of a new assignment through their heartbeat, as Kafka's do. They retry by
//! themselves.

use crate::cluster::groups::coordinator;
use crate::cluster::groups::members::ask;
use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::ServiceError;
use pubsub_core::control::image::Image;
use pubsub_core::group::classic::{Assignment, MemberError, MemberId, Reply, Request, Subscribed};
use pubsub_core::group::coordinator::partition_of;
use pubsub_core::group::{GroupDescription, GroupError, GroupReply, GroupRequest, Reader};
use pubsub_core::ids::{BrokerId, ConsumerId, GroupId};
use pubsub_core::wire::error::ErrorCode;
use std::sync::Arc;

/// Why a member's request was refused.
#[derive(Clone, Debug)]
pub(crate) enum Refused {
    /// The caller may not use the group.
    Forbidden,
    /// No group can have this name.
    InvalidGroup,
    /// The caller may not read a topic, or it does not exist.
    Topic(ServiceError),
    Member(MemberError),
}

impl From<MemberError> for Refused {
    fn from(error: MemberError) -> Self {
        Self::Member(error)
    }
}

impl From<GroupError> for Refused {
    fn from(error: GroupError) -> Self {
        Self::Member(error.into())
    }
}

/// A member, as its requests name it.
pub(crate) struct Member {
    pub(crate) group: String,
    pub(crate) name: String,
    pub(crate) generation: i32,
}

impl Member {
    fn authorized(&self, cx: &Context) -> Result<MemberId, Refused> {
        cx.may_use_group(&self.group).map_err(|_| Refused::Forbidden)?;
        let id =
            GroupId::try_from(self.group.as_str()).ok().zip(ConsumerId::try_from(self.name.as_str()).ok());
        id.ok_or(MemberError::Unknown.into())
    }
}

impl Service {
    /// Returns the broker that coordinates a group.
    pub(crate) fn coordinator_of(&self, group: GroupId) -> Option<BrokerId> {
        coordinator(&*self.broker.image()?, partition_of(&Reader::Group(group)))
    }

    /// Joins the topics that exist, each with the partitions that the member still reads, and returns its new generation.
    pub(crate) async fn join(
        &self,
        cx: &Context,
        member: &Member,
        protocol: String,
        topics: Vec<(String, Vec<u32>)>,
        session_ms: u64,
    ) -> Result<i32, Refused> {
        let id = member.authorized(cx).map_err(|refused| match refused {
            Refused::Member(_) => Refused::InvalidGroup,
            forbidden => forbidden,
        })?;
        let mut subscribed = Vec::new();
        for (name, owned) in topics {
            match self.topic_to_read(cx, &name) {
                Ok(topic) => subscribed.push(Subscribed { name: topic.name, topic: topic.id, owned }),
                Err(error) if error.code() == ErrorCode::TopicNotFound => {}
                Err(error) if error.code() == ErrorCode::Unavailable => {
                    return Err(GroupError::Unavailable.into());
                }
                Err(error) => return Err(Refused::Topic(error)),
            }
        }
        match self
            .members
            .request(Request::Join { member: id, protocol, topics: subscribed, session_ms })
            .await?
        {
            Reply::Joined(generation) => Ok(generation),
            _ => Err(GroupError::Unavailable.into()),
        }
    }

    /// Returns a member's topics and partitions.
    pub(crate) async fn assignment(&self, cx: &Context, member: &Member) -> Result<Assignment, Refused> {
        let assignment = self.members.assignment(member.authorized(cx)?, member.generation).await?;
        may_keep(cx, &assignment).map(|()| assignment)
    }

    pub(crate) async fn heartbeat(&self, cx: &Context, member: &Member) -> Result<(), Refused> {
        let id = member.authorized(cx)?;
        if let Ok(assignment) = self.members.assignment(id.clone(), member.generation).await {
            may_keep(cx, &assignment)?;
        }
        self.members.request(Request::Heartbeat { member: id, generation: member.generation }).await?;
        Ok(())
    }

    pub(crate) async fn leave(&self, cx: &Context, group: &str, names: &[String]) -> Result<(), Refused> {
        cx.may_use_group(group).map_err(|_| Refused::Forbidden)?;
        for name in names {
            let member = Member { group: group.to_owned(), name: name.clone(), generation: -1 };
            self.members.request(Request::Leave { member: member.authorized(cx)? }).await?;
        }
        Ok(())
    }

    /// Commits the next offsets of partitions, and returns one result for each.
    pub(crate) async fn commit_all(
        &self,
        cx: &Context,
        member: &Member,
        offsets: &[(&str, u32, i64)],
    ) -> Result<Vec<Result<(), Refused>>, Refused> {
        let group = authorized_group(cx, &member.group)?;
        let (mut results, mut allowed) = (Vec::new(), Vec::new());
        for (name, partition, next) in offsets {
            let at = self.topic_to_read(cx, name).and_then(|topic| topic.partition(*partition));
            results.push(at.map(|at| allowed.push((at, *next))).map_err(Refused::Topic));
        }
        let consumer = ConsumerId::try_from(member.name.as_str()).ok();
        let commit = Request::Commit { group, consumer, generation: member.generation, offsets: allowed };
        let committed = match self.members.request(commit).await {
            Ok(Reply::Committed(committed)) => committed,
            _ => vec![Err(GroupError::Unknown); results.len()],
        };
        for (result, committed) in results.iter_mut().filter(|result| result.is_ok()).zip(committed) {
            *result = committed.map_err(Refused::from);
        }
        Ok(results)
    }

    /// Returns a group, if it exists, without the topics that the caller may not see; and an image that has the others.
    pub(crate) async fn group_state(
        &self,
        cx: &Context,
        group: &str,
    ) -> Result<(Option<GroupDescription>, Arc<Image>), Refused> {
        let group = authorized_group(cx, group)?;
        let image = self.broker.image().ok_or(GroupError::Unavailable)?;
        match ask(&self.broker, GroupRequest::Describe { group }).await {
            Ok(GroupReply::Described(mut described)) => {
                cx.hide_unseen(&mut described, &image);
                Ok((Some(described), image))
            }
            Err(GroupError::NotFound) => Ok((None, image)),
            Ok(_) => Err(GroupError::Unavailable.into()),
            Err(error) => Err(error.into()),
        }
    }
}

fn authorized_group(cx: &Context, group: &str) -> Result<GroupId, Refused> {
    cx.may_use_group(group).map_err(|_| Refused::Forbidden)?;
    GroupId::try_from(group).map_err(|_| Refused::InvalidGroup)
}

/// A member that lost a topic's grant joins again, and learns of it then.
fn may_keep(cx: &Context, assignment: &Assignment) -> Result<(), Refused> {
    let mut topics = assignment.topics.iter();
    topics
        .try_for_each(|(name, _)| cx.may_consume(name.as_str(), None))
        .map_err(|_| MemberError::Rejoin.into())
}
