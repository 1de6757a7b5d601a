//! Resolves a reader's start position (a keyword, an offset or a time) to an offset.

use crate::clock::trusted_ms;
use crate::cluster::time_search::first_since;
use crate::service::Service;
use crate::service::context::{Context, SYSTEM};
use crate::service::error::{ServiceResult, topic_not_found, unavailable, unreadable};
use crate::service::read::fetch::{Cursor, Reading, WAIT_MAX, candidates, nobody};
use crate::service::router::Operation;
use crate::service::router::attempts::{Attempts, Destination};
use crate::service::topics::Topic;
use futures::future::try_join_all;
use pubsub_core::feature::Feature;
use pubsub_core::grammar::Grammar;
use pubsub_core::ids::{BrokerId, LeaderEpoch, Offset, TopicPartition};
use pubsub_core::isolation::Isolation;
use pubsub_core::partition::Epochs;
use pubsub_core::peer::Start;
use pubsub_core::peer::messages::PartitionEnds;
use pubsub_core::peer::request::{ListEpochs, ListOffset, SearchTime};
use pubsub_core::record::timestamps::{TimeQuery, Timestamped};
use std::time::Duration;
use tokio::time::Instant;

/// The leader's view of a partition. Only a caller who may read the partition can obtain one.
pub(crate) struct LeaderView {
    leader: BrokerId,
    ends: PartitionEnds,
    last_stable: Offset,
}

impl LeaderView {
    pub(crate) fn ends(&self) -> PartitionEnds {
        self.ends
    }

    /// Returns the end of the offset range that a Kafka consumer may read at the given isolation
    /// level.
    pub(crate) fn end(&self, isolation: Isolation) -> Offset {
        isolation.end(self.ends.high_watermark, self.last_stable)
    }
}

/// Parses a start position.
///
/// # Errors
/// A message that describes the valid input.
pub(crate) fn parse_start(text: &str) -> Result<Start, String> {
    let grammar = Grammar::new(trusted_ms(), None);
    // In a query string, the `+` of a time zone is decoded as a space unless it was written as %2B.
    let with_plus = |error| {
        let zoned = text.rsplit_once(' ').filter(|(time, _)| time.contains(':'));
        let parsed = zoned.map(|(time, zone)| grammar.position(&format!("{time}+{zone}")));
        parsed.and_then(Result::ok).ok_or(error)
    };
    let position = grammar.position(text).or_else(with_plus)?;
    match position.partition {
        Some(_) => Err("give the partition and the offset separately".to_owned()),
        None => Ok(position.start),
    }
}

/// Refuses a reader's start in the future, because it would get the records before that time.
///
/// # Errors
/// A message that says how far ahead the time is.
pub(crate) fn has_passed(start: Start) -> Result<Start, String> {
    Grammar::new(trusted_ms(), None).has_passed(start)
}

/// Returns whether the offset of a start position depends on the replica's high watermark.
fn depends_on_end(start: Start) -> bool {
    matches!(
        start,
        Start::Latest | Start::Timestamp(_) | Start::Created(_)
    )
}

/// Resolves the start position of `reading`. If a replica caught up with its leader for that,
/// directs the read to that replica, which then need not ask the leader again.
///
/// # Errors
/// See [`find_offset`].
pub(crate) async fn resolve_for(
    service: &Service,
    reading: &mut Reading<'_>,
    topic: &Topic,
    tp: TopicPartition,
    start: Start,
) -> ServiceResult<Offset> {
    let (offset, replica) = match (reading.only_here, reading.newest) {
        (true, true) => (ListOffset(tp, start).run(service).await?, service.id),
        (true, false) => (
            offset_without_catching_up(service, tp, start).await?,
            service.id,
        ),
        (false, _) => resolve(service, topic, tp.partition, start, false).await?,
    };

    if depends_on_end(start) {
        reading.prefer = Some(replica);
        reading.newest = false;
    }
    Ok(offset)
}

