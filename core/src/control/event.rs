//! The events that a broker's control plane reports. They describe the broker's own part in
//! elections, and the changes between consecutive metadata images.

use super::image::{
    BrokerEntry, BrokerState, Image, PartitionEntry, RebalanceState, StoredConfig, TopicEntry,
};
use crate::ids::{BrokerId, ControllerEpoch, LeaderEpoch, TopicId, TopicName};
use crate::limits::EVENTS_PER_IMAGE_MAX;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// An event to log, count and display. No decision depends on events. Each broker reports what it
/// observed itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum Event {
    /// This broker started an election round.
    ElectionStarted,
    /// A controller was elected. It is either this broker, which has now committed the first image
    /// of its epoch, or another broker that this one now follows.
    ControllerElected {
        /// The new controller.
        broker: BrokerId,
        /// The new controller's epoch.
        epoch: ControllerEpoch,
    },
    /// This broker stopped being controller.
    ControllerResigned {
        /// This broker.
        broker: BrokerId,
        /// The epoch in which this broker was the controller.
        epoch: ControllerEpoch,
        /// Why the broker resigned.
        reason: String,
    },
    /// A broker's session timed out at this controller.
    BrokerSilent { broker: BrokerId },
    /// A broker's process registered with the controller. The broker is fenced (treated as
    /// unavailable) until it has applied the image that contains its registration.
    BrokerRegistered {
        broker: BrokerId,
        /// Whether the broker returned with a different volume, and therefore left every ISR.
        volume_replaced: bool,
    },
    /// A broker restarted on an older copy of its volume. The broker has been removed from every
    /// ISR and no longer votes.
    BrokerRolledBack { broker: BrokerId },
    /// A broker was fenced (treated as unavailable) because it timed out or is stopping.
    BrokerFenced { broker: BrokerId },
    /// A broker became active, which means that it is alive and has caught up with the cluster's
    /// metadata.
    BrokerActive { broker: BrokerId },
    /// A broker is being drained.
    BrokerDraining { broker: BrokerId },
    /// A broker was removed from the metadata.
    BrokerForgotten { broker: BrokerId },
    /// A rebalance started.
    RebalanceStarted,
    /// A rebalance finished.
    RebalanceFinished,
    /// A rebalance was cancelled.
    RebalanceCancelled,
    /// A topic was created.
    TopicCreated {
        topic: TopicName,
        topic_id: TopicId,
        /// Number of partitions.
        partitions: usize,
        /// Replicas per partition.
        replication_factor: u32,
    },
    /// A topic's settings were changed, or partitions were added.
    TopicAltered {
        topic: TopicName,
        topic_id: TopicId,
        /// The names of the settings that changed, and `partitions` if partitions were added.
        changed: Vec<String>,
    },
    /// A topic was deleted.
    TopicDeleted { topic: TopicName, topic_id: TopicId },
    /// A partition's leadership moved.
    LeaderChanged {
        topic: TopicName,
        partition: u32,
        /// The new leader.
        leader: Option<BrokerId>,
        /// The previous leader.
        before: Option<BrokerId>,
        /// The new leader epoch.
        leader_epoch: LeaderEpoch,
    },
    /// A partition's in-sync replicas changed.
    IsrChanged {
        topic: TopicName,
        partition: u32,
        /// The new ISR.
        isr: Vec<BrokerId>,
        /// The replicas that joined the ISR.
        joined: Vec<BrokerId>,
        /// The replicas that left the ISR.
        left: Vec<BrokerId>,
        /// Why the ISR changed. If several replicas left, this is the cause for the last one in
        /// `left`.
        cause: IsrCause,
    },
    /// A partition's replicas changed, or the lists of replicas to be added and removed changed.
    ReplicasChanged {
        topic: TopicName,
        partition: u32,
        /// The brokers that hold the partition.
        replicas: Vec<BrokerId>,
        /// The replicas that are being added.
        adding: Vec<BrokerId>,
        /// The replicas that will be removed.
        removing: Vec<BrokerId>,
    },
    /// An image had too many changes to report individually.
    MoreChanged {
        /// The number of omitted events.
        count: usize,
    },
}

/// Why an ISR changed. The cause is inferred by comparing the images before and after the change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum IsrCause {
    /// A replica caught up with the leader.
    CaughtUp,
    /// A replica's broker is fenced (treated as unavailable) because it timed out, is stopping, or
    /// has just restarted.
    Fenced,
    /// A replica did not keep up with the leader, though its broker is alive.
    Lagged,
    /// A replica's broker restarted with a different volume, or with an older copy of its volume.
    VolumeReplaced,
    /// A replica was moved away.
    Moved,
    /// A replica outside the ISR was elected leader. The records that it lacks are lost.
    UncleanElection,
}

