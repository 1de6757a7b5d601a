//! Finds what would be lost if an ordinary topic of the target, without records, became a mirror.

use super::cluster::Cluster;
use super::content::GroupState;
use crate::exit::Failure;
use pubsub_core::ids::TopicName;
use pubsub_core::mirror::wire::Listing;

/// The check for one plan. It reads the target's groups at most once.
pub(super) struct Takeover<'a> {
    target: &'a Cluster,
    reserved: Vec<TopicName>,
    state: Option<Result<State, Failure>>,
}

struct State {
    groups: GroupState,
    /// Whether the reserved topics' state could no longer change when it was read.
    settled: Result<u64, Failure>,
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

    /// Names something of the topic that a snapshot would replace. For a reserved topic, `None` is
    /// final.
    pub(super) async fn loss(&mut self, topic: &TopicName) -> Result<Option<String>, String> {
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

        state.settled.as_ref().map(|_| None).map_err(explain)
    }
}

async fn read(target: &Cluster, reserved: &[TopicName]) -> Result<State, Failure> {
    let settled = target.settle(reserved).await;
    let groups = target.groups().await?;
    Ok(State { groups, settled })
}

fn in_groups(groups: &GroupState, topic: &str) -> Option<String> {
    if let Some((group, _)) = groups.queues.iter().find(|(_, it)| it.topic == topic) {
        return Some(format!("a queue of group {group}"));
    }

    let progress = groups.progress.iter().find(|it| it.topic == topic)?;
    Some(match (&progress.group_id, &progress.consumer_id) {
        (Some(group), _) => format!("offsets of group {group}"),
        (None, Some(consumer)) => format!("offsets of consumer {consumer}"),
        (None, None) => "committed offsets".to_owned(),
    })
}

fn explain(failure: &Failure) -> String {
    format!("can't check the target's topic: {}", failure.message())
}
