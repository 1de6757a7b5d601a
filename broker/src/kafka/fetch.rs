//! `Fetch`: records for Kafka clients.

use super::{Conversation, Ended, Reply, each, millis, now, topic_code};
use crate::service::Service;
use crate::service::context::Context;
use crate::service::fetch::{Cursor, Reading};
use crate::service::memory::Lease;
use crate::service::page::Page;
use crate::service::topics::Topic;
use futures::FutureExt;
use futures::future::Either;
use pubsub_core::ids::{LeaderEpoch, Offset, TopicPartition};
use pubsub_core::isolation::Isolation;
use pubsub_core::kafka::Code;
use pubsub_core::kafka::answers::{self, Fetched};
use pubsub_core::kafka::codec::{Reader, Writer};
use pubsub_core::kafka::requests::{self, FetchFrom};
use pubsub_core::limits::{POLL_BYTES_MAX, POLL_TIMEOUT_MS_MAX};
use pubsub_core::quota::Rate;
use std::cmp::Ordering;
use std::collections::HashMap;
use std::time::Duration;
use tokio::time::Instant;

/// A partition that the client may read, or the error code.
pub(crate) type ResolvedPartition = Result<(Topic, TopicPartition), Code>;

pub(super) fn place_in(
    topic: crate::service::error::ServiceResult<Topic>,
    index: i32,
) -> ResolvedPartition {
    let topic = topic.map_err(|error| topic_code(&error))?;
    let at = u32::try_from(index)
        .ok()
        .and_then(|index| topic.partition(index).ok());
    Ok((topic, at.ok_or(Code::UnknownTopicOrPartition)?))
}

impl Conversation {
    pub(super) fn place(&self, name: &str, index: i32) -> ResolvedPartition {
        place_in(self.kafka.service.topic_to_read(&self.cx, name), index)
    }

    /// Returns a reply that completes once there is enough to read, or the client's wait time
    /// expires.
    pub(super) fn fetch(
        &self,
        request: &mut Reader<'_>,
        mut to: Writer,
        v: i16,
    ) -> Result<Reply, Ended> {
        let asked = requests::Fetch::read(request, v)?;
        if asked.is_incremental {
            return Ok(Either::Left(now(to, |to| {
                answers::fetch(to, v, 0, Code::FetchSessionIdNotFound, &[])
            })));
        }
        let mut wait = millis(asked.wait_ms, Duration::from_millis(POLL_TIMEOUT_MS_MAX));
        let bytes_max = usize::try_from(asked.bytes_max)
            .unwrap_or(0)
            .min(POLL_BYTES_MAX);
        let bytes_min = usize::try_from(asked.bytes_min)
            .unwrap_or(0)
            .min(bytes_max.max(1));
        let (mut topics, mut wanted, isolation) =
            (Vec::<Topic>::new(), Vec::new(), asked.isolation);
        let asked = each(asked.topics, |name, index, from| {
            let (topic, at) = self
                .place(name, index)
                .inspect_err(|_| wait = Duration::ZERO)?;
            if topics.last().is_none_or(|last| last.id != topic.id) {
                topics.push(topic);
            }
            wanted.push((at, from));
            Ok(())
        });
        if bytes_min == 0 || wanted.is_empty() {
            wait = Duration::ZERO;
        }
        let ((service, cx), until) = (self.caller(), Instant::now() + wait);
        let (only_here, throttle) = (self.kafka.outside.is_none(), self.throttle.clone());
        let reply = async move {
            let (fetched, lease) = fetched(
                &service,
                &cx,
                (&topics, &wanted),
                (bytes_min, bytes_max),
                until,
                (isolation, only_here),
            )
            .await;
            let mut fetched = fetched.into_iter();
            let mut answer = |(index, found): (i32, Result<(), Code>)| {
                (
                    index,
                    found.map_or_else(refused, |()| fetched.next().unwrap_or_default()),
                )
            };
            let all = asked
                .into_iter()
                .map(|(name, of)| (name, of.into_iter().map(&mut answer).collect()));
            let names = topics.iter().map(|topic| topic.name.as_str());
            let throttle_ms = throttle.mute(service.throttle(&cx, names, Rate::Read));
            answers::fetch(
                &mut to,
                v,
                throttle_ms,
                Code::None,
                &all.collect::<Vec<_>>(),
            );
            lease.send(to.finish().into())
        };
        Ok(Either::Right(reply.boxed()))
    }
}

