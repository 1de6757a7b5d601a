//! Finding and reading the dead letters of a queue, with the caller's grants and quotas.

use super::originals::Originals;
use crate::service::Service;
use crate::service::context::{Context, SYSTEM};
use crate::service::error::{ServiceError, ServiceResult, unavailable};
use crate::service::groups::coordinator::coordinator_deadline;
use crate::service::limits::memory::Lease;
use crate::service::publish::validation::{Values, findings};
use crate::service::read::fetch::{Cursor, Reading};
use crate::service::read::offsets::leader_view;
use crate::service::topics::Topic;
use futures::{StreamExt, TryStreamExt};
use pubsub_core::feature::Feature;
use pubsub_core::group::redrive::{Excluded, LedgerId, Letter, Marks};
use pubsub_core::group::requests;
use pubsub_core::group::work::jobs::JobId;
use pubsub_core::ids::{GroupId, Offset, TopicPartition};
use pubsub_core::limits::{REDRIVE_BATCH_BYTES, REDRIVE_REQUEST_RECORDS};
use pubsub_core::validation::Violation;
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::formats::Validation;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;
use tokio::time::Instant;

/// Maximum number of partitions that one request works on concurrently.
const PARTITIONS_AT_ONCE: usize = 32;
/// A request stops reading pages once it has run for this long, so that it ends well before the
/// client's timeout.
const REQUEST_TIME: Duration = Duration::from_secs(3);

/// A queue's topic and its dead-letter topic.
pub(super) struct Located<'a> {
    pub(super) topic: Topic,
    pub(super) dead_letter_name: String,
    /// `None` until the first dead letter is written, because its topic is created on demand.
    pub(super) source: Option<Source<'a>>,
}

/// Finds a queue's dead-letter topic.
///
/// # Errors
/// Returns 401 or 403 unless the caller may read the topic, the group and the dead-letter topic.
/// Returns 404 if the topic or the group does not exist.
pub(super) async fn locate<'a>(
    service: &'a Service,
    cx: &'a Context,
    group: &'a GroupId,
    topic: &str,
) -> ServiceResult<Located<'a>> {
    cx.may_consume(topic, Some(group))?;
    let topic = service.user_topic(cx, topic).await?;

    let queue = service
        .describe_group(group)
        .await?
        .working_on
        .into_iter()
        .find(|queue| queue.topic == topic.id);
    let named = queue.and_then(|queue| queue.settings.dead_letter_topic);
    let dead_letter_name = topic.dead_letter_name(named.as_ref());

    cx.may_consume(&dead_letter_name, None)?;
    let source = match service.topic(cx, &dead_letter_name).await {
        Ok(dead_letters) => Some(Source {
            service,
            cx,
            group,
            topic: topic.clone(),
            dead_letters,
        }),
        Err(error) if error.code() == ProblemCode::TopicNotFound => None,
        Err(error) => return Err(error),
    };
    Ok(Located {
        topic,
        dead_letter_name,
        source,
    })
}

/// Reads the dead letters of one queue on behalf of one caller.
pub(super) struct Source<'a> {
    pub(super) service: &'a Service,
    pub(super) cx: &'a Context,
    pub(super) group: &'a GroupId,
    pub(super) topic: Topic,
    pub(super) dead_letters: Topic,
}

/// The result of one read of the dead-letter topic.
pub(super) struct LetterPage {
    /// The dead letters that were found, in ascending offset order.
    pub(super) letters: Vec<Letter>,
    /// All records before this offset were examined.
    pub(super) next: Offset,
    pub(super) lease: Lease,
    /// The number of records that were examined.
    records: usize,
}

impl LetterPage {
    /// Returns those of `offsets` that hold none of this page's dead letters.
    pub(super) fn missing(
        &self,
        offsets: impl Iterator<Item = Offset>,
    ) -> impl Iterator<Item = Offset> {
        offsets.filter(move |offset| {
            let found = self.letters.binary_search_by_key(offset, Letter::offset);
            found.is_err()
        })
    }
}

/// Tracks how much one request has read, to bound its work.
pub(super) struct Budget {
    until: Instant,
    pages: usize,
    records: usize,
}

