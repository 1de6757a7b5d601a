//! Looks up idempotency keys in the replica task.

use super::{ReplicasHandle, ReplicasTask, ToReplicas};
use pubsub_core::dedup::{KeyHash, KeyUse, Receipts};
use pubsub_core::ids::{At, Offset, TopicPartition};
use pubsub_core::limits::DEDUP_BYTES_MAX;
use pubsub_core::pool::Pool;
use std::ops::Range;
use tokio::sync::oneshot;

/// A request to look up an idempotency key.
pub(super) struct FindKey {
    key: KeyHash,
    reply: oneshot::Sender<Option<(Option<KeyUse>, At)>>,
}

/// A request for the receipts of the batches that start within some offsets.
pub(super) struct ListKeys(
    TopicPartition,
    Range<Offset>,
    oneshot::Sender<Vec<Receipts>>,
);

impl ReplicasHandle {
    /// Returns the receipts of the batches that start within `offsets`, unless this broker is
    /// stopping.
    pub(crate) async fn list_keys(
        &self,
        partition: TopicPartition,
        offsets: Range<Offset>,
    ) -> Option<Vec<Receipts>> {
        let (reply, listed) = oneshot::channel();
        let message = ToReplicas::ListKeys(ListKeys(partition, offsets, reply));
        self.inbox.send(message).await.ok()?;
        listed.await.ok()
    }

    /// Looks up an idempotency key in this broker's in-sync replicas. Returns the earlier use of
    /// the key, if any. Also returns the version of the image that determined which replicas are in
    /// sync. Returns `None` if this broker has not joined its cluster, or is stopping.
    pub(crate) async fn find_key(&self, key: KeyHash) -> Option<(Option<KeyUse>, At)> {
        let (reply, found) = oneshot::channel();
        let message = ToReplicas::FindKey(FindKey { key, reply });
        self.inbox.send(message).await.ok()?;
        found.await.ok()?
    }
}

impl ReplicasTask {
    pub(super) fn find_key(&self, FindKey { key, reply }: FindKey) {
        let machine = &self.parts.machine;
        let report = machine.image_at().map(|at| {
            let earlier_use = machine.find_key(self.now(), key);
            (earlier_use, at)
        });

        // The caller may have gone away.
        let _ = reply.send(report);
    }

    pub(super) fn list_keys(&self, ListKeys(partition, offsets, reply): ListKeys) {
        let machine = &self.parts.machine;
        let _ = reply.send(machine.receipts_within(self.now(), partition, offsets));
    }

    pub(super) fn report_keys(&self) {
        let counts = self.parts.machine.key_counts();
        let metrics = &self.parts.metrics;

        let remembered = i64::try_from(counts.remembered).unwrap_or(i64::MAX);
        metrics.dedup_keys.set(remembered);
        metrics
            .pools
            .set(Pool::IdempotencyKeys, counts.bytes, DEDUP_BYTES_MAX);

        let evicted = u64::try_from(counts.evicted).unwrap_or(u64::MAX);
        let newly_evicted = evicted.saturating_sub(metrics.dedup_evicted_keys.get());
        metrics.dedup_evicted_keys.inc_by(newly_evicted);
    }
}
