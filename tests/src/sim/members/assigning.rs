//! Simulated Kafka consumers that assign the partitions themselves. When the coordinator takes the
//! assignment over, they continue as the consumers of [`super::kafka`].

use super::subscriber::REBALANCE_MS;
use super::{Ask, Asked, LEASE_MS, consumer, group};
use crate::sim::checks::Checked;
use crate::sim::world::World;
use pubsub_core::group::kafka::{
    CONSUMER, Generation, Join, MemberReply, Opaque, Operation, Partitions, Profile, RANGE, Share,
};
use pubsub_core::group::{GroupError, GroupReply, GroupRequest};
use pubsub_core::ids::ConsumerId;
use pubsub_core::limits::GROUP_SESSION_MS;

/// The request that a consumer sends next.
#[derive(Clone, Debug)]
pub(super) enum Phase {
    Join,
    AwaitJoin,
    /// Holds the generation, and the assignments if this consumer leads.
    Sync(i32, Vec<(ConsumerId, Share)>),
    Heartbeat(i32),
}

fn encode(partitions: &Partitions) -> Opaque {
    Opaque(serde_json::to_vec(partitions).expect("plain data").into())
}

/// The coordinator's revocation is in Kafka's format, and has no partitions.
fn decode(bytes: &Opaque) -> Partitions {
    serde_json::from_slice(&bytes.0).unwrap_or_default()
}

impl World {
    pub(super) fn assigning_continues(&mut self, which: usize, phase: Phase) {
        let id = consumer(&self.members.list[which].name);
        let operation = match phase {
            Phase::Join => Operation::Join(self.assigning_join(which)),
            Phase::AwaitJoin => Operation::AwaitJoin(id),
            Phase::Sync(generation, shares) => Operation::Sync(id, generation, shares),
            Phase::Heartbeat(generation) => Operation::Heartbeat(id, generation),
        };
        self.assigning_sends(which, operation);
    }

    pub(super) fn assigning_sends(&mut self, which: usize, operation: Operation) {
        let ticket = self.note_ask(which, Asked::Assigning);
        self.members.list[which].waiting = Some((ticket.0, self.now));
        let group = group();
        self.send_to_coordinator(0, ticket, GroupRequest::Kafka { group, operation });
    }

    fn assigning_join(&mut self, which: usize) -> Join {
        let member = &mut self.members.list[which];
        if !member.client().cooperative {
            member.give_up_partitions();
        }

        let owned: Partitions = member
            .owned
            .keys()
            .map(|at| (at.topic, at.partition))
            .collect();
        let topics = self.clients.topics.iter().map(|(name, id)| {
            let own = owned.iter().filter(|(topic, _)| topic == id);
            (name.to_string(), own.map(|(_, index)| *index).collect())
        });
        Join {
            profile: Profile {
                id: consumer(&member.name),
                client_id: String::new(),
                host: String::new(),
                assignor: RANGE.to_owned(),
            },
            is_new: false,
            kind: CONSUMER.to_owned(),
            protocols: vec![(RANGE.to_owned(), encode(&owned))],
            session_ms: GROUP_SESSION_MS,
            rebalance_ms: REBALANCE_MS,
            initial_delay_ms: 100,
            topics: Some(topics.collect()),
        }
    }

    /// Deals the partitions out, except those that another member must release first.
    fn shares_of(&self, generation: &Generation) -> Vec<(ConsumerId, Share)> {
        let topics = self.shared_topics();
        let image = self.image();
        let all = image.iter().flat_map(|image| image.partitions());
        let mut all: Vec<_> = all.map(|(at, ..)| (at.topic, at.partition)).collect();
        all.retain(|(topic, _)| topics.contains(topic));

        let members = &generation.members;
        let share = |(index, (id, _)): (usize, &(ConsumerId, Opaque))| {
            let mut partitions: Partitions = all
                .iter()
                .copied()
                .skip(index)
                .step_by(members.len())
                .collect();
            for (_, owned) in members.iter().filter(|(other, _)| other != id) {
                partitions = &partitions - &decode(owned);
            }
            let bytes = encode(&partitions);
            (id.clone(), Share { bytes, partitions })
        };
        members.iter().enumerate().map(share).collect()
    }

    pub(super) fn assigning_answered(
        &mut self,
        which: usize,
        ask: &Ask,
        result: Result<GroupReply, GroupError>,
    ) -> Checked {
        let result = result.map(|reply| match reply {
            GroupReply::Kafka { outcome } => outcome,
            other => unreachable!("a Kafka request got {other:?}"),
        });
        let member = &mut self.members.list[which];
        if matches!(result, Ok(_) | Err(GroupError::Rebalancing)) {
            for lease in member.leases.values_mut() {
                *lease = ask.sent + LEASE_MS;
            }
        }

        let next = match (member.assigning.clone(), result) {
            (Some(Phase::Join), Ok(MemberReply::Pending)) => Some(Phase::AwaitJoin),
            (_, Ok(MemberReply::Joined(it))) => Some(Phase::Sync(it.number, self.shares_of(&it))),
            (_, Ok(MemberReply::Revoked(generation, _))) => Some(Phase::Sync(generation, vec![])),
            (Some(Phase::Sync(generation, _)), Ok(MemberReply::Synced(.., bytes))) => {
                let share = decode(&bytes);
                let mut owned = member.owned.keys();
                let keeps_all = owned.all(|at| share.contains(&(at.topic, at.partition)));
                self.member_is_assigned(which, ask, generation, &share)?;
                Some(if keeps_all {
                    Phase::Heartbeat(generation)
                } else {
                    Phase::Join
                })
            }
            (_, Err(GroupError::Rebalancing)) => Some(Phase::Join),
            (_, Err(GroupError::UnknownMember | GroupError::Fenced)) => {
                member.give_up_partitions();
                Some(Phase::Join)
            }
            (_, Err(GroupError::Polls)) => None,
            (unchanged, _) => unchanged,
        };
        self.members.list[which].assigning = next;
        Ok(())
    }
}
