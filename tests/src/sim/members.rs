//! Consumers that share the partitions of one or two topics. They join, read, commit, pause, resume
//! and crash. Under any consumer or broker fault, a partition has only one owner (G1), and every
//! record is eventually processed (G2).

mod assigning;
mod kafka;
mod subscriber;

use super::checks::groups::GroupChecks;
use super::checks::{Checked, ensure};
use super::world::{Flow, World};
use pubsub_core::control::Ticket;
use pubsub_core::group::kafka::{Annotation, Assigned, Operation};
use pubsub_core::group::requests::{self, Decoder};
use pubsub_core::group::{
    CommitOffset, GroupError, GroupReply, GroupRequest, Held, JoinTopic, Joined, Reader,
};
use pubsub_core::ids::{BrokerId, ConsumerId, GroupId, Offset, TopicId, TopicName, TopicPartition};
use pubsub_core::invariants::Invariant;
use pubsub_core::limits::GROUP_SESSION_MS;
use std::collections::{BTreeMap, BTreeSet};

/// The number of consumers that exist at any time. It exceeds the number of partitions in a topic,
/// which is at most two.
const MEMBERS: usize = 3;
/// The topics that the group reads, if a run creates them.
const TOPICS: [&str; 2] = ["orders", "returns"];
/// How long a consumer waits for a response, in milliseconds.
const TIMEOUT_MS: u64 = 3_000;
/// How long a consumer can rely on owning an assigned partition, in milliseconds. The time starts
/// when the consumer sends the request that returns the assignment. It is shorter than the session
/// timeout, because a coordinator's clock may run 5% fast.
const LEASE_MS: u64 = GROUP_SESSION_MS * 9 / 10;
/// The time that the consumers get to process all remaining records, in milliseconds. It spans
/// several session timeouts, because the sessions of dead consumers must expire first. Each new
/// coordinator restarts those timeouts.
const FINISH_MS: u64 = 3 * GROUP_SESSION_MS;

/// One consumer process. When it exits, a new `Member` with another name replaces it.
#[derive(Clone, Debug, Default)]
struct Member {
    name: String,
    /// The consumer's member epoch in each topic that it has joined.
    epochs: BTreeMap<TopicId, u64>,
    /// The partitions that the consumer reads, with the next offset of each.
    owned: BTreeMap<TopicPartition, Offset>,
    /// For each topic, the time until which the consumer is guaranteed to own its assigned
    /// partitions.
    leases: BTreeMap<TopicId, u64>,
    /// The id (ticket) and the send time of the consumer's pending request, if it has one.
    waiting: Option<(u64, u64)>,
    rests_until: u64,
    kafka: Option<kafka::Client>,
    /// Whether this consumer uses Kafka's consumer group protocol (KIP-848).
    is_subscriber: bool,
    /// Set while this Kafka client takes part in the members' own assignment.
    assigning: Option<assigning::Phase>,
}

#[derive(Clone, Debug)]
enum Asked {
    Join {
        topic: TopicId,
        decoder: Decoder<Joined>,
    },
    Commit {
        member_epoch: u64,
        partition: TopicPartition,
        offset: i64,
    },
    Leave,
    Heartbeat(Decoder<Assigned>),
    Assigning,
}

/// A request that has no response yet.
#[derive(Clone, Debug)]
struct Ask {
    name: String,
    what: Asked,
    /// Whether the members assigned the sender's partitions, so that the log names no owner.
    is_assigning: bool,
    sent: u64,
    /// For each partition, the highest committed offset that any consumer had received from the
    /// coordinator when this request was sent.
    told: BTreeMap<TopicPartition, i64>,
}

/// All consumers of the group.
#[derive(Debug, Default)]
pub struct Members {
    list: Vec<Member>,
    asks: BTreeMap<u64, Ask>,
    lives: u64,
    told: BTreeMap<TopicPartition, i64>,
    processed: BTreeMap<TopicPartition, BTreeSet<Offset>>,
    /// The group's state as derived from the committed records in its coordinator's log. Also
    /// checks the invariants on that state.
    pub checks: GroupChecks,
    /// The number of offset commits that were acknowledged.
    pub commits: u64,
    /// The number of requests that were rejected because their sender was no longer a member or no
    /// longer owned the partition.
    pub fenced: u64,
    /// The state for consumers that are Kafka clients.
    pub kafka: kafka::KafkaSide,
    /// How many out of every three new consumers use Kafka's consumer protocol.
    pub subscribers_of_three: u64,
}

