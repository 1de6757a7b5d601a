//! Reads committed records for all protocols: the parameters of a read, and the choice of replicas
//! to serve it.

mod admit;
pub(in crate::service) mod export;
mod minimum;
pub(crate) mod originals;
mod replica;
pub(crate) mod rotation;
pub(crate) mod session_pool;
pub(crate) mod zones;

use crate::clock::trusted_ms;
use crate::peer::link::LinkError;
use crate::peer::patience::while_responsible;
use crate::service::Service;
use crate::service::context::{Context, SYSTEM};
use crate::service::error::{
    ServiceError, ServiceResult, past_the_end, unanswered_read, unavailable,
};
use crate::service::limits::memory::{Lease, no_memory};
use crate::service::read::page::{Indexed, Page};
use crate::service::router::reply::WithBatches;
use crate::service::topics::Topic;
use pubsub_core::compaction::expiry::Expiry;
use pubsub_core::control::image::{Image, PartitionEntry};
use pubsub_core::filter::Filter;
use pubsub_core::group::Reader;
use pubsub_core::ids::{
    BrokerId, ConsumerId, GroupId, LeaderEpoch, Offset, TopicId, TopicName, TopicPartition,
};
use pubsub_core::isolation::Isolation;
use pubsub_core::memory::READ_BYTES;
use pubsub_core::peer::{Fetch, FetchPartition, FetchedPartition};
use pubsub_core::wire::client::partition_of_key;
use pubsub_core::wire::moment::time_meant;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long a read keeps trying to find a replica that can serve it.
pub(crate) const WAIT_MAX: Duration = Duration::from_millis(1_000);
/// The extra time allowed for network delay in a request to another broker. It is added to the time
/// that the other broker is asked to wait for records.
const NETWORK_GRACE: Duration = Duration::from_millis(1_000);
/// Replaces `NETWORK_GRACE` when records are read from a broker that has just responded to an
/// earlier request. It is longer because the records may be queued behind megabytes of data for
/// other readers.
const TRANSFER_GRACE: Duration = Duration::from_millis(3_000);

/// An offset more than this many records past the end is treated as a mistake, rather than as a
/// position to wait for.
const BEYOND: Offset = 1_000_000;

/// The results of a [`Fetch`], one for each partition. Each result is paired with the partition's
/// index in the request.
type Fetched = Vec<(usize, ServiceResult<Page>)>;

/// The reasons to wait longer than usual for another broker's response to a fetch.
#[derive(Clone, Copy, Default)]
struct Patience {
    /// The broker has just responded to an earlier request.
    has_responded: bool,
    /// No other replica is left to try for the requested partitions.
    is_last_replica: bool,
}

/// Where one partition is read from next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cursor {
    pub(crate) at: TopicPartition,
    /// The first record wanted.
    pub(crate) from: Offset,
    /// The reader's committed offset, or −1 if there is none.
    pub(crate) committed: i64,
    /// The approximate maximum number of bytes to read from this partition. The first batch is read
    /// even if it exceeds this limit.
    pub(crate) bytes_max: usize,
    /// The leader epoch that the reader expects. If the partition is in a different epoch, the
    /// reader gets the watermarks but no records. Applies only if `Reading::exact` is set, as for
    /// Kafka clients.
    pub(crate) leader_epoch: Option<LeaderEpoch>,
}

impl Cursor {
    pub(crate) fn new(at: TopicPartition, from: Offset) -> Self {
        Self {
            at,
            from,
            committed: -1,
            bytes_max: usize::MAX,
            leader_epoch: None,
        }
    }

    /// Returns the cursor of a reader that may have committed an offset.
    pub(in crate::service) fn of_reader(
        topic: TopicId,
        partition: u32,
        from: Offset,
        committed: i64,
    ) -> Self {
        Self {
            committed,
            ..Self::new(TopicPartition { topic, partition }, from)
        }
    }

    /// Returns whether this cursor's offset is in the log, or is the next to be written.
    pub(crate) fn is_in_log(&self, page: &Page) -> bool {
        (page.log_start..=page.log_end).contains(&self.from)
    }
}

