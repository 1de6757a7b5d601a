//! What a worker takes, and how.

use std::time::Duration;

/// How single records of a topic are taken.
#[derive(Clone, Debug)]
pub struct WorkConfig {
    /// The topic.
    pub topic: String,
    /// The group whose workers share the records.
    pub group: String,
    /// Name of this worker, for people who look at the brokers' logs.
    pub consumer: Option<String>,
    /// How many records are worked on at a time.
    pub at_once: usize,
    /// Longest wait of one request for a record, at most a minute.
    pub wait: Duration,
    /// For how long a handler may work on a record before others may have it. So long it is kept from them.
    pub work_max: Duration,
    /// Ends after so many calls of the handler.
    pub calls_max: Option<u64>,
    /// Ends once nothing is left: no new record, none with another worker, and none that is to be tried again.
    pub until_empty: bool,
}

impl WorkConfig {
    /// Works on one record after the other, for ever.
    pub fn new(topic: &str, group: &str) -> Self {
        Self {
            topic: topic.to_owned(),
            group: group.to_owned(),
            consumer: None,
            at_once: 1,
            wait: Duration::from_secs(15),
            work_max: Duration::from_secs(300),
            calls_max: None,
            until_empty: false,
        }
    }

    /// Sets how many records are processed concurrently, [`WorkConfig::at_once`].
    #[must_use]
    pub fn with_concurrency(self, records: usize) -> Self {
        Self {
            at_once: records,
            ..self
        }
    }
}
