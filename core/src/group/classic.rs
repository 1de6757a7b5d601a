//! One broker's view of the members that use Kafka's classic group protocol, in groups whose
//! partitions the coordinator assigns.
//!
//! Such a member joins all its topics at once, has one generation, and learns of changes only by
//! rejoining. The coordinator, in contrast, keeps a separate membership for each topic, and assigns
//! the partitions. This state machine translates between the two models.
//!
//! The state is not replicated. If a member contacts a broker that does not know it, the broker
//! makes the member rejoin. The member keeps its partitions in that case.

use super::kafka::{Annotation, Profile, split};
use super::requests::JOINED;
use super::transactions::InTransaction;
use super::{CommitOffset, GroupError, GroupReply, GroupRequest, Held, JoinTopic, Reader};
use crate::Mono;
use crate::control::Ticket;
use crate::control::image::Tenants;
use crate::ids::{ConsumerId, GroupId, TopicId, TopicName, TopicPartition};
use crate::limits::GROUP_SESSION_MS_MAX;
use crate::pool;
use std::collections::{BTreeMap, BTreeSet};

/// The minimum time for which an inactive member is remembered, in milliseconds.
const REMEMBERED_MS_MIN: u64 = 60_000;
/// The maximum number of group members that a broker remembers. See [`Members::make_room`].
const MEMBERS_MAX: usize = 50_000;
/// The number of members that remain after an eviction. Choosing them takes a pass over all
/// members, so one eviction makes room for many joins.
const MEMBERS_KEPT: usize = MEMBERS_MAX - MEMBERS_MAX / 100;

/// A member's group and id. The coordinator identifies a static member by the instance id that is
/// embedded in the member id. See [`split`].
pub type MemberId = (GroupId, ConsumerId);

/// A topic that a joining member subscribes to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subscribed {
    pub name: TopicName,
    pub topic: TopicId,
    /// The partitions that the member keeps reading while it joins.
    pub owned: Vec<u32>,
}

/// The optional parts of a join.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// Whether the member id was generated for this join, which means that the client process is
    /// new. A static member's process may replace another process with the same instance id only if
    /// it is new.
    pub is_new: bool,
    /// How long the member may take to rejoin after a rebalance is signalled, in milliseconds.
    pub rebalance_ms: Option<u64>,
    /// Subscribed topics that do not exist.
    pub missing: Vec<TopicName>,
    /// The details of the member's client, to pass to the coordinator. `None` until the cluster has
    /// enabled `Feature::KafkaGroups`, because older coordinators cannot store them.
    pub profile: Option<Profile>,
}

/// A request from a member.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Request {
    /// Joins these topics, and leaves all others.
    Join {
        member: MemberId,
        /// The name of the member's assignor, which the response must echo.
        protocol: String,
        /// The subscribed topics, without duplicates.
        topics: Vec<Subscribed>,
        /// The session timeout, in milliseconds.
        session_ms: u64,
        options: Options,
    },
    /// Renews the member's session in each of its topics. Fails with [`MemberError::Rejoin`] if the
    /// member's assignment must change.
    Heartbeat {
        member: MemberId,
        /// The generation of the member's last join.
        generation: i32,
    },
    /// Leaves all topics.
    Leave { member: MemberId },
    /// Commits offsets.
    Commit {
        group: GroupId,
        /// The member; `None` for a client that only stores offsets in the group.
        consumer: Option<ConsumerId>,
        /// The generation in which the member read the records. Negative if the client is not a
        /// member.
        generation: i32,
        /// The next offset to read in each partition.
        offsets: Vec<(TopicPartition, i64)>,
        /// For each offset, the metadata and leader epoch that the client stores with it. Empty
        /// until the cluster has enabled `Feature::KafkaGroups`, because older coordinators cannot
        /// store these annotations.
        annotations: Vec<Annotation>,
        /// The transaction that the offsets belong to, if any. The offsets stay pending until the
        /// transaction's marker commits or aborts them.
        transaction: Option<InTransaction>,
    },
}

/// The result of a request that succeeded.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Reply {
    /// The response to `Join`: the member's generation.
    Joined(i32),
    /// The response to `Commit`: the result for each partition, in the order of the request.
    Committed(Vec<Result<(), GroupError>>),
    /// The response to `Heartbeat` and `Leave`.
    Done,
}

/// Why a member's request failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MemberError {
    /// The member is no longer in the group, and has lost its partitions.
    #[error("the member is not in the group")]
    Unknown,
    /// The request names an outdated generation, because the member has joined again since then.
    #[error("the generation id in the request is not the member's current generation id")]
    StaleGeneration,
    /// The member must join again to learn its partitions.
    #[error("the member must join the group again")]
    Rejoin,
    /// The coordinator rejected the request or was unreachable.
    #[error(transparent)]
    Coordinator(#[from] GroupError),
}

