//! Where brokers and leaders are.

use super::{Begun, Conversation, Kafka, now, outside, topic_code};
use pubsub_core::control::image::{Image, PartitionEntry, TopicEntry};
use pubsub_core::ids::{BrokerId, TopicId};
use pubsub_core::kafka::answers::{Metadata, Node, PartitionMetadata, TopicMetadata};
use pubsub_core::kafka::codec::{Reader, Writer};
use pubsub_core::kafka::{Code, requests};
use std::collections::BTreeMap;
use std::time::Duration;
use uuid::Uuid;

fn number(id: BrokerId) -> i32 {
    i32::try_from(id.0).unwrap_or(i32::MAX)
}

fn numbers(ids: &[BrokerId]) -> Vec<i32> {
    ids.iter().copied().map(number).collect()
}

/// How long after its start a broker waits for what others say of themselves, before it tells less.
const LEARN_WITHIN: Duration = Duration::from_secs(5);
const LOOK_AGAIN: Duration = Duration::from_millis(20);

impl Kafka {
    /// Waits, soon after the start, until it is known where all live brokers speak Kafka's protocol: a client that is told of one
    /// alone is lost with it.
    async fn know_all(&self) {
        while self.started.elapsed() < LEARN_WITHIN && !self.knows_all() {
            tokio::time::sleep(LOOK_AGAIN).await;
        }
    }

    fn knows_all(&self) -> bool {
        let known = self.service.kafka_addresses();
        self.service
            .current_image()
            .is_some_and(|image| image.live_brokers().all(|id| known.contains_key(&id)))
    }
}

impl Conversation {
    /// Describes topics, and the brokers that speak Kafka.
    pub(super) async fn metadata(&self, request: &mut Reader<'_>, to: Writer, v: i16) -> Begun {
        self.kafka.know_all().await;
        let wanted = requests::metadata(request, v)?;
        let nodes = self.nodes();
        let image = self.kafka.service.current_image();
        let controller = image.as_ref().and(self.kafka.service.controller());
        let topics = match (&image, wanted) {
            (None, _) => Vec::new(),
            (Some(image), None) => self
                .cx
                .listed_topics(image, false)
                .map(|(id, entry)| described(image, &nodes, id, entry))
                .collect(),
            (Some(image), Some(names)) => {
                names.into_iter().map(|name| self.named(image, &nodes, name)).collect()
            }
        };
        let mut described = Metadata {
            nodes: nodes.into_values().collect(),
            cluster: image.map(|image| image.cluster_id.to_string()).unwrap_or_default(),
            controller: controller.map_or(-1, number),
            topics,
        };
        if let Some(node) = &self.kafka.outside {
            outside::as_only(node, &mut described);
        }
        Ok(now(to, |to| described.write(to, v)))
    }

    /// Returns the brokers whose address for Kafka's clients is known.
    pub(super) fn nodes(&self) -> BTreeMap<BrokerId, Node> {
        let known = self.kafka.service.kafka_addresses();
        known
            .into_iter()
            .filter_map(|(id, address)| Some((id, outside::parse_node(number(id), &address)?)))
            .collect()
    }

    fn named(&self, image: &Image, nodes: &BTreeMap<BrokerId, Node>, name: &str) -> TopicMetadata {
        let missing = |code| TopicMetadata {
            code,
            name: name.to_owned(),
            id: Uuid::nil(),
            internal: false,
            partitions: Vec::new(),
        };
        match self.kafka.service.topic_to_describe(&self.cx, name) {
            Ok(topic) => described(image, nodes, topic.id, &topic.entry),
            Err(error) => missing(topic_code(&error)),
        }
    }
}

fn described(
    image: &Image,
    nodes: &BTreeMap<BrokerId, Node>,
    id: TopicId,
    entry: &TopicEntry,
) -> TopicMetadata {
    let partition = |entry: &PartitionEntry| {
        let leader = entry.leader.filter(|leader| image.is_alive(*leader) && nodes.contains_key(leader));
        PartitionMetadata {
            code: if leader.is_some() { Code::None } else { Code::LeaderNotAvailable },
            leader: leader.map_or(-1, number),
            leader_epoch: i32::try_from(entry.leader_epoch.0).unwrap_or(i32::MAX),
            replicas: numbers(&entry.replicas),
            isr: numbers(&entry.isr),
        }
    };
    TopicMetadata {
        code: Code::None,
        name: entry.name.to_string(),
        id: id.0,
        internal: false,
        partitions: entry.partitions.iter().map(partition).collect(),
    }
}
