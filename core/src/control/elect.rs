//! Partition leader elections that an administrator requests. A clean election chooses an in-sync
//! replica, by default the preferred one (the first in the replica list). An unclean election can
//! choose any live replica, and can lose records.
//!
//! The topic setting `unclean_election` can also trigger unclean elections.

use super::Refusal;
use super::change::{Change, changed, conflict, invalid, lead, size};
use super::image::{Image, Op, PartitionEntry};
use crate::ids::{BrokerId, TopicName, TopicPartition};
use std::collections::BTreeSet;

/// Returns the operations that elect new leaders for partitions of a topic.
///
/// Without `unclean`, only ISR members are elected. The new leader is `broker` if given, or else
/// each partition's preferred replica if that replica is in sync.
///
/// With `unclean`, only leaderless partitions are affected. Each of them gets a live replica as its
/// leader, which then is the only in-sync replica. Any acknowledged records that this replica lacks
/// are lost.
pub(super) fn elect(
    image: &Image,
    name: &TopicName,
    partition: Option<u32>,
    broker: Option<BrokerId>,
    unclean: bool,
) -> Result<Change, Refusal> {
    // Internal topics are allowed too, because they can lose their leaders like any other topic.
    let found = image.topic_by_name(name);
    let (id, topic) = found.ok_or_else(|| Refusal::TopicNotFound { name: name.clone() })?;
    if partition.is_some_and(|partition| size(partition) >= topic.partitions.len()) {
        return Err(invalid(format!(
            "no such partition: {name} has {} partition(s), counted from \
            0",
            topic.partitions.len()
        )));
    }
    let mut ops = Vec::new();
    let mut led_by_other = None;
    for (index, entry) in (0..).zip(&topic.partitions) {
        if partition.is_some_and(|partition| partition != index) {
            continue;
        }
        if unclean && broker.is_some() && entry.leader != broker {
            led_by_other = led_by_other.or(entry.leader.map(|leader| (index, leader)));
        }
        let leader = if unclean {
            survivor(image, entry, index, broker)?
        } else {
            member(image, entry, index, broker)?
        };
        if let Some(leader) = leader {
            let mut next = entry.clone();
            if unclean {
                abandon_dead_members(image, &mut next);
                image.suspect_loss(topic, &mut next);
            }
            lead(&mut next, Some(leader));
            ops.extend(changed(
                TopicPartition {
                    topic: id,
                    partition: index,
                },
                entry,
                next,
            ));
        }
    }
    // An unclean election never replaces a current leader. If it changed nothing and another broker
    // still leads, return an error, because success would suggest that the requested broker now
    // leads. This happens when the leader has just failed and is not fenced yet.
    if let Some((index, leader)) = led_by_other.filter(|_| ops.is_empty()) {
        return Err(conflict(format!(
            "broker {leader} still leads partition {index}, and an unclean election replaces no leader; if that \
             broker has just failed, retry in a few seconds"
        )));
    }
    Ok(Change { topic: id, ops })
}

/// Returns the in-sync replica that should replace a partition's current leader. That is `broker`
/// if given, or else the preferred replica (the first in the replica list). Returns `None` if that
/// replica already leads, or if the preferred replica is not eligible. Fails if `broker` is not
/// eligible.
fn member(
    image: &Image,
    entry: &PartitionEntry,
    index: u32,
    broker: Option<BrokerId>,
) -> Result<Option<BrokerId>, Refusal> {
    let Some(wanted) = broker
        .or(entry.replicas.first().copied())
        .filter(|id| entry.leader != Some(*id))
    else {
        return Ok(None);
    };
    if image.is_active(wanted) && entry.isr.contains(&wanted) {
        return Ok(Some(wanted));
    }
    match broker {
        None => Ok(None),
        Some(broker) => Err(conflict(format!(
            "broker {broker} is not a live, in-sync replica of partition {index}; choose one of the brokers \
             {:?}",
            entry.isr.iter().map(|id| id.0).collect::<Vec<_>>()
        ))),
    }
}

