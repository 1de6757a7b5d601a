//! Export and import of committed offsets and of the state of queues.

use super::{
    COMMIT_WAIT, FORWARD_WAIT, import_topic, invalid, is_trusted, local_view, may_read,
    partition_of_cursor, settled_view, small_parts,
};
use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::{ServiceError, ServiceResult, unavailable, unreadable};
use crate::service::queue::redrive::{holds, too_many_ranges};
use crate::service::read::offsets::end_of;
use crate::service::router::Operation;
use pubsub_core::backup::{Progress, ProgressPage};
use pubsub_core::feature::Feature;
use pubsub_core::group::coordinator::Groups;
use pubsub_core::group::mirrored::{MirrorEdit, RESTORE_GENERATION};
use pubsub_core::group::redrive::TooManyRanges;
use pubsub_core::group::requests;
use pubsub_core::ids::{GroupId, LeaderEpoch, Reader, TopicId, TopicPartition};
use pubsub_core::limits::{GROUPS_TOPIC, LOAD_BYTES_MAX};
use pubsub_core::mirror::wire::Part;
use pubsub_core::peer::request::ExportProgress;
use pubsub_core::record::{Batch, ValueKind};
use pubsub_core::wire::error::ProblemCode;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

/// How long the pages of one replay wait to be requested.
const KEPT_FOR: Duration = Duration::from_secs(60);

/// The remaining pages of the latest replay of each partition of `__groups`.
///
/// A backup's first page of a partition always comes from a new replay. Its other pages are at most as
/// old as that one, which at worst makes a restored group receive some records again.
#[derive(Default)]
pub(crate) struct KeptPages(Mutex<BTreeMap<u32, Kept>>);

struct Kept {
    leader_epoch: LeaderEpoch,
    replay_began: Instant,
    by_cursor: BTreeMap<u64, ProgressPage>,
    /// Frees the pages of a backup that was abandoned.
    _expiry: AbortOnDropHandle<()>,
}

impl KeptPages {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u32, Kept>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Ignores the pages of another leader epoch, because another broker may have served the first
    /// page since.
    fn take(&self, partition: u32, leader_epoch: LeaderEpoch, cursor: u64) -> Option<ProgressPage> {
        self.lock()
            .get_mut(&partition)
            .filter(|kept| kept.leader_epoch == leader_epoch)?
            .by_cursor
            .remove(&cursor)
    }

    /// Keeps the pages of a replay, unless one that began later has already finished.
    fn keep(&self, partition: u32, kept: Kept) {
        let mut all = self.lock();
        let is_outdated = all
            .get(&partition)
            .is_some_and(|other| other.replay_began > kept.replay_began);
        if !is_outdated {
            all.insert(partition, kept);
        }
    }
}

/// Returns one page of consumer progress (committed offsets and queue state). Entries that the
/// caller may not read are omitted.
pub(crate) async fn export(
    service: &Service,
    cx: &Context,
    cursor: u64,
) -> ServiceResult<ProgressPage> {
    let Some(at) = partition_of_cursor(service, GROUPS_TOPIC, cursor).await? else {
        return Ok(ProgressPage::default());
    };

    let mut page = service.ask_leader(at, ExportProgress(cursor)).await?;
    page.progress
        .retain(|progress| may_read(&cx.principal, &progress.topic));
    let is_hidden = |progress: &mut Progress| {
        let group = progress.group_id.as_ref();
        !cx.lists_progress(progress)
            || group.is_some_and(|group| !cx.principal.may_see_group(group.as_str()))
    };
    let hidden = page.progress.extract_if(.., is_hidden);
    let topics = BTreeSet::from_iter(hidden.map(|progress| progress.topic));
    page.withheld = topics.into_iter().collect();
    Ok(page)
}

