//! Verifying the transactional batches of a Produce request.

use super::refused;
use crate::kafka::outside::is_early;
use crate::kafka::{Conversation, transactions};
use crate::service::Service;
use crate::service::transactions::{
    NOT_ENABLED, Transactor, Verified, has_transactions, verify_partitions,
};
use pubsub_core::ids::{LeaderEpoch, TopicPartition};
use pubsub_core::kafka::answers::Produced;
use pubsub_core::kafka::requests::Produce;
use pubsub_core::kafka::transactions::{is_version_2, producer_of};
use pubsub_core::kafka::{Api, Code};
use pubsub_core::record::Producer;
use pubsub_core::record::transaction::TransactionNumber;
use std::collections::HashMap;

/// For each partition, a batch that was rejected because its transaction could not be verified. The
/// client will resend that batch, and later batches that are already in flight must not be appended
/// before it.
///
/// An entry is valid only in the leader epoch that is stored with it. After a leader change, the
/// client may have resent the batch to another broker.
pub(super) type Unverified = HashMap<TopicPartition, (LeaderEpoch, Producer)>;

/// The result of verifying the transactional batches of a request: the partitions to which they may
/// be appended, or the error that rejects all of the batches.
pub(super) type Verdict = Result<Verified, Produced>;

/// Returns the transaction number that must be sent to the leader with a transactional batch for
/// the partition `at`. The number lets the leader open the transaction in that partition. Returns
/// `None` if the transaction is already open there.
pub(super) fn number_for(
    verdict: &Verdict,
    at: TopicPartition,
) -> Result<Option<TransactionNumber>, Produced> {
    let why = "an earlier batch of the transaction must be sent again first";
    let verified = verdict.as_ref().map_err(Produced::clone)?;
    verified
        .get(&at)
        .copied()
        .ok_or_else(|| refused(Code::NotEnoughReplicas, why))
}

impl Conversation {
    /// Verifies that the partitions of all transactional batches belong to the producer's
    /// transaction, using a single request to the coordinator. The connection's next request waits
    /// until this is done, which keeps batches in order.
    pub(super) async fn verify(&mut self, produce: &Produce<'_>, version: i16) -> Verdict {
        let batches = produce.topics.iter().flat_map(|(_, partitions)| partitions);
        let producers: Vec<_> = batches
            .filter_map(|(_, records)| producer_of(records))
            .collect();
        let Some(producer) = producers.first().copied() else {
            return Ok(Verified::new());
        };

        let Some(id) = produce.transactional_id else {
            let why = "a transactional batch requires a transactional id";
            return Err(refused(Code::TransactionalIdAuthorizationFailed, why));
        };
        if producers.iter().any(|other| *other != producer) {
            let why = "the batches of a request must have the same producer id and epoch";
            return Err(refused(Code::InvalidProducerIdMapping, why));
        }
        if produce.acks != -1 {
            return Err(refused(
                Code::InvalidRequiredAcks,
                "transactions require acks=all",
            ));
        }

        let batches = self.batches_in_order(produce);
        let partitions: Vec<_> = batches.iter().map(|(at, _)| *at).collect();
        let transactor = Transactor {
            id,
            producer,
            is_version_2: is_version_2(Api::Produce, version),
            forward: self.kafka.outside.is_some(),
        };

        let service = &self.kafka.service;
        let verified = verify_partitions(
            service,
            &self.cx,
            transactor,
            &partitions,
            &mut self.producing.confirmed,
        )
        .await;
        let verdict = verified.map_err(|why| {
            let code = transactions::code(&why, Api::Produce, version);
            if code == Code::NotEnoughReplicas && !has_transactions(service) {
                return refused(code, NOT_ENABLED);
            }
            let why = format!("the batch could not be added to its transaction: {why}");
            refused(code, why)
        });

        // After `NotEnoughReplicas` or `ConcurrentTransactions`, the client resends the rejected
        // batches. Remember those batches, so that later batches are not appended before them.
        let will_be_resent = verdict.as_ref().is_err_and(|refusal| {
            matches!(
                refusal.code,
                Code::NotEnoughReplicas | Code::ConcurrentTransactions
            )
        });
        if will_be_resent {
            self.producing.unverified.extend(batches);
        } else {
            for at in &partitions {
                self.producing.unverified.remove(at);
            }
        }
        verdict
    }

    /// Returns the transactional batches that the caller is authorized to publish. Omits a batch if
    /// the producer must first resend an earlier batch that was rejected (see [`Unverified`]).
    fn batches_in_order(
        &self,
        produce: &Produce<'_>,
    ) -> Vec<(TopicPartition, (LeaderEpoch, Producer))> {
        let mut batches = Vec::new();
        for (key, partitions) in &produce.topics {
            let Ok(topic) = self.topic_by_key(key, Service::topic_to_publish) else {
                continue;
            };

            let in_order = partitions.iter().filter_map(|(index, records)| {
                let producer = producer_of(records).and(Producer::of_kafka(records))?;
                let at = topic.partition(index.cast_unsigned()).ok()?;
                let entry = topic.entry.partitions.get(usize::try_from(*index).ok()?)?;

                let unverified = match self.producing.unverified.get(&at) {
                    Some((epoch, earlier)) if *epoch == entry.leader_epoch => Some(*earlier),
                    Some(_) | None => None,
                };
                let would_overtake = is_early(unverified, Some(producer));
                (!would_overtake).then_some((at, (entry.leader_epoch, producer)))
            });
            batches.extend(in_order);
        }
        batches
    }
}
