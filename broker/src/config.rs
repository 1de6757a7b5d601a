//! The flags and environment variables of `pubsub-broker`, validated once and converted to typed
//! settings.

#[cfg(feature = "weakened")]
pub(crate) mod weakened;

use crate::auth::{AccessConfig, AccessMode, oidc::Issuers};
use crate::peer::endpoints::Endpoint;
use crate::store::{StorageKey, StoreConfig};
use anyhow::{Context, bail};
use clap::Parser;
use pubsub_client::peer_auth::PeerSecret;
use pubsub_core::access::accounts::AccountPolicy;
use pubsub_core::access::administrators_fault;
use pubsub_core::control::VERSIONS;
use pubsub_core::control::rebalance::BalanceMode;
use pubsub_core::group::transactions::Durations;
use pubsub_core::ids::BrokerId;
use pubsub_core::limits::STREAMS_DEFAULT;
use pubsub_core::rules::Rules;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

/// The default time that a broker waits before it creates a new cluster, in milliseconds. The delay
/// gives the brokers of an existing cluster time to register with the discovery service. They
/// register every 8 to 12 seconds, and the delay allows for one failed attempt.
const BOOTSTRAP_DELAY_MS: u64 = 20_000;

/// One broker of a Pubsub cluster.
///
/// A broker stores records in SQLite, replicates them to its peers and serves clients over HTTP. Brokers find each other through
/// the discovery service, `--peers` or addresses saved in an earlier run. They elect one broker as the controller, which
/// assigns partitions to brokers.
///
/// Example: three brokers on one machine
///   pubsub-discovery &
///   BROKER_ID=1 BROKER_HTTP_PORT=8081 ELECTION_PORT=5001 pubsub-broker &
///   BROKER_ID=2 BROKER_HTTP_PORT=8082 ELECTION_PORT=5002 pubsub-broker &
///   BROKER_ID=3 BROKER_HTTP_PORT=8083 ELECTION_PORT=5003 pubsub-broker &
#[derive(Debug, Parser)]
#[command(name = "pubsub-broker", version, verbatim_doc_comment)]
pub struct Args {
    /// Id of this broker: 1 to 1000000, unique in the cluster. The live broker with the highest id becomes controller [default: 1].
    #[arg(long, env = "BROKER_ID")]
    broker_id: Option<u32>,
    /// Name of this broker's StatefulSet pod, e.g. pubsub-broker-0. The broker's id is the pod's ordinal plus one.
    #[arg(long, env = "BROKER_NAME")]
    broker_name: Option<String>,
    /// Address that the client listener (the HTTP API) binds to.
    #[arg(long, env = "BROKER_HTTP_HOST", default_value = "127.0.0.1")]
    http_host: IpAddr,
    /// Port of the client listener [default: 8080 + id].
    #[arg(long, env = "BROKER_HTTP_PORT", alias = "port")]
    http_port: Option<u16>,
    /// Additional port that serves `/metrics` and the health probes without authentication [default: none].
    #[arg(long, env = "PUBSUB_PROBE_PORT")]
    probe_port: Option<u16>,
    /// Port for Kafka clients, on the client listener's address [default: none].
    #[arg(long, env = "PUBSUB_KAFKA_PORT")]
    kafka_port: Option<u16>,
    /// If the Kafka port is already in use, start without the Kafka listener instead of failing.
    #[arg(long, env = "PUBSUB_KAFKA_IF_FREE")]
    kafka_if_free: bool,
    /// Advertised host:port of the Kafka listener [default: the host of BROKER_API_BASE, and the Kafka port].
    #[arg(long, env = "PUBSUB_KAFKA_ADVERTISED")]
    kafka_advertised: Option<String>,
    /// Additional port for Kafka clients that can reach only one address, such as those outside Kubernetes. On this port, the cluster
    /// appears as a single broker.
    #[arg(long, env = "PUBSUB_KAFKA_OUTSIDE_PORT")]
    kafka_outside_port: Option<u16>,
    /// Advertised host:port of --kafka-outside-port; use the same value on every broker [default: localhost and the port in
    /// --kafka-outside-port, for use with kubectl port-forward].
    #[arg(long, env = "PUBSUB_KAFKA_OUTSIDE_ADVERTISED")]
    kafka_outside_advertised: Option<String>,
    /// Direct a Kafka consumer to an in-sync replica in the zone that its client.rack names.
    #[arg(long, env = "PUBSUB_KAFKA_FETCH_FROM_ZONE")]
    kafka_fetch_from_zone: bool,
    /// How long the first rebalance of a Kafka group waits for further members (Kafka's group.initial.rebalance.delay.ms).
    #[arg(
        long,
        env = "PUBSUB_KAFKA_INITIAL_REBALANCE_DELAY_MS",
        value_name = "MS",
        default_value_t = 3_000
    )]
    kafka_initial_rebalance_delay_ms: u64,
    /// Create a missing topic when a Kafka client that may manage it asks for its metadata.
    #[arg(long, env = "PUBSUB_KAFKA_AUTO_CREATE_TOPICS")]
    kafka_auto_create_topics: bool,
    /// Number of partitions of a topic that a Kafka client creates without specifying one (Kafka's num.partitions).
    #[arg(long, env = "PUBSUB_KAFKA_NUM_PARTITIONS", default_value = "1", value_parser = clap::value_parser!(u32).range(1..=i64::from(pubsub_core::limits::PARTITIONS_MAX)))]
    kafka_num_partitions: u32,
    /// Advertised URL of the client listener [default: http://HOST:PORT].
    #[arg(long, env = "BROKER_API_BASE")]
    api_base: Option<String>,
    /// Address that the peer listener (for traffic between brokers) binds to. A non-loopback address requires a cluster secret.
    #[arg(long, env = "ELECTION_HOST", default_value = "127.0.0.1")]
    election_host: IpAddr,
    /// Port of the peer listener: election, heartbeats, replication, gossip [default: 5000 + id].
    #[arg(long, env = "ELECTION_PORT")]
    election_port: Option<u16>,
    /// Advertised URL of the peer listener [default: http://ELECTION_HOST:ELECTION_PORT].
    #[arg(long, env = "PEER_BASE")]
    peer_base: Option<String>,
    /// Peer listeners of other brokers, e.g. "1=http://10.0.0.1:5001,2=http://10.0.0.2:5002".
    #[arg(long, env = "BROKER_PEERS", default_value = "")]
    peers: String,
    /// Client listeners of other brokers as JSON, e.g. {"1":"http://127.0.0.1:8081"}.
    #[arg(long, env = "BROKER_API_PEERS", default_value = "{}")]
    api_peers: String,
    /// URL of the discovery service; an empty value disables discovery [default: http://127.0.0.1:9090].
    #[arg(long, env = "DISCOVERY_URL")]
    discovery_url: Option<String>,
    /// Ids of the brokers that vote on metadata changes in a new cluster, e.g. "1,2,3". Use the same list on every broker
    /// [default: the list from the discovery service].
    #[arg(long, env = "VOTERS", value_delimiter = ',')]
    voters: Vec<u32>,
    /// How long the only voter of a new cluster waits for brokers of an existing one to register with the discovery service
    /// [default: 20s; none if the peer listener is on a loopback address].
    #[arg(long, env = "PUBSUB_BOOTSTRAP_DELAY", value_name = "DURATION", value_parser = duration_ms)]
    bootstrap_delay: Option<u64>,
    /// Data directory [default: "data" followed by the id, e.g. data1].
    #[arg(long, env = "PUBSUB_DATA_DIR")]
    data_dir: Option<PathBuf>,
    /// Key for encryption at rest: 32 bytes in base64. Keep the key for as long as you keep the records that it encrypted.
    #[arg(long, env = "PUBSUB_STORAGE_KEY", hide_env_values = true)]
    storage_key: Option<String>,
    /// Previous storage keys, comma-separated. Used only for decryption.
    #[arg(
        long,
        env = "PUBSUB_STORAGE_KEYS_OLD",
        hide_env_values = true,
        value_delimiter = ','
    )]
    storage_keys_old: Vec<String>,
    /// Refuse publishes when the volume has fewer free bytes than this [default: 5 % of the volume, but at least 256 MiB].
    #[arg(long, env = "PUBSUB_MIN_FREE_BYTES")]
    min_free_bytes: Option<u64>,
    /// After startup, rewrite every segment that holds deleted records, in the background. Without this option, a segment is
    /// rewritten once half of it is deleted, after a day, or when the disk is full.
    #[arg(long, env = "PUBSUB_VACUUM")]
    vacuum: bool,
    /// Read and verify all stored records within this time, to find corruption before a consumer does.
    #[arg(long, env = "PUBSUB_SCRUB_PERIOD", value_name = "DURATION", value_parser = duration_ms, default_value = "7d")]
    scrub_period: u64,
    /// Delete a consumer group and its offsets after this long without members or commits, e.g. "30d". Work queues are
    /// kept. Use the same value on every broker [default: groups never expire].
    #[arg(long, env = "PUBSUB_GROUP_EXPIRY", value_name = "DURATION", value_parser = duration_ms)]
    group_expiry: Option<u64>,
    /// The longest `transaction.timeout.ms` that a Kafka producer may set, like Kafka's `transaction.max.timeout.ms`.
    /// Use the same value on every broker.
    #[arg(long, env = "PUBSUB_TRANSACTION_MAX_TIMEOUT", value_name = "DURATION", value_parser = duration_ms, default_value = "15m")]
    transaction_max_timeout: u64,
    /// Forget a transactional id after this long without a transaction, like Kafka's `transactional.id.expiration.ms`.
    /// Use the same value on every broker.
    #[arg(long, env = "PUBSUB_TRANSACTIONAL_ID_EXPIRY", value_name = "DURATION", value_parser = duration_ms, default_value = "7d")]
    transactional_id_expiry: u64,
    /// Export per-partition metrics for at most this many of the broker's replicas. Those of under-replicated partitions come first
    /// [default: all].
    #[arg(long, env = "PUBSUB_METRICS_MAX_PARTITIONS", value_name = "COUNT")]
    metrics_max_partitions: Option<usize>,
    /// Secret shared by all brokers and the discovery service, at least 16 bytes. Without a secret, the peer listener can bind
    /// only to a loopback address.
    #[arg(long, env = "PUBSUB_CLUSTER_SECRET", hide_env_values = true)]
    cluster_secret: Option<String>,
    /// A second secret that is accepted while the cluster secret is being rotated.
    #[arg(long, env = "PUBSUB_CLUSTER_SECRET_OTHER", hide_env_values = true)]
    cluster_secret_other: Option<String>,
    /// Serve the Amazon SQS API on the HTTP port.
    #[arg(long, env = "PUBSUB_SQS")]
    sqs: bool,
    /// Secret from which the credentials of SQS clients are derived, at least 16 bytes. Required with authentication. Use the same
    /// value on every broker, and in standby clusters.
    #[arg(long, env = "PUBSUB_SQS_SECRET", hide_env_values = true)]
    sqs_secret: Option<String>,
    /// A second secret whose credentials are accepted while the SQS secret is being rotated.
    #[arg(long, env = "PUBSUB_SQS_SECRET_OTHER", hide_env_values = true)]
    sqs_secret_other: Option<String>,
    /// Directory with `tls.crt` and `tls.key` in PEM format, for TLS connections from clients. The broker checks the files for
    /// changes every 10 s.
    #[arg(long, env = "PUBSUB_TLS_DIR")]
    tls_dir: Option<PathBuf>,
    /// File with the CA certificates (PEM) whose client certificates are accepted. Grants can then name those certificates. The
    /// broker checks the file for changes every 10 s.
    #[arg(
        long,
        env = "PUBSUB_TLS_CLIENT_CA_FILE",
        value_name = "FILE",
        requires = "tls_dir"
    )]
    tls_client_ca_file: Option<PathBuf>,
    /// Reject all unencrypted connections, including those between brokers. Every broker must run a version that supports TLS.
    #[arg(long, env = "PUBSUB_TLS_ONLY")]
    tls_only: bool,
    /// Raise the cluster to this feature level once all brokers support it, which ends rollbacks to releases without that
    /// level. The default is the newest. With a lower one, the cluster goes higher only when a feature needs that.
    #[arg(long, env = "PUBSUB_FEATURE_LEVEL", value_name = "LEVEL", value_parser = clap::value_parser!(u16).range(1..=i64::from(VERSIONS.1)))]
    feature_level: Option<u16>,
    /// Failure domain of this broker, such as an availability zone. If every broker has a zone, each partition's replicas are
    /// spread across zones.
    #[arg(long, env = "PUBSUB_ZONE")]
    zone: Option<String>,
    /// Name of the machine that this broker runs on. Brokers warn when several voters (see --voters) run on the same machine.
    #[arg(long, env = "PUBSUB_NODE")]
    node: Option<String>,
    /// If this broker is the controller and a broker with a higher id rejoins the cluster, hand the controller role to that
    /// broker after 30 s.
    #[arg(long, env = "PUBSUB_PREEMPT")]
    preempt: bool,
    /// Rebalance replicas and leaders when brokers are added or drained: "on", "off", or "auto", which acts as "on" if the
    /// cluster was first started with "auto". Use the same value on every broker.
    #[arg(
        long,
        env = "PUBSUB_BALANCE",
        value_name = "MODE",
        default_value = "off"
    )]
    balance: BalanceMode,
    /// File that holds the zone. It is read at startup if --zone is unset or empty.
    #[arg(long, env = "PUBSUB_ZONE_FILE", value_name = "FILE")]
    zone_file: Option<PathBuf>,
    /// Multiplier for protocol timeouts. Use 1 on a LAN, or 3 on an overloaded machine.
    #[arg(long, env = "PUBSUB_TIMEOUT_SCALE", default_value = "1", value_parser = clap::value_parser!(u32).range(1..=100))]
    timeout_scale: u32,
    /// Origins whose web pages are allowed to read responses and make changes (CORS). Separate origins with commas, and include
    /// the scheme in each. "*" allows any origin.
    #[arg(long, env = "PUBSUB_CORS_ORIGINS", value_delimiter = ',')]
    cors_origins: Vec<String>,
    /// Maximum number of open record streams. The default fits into 1 GiB of memory.
    #[arg(long, env = "PUBSUB_MAX_STREAMS", value_name = "N", default_value_t = STREAMS_DEFAULT)]
    max_streams: usize,
    /// Client authentication. With "on", a request needs a token, and a grant (an access rule) that allows the request. With
    /// "warn", the broker only logs the requests that "on" would reject. "auto" acts as "on" if the cluster was first started
    /// with "auto", and as "off" otherwise.
    #[arg(long, env = "PUBSUB_AUTH", value_enum, default_value_t)]
    auth: AccessMode,
    /// Administrators, comma-separated: service accounts (namespace/name or namespace/*), OIDC users (user:ISSUER:NAME) and their
    /// groups (group:ISSUER:NAME).
    #[arg(long, env = "PUBSUB_ADMINS", value_delimiter = ',')]
    admins: Vec<String>,
    /// Audience of service account tokens for this cluster, e.g. "pubsub.my-namespace". Without it, none are accepted.
    #[arg(long, env = "PUBSUB_AUDIENCE")]
    audience: Option<String>,
    /// Other accepted audiences of service account tokens, comma-separated. By default, those of the Kubernetes API.
    #[arg(long, env = "PUBSUB_ACCOUNT_AUDIENCES", value_delimiter = ',')]
    account_audiences: Vec<String>,
    /// Accepted issuers of service account tokens, comma-separated. By default, those that the operator reports.
    #[arg(long, env = "PUBSUB_ACCOUNT_ISSUERS", value_delimiter = ',')]
    account_issuers: Vec<String>,
    /// OIDC issuers whose tokens are accepted, as a JSON list of objects with name, issuer and audiences.
    #[arg(long, env = "PUBSUB_OIDC_ISSUERS")]
    oidc_issuers: Option<String>,
    /// Log filter, e.g. "info" or "pubsub_broker=debug".
    #[arg(long, env = "PUBSUB_LOG", default_value = "info")]
    pub(crate) log: String,
    /// Exit when standard input is closed. This makes the broker stop with the process that started it.
    #[arg(long, hide = true)]
    pub(crate) stop_on_stdin_eof: bool,
}

