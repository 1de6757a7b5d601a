//! Encoders for responses. `v` is the request's version, which determines the fields that are
//! written.

use super::codec::Writer;
use super::{Api, ByTopic, Code, TopicKey};
use crate::feature::Feature;
use crate::ids::Offset;
use crate::isolation::Aborted;
use bytes::Bytes;
use uuid::Uuid;

/// Writes an ApiVersions response. With `has_transactions`, clients may use version 2 of the
/// transaction protocol.
pub fn api_versions(to: &mut Writer, v: i16, code: Code, has_transactions: bool) {
    to.i16(code as i16)
        .list(&Api::ALL, |to, (api, oldest, newest, _)| {
            // Older librdkafka clients use compression only if the broker advertises obsolete
            // versions of the Produce API. So advertise those versions, although requests that use
            // them are rejected. Kafka 4 does the same.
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
    // The three tagged fields are the supported features, the epoch of the finalized (enabled)
    // features, and the finalized features. If brokers disagree, clients use the features from the
    // broker that reports the highest epoch.
    let fields: [&dyn Fn(&mut Writer); 3] = [
        &|to| feature(to, 1),
        &|to| _ = to.i64(Feature::Transactions.level().into()),
        &|to| feature(to, 2),
    ];
    to.tagged(&fields[..if has_transactions { 3 } else { 1 }]);
}

/// A broker with a Kafka listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// The broker id.
    pub id: i32,
    /// The advertised host.
    pub host: String,
    /// The advertised port.
    pub port: u16,
    /// The broker's availability zone, which is reported as its Kafka rack.
    pub rack: Option<String>,
}

/// One partition in a Metadata response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionMetadata {
    /// The error code, which shows whether the partition has a reachable leader.
    pub code: Code,
    /// The leader's broker id, or −1 for none.
    pub leader: i32,
    pub leader_epoch: i32,
    /// The brokers that hold a replica.
    pub replicas: Vec<i32>,
    /// The in-sync replicas.
    pub isr: Vec<i32>,
    /// The replicas that are down or have no Kafka port.
    pub offline: Vec<i32>,
}

/// One topic in a Metadata response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicMetadata {
    /// The error code for the topic.
    pub code: Code,
    /// The topic's name. `None` in the error for a topic that was requested by id.
    pub name: Option<String>,
    /// The topic id, which distinguishes a recreated topic from its predecessor.
    pub id: Uuid,
    /// Whether clients should leave the topic out when they match a pattern.
    pub is_internal: bool,
    /// The partitions, by index.
    pub partitions: Vec<PartitionMetadata>,
    /// The authorized operations on the topic, if they were requested.
    pub operations: Option<i32>,
}

/// A Metadata response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Metadata {
    /// The brokers.
    pub nodes: Vec<Node>,
    /// The cluster's id.
    pub cluster: String,
    /// The controller's broker id, or −1 for none.
    pub controller: i32,
    /// The requested topics.
    pub topics: Vec<TopicMetadata>,
    /// The authorized operations on the cluster, if they were requested.
    pub operations: Option<i32>,
}

/// The placeholder for authorized operations that were not requested.
pub(super) const OPERATIONS_OMITTED: i32 = i32::MIN;

