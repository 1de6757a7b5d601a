//! Rebuilds the group state of a partition from its log, before its new leader starts coordinating.

use super::ONE_TRY;
use super::topic::batches_of;
use crate::cluster::replicas::{OnlyIf, ReplicasHandle};
use crate::store::Store;
use pubsub_core::group::coordinator::Groups;
use pubsub_core::group::records::barrier;
use pubsub_core::ids::{LeaderEpoch, Offset, TopicPartition};
use pubsub_core::limits::GROUP_LOG_SPARE_BYTES;
use pubsub_core::partition::{Acks, ReplicaView, Role};
use pubsub_core::record::{Batch, ValueKind};
use pubsub_core::rules::Rules;
use std::time::Duration;

/// Rebuilds the state of the groups in a partition by replaying its log. Returns `None` if the
/// replay failed or leadership moved in the meantime.
///
/// This function first appends a barrier record, and then replays the log up to that record. Once
/// the barrier is committed, all records before it are committed too. These include the records of
/// earlier leader epochs, and any earlier appends by this broker whose outcome was unknown. No such
/// record can appear after the barrier, so the replay misses nothing.
pub(super) async fn load(
    replicas: ReplicasHandle,
    store: Store,
    rules: Rules,
    partition: TopicPartition,
    leader_epoch: LeaderEpoch,
) -> Option<Groups> {
    // The replay would fail, and each attempt would add a barrier to the log.
    if store.corruption().affects(partition) {
        return None;
    }

    let mut view = loop {
        match replicas.view(partition) {
            Some(view) => break view,
            None => tokio::time::sleep(Duration::from_millis(10)).await,
        }
    };
    let leads = |view: &ReplicaView| {
        view.leader_epoch > leader_epoch
            || (view.role == Role::Leader && view.leader_epoch == leader_epoch)
    };
    let mut at = view.wait_for(leads).await.ok()?.log_start;
    let only_if = OnlyIf {
        log_end: None,
        leader_epoch: Some(leader_epoch),
    };
    let mut end = 0;
    for batch in batches_of(vec![barrier()]) {
        end = replicas
            .append(partition, batch, Acks::All, only_if, ONE_TRY)
            .await
            .ok()?
            .base_offset;
    }
    let mut groups = Groups::with(GROUP_LOG_SPARE_BYTES, rules);
    while at < end {
        let batches = store.read(partition, at, end, 1 << 20).await.ok()?;
        at = replay(&mut groups, &batches, at, end)?;
    }
    groups.number_receipts_from(u64::try_from(crate::clock::wall_ms()).unwrap_or_default());
    Some(groups)
}

/// Replays the records in `[from, end)`. The log stores delays, such as a job's retry delay, as
/// durations. Each record is therefore replayed with its age by the wall clock, to determine how
/// much of the delay has already elapsed.
fn replay(groups: &mut Groups, batches: &[Batch], from: Offset, end: Offset) -> Option<Offset> {
    for record in batches.iter().flat_map(Batch::records) {
        if record.offset >= from && record.offset < end {
            let value = (record.kind != ValueKind::None).then_some(record.value);
            let age_ms = crate::clock::trusted_ms().saturating_sub(record.timestamp_ms);
            groups.replay(
                record.key.unwrap_or_default(),
                value,
                u64::try_from(age_ms).unwrap_or_default(),
            );
        }
    }
    batches.last().map(|batch| batch.end_offset().min(end))
}