/// A broker's validated settings.
#[derive(Debug)]
pub struct Config {
    /// The id of this broker.
    pub broker_id: BrokerId,
    /// Where the client listener binds.
    pub http_addr: (IpAddr, u16),
    /// Where the peer listener binds.
    pub peer_addr: (IpAddr, u16),
    /// The bind address of an additional listener that serves metrics, and the liveness and
    /// readiness probes.
    pub probe_addr: Option<(IpAddr, u16)>,
    /// Where the Kafka listener binds.
    pub kafka_addr: Option<(IpAddr, u16)>,
    /// Whether to start without the Kafka listener if its port is in use.
    pub kafka_if_free: bool,
    /// The advertised address of the Kafka listener. With `None`, it is derived from the URL of the
    /// client listener.
    pub kafka_advertised: Option<String>,
    /// The bind address of an additional Kafka listener, on which the cluster appears as a single
    /// broker. This listener is for clients that can reach only one address, such as those outside
    /// Kubernetes.
    pub kafka_outside_addr: Option<(IpAddr, u16)>,
    /// The advertised address of `kafka_outside_addr`. With `None`, it is that port on `localhost`.
    pub kafka_outside_advertised: Option<String>,
    /// Whether leaders direct Kafka consumers to a follower in their zone.
    pub kafka_fetch_from_zone: bool,
    /// How long the first rebalance of a Kafka group waits for further members.
    pub kafka_initial_rebalance_delay_ms: u64,
    /// Whether a Kafka client's metadata request creates a missing topic.
    pub kafka_auto_create_topics: bool,
    /// The default number of partitions of a topic that a Kafka client creates.
    pub kafka_num_partitions: u32,
    /// The URL of the client listener. With `None`, it is derived from the bound address.
    pub api_base: Option<String>,
    /// The URL of the peer listener. With `None`, it is derived from the bound address.
    pub peer_base: Option<String>,
    /// The configured endpoints of other brokers.
    pub peers: BTreeMap<BrokerId, Endpoint>,
    /// The URL of the discovery service.
    pub discovery_url: Option<String>,
    /// The initial voters of a new cluster.
    pub voters: Option<Vec<BrokerId>>,
    /// How long this broker waits before it creates a cluster, in milliseconds. It applies only if
    /// this broker is the only initial voter. The wait starts with the first response from the
    /// discovery service.
    pub bootstrap_delay_ms: u64,
    /// The directory in which the broker stores all of its data (its volume).
    pub data_dir: PathBuf,
    /// The key that encrypts records at rest.
    pub storage_key: Option<StorageKey>,
    /// Previous keys that older records may be encrypted with.
    pub storage_keys_old: Vec<StorageKey>,
    /// The minimum free disk space, in bytes. Publishes are rejected if less space is free. With
    /// `None`, the minimum is 5 % of the file system or 256 MiB, whichever is larger.
    pub free_bytes_min: Option<u64>,
    /// Whether to rewrite every segment that holds deleted records. This is done once after
    /// startup, in the background.
    pub vacuum: bool,
    /// The period of the scrubber, which reads and verifies all stored records within this time to
    /// find corruption.
    pub scrub_period: std::time::Duration,
    /// How long a group may be unused before it is deleted, in milliseconds. With `None`, groups
    /// never expire.
    pub group_expiry_ms: Option<u64>,
    /// The longest transaction timeout, and when unused transactional ids expire.
    pub transactions: Durations,
    /// The maximum number of partition replicas for which this broker exports per-partition
    /// metrics.
    pub metrics_partitions_max: usize,
    /// The cluster secret, which signs requests between brokers.
    pub secret: Option<PeerSecret>,
    /// Whether the client listener serves the SQS API.
    pub sqs: bool,
    /// The directory that holds the TLS certificate which the broker presents to clients.
    pub tls_dir: Option<PathBuf>,
    /// The file with the CAs of client certificates. With `None`, the broker asks for none.
    pub tls_client_ca_file: Option<PathBuf>,
    /// Whether unencrypted connections are rejected.
    pub tls_only: bool,
    /// The feature level to request at startup.
    pub feature_level: u16,
    /// The failure domain of the broker, such as an availability zone.
    pub zone: Option<String>,
    /// The machine that the broker runs on.
    pub node: Option<String>,
    /// Whether to hand the controller role to a broker with a higher id when that broker rejoins.
    pub preempt: bool,
    /// Whether a rebalance starts automatically when brokers are added or drained.
    pub balance: BalanceMode,
    /// The multiplier for the timeouts of the cluster protocol.
    pub timeout_scale: u32,
    /// The origins whose web pages may call the HTTP API from a browser (CORS).
    pub cors_origins: Vec<String>,
    /// The maximum number of open record streams.
    pub max_streams: usize,
    /// Authentication and authorization settings.
    pub access: AccessConfig,
    /// The protocol rules in effect. Only a build for tests can disable any.
    pub rules: Rules,
}

