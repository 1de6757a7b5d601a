//! What clients are told. `v` is the request's version, which decides what is written.

use super::codec::Writer;
use super::{Api, Code};
use crate::group::transactions::TRANSACTIONS_LEVEL;
use crate::ids::Offset;
use crate::isolation::Aborted;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// Writes which requests are understood. With `has_transactions`, clients may use version 2 of the transaction protocol.
pub fn api_versions(to: &mut Writer, v: i16, code: Code, has_transactions: bool) {
    to.i16(code as i16)
        .list(&Api::ALL, |to, (api, oldest, newest, _)| {
            // Older clients built on librdkafka compress only where versions are named that nobody has to take any more; Kafka 4 names
            // them too.
            let oldest = if *api == Api::Produce { 0 } else { *oldest };
            to.i16(*api as i16).i16(oldest).i16(*newest).tags();
        });
    if v >= 1 {
        to.i32(0);
    }
    let feature = |to: &mut Writer, first: i16| {
        to.list(&["transaction.version"], |to, name| {
            _ = to.string(name).i16(first).i16(2).tags()
        });
    };
    // The supported range, the epoch of the finalized features, and those. Clients follow the broker with the highest epoch.
    let fields: [&dyn Fn(&mut Writer); 3] = [
        &|to| feature(to, 1),
        &|to| _ = to.i64(TRANSACTIONS_LEVEL.into()),
        &|to| feature(to, 2),
    ];
    to.tagged(&fields[..if has_transactions { 3 } else { 1 }]);
}

/// A broker that speaks Kafka's protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// Its id.
    pub id: i32,
    /// Where it is reached.
    pub host: String,
    /// Its port there.
    pub port: u16,
    /// Its zone.
    pub rack: Option<String>,
}

/// One partition, as metadata tells of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionMetadata {
    /// Whether it has a leader that can be reached.
    pub code: Code,
    /// That leader; −1: none.
    pub leader: i32,
    /// Its epoch.
    pub leader_epoch: i32,
    /// Brokers that hold it.
    pub replicas: Vec<i32>,
    /// Those in sync.
    pub isr: Vec<i32>,
    /// The replicas that are down or have no Kafka port.
    pub offline: Vec<i32>,
}

/// One topic, as metadata tells of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicMetadata {
    /// Whether there is such a topic.
    pub code: Code,
    /// Its name; `None` in the error for a topic that was asked for by its id.
    pub name: Option<String>,
    /// Its id, by which one that was made anew is another one.
    pub id: Uuid,
    /// Its partitions, by index.
    pub partitions: Vec<PartitionMetadata>,
    /// The authorized operations on it, if they were asked for.
    pub operations: Option<i32>,
}

/// The cluster, as a client must know it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Metadata {
    /// Brokers.
    pub nodes: Vec<Node>,
    /// The cluster's id.
    pub cluster: String,
    /// The controller; −1: none.
    pub controller: i32,
    /// Topics that were asked for.
    pub topics: Vec<TopicMetadata>,
    /// The authorized operations on the cluster, if they were asked for.
    pub operations: Option<i32>,
}

/// Stands for authorized operations that were not asked for.
const OPERATIONS_OMITTED: i32 = i32::MIN;

impl Metadata {
    /// Writes it.
    pub fn write(&self, to: &mut Writer, v: i16) {
        if v >= 3 {
            to.i32(0);
        }
        to.list(&self.nodes, |to, node| {
            to.i32(node.id).string(&node.host).i32(node.port.into());
            if v >= 1 {
                to.nullable_string(node.rack.as_deref());
            }
            to.tags();
        });
        if v >= 2 {
            to.string(&self.cluster);
        }
        if v >= 1 {
            to.i32(self.controller);
        }
        to.list(&self.topics, |to, topic| topic.write(to, v));
        if (8..=10).contains(&v) {
            to.i32(self.operations.unwrap_or(OPERATIONS_OMITTED));
        }
        if v >= 13 {
            to.i16(Code::None as i16);
        }
        to.tags();
    }
}