/// The partitions of a member in one generation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Assignment {
    /// The assignor name from the member's `Join`.
    pub protocol: String,
    /// Every subscribed topic that exists, with the partitions that are assigned to the member.
    pub topics: Vec<(TopicName, Vec<u32>)>,
    /// The subscribed topics that do not exist, from the member's [`Options`].
    pub missing: Vec<TopicName>,
    /// Whether the response to the join should be held, and the join repeated. Clients take their
    /// first assignment to be complete, and seek in it.
    pub is_waiting: bool,
}

/// Identifies one request to the coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Call {
    ticket: Ticket,
    index: usize,
}

/// An input to the state machine.
#[derive(Clone, Debug)]
pub enum Input {
    /// A member's request. It gets exactly one [`Action::Reply`].
    Request(Ticket, Request),
    /// The coordinator's response to an [`Action::Ask`], or the error if that request failed.
    Response(Call, Result<GroupReply, GroupError>),
}

/// An action that the state machine returns for the broker to perform.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(
    clippy::large_enum_variant,
    reason = "actions are performed at once, and most are requests"
)]
pub enum Action {
    /// Sends a request to the group's coordinator. An [`Input::Response`] must follow, also after a
    /// timeout.
    Ask(Call, GroupRequest),
    /// Responds to a member.
    Reply(Ticket, Result<Reply, MemberError>),
}

/// The state of the Kafka group members that joined through this broker with the classic protocol.
#[derive(Debug, Default)]
pub struct Members {
    members: BTreeMap<MemberId, Member>,
    expiries: BTreeSet<(Mono, MemberId)>,
    pending: BTreeMap<u64, Pending>,
}

#[derive(Debug)]
struct Member {
    /// The ticket of the member's latest join request. It is used to recognize heartbeats that
    /// began before that join, whose results are stale.
    joined_by: Ticket,
    /// The highest member epoch that the coordinator returned for any topic in the member's latest
    /// join.
    epoch: u64,
    protocol: String,
    shares: Vec<Share>,
    options: Options,
    /// The deadline for rejoining, if a rebalance is in progress.
    rejoin_by: Option<Mono>,
    /// See [`Assignment::is_waiting`].
    is_waiting: bool,
    remembered_ms: u64,
    expires: Mono,
}

/// A member's state in one of its subscribed topics, for which the coordinator keeps a separate
/// membership.
#[derive(Debug)]
struct Share {
    subscribed: Subscribed,
    epoch: u64,
    partitions: Vec<u32>,
}

/// A member's request that is waiting for responses from the coordinator.
#[derive(Debug)]
struct Pending {
    request: Request,
    /// For a heartbeat request, the value that [`Member::joined_by`] had when the heartbeat began.
    /// If the value has changed since, the member has rejoined and the heartbeat's result is stale.
    joined_by: Option<Ticket>,
    calls: Vec<GroupRequest>,
    results: BTreeMap<usize, Result<GroupReply, GroupError>>,
}

impl Members {
    /// Handles one input. `partitions` returns a topic's partition count, or `None` if the topic
    /// does not exist.
    pub fn step(
        &mut self,
        now: Mono,
        input: Input,
        partitions: impl Fn(TopicId) -> Option<u32>,
    ) -> Vec<Action> {
        self.expire(now);
        match input {
            Input::Request(ticket, request) => match self.calls(now, &request, partitions) {
                Ok(calls) => self.begin(now, ticket, request, calls),
                Err(error) => vec![Action::Reply(ticket, Err(error))],
            },
            Input::Response(call, result) => self.record(now, call, result).into_iter().collect(),
        }
    }

    /// Returns the partitions that a member was assigned when it joined.
    ///
    /// # Errors
    /// Returns [`MemberError::Unknown`] if this broker does not know the member, and
    /// [`MemberError::StaleGeneration`] if `generation` is not the member's current generation.
    pub fn assignment(
        &self,
        member: &MemberId,
        generation: i32,
    ) -> Result<Assignment, MemberError> {
        let member = self.members.get(member).ok_or(MemberError::Unknown)?;
        if member.generation() != generation {
            return Err(MemberError::StaleGeneration);
        }
        let topics = member
            .shares
            .iter()
            .map(|it| (it.subscribed.name.clone(), it.partitions.clone()));
        let protocol = member.protocol.clone();
        let missing = member.options.missing.clone();
        Ok(Assignment {
            protocol,
            topics: topics.collect(),
            missing,
            is_waiting: member.is_waiting,
        })
    }

