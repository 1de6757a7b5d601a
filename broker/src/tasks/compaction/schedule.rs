//! The task that decides which of this broker's logs to compact, and how much each may lose.

use super::{Compacted, Due, Next, Now, compact};
use crate::cluster::broker::Broker;
use crate::cluster::compaction::{Ends, Requests, request_progress};
use crate::store::{Clean, LogVersion, Settling};
use pubsub_core::compaction::Timing;
use pubsub_core::compaction::agreement::{Hold, holds};
use pubsub_core::control::image::Image;
use pubsub_core::control::kafka_settings;
use pubsub_core::feature::Feature;
use pubsub_core::ids::{Offset, TopicPartition};
use pubsub_core::limits::COMPACTION_KEYS_MAX;
use pubsub_core::partition::{Input, ReplicaView};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// After a failed attempt, compaction of that log pauses for this many times the attempt's
/// duration.
const RETRY_PAUSE_FACTOR: u32 = 20;
/// A log with this many aborted batches requests the feature level for forgetting them. Fewer take
/// too little space to justify the end of rollbacks.
const ABORTED_BATCHES_MANY: u64 = 1_000;

struct Schedule {
    broker: Broker,
    logs: BTreeMap<TopicPartition, Tracked>,
    paused: BTreeMap<TopicPartition, Instant>,
}

/// The state of a log after the last attempt to compact it.
struct Tracked {
    version: LogVersion,
    timing: Timing,
    clean: Clean,
    next: Next,
    others: Others,
}

/// How far the other replicas have compacted, compared with a log's retained tombstones.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Others {
    Unknown,
    Behind,
    Past,
}

/// Compacts logs until cancelled.
///
/// # Errors
/// None; a log that can't be read now is retried later.
pub(crate) async fn run(
    broker: Broker,
    mut requests: Requests,
    cancel: CancellationToken,
) -> anyhow::Result<()> {
    let mut schedule = Schedule {
        broker,
        logs: BTreeMap::new(),
        paused: BTreeMap::new(),
    };
    let rounds = async {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            schedule.poll(requests.take()).await;
        }
    };
    cancel.run_until_cancelled(rounds).await;
    Ok(())
}

impl Schedule {
    async fn poll(&mut self, wanted: BTreeMap<TopicPartition, Offset>) {
        let Some(image) = self.broker.image() else {
            return;
        };
        let timings = compacted(&image);
        self.paused.retain(|_, until| Instant::now() < *until);
        self.logs.retain(|&partition, log| {
            timings.get(&partition) == Some(&log.timing)
                && self.broker.inner.store.version(partition) == log.version
                && self.broker.online_view(partition).is_some()
        });

        let agreed = self.agree(&image).await;
        if timings.is_empty() || !self.broker.reaches(Feature::Compaction) {
            return;
        }
        // A later change of settings needs this, but it must not end the chance of a rollback.
        if image.can_reach_at_once(Feature::EarlierExpiry) {
            self.broker.reaches(Feature::EarlierExpiry);
        }

        for (partition, timing) in timings {
            let [agreed_end, wanted_end] =
                [&agreed, &wanted].map(|ends| ends.get(&partition).copied().unwrap_or(0));
            self.compact_if_due(partition, timing, agreed_end, wanted_end)
                .await;
        }
    }

    /// Returns the offset below which all replicas have compacted, for the logs that wait for that.
    async fn agree(&mut self, image: &Image) -> BTreeMap<TopicPartition, Offset> {
        let broker = &self.broker;
        let now_ms = crate::clock::deletion_ms();
        let awaited: Ends = self
            .logs
            .iter()
            .filter_map(|(partition, log)| Some((*partition, log.awaited_end(now_ms)?)))
            .collect();
        let reached = request_progress(broker, image, &awaited).await;

        let mut agreed = BTreeMap::new();
        let mut all_holds = Vec::new();
        for (partition, end) in awaited {
            let Some(entry) = image.partition(partition) else {
                continue;
            };
            let log = self.logs.get_mut(&partition).expect("it is awaited");
            let reached = |id| reached.get(&(id, partition)).copied();
            let holds = holds(entry, broker.id(), end, reached, broker.inner.rules);

            if holds.iter().any(|(_, hold)| *hold == Hold::NotCompacted) {
                log.others = Others::Behind;
            } else if holds.is_empty() && log.others == Others::Behind {
                log.restart_retention(broker).await;
            } else if holds.is_empty() {
                log.others = Others::Past;
                agreed.insert(partition, end);
            }
            all_holds.extend(holds);
        }

        broker.inner.metrics.compaction.show(all_holds);
        agreed
    }

