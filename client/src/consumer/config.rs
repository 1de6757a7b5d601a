//! What a consumer reads, as whom, and from where.

use pubsub_core::ids::Offset;
use pubsub_core::limits::POLL_RECORDS_MAX;
use std::time::Duration;

/// Where reading begins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Start {
    /// Behind the last committed record; at the first one if none was committed.
    #[default]
    Committed,
    /// At the oldest record that is kept.
    Earliest,
    /// At the next record to be published.
    Latest,
    /// At this offset, in every partition.
    Offset(Offset),
    /// At the first record that is not older, milliseconds since 1970; at the next one to be published if all are.
    Timestamp(i64),
}

/// How a topic is consumed.
#[derive(Clone, Debug)]
pub struct ConsumerConfig {
    /// The topic.
    pub topic: String,
    /// The group that shares its partitions; without one every partition is read.
    pub group: Option<String>,
    /// Who reads. A group's member without a name is given one that no other has. Of two consumers with one name the later
    /// one takes over, and the former ends with [`super::ConsumeError::TakenOver`].
    pub consumer: Option<String>,
    /// Without a group: read only these partitions; empty for all.
    pub partitions: Vec<u32>,
    /// Where reading begins; with a group only in partitions where it has no position. At [`Start::Latest`] or a time,
    /// partitions that no broker serves just then are taken up later, unless there are no others.
    pub start: Start,
    /// Commits where a group's member begins while the group has no position: whoever takes over before anything was finished
    /// then begins there too. `false` is for reading again what a group has finished: `start` counts wherever the group is.
    pub commit_start: bool,
    /// Broker that records should come from, if it holds the partition.
    pub prefer_replica: Option<u32>,
    /// Most records of one poll, at most [`POLL_RECORDS_MAX`].
    pub max_records: u32,
    /// Longest wait of one poll for records; shorter if a group's session asks for it.
    pub wait: Duration,
    /// For how long the caller may work on what one poll brought before others may take its partitions. So long the group's
    /// session is renewed in the background.
    pub work_max: Duration,
    /// Waits as a spare while every partition has another member, and takes over when one becomes free. `false` fails with
    /// [`super::ConsumeError::Busy`] instead.
    pub standby: bool,
}

impl ConsumerConfig {
    /// Reads every partition from its start, on nobody's behalf.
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

    /// Reads as one of a group's workers, behind what the group has committed.
    pub fn worker(topic: &str, group: &str) -> Self {
        Self {
            group: Some(group.to_owned()),
            ..Self::anonymous(topic)
        }
    }

    /// As [`ConsumerConfig::worker`], under a name that no other worker of the group has.
    pub fn group(topic: &str, group: &str, consumer: &str) -> Self {
        Self {
            consumer: Some(consumer.to_owned()),
            ..Self::worker(topic, group)
        }
    }
}
