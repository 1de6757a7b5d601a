//! Reads the stored batches of many partitions for a mirror's worker.

use super::{PEER_WAIT, admit, leader_view, outcome};
use crate::service::Service;
use crate::service::backup::{exports_keys, without_keys};
use crate::service::context::Context;
use crate::service::error::{ServiceError, ServiceResult, internal, topic_not_found, unavailable};
use crate::service::limits::memory::Lease;
use crate::service::read::fetch::export::{ExportPage, read_around, read_here};
use crate::service::read::fetch::{await_stable, reserve_read};
use crate::service::router::Operation;
use crate::service::router::reply::{Reply, WithBatches};
use crate::service::topics::Topic;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use pubsub_core::control::image::Image;
use pubsub_core::ids::{BrokerId, Offset, TopicPartition};
use pubsub_core::limits::POLL_BYTES_MAX;
use pubsub_core::mirror::Mode;
use pubsub_core::mirror::wire::{
    Export, Exported, ItemResult, Position, WAIT_MS_MAX, frame, unframe,
};
use pubsub_core::peer::FetchPartition;
use pubsub_core::peer::request::{ExportMirror, ExportRecords};
use pubsub_core::quota::Rate;
use std::collections::BTreeMap;

use std::time::Duration;
use tokio::time::Instant;

/// The minimum time between the starts of two waits of one export. A wait ends at once if a leader
/// is stopping, or has records that the export may not read, which must not cause a busy loop.
const WAIT_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// How long a corrupt batch may delay the other partitions of an export.
const FOLLOWER_WAIT: Duration = Duration::from_secs(2);

/// One partition's offsets and batches.
type Page = (ItemResult<Exported>, Bytes);

/// Returns the encoded pages of the requested partitions, as soon as one has something to copy.
/// Records, markers and gaps end the wait. A new log start alone is reported when the wait is over.
pub(crate) async fn export(
    service: &Service,
    cx: &Context,
    request: &Export,
    with_keys: bool,
) -> ServiceResult<(Lease, Vec<u8>)> {
    let positions = &request.positions;
    let authorize = || {
        positions
            .iter()
            .try_for_each(|position| cx.may_consume(position.topic.as_str(), None))
    };
    authorize()?;
    admit(service, positions.len()).await?;

    let deadline = Instant::now() + Duration::from_millis(request.wait_ms.min(WAIT_MS_MAX));
    let mut next_wait = Instant::now();
    loop {
        let (lease, mut pages) = read_once(service, cx, request, deadline).await?;
        let has_news = positions
            .iter()
            .zip(&pages)
            .any(|(position, (head, _))| !head.as_ref().is_ok_and(|it| it.next <= position.from));

        if has_news || Instant::now() >= deadline {
            authorize()?;
            for (position, (_, batches)) in positions.iter().zip(&mut pages) {
                if !exports_keys(cx, with_keys) {
                    *batches = without_keys(batches.clone());
                }
                service
                    .quotas
                    .charge(cx, position.topic.as_str(), Rate::Read, batches.len());
            }
            return Ok((lease, frame(&pages)));
        }

        drop(lease);
        tokio::time::sleep_until(deadline.min(next_wait)).await;
        next_wait = Instant::now() + WAIT_INTERVAL_MIN;
        await_any_leader(service, positions, deadline).await?;
    }
}

/// Waits until one of the leaders may have something to copy. Failures only end the wait, because
/// the next read reports them.
async fn await_any_leader(
    service: &Service,
    positions: &[Position],
    deadline: Instant,
) -> ServiceResult<()> {
    let image = service.image().await?;
    let mut by_leader = BTreeMap::<BrokerId, Vec<FetchPartition>>::new();
    for position in positions {
        let Ok((_, partition, leader)) = locate(service, &image, position) else {
            return Ok(());
        };
        by_leader.entry(leader).or_default().push(FetchPartition {
            partition,
            from: position.from,
            bytes_max: 0,
        });
    }

    let wait = deadline.saturating_duration_since(Instant::now());
    let mut waits = FuturesUnordered::new();
    for (leader, partitions) in by_leader {
        waits.push(await_stable(service, leader, partitions, wait));
    }
    waits.next().await;
    Ok(())
}

/// Asks the leaders one after the other, so that together they stay within the limit.
async fn read_once(
    service: &Service,
    cx: &Context,
    request: &Export,
    deadline: Instant,
) -> ServiceResult<(Lease, Vec<Page>)> {
    let image = service.image().await?;
    let mut pages: Vec<Page> = Vec::new();
    let mut topics = BTreeMap::new();
    let mut by_leader: Vec<(BrokerId, Vec<Wanted>)> = Vec::new();
    for (index, position) in request.positions.iter().enumerate() {
        pages.push((
            Err("the leader left out the partition".to_owned()),
            Bytes::new(),
        ));
        let (topic, at, leader) = match locate(service, &image, position) {
            Ok(located) => located,
            Err(error) => {
                pages[index].0 = outcome(Err(error));
                continue;
            }
        };

        topics.insert(topic.id, topic);
        let wanted = (index, (at, position.from));
        match by_leader.iter_mut().find(|(id, _)| *id == leader) {
            Some((_, all)) => all.push(wanted),
            None => by_leader.push((leader, vec![wanted])),
        }
    }

    let topics: Vec<Topic> = topics.into_values().collect();
    let quota_bytes = service.quotas.admit_read(cx, &topics, deadline).await?;
    let partitions: Vec<_> = by_leader
        .iter()
        .flat_map(|(_, all)| all.iter().map(|(_, (at, _))| *at))
        .collect();
    let (lease, mut bytes_left) = match request.bytes_max.min(quota_bytes).min(POLL_BYTES_MAX) {
        0 => Default::default(),
        wanted => reserve_read(service, cx, &partitions, wanted).await?,
    };

    for (leader, wanted) in by_leader {
        let (indexes, positions): (Vec<_>, Vec<_>) = wanted.into_iter().unzip();
        let read = match service
            .ask(leader, ExportMirror(positions, bytes_left))
            .await
        {
            Ok(Pages(read)) => read,
            Err(error) => vec![(outcome(Err(error)), Bytes::new()); indexes.len()],
        };
        for (index, page) in indexes.into_iter().zip(read) {
            bytes_left = bytes_left.saturating_sub(page.1.len());
            pages[index] = page;
        }
    }

    // A cut-off broker hands over the records that it has, but cannot know that there are no more.
    // Only the failure of a whole request moves the worker to another broker.
    if pages.iter().all(|(_, batches)| batches.is_empty()) {
        service.require_contact(cx, partitions)?;
    }
    Ok((lease, pages))
}

