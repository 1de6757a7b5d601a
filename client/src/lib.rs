//! The client side of Pubsub, and what its processes need to talk to each other.
//!
//! A [`Client`] knows some brokers and learns the others. It hands out producers ([`producer`]), consumers
//! ([`consumer`]), workers ([`work`]) and the admin calls ([`admin`]); all of them go on with another broker when one fails
//! ([`transport`]), within the bounds of one [`retry::RetryPolicy`]. Requests and answers are in [`wire`], and what makes and
//! reads JSON is here too: a program needs no other crate but tokio.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use pubsub_client::consumer::ConsumerConfig;
//! use pubsub_client::record::NewRecord;
//! use pubsub_client::{Client, json};
//!
//! let client = Client::new(&["http://127.0.0.1:8081", "http://127.0.0.1:8082"])?;
//! let published = client.producer("demo-topic").publish(&NewRecord::json(&json!({"hello": 1}))?).await?;
//! println!("offset {}", published.placed.offset);
//!
//! let mut consumer = client.consumer(ConsumerConfig::worker("demo-topic", "group-1")).await?;
//! for record in consumer.poll().await?.records {
//!     println!("{} {}", record.offset, record.value);
//! }
//! consumer.commit().await?;
//! # Ok(())
//! # }
//! ```

#![warn(missing_docs)]

pub mod admin;
pub mod backup;
pub mod brokers;
pub mod certificate;
pub mod consumer;
pub mod credentials;
pub mod crypto;
mod delayed;
mod deprecated;
pub mod events;
mod filtering;
mod grants;
mod history;
mod jobs;
pub mod leave;
pub mod log;
mod lookup;
pub mod peer_auth;
pub mod peer_tls;
mod preview;
pub mod producer;
mod purge;
mod rebalance;
pub mod record;
pub mod redrive;
pub mod retry;
mod spans;
#[cfg(unix)]
#[doc(hidden)]
pub mod stop;
mod tenants;
#[doc(hidden)]
pub mod text;
pub mod ticket;
mod tokens;
pub mod trace;
mod transactions;
pub mod transport;
pub mod work;

pub use pubsub_api::{filter, ids, selector, wire};
pub use serde_json::{self, Value, json};

use admin::Admin;
use brokers::InvalidBroker;
use consumer::{ConsumeError, Consumer, ConsumerConfig, TopicsConsumer};
use filter::Filter;
use log::PartitionLog;
use producer::{BatchProducer, Producer, ProducerConfig};
use pubsub_api::ids::InvalidName;
use transport::{ConnectError, Transport, TransportConfig};
use wire::formats::Formats;
use work::{Failed, TakenRecord, WorkConfig, WorkError, Worker};

/// A connection pool to the brokers of one cluster; cloning is cheap.
#[derive(Clone, Debug)]
pub struct Client {
    transport: Transport,
}

impl Client {
    /// Creates a client from one or more broker addresses, with the default timeouts. No request is
    /// sent yet.
    ///
    /// # Errors
    /// See [`ConnectError`].
    pub fn new<S: AsRef<str>>(brokers: &[S]) -> Result<Self, ConnectError> {
        Self::with_config(brokers, TransportConfig::default())
    }

    /// Like [`Client::new`], with custom timeouts or certificates.
    ///
    /// # Errors
    /// See [`ConnectError`].
    pub fn with_config<S: AsRef<str>>(
        brokers: &[S],
        config: TransportConfig,
    ) -> Result<Self, ConnectError> {
        Ok(Self {
            transport: Transport::new(brokers, config)?,
        })
    }

    /// Returns a client that shares this client's connections but uses only the broker at this
    /// address.
    ///
    /// # Errors
    /// Fails if the address is invalid.
    pub fn only(&self, broker: &str) -> Result<Self, InvalidBroker> {
        Ok(Self {
            transport: self.transport.only(broker)?,
        })
    }

    /// Returns a client that shares this client's connections, and whose consumers, workers and
    /// lookups get records in these formats instead of their topic's. Brokers before 0.5.0 reject
    /// such reads.
    #[must_use]
    pub fn with_formats(&self, formats: Formats) -> Self {
        let mut transport = self.transport.clone();
        transport.formats = formats;
        Self { transport }
    }