/// Returns the events that describe the changes from one image to a later one. If there would be
/// more than `EVENTS_PER_IMAGE_MAX` events, a final `MoreChanged` event replaces the excess.
pub(super) fn differences(old: &Image, new: &Image) -> Vec<Event> {
    let mut events = Vec::new();
    for (id, entry) in &new.brokers {
        broker_events(*id, old.brokers.get(id), entry, &mut events);
    }
    let forgotten = old
        .brokers
        .keys()
        .filter(|id| !new.brokers.contains_key(id));
    events.extend(forgotten.map(|id| Event::BrokerForgotten { broker: *id }));
    if old.balancing.state != new.balancing.state {
        events.push(match new.balancing.state {
            RebalanceState::Running => Event::RebalanceStarted,
            RebalanceState::Finished => Event::RebalanceFinished,
            RebalanceState::Cancelled => Event::RebalanceCancelled,
        });
    }
    for (id, entry) in &new.topics {
        match old.topics.get(id) {
            None => events.push(Event::TopicCreated {
                topic: entry.name.clone(),
                topic_id: *id,
                partitions: entry.partitions.len(),
                replication_factor: entry.config.replication_factor,
            }),
            // Skip unchanged topics. Both images share the same allocation for a topic that no
            // operation changed, so the cheap pointer comparison is usually enough.
            Some(before) if Arc::ptr_eq(before, entry) || before == entry => {}
            Some(before) => topic_events((old, new), *id, (before, entry), &mut events),
        }
    }
    let deleted = old
        .topics
        .iter()
        .filter(|(id, _)| !new.topics.contains_key(id));
    events.extend(deleted.map(|(id, entry)| Event::TopicDeleted {
        topic: entry.name.clone(),
        topic_id: *id,
    }));
    if events.len() > EVENTS_PER_IMAGE_MAX {
        let count = events.len() - (EVENTS_PER_IMAGE_MAX - 1);
        events.truncate(EVENTS_PER_IMAGE_MAX - 1);
        events.push(Event::MoreChanged { count });
    }
    events
}

/// Returns the topics in which a replica that was outside the ISR has become a leader.
pub fn unclean_elections(old: &Image, new: &Image) -> Vec<TopicId> {
    let has_one = |(id, entry): &(&TopicId, &Arc<TopicEntry>)| {
        let changed = old.topics.get(*id).filter(|it| !Arc::ptr_eq(it, entry));
        let before = changed.into_iter().flat_map(|it| &it.partitions);
        before
            .zip(&entry.partitions)
            .any(|(before, now)| is_unclean_election(before, now))
    };
    let topics = new.topics.iter().filter(has_one);
    topics.map(|(id, _)| *id).collect()
}

fn is_unclean_election(before: &PartitionEntry, now: &PartitionEntry) -> bool {
    let is_outsider = |leader| !before.isr.contains(&leader);
    now.leader_epoch != before.leader_epoch && now.leader.is_some_and(is_outsider)
}

fn broker_events(
    broker: BrokerId,
    before: Option<&BrokerEntry>,
    entry: &BrokerEntry,
    events: &mut Vec<Event>,
) {
    let registered = before.is_none_or(|before| before.broker_epoch != entry.broker_epoch);
    if registered {
        let volume_replaced = before.is_some_and(|before| before.storage_id != entry.storage_id);
        events.push(Event::BrokerRegistered {
            broker,
            volume_replaced,
        });
    }
    let known =
        before.is_some_and(|before| before.rolled_back && before.storage_id == entry.storage_id);
    if entry.rolled_back && !known {
        events.push(Event::BrokerRolledBack { broker });
    }
    if before.is_some_and(|before| before.state == entry.state) {
        return;
    }
    match entry.state {
        // A newly registered broker always starts fenced, so this needs no separate event.
        BrokerState::Fenced if registered => {}
        BrokerState::Fenced => events.push(Event::BrokerFenced { broker }),
        BrokerState::Active => events.push(Event::BrokerActive { broker }),
        BrokerState::Draining => events.push(Event::BrokerDraining { broker }),
    }
}

fn topic_events(
    images: (&Image, &Image),
    topic_id: TopicId,
    (before, entry): (&TopicEntry, &TopicEntry),
    events: &mut Vec<Event>,
) {
    let mut changed = changed_settings(&before.config, &entry.config);
    if entry.partitions.len() != before.partitions.len() {
        changed.push("partitions".to_owned());
    }
    if !changed.is_empty() {
        events.push(Event::TopicAltered {
            topic: entry.name.clone(),
            topic_id,
            changed,
        });
    }
    for (partition, (before, now)) in (0..).zip(before.partitions.iter().zip(&entry.partitions)) {
        partition_events(images, (&entry.name, partition), (before, now), events);
    }
}