/// Returns the unclean elections for leaderless partitions of topics that set `unclean_election`.
/// `lost` holds the brokers that have been unresponsive for too long to wait for. A partition
/// qualifies only if each of its ISR members is either alive or in `lost`.
pub(super) fn by_setting(image: &Image, lost: &BTreeSet<BrokerId>) -> Vec<Op> {
    let abandoned = image.partitions().filter(|(_, topic, entry)| {
        topic.config.unclean_election
            && entry.leader.is_none()
            && entry
                .isr
                .iter()
                .all(|id| image.is_alive(*id) || lost.contains(id))
            && image.count_alive(&entry.isr) < entry.logs_to_compare(&topic.config).max(1)
    });
    abandoned
        .filter_map(|(partition, topic, entry)| {
            let leader = survivor(image, entry, partition.partition, None).ok()??;
            let mut next = entry.clone();
            abandon_dead_members(image, &mut next);
            image.suspect_loss(topic, &mut next);
            lead(&mut next, Some(leader));
            changed(partition, entry, next)
        })
        .collect()
}

/// Removes dead brokers from the ISR. A restarted replica must compare logs with the ISR members
/// before it leads, so it would otherwise keep waiting for the dead ones.
fn abandon_dead_members(image: &Image, entry: &mut PartitionEntry) {
    entry.isr.retain(|id| image.is_alive(*id));
}

