//! The settings of a test cluster.

use std::path::PathBuf;
use std::time::Duration;

/// What kind of cluster to start.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The number of brokers. Their ids start at 1.
    pub brokers: u32,
    /// The ids of the brokers that are voters when the cluster is first formed.
    pub voters: Vec<u32>,
    /// Whether a discovery service runs. Without one, brokers get the voters from `VOTERS`.
    pub discovery: bool,
    /// Whether brokers are given the list of their peers.
    pub static_peers: bool,
    /// Whether links between brokers lead through proxies.
    pub proxies: bool,
    /// Whether brokers open their Kafka port.
    pub kafka: bool,
    /// If set, each broker's volume is a separate file system of this size, in MiB.
    pub volume_mib: Option<u64>,
    /// The initial artificial delay of every broker's disk syncs. A test can change the delay later
    /// only if this is `Some`. Use a delay of zero to start without a delay.
    pub sync_delay: Option<Duration>,
    /// Every broker's soft and hard limit on open files.
    pub open_files: Option<(u64, u64)>,
    /// Environment of every broker, besides what the harness sets itself.
    pub environment: Vec<(String, String)>,
    /// A `pubsub` program that runs the brokers, instead of the workspace's own build.
    pub program: Option<PathBuf>,
}

impl Default for Settings {
    /// Returns the settings for three brokers that find each other only through the discovery
    /// service.
    fn default() -> Self {
        Self {
            brokers: 3,
            voters: vec![1, 2, 3],
            discovery: true,
            static_peers: false,
            proxies: false,
            kafka: false,
            volume_mib: None,
            sync_delay: None,
            open_files: None,
            program: None,
            environment: Vec::new(),
        }
    }
}

impl Settings {
    /// Three brokers whose syncs a test can delay.
    pub fn with_sync_faults() -> Self {
        Self {
            sync_delay: Some(Duration::ZERO),
            ..Self::default()
        }
    }

    /// Three brokers with proxies on every link between them.
    pub fn with_proxies() -> Self {
        Self {
            proxies: true,
            static_peers: true,
            ..Self::default()
        }
    }

    /// Keeps the cluster at the first feature level until a feature needs a higher one.
    pub fn at_first_level(mut self) -> Self {
        let level = ("PUBSUB_FEATURE_LEVEL".to_owned(), "1".to_owned());
        self.environment.push(level);
        self
    }
}