/// Reads the secret in the variable `name`, and the one that is also accepted during its rotation.
fn rotating_secret(
    name: &str,
    secret: Option<&str>,
    other: Option<&str>,
) -> anyhow::Result<Option<PeerSecret>> {
    let Some(secret) = secret.filter(|text| !text.is_empty()) else {
        return Ok(None);
    };
    let secret = PeerSecret::new(secret).with_context(|| name.to_owned())?;
    match other.filter(|text| !text.is_empty()) {
        Some(other) => secret
            .accepting(other)
            .map(Some)
            .with_context(|| format!("{name}_OTHER")),
        None => Ok(Some(secret)),
    }
}

impl Args {
    fn secret(&self) -> anyhow::Result<Option<PeerSecret>> {
        let secret = rotating_secret(
            "PUBSUB_CLUSTER_SECRET",
            self.cluster_secret.as_deref(),
            self.cluster_secret_other.as_deref(),
        )?;
        if secret.is_none() && !self.election_host.is_loopback() {
            bail!(
                "ELECTION_HOST is {}, which is not a loopback address, and there is no cluster secret: set PUBSUB_CLUSTER_SECRET to \
                 the same value of at least 16 bytes on every broker and on the discovery service",
                self.election_host
            );
        }
        Ok(secret)
    }

