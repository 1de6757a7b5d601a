//! The reconcile loop, which schedules a pass for each object. It watches objects, listens to the
//! brokers' event feed, and resyncs every object periodically. Decisions about topics are made in
//! [`crate::plan`].

pub mod objects;
mod survey;
pub(crate) mod watch;

use crate::crd::{GroupsStatus, Topic};
use crate::feed::Heard;
use crate::metrics::ReadyLabel;
use crate::owner::Owner;
use crate::queue::{Queue, jittered, next_poll};
use crate::reconcile::{Again, Context, Done, Job, reconcile};
use crate::status;
use crate::tenancy::{Standing, Tenancy};
use objects::{Key, Objects};
use pubsub_client::retry::RetryPolicy;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use survey::Survey;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{error, info};
use watch::Watch;

/// The delay before an object is reconciled again while a change to its topic is in progress. An
/// event from the brokers can trigger the reconciliation earlier.
const SOON: Duration = Duration::from_millis(500);
/// When an event affects all objects, their reconciliations are spread randomly over this period.
const SPREAD: Duration = Duration::from_secs(1);
/// How long shutdown waits for reconciliation passes that are still running.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(5);
/// The delay from when the operator's last observation of a topic becomes stale until the topic's
/// object is reconciled again.
const MOMENT: Duration = Duration::from_millis(50);
/// The backoff after consecutive failures.
const BACK_OFF: RetryPolicy = RetryPolicy {
    first: Duration::from_secs(1),
    cap: Duration::from_secs(30),
    deadline: Duration::MAX,
};

/// The loop's state for the readiness and liveness probes.
#[derive(Debug, Default)]
pub struct Pulse {
    turns: AtomicU64,
    synced: std::sync::atomic::AtomicBool,
}

impl Pulse {
    /// Returns the number of loop iterations so far.
    pub fn turns(&self) -> u64 {
        self.turns.load(Ordering::Relaxed)
    }

    /// Returns whether all `Topic` objects and the tenants have been listed.
    pub fn synced(&self) -> bool {
        self.synced.load(Ordering::Relaxed)
    }
}

/// The loop's state; one task owns it.
pub struct Controller {
    context: Arc<Context>,
    objects: Objects,
    queue: Queue<Key>,
    passes: JoinSet<(Key, Done)>,
    /// The consumer groups of each topic that has any. `None` until the groups have been fetched
    /// from the brokers.
    groups: Option<BTreeMap<String, GroupsStatus>>,
    /// The topics that `pubsub restore` has marked, by the UID of their object.
    restored: BTreeMap<String, String>,
    /// Whether all objects have been listed.
    listed: bool,
    /// The tenants, once they have been listed.
    tenancy: Option<Arc<Tenancy>>,
    pulse: Arc<Pulse>,
}

impl Controller {
    /// Creates the reconcile loop, with no objects cached or queued.
    pub fn new(context: Arc<Context>, pulse: Arc<Pulse>) -> Self {
        Self {
            context,
            objects: Objects::default(),
            queue: Queue::default(),
            passes: JoinSet::new(),
            groups: None,
            restored: BTreeMap::new(),
            listed: false,
            tenancy: None,
            pulse,
        }
    }

