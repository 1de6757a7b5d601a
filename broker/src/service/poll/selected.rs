//! Polls the topics that a selector matches, and follows changes to them while it waits.

use super::STANDBY_PAUSE;
use super::starts::{Assignment, SelectedReader};
use crate::service::Service;
use crate::service::context::Context;
use crate::service::coordinator::Identity;
use crate::service::error::{ServiceError, ServiceResult};
use crate::service::fetch::rotation::Filled;
use crate::service::fetch::{Cursor, Reading, beyond, is_beyond, nobody, sticky};
use crate::service::topics::Topic;
use pubsub_core::filter::Filter;
use pubsub_core::ids::{BrokerId, TopicId, TopicPartition};
use pubsub_core::limits::GROUP_SESSION_MS;
use pubsub_core::peer::Start;
use pubsub_core::position::Position;
use pubsub_core::selector::Selector;
use pubsub_core::wire::error::ProblemCode;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// The parameters of a poll of several topics.
pub(crate) struct SelectedOptions {
    pub(crate) selector: Selector,
    pub(crate) who: Identity,
    /// Where to start in the topics that matched when the reader began. Never an offset.
    pub(crate) from: Start,
    pub(crate) position: Option<Position>,
    pub(crate) filter: Filter,
    pub(crate) records_max: u32,
    pub(crate) bytes_max: usize,
    pub(crate) timeout: Duration,
    pub(crate) prefer: Option<BrokerId>,
}

/// The result of a poll of several topics.
pub(crate) struct Selected {
    pub(crate) topics: Vec<Topic>,
    pub(crate) member_epochs: BTreeMap<TopicId, u64>,
    /// Why a topic, or one of its partitions, could not be read.
    pub(crate) errors: BTreeMap<TopicId, ServiceError>,
    pub(crate) filled: Filled,
    /// The reader's position before the records in `filled`.
    pub(crate) position: Position,
}

/// Waits until a matching topic has records that the reader has not read yet, and returns them.
pub(crate) async fn run(
    service: &Service,
    cx: &Context,
    wanted: &SelectedOptions,
) -> ServiceResult<Selected> {
    let poll = SelectedPoll {
        service,
        cx,
        wanted,
        deadline: Instant::now() + wanted.timeout,
    };
    poll.run().await
}

/// A poll in progress.
struct SelectedPoll<'a> {
    service: &'a Service,
    cx: &'a Context,
    wanted: &'a SelectedOptions,
    deadline: Instant,
}