/// The parameters of one read request, which may cover several partitions.
#[derive(Clone, Copy)]
pub(crate) struct Reading<'a> {
    pub(crate) service: &'a Service,
    /// The topics of the partitions that this request reads.
    pub(crate) topics: &'a [Topic],
    /// The broker to read from by preference. It is ignored unless it is alive and has a replica of
    /// the partition.
    pub(crate) prefer: Option<BrokerId>,
    /// A hash of the reader's name, used to choose a replica. It spreads different readers over the
    /// replicas, and keeps each reader on the same replica.
    pub(crate) sticky: u32,
    /// The caller. Its grants are checked again before each delivery.
    pub(crate) cx: &'a Context,
    /// The group on whose behalf the caller reads.
    pub(crate) group: Option<&'a GroupId>,
    /// Whether the read must include records that were just acknowledged. If set, a follower asks
    /// the leader for the latest high watermark before it serves a read that reaches the end of its
    /// replica.
    pub(crate) newest: bool,
    /// Whether only the local replica may serve the read. As an exception, an `exact` read falls
    /// back to other replicas if the local one is corrupt.
    pub(crate) only_here: bool,
    /// Whether the reader gets batches exactly as they are stored, as Kafka clients do. If set, the
    /// partitions are read in the order given. See [`Fetch::exact`].
    pub(crate) exact: bool,
    /// See [`Fetch::waits_at_follower`].
    pub(crate) waits_at_follower: bool,
    /// The isolation level, which determines whether reads end at the high watermark or at the last
    /// stable offset. It applies only if `exact` is set. See [`Fetch::isolation`].
    pub(crate) isolation: Isolation,
    /// The maximum number of records to read from all partitions together.
    pub(crate) records_max: u32,
    /// The approximate maximum number of bytes to read from all partitions together. The first
    /// batch is read even if it exceeds this limit.
    pub(crate) bytes_max: usize,
    /// Whether the reader always receives whole batches. If not, a response may end in the middle
    /// of a batch, and that batch is cached for the reader's next request.
    pub(crate) whole_batches: bool,
    /// How long to keep retrying if no replica can serve the read. This is independent of how long
    /// the reader waits for new records, and may extend past that deadline.
    pub(crate) retry_for: Duration,
    /// Whether the first cursor is read first, instead of each in turn.
    pub(crate) keeps_order: bool,
    /// A filter with keys, which the caller applies to every record. See [`Fetch::keys`].
    pub(crate) keys: Option<&'a Filter>,
}

impl<'a> Reading<'a> {
    /// Returns the parameters for reading one record from any replica. The read also sees records
    /// that were only just acknowledged.
    pub(crate) fn of(service: &'a Service, topic: &'a Topic, cx: &'a Context) -> Self {
        Self {
            topics: std::slice::from_ref(topic),
            newest: true,
            exact: false,
            records_max: 1,
            whole_batches: false,
            retry_for: WAIT_MAX,
            ..Self::exact(service, &[], cx)
        }
    }

    /// Returns the parameters for reading one batch exactly as it is stored. A failed read is not
    /// retried, so the caller must do its own retries.
    pub(crate) fn exact(service: &'a Service, topics: &'a [Topic], cx: &'a Context) -> Self {
        Self {
            service,
            topics,
            prefer: None,
            sticky: 0,
            cx,
            group: None,
            newest: false,
            only_here: false,
            exact: true,
            waits_at_follower: false,
            isolation: Isolation::ReadUncommitted,
            records_max: u32::MAX,
            bytes_max: 1,
            whole_batches: true,
            retry_for: Duration::ZERO,
            keeps_order: false,
            keys: None,
        }
    }

    /// Lets replicas leave out the records whose keys `filter` rejects. The caller must apply it.
    pub(in crate::service) fn filtered_by(self, filter: &'a Filter) -> Self {
        Self {
            keys: filter.restricts_keys().then_some(filter),
            ..self
        }
    }

    /// Returns the cached page that covers `offset`, unless the reader could get a key from it, and
    /// then not find that key's tombstone in the log (C1).
    fn cached(&self, at: TopicPartition, offset: Offset) -> Option<Arc<Indexed>> {
        let page = self.service.pages.find(at, offset)?;
        let expiry = Expiry::of(self.service.broker.image()?.topics.get(&at.topic)?);

        let now_ms = trusted_ms();
        let age_ms = i64::try_from(page.read_at.elapsed().as_millis()).ok()?;
        (!expiry.outdates(now_ms - age_ms, now_ms)).then_some(page)
    }

