//! Which brokers and volumes the cluster can do without, according to its metadata.

use pubsub_core::ids::BrokerId;
use pubsub_core::wire::admin::{BrokerDescription, BrokerStanding, TopicDescription};
use std::collections::BTreeSet;

/// What one pass has learned about the cluster's health.
#[derive(Debug)]
pub(super) enum Inquiry {
    /// The brokers were not asked, so nothing is known.
    NotAsked,
    /// The brokers were asked, and none of this cluster reported a controller.
    NoController,
    Reported(Health),
}

impl Inquiry {
    pub(super) fn health(&self) -> Option<&Health> {
        match self {
            Self::Reported(health) => Some(health),
            Self::NotAsked | Self::NoController => None,
        }
    }
}

/// The state of a cluster that has a controller. All numbers in sets are broker ids.
#[derive(Clone, Debug)]
pub(super) struct Health {
    /// The brokers that are not fenced.
    pub(super) live: BTreeSet<u32>,
    pub(super) voters: BTreeSet<u32>,
    /// The brokers that should vote but cannot. They are not among the `voters`.
    pub(super) without_vote: BTreeSet<u32>,
    pub(super) partitions: Vec<Placement>,
}

/// The replicas of one partition.
#[derive(Clone, Debug)]
pub(super) struct Placement {
    /// `TOPIC/PARTITION`.
    pub(super) name: String,
    pub(super) replicas: BTreeSet<u32>,
    /// May include brokers that are down, because the ISR never shrinks below `min_isr`.
    pub(super) isr: BTreeSet<u32>,
    pub(super) min_isr: usize,
}

impl Health {
    /// Returns `None` if the responding broker knows no controller, because its metadata may then
    /// be stale. `topics` must include the internal topics.
    pub(super) fn new(
        brokers: &[BrokerDescription],
        topics: &[TopicDescription],
        without_vote: BTreeSet<u32>,
    ) -> Option<Self> {
        if !brokers.iter().any(|broker| broker.controller) {
            return None;
        }

        let those = |is: fn(&BrokerDescription) -> bool| -> BTreeSet<u32> {
            let matching = brokers.iter().filter(|broker| is(broker));
            matching.map(|broker| broker.broker_id.0).collect()
        };
        let partitions = topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(move |partition| Placement {
                name: format!("{}/{}", topic.name, partition.id),
                replicas: ids(&partition.replicas),
                isr: ids(&partition.isr),
                min_isr: usize::try_from(topic.config.min_isr).unwrap_or(usize::MAX),
            })
        });
        Some(Self {
            live: those(|broker| broker.state != BrokerStanding::Fenced),
            voters: those(|broker| broker.voter),
            without_vote,
            partitions: partitions.collect(),
        })
    }

    /// Returns why broker `id` must not be restarted now. The brokers in `returning` count as live
    /// and in sync.
    ///
    /// Like `pubsub cluster leave`, this objects only if waiting can help. A topic with a single
    /// replica would otherwise prevent every rollout.
    pub(super) fn needs(&self, id: u32, returning: &BTreeSet<u32>) -> Option<String> {
        let is_returning = returning.contains(&id);
        if !self.live.contains(&id) && !is_returning {
            return None;
        }

        let staying = self.voters.iter().filter(|voter| **voter != id);
        let staying = staying
            .filter(|voter| self.live.contains(*voter) || returning.contains(*voter))
            .count();
        let voters = self.voters.len();
        if self.voters.contains(&id) && staying * 2 <= voters && staying + 1 < voters {
            return Some(format!(
                "without broker {id}, only {staying} of {voters} voters would be up"
            ));
        }

        // A broker that has lost its vote may be ready, and still counts towards the majority's
        // size. If the voters are no majority of both sets, the cluster is only adding voters.
        let seats = voters + self.without_vote.len();
        let regaining = self.without_vote.intersection(returning).count();
        if let Some(other) = self.without_vote.difference(returning).next()
            && self.voters.contains(&id)
            && voters * 2 > seats
            && (staying + regaining) * 2 <= seats
        {
            return Some(format!(
                "broker {id} is needed while broker {other} has no vote"
            ));
        }

        let endangered = self.partitions.iter().find(|partition| {
            let left = self.in_sync_without(partition, id, returning);
            let counts =
                partition.isr.contains(&id) || is_returning && partition.replicas.contains(&id);
            counts && left < partition.min_isr && left + 1 < partition.replicas.len()
        })?;
        Some(format!(
            "without broker {id}, {} would have too few replicas in sync",
            endangered.name
        ))
    }

    /// Returns why the volume of broker `id` must not be discarded.
    pub(super) fn needs_volume(&self, id: u32) -> Option<String> {
        if self.live.contains(&id) {
            return Some(format!("broker {id} is still running"));
        }
        if self.voters.intersection(&self.live).count() * 2 <= self.voters.len() {
            return Some("most voters are down".to_owned());
        }

        let endangered = self.partitions.iter().find(|partition| {
            let others = partition.replicas.len().saturating_sub(1);
            let needed = partition.min_isr.min(others).max(1);
            partition.replicas.contains(&id)
                && self.in_sync_without(partition, id, &BTreeSet::new()) < needed
        })?;
        Some(format!(
            "{} has too few replicas in sync on other brokers",
            endangered.name
        ))
    }

    fn in_sync_without(&self, partition: &Placement, id: u32, returning: &BTreeSet<u32>) -> usize {
        let is_in_sync = |other: u32| {
            returning.contains(&other)
                || partition.isr.contains(&other) && self.live.contains(&other)
        };
        let replicas = partition.replicas.iter();
        replicas
            .filter(|other| **other != id && is_in_sync(**other))
            .count()
    }
}

fn ids(brokers: &[BrokerId]) -> BTreeSet<u32> {
    brokers.iter().map(|id| id.0).collect()
}
