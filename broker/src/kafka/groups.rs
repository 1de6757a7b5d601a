//! Consumer groups of Kafka clients. They share members, coordinators and offsets with all other
//! clients.

mod classic;
mod consumer;
mod describe;
pub(super) mod offsets;
pub(super) mod share;

pub(super) use classic::MemberState;

use super::{Begun, Conversation, now, topic_code};
use crate::service::groups::members;
use crate::service::groups::members::{Member, Refused};
use crate::service::transactions::{NOT_ENABLED, await_transactions};
use pubsub_core::group::GroupError;
use pubsub_core::group::classic::MemberError;
use pubsub_core::group::kafka::{Profile, printable};
use pubsub_core::ids::ConsumerId;
use pubsub_core::kafka::codec::{Reader, Writer};
use pubsub_core::kafka::groups::{self, FindCoordinator};
use pubsub_core::kafka::{Api, Code, HeadError};

pub(super) fn member_code(refused: &Refused) -> Code {
    match refused {
        Refused::Forbidden => Code::GroupAuthorizationFailed,
        Refused::ForbiddenTransaction => Code::TransactionalIdAuthorizationFailed,
        Refused::InvalidTransactionalId => Code::InvalidRequest,
        Refused::NotCoordinator => Code::NotCoordinator,
        Refused::InvalidGroup => Code::InvalidGroupId,
        Refused::Topic(error) if matches!(error.0.status, 401 | 503) => {
            Code::CoordinatorNotAvailable
        }
        Refused::Topic(error) => topic_code(error),
        Refused::MetadataTooLarge => Code::OffsetMetadataTooLarge,
        Refused::Pattern(_) => Code::InvalidRegularExpression,
        Refused::Subscribed => Code::GroupSubscribedToTopic,
        Refused::Member(MemberError::Unknown) => Code::UnknownMemberId,
        Refused::Member(MemberError::StaleGeneration) => Code::IllegalGeneration,
        Refused::Member(MemberError::Rejoin) => Code::RebalanceInProgress,
        Refused::Member(MemberError::Coordinator(error)) => code_of(error),
    }
}

fn outcome(result: Result<(), Refused>) -> Code {
    result.err().as_ref().map_or(Code::None, member_code)
}

fn code_of(error: &GroupError) -> Code {
    match error {
        GroupError::Busy | GroupError::Full => Code::GroupMaxSizeReached,
        GroupError::Fenced | GroupError::Truncated | GroupError::Recreated => {
            Code::IllegalGeneration
        }
        GroupError::TakenOver => Code::FencedInstanceId,
        // Apache Kafka also returns `GroupIdNotFound` for a group of a different type.
        GroupError::NotFound | GroupError::ConsumerGroup => Code::GroupIdNotFound,
        GroupError::NotEmpty => Code::NonEmptyGroup,
        GroupError::UnknownMember | GroupError::ConsumerRequired => Code::UnknownMemberId,
        GroupError::Rebalancing => Code::RebalanceInProgress,
        GroupError::StaleEpoch => Code::StaleMemberEpoch,
        GroupError::InstanceInUse => Code::UnreleasedInstanceId,
        GroupError::Polls
        | GroupError::Works
        | GroupError::ShareGroup
        | GroupError::NotPausable
        | GroupError::Paused
        | GroupError::ClientAssigned
        | GroupError::InconsistentProtocol => Code::InconsistentGroupProtocol,
        GroupError::Transaction { .. } => Code::InvalidTxnState,
        GroupError::QuotaExceeded { .. } | GroupError::ReadOnly => Code::PolicyViolation,
        // An overtaken commit was not stored. Only its client knows whether it meant to rewind.
        GroupError::Unavailable | GroupError::Unknown | GroupError::Overtaken => {
            Code::CoordinatorNotAvailable
        }
    }
}

pub(super) fn member(named: &groups::Member<'_>) -> Member {
    Member {
        group: named.group.to_owned(),
        name: named.member.to_owned(),
        generation: named.generation,
    }
}

impl Conversation {
    /// Begins handling a Kafka request about consumer groups, by passing it to the handler for
    /// `api`.
    pub(super) fn group_request(
        &self,
        api: Api,
        request: &mut Reader<'_>,
        to: Writer,
        v: i16,
    ) -> Begun {
        match api {
            Api::JoinGroup => self.join_group(request, to, v),
            Api::SyncGroup => self.sync_group(request, to, v),
            Api::Heartbeat => self.heartbeat(request, to, v),
            Api::LeaveGroup => self.leave_group(request, to, v),
            Api::ConsumerGroupHeartbeat => self.consumer_heartbeat(request, to, v),
            Api::ShareGroupHeartbeat => self.share_heartbeat(request, to),
            Api::ShareGroupDescribe => self.describe_share_groups(request, to),
            Api::DescribeShareGroupOffsets => self.describe_share_offsets(request, to, v),
            Api::AlterShareGroupOffsets => self.alter_share_offsets(request, to),
            Api::DeleteShareGroupOffsets => self.delete_share_offsets(request, to),
            Api::OffsetCommit => self.offset_commit(request, to, v),
            Api::OffsetFetch => self.offset_fetch(request, to, v),
            Api::OffsetDelete => self.offset_delete(request, to),
            Api::ListGroups => self.list_groups(request, to, v),
            Api::DescribeGroups | Api::ConsumerGroupDescribe => {
                self.describe_groups(api, request, to, v)
            }
            Api::DeleteGroups => self.delete_groups(request, to),
            _ => Err(HeadError::Unknown {
                api: api as i16,
                version: v,
            }
            .into()),
        }
    }

    fn profile(&self, id: ConsumerId, assignor: &str) -> Profile {
        let host = self
            .cx
            .via
            .map(|via| format!("/{}", via.from))
            .unwrap_or_default();
        Profile {
            id,
            client_id: printable(&self.client),
            host,
            assignor: assignor.to_owned(),
        }
    }

    pub(super) async fn find_coordinator(
        &mut self,
        request: &mut Reader<'_>,
        to: Writer,
        v: i16,
    ) -> Begun {
        const UNKNOWN: &str = "the address of the coordinator is not known yet; retry";
        let asked = FindCoordinator::read(request, v)?;
        let service = &self.kafka.service;
        let is_enabled = !asked.transactions || await_transactions(service).await;
        let nodes = self.nodes();
        let find = |key: &str| {
            let leader = members::find_coordinator(service, &self.cx, key, asked.transactions)
                .map_err(|refused| (member_code(&refused), refused.to_string()))?;
            // Any broker can serve a group's members, but the coordinator is preferred because it
            // need not forward requests.
            let any = || {
                leader
                    .and_then(|leader| nodes.get(&leader))
                    .or_else(|| nodes.get(&service.id))
            };
            let found = self
                .kafka
                .outside
                .as_ref()
                .or_else(any)
                .filter(|_| is_enabled);
            found.ok_or_else(|| {
                (
                    Code::CoordinatorNotAvailable,
                    if is_enabled { UNKNOWN } else { NOT_ENABLED }.to_owned(),
                )
            })
        };
        Ok(now(to, |to| asked.answer(to, v, find)))
    }
}
