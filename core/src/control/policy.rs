//! The controller's decisions, as pure functions over the image: placement, leaders, in-sync
//! replicas and registrations. Every function returns operations and changes nothing itself.
//!
//! Registration follows KIP-903: a broker that registers without its data is removed from all ISRs.
//!
//! An ISR has a minimum size, called its floor, which is a simplified form of KIP-966. If removing
//! a dead member would shrink the ISR below `min_isr`, the member stays in the ISR. No records can
//! be committed while it stays there, because it does not acknowledge them.

use super::change::{Change, Outlived, candidate, changed, lead, size};
use super::image::{BrokerEntry, BrokerState, Image, Op, PartitionEntry, TopicEntry};
use super::placement::{Load, internal_topics};
use super::{
    Command, Extras, Refusal, backups, drain, elect, grants, mirroring, moves, tenants, topics,
};
use crate::compaction::expiry;
use crate::ids::{BrokerEpoch, BrokerId, PartEpoch, TopicId, TopicPartition};
use crate::peer::messages::{AlterIsr, Registration};
use crate::rules::{Rules, Weakening};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Returns the change that implements an admin request.
///
/// `load` caches the number of replicas and leaderships per broker across consecutive calls. Topic
/// creation updates the cache instead of clearing it, so that creating many topics does not recount
/// all partitions each time.
pub(crate) fn command_after(
    image: &Image,
    command: &Command,
    load: &mut Option<Load>,
) -> Result<Change, Refusal> {
    let (command, extras) = match command {
        Command::WithExtras { extras, wanted } => (&**wanted, extras),
        plain => (plain, &Extras::default()),
    };

    // Clear the cached broker load unless the command creates a topic. Other commands do not update
    // the cache, so it could become stale.
    if !matches!(command, Command::CreateTopic { .. }) {
        *load = None;
    }

    match command {
        Command::CreateTopic {
            name,
            id,
            settings,
            leader,
            take_ownership,
        } => {
            let new = topics::NewTopic {
                name,
                id: *id,
                settings,
                extras,
                leader: *leader,
            };
            topics::create(image, new, *take_ownership, load)
        }
        Command::DeleteTopic {
            name,
            owner_uid,
            empty,
        } => {
            let is_gone = extras
                .only_id
                .is_some_and(|id| !image.topics.contains_key(&id));
            if is_gone {
                return Err(Refusal::TopicNotFound { name: name.clone() });
            }
            topics::check_queue(image, extras)?;
            topics::delete(image, name, owner_uid.as_deref(), empty.as_deref())
        }
        Command::AlterTopic {
            name,
            change,
            owner_uid,
            take_ownership,
            now_ms,
        } => {
            mirroring::check_growth(image, name, change)?;
            let owner_uid = owner_uid.as_deref();
            topics::alter(image, name, change, extras, owner_uid, *take_ownership)
                .map(|change| with_expiry(image, change, *now_ms))
        }
        Command::Mirror {
            change,
            new_id,
            now_ms,
            inherited,
        } => mirroring::change(image, change, *new_id, *now_ms, inherited.as_ref())
            .map(|change| with_expiry(image, change, *now_ms)),
        Command::AddReplica { name, broker } => moves::add_replica(image, name, *broker),
        Command::RemoveReplica { name, broker } => moves::remove_replica(image, name, *broker),
        Command::Reassign { name, moves } => moves::reassign(image, name, moves),
        Command::CancelMoves { name } => moves::cancel_moves(image, name),
        Command::SetGrant { name, grant } => grants::set(image, name, grant.as_ref()),
        Command::NoteRedrives { topic } => Ok(note_redrives(image, *topic)),
        Command::RecordBackup { at_ms } => backups::record(image, *at_ms),
        Command::SetAccountKeys { keys } => grants::set_account_keys(image, keys),
        Command::SetTenant { name, tenant } => tenants::set(image, name, tenant.as_deref()),
        Command::ForgetBroker { broker } => {
            super::forget::forget(image, *broker, &[], Rules::default())
        }
        Command::Rebalance { request } => super::rebalance::command(image, request),
        Command::Unpin { name } => super::rebalance::pins::release(image, name),
        Command::Drain { broker } => drain::begin(image, *broker),
        Command::CancelDrain { broker } => drain::cancel(image, *broker),
        Command::Elect {
            name,
            partition,
            broker,
            unclean,
        } => elect::elect(image, name, *partition, *broker, *unclean),
        Command::ForOwner {
            name,
            owner_uid,
            wanted,
        } => {
            topics::check_owner(image, name, owner_uid)?;
            command_after(image, wanted, load)
        }
        Command::WithExtras { .. } => command_after(image, command, load),
    }
}

