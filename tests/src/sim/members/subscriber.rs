//! Simulated consumers that use Kafka's consumer protocol (KIP-848). They join the same group as
//! the simulator's other consumers, and the same checks apply to them.

use super::{Ask, Asked, LEASE_MS, consumer, group};
use crate::sim::checks::Checked;
use crate::sim::world::World;
use pubsub_core::group::kafka::{Assigned, Heartbeat, Partitions, Profile, Subscription};
use pubsub_core::group::{GroupError, requests};
use pubsub_core::ids::{Offset, TopicPartition};

/// The rebalance timeout, in milliseconds. It is longer than any run, so that only the session
/// timeout can expire a member.
pub(super) const REBALANCE_MS: u64 = 3_600_000;

impl World {
    /// Joins the group or sends a heartbeat. If `leaves` is set, leaves the group instead.
    pub(super) fn subscriber_beats(&mut self, which: usize, leaves: bool) {
        let Some(image) = self.image() else { return };
        let count = |topic| {
            Some((
                topic,
                u32::try_from(image.topics.get(&topic)?.partitions.len()).ok()?,
            ))
        };
        let topics = self.shared_topics().into_iter().filter_map(count).collect();
        let member = &self.members.list[which];
        let epoch = member
            .epochs
            .values()
            .max()
            .map_or(0, |epoch| i32::try_from(*epoch).expect("a short run"));
        let (client_id, host, assignor) = Default::default();
        let heartbeat = Heartbeat {
            profile: Profile {
                id: consumer(&member.name),
                client_id,
                host,
                assignor,
            },
            instance: None,
            epoch: if leaves { -1 } else { epoch },
            rebalance_ms: Some(REBALANCE_MS),
            subscription: Subscription::default(),
            topics,
            owned: Some(
                member
                    .owned
                    .keys()
                    .map(|at| (at.topic, at.partition))
                    .collect(),
            ),
        };
        let request = requests::consumer_heartbeat(group(), heartbeat);
        let ticket = self.note_ask(which, Asked::Heartbeat(request.decoder));
        self.members.list[which].waiting = Some((ticket.0, self.now));
        self.send_to_coordinator(0, ticket, request.envelope);
    }

    /// Handles the response to the latest heartbeat of a consumer that uses Kafka's consumer
    /// protocol.
    pub(super) fn subscriber_answered(
        &mut self,
        which: usize,
        ask: &Ask,
        result: Result<Assigned, GroupError>,
    ) -> Checked {
        let members = &mut self.members;
        let (epoch, partitions) = match result {
            Ok(Assigned {
                epoch,
                partitions: Some(partitions),
                ..
            }) => (epoch, partitions),
            Err(GroupError::UnknownMember | GroupError::Fenced) => {
                members.fenced += 1;
                members.list[which].give_up_partitions();
                members.list[which].epochs.clear();
                return Ok(());
            }
            _ => return Ok(()),
        };
        self.member_is_assigned(which, ask, epoch, &partitions)
    }

    /// A Kafka consumer starts to read exactly these partitions.
    pub(super) fn member_is_assigned(
        &mut self,
        which: usize,
        ask: &Ask,
        epoch: i32,
        partitions: &Partitions,
    ) -> Checked {
        let void = self.groups_are_excused();
        let now = self.now;
        let topics = self.shared_topics();
        let members = &mut self.members;
        members.list[which]
            .owned
            .retain(|at, _| partitions.contains(&(at.topic, at.partition)));
        for at in partitions
            .iter()
            .map(|&(topic, partition)| TopicPartition { topic, partition })
        {
            // A real client would send an `OffsetFetch` request here. The simulator reads the
            // committed offset directly from the checker's state instead.
            let committed = members.checks.position_of(at);
            members.tell(at, committed);
            members.list[which]
                .owned
                .entry(at)
                .or_insert(Offset::try_from(committed + 1).unwrap_or_default());
        }
        for topic in topics {
            members.list[which]
                .epochs
                .insert(topic, epoch.unsigned_abs().into());
            members.list[which]
                .leases
                .insert(topic, ask.sent + LEASE_MS);
            if !void {
                members.exclusive(which, topic, now)?;
            }
        }
        Ok(())
    }
}
