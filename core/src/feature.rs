//! The features that a cluster may use only once all its brokers support them.
//!
//! Each broker reports the feature levels that it can read and write, and the image holds the level
//! that the cluster has reached. That level never falls, so raising it ends the chance to roll an
//! upgrade back.

/// Something that older brokers would reject, misread or drop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// Logs hold compressed batches.
    CompressedBatches,
    /// A topic has a `compression` setting.
    TopicCompression,
    /// The image holds grants.
    Grants,
    /// Logs hold batches in Kafka's format.
    KafkaBatches,
    /// Logs have gaps between their offsets.
    Compaction,
    /// Brokers store the state of work queues, and delayed records.
    Queues,
    /// A group receives the dead letters of all groups.
    AllDeadLetters,
    /// Batches and the progress of consumers can be imported.
    Backups,
    /// Delayed records can be cancelled. Older brokers publish them without first committing an
    /// intent.
    DelayCancellation,
    /// Replicas store the receipts of idempotency keys.
    Deduplication,
    /// Grants name OIDC users and groups, and allow `monitor`.
    ExtendedGrants,
    /// Coordinators store how long groups have been idle. An older one would not reset that time
    /// when a group is used.
    GroupExpiry,
    /// The image records that a topic has gained partitions.
    GrownTopics,
    /// Jobs can be listed and retried, and a queue can be paused, limited and given a backoff.
    JobControl,
    /// Coordinators understand and store everything in [`crate::group::kafka`].
    KafkaGroups,
    /// The newest record of a key can be looked up.
    KeyLookup,
    /// Logs hold Kafka batches that do not fit into one plain batch.
    LargeKafkaBatches,
    /// A topic may raise its record limit above the default.
    LargeRecords,
    /// Records can be deleted on request, so a log can start inside a batch.
    Purge,
    /// The image holds rebalances and manual placement, and brokers can be forgotten.
    Rebalancing,
    /// Dead letters can be redriven.
    Redrive,
    /// The image holds tenants.
    Tenants,
    /// The image holds partitioners, deduplication windows and Kafka settings.
    TopicExtras,
    /// Kafka producers can use transactions.
    Transactions,
    /// A broker understands [`crate::peer::notice`].
    Notices,
}

impl Feature {
    /// Returns the lowest feature level that includes this feature.
    pub const fn level(self) -> u16 {
        match self {
            Self::CompressedBatches => 2,
            Self::TopicCompression => 3,
            Self::Grants => 4,
            Self::KafkaBatches => 5,
            Self::Compaction => 6,
            Self::Queues => 7,
            Self::AllDeadLetters
            | Self::Backups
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
            Self::Notices => 9,
        }
    }
}
