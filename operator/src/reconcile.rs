//! One reconciliation (a pass) of one `Topic` object. A pass observes the brokers, plans a change,
//! applies it, observes the brokers again, and writes the object's status.
//!
//! Only timestamps are kept between passes. A pass continues any unfinished work that it finds,
//! even if another operator began that work. Every step is idempotent.

mod apply;
mod definition;
mod departure;
pub(crate) mod kubernetes;
mod naming;
mod retention;

pub(crate) use kubernetes::apply_status;
pub use retention::Subscribers;

use crate::brokers::Brokers;
use crate::config::Config;
use crate::crd::{FINALIZER, GroupsStatus, Topic, TopicStatus};
use crate::metrics::{Metrics, OutcomeLabel, SourceLabel};
use crate::owner::Owner;
use crate::plan::{Claim, Objection, Observed, Plan, namespaces, plan};
use crate::queue::jittered;
use crate::status::{self, Outcome, Seen};
use crate::tenancy::{Standing, Tenancy};
use kube::runtime::events::Recorder;
use pubsub_client::transport::CallError;
use pubsub_core::wire::admin::TopicDescription;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tracing::{debug, info, warn};

/// The minimum interval between status writes that only update a topic's counters.
const COUNTERS_INTERVAL: Duration = Duration::from_secs(30);
/// How old the stored `lastObserved` time may get before a status is rewritten, if nothing else in
/// the status has changed. The limit is approximate.
const OBSERVATION_RENEWAL: Duration = Duration::from_secs(240);
/// The timeout for one reconciliation of an object. Without it, an API server that hangs would
/// block the object forever.
const PASS_TIME_MAX: Duration = Duration::from_secs(60);

/// Clients and state shared by all passes.
pub struct Context {
    /// The client for the Kubernetes API server.
    pub kube: kube::Client,
    /// The client through which the operator reads and changes topics on the brokers.
    pub brokers: Brokers,
    /// Publishes Kubernetes Events.
    pub recorder: Recorder,
    pub metrics: Arc<Metrics>,
    pub config: Arc<Config>,
    /// Notified when a Topic becomes ready or a grant changes, because Subscriptions may be waiting
    /// for that.
    pub topic_is_ready: Notify,
    /// The tenants; `None` until they have been listed.
    pub tenancy: watch::Sender<Option<Arc<Tenancy>>>,
    /// The groups of the Subscriptions; `None` until they have been listed.
    pub subscribers: watch::Sender<Option<Arc<Subscribers>>>,
    /// The id of the cluster whose brokers the operator manages. `None` if the operator does not
    /// manage brokers, or has not reached them yet.
    pub cluster_id: watch::Sender<Option<String>>,
}

/// The input of a reconciliation pass: one `Topic` object, and the state that the reconcile loop
/// keeps for it.
#[derive(Clone, Debug)]
pub struct Job {
    /// The `Topic` object to reconcile.
    pub topic: Arc<Topic>,
    /// The cluster's tenants at the time when this reconciliation pass began.
    pub tenancy: Arc<Tenancy>,
    /// The oldest other object in the same namespace that declares the same topic.
    pub rival: Option<Owner>,
    /// The oldest object in another namespace that declares the same topic.
    pub foreign_rival: Option<Owner>,
    /// The object that takes over the topic and its records if this object is deleted. It is the
    /// oldest other eligible object that declares the same topic. An object is eligible if it is
    /// not being deleted and its namespace may own the topic.
    pub heir: Option<Owner>,
    /// Whether the object was deleted with `--cascade=orphan`.
    pub is_orphaning: bool,
    /// The topic that `pubsub restore` had marked for this object at the last survey.
    pub restored: Option<String>,
    /// The tenant prefixes that topics of the object's namespace have had.
    pub prefixes: BTreeSet<String>,
    /// The consumer groups that read the topic, or `None` if they are unknown. If the topic is
    /// known to have no groups, the count is zero.
    pub groups: Option<GroupsStatus>,
    /// When the object's current generation was first seen.
    pub generation_since: Instant,
    /// When this object's topic was last read from a broker that knew of a controller.
    pub observed_at: Option<Instant>,
    /// When the counters in the object's status were last written.
    pub counters_at: Option<Instant>,
    /// When the object's deletion began to wait for unavailable brokers. `None` if the deletion is
    /// not waiting.
    pub held_up_since: Option<Instant>,
}

