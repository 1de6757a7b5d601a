//! Completes a redrive intent, which is a step of a redrive that the coordinator has logged but
//! that is not finished yet. Any request can complete an intent, not only the request that opened
//! it.

use super::source::{PARTITIONS_AT_ONCE, Source};
use crate::service::context::SYSTEM;
use crate::service::error::{ServiceResult, internal, unavailable};
use crate::service::groups::coordinator::coordinator_deadline;
use crate::service::publish::validation::{Values, findings};
use futures::{StreamExt, TryStreamExt};
use pubsub_core::group::redrive::{Intent, Letter};
use pubsub_core::group::requests;
use pubsub_core::group::work::jobs::JobId;
use pubsub_core::ids::Offset;
use pubsub_core::limits::REDRIVE_STEP_LETTERS;
use pubsub_core::record::{Batch, Producer};
use pubsub_core::validation::Violation;
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::formats::Validation;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Timeout for one append, including the wait for a new leader.
const APPEND_TIMEOUT: Duration = Duration::from_secs(6);

impl Source<'_> {
    /// Returns the dead letters that the queue's topic rejects, by their index. Anyone who may
    /// publish to the dead-letter topic could otherwise bypass validation.
    pub(super) async fn rejections(
        &self,
        letters: &[&Letter],
    ) -> ServiceResult<BTreeMap<usize, Violation>> {
        let explained_max = match self.topic.entry.config.validation {
            Validation::Off => return Ok(BTreeMap::new()),
            Validation::Report => 0,
            _ => letters.len(),
        };

        let value_of = |letter: &&Letter| Some(letter.record().value_bytes()?.into_owned().into());
        let values = Values::Listed(letters.iter().map(value_of).collect());
        let found = findings(self.service, self.cx, &self.topic, values, explained_max).await?;
        Ok(found.explained.into_iter().collect())
    }

    /// Publishes the dead letters that `intent` lists, and then closes the intent at the
    /// coordinator. `known` contains dead letters from the intent's partition that the caller has
    /// already read.
    ///
    /// Returns the offsets of the redriven dead letters, or an empty list if another request closed
    /// the intent first.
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

        // Another request may have created the intent, so it may list dead letters that are not in
        // `known`. Read those now.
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
        self.delete_from_queue(intent.partition, &offsets).await?;

        // The intent is the coordinator's record of this unfinished redrive step. Close it only
        // after all copies of the dead letters are committed. If this request fails before this
        // point, the next redrive appends the same batches again, and the partitions discard them
        // as duplicates.
        let finish = requests::finish_redrive(self.ledger(), intent.id);
        let has_closed = self.service.group(finish, coordinator_deadline()).await?;
        if !has_closed {
            return Ok(vec![]);
        }
        self.service
            .metrics
            .dead_letters_redriven
            .inc_by(offsets.len() as u64);
        Ok(offsets)
    }

    /// If the dead-letter topic is an SQS queue, finishes the copied dead letters there, so that a
    /// redrive moves them.
    async fn delete_from_queue(&self, partition: u32, offsets: &[Offset]) -> ServiceResult<()> {
        let Some(group) = self.sqs_group().filter(|_| !offsets.is_empty()) else {
            return Ok(());
        };
        let jobs = offsets.iter().map(|offset| JobId::new(partition, *offset));
        let cancel = requests::cancel_jobs(group, self.dead_letters.id, jobs.collect());

        // A queue that refuses, for example because it is frozen, keeps its messages. Only a failure
        // that will pass may keep the intent open.
        match self.service.group(cancel, coordinator_deadline()).await {
            Err(error) if error.0.status >= 500 => Err(error),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Returns the dead letters at these offsets, except for those that have been deleted.
    async fn read_all(
        &self,
        partition: u32,
        offsets: &BTreeSet<Offset>,
    ) -> ServiceResult<Vec<Letter>> {
        // Read as the system principal, which has no quota. The redrive's previous read may have
        // used up the caller's read quota. As the caller, this read would then fail on every retry
        // of the redrive.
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

    /// Appends batches to a partition of the queue's topic. The caller has already been authorized.
    ///
    /// Every request that appends these batches must use the same producer id. The append therefore
    /// runs as the system principal, because the id would otherwise depend on the caller's tenant.
    async fn append(&self, partition: u32, batches: Vec<Batch>) -> ServiceResult<()> {
        for batch in batches {
            match self
                .service
                .append_internal(&self.topic, partition, batch, APPEND_TIMEOUT)
                .await
            {
                Ok(_) => {}
                // `ProducerFenced` means that another request has already appended a later batch of
                // this redrive. A later batch is appended only after this batch is committed, so
                // this batch needs no further work.
                Err(error) if error.code() == ProblemCode::ProducerFenced => {}
                // Another request has already appended this batch with fewer records, because some
                // dead letters were deleted in the meantime. That shorter batch may not be
                // committed yet, so this request cannot report success.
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

/// The copies of dead letters that one redrive step publishes to the queue's topic.
struct Copies {
    /// The batches for each partition of the queue's topic, in the order in which to append them.
    batches: BTreeMap<u32, Vec<Batch>>,
    /// The offsets of the copied dead letters.
    offsets: Vec<Offset>,
}

/// Builds the batches that `intent` lists. Dead letters that have been deleted, and so are missing
/// from `letters`, are omitted.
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
