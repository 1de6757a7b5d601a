//! Leadership confirmation. A response that a leader computes from its memory is valid only if no
//! other broker has become leader in the meantime.
//!
//! The next leader is always a member of the maximal ISR: the ISR plus the replicas that the leader
//! has asked to add. Those replicas count because the controller may already have added them. A new
//! leader rejects the replication requests of its predecessor.
//!
//! So after a query arrives, the leader sends a replication request to every member of the maximal
//! ISR. If all members accept it, this broker was still the leader when the query arrived. No clock
//! is needed. This is Raft's ReadIndex, adapted to an ISR.

use super::leader::{Confirming, Leading};
use super::replica::Replica;
use super::{Action, AppendError, Replicas};
use crate::control::Ticket;
use crate::ids::{BrokerId, LeaderEpoch, TopicPartition};
use crate::rules::Weakening;

impl Leading {
    /// Returns whether a pending leadership confirmation is still waiting for follower `id`. The
    /// follower must accept a replication request that was sent after the confirmation started.
    pub(super) fn needs_proof(&self, id: BrokerId) -> bool {
        let newest_query = self.confirming.back();
        let is_unproven = newest_query.is_some_and(|query| self.proved_by(id) <= query.after);
        is_unproven && self.may_lead_next(id)
    }

    /// Returns the number of the newest replication request that follower `id` has accepted from
    /// this leader, or 0 if it has accepted none.
    fn proved_by(&self, id: BrokerId) -> u64 {
        let progress = self.followers.get(&id);
        progress.map_or(0, |progress| progress.proved)
    }

    /// Returns whether a broker could become the next leader: it is in the ISR, or this leader has
    /// requested to add it to the ISR.
    pub(super) fn may_lead_next(&self, id: BrokerId) -> bool {
        let request = self.isr_request.as_ref();
        let is_joining = request.is_some_and(|request| request.adding.contains_key(&id));
        is_joining || self.isr.contains(&id)
    }

    /// Removes and returns the waiting queries for which leadership is confirmed.
    pub(super) fn confirmed(&mut self, me: BrokerId) -> Vec<Confirming> {
        let adding = self
            .isr_request
            .iter()
            .flat_map(|request| request.adding.keys());
        let members = self
            .isr
            .iter()
            .chain(adding)
            .filter(|member| **member != me);
        let proofs = members.map(|member| self.proved_by(*member));
        let proved_by_all = proofs.min().unwrap_or(u64::MAX);

        let mut confirmed = Vec::new();
        while let Some(query) = self
            .confirming
            .pop_front_if(|query| query.after < proved_by_all)
        {
            confirmed.push(query);
        }
        confirmed
    }
}

impl Replicas {
    /// Starts confirming that this broker is still the leader of `partition` in `epoch`. If the
    /// broker already knows that it is not, responds immediately with `leads: false`.
    pub(super) fn confirm(
        &mut self,
        ticket: Ticket,
        partition: TopicPartition,
        epoch: LeaderEpoch,
    ) {
        let skips_proof = self.rules.without(Weakening::UnprovenLeadership);
        let led = self.replicas.get_mut(&partition).and_then(Replica::led);
        match led.filter(|(log, _)| log.leader_epoch == epoch) {
            None => self.out.rest.push(Action::Confirmed {
                ticket,
                leads: false,
            }),
            Some(_) if skips_proof => self.out.rest.push(Action::Confirmed {
                ticket,
                leads: true,
            }),
            Some(_) => self.respond_once_confirmed(partition, ticket, None),
        }
    }

    /// Rejects an append that conflicts with this leader's log.
    ///
    /// The rejection is sent only after this broker has confirmed that it is still the leader.
    /// Otherwise a new leader might already have stored the rejected records. The producer would
    /// believe that they were not stored, and would reuse their sequence numbers for other records.
    pub(super) fn refuse(&mut self, partition: TopicPartition, ticket: Ticket, error: AppendError) {
        if self.rules.without(Weakening::UnprovenRefusal) {
            self.out.rest.push(Action::Acked {
                ticket,
                result: Err(error),
            });
        } else {
            self.respond_once_confirmed(partition, ticket, Some(error));
        }
    }

    fn respond_once_confirmed(
        &mut self,
        partition: TopicPartition,
        ticket: Ticket,
        refusal: Option<AppendError>,
    ) {
        let confirming = Confirming {
            after: self.pushed,
            ticket,
            refusal,
        };
        let Some((_, leading)) = self.replicas.get_mut(&partition).and_then(Replica::led) else {
            self.out.rest.push(confirming.response(false, None));
            return;
        };

        leading.confirming.push_back(confirming);
        self.wake_followers(partition);
        self.touched.insert(partition);
    }

    /// Responds to the waiting queries for which leadership is confirmed.
    pub(super) fn respond_to_confirmed(&mut self, partition: TopicPartition) {
        let me = self.config.me;
        let Some((_, leading)) = self.replicas.get_mut(&partition).and_then(Replica::led) else {
            return;
        };

        let confirmed = leading.confirmed(me).into_iter();
        let responses = confirmed.map(|query| query.response(true, Some(me)));
        self.out.rest.extend(responses);
    }
}
