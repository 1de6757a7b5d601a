//! Applies the work queue settings of `Subscription` resources to the brokers, and reports each
//! group's progress.
//!
//! Each pass compares all objects with the brokers' state. No finalizer is needed, because deleting
//! an object changes nothing on the brokers: the group keeps its settings and its progress.
//! [`plan`] and [`status`] make the decisions, and this file sends the requests.

#![allow(
    clippy::result_large_err,
    reason = "an outcome is built once for each object and pass"
)]

mod earlier;
mod history;
mod names;
mod plan;
mod selected;
mod status;

use crate::brokers::Brokers;
use crate::brokers::preview::{Guarded, HELD, WOULD_LOSE_JOBS};
use crate::controller::objects::Key;
use crate::controller::watch::{Seen, Watch};
use crate::crd::subscription::{Subscription, SubscriptionStatus};
use crate::queue::{jittered, next_poll};
use crate::reconcile::kubernetes::{apply_status_if_unchanged, publish};
use crate::reconcile::{Context, Subscribers};
use crate::tenancy::{NOT_A_TENANT, Tenancy};
use earlier::{Earlier, lags_by_less_than_all};
use futures::StreamExt;
use jiff::Timestamp;
use kube::runtime::events::EventType;
use kube::{Api, Resource};
use names::Known;
use plan::{Firsts, Wanted};
use pubsub_client::retry::RetryPolicy;
use pubsub_client::transport::CallError;
use pubsub_core::wire::admin::GroupStatus;
use pubsub_core::wire::preview::Proposal;
use pubsub_core::wire::work::{BeginAt, WorkSettings, WorkStatus};
use status::QueueState;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tracing::{debug, info, warn};

/// The number of objects that are reconciled concurrently.
const AT_ONCE: usize = 8;
/// The timeout for reconciling one object. Without it, a request to the API server that hangs would
/// block the reconciliation of all other objects forever.
const PASS_TIME_MAX: Duration = Duration::from_secs(60);
/// How long to wait after a change, so that further changes are handled in the same pass.
const TOGETHER: Duration = Duration::from_millis(200);
/// An observation of a group becomes stale after `observation_age`. The next reconciliation is
/// scheduled this much later, so that it finds the observation already stale.
const MOMENT: Duration = Duration::from_millis(50);
/// The backoff between reconciliations while any object has a problem that may resolve by itself.
const AGAIN: RetryPolicy = RetryPolicy {
    first: Duration::from_secs(1),
    cap: Duration::from_secs(30),
    deadline: Duration::MAX,
};

/// A cached `Subscription` object, together with the state that this operator process keeps for it.
#[derive(Clone, Debug)]
struct Entry {
    object: Arc<Subscription>,
    /// When the operator last read the state of this object's group from the brokers.
    observed_at: Option<Instant>,
    /// When the object's status was last written.
    written_at: Option<Instant>,
    /// Whether this operator has ever managed the object, as opposed to ignoring it.
    was_served: bool,
}

/// Reconciles all Subscriptions in the watched namespaces.
pub(crate) struct Subscriptions {
    context: Arc<Context>,
    entries: BTreeMap<Key, Entry>,
    /// Whether all objects have been listed. Reconciliation waits until then, because a conflict
    /// between two objects can be decided only if both are known.
    listed: bool,
}

impl Subscriptions {
    pub(crate) fn new(context: Arc<Context>) -> Self {
        Self {
            context,
            entries: BTreeMap::new(),
            listed: false,
        }
    }

    /// Keeps the brokers' work queue settings in sync with the `Subscription` objects until the
    /// future is dropped. Dropping the future is safe, because every reconciliation compares the
    /// complete state.
    pub(crate) async fn follow(mut self) {
        let mut watch = Watch::start(&self.context.kube, &self.context.config.place.watched);
        let mut next = Instant::now();
        let mut failures = 0;
        let mut tenancy = self.context.tenancy.subscribe();
        loop {
            let is_news = tokio::select! {
                seen = watch.next() => self.watched(seen),
                () = self.context.topic_is_ready.notified() => true,
                Ok(()) = tenancy.changed() => true,
                () = tokio::time::sleep_until(next), if self.listed => {
                    failures = if self.reconcile_all().await { 0 } else { failures + 1 };
                    self.publish_subscribers();
                    let resync = self.context.config.resync;
                    let usual = if failures == 0 { resync } else { AGAIN.ceiling(failures - 1).min(resync) };
                    let now = Instant::now();
                    let age = self.context.config.observation_age + MOMENT;
                    let stale = self.entries.values().filter_map(|entry| Some(entry.observed_at? + age));
                    let stale_at = stale.filter(|at| *at > now).min();
                    next = next_poll(now, jittered(usual, rand::random()), stale_at);
                    false
                }
            };
            if is_news {
                failures = 0;
                next = next.min(Instant::now() + TOGETHER);
            }
        }
    }