/// Returns the API names of the settings that differ.
pub(super) fn changed_settings(old: &StoredConfig, new: &StoredConfig) -> Vec<String> {
    let named = [
        (
            "replication_factor",
            old.replication_factor != new.replication_factor,
        ),
        ("min_isr", old.min_isr != new.min_isr),
        ("retention_ms", old.retention_ms != new.retention_ms),
        (
            "retention_bytes",
            old.retention_bytes != new.retention_bytes,
        ),
        (
            "retention_groups",
            old.retention_groups != new.retention_groups,
        ),
        ("keep_finished", old.keep_finished != new.keep_finished),
        (
            "follow_source_retention",
            old.follow_source_retention != new.follow_source_retention,
        ),
        ("compact", old.compact != new.compact),
        ("index_keys", old.index_keys != new.index_keys),
        ("value_format", old.value_format != new.value_format),
        ("key_format", old.key_format != new.key_format),
        ("validation", old.validation != new.validation),
        ("schema", old.schema != new.schema),
        ("sqs", old.sqs != new.sqs),
        (
            "max_record_bytes",
            old.max_record_bytes != new.max_record_bytes,
        ),
        ("compression", old.compression != new.compression),
        (
            "unclean_election",
            old.unclean_election != new.unclean_election,
        ),
        ("partitioner", old.partitioner != new.partitioner),
        (
            "dedup_window_ms",
            old.dedup_window_ms != new.dedup_window_ms,
        ),
        ("kafka_settings", old.kafka_settings != new.kafka_settings),
        ("owner", old.owner != new.owner),
    ];
    named
        .into_iter()
        .filter(|(_, differs)| *differs)
        .map(|(name, _)| name.to_owned())
        .collect()
}

fn partition_events(
    (old, new): (&Image, &Image),
    (topic, partition): (&TopicName, u32),
    (before, now): (&PartitionEntry, &PartitionEntry),
    events: &mut Vec<Event>,
) {
    let topic = || topic.clone();
    let lists = |entry: &PartitionEntry| {
        [&entry.replicas, &entry.adding, &entry.removing].map(Clone::clone)
    };
    if lists(before) != lists(now) {
        let [replicas, adding, removing] = lists(now);
        events.push(Event::ReplicasChanged {
            topic: topic(),
            partition,
            replicas,
            adding,
            removing,
        });
    }
    if before.isr != now.isr {
        let without = |some: &[BrokerId], others: &[BrokerId]| -> Vec<_> {
            some.iter()
                .copied()
                .filter(|id| !others.contains(id))
                .collect()
        };
        let joined = without(&now.isr, &before.isr);
        let left = without(&before.isr, &now.isr);
        let cause = isr_cause((old, new), before, now, left.last().copied());
        let isr = now.isr.clone();
        events.push(Event::IsrChanged {
            topic: topic(),
            partition,
            isr,
            joined,
            left,
            cause,
        });
    }
    if (before.leader, before.leader_epoch) != (now.leader, now.leader_epoch) {
        events.push(Event::LeaderChanged {
            topic: topic(),
            partition,
            leader: now.leader,
            before: before.leader,
            leader_epoch: now.leader_epoch,
        });
    }
}