/// Resolves a start position with the high watermark that this broker's replica has now.
async fn offset_without_catching_up(
    service: &Service,
    tp: TopicPartition,
    start: Start,
) -> ServiceResult<Offset> {
    let view = service
        .broker
        .online_view(tp)
        .ok_or_else(|| nobody(tp.partition))?;
    let log_start = view.log_start;
    let end = view.visible_end();
    match start {
        Start::Offset(offset) => Ok(offset),
        Start::Earliest => Ok(log_start),
        Start::Latest => Ok(end),
        Start::Timestamp(ms) => {
            let found = first_since(&service.store, tp, log_start..end, ms).await;
            found.map_err(|error| unreadable(&error))
        }
        Start::Created(_) if log_start >= end => Ok(end),
        Start::Created(ms) => {
            let search = service
                .store
                .search_time(tp, log_start..end, TimeQuery::AtOrAfter(ms));
            let found = search.await.map_err(|error| unreadable(&error))?;
            Ok(found.map_or(end, |record| record.offset))
        }
    }
}

/// Resolves a start position to an offset at the partition's leader, or at another replica if
/// the leader is unavailable.
///
/// # Errors
/// 503 if no replica responds after brief retries; 404 if the topic was deleted.
pub(in crate::service) async fn find_offset(
    service: &Service,
    topic: &Topic,
    at: u32,
    start: Start,
) -> ServiceResult<Offset> {
    let (offset, _) = resolve(service, topic, at, start, true).await?;
    Ok(offset)
}

/// Returns the end offset of each partition.
pub(in crate::service) async fn ends_of(
    service: &Service,
    topic: &Topic,
) -> ServiceResult<Vec<Offset>> {
    let ends = (0..topic.partitions())
        .map(|partition| find_offset(service, topic, partition, Start::Latest));
    try_join_all(ends).await
}

/// Like [`find_offset`], but prefers this broker's replica if `by_leader` is false.
/// Also returns the broker that resolved the position.
async fn resolve(
    service: &Service,
    topic: &Topic,
    partition: u32,
    start: Start,
    by_leader: bool,
) -> ServiceResult<(Offset, BrokerId)> {
    if let Start::Offset(offset) = start {
        return Ok((offset, service.id));
    }
    if matches!(start, Start::Created(_)) && !service.all_support(Feature::Release0_6) {
        return Err(unavailable(
            "created: cannot be used until all brokers are upgraded",
        ));
    }
    let tp = TopicPartition {
        topic: topic.id,
        partition,
    };
    let destination = if depends_on_end(start) {
        Destination::CurrentReplica(tp)
    } else {
        Destination::Any
    };
    let prefer = service.leader(tp).filter(|_| by_leader);
    ask_replicas(
        service,
        topic,
        tp,
        destination,
        prefer,
        ListOffset(tp, start),
    )
    .await
}

/// Runs an operation at the first in-sync replica that can serve it. Also returns that replica.
///
/// # Errors
/// See [`find_offset`].
pub(in crate::service) async fn ask_replicas<O: Operation + Clone>(
    service: &Service,
    topic: &Topic,
    tp: TopicPartition,
    destination: Destination,
    prefer: Option<BrokerId>,
    operation: O,
) -> ServiceResult<(O::Reply, BrokerId)> {
    let give_up = Instant::now() + WAIT_MAX;
    let mut attempts = Attempts::new(destination);
    loop {
        attempts.require_contact(service)?;

        let image = service.image().await?;
        let entry = image
            .partition(tp)
            .ok_or_else(|| topic_not_found(topic.name.as_str()))?;
        let mut refused = nobody(tp.partition);
        for replica in candidates(
            &image,
            entry,
            service.id,
            prefer.filter(|id| entry.isr.contains(id)),
            service.turn(),
        ) {
            match service.ask(replica, operation.clone()).await {
                Ok(reply) => return Ok((reply, replica)),
                Err(error) => refused = error,
            }
        }
        attempts.pause(service, refused, give_up).await?;
    }
}