    /// Returns the cached page (a run of records) that contains `offset`, if any. Returns `None` if
    /// the page may be outdated: the leader epoch has changed, or the record at `offset` has been
    /// deleted.
    pub(crate) async fn current_page(
        &self,
        at: TopicPartition,
        offset: Offset,
    ) -> Option<Arc<Indexed>> {
        let service = self.service;
        let page = self.cached(at, offset)?;

        let image = service.broker.image()?;
        let entry = image.partition(at)?;
        // Only the replicas learn what retention deletes.
        let (leader_epoch, log_start) = if entry.isr.contains(&service.id) {
            (
                entry.leader_epoch,
                service.broker.view(at)?.borrow().log_start,
            )
        } else {
            let current = self.empty_page(at).await.ok()?;
            (current.leader_epoch, current.log_start)
        };

        (leader_epoch == page.leader_epoch && log_start <= offset).then_some(page)
    }

    /// Returns a page with only the watermarks, which needs neither memory nor quota.
    async fn empty_page(&self, at: TopicPartition) -> ServiceResult<Page> {
        let past_end = Cursor::new(at, Offset::MAX);
        let reading = Self {
            cx: &SYSTEM,
            ..*self
        };
        let (page, ..) = reading.leased_page(past_end, Instant::now()).await?;
        Ok(page)
    }

    /// Returns the replicas that may serve a cursor, best first. `previous` is the replica that
    /// served it before.
    fn candidates(
        &self,
        image: &Image,
        entry: &PartitionEntry,
        cursor: Cursor,
        previous: Option<BrokerId>,
    ) -> Vec<BrokerId> {
        let service = self.service;
        let me = service.id;
        let is_corrupt_here = || service.store.corruption().affects(cursor.at);
        let is_readable_here =
            || replica::has_readable(service, cursor.at, cursor.from, self.isolation);

        if self.exact && is_corrupt_here() && is_readable_here() {
            // The local replica is corrupt, so allow other replicas to serve the read. Returning an
            // error would not help, because a Kafka client would keep retrying at this broker.
            return candidates(image, entry, me, Some(me), self.sticky);
        }
        if self.only_here {
            return vec![me];
        }
        if self.exact {
            let local = is_readable_here().then_some(me);
            return local.into_iter().chain(entry.leader).collect();
        }

        let previous_in_sync = previous.filter(|id| entry.isr.contains(id));
        let preferred = previous_in_sync.or(self.prefer);
        candidates(image, entry, me, preferred, self.sticky)
    }
}

/// Returns the memory to reserve for a read of these partitions, which is the largest batch
/// size that their topics allow.
pub(crate) fn read_bytes(
    service: &Service,
    partitions: impl IntoIterator<Item = TopicPartition>,
) -> usize {
    let Some(image) = service.broker.image() else {
        return READ_BYTES;
    };

    let topics = partitions
        .into_iter()
        .filter_map(|at| image.topics.get(&at.topic));
    topics
        .map(|topic| topic.config.batch_bytes_max())
        .fold(READ_BYTES, usize::max)
}

/// Reserves memory for reading about `wanted` bytes of these partitions. Returns how many bytes
/// the read may return, or 503.
pub(in crate::service) async fn reserve_read(
    service: &Service,
    cx: &Context,
    partitions: &[TopicPartition],
    wanted: usize,
) -> ServiceResult<(Lease, usize)> {
    let batch_bytes = read_bytes(service, partitions.iter().copied());
    let connection = cx.connection.as_ref();
    let reserved = service
        .memory
        .reserve(connection, batch_bytes, wanted, Instant::now());
    reserved.await.ok_or_else(no_memory)
}

/// Waits until the last stable offset of a partition at `leader` exceeds its `from`. May return
/// before that and before `wait` has passed, for example if the leader changes or fails.
///
/// # Cancel safety
/// This function is cancel safe, because it changes nothing.
pub(in crate::service) async fn await_stable(
    service: &Service,
    leader: BrokerId,
    partitions: Vec<FetchPartition>,
    wait: Duration,
) {
    // Round up, so that the caller's deadline has passed when the response arrives.
    let wait_ms = wait.min(rotation::SLICE).as_micros().div_ceil(1_000);
    let fetch = Fetch {
        partitions,
        records_max: 0,
        bytes_max: 0,
        wait_ms: u64::try_from(wait_ms).unwrap_or(u64::MAX),
        newest: false,
        exact: true,
        isolation: Isolation::ReadCommitted,
        waits_at_follower: false,
        keys: None,
        marks: false,
    };
    fetch_at(service, leader, fetch, Patience::default()).await;
}

