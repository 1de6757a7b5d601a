//! Consumer groups of Kafka's clients: the same members, coordinators and positions as everybody else's.
//!
//! In Kafka one member shares the partitions out, and all stop and join again when something changes. Here nobody needs to: the
//! coordinator says what each may read, and whose share has changed is told to join again by the answer to its heartbeat.

use super::produce::NO_TRANSACTIONS;
use super::{Begun, Conversation, deferred, now, topic_code};
use crate::service::Service;
use crate::service::context::Context;
use crate::service::members::{Member, Refused};
use futures::future::join_all;
use pubsub_core::group::GroupError;
use pubsub_core::group::classic::{Assignment, MemberError};
use pubsub_core::ids::GroupId;
use pubsub_core::kafka::codec::{Reader, Writer};
use pubsub_core::kafka::groups::{self, FindCoordinator, JoinGroup, Places, Positions};
use pubsub_core::kafka::{Api, Code, HeadError};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Groups of one `OffsetFetch` request that are looked up at a time.
const LOOKUPS_MAX: usize = 32;

pub(super) fn member_code(refused: Refused) -> Code {
    match refused {
        Refused::Forbidden => Code::GroupAuthorizationFailed,
        Refused::InvalidGroup => Code::InvalidGroupId,
        Refused::Topic(error) if error.0.status == 503 => Code::CoordinatorNotAvailable,
        Refused::Topic(error) => topic_code(&error),
        Refused::Member(MemberError::Unknown) => Code::UnknownMemberId,
        Refused::Member(MemberError::StaleGeneration) => Code::IllegalGeneration,
        Refused::Member(MemberError::Rejoin) => Code::RebalanceInProgress,
        Refused::Member(MemberError::Coordinator(error)) => code_of(&error),
    }
}

fn outcome(result: Result<(), Refused>) -> Code {
    result.err().map_or(Code::None, member_code)
}

fn code_of(error: &GroupError) -> Code {
    match error {
        GroupError::Busy | GroupError::Full => Code::GroupMaxSizeReached,
        GroupError::Fenced => Code::IllegalGeneration,
        GroupError::TakenOver => Code::FencedInstanceId,
        GroupError::Overtaken => Code::None,
        GroupError::NotFound | GroupError::NotEmpty | GroupError::ConsumerRequired => Code::UnknownMemberId,
        // As a group of another kind is refused by Kafka.
        GroupError::Polls | GroupError::Works => Code::InconsistentGroupProtocol,
        GroupError::Unavailable | GroupError::Unknown => Code::CoordinatorNotAvailable,
    }
}

impl Conversation {
    /// Begins one of this module's requests.
    pub(super) fn group_request(&self, api: Api, request: &mut Reader<'_>, to: Writer, v: i16) -> Begun {
        match api {
            Api::FindCoordinator => self.find_coordinator(request, to, v),
            Api::JoinGroup => self.join_group(request, to, v),
            Api::SyncGroup => self.sync_group(request, to, v),
            Api::Heartbeat => self.heartbeat(request, to, v),
            Api::LeaveGroup => self.leave_group(request, to, v),
            Api::OffsetCommit => self.offset_commit(request, to, v),
            Api::OffsetFetch => self.offset_fetch(request, to, v),

            _ => Err(HeadError::Unknown { api: api as i16, version: v }.into()),
        }
    }

    pub(super) fn heartbeat(&self, request: &mut Reader<'_>, mut to: Writer, v: i16) -> Begun {
        let member = member(&groups::Member::read(request)?);
        let ((service, cx), is_member) = (self.caller(), Arc::clone(&self.is_member));
        Ok(deferred(async move {
            let code = match outcome(service.heartbeat(&cx, &member).await) {
                // librdkafka ignores that error here, and reads on until its session ends. After this one it gives its
                // partitions up, and is refused when it joins again.
                Code::GroupAuthorizationFailed if is_member.swap(false, Ordering::Relaxed) => {
                    Code::UnknownMemberId
                }
                code => code,
            };
            is_member.fetch_or(code == Code::None, Ordering::Relaxed);
            groups::heartbeat(&mut to, v, code);
            to
        }))
    }

