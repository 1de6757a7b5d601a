//! Request and response bodies for the transactions of Kafka producers.

use crate::ids::{BrokerId, Offset};
use crate::record::transaction::ProducerEpoch;
use serde::{Deserialize, Serialize};

/// The maximum length of each of the lists `transactions` and `hanging` in a [`TransactionList`].
pub const TRANSACTIONS_LISTED_MAX: usize = 1_000;

/// Response to `GET /admin/transactions`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct TransactionList {
    /// The incomplete transactions, oldest first; at most 1,000.
    pub transactions: Vec<TransactionDetail>,
    /// How many there are, including those that are not listed.
    pub total: usize,
    /// The partitions whose oldest open transaction hangs, sorted by topic; at most 1,000.
    pub hanging: Vec<HangingTransaction>,
    /// Brokers that did not respond, so that hanging transactions in the partitions that they lead may be missing.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<u32>))]
    pub unreachable_brokers: Vec<BrokerId>,
}

impl TransactionList {
    /// Sets the hanging transactions that partition leaders reported, and the brokers that did not
    /// respond. A hanging transaction is open in a partition although no coordinator knows it.
    pub fn set_hanging(
        &mut self,
        mut hanging: Vec<HangingTransaction>,
        unreachable_brokers: Vec<BrokerId>,
    ) {
        hanging.sort_by(|one, other| {
            (&one.topic, one.partition).cmp(&(&other.topic, other.partition))
        });
        hanging.truncate(TRANSACTIONS_LISTED_MAX);
        self.hanging = hanging;
        self.unreachable_brokers = unreachable_brokers;
    }
}

/// The newest transaction of a transactional id.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct TransactionDetail {
    /// The producer's `transactional.id`.
    pub transactional_id: String,
    /// `ongoing` while it is open, `prepare_commit` or `prepare_abort` while its markers are written, and then `complete_commit`
    /// or `complete_abort`.
    pub state: String,
    /// Kafka's producer id, as a decimal string, because it does not fit in a double.
    pub producer_id: String,
    /// The producer's epoch.
    pub producer_epoch: u16,
    /// The producer's `transaction.timeout.ms`.
    pub timeout_ms: u64,
    /// How long ago it began, in ms; null once it is complete.
    pub open_ms: Option<u64>,
    /// What it writes to, without the topics that the caller may not see.
    pub topics: Vec<TransactionTopic>,
    /// The groups whose offsets it commits, without those that the caller may not see.
    pub groups: Vec<String>,
}

/// The partitions of one topic that a transaction writes to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct TransactionTopic {
    /// The topic's name.
    pub topic: String,
    /// The partitions, in ascending order.
    pub partitions: Vec<u32>,
}

impl TransactionTopic {
    /// Creates the entry for one topic of a transaction. `partitions` are that topic's partitions
    /// in the transaction.
    pub fn new(topic: String, partitions: Vec<u32>) -> Self {
        Self { topic, partitions }
    }
}

/// A transaction that is open in a partition although no coordinator knows it, so that no timeout ends it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct HangingTransaction {
    /// The topic's name.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// The offset of its first record.
    pub first_offset: Offset,
    /// Kafka's producer id, as a decimal string.
    pub producer_id: String,
    /// The producer's epoch.
    pub producer_epoch: u16,
}

impl HangingTransaction {
    /// Creates the description of a hanging transaction, which is open in a partition although no
    /// coordinator knows it.
    pub fn new(
        topic: String,
        partition: u32,
        first_offset: Offset,
        producer: ProducerEpoch,
    ) -> Self {
        Self {
            topic,
            partition,
            first_offset,
            producer_id: producer.id.to_string(),
            producer_epoch: producer.epoch,
        }
    }
}

/// Body of `POST /admin/transactions/abort`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct AbortHangingRequest {
    /// The topic's name.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// The offset of the transaction's first record, as it is listed.
    pub first_offset: Offset,
}

impl AbortHangingRequest {
    /// Creates a request that identifies a transaction by its partition and first offset.
    pub fn new(topic: impl Into<String>, partition: u32, first_offset: Offset) -> Self {
        Self {
            topic: topic.into(),
            partition,
            first_offset,
        }
    }
}
