//! Apache Kafka as the source of a mirror.
//!
//! The client only reads. It uses request versions that every Kafka from 2.4 on supports, and
//! newer ones only where they make a copy safer.

mod batches;
mod client;
mod connection;
mod error;
mod fetch;
mod groups;
mod layout;
mod offsets;
mod options;
mod quota;
mod sasl;
mod stillness;
mod topics;

pub(super) use options::{KafkaArgs, is_kafka};

use super::content::{End, Page, SourceTopics};
use super::secret::Secret;
use crate::exit::Failure;
use crate::snapshot::GroupState;
use client::Client;
use groups::Groups;
use pubsub_core::ids::{Reader, TopicName};
use pubsub_core::mirror::wire::{ItemResult, Position};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;
use stillness::Stillness;

/// A Kafka cluster that is copied. The methods are those of a mirror's source.
pub(super) struct Kafka {
    client: Client,
    groups: Groups,
    stillness: Stillness,
    allows_unclean_elections: bool,
    /// The topics that were compacted at the last listing.
    compacted: RefCell<BTreeSet<TopicName>>,
}

impl Kafka {
    /// Checks the options. It does not contact the cluster.
    pub(super) fn new(
        addresses: &str,
        ca_pem: Option<&[u8]>,
        token: Option<Secret>,
        args: &KafkaArgs,
    ) -> Result<Self, Failure> {
        let options = args
            .options(addresses, ca_pem, token)
            .map_err(Failure::usage)?;
        Ok(Self {
            client: Client::new(options),
            groups: Groups::default(),
            stillness: Stillness::default(),
            allows_unclean_elections: args.source_allow_unclean_elections,
            compacted: RefCell::default(),
        })
    }

    pub(super) async fn topics(&self) -> Result<SourceTopics, Failure> {
        let mut listed = topics::list(&self.client).await?;
        for topic in &mut listed.topics {
            topic.settings.config.unclean_election &= !self.allows_unclean_elections;
        }

        let compacted = listed.topics.iter().filter(|it| it.settings.config.compact);
        *self.compacted.borrow_mut() = compacted.map(|it| it.name.clone()).collect();
        Ok(listed)
    }

    pub(super) async fn lacks_topic(&self, topic: &TopicName) -> Result<bool, Failure> {
        Ok(topics::is_unknown(&self.client, topic).await?)
    }

    pub(super) async fn read(
        &self,
        positions: &[Position],
        bytes_max: usize,
        wait: Duration,
    ) -> Result<Vec<ItemResult<Page>>, Failure> {
        let is_compacted = |topic: &TopicName| self.compacted.borrow().contains(topic);
        Ok(fetch::pages(&self.client, positions, bytes_max, wait, &is_compacted).await?)
    }

    pub(super) async fn ends(
        &self,
        positions: &[Position],
    ) -> Result<Vec<ItemResult<End>>, Failure> {
        Ok(offsets::ends(&self.client, positions).await?)
    }

    pub(super) async fn groups(&self) -> Result<GroupState, Failure> {
        let groups = self.groups.read(&self.client, false).await?;
        Ok(GroupState {
            progress: groups
                .iter()
                .flat_map(groups::Group::progress)
                .map(Into::into)
                .collect(),
            ..GroupState::default()
        })
    }

    pub(super) async fn hides(&self, reader: &Reader) -> Result<bool, Failure> {
        let Reader::Group(id) = reader else {
            return Ok(false);
        };
        Ok(groups::is_hidden(&self.client, id).await?)
    }

    /// Kafka cannot freeze a topic, so this fails until the topics' clients have stopped.
    pub(super) async fn freeze(&self, topics: &[TopicName]) -> Result<u64, Failure> {
        let stamp = self.stillness.confirm(&self.client, &self.groups, topics);
        Ok(stamp.await?)
    }
}
