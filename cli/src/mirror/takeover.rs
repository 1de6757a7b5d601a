//! Finds what would be lost if an ordinary topic of the target, without records, became a mirror.

use super::cluster::Cluster;
use crate::exit::Failure;
use crate::snapshot::GroupState;
use pubsub_core::ids::{TopicId, TopicName};
use pubsub_core::mirror::wire::{ListedTopic, Listing};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// How long the result of a check is reused.
const RECHECK_INTERVAL: Duration = Duration::from_secs(30);

/// The results of recent checks. Without them, a topic that stays refused would make every plan
/// read all of the target's groups.
#[derive(Default)]
pub(super) struct Findings {
    losses: BTreeMap<TopicId, Option<String>>,
    expires: Option<Instant>,
}

impl Findings {
    /// Forgets all results together, so that one read of the groups renews them.
    pub(super) fn expire(&mut self, now: Instant) {
        if self.expires.is_none_or(|expires| now >= expires) {
            self.losses.clear();
            self.expires = Some(now + RECHECK_INTERVAL);
        }
    }

    /// Names something of the topic that a snapshot would replace. A reserved topic is always
    /// checked again, so its `None` is final.
    pub(super) async fn loss(
        &mut self,
        topic: &ListedTopic,
        takeover: &mut Takeover<'_>,
    ) -> Result<Option<String>, String> {
        if let Some(loss) = self.reusable(topic) {
            return Ok(loss.clone());
        }

        let loss = takeover.loss(&topic.name).await?;
        self.losses.insert(topic.id, loss.clone());
        Ok(loss)
    }

    fn reusable(&self, topic: &ListedTopic) -> Option<&Option<String>> {
        let loss = self.losses.get(&topic.id);
        loss.filter(|_| !topic.mirror.is_reserved())
    }
}

/// The check for one plan. It reads the target's groups at most once.
pub(super) struct Takeover<'a> {
    target: &'a Cluster,
    reserved: Vec<TopicName>,
    state: Option<Result<State, Failure>>,
}

struct State {
    groups: GroupState,
    /// Whether the reserved topics' state could no longer change when it was read.
    settled: Result<(), Failure>,
}

impl<'a> Takeover<'a> {
    pub(super) fn new(target: &'a Cluster, listing: &Listing) -> Self {
        let reserved = listing.topics.iter().filter(|it| it.mirror.is_reserved());
        Self {
            target,
            reserved: reserved.map(|topic| topic.name.clone()).collect(),
            state: None,
        }
    }

    async fn loss(&mut self, topic: &TopicName) -> Result<Option<String>, String> {
        let target = self.target;
        let state = match self.state.take() {
            Some(state) => state,
            None => read(target, &self.reserved).await,
        };
        let state = self.state.insert(state).as_ref().map_err(explain)?;
        if let Some(loss) = in_groups(&state.groups, topic.as_str()) {
            return Ok(Some(loss));
        }

        let delayed = target.count_delayed(topic).await;
        let count = delayed.as_ref().map_err(explain)?;
        if *count > 0 {
            return Ok(Some(format!("{count} delayed record(s)")));
        }

        state.settled.as_ref().map(|()| None).map_err(explain)
    }
}

async fn read(target: &Cluster, reserved: &[TopicName]) -> Result<State, Failure> {
    let settled = target.settle(reserved).await.map(drop);
    let groups = target.groups().await?;
    Ok(State { groups, settled })
}

fn in_groups(groups: &GroupState, topic: &str) -> Option<String> {
    if let Some((group, _)) = groups.queues.iter().find(|(_, it)| it.topic == topic) {
        return Some(format!("a queue of group {group}"));
    }

    let mut heads = groups.progress.iter().map(|it| &it.head);
    let progress = heads.find(|it| it.topic == topic)?;
    Some(match (&progress.group_id, &progress.consumer_id) {
        (Some(group), _) => format!("offsets of group {group}"),
        (None, Some(consumer)) => format!("offsets of consumer {consumer}"),
        (None, None) => "committed offsets".to_owned(),
    })
}

fn explain(failure: &Failure) -> String {
    format!("can't check the target's topic: {}", failure.message())
}

#[cfg(test)]
mod tests {
    use super::*;
    use pubsub_core::control::image::StoredConfig;
    use pubsub_core::mirror::wire::TopicSettings;
    use pubsub_core::mirror::{Mode, RESERVED_GENERATION, Status};

    #[test]
    fn a_result_is_reused_until_it_expires_but_never_for_a_reserved_topic() {
        let topic = ListedTopic {
            name: "jobs".try_into().unwrap(),
            id: TopicId("7d444840-9dc0-41d1-b245-5ffdce74fad2".parse().unwrap()),
            settings: TopicSettings {
                partitions: 1,
                grown: false,
                config: StoredConfig::with_copies(1, 1),
                tombstones_expired_ms: None,
                key_space: None,
            },
            mirror: Status::default(),
            copied_ends: Vec::new(),
        };
        let mut reserved = topic.clone();
        reserved.mirror.mode = Mode::Frozen;
        reserved.mirror.generation = RESERVED_GENERATION;

        let start = Instant::now();
        let mut findings = Findings::default();
        findings.expire(start);
        findings.losses.insert(topic.id, None);

        findings.expire(start + RECHECK_INTERVAL / 2);
        assert!(findings.reusable(&topic).is_some());
        assert!(findings.reusable(&reserved).is_none());

        findings.expire(start + RECHECK_INTERVAL);
        assert!(findings.reusable(&topic).is_none());
    }
}