    /// Returns the requests to send to the coordinator. For a join, the requests for the subscribed
    /// topics come first, in the same order as the topics.
    fn calls(
        &mut self,
        now: Mono,
        request: &Request,
        partitions: impl Fn(TopicId) -> Option<u32>,
    ) -> Result<Vec<GroupRequest>, MemberError> {
        match request {
            Request::Join {
                member,
                topics,
                session_ms,
                options,
                ..
            } => {
                let shares = self
                    .members
                    .get(member)
                    .into_iter()
                    .flat_map(|known| &known.shares);
                let mut before: BTreeMap<_, _> =
                    shares.map(|it| (it.subscribed.topic, it.epoch)).collect();
                let mut calls = Vec::new();
                for Subscribed { topic, owned, .. } in topics {
                    let count = partitions(*topic).ok_or(GroupError::Unavailable)?;
                    let held = |member_epoch| Held {
                        member_epoch,
                        owned: Some(owned.clone()),
                    };
                    calls.push(join(
                        member,
                        (*topic, count),
                        before.remove(topic).map(held),
                        Some((*session_ms, options)),
                    ));
                }
                calls.extend(before.into_keys().map(|topic| leave(member, Some(topic))));
                Ok(calls)
            }
            Request::Heartbeat { member, generation } => {
                let known = self.members.get(member).ok_or(MemberError::Rejoin)?;
                if known.generation() != *generation {
                    return Err(MemberError::StaleGeneration);
                }
                if known.rejoin_by.is_some_and(|deadline| now >= deadline) {
                    self.forget(member);
                    return Ok(vec![leave(member, None)]);
                }
                let renew = |share: &Share| {
                    let topic = share.subscribed.topic;
                    let count = partitions(topic).ok_or(MemberError::Rejoin)?;
                    let owned = share
                        .partitions
                        .iter()
                        .copied()
                        .chain(share.revoked())
                        .collect();
                    let held = Held {
                        member_epoch: share.epoch,
                        owned: Some(owned),
                    };
                    Ok(join(member, (topic, count), Some(held), None))
                };
                known.shares.iter().map(renew).collect()
            }
            Request::Leave { member } => {
                self.forget(member);
                Ok(vec![leave(member, None)])
            }
            Request::Commit {
                group,
                consumer,
                generation,
                offsets,
                annotations,
                transaction,
            } => {
                // Send the Kafka generation to the coordinator as the member epoch. The coordinator
                // can then reject a stale commit even if this broker does not know the member.
                let known = consumer
                    .clone()
                    .and_then(|name| self.members.get(&(group.clone(), name)));
                let epoch = known
                    .filter(|known| known.generation() == *generation)
                    .map(|known| known.epoch);
                let member_epoch = epoch
                    .or(u64::try_from(*generation).ok())
                    .filter(|epoch| *epoch > 0);
                let (consumer, instance) = consumer.as_ref().map(split).unzip();
                let commit = |(index, (place, next)): (usize, &(TopicPartition, i64))| {
                    GroupRequest::Commit(CommitOffset {
                        reader: Reader::Group(group.clone()),
                        consumer: consumer.clone(),
                        topic: place.topic,
                        partition: place.partition,
                        offset: next.saturating_sub(1).max(-1),
                        member_epoch,
                        again: false,
                        needs_join: false,
                        instance: instance.clone().flatten(),
                        annotation: annotations.get(index).cloned(),
                        transaction: *transaction,
                        at_ms: None,
                    })
                };
                Ok(offsets.iter().enumerate().map(commit).collect())
            }
        }
    }

    fn begin(
        &mut self,
        now: Mono,
        ticket: Ticket,
        request: Request,
        calls: Vec<GroupRequest>,
    ) -> Vec<Action> {
        let joined_by = match &request {
            Request::Heartbeat { member, .. } => {
                self.members.get(member).map(|known| known.joined_by)
            }
            _ => None,
        };
        let pending = Pending {
            request,
            joined_by,
            calls,
            results: BTreeMap::new(),
        };
        if pending.calls.is_empty() {
            return vec![Action::Reply(ticket, self.finish(now, ticket, pending))];
        }
        let ask = |(index, call)| Action::Ask(Call { ticket, index }, call);
        let actions = pending.calls.iter().cloned().enumerate().map(ask).collect();
        self.pending.insert(ticket.0, pending);
        actions
    }