impl Metadata {
    /// Writes the response.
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
            is_internal: false,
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
            to.i8(self.is_internal.into());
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

/// A partition index with the result for that partition.
pub type OfPartition<T> = (i32, T);
/// A topic name with the results for its partitions.
pub type OfTopic<T> = (String, Vec<OfPartition<T>>);

fn topics<T>(to: &mut Writer, topics: &[OfTopic<T>], partition: impl FnMut(&mut Writer, &T)) {
    keyed_topics(to, topics, |to, name| _ = to.string(name), partition);
}

fn topic_key(to: &mut Writer, key: &TopicKey) {
    match key {
        TopicKey::Name(name) => to.string(name),
        TopicKey::Id(id) => to.uuid(*id),
    };
}

fn keyed_topics<K, T>(
    to: &mut Writer,
    topics: &[(K, Vec<OfPartition<T>>)],
    write_key: impl Fn(&mut Writer, &K),
    mut partition: impl FnMut(&mut Writer, &T),
) {
    to.list(topics, |to, (key, partitions)| {
        write_key(to, key);
        to.list(partitions, |to, (index, said)| {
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

/// The result of producing one batch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Produced {
    pub code: Code,
    /// A human-readable error message.
    pub why: Option<String>,
    /// The index of the record for which the batch was rejected, if it was for one (KIP-467).
    pub invalid_record: Option<i32>,
    /// The offset of the batch's first record.
    pub base_offset: Option<u64>,
    /// When the leader appended the batch, if the topic uses `LogAppendTime`.
    pub append_time_ms: Option<i64>,
    /// The log start offset, if this broker knows it.
    pub log_start: Option<u64>,
}

/// Writes a Produce response.
pub fn produce(to: &mut Writer, v: i16, throttle_ms: i32, all: &ByTopic<Produced>) {
    keyed_topics(to, all, topic_key, |to, produced| {
        to.i16(produced.code as i16);
        optional_offset(to, produced.base_offset);
        to.i64(produced.append_time_ms.unwrap_or(-1));
        if v >= 5 {
            optional_offset(to, produced.log_start);
        }
        if v >= 8 {
            let why = produced.why.as_deref();
            to.list(produced.invalid_record.as_slice(), |to, index| {
                to.i32(*index).nullable_string(why).tags();
            })
            .nullable_string(why);
        }
    });
    to.i32(throttle_ms).tags();
}

/// The result of fetching one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Fetched {
    pub code: Code,
    /// The high watermark. Only records below this offset may be read.
    pub high_watermark: u64,
    /// The offset of the oldest record.
    pub log_start: u64,
    /// The last stable offset, below which all transactions are decided.
    pub last_stable: u64,
    /// The aborted transactions among the batches. `None` for a consumer that reads uncommitted
    /// records.
    pub aborted: Option<Vec<Aborted>>,
    /// The fetched record batches. Each batch is complete.
    pub batches: Vec<Bytes>,
    /// The broker from which the consumer should read this partition instead (KIP-392).
    pub preferred_replica: Option<i32>,
}

impl Fetched {
    /// Returns whether this result should be sent without waiting, because it has records, an
    /// error or a preferred replica.
    pub fn tells(&self) -> bool {
        self.code != Code::None || !self.batches.is_empty() || self.preferred_replica.is_some()
    }
}

/// Writes a Fetch response. `session` is the id of the fetch session, which is 0 for none, or the
/// error code for the whole request.
pub fn fetch(
    to: &mut Writer,
    v: i16,
    throttle_ms: i32,
    session: Result<i32, Code>,
    all: &ByTopic<Fetched>,
) {
    to.i32(throttle_ms);
    if v >= 7 {
        let code = session.err().unwrap_or(Code::None);
        to.i16(code as i16).i32(session.unwrap_or(0));
    }
    keyed_topics(to, all, topic_key, |to, fetched| {
        // Some clients store a partition's watermarks even if the fetch failed for that partition,
        // so send −1 when they are unknown.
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
            to.i32(fetched.preferred_replica.unwrap_or(-1));
        }
        to.bytes(&fetched.batches);
    });
    to.tags();
}

/// The result for one partition of a ListOffsets request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Listed {
    pub code: Code,
    /// The offset that was found, if any.
    pub offset: Option<u64>,
    /// The timestamp of the record at that offset, if the search was by timestamp.
    pub timestamp_ms: Option<i64>,
    /// The leader epoch at `offset`, or −1 for none.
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

/// Writes a ListOffsets response.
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

/// The result of an OffsetForLeaderEpoch request for one partition: the newest leader epoch that
/// does not exceed the requested epoch, and the offset at which that epoch ends. `None` if the
/// epoch is unknown.
pub type EpochEnd = Result<Option<(i32, Offset)>, Code>;

/// Writes an OffsetForLeaderEpoch response.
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

/// Writes a SaslHandshake response with the supported mechanisms.
pub fn sasl_handshake(to: &mut Writer, code: Code, mechanisms: &[&str]) {
    to.i16(code as i16).list(mechanisms, |to, mechanism| {
        to.string(mechanism);
    });
}

/// Writes a SaslAuthenticate response. `outcome` is the server's SASL message with the session
/// lifetime in milliseconds, or the error message.
pub fn sasl_authenticate(to: &mut Writer, v: i16, outcome: Result<(Bytes, i64), &str>) {
    let (code, why, (message, lifetime_ms)) = match outcome {
        Ok(accepted) => (Code::None, None, accepted),
        Err(why) => (Code::SaslAuthenticationFailed, Some(why), (Bytes::new(), 0)),
    };
    to.i16(code as i16).nullable_string(why).bytes(&[message]);
    if v >= 1 {
        to.i64(lifetime_ms);
    }
    to.tags();
}
