//! Checks the invariants B1 (when a rebalance may move a partition) and B2 (which brokers may be
//! forgotten, that is, removed from the cluster metadata).

use super::{Checked, ensure};
use pubsub_core::control::image::{Image, PartitionEntry};
use pubsub_core::invariants::Invariant;

/// Checks a committed image against the one before it.
///
/// # Errors
/// Fails if a rebalance started a move in an unhealthy cluster, or a move that lowers a partition's
/// number of replicas (B1). Also fails if a replica is on a broker that is not registered (B2).
pub(super) fn check(before: &Image, image: &Image) -> Checked {
    let is_whole = |entry: &PartitionEntry| {
        entry
            .replicas
            .iter()
            .all(|id| entry.isr.contains(id) || entry.adding.contains(id))
    };
    let is_healthy = || {
        image
            .brokers
            .iter()
            .all(|(id, entry)| entry.draining || image.is_alive(*id))
            && image.partitions().all(|(.., entry)| is_whole(entry))
    };
    for (at, _, entry) in image.partitions() {
        ensure(
            entry
                .replicas
                .iter()
                .all(|id| image.brokers.contains_key(id)),
            Invariant::B2,
            || {
                format!(
                    "{} has a replica of {at} on a forgotten broker: {entry:?}",
                    image.at
                )
            },
        )?;
        let Some(old) = before.partition(at) else {
            continue;
        };
        let Some(planned) = old.placement.planned() else {
            continue;
        };
        // B1 requires a healthy cluster only for moves that a rebalance starts. A drain or an admin
        // request may start a move to the same replicas. Only a rebalance's move leaves
        // `image.balancing` unchanged and also resets the partition's placement to the default.
        let is_planned =
            image.balancing == before.balancing && entry.placement == Default::default();
        if is_planned
            && !entry.adding.is_empty()
            && !old.is_moving()
            && entry.replicas.starts_with(planned)
        {
            ensure(
                is_healthy() && entry.adding.len() >= entry.removing.len(),
                Invariant::B1,
                || {
                    format!(
                        "{} moves {at} in a cluster that is not healthy, or drops a replica: {entry:?}",
                        image.at
                    )
                },
            )?;
        }
    }
    Ok(())
}
