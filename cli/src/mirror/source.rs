//! The boundary between a mirror's worker and the cluster that it copies.
//!
//! Every method may be cancelled, repeated, and called while others run. None needs to retry for
//! long, because the worker repeats whatever fails.

use super::cluster::Cluster;
use super::content::{End, Page, SourceTopics};
use super::kafka::{Kafka, KafkaArgs, is_kafka};
use super::secret::Secret;
use crate::exit::Failure;
use crate::snapshot::{DelayedCursor, GroupState};
use clap::Args;
use pubsub_client::credentials::Credentials;
use pubsub_core::backup::DelayedPage;
use pubsub_core::ids::{Reader, TopicName};
use pubsub_core::mirror::wire::{ItemResult, Position, Settled};
use std::path::PathBuf;
use std::time::Duration;

/// The variable that holds the token for the source. The target's token is never sent there.
const TOKEN_VARIABLE: &str = "PUBSUB_SOURCE_TOKEN";

/// How to reach the source.
#[derive(Debug, Args)]
#[command(next_help_heading = "Source")]
pub(super) struct SourceArgs {
    /// Addresses of the source's brokers, separated by commas. For Apache Kafka, use kafka://HOST:PORT or kafka+tls://HOST:PORT
    #[arg(long, value_name = "URLS", env = "PUBSUB_SOURCE")]
    source: Option<String>,
    /// A file with the token for the source. The variable PUBSUB_SOURCE_TOKEN can hold the token instead
    #[arg(long, value_name = "FILE", env = "PUBSUB_SOURCE_TOKEN_FILE")]
    source_token_file: Option<PathBuf>,
    /// CA certificates (PEM) for verifying the source's brokers
    #[arg(long, value_name = "FILE", env = "PUBSUB_SOURCE_CA_FILE")]
    source_ca_file: Option<PathBuf>,
    #[command(flatten)]
    kafka: KafkaArgs,
}

impl SourceArgs {
    pub(super) fn is_used(&self) -> bool {
        self.source.is_some()
            || self.source_token_file.is_some()
            || self.source_ca_file.is_some()
            || self.kafka.is_used()
    }
}

/// The cluster that is copied.
pub(super) enum Source {
    Pubsub(Cluster),
    Kafka(Box<Kafka>),
}

impl Source {
    /// Checks the options. It does not contact the source.
    pub(super) fn new(args: &SourceArgs) -> Result<Self, Failure> {
        let addresses = args.source.as_deref().ok_or_else(|| {
            Failure::usage("name the cluster to copy with --source or PUBSUB_SOURCE")
        })?;
        let read = |file: &PathBuf| {
            pubsub_client::text::read_file(file)
                .map(String::into_bytes)
                .map_err(|error| Failure::usage(format!("can't read {}: {error}", file.display())))
        };
        let ca_pem = args.source_ca_file.as_ref().map(read).transpose()?;

        let token = Secret::of(TOKEN_VARIABLE, args.source_token_file.as_deref());
        if is_kafka(addresses) {
            let kafka = Kafka::new(addresses, ca_pem.as_deref(), token, &args.kafka)?;
            return Ok(Self::Kafka(Box::new(kafka)));
        }
        if args.kafka.is_used() {
            return Err(Failure::usage(
                "SASL, client certificates and --source-allow-unclean-elections need a --source that starts with kafka:// or kafka+tls://",
            ));
        }

        let credentials = match token {
            Some(Secret::Text(token)) => Credentials::Token(token),
            Some(Secret::File(file)) => read(&file).map(|_| Credentials::File(file))?,
            None => Credentials::None,
        };
        Cluster::at(addresses, credentials, ca_pem).map(Self::Pubsub)
    }

    pub(super) fn is_kafka(&self) -> bool {
        matches!(self, Self::Kafka(_))
    }

    /// Lists all topics that are not internal, with their settings.
    pub(super) async fn topics(&self) -> Result<SourceTopics, Failure> {
        match self {
            Self::Pubsub(cluster) => cluster.source_topics().await,
            Self::Kafka(kafka) => kafka.topics().await,
        }
    }

    /// Returns whether a topic that is not listed was deleted, as opposed to being hidden.
    pub(super) async fn lacks_topic(&self, topic: &TopicName) -> Result<bool, Failure> {
        match self {
            Self::Pubsub(cluster) => cluster.lacks_topic(topic).await,
            Self::Kafka(kafka) => kafka.lacks_topic(topic).await,
        }
    }

    /// Returns a page for each position, in order. Earlier positions are served first, until the
    /// pages hold about `bytes_max` bytes; the first batch is returned whatever its size. If there
    /// is nothing to copy, waits up to `wait`.
    pub(super) async fn read(
        &self,
        positions: Vec<Position>,
        bytes_max: usize,
        wait: Duration,
    ) -> Result<Vec<ItemResult<Page>>, Failure> {
        match self {
            Self::Pubsub(cluster) => cluster.read(positions, bytes_max, wait).await,
            Self::Kafka(kafka) => kafka.read(&positions, bytes_max, wait).await,
        }
    }

    /// Returns the log end for each position, in order. `from` is ignored.
    pub(super) async fn ends(
        &self,
        positions: Vec<Position>,
    ) -> Result<Vec<ItemResult<End>>, Failure> {
        match self {
            Self::Pubsub(cluster) => cluster.ends(positions).await,
            Self::Kafka(kafka) => kafka.ends(&positions).await,
        }
    }

    /// Returns the state of all groups and consumers. Whatever it lacks and does not
    /// [hide](Self::hides) is removed from the mirror, so it must fail instead of returning a part.
    pub(super) async fn groups(&self) -> Result<GroupState, Failure> {
        match self {
            Self::Pubsub(cluster) => cluster.groups().await,
            Self::Kafka(kafka) => kafka.groups().await,
        }
    }

    /// Returns whether the credentials may not read a reader's progress in a topic.
    pub(super) async fn hides(&self, reader: &Reader, topic: &str) -> Result<bool, Failure> {
        match self {
            Self::Pubsub(cluster) => cluster.hides(reader, topic).await,
            Self::Kafka(kafka) => kafka.hides(reader).await,
        }
    }

    /// Returns a page of the log of delayed records. A source without them returns the default.
    pub(super) async fn delayed(&self, cursor: DelayedCursor) -> Result<DelayedPage, Failure> {
        match self {
            Self::Pubsub(cluster) => cluster.delayed(cursor).await,
            Self::Kafka(_) => Ok(DelayedPage::default()),
        }
    }

    /// Stops all changes to the topics, and returns a stamp. What is read between two calls that
    /// return the same stamp is final. Afterwards, every [`End`] must become final.
    pub(super) async fn freeze(&self, topics: &[TopicName]) -> Result<Settled, Failure> {
        match self {
            Self::Pubsub(cluster) => cluster.freeze(topics).await,
            Self::Kafka(kafka) => Ok(Settled {
                stamp: kafka.freeze(topics).await?,
            }),
        }
    }
}