fn note_redrives(image: &Image, topic: TopicId) -> Change {
    let is_needed = image.topics.get(&topic).is_some_and(|it| !it.has_redrives);
    let op = is_needed.then_some(Op::NoteRedrives { id: topic });
    Change {
        topic,
        ops: op.into_iter().collect(),
    }
}

/// Adds what must be remembered of the settings that a change replaces.
fn with_expiry(image: &Image, mut change: Change, now_ms: i64) -> Change {
    let mut ops = change.ops.iter();
    let expired = ops.find_map(|op| expiry::before(image, op, now_ms));
    change.ops.extend(expired);
    change
}

/// Returns the topic as it would be after a command, if it would exist. Nothing is changed.
///
/// # Errors
/// Returns the reason why a controller with this image would reject the command.
pub fn check(image: &Image, command: &Command) -> Result<Option<Arc<TopicEntry>>, Refusal> {
    let Change { topic, ops } = command_after(image, command, &mut None)?;

    let mut after = image.clone();
    for op in &ops {
        after
            .assign(op)
            .expect("an operation made from this image fits it");
    }
    Ok(after.topics.get(&topic).cloned())
}

/// Returns the operations that fence brokers that have timed out or are stopping, and move all
/// their leaderships in one commit.
///
/// A fenced broker is removed from an ISR only if the ISR stays at or above its minimum size, and a
/// live member remains to lead. If all members of an ISR are dead, they all stay in it, because
/// each of them holds every committed record. Only [`drop_outlived`] leaves a single member.
pub(crate) fn fence(image: &Image, gone: &BTreeSet<BrokerId>, rules: Rules) -> Vec<Op> {
    let mut ops = Vec::new();
    for id in gone {
        if let Some(entry) = image.brokers.get(id)
            && entry.state != BrokerState::Fenced
        {
            let entry = BrokerEntry {
                state: BrokerState::Fenced,
                ..entry.clone()
            };
            ops.push(Op::SetBroker { id: *id, entry });
        }
    }

    for (partition, topic, entry) in image.partitions() {
        if !entry.replicas.iter().any(|id| gone.contains(id)) {
            continue;
        }

        let mut next = entry.clone();
        if entry.leader.is_some_and(|id| gone.contains(&id)) {
            lead(&mut next, candidate(image, entry, gone, rules));
        }

        let floor = if rules.without(Weakening::NoIsrFloor) {
            1
        } else if rules.without(Weakening::UnprovenSurvivor) {
            size(entry.floor(&topic.config))
        } else {
            size(entry.floor(&topic.config)).max(2)
        };
        for id in gone {
            let may_leave = next.isr.len() > floor
                && (next.leader.is_some() || rules.without(Weakening::NoIsrFloor));
            if may_leave && next.leader != Some(*id) {
                next.isr.retain(|member| member != id);
            }
        }
        ops.extend(changed(partition, entry, next));
    }
    ops
}

/// Returns the operations that leave a leader alone in its ISR, where `min_isr` allows that.
///
/// The leader must have outlived the other member. Otherwise it may have lost its volume already,
/// and the only replica with the records could never be elected.
pub(crate) fn drop_outlived(image: &Image, outlived: &Outlived) -> Vec<Op> {
    if outlived.is_empty() {
        return Vec::new();
    }

    let shrunk = image.partitions().filter_map(|(partition, topic, entry)| {
        let leader = entry.leader.filter(|_| entry.floor(&topic.config) == 1)?;
        let mut next = entry.clone();
        next.isr.retain(|id| !outlived.contains(&(leader, *id)));
        changed(partition, entry, next)
    });
    shrunk.collect()
}