/// Reads from the replicas on the broker `replica`.
async fn fetch_at(
    service: &Service,
    replica: BrokerId,
    fetch: Fetch,
    patience: Patience,
) -> Fetched {
    let timeout = fetch_timeout(service, &fetch, patience.has_responded);
    let wanted = fetch.partitions.iter();
    let partitions: Vec<_> = wanted.map(|wanted| wanted.partition).collect();
    let send = |timeout| service.ask_within(replica, fetch, timeout);

    let response = if patience.is_last_replica && replica != service.id {
        let is_in_sync = |image: &Image| {
            let mut entries = partitions.iter().filter_map(|at| image.partition(*at));
            image.is_alive(replica) && entries.any(|entry| entry.isr.contains(&replica))
        };
        let response = while_responsible(service.broker.images(), is_in_sync, timeout, send).await;
        response.unwrap_or_else(|| Err(unanswered_read(replica, LinkError::NoAnswer)))
    } else {
        send(timeout).await
    };

    let decoded = response.and_then(|reply| {
        split_pages(replica, &partitions, reply)
            .ok_or_else(|| unavailable(format!("broker {replica} returned a malformed page")))
    });

    // If the whole request failed, report the error for each of its partitions, so that each
    // partition can be retried on another replica.
    decoded.unwrap_or_else(|error| {
        let indices = 0..partitions.len();
        indices.map(|index| (index, Err(error.clone()))).collect()
    })
}

/// Returns how long another broker may take to respond to a fetch.
fn fetch_timeout(service: &Service, fetch: &Fetch, has_responded: bool) -> Duration {
    let reads_records = fetch.bytes_max > 0;
    let grace = if has_responded && reads_records {
        TRANSFER_GRACE
    } else {
        NETWORK_GRACE
    };

    // Scale the timeout with the largest batch size that the topics allow, because large
    // batches take longer to transfer.
    let partitions = fetch.partitions.iter().map(|wanted| wanted.partition);
    let batch_bytes = read_bytes(service, partitions.filter(|_| reads_records));
    let size_factor = u32::try_from(batch_bytes / READ_BYTES).unwrap_or(1);

    Duration::from_millis(fetch.wait_ms) + grace * size_factor
}

/// Splits the reply to a fetch into one result for each partition. Returns `None` if it is malformed.
fn split_pages(
    replica: BrokerId,
    partitions: &[TopicPartition],
    WithBatches(heads, batches): WithBatches<Vec<FetchedPartition>>,
) -> Option<Fetched> {
    let mut batches = batches.into_iter();
    let page = |(index, head): FetchedPartition| {
        let partition = partitions.get(index)?.partition;
        let head = match head {
            Ok(head) => head,
            Err(problem) => return Some((index, Err(ServiceError(problem)))),
        };

        let mut own = Vec::new();
        let mut bytes_left = head.bytes;
        while bytes_left > 0 {
            let batch = batches.next()?;
            bytes_left = bytes_left.checked_sub(batch.bytes().len())?;
            own.push(batch);
        }
        Some((index, Ok(Page::of(partition, replica, head, own))))
    };

    heads.into_iter().map(page).collect()
}

/// Returns a hash of the reader's consumer id or group id. The hash is used to choose a replica, so
/// that the same reader keeps reading from the same replica.
pub(crate) fn sticky(reader: &Reader, consumer: Option<&ConsumerId>) -> u32 {
    let name = match (consumer, reader) {
        (Some(consumer), _) | (None, Reader::Consumer(consumer)) => consumer.as_str(),
        (None, Reader::Group(group)) => group.as_str(),
        (None, Reader::Anonymous) => "",
    };
    partition_of_key(name.as_bytes(), u32::MAX)
}

/// Returns the replicas that may serve a reader, in this order: `prefer`, this broker, and the
/// other in-sync replicas. `sticky` selects which of the other in-sync replicas comes first.
pub(crate) fn candidates(
    image: &Image,
    entry: &PartitionEntry,
    me: BrokerId,
    prefer: Option<BrokerId>,
    sticky: u32,
) -> Vec<BrokerId> {
    let preferred =
        prefer.filter(|id| entry.replicas.contains(id) && (*id == me || image.is_alive(*id)));

    // Use the local replica only if it is in sync. A replica that is still catching up would make
    // readers wait for records that other replicas already have.
    let local = entry.isr.contains(&me).then_some(me);

    let mut others: Vec<BrokerId> = entry
        .isr
        .iter()
        .copied()
        .filter(|id| *id != me && image.is_alive(*id))
        .collect();
    if !others.is_empty() {
        let turns = usize::try_from(sticky).unwrap_or_default() % others.len();
        others.rotate_left(turns);
    }

    let rest = local
        .into_iter()
        .chain(others)
        .filter(|id| Some(*id) != preferred);
    preferred.into_iter().chain(rest).collect()
}