    fn publish_subscribers(&self) {
        let all = Subscribers::of(self.entries.values().map(|entry| entry.object.as_ref()));
        self.context.subscribers.send_replace(Some(Arc::new(all)));
    }

    /// Records a watch event in the cache, and returns whether the event requires a reconciliation.
    /// Events caused by this operator's own status writes do not require one.
    fn watched(&mut self, seen: Seen<Subscription>) -> bool {
        match seen {
            Seen::Object(object) => {
                let key = Key::of(object.as_ref());
                let was_served = object
                    .status
                    .as_ref()
                    .is_some_and(|status| status.group_prefix.is_some());
                let mut entry = Entry {
                    object: Arc::from(object),
                    observed_at: None,
                    written_at: None,
                    was_served,
                };
                let before = self.entries.remove(&key);
                let what = |entry: &Entry| {
                    let metadata = &entry.object.metadata;
                    (
                        metadata.uid.clone(),
                        metadata.generation,
                        metadata.deletion_timestamp.is_some(),
                    )
                };
                let is_known = before
                    .as_ref()
                    .is_some_and(|before| what(before) == what(&entry));
                if let Some(before) = before.filter(|before| what(before).0 == what(&entry).0) {
                    entry.observed_at = before.observed_at;
                    entry.written_at = before.written_at;
                    entry.was_served |= before.was_served;
                }
                self.entries.insert(key, entry);
                !is_known
            }
            Seen::Gone(key) => self.entries.remove(&key).is_some(),
            Seen::Listed {
                keys,
                namespace,
                complete,
            } => {
                let here = |key: &Key| namespace.as_ref().is_none_or(|name| *name == key.namespace);
                self.entries
                    .retain(|key, _| !here(key) || keys.contains(key));
                self.listed |= complete;
                true
            }
            Seen::Refused { complete } => {
                self.listed |= complete;
                false
            }
        }
    }

    /// Reconciles all objects. Returns false if any of them needs a retry.
    async fn reconcile_all(&mut self) -> bool {
        let stays = |entry: &&Entry| entry.object.metadata.deletion_timestamp.is_none();
        if !self.entries.values().any(|entry| stays(&entry)) {
            return true;
        }
        let Some(tenancy) = self.context.tenancy.borrow().clone() else {
            return false;
        };
        let known = self.known(&tenancy).await;
        let firsts = Firsts::of(
            self.entries
                .values()
                .filter(stays)
                .map(|entry| entry.object.as_ref()),
            &tenancy,
        );
        let reconciliations: Vec<_> = self
            .entries
            .iter()
            .filter(|(_, entry)| stays(entry))
            .map(|(key, entry)| {
                let planned = names::group(&entry.object, &tenancy).and_then(|_| {
                    plan::plan(
                        &entry.object,
                        &firsts,
                        known.as_ref().map_err(plan::failed)?,
                    )
                });
                reconcile_one(
                    Arc::clone(&self.context),
                    key.clone(),
                    entry.clone(),
                    planned,
                )
            })
            .collect();
        let reconciled: Vec<_> = futures::stream::iter(reconciliations)
            .buffer_unordered(AT_ONCE)
            .collect()
            .await;
        let mut is_settled = true;
        for (key, entry, settled) in reconciled {
            is_settled &= settled;
            self.entries.insert(key, entry);
        }
        is_settled
    }

    async fn known(&self, tenancy: &Arc<Tenancy>) -> Result<Known, CallError> {
        let brokers = &self.context.brokers;
        let shares = self
            .entries
            .values()
            .any(|entry| names::other_namespace(&entry.object).is_some());
        let grants = if shares {
            brokers.grants().await?
        } else {
            BTreeMap::new()
        };
        Ok(Known::new(
            Arc::clone(tenancy),
            brokers.topics().await?,
            grants,
        ))
    }
}