    fn record(
        &mut self,
        now: Mono,
        call: Call,
        result: Result<GroupReply, GroupError>,
    ) -> Option<Action> {
        let pending = self.pending.get_mut(&call.ticket.0)?;
        let asked = pending.calls.get_mut(call.index)?;
        // If the coordinator rejects a join because the member's session has expired, retry it as a
        // new membership under the same name. Do not retry if the member reports that it still owns
        // partitions. Other members may have read further in those partitions in the meantime.
        if let (
            Request::Join { .. },
            GroupRequest::Join(JoinTopic {
                held,
                anew: anew @ false,
                ..
            }),
        ) = (&pending.request, &mut *asked)
            && result == Err(GroupError::Fenced)
            && held
                .as_ref()
                .is_some_and(|held| held.owned.as_ref().is_none_or(Vec::is_empty))
        {
            *anew = true;
            return Some(Action::Ask(call, asked.clone()));
        }
        pending.results.insert(call.index, result);
        if pending.results.len() < pending.calls.len() {
            return None;
        }
        let pending = self.pending.remove(&call.ticket.0)?;
        Some(Action::Reply(
            call.ticket,
            self.finish(now, call.ticket, pending),
        ))
    }

    fn finish(
        &mut self,
        now: Mono,
        ticket: Ticket,
        pending: Pending,
    ) -> Result<Reply, MemberError> {
        let is_fenced = pending
            .results
            .values()
            .any(|result| *result == Err(GroupError::Fenced));
        let awaits_others = pending
            .results
            .values()
            .any(|result| matches!(result, Ok(GroupReply::Joined(it)) if it.is_waiting));
        let mut results = pending.results.into_values();
        match pending.request {
            Request::Join { member, .. } if is_fenced => {
                self.forget(&member);
                Err(MemberError::Unknown)
            }
            Request::Join {
                member,
                protocol,
                topics,
                session_ms,
                options,
            } => {
                // Use only the results for the subscribed topics, which come first. The remaining
                // results are for leaving other topics. A failure there is harmless, because the
                // member's sessions in those topics expire anyway.
                let share = |(subscribed, result)| {
                    joined(result).map(|(epoch, partitions)| Share {
                        subscribed,
                        epoch,
                        partitions,
                    })
                };
                let shares = topics
                    .into_iter()
                    .zip(results)
                    .map(share)
                    .collect::<Result<Vec<_>, _>>()?;
                let epoch = shares
                    .iter()
                    .map(|share| share.epoch)
                    .max()
                    .unwrap_or_default();
                let remembered_ms = session_ms.clamp(REMEMBERED_MS_MIN, GROUP_SESSION_MS_MAX);
                // A member that still reads partitions is never held. It may have to release some,
                // and two such members would wait for each other.
                let is_waiting =
                    awaits_others && shares.iter().all(|it| it.subscribed.owned.is_empty());
                let joined_by = ticket;
                let rejoin_by = None;
                let known = Member {
                    joined_by,
                    epoch,
                    protocol,
                    shares,
                    options,
                    rejoin_by,
                    is_waiting,
                    remembered_ms,
                    expires: 0,
                };
                let generation = known.generation();
                self.forget(&member);
                self.remember(now, member, known);
                Ok(Reply::Joined(generation))
            }
            // The member did not rejoin within its rebalance timeout, and has been removed.
            Request::Heartbeat { .. } if pending.joined_by.is_none() => Err(MemberError::Unknown),
            Request::Heartbeat { member, .. } => {
                if self.members.get(&member).map(|known| known.joined_by) != pending.joined_by {
                    return Err(MemberError::Rejoin);
                }
                let mut known = self.forget(&member).ok_or(MemberError::Rejoin)?;
                let renewed = known.check(results);
                let timeout = known
                    .options
                    .rebalance_ms
                    .filter(|_| renewed == Err(MemberError::Rejoin));
                known.rejoin_by = timeout.map(|timeout| known.rejoin_by.unwrap_or(now + timeout));
                self.remember(now, member, known);
                renewed
            }
            Request::Leave { .. } => Ok(results
                .try_for_each(|result| result.map(drop))
                .map(|()| Reply::Done)?),
            Request::Commit { .. } => Ok(Reply::Committed(
                results.map(|result| result.map(drop)).collect(),
            )),
        }
    }

    fn remember(&mut self, now: Mono, id: MemberId, mut member: Member) {
        member.expires = now + member.remembered_ms;
        self.expiries.insert((member.expires, id.clone()));
        self.members.insert(id, member);
    }

    fn forget(&mut self, id: &MemberId) -> Option<Member> {
        let member = self.members.remove(id)?;
        self.expiries.remove(&(member.expires, id.clone()));
        Some(member)
    }

