//! The worker's configuration.

use std::time::Duration;

/// How a worker takes individual records from a topic.
#[derive(Clone, Debug)]
pub struct WorkConfig {
    /// The name of the topic to take records from, or names and patterns such as `urgent,orders.*`.
    pub topic: String,
    /// The group whose workers share the records.
    pub group: String,
    /// The name that identifies this worker to the brokers. By default, each run has a random one.
    pub consumer: Option<String>,
    /// How many records are processed concurrently.
    pub at_once: usize,
    /// How long one request waits for a record, at most one minute.
    pub wait: Duration,
    /// How long a handler may run, an hour by default. After that, it is cancelled and its attempt
    /// fails.
    pub work_max: Duration,
    /// Stop after this many calls of the handler.
    pub calls_max: Option<u64>,
    /// Whether to stop once the queue is empty: there is no new record, no record held by another
    /// worker, and no record waiting for a retry.
    pub until_empty: bool,
}

impl WorkConfig {
    /// Returns a configuration that processes one record at a time and never stops.
    pub fn new(topic: &str, group: &str) -> Self {
        Self {
            topic: topic.to_owned(),
            group: group.to_owned(),
            consumer: None,
            at_once: 1,
            wait: Duration::from_secs(15),
            work_max: Duration::from_hours(1),
            calls_max: None,
            until_empty: false,
        }
    }

    /// Sets [`WorkConfig::at_once`], the number of records that are processed concurrently.
    #[must_use]
    pub fn with_concurrency(self, records: usize) -> Self {
        Self {
            at_once: records,
            ..self
        }
    }
}