/// The index of a position in the request, with its partition and offset.
type Wanted = (usize, (TopicPartition, Offset));

fn locate(
    service: &Service,
    image: &Image,
    position: &Position,
) -> ServiceResult<(Topic, TopicPartition, BrokerId)> {
    let name = &position.topic;
    let topic = image
        .topic_by_name(name)
        .filter(|_| !name.is_internal())
        .and_then(|(id, _)| Topic::of(image, id))
        .ok_or_else(|| topic_not_found(name.as_str()))?;

    let expected = position.topic_id.as_ref();
    if expected.is_some_and(|id| *id != topic.id.to_string()) {
        return Err(unavailable(format!("topic {name} was recreated")));
    }

    let at = topic.partition(position.partition)?;
    Ok((topic, at, service.leader_of(at)?))
}

/// The page of each requested partition, in order.
pub(in crate::service) struct Pages(pub(super) Vec<Page>);

impl Reply for Pages {
    type Head = ();

    fn split(self) -> ((), Vec<Bytes>) {
        ((), vec![frame(&self.0).into()])
    }

    fn join((): (), body: Bytes) -> Option<Self> {
        unframe(body).map(Self)
    }
}

impl Operation for ExportMirror {
    type Reply = Pages;
    const TIMEOUT: Duration = PEER_WAIT;

    async fn run(self, service: &Service) -> ServiceResult<Self::Reply> {
        let Self(positions, mut bytes_left) = self;
        let image = service.image().await?;

        let mut pages = Vec::with_capacity(positions.len());
        for (at, from) in positions {
            let (head, body) = match page(service, &image, at, from, bytes_left).await {
                Ok((head, body)) => (Ok(head), Bytes::from(body)),
                Err(error) => (outcome(Err(error)), Bytes::new()),
            };
            bytes_left = bytes_left.saturating_sub(body.len());
            pages.push((head, body));
        }
        Ok(Pages(pages))
    }
}

/// Reads up to the last stable offset. Markers and aborted records are left out.
async fn page(
    service: &Service,
    image: &Image,
    at: TopicPartition,
    from: Offset,
    bytes_max: usize,
) -> ServiceResult<(Exported, Vec<u8>)> {
    let mut view = leader_view(service, image, at)?;
    let stable = view.last_stable();
    let (WithBatches(read, batches), began_ms) =
        match read_here(service, at, &view, from..stable, bytes_max).await {
            Ok(read) => read,
            Err(error) => {
                let request = ExportRecords(at, from.max(view.log_start), bytes_max);
                let copy = followers_copy(service, request, error.clone())
                    .await
                    .ok_or(error)?;
                // The follower may have read records that are newer than `view`.
                view = leader_view(service, image, at)?;
                copy
            }
        };

    let log_start = leader_view(service, image, at)?.log_start;
    let start = from.max(log_start);

    let mut body = Vec::with_capacity(batches.iter().map(|batch| batch.bytes().len()).sum());
    for batch in batches {
        let kept = batch.suffix(start);
        if let Some(kept) = kept.map_err(|error| internal("split a batch", &error))? {
            // A batch that the mirror has in part brought its keys along then.
            if kept.base_offset() == batch.base_offset() {
                batch.put_receipts(&mut body);
            }
            body.extend_from_slice(kept.bytes());
        }
    }

    let topic = image.topics.get(&at.topic);
    let is_frozen = topic.is_some_and(|topic| topic.mirroring.mode == Mode::Frozen);
    // Random, because a rollback would repeat anything that is stored.
    let (run, _) = service.process.start.run_id.0.as_u64_pair();
    let head = Exported {
        log_start,
        next: read.next.max(start),
        end: view.acked_end,
        is_final: is_frozen && stable == view.log_end,
        term: Some(run ^ u64::from(view.leader_epoch.0)),
        began_ms,
    };
    Ok((head, body))
}

/// Reads around a corrupt batch, and returns when it began. That is unknown if it has no visible
/// records. The mirror then waits for the repair, because it needs that time to detect a rollback.
async fn followers_copy(
    service: &Service,
    request: ExportRecords,
    error: ServiceError,
) -> Option<(ExportPage, Option<i64>)> {
    let ExportRecords(_, from, _) = request;
    let read = tokio::time::timeout(FOLLOWER_WAIT, read_around(service, request, error));
    let WithBatches(head, batches) = read.await.ok()?.ok()?;

    let first = batches.first().filter(|it| it.base_offset() <= from)?;
    let began_ms = first.base_timestamp_ms();
    Some((WithBatches(head, batches), Some(began_ms)))
}
