//! `Metadata` and `DescribeTopicPartitions`: the brokers, topics and leaders, and the automatic
//! creation of requested topics.

use super::{Begun, Conversation, Ended, Kafka, deferred, now, outside, topic_code};
use crate::service::Service;
use crate::service::context::Context;
use crate::service::topics::auto_create::auto_create_topics;
use pubsub_core::access::DEAD_LETTERS;
use pubsub_core::control::image::{Image, PartitionEntry, TopicEntry};
use pubsub_core::ids::{BrokerId, TopicId, TopicName, TopicPartition};
use pubsub_core::kafka::Code;
use pubsub_core::kafka::answers::{Metadata, Node, PartitionMetadata, TopicMetadata};
use pubsub_core::kafka::codec::{Reader, Writer};
use pubsub_core::kafka::requests::{self, MetadataOptions, WantedTopics};
use pubsub_core::kafka::topic_partitions::DescribeTopicPartitions;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use uuid::Uuid;

/// The maximum time after startup that a broker waits to learn the other brokers' addresses.
const LEARN_WITHIN: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The bits that represent Kafka's ACL operations in the "authorized operations" fields of a
/// response.
const READ: i32 = 1 << 3;
const WRITE: i32 = 1 << 4;
const CREATE: i32 = 1 << 5;
const DELETE: i32 = 1 << 6;
const ALTER: i32 = 1 << 7;
const DESCRIBE: i32 = 1 << 8;
const CLUSTER_ACTION: i32 = 1 << 9;
const DESCRIBE_CONFIGS: i32 = 1 << 10;
const ALTER_CONFIGS: i32 = 1 << 11;
const IDEMPOTENT_WRITE: i32 = 1 << 12;

/// Brokers by their ids.
type Nodes = BTreeMap<BrokerId, Node>;

impl Conversation {
    /// Describes topics, and the brokers that have a Kafka port.
    pub(super) async fn metadata(&self, request: &mut Reader<'_>, mut to: Writer, v: i16) -> Begun {
        let (wanted, options) = requests::metadata(request, v)?;
        let image = self.image_for(&wanted).await?;
        let missing = match &wanted {
            WantedTopics::Names(names) if self.kafka.creates(options) => {
                let creatable = names.iter().filter_map(|name| creatable(name));
                creatable
                    .filter(|name| image.topic_by_name(name).is_none())
                    .collect()
            }
            WantedTopics::Names(_) | WantedTopics::Ids(_) | WantedTopics::All => Vec::new(),
        };
        if missing.is_empty() {
            return Ok(now(to, |to| {
                self.kafka
                    .describe(&self.cx, &image, &wanted, options)
                    .write(to, v)
            }));
        }
        let kafka = self.kafka.clone();
        let cx = self.cx.clone();
        Ok(deferred(async move {
            let count = kafka.default_partitions;
            auto_create_topics(&kafka.service, &cx, missing, count).await;
            let image = kafka.service.current_image().unwrap_or(image);
            kafka
                .describe(&cx, &image, &wanted, options)
                .write(&mut to, v);
            to
        }))
    }

    pub(super) async fn describe_topic_partitions(
        &self,
        request: &mut Reader<'_>,
        to: Writer,
    ) -> Begun {
        let request = DescribeTopicPartitions::read(request)?;
        let wanted = match request.names.as_slice() {
            [] => WantedTopics::All,
            names => WantedTopics::Names(names.to_vec()),
        };
        let options = MetadataOptions {
            allows_creation: false,
            cluster_operations: false,
            topic_operations: true,
        };

        let image = self.image_for(&wanted).await?;
        let described = self.kafka.describe(&self.cx, &image, &wanted, options);
        Ok(now(to, |to| request.respond(to, described.topics)))
    }

    /// If this broker has no cluster metadata yet, the error closes the connection, so that the
    /// client tries another broker. An empty response would indicate that there are no topics.
    async fn image_for(&self, wanted: &WantedTopics) -> Result<Arc<Image>, Ended> {
        self.kafka.know_all().await;
        let service = &self.kafka.service;
        let image = match wanted {
            WantedTopics::All => Box::pin(service.confirmed_image()).await,
            WantedTopics::Names(_) | WantedTopics::Ids(_) => service.image().await,
        };
        image.map_err(|_| Ended::NotJoined)
    }