impl Budget {
    pub(super) fn new() -> Self {
        Self {
            until: Instant::now() + REQUEST_TIME,
            pages: 0,
            records: 0,
        }
    }

    pub(super) fn spend(&mut self, page: &LetterPage) {
        self.pages += 1;
        self.records += page.records;
    }

    pub(super) fn is_used(&self) -> bool {
        self.pages > 0
    }

    /// Returns whether the request has reached its limit on time or records, and must respond now.
    /// Returns `false` until one page has been read, so that every request makes progress.
    pub(super) fn is_spent(&self) -> bool {
        self.is_used() && (self.records >= REDRIVE_REQUEST_RECORDS || Instant::now() >= self.until)
    }
}

impl Source<'_> {
    fn partition(&self, partition: u32) -> TopicPartition {
        TopicPartition {
            topic: self.dead_letters.id,
            partition,
        }
    }

    /// Returns, for each partition of the dead-letter topic, an offset that is above all
    /// acknowledged records.
    async fn acknowledged_ends(&self) -> ServiceResult<Vec<Offset>> {
        let mut views = Vec::new();
        for partition in 0..self.dead_letters.partitions() {
            views.push(leader_view(
                self.service,
                &SYSTEM,
                &self.dead_letters,
                self.partition(partition),
                false,
            ));
        }
        let views: Vec<_> = futures::stream::iter(views)
            .buffered(PARTITIONS_AT_ONCE)
            .try_collect()
            .await?;
        Ok(views.iter().map(|view| view.ends().acked_end).collect())
    }

    /// Returns the range of readable offsets in each partition of the dead-letter topic. The ranges
    /// cover all acknowledged dead letters.
    ///
    /// # Errors
    /// 503 if a partition is offline, or if the responding replica lags, as after a restart.
    pub(super) async fn bounds(&self) -> ServiceResult<Vec<Range<Offset>>> {
        let ends = self.acknowledged_ends().await?;

        let partitions = 0..self.dead_letters.partitions();
        let cursors = partitions
            .map(|partition| Cursor::new(self.partition(partition), Offset::MAX))
            .collect();
        let reading = Reading::of(self.service, &self.dead_letters, &SYSTEM);
        let mut found = reading.each(cursors, Instant::now()).await;
        if let Some((_, error)) = found.failed.pop() {
            return Err(error);
        }
        found.pages.sort_by_key(|(_, page)| page.partition);
        if let Some(((_, page), _)) = found
            .pages
            .iter()
            .zip(ends)
            .find(|((_, page), end)| page.high_watermark < *end)
        {
            return Err(unread(page.partition));
        }
        Ok(found
            .pages
            .iter()
            .map(|(_, page)| page.log_start..page.readable_end)
            .collect())
    }

    /// Returns the id of this queue's ledger. The coordinator uses the ledger to track which dead
    /// letters have been redriven.
    pub(super) fn ledger(&self) -> LedgerId {
        LedgerId {
            group: self.group.clone(),
            topic: self.topic.name.clone(),
            dead_letter_topic: self.dead_letters.id,
        }
    }

    /// Returns the offsets that are marked as redriven, by partition. The coordinator also discards
    /// its marks for offsets below `log_starts`, because those records have been deleted.
    pub(super) async fn marks(
        &self,
        log_starts: Vec<Offset>,
    ) -> ServiceResult<BTreeMap<u32, Marks>> {
        let request = requests::redrive_marks(self.ledger(), log_starts);
        self.service.group(request, coordinator_deadline()).await
    }

    /// Returns the dead letters that a redrive leaves out unless they are selected. This does not
    /// raise the feature level. While a broker runs an older release, none are left out.
    pub(super) async fn excluded(&self) -> ServiceResult<Excluded> {
        if !self.service.all_support(Feature::Discard) {
            return Ok(Excluded::default());
        }

        let request = requests::excluded_dead_letters(self.ledger());
        let mut excluded = self.service.group(request, coordinator_deadline()).await?;

        if let Some(group) = self.sqs_group() {
            let request = requests::excluded_dead_letters(LedgerId {
                group,
                ..self.ledger()
            });
            let deleted = self.service.group(request, coordinator_deadline()).await?;
            excluded.processed.extend(deleted.processed);
        }
        Ok(excluded)
    }

    /// Returns the group that reads the dead-letter topic, if that is an SQS queue.
    fn sqs_group(&self) -> Option<GroupId> {
        pubsub_core::sqs::group_of(&self.dead_letters.entry)
    }

    /// Examines up to `records_max` records, beginning at `offsets.start`, and returns this queue's
    /// dead letters among them. Skips the offsets for which `wants` returns `false`.
    ///
    /// # Errors
    /// Any error of a read, and 503 if the replica does not have the first offset yet.
    pub(super) async fn read(
        &self,
        partition: u32,
        offsets: Range<Offset>,
        records_max: usize,
        wants: &(dyn Fn(Offset) -> bool + Sync),
    ) -> ServiceResult<LetterPage> {
        let reading = Reading {
            group: Some(self.group),
            records_max: u32::try_from(records_max).unwrap_or(u32::MAX),
            bytes_max: REDRIVE_BATCH_BYTES,
            whole_batches: true,
            ..Reading::of(self.service, &self.dead_letters, self.cx)
        };
        let cursor = Cursor::new(self.partition(partition), offsets.start);
        let (mut page, mut bytes_max, mut lease) =
            reading.leased_page(cursor, Instant::now()).await?;

        // Confirm an empty result with a second read. A replica can appear empty once if it is
        // removed during the read. The redrive would then mark the unread offsets as redriven.
        if page.batches.is_empty() {
            (page, bytes_max, lease) = reading.leased_page(cursor, Instant::now()).await?;
        }

        // If the page has no batches, all records from the requested offset to the end of the log
        // have been deleted.
        let end = if page.batches.is_empty() {
            page.readable_end.max(page.log_start)
        } else {
            page.end()
        };
        if end <= offsets.start || bytes_max == 0 {
            return Err(unread(partition));
        }

        let mut found = LetterPage {
            letters: vec![],
            next: end.min(offsets.end),
            lease,
            records: 0,
        };
        for record in page
            .records()
            .filter(|record| offsets.contains(&record.offset))
        {
            if found.records == records_max {
                found.next = record.offset;
                break;
            }
            found.records += 1;
            if wants(record.offset) {
                found
                    .letters
                    .extend(Letter::of(&record, self.group, &self.topic.name));
            }
        }
        Ok(found)
    }

    /// Returns the dead letters that the queue's topic rejects, by their index. Anyone who may
    /// publish to the dead-letter topic could otherwise bypass validation.
    ///
    /// A copy of a record that the topic holds is not rejected. That record was accepted under the
    /// settings of its time, and a job that merely waits is not checked again either.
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

        // In this order, one read serves all dead letters whose originals are near each other.
        let mut invalid = Vec::from_iter(found.explained);
        invalid.sort_by_key(|(index, _)| letters[*index].origin());
        let mut originals = Originals::new(self.service, &self.topic);
        let mut rejections = BTreeMap::new();
        for (index, violation) in invalid {
            if !originals.has(letters[index]).await? {
                rejections.insert(index, violation);
            }
        }
        Ok(rejections)
    }

    /// If the dead-letter topic is an SQS queue, finishes redriven dead letters there, so that a
    /// redrive moves them.
    pub(super) async fn delete_from_queue(
        &self,
        partition: u32,
        offsets: &[Offset],
    ) -> ServiceResult<()> {
        let Some(group) = self.sqs_group().filter(|_| !offsets.is_empty()) else {
            return Ok(());
        };
        let jobs = offsets.iter().map(|offset| JobId::new(partition, *offset));
        let cancel = requests::cancel_jobs(group, self.dead_letters.id, jobs.collect());

        // A queue that refuses, for example because it is frozen, keeps its messages.
        match self.service.group(cancel, coordinator_deadline()).await {
            Err(error) if error.0.status >= 500 => Err(error),
            Ok(_) | Err(_) => Ok(()),
        }
    }
}

fn unread(partition: u32) -> ServiceError {
    unavailable(format!(
        "partition {partition} of the dead-letter topic cannot be read right now; try again"
    ))
}
