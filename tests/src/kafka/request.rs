//! Sends a minimal request of any Kafka API, for one partition and one group, and extracts the
//! error code from the response.

use super::{Connection, skip_to_first_partition};
use anyhow::Result;
use bytes::Bytes;
use pubsub_core::kafka::Api;
use pubsub_core::kafka::codec::{Malformed, Reader, Writer};

/// The error code of a broker that does not lead the partition.
pub const NOT_LEADER: i16 = 6;
/// The error code of a broker that does not coordinate the transaction or group.
pub const NOT_COORDINATOR: i16 = 16;
/// The codes after which clients retry a request: unknown partition, no leader, timeout, no
/// coordinator, too few replicas, no controller, a storage error, a leader that is still starting.
pub const RETRIABLE: [i16; 12] = [3, 5, NOT_LEADER, 7, 14, 15, 16, 19, 20, 41, 56, 78];
/// The authorization errors for a topic, a group, the cluster and a transactional id.
pub const DENIED: [i16; 4] = [29, 30, 31, 53];
const MEMBER: &str = "member";

/// The fields needed to build a request of any API. Each API uses only the fields that apply to it.
#[derive(Clone, Debug, Default)]
pub struct Request {
    pub topic: String,
    pub group: String,
    /// The partition's index, or the number of partitions for CreateTopics and CreatePartitions.
    pub partition: i32,
    pub offset: i64,
    /// The metadata that is committed with the offset.
    pub metadata: String,
    /// With -1, a member of a share group leaves.
    pub generation: i32,
    /// The brokers that a reassignment moves the partition to.
    pub replicas: Vec<i32>,
    /// The replication factor of a new topic, if it is not 3.
    pub replication_factor: Option<i16>,
    pub wait_ms: i32,
    pub batch: Bytes,
    /// The producer id and epoch, if the request is transactional. The `group` field also serves as
    /// the transactional id.
    pub producer: Option<(i64, i16)>,
    /// Whether IncrementalAlterConfigs changes the group instead of the topic.
    pub configures_group: bool,
}

#[derive(Debug)]
pub struct Response {
    pub code: i16,
    /// The offset in a response to Produce, ListOffsets, OffsetFetch or DeleteRecords, or the
    /// generation in a response to JoinGroup.
    pub number: i64,
    pub body: Bytes,
}

impl Request {
    pub async fn send(&self, connection: &mut Connection, api: Api) -> Result<Response> {
        let version = match api {
            Api::Fetch => 4,
            Api::Produce => 3,
            Api::OffsetCommit | Api::CreateTopics | Api::OffsetForLeaderEpoch => 2,
            Api::ListOffsets | Api::OffsetFetch | Api::DeleteTopics => 1,
            Api::DescribeConfigs | Api::DescribeLogDirs | Api::DescribeAcls => 1,
            Api::CreateAcls | Api::DeleteAcls | Api::ListConfigResources => 1,
            Api::FindCoordinator | Api::WriteTxnMarkers => 1,
            Api::ShareGroupHeartbeat | Api::ShareGroupDescribe => 1,
            Api::ShareFetch | Api::ShareAcknowledge => 1,
            _ => 0,
        };
        let is_flexible = Api::ALL
            .iter()
            .any(|(known, .., from)| *known == api && version >= *from);
        let body = connection
            .call_any(api, version, |to| self.write(api, to))
            .await?;
        let (code, number) = read(api, &mut Reader::new(&body, is_flexible))?;
        Ok(Response { code, number, body })
    }