/// Applies one object to the brokers and writes its status. Returns the object's key, its updated
/// cache entry, and `false` if the reconciliation should be retried soon.
async fn reconcile_one(
    context: Arc<Context>,
    key: Key,
    mut entry: Entry,
    planned: Result<Wanted, QueueState>,
) -> (Key, Entry, bool) {
    let reconcile_all = async {
        let outcome = match planned {
            Ok(wanted) => bring(&context, &entry.object, wanted)
                .await
                .unwrap_or_else(|error| {
                    debug!(subscription = %key, %error, "brokers did not apply the request");
                    plan::failed(&error)
                }),
            Err(outcome) => outcome,
        };
        if outcome.is_observed() {
            entry.observed_at = Some(Instant::now());
        }
        entry.was_served |= !matches!(outcome, QueueState::Refused(NOT_A_TENANT, _));
        let settled = matches!(
            outcome,
            QueueState::Taking(_) | QueueState::Polled(_) | QueueState::Refused(NOT_A_TENANT, _)
        );
        tell(&context, &key, &mut entry, &outcome)
            .await
            .map(|()| settled)
    };
    let settled = match tokio::time::timeout(PASS_TIME_MAX, reconcile_all).await {
        Ok(Ok(settled)) => settled,
        // The object was deleted or written during the reconciliation. The watch delivers that
        // change before the retry.
        Ok(Err(kube::Error::Api(status))) if [404, 409].contains(&status.code) => false,
        Ok(Err(error)) => {
            warn!(subscription = %key, %error, "API server refused the request or did not respond");
            false
        }
        Err(_) => {
            warn!(subscription = %key, "reconciliation timed out");
            false
        }
    };
    (key, entry, settled)
}

/// Returns an object to its group from before the current prefix, if it had one. Returns the states
/// of the chosen group and of its namesakes.
async fn settle_group(
    brokers: &Brokers,
    wanted: &mut Wanted,
) -> Result<(Option<GroupStatus>, Vec<GroupStatus>), CallError> {
    let earlier = &wanted.earlier;
    let topics = &wanted.settings.topic;
    let mut current = brokers.group(&wanted.group.name).await?;
    let mut namesakes = Vec::new();

    for other in earlier.namesakes(&wanted.group) {
        let found = match brokers.group(&other.name).await {
            Ok(Some(found)) => found,
            Ok(None) => continue,
            // The object would stay, whatever the state of the other group.
            Err(_) if current.as_ref().is_some_and(|it| earlier.is_at_work(it)) => continue,
            Err(error) => return Err(error),
        };
        if !earlier.prefers(&found, current.as_ref())
            || has_finished_jobs(brokers, earlier, current.as_ref()).await?
        {
            namesakes.push(found);
            continue;
        }

        wanted.is_renamed = true;
        wanted.group = other;
        if let Some(left) = current.replace(found) {
            let is_deleted = earlier.is_disposable(&left, topics)
                && brokers.delete_group(&left.group_id).await.is_ok();
            if !is_deleted {
                namesakes.push(left);
            }
        }
    }
    Ok((current, namesakes))
}

