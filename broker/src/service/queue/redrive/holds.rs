//! Keeps the dead letters of unfinished redriven jobs from being deleted.
//!
//! Any group can name any topic for its dead letters, so only the coordinators together know which
//! records are needed. A flag in the topic's metadata spares all other topics the question.

use crate::service::context::SYSTEM;
use crate::service::error::{ServiceResult, unavailable};
use crate::service::groups::coordinator::coordinator_deadline;
use crate::service::{Service, admin};
use pubsub_core::backup::Progress;
use pubsub_core::feature::Feature;
use pubsub_core::group::redrive::{LedgerId, Settled};
use pubsub_core::group::requests;
use pubsub_core::ids::{Offset, TopicId};
use pubsub_core::peer::Change;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// How long the coordinators may take to respond. It is short, because retention waits meanwhile.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The first offset that must be kept, in each partition that has one.
pub(crate) type Holds = BTreeMap<u32, Offset>;

fn has_redrives(service: &Service, topic: TopicId) -> bool {
    let image = service.current_image();
    image.is_some_and(|image| image.topics.get(&topic).is_some_and(|it| it.has_redrives))
}

/// Must be called before dead letters of `topic` become jobs.
pub(super) async fn announce(service: &Service, topic: TopicId) -> ServiceResult<()> {
    if has_redrives(service, topic) {
        return Ok(());
    }
    let change = Change::NoteRedrives(topic);
    let noted = admin::change(service, &SYSTEM, change, coordinator_deadline());
    Box::pin(noted).await.map(drop)
}

/// Prepares the import of an entry of `topic` from a backup or a mirror's source. Returns `false` if
/// it must be left out, because it has redriven jobs of a topic that this cluster does not have.
pub(in crate::service) async fn admit_import(
    service: &Service,
    topic: TopicId,
    progress: &Progress,
) -> ServiceResult<bool> {
    if progress.has_replay_state() {
        service
            .require_level(Feature::Release0_6, "replays")
            .await?;
    }
    let letters = progress.redriven.as_ref();
    let Some(letters) = letters.filter(|_| progress.has_redriven_jobs()) else {
        return Ok(true);
    };
    service
        .require_level(Feature::Release0_6, "redriven jobs")
        .await?;

    let image = Box::pin(service.confirmed_image()).await?;
    if image.topic_by_name(&letters.topic).is_none() {
        return Ok(false);
    }
    announce(service, topic).await.map(|()| true)
}

/// Returns which records of a topic are needed as redriven jobs.
///
/// # Errors
/// 503 if that is unknown, because a coordinator does not respond.
pub(crate) async fn of(service: &Service, topic: TopicId) -> ServiceResult<Holds> {
    if !has_redrives(service, topic) {
        return Ok(Holds::new());
    }
    let deadline = Instant::now() + TIMEOUT;
    let asked = Box::pin(service.group(requests::holds(topic), deadline));
    tokio::time::timeout_at(deadline, asked)
        .await
        .unwrap_or_else(|_| Err(unavailable("a group coordinator does not respond")))
}

/// Returns the dead letters in a partition that one queue no longer needs.
///
/// # Errors
/// 503 if its coordinator does not respond.
pub(crate) async fn settled(
    service: &Service,
    ledger: LedgerId,
    partition: u32,
) -> ServiceResult<Settled> {
    let request = requests::settled_dead_letters(ledger, partition);
    Box::pin(service.group(request, Instant::now() + TIMEOUT)).await
}