    fn write<'a>(&self, api: Api, to: &'a mut Writer) -> &'a mut Writer {
        let Self { topic, group, .. } = self;
        let transactional_id = self.producer.map(|_| group.as_str());
        match api {
            Api::Produce => self
                .partition(to.nullable_string(transactional_id).i16(-1).i32(10_000))
                .bytes(std::slice::from_ref(&self.batch)),
            Api::Fetch => {
                to.i32(-1).i32(self.wait_ms).i32(1).i32(1 << 20).i8(0);
                self.partition(to).i64(self.offset).i32(1 << 20)
            }
            Api::ListOffsets => self.partition(to.i32(-1)).i64(-1),
            Api::OffsetForLeaderEpoch => self.partition(to).i32(-1).i32(1),
            Api::Metadata => to.i32(1).string(topic),
            Api::OffsetCommit => {
                to.string(group).i32(-1).string("").i64(-1);
                self.partition(to).i64(self.offset).string(&self.metadata)
            }
            Api::OffsetFetch => self.partition(to.string(group)),
            Api::FindCoordinator => to.string(group).i8(transactional_id.is_some().into()),
            Api::JoinGroup => {
                let mut subscription = Writer::bare();
                subscription.i16(0).i32(1).string(topic).i32(-1);
                to.string(group)
                    .i32(120_000)
                    .string(MEMBER)
                    .string("consumer");
                to.i32(1)
                    .string("range")
                    .bytes(&[subscription.into_bytes()])
            }
            Api::Heartbeat => to.string(group).i32(self.generation).string(MEMBER),
            Api::SyncGroup => to.string(group).i32(self.generation).string(MEMBER).i32(0),
            Api::LeaveGroup => to.string(group).string(MEMBER),
            Api::DescribeGroups => to.i32(1).string(group),
            Api::CreateTopics => to
                .i32(1)
                .string(topic)
                .i32(self.partition)
                .i16(self.replication_factor.unwrap_or(3))
                .i32(0)
                .i32(0)
                .i32(10_000)
                .i8(0),
            Api::DeleteTopics => to.i32(1).string(topic).i32(10_000),
            Api::DescribeConfigs => to.i32(1).i8(2).string(topic).no_list().i8(0),
            Api::DescribeLogDirs => to.no_list(),
            Api::InitProducerId => to.nullable_string(transactional_id).i32(10_000),
            Api::SaslHandshake => to.string("PLAIN"),
            Api::SaslAuthenticate => to.bytes(&[Bytes::from_static(b"\0any\0pst_never-created")]),
            Api::ApiVersions | Api::ListGroups => to,
            Api::DeleteGroups => to.i32(1).string(group),
            Api::OffsetDelete => self.partition(to.string(group)),
            Api::ConsumerGroupHeartbeat => {
                to.string(group)
                    .string(MEMBER)
                    .i32(0)
                    .nullable_string(None)
                    .nullable_string(None)
                    .i32(120_000);
                one(to)
                    .string(topic)
                    .nullable_string(None)
                    .list(&[(); 0], |_, ()| {})
                    .tags()
            }
            Api::ConsumerGroupDescribe => one(to).string(group).i8(0).tags(),
            _ => self.write_share(api, to),
        }
    }

    fn write_share<'a>(&self, api: Api, to: &'a mut Writer) -> &'a mut Writer {
        let Self { topic, group, .. } = self;
        match api {
            Api::ShareGroupHeartbeat => {
                to.string(group)
                    .string(MEMBER)
                    .i32(self.generation.min(0))
                    .nullable_string(None);
                one(to).string(topic).tags()
            }
            Api::IncrementalAlterConfigs if self.configures_group => {
                to.i32(1).i8(32).string(group).i32(1);
                to.string("share.delivery.count.limit").i8(0);
                to.string("2").i8(0)
            }
            Api::ShareGroupDescribe => one(to).string(group).i8(0).tags(),
            Api::ShareFetch => {
                to.string(group).string(MEMBER).i32(0);
                to.i32(0).i32(1).i32(1 << 20).i32(1).i32(1);
                to.no_list().no_list().tags()
            }
            Api::ShareAcknowledge => to.string(group).string(MEMBER).i32(1).no_list().tags(),
            Api::DescribeShareGroupOffsets => one(to).string(group).no_list().tags().tags(),
            Api::AlterShareGroupOffsets => {
                self.partition(to.string(group)).i64(self.offset);
                to.tags().tags().tags()
            }
            Api::DeleteShareGroupOffsets => one(to.string(group)).string(topic).tags().tags(),
            _ => self.write_admin(api, to),
        }
    }

    fn write_admin<'a>(&self, api: Api, to: &'a mut Writer) -> &'a mut Writer {
        let topic = &self.topic;
        match api {
            Api::AlterConfigs => to
                .i32(1)
                .i8(2)
                .string(topic)
                .i32(1)
                .string("retention.ms")
                .string("3600000")
                .i8(0),
            Api::IncrementalAlterConfigs => to
                .i32(1)
                .i8(2)
                .string(topic)
                .i32(1)
                .string("retention.ms")
                .i8(0)
                .string("3600000")
                .i8(0),
            Api::CreatePartitions => to
                .i32(1)
                .string(topic)
                .i32(self.partition)
                .no_list()
                .i32(10_000)
                .i8(0),
            Api::DeleteRecords => self.partition(to).i64(self.offset).i32(10_000),
            Api::ElectLeaders => self.partition(to).i32(10_000),
            Api::AlterPartitionReassignments => self
                .partition(to.i32(10_000))
                .list(&self.replicas, |to, broker| _ = to.i32(*broker))
                .tags()
                .tags()
                .tags(),
            Api::ListPartitionReassignments => self.partition(to.i32(10_000)).tags().tags(),
            Api::DescribeCluster => to.i8(1).tags(),
            Api::DescribeClientQuotas => to.i32(0).i8(0),
            Api::DescribeUserScramCredentials => to.no_list().tags(),
            Api::AlterUserScramCredentials => one(to)
                .string("deleted")
                .i8(1)
                .tags()
                .list(&[(); 0], |_, ()| {})
                .tags(),
            Api::CreateAcls | Api::DeleteAcls => {
                to.i32(1).i8(2).string(topic).i8(3);
                to.string("User:any").string("*").i8(3).i8(3)
            }
            Api::ListConfigResources => to.list(&[(); 0], |_, ()| {}).tags(),
            Api::DescribeTopicPartitions => one(to).string(topic).tags().i32(10).i8(-1).tags(),
            // A filter that selects everything.
            Api::DescribeAcls => to
                .i8(1)
                .nullable_string(None)
                .i8(1)
                .nullable_string(None)
                .nullable_string(None)
                .i8(1)
                .i8(1),
            _ => self.write_transactional(api, to),
        }
    }

    fn write_transactional<'a>(&self, api: Api, to: &'a mut Writer) -> &'a mut Writer {
        let group = &self.group;
        let (id, epoch) = self.producer.unwrap_or_default();
        match api {
            Api::AddPartitionsToTxn => self.partition(to.string(group).i64(id).i16(epoch)),
            Api::AddOffsetsToTxn => to.string(group).i64(id).i16(epoch).string(group),
            Api::TxnOffsetCommit => self
                .partition(to.string(group).string(group).i64(id).i16(epoch))
                .i64(self.offset)
                .string(""),
            Api::EndTxn => to.string(group).i64(id).i16(epoch).i8(1),
            Api::WriteTxnMarkers => self
                .partition(one(to).i64(id).i16(epoch).i8(0))
                .tags()
                .i32(0)
                .tags()
                .tags(),
            Api::DescribeProducers => self.partition(to).tags().tags(),
            Api::DescribeTransactions => one(to).string(group).tags(),
            Api::ListTransactions => to
                .list(&[(); 0], |_, ()| {})
                .list(&[(); 0], |_, ()| {})
                .tags(),
            other => panic!("add a request for {other:?}"),
        }
    }

    fn partition<'a>(&self, to: &'a mut Writer) -> &'a mut Writer {
        one(one(to).string(&self.topic)).i32(self.partition)
    }
}