fn group() -> GroupId {
    GroupId::try_from("readers").expect("a valid name")
}

fn consumer(name: &str) -> ConsumerId {
    ConsumerId::try_from(name.to_owned()).expect("a valid name")
}

impl Members {
    fn fill(&mut self) {
        while self.list.len() < MEMBERS {
            let member = self.born();
            self.list.push(member);
        }
    }

    fn born(&mut self) -> Member {
        self.lives += 1;
        let kafka = self.kafka.client(self.lives);
        let is_subscriber = self.lives % 3 + self.subscribers_of_three > 2;
        Member {
            name: format!("c{}", self.lives),
            assigning: (kafka.is_some() && self.kafka.assigns).then_some(assigning::Phase::Join),
            kafka,
            is_subscriber,
            ..Member::default()
        }
    }

    /// Returns whether a consumer believes that it owns a partition.
    pub fn owns(&self, which: usize, partition: TopicPartition) -> bool {
        self.list
            .get(which)
            .is_some_and(|member| member.owned.contains_key(&partition))
    }

    /// Returns whether a consumer has received confirmation of its membership.
    pub fn is_member(&self, which: usize) -> bool {
        self.list
            .get(which)
            .is_some_and(|member| !member.epochs.is_empty())
    }

    /// Returns the highest committed offset that was reported to any consumer.
    pub fn told(&self, partition: TopicPartition) -> i64 {
        self.told.get(&partition).copied().unwrap_or(-1)
    }

    fn tell(&mut self, partition: TopicPartition, offset: i64) {
        let told = self.told.entry(partition).or_insert(-1);
        *told = offset.max(*told);
    }

    /// Checks the partitions of `topic` that consumer `which` believes it owns. No other consumer
    /// may have an unexpired guarantee (a lease) of owning one of them.
    fn exclusive(&self, which: usize, topic: TopicId, now: u64) -> Checked {
        let member = &self.list[which];
        let is_sure = |other: &Member| other.leases.get(&topic).is_some_and(|lease| *lease > now);
        for other in self
            .list
            .iter()
            .filter(|other| other.name != member.name && is_sure(other))
        {
            let shared = |at: &&TopicPartition| at.topic == topic && other.owned.contains_key(at);
            let both: Vec<_> = member.owned.keys().filter(shared).collect();
            ensure(both.is_empty(), Invariant::G1, || {
                format!("{member:?} was given {both:?}, which {other:?} reads")
            })?;
        }
        Ok(())
    }
}

impl World {
    /// Returns whether the group's own state in `__groups`, such as its committed offsets, may have
    /// been lost because there were more faults than the cluster tolerates.
    fn groups_are_excused(&self) -> bool {
        self.groups_partition()
            .is_none_or(|at| self.logs.is_excused(at, self.min_isr(at)))
    }

    fn shared_topics(&self) -> Vec<TopicId> {
        let names = TOPICS.map(|name| TopicName::try_from(name).expect("a valid name"));
        names
            .iter()
            .filter_map(|name| self.clients.topics.get(name).copied())
            .collect()
    }

    /// A random consumer performs one action.
    pub(crate) fn random_member(&mut self) {
        self.members.fill();
        let which = usize::try_from(self.rng.below(3)).expect("a small number") % MEMBERS;
        if self.members.list[which].rests_until > self.now {
            return;
        }
        match self.rng.below(100) {
            0..2 => {
                self.members.list[which].rests_until = self.now + self.rng.between((500, 15_000))
            }
            2..4 => self.member_dies(which),
            4 | 5 => self.member_leaves(which),
            _ => self.member_acts(which),
        }
    }

    /// Makes consumer `which` join, send a heartbeat, read or commit. Does nothing while the
    /// consumer is waiting for a response.
    pub(crate) fn member_acts(&mut self, which: usize) {
        self.members.fill();
        let member = &mut self.members.list[which];
        if member
            .waiting
            .is_some_and(|(_, since)| since + TIMEOUT_MS > self.now)
        {
            return;
        }
        member.waiting = None;
        let assigning = member.assigning.clone();
        if member.kafka.is_some() && assigning.is_none() {
            return self.kafka_acts(which);
        }
        match self.rng.below(10) {
            0..4 if let Some(phase) = assigning => self.assigning_continues(which, phase),
            0..4 if self.members.list[which].is_subscriber => self.subscriber_beats(which, false),
            0..4 => self.member_joins(which),
            4..7 => self.member_reads(which),
            _ => {
                if let Some((ticket, request)) = self.commit_of(which) {
                    self.members.list[which].waiting = Some((ticket.0, self.now));
                    self.send_to_coordinator(0, ticket, request);
                }
            }
        }
    }

