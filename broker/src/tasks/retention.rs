//! Retention: checks the logs that this broker leads, and trims those that exceed their topic's
//! size or age limit. The rule is [`Rule`]. Followers adopt the leader's log start.

mod groups;
mod held;
mod letters;

use crate::cluster::broker::Broker;
use crate::service::Service;
use crate::store::{Expired, Kept, SLACK_FRACTION};
use held::Trimmer;
use pubsub_core::control::image::Image;
use pubsub_core::ids::{BrokerId, LeaderEpoch, Offset, TopicPartition};
use pubsub_core::mirror::Mode;
use pubsub_core::partition::{ReplicaView, Role};
use pubsub_core::retention::Rule;
use std::collections::HashMap;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Interval between checks of logs that have grown or have records that may expire. A log may
/// exceed its limit for up to this long.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A topic's retention limits for each partition.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Limits {
    age_ms: Option<i64>,
    bytes: Option<u64>,
}

/// A log that this broker leads and that has a retention limit.
struct Bounded {
    limits: Limits,
    /// The receiver for the replica's current state. It is cached, because looking it up every
    /// second would be most of the cost of checking an idle log.
    view: Option<watch::Receiver<ReplicaView>>,
    last_check: Option<LastCheck>,
    sighting: Option<Sighting>,
}

/// Evidence of age that needs no wall clock: the records below `end` already existed at `at`.
struct Sighting {
    leader_epoch: LeaderEpoch,
    end: Offset,
    at: Instant,
}

/// The result of the last check of a log.
struct LastCheck {
    leader_epoch: LeaderEpoch,
    log_end: Offset,
    /// No record expires before this time, in milliseconds since 1970; `None` if unknown.
    old_at_ms: Option<i64>,
}

/// Trims logs until cancelled.
///
/// # Errors
/// None; a log that can't be read now is retried later.
pub(crate) async fn run(service: Service, cancel: CancellationToken) -> anyhow::Result<()> {
    // The loops are separate, so that a slow coordinator does not delay the size limits.
    tokio::join!(
        enforce_limits(&service, cancel.clone()),
        cancel.run_until_cancelled(groups::run(&service)),
        cancel.run_until_cancelled(letters::run(&service)),
    );
    Ok(())
}

async fn enforce_limits(service: &Service, cancel: CancellationToken) {
    let broker = service.cluster_layer();
    let mut images = broker.images();
    let mut logs = HashMap::new();
    images.mark_changed();
    while cancel
        .run_until_cancelled(tokio::time::sleep(POLL_INTERVAL))
        .await
        .is_some()
    {
        if images.has_changed().unwrap_or(false) {
            let image = images.borrow_and_update().clone();
            logs = image
                .map(|image| bounded(&image, broker.id(), logs))
                .unwrap_or_default();
        }
        let now_ms = crate::clock::deletion_ms();
        let mut trimmer = Trimmer::new(service);
        for (partition, log) in &mut logs {
            log.enforce(&mut trimmer, *partition, None, now_ms).await;
        }
    }
}

/// Returns the partitions that this broker leads and that have a retention limit, carrying over
/// their state from `known`.
fn bounded(
    image: &Image,
    me: BrokerId,
    mut known: HashMap<TopicPartition, Bounded>,
) -> HashMap<TopicPartition, Bounded> {
    let mut logs = HashMap::new();
    for (id, topic) in &image.topics {
        // A mirror follows its source's log start. Its own limits may be outdated.
        if topic.mirroring.mode == Mode::Mirror {
            continue;
        }

        // With retention groups, the age limit is enforced by the loop that asks them.
        let rule = Rule::of(&topic.config);
        let limits = Limits {
            age_ms: age_limit(&rule).filter(|_| rule.groups.is_empty()),
            bytes: rule.bytes,
        };
        if limits.age_ms.is_none() && limits.bytes.is_none() {
            continue;
        }
        for (partition, _) in (0..)
            .zip(&topic.partitions)
            .filter(|(_, entry)| entry.leader == Some(me))
        {
            let at = TopicPartition {
                topic: *id,
                partition,
            };
            let log = known.remove(&at).filter(|log| log.limits == limits);
            logs.insert(at, log.unwrap_or_else(|| Bounded::new(limits)));
        }
    }
    logs
}

fn age_limit(rule: &Rule) -> Option<i64> {
    rule.age_ms
        .map(|age| i64::try_from(age).unwrap_or(i64::MAX))
}

fn leader_view(broker: &Broker, partition: TopicPartition) -> Option<ReplicaView> {
    let view = broker.view(partition)?.borrow().clone();
    (view.role == Role::Leader).then_some(view)
}

impl Bounded {
    fn new(limits: Limits) -> Self {
        Self {
            limits,
            view: None,
            last_check: None,
            sighting: None,
        }
    }