    /// Returns the live brokers whose address for Kafka clients is known.
    pub(super) fn nodes(&self) -> Nodes {
        self.kafka.nodes(false)
    }
}

impl Kafka {
    /// Waits until the Kafka addresses of all live brokers are known, because a client that learns
    /// of only one broker cannot fail over. Stops waiting once `LEARN_WITHIN` has passed since
    /// startup.
    pub(super) async fn know_all(&self) {
        while self.started.elapsed() < LEARN_WITHIN && !self.knows_all() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn knows_all(&self) -> bool {
        let known = self.service.kafka_addresses();
        self.service
            .current_image()
            .is_some_and(|image| image.live_brokers().all(|id| known.contains_key(&id)))
    }

    /// Returns the brokers whose address for Kafka clients is known.
    pub(super) fn nodes(&self, include_fenced: bool) -> Nodes {
        let image = self.service.current_image();
        let is_alive = |id: BrokerId| image.as_ref().is_some_and(|image| image.is_alive(id));
        let known = self.service.kafka_addresses();
        // If none of the known brokers is alive, list the local broker anyway. Clients need at
        // least one broker to send their retry to.
        let has_live = known.keys().copied().any(is_alive);
        let is_listed = |id| include_fenced || is_alive(id) || (!has_live && id == self.service.id);
        let node = |(id, address): (BrokerId, String)| {
            let rack = image
                .as_ref()
                .and_then(|image| image.brokers.get(&id)?.zone.clone());
            Some((
                id,
                Node {
                    rack,
                    ..outside::parse_node(number(id), &address)?
                },
            ))
        };
        known
            .into_iter()
            .filter(|(id, _)| is_listed(*id))
            .filter_map(node)
            .collect()
    }

    /// Returns the broker to report as the controller. Clients send admin requests to the reported
    /// broker, so they must be able to reach it. It need not be the real controller, because every
    /// broker forwards changes to the real controller.
    pub(super) fn controller_among(&self, nodes: &Nodes) -> i32 {
        let mut choices = self
            .service
            .controller()
            .into_iter()
            .chain([self.service.id]);
        choices
            .find(|id| nodes.contains_key(id))
            .or_else(|| nodes.keys().next().copied())
            .map_or(-1, number)
    }

    fn creates(&self, options: MetadataOptions) -> bool {
        self.auto_creates_topics && options.allows_creation
    }

    fn describe(
        &self,
        cx: &Context,
        image: &Image,
        wanted: &WantedTopics,
        options: MetadataOptions,
    ) -> Metadata {
        let nodes = self.nodes(false);
        let found = |id, entry: &TopicEntry| TopicMetadata {
            operations: options
                .topic_operations
                .then(|| topic_operations(cx, entry.name.as_str())),
            ..described(&self.service, image, &nodes, id, entry)
        };
        let by_name = |name: &String| match self.service.topic_to_describe(cx, name) {
            Ok(topic) => found(topic.id, &topic.entry),
            Err(error) => {
                let code = match topic_code(&error) {
                    Code::UnknownTopicOrPartition => self.missing_code(cx, name, options),
                    Code::NotLeaderOrFollower => Code::LeaderNotAvailable,
                    code => code,
                };
                TopicMetadata::failed(code, Some(name.clone()), Uuid::nil())
            }
        };
        let by_id = |id: &Uuid| match self.service.topic_to_describe_by_id(cx, TopicId(*id)) {
            Ok(topic) => found(topic.id, &topic.entry),
            Err(error) => {
                let code = match topic_code(&error) {
                    Code::UnknownTopicOrPartition => Code::UnknownTopicId,
                    Code::NotLeaderOrFollower => Code::LeaderNotAvailable,
                    code => code,
                };
                TopicMetadata::failed(code, None, *id)
            }
        };
        let topics: Vec<TopicMetadata> = match wanted {
            // Clients match patterns against this list. A topic that is requested by name is not
            // flagged, because kafka-python cannot produce to an internal topic.
            WantedTopics::All => cx
                .listed_topics(image, false)
                .map(|(id, entry)| TopicMetadata {
                    is_internal: entry.name.as_str().ends_with(DEAD_LETTERS),
                    ..found(id, entry)
                })
                .collect(),
            WantedTopics::Names(names) => names.iter().map(by_name).collect(),
            WantedTopics::Ids(ids) => ids.iter().map(by_id).collect(),
        };

        let partitions = topics.iter().flat_map(|topic| {
            (0..)
                .zip(&topic.partitions)
                .map(|(partition, _)| TopicPartition {
                    topic: TopicId(topic.id),
                    partition,
                })
        });
        // If this broker is cut off from the cluster, this call marks the connection for closing
        // and returns an error. Ignore the error, because the client still needs the response to
        // discover the other brokers.
        let _ = self.service.require_contact(cx, partitions);

        let mut metadata = Metadata {
            controller: self.controller_among(&nodes),
            nodes: nodes.into_values().collect(),
            cluster: image.cluster_id.to_string(),
            topics,
            operations: options.cluster_operations.then(|| cluster_operations(cx)),
        };
        if let Some(node) = &self.outside {
            outside::as_only(node, &mut metadata);
        }
        metadata
    }

    /// Returns the error code for a topic that does not exist. The caller must have permission to
    /// describe a topic of that name.
    fn missing_code(&self, cx: &Context, name: &str, options: MetadataOptions) -> Code {
        if TopicName::try_from(name).is_err() {
            Code::InvalidTopic
        } else if self.creates(options)
            && creatable(name).is_some()
            && !cx.topic_permissions(name).manage
        {
            Code::TopicAuthorizationFailed
        } else {
            Code::UnknownTopicOrPartition
        }
    }
}

fn creatable(name: &str) -> Option<TopicName> {
    TopicName::try_from(name)
        .ok()
        .filter(|name| !name.is_internal())
}

/// Returns the operations that the caller may perform on a topic, as a bit set. The caller must
/// already be known to have permission to describe the topic.
fn topic_operations(cx: &Context, name: &str) -> i32 {
    let granted = cx.topic_permissions(name);
    let by_grant = [
        (granted.read, READ),
        (granted.publish, WRITE),
        (granted.manage, CREATE | DELETE | ALTER | ALTER_CONFIGS),
    ];
    by_grant
        .into_iter()
        .filter(|(has, _)| *has)
        .fold(DESCRIBE | DESCRIBE_CONFIGS, |all, (_, bits)| all | bits)
}

/// Returns the authorized operations on the cluster.
pub(super) fn cluster_operations(cx: &Context) -> i32 {
    let of_managers = CREATE | ALTER | ALTER_CONFIGS | CLUSTER_ACTION;
    DESCRIBE
        | DESCRIBE_CONFIGS
        | IDEMPOTENT_WRITE
        | if cx.is_cluster_manager() {
            of_managers
        } else {
            0
        }
}

fn described(
    service: &Service,
    image: &Image,
    nodes: &Nodes,
    id: TopicId,
    entry: &TopicEntry,
) -> TopicMetadata {
    let is_online = |id: &BrokerId| image.is_alive(*id) && nodes.contains_key(id);
    let partition = |(partition, entry): (u32, &PartitionEntry)| {
        let leader = service
            .reported_leader(
                TopicPartition {
                    topic: id,
                    partition,
                },
                entry,
            )
            .filter(is_online);
        PartitionMetadata {
            code: if leader.is_some() {
                Code::None
            } else {
                Code::LeaderNotAvailable
            },
            leader: leader.map_or(-1, number),
            leader_epoch: i32::try_from(entry.leader_epoch.0).unwrap_or(i32::MAX),
            replicas: entry.replicas.iter().copied().map(number).collect(),
            isr: entry.isr.iter().copied().map(number).collect(),
            offline: entry
                .replicas
                .iter()
                .copied()
                .filter(|id| !is_online(id))
                .map(number)
                .collect(),
        }
    };
    TopicMetadata {
        code: Code::None,
        name: Some(entry.name.to_string()),
        id: id.0,
        is_internal: false,
        partitions: (0..).zip(&entry.partitions).map(partition).collect(),
        operations: None,
    }
}

fn number(id: BrokerId) -> i32 {
    i32::try_from(id.0).unwrap_or(i32::MAX)
}