/// Returns the end of a partition's log, for a caller that needs an end for which `suffices`
/// holds. Any in-sync replica can prove that there is one. Only a confirmed leader can prove
/// that there is none, because another replica may not know of the newest records.
///
/// # Errors
/// See [`find_offset`].
pub(crate) async fn end_of(
    service: &Service,
    topic: &Topic,
    tp: TopicPartition,
    suffices: impl FnOnce(Offset) -> bool,
) -> ServiceResult<Offset> {
    let reading = Reading {
        prefer: service.leader(tp),
        newest: false,
        ..Reading::of(service, topic, &SYSTEM)
    };
    let cursor = Cursor::new(tp, Offset::MAX);
    let page = reading.page(cursor, Instant::now()).await?;
    let end = if Some(page.replica) == reading.prefer {
        page.log_end
    } else {
        page.high_watermark
    };
    if suffices(end) {
        return Ok(end);
    }

    // An exact read past the end goes to the leader, which confirms its leadership.
    let confirmed = Reading {
        exact: true,
        ..reading
    };
    Ok(confirmed.page(cursor, Instant::now()).await?.log_end)
}

/// Returns the log start of this broker's replica of a partition, if it has one.
pub(crate) fn log_start_here(service: &Service, at: TopicPartition) -> Option<Offset> {
    service.broker.view(at).map(|view| view.borrow().log_start)
}

/// Returns a partition's watermarks as reported by its leader.
///
/// # Errors
/// 401 or 403 if the caller may not look up the topic's offsets. 503 if the leader does not
/// respond, or if `only_here` is set and the leader is another broker.
pub(crate) async fn leader_view(
    service: &Service,
    cx: &Context,
    topic: &Topic,
    at: TopicPartition,
    only_here: bool,
) -> ServiceResult<LeaderView> {
    cx.may_list_offsets(topic.name.as_str())?;
    if service.is_excluded() {
        service.require_contact(cx, [at])?;
    }

    let leader = service
        .leader(at)
        .filter(|_| !only_here)
        .unwrap_or(service.id);
    let found = service
        .broker
        .ends()
        .at_leader(leader, at)
        .await
        .ok_or_else(|| nobody(at.partition))?;
    Ok(LeaderView {
        leader,
        ends: found.ends,
        last_stable: found.last_stable(),
    })
}

/// Searches for a record by timestamp, using the timestamps that Kafka clients see. As in
/// Apache Kafka, the result may be a transaction marker or an aborted record.
///
/// # Errors
/// 503 if the replica does not respond, 500 if it can't be read.
pub(crate) async fn search_time(
    service: &Service,
    view: &LeaderView,
    query: TimeQuery,
    isolation: Isolation,
) -> ServiceResult<Option<Timestamped>> {
    let at = view.ends.partition;
    let offsets = view.ends.log_start..view.end(isolation);
    if offsets.is_empty() {
        return Ok(None);
    }
    let is_here = service
        .broker
        .online_view(at)
        .is_some_and(|here| here.high_watermark >= offsets.end);
    let replica = if is_here { service.id } else { view.leader };
    service.ask(replica, SearchTime(at, offsets, query)).await
}

/// Returns the leader epoch of a partition's first record. If the partition is empty, returns
/// the current leader epoch.
///
/// # Errors
/// See [`search_time`].
pub(crate) async fn first_epoch(
    service: &Service,
    view: &LeaderView,
) -> ServiceResult<LeaderEpoch> {
    let PartitionEnds {
        leader_epoch,
        log_start,
        acked_end,
        ..
    } = view.ends;
    if log_start >= acked_end {
        return Ok(leader_epoch);
    }
    let first = service
        .ask(view.leader, ListEpochs(view.ends.partition))
        .await?
        .into_iter()
        .rfind(|(_, start)| *start <= log_start);
    Ok(first.map_or(leader_epoch, |(epoch, _)| epoch))
}

