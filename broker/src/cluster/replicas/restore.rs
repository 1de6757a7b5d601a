//! Passes batches of a backup to the replica task.

use super::{AppendResult, Publisher, ReplicasHandle, ReplicasTask, ToReplicas};
use pubsub_core::control::Ticket;
use pubsub_core::ids::TopicPartition;
use pubsub_core::partition::{AppendError, Input};
use pubsub_core::record::Batch;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::{Instant, timeout_at};

/// A request to restore one or more contiguous batches from a backup. Each batch is appended only
/// if its base offset equals the current log end. The last batch can therefore succeed only if all
/// earlier batches succeeded, so its result is used as the result of the whole request.
pub(super) struct Restore {
    partition: TopicPartition,
    batches: Vec<Batch>,
    generation: Option<u64>,
    permit: OwnedSemaphorePermit,
    reply: oneshot::Sender<AppendResult>,
}

impl ReplicasHandle {
    /// Appends contiguous batches with their original offsets and timestamps, and waits for all
    /// in-sync replicas. With a `generation`, they come from a mirror's worker instead of a backup.
    ///
    /// # Errors
    /// See [`AppendError`].
    ///
    /// # Cancel safety
    /// Dropping the future does not undo the append.
    pub(crate) async fn import(
        &self,
        partition: TopicPartition,
        batches: Vec<Batch>,
        generation: Option<u64>,
        timeout: Duration,
    ) -> AppendResult {
        let deadline = Instant::now() + timeout;

        let bytes: usize = batches.iter().map(|batch| batch.bytes().len()).sum();
        let bytes = u32::try_from(bytes).expect("bodies are bounded");
        let permit = timeout_at(deadline, self.bytes.clone().acquire_many_owned(bytes))
            .await
            .map_err(|_| AppendError::Overloaded)?;

        let (reply, outcome) = oneshot::channel();
        let restore = Restore {
            partition,
            batches,
            generation,
            permit: permit.expect("it is never closed"),
            reply,
        };
        let sent = timeout_at(deadline, self.inbox.send(ToReplicas::Restore(restore))).await;
        sent.map_err(|_| AppendError::Overloaded)?
            .map_err(|_| AppendError::NotLeader { leader: None })?;

        let outcome = timeout_at(deadline, outcome)
            .await
            .map_err(|_| AppendError::TimedOut)?;
        outcome.unwrap_or(Err(AppendError::Unknown))
    }
}

impl ReplicasTask {
    pub(super) async fn restore(&mut self, restore: Restore) -> anyhow::Result<()> {
        let Restore {
            partition,
            batches,
            generation,
            permit,
            reply,
        } = restore;

        // Each append is identified by a ticket number. Register the reply channel only for the
        // last batch's ticket, because the last batch succeeds only if all earlier batches did.
        let last = Ticket(self.next_ticket + u64::try_from(batches.len())?);
        self.publishers.insert(last, Publisher { reply, permit });

        for batch in batches {
            let ticket = self.new_ticket();
            let input = Input::Restore {
                ticket,
                partition,
                batch,
                generation,
            };
            self.step(input).await?;
        }
        Ok(())
    }
}
