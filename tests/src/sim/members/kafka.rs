//! Simulates consumers that use Kafka's classic protocol, and the broker code that drives the
//! [`classic::Members`] state machine. These consumers join the same group as the other simulated
//! consumers, and the same invariants are checked for them.

use super::{LEASE_MS, Member, TIMEOUT_MS, consumer, group};
use crate::sim::checks::{Checked, ensure};
use crate::sim::world::World;
use pubsub_core::control::Ticket;
use pubsub_core::group::classic::{
    self, Action, Call, Input, MemberError, Reply, Request, Subscribed,
};
use pubsub_core::group::requests::JOINED;
use pubsub_core::group::{GroupError, GroupReply, GroupRequest};
use pubsub_core::ids::{BrokerId, Offset, TopicId, TopicPartition};
use pubsub_core::invariants::Invariant;
use pubsub_core::limits::GROUP_SESSION_MS;
use std::collections::{BTreeMap, BTreeSet};

/// A broker, and the serial number of its process.
type Process = (BrokerId, u64);

/// The additional state of a consumer that uses Kafka's classic protocol. The consumer's partitions
/// are stored in `Member`.
#[derive(Clone, Debug, Default)]
pub(super) struct Client {
    /// Whether the consumer uses cooperative rebalancing, in which it keeps reading its partitions
    /// while it rejoins the group.
    pub(super) cooperative: bool,
    connected: Option<Process>,
    /// The broker process through which the consumer last joined, and the time of that join.
    joined: Option<(Process, u64)>,
    generation: Option<i32>,
    must_join: bool,
    /// The partitions that were revoked from the consumer. The consumer keeps reading these
    /// partitions until just before it next joins the group.
    revoked: BTreeSet<TopicPartition>,
}

/// A consumer's request that has no response yet.
#[derive(Debug)]
struct Sent {
    name: String,
    request: Request,
    at: u64,
    /// How long the simulator delays the calls to the group coordinator that this request causes,
    /// in milliseconds.
    delay_ms: u64,
    /// The highest committed offset of each partition that any consumer had received when this
    /// request was sent. The coordinator must not return a lower one.
    told: BTreeMap<TopicPartition, i64>,
    /// The committed offsets that the coordinator returned while this request was handled. A real
    /// client would get these offsets with an `OffsetFetch` request. The simulated consumer sends
    /// no such request, and uses these offsets instead.
    committed: BTreeMap<TopicPartition, i64>,
}

/// A call to the coordinator that has no response yet.
#[derive(Debug)]
struct Asked {
    process: Process,
    call: Call,
    request: Ticket,
    topic: Option<TopicId>,
    deadline: u64,
}

/// The state of the classic Kafka protocol on all brokers.
#[derive(Debug, Default)]
pub struct KafkaSide {
    /// How many out of every three new consumers are Kafka clients.
    pub of_three: u64,
    /// Whether new Kafka clients try to assign the partitions themselves.
    pub assigns: bool,
    machines: BTreeMap<Process, classic::Members>,
    sent: BTreeMap<Ticket, Sent>,
    asked: BTreeMap<Ticket, Asked>,
}

impl KafkaSide {
    /// Decides whether the consumer with the serial number `life` uses Kafka's classic protocol. If
    /// it does, returns its initial client state.
    pub(super) fn client(&self, life: u64) -> Option<Client> {
        (life % 3 < self.of_three).then(|| Client {
            cooperative: life % 2 == 1,
            ..Client::default()
        })
    }
}

impl Member {
    pub(super) fn client(&mut self) -> &mut Client {
        self.kafka.as_mut().expect("a Kafka consumer")
    }

    pub(super) fn give_up_partitions(&mut self) {
        self.owned.clear();
        self.leases.clear();
    }
}

impl World {
    /// A Kafka consumer joins, sends a heartbeat, reads or commits.
    pub(super) fn kafka_acts(&mut self, which: usize) {
        self.kafka_timeouts();
        let Some(process) = self.kafka_connection(which) else {
            return;
        };
        let member = &mut self.members.list[which];
        let id = (group(), consumer(&member.name));
        let client = member.client();
        let request = match (client.generation, self.rng.below(10)) {
            (_, 4..7) => return self.member_reads(which),
            (Some(generation), 0..4)
                if !client.must_join || (!client.revoked.is_empty() && self.rng.chance(500)) =>
            {
                Some(Request::Heartbeat {
                    member: id,
                    generation,
                })
            }
            (None, _) | (_, 0..4) => self.kafka_join(which, process),
            _ => self.kafka_commit(which),
        };
        if let Some(request) = request {
            self.kafka_send(which, process, request, 0);
        }
    }

