//! Confirms that the clients of some topics have stopped, which a planned promotion requires.

use super::client::Client;
use super::error::Error;
use super::groups::{Group, Groups};
use super::offsets;
use pubsub_core::ids::TopicName;
use pubsub_core::mirror::wire::{ITEMS_MAX, Position};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;
use tokio::time::sleep;

/// How long nothing may change. Kafka does not show whether a producer is connected, so a producer
/// counts as stopped once it has not written for this long.
const QUIET_PERIOD: Duration = Duration::from_secs(3);

/// The log ends and committed offsets, each under the words that name it in an error.
type Observation = BTreeMap<String, i64>;

#[derive(Default)]
pub(super) struct Stillness {
    /// The latest observation that lasted for the quiet period.
    confirmed: RefCell<Option<Observation>>,
}

impl Stillness {
    /// Returns a stamp of the topics' log ends and committed offsets, once they have stayed the
    /// same for the quiet period. Fails while a producer, a transaction or a group is active.
    pub(super) async fn confirm(
        &self,
        client: &Client,
        groups: &Groups,
        topics: &[TopicName],
    ) -> Result<u64, Error> {
        let first = observe(client, groups, topics).await?;
        let mut hasher = DefaultHasher::new();
        first.hash(&mut hasher);

        let is_confirmed = self.confirmed.borrow().as_ref() == Some(&first);
        if !is_confirmed {
            sleep(QUIET_PERIOD).await;
            let second = observe(client, groups, topics).await?;
            let mut names = first.keys().chain(second.keys());
            if let Some(name) = names.find(|name| first.get(*name) != second.get(*name)) {
                return Err(active(&format!("{name} is still changing")));
            }
            *self.confirmed.borrow_mut() = Some(second);
        }
        Ok(hasher.finish())
    }
}

fn active(what: &str) -> Error {
    Error::Failed(format!("{what} in Kafka: stop its producers and consumers"))
}

async fn observe(
    client: &Client,
    groups: &Groups,
    topics: &[TopicName],
) -> Result<Observation, Error> {
    let mut observation = Observation::new();
    let names: BTreeSet<&str> = topics.iter().map(TopicName::as_str).collect();
    for group in groups.read(client, true).await? {
        observe_group(&group, &names, &mut observation)?;
    }

    let layout = client.layout().await?;
    let mut positions = Vec::new();
    for name in topics {
        let topic = layout.topics.get(name.as_str());
        let topic = topic.ok_or_else(|| Error::Failed(format!("Kafka has no topic {name}")))?;
        positions.extend(Position::starts(name, None, topic.leaders.keys().copied()));
    }

    for chunk in positions.chunks(ITEMS_MAX) {
        for (position, end) in chunk.iter().zip(offsets::ends(client, chunk).await?) {
            let place = format!("{}/{}", position.topic, position.partition);
            let end = end.map_err(|why| Error::Failed(why).about(&place))?;
            if !end.is_final {
                return Err(active(&format!(
                    "{place} has an open transaction or new records"
                )));
            }
            observation.insert(format!("the log end of {place}"), end.offset.cast_signed());
        }
    }
    Ok(observation)
}

fn observe_group(
    group: &Group,
    topics: &BTreeSet<&str>,
    observation: &mut Observation,
) -> Result<(), Error> {
    let id = &group.id;
    let mut uses_topics = group
        .assigned
        .iter()
        .any(|topic| topics.contains(topic.as_str()));
    for offset in &group.offsets {
        if !topics.contains(offset.topic.as_str()) {
            continue;
        }
        let name = format!(
            "the offset of group {id} for {}/{}",
            offset.topic, offset.partition
        );
        if offset.is_pending {
            return Err(active(&format!("{name} is in an open transaction")));
        }
        observation.insert(name, offset.next);
        uses_topics = true;
    }

    if uses_topics && group.has_members {
        return Err(active(&format!("group {id} still has members")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mirror::kafka::groups::Committed;

    fn observed(group: &Group, topic: &str) -> Result<Vec<i64>, Error> {
        let mut observation = Observation::new();
        observe_group(group, &BTreeSet::from([topic]), &mut observation)?;
        Ok(observation.into_values().collect())
    }

    #[test]
    fn only_an_active_group_of_the_promoted_topics_blocks_a_promotion() {
        let mut group = Group {
            id: "billing".try_into().unwrap(),
            offsets: vec![Committed {
                topic: "orders".to_owned(),
                partition: 0,
                next: 5,
                metadata: String::new(),
                is_pending: false,
            }],
            has_members: true,
            assigned: BTreeSet::from(["refunds".to_owned()]),
        };
        assert!(observed(&group, "orders").is_err());
        assert!(observed(&group, "refunds").is_err());
        assert_eq!(observed(&group, "other"), Ok(vec![]));

        group.has_members = false;
        assert_eq!(observed(&group, "orders"), Ok(vec![5]));
        group.offsets[0].is_pending = true;
        assert!(observed(&group, "orders").is_err());
    }
}