fn isr_cause(
    (old, new): (&Image, &Image),
    before: &PartitionEntry,
    now: &PartitionEntry,
    left: Option<BrokerId>,
) -> IsrCause {
    if is_unclean_election(before, now) {
        return IsrCause::UncleanElection;
    }
    let Some(left) = left else {
        return IsrCause::CaughtUp;
    };
    let volume = |image: &Image| image.brokers.get(&left).map(|entry| entry.storage_id);
    let rolled_back = |image: &Image| {
        image
            .brokers
            .get(&left)
            .is_some_and(|entry| entry.rolled_back)
    };
    if volume(old) != volume(new) || rolled_back(new) && !rolled_back(old) {
        IsrCause::VolumeReplaced
    } else if !now.replicas.contains(&left) {
        IsrCause::Moved
    } else if new.is_alive(left) {
        IsrCause::Lagged
    } else {
        IsrCause::Fenced
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::control::fixture;
    use crate::control::fixture::{b, done};
    use crate::control::image::Op;
    use crate::control::{change, policy};
    use crate::ids::StorageId;
    use uuid::Uuid;

    fn with_topic() -> Image {
        done(&fixture::image(3), &[fixture::add_topic("a", 1, &[1, 2])])
    }

    fn set(image: &Image, change: impl Fn(&mut PartitionEntry)) -> Image {
        let (partition, _, entry) = image.partitions().next().unwrap();
        let mut entry = entry.clone();
        change(&mut entry);
        done(image, &[Op::SetPartition { partition, entry }])
    }

    fn kinds(events: &[Event]) -> Vec<String> {
        let kind = |event| {
            serde_json::to_value(event).unwrap()["event"]
                .as_str()
                .unwrap()
                .to_owned()
        };
        events.iter().map(kind).collect()
    }

    fn causes(events: &[Event]) -> Vec<IsrCause> {
        let cause = |event: &Event| match event {
            Event::IsrChanged { cause, .. } => Some(*cause),
            _ => None,
        };
        events.iter().filter_map(cause).collect()
    }

    #[test]
    fn a_topics_life_is_told() {
        let none = fixture::image(3);
        let made = with_topic();
        assert_eq!(kinds(&differences(&none, &made)), ["topic_created"]);
        let id = *made.topics.keys().next().unwrap();
        let config = StoredConfig {
            retention_ms: Some(1),
            ..fixture::config(2, 1)
        };
        let altered = done(&made, &[Op::SetTopicConfig { id, config }]);
        let told = differences(&made, &altered);
        let changed = |event: &Event| matches!(event, Event::TopicAltered { changed, .. } if changed == &["retention_ms"]);
        assert!(told.len() == 1 && changed(&told[0]), "{told:?}");
        let gone = done(&altered, &[Op::DeleteTopic { id }]);
        assert_eq!(kinds(&differences(&altered, &gone)), ["topic_deleted"]);
        assert_eq!(differences(&gone, &gone), []);
    }

    #[test]
    fn what_a_lost_broker_leads_to_is_told_with_its_cause() {
        let image = with_topic();
        let fenced = fixture::without(&image, &[1]);
        let told = differences(&image, &fenced);
        assert_eq!(
            kinds(&told),
            ["broker_fenced", "isr_changed", "leader_changed"]
        );
        assert_eq!(causes(&told), [IsrCause::Fenced]);
        let back = done(&fenced, &[policy::unfence(&fenced, b(1)).unwrap()]);
        assert_eq!(kinds(&differences(&fenced, &back)), ["broker_active"]);
        let synced = set(&back, |entry| entry.isr = vec![b(1), b(2)]);
        assert_eq!(causes(&differences(&back, &synced)), [IsrCause::CaughtUp]);
    }

    #[test]
    fn causes_of_leaving_the_isr_are_told_apart() {
        let image = with_topic();
        let lagged = set(&image, |entry| entry.isr = vec![b(1)]);
        assert_eq!(causes(&differences(&image, &lagged)), [IsrCause::Lagged]);
        let moved = set(&image, |entry| {
            (entry.isr, entry.replicas) = (vec![b(1)], vec![b(1)])
        });
        assert_eq!(causes(&differences(&image, &moved)), [IsrCause::Moved]);
        let mut wiped = lagged.clone();
        wiped.brokers.get_mut(&b(2)).unwrap().storage_id = StorageId(Uuid::from_u128(5));
        assert_eq!(
            causes(&differences(&image, &wiped)),
            [IsrCause::VolumeReplaced]
        );
        let unclean = set(&lagged, |entry| change::lead(entry, Some(b(2))));
        assert_eq!(
            causes(&differences(&lagged, &unclean)),
            [IsrCause::UncleanElection]
        );
    }

    #[test]
    fn the_events_of_one_image_are_bounded_and_what_is_left_out_is_counted() {
        let none = fixture::image(1);
        let many: Vec<_> = (0..EVENTS_PER_IMAGE_MAX + 5)
            .map(|number| {
                let Op::AddTopic { entry, .. } = fixture::add_topic("a", 1, &[1]) else {
                    panic!("a topic")
                };
                let name = TopicName::try_from(format!("t{number}").as_str()).unwrap();
                let id = TopicId(Uuid::from_u128(number.try_into().unwrap()));
                Op::AddTopic {
                    id,
                    entry: Arc::new(TopicEntry {
                        name,
                        ..TopicEntry::clone(&entry)
                    }),
                }
            })
            .collect();
        let told = differences(&none, &done(&none, &many));
        assert_eq!(
            (told.len(), told.last()),
            (EVENTS_PER_IMAGE_MAX, Some(&Event::MoreChanged { count: 6 }))
        );
    }

    #[test]
    fn events_survive_being_stored() {
        for event in differences(&fixture::image(3), &with_topic()) {
            let text = serde_json::to_string(&event).unwrap();
            assert_eq!(serde_json::from_str::<Event>(&text).unwrap(), event);
        }
    }
}
