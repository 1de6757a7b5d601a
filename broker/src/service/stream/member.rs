//! A stream's requests to the coordinator. A stream joins, renews and commits in the same way as a
//! polling consumer.

use super::Follower;
use crate::service::error::ServiceResult;
use crate::service::poll::COORDINATOR_WAIT;
use futures::future::join_all;
use pubsub_core::group::stream::{Commits, Readable};
use pubsub_core::group::{CommitOffset, Held, Reader};
use pubsub_core::wire::error::ProblemCode;
use std::time::Duration;
use tokio::time::Instant;

/// Pause before retrying a join whose outcome is unknown.
const ASK_AGAIN: Duration = Duration::from_millis(100);

impl Follower {
    /// Joins or renews a membership, or only looks up the committed offsets if the reader has no
    /// group. Returns the member epoch and the partitions that may be read. Retries until `until`.
    ///
    /// # Errors
    /// 409 if the membership ended; 503 if no coordinator responded in time.
    pub(super) async fn ask(
        &self,
        held: Option<Held>,
        until: Instant,
    ) -> ServiceResult<(u64, Vec<Readable>)> {
        let partitions = self.topic.partitions();
        if self.wanted.who.reader == Reader::Anonymous {
            let nothing = |partition| Readable {
                partition,
                committed: -1,
                by_other: false,
                is_set: false,
            };
            return Ok((0, (0..partitions).map(nothing).collect()));
        }
        let join = self
            .wanted
            .who
            .join(&self.topic, true, held.is_none(), held);
        let joined = loop {
            match self
                .cx
                .join_with_own_offsets(join.clone(), |join| self.service.group(join, until))
                .await
            {
                // Joining is idempotent, so it is safe to retry.
                Err(error)
                    if error.code() == ProblemCode::OutcomeUnknown && Instant::now() < until =>
                {
                    tokio::time::sleep(ASK_AGAIN).await;
                }
                answered => break answered?,
            }
        };

        let readable = |&(partition, committed): &(u32, i64)| Readable {
            partition,
            committed,
            by_other: joined.by_others.contains(&partition),
            is_set: joined.positioned.contains(&partition),
        };
        Ok((
            joined.member_epoch,
            joined.partitions.iter().map(readable).collect(),
        ))
    }

    /// Commits the offsets that are waiting to be committed, and returns the offsets that were
    /// stored. If a commit fails, the next call tries that offset again.
    ///
    /// # Errors
    /// 409 if the membership ended.
    pub(super) async fn commit(&self) -> ServiceResult<Vec<(u32, i64)>> {
        let until = Instant::now() + COORDINATOR_WAIT;
        let member_epoch = match self.wanted.who.reader {
            Reader::Group(_) => self.stream.member_epoch(),
            Reader::Consumer(_) | Reader::Anonymous => None,
        };
        let commit = async |(partition, offset)| {
            let request = CommitOffset {
                reader: self.wanted.who.reader.clone(),
                consumer: self.wanted.who.consumer.clone(),
                topic: self.topic.id,
                partition,
                offset,
                member_epoch,
                // With manual commits, the stream itself commits only the start offset. That commit
                // must not overwrite a later offset that the client has committed. Marking it as a
                // retry (`again`) makes the coordinator keep the later offset.
                again: self.wanted.commits == Commits::Manual,
                instance: self.wanted.who.instance.clone(),
                annotation: None,
                transaction: None,
            };
            let outcome = match self.cx.own_commit(request) {
                Ok(request) => self.service.group(request, until).await,
                Err(error) => Err(error),
            };
            (partition, offset, outcome)
        };
        let mut kept = vec![];
        for (partition, offset, outcome) in
            join_all(self.stream.due().into_iter().map(commit)).await
        {
            match outcome {
                Ok(_) => kept.push((partition, offset)),
                Err(error) if error.code() == ProblemCode::MemberFenced => return Err(error),
                Err(error) => {
                    tracing::debug!(%error, "could not commit the consumer offset of a client that \
                    is streaming records")
                }
            }
        }
        Ok(kept)
    }
}