    fn member_joins(&mut self, which: usize) {
        let topics = self.shared_topics();
        // Don't draw a random number if there is only one topic. An extra draw would change the
        // rest of the random sequence, and the seeds recorded in regression tests would no longer
        // reproduce their runs.
        let topic = if topics.len() > 1 {
            self.rng.pick(&topics)
        } else {
            topics.first().copied()
        };
        let Some(topic) = topic else { return };
        let partitions = self
            .image()
            .and_then(|image| Some(image.topics.get(&topic)?.partitions.len()));
        let member = &self.members.list[which];
        let owned = Some(
            member
                .owned
                .keys()
                .filter(|at| at.topic == topic)
                .map(|at| at.partition)
                .collect(),
        );
        let request = requests::join(JoinTopic {
            reader: Reader::Group(group()),
            consumer: Some(consumer(&member.name)),
            topic,
            partitions: partitions
                .and_then(|count| u32::try_from(count).ok())
                .unwrap_or_default(),
            standby: true,
            held: member.epochs.get(&topic).map(|&member_epoch| Held {
                member_epoch,
                owned,
            }),
            anew: false,
            instance: None,
            session_ms: None,
            profile: None,
            spread: false,
        });
        let decoder = request.decoder;
        let ticket = self.note_ask(which, Asked::Join { topic, decoder });
        self.members.list[which].waiting = Some((ticket.0, self.now));
        self.send_to_coordinator(0, ticket, request.envelope);
    }

    fn note_ask(&mut self, which: usize, what: Asked) -> Ticket {
        let ticket = self.clients.ticket();
        let name = self.members.list[which].name.clone();
        let ask = Ask {
            name,
            what,
            is_assigning: self.members.list[which].assigning.is_some(),
            sent: self.now,
            told: self.members.told.clone(),
        };
        self.members.asks.insert(ticket.0, ask);
        ticket
    }

    /// Sends the request to the group coordinator according to a random broker's image. If that
    /// image names no coordinator, the request goes to the random broker itself. That also happens
    /// occasionally by chance.
    pub(crate) fn send_to_coordinator(
        &mut self,
        after_ms: u64,
        ticket: Ticket,
        request: GroupRequest,
    ) {
        let ids = self.ids();
        let (Some(asked), Some(partition)) = (self.rng.pick(&ids), self.groups_partition()) else {
            return;
        };
        let image = self.nodes[&asked]
            .process
            .as_ref()
            .and_then(|process| process.control.image().cloned());
        let topic = image
            .as_ref()
            .and_then(|image| image.topics.get(&partition.topic));
        let leader = topic
            .and_then(|topic| topic.partitions.first())
            .and_then(|entry| entry.leader);
        let to: BrokerId = if self.rng.chance(50) {
            asked
        } else {
            leader.unwrap_or(asked)
        };
        if !self.ask_group(to, after_ms, ticket, request) {
            let refused = self.member_answered(ticket, Err(GroupError::Unavailable));
            self.judge(refused);
        }
    }

    /// A consumer reads the next records of a partition that it believes it owns, from a random
    /// replica.
    fn member_reads(&mut self, which: usize) {
        let owned: Vec<_> = self.members.list[which]
            .owned
            .iter()
            .map(|(no, next)| (*no, *next))
            .collect();
        let Some((partition, next)) = self.rng.pick(&owned) else {
            return;
        };
        let replicas = self
            .entry(partition)
            .map(|entry| entry.replicas)
            .unwrap_or_default();
        let Some(replica) = self.rng.pick(&replicas) else {
            return;
        };
        let from = next.max(self.logs.start(partition));
        let batches = self.readable(replica, partition, from);
        let end = batches
            .last()
            .map_or(from, pubsub_core::record::Batch::end_offset);
        self.members
            .processed
            .entry(partition)
            .or_default()
            .extend(from..end);
        self.members.list[which]
            .owned
            .insert(partition, end.max(from));
    }

