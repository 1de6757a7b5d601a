//! Deduplication by idempotency key: how a publish is identified, and what replicas store about it.
//!
//! A request is stored as one or more *pieces*, each appended to one partition. A replica that
//! appends a piece keeps a [`Receipt`] for it until the topic's deduplication window has passed.
//! Brokers send each other receipts alongside a batch, never inside it, so no client can read or
//! forge them.

pub mod codec;
pub mod fingerprint;

use crate::ids::{Offset, TopicId};
use crate::partitioner::Partitioner;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::sync::Arc;
use uuid::Uuid;

/// The hash that identifies an idempotency key of one tenant in one topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct KeyHash([u64; 2]);

impl KeyHash {
    /// Hashes a key. Callers that belong to no tenant share one key space.
    pub fn new(topic: TopicId, tenant: Option<&str>, key: &str) -> Self {
        let named = Sha256::new()
            .chain_update(topic.0)
            .chain_update(tenant.unwrap_or_default());
        // A zero byte is a safe separator, because no tenant name contains one.
        Self(words(named.chain_update([0]).chain_update(key)))
    }

    /// Converts the hash of a key in the topic `from` to the one that its copy `to` uses, or back.
    /// They differ, because one broker can hold both topics. [`Self::turn`] stays the same.
    #[must_use]
    pub fn moved(self, from: TopicId, to: TopicId) -> Self {
        let (high, low) = Uuid::from_u128(from.0.as_u128() ^ to.0.as_u128()).as_u64_pair();
        Self([self.0[0] ^ high ^ low, self.0[1]])
    }

    /// Returns a number derived from this hash. It selects the partition for the request's records
    /// that have no record key.
    pub fn turn(self) -> u32 {
        u32::try_from(self.0[1] >> 32).expect("32 bits")
    }
}

fn words(hash: Sha256) -> [u64; 2] {
    let digest = hash.finalize();
    let (words, _) = digest.as_chunks::<8>();
    [u64::from_le_bytes(words[0]), u64::from_le_bytes(words[1])]
}

/// How a request's records were divided among partitions. A retry is divided in the same way, even
/// if the topic's partition count or partitioner has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layout {
    partitions: u16,
    partitioner: Partitioner,
}

impl Layout {
    /// Returns the layout for a publish to a topic that has this partitioner and this number of
    /// partitions.
    pub fn new(partitioner: Partitioner, partitions: u32) -> Self {
        // With a single partition, every partitioner gives the same result, so the default
        // partitioner is stored.
        let partitioner = if partitions > 1 {
            partitioner
        } else {
            Partitioner::default()
        };
        Self {
            partitions: u16::try_from(partitions).expect("partitions are bounded by limits"),
            partitioner,
        }
    }

    /// Returns the number of partitions.
    pub fn partitions(self) -> u32 {
        self.partitions.into()
    }

    /// Returns the partitioner.
    pub fn partitioner(self) -> Partitioner {
        self.partitioner
    }
}

/// Describes the request that an idempotency key was used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyUse {
    /// A hash of the request's records and destination. It shows whether a later request with the
    /// same idempotency key is the same request. See [`fingerprint::Fingerprint`].
    pub fingerprint: u64,
    /// How the request's records were divided among partitions.
    pub layout: Layout,
}

/// The idempotency key of a publish request, with the details needed to deduplicate the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The topic that the request publishes to. This is the destination topic even for delayed
    /// records, although those are first appended to an internal topic.
    pub topic: TopicId,
    /// The hash of the idempotency key.
    pub key: KeyHash,
    /// The request's fingerprint (a hash of its records and destination), and how its records were
    /// divided among partitions.
    pub used: KeyUse,
    /// The deduplication window: how long replicas remember the idempotency key, in milliseconds.
    pub window_ms: u32,
}

impl Claim {
    /// Returns a request id that is the same for every retry of the request. The id is a hash that
    /// covers the idempotency key.
    ///
    /// Other tenants may see the id, and must not be able to test guesses of the key against it.
    /// The hash therefore also covers `internal`, the id of an internal topic, which tenants do not
    /// know.
    pub fn request_id(&self, internal: TopicId) -> Uuid {
        let numbers = [self.key.0[0], self.key.0[1], self.used.fingerprint].map(u64::to_le_bytes);
        let [high, low] = words(
            Sha256::new()
                .chain_update(internal.0)
                .chain_update(numbers.as_flattened()),
        );
        Uuid::from_u64_pair(high, low)
    }

    /// Returns the receipts to send to a partition leader together with a piece, which is the part
    /// of the request that goes to that partition. The leader uses the receipts to append the piece
    /// only once. `piece` is the index of the piece's first record in the request.
    pub fn receipts(&self, piece: u32) -> Arc<[Receipts]> {
        let list = [Receipt {
            key: self.key,
            used: self.used,
            piece,
            delta: 0,
        }]
        .into();
        [Receipts {
            topic: self.topic,
            base_offset: 0,
            timestamp_ms: 0,
            left_ms: self.window_ms,
            list,
        }]
        .into()
    }
}

/// Records that a piece of a publish request was appended, so that a retry can be recognized. A
/// piece is a part of the request that is appended to one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Receipt {
    /// The hash of the request's idempotency key.
    pub key: KeyHash,
    /// The request's fingerprint (a hash of its records and destination), and how its records were
    /// divided among partitions.
    pub used: KeyUse,
    /// Identifies the piece, which is the part of the publish request that is appended to one
    /// partition. The value is the index of the piece's first record among all records of the
    /// request.
    pub piece: u32,
    /// The index of the piece's first record in the stored batch. A piece is the part of a publish
    /// request that is appended to one partition.
    pub delta: u32,
}

/// A group of deduplication receipts. All belong to the same batch, and have the same topic and
/// deduplication window.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Receipts {
    /// The topic that the requests published to. For delayed records, this differs from the
    /// internal topic that stores the batch.
    pub topic: TopicId,
    /// The batch's first offset when it was appended.
    pub base_offset: Offset,
    /// The batch's timestamp, in milliseconds since 1970. It is 0 in a publisher's [`Claim`].
    pub timestamp_ms: i64,
    /// How much of the deduplication window is left, in milliseconds. It is a duration, so that
    /// brokers need not agree on the time.
    pub left_ms: u32,
    pub list: Arc<[Receipt]>,
}

/// Deduplication receipts as they are stored on disk, together with their id in the database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredReceipts {
    /// The id of these receipts, which is unique across all replicas on a broker. Ids increase, so
    /// that a database commit adds rows only at the end of the receipts' table.
    pub id: u64,
    pub receipts: Receipts,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_another_one_in_another_topic_or_tenant() {
        let hash = |topic, tenant, key| KeyHash::new(TopicId(Uuid::from_u128(topic)), tenant, key);
        let all = [
            hash(1, None, "ab"),
            hash(2, None, "ab"),
            hash(1, Some("a"), "b"),
            hash(1, Some("a"), "ab"),
            hash(1, Some("b"), "ab"),
        ];
        assert_eq!(std::collections::BTreeSet::from(all).len(), all.len());
        assert_eq!(hash(1, None, "ab"), all[0]);
    }
}