    fn sqs_secret(&self) -> anyhow::Result<Option<PeerSecret>> {
        if !self.sqs {
            return Ok(None);
        }
        let secret = rotating_secret(
            "PUBSUB_SQS_SECRET",
            self.sqs_secret.as_deref(),
            self.sqs_secret_other.as_deref(),
        )?;
        if secret.is_none() && self.auth != AccessMode::Off {
            bail!(
                "PUBSUB_SQS needs PUBSUB_SQS_SECRET unless PUBSUB_AUTH is off: set it to the same \
                 value of at least 16 bytes on every broker"
            );
        }
        Ok(secret)
    }

    fn access(&self, data_dir: &std::path::Path) -> anyhow::Result<AccessConfig> {
        let entries = |list: &[String]| {
            list.iter()
                .filter(|entry| !entry.is_empty())
                .cloned()
                .collect::<Vec<_>>()
        };
        if let Some(fault) = administrators_fault(&self.admins) {
            bail!("PUBSUB_ADMINS: {fault}");
        }
        let accounts = self
            .audience
            .clone()
            .filter(|audience| !audience.is_empty())
            .map(|audience| AccountPolicy {
                audience,
                audiences: entries(&self.account_audiences),
                issuers: entries(&self.account_issuers),
            });
        let issuers = self
            .oidc_issuers
            .as_deref()
            .filter(|json| !json.is_empty())
            .unwrap_or("[]");
        let issuers = Issuers::open(issuers, data_dir).context("PUBSUB_OIDC_ISSUERS")?;
        Ok(AccessConfig {
            mode: self.auth,
            administrators: entries(&self.admins),
            accounts,
            issuers,
            sqs_secret: self.sqs_secret()?,
        })
    }

