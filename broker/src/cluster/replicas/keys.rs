//! Asks the replicas' task about idempotency keys.

use super::{ReplicasHandle, ReplicasTask, ToReplicas};
use pubsub_core::dedup::{KeyHash, KeyUse};
use pubsub_core::ids::At;
use tokio::sync::oneshot;

/// A search for a key.
pub(super) struct FindKey {
    key: KeyHash,
    reply: oneshot::Sender<Option<(Option<KeyUse>, At)>>,
}

impl ReplicasHandle {
    /// Returns what the in-sync replicas here know of a key, and the image that says which those are. `None` if this broker has
    /// not joined its cluster, or is stopping.
    pub(crate) async fn find_key(&self, key: KeyHash) -> Option<(Option<KeyUse>, At)> {
        let (reply, found) = oneshot::channel();
        self.inbox
            .send(ToReplicas::FindKey(FindKey { key, reply }))
            .await
            .ok()?;
        found.await.ok()?
    }
}

impl ReplicasTask {
    pub(super) fn find_key(&self, FindKey { key, reply }: FindKey) {
        let machine = &self.parts.machine;
        // Whoever asked went away.
        let _ = reply.send(
            machine
                .image_at()
                .map(|at| (machine.find_key(self.now(), key), at)),
        );
    }

    pub(super) fn report_keys(&self) {
        let (counts, metrics) = (self.parts.machine.key_counts(), &self.parts.metrics);
        metrics
            .dedup_keys
            .set(i64::try_from(counts.remembered).unwrap_or(i64::MAX));
        let evicted = u64::try_from(counts.evicted).unwrap_or(u64::MAX);
        metrics
            .dedup_evicted_keys
            .inc_by(evicted.saturating_sub(metrics.dedup_evicted_keys.get()));
    }
}
