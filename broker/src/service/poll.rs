//! The poll operation: joins a group or renews the membership, and reads after the committed
//! offsets.

pub(crate) mod members;
pub(crate) mod selected;
mod starts;

use crate::service::Service;
use crate::service::context::Context;
use crate::service::coordinator::Identity;
use crate::service::error::{ServiceError, ServiceResult, group as group_error};
use crate::service::fetch::rotation::Filled;
use crate::service::fetch::{Cursor, Reading, beyond, is_beyond, sticky};
use crate::service::groups::behind;
use crate::service::topics::Topic;
use futures::TryFutureExt;
use pubsub_core::filter::Filter;
use pubsub_core::group::{GroupError, Reader};
use pubsub_core::ids::{BrokerId, Offset, TopicPartition};
use pubsub_core::limits::GROUP_SESSION_MS;
use pubsub_core::wire::error::ProblemCode;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// How often a standby (a group member that has no partitions) checks whether a partition has
/// become free.
pub(super) const STANDBY_PAUSE: Duration = Duration::from_millis(500);

/// How long the group's coordinator may be unavailable before the reader gets an error.
pub(super) const COORDINATOR_WAIT: Duration = Duration::from_millis(1_000);

/// The timeout for looking up a reader's committed offset when the reader has specified its own
/// start offset. The committed offset is then only reported in the response, and is not needed for
/// the read.
const POSITION_WAIT: Duration = Duration::from_millis(250);

/// Explicit start offsets, which a reader uses instead of resuming after its committed offsets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct From {
    all: Option<Offset>,
    each: BTreeMap<u32, Offset>,
}

impl From {
    /// Parses either one offset for all partitions, such as `12`, or a list of `partition:offset`
    /// pairs, such as `0:12,3:7`.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        if let Ok(all) = text.parse() {
            return Some(Self {
                all: Some(all),
                each: BTreeMap::new(),
            });
        }
        let pairs = text.split(',').map(|pair| {
            let (partition, offset) = pair.split_once(':')?;
            Some((partition.parse().ok()?, offset.parse().ok()?))
        });
        Some(Self {
            all: None,
            each: pairs.collect::<Option<_>>()?,
        })
    }

    fn of(&self, partition: u32) -> Option<Offset> {
        self.each.get(&partition).copied().or(self.all)
    }
}

/// The parameters of a poll.
pub(crate) struct PollOptions {
    pub(crate) topic: String,
    pub(crate) partition: Option<u32>,
    pub(crate) who: Identity,
    pub(crate) from: From,
    /// Empty unless the reader has neither a group nor a consumer id.
    pub(crate) filter: Filter,
    pub(crate) records_max: u32,
    pub(crate) bytes_max: usize,
    pub(crate) timeout: Duration,
    pub(crate) prefer: Option<BrokerId>,
}

/// Waits until there are records that the reader has not read yet, and returns them.
pub(crate) async fn run(
    service: &Service,
    cx: &Context,
    wanted: &PollOptions,
) -> ServiceResult<(Topic, Filled)> {
    cx.may_consume(&wanted.topic, wanted.who.reader.group())?;
    let topic = service.topic(cx, &wanted.topic).await?;
    if let Some(partition) = wanted.partition {
        topic.partition(partition)?;
    } else if wanted.from.all.is_some_and(|offset| offset > 0) && topic.partitions() > 1 {
        let count = topic.partitions();
        let msg = format!(
            "the topic has {count} partitions, each with its own offsets: specify a partition, or use \
             partition:offset pairs"
        );
        return Err(ServiceError::field(
            "value_error",
            &["query", "from_offset"],
            msg,
        ));
    }
    let reading = Reading {
        group: wanted.who.reader.group(),
        prefer: wanted.prefer,
        newest: wanted.prefer.is_none(),
        sticky: sticky(&wanted.who.reader, wanted.who.consumer.as_ref()),
        records_max: wanted.records_max,
        bytes_max: wanted.bytes_max,
        ..Reading::of(service, &topic, cx)
    };
    let filled = Poll {
        service,
        topic: &topic,
        wanted,
        reading,
    }
    .run()
    .await?;
    Ok((topic, filled))
}

/// A poll in progress.
struct Poll<'a> {
    service: &'a Service,
    topic: &'a Topic,
    wanted: &'a PollOptions,
    reading: Reading<'a>,
}