    /// Ends a Kafka consumer. If `leaves` is set, the consumer leaves the group. Otherwise it
    /// crashes while an offset commit is in flight.
    pub(super) fn kafka_exits(&mut self, which: usize, leaves: bool) {
        let member = (group(), consumer(&self.members.list[which].name));
        let request = if leaves {
            Some(Request::Leave { member })
        } else {
            self.kafka_commit(which)
        };
        let delay_ms = if leaves {
            0
        } else {
            self.rng.between((1, 15_000))
        };
        self.members.list[which].give_up_partitions();
        if let (Some(process), Some(request)) = (self.kafka_connection(which), request) {
            self.kafka_send(which, process, request, delay_ms);
        }
        self.members.list[which] = self.members.born();
    }

    fn process_of(&self, id: BrokerId) -> Option<Process> {
        Some((id, self.nodes.get(&id)?.process.as_ref()?.serial))
    }

    /// Returns the broker process that the consumer is connected to. The consumer switches to a
    /// random broker when that process has exited, and occasionally at other times.
    fn kafka_connection(&mut self, which: usize) -> Option<Process> {
        let connected = self.members.list[which].client().connected;
        let mut connected =
            connected.filter(|process| self.process_of(process.0) == Some(*process));
        if connected.is_none() || self.rng.chance(20) {
            let ids = self.ids();
            connected = self.rng.pick(&ids).and_then(|id| self.process_of(id));
        }
        self.members.list[which].client().connected = connected;
        connected
    }

    fn kafka_join(&mut self, which: usize, process: Process) -> Option<Request> {
        let image = self.image()?;
        let topics = self.shared_topics();
        let now = self.now;
        let member = &mut self.members.list[which];
        let client = member.client();
        // A cooperative consumer keeps reading its partitions while it rejoins. That is safe only
        // if the broker remembers the consumer's last join, and so can keep those partitions from
        // being reassigned. If the broker may not remember it, release all partitions first, as an
        // eager consumer does.
        let is_known = client
            .joined
            .is_some_and(|(at, since)| at == process && now < since + 50_000);
        let keeps = client.cooperative && is_known;
        let revoked = std::mem::take(&mut client.revoked);
        client.generation = None;
        member.owned.retain(|at, _| keeps && !revoked.contains(at));
        let subscribed = |topic: TopicId| {
            let owned = member
                .owned
                .keys()
                .filter(|at| at.topic == topic)
                .map(|at| at.partition)
                .collect();
            Some(Subscribed {
                name: image.topics.get(&topic)?.name.clone(),
                topic,
                owned,
            })
        };
        let topics = topics.into_iter().map(subscribed).collect::<Option<_>>()?;
        let member = (group(), consumer(&member.name));
        let protocol = "range".to_owned();
        Some(Request::Join {
            member,
            protocol,
            topics,
            session_ms: GROUP_SESSION_MS,
            options: classic::Options::default(),
        })
    }

    fn kafka_commit(&mut self, which: usize) -> Option<Request> {
        let member = &mut self.members.list[which];
        let generation = member.client().generation?;
        let read = member.owned.iter().filter(|(_, next)| **next > 0);
        let offsets = read.map(|(at, next)| (*at, next.cast_signed())).collect();
        Some(Request::Commit {
            transaction: None,
            group: group(),
            consumer: Some(consumer(&member.name)),
            generation,
            offsets,
            annotations: Vec::new(),
        })
    }

    fn kafka_send(&mut self, which: usize, process: Process, request: Request, delay_ms: u64) {
        let ticket = self.clients.ticket();
        let members = &mut self.members;
        members.list[which].waiting = Some((ticket.0, self.now));
        let name = members.list[which].name.clone();
        let told = members.told.clone();
        let committed = BTreeMap::new();
        let sent = Sent {
            name,
            request: request.clone(),
            at: self.now,
            delay_ms,
            told,
            committed,
        };
        members.kafka.sent.insert(ticket, sent);
        let checked = self.kafka_step(process, ticket, Input::Request(ticket, request));
        self.judge(checked);
    }

    fn kafka_timeouts(&mut self) {
        let late = self
            .members
            .kafka
            .asked
            .iter()
            .filter(|(_, asked)| asked.deadline <= self.now);
        for ticket in late.map(|(ticket, _)| *ticket).collect::<Vec<_>>() {
            let checked = self.kafka_answered(ticket, &Err(GroupError::Unavailable));
            self.judge(checked);
        }
    }

    /// Passes a coordinator's response to the `classic::Members` state machine that sent the
    /// request. Does nothing if no such machine is waiting for the response.
    pub(super) fn kafka_answered(
        &mut self,
        ticket: Ticket,
        result: &Result<GroupReply, GroupError>,
    ) -> Checked {
        let kafka = &mut self.members.kafka;
        let Some(asked) = kafka.asked.remove(&ticket) else {
            return Ok(());
        };
        if let Some(topic) = asked.topic
            && let Ok(joined) = JOINED.decode(result.clone())
            && let Some(sent) = kafka.sent.get_mut(&asked.request)
        {
            let place =
                |&(partition, offset): &(u32, i64)| (TopicPartition { topic, partition }, offset);
            sent.committed.extend(joined.partitions.iter().map(place));
        }
        self.kafka_step(
            asked.process,
            asked.request,
            Input::Response(asked.call, result.clone()),
        )
    }