/// Returns the operations that move partition leaderships off the brokers in `from`, whose storage
/// has failed. A partition keeps its leader if no other replica can lead.
pub(crate) fn evacuate(image: &Image, from: &BTreeSet<BrokerId>, rules: Rules) -> Vec<Op> {
    if from.is_empty() {
        return Vec::new();
    }

    let led = image
        .partitions()
        .filter(|(_, _, entry)| entry.leader.is_some_and(|id| from.contains(&id)));
    led.filter_map(|(partition, _, entry)| {
        let successor = candidate(image, entry, from, rules)?;
        let mut next = entry.clone();
        lead(&mut next, Some(successor));
        changed(partition, entry, next)
    })
    .collect()
}

/// Returns whether a registering broker still has its data. That is the case if it runs on the same
/// volume as at its previous registration, and that volume was not restored from an older copy.
pub(crate) fn keeps_its_data(known: &BrokerEntry, registration: &Registration) -> bool {
    known.storage_id == registration.storage_id && registration.start().follows(known.start())
}

/// Returns the operations that register a broker process. The broker is fenced (it leads no
/// partition and joins no ISR) until it has applied the image that registers it.
///
/// If the broker runs on the same volume as before, it stays in its ISRs. However, it never
/// continues to lead in a leader epoch from before the restart (R4).
///
/// If the volume is different or was restored from an older copy, the broker's data counts as lost.
/// The broker then leaves every ISR, even if that shrinks the ISR below its minimum size (R1). A
/// restored volume may also no longer record how the broker voted, so the broker never votes with
/// that volume again.
pub(crate) fn register(
    image: &Image,
    registration: &Registration,
    version: u64,
    rules: Rules,
) -> Vec<Op> {
    let id = registration.id;
    let known = image.brokers.get(&id);
    let same_volume = known.filter(|known| known.storage_id == registration.storage_id);
    let keeps_data = known.is_some_and(|known| keeps_its_data(known, registration))
        || (rules.without(Weakening::OldCopyTrusted) && same_volume.is_some());

    // A broker that registers with a new volume and has no replicas assigned counts as a new
    // broker. It does not inherit the draining flag of the previous broker with its id.
    let is_new = same_volume.is_none()
        && !image
            .partitions()
            .any(|(_, _, entry)| entry.replicas.contains(&id));

    let entry = BrokerEntry {
        storage_id: registration.storage_id,
        boot: registration.boot,
        run_id: registration.run_id,
        broker_epoch: BrokerEpoch(version),
        api_base: registration.api_base.clone(),
        peer_base: registration.peer_base.clone(),
        zone: registration.zone.clone(),
        versions: registration.versions,
        sealed: registration.sealed,
        state: BrokerState::Fenced,
        draining: known.is_some_and(|known| known.draining && !is_new),
        rolled_back: same_volume.is_some_and(|known| known.rolled_back || !keeps_data),
        same_versions: match same_volume {
            Some(known) => known.was_never_upgraded() && known.versions == registration.versions,
            // Earlier starts on this volume never joined, so there is nothing to roll back to.
            None => registration.boot > 1,
        },
    };
    let mut ops = vec![Op::SetBroker { id, entry }];

    let excluded = BTreeSet::from([id]);
    for (partition, _, entry) in image.partitions() {
        let mut next = entry.clone();
        if !keeps_data && !rules.without(Weakening::WipedStaysInIsr) {
            next.isr.retain(|member| *member != id);
        }

        let resumes = rules.without(Weakening::ResumeLeaderEpoch) && keeps_data;
        if entry.leader == Some(id) && !resumes {
            let successor = candidate(
                image,
                &next,
                &excluded,
                rules.and(Weakening::UncleanElection),
            );
            lead(&mut next, successor);
        }
        ops.extend(changed(partition, entry, next));
    }
    ops
}

/// Returns the operation that unfences a broker, so that it may lead partitions and join ISRs
/// again. Returns `None` if the broker is not fenced.
pub(crate) fn unfence(image: &Image, id: BrokerId) -> Option<Op> {
    let entry = image
        .brokers
        .get(&id)
        .filter(|entry| entry.state == BrokerState::Fenced)?;
    let state = if entry.draining {
        BrokerState::Draining
    } else {
        BrokerState::Active
    };
    Some(Op::SetBroker {
        id,
        entry: BrokerEntry {
            state,
            ..entry.clone()
        },
    })
}

