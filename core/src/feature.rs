//! The features that a cluster may use only once all its brokers support them.
//!
//! Each broker reports the feature levels that it can read and write, and the image holds the level
//! that the cluster has reached. That level never decreases. Once it has been raised, brokers can
//! no longer be rolled back to a release that lacks the new level.

/// A feature whose requests or data older brokers would reject, misread or drop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// A queue can have a setting that is declared with this level.
    QueueSetting(u16),
    /// Logs hold compressed batches.
    CompressedBatches,
    /// A topic has a `compression` setting.
    TopicCompression,
    /// The image holds grants.
    Grants,
    /// Logs hold batches in Kafka's format.
    KafkaBatches,
    /// Logs can be compacted, which leaves gaps between their offsets.
    Compaction,
    /// Brokers store the state of work queues, and delayed records.
    Queues,
    /// The image holds the time of the last backup.
    Backups,
    /// Delayed records can be cancelled. For that, a broker must write to its log which records it
    /// is about to deliver. Older brokers do not.
    DelayCancellation,
    /// Replicas store which idempotency keys were used, so that repeated publishes can be
    /// deduplicated.
    Deduplication,
    /// Grants can name OIDC users and user groups, and can give the `monitor` permission.
    ExtendedGrants,
    /// Grants can hold SCRAM users, and brokers forward requests on behalf of such users.
    ScramUsers,
    /// Coordinators store how long each group has been idle, so that idle groups can expire. A
    /// coordinator of an older release would not reset that time when the group is used.
    GroupExpiry,
    /// The image records that a topic has gained partitions.
    GrownTopics,
    /// Jobs can be listed and retried, and a queue can be paused, limited and given a backoff.
    JobControl,
    /// Group coordinators support the requests and the stored state of Kafka group members, which
    /// are defined in [`crate::group::kafka`].
    KafkaGroups,
    /// The newest record of a key can be looked up.
    KeyLookup,
    /// Logs hold Kafka batches that are too large to be converted into a single uncompressed batch
    /// of Pubsub's own format.
    LargeKafkaBatches,
    /// A topic may raise its record size limit above the default.
    LargeRecords,
    /// Records can be purged (deleted on request). A purge can move the log start into the middle
    /// of a batch.
    Purge,
    /// The image holds the state of rebalances and of manual placement, and brokers can be removed
    /// from the image.
    Rebalancing,
    /// Dead letters can be redriven.
    Redrive,
    /// The image holds tenants.
    Tenants,
    /// The image holds each topic's partitioner, deduplication window and Kafka settings.
    TopicExtras,
    /// Kafka producers can use transactions.
    Transactions,
    /// A topic's name can start with `__`. Older brokers treat every such topic as internal.
    UnderscoreTopics,
    /// Compaction covers the aborted transactions at a log's end, and replicas forget the aborts
    /// that it has removed. An older broker could copy their records back in a repair.
    ForgottenAborts,
    /// Brokers accept the one-way messages that are defined in [`crate::peer::notice`].
    Notices,
    /// Brokers respond to [`crate::peer::request::GroupReports`].
    GroupReports,
    /// Backups can be restored, and topics can be frozen or mirrors.
    Snapshots,
    /// A Kafka consumer can wait for records at a follower in its zone.
    FollowerFetching,
    /// Jobs can be snoozed, looked up and cancelled, and a queue can have a rate limit and jitter.
    /// Coordinators store the timeout that each job in flight was granted, and which records a
    /// queue passed over.
    ExtendedJobControl,
    /// A tenant can have quotas on groups and pools, and bounds on its topics' replication factor.
    ExtendedQuotas,
    /// Brokers restrict a request that has a token for end users, in every access mode.
    EndUserTokens,
    /// Workers can take from several topics, and coordinators store the selectors of groups and
    /// consumers.
    Selectors,
    /// Coordinators store Kafka's share groups, and a take can be limited to some partitions.
    ShareGroups,
    /// Dead letters can be discarded. A broker that supports this also reports which dead letters a
    /// redrive leaves out, at any feature level.
    Discard,
    /// A topic can have the setting `retention_groups`, and a queue can set the retention of its
    /// dead-letter topic.
    GroupRetention,
    /// Coordinators store that a Kafka client has committed a negative offset.
    NegativeOffsets,
    /// In a token for end users, the hash of the issuer's static token is encrypted.
    EncryptedIssuers,
    /// Coordinators store selectors for single principals once a group's shared ones are used up.
    ReservedSelectors,
    /// A queue's state in one partition can exceed one log record, and one entry of a backup.
    LargeQueues,
    /// A worker can choose the timeout of a delivery.
    DeliveryTimeouts,
    /// The image holds the order in which topics were created.
    TopicAges,
    /// Brokers accept a long token for an end user in the body of a request.
    LongTokens,
    /// Brokers respond to [`crate::peer::request::ReadLast`].
    Histories,
    /// Brokers respond to [`crate::peer::request::LacksTombstones`].
    TombstoneChecks,
    /// A topic can have the setting `index_keys`.
    KeyHistoryIndex,
    /// Backups and changes of topics have the field `grown`.
    DeclaredGrowth,
    /// A topic can have formats, validation and a schema, and replicas mark the strings that they read.
    ValueFormats,
    /// Brokers respond to [`crate::peer::request::ImageVersion`].
    ImageVersions,
    /// Kafka consumers with standard assignors assign partitions themselves. Coordinators store their
    /// topics, and take the assignment over when another kind of consumer joins.
    MemberAssignment,
    /// The image holds the names of the topics that were deleted last.
    DeletedNames,
    /// A topic can have the Kafka setting `errors.deadletterqueue.group.enable`.
    NewerKafkaSettings,
    /// Grants can name client certificates, and brokers forward requests on their behalf.
    ClientCertificates,
    /// A topic can be an SQS queue. Coordinators accept superseded receipts, and skip jobs.
    SqsQueues,
    /// Followers accept the idempotency keys of deleted records.
    SkippedKeys,
    /// The image holds which tombstones may have expired under a topic's earlier settings.
    EarlierExpiry,
    /// Everything that release 0.6.0 adds, between brokers and on disk.
    Release0_6,
}

