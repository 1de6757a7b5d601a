//! Listing a queue's dead letters.

use super::cursor::Position;
use super::source::{Budget, Located, locate};
use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::ServiceResult;
use crate::service::limits::memory::Lease;
use pubsub_core::feature::Feature;
use pubsub_core::group::redrive::{Excluded, Exclusion, Letter, Marks};
use pubsub_core::ids::{GroupId, Offset, TopicName};
use pubsub_core::limits::REDRIVE_BATCH_BYTES;
use pubsub_core::wire::formats::Formats;
use std::collections::BTreeMap;

/// The minimum number of records that one read examines, even if the client requested fewer.
/// Several queues can share a dead-letter topic, so only a few of the examined records may belong
/// to the requested queue.
const READ_RECORDS_MIN: usize = 200;

/// The parameters of a dead-letter listing.
pub(crate) struct ListRequest {
    pub(crate) topic: String,
    /// Whether to list the redriven, discarded and processed dead letters too.
    pub(crate) include_redriven: bool,
    /// Only dead letters whose reason contains this text are listed.
    pub(crate) reason: String,
    pub(crate) limit: usize,
    pub(crate) after: Option<String>,
}

/// One page of dead letters.
pub(crate) struct Listing {
    pub(crate) topic: TopicName,
    pub(crate) dead_letter_topic: String,
    pub(crate) entries: Vec<Entry>,
    pub(crate) next: Option<String>,
    /// The formats of the queue's topic, in which its workers got the jobs.
    pub(crate) formats: Formats,
    /// The memory lease for `entries`.
    pub(crate) lease: Lease,
    bytes: usize,
}

pub(crate) struct Entry {
    pub(crate) partition: u32,
    pub(crate) letter: Letter,
    pub(crate) redriven: bool,
    /// Why a redrive leaves this dead letter out. `None` if it is redriven.
    pub(crate) exclusion: Option<Exclusion>,
}

/// Returns one page of a queue's dead letters.
///
/// # Errors
/// Returns 401 or 403 if the caller is not authenticated or not authorized, and 404 if the group or
/// the topic does not exist. Also returns any error from reading the dead-letter topic.
pub(crate) async fn list(
    service: &Service,
    cx: &Context,
    group: &GroupId,
    request: &ListRequest,
) -> ServiceResult<Listing> {
    let Located {
        topic,
        dead_letter_name,
        source,
    } = locate(service, cx, group, &request.topic).await?;
    let dead_letters = source.as_ref().map(|source| &source.dead_letters);
    let after = Position::parse(request.after.as_deref(), dead_letters, "query")?;
    let mut listing = Listing {
        topic: topic.name.clone(),
        dead_letter_topic: dead_letter_name,
        entries: vec![],
        next: None,
        formats: topic.entry.config.formats(),
        lease: Lease::default(),
        bytes: 0,
    };
    let Some(source) = source else {
        return Ok(listing);
    };
    let mut position = after.unwrap_or_else(|| Position::start(&source.dead_letters));
    let bounds = source.bounds().await?;
    // Fetch the offsets that are marked as redriven. If `Feature::Redrive` is not enabled yet,
    // nothing can have been redriven, so skip the request.
    let marks = if service.reaches(Feature::Redrive) {
        source.marks(vec![]).await?
    } else {
        BTreeMap::new()
    };
    let excluded = source.excluded().await?;
    let mut budget = Budget::new();
    let unmarked = Marks::default();
    while let Some(retained) = bounds.get(position.partition as usize) {
        let partition = position.partition;
        let from = position.offset.max(retained.start);
        let marks = marks.get(&partition).unwrap_or(&unmarked);
        let hidden = if request.include_redriven {
            Marks::default()
        } else {
            excluded.of(partition).with(marks.spans())
        };
        position.offset = hidden.skip(from);
        if position.offset >= retained.end {
            position.partition = partition + 1;
            position.offset = 0;
            continue;
        }
        if listing.is_full(request.limit) || budget.is_spent() {
            listing.next = Some(position.to_string());
            break;
        }
        let wants = |offset: Offset| !hidden.contains(offset);
        let records_max = request.limit.max(READ_RECORDS_MIN);
        let mut page = match source
            .read(
                partition,
                position.offset..retained.end,
                records_max,
                &wants,
            )
            .await
        {
            Ok(page) => page,
            // If the read quota is exceeded after at least one read, return a partial page. Failing
            // the request would discard that progress, and every retry would exceed the quota at
            // the same point.
            Err(error) if budget.is_used() && error.0.status == 429 => {
                listing.next = Some(position.to_string());
                break;
            }
            Err(error) => return Err(error),
        };
        budget.spend(&page);
        page.letters
            .retain(|letter| letter.reason.contains(&request.reason));
        position.offset = listing
            .add(partition, page.letters, marks, &excluded, request.limit)
            .unwrap_or(page.next);
        page.lease.resize(listing.bytes);
        listing.lease = page.lease;
    }
    Ok(listing)
}

impl Listing {
    fn is_full(&self, limit: usize) -> bool {
        self.entries.len() >= limit || self.bytes >= REDRIVE_BATCH_BYTES
    }

    /// Adds dead letters to this page until it is full. Returns the offset of the first dead letter
    /// that does not fit, or `None` if all fit.
    fn add(
        &mut self,
        partition: u32,
        letters: Vec<Letter>,
        marks: &Marks,
        excluded: &Excluded,
        limit: usize,
    ) -> Option<Offset> {
        for letter in letters {
            if self.is_full(limit) {
                return Some(letter.offset());
            }
            self.bytes += letter.bytes();
            let redriven = marks.contains(letter.offset());
            let exclusion = excluded.reason(partition, letter.offset());
            self.entries.push(Entry {
                partition,
                redriven,
                exclusion: exclusion.filter(|_| !redriven),
                letter,
            });
        }
        None
    }
}
