//! One pass over one object: observe, plan, apply, observe again, write the status.
//!
//! Only timestamps carry over between passes. A pass continues any unfinished work that it finds,
//! whether this operator or another one began it. Every step is idempotent.

mod apply;
mod definition;
mod departure;
pub(crate) mod kubernetes;
mod naming;

pub(crate) use kubernetes::apply_status;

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
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tracing::{debug, info, warn};

/// The minimum interval between status writes that only update a topic's counters.
const COUNTERS_INTERVAL: Duration = Duration::from_secs(30);
/// How old the observation time in an otherwise unchanged status may become before it is rewritten.
const OBSERVATION_RENEWAL: Duration = Duration::from_secs(240);
/// The timeout for a pass. An API server that hangs must not block an object forever.
const PASS_TIME_MAX: Duration = Duration::from_secs(60);

/// Clients and state shared by all passes.
pub struct Context {
    /// The API server.
    pub kube: kube::Client,
    /// The brokers.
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
    /// The id of the cluster whose brokers the operator manages; `None` if it manages none, or has
    /// not seen them yet.
    pub cluster_id: watch::Sender<Option<String>>,
}

/// The input of a pass: one object, and the loop's state for it.
#[derive(Clone, Debug)]
pub struct Job {
    /// The object.
    pub topic: Arc<Topic>,
    /// The tenants when the pass began.
    pub tenancy: Arc<Tenancy>,
    /// The oldest other object in the same namespace that declares the same topic.
    pub rival: Option<Owner>,
    /// The oldest object in another namespace that declares the same topic.
    pub foreign_rival: Option<Owner>,
    /// The oldest other object that declares the same topic, is not being deleted, and may inherit
    /// the records.
    pub heir: Option<Owner>,
    /// The consumer groups that read the topic, or `None` if they are unknown. If the topic is
    /// known to have no groups, the count is zero.
    pub groups: Option<GroupsStatus>,
    /// When the object's current generation was first seen.
    pub generation_since: Instant,
    /// When a broker that knows a controller was last observed for this object.
    pub observed_at: Option<Instant>,
    /// When the counters in its status were last written.
    pub counters_at: Option<Instant>,
    /// When its deletion began to wait for unavailable brokers, if it is waiting.
    pub held_up_since: Option<Instant>,
}

/// When to reconcile an object again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Again {
    /// When something happens, or at the next resync.
    Resync,
    /// Soon, because a change is in progress.
    Soon,
    /// After a backoff that grows with each consecutive failure.
    BackOff,
    /// Never, because the object is gone.
    Never,
}

/// The result of a pass.
#[derive(Debug)]
pub struct Done {
    /// The newest version of the object, if the pass wrote it.
    pub topic: Option<Topic>,
    /// When to reconcile the object again.
    pub again: Again,
    /// When the brokers were last observed for this object.
    pub observed_at: Option<Instant>,
    /// When the counters in its status were last written.
    pub counters_at: Option<Instant>,
    /// When its deletion began to wait for unavailable brokers, if it is waiting.
    pub held_up_since: Option<Instant>,
}

/// The state of a pass.
struct Pass<'a> {
    context: &'a Context,
    job: Job,
    topic: Topic,
    name: String,
    me: Owner,
    observed: Option<Observed>,
    /// Copied from the job's `held_up_since` only if this pass finds that the deletion is still
    /// waiting for the brokers.
    held_up_since: Option<Instant>,
    wrote: bool,
}

/// The outcome of a pass, and when to run the next one.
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
        // If the object was deleted or changed meanwhile, the watch will report that.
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

        // Without a controller, the response may be arbitrarily stale.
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

    /// Returns the topic's dead-letter topic, or the topic whose dead letters it holds, if that
    /// exists.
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
        // Only an owner in a watched namespace can be known to be gone.
        let other_owner = observed.owner().filter(|owner| owner.uid != self.me.uid);
        let owner_is_gone = match other_owner {
            Some(owner) if self.context.config.place.watched.contains(&owner.namespace) => {
                !self.exists(&owner).await?
            }
            Some(_) | None => false,
        };

        // With tenancy, ignore rivals in other namespaces. Otherwise any namespace could block a
        // topic name by declaring it first.
        let tenancy = &self.job.tenancy;
        let foreign_rival = if tenancy.is_enabled() {
            None
        } else {
            self.job.foreign_rival.clone()
        };

        Ok(Claim {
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
        // they are unavailable. The object lacks the finalizer if it was released, or if its policy
        // was `Retain` until now.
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

        // Without a controller, the observation may be stale, so the pass ends here unless it has a
        // change to send. A change is safe to send, because the brokers apply it only if a
        // controller is elected in time.
        let sends_change =
            matches!(plan, Plan::Create(_) | Plan::Alter(_)) && !self.topic.spec.paused;
        if !observed.controller && !sends_change {
            return Ok(Found::new(no_controller(), Again::BackOff));
        }

        if owns || matches!(plan, Plan::Nothing | Plan::Create(_) | Plan::Alter(_)) {
            // Set the finalizer before creating the topic, so that the topic is not orphaned if the
            // object is deleted right afterwards. An object that owns its topic also gets the
            // finalizer while a change has to wait.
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

    /// Checks whether the brokers have applied the change that was just requested. `failure` is the
    /// request's outcome if it failed.
    async fn verify_change(&mut self, claim: &Claim, failure: Option<Found>) -> Found {
        let observed = match self.observe().await {
            Ok(observed) => observed,
            Err(outcome) => return Found::new(outcome, Again::BackOff),
        };
        if !observed.controller {
            return Found::new(no_controller(), Again::BackOff);
        }

        // The observation decides, because a request that failed may still have been applied.
        if plan(&self.topic.spec, &self.name, claim, &observed) == Plan::Nothing {
            return Found::new(Outcome::Settled, Again::Resync);
        }
        failure.unwrap_or_else(|| {
            let message = "the brokers accepted the change but do not report it yet".to_owned();
            Found::new(Outcome::Pending(message), Again::Soon)
        })
    }

    /// Publishes an Event for a refusal, unless the status already shows it.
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
                // Renew at a random age of 50 to 100 percent of the limit, so that objects which
                // were created together are not all written together.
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