    fn kafka_step(&mut self, process: Process, request: Ticket, input: Input) -> Checked {
        let running = self.nodes[&process.0]
            .process
            .as_ref()
            .filter(|it| it.serial == process.1);
        let Some(running) = running else {
            return Ok(());
        };
        let now = running.clock.local(self.now);
        let image = running.control.image().cloned();
        let partitions =
            |id: TopicId| u32::try_from(image.as_ref()?.topics.get(&id)?.partitions.len()).ok();
        self.note(process.0, "kafka", 0, || format!("{input:?}"));
        let delay_ms = self
            .members
            .kafka
            .sent
            .get(&request)
            .map_or(0, |sent| sent.delay_ms);
        for action in self
            .members
            .kafka
            .machines
            .entry(process)
            .or_default()
            .step(now, input, partitions)
        {
            match action {
                Action::Ask(call, asked) => {
                    let topic = match &asked {
                        GroupRequest::Join(join) => Some(join.topic),
                        _ => None,
                    };
                    let ticket = self.clients.ticket();
                    let deadline = self.now + delay_ms + TIMEOUT_MS;
                    self.members.kafka.asked.insert(
                        ticket,
                        Asked {
                            process,
                            call,
                            request,
                            topic,
                            deadline,
                        },
                    );
                    self.send_to_coordinator(delay_ms, ticket, asked);
                }
                Action::Reply(ticket, result) => self.kafka_replied(process, ticket, result)?,
            }
        }
        Ok(())
    }

    fn kafka_replied(
        &mut self,
        process: Process,
        ticket: Ticket,
        result: Result<Reply, MemberError>,
    ) -> Checked {
        let Some(sent) = self.members.kafka.sent.remove(&ticket) else {
            return Ok(());
        };
        let void = self.groups_are_excused();
        let members = &mut self.members;
        if let (
            Request::Commit {
                generation,
                offsets,
                ..
            },
            Ok(Reply::Committed(results)),
        ) = (&sent.request, &result)
        {
            for ((at, next), _) in offsets
                .iter()
                .zip(results)
                .filter(|(_, result)| result.is_ok())
            {
                members.commits += 1;
                if !void {
                    members.checks.acknowledged(
                        &sent.name,
                        generation.unsigned_abs().into(),
                        *at,
                        next - 1,
                    )?;
                }
                members.tell(*at, next - 1);
            }
        }
        let waits = |member: &Member| member.waiting.is_some_and(|(waits, _)| waits == ticket.0);
        let Some(which) = members.list.iter().position(waits) else {
            return Ok(());
        };
        let member = &mut members.list[which];
        member.waiting = None;
        match result {
            Ok(Reply::Joined(generation)) => {
                return self.kafka_syncs(which, process, generation, &sent);
            }
            Ok(Reply::Done) => member
                .leases
                .values_mut()
                .for_each(|lease| *lease = sent.at + LEASE_MS),
            Err(MemberError::Rejoin) => member.client().must_join = true,
            Err(MemberError::Unknown | MemberError::StaleGeneration) => {
                members.fenced += 1;
                member.give_up_partitions();
                member.client().generation = None;
            }
            Ok(_) | Err(MemberError::Coordinator(_)) => {}
        }
        Ok(())
    }

    /// A consumer that has joined receives its partition assignment.
    fn kafka_syncs(
        &mut self,
        which: usize,
        process: Process,
        generation: i32,
        sent: &Sent,
    ) -> Checked {
        let void = self.groups_are_excused();
        let now = self.now;
        let members = &mut self.members;
        let Request::Join {
            member: id, topics, ..
        } = &sent.request
        else {
            return Ok(());
        };
        let assignment = members.kafka.machines[&process]
            .assignment(id, generation)
            .expect("it has just joined");
        let mut revoked: BTreeSet<_> = members.list[which].owned.keys().copied().collect();
        for (&Subscribed { topic, .. }, (_, partitions)) in topics.iter().zip(assignment.topics) {
            for partition in partitions {
                let at = TopicPartition { topic, partition };
                let committed = sent.committed[&at];
                let least = sent.told.get(&at).copied().unwrap_or(-1);
                ensure(void || committed >= least, Invariant::G2, || {
                    format!(
                        "{least} of partition {at} was reported before {sent:?}, then {committed}"
                    )
                })?;
                members.tell(at, committed);
                members.list[which]
                    .owned
                    .entry(at)
                    .or_insert(Offset::try_from(committed + 1).unwrap_or_default());
                revoked.remove(&at);
            }
            members.list[which].leases.insert(topic, sent.at + LEASE_MS);
            if !void {
                members.exclusive(which, topic, now)?;
            }
        }
        let client = members.list[which].client();
        client.generation = Some(generation);
        client.joined = Some((process, sent.at));
        client.must_join = !revoked.is_empty();
        client.revoked = revoked;
        Ok(())
    }
}