    /// Trims the log if that is due. With `finished`, its age limit applies only below that offset.
    async fn enforce(
        &mut self,
        trimmer: &mut Trimmer<'_>,
        partition: TopicPartition,
        finished: Option<Offset>,
        now_ms: Option<i64>,
    ) {
        let finished = finished.unwrap_or(Offset::MAX);
        if let Some((leader_epoch, log_end)) = self.due(trimmer.broker(), partition, now_ms) {
            let log = (partition, leader_epoch);
            let old_at_ms = apply_retention(trimmer, log, self.limits, finished, now_ms).await;
            self.last_check = Some(LastCheck {
                leader_epoch,
                log_end,
                old_at_ms,
            });
            tokio::task::coop::consume_budget().await;
        }
        if let Some(old) = self.outlived(Instant::now()) {
            let end = old.end.min(finished);
            trimmer.trim(partition, old.leader_epoch, end).await;
        }
    }

    /// Returns the leader epoch and the high watermark if the log is due for a retention check.
    fn due(
        &mut self,
        broker: &Broker,
        partition: TopicPartition,
        now_ms: Option<i64>,
    ) -> Option<(LeaderEpoch, Offset)> {
        if self
            .view
            .as_ref()
            .is_none_or(|view| view.has_changed().is_err())
        {
            self.view = broker.view(partition);
        }
        let view = self.view.as_ref()?.borrow();
        // Use the high watermark as the end, not the log end. The store sees only records that are
        // already on disk, and only committed records can be trimmed.
        let end = view.high_watermark;
        let is_due = match self
            .last_check
            .as_ref()
            .filter(|last_check| last_check.leader_epoch == view.leader_epoch)
        {
            Some(LastCheck {
                log_end,
                old_at_ms: Some(at),
                ..
            }) => {
                now_ms.is_some_and(|now| now >= *at)
                    || (self.limits.bytes.is_some() && *log_end != end)
            }
            _ => true,
        };
        (is_due && view.role == Role::Leader && view.log_start < end)
            .then_some((view.leader_epoch, end))
    }

    /// Returns the records that this leader has held for longer than the age limit. Without this, a
    /// wrong clock, or a timestamp that one has left behind, would let the log fill the disk.
    fn outlived(&mut self, now: Instant) -> Option<Sighting> {
        let age = Duration::from_millis(self.limits.age_ms?.unsigned_abs());
        let view = self.view.as_ref()?.borrow();

        // In another epoch, the same offsets may hold newer records.
        self.sighting
            .take_if(|seen| seen.leader_epoch != view.leader_epoch || seen.end <= view.log_start);
        if view.role != Role::Leader {
            return None;
        }

        self.sighting.get_or_insert(Sighting {
            leader_epoch: view.leader_epoch,
            end: view.high_watermark,
            at: now,
        });
        self.sighting.take_if(|seen| now - seen.at > age)
    }
}

/// Trims the part of a log that exceeds its retention limits. Returns the time before which no
/// further record expires, to be stored in [`LastCheck::old_at_ms`].
async fn apply_retention(
    trimmer: &mut Trimmer<'_>,
    (partition, leader_epoch): (TopicPartition, LeaderEpoch),
    Limits { age_ms, bytes }: Limits,
    finished: Offset,
    now_ms: Option<i64>,
) -> Option<i64> {
    let since_ms = age_ms.zip(now_ms).map(|(age, now)| now.saturating_sub(age));
    // Retention may delete a record late by up to `1 / SLACK_FRACTION` of the age limit. Two delays
    // share that tolerance, so each gets half:
    // - The store may wait until a whole extent (range of batches) has expired, instead of
    //   splitting it.
    // - The next check is postponed, so that several batches are trimmed together.
    let slack_ms = age_ms.map_or(0, |age| age / SLACK_FRACTION / 2);
    let broker = trimmer.broker();
    let kept = Kept {
        bytes,
        since_ms,
        slack_ms,
    };
    let Expired { to, oldest_ms } = expired(broker, partition, kept).await?;
    if let Some(to) = to
        && (!trimmer
            .trim(partition, leader_epoch, to.min(finished))
            .await
            || finished < to)
    {
        // The size limit protects the disk, so it deletes unfinished jobs too.
        let kept = Kept {
            bytes,
            since_ms: None,
            slack_ms,
        };
        let to = expired(broker, partition, kept).await?.to?;
        broker.trim(partition, leader_epoch, to).await;
        return None;
    }
    old_at(age_ms.map(|age| age.saturating_add(slack_ms)), oldest_ms)
}

async fn expired(broker: &Broker, partition: TopicPartition, kept: Kept) -> Option<Expired> {
    let found = broker.inner.store.expired(partition, kept).await;
    found
        .inspect_err(|error| tracing::debug!(%partition, %error, "retention could not read a log"))
        .ok()
}

/// Returns the earliest time at which a record can expire. `age` is the age limit, and `oldest_ms`
/// is the timestamp of the oldest retained record. Returns `None` if `oldest_ms` is unknown, so
/// that the next check scans the log again.
fn old_at(age: Option<i64>, oldest_ms: Option<i64>) -> Option<i64> {
    // Without an age limit, nothing ever expires.
    oldest_ms.map(|oldest| age.map_or(i64::MAX, |age| oldest.saturating_add(age).saturating_add(1)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_log_is_looked_at_until_it_is_within_its_bytes() {
        assert_eq!(
            old_at(None, None),
            None,
            "the look ended before what is kept"
        );
        assert_eq!(
            [old_at(None, Some(5)), old_at(Some(10), Some(5))],
            [Some(i64::MAX), Some(16)]
        );
    }
}
