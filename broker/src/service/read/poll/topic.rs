//! Determines which partitions a poll of one topic reads, and where it starts in each.

use super::Assignment;
use crate::service::error::{ServiceError, ServiceResult, group as group_error};
use crate::service::groups::behind;
use crate::service::read::fetch::Cursor;
use crate::service::read::reader::{COORDINATOR_WAIT, Joining, ReaderSession, without_offsets};
use crate::service::topics::Topic;
use pubsub_core::group::{GroupError, Held, Reader};
use pubsub_core::ids::Offset;
use pubsub_core::wire::error::ProblemCode;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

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

    /// Returns whether a start lies beyond the offset at which its partition last lost its end.
    fn is_past_loss(&self, topic: &Topic) -> bool {
        (0..).zip(&topic.entry.partitions).any(|(number, entry)| {
            let last = entry.losses.since(0).last();
            last.is_some_and(|loss| self.of(number) > Some(loss.end))
        })
    }
}

/// The topic of a poll, and where to start in it.
pub(crate) struct OneTopic {
    pub(crate) name: String,
    pub(crate) partition: Option<u32>,
    pub(crate) from: From,
    /// When the reader got to the offsets of `from`, in milliseconds since 1970.
    pub(crate) read_ms: From,
}

impl OneTopic {
    /// Returns when the reader got to its start offset in a partition, if it has said both.
    pub(super) fn read_ms(&self, partition: u32) -> Option<i64> {
        self.from.of(partition)?;
        self.read_ms.of(partition)?.try_into().ok()
    }

    /// Looks up the topic, and checks the other parameters against it.
    pub(super) async fn find(&self, session: ReaderSession<'_>) -> ServiceResult<Topic> {
        let ReaderSession { service, cx, who } = session;
        cx.may_consume(&self.name, who.reader.group())?;
        let topic = service.topic(cx, &self.name).await?;

        if let Some(partition) = self.partition {
            topic.partition(partition)?;
        } else if self.from.all.is_some_and(|offset| offset > 0) && topic.partitions() > 1 {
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
        Ok(topic)
    }

    /// Returns the reader's current positions. For a group, also joins it or renews the membership.
    pub(super) async fn assign(
        &self,
        session: ReaderSession<'_>,
        topic: &Topic,
        deadline: Instant,
    ) -> ServiceResult<Assignment> {
        let reader = &session.who.reader;
        let mut how = Joining::default();
        if reader.group().is_none() && self.from.is_past_loss(topic) {
            // The start may date from before the loss. As a mere heartbeat, this poll does not make
            // the coordinator trust the reader's next commit.
            how.held = Some(Held {
                member_epoch: 0,
                owned: None,
            });
        }
        let unanswered = [ProblemCode::Unavailable, ProblemCode::OutcomeUnknown];

        // Neither an anonymous reader nor one with its own start depends on a coordinator.
        let joined = if *reader == Reader::Anonymous && session.service.has_lost_coordinators() {
            without_offsets(topic)
        } else if self.from.all.is_some() && reader.group().is_none() {
            how.is_optional = true;
            let until = Instant::now() + POSITION_WAIT;
            match session.join(topic, how, until).await {
                Err(error) if unanswered.contains(&error.code()) => without_offsets(topic),
                joined => joined?,
            }
        } else {
            let until = deadline.max(Instant::now() + COORDINATOR_WAIT);
            session.join(topic, how, until).await?
        };

        let mut partitions = joined.partitions;
        if let Some(wanted) = self.partition {
            partitions.retain(|(partition, _)| *partition == wanted);
            if partitions.is_empty() {
                return Err(group_error(&GroupError::Fenced).partition(wanted));
            }
        }
        let cursor = |(partition, committed)| {
            let from = self.from.of(partition).unwrap_or(behind(committed));
            Cursor::of_reader(topic.id, partition, from, committed)
        };
        let cursors: Vec<Cursor> = partitions.into_iter().map(cursor).collect();

        // A reader that goes back to offset 0 after a commit asks for whatever is left.
        let is_resumed = |cursor: &&Cursor| {
            cursor.committed < 0 && joined.positioned.contains(&cursor.at.partition)
        };
        let mut assignment = Assignment {
            resumed: cursors.iter().filter(is_resumed).map(|it| it.at).collect(),
            cursors,
            ..Assignment::default()
        };
        assignment.note_beginnings(topic.id, &joined.begun_ms);
        Ok(assignment)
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
