//! Records for Kafka's clients, and where partitions begin and end.

use super::{Begun, Conversation, Ended, Reply, deferred, each, millis, topic_code};
use crate::service::Service;
use crate::service::context::Context;
use crate::service::fetch::{Cursor, Reading};
use crate::service::memory::Lease;
use crate::service::page::Page;
use crate::service::topics::Topic;
use futures::FutureExt;
use futures::future::{Either, join_all};
use pubsub_core::ids::{LeaderEpoch, Offset, TopicPartition};
use pubsub_core::kafka::Code;
use pubsub_core::kafka::answers::{self, Fetched, Listed};
use pubsub_core::kafka::codec::{Reader, Writer};
use pubsub_core::kafka::requests::{self, FetchFrom};
use pubsub_core::limits::{POLL_BYTES_MAX, POLL_TIMEOUT_MS_MAX};
use std::cmp::Ordering;
use std::collections::HashMap;
use std::time::Duration;
use tokio::time::Instant;

/// A partition that may be read, or why not.
type Place = Result<(Topic, TopicPartition), Code>;

impl Conversation {
    fn place(&self, name: &str, index: i32) -> Place {
        let topic = self.kafka.service.topic_to_read(&self.cx, name).map_err(|error| topic_code(&error))?;
        let at = u32::try_from(index).ok().and_then(|index| topic.partition(index).ok());
        Ok((topic, at.ok_or(Code::UnknownTopicOrPartition)?))
    }

    /// Returns what answers once there is something to read, or the client's time is over.
    pub(super) fn fetch(&self, request: &mut Reader<'_>, mut to: Writer, v: i16) -> Result<Reply, Ended> {
        let asked = requests::Fetch::read(request, v)?;
        let mut wait = millis(asked.wait_ms, Duration::from_millis(POLL_TIMEOUT_MS_MAX));
        let bytes_max = usize::try_from(asked.bytes_max).unwrap_or(0).min(POLL_BYTES_MAX);
        let (mut topics, mut wanted) = (Vec::<Topic>::new(), Vec::new());
        let asked = each(asked.topics, |name, index, from| {
            let (topic, at) = self.place(name, index).inspect_err(|_| wait = Duration::ZERO)?;
            if topics.last().is_none_or(|last| last.id != topic.id) {
                topics.push(topic);
            }
            wanted.push((at, from));
            Ok(())
        });
        let ((service, cx), until) = (self.caller(), Instant::now() + wait);
        let only_here = self.kafka.outside.is_none();
        let reply = async move {
            let (fetched, lease) =
                fetched(&service, &cx, (&topics, &wanted), bytes_max, until, only_here).await;
            let mut fetched = fetched.into_iter();
            let mut answer = |(index, found): (i32, Result<(), Code>)| {
                (index, found.map_or_else(refused, |()| fetched.next().unwrap_or_default()))
            };
            let all = asked.into_iter().map(|(name, of)| (name, of.into_iter().map(&mut answer).collect()));
            answers::fetch(&mut to, v, &all.collect::<Vec<_>>());
            lease.send(to.finish().into())
        };
        Ok(Either::Right(reply.boxed()))
    }

    /// Answers where the records of former leaders end, by which readers see whether theirs were replaced.
    pub(super) fn epoch_ends(&self, request: &mut Reader<'_>, mut to: Writer, v: i16) -> Begun {
        let wanted = requests::epoch_ends(request, v)?;
        let wanted = each(wanted, |name, index, epoch| (self.place(name, index), epoch));
        let (service, cx) = self.caller();
        Ok(deferred(async move {
            let end = async |place: Place, epoch: i32| {
                let ((topic, at), epoch) = (place?, LeaderEpoch(u32::try_from(epoch).unwrap_or_default()));
                let found = service.epoch_end(&cx, &topic, at, epoch).await;
                let (epoch, end) = found.map_err(|error| topic_code(&error))?;
                Ok((number(epoch), end))
            };
            let mut all = Vec::with_capacity(wanted.len());
            for (name, partitions) in wanted {
                let mut ends = Vec::with_capacity(partitions.len());
                for (index, (place, epoch)) in partitions {
                    ends.push((index, end(place, epoch).await));
                }
                all.push((name, ends));
            }
            answers::epoch_ends(&mut to, &all);
            to
        }))
    }