/// When to reconcile an object again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Again {
    /// When an event affects the object, or at the next periodic resync.
    Resync,
    /// Soon, because a change is in progress.
    Soon,
    /// After a backoff that grows with each consecutive failure.
    BackOff,
    /// Never, because the object is gone.
    Never,
}

/// The result of one reconciliation pass over a `Topic` object.
#[derive(Debug)]
pub struct Done {
    /// The newest version of the object, if the pass wrote it.
    pub topic: Option<Topic>,
    /// When to reconcile the object again.
    pub again: Again,
    /// When the brokers were last observed for this object.
    pub observed_at: Option<Instant>,
    /// When the counters in the object's status were last written.
    pub counters_at: Option<Instant>,
    /// When the object's deletion began to wait for unavailable brokers. `None` if the deletion is
    /// not waiting.
    pub held_up_since: Option<Instant>,
}

/// The state of one reconciliation pass over a `Topic` object.
struct Pass<'a> {
    context: &'a Context,
    job: Job,
    topic: Topic,
    name: String,
    me: Owner,
    observed: Option<Observed>,
    /// When the object's deletion began to wait for unavailable brokers. Each pass starts with
    /// `None`, and carries over the time from `job` only if the deletion is still waiting.
    held_up_since: Option<Instant>,
    wrote: bool,
}

/// The outcome of one reconciliation pass, and when to run the next pass.
struct Found {
    outcome: Outcome,
    again: Again,
}

impl Found {
    fn new(outcome: Outcome, again: Again) -> Self {
        Self { outcome, again }
    }
}

impl Context {
    fn count_error(&self, source: &'static str) {
        self.metrics
            .errors
            .get_or_create(&SourceLabel { source })
            .inc();
    }
}

/// Runs one pass over an object.
///
/// # Cancel safety
/// If the future is dropped, the current step may or may not have taken effect. The next pass
/// continues from there.
pub async fn reconcile(context: &Context, job: Job) -> Done {
    let Some(me) = Owner::of(&job.topic) else {
        return Done {
            topic: None,
            again: Again::BackOff,
            observed_at: job.observed_at,
            counters_at: job.counters_at,
            held_up_since: job.held_up_since,
        };
    };

    let topic = (*job.topic).clone();
    let name = job.topic.topic_name().to_owned();
    let mut pass = Pass {
        context,
        job,
        topic,
        name,
        me,
        observed: None,
        held_up_since: None,
        wrote: false,
    };

    let result = tokio::time::timeout(PASS_TIME_MAX, pass.run()).await;
    let again = match result {
        Ok(Ok(again)) => again,
        // The object was deleted or changed during the pass. This is not counted as an error,
        // because the watch will deliver the change.
        Ok(Err(error)) if is_deleted_or_changed(&error) => {
            debug!(topic = %pass.me, %error, "object changed during reconciliation");
            Again::BackOff
        }
        Ok(Err(error)) => {
            warn!(topic = %pass.me, %error, "API server refused the request or did not respond");
            context.count_error("api_server");
            Again::BackOff
        }
        Err(_) => {
            warn!(topic = %pass.me, "reconciliation timed out");
            context.count_error("api_server");
            Again::BackOff
        }
    };

    Done {
        topic: pass.wrote.then_some(pass.topic),
        again,
        observed_at: pass.job.observed_at,
        counters_at: pass.job.counters_at,
        held_up_since: pass.held_up_since,
    }
}