impl SelectedPoll<'_> {
    async fn run(&self) -> ServiceResult<Selected> {
        let Self {
            service,
            cx,
            wanted,
            deadline,
        } = *self;
        let reader = SelectedReader {
            service,
            cx,
            who: &wanted.who,
            selector: &wanted.selector,
            from: wanted.from,
            deadline,
        };
        let mut position = wanted.position.clone().unwrap_or_default();
        let mut is_first = wanted.position.is_none();

        loop {
            if let Some(group) = wanted.who.reader.group() {
                cx.may_use_group(group.as_str())?;
            }
            let selection = service.select_topics(cx, &wanted.selector).await?;
            let selection = selection.joinable_by(&wanted.who.reader)?;
            selection.inherit(&mut position);
            let (topics, version) = (selection.topics, selection.version);
            let mut assignment = reader
                .assign(&topics, version, &mut position, is_first)
                .await?;
            is_first = false;

            let until = self.wait_end(&assignment);
            let read = tokio::select! {
                biased;
                read = self.read(&topics, &assignment.cursors, until) => read,
                () = self.await_other_topics(&topics, version, until) => continue,
            };
            let filled = match read {
                // Every topic was deleted, or its grant was revoked. That ends no pattern.
                Err(error) if is_gone(&error) => {
                    service
                        .await_image_after(version, until.min(Instant::now() + STANDBY_PAUSE))
                        .await;
                    Filled::default()
                }
                read => read?,
            };
            check_offsets(&topics, &filled)?;
            for (cursor, page) in &filled.pages {
                position.set(cursor.at.topic, page.partition, Some(page.from));
            }

            let now = Instant::now();
            let has_records = filled.pages.iter().any(|(_, page)| !page.is_empty());
            let is_scan_spent =
                !wanted.filter.is_empty() && !filled.pages.is_empty() && now < until;
            if has_records || is_scan_spent || now >= deadline || service.is_stopping() {
                note_failures(&mut assignment, &filled);
                return Ok(Selected {
                    topics,
                    member_epochs: assignment.member_epochs,
                    errors: assignment.errors,
                    filled,
                    position,
                });
            }
        }
    }

    /// Returns when to stop waiting for records, in order to renew the session or to try again for
    /// partitions that the reader does not have.
    fn wait_end(&self, assignment: &Assignment) -> Instant {
        let is_member = self.wanted.who.reader.group().is_some();
        let is_standby = assignment.cursors.is_empty() && !assignment.member_epochs.is_empty();

        let pause = if is_standby || !assignment.errors.is_empty() {
            STANDBY_PAUSE
        } else if is_member {
            Duration::from_millis(GROUP_SESSION_MS / 3)
        } else {
            return self.deadline;
        };
        self.deadline.min(Instant::now() + pause)
    }

    async fn read(
        &self,
        topics: &[Topic],
        cursors: &[Cursor],
        until: Instant,
    ) -> ServiceResult<Filled> {
        let Some(first) = topics.first().filter(|_| !cursors.is_empty()) else {
            // No metadata is newer than the highest version, so this waits until `until`, or until
            // the broker stops.
            self.service.await_image_after(u64::MAX, until).await;
            return Ok(Filled::default());
        };

        let wanted = self.wanted;
        let reading = Reading {
            topics,
            group: wanted.who.reader.group(),
            prefer: wanted.prefer,
            newest: wanted.prefer.is_none(),
            sticky: sticky(&wanted.who.reader, wanted.who.consumer.as_ref()),
            records_max: wanted.records_max,
            bytes_max: wanted.bytes_max,
            ..Reading::of(self.service, first, self.cx)
        };
        reading.scan(cursors.to_vec(), &wanted.filter, until).await
    }

    /// Returns when the selector matches other topics or partitions. Never returns after `until`,
    /// so that it cannot cancel a read that is about to end.
    async fn await_other_topics(&self, topics: &[Topic], mut version: u64, until: Instant) {
        let known = shape(topics);
        loop {
            self.service.await_image_after(version, until).await;
            if Instant::now() >= until || self.service.is_stopping() {
                return std::future::pending().await;
            }

            let selector = &self.wanted.selector;
            match self.service.select_topics(self.cx, selector).await {
                Ok(selection) if shape(&selection.topics) == known => version = selection.version,
                Ok(_) | Err(_) => return,
            }
        }
    }
}

/// Returns each topic's id and number of partitions.
fn shape(topics: &[Topic]) -> Vec<(TopicId, u32)> {
    let shape_of = |topic: &Topic| (topic.id, topic.partitions());
    topics.iter().map(shape_of).collect()
}

fn is_gone(error: &ServiceError) -> bool {
    matches!(
        error.code(),
        ProblemCode::TopicNotFound | ProblemCode::Forbidden
    )
}

/// Rejects a position that is far past the end of a partition.
fn check_offsets(topics: &[Topic], filled: &Filled) -> ServiceResult<()> {
    for (cursor, page) in &filled.pages {
        if is_beyond(page.from, page.log_end)
            && let Some(topic) = topics.iter().find(|topic| topic.id == cursor.at.topic)
        {
            return Err(beyond(&topic.name, page.partition, page.from, page.log_end));
        }
    }
    Ok(())
}

/// Records an error for each topic with an assigned partition that was not read.
fn note_failures(assignment: &mut Assignment, filled: &Filled) {
    for (cursor, error) in &filled.failed {
        assignment.errors.insert(cursor.at.topic, error.clone());
    }

    let pages = filled.pages.iter();
    let read: BTreeSet<TopicPartition> = pages.map(|(cursor, _)| cursor.at).collect();
    for cursor in &assignment.cursors {
        if !read.contains(&cursor.at) {
            let error = assignment.errors.entry(cursor.at.topic);
            error.or_insert_with(|| nobody(cursor.at.partition));
        }
    }
}