    pub(super) fn sync_group(&self, request: &mut Reader<'_>, mut to: Writer, v: i16) -> Begun {
        let member = member(&groups::Member::read(request)?);
        let ((service, cx), is_member) = (self.caller(), Arc::clone(&self.is_member));
        Ok(deferred(async move {
            let assignment = service.assignment(&cx, &member).await;
            is_member.fetch_or(assignment.is_ok(), Ordering::Relaxed);
            match assignment.map_err(member_code) {
                Ok(it) => groups::sync_group(&mut to, v, Code::None, &it.protocol, &assigned(&it)),
                Err(code) => groups::sync_group(&mut to, v, code, "", &[]),
            }
            to
        }))
    }

    pub(super) fn leave_group(&self, request: &mut Reader<'_>, mut to: Writer, v: i16) -> Begun {
        let (group, members) = groups::leave_group(request, v)?;
        let members: Vec<String> = members.into_iter().map(str::to_owned).collect();
        let ((service, cx), group) = (self.caller(), group.to_owned());
        Ok(deferred(async move {
            let code = outcome(service.leave(&cx, &group, &members).await);
            let members: Vec<&str> = members.iter().map(String::as_str).collect();
            groups::left(&mut to, v, code, &members);
            to
        }))
    }

    pub(super) fn offset_commit(&self, request: &mut Reader<'_>, mut to: Writer, v: i16) -> Begun {
        let (whose, places) = groups::offset_commit(request, v)?;
        let ((service, cx), member) = (self.caller(), member(&whose));
        Ok(deferred(async move {
            groups::committed(&mut to, v, &commit(&service, &cx, &member, &places).await);
            to
        }))
    }

    pub(super) fn offset_fetch(&self, request: &mut Reader<'_>, mut to: Writer, v: i16) -> Begun {
        let wanted: Vec<_> = groups::offset_fetch(request, v)?.into_iter().map(owned).collect();
        let (service, cx) = self.caller();
        Ok(deferred(async move {
            groups::positions(&mut to, v, &all_positions(&service, &cx, wanted).await);
            to
        }))
    }

    pub(super) fn find_coordinator(&self, request: &mut Reader<'_>, to: Writer, v: i16) -> Begun {
        let asked = FindCoordinator::read(request, v)?;
        if asked.transactions {
            let refusal = (Code::TransactionalIdAuthorizationFailed, NO_TRANSACTIONS);
            return Ok(now(to, |to| asked.answer(to, v, Err(refusal))));
        }
        let nodes = self.nodes();
        let group = asked.keys.first().and_then(|key| GroupId::try_from(*key).ok());
        let leader = group.and_then(|group| self.kafka.service.coordinator_of(group));
        // Any broker will do; the one that coordinates has no way to go.
        let any =
            || leader.and_then(|leader| nodes.get(&leader)).or_else(|| nodes.get(&self.kafka.service.id));
        let found = self.kafka.outside.as_ref().or_else(any);
        let unknown = "the address of the group coordinator is not known yet; retry";
        Ok(now(to, |to| asked.answer(to, v, found.ok_or((Code::CoordinatorNotAvailable, unknown)))))
    }

    pub(super) fn join_group(&self, request: &mut Reader<'_>, mut to: Writer, v: i16) -> Begun {
        let asked = JoinGroup::read(request, v)?;
        let named = asked.instance.unwrap_or(asked.member).to_owned();
        if named.is_empty() {
            // The client keeps this name, also when its first answer gets lost.
            let name = format!("{}-{}", self.client, uuid::Uuid::new_v4());
            return Ok(now(to, |to| groups::join_group(to, v, Err(Code::MemberIdRequired), "", &name)));
        }
        let Some((protocol, subscription)) = asked.subscription()? else {
            return Ok(now(to, |to| {
                groups::join_group(to, v, Err(Code::InconsistentGroupProtocol), "", &named)
            }));
        };
        let owned = |name| subscription.owned.get(name).cloned().unwrap_or_default();
        let topics = subscription.topics.iter().map(|name| ((*name).to_owned(), owned(name))).collect();
        let (service, cx) = self.caller();
        let (protocol, session_ms) = (protocol.to_owned(), asked.session_ms);
        let member = Member { group: asked.group.to_owned(), name: named, generation: -1 };
        Ok(deferred(async move {
            let joined = service.join(&cx, &member, protocol.clone(), topics, session_ms).await;
            groups::join_group(&mut to, v, joined.map_err(member_code), &protocol, &member.name);
            to
        }))
    }
}