    /// Builds the request that commits a consumer's progress in one of its partitions.
    pub(crate) fn commit_of(&mut self, which: usize) -> Option<(Ticket, GroupRequest)> {
        let member = &self.members.list[which];
        let owned: Vec<_> = member.owned.iter().map(|(no, next)| (*no, *next)).collect();
        let (partition, next) = self.rng.pick(&owned)?;
        let member_epoch = *member.epochs.get(&partition.topic)?;
        let name = member.name.clone();
        let offset = i64::try_from(next)
            .ok()?
            .checked_sub(1)
            .filter(|offset| *offset >= 0)?;
        let request = requests::commit(CommitOffset {
            reader: Reader::Group(group()),
            consumer: Some(consumer(&name)),
            topic: partition.topic,
            partition: partition.partition,
            offset,
            member_epoch: Some(member_epoch),
            again: false,
            needs_join: false,
            instance: None,
            annotation: (member.is_subscriber || member.assigning.is_some())
                .then(Annotation::default),
            transaction: None,
            at_ms: None,
        });
        let ticket = self.note_ask(
            which,
            Asked::Commit {
                member_epoch,
                partition,
                offset,
            },
        );
        Some((ticket, request.envelope))
    }

    /// Simulates the crash of a consumer, and replaces it with a consumer that has a new name. The
    /// crashed consumer's last offset commit may still arrive up to 15 seconds later.
    fn member_dies(&mut self, which: usize) {
        let member = &self.members.list[which];
        if member.kafka.is_some() && member.assigning.is_none() {
            return self.kafka_exits(which, false);
        }
        if let Some((ticket, request)) = self.commit_of(which) {
            let after = self.rng.between((1, 15_000));
            self.send_to_coordinator(after, ticket, request);
        }
        self.members.list[which] = self.members.born();
    }

    pub(crate) fn member_leaves(&mut self, which: usize) {
        if self.members.list[which].assigning.is_some() {
            let id = consumer(&self.members.list[which].name);
            self.assigning_sends(which, Operation::Leave(id));
            self.members.list[which] = self.members.born();
            return;
        }
        if self.members.list[which].kafka.is_some() {
            return self.kafka_exits(which, true);
        }
        if self.members.list[which].is_subscriber {
            self.subscriber_beats(which, true);
            self.members.list[which] = self.members.born();
            return;
        }
        let member = &self.members.list[which];
        let member_epoch = member.epochs.values().max().copied();
        let request = requests::leave(group(), consumer(&member.name), None, member_epoch);
        let ticket = self.note_ask(which, Asked::Leave);
        self.send_to_coordinator(0, ticket, request.envelope);
        self.members.list[which] = self.members.born();
    }

