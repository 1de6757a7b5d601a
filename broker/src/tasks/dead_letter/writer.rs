//! Runs one turn of a queue: reads the log once, and appends the dead letters of all jobs that the
//! read covers.

use super::letters::{Letters, copy, notice};
use super::turns::Jobs;
use crate::cluster::groups::DeadLetterJob;
use crate::cooldown::Cooldown;
use crate::service::Service;
use crate::service::error::{ServiceResult, internal, unavailable};
use crate::service::queue::dead_letters::{authorize, dead_letter_topic, obstacle};
use crate::service::read::fetch::originals::{Originals, OriginalsReader};
use crate::service::read::page::Pages;
use crate::service::topics::Topic;
use crate::setbacks::Task;
use pubsub_core::feature::Feature;
use pubsub_core::group::work::{DeadLetter, DeadLetterOutcome};
use pubsub_core::ids::Offset;
use pubsub_core::limits::WORK_DEAD_LETTER_RETRY_MS;
use pubsub_core::record::{Batch, BatchError};
use pubsub_core::rules::Weakening;
use std::time::Duration;

/// Timeout for appending one batch of dead letters. A write that times out is retried later.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How often a partition is read while its dead letters cannot be written. Such a read finds the
/// jobs that end without a dead letter, because their records are deleted or are dead letters.
const BLOCKED_READ_EVERY: Duration = Duration::from_secs(60);
/// Maximum number of queues or partitions whose last failure is remembered.
const REMEMBERED_MAX: usize = 10_000;

/// The state that all turns share.
pub(super) struct Writer {
    service: Service,
    pub(super) cache: Pages,
    warnings: Cooldown,
    /// The partitions of queues that were recently read although nothing could be written.
    blocked_reads: Cooldown,
    /// The queues whose dead-letter topic could not be created a moment ago.
    failed_creations: Cooldown,
}

/// What a failed job needs.
enum Need {
    /// The job ends once this dead letter is committed.
    Letter(Batch),
    /// The job ends without a dead letter.
    Nothing(DeadLetterOutcome),
}

impl Writer {
    pub(super) fn new(service: Service) -> Self {
        let retry = Duration::from_millis(WORK_DEAD_LETTER_RETRY_MS);
        Self {
            service,
            cache: Pages::default(),
            warnings: Cooldown::for_log(),
            blocked_reads: Cooldown::new(BLOCKED_READ_EVERY, REMEMBERED_MAX),
            failed_creations: Cooldown::new(retry, REMEMBERED_MAX),
        }
    }

    /// Finishes the first jobs, and leaves the others in `jobs`. After a failure, all of them
    /// return to the coordinator, which requests them again later.
    pub(super) async fn write(&self, jobs: &mut Jobs) {
        while let Some(entry) = jobs.first_entry()
            && entry.get().is_abandoned()
        {
            entry.remove();
        }
        let Some((_, first)) = jobs.first_key_value() else {
            return;
        };
        let first = first.dead_letter.clone();

        if let Err(error) = self.write_page(&first, jobs).await {
            jobs.clear();
            let cause = format!("{} {}", queue_key(&first), error.0.code_name());
            if self.warnings.start(&cause) {
                let DeadLetter { group, place, .. } = &first;
                tracing::warn!(%group, %place, %error, "records could not be dead-lettered yet");
            }
        }
    }

    async fn write_page(&self, first: &DeadLetter, jobs: &mut Jobs) -> ServiceResult<()> {
        let image = self.service.image().await?;
        let place = first.redriven_from.unwrap_or(first.place);
        let topics = Topic::of(&image, first.place.topic).zip(Topic::of(&image, place.topic));
        let Some((topic, source)) = topics else {
            for job in std::mem::take(jobs).into_values() {
                job.finish(DeadLetterOutcome::Gone);
            }
            return Ok(());
        };

        let writable = self.check_destination(&topic, first);
        let partition_key = format!("{} {}", queue_key(first), first.place.partition);
        if writable.is_err() && self.blocked_reads.is_active(&partition_key) {
            return writable;
        }

        let _admitted = self.service.memory.admit_copy(&source.entry.config).await;
        let reader = OriginalsReader {
            service: &self.service,
            cache: &self.cache,
            topic: &source,
            place,
        };
        let last = jobs.last_key_value().map_or(first.offset, |(key, _)| key.0);
        let originals = reader.read(first.offset..last + 1).await?;

        let mut letters = Letters::default();
        let mut is_blocked = false;
        while let Some(job) = next_job(jobs, first, originals.page.reach.end) {
            tokio::task::coop::consume_budget().await;
            let need = self
                .need(&topic, &reader, &originals, &job.dead_letter)
                .await;
            match need {
                Need::Nothing(outcome) => job.finish(outcome),
                Need::Letter(_) if writable.is_err() => is_blocked = true,
                Need::Letter(letter) => {
                    if !letters.accepts(&letter) {
                        self.append(&topic, first, std::mem::take(&mut letters))
                            .await?;
                    }
                    letters.push(job, letter);
                }
            }
        }

        if is_blocked {
            self.blocked_reads.start(&partition_key);
            return writable;
        }
        self.append(&topic, first, letters).await
    }