    /// Validates all settings and fills in defaults.
    ///
    /// # Errors
    /// The error names the invalid setting and its allowed values.
    pub fn into_config(self) -> anyhow::Result<Config> {
        let broker_id = broker_id(self.broker_id, self.broker_name.as_deref())?;
        let data_dir = self
            .data_dir
            .clone()
            .unwrap_or_else(|| PathBuf::from(format!("data{broker_id}")));
        let access = self.access(&data_dir)?;
        let secret = self.secret()?;
        let key = self.storage_key.as_deref().filter(|text| !text.is_empty());
        let storage_key = key
            .map(StorageKey::try_from)
            .transpose()
            .context("PUBSUB_STORAGE_KEY")?;
        let keys_old = self.storage_keys_old.iter().filter(|text| !text.is_empty());
        let keys_old = keys_old.map(|text| StorageKey::try_from(text.as_str()));
        let storage_keys_old = keys_old
            .collect::<Result<_, _>>()
            .context("PUBSUB_STORAGE_KEYS_OLD")?;
        let port_of = |base: u32, given: Option<u16>, name: &str| match given {
            Some(port) => Ok(port),
            None => u16::try_from(base + broker_id).with_context(|| format!("{name} is required")),
        };
        let discovery_url = self
            .discovery_url
            .or_else(|| std::env::var("DISCOVERY_SERVICE_URL").ok());
        let discovery_url = discovery_url.unwrap_or_else(|| "http://127.0.0.1:9090".to_owned());
        let mut voters: Vec<BrokerId> = self.voters.iter().copied().map(BrokerId).collect();
        voters.sort_unstable();
        voters.dedup();
        let cors_origins = self
            .cors_origins
            .iter()
            .map(|it| trimmed(it))
            .filter(|it| !it.is_empty());
        Ok(Config {
            broker_id: BrokerId(broker_id),
            http_addr: (
                self.http_host,
                port_of(8080, self.http_port, "BROKER_HTTP_PORT")?,
            ),
            probe_addr: self.probe_port.map(|port| (self.http_host, port)),
            kafka_addr: self.kafka_port.map(|port| (self.http_host, port)),
            kafka_fetch_from_zone: self.kafka_fetch_from_zone,
            kafka_initial_rebalance_delay_ms: self.kafka_initial_rebalance_delay_ms,
            kafka_if_free: self.kafka_if_free,
            kafka_auto_create_topics: self.kafka_auto_create_topics,
            kafka_num_partitions: self.kafka_num_partitions,
            kafka_advertised: self.kafka_advertised.filter(|address| !address.is_empty()),
            kafka_outside_addr: self.kafka_outside_port.map(|port| (self.http_host, port)),
            kafka_outside_advertised: self
                .kafka_outside_advertised
                .filter(|address| !address.is_empty()),
            peer_addr: (
                self.election_host,
                port_of(5000, self.election_port, "ELECTION_PORT")?,
            ),
            api_base: self
                .api_base
                .map(|url| trimmed(&url))
                .or_else(|| std::env::var("SELF_API_BASE").ok()),
            peer_base: self.peer_base.map(|url| trimmed(&url)),
            peers: peers(&self.peers, &self.api_peers)?,
            discovery_url: Some(trimmed(&discovery_url)).filter(|url| !url.is_empty()),
            bootstrap_delay_ms: bootstrap_delay_ms(self.bootstrap_delay, self.election_host),
            voters: Some(voters).filter(|list| !list.is_empty()),
            data_dir,
            storage_key,
            storage_keys_old,
            free_bytes_min: self.min_free_bytes,
            vacuum: self.vacuum,
            scrub_period: std::time::Duration::from_millis(self.scrub_period),
            group_expiry_ms: self.group_expiry,
            transactions: Durations {
                timeout_ms_max: self.transaction_max_timeout,
                id_expiry_ms: self.transactional_id_expiry,
            },
            metrics_partitions_max: self.metrics_max_partitions.unwrap_or(usize::MAX),
            secret,
            tls_dir: self
                .tls_dir
                .filter(|directory| !directory.as_os_str().is_empty()),
            tls_client_ca_file: self.tls_client_ca_file,
            sqs: self.sqs,
            tls_only: self.tls_only,
            feature_level: self.feature_level.unwrap_or(VERSIONS.1),
            zone: zone(self.zone, self.zone_file)?,
            node: self.node.filter(|node| !node.is_empty()),
            preempt: self.preempt,
            balance: self.balance,
            timeout_scale: self.timeout_scale,
            access,
            cors_origins: cors_origins.collect(),
            max_streams: self.max_streams,
            #[cfg(feature = "weakened")]
            rules: weakened::from_environment()?,
            #[cfg(not(feature = "weakened"))]
            rules: Rules::default(),
        })
    }
}