/// Returns whether a group has finished a job on one of the object's topics. Behind an unfinished
/// first job, only the lag shows that.
async fn has_finished_jobs(
    brokers: &Brokers,
    earlier: &Earlier,
    group: Option<&GroupStatus>,
) -> Result<bool, CallError> {
    let Some(group) = group else { return Ok(false) };
    for topic in earlier.topics_with_reduced_lag(group) {
        if lags_by_less_than_all(group, &brokers.ends(topic).await?) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Changes a group's settings, and reports the effect in an Event. Returns `None` if the change is held.
async fn configure(
    (context, object): (&Context, &Subscription),
    wanted: &Wanted,
    settings: &WorkSettings,
    before: Option<&GroupStatus>,
) -> Result<Option<WorkStatus>, CallError> {
    let (brokers, group) = (&context.brokers, &wanted.group.name);
    let apply = brokers.configure(group, settings);
    if !plan::narrows(settings, before) {
        return apply.await.map(Some);
    }

    let proposal = Proposal::ConfigureQueue {
        group: group.clone(),
        settings: Box::new(settings.clone()),
    };
    let (work, type_, reason, effect) = match brokers
        .guarded(&proposal, None, object.spec.allow_loss, apply)
        .await?
    {
        Guarded::Applied(work, effect) => (Some(work), EventType::Normal, "Effect", effect),
        Guarded::Held(effect) => (None, EventType::Warning, WOULD_LOSE_JOBS, effect),
    };
    if !effect.is_empty() {
        publish(context, &object.object_ref(&()), type_, reason, &effect).await;
    }
    Ok(work)
}

/// Applies the declared settings to a group if they differ, and returns the group's progress.
async fn bring(
    context: &Context,
    object: &Subscription,
    mut wanted: Wanted,
) -> Result<QueueState, CallError> {
    let brokers = &context.brokers;
    let held = Ok(QueueState::Refused(WOULD_LOSE_JOBS, HELD.to_owned()));
    let (mut group, namesakes) = settle_group(brokers, &mut wanted).await?;
    if let Some(selected) = &wanted.selected {
        let settings = &wanted.settings;
        if !selected.is_met_by(settings, group.as_ref()) {
            // The topics may have restored records, or be getting them. Once the selector is stored
            // without them, they count as later matches, in which `latest` skips nothing.
            if wanted.is_renamed && settings.from == Some(BeginAt::Latest) {
                let mut start = WorkSettings::new(settings.topic.clone());
                start.from = settings.from;
                start.defaults_only = true;
                brokers.configure(&wanted.group.name, &start).await?;
            }
            if configure((context, object), &wanted, settings, group.as_ref())
                .await?
                .is_none()
            {
                return held;
            }
            info!(
                group = wanted.group.name,
                topics = settings.topic,
                "settings applied to the brokers"
            );
            group = brokers.group(&wanted.group.name).await?;
        }
        let mut progress = selected.progress(&wanted.group, settings, group.as_ref());
        progress
            .warnings
            .extend(wanted.earlier.warnings(group.as_ref(), &namesakes));
        return Ok(QueueState::Taking(progress));
    }

    let mut work = match wanted.met_by(group.as_ref()) {
        Some(work) => work,
        None => {
            let request = wanted.request(group.as_ref());
            let Some(work) =
                configure((context, object), &wanted, &request, group.as_ref()).await?
            else {
                return held;
            };
            info!(
                group = wanted.group.name,
                topic = work.topic,
                "settings applied to the brokers"
            );
            // Read the group again, because the new settings can change its lag. For example, they
            // may make the group start at the end of the topic.
            group = brokers.group(&wanted.group.name).await?;
            // Prefer the new description. The response also warns of things that are normal for an
            // object, such as that its group was created.
            wanted.met_by(group.as_ref()).unwrap_or(work)
        }
    };
    work.warnings
        .extend(wanted.earlier.warnings(group.as_ref(), &namesakes));
    let ends = if wanted.needs_ends(group.as_ref()) {
        Some(brokers.ends(&wanted.settings.topic).await?)
    } else {
        None
    };
    Ok(wanted.progress(group.as_ref(), work, ends.as_ref()))
}

/// Writes the status if it has changed.
async fn tell(
    context: &Context,
    key: &Key,
    entry: &mut Entry,
    outcome: &QueueState,
) -> Result<(), kube::Error> {
    let observed_ago = entry.observed_at.map(|at| at.elapsed());
    if status::still_holds(
        &entry.object,
        outcome,
        observed_ago,
        context.config.observation_age,
    ) {
        return Ok(());
    }
    let is_ignored = matches!(outcome, QueueState::Refused(NOT_A_TENANT, _));
    let mut conditions = entry
        .object
        .status
        .iter()
        .flat_map(|status| &status.conditions);
    // The operator of another Helm release may manage an object that this operator ignores. Keep
    // the object's status, unless this operator wrote it.
    if is_ignored
        && !entry.was_served
        && conditions.any(|condition| condition.reason != NOT_A_TENANT)
    {
        return Ok(());
    }
    let mut status = status::status(&entry.object, outcome, Timestamp::now());
    if context.config.tenancy.is_none() && status.group_prefix.is_none() {
        status.group = Some(entry.object.group().to_owned());
    }
    let written_ago = entry.written_at.map(|at| at.elapsed());
    if status::is_due(entry.object.status.as_ref(), &status, written_ago) {
        let api: Api<Subscription> = Api::namespaced(context.kube.clone(), &key.namespace);
        // An administrator may just have set the group in the status.
        let written = apply_status_if_unchanged(&api, &entry.object.metadata, &status).await?;
        entry.written_at = Some(Instant::now());
        // Cache the written object only if its generation is unchanged. A newer generation means
        // that the spec was edited meanwhile. If it were cached here, its watch event would look
        // like no change and would not trigger a reconciliation.
        if written.metadata.generation == entry.object.metadata.generation {
            entry.object = Arc::new(written);
        }
        context.metrics.status_writes.inc();
    }
    Ok(())
}

/// Returns the status that marks a `Subscription` as no longer managed by an operator. Returns
/// `None` if the object has no status, or already has this status.
pub(crate) fn farewell(object: &Subscription, now: Timestamp) -> Option<SubscriptionStatus> {
    let text = "no operator manages this object any more; the group is unchanged";
    let last = status::status(
        object,
        &QueueState::Unknown("NoOperator", text.to_owned()),
        now,
    );
    object
        .status
        .as_ref()
        .is_some_and(|before| *before != last)
        .then_some(last)
}