fn member(named: &groups::Member<'_>) -> Member {
    Member { group: named.group.to_owned(), name: named.member.to_owned(), generation: named.generation }
}

/// Whose positions, and of which partitions of which topics.
type Asked = (String, Option<Vec<(String, Vec<i32>)>>);

fn owned((group, topics): groups::Wanted<'_>) -> Asked {
    let topics = topics.map(|all| all.into_iter().map(|(name, of)| (name.to_owned(), of)).collect());
    (group.to_owned(), topics)
}

fn assigned(assignment: &Assignment) -> groups::Assigned {
    let numbers = |partitions: &[u32]| partitions.iter().map(|partition| partition.cast_signed()).collect();
    assignment.topics.iter().map(|(name, partitions)| (name.to_string(), numbers(partitions))).collect()
}

async fn commit(service: &Service, cx: &Context, member: &Member, places: &Places<i64>) -> Places<Code> {
    let mut offsets = Vec::new();
    for (name, partitions) in places {
        offsets.extend(partitions.iter().map(|(index, next)| (name.as_str(), index.cast_unsigned(), *next)));
    }
    let codes = match service.commit_all(cx, member, &offsets).await {
        Ok(results) => results.into_iter().map(outcome).collect(),
        Err(Refused::InvalidGroup) => vec![Code::UnknownTopicOrPartition; offsets.len()],
        Err(refused) => vec![member_code(refused); offsets.len()],
    };
    let mut codes = codes.into_iter();
    let of_topic = |(name, partitions): &(String, Vec<(i32, i64)>)| {
        (name.clone(), partitions.iter().map(|(index, _)| *index).zip(&mut codes).collect())
    };
    places.iter().map(of_topic).collect()
}

async fn all_positions(service: &Service, cx: &Context, wanted: Vec<Asked>) -> Vec<Positions> {
    let (mut all, mut wanted) = (Vec::new(), wanted.into_iter());
    while wanted.len() > 0 {
        let some = wanted.by_ref().take(LOOKUPS_MAX).map(|asked| positions(service, cx, asked));
        all.extend(join_all(some).await);
    }
    all
}

async fn positions(service: &Service, cx: &Context, (group, wanted): Asked) -> Positions {
    // Version 1 has no error code for the group, and a missing partition would read as "no offset".
    let refused = |code| {
        let failed = |indices: &[i32]| indices.iter().map(|index| (*index, Err(code))).collect();
        let topics = wanted.iter().flatten().map(|(name, indices)| (name.clone(), failed(indices)));
        Positions { group: group.clone(), code, topics: topics.collect() }
    };
    let (committed, image) = match service.group_state(cx, &group).await {
        Ok((described, image)) => (described.map(|described| described.committed).unwrap_or_default(), image),
        Err(error) => return refused(member_code(error)),
    };
    let mut known: BTreeMap<String, BTreeMap<i32, i64>> = BTreeMap::new();
    for (topic, partition, finished) in committed {
        if let (Some(entry), Ok(index)) = (image.topics.get(&topic), i32::try_from(partition)) {
            known.entry(entry.name.to_string()).or_default().insert(index, finished + 1);
        }
    }
    let topics = match wanted {
        None => known
            .into_iter()
            .map(|(name, of)| (name, of.into_iter().map(|(index, next)| (index, Ok(next))).collect()))
            .collect(),
        Some(wanted) => {
            let of = |name: &str, index: i32| known.get(name).and_then(|all| all.get(&index)).copied();
            let topic = |(name, indices): (String, Vec<i32>)| {
                // A topic that does not exist has no offsets.
                let seen = match service.topic_to_describe(cx, &name).map_err(|error| topic_code(&error)) {
                    Ok(_) | Err(Code::UnknownTopicOrPartition) => Ok(()),
                    Err(code) => Err(code),
                };
                let next = |index| (index, seen.map(|()| of(&name, index).unwrap_or(-1)));
                let of = indices.into_iter().map(next).collect();
                (name, of)
            };
            wanted.into_iter().map(topic).collect()
        }
    };
    Positions { group, code: Code::None, topics }
}
