//! Completing a redrive intent, regardless of which request opened it.

use super::source::{PARTITIONS_AT_ONCE, Source};
use crate::service::context::SYSTEM;
use crate::service::coordinator::coordinator_deadline;
use crate::service::error::{ServiceResult, internal, unavailable};
use futures::{StreamExt, TryStreamExt};
use pubsub_core::group::redrive::{Intent, Letter};
use pubsub_core::group::requests;
use pubsub_core::ids::Offset;
use pubsub_core::limits::REDRIVE_STEP_LETTERS;
use pubsub_core::record::{Batch, Producer};
use pubsub_core::wire::error::ProblemCode;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Timeout for one append, including the wait for a new leader.
const APPEND_TIMEOUT: Duration = Duration::from_secs(6);

impl Source<'_> {
    /// Appends an intent's batches and closes the intent. `known` holds dead letters of its
    /// partition that need not be read again. Returns the offsets of the redriven dead letters, or
    /// an empty list if another request closed the intent first.
    ///
    /// # Errors
    /// After an error the intent may still be open. The next redrive then completes it.
    pub(super) async fn complete(
        &self,
        intent: &Intent,
        known: &[Letter],
    ) -> ServiceResult<Vec<Offset>> {
        if intent.topic != self.topic.id
            || intent
                .batches
                .iter()
                .any(|it| it.target >= self.topic.partitions())
        {
            let name = &self.topic.name;
            return Err(unavailable(format!(
                "a change of topic {name} has not reached every broker yet; try again"
            )));
        }

        // The intent may come from another request, whose dead letters this one has not read.
        let mut missing: BTreeSet<Offset> = intent
            .batches
            .iter()
            .flat_map(|it| &it.offsets)
            .copied()
            .collect();
        for letter in known {
            missing.remove(&letter.offset());
        }
        let read = self.read_all(intent.partition, &missing).await?;
        let letters = known
            .iter()
            .chain(&read)
            .map(|letter| (letter.offset(), letter));
        let Copies { batches, offsets } = copies(intent, letters.collect())?;

        let mut appends = Vec::new();
        for (partition, batches) in batches {
            appends.push(self.append(partition, batches));
        }
        futures::stream::iter(appends)
            .buffer_unordered(PARTITIONS_AT_ONCE)
            .try_collect::<()>()
            .await?;

        // The intent is closed only after all copies are committed. After a failure before this
        // point, the next redrive appends the same batches, which their partitions deduplicate.
        let finish = requests::finish_redrive(self.ledger(), intent.id);
        let has_closed = self.service.group(finish, coordinator_deadline()).await?;
        if !has_closed {
            return Ok(vec![]);
        }
        self.service
            .broker
            .inner
            .metrics
            .dead_letters_redriven
            .inc_by(offsets.len() as u64);
        Ok(offsets)
    }

    /// Returns the dead letters at these offsets, except for those that have been deleted.
    async fn read_all(
        &self,
        partition: u32,
        offsets: &BTreeSet<Offset>,
    ) -> ServiceResult<Vec<Letter>> {
        // Read as the system principal. The page that the caller has just read may have used up its
        // read quota, which would then reject this read on every attempt.
        let system = Source {
            cx: &SYSTEM,
            ..self.clone()
        };

        let mut letters = Vec::new();
        let mut next = 0;
        let end = offsets.last().map_or(0, |last| last + 1);
        let wants = |offset: Offset| offsets.contains(&offset);
        while let Some(from) = offsets.range(next..).next().copied() {
            let mut page = system
                .read(partition, from..end, REDRIVE_STEP_LETTERS, &wants)
                .await?;
            self.add_kafka_forms(partition, &mut page).await?;
            letters.append(&mut page.letters);
            next = page.next;
        }
        Ok(letters)
    }

    /// Appends as the system principal, because the producer id must not depend on the caller's
    /// tenant. The caller has already been authorized.
    async fn append(&self, partition: u32, batches: Vec<Batch>) -> ServiceResult<()> {
        for batch in batches {
            match self
                .service
                .append_internal(&self.topic, partition, batch, APPEND_TIMEOUT)
                .await
            {
                Ok(_) => {}
                // A later batch was already appended. That happens only after this batch is
                // committed, so there is nothing left to do.
                Err(error) if error.code() == ProblemCode::ProducerFenced => {}
                // Another request has appended this batch with fewer records, and that version may
                // not be committed yet.
                Err(error) if error.code() == ProblemCode::OutOfOrder => {
                    return Err(unavailable(
                        "dead letters were deleted during the redrive; try again",
                    ));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

/// The copies of an intent's dead letters.
struct Copies {
    /// The batches for each partition of the queue's topic, in the order in which to append them.
    batches: BTreeMap<u32, Vec<Batch>>,
    /// The offsets of the copied dead letters.
    offsets: Vec<Offset>,
}

/// Builds an intent's batches from the dead letters that still exist.
fn copies(intent: &Intent, letters: BTreeMap<Offset, &Letter>) -> ServiceResult<Copies> {
    let mut batches: BTreeMap<u32, Vec<Batch>> = BTreeMap::new();
    let mut offsets = Vec::new();
    for planned in &intent.batches {
        let found: Vec<&Letter> = planned
            .offsets
            .iter()
            .filter_map(|offset| letters.get(offset))
            .copied()
            .collect();
        if !found.is_empty() {
            let producer = Producer {
                id: intent.producer,
                epoch: planned.epoch,
                first_sequence: 0,
            };
            let batch = Letter::copies(&found, producer)
                .map_err(|error| internal("copying dead letters", &error))?;
            batches.entry(planned.target).or_default().push(batch);
            offsets.extend(found.iter().map(|letter| letter.offset()));
        }
    }
    Ok(Copies { batches, offsets })
}