/// Chooses the leader for an unclean election of a leaderless partition. The chosen replica may
/// lack records.
fn survivor(
    image: &Image,
    entry: &PartitionEntry,
    index: u32,
    broker: Option<BrokerId>,
) -> Result<Option<BrokerId>, Refusal> {
    if entry.leader.is_some() {
        return Ok(None);
    }
    let fit = |id: &&BrokerId| image.is_alive(**id) && broker.is_none_or(|broker| broker == **id);
    // Rank the candidates by three criteria, in order: in the ISR, not still being added (such a
    // replica may be empty), and not on a draining broker. A replica on a draining broker can still
    // be chosen. It then leads until another replica has copied its records.
    let lacks = |id: &&BrokerId| {
        (
            !entry.isr.contains(id),
            entry.adding.contains(id),
            !image.is_active(**id),
        )
    };
    let found = entry.replicas.iter().filter(fit).min_by_key(lacks).copied();
    let nobody = || match broker {
        Some(broker) => conflict(format!(
            "broker {broker} is down, or is not a replica of partition {index}"
        )),
        None => conflict(format!(
            "no replica of partition {index} is alive; start one of its brokers"
        )),
    };
    found.map(Some).ok_or_else(nobody)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::control::drain;
    use crate::control::fixture::{b, done, without};
    use crate::control::image::{BrokerState, StoredConfig};
    use crate::control::policy;
    use crate::control::{Command, fixture};
    use crate::ids::LeaderEpoch;
    use crate::rules::Rules;

    fn asked(image: &Image, broker: Option<u32>, unclean: bool) -> Result<PartitionEntry, Refusal> {
        let name = TopicName::try_from("a").unwrap();
        let command = Command::Elect {
            name,
            partition: None,
            broker: broker.map(b),
            unclean,
        };
        let ops = policy::command(image, &command)?.ops;
        Ok(done(image, &ops).partitions().next().unwrap().2.clone())
    }

    #[test]
    fn in_sync_replicas_lead_on_request_and_nobody_else() {
        let image = done(&fixture::image(3), &[fixture::add_topic("a", 1, &[1, 2])]);
        assert_eq!(
            asked(&image, None, false).unwrap().leader_epoch,
            LeaderEpoch(1),
            "the preferred one leads"
        );
        let moved = asked(&image, Some(2), false).unwrap();
        assert_eq!(
            (moved.leader, moved.leader_epoch),
            (Some(b(2)), LeaderEpoch(2))
        );
        assert!(matches!(
            asked(&image, Some(3), false),
            Err(Refusal::Conflict { .. })
        ));
    }

    #[test]
    fn a_partition_with_a_leader_is_never_given_away_at_the_price_of_records() {
        let image = without(
            &done(&fixture::image(3), &[fixture::add_topic("a", 1, &[1, 2])]),
            &[2],
        );
        let entry = asked(&image, None, true).unwrap();
        assert_eq!(
            (entry.leader, entry.leader_epoch),
            (Some(b(1)), LeaderEpoch(1))
        );
    }

    #[test]
    fn an_unclean_election_of_a_named_broker_is_refused_until_the_leader_is_fenced() {
        let image = without(
            &done(&fixture::image(3), &[fixture::add_topic("a", 1, &[1, 2])]),
            &[2],
        );
        let image = done(&image, &[policy::unfence(&image, b(2)).unwrap()]);
        let Err(Refusal::Conflict { detail }) = asked(&image, Some(2), true) else {
            panic!("not refused")
        };
        assert!(
            detail.starts_with("broker 1 still leads partition 0"),
            "{detail}"
        );
        assert_eq!(asked(&image, Some(1), true).unwrap().leader, Some(b(1)));
        assert_eq!(
            asked(&without(&image, &[1]), Some(2), true).unwrap().leader,
            Some(b(2))
        );
    }

    #[test]
    fn a_partition_whose_in_sync_replicas_are_gone_is_given_to_a_survivor_by_that_request_alone() {
        let image = without(
            &done(&fixture::image(3), &[fixture::add_topic("a", 1, &[1, 2])]),
            &[2],
        );
        let image = without(&image, &[1]);
        assert!(
            matches!(asked(&image, None, true), Err(Refusal::Conflict { .. })),
            "nobody is alive"
        );
        let image = done(&image, &[policy::unfence(&image, b(2)).unwrap()]);
        assert_eq!(asked(&image, None, false).unwrap().leader, None);
        assert!(matches!(
            asked(&image, Some(1), true),
            Err(Refusal::Conflict { .. })
        ));
        let entry = asked(&image, None, true).unwrap();
        assert_eq!(
            (entry.leader, entry.isr, entry.leader_epoch),
            (Some(b(2)), vec![b(2)], LeaderEpoch(3))
        );
    }

    #[test]
    fn a_survivor_with_records_comes_before_one_that_is_being_added() {
        let image = without(
            &done(&fixture::image(3), &[fixture::add_topic("a", 1, &[1, 2])]),
            &[2],
        );
        let image = done(
            &without(&image, &[1]),
            &[policy::unfence(&image, b(2)).unwrap()],
        );
        let drain = policy::command(&image, &Command::Drain { broker: b(1) })
            .unwrap()
            .ops;
        let image = done(&image, &drain);
        let image = done(&image, &drain::step(&image, Rules::default()));
        let moving = image.partitions().next().unwrap().2;
        assert_eq!(
            (moving.replicas[0], moving.adding.as_slice()),
            (b(3), [b(3)].as_slice())
        );
        assert_eq!(asked(&image, None, true).unwrap().leader, Some(b(2)));
        let drain = policy::command(&image, &Command::Drain { broker: b(2) });
        assert!(
            matches!(drain, Err(Refusal::Conflict { .. })),
            "there is no room for that"
        );
        let mut image = image;
        image.brokers.get_mut(&b(2)).unwrap().state = BrokerState::Draining;
        assert_eq!(asked(&image, None, true).unwrap().leader, Some(b(2)));
    }

    #[test]
    fn a_topic_that_says_so_is_given_to_a_survivor_once_all_in_sync_replicas_are_lost() {
        let image = done(&fixture::image(3), &[fixture::add_topic("a", 1, &[1, 2])]);
        let image = without(&without(&image, &[2]), &[1]);
        let image = done(&image, &[policy::unfence(&image, b(2)).unwrap()]);
        let lost = BTreeSet::from([b(1)]);
        assert_eq!(
            by_setting(&image, &lost),
            vec![],
            "the topic does not say so"
        );
        let (id, topic) = image.topics.first_key_value().unwrap();
        let config = StoredConfig {
            unclean_election: true,
            ..topic.config.clone()
        };
        let image = done(&image, &[Op::SetTopicConfig { id: *id, config }]);
        assert_eq!(
            by_setting(&image, &BTreeSet::new()),
            vec![],
            "it may come back"
        );
        let led = done(&image, &by_setting(&image, &lost));
        let entry = led.partitions().next().unwrap().2.clone();
        assert_eq!(
            (entry.leader, entry.isr, entry.leader_epoch),
            (Some(b(2)), vec![b(2)], LeaderEpoch(3))
        );
        assert_eq!(by_setting(&led, &lost), vec![]);
        let back = done(&image, &[policy::unfence(&image, b(1)).unwrap()]);
        assert_eq!(
            by_setting(&back, &lost),
            vec![],
            "whoever is in sync and alive comes first"
        );
    }
}
