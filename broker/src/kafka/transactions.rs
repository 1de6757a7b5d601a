//! Requests of transactional producers, other than Produce.

mod admin;

use super::groups::offsets::{flat, with_codes};
use super::groups::{member, member_code};
use super::{Begun, Conversation, deferred, topic_code};
use crate::service::groups::members::Refused;
use crate::service::transactions::{
    Transactor, add_group, add_partitions, commit_in_transaction, end_transaction, init_producer,
    new_producer_id,
};
use pubsub_core::group::GroupError;
use pubsub_core::group::classic::MemberError;
use pubsub_core::kafka::codec::{Reader, Writer};
use pubsub_core::kafka::transactions::{self, InitProducerId, Sender, is_version_2};
use pubsub_core::kafka::{Api, Code, HeadError};
use pubsub_core::record::transaction::ProducerEpoch;

/// Returns the error code for a rejected request of a transactional producer.
pub(super) fn code(refused: &Refused, api: Api, v: i16) -> Code {
    match (refused, member_code(refused)) {
        (Refused::Member(MemberError::Coordinator(GroupError::Transaction { cause })), _) => {
            transactions::code_of(*cause, api, v)
        }
        // For Produce, report an unavailable coordinator as `NotEnoughReplicas`. After that error,
        // clients retry the request without discarding their cached metadata.
        (_, Code::CoordinatorNotAvailable) if api == Api::Produce => Code::NotEnoughReplicas,
        // Of the error codes for outdated group membership, only `IllegalGeneration` is not fatal
        // for a producer. After that code, the producer aborts the transaction and the
        // application's consumer rejoins the group.
        (_, Code::StaleMemberEpoch | Code::RebalanceInProgress) => Code::IllegalGeneration,
        (_, code) => code,
    }
}

fn transactor(sender: &Sender, api: Api, v: i16, forward: bool) -> Transactor<'_> {
    Transactor {
        id: &sender.id,
        producer: sender.producer,
        is_version_2: is_version_2(api, v),
        forward,
    }
}

impl Conversation {
    /// Starts handling a Kafka request that concerns transactions.
    pub(super) fn transaction_request(
        &self,
        api: Api,
        request: &mut Reader<'_>,
        to: Writer,
        v: i16,
    ) -> Begun {
        match api {
            Api::InitProducerId => self.init_producer_id(request, to, v),
            Api::AddPartitionsToTxn => self.add_partitions(request, to, v),
            Api::AddOffsetsToTxn => self.add_offsets(request, to, v),
            Api::TxnOffsetCommit => self.commit_in_transaction(request, to, v),
            Api::EndTxn => self.end_transaction(request, to, v),
            Api::ListTransactions => self.list_transactions(request, to, v),
            Api::DescribeTransactions => self.describe_transactions(request, to),
            Api::DescribeProducers => self.describe_producers(request, to),
            Api::WriteTxnMarkers => self.write_markers(request, to),
            _ => Err(HeadError::Unknown {
                api: api as i16,
                version: v,
            }
            .into()),
        }
    }

    fn init_producer_id(&self, request: &mut Reader<'_>, mut to: Writer, v: i16) -> Begun {
        let InitProducerId {
            id,
            timeout_ms,
            current,
        } = InitProducerId::read(request, v)?;
        let (service, cx) = self.caller();
        let forward = self.kafka.outside.is_some();

        Ok(deferred(async move {
            let producer = match id {
                Some(id) => init_producer(&service, &cx, &id, timeout_ms, current, forward).await,
                // A producer without a transactional id is only idempotent, so it needs no
                // transaction coordinator.
                None => new_producer_id(&service)
                    .await
                    .map(|id| ProducerEpoch { id, epoch: 0 }),
            };
            InitProducerId::respond(
                &mut to,
                producer.map_err(|refused| code(&refused, Api::InitProducerId, v)),
            );
            to
        }))
    }

    fn add_partitions(&self, request: &mut Reader<'_>, mut to: Writer, v: i16) -> Begun {
        const API: Api = Api::AddPartitionsToTxn;
        let (sender, places) = transactions::add_partitions(request)?;
        let (service, cx) = self.caller();
        let forward = self.kafka.outside.is_some();

        Ok(deferred(async move {
            let all: Vec<_> = flat(&places)
                .map(|(name, partition, ())| (name, partition))
                .collect();

            let by = transactor(&sender, API, v, forward);
            let codes = match add_partitions(&service, &cx, by, &all).await {
                Ok(results) if results.iter().all(Result::is_ok) => vec![Code::None; all.len()],
                // If one partition is rejected, the whole request fails and none of its partitions
                // is added to the transaction.
                Ok(results) => {
                    let errors = results
                        .iter()
                        .map(|result| result.as_ref().err().map(topic_code));
                    let code = |error| match error {
                        Some(Code::NotLeaderOrFollower) => Code::CoordinatorNotAvailable,
                        error => error.unwrap_or(Code::OperationNotAttempted),
                    };
                    errors.map(code).collect()
                }
                Err(refused) => vec![code(&refused, API, v); all.len()],
            };
            transactions::respond_by_partition(&mut to, &with_codes(&places, codes));
            to
        }))
    }

    fn add_offsets(&self, request: &mut Reader<'_>, mut to: Writer, v: i16) -> Begun {
        const API: Api = Api::AddOffsetsToTxn;
        let (sender, group) = transactions::add_offsets(request)?;
        let (service, cx) = self.caller();
        let forward = self.kafka.outside.is_some();

        Ok(deferred(async move {
            let by = transactor(&sender, API, v, forward);
            let added = add_group(&service, &cx, by, &group).await;
            transactions::offsets_added(
                &mut to,
                added
                    .err()
                    .map_or(Code::None, |refused| code(&refused, API, v)),
            );
            to
        }))
    }

    fn commit_in_transaction(&self, request: &mut Reader<'_>, mut to: Writer, v: i16) -> Begun {
        const API: Api = Api::TxnOffsetCommit;
        let (sender, committer, places) = transactions::commit_offsets(request, v)?;
        let member = member(&committer);
        let (service, cx) = self.caller();
        let forward = self.kafka.outside.is_some();

        Ok(deferred(async move {
            let all: Vec<_> = flat(&places)
                .map(|(name, partition, it)| (name, partition, it.next, &it.annotation))
                .collect();
            let outcome = |result: Result<(), Refused>| {
                result
                    .err()
                    .map_or(Code::None, |refused| code(&refused, API, v))
            };

            let by = transactor(&sender, API, v, forward);
            let codes = match commit_in_transaction(&service, &cx, by, &member, &all).await {
                Ok(results) => results.into_iter().map(outcome).collect(),
                Err(refused) => vec![code(&refused, API, v); all.len()],
            };
            transactions::respond_by_partition(&mut to, &with_codes(&places, codes));
            to
        }))
    }

    fn end_transaction(&self, request: &mut Reader<'_>, mut to: Writer, v: i16) -> Begun {
        let (sender, commits) = transactions::end(request)?;
        let (service, cx) = self.caller();
        let forward = self.kafka.outside.is_some();

        Ok(deferred(async move {
            let by = transactor(&sender, Api::EndTxn, v, forward);
            let next = end_transaction(&service, &cx, by, commits).await;
            transactions::ended(
                &mut to,
                v,
                next.map_err(|refused| code(&refused, Api::EndTxn, v)),
            );
            to
        }))
    }
}