/// Rebuilds the progress of a partition's groups by replaying its committed log. The coordinator is
/// not queried, so that a large export does not block it.
async fn replayed(service: &Service, partition: TopicPartition) -> ServiceResult<Vec<Progress>> {
    let view = settled_view(service, partition).await?;
    let mut groups = Groups::new();
    let mut next = view.log_start;
    let now_ms = crate::clock::trusted_ms();
    while next < view.high_watermark {
        let batches = service
            .broker
            .read(partition, next, view.high_watermark, LOAD_BYTES_MAX)
            .await;
        let batches = batches.map_err(|error| unreadable(&error))?;
        for record in batches.iter().flat_map(Batch::records) {
            let value = (record.kind != ValueKind::None).then_some(record.value);
            let age_ms =
                u64::try_from(now_ms.saturating_sub(record.timestamp_ms)).unwrap_or_default();
            groups.replay(record.key.unwrap_or_default(), value, age_ms);
        }
        next = batches
            .last()
            .map_or(view.high_watermark, Batch::end_offset);
    }
    if local_view(service, partition)?.log_start != view.log_start {
        return Err(unavailable(
            "the broker could not read the consumer offsets for a backup because a routine cleanup ran at \
             the same time; no data was lost: repeat the request",
        ));
    }
    let image = service.image().await?;
    let mut all = groups.export(0, |id| {
        image.topics.get(&id).map(|topic| topic.name.to_string())
    });

    if image.has(Feature::Release0_6) {
        small_parts::split(&mut all);
    }
    Ok(all)
}

/// Makes an entry one of several that take effect together. The last one has their count.
pub(crate) type Staging = (Part, Option<u32>);

/// Imports one exported progress entry. This advances the entry's group or consumer to the exported
/// position.
pub(crate) async fn import(
    service: &Service,
    cx: &Context,
    name: &str,
    staging: Option<Staging>,
    parse: impl FnOnce() -> ServiceResult<Progress>,
) -> ServiceResult<()> {
    cx.may_import_progress(name)?;
    let topic = import_topic(service, name, cx).await?;

    let progress = cx.own_progress(parse()?)?;
    if let Some(group) = &progress.group_id {
        cx.may_use_group(group.as_str())?;
    }
    progress.check().map_err(|error| invalid(&error))?;
    let partition = topic.partition(progress.partition)?;
    let fits = |end: u64| progress.clone().before(end) == progress;
    let end = end_of(service, &topic, partition, fits).await?;
    if !fits(end) {
        let detail = format!(
            "the consumer offsets to import are past the end of partition {} of topic {name}, which ends at \
             offset {end}: import the partition's records first",
            progress.partition
        );
        return Err(
            ServiceError::new(ProblemCode::OffsetOutOfRange, detail).partition(progress.partition)
        );
    }
    if let Some(letters) = progress.redriven.as_ref()
        && progress.has_redriven_jobs()
    {
        cx.may_import_progress(letters.topic.as_str())?;
    }
    let is_admitted = holds::admit_import(service, topic.id, &progress).await?;
    let resource = format!(
        "{} in {name}",
        progress
            .group_id
            .as_ref()
            .map_or("a consumer", GroupId::as_str)
    );

    // Parts wait in the coordinator's memory, which a tenant must not be able to fill.
    let imported = match staging.filter(|_| is_trusted(cx)) {
        Some((part, count)) => {
            let place = (progress.reader(), topic.id, RESTORE_GENERATION);
            let edit = is_admitted.then_some(MirrorEdit::Import(progress));
            match (stage(service, place.clone(), part, edit).await, count) {
                (Ok(()), Some(count)) => commit(service, place, part.transfer, count).await,
                (staged, _) => staged,
            }
        }
        None if is_admitted => service
            .group(requests::import(topic.id, progress), deadline())
            .await
            .and_then(|imported| imported.map_err(|TooManyRanges| too_many_ranges())),
        None => return Ok(()),
    };
    cx.audit("group.import", &resource, imported.as_ref().err());
    imported
}

fn deadline() -> Instant {
    Instant::now() + COMMIT_WAIT
}