    /// Runs the reconcile loop until `stop` or `lost` is cancelled. `stop` signals a shutdown, and
    /// running reconciliation passes get time to finish. `lost` signals that the operator has lost
    /// its Lease, and running passes are aborted.
    pub async fn run(
        mut self,
        mut feed: mpsc::Receiver<Heard>,
        stop: CancellationToken,
        lost: CancellationToken,
    ) {
        let place = &self.context.config.place;
        let mut watch = Watch::start(&self.context.kube, &place.watched);

        let (survey_tx, mut surveys) = mpsc::channel(1);
        let surveying = survey::every(
            self.context.brokers.clone(),
            self.context.config.resync,
            survey_tx,
        );
        let surveying = tokio::spawn(lost.clone().run_until_cancelled_owned(surveying));

        // The list of tenants may have been published before this subscription. Mark it as changed,
        // so that the loop below processes the current list.
        let mut tenancy = self.context.tenancy.subscribe();
        tenancy.mark_changed();
        let mut gauge_timer = tokio::time::interval(Duration::from_secs(1));

        info!(watched = ?place.watched, "reconciling topics");
        loop {
            self.pulse.turns.fetch_add(1, Ordering::Relaxed);
            self.begin_passes();

            let next_due = self.queue.next().filter(|_| self.may_begin());
            tokio::select! {
                biased;
                () = lost.cancelled() => break,
                () = stop.cancelled() => break,
                Ok(()) = tenancy.changed() => self.tenancy_changed(tenancy.borrow_and_update().clone()),
                Some(ended) = self.passes.join_next() => self.end_pass(ended),
                seen = watch.next() => self.handle_watch_event(seen),
                Some(heard) = feed.recv() => self.handle_feed_event(heard),
                Some(survey) = surveys.recv() => self.handle_survey(survey),
                () = sleep_until(next_due) => {}
                _ = gauge_timer.tick() => self.update_gauges(watch.refused()),
            }
        }

        surveying.abort();
        if !lost.is_cancelled() {
            let ended = async { while self.passes.join_next().await.is_some() {} };
            tokio::select! {
                () = lost.cancelled() => {}
                // Passes that are still running after this timeout are aborted below. The next
                // operator reconciles their objects again.
                _ = tokio::time::timeout(DRAIN_TIME_MAX, ended) => {}
            }
        }

        self.passes.shutdown().await;
        self.context.metrics.forget_topics();
        self.pulse.synced.store(false, Ordering::Relaxed);
    }

    fn may_begin(&self) -> bool {
        // Start no pass until all `Topic` objects have been listed. Otherwise an object could be
        // reconciled without knowing that another object declares the same topic.
        self.pulse.synced() && self.passes.len() < self.context.config.concurrency
    }

    fn begin_passes(&mut self) {
        let now = Instant::now();
        while self.may_begin() {
            let tenancy = self.tenancy.clone().unwrap_or_default();
            let Some(key) = self.queue.take(now) else {
                break;
            };
            let Some(entry) = self.objects.get(&key) else {
                self.queue.done(&key, false);
                continue;
            };

            let groups = self.groups.as_ref().map(|groups| {
                let of_topic = groups.get(entry.topic.topic_name());
                of_topic.cloned().unwrap_or_default()
            });
            let uid = entry.topic.metadata.uid.as_ref();
            let job = Job {
                topic: Arc::clone(&entry.topic),
                rival: self.objects.rival(&key),
                foreign_rival: self.objects.foreign_rival(&key),
                heir: self.objects.heir(&key, &tenancy),
                is_orphaning: entry.is_orphaning,
                restored: uid.and_then(|uid| self.restored.get(uid)).cloned(),
                prefixes: self.objects.prefixes(&key.namespace),
                tenancy,
                groups,
                generation_since: entry.generation_since,
                observed_at: entry.observed_at,
                counters_at: entry.counters_at,
                held_up_since: entry.held_up_since,
            };

            let context = Arc::clone(&self.context);
            self.passes.spawn(async move {
                let done = reconcile(&context, job).await;
                (key, done)
            });
        }

        let depth = i64::try_from(self.queue.depth(now)).unwrap_or(i64::MAX);
        self.context.metrics.queue_depth.set(depth);
    }