fn zone(given: Option<String>, file: Option<PathBuf>) -> anyhow::Result<Option<String>> {
    let given = given.filter(|zone| !zone.is_empty());
    let Some(file) = file.filter(|_| given.is_none()) else {
        return Ok(given);
    };
    let text = std::fs::read_to_string(&file)
        .with_context(|| format!("read PUBSUB_ZONE_FILE {}", file.display()))?;
    Ok(Some(text.trim().to_owned()).filter(|zone| !zone.is_empty()))
}

fn duration_ms(text: &str) -> Result<u64, &'static str> {
    pubsub_core::amount::milliseconds(text)
        .ok_or("use a duration above zero with a unit, such as 12h or 30d")
}

impl Config {
    /// Returns the settings for opening the store.
    pub(crate) fn store_config(&self) -> StoreConfig {
        StoreConfig {
            dir: self.data_dir.clone(),
            broker_id: self.broker_id,
            key: self.storage_key.clone(),
            keys_old: self.storage_keys_old.clone(),
            free_bytes_min: self.free_bytes_min,
            vacuum: self.vacuum,
        }
    }
}

/// Returns the configured bootstrap delay, or its default. On a loopback address the default is
/// zero, because such a cluster is for development and should start quickly.
fn bootstrap_delay_ms(given: Option<u64>, peer_host: IpAddr) -> u64 {
    given.unwrap_or(if peer_host.is_loopback() {
        0
    } else {
        BOOTSTRAP_DELAY_MS
    })
}