/// Returns whether the metadata shows that no live replica can serve a partition.
pub(super) fn is_offline(service: &Service, at: TopicPartition) -> bool {
    service.broker.image().is_some_and(|image| {
        image
            .partition(at)
            .is_some_and(|entry| candidates(&image, entry, service.id, entry.leader, 0).is_empty())
    })
}

/// Returns whether an offset is so far past the end of a log that it must be a mistake.
pub(crate) fn is_beyond(offset: Offset, log_end: Offset) -> bool {
    offset > log_end.saturating_add(BEYOND)
}

/// Returns the error for an offset that is far past the end of the log. If the offset looks like a
/// timestamp, the message suggests the `timestamp:<ms>` syntax.
pub(crate) fn beyond(
    topic: &TopicName,
    partition: u32,
    offset: Offset,
    log_end: Offset,
) -> ServiceError {
    let meant = time_meant(i128::from(offset))
        .map(|(_, ms)| format!("; to start at a time, use timestamp:{ms}"));

    let detail = format!(
        "offset {offset} is beyond the end of partition {topic}/{partition}, which ends at offset \
         {log_end}{}",
        meant.as_deref().unwrap_or_default()
    );
    past_the_end(detail, partition, log_end)
}

/// Returns the error for a partition that no replica can serve.
pub(crate) fn nobody(partition: u32) -> ServiceError {
    unavailable("no replica of the partition can serve reads right now").partition(partition)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use pubsub_core::control::image::{BrokerEntry, BrokerState, ImageHash, Topics};
    use pubsub_core::ids::{At, BrokerEpoch, ClusterId, LeaderEpoch, PartEpoch, RunId, StorageId};
    use std::collections::BTreeMap;
    use uuid::Uuid;

    const B: fn(u32) -> BrokerId = BrokerId;

    fn cluster(states: &[(u32, BrokerState)]) -> Image {
        let broker = |state| BrokerEntry {
            storage_id: StorageId(Uuid::nil()),
            boot: 1,
            run_id: RunId(Uuid::nil()),
            broker_epoch: BrokerEpoch(1),
            api_base: String::new(),
            peer_base: String::new(),
            zone: None,
            versions: (1, 1),
            sealed: None,
            state,
            draining: false,
            rolled_back: false,
            same_versions: false,
        };
        Image {
            cluster_id: ClusterId(Uuid::nil()),
            at: At::default(),
            hash: ImageHash::default(),
            feature_level: 1,
            voters: BTreeMap::new(),
            brokers: states
                .iter()
                .map(|(id, state)| (BrokerId(*id), broker(*state)))
                .collect(),
            topics: Topics::default(),
            tombstones: BTreeMap::new(),
            grants: std::sync::Arc::default(),
            last_backup_ms: None,
            account_keys: None,
            balancing: Default::default(),
            identity: false,
            tenants: std::sync::Arc::default(),
            deletions: std::sync::Arc::default(),
            last_loss: 0,
        }
    }

    fn partition(replicas: &[u32], isr: &[u32]) -> PartitionEntry {
        let ids = |ids: &[u32]| ids.iter().copied().map(BrokerId).collect();
        PartitionEntry {
            replicas: ids(replicas),
            adding: vec![],
            removing: vec![],
            isr: ids(isr),
            leader: None,
            leader_epoch: LeaderEpoch(1),
            former_min_isr: None,
            losses: Default::default(),
            placement: Default::default(),
            part_epoch: PartEpoch(1),
        }
    }

    #[test]
    fn readers_are_served_here_if_in_sync_else_by_live_replicas_in_turns() {
        use BrokerState::{Active, Fenced};
        let image = cluster(&[(1, Active), (2, Active), (3, Active), (4, Fenced)]);
        let entry = partition(&[1, 2, 3, 4], &[1, 2, 4]);
        assert_eq!(candidates(&image, &entry, B(1), None, 0), [B(1), B(2)]);
        assert_eq!(candidates(&image, &entry, B(3), None, 0), [B(1), B(2)]);
        assert_eq!(candidates(&image, &entry, B(3), None, 1), [B(2), B(1)]);
        assert_eq!(
            candidates(&image, &entry, B(1), Some(B(2)), 0),
            [B(2), B(1)]
        );
        assert_eq!(
            candidates(&image, &entry, B(1), Some(B(4)), 0),
            [B(1), B(2)],
            "a dead replica is not preferred"
        );
        assert_eq!(
            candidates(&image, &entry, B(1), Some(B(9)), 0),
            [B(1), B(2)],
            "nor is a broker that holds nothing"
        );
    }
}