    /// Returns a client that shares this client's connections. With `true`, the `Start::Timestamp` of
    /// its consumers refers to the timestamps that Kafka producers set, not to the time of the append.
    #[must_use]
    pub fn with_creation_times(&self, by_created: bool) -> Self {
        let mut transport = self.transport.clone();
        transport.by_created = by_created;
        Self { transport }
    }

    /// Returns the transport that sends the requests.
    pub fn transport(&self) -> &Transport {
        &self.transport
    }

    /// Returns the admin API, which inspects and manages the cluster.
    pub fn admin(&self) -> Admin {
        Admin::new(self.transport.clone())
    }

    /// Returns a handle that reads and appends the stored batches of one partition.
    pub fn partition_log(&self, topic: &str, partition: u32) -> PartitionLog {
        PartitionLog::new(self.transport.fork(), topic, partition)
    }

    /// Returns a producer that publishes with the defaults of [`ProducerConfig`].
    pub fn producer(&self, topic: &str) -> Producer {
        Producer::new(self.transport.fork(), topic, ProducerConfig::default())
    }

    /// Returns a producer with a custom configuration.
    pub fn producer_with(&self, topic: &str, config: ProducerConfig) -> Producer {
        Producer::new(self.transport.fork(), topic, config)
    }

    /// Starts a producer that collects records into batches; call it within a Tokio runtime.
    pub fn batch_producer(&self, topic: &str, config: ProducerConfig) -> BatchProducer {
        BatchProducer::start(self.producer_with(topic, config))
    }

    /// Subscribes to a topic.
    ///
    /// # Errors
    /// See [`ConsumeError`].
    ///
    /// # Cancel safety
    /// Dropping the future may leave a group membership behind until its session expires.
    pub async fn consumer(&self, config: ConsumerConfig) -> Result<Consumer, ConsumeError> {
        self.filtered_consumer(config, Filter::default()).await
    }

    /// Like [`Client::consumer`], but polls return only the records that match `filter`. A poll can
    /// return early and empty, after a long run of other records.
    ///
    /// Brokers apply the filter for a consumer with neither a group nor a consumer id. Any other
    /// consumer receives all records and drops the others itself, and its commits cover those too.
    ///
    /// # Errors
    /// See [`ConsumeError`].
    ///
    /// # Cancel safety
    /// See [`Client::consumer`].
    pub async fn filtered_consumer(
        &self,
        config: ConsumerConfig,
        filter: Filter,
    ) -> Result<Consumer, ConsumeError> {
        Consumer::subscribe(self.transport.fork(), config, filter).await
    }

    /// Subscribes to all topics that match [`ConsumerConfig::topic`], which is a comma-separated
    /// list of names and patterns, such as `urgent,orders.*`.
    ///
    /// [`ConsumerConfig::start`] applies to the topics that match at first, in partitions without a
    /// committed offset. Later topics are read from their start. A consumer with a group or an id
    /// always commits its start, and always waits as a standby.
    ///
    /// # Errors
    /// See [`ConsumeError`]. Brokers reject `partitions`, a start at an offset, and a filter that is
    /// not empty together with a group or a consumer id.
    ///
    /// # Cancel safety
    /// See [`Client::consumer`].
    pub async fn topics_consumer(
        &self,
        config: ConsumerConfig,
        filter: Filter,
    ) -> Result<TopicsConsumer, ConsumeError> {
        TopicsConsumer::subscribe(self.transport.fork(), config, filter).await
    }

    /// Consumes a topic as a group's work queue, and calls `handler` for each record. Runs forever,
    /// with the defaults of [`WorkConfig::new`]. Use [`Client::worker`] to set options or to stop
    /// the worker.
    ///
    /// # Errors
    /// See [`Worker::run`]. Also fails if the group name is invalid.
    ///
    /// # Cancel safety
    /// See [`Worker::run`].
    pub async fn work<F: Future<Output = Result<(), Failed>>>(
        &self,
        topic: &str,
        group: &str,
        handler: impl Fn(TakenRecord) -> F,
    ) -> Result<(), WorkError> {
        let worker = self.worker(WorkConfig::new(topic, group))?;
        Ok(worker.run(std::future::pending::<()>(), handler).await?)
    }

    /// Returns a worker that takes individual records from a work queue. No request is sent yet.
    ///
    /// # Errors
    /// Fails if a name in `config` is invalid.
    pub fn worker(&self, config: WorkConfig) -> Result<Worker, InvalidName> {
        Worker::new(self.transport.fork(), config)
    }
}