/// Returns the operation that applies a leader's ISR change, or `None` if any part of the request
/// does not match the image.
pub(crate) fn alter_isr(image: &Image, request: &AlterIsr, rules: Rules) -> Option<Op> {
    let entry = image.partition(request.partition)?;
    let config = &image.topics.get(&request.partition.topic)?.config;

    // The request must come from the process that currently leads the partition, and its epochs
    // must match the partition's current entry.
    let epoch_of = |id: BrokerId| image.brokers.get(&id).map(|broker| broker.broker_epoch);
    let is_registered = |id: BrokerId, epoch| {
        rules.without(Weakening::NoBrokerEpoch) || epoch_of(id) == Some(epoch)
    };
    let is_from_leader =
        entry.leader == Some(request.leader) && is_registered(request.leader, request.broker_epoch);
    let is_current =
        entry.leader_epoch == request.leader_epoch && entry.part_epoch == request.part_epoch;
    if !is_from_leader || !is_current {
        return None;
    }

    let wanted: BTreeSet<_> = request.isr.iter().map(|(id, _)| *id).collect();
    let are_all_eligible = request.isr.iter().all(|(id, epoch)| {
        let is_member = entry.isr.contains(id);
        // Require only the replicas that join the ISR to be alive. A dead broker may have been kept
        // in the ISR to maintain the minimum ISR size, and it must not prevent live replicas from
        // joining.
        entry.replicas.contains(id)
            && is_registered(*id, *epoch)
            && (is_member || image.is_alive(*id))
    });
    let floor = size(entry.floor(config));
    let shrinks = entry.isr.iter().any(|id| !wanted.contains(id));
    let falls_below_floor =
        shrinks && wanted.len() < floor && !rules.without(Weakening::NoIsrFloor);
    if !are_all_eligible || !wanted.contains(&request.leader) || falls_below_floor {
        return None;
    }

    let mut isr: Vec<_> = entry
        .replicas
        .iter()
        .filter(|id| wanted.contains(id))
        .copied()
        .collect();

    // Remove dead brokers from the new ISR if it is large enough without them.
    //
    // A broker may have been fenced while this request was in flight, but kept in the ISR to
    // maintain the minimum size. An idle leader would never request its removal. That leader could
    // then never confirm its leadership, which needs a response from every ISR member.
    for id in &entry.isr {
        let is_dead = !image.is_alive(*id) && *id != request.leader;
        if is_dead && isr.len() > floor {
            isr.retain(|member| member != id);
        }
    }

    let former_min_isr = entry
        .former_min_isr
        .filter(|_| isr.len() < size(config.min_isr));

    // Increment `part_epoch`, the version of the partition's entry, even if the ISR is unchanged.
    // That invalidates the leader's earlier requests.
    //
    // A leader uses this to withdraw its request to add a replica that has stopped responding. It
    // then stops waiting for that replica's acknowledgments, so a delayed copy of the withdrawn
    // request must not add the replica to the ISR.
    let part_epoch = PartEpoch(entry.part_epoch.0 + 1);
    Some(Op::SetPartition {
        partition: request.partition,
        entry: PartitionEntry {
            isr,
            part_epoch,
            former_min_isr,
            ..entry.clone()
        },
    })
}

/// Returns the operations that the controller performs automatically: electing leaders for
/// leaderless partitions, and creating or growing the internal topics.
///
/// Internal topics are created only once `settled` is true, which means that the brokers have had
/// time to start. Their replicas are then spread over all brokers. Partitions in `awaiting` get no
/// leader, because they are waiting for another in-sync replica to return.
pub(crate) fn reconcile(
    image: &Image,
    avoid: &BTreeSet<BrokerId>,
    awaiting: &BTreeSet<TopicPartition>,
    settled: bool,
    rules: Rules,
) -> Vec<Op> {
    let is_fenced = |id| {
        let broker = image.brokers.get(&id);
        broker.is_none_or(|broker| broker.state == BrokerState::Fenced)
    };
    let may_keep_leading = |id| !is_fenced(id) || rules.without(Weakening::ResumeLeaderEpoch);
    let nobody = BTreeSet::new();

    let mut ops = Vec::new();
    for (partition, _, entry) in image.partitions() {
        if awaiting.contains(&partition) || entry.leader.is_some_and(may_keep_leading) {
            continue;
        }

        // Prefer an in-sync replica that is neither draining nor in `avoid` (the brokers that are
        // stopping or have failed storage). If there is none, elect a broker from `avoid`, and as a
        // last resort a draining broker. Either is better than leaving the partition without a
        // leader.
        let draining = || {
            let mut replicas = entry.replicas.iter().copied();
            replicas.find(|id| image.is_alive(*id) && entry.isr.contains(id))
        };
        let successor = candidate(image, entry, avoid, rules)
            .or_else(|| candidate(image, entry, &nobody, rules))
            .or_else(draining);
        if successor != entry.leader {
            let mut next = entry.clone();
            lead(&mut next, successor);
            ops.extend(changed(partition, entry, next));
        }
    }

    if ops.is_empty() {
        internal_topics(image, settled)
    } else {
        ops
    }
}