impl Pass<'_> {
    async fn run(&mut self) -> Result<Again, kube::Error> {
        if self.job.tenancy.standing(&self.me.namespace) == Standing::Ignored {
            return self.ignore().await;
        }

        let found = if self.topic.metadata.deletion_timestamp.is_some() {
            if self.is_in_grace_period() {
                return Ok(Again::Soon);
            }
            match self.depart().await? {
                Some(found) => found,
                None => return Ok(Again::Never),
            }
        } else if let Some(found) = self.settle_name().await? {
            found
        } else {
            self.apply_spec().await?
        };

        let label = OutcomeLabel {
            outcome: outcome_label(&found.outcome),
        };
        self.context.metrics.reconciles.get_or_create(&label).inc();

        self.update_status(&found.outcome).await?;
        Ok(found.again)
    }

    /// Observes the brokers, and keeps the observation for the status.
    async fn observe(&mut self) -> Result<Observed, Outcome> {
        let observed = match self.context.brokers.observe(&self.name).await {
            Ok(observed) => observed,
            Err(error) => {
                debug!(topic = %self.me, %error, "no broker responded");
                self.observed = None;
                self.context.count_error("brokers");
                return Err(Outcome::Unreachable(self.unreachable()));
            }
        };
        if let Some(message) = self.other_cluster(&observed) {
            self.observed = None;
            return Err(Outcome::Unreachable(message));
        }

        // Count the observation as fresh only if the broker knows of a controller. Without a
        // controller, the broker's response may be arbitrarily stale.
        if observed.controller {
            self.job.observed_at = Some(Instant::now());
        }
        self.observed = Some(observed.clone());
        Ok(observed)
    }

    /// Returns an error message if the responding broker belongs to a different cluster than the
    /// one that the operator manages. Creating the topic in that cluster would split the topic's
    /// records between two clusters.
    fn other_cluster(&self, observed: &Observed) -> Option<String> {
        let expected = self.context.cluster_id.borrow().clone()?;
        let found = observed
            .cluster_id
            .as_ref()
            .filter(|found| **found != expected)?;
        Some(format!(
            "a broker of cluster {found} responded, but this release runs cluster {expected}"
        ))
    }

    /// Returns the message for unreachable brokers. It omits details such as the number of
    /// attempts, because every change of the message would cause a status write.
    fn unreachable(&self) -> String {
        format!(
            "no broker responds at {}",
            self.context.config.brokers.join(", ")
        )
    }

    /// Returns this topic's dead-letter topic. If this topic is itself a dead-letter topic, returns
    /// its source topic instead. Returns `None` if the other topic does not exist.
    async fn companion(&self) -> Result<Option<TopicDescription>, CallError> {
        let Some(name) = namespaces::companion(&self.name) else {
            return Ok(None);
        };
        Ok(self.context.brokers.observe(&name).await?.topic)
    }

    /// Collects what `plan` must know about other objects that may have a right to the topic.
    async fn claim(
        &self,
        observed: &Observed,
        companion: Option<TopicDescription>,
    ) -> Result<Claim, kube::Error> {
        // If another object owns the topic, check whether that object still exists. The operator
        // can check this only in the namespaces that it watches.
        let other_owner = observed.owner().filter(|owner| owner.uid != self.me.uid);
        let owner_is_gone = match other_owner {
            Some(owner) if self.context.config.place.watched.contains(&owner.namespace) => {
                !self.exists(&owner).await?
            }
            Some(_) | None => false,
        };

        // With tenancy, ignore objects in other namespaces that declare the same topic. Otherwise
        // any namespace could block a topic name by declaring it first.
        let tenancy = &self.job.tenancy;
        let foreign_rival = if tenancy.is_enabled() {
            None
        } else {
            self.job.foreign_rival.clone()
        };

        let namespace = &self.me.namespace;
        let prefix = tenancy.prefix(namespace);
        let groups = &self.topic.spec.retention.groups;
        let foreign_group = groups
            .iter()
            .map(|name| crate::tenancy::prefixed(prefix, name))
            .find(|group| tenancy.is_foreign_group(namespace, group));
        let retention_groups = match &observed.topic {
            Some(topic) => Some(self.retention_groups(topic).await),
            None => None,
        };

        Ok(Claim {
            retention_groups,
            prefix: prefix.to_owned(),
            foreign_group,
            me: self.me.clone(),
            rival: self.job.rival.clone(),
            foreign_rival,
            has_own_prefix: tenancy.is_own_topic(&self.me.namespace, &self.name),
            owner_is_gone,
            companion,
            may_adopt_unmanaged: self.context.config.adopters.contains(&self.me.namespace),
        })
    }

    /// Makes the brokers match the spec of an object that is not being deleted.
    async fn apply_spec(&mut self) -> Result<Found, kube::Error> {
        // Set the finalizer before contacting the brokers, because the object may be deleted while
        // they are unavailable. An object can have a topic but no finalizer in two cases. The
        // `release` command removed the finalizer, or the deletion policy has just changed from
        // `Retain`.
        if departure::may_leave_a_topic(&self.topic) {
            self.set_finalizer(true).await?;
        }

        let observed = match self.observe().await {
            Ok(observed) => observed,
            Err(outcome) => return Ok(Found::new(outcome, Again::BackOff)),
        };
        let owns = observed
            .owner()
            .is_some_and(|owner| owner.uid == self.me.uid);
        let companion = if owns {
            Ok(None)
        } else {
            self.companion().await
        };
        let Ok(companion) = companion else {
            let outcome = Outcome::Unreachable(self.unreachable());
            return Ok(Found::new(outcome, Again::BackOff));
        };

        let claim = self.claim(&observed, companion).await?;
        let plan = plan(&self.topic.spec, &self.name, &claim, &observed);
        debug!(topic = %self.me, ?plan, "planned");

        // Without a controller, the observation may be stale, so end the pass unless there is a
        // change to send. Sending a change is safe, because only a controller can apply it. The
        // request times out if none is elected.
        let sends_change =
            matches!(plan, Plan::Create(_) | Plan::Alter(_)) && !self.topic.spec.paused;
        if !observed.controller && !sends_change {
            return Ok(Found::new(no_controller(), Again::BackOff));
        }

        if owns || matches!(plan, Plan::Nothing | Plan::Create(_) | Plan::Alter(_)) {
            // Set the finalizer before creating the topic, so that the topic is not orphaned if the
            // object is deleted right afterwards. An object that already owns its topic gets the
            // finalizer too, even if the planned change cannot be applied yet.
            let needs_finalizer = departure::needs_finalizer(self.topic.spec.deletion_policy);
            self.set_finalizer(needs_finalizer).await?;
        }

        Ok(self.execute(plan, &claim).await)
    }

    /// Carries out a plan, unless the object is paused.
    async fn execute(&mut self, plan: Plan, claim: &Claim) -> Found {
        let outcome = match plan {
            Plan::Nothing => Outcome::Settled,
            Plan::Refuse { objection, message } => {
                self.report_refusal(objection, &message).await;
                Outcome::Refused(objection, message)
            }
            Plan::Wait { obstacle, message } => Outcome::Waiting(obstacle, message),
            Plan::Create(_) if self.topic.spec.paused => {
                Outcome::Paused("paused; the topic would be created".to_owned())
            }
            Plan::Alter(change) if self.topic.spec.paused => {
                let differences = crate::plan::desired::listed(&change.differences);
                let message = if differences.is_empty() {
                    "paused; the topic would be adopted".to_owned()
                } else {
                    format!("paused; would be changed: {differences}")
                };
                Outcome::Paused(message)
            }
            Plan::Create(request) => {
                let failure = self.create(&request).await;
                return self.verify_change(claim, failure).await;
            }
            Plan::Alter(change) => {
                let failure = self.alter(&change).await;
                return self.verify_change(claim, failure).await;
            }
        };
        Found::new(outcome, Again::Resync)
    }

    /// Checks whether the brokers have applied the change that was just requested. If the request
    /// failed, `failure` is the result to report unless the change was applied anyway.
    async fn verify_change(&mut self, claim: &Claim, failure: Option<Found>) -> Found {
        let observed = match self.observe().await {
            Ok(observed) => observed,
            Err(outcome) => return Found::new(outcome, Again::BackOff),
        };
        if !observed.controller {
            return Found::new(no_controller(), Again::BackOff);
        }

        // Judge success by the state just observed and not by `failure`, because a request that
        // failed may still have been applied.
        if plan(&self.topic.spec, &self.name, claim, &observed) == Plan::Nothing {
            return Found::new(Outcome::Settled, Again::Resync);
        }
        failure.unwrap_or_else(|| {
            let message = "the brokers accepted the change but do not report it yet".to_owned();
            Found::new(Outcome::Pending(message), Again::Soon)
        })
    }

    /// Publishes a Kubernetes Event that explains why the object was refused, unless the object's
    /// status already shows the same refusal.
    async fn report_refusal(&self, objection: Objection, message: &str) {
        let reason = status::objection(objection);
        let is_reported = self.topic.status.as_ref().is_some_and(|status| {
            status.conditions.iter().any(|condition| {
                condition.type_ == "Accepted"
                    && condition.reason == reason
                    && condition.message == message
            })
        });

        if !is_reported {
            self.warn(reason, message).await;
        }
    }

    /// Writes the status if it has changed.
    async fn update_status(&mut self, outcome: &Outcome) -> Result<(), kube::Error> {
        let observed_ago = self.job.observed_at.map(|at| at.elapsed());
        let age_max = self.context.config.observation_age;
        if status::still_holds(&self.topic, outcome, observed_ago, age_max) {
            return Ok(());
        }

        let seen = Seen {
            topic: &self.topic,
            observed: self.observed.as_ref(),
            outcome,
            groups: self.job.groups.as_ref(),
            now: jiff::Timestamp::now(),
        };
        let status = status::status(&seen);
        if !self.is_worth_writing(&status, seen.now) {
            return Ok(());
        }

        let before = self.topic.status.as_ref();
        let was_ready = before.and_then(|before| status::condition(before, "Ready"));
        let ready = status::condition(&status, "Ready").unwrap_or_default();
        if was_ready != Some(ready) {
            info!(topic = %self.me, ready, outcome = outcome_label(outcome), "topic readiness changed");
        }

        self.write_status(&status).await?;
        self.job.counters_at = Some(Instant::now());
        Ok(())
    }

    /// Returns whether a status must be written now. Counters and the observation time change all
    /// the time, so they are written only periodically.
    fn is_worth_writing(&self, status: &TopicStatus, now: jiff::Timestamp) -> bool {
        let before = self.topic.status.as_ref();
        match status::compare(before, status) {
            status::Differs::None => false,
            status::Differs::Observation => {
                // Rewrite the status when its observation time reaches a random age between 50 and
                // 100 percent of `OBSERVATION_RENEWAL`. The randomness spreads out the writes for
                // objects that were created together.
                let age = jittered(OBSERVATION_RENEWAL * 3 / 4, rand::random());
                status::is_overdue(before, now, age)
            }
            status::Differs::Counters => {
                let written_at = self.job.counters_at;
                written_at.is_none_or(|at| at.elapsed() >= COUNTERS_INTERVAL)
            }
            status::Differs::Facts => true,
        }
    }

    fn has_finalizer(&self) -> bool {
        let mut finalizers = self.topic.metadata.finalizers.iter().flatten();
        finalizers.any(|finalizer| finalizer == FINALIZER)
    }
}

fn is_deleted_or_changed(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if status.code == 404 || status.code == 409)
}

fn no_controller() -> Outcome {
    let text =
        "the cluster has no controller right now, so the topic cannot be observed or changed";
    Outcome::NoController(text.to_owned())
}

fn outcome_label(outcome: &Outcome) -> &'static str {
    match outcome {
        Outcome::Settled => "settled",
        Outcome::Pending(_) => "pending",
        Outcome::Paused(_) => "paused",
        Outcome::Refused(..) => "refused",
        Outcome::Waiting(..) => "waiting",
        Outcome::Rejected(_) => "rejected",
        Outcome::NoController(_) => "no_controller",
        Outcome::Unreachable(_) => "unreachable",
        Outcome::Deleting(_) => "deleting",
        Outcome::NotEmpty(_) => "not_empty",
        Outcome::Abandoned(_) => "abandoned",
    }
}
