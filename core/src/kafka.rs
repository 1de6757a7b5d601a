//! The Kafka wire protocol: decodes requests and encodes responses in the versions that clients
//! use. It performs no IO.
//!
//! Each API is *flexible* from some version on. Flexible versions encode lengths as varints, and
//! can have tagged fields.

pub mod admin;
pub mod answers;
pub mod cluster;
pub mod codec;
pub mod fetch_session;
pub mod groups;
mod repeats;
pub mod requests;
pub mod topic_partitions;
pub mod transactions;

use codec::{Malformed, Reader};
use std::fmt;
use uuid::Uuid;

/// How a `Produce` or `Fetch` request identifies a topic.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TopicKey {
    /// By name, up to version 12.
    Name(String),
    /// By id, from version 13 on (KIP-516).
    Id(Uuid),
}

/// The topics of a `Produce` or `Fetch` request, with a value for each partition index.
pub type ByTopic<T> = Vec<(TopicKey, Vec<(i32, T)>)>;

impl TopicKey {
    /// Returns the topic's name, if the request has it.
    pub fn name(&self) -> Option<&str> {
        match self {
            Self::Name(name) => Some(name),
            Self::Id(_) => None,
        }
    }
}

impl fmt::Display for TopicKey {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name(name) => to.write_str(name),
            Self::Id(id) => write!(to, "{id}"),
        }
    }
}

/// A request type. The discriminant is its Kafka API key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Api {
    /// Publishes records.
    Produce = 0,
    /// Reads records.
    Fetch = 1,
    /// Returns the start or end offsets of partitions, or the offset for a timestamp.
    ListOffsets = 2,
    /// Returns brokers, topics and leaders.
    Metadata = 3,
    /// Commits a group's offsets.
    OffsetCommit = 8,
    /// Returns a group's committed offsets.
    OffsetFetch = 9,
    /// Finds the coordinator of a group or a transactional id.
    FindCoordinator = 10,
    /// Joins a group.
    JoinGroup = 11,
    /// Renews a group membership.
    Heartbeat = 12,
    /// Leaves a group.
    LeaveGroup = 13,
    /// Returns a member's assignment.
    SyncGroup = 14,
    /// Describes groups and their members.
    DescribeGroups = 15,
    /// Lists all groups.
    ListGroups = 16,
    /// Creates topics.
    CreateTopics = 19,
    /// Deletes topics.
    DeleteTopics = 20,
    /// Returns the settings of topics or brokers.
    DescribeConfigs = 32,
    /// Returns the disk usage of partitions.
    DescribeLogDirs = 35,
    /// Returns the supported APIs and versions.
    ApiVersions = 18,
    /// Returns an id for an idempotent or transactional producer.
    InitProducerId = 22,
    /// Returns the end offset of a leader epoch.
    OffsetForLeaderEpoch = 23,
    /// Selects a SASL mechanism.
    SaslHandshake = 17,
    /// Authenticates the client.
    SaslAuthenticate = 36,
    /// Deletes the oldest records of partitions.
    DeleteRecords = 21,
    /// Returns the grants as access control entries.
    DescribeAcls = 29,
    /// Refuses to create access control entries, because permissions belong to grants.
    CreateAcls = 30,
    /// Refuses to delete access control entries.
    DeleteAcls = 31,
    /// Lists the topics, brokers and groups that have settings.
    ListConfigResources = 74,
    /// Describes topics in pages.
    DescribeTopicPartitions = 75,
    /// Returns no client quotas, because quotas belong to tenants.
    DescribeClientQuotas = 48,
    /// Returns the SCRAM users of all grants.
    DescribeUserScramCredentials = 50,
    /// Refuses to change SCRAM users, because they belong to grants.
    AlterUserScramCredentials = 51,
    /// Replaces the settings of topics.
    AlterConfigs = 33,
    /// Adds partitions.
    CreatePartitions = 37,
    /// Deletes groups without members.
    DeleteGroups = 42,
    /// Elects preferred or unclean leaders.
    ElectLeaders = 43,
    /// Changes individual settings of topics.
    IncrementalAlterConfigs = 44,
    /// Starts or cancels partition reassignments.
    AlterPartitionReassignments = 45,
    /// Lists the reassignments in progress.
    ListPartitionReassignments = 46,
    /// Deletes committed offsets.
    OffsetDelete = 47,
    /// Returns the brokers and the controller.
    DescribeCluster = 60,
    /// Joins, stays in or leaves a group, with the consumer protocol (KIP-848).
    ConsumerGroupHeartbeat = 68,
    /// Describes groups that use the consumer protocol.
    ConsumerGroupDescribe = 69,
    /// Joins, stays in or leaves a share group (KIP-932).
    ShareGroupHeartbeat = 76,
    /// Describes share groups.
    ShareGroupDescribe = 77,
    /// Acknowledges and acquires the records of a share group.
    ShareFetch = 78,
    /// Acknowledges the records of a share group.
    ShareAcknowledge = 79,
    /// Returns the start offsets and the lag of share groups.
    DescribeShareGroupOffsets = 90,
    /// Resets a share group.
    AlterShareGroupOffsets = 91,
    /// Removes topics from a share group.
    DeleteShareGroupOffsets = 92,
    /// Adds partitions to a transaction.
    AddPartitionsToTxn = 24,
    /// Adds a group to a transaction.
    AddOffsetsToTxn = 25,
    /// Commits or aborts a transaction.
    EndTxn = 26,
    /// Aborts a transaction at an administrator's request.
    WriteTxnMarkers = 27,
    /// Commits offsets in a transaction.
    TxnOffsetCommit = 28,
    /// Returns the producers that partitions track.
    DescribeProducers = 61,
    /// Returns the state of transactional ids.
    DescribeTransactions = 65,
    /// Lists the transactional ids of a coordinator.
    ListTransactions = 66,
}