    fn end_pass(&mut self, ended: Result<(Key, Done), tokio::task::JoinError>) {
        let (key, done) = match ended {
            Ok(ended) => ended,
            Err(panic) => {
                // Abort the whole process. The join error does not identify the object that was
                // being reconciled, so that object would stay marked as in progress and never be
                // reconciled again.
                error!(%panic, "a pass panicked");
                std::process::abort();
            }
        };

        let now = Instant::now();
        self.queue.done(&key, done.again == Again::BackOff);

        // The object may have been deleted during the pass, or recreated with the same name.
        // Compare the UIDs, so that the cache is updated only if it still holds the same object.
        if let Some(topic) = done.topic
            && let Some(cached) = self.objects.get(&key)
            && cached.topic.metadata.uid == topic.metadata.uid
        {
            // Cache the version of the object that this pass wrote. If another client changed the
            // object just before the write, that version includes the change, and needs a new pass.
            // Queue that pass here, because the watch event for an already cached version is
            // ignored.
            if self.objects.put(topic, now) {
                self.queue.ask(key.clone(), now);
            }
        }

        let Some(entry) = self.objects.get_mut(&key) else {
            return;
        };
        entry.observed_at = done.observed_at;
        entry.counters_at = done.counters_at;
        entry.held_up_since = done.held_up_since;

        let is_ready = entry.topic.status.as_ref().is_some_and(|status| {
            status.observed_generation == entry.topic.metadata.generation
                && status::condition(status, "Ready") == Some("True")
        });
        if is_ready && !entry.was_ready {
            entry.was_ready = true;
            self.context.topic_is_ready.notify_one();

            let elapsed = now.saturating_duration_since(entry.generation_since);
            self.context
                .metrics
                .ready_seconds
                .observe(elapsed.as_secs_f64());
        }

        let wait = match done.again {
            Again::Resync => jittered(self.context.config.resync, rand::random()),
            Again::Soon => SOON,
            Again::BackOff => {
                let failures = self.queue.failures(&key);
                jittered(BACK_OFF.ceiling(failures.saturating_sub(1)), rand::random())
            }
            Again::Never => return,
        };

        // Reconcile the object again as soon as the last observation of the brokers becomes stale,
        // so that the object's status reports the staleness promptly.
        let stale_at = done
            .observed_at
            .map(|at| at + self.context.config.observation_age + MOMENT);
        self.queue.ask(key, next_poll(now, wait, stale_at));
    }

    fn handle_watch_event(&mut self, seen: watch::Seen<Topic>) {
        let now = Instant::now();
        match seen {
            watch::Seen::Object(topic) => {
                let key = Key::of(topic.as_ref());
                if self.objects.put(*topic, now) {
                    self.queue.ask(key, now);
                }
            }
            watch::Seen::Gone(key) => self.remove_object(&key),
            watch::Seen::Listed {
                keys,
                namespace,
                complete,
            } => {
                // `keys` is a fresh listing of the objects in `namespace`, or in all namespaces. If
                // a cached object in that scope is missing from the listing, the object was deleted
                // while the watch was interrupted.
                let is_covered =
                    |key: &Key| namespace.as_ref().is_none_or(|name| *name == key.namespace);
                for key in self.objects.keys() {
                    if is_covered(&key) && !keys.contains(&key) {
                        self.remove_object(&key);
                    }
                }
                self.update_synced(complete);
            }
            watch::Seen::Refused { complete } => self.update_synced(complete),
        }
    }

    fn tenancy_changed(&mut self, tenancy: Option<Arc<Tenancy>>) {
        self.tenancy = tenancy;
        self.update_synced(false);
        self.handle_feed_event(Heard::Anything);
    }

    /// Allows reconciliation passes to begin once both the `Topic` objects and the tenants have
    /// been listed.
    fn update_synced(&mut self, is_list_complete: bool) {
        self.listed |= is_list_complete;
        if !self.listed || self.tenancy.is_none() {
            return;
        }

        let was_synced = self.pulse.synced.swap(true, Ordering::Relaxed);
        if !was_synced {
            info!(topics = self.objects.keys().len(), "all topics listed");
        }
    }

    /// Forgets a deleted object, and queues the other objects that declare its topic.
    fn remove_object(&mut self, key: &Key) {
        self.queue.forget(key);
        let Some((topic, others)) = self.objects.remove(key) else {
            return;
        };

        // The topic outlives the deleted object if the deletion policy is `Retain`, or if other
        // objects declare the same topic. In that case, remove the topic's owner on the brokers.
        // Other objects, including objects that other operators manage, can then see that the topic
        // has no owner.
        let topic_remains =
            topic.spec.deletion_policy == crate::crd::DeletionPolicy::Retain || !others.is_empty();
        let now = Instant::now();
        for other in others {
            self.queue.ask(other, now);
        }

        if topic_remains && let Some(owner) = Owner::of(&topic) {
            let home = self.context.config.place.namespace.clone();
            let brokers = self.context.brokers.clone();
            let name = topic.topic_name().to_owned();
            tokio::spawn(async move {
                if let Err(error) = brokers.disown(&name, &owner, &home).await {
                    tracing::debug!(topic = %name, %error, "an abandoned topic keeps its owner");
                }
            });
        }
    }