impl Feature {
    /// Returns the feature that a new topic needs because of its name, if any.
    pub fn of_topic_name(name: &str) -> Option<Self> {
        name.starts_with("__").then_some(Self::UnderscoreTopics)
    }

    /// Returns the lowest feature level that includes this feature.
    pub const fn level(self) -> u16 {
        match self {
            Self::QueueSetting(level) => level,
            Self::CompressedBatches => 2,
            Self::TopicCompression => 3,
            Self::Grants => 4,
            Self::KafkaBatches => 5,
            Self::Compaction => 6,
            Self::Queues => 7,
            Self::Backups
            | Self::DelayCancellation
            | Self::Deduplication
            | Self::ExtendedGrants
            | Self::GroupExpiry
            | Self::GrownTopics
            | Self::JobControl
            | Self::KafkaGroups
            | Self::KeyLookup
            | Self::LargeKafkaBatches
            | Self::LargeRecords
            | Self::Purge
            | Self::Rebalancing
            | Self::Redrive
            | Self::Tenants
            | Self::TopicExtras
            | Self::Transactions => 8,
            Self::Discard
            | Self::EndUserTokens
            | Self::FollowerFetching
            | Self::ForgottenAborts
            | Self::ScramUsers
            | Self::Notices
            | Self::Selectors
            | Self::ShareGroups
            | Self::UnderscoreTopics
            | Self::GroupReports
            | Self::GroupRetention
            | Self::ExtendedJobControl
            | Self::ExtendedQuotas => 9,
            Self::EncryptedIssuers
            | Self::DeliveryTimeouts
            | Self::LargeQueues
            | Self::NegativeOffsets
            | Self::TopicAges
            | Self::LongTokens
            | Self::Histories
            | Self::TombstoneChecks
            | Self::KeyHistoryIndex
            | Self::DeclaredGrowth
            | Self::ValueFormats
            | Self::ImageVersions
            | Self::MemberAssignment
            | Self::DeletedNames
            | Self::NewerKafkaSettings
            | Self::ClientCertificates
            | Self::SqsQueues
            | Self::SkippedKeys
            | Self::EarlierExpiry
            | Self::Snapshots
            | Self::ReservedSelectors => 10,
            Self::Release0_6 => 11,
        }
    }
}