    /// Checks, without reading or writing anything, that a dead letter may be written now. Users
    /// see the reason for a refusal when they describe the consumer group.
    fn check_destination(&self, topic: &Topic, letter: &DeadLetter) -> ServiceResult<()> {
        let service = &self.service;
        let (group, to) = (&letter.group, letter.to.as_ref());
        authorize(service, &topic.name, group, to, letter.principal.as_ref())?;

        let partition = letter.redriven_from.unwrap_or(letter.place).partition;
        if let Some(reason) = obstacle(service, topic, group, to, partition..partition + 1) {
            return Err(unavailable(reason));
        }
        if self.failed_creations.is_active(&queue_key(letter)) {
            return Err(unavailable("the dead-letter topic could not be created"));
        }
        Ok(())
    }

    async fn need(
        &self,
        topic: &Topic,
        reader: &OriginalsReader<'_>,
        originals: &Originals,
        letter: &DeadLetter,
    ) -> Need {
        let Originals { page, log_start } = originals;
        if letter.offset < *log_start {
            return Need::Nothing(DeadLetterOutcome::Gone);
        }

        let built = match page.record(letter.offset) {
            Some(record) => {
                let form = page.forms.get(&letter.offset);
                let may_be_large = self.service.reaches(Feature::LargeRecords);
                let warnings = &self.warnings;
                copy(letter, &topic.entry, &record, form, may_be_large, warnings)
            }
            // The record is missing although its offset is not below the log start, so compaction
            // removed it. Write a dead letter that reports the removal.
            None if reader.topic.entry.config.compact => {
                let key = successor_key(reader, letter).await;
                notice(letter, &topic.name, key)
            }
            None => return Need::Nothing(DeadLetterOutcome::Gone),
        };

        match built {
            Some(batch) => Need::Letter(batch),
            // The failed record is already a dead letter in this topic, so it is not copied again.
            // Finishing the job would discard the record. Allow that only if a worker reported the
            // failure as permanent. Otherwise the record keeps being redelivered.
            None if letter.by_worker => Need::Nothing(DeadLetterOutcome::Done),
            None => Need::Nothing(DeadLetterOutcome::Never),
        }
    }

    /// Appends `letters` to the destination of `first`, one batch per partition, and finishes their
    /// jobs.
    async fn append(
        &self,
        topic: &Topic,
        first: &DeadLetter,
        letters: Letters,
    ) -> ServiceResult<()> {
        if letters.is_empty() {
            return Ok(());
        }

        // Check every write, because grants and usage may have changed since the turn began.
        self.check_destination(topic, first)?;
        let service = &self.service;
        let found = dead_letter_topic(service, topic, first.to.as_ref()).await;
        if found.is_err() {
            self.failed_creations.start(&queue_key(first));
        }
        let destination = found?;

        let DeadLetter { group, place, .. } = first;
        let malformed = |error: BatchError| internal("combine dead letters", &error);
        let parts = letters.by_partition(&topic.entry, destination.partitions());
        for (partition, letters) in parts.map_err(malformed)? {
            let (jobs, batch) = letters.into_batch().map_err(malformed)?;
            service
                .quotas
                .charge_dead_letters(&destination, group, batch.bytes().len());
            let appended = service
                .append_for(Task::DeadLetters, (&destination, partition), batch, TIMEOUT)
                .await;
            let rules = service.cluster_layer().inner.rules;
            if !rules.without(Weakening::FailedDeadLettersCount) {
                appended?;
            }

            let first_offset = jobs[0].dead_letter.offset;
            let records = jobs.len();
            tracing::info!(%group, %place, first_offset, records, to = %destination.name, "records were dead-lettered");
            for job in jobs {
                job.finish(DeadLetterOutcome::Done);
            }
        }
        Ok(())
    }
}

/// Removes the first job if its offset is below `end`, and it has the same destination as `first`.
/// Destinations differ if the queue's settings changed while jobs were waiting.
fn next_job(jobs: &mut Jobs, first: &DeadLetter, end: Offset) -> Option<DeadLetterJob> {
    let entry = jobs.first_entry()?;
    let letter = &entry.get().dead_letter;
    let belongs = letter.offset < end
        && letter.redriven_from == first.redriven_from
        && letter.to == first.to
        && letter.principal == first.principal;
    belongs.then(|| entry.remove())
}

fn queue_key(letter: &DeadLetter) -> String {
    format!("{} {}", letter.group, letter.place.topic)
}

/// Returns the key of a record that compaction has removed, by reading the newer record with the
/// same key. Returns `None` if the newer record is unknown or unreadable, or if the key is not
/// UTF-8.
async fn successor_key(reader: &OriginalsReader<'_>, letter: &DeadLetter) -> Option<String> {
    let offset = letter.successor?;
    let originals = reader.read(offset..offset + 1).await.ok()?;
    let key = originals.page.record(offset)?.key?.to_vec();
    String::from_utf8(key).ok()
}
