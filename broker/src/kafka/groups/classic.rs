//! Kafka's classic group protocol.

use super::super::{Begun, Conversation, deferred, now};
use super::{member, member_code, outcome};
use crate::service::groups::members;
use crate::service::groups::members::rebalance::await_share;
use crate::service::groups::members::{Member, Refused, has_kafka_groups};
use pubsub_core::group::classic::MemberError;
use pubsub_core::group::kafka::{CONSUMER, Join, Opaque, new_member_id};
use pubsub_core::ids::ConsumerId;
use pubsub_core::kafka::Code;
use pubsub_core::kafka::codec::{Reader, Writer};
use pubsub_core::kafka::groups::{self, JoinGroup, SyncGroup};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use tokio::sync::RwLock;

/// The group membership state of a connection.
#[derive(Default)]
pub(in crate::kafka) struct MemberState {
    has_been_member: AtomicBool,
    /// The member id that was last issued on this connection. It is cleared when a join with that
    /// id succeeds.
    issued: Mutex<Option<ConsumerId>>,
    /// Heartbeats and commits share this fair lock, so that a later join can wait for them. The join
    /// may end the membership in which they were sent.
    pub(super) in_flight: RwLock<()>,
}

impl MemberState {
    fn issued(&self) -> std::sync::MutexGuard<'_, Option<ConsumerId>> {
        self.issued.lock().expect("no holder of this lock panics")
    }
}

impl Conversation {
    pub(super) fn join_group(&self, request: &mut Reader<'_>, mut to: Writer, v: i16) -> Begun {
        let asked = JoinGroup::read(request, v)?;
        let refuse =
            |to, code, member: &str| Ok(now(to, |to| groups::join_group(to, v, Err(code), member)));
        let Some((assignor, _)) = asked.protocols.first().filter(|_| !asked.kind.is_empty()) else {
            return refuse(to, Code::InconsistentGroupProtocol, asked.member);
        };
        let id = match asked.member {
            "" => new_member_id(&self.client, asked.instance, uuid::Uuid::new_v4()),
            given => given.try_into().ok(),
        };
        let Some(id) = id else {
            return refuse(
                to,
                if asked.member.is_empty() {
                    Code::InvalidRequest
                } else {
                    Code::UnknownMemberId
                },
                "",
            );
        };
        // Reject the first join with `MemberIdRequired`, which returns a member id and makes the
        // client join again with it. The client then keeps its id even if the response to the
        // second join is lost. JoinGroup versions below 4 do not support this error.
        if asked.member.is_empty() && asked.instance.is_none() && v >= 4 {
            *self.member.issued() = Some(id.clone());
            return refuse(to, Code::MemberIdRequired, id.as_str());
        }
        let protocols = asked
            .protocols
            .iter()
            .map(|(name, input)| ((*name).to_owned(), Opaque(input.to_vec().into())));
        let join = Join {
            is_new: asked.member.is_empty() || self.member.issued().as_ref() == Some(&id),
            profile: self.profile(id, assignor),
            kind: asked.kind.to_owned(),
            protocols: protocols.collect(),
            session_ms: asked.session_ms,
            rebalance_ms: asked.rebalance_ms,
            initial_delay_ms: self.kafka.initial_rebalance_delay_ms,
            topics: asked.subscription()?,
        };
        let (service, cx) = self.caller();
        let state = Arc::clone(&self.member);
        let group = asked.group.to_owned();
        let given = asked.member.to_owned();
        Ok(deferred(async move {
            drop(state.in_flight.write().await);
            let id = join.profile.id.clone();
            let kind = join.kind.clone();
            match members::join(&service, &cx, &group, join).await {
                Ok(joined) => {
                    state.issued().take_if(|issued| *issued == id);
                    groups::join_group(&mut to, v, Ok((&kind, &joined)), id.as_str());
                }
                Err(refused) => groups::join_group(&mut to, v, Err(member_code(&refused)), &given),
            }
            to
        }))
    }

    pub(super) fn sync_group(&self, request: &mut Reader<'_>, mut to: Writer, v: i16) -> Begun {
        let asked = SyncGroup::read(request, v)?;
        let shares = asked.shares.iter().map(|(member, bytes)| {
            let topics = groups::assigned_topics(bytes)
                .filter(|_| asked.kind.is_none_or(|kind| kind == CONSUMER));
            (
                (*member).to_owned(),
                Opaque(bytes.to_vec().into()),
                topics.unwrap_or_default(),
            )
        });
        let member = member(&asked.member);
        let shares = shares.collect();
        let (service, cx) = self.caller();
        let state = Arc::clone(&self.member);
        Ok(deferred(async move {
            let synced = match members::assignment(&service, &cx, &member).await {
                Ok(assignment) => {
                    let indices = |partitions: Vec<u32>| {
                        partitions.into_iter().map(u32::cast_signed).collect()
                    };
                    let topics = assignment
                        .topics
                        .into_iter()
                        .map(|(name, of)| (name.to_string(), indices(of)));
                    let share = Opaque(groups::assignment(&topics.collect::<Vec<_>>()));
                    Ok((CONSUMER.to_owned(), assignment.protocol, share))
                }
                Err(Refused::Member(MemberError::Unknown)) if has_kafka_groups(&service) => {
                    await_share(&service, &cx, &member, shares)
                        .await
                        .map_err(Refused::rejoin_if_assigned_to)
                }
                Err(refused) => Err(refused),
            };
            state
                .has_been_member
                .fetch_or(synced.is_ok(), Ordering::Relaxed);
            groups::sync_group(&mut to, v, synced.map_err(|refused| member_code(&refused)));
            to
        }))
    }

    pub(super) fn heartbeat(&self, request: &mut Reader<'_>, mut to: Writer, v: i16) -> Begun {
        let member = member(&groups::Member::read(request)?);
        let (service, cx) = self.caller();
        let state = Arc::clone(&self.member);
        Ok(deferred(async move {
            let _in_flight = state.in_flight.read().await;
            let code = match outcome(members::heartbeat(&service, &cx, &member).await) {
                // librdkafka ignores an authorization error in a heartbeat response, and keeps
                // reading until its session ends. Return `UnknownMemberId` instead, which makes the
                // client release its partitions. The client then gets the authorization error when
                // it tries to rejoin.
                Code::GroupAuthorizationFailed
                    if state.has_been_member.swap(false, Ordering::Relaxed) =>
                {
                    Code::UnknownMemberId
                }
                code => code,
            };
            state
                .has_been_member
                .fetch_or(code == Code::None, Ordering::Relaxed);
            groups::heartbeat(&mut to, v, code);
            to
        }))
    }

    pub(super) fn leave_group(&self, request: &mut Reader<'_>, mut to: Writer, v: i16) -> Begun {
        let (group, members) = groups::leave_group(request, v)?;
        let (service, cx) = self.caller();
        let group = group.to_owned();
        Ok(deferred(async move {
            let mut left = Vec::new();
            let mut code = Code::None;
            for (id, instance) in members {
                let name = instance
                    .clone()
                    .filter(|_| id.is_empty())
                    .unwrap_or_else(|| id.clone());
                let member = Member {
                    group: group.clone(),
                    name,
                    generation: -1,
                };
                match outcome(members::leave(&service, &cx, &member).await) {
                    own @ (Code::None | Code::UnknownMemberId | Code::FencedInstanceId) => {
                        left.push((id, instance, own))
                    }
                    of_group => {
                        code = of_group;
                        left = Vec::new();
                        break;
                    }
                }
            }
            groups::left(&mut to, v, code, &left);
            to
        }))
    }
}