impl Api {
    /// Every API with its oldest supported version, its newest supported version, and its first
    /// flexible version.
    pub const ALL: [(Self, i16, i16, i16); 57] = [
        (Self::Produce, 3, 13, 9),
        (Self::Fetch, 4, 17, 12),
        (Self::ListOffsets, 1, 10, 6),
        (Self::Metadata, 0, 13, 9),
        (Self::OffsetCommit, 2, 9, 8),
        (Self::OffsetFetch, 1, 9, 6),
        (Self::FindCoordinator, 0, 4, 3),
        (Self::JoinGroup, 0, 9, 6),
        (Self::Heartbeat, 0, 4, 4),
        (Self::LeaveGroup, 0, 5, 4),
        (Self::SyncGroup, 0, 5, 4),
        (Self::DescribeGroups, 0, 6, 5),
        (Self::ListGroups, 0, 5, 3),
        (Self::CreateTopics, 2, 7, 5),
        (Self::DeleteTopics, 1, 6, 4),
        (Self::DescribeConfigs, 1, 4, 4),
        (Self::DescribeLogDirs, 1, 4, 2),
        (Self::SaslHandshake, 0, 1, i16::MAX),
        (Self::ApiVersions, 0, 4, 3),
        (Self::InitProducerId, 0, 5, 2),
        (Self::OffsetForLeaderEpoch, 2, 4, 4),
        (Self::SaslAuthenticate, 0, 2, 2),
        (Self::DeleteRecords, 0, 2, 2),
        (Self::DescribeAcls, 1, 3, 2),
        (Self::CreateAcls, 1, 3, 2),
        (Self::DeleteAcls, 1, 3, 2),
        (Self::ListConfigResources, 0, 1, 0),
        (Self::DescribeTopicPartitions, 0, 0, 0),
        (Self::DescribeClientQuotas, 0, 1, 1),
        (Self::DescribeUserScramCredentials, 0, 0, 0),
        (Self::AlterUserScramCredentials, 0, 0, 0),
        (Self::AlterConfigs, 0, 2, 2),
        (Self::CreatePartitions, 0, 3, 2),
        (Self::DeleteGroups, 0, 2, 2),
        (Self::ElectLeaders, 0, 2, 2),
        (Self::IncrementalAlterConfigs, 0, 1, 1),
        (Self::AlterPartitionReassignments, 0, 0, 0),
        (Self::ListPartitionReassignments, 0, 0, 0),
        (Self::OffsetDelete, 0, 0, i16::MAX),
        (Self::DescribeCluster, 0, 2, 0),
        (Self::ConsumerGroupHeartbeat, 0, 1, 0),
        (Self::ConsumerGroupDescribe, 0, 1, 0),
        (Self::ShareGroupHeartbeat, 1, 1, 0),
        (Self::ShareGroupDescribe, 1, 1, 0),
        (Self::ShareFetch, 1, 2, 0),
        (Self::ShareAcknowledge, 1, 2, 0),
        (Self::DescribeShareGroupOffsets, 0, 1, 0),
        (Self::AlterShareGroupOffsets, 0, 0, 0),
        (Self::DeleteShareGroupOffsets, 0, 0, 0),
        (Self::AddPartitionsToTxn, 0, 3, 3),
        (Self::AddOffsetsToTxn, 0, 4, 3),
        (Self::EndTxn, 0, 5, 3),
        (Self::WriteTxnMarkers, 1, 1, 1),
        (Self::TxnOffsetCommit, 0, 5, 3),
        (Self::DescribeProducers, 0, 0, 0),
        (Self::DescribeTransactions, 0, 0, 0),
        (Self::ListTransactions, 0, 2, 0),
    ];
}

/// The header of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head<'a> {
    pub api: Api,
    /// The API version.
    pub version: i16,
    /// The correlation id, which the response echoes.
    pub correlation: i32,
    /// The client id.
    pub client: &'a str,
    /// Whether this API version uses Kafka's flexible encoding, which has varint lengths and tagged
    /// fields.
    pub flexible: bool,
}

/// Why a request header was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HeadError {
    /// The API key or version is not supported, or the bytes are not a Kafka request.
    #[error("API key {api} version {version} is not supported")]
    Unknown {
        /// The API key.
        api: i16,
        /// The API version.
        version: i16,
    },
    /// An ApiVersions request with a newer version than this broker supports. The response lists
    /// the supported versions.
    #[error("the ApiVersions request has a newer version than this broker supports")]
    NewerVersions {
        /// The correlation id, which the response echoes.
        correlation: i32,
    },
    /// The request header is truncated or contains an impossible value.
    #[error(transparent)]
    Malformed(#[from] Malformed),
}