impl TopicMetadata {
    /// Returns the entry of a topic that cannot be described.
    pub fn failed(code: Code, name: Option<String>, id: Uuid) -> Self {
        Self {
            code,
            name,
            id,
            partitions: Vec::new(),
            operations: None,
        }
    }

    fn write(&self, to: &mut Writer, v: i16) {
        to.i16(self.code as i16)
            .nullable_string(self.name.as_deref().or((v < 12).then_some("")));
        if v >= 10 {
            to.uuid(self.id);
        }
        if v >= 1 {
            // Internal topics are not shown.
            to.i8(0);
        }
        let indexed: Vec<_> = (0_i32..).zip(&self.partitions).collect();
        to.list(&indexed, |to, (index, partition)| {
            to.i16(partition.code as i16)
                .i32(*index)
                .i32(partition.leader);
            if v >= 7 {
                to.i32(partition.leader_epoch);
            }
            let id = |to: &mut Writer, id: &i32| {
                to.i32(*id);
            };
            to.list(&partition.replicas, id).list(&partition.isr, id);
            if v >= 5 {
                to.list(&partition.offline, id);
            }
            to.tags();
        });
        if v >= 8 {
            to.i32(self.operations.unwrap_or(OPERATIONS_OMITTED));
        }
        to.tags();
    }
}

/// What became of one partition's part of a request.
pub type OfPartition<T> = (i32, T);
/// The same of a topic.
pub type OfTopic<T> = (String, Vec<OfPartition<T>>);

fn topics<T>(to: &mut Writer, topics: &[OfTopic<T>], mut partition: impl FnMut(&mut Writer, &T)) {
    to.list(topics, |to, (name, partitions)| {
        to.string(name).list(partitions, |to, (index, said)| {
            to.i32(*index);
            partition(to, said);
            to.tags();
        });
        to.tags();
    });
}

fn optional_offset(to: &mut Writer, offset: Option<Offset>) {
    match offset {
        Some(offset) => to.offset(offset),
        None => to.i64(-1),
    };
}

/// What became of one batch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Produced {
    /// Whether it was taken.
    pub code: Code,
    /// Why not, for people.
    pub why: Option<String>,
    /// Offset of its first record.
    pub base_offset: Option<u64>,
    /// When the leader appended it, if the topic uses `LogAppendTime`.
    pub append_time_ms: Option<i64>,
    /// Where the log begins, if that is known here.
    pub log_start: Option<u64>,
}

/// Writes what became of published records.
pub fn produce(to: &mut Writer, v: i16, throttle_ms: i32, all: &[OfTopic<Produced>]) {
    topics(to, all, |to, produced| {
        to.i16(produced.code as i16);
        optional_offset(to, produced.base_offset);
        to.i64(produced.append_time_ms.unwrap_or(-1));
        if v >= 5 {
            optional_offset(to, produced.log_start);
        }
        if v >= 8 {
            to.list(&[], |_, (): &()| {})
                .nullable_string(produced.why.as_deref());
        }
    });
    to.i32(throttle_ms).tags();
}

/// Records of one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fetched {
    /// Whether they could be read.
    pub code: Code,
    /// Records below it may be read.
    pub high_watermark: u64,
    /// The oldest record.
    pub log_start: u64,
    /// Transactions below it are decided. Brokers that exchange this type have none.
    #[serde(skip)]
    pub last_stable: u64,
    /// The aborted transactions among the batches; `None` for a consumer that reads them too.
    #[serde(skip)]
    pub aborted: Option<Vec<Aborted>>,
    /// Whole batches. Between brokers they follow behind.
    #[serde(skip)]
    pub batches: Vec<Bytes>,
}

impl Fetched {
    /// Returns whether a client should hear of it at once.
    pub fn tells(&self) -> bool {
        self.code != Code::None || !self.batches.is_empty()
    }
}

