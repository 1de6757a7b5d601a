//! `Fetch`: records for Kafka clients.

pub(super) mod session;

use super::topic_keys::lookup_code;
use super::{Conversation, Ended, Reply, millis, now, topic_code};
use crate::service::Service;
use crate::service::context::Context;
use crate::service::limits::memory::Lease;
use crate::service::read::fetch::zones::{is_in_zone, kafka_brokers_in};
use crate::service::read::fetch::{Cursor, Reading, zones};
use crate::service::read::page::Page;
use crate::service::topics::Topic;
use futures::FutureExt;
use futures::future::Either;
use pubsub_core::ids::{BrokerId, LeaderEpoch, Offset, TopicPartition};
use pubsub_core::isolation::Isolation;
use pubsub_core::kafka::answers::{self, Fetched};
use pubsub_core::kafka::codec::{Reader, Writer};
use pubsub_core::kafka::requests::{self, FetchFrom};
use pubsub_core::kafka::{ByTopic, Code};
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
    let at = partition_of(&topic, index)?;
    Ok((topic, at))
}

fn partition_of(topic: &Topic, index: i32) -> Result<TopicPartition, Code> {
    let at = u32::try_from(index)
        .ok()
        .and_then(|index| topic.partition(index).ok());
    at.ok_or(Code::UnknownTopicOrPartition)
}

/// What a request reads.
#[derive(Default)]
struct Plan {
    topics: Vec<Topic>,
    /// The partitions to read, in the order of the request.
    wanted: Vec<(TopicPartition, FetchFrom)>,
    /// Every partition of the request, with its result unless it is in `wanted`.
    decided: ByTopic<Option<Fetched>>,
}

impl Plan {
    /// Returns whether the response should wait for records. An error or a preferred replica is
    /// reported immediately.
    fn may_wait(&self) -> bool {
        let mut partitions = self.decided.iter().flat_map(|(_, partitions)| partitions);
        !self.wanted.is_empty() && partitions.all(|(_, result)| result.is_none())
    }
}

/// Fills the gaps in `decided` with the results that were read.
fn complete(decided: ByTopic<Option<Fetched>>, read: Vec<Fetched>) -> ByTopic<Fetched> {
    let mut read = read.into_iter();
    let mut result_of = |(index, decided): (i32, Option<Fetched>)| {
        (index, decided.or_else(|| read.next()).unwrap_or_default())
    };

    let topics = decided.into_iter().map(|(key, partitions)| {
        let partitions = partitions.into_iter().map(&mut result_of);
        (key, partitions.collect())
    });
    topics.collect()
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
        let (service, cx) = self.caller();
        let slot = self.fetch_session.clone();
        let held = match slot.take(&service, &cx, &fetch) {
            Ok(held) => held,
            Err(code) => {
                let refusal = now(response, |response| {
                    answers::fetch(response, version, 0, Err(code), &Vec::new())
                });
                return Ok(Either::Left(refusal));
            }
        };

        let bytes_max = usize::try_from(fetch.bytes_max)
            .unwrap_or(0)
            .min(POLL_BYTES_MAX);
        let bytes_min = usize::try_from(fetch.bytes_min)
            .unwrap_or(0)
            .min(bytes_max.max(1));
        let isolation = fetch.isolation;

        // The outside port presents a single broker, so it has no zones. A follower serves its zone
        // regardless of its own setting, which may differ from the leader's during a rollout.
        let only_here = self.kafka.outside.is_none();
        let zone = fetch.zone.filter(|_| only_here);
        let waits_at_follower = zone.is_some_and(|zone| is_in_zone(&service, zone));
        let near = match zone {
            Some(zone) if self.kafka.fetches_from_zone && !waits_at_follower => {
                kafka_brokers_in(&service, zone)
            }
            Some(_) | None => Vec::new(),
        };

        let listed = match &held {
            Some(held) => held.session.wanted(),
            // An incremental request without a session has just removed the last partition.
            None if fetch.is_incremental() => Vec::new(),
            None => fetch.topics,
        };
        let plan = self.plan_fetch(listed, &near);

        let mut until = Instant::now();
        if bytes_min > 0 && plan.may_wait() {
            until += millis(fetch.wait_ms, Duration::from_millis(POLL_TIMEOUT_MS_MAX));
        }

        let throttle = self.throttle.clone();
        let reply = async move {
            let (fetched, lease) = fetched(
                &service,
                &cx,
                (&plan.topics, &plan.wanted),
                (bytes_min, bytes_max),
                until,
                (isolation, only_here, waits_at_follower),
            )
            .await;

            let mut results = complete(plan.decided, fetched);
            let mut session_id = 0;
            if let Some(mut held) = held {
                results = held.session.report(results);
                session_id = held.session.id();
                slot.put(held);
            }

            let names = plan.topics.iter().map(|topic| topic.name.as_str());
            let exceeded = service.quotas.throttle(&cx, names, Rate::Read);
            let throttle_ms = throttle.mute(exceeded);

            let session = Ok(session_id);
            answers::fetch(&mut response, version, throttle_ms, session, &results);
            lease.send(response.finish().into())
        };
        Ok(Either::Right(reply.boxed()))
    }

    /// Looks up and authorizes the partitions of a request. `near` has the brokers to which the
    /// consumer may be directed.
    fn plan_fetch(&self, listed: ByTopic<FetchFrom>, near: &[BrokerId]) -> Plan {
        let mut plan = Plan::default();
        for (key, partitions) in listed {
            let topic = self.topic_by_key(&key, Service::topic_to_read);
            let topic = topic.map_err(|error| lookup_code(&key, &error));

            let mut results = Vec::with_capacity(partitions.len());
            for (index, from) in partitions {
                let found = topic.as_ref().map_err(|code| *code);
                let result = match found.and_then(|topic| partition_of(topic, index)) {
                    Ok(at) => {
                        let redirection = self.redirection(at, from, near);
                        if redirection.is_none() {
                            plan.wanted.push((at, from));
                        }
                        redirection
                    }
                    Err(code) => Some(refused(code)),
                };
                results.push((index, result));
            }

            plan.topics.extend(topic);
            plan.decided.push((key, results));
        }
        plan
    }

    /// Returns the result that directs a consumer to a follower among `near`, if one can serve it.
    fn redirection(
        &self,
        at: TopicPartition,
        from: FetchFrom,
        near: &[BrokerId],
    ) -> Option<Fetched> {
        let offset = Offset::try_from(from.offset).ok()?;
        let (replica, view) = zones::preferred_replica(&self.kafka.service, at, offset, near)?;

        Some(Fetched {
            high_watermark: view.high_watermark,
            log_start: view.log_start,
            last_stable: view.last_stable(),
            preferred_replica: Some(i32::try_from(replica.0).ok()?),
            ..Fetched::default()
        })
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
    (isolation, only_here, waits_at_follower): (Isolation, bool, bool),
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
        waits_at_follower,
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
        preferred_replica: None,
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
