//! The consumer's configuration: topic, identity and start position.

use pubsub_api::ids::Offset;
use pubsub_api::limits::POLL_RECORDS_MAX;
use std::time::Duration;

/// Where reading begins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Start {
    /// After the committed offset, or at the first record if no offset was committed.
    #[default]
    Committed,
    /// At the oldest retained record.
    Earliest,
    /// At the next record to be published.
    Latest,
    /// At this offset, in every partition.
    Offset(Offset),
    /// At the first record at or after this time, in milliseconds since 1970. If all records are
    /// older, at the next record to be published.
    Timestamp(i64),
}

impl Start {
    /// Returns the position as brokers accept it for a reader that has no committed offset.
    #[doc(hidden)]
    pub fn to_parameter(self) -> String {
        match self {
            Self::Committed | Self::Earliest => "earliest".to_owned(),
            Self::Latest => "latest".to_owned(),
            Self::Offset(offset) => offset.to_string(),
            Self::Timestamp(ms) => format!("timestamp:{ms}"),
        }
    }

    /// Like [`Self::to_parameter`], but a time can refer to the timestamps that producers set.
    #[doc(hidden)]
    pub fn to_parameter_by(self, by_created: bool) -> String {
        match self {
            Self::Timestamp(_) if by_created => format!("created:{}", self.to_parameter()),
            _ => self.to_parameter(),
        }
    }
}

/// How a topic is consumed.
#[derive(Clone, Debug)]
pub struct ConsumerConfig {
    /// The name of the topic to consume.
    pub topic: String,
    /// The consumer group, whose members share the topic's partitions. Without a group, every
    /// partition is read.
    pub group: Option<String>,
    /// The consumer id. A group member without an id gets a unique one. If two consumers have the
    /// same id, the later one takes over, and the earlier one fails with
    /// [`super::ConsumeError::TakenOver`].
    pub consumer: Option<String>,
    /// The partitions that a consumer without a group reads. Empty means all.
    pub partitions: Vec<u32>,
    /// Where reading begins. With a group, this applies only to partitions without a committed
    /// offset. With [`Start::Latest`] or a timestamp, the consumer must look up each partition's
    /// start offset. If a partition is unavailable, the lookup is retried later. Subscribing fails
    /// only if no partition is available.
    pub start: Start,
    /// Whether a group member commits its start position in partitions that have no committed
    /// offset. A member that takes over such a partition then does not choose a new start position.
    ///
    /// Set this to `false` to reread records that the group has already committed. `start` then
    /// applies regardless of the group's committed offsets.
    pub commit_start: bool,
    /// The broker to read from, if it has a replica of the partition.
    pub prefer_replica: Option<u32>,
    /// The maximum number of records per poll, up to [`POLL_RECORDS_MAX`].
    pub max_records: u32,
    /// The maximum time that one poll waits for records. It is shortened if the group's session
    /// timeout requires it.
    pub wait: Duration,
    /// How long the caller may take to process the result of one poll. During this time, the group
    /// session is renewed in the background. After it, other members may take over this consumer's
    /// partitions.
    pub work_max: Duration,
    /// Whether to wait as a standby while other members own all partitions, and take over when a
    /// partition becomes free. If `false`, the consumer fails with [`super::ConsumeError::Busy`]
    /// instead.
    pub standby: bool,
}

impl ConsumerConfig {
    /// Reads every partition from its start, without a group or a consumer id.
    pub fn anonymous(topic: &str) -> Self {
        Self {
            topic: topic.to_owned(),
            group: None,
            consumer: None,
            partitions: Vec::new(),
            start: Start::default(),
            commit_start: true,
            prefer_replica: None,
            max_records: POLL_RECORDS_MAX,
            wait: Duration::from_secs(15),
            work_max: Duration::from_secs(300),
            standby: true,
        }
    }

    /// Reads as a member of a group, starting after the group's committed offsets.
    pub fn worker(topic: &str, group: &str) -> Self {
        Self {
            group: Some(group.to_owned()),
            ..Self::anonymous(topic)
        }
    }

    /// Like [`ConsumerConfig::worker`], with a consumer id, which must be unique in the group.
    pub fn group(topic: &str, group: &str, consumer: &str) -> Self {
        Self {
            consumer: Some(consumer.to_owned()),
            ..Self::worker(topic, group)
        }
    }
}