impl Poll<'_> {
    async fn run(&self) -> ServiceResult<Filled> {
        let deadline = Instant::now() + self.wanted.timeout;
        let group = matches!(self.wanted.who.reader, Reader::Group(_));
        loop {
            // Check authorization in every iteration. A standby member has no partitions, so it
            // never reaches the authorization check of a read. It must still leave the group when
            // its grant is revoked.
            self.reading
                .cx
                .may_consume(self.topic.name.as_str(), self.reading.group)?;
            let cursors = match self.cursors(deadline).await {
                // This broker is stopping, so return an empty response instead of an error. Polls
                // that are waiting for records get the same response during shutdown. The reader
                // then continues at another broker.
                Err(ServiceError(problem))
                    if problem.status == 503 && self.service.is_stopping() =>
                {
                    vec![]
                }
                found => found?,
            };
            // Stop waiting in time to renew the group session. If the session expired, the reader
            // would lose its partitions.
            let renew = Instant::now() + Duration::from_millis(GROUP_SESSION_MS / 3);
            let mut until = if group { deadline.min(renew) } else { deadline };
            if cursors.is_empty() {
                until = until.min(Instant::now() + STANDBY_PAUSE);
                tokio::time::sleep_until(until).await;
                if Instant::now() >= deadline || self.service.is_stopping() {
                    return Ok(Filled::default());
                }
                continue;
            }
            let filter = &self.wanted.filter;
            let filled = self.reading.scan(cursors, filter, until).await?;
            let pages = &filled.pages;
            if let Some((_, page)) = pages
                .iter()
                .find(|(_, page)| is_beyond(page.from, page.log_end))
            {
                return Err(beyond(
                    &self.topic.name,
                    page.partition,
                    page.from,
                    page.log_end,
                ));
            }
            let over = Instant::now() >= deadline || self.service.is_stopping();
            // A scan returns even without a match, because its reader needs to know where it stopped.
            if over || !filter.is_empty() || pages.iter().any(|(_, page)| !page.is_empty()) {
                return Ok(filled);
            }
        }
    }

    /// Returns the reader's current positions. For a group, also joins it or renews the membership.
    async fn cursors(&self, deadline: Instant) -> ServiceResult<Vec<Cursor>> {
        let join = self.wanted.who.join(self.topic, false, false, None);
        let retry_until = deadline.max(Instant::now() + COORDINATOR_WAIT);
        let given =
            self.wanted.from.all.is_some() && !matches!(self.wanted.who.reader, Reader::Group(_));
        let reply = if self.wanted.who.reader == Reader::Anonymous
            && self.service.has_lost_coordinators()
        {
            // The coordinators are unreachable, but an anonymous reader (one with neither a group
            // nor a consumer id) does not depend on them. Continue without committed offsets.
            None
        } else if given {
            // The reader gave a start offset, so its committed offset is needed only for the
            // response. The read therefore continues even if the coordinator is unavailable.
            let until = Instant::now() + POSITION_WAIT;
            let ask = |join| {
                self.service
                    .broker
                    .group(join, until)
                    .map_err(|error| group_error(&error))
            };
            match self.reading.cx.join_with_own_offsets(join, ask).await {
                Err(error)
                    if matches!(
                        error.code(),
                        ProblemCode::Unavailable | ProblemCode::OutcomeUnknown
                    ) =>
                {
                    None
                }
                reply => Some(reply?),
            }
        } else {
            Some(
                self.reading
                    .cx
                    .join_with_own_offsets(join, |join| self.service.group(join, retry_until))
                    .await?,
            )
        };
        let partitions = match reply {
            Some(joined) => joined.partitions,
            None => (0..self.topic.partitions())
                .map(|partition| (partition, -1))
                .collect(),
        };
        if let Some(wanted) = self.wanted.partition
            && !partitions.iter().any(|(partition, _)| *partition == wanted)
        {
            return Err(group_error(&GroupError::Fenced).partition(wanted));
        }
        let chosen = partitions
            .into_iter()
            .filter(|(no, _)| self.wanted.partition.is_none_or(|wanted| wanted == *no));
        let cursor = |(partition, committed): (u32, i64)| {
            let at = TopicPartition {
                topic: self.topic.id,
                partition,
            };
            Cursor {
                committed,
                ..Cursor::new(
                    at,
                    self.wanted.from.of(partition).unwrap_or(behind(committed)),
                )
            }
        };
        Ok(chosen.map(cursor).collect())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_start_is_one_offset_or_one_for_each_partition() {
        assert_eq!(From::parse("12").unwrap().of(5), Some(12));
        let each = From::parse("0:12,3:7").unwrap();
        assert_eq!(
            (each.of(0), each.of(3), each.of(1)),
            (Some(12), Some(7), None)
        );
        for text in ["-1", "x", "0:", "1:2,", "1180591620717411303424"] {
            assert_eq!(From::parse(text), None, "{text}");
        }
    }
}