    /// Returns how many members have not expired at `now`, and the limit.
    pub fn usage(&self, now: Mono) -> (usize, usize) {
        let expired = self.expiries.iter().take_while(|(at, _)| *at <= now);
        (self.expiries.len() - expired.count(), MEMBERS_MAX)
    }

    /// Evicts members if there are too many. The broker calls this after each step.
    ///
    /// The tenants with the most members lose those that would expire first. An evicted member has
    /// to rejoin.
    pub fn make_room(&mut self, tenants: &Tenants) {
        if self.members.len() <= MEMBERS_MAX {
            return;
        }

        let mut kept: Vec<_> = std::mem::take(&mut self.expiries)
            .into_iter()
            .rev()
            .collect();
        pool::truncate_fairly(&mut kept, MEMBERS_KEPT, |(_, (group, _))| {
            tenants.of(group.as_str()).map(|(name, _)| name)
        });

        let mut all = std::mem::take(&mut self.members);
        self.members = kept
            .iter()
            .filter_map(|(_, id)| all.remove_entry(id))
            .collect();
        self.expiries = kept.into_iter().collect();
    }

    fn expire(&mut self, now: Mono) {
        while let Some((expires, id)) = self.expiries.first()
            && *expires <= now
        {
            self.members.remove(id);
            self.expiries.pop_first();
        }
    }
}

impl Member {
    fn generation(&self) -> i32 {
        // Truncate the epoch to the 31 bits of a Kafka generation id. That is safe because clients
        // compare generation ids only for equality.
        i32::try_from(self.epoch & 0x7fff_ffff).expect("31 bits")
    }

    /// Returns the result of a member's heartbeat, given the coordinator's response for each topic
    /// that the member subscribes to.
    fn check(
        &self,
        results: impl Iterator<Item = Result<GroupReply, GroupError>>,
    ) -> Result<Reply, MemberError> {
        let mut outcome = Ok(Reply::Done);
        for (share, result) in self.shares.iter().zip(results) {
            match joined(result) {
                Err(GroupError::Fenced) => return Err(MemberError::Unknown),
                Err(GroupError::TakenOver) => return Err(GroupError::TakenOver.into()),
                Err(error) => outcome = Err(error.into()),
                Ok((_, partitions))
                    if partitions != share.partitions || share.revoked().next().is_some() =>
                {
                    outcome = outcome.and(Err(MemberError::Rejoin));
                }
                Ok(_) => {}
            }
        }
        outcome
    }
}

impl Share {
    /// Returns the partitions that the member still reads but must release. The member owns them
    /// until it sends a join that no longer lists them (G1).
    fn revoked(&self) -> impl Iterator<Item = u32> {
        self.subscribed
            .owned
            .iter()
            .copied()
            .filter(|owned| !self.partitions.contains(owned))
    }
}

/// Returns the coordinator request that renews a member's membership in one topic. `held` is the
/// epoch and the partitions that the member currently has. If `held` is `None`, the request instead
/// starts a new membership under the member's name.
fn join(
    (group, id): &MemberId,
    (topic, partitions): (TopicId, u32),
    held: Option<Held>,
    joining: Option<(u64, &Options)>,
) -> GroupRequest {
    let (consumer, instance) = split(id);
    let (session_ms, options) = joining.unzip();
    // A static member that rejoins with an existing member id must not replace a newer process with
    // the same instance id. The coordinator rejects such a takeover only if the request's `held`
    // field (the member's current epoch and partitions) is set. So always set it for such a member.
    let is_bound = instance.is_some() && options.is_some_and(|options| !options.is_new);
    GroupRequest::Join(JoinTopic {
        reader: Reader::Group(group.clone()),
        consumer: Some(consumer),
        topic,
        partitions,
        standby: true,
        anew: held.is_none(),
        held: held.or(is_bound.then_some(Held {
            member_epoch: 0,
            owned: None,
        })),
        instance,
        session_ms,
        profile: options.and_then(|options| options.profile.clone()),
        spread: false,
    })
}

fn leave((group, id): &MemberId, topic: Option<TopicId>) -> GroupRequest {
    GroupRequest::Leave {
        group: group.clone(),
        consumer: split(id).0,
        topic,
        member_epoch: None,
    }
}

/// Returns the epoch and partitions of a response to [`join`].
fn joined(result: Result<GroupReply, GroupError>) -> Result<(u64, Vec<u32>), GroupError> {
    let joined = JOINED.decode(result)?;
    let partitions = joined.partitions.iter().map(|(partition, _)| *partition);
    Ok((joined.member_epoch, partitions.collect()))
}

#[cfg(test)]
mod tests;