    fn handle_feed_event(&mut self, heard: Heard) {
        let now = Instant::now();
        match heard {
            Heard::Topic(name) => {
                for key in self.objects.wanting(&name) {
                    self.queue.ask(key, now);
                }
            }
            Heard::Anything => {
                for key in self.objects.keys() {
                    self.queue.ask(key, now + SPREAD.mul_f64(rand::random()));
                }
            }
        }
    }

    fn handle_survey(&mut self, survey: Survey) {
        // A survey is the periodic request to the brokers for the consumer groups and owners of all
        // topics. Keep the last known groups if this survey could not fetch them.
        self.groups = survey.groups.or(self.groups.take());

        let Some(owners) = survey.owners else { return };
        self.restored = survey::restored(&owners);

        let watched = &self.context.config.place.watched;
        let unmanaged = survey::unmanaged(&owners, watched, &self.objects);
        let count = i64::try_from(unmanaged.len()).unwrap_or(i64::MAX);
        let before = self.context.metrics.unmanaged.set(count);
        if usize::try_from(before) != Ok(unmanaged.len()) {
            let shown: Vec<_> = unmanaged.iter().take(20).collect();
            info!(count = unmanaged.len(), first = ?shown, "topics that no object owns are ignored");
        }
    }

    /// Updates two gauges: the number of `Topic` objects by readiness, and the number of namespaces
    /// that cannot be listed. A timer calls this function, because no watch events arrive during an
    /// outage.
    fn update_gauges(&self, namespaces_refused: usize) {
        let metrics = &self.context.metrics;
        let refused = i64::try_from(namespaces_refused).unwrap_or(i64::MAX);
        metrics.namespaces_refused.set(refused);

        let mut ready: BTreeMap<&'static str, i64> =
            [("True", 0), ("False", 0), ("Unknown", 0)].into();
        let tenancy = self.tenancy.clone().unwrap_or_default();
        // Do not count objects in namespaces that the operator ignores. They must not trigger the
        // alert about Topics that are not ready.
        let is_served =
            |topic: &Topic| tenancy.standing(&Key::of(topic).namespace) != Standing::Ignored;

        for entry in self.objects.entries() {
            if !is_served(&entry.topic) {
                continue;
            }

            let status = entry.topic.status.as_ref();
            let label = match status.and_then(|status| status::condition(status, "Ready")) {
                Some("True") => "True",
                Some("False") => "False",
                Some(_) | None => "Unknown",
            };
            *ready.entry(label).or_default() += 1;
        }

        for (ready, count) in ready {
            metrics
                .topics
                .get_or_create(&ReadyLabel { ready })
                .set(count);
        }
    }
}

async fn sleep_until(at: Option<Instant>) {
    match at {
        Some(at) => tokio::time::sleep_until(at).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{cut_off, object};

    #[tokio::test]
    async fn a_change_that_a_pass_meets_when_it_writes_is_looked_at_at_once() {
        let mut controller = Controller::new(Arc::new(cut_off()), Arc::default());
        let first = object("t", 1);
        let key = Key::of(&first);
        let now = Instant::now();
        controller.objects.put(first, now);
        controller.queue.ask(key.clone(), now);
        controller.queue.take(now);
        let done = Done {
            topic: Some(object("t", 2)),
            again: Again::Resync,
            observed_at: None,
            counters_at: None,
            held_up_since: None,
        };
        controller.end_pass(Ok((key.clone(), done)));
        assert!(
            !controller.objects.put(object("t", 2), now),
            "the watch tells nothing new"
        );
        assert_eq!(controller.queue.take(Instant::now()), Some(key));
    }
}
