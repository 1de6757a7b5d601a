//! Requests between brokers, carried by [`super::link::Kind::Rpc`] frames.
//!
//! A request consists of a JSON header and a body, which most leave empty. A response has the same
//! form. Its header is a `Result` of the reply or a problem. The broker pairs each request type
//! with the type of its reply.
//!
//! A new request needs a new frame kind or a feature level, because an older broker closes the link
//! when it receives a request that it cannot parse.

use super::link::{read_head, write_head};
use super::{Change, Fetch, Start};
use crate::access::Identity;
use crate::dedup::KeyHash;
use crate::delay::listing::{Cancel, CancelSelected, CountSelected, Discard, List, Read};
use crate::ids::{At, Offset, TopicId, TopicName, TopicPartition};
use crate::mirror::wire::Extension;
use crate::record::timestamps::TimeQuery;
use crate::search::Keys;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// Declares an enum whose variants are named after types, and converts those types into it. The
/// types after the semicolon have no fields, and are encoded as their bare names.
macro_rules! envelope {
    ($(#[$doc:meta])* $name:ident { $($full:ident),*; $($bare:ident),* }) => {
        $(#[$doc])*
        #[derive(Serialize, Deserialize)]
        pub enum $name {
            $($full($full),)*
            $($bare,)*
        }

        $(impl From<$full> for $name {
            fn from(request: $full) -> Self {
                Self::$full(request)
            }
        })*

        $(impl From<$bare> for $name {
            fn from(_: $bare) -> Self {
                Self::$bare
            }
        })*
    };
}

envelope! {
    /// Any request. The sender has checked its client's permissions, and only [`Propose`] is checked
    /// again.
    Request {
        CountBytes, Delayed, Describe, DropCached, ExportDelayed, ExportMirror, ExportProgress,
        ExportRecords, ExportTransactions, Fetch, FindKey, ImportMirror, ImportRecords,
        LacksTombstones, ListEpochs, ListOffset, ListProducers, LookUp, Propose, Purge, ReadLast,
        ReadRecord, SearchTime, Settle;
        GroupReports, ImageVersion, ListOpenTransactions, Load, ReplicaSizes, TenantUsage
    }
}

envelope! {
    /// Any query of a [`Delayed`] request.
    DelayedQuery { Cancel, CancelSelected, CountSelected, Discard, List, Read; }
}

impl Request {
    /// Returns whether the request changes state, in which case a lost response leaves its outcome
    /// unknown.
    pub fn is_write(&self) -> bool {
        match self {
            Self::Delayed(Delayed(.., query)) => {
                matches!(
                    query,
                    DelayedQuery::Cancel(_)
                        | DelayedQuery::CancelSelected(_)
                        | DelayedQuery::Discard(_)
                )
            }
            other => matches!(
                other,
                Self::Propose(_) | Self::ImportRecords(_) | Self::ImportMirror(_) | Self::Purge(_)
            ),
        }
    }

    /// Returns whether the reply holds records, and may therefore be large.
    pub fn reads_records(&self) -> bool {
        matches!(
            self,
            Self::Fetch(Fetch { bytes_max: 1.., .. })
                | Self::ExportRecords(_)
                | Self::ExportMirror(ExportMirror(_, 1..))
                | Self::ReadLast(_)
                | Self::ReadRecord(_)
                | Self::Delayed(Delayed(.., DelayedQuery::Read(_)))
        )
    }

    /// Returns the header and the body.
    pub fn encode(mut self) -> [Bytes; 2] {
        let body = self.body().map(std::mem::take);
        [write_head(&self), body.unwrap_or_default()]
    }

    /// Returns `None` if the message is malformed.
    pub fn decode(message: Bytes) -> Option<Self> {
        let (mut request, received) = read_head::<Self>(message)?;
        if let Some(body) = request.body() {
            *body = received;
        }
        Some(request)
    }

    fn body(&mut self) -> Option<&mut Bytes> {
        match self {
            Self::ImportRecords(ImportRecords { batches, .. })
            | Self::ImportMirror(ImportMirror(.., batches)) => Some(batches),
            Self::LookUp(LookUp { key, .. }) => Some(key),
            _ => None,
        }
    }
}

/// Resolves a start position to an offset in the receiver's replica.
#[derive(Clone, Serialize, Deserialize)]
pub struct ListOffset(pub TopicPartition, pub Start);

/// Searches a range of committed offsets in the receiver's replica for a record by timestamp.
#[derive(Serialize, Deserialize)]
pub struct SearchTime(pub TopicPartition, pub Range<Offset>, pub TimeQuery);

/// Asks whether compaction may have removed tombstones from an offset on. The receiver must support
/// `Feature::TombstoneChecks`.
#[derive(Clone, Serialize, Deserialize)]
pub struct LacksTombstones {
    pub partition: TopicPartition,
    pub from: Offset,
    /// Tombstones that were appended after this time are still there.
    pub expired_ms: i64,
}

/// Lists where each leader epoch begins in the receiver's replica, in order.
#[derive(Serialize, Deserialize)]
pub struct ListEpochs(pub TopicPartition);

/// Estimates the total size of offset ranges in the receiver's replicas, in bytes. Counting may stop
/// once the total reaches the second field.
#[derive(Serialize, Deserialize)]
pub struct CountBytes(pub Vec<(TopicPartition, Range<Offset>)>, pub u64);

/// Asks for the receiver's description of a topic.
#[derive(Serialize, Deserialize)]
pub struct Describe(pub TopicName);

/// Requests metadata changes from the controller, which builds the commands from its own image.
#[derive(Serialize, Deserialize)]
pub struct Propose {
    pub changes: Vec<Change>,
    /// `None` for the brokers' own requests, and while grants are not enforced.
    pub principal: Option<Identity>,
    /// How long the controller may take to commit the changes.
    pub timeout_ms: u64,
}

/// Reads stored batches from an offset on, for a backup. The third field limits their size in
/// bytes. It is not sent: a broker chooses it by the memory that it has.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct ExportRecords(pub TopicPartition, pub Offset, #[serde(skip)] pub usize);

/// Appends the batches of a backup to a partition that the receiver leads.
#[derive(Serialize, Deserialize)]
pub struct ImportRecords {
    pub partition: TopicPartition,
    /// The offset at which the log must end before the import.
    pub from: Offset,
    /// The log end after the import, or `None` for the end of the last batch. Offsets between the
    /// last batch and this end are left without records.
    pub end: Option<Offset>,
    #[serde(skip)]
    pub batches: Bytes,
}

/// Reads the page of groups' and consumers' progress that starts at a pagination cursor.
#[derive(Serialize, Deserialize)]
pub struct ExportProgress(pub u64);

/// Describes the transactional batches from an offset on, in a partition that the receiver leads.
/// Needs `Feature::Release0_6`.
#[derive(Serialize, Deserialize)]
pub struct ExportTransactions(pub TopicPartition, pub Offset);

/// Reads the page of pending delayed records that starts at a pagination cursor.
#[derive(Serialize, Deserialize)]
pub struct ExportDelayed(pub u64);

/// Reads up to so many bytes of batches from partitions that the receiver leads, for a mirror.
#[derive(Serialize, Deserialize)]
pub struct ExportMirror(pub Vec<(TopicPartition, Offset)>, pub usize);

/// Extends a mirror's log, which the receiver leads, with batches. If the log does not end where
/// the extension begins, it is left unchanged, so that the request can be repeated.
#[derive(Serialize, Deserialize)]
pub struct ImportMirror(pub TopicPartition, pub Extension, #[serde(skip)] pub Bytes);

/// Waits for an image, and for what the receiver's coordinators and schedulers had accepted for the
/// topics before.
#[derive(Serialize, Deserialize)]
pub struct Settle(pub At, pub Vec<TopicId>);

/// Queries a topic's delayed records in a partition of `__later` that the receiver leads. The
/// receiver must support `Feature::DelayCancellation`.
#[derive(Serialize, Deserialize)]
pub struct Delayed(pub TopicPartition, pub TopicId, pub DelayedQuery);

/// Deletes the oldest records of a partition that the receiver leads. Needs `Feature::Purge`.
#[derive(Serialize, Deserialize)]
pub struct Purge {
    pub partition: TopicPartition,
    /// The first offset to keep; `None` for the high watermark.
    pub before: Option<Offset>,
    /// How long the leader may wait for its followers to delete the records.
    pub timeout_ms: u64,
}

/// Drops the receiver's cached records of a partition after a purge. Needs `Feature::Purge`.
#[derive(Clone, Serialize, Deserialize)]
pub struct DropCached(pub TopicPartition);

/// Locates the newest record of a key in a compacted topic. Needs `Feature::KeyLookup`.
#[derive(Serialize, Deserialize)]
pub struct LookUp {
    pub topic: TopicId,
    /// The topic's partition count as known to the sender.
    pub partition_count: u32,
    /// The partitions to search, which the receiver leads.
    pub partitions: Vec<u32>,
    #[serde(skip)]
    pub key: Bytes,
}

/// Searches the receiver's replica backward for the records of some keys. The receiver must support
/// `Feature::Histories`.
#[derive(Clone, Serialize, Deserialize)]
pub struct ReadLast {
    pub partition: TopicPartition,
    pub end: Offset,
    pub keys: Keys,
    pub records_max: u64,
    pub bytes_max: usize,
}

/// How far a [`ReadLast`] has come.
#[derive(Serialize, Deserialize)]
pub struct Searched {
    pub left: Range<Offset>,
    /// No record that is left is newer.
    pub reached_ms: i64,
    /// The size of all batches that were read.
    pub bytes: usize,
}

/// Reads a record that [`LookUp`] found.
#[derive(Serialize, Deserialize)]
pub struct ReadRecord(pub TopicPartition, pub Offset);

/// Waits briefly for a version of the metadata, and then searches the receiver's in-sync replicas
/// for an idempotency key. Needs `Feature::Deduplication`.
#[derive(Serialize, Deserialize)]
pub struct FindKey(pub KeyHash, pub At);

/// Lists the Kafka producers of the receiver's replica. Needs `Feature::Transactions`.
#[derive(Serialize, Deserialize)]
pub struct ListProducers(pub TopicPartition);

/// Lists the oldest open transaction of each partition that the receiver leads. Needs
/// `Feature::Transactions`.
#[derive(Clone)]
pub struct ListOpenTransactions;

/// Lists the receiver's largest replicas with their sizes in bytes. The receiver must support
/// `Feature::Rebalancing`.
#[derive(Clone)]
pub struct ReplicaSizes;

/// Summarizes the groups that the receiver coordinates. It must support `Feature::GroupReports`.
#[derive(Clone)]
pub struct GroupReports;

/// Asks for the version of the receiver's image. It must support `Feature::ImageVersions`.
pub struct ImageVersion;

/// Asks for the receiver's load statistics.
pub struct Load;

/// Asks for the tenants' usage on the receiver. Needs `Feature::Tenants`.
pub struct TenantUsage;

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn every_request_keeps_its_released_encoding() {
        let with_body = ["ImportRecords", "ImportMirror", "LookUp"];

        for head in include_str!("../../../tests/golden/peer_requests.jsonl").lines() {
            let has_body = with_body.iter().any(|name| head.contains(name));
            let body: &[u8] = if has_body { b"body" } else { b"" };
            let length = u32::try_from(head.len()).unwrap().to_le_bytes();
            let message = [&length, head.as_bytes(), body].concat();

            let request = Request::decode(message.clone().into()).expect(head);
            assert_eq!(request.encode().concat(), message, "{head}");
        }
    }
}