/// Writes records, or with a `code` why the whole request is refused.
pub fn fetch(to: &mut Writer, v: i16, throttle_ms: i32, code: Code, all: &[OfTopic<Fetched>]) {
    to.i32(throttle_ms);
    if v >= 7 {
        // No client is given a session, so that every request names all its partitions.
        to.i16(code as i16).i32(0);
    }
    topics(to, all, |to, fetched| {
        // Some clients note the watermarks even of a partition that failed.
        let known =
            |offset| matches!(fetched.code, Code::None | Code::OffsetOutOfRange).then_some(offset);
        to.i16(fetched.code as i16);
        optional_offset(to, known(fetched.high_watermark));
        optional_offset(to, known(fetched.last_stable));
        if v >= 5 {
            optional_offset(to, known(fetched.log_start));
        }
        match &fetched.aborted {
            Some(all) => to.list(all, |to, aborted| {
                to.i64(aborted.producer_id.cast_signed())
                    .offset(aborted.first_offset)
                    .tags();
            }),
            None => to.no_list(),
        };
        if v >= 11 {
            to.i32(-1);
        }
        to.bytes(&fetched.batches);
    });
    to.tags();
}

/// An offset that was asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listed {
    /// Whether it is known.
    pub code: Code,
    /// It, if there is one.
    pub offset: Option<u64>,
    /// The timestamp of its record, if that was searched for.
    pub timestamp_ms: Option<i64>,
    /// The leader epoch at that offset; −1: none.
    pub leader_epoch: i32,
}

impl Listed {
    /// Returns a result without an offset.
    pub fn nothing(code: Code) -> Self {
        Self {
            code,
            offset: None,
            timestamp_ms: None,
            leader_epoch: -1,
        }
    }
}

/// Writes offsets.
pub fn list_offsets(to: &mut Writer, v: i16, all: &[OfTopic<Listed>]) {
    if v >= 2 {
        to.i32(0);
    }
    topics(to, all, |to, listed| {
        to.i16(listed.code as i16)
            .i64(listed.timestamp_ms.unwrap_or(-1));
        optional_offset(to, listed.offset);
        if v >= 4 {
            to.i32(listed.leader_epoch);
        }
    });
    to.tags();
}

/// The newest leader epoch that is not above the one asked for, and its end; `None` for an unknown epoch.
pub type EpochEnd = Result<Option<(i32, Offset)>, Code>;

/// Writes where leader epochs end.
pub fn epoch_ends(to: &mut Writer, all: &[OfTopic<EpochEnd>]) {
    to.i32(0).list(all, |to, (name, partitions)| {
        to.string(name).list(partitions, |to, (index, found)| {
            match found {
                Ok(Some((epoch, end))) => to.i16(0).i32(*index).i32(*epoch).offset(*end),
                Ok(None) => to.i16(0).i32(*index).i32(-1).i64(-1),
                Err(code) => to.i16(*code as i16).i32(*index).i32(-1).i64(-1),
            };
            to.tags();
        });
        to.tags();
    });
    to.tags();
}

/// Writes how somebody may say who he is.
pub fn sasl_handshake(to: &mut Writer, code: Code, mechanisms: &[&str]) {
    to.i16(code as i16).list(mechanisms, |to, mechanism| {
        to.string(mechanism);
    });
}

/// Writes whether somebody is known, for how long, ms, and if not, why.
pub fn sasl_authenticate(to: &mut Writer, v: i16, outcome: Result<i64, &str>) {
    let (code, why) = match outcome {
        Ok(_) => (Code::None, None),
        Err(why) => (Code::SaslAuthenticationFailed, Some(why)),
    };
    to.i16(code as i16).nullable_string(why).bytes(&[]);
    if v >= 1 {
        to.i64(outcome.unwrap_or(0));
    }
    to.tags();
}
