//! Leadership confirmations. Before a broker serves a request from its in-memory leader state, it
//! must confirm that it is still the leader. If the confirmation succeeds, the broker must hold
//! every record that was committed when the confirmation was requested.

use super::checks::{Checked, ensure};
use super::world::{Happening, World};
use pubsub_core::control::Ticket;
use pubsub_core::ids::{BrokerId, Offset, TopicPartition};
use pubsub_core::invariants::Invariant;
use pubsub_core::partition::{self, Role};
use std::collections::BTreeMap;

/// The state of the requests that ask a broker to confirm that it still leads a partition.
#[derive(Debug, Default)]
pub struct Confirms {
    /// For each pending request, the partition and the end of its committed records at the time of
    /// the request.
    open: BTreeMap<u64, (TopicPartition, Offset)>,
    /// The number of negative and positive responses so far, in that order.
    pub answered: [u64; 2],
}

impl World {
    /// Picks a random broker. If that broker considers itself the leader of a partition, requests
    /// that it confirm its leadership.
    pub(crate) fn random_confirm(&mut self) {
        let ids = self.ids();
        let Some(asked) = self.rng.pick(&ids) else {
            return;
        };
        let Some(process) = self.nodes[&asked].process.as_ref() else {
            return;
        };
        let led: Vec<_> = process
            .views
            .iter()
            .filter(|(_, view)| view.role == Role::Leader)
            .collect();
        let led: Vec<TopicPartition> = led.into_iter().map(|(partition, _)| *partition).collect();
        if let Some(partition) = self.rng.pick(&led) {
            self.ask_to_confirm(asked, partition);
        }
    }

    /// Requests that a broker confirm that it still leads `partition`. The request uses the leader
    /// epoch from the broker's own view of the partition.
    pub(crate) fn ask_to_confirm(&mut self, id: BrokerId, partition: TopicPartition) {
        let Some(process) = self.nodes.get(&id).and_then(|node| node.process.as_ref()) else {
            return;
        };
        let Some(view) = process.views.get(&partition) else {
            return;
        };
        let process = process.serial;
        let leader_epoch = view.leader_epoch;
        let ticket = self.clients.ticket();
        self.confirms
            .open
            .insert(ticket.0, (partition, self.logs.committed_end(partition)));
        let input = Box::new(partition::Input::Confirm {
            ticket,
            partition,
            leader_epoch,
        });
        self.schedule(self.now, id, Happening::Replicas { process, input });
    }

    /// Checks the response to a request that a broker confirm its leadership.
    ///
    /// # Errors
    /// Fails if the broker confirms its leadership but lacks records that were committed before the
    /// request (R1).
    pub(crate) fn confirmed(&mut self, id: BrokerId, ticket: Ticket, leads: bool) -> Checked {
        self.confirms.answered[usize::from(leads)] += 1;
        let Some((partition, committed)) = self.confirms.open.remove(&ticket.0) else {
            return Ok(());
        };
        if !leads || self.logs.is_excused(partition, self.min_isr(partition)) {
            return Ok(());
        }
        let end = self.nodes[&id]
            .disk
            .written
            .get(&partition)
            .map_or(0, |log| log.log_end);
        ensure(end >= committed, Invariant::R1, || {
            format!(
                "broker {id} says that it leads {partition} with records up to {end}, {committed} are committed"
            )
        })
    }
}