/// Returns one result for each wanted partition.
///
/// `only_here` is set for clients that can reach every broker, and unset on the outside port. There
/// the request's leader epoch is ignored. Outside clients are not given leader epochs, and some of
/// them then send the first epoch instead of none.
pub(crate) async fn fetched(
    service: &Service,
    cx: &Context,
    (topics, wanted): (&[Topic], &[(TopicPartition, FetchFrom)]),
    (bytes_min, bytes_max): (usize, usize),
    until: Instant,
    (isolation, only_here): (Isolation, bool),
) -> (Vec<Fetched>, Lease) {
    let cursors = wanted.iter().map(|(at, from)| Cursor {
        bytes_max: usize::try_from(from.bytes_max).unwrap_or(0).max(1),
        leader_epoch: u32::try_from(from.leader_epoch)
            .ok()
            .filter(|_| only_here)
            .map(LeaderEpoch),
        ..Cursor::new(*at, Offset::try_from(from.offset).unwrap_or(Offset::MAX))
    });
    let reading = Reading {
        only_here,
        isolation,
        bytes_max: bytes_max.max(1),
        ..Reading::exact(service, topics, cx)
    };
    let cursors: Vec<_> = cursors.collect();
    if bytes_min > 1 && Instant::now() < until {
        reading.await_bytes(&cursors, bytes_min as u64, until).await;
    }
    let filled = reading.each(cursors, until).await;
    let (mut left, mut results) = (filled.bytes_max, HashMap::with_capacity(wanted.len()));
    results.extend(
        filled
            .pages
            .iter()
            .map(|(cursor, page)| (cursor.at, converted(cursor, page, isolation, &mut left))),
    );
    results.extend(
        filled
            .failed
            .iter()
            .map(|(cursor, error)| (cursor.at, refused(topic_code(error)))),
    );
    let result = |at| {
        results
            .remove(at)
            .unwrap_or_else(|| refused(Code::InvalidRequest))
    };
    (
        wanted.iter().map(|(at, _)| at).map(result).collect(),
        filled.lease,
    )
}

/// Converts the batches of a page to Kafka's format, until the `left` bytes remaining in the
/// response are used up.
fn converted(cursor: &Cursor, page: &Page, isolation: Isolation, left: &mut usize) -> Fetched {
    if let Err(code) = check_epoch(cursor.leader_epoch, page.leader_epoch) {
        return refused(code);
    }
    let code = if cursor.is_in_log(page) {
        Code::None
    } else {
        Code::OffsetOutOfRange
    };
    let (mut batches, mut bytes, mut end) = (Vec::new(), 0, 0);
    for batch in page.batches.iter().filter(|_| code == Code::None) {
        // Check the size limit again, because batches that were compressed for HTTP grow many times
        // larger when they are converted.
        if bytes >= cursor.bytes_max.min(*left) {
            break;
        }
        end = batch.end_offset();
        let Ok(batch) = batch.to_kafka() else {
            return refused(Code::CorruptMessage);
        };
        bytes += batch.len();
        batches.push(batch);
    }
    *left = left.saturating_sub(bytes);
    let aborted = page
        .aborted
        .iter()
        .copied()
        .filter(|aborted| aborted.first_offset < end);
    let aborted = (isolation == Isolation::ReadCommitted).then(|| aborted.collect());
    let Page {
        high_watermark,
        last_stable,
        log_start,
        ..
    } = *page;
    Fetched {
        code,
        high_watermark,
        log_start,
        last_stable,
        aborted,
        batches,
    }
}

/// Checks the leader epoch that a client expects, if any.
pub(super) fn check_epoch(expected: Option<LeaderEpoch>, current: LeaderEpoch) -> Result<(), Code> {
    match expected.map(|expected| expected.cmp(&current)) {
        Some(Ordering::Less) => Err(Code::FencedLeaderEpoch),
        Some(Ordering::Greater) => Err(Code::UnknownLeaderEpoch),
        Some(Ordering::Equal) | None => Ok(()),
    }
}

fn refused(code: Code) -> Fetched {
    Fetched {
        code,
        ..Fetched::default()
    }
}

pub(super) fn epoch_number(epoch: LeaderEpoch) -> i32 {
    i32::try_from(epoch.0).unwrap_or(i32::MAX)
}