/// Returns the configured broker id, or derives the id from the name of the StatefulSet pod. The id
/// is the pod's ordinal plus one, because ordinals start at zero and broker ids start at one.
fn broker_id(given: Option<u32>, name: Option<&str>) -> anyhow::Result<u32> {
    let ordinal = |name: &str| {
        name.rsplit_once('-')
            .and_then(|(_, digits)| digits.parse::<u32>().ok())
    };
    let named = match name.filter(|name| !name.is_empty()) {
        Some(name) => {
            let ordinal = ordinal(name).with_context(|| {
                format!("BROKER_NAME is {name:?}: it must end in a number, as in pubsub-broker-0")
            })?;
            Some(ordinal.saturating_add(1))
        }
        None => None,
    };
    let id = match (given, named) {
        (Some(given), Some(named)) if given != named => {
            bail!("BROKER_ID is {given}, but BROKER_NAME makes it {named}: set only one of them")
        }
        (given, named) => given.or(named).unwrap_or(1),
    };
    if id == 0 || id > 1_000_000 {
        bail!("the broker's id is {id}: use an id from 1 to 1000000");
    }
    Ok(id)
}

fn trimmed(url: &str) -> String {
    url.trim().trim_end_matches('/').to_owned()
}

fn peers(peer_bases: &str, api_bases: &str) -> anyhow::Result<BTreeMap<BrokerId, Endpoint>> {
    let mut all: BTreeMap<BrokerId, Endpoint> = BTreeMap::new();
    let empty = || Endpoint {
        api_base: String::new(),
        peer_base: String::new(),
    };
    for entry in peer_bases
        .split(',')
        .map(str::trim)
        .filter(|entry| !entry.is_empty())
    {
        let (id, url) = entry
            .split_once('=')
            .with_context(|| format!("BROKER_PEERS: {entry:?} is not id=url"))?;
        let id = BrokerId(
            id.trim()
                .parse()
                .with_context(|| format!("BROKER_PEERS: {id:?} is not a broker id"))?,
        );
        all.entry(id).or_insert_with(empty).peer_base = trimmed(url);
    }
    let listed: BTreeMap<u32, String> = serde_json::from_str(api_bases)
        .context("BROKER_API_PEERS is not a JSON object that maps broker ids to URLs")?;
    for (id, url) in listed {
        all.entry(BrokerId(id)).or_insert_with(empty).api_base = trimmed(&url);
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn parse(args: &[&str]) -> anyhow::Result<Config> {
        Args::try_parse_from(std::iter::once(&"pubsub-broker").chain(args))?.into_config()
    }

    #[test]
    fn ports_and_directory_follow_from_the_id() {
        let config = parse(&["--broker-id", "3"]).unwrap();
        assert_eq!((config.http_addr.1, config.peer_addr.1), (8083, 5003));
        assert_eq!(config.data_dir, PathBuf::from("data3"));
    }

    #[test]
    fn the_id_follows_from_the_name_of_a_pod() {
        for (name, id) in [("pubsub-broker-0", 1), ("a-2-11", 12)] {
            assert_eq!(
                parse(&["--broker-name", name]).unwrap().broker_id,
                BrokerId(id),
                "{name}"
            );
        }
        assert_eq!(broker_id(None, Some("x-999999")).unwrap(), 1_000_000);
        assert_eq!(parse(&[]).unwrap().broker_id, BrokerId(1));
        assert_eq!(
            parse(&["--broker-name", ""]).unwrap().broker_id,
            BrokerId(1)
        );
    }

    #[test]
    fn a_name_without_a_number_and_an_id_that_contradicts_it_are_refused() {
        for name in [
            "broker",
            "broker-",
            "broker-x",
            "broker0",
            "x-1000000",
            "x-4294967295",
            "x-4294967296",
        ] {
            assert!(broker_id(None, Some(name)).is_err(), "{name}");
        }
        assert!(parse(&["--broker-name", "b-2", "--broker-id", "3"]).is_ok());
        let refused = parse(&["--broker-name", "b-2", "--broker-id", "2"])
            .unwrap_err()
            .to_string();
        assert!(
            refused.contains("BROKER_ID is 2, but BROKER_NAME makes it 3"),
            "{refused}"
        );
    }

    #[test]
    fn a_peer_listener_beyond_loopback_needs_a_secret() {
        let refused = parse(&["--election-host", "0.0.0.0"])
            .unwrap_err()
            .to_string();
        assert!(refused.contains("PUBSUB_CLUSTER_SECRET"), "{refused}");
        assert!(
            parse(&[
                "--election-host",
                "0.0.0.0",
                "--cluster-secret",
                "0123456789abcdef"
            ])
            .is_ok()
        );
    }

    #[test]
    fn configured_peers_of_both_kinds_are_merged_by_id() {
        let config = parse(&[
            "--peers",
            "2=http://h:5002/",
            "--api-peers",
            r#"{"2":"http://h:8082"}"#,
        ])
        .unwrap();
        let peer = &config.peers[&BrokerId(2)];
        assert_eq!(
            (peer.peer_base.as_str(), peer.api_base.as_str()),
            ("http://h:5002", "http://h:8082")
        );
        assert!(parse(&["--peers", "http://h:5002"]).is_err());
    }
}