    /// Answers where partitions begin and end, or which record was the first of a time.
    pub(super) fn list_offsets(&self, request: &mut Reader<'_>, mut to: Writer, v: i16) -> Begun {
        let wanted = requests::list_offsets(request, v)?;
        let wanted = each(wanted, |name, index, time| match time {
            Some(time) => (self.place(name, index), time),
            None => (Err(Code::InvalidRequest), 0),
        });
        let ((service, cx), only_here) = (self.caller(), self.kafka.outside.is_none());
        Ok(deferred(async move {
            let mut all = Vec::with_capacity(wanted.len());
            for (name, partitions) in wanted {
                let found = partitions.into_iter().map(async |(index, (place, time))| {
                    (index, listed(&service, &cx, place, time, only_here).await)
                });
                all.push((name, join_all(found).await));
            }
            answers::list_offsets(&mut to, v, &all);
            to
        }))
    }
}

/// Returns one result for each wanted partition. Clients that may reach any broker are served `only_here`; the others have been
/// told of no epoch, which some take for the first one.
pub(crate) async fn fetched(
    service: &Service,
    cx: &Context,
    (topics, wanted): (&[Topic], &[(TopicPartition, FetchFrom)]),
    bytes_max: usize,
    until: Instant,
    only_here: bool,
) -> (Vec<Fetched>, Lease) {
    let cursors = wanted.iter().map(|(at, from)| Cursor {
        bytes_max: usize::try_from(from.bytes_max).unwrap_or(0).max(1),
        leader_epoch: u32::try_from(from.leader_epoch).ok().filter(|_| only_here).map(LeaderEpoch),
        ..Cursor::new(*at, Offset::try_from(from.offset).unwrap_or(Offset::MAX))
    });
    let reading = Reading { only_here, bytes_max: bytes_max.max(1), ..Reading::exact(service, topics, cx) };
    let filled = reading.each(cursors.collect(), until).await;
    let (mut left, mut results) = (filled.bytes_max, HashMap::with_capacity(wanted.len()));
    results.extend(filled.pages.iter().map(|(cursor, page)| (cursor.at, converted(cursor, page, &mut left))));
    results.extend(filled.failed.iter().map(|(cursor, error)| (cursor.at, refused(topic_code(error)))));
    let result = |at| results.remove(at).unwrap_or_else(|| refused(Code::InvalidRequest));
    (wanted.iter().map(|(at, _)| at).map(result).collect(), filled.lease)
}

/// Converts the batches of a page, while `left` bytes of the response last.
fn converted(cursor: &Cursor, page: &Page, left: &mut usize) -> Fetched {
    let code = match cursor.leader_epoch.map(|expected| expected.cmp(&page.leader_epoch)) {
        Some(Ordering::Less) => return refused(Code::FencedLeaderEpoch),
        Some(Ordering::Greater) => return refused(Code::UnknownLeaderEpoch),
        _ if cursor.is_in_log(page) => Code::None,
        _ => Code::OffsetOutOfRange,
    };
    let (mut batches, mut bytes) = (Vec::new(), 0);
    for batch in page.batches.iter().filter(|_| code == Code::None) {
        // Batches that were compressed for HTTP grow many times.
        if bytes >= cursor.bytes_max.min(*left) {
            break;
        }
        let Ok(batch) = batch.to_kafka() else { return refused(Code::CorruptMessage) };
        bytes += batch.len();
        batches.push(batch);
    }
    *left = left.saturating_sub(bytes);
    Fetched { code, high_watermark: page.high_watermark, log_start: page.log_start, batches }
}

/// Returns where a partition begins or ends, or which record was the first of a time.
pub(crate) async fn listed(
    service: &Service,
    cx: &Context,
    place: Place,
    time: i64,
    only_here: bool,
) -> Listed {
    let found = async {
        let (topic, at) = place?;
        let since_ms = Some(time).filter(|time| !(-3..0).contains(time));
        let found = service.leader_offsets(cx, &topic, at, since_ms, only_here).await;
        let (ends, first) = found.map_err(|error| topic_code(&error))?;
        let offset = match time {
            -1 => Some(ends.high_watermark),
            -2 => Some(ends.log_start),
            // The newest time is the last record's.
            -3 => ends.high_watermark.checked_sub(1).filter(|last| *last >= ends.log_start),
            _ => first,
        };
        let leader_epoch = if only_here { number(ends.leader_epoch) } else { -1 };
        Ok(Listed { code: Code::None, offset, leader_epoch })
    };
    found.await.unwrap_or_else(|code| Listed { code, offset: None, leader_epoch: -1 })
}

fn refused(code: Code) -> Fetched {
    Fetched { code, ..Fetched::default() }
}

fn number(epoch: LeaderEpoch) -> i32 {
    i32::try_from(epoch.0).unwrap_or(i32::MAX)
}
