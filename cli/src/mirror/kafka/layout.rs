//! A Kafka cluster's brokers, topics and leaders, as one Metadata response describes them.

use super::error::{Error, check};
use super::options::Address;
use pubsub_core::kafka::codec::{Malformed, Reader, Writer};
use pubsub_core::mirror::wire::{ItemResult, Position};
use std::collections::BTreeMap;
use uuid::Uuid;

/// The versions of Metadata. Version 10 adds topic ids.
pub(super) const VERSIONS: [i16; 2] = [10, 4];

pub(super) struct Layout {
    pub(super) cluster_id: String,
    pub(super) brokers: BTreeMap<i32, Address>,
    pub(super) topics: BTreeMap<String, Topic>,
}

pub(super) struct Topic {
    /// `None` before Kafka 2.8.
    pub(super) id: Option<Uuid>,
    pub(super) code: i16,
    pub(super) is_internal: bool,
    /// The broker id of each partition's leader, or −1.
    pub(super) leaders: BTreeMap<u32, i32>,
}

/// The results in one broker's response, by topic and partition.
pub(super) type Results<T> = BTreeMap<(String, u32), ItemResult<T>>;

/// Writes a request for all topics, which creates none.
pub(super) fn request(to: &mut Writer, version: i16) {
    to.no_list().i8(0);
    if version >= 10 {
        // No authorized operations are needed, for the cluster or the topics.
        to.i8(0).i8(0);
    }
}

impl Layout {
    pub(super) fn read(from: &mut Reader<'_>, version: i16) -> Result<Self, Malformed> {
        let _throttle_ms = from.i32()?;
        let brokers = from.list(|from| {
            let broker = (from.i32()?, read_address(from)?);
            let _rack = from.nullable_string()?;
            from.tags()?;
            Ok(broker)
        })?;
        let cluster_id = from.nullable_string()?.unwrap_or_default().to_owned();
        let _controller = from.i32()?;
        let topics = from.list(|from| read_topic(from, version))?;

        Ok(Self {
            cluster_id,
            brokers: brokers.into_iter().flatten().collect(),
            topics: topics.into_iter().flatten().collect(),
        })
    }

    /// Returns whether a topic of an earlier layout has other leaders in this one.
    pub(super) fn has_other_leaders(&self, earlier: &Self) -> bool {
        earlier.topics.iter().any(|(name, before)| {
            let topic = self.topics.get(name);
            topic.is_some_and(|topic| topic.leaders != before.leaders)
        })
    }

    /// Returns the id under which a mirror knows a topic.
    pub(super) fn id_of(&self, topic: &Topic) -> String {
        topic
            .id
            .map_or_else(|| self.cluster_id.clone(), |id| id.to_string())
    }

    /// Returns the leader of a position's partition.
    pub(super) fn leader(&self, position: &Position) -> ItemResult<&Address> {
        let Some(topic) = self.topics.get(position.topic.as_str()) else {
            return Err("the topic does not exist in Kafka".to_owned());
        };
        check(topic.code).map_err(|error| error.to_string())?;
        if position
            .topic_id
            .as_ref()
            .is_some_and(|id| *id != self.id_of(topic))
        {
            return Err("the topic was recreated in Kafka".to_owned());
        }

        let leader = topic.leaders.get(&position.partition);
        leader
            .and_then(|id| self.brokers.get(id))
            .ok_or_else(|| "the partition has no leader in Kafka".to_owned())
    }

    /// Groups positions by leader, in their order. Those without a leader are omitted.
    pub(super) fn by_leader<'a>(
        &'a self,
        positions: &'a [Position],
    ) -> BTreeMap<&'a Address, Vec<&'a Position>> {
        let mut shares: BTreeMap<&Address, Vec<&Position>> = BTreeMap::new();
        for position in positions {
            if let Ok(leader) = self.leader(position) {
                shares.entry(leader).or_default().push(position);
            }
        }
        shares
    }

    /// Returns each position's result from its leader's response.
    pub(super) fn in_order<T>(
        &self,
        positions: &[Position],
        responses: Vec<(Address, Result<Results<T>, Error>)>,
    ) -> Vec<ItemResult<T>> {
        let mut responses = BTreeMap::from_iter(responses);
        let result = |position: &Position| -> ItemResult<T> {
            let key = (position.topic.to_string(), position.partition);
            let found = match responses.get_mut(self.leader(position)?) {
                Some(Ok(results)) => results.remove(&key),
                Some(Err(error)) => Some(Err(error.to_string())),
                None => None,
            };
            found.unwrap_or_else(|| Err("Kafka's response omits the partition".to_owned()))
        };
        positions.iter().map(result).collect()
    }
}