    /// Handles a coordinator's response.
    ///
    /// # Errors
    /// Fails if a partition has two owners, or if the coordinator accepted a commit from a former
    /// owner (G1). Also fails if a committed offset is lost after a consumer has learned of it
    /// (G2).
    pub(crate) fn member_answered(
        &mut self,
        ticket: Ticket,
        result: Result<GroupReply, GroupError>,
    ) -> Checked {
        self.responses.replied(ticket, &result);
        self.worker_answered(ticket, &result)?;
        self.kafka_answered(ticket, &result)?;
        self.transactor_answered(ticket, &result)?;
        let Some(ask) = self.members.asks.remove(&ticket.0) else {
            return Ok(());
        };
        let now = self.now;
        let void = self.groups_are_excused();
        let members = &mut self.members;
        let current = |member: &Member| member.waiting.is_some_and(|(waits, _)| waits == ticket.0);
        let which = members.list.iter().position(current);
        if let Some(which) = which {
            members.list[which].waiting = None;
            if let Asked::Heartbeat(decoder) = ask.what {
                return self.subscriber_answered(which, &ask, decoder.decode(result));
            }
            if let Asked::Assigning = ask.what {
                return self.assigning_answered(which, &ask, result);
            }
        }
        match (&ask.what, result) {
            (
                Asked::Join { topic, .. }
                | Asked::Commit {
                    partition: TopicPartition { topic, .. },
                    ..
                },
                Err(GroupError::Fenced),
            ) if !ask.is_assigning => {
                members.fenced += 1;
                if let Some(member) = which.map(|which| &mut members.list[which]) {
                    member.epochs.remove(topic);
                    member.leases.remove(topic);
                    member.owned.retain(|at, _| at.topic != *topic);
                    member.rests_until = 0;
                }
            }
            (&Asked::Join { topic, decoder }, result) => {
                let Ok(Joined {
                    member_epoch,
                    partitions,
                    ..
                }) = decoder.decode(result)
                else {
                    return Ok(());
                };
                let place = |(partition, position)| (TopicPartition { topic, partition }, position);
                let partitions: BTreeMap<_, _> = partitions.into_iter().map(place).collect();
                for (no, position) in &partitions {
                    let least = ask.told.get(no).copied().unwrap_or(-1);
                    ensure(void || *position >= least, Invariant::G2, || {
                        format!(
                            "{least} of partition {no} was told before {ask:?}, then {position}"
                        )
                    })?;
                    members.tell(*no, *position);
                }
                let Some(which) = which else { return Ok(()) };
                let member = &mut members.list[which];
                member
                    .owned
                    .retain(|at, _| at.topic != topic || partitions.contains_key(at));
                for (at, position) in partitions {
                    let next = Offset::try_from(position.saturating_add(1)).unwrap_or_default();
                    member.owned.entry(at).or_insert(next);
                }
                member.epochs.insert(topic, member_epoch);
                member.leases.insert(topic, ask.sent + LEASE_MS);
                if !void {
                    members.exclusive(which, topic, now)?;
                }
            }
            (
                Asked::Commit {
                    member_epoch,
                    partition,
                    offset,
                },
                Ok(_),
            ) => {
                members.commits += 1;
                if !void && !ask.is_assigning {
                    members
                        .checks
                        .acknowledged(&ask.name, *member_epoch, *partition, *offset)?;
                }
                members.tell(*partition, *offset);
                let is_native =
                    |which: &usize| !members.list[*which].is_subscriber && !ask.is_assigning;
                if let Some(which) = which.filter(is_native) {
                    members.list[which]
                        .leases
                        .insert(partition.topic, ask.sent + LEASE_MS);
                }
            }
            (Asked::Leave | Asked::Heartbeat(_) | Asked::Assigning, Ok(_)) | (_, Err(_)) => {}
        }
        Ok(())
    }

    /// Runs the consumers until all records in the `living` partitions are processed and committed.
    ///
    /// # Errors
    /// Returns [`super::world::Stop`] if the consumers do not finish in time (V1), if they skipped
    /// a record (G2), or if any other invariant is violated while they run.
    pub(crate) fn finish_members(&mut self, living: &BTreeSet<TopicPartition>) -> Flow {
        let topics = self.shared_topics();
        if topics.is_empty()
            || self
                .groups_partition()
                .is_none_or(|groups| !living.contains(&groups))
        {
            return Ok(());
        }
        let shared: Vec<_> = living
            .iter()
            .copied()
            .filter(|at| topics.contains(&at.topic))
            .collect();
        self.members
            .list
            .iter_mut()
            .for_each(|member| member.rests_until = 0);
        let left = |world: &Self| {
            let behind = |at: &&TopicPartition| {
                let end = i64::try_from(world.logs.committed_end(**at)).unwrap_or(i64::MAX);
                world.members.told(**at) + 1 < end
            };
            shared.iter().find(behind).copied()
        };
        let mut turn = 0;
        // Members that use Kafka's consumer protocol have a session timeout of 45 seconds instead
        // of 10, so allow more time if there are any.
        let finish_ms = if self.members.subscribers_of_three > 0 {
            5 * FINISH_MS
        } else {
            FINISH_MS
        };
        let done = self.run_until(finish_ms, |world| {
            turn += 1;
            world.member_acts(turn % MEMBERS);
            left(world).is_none()
        })?;
        if !done {
            let why = format!("{:?} is not processed: {:?}", left(self), self.members.list);
            return self.fail(Invariant::V1, why);
        }
        for at in &shared {
            let all = self.logs.start(*at)..self.logs.committed_end(*at);
            let processed = self.members.processed.get(at);
            let missed: Vec<_> = all
                .filter(|offset| processed.is_none_or(|done| !done.contains(offset)))
                .take(5)
                .collect();
            self.expect(missed.is_empty(), Invariant::G2, || {
                format!("{missed:?} of {at} were passed over")
            })?;
        }
        Ok(())
    }
}