/// Hands a reader's coordinator one part of a transfer.
pub(in crate::service) async fn stage(
    service: &Service,
    (reader, topic, generation): (Reader, TopicId, u64),
    part: Part,
    edit: Option<MirrorEdit>,
) -> ServiceResult<()> {
    service
        .require_level(Feature::Release0_6, "a transfer in parts")
        .await?;
    small_parts::receive().await;
    let edit = MirrorEdit::Stage(part, edit.map(Box::new));
    let request = requests::mirror(reader, topic, generation, edit);
    service.group(request, deadline()).await
}

/// Makes the `count` parts of a transfer take effect.
///
/// # Errors
/// 409 `CONFLICT` if the coordinator lacks some of them.
pub(in crate::service) async fn commit(
    service: &Service,
    (reader, topic, generation): (Reader, TopicId, u64),
    transfer: u64,
    count: u32,
) -> ServiceResult<()> {
    service
        .require_level(Feature::Release0_6, "a transfer in parts")
        .await?;
    let edit = MirrorEdit::Commit { transfer, count };
    let request = requests::mirror(reader, topic, generation, edit);
    let committed = service.group(request, deadline()).await;
    committed.map_err(|error| match error.code() {
        ProblemCode::GroupNotFound => {
            let detail = "the coordinator has changed while it received a queue's state";
            ServiceError::new(ProblemCode::Conflict, detail)
        }
        ProblemCode::GroupBusy => too_many_ranges(),
        _ => error,
    })
}

impl Operation for ExportProgress {
    type Reply = ProgressPage;
    const TIMEOUT: Duration = FORWARD_WAIT;

    async fn run(self, service: &Service) -> ServiceResult<Self::Reply> {
        let Self(cursor) = self;
        let Some(at) = partition_of_cursor(service, GROUPS_TOPIC, cursor).await? else {
            return Ok(ProgressPage::default());
        };
        let leader_epoch = service.led_view(at)?.leader_epoch;
        let pages = &service.progress_pages;
        if let Some(page) = pages.take(at.partition, leader_epoch, cursor) {
            return Ok(page);
        }

        // One replay yields all pages of the partition.
        let replay_began = Instant::now();
        let mut by_cursor = ProgressPage::all_from(replayed(service, at).await?, cursor);
        let page = by_cursor
            .remove(&cursor)
            .expect("the first page always exists");

        let owner = service.clone();
        let expiry = tokio::spawn(async move {
            tokio::time::sleep(KEPT_FOR).await;
            owner.progress_pages.lock().remove(&at.partition);
        });
        let kept = Kept {
            leader_epoch,
            replay_began,
            by_cursor,
            _expiry: AbortOnDropHandle::new(expiry),
        };
        pages.keep(at.partition, kept);
        Ok(page)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CURSOR: u64 = 5;

    /// Returns the pages of a replay. Their `next` is `label`, which tells the replays apart.
    fn replay(leader_epoch: LeaderEpoch, replay_began: Instant, label: u64) -> Kept {
        let mut page = ProgressPage::default();
        page.next = Some(label);
        Kept {
            leader_epoch,
            replay_began,
            by_cursor: BTreeMap::from([(CURSOR, page)]),
            _expiry: AbortOnDropHandle::new(tokio::spawn(async {})),
        }
    }

    fn label(pages: &KeptPages, leader_epoch: LeaderEpoch) -> Option<u64> {
        pages.take(0, leader_epoch, CURSOR)?.next
    }

    #[tokio::test]
    async fn pages_of_an_earlier_leadership_are_not_served() {
        let pages = KeptPages::default();
        pages.keep(0, replay(LeaderEpoch(1), Instant::now(), 1));

        assert_eq!(label(&pages, LeaderEpoch(3)), None);
        assert_eq!(label(&pages, LeaderEpoch(1)), Some(1));
    }

    #[tokio::test]
    async fn the_replay_that_began_last_is_kept_whichever_finishes_last() {
        let (epoch, start) = (LeaderEpoch(1), Instant::now());
        for order in [[1, 2], [2, 1]] {
            let pages = KeptPages::default();
            for second in order {
                let began = start + Duration::from_secs(second);
                pages.keep(0, replay(epoch, began, second));
            }
            assert_eq!(label(&pages, epoch), Some(2));
        }
    }
}