    async fn compact_if_due(
        &mut self,
        partition: TopicPartition,
        timing: Timing,
        agreed_end: Offset,
        wanted_end: Offset,
    ) {
        let broker = &self.broker;
        let store = &broker.inner.store;
        if self.paused.contains_key(&partition) || store.corruption().affects(partition) {
            return;
        }

        // The version comes first, so that an older log's view is never applied to a newer log.
        let version = store.version(partition);
        let Some(view) = broker.online_view(partition) else {
            return;
        };
        let now = Now {
            ms: crate::clock::deletion_ms(),
            agreed_end,
            wanted_end,
            forgets_aborts: forgets_aborts(broker, &view),
            timing,
            rules: broker.inner.rules,
        };
        let end = now.end_of(&view);
        let before = self.logs.get(&partition);
        if before.is_some_and(|log| !log.next.is_now(end, now) && wanted_end <= log.clean.end) {
            return;
        }

        let began = Instant::now();
        match compact(store, version, &view, now, COMPACTION_KEYS_MAX).await {
            Ok(Some(Compacted { clean, forgotten })) => {
                let same_tombstones = before.filter(|log| log.clean.settling == clean.settling);
                let log = Tracked {
                    version,
                    timing,
                    clean,
                    next: Next::after(&clean, end, now),
                    others: same_tombstones.map_or(Others::Unknown, |log| log.others),
                };
                self.logs.insert(partition, log);

                if let Some(end) = forgotten {
                    let compacted = Input::Compacted { partition, end };
                    broker.inner.replicas.send(compacted).await;
                }
            }
            failed => {
                tracing::debug!(%partition, error = failed.err().map(tracing::field::display), "a log could not be compacted");
                let until = Instant::now() + began.elapsed() * RETRY_PAUSE_FACTOR;
                self.paused.insert(partition, until);
            }
        }
    }
}

impl Tracked {
    /// Returns the offset up to which the other replicas must now confirm their compaction. They do
    /// so when the tombstones' retention begins, and again when it ends, because a replica with an
    /// older log may have joined in between.
    fn awaited_end(&self, now_ms: Option<i64>) -> Option<Offset> {
        let settling = self.clean.settling?;
        let has_expired = Due::after(&self.clean, self.timing).has_expired(now_ms);
        (self.others != Others::Past || has_expired).then_some(settling.end)
    }

    /// Retains the tombstones for the whole time again. Until now, a consumer could read the
    /// deleted records from another replica. After a failure, the next poll repeats this.
    async fn restart_retention(&mut self, broker: &Broker) {
        let Some((settling, since_ms)) = self.clean.settling.zip(crate::clock::deletion_ms())
        else {
            return;
        };
        let clean = Clean {
            settling: Some(Settling {
                since_ms,
                ..settling
            }),
            ..self.clean
        };

        let store = &broker.inner.store;
        let saved = store.compact(self.version, clean.end, Vec::new(), Some(clean));
        if matches!(saved.await, Ok(true)) {
            self.clean = clean;
            self.others = Others::Past;
        }
    }
}

/// Returns the partitions of compacted topics, each with its topic's compaction timing. Internal
/// topics are excluded. The `__groups` topic is kept short by snapshots of the coordinator's state
/// instead.
fn compacted(image: &Image) -> BTreeMap<TopicPartition, Timing> {
    let topics = image
        .topics
        .iter()
        .filter(|(_, topic)| topic.config.compact && !topic.name.is_internal());
    let partitions = topics.flat_map(|(id, topic)| {
        let timing = kafka_settings::compaction_timing(&topic.config);
        (0..).zip(&topic.partitions).map(move |(partition, _)| {
            (
                TopicPartition {
                    topic: *id,
                    partition,
                },
                timing,
            )
        })
    });
    partitions.collect()
}

/// Returns whether the cluster has [`Feature::ForgottenAborts`]. Requests it if `view` needs it.
fn forgets_aborts(broker: &Broker, view: &ReplicaView) -> bool {
    let feature = Feature::ForgottenAborts;
    match view.aborted_batches() >= ABORTED_BATCHES_MANY {
        true => broker.reaches(feature),
        false => broker.image().is_some_and(|image| image.has(feature)),
    }
}
