//! Replaces a partition leader whose broker is still alive, in two cases: the leader may have lost
//! records (R7), or another replica's broker is healthier (V2).

use super::change::{changed, lead};
use super::draft::Draft;
use super::image::{Image, Op};
use super::machine::Control;
use super::state::Role;
use crate::Mono;
use crate::health::assessment::Assessment;
use crate::ids::{BrokerId, TopicPartition};
use crate::peer::notice::Decline;
use std::collections::BTreeSet;

impl Control {
    pub(super) fn queue_declines(&mut self, declines: Vec<Decline>) {
        let Role::Leading(leading) = &mut self.election.role else {
            return;
        };
        for decline in declines {
            let entry = leading.current.partition(decline.partition);
            if entry.is_some_and(|entry| entry.leader_epoch == decline.leader_epoch) {
                leading.declines.insert(decline.partition, decline);
                leading.review = true;
            }
        }
    }

    /// Handles partitions whose elected leader has declined to lead, because its log may lack
    /// committed records. Each such partition gets the replica with the most complete log as its
    /// leader, or is left without a leader.
    pub(super) fn replace_declined(&mut self, now: Mono, draft: &mut Draft) {
        let Role::Leading(leading) = &mut self.election.role else {
            return;
        };
        for Decline {
            partition,
            leader_epoch,
            successor,
        } in std::mem::take(&mut leading.declines).into_values()
        {
            let image = draft.image();
            let Some(entry) = image
                .partition(partition)
                .filter(|it| it.leader_epoch == leader_epoch)
            else {
                continue;
            };
            match (successor, too_few_to_compare(image, partition)) {
                (Some(id), _) if image.is_alive(id) && entry.isr.contains(&id) => {
                    leading
                        .handovers
                        .postpone(partition, now + self.timing.complete);
                }
                (None, Some(alive)) => drop(leading.awaiting.insert(partition, alive)),
                (Some(_), _) | (None, None) => continue,
            }

            let mut next = entry.clone();
            lead(&mut next, successor);
            let op = changed(partition, entry, next);
            draft.extend(op.into_iter().collect());
        }
    }
}

/// After a restart, a partition's replicas must compare their logs before one can lead. Returns the
/// live in-sync replicas if there are too few for that comparison, and `None` if there are enough.
pub(super) fn too_few_to_compare(
    image: &Image,
    partition: TopicPartition,
) -> Option<Vec<BrokerId>> {
    let entry = image.partition(partition)?;
    let alive: Vec<_> = entry
        .isr
        .iter()
        .copied()
        .filter(|id| image.is_alive(*id))
        .collect();
    (alive.len() < entry.logs_to_compare(&image.topics.get(&partition.topic)?.config))
        .then_some(alive)
}

/// Returns the operations that move partition leadership from degraded brokers to in-sync replicas
/// on healthier brokers. The health monitor gives each broker a `handicap`, and a lower one means
/// healthier.
pub(super) fn relieve(image: &Image, health: &Assessment, avoid: &BTreeSet<BrokerId>) -> Vec<Op> {
    let relieved = image.partitions().filter_map(|(partition, _, entry)| {
        let leader = entry.leader.filter(|id| health.is_handicapped(*id))?;
        let eligible =
            |id: &BrokerId| entry.isr.contains(id) && image.is_active(*id) && !avoid.contains(id);
        let best = entry
            .replicas
            .iter()
            .copied()
            .filter(eligible)
            .min_by_key(|id| health.handicap(*id))?;
        if health.handicap(best) >= health.handicap(leader) {
            return None;
        }

        let mut next = entry.clone();
        lead(&mut next, Some(best));
        changed(partition, entry, next)
    });
    relieved.collect()
}

#[cfg(test)]
mod tests;
