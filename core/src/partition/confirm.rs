//! Leadership confirmation. A response from a leader's memory is valid only while no successor has
//! taken over.
//!
//! The next leader is always a member of the maximal ISR, which includes pending additions because
//! the controller may have accepted them. From the moment that it leads, the new leader rejects its
//! predecessor's replication requests. So if every member accepts a replication request that was
//! sent after a query arrived, this broker was still the leader when the query arrived. No clock is
//! needed. This is Raft's ReadIndex, adapted to an ISR.

use super::leader::{Confirming, Leading};
use super::replica::Replica;
use super::{Action, AppendError, Replicas};
use crate::control::Ticket;
use crate::ids::{BrokerId, LeaderEpoch, TopicPartition};
use crate::rules::Weakening;

impl Leading {
    /// Returns whether a pending confirmation needs this member to accept a newer request than it
    /// has so far.
    pub(super) fn needs_proof(&self, id: BrokerId) -> bool {
        let proved = self
            .followers
            .get(&id)
            .map_or(0, |progress| progress.proved);
        self.confirming
            .back()
            .is_some_and(|last| proved <= last.after)
            && self.may_lead_next(id)
    }

    pub(super) fn may_lead_next(&self, id: BrokerId) -> bool {
        let adding = self
            .asked
            .as_ref()
            .is_some_and(|asked| asked.adding.contains_key(&id));
        adding || self.isr.contains(&id)
    }

    /// Removes and returns the waiting queries for which leadership is confirmed.
    pub(super) fn confirmed(&mut self, me: BrokerId) -> Vec<Confirming> {
        let adding = self.asked.iter().flat_map(|asked| asked.adding.keys());
        let members = self
            .isr
            .iter()
            .chain(adding)
            .filter(|member| **member != me);
        let proved = |member| {
            self.followers
                .get(member)
                .map_or(0, |progress| progress.proved)
        };
        let least = members.map(proved).min().unwrap_or(u64::MAX);
        let mut done = Vec::new();
        while let Some(proven) = self
            .confirming
            .pop_front_if(|waiting| waiting.after < least)
        {
            done.push(proven);
        }
        done
    }
}

impl Replicas {
    /// Starts a leadership confirmation. Responds immediately if this broker does not lead in that
    /// epoch.
    pub(super) fn confirm(
        &mut self,
        ticket: Ticket,
        partition: TopicPartition,
        epoch: LeaderEpoch,
    ) {
        let credulous = self.rules.without(Weakening::UnprovenLeadership);
        let led = self.replicas.get_mut(&partition).and_then(Replica::led);
        match led.filter(|(log, _)| log.leader_epoch == epoch) {
            None => self.out.rest.push(Action::Confirmed {
                ticket,
                leads: false,
            }),
            Some(_) if credulous => self.out.rest.push(Action::Confirmed {
                ticket,
                leads: true,
            }),
            Some(_) => self.answer_once_proven(partition, ticket, None),
        }
    }

    /// Rejects an append because of the contents of this leader's log. The rejection is sent only
    /// once leadership is confirmed, because a new leader's log may hold records that this log
    /// lacks, including the rejected records. A producer that was wrongly informed that its records
    /// were not stored would reuse their sequence numbers for other records.
    pub(super) fn refuse(&mut self, partition: TopicPartition, ticket: Ticket, error: AppendError) {
        if self.rules.without(Weakening::UnprovenRefusal) {
            self.out.rest.push(Action::Acked {
                ticket,
                result: Err(error),
            });
        } else {
            self.answer_once_proven(partition, ticket, Some(error));
        }
    }

    fn answer_once_proven(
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
            self.out.rest.push(confirming.answer(false, None));
            return;
        };
        leading.confirming.push_back(confirming);
        self.wake_followers(partition);
        self.touched.insert(partition);
    }

    /// Responds to the waiting queries for which leadership is confirmed.
    pub(super) fn tell_confirmed(&mut self, partition: TopicPartition) {
        let me = self.config.me;
        let Some((_, leading)) = self.replicas.get_mut(&partition).and_then(Replica::led) else {
            return;
        };
        let done = leading.confirmed(me).into_iter();
        self.out
            .rest
            .extend(done.map(|asker| asker.answer(true, Some(me))));
    }
}