/// Returns the newest leader epoch that is less than or equal to `epoch`, and the offset at
/// which that epoch's records end. Returns `None` if `epoch` is newer than the current leader
/// epoch.
///
/// If all records in the log are from epochs after `epoch`, returns `epoch` and the log start,
/// as Kafka does. Returning `None` in that case would make the client reset its offset and
/// possibly skip records.
///
/// # Errors
/// See [`search_time`].
pub(crate) async fn epoch_end(
    service: &Service,
    view: &LeaderView,
    epoch: LeaderEpoch,
) -> ServiceResult<Option<(LeaderEpoch, Offset)>> {
    // Use `acked_end`, the upper bound of the offsets that may have been acknowledged. The high
    // watermark is not suitable, because on a new leader it may be below records that clients
    // have already read. Those clients would conclude that the log was truncated.
    let PartitionEnds {
        leader_epoch,
        log_start,
        acked_end,
        ..
    } = view.ends;
    if epoch >= leader_epoch {
        return Ok((epoch == leader_epoch).then_some((epoch, acked_end)));
    }
    let epochs = Epochs::new(
        service
            .ask(view.leader, ListEpochs(view.ends.partition))
            .await?,
    );
    Ok(Some(
        epochs
            .newest_up_to(epoch, acked_end)
            .unwrap_or((epoch, log_start)),
    ))
}

impl Operation for ListOffset {
    type Reply = Offset;

    async fn run(self, service: &Service) -> ServiceResult<Self::Reply> {
        let Self(tp, start) = self;
        // A follower or a new leader may not know yet that the newest records are committed. The
        // reader would then start before records that were acknowledged before its request.
        if depends_on_end(start) {
            service.broker.ends().catch_up(tp).await;
        }

        offset_without_catching_up(service, tp, start).await
    }
}

impl Operation for SearchTime {
    type Reply = Option<Timestamped>;
    const TIMEOUT: Duration = Duration::from_secs(20);

    async fn run(self, service: &Service) -> ServiceResult<Self::Reply> {
        let Self(at, offsets, query) = self;
        let here = service.broker.online_view(at);
        if here.is_none_or(|here| here.high_watermark < offsets.end) {
            return Err(nobody(at.partition));
        }

        let store = &service.store;
        let found = store.search_time(at, offsets, query).await;
        found.map_err(|error| unreadable(&error))
    }
}

impl Operation for ListEpochs {
    type Reply = Vec<(LeaderEpoch, Offset)>;

    async fn run(self, service: &Service) -> ServiceResult<Self::Reply> {
        let epochs = service.store.epochs(self.0).await;
        epochs.map_err(|error| unreadable(&error))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::service::read::fetch::{beyond, is_beyond};
    use pubsub_core::ids::TopicName;

    #[test]
    fn a_start_is_a_word_an_offset_or_a_time() {
        assert_eq!(parse_start("earliest"), Ok(Start::Earliest));
        assert_eq!(parse_start("latest"), Ok(Start::Latest));
        assert_eq!(parse_start("17"), Ok(Start::Offset(17)));
        assert_eq!(parse_start("timestamp:1500"), Ok(Start::Timestamp(1_500)));
        assert_eq!(
            parse_start("1970-01-01T00:00:01.5Z"),
            Ok(Start::Timestamp(1_500))
        );
        assert_eq!(
            parse_start("1970-01-01T02:00:01.5+02:00"),
            Ok(Start::Timestamp(1_500))
        );
        assert_eq!(
            parse_start("1970-01-01T02:00:01.5 02:00"),
            Ok(Start::Timestamp(1_500)),
            "as a query has it"
        );
        for text in [
            "2026-05-01T09:00:00",
            "2:12503",
            "-1",
            "+1",
            "soon",
            "timestamp:",
            "99999999999999999999",
        ] {
            assert!(parse_start(text).is_err(), "{text}");
        }
    }

    #[test]
    fn an_offset_that_is_a_time_is_named_as_such() {
        assert!(
            !is_beyond(1_000, 0) && is_beyond(1_797_646_553, 12) && !is_beyond(u64::MAX, u64::MAX)
        );
        let said = beyond(&TopicName::try_from("t").unwrap(), 0, 1_797_646_553_000, 12).to_string();
        assert!(
            said.contains("ends at offset 12") && said.contains("timestamp:1797646553000"),
            "{said}"
        );
    }
}