impl<'a> Head<'a> {
    /// Reads the header of a request, and returns it with a reader for the body.
    ///
    /// # Errors
    /// See [`HeadError`].
    pub fn read(frame: &'a [u8]) -> Result<(Self, Reader<'a>), HeadError> {
        let mut reader = Reader::new(frame, false);
        let number = reader.i16()?;
        let version = reader.i16()?;
        let correlation = reader.i32()?;
        let known = Api::ALL.into_iter().find(|(api, ..)| *api as i16 == number);
        let Some((api, oldest, newest, flexible_from)) = known else {
            return Err(HeadError::Unknown {
                api: number,
                version,
            });
        };
        if api == Api::ApiVersions && version > newest {
            return Err(HeadError::NewerVersions { correlation });
        }
        if !(oldest..=newest).contains(&version) {
            return Err(HeadError::Unknown {
                api: number,
                version,
            });
        }
        let client = reader.nullable_string()?.unwrap_or_default();
        let flexible = version >= flexible_from;
        let mut reader = reader.into_flexible(flexible);
        reader.tags()?;
        Ok((
            Self {
                api,
                version,
                correlation,
                client,
                flexible,
            },
            reader,
        ))
    }
}

/// A Kafka error code.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(i16)]
#[allow(missing_docs, reason = "the protocol's own names")]
pub enum Code {
    #[default]
    None = 0,
    UnknownServerError = -1,
    OffsetOutOfRange = 1,
    CorruptMessage = 2,
    UnknownTopicOrPartition = 3,
    LeaderNotAvailable = 5,
    NotLeaderOrFollower = 6,
    RequestTimedOut = 7,
    BrokerNotAvailable = 8,
    MessageTooLarge = 10,
    OffsetMetadataTooLarge = 12,
    CoordinatorLoadInProgress = 14,
    CoordinatorNotAvailable = 15,
    NotCoordinator = 16,
    InvalidTopic = 17,
    NotEnoughReplicas = 19,
    NotEnoughReplicasAfterAppend = 20,
    InvalidRequiredAcks = 21,
    IllegalGeneration = 22,
    InconsistentGroupProtocol = 23,
    InvalidGroupId = 24,
    UnknownMemberId = 25,
    InvalidSessionTimeout = 26,
    RebalanceInProgress = 27,
    TopicAuthorizationFailed = 29,
    GroupAuthorizationFailed = 30,
    ClusterAuthorizationFailed = 31,
    InvalidTimestamp = 32,
    UnsupportedSaslMechanism = 33,
    IllegalSaslState = 34,
    UnsupportedVersion = 35,
    TopicAlreadyExists = 36,
    InvalidPartitions = 37,
    InvalidReplicationFactor = 38,
    InvalidReplicaAssignment = 39,
    InvalidConfig = 40,
    InvalidRequest = 42,
    UnsupportedForMessageFormat = 43,
    PolicyViolation = 44,
    OutOfOrderSequenceNumber = 45,
    InvalidProducerEpoch = 47,
    InvalidTxnState = 48,
    InvalidProducerIdMapping = 49,
    InvalidTransactionTimeout = 50,
    ConcurrentTransactions = 51,
    TransactionalIdAuthorizationFailed = 53,
    SecurityDisabled = 54,
    OperationNotAttempted = 55,
    KafkaStorageError = 56,
    SaslAuthenticationFailed = 58,
    ReassignmentInProgress = 60,
    NonEmptyGroup = 68,
    GroupIdNotFound = 69,
    FetchSessionIdNotFound = 70,
    InvalidFetchSessionEpoch = 71,
    FencedLeaderEpoch = 74,
    UnknownLeaderEpoch = 75,
    OffsetNotAvailable = 78,
    MemberIdRequired = 79,
    PreferredLeaderNotAvailable = 80,
    GroupMaxSizeReached = 81,
    FencedInstanceId = 82,
    EligibleLeadersNotAvailable = 83,
    ElectionNotNeeded = 84,
    NoReassignmentInProgress = 85,
    GroupSubscribedToTopic = 86,
    InvalidRecord = 87,
    UnstableOffsetCommit = 88,
    ThrottlingQuotaExceeded = 89,
    ProducerFenced = 90,
    ResourceNotFound = 91,
    UnknownTopicId = 100,
    TransactionalIdNotFound = 105,
    FetchSessionTopicIdError = 106,
    FencedMemberEpoch = 110,
    UnreleasedInstanceId = 111,
    UnsupportedAssignor = 112,
    StaleMemberEpoch = 113,
    MismatchedEndpointType = 114,
    UnsupportedEndpointType = 115,
    TransactionAbortable = 120,
    InvalidRecordState = 121,
    ShareSessionNotFound = 122,
    InvalidShareSessionEpoch = 123,
    InvalidRegularExpression = 128,
    ShareSessionLimitReached = 133,
}

#[cfg(test)]
mod tests;