/// Returns the change that implements one admin request.
#[cfg(test)]
pub(crate) fn command(image: &Image, command: &Command) -> Result<Change, Refusal> {
    command_after(image, command, &mut None)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::control::fixture;
    use crate::control::fixture::{b, done, wish};
    use crate::ids::{LeaderEpoch, TopicId, TopicName};
    use crate::ids::{RunId, StorageId};
    use proptest::prelude::*;
    use uuid::Uuid;

    fn ids(list: &[u32]) -> BTreeSet<BrokerId> {
        list.iter().map(|id| b(*id)).collect()
    }

    fn with_topic(brokers: u32, min_isr: u32, replicas: &[u32]) -> Image {
        let image = fixture::image(brokers);
        done(&image, &[fixture::add_topic("a", min_isr, replicas)])
    }

    fn only(image: &Image) -> (TopicPartition, PartitionEntry) {
        let (partition, _, entry) = image.partitions().next().unwrap();
        (partition, entry.clone())
    }

    fn registration(id: u32, storage: StorageId, boot: u64) -> Registration {
        Registration {
            id: b(id),
            storage_id: storage,
            boot,
            run_id: RunId(Uuid::from_u128(77)),
            api_base: String::new(),
            peer_base: String::new(),
            zone: None,
            versions: (1, 1),
            sealed: None,
        }
    }

    #[test]
    fn a_restart_is_no_upgrade_and_makes_none_forgotten() {
        let mut image = fixture::image(1);
        for (boot, newest, never_upgraded) in
            [(2, 1, true), (3, 1, true), (4, 2, false), (5, 2, false)]
        {
            let wish = Registration {
                versions: (1, newest),
                ..registration(1, fixture::storage(1), boot)
            };
            image = done(&image, &register(&image, &wish, boot, Rules::default()));
            assert_eq!(
                image.brokers[&b(1)].was_never_upgraded(),
                never_upgraded,
                "start {boot}"
            );
        }
    }

    #[test]
    fn a_start_that_failed_before_it_registered_is_no_upgrade() {
        let image = fixture::image(1);
        for id in [1, 2] {
            let second_start = registration(id, fixture::storage(9), 2);
            let ops = register(&image, &second_start, 2, Rules::default());
            assert!(done(&image, &ops).brokers[&b(id)].was_never_upgraded());
        }
    }

    #[test]
    fn a_dead_leader_is_replaced_by_the_first_live_member_in_the_next_leader_epoch() {
        let image = with_topic(3, 2, &[1, 2, 3]);
        let after = done(&image, &fence(&image, &ids(&[1]), Rules::default()));
        let (_, entry) = only(&after);
        assert_eq!(
            (entry.leader, entry.leader_epoch),
            (Some(b(2)), LeaderEpoch(2))
        );
        assert_eq!(entry.isr, vec![b(2), b(3)]);
        assert!(!after.is_active(b(1)));
    }

    #[test]
    fn dead_members_stay_in_the_isr_rather_than_go_below_its_floor() {
        let image = with_topic(3, 2, &[1, 2, 3]);
        let after = done(&image, &fence(&image, &ids(&[1, 2]), Rules::default()));
        let (_, entry) = only(&after);
        assert_eq!(entry.leader, Some(b(3)));
        assert_eq!(entry.isr.len(), 2, "{:?}", entry.isr);
    }

    #[test]
    fn a_member_that_was_fenced_at_the_floor_leaves_when_another_joins() {
        let image = with_topic(3, 2, &[1, 2, 3]);
        let image = done(
            &image,
            &[alter_isr(&image, &wish(&image, &[1, 2]), Rules::default()).unwrap()],
        );
        let same = wish(&image, &[1, 2]);
        let join = wish(&image, &[1, 2, 3]);
        let fenced = done(&image, &fence(&image, &ids(&[2]), Rules::default()));
        for (request, isr) in [(same, [b(1), b(2)]), (join, [b(1), b(3)])] {
            let after = done(
                &fenced,
                &[alter_isr(&fenced, &request, Rules::default()).unwrap()],
            );
            assert_eq!(only(&after).1.isr, isr);
        }
    }

    #[test]
    fn a_leader_is_left_alone_only_once_it_has_outlived_the_other_member() {
        for (min_isr, survivor, members) in [(1, 2, 1), (1, 3, 2), (2, 2, 2)] {
            let image = with_topic(3, min_isr, &[1, 2]);
            let image = done(&image, &fence(&image, &ids(&[1]), Rules::default()));
            let outlived = Outlived::from([(b(survivor), b(1))]);
            let (_, entry) = only(&done(&image, &drop_outlived(&image, &outlived)));
            assert_eq!((entry.leader, entry.isr.len()), (Some(b(2)), members));
        }
    }

    #[test]
    fn a_replica_outside_the_isr_never_leads() {
        let image = with_topic(2, 1, &[1, 2]);
        let image = done(
            &image,
            &[alter_isr(&image, &wish(&image, &[1]), Rules::default()).unwrap()],
        );
        let after = done(&image, &fence(&image, &ids(&[1]), Rules::default()));
        assert_eq!(only(&after).1.leader, None);
        assert_eq!(only(&after).1.isr, vec![b(1)]);
        assert_eq!(
            reconcile(
                &after,
                &BTreeSet::new(),
                &BTreeSet::new(),
                false,
                Rules::default()
            ),
            vec![]
        );
        let back = done(&after, &[unfence(&after, b(1)).unwrap()]);
        let healed = done(
            &back,
            &reconcile(
                &back,
                &BTreeSet::new(),
                &BTreeSet::new(),
                false,
                Rules::default(),
            ),
        );
        assert_eq!(only(&healed).1.leader, Some(b(1)));
        assert_eq!(only(&healed).1.leader_epoch, LeaderEpoch(3));
    }

    #[test]
    fn a_wiped_or_rolled_back_volume_leaves_every_isr_even_below_the_floor() {
        let image = with_topic(3, 2, &[1, 2]);
        let other = StorageId(Uuid::from_u128(5));
        for wish in [
            registration(1, other, 9),
            registration(1, fixture::storage(1), 1),
        ] {
            let (_, entry) = only(&done(&image, &register(&image, &wish, 7, Rules::default())));
            assert_eq!((entry.isr, entry.leader), (vec![b(2)], Some(b(2))));
        }
        let alone = with_topic(3, 1, &[1]);
        let (_, entry) = only(&done(
            &alone,
            &register(&alone, &registration(1, other, 9), 7, Rules::default()),
        ));
        assert_eq!(
            (entry.isr, entry.leader),
            (vec![], None),
            "what was lost is not led silently"
        );
    }

    #[test]
    fn a_broker_that_was_emptied_takes_part_again_on_a_new_volume() {
        let mut image = with_topic(3, 1, &[1]);
        image
            .brokers
            .values_mut()
            .for_each(|entry| entry.draining = true);
        let draining = |id, storage| {
            let after = done(
                &image,
                &register(&image, &registration(id, storage, 2), 7, Rules::default()),
            );
            after.brokers[&b(id)].draining
        };
        assert!(
            !draining(2, StorageId(Uuid::from_u128(5))),
            "it was taken away, and another one has come"
        );
        assert!(
            draining(2, fixture::storage(2)),
            "the wish outlives a restart"
        );
        assert!(
            draining(1, StorageId(Uuid::from_u128(5))),
            "what it held still has to leave"
        );
    }

    #[test]
    fn a_restarted_process_keeps_its_isrs_and_gives_up_its_leader_epochs() {
        let image = with_topic(1, 1, &[1]);
        let after = done(
            &image,
            &register(
                &image,
                &registration(1, fixture::storage(1), 2),
                7,
                Rules::default(),
            ),
        );
        let (_, entry) = only(&after);
        assert_eq!(
            (entry.isr, entry.leader, entry.leader_epoch),
            (vec![b(1)], None, LeaderEpoch(2))
        );
        assert_eq!(after.brokers[&b(1)].broker_epoch, BrokerEpoch(7));
        assert!(!after.is_active(b(1)));
    }

    #[test]
    fn an_isr_request_is_refused_unless_everything_in_it_matches() {
        let image = with_topic(3, 2, &[1, 2, 3]);
        let good = wish(&image, &[1, 2]);
        assert!(alter_isr(&image, &good, Rules::default()).is_some());
        let bad = [
            AlterIsr {
                leader: b(2),
                ..good.clone()
            },
            AlterIsr {
                broker_epoch: BrokerEpoch(9),
                ..good.clone()
            },
            AlterIsr {
                leader_epoch: LeaderEpoch(0),
                ..good.clone()
            },
            AlterIsr {
                part_epoch: PartEpoch(0),
                ..good.clone()
            },
            AlterIsr {
                isr: vec![(b(1), BrokerEpoch(1)), (b(2), BrokerEpoch(9))],
                ..good.clone()
            },
            wish(&image, &[1]),
            wish(&image, &[2, 3]),
        ];
        for request in bad {
            assert_eq!(
                alter_isr(&image, &request, Rules::default()),
                None,
                "{request:?}"
            );
        }
    }

    #[test]
    fn a_fenced_broker_does_not_join_an_isr() {
        let image = with_topic(3, 1, &[1, 2, 3]);
        let image = done(&image, &fence(&image, &ids(&[3]), Rules::default()));
        assert_eq!(
            alter_isr(&image, &wish(&image, &[1, 2, 3]), Rules::default()),
            None
        );
        let image = done(&image, &[unfence(&image, b(3)).unwrap()]);
        assert!(alter_isr(&image, &wish(&image, &[1, 2, 3]), Rules::default()).is_some());
    }

    fn create(
        image: &Image,
        partitions: u32,
        factor: u32,
        leader: Option<BrokerId>,
    ) -> Result<Change, Refusal> {
        let name = TopicName::try_from("new").unwrap();
        let id = TopicId(Uuid::from_u128(9));
        let config = fixture::config(factor, 1);
        let take_ownership = false;
        command(
            image,
            &Command::CreateTopic {
                name,
                id,
                settings: fixture::settings(partitions, &config),
                leader,
                take_ownership,
            },
        )
    }

    #[test]
    fn the_wanted_leader_gets_the_first_partition_and_must_be_alive() {
        let image = fixture::image(3);
        let made = done(&image, &create(&image, 3, 2, Some(b(3))).unwrap().ops);
        assert_eq!(only(&made).1.leader, Some(b(3)));
        assert_eq!(
            create(&image, 1, 1, Some(b(9))),
            Err(Refusal::BrokerNotFound { broker: b(9) })
        );
        let dead = done(&image, &fence(&image, &ids(&[3]), Rules::default()));
        assert!(matches!(
            create(&dead, 1, 1, Some(b(3))),
            Err(Refusal::Conflict { .. })
        ));
    }

    #[test]
    fn a_replica_is_removed_only_above_the_floor_and_never_the_leader() {
        let image = with_topic(3, 2, &[1, 2]);
        let name = TopicName::try_from("a").unwrap();
        let remove = |image: &Image, id| {
            command(
                image,
                &Command::RemoveReplica {
                    name: name.clone(),
                    broker: b(id),
                },
            )
        };
        assert!(matches!(remove(&image, 1), Err(Refusal::Conflict { .. })));
        assert!(matches!(remove(&image, 2), Err(Refusal::Conflict { .. })));
        let add = Command::AddReplica {
            name: name.clone(),
            broker: b(3),
        };
        let grown = done(&image, &command(&image, &add).unwrap().ops);
        assert_eq!(only(&grown).1.replicas.len(), 3);
        assert_eq!(
            only(&grown).1.isr.len(),
            2,
            "it joins once it has caught up"
        );
        assert!(command(&grown, &add).unwrap().ops.is_empty());
        assert!(remove(&grown, 3).is_ok());
    }

    #[test]
    fn the_internal_topic_follows_the_number_of_brokers_up_to_three() {
        let alone = fixture::image(1);
        let image = done(
            &alone,
            &reconcile(
                &alone,
                &BTreeSet::new(),
                &BTreeSet::new(),
                true,
                Rules::default(),
            ),
        );
        assert_eq!(image.topics.len(), 1);
        assert_eq!(image.topics.values().next().unwrap().config.min_isr, 1);
        let mut grown = image.clone();
        for id in [2, 3] {
            grown.brokers.insert(b(id), fixture::broker(id));
        }
        let grown = done(
            &grown,
            &reconcile(
                &grown,
                &BTreeSet::new(),
                &BTreeSet::new(),
                true,
                Rules::default(),
            ),
        );
        assert!(
            grown
                .partitions()
                .all(|(_, _, entry)| entry.replicas.len() == 3)
        );
        assert_eq!(
            reconcile(
                &grown,
                &BTreeSet::new(),
                &BTreeSet::new(),
                true,
                Rules::default()
            ),
            vec![],
            "the floor waits for the new replicas"
        );
        let joined: Vec<_> = grown
            .partitions()
            .map(|(partition, _, entry)| Op::SetPartition {
                partition,
                entry: PartitionEntry {
                    isr: entry.replicas.clone(),
                    ..entry.clone()
                },
            })
            .collect();
        let joined = done(&grown, &joined);
        let last = done(
            &joined,
            &reconcile(
                &joined,
                &BTreeSet::new(),
                &BTreeSet::new(),
                true,
                Rules::default(),
            ),
        );
        assert_eq!(last.topics.values().next().unwrap().config.min_isr, 2);
        assert_eq!(
            reconcile(
                &last,
                &BTreeSet::new(),
                &BTreeSet::new(),
                true,
                Rules::default()
            ),
            vec![]
        );
    }

    proptest! {
        #[test]
        fn placement_is_even_and_without_repetition(brokers in 1u32..8, partitions in 1u32..40, factor in 1u32..4) {
            let image = fixture::image(brokers);
            prop_assume!(factor <= brokers);
            let made = done(&image, &create(&image, partitions, factor, None).unwrap().ops);
            let mut held = std::collections::BTreeMap::<_, u32>::new();
            let mut led = std::collections::BTreeMap::<_, u32>::new();
            for (_, _, entry) in made.partitions() {
                let distinct: BTreeSet<_> = entry.replicas.iter().collect();
                prop_assert_eq!(distinct.len(), size(factor));
                prop_assert_eq!(entry.leader, entry.replicas.first().copied());
                entry.replicas.iter().for_each(|id| *held.entry(*id).or_default() += 1);
                *led.entry(entry.leader).or_default() += 1;
            }
            let most = held.values().max().unwrap();
            prop_assert!(most - held.values().min().unwrap() <= 1 || partitions * factor < brokers);
            prop_assert!(*led.values().max().unwrap() <= partitions.div_ceil(brokers) + 1);
        }

        #[test]
        fn the_isr_keeps_its_floor_and_epochs_only_grow(deaths in proptest::collection::vec(1u32..6, 1..12)) {
            let mut image = with_topic(5, 2, &[1, 2, 3, 4, 5]);
            for id in deaths {
                let before = only(&image).1;
                let ops = if image.is_active(b(id)) { fence(&image, &ids(&[id]), Rules::default()) } else {
                    vec![unfence(&image, b(id)).unwrap()]
                };
                image = done(&image, &ops);
                image = done(&image, &reconcile(&image, &BTreeSet::new(), &BTreeSet::new(), false, Rules::default()));
                let after = only(&image).1;
                prop_assert!(after.isr.len() >= 2);
                prop_assert!(after.leader.is_none_or(|leader| after.isr.contains(&leader) && image.is_active(leader)));
                prop_assert!(after.leader == before.leader || after.leader_epoch > before.leader_epoch);
                prop_assert!(after == before || after.part_epoch > before.part_epoch);
            }
        }
    }
}
