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
        mut response: Writer,
        version: i16,
    ) -> Result<Reply, Ended> {
        let fetch = requests::Fetch::read(request, version)?;
        if fetch.is_incremental {
            // Brokers keep no fetch sessions. This error makes the client send a full request.
            let refusal = now(response, |response| {
                answers::fetch(response, version, 0, Code::FetchSessionIdNotFound, &[])
            });
            return Ok(Either::Left(refusal));
        }

        let mut wait = millis(fetch.wait_ms, Duration::from_millis(POLL_TIMEOUT_MS_MAX));
        let bytes_max = usize::try_from(fetch.bytes_max)
            .unwrap_or(0)
            .min(POLL_BYTES_MAX);
        let bytes_min = usize::try_from(fetch.bytes_min)
            .unwrap_or(0)
            .min(bytes_max.max(1));
        let isolation = fetch.isolation;

        let mut topics = Vec::<Topic>::new();
        let mut wanted = Vec::new();
        let resolved = each(fetch.topics, |name, index, from| {
            // If a partition has an error, respond immediately instead of waiting for records in
            // the other partitions.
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

        let (service, cx) = self.caller();
        let until = Instant::now() + wait;
        let only_here = self.kafka.outside.is_none();
        let throttle = self.throttle.clone();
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

            // `fetched` has one result for each partition that passed the lookup and authorization,
            // in request order.
            let mut fetched = fetched.into_iter();
            let mut result_of = |(index, resolution): (i32, Result<(), Code>)| match resolution {
                Ok(()) => (index, fetched.next().unwrap_or_default()),
                Err(code) => (index, refused(code)),
            };
            let results = resolved.into_iter().map(|(name, partitions)| {
                let partitions = partitions.into_iter().map(&mut result_of);
                (name, partitions.collect())
            });

            let names = topics.iter().map(|topic| topic.name.as_str());
            let exceeded = service.throttle(&cx, names, Rate::Read);
            let throttle_ms = throttle.mute(exceeded);

            answers::fetch(
                &mut response,
                version,
                throttle_ms,
                Code::None,
                &results.collect::<Vec<_>>(),
            );
            lease.send(response.finish().into())
        };
        Ok(Either::Right(reply.boxed()))
    }
}

/// Reads the partitions in `wanted`, and returns one result for each.
///
/// `only_here` restricts the read to this broker's own replicas, which suits clients that can reach
/// every broker. It is false on the *outside port*, the Kafka port for clients that can reach only
/// one address.
///
/// If `only_here` is false, the leader epoch in the request is ignored. The outside port reports no
/// leader epochs, and some clients then send the first epoch instead of none.
pub(crate) async fn fetched(
    service: &Service,
    cx: &Context,
    (topics, wanted): (&[Topic], &[(TopicPartition, FetchFrom)]),
    (bytes_min, bytes_max): (usize, usize),
    until: Instant,
    (isolation, only_here): (Isolation, bool),
) -> (Vec<Fetched>, Lease) {
    let cursors = wanted.iter().map(|(at, from)| {
        let offset = Offset::try_from(from.offset).unwrap_or(Offset::MAX);
        let leader_epoch = u32::try_from(from.leader_epoch).ok().map(LeaderEpoch);
        Cursor {
            bytes_max: usize::try_from(from.bytes_max).unwrap_or(0).max(1),
            leader_epoch: leader_epoch.filter(|_| only_here),
            ..Cursor::new(*at, offset)
        }
    });
    let cursors: Vec<_> = cursors.collect();
    let reading = Reading {
        only_here,
        isolation,
        bytes_max: bytes_max.max(1),
        ..Reading::exact(service, topics, cx)
    };

    if bytes_min > 1 && Instant::now() < until {
        reading.await_bytes(&cursors, bytes_min as u64, until).await;
    }
    let filled = reading.each(cursors, until).await;

    let mut bytes_left = filled.bytes_max;
    let mut by_partition = HashMap::with_capacity(wanted.len());
    for (cursor, page) in &filled.pages {
        let converted = convert_page(cursor, page, isolation, &mut bytes_left);
        by_partition.insert(cursor.at, converted);
    }
    for (cursor, error) in &filled.failed {
        by_partition.insert(cursor.at, refused(topic_code(error)));
    }

    // If the request lists a partition twice, the first entry gets the result and the second gets
    // `InvalidRequest`.
    let results = wanted.iter().map(|(at, _)| {
        let result = by_partition.remove(at);
        result.unwrap_or_else(|| refused(Code::InvalidRequest))
    });
    (results.collect(), filled.lease)
}

/// Converts the batches that were read from one partition to Kafka's format. Stops when the
/// response has no space left, according to `bytes_left`.
fn convert_page(
    cursor: &Cursor,
    page: &Page,
    isolation: Isolation,
    bytes_left: &mut usize,
) -> Fetched {
    if let Err(code) = check_epoch(cursor.leader_epoch, page.leader_epoch) {
        return refused(code);
    }
    let code = if cursor.is_in_log(page) {
        Code::None
    } else {
        Code::OffsetOutOfRange
    };

    let mut batches = Vec::new();
    let mut bytes = 0;
    let mut end = 0;
    for batch in page.batches.iter().filter(|_| code == Code::None) {
        // Check the size limit again during conversion. Batches that were published over HTTP and
        // stored compressed can become many times larger in Kafka's format.
        if bytes >= cursor.bytes_max.min(*bytes_left) {
            break;
        }

        end = batch.end_offset();
        let Ok(batch) = batch.to_kafka() else {
            return refused(Code::CorruptMessage);
        };
        bytes += batch.len();
        batches.push(batch);
    }
    *bytes_left = bytes_left.saturating_sub(bytes);

    // List only the aborted transactions that begin before the end of the returned batches.
    let aborted = page
        .aborted
        .iter()
        .copied()
        .filter(|aborted| aborted.first_offset < end);
    let aborted = (isolation == Isolation::ReadCommitted).then(|| aborted.collect());

    Fetched {
        code,
        high_watermark: page.high_watermark,
        log_start: page.log_start,
        last_stable: page.last_stable,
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