/// Writes the length of a list with one element. The caller then writes the element.
fn one(to: &mut Writer) -> &mut Writer {
    to.list(&[()], |_, ()| {})
}

/// Skips the length of a list.
fn skip_length(from: &mut Reader<'_>) -> Result<(), Malformed> {
    from.list(|_| Ok(())).map(drop)
}

fn read(api: Api, from: &mut Reader<'_>) -> Result<(i16, i64), Malformed> {
    match api {
        Api::Produce => {
            skip_to_first_partition(from)?;
            return Ok((from.i16()?, from.i64()?));
        }
        Api::OffsetFetch => {
            skip_to_first_partition(from)?;
            let offset = from.i64()?;
            let _metadata = from.nullable_string()?;
            return Ok((from.i16()?, offset));
        }
        Api::JoinGroup => return Ok((from.i16()?, from.i32()?.into())),
        Api::ListOffsets => {
            skip_to_first_partition(from)?;
            let code = from.i16()?;
            let _timestamp_ms = from.i64()?;
            return Ok((code, from.i64()?));
        }
        Api::DeleteRecords => {
            from.i32()
                .and_then(|_throttle_ms| skip_to_first_partition(from))?;
            let low_watermark = from.i64()?;
            return Ok((from.i16()?, low_watermark));
        }
        Api::OffsetDelete => match (from.i16()?, from.i32()?) {
            (0, _throttle_ms) => skip_to_first_partition(from)?,
            (code, _) => return Ok((code, -1)),
        },
        Api::AlterPartitionReassignments => {
            let _without_an_error = (from.i32()?, from.i16()?, from.nullable_string()?);
            _ = (
                skip_length(from)?,
                from.string()?,
                skip_length(from)?,
                from.i32()?,
            );
        }
        Api::AlterUserScramCredentials => _ = (from.i32()?, skip_length(from)?, from.string()?),
        Api::OffsetCommit => skip_to_first_partition(from)?,
        Api::AlterShareGroupOffsets | Api::DeleteShareGroupOffsets => {
            let (_throttle_ms, code) = (from.i32()?, from.i16()?);
            if code != 0 {
                return Ok((code, -1));
            }
            let _message = from.nullable_string()?;
            let _topic = (skip_length(from)?, from.string()?, from.uuid()?);
            if api == Api::AlterShareGroupOffsets {
                _ = (skip_length(from)?, from.i32()?);
            }
        }
        Api::DescribeShareGroupOffsets => {
            let _group = (from.i32()?, skip_length(from)?, from.string()?);
            from.list(|from| {
                let _topic = (from.string()?, from.uuid()?);
                from.list(|from| {
                    let _offset = (from.i32()?, from.i64()?, from.i32()?);
                    let _error = (from.i16()?, from.nullable_string()?);
                    from.tags()
                })?;
                from.tags()
            })?;
        }
        Api::WriteTxnMarkers => {
            _ = (
                skip_length(from)?,
                from.i64()?,
                skip_length(from)?,
                from.string()?,
                skip_length(from)?,
                from.i32()?,
            );
        }
        Api::DescribeProducers => {
            _ = (
                from.i32()?,
                skip_length(from)?,
                from.string()?,
                skip_length(from)?,
                from.i32()?,
            );
        }
        Api::Fetch | Api::ElectLeaders | Api::AddPartitionsToTxn | Api::TxnOffsetCommit => from
            .i32()
            .and_then(|_throttle_ms| skip_to_first_partition(from))?,
        Api::OffsetForLeaderEpoch => _ = (from.i32()?, from.i32()?, from.string()?, from.i32()?),
        Api::Metadata => {
            _ = (
                from.list(|from| Ok((from.i32()?, from.string()?, from.i32()?)))?,
                from.i32()?,
            )
        }
        Api::CreateTopics | Api::DeleteTopics | Api::CreatePartitions | Api::DeleteGroups => {
            _ = (from.i32()?, from.i32()?, from.string()?)
        }
        Api::DescribeConfigs
        | Api::DescribeLogDirs
        | Api::AlterConfigs
        | Api::IncrementalAlterConfigs
        | Api::CreateAcls
        | Api::DeleteAcls
        | Api::DescribeTopicPartitions
        | Api::DescribeTransactions
        | Api::ShareGroupDescribe
        | Api::ConsumerGroupDescribe => _ = (from.i32()?, skip_length(from)?),
        Api::DescribeGroups
        | Api::InitProducerId
        | Api::FindCoordinator
        | Api::AddOffsetsToTxn
        | Api::EndTxn
        | Api::ListTransactions
        | Api::ListPartitionReassignments
        | Api::ListConfigResources
        | Api::DescribeCluster
        | Api::DescribeAcls
        | Api::DescribeClientQuotas
        | Api::DescribeUserScramCredentials
        | Api::ShareGroupHeartbeat
        | Api::ShareFetch
        | Api::ShareAcknowledge
        | Api::ConsumerGroupHeartbeat => _ = from.i32()?,
        // The responses of all remaining APIs begin with the error code, so there is nothing to
        // skip.
        _ => {}
    }
    Ok((from.i16()?, -1))
}