/// Splits positions into runs of one topic. A request lists each run separately, because a broker
/// serves partitions in the order of the request.
pub(super) fn runs<'a, 'b>(positions: &'a [&'b Position]) -> Vec<&'a [&'b Position]> {
    positions
        .chunk_by(|one, next| one.topic == next.topic)
        .collect()
}

pub(super) fn read_address(from: &mut Reader<'_>) -> Result<Address, Malformed> {
    Ok(Address {
        host: from.string()?.to_owned(),
        port: u16::try_from(from.i32()?).map_err(|_| Malformed)?,
    })
}

fn read_topic(from: &mut Reader<'_>, version: i16) -> Result<(String, Topic), Malformed> {
    let code = from.i16()?;
    let name = from.string()?.to_owned();
    let id = if version >= 10 {
        from.uuid()?
    } else {
        Uuid::nil()
    };
    let is_internal = from.bool()?;
    let leaders = from.list(|from| read_partition(from, version))?;
    if version >= 10 {
        let _operations = from.i32()?;
    }
    from.tags()?;

    let topic = Topic {
        id: (!id.is_nil()).then_some(id),
        code,
        is_internal,
        leaders: leaders.into_iter().flatten().collect(),
    };
    Ok((name, topic))
}

fn read_partition(from: &mut Reader<'_>, version: i16) -> Result<(u32, i32), Malformed> {
    let _code = from.i16()?;
    let index = from.i32()?.cast_unsigned();
    let leader = from.i32()?;
    if version >= 10 {
        let _leader_epoch = from.i32()?;
    }
    let _replicas = from.list(Reader::i32)?;
    let _isr = from.list(Reader::i32)?;
    if version >= 10 {
        let _offline = from.list(Reader::i32)?;
    }
    from.tags()?;
    Ok((index, leader))
}

#[cfg(test)]
mod tests {
    use super::*;
    use pubsub_core::kafka::Code;
    use pubsub_core::kafka::answers::{Metadata, Node, PartitionMetadata, TopicMetadata};

    fn layout(version: i16) -> Layout {
        let partition = |leader| PartitionMetadata {
            code: Code::None,
            leader,
            leader_epoch: 4,
            replicas: vec![1, 2],
            isr: vec![1],
            offline: vec![2],
        };
        let metadata = Metadata {
            nodes: vec![Node {
                id: 1,
                host: "one".to_owned(),
                port: 9092,
                rack: None,
            }],
            cluster: "cluster".to_owned(),
            controller: 1,
            topics: vec![TopicMetadata {
                code: Code::None,
                name: Some("orders".to_owned()),
                id: Uuid::from_u128(7),
                is_internal: false,
                partitions: vec![partition(-1), partition(1)],
                operations: None,
            }],
            operations: None,
        };

        let mut to = Writer::answer(0, false, version >= 9);
        metadata.write(&mut to, version);
        Layout::read(&mut Reader::new(&to.finish()[8..], version >= 9), version).unwrap()
    }

    #[test]
    fn a_position_has_a_leader_only_in_the_topic_that_it_was_made_for() {
        for (version, id) in [
            (4, "cluster".to_owned()),
            (10, Uuid::from_u128(7).to_string()),
        ] {
            let layout = layout(version);
            let leader = |id: &str, partition| {
                let position = Position {
                    topic: "orders".try_into().unwrap(),
                    topic_id: Some(id.to_owned()),
                    partition,
                    from: 0,
                };
                layout.leader(&position).cloned()
            };

            assert_eq!(leader(&id, 1).unwrap().host, "one");
            assert!(leader(&id, 0).unwrap_err().contains("no leader"));
            assert!(leader("older", 1).unwrap_err().contains("recreated"));
        }
    }
}
