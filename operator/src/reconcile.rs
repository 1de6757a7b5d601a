//! One pass over one object: observe, plan, apply, observe again, write the status.
//!
//! A pass holds nothing that the next one needs, but for times: whatever it finds half done, by itself or by another
//! operator, it goes on with. Each step can be repeated without harm.

mod apply;
mod definition;
mod departure;
pub(crate) mod kubernetes;
mod naming;

pub(crate) use kubernetes::apply_status;

use crate::brokers::Brokers;
use crate::config::Config;
use crate::crd::{FINALIZER, GroupsStatus, Topic};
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

/// How often counters of one topic are written at most.
const COUNTERS_INTERVAL: Duration = Duration::from_secs(30);
/// How old the time of an observation may become in a status that says nothing else that is new.
const OBSERVATION_RENEWAL: Duration = Duration::from_secs(240);
/// Longest pass: an API server that hangs must not hold up an object for ever.
const PASS_TIME_MAX: Duration = Duration::from_secs(60);

/// What passes work with.
pub struct Context {
    /// The API server.
    pub kube: kube::Client,
    /// The brokers.
    pub brokers: Brokers,
    /// Publishes Kubernetes Events.
    pub recorder: Recorder,
    /// Counts.
    pub metrics: Arc<Metrics>,
    /// Settings.
    pub config: Arc<Config>,
    /// Told when a Topic has become ready or a grant has changed: Subscriptions may have waited for it.
    pub topic_is_ready: Notify,
    /// The tenants; `None` until they have been listed.
    pub tenancy: watch::Sender<Option<Arc<Tenancy>>>,
    /// The id of the cluster whose brokers the operator manages; `None` if it manages none, or has not seen them yet.
    pub cluster_id: watch::Sender<Option<String>>,
}

/// One object, and what is remembered of it.
#[derive(Clone, Debug)]
pub struct Job {
    /// The object.
    pub topic: Arc<Topic>,
    /// The tenants when the pass began.
    pub tenancy: Arc<Tenancy>,
    /// The oldest other object of its namespace that wants the same topic.
    pub rival: Option<Owner>,
    /// The oldest such object of the other namespaces.
    pub foreign_rival: Option<Owner>,
    /// The oldest such object that is not being deleted and may have the records.
    pub heir: Option<Owner>,
    /// The groups that read the topic, if known; a count of zero if it is known that there are none.
    pub groups: Option<GroupsStatus>,
    /// When its current generation was first seen.
    pub generation_since: Instant,
    /// When brokers that know a controller were last seen for it.
    pub observed_at: Option<Instant>,
    /// When its counters were last written.
    pub counters_at: Option<Instant>,
    /// Since when its deletion has waited for the brokers, if it does.
    pub held_up_since: Option<Instant>,
}

/// When to look at an object again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Again {
    /// When something happens, or at the next resync.
    Resync,
    /// Soon: something is under way.
    Soon,
    /// Later with every failure in a row.
    BackOff,
    /// Never: it is gone.
    Never,
}

/// What came of a pass.
#[derive(Debug)]
pub struct Done {
    /// The newest version of the object, if the pass wrote it.
    pub topic: Option<Topic>,
    /// When to look again.
    pub again: Again,
    /// When brokers were last seen for it.
    pub observed_at: Option<Instant>,
    /// When its counters were last written.
    pub counters_at: Option<Instant>,
    /// Since when its deletion has waited for the brokers, if it does.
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
    /// As for the job, once this pass has found that it still is so.
    held_up_since: Option<Instant>,
    wrote: bool,
}

/// What a pass found out.
struct Found {
    outcome: Outcome,
    again: Again,
}

impl Found {
    fn new(outcome: Outcome, again: Again) -> Self {
        Self { outcome, again }
    }
}

/// Makes one pass over an object.
///
/// # Cancel safety
/// Dropping the future leaves a step perhaps done and perhaps not; the next pass goes on.
pub async fn reconcile(context: &Context, job: Job) -> Done {
    let Job {
        observed_at,
        counters_at,
        held_up_since,
        ..
    } = job;
    let failed = Done {
        topic: None,
        again: Again::BackOff,
        observed_at,
        counters_at,
        held_up_since,
    };
    let Some(me) = Owner::of(&job.topic) else {
        return failed;
    };
    let (topic, name) = ((*job.topic).clone(), job.topic.topic_name().to_owned());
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
    let made = tokio::time::timeout(PASS_TIME_MAX, pass.run()).await;
    let again = match made {
        Ok(Ok(again)) => again,
        Ok(Err(error)) => {
            // What is gone or was changed meanwhile comes back by the watch.
            let passing = matches!(&error, kube::Error::Api(status) if status.code == 404 || status.code == 409);
            if passing {
                debug!(topic = %pass.me, %error, "object changed during reconciliation");
            } else {
                warn!(topic = %pass.me, %error, "API server refused the request or did not respond");
                context
                    .metrics
                    .errors
                    .get_or_create(&SourceLabel {
                        source: "api_server",
                    })
                    .inc();
            }
            Again::BackOff
        }
        Err(_) => {
            warn!(topic = %pass.me, "reconciliation timed out");
            context
                .metrics
                .errors
                .get_or_create(&SourceLabel {
                    source: "api_server",
                })
                .inc();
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
            self.arrive().await?
        };
        let label = OutcomeLabel {
            outcome: outcome_label(&found.outcome),
        };
        self.context.metrics.reconciles.get_or_create(&label).inc();
        self.tell(&found.outcome).await?;
        Ok(found.again)
    }

    /// Looks at the brokers; what they say is kept for the status.
    async fn observe(&mut self) -> Result<Observed, Outcome> {
        match self.context.brokers.observe(&self.name).await {
            Ok(observed) => {
                if let Some(message) = self.other_cluster(&observed) {
                    self.observed = None;
                    return Err(Outcome::Unreachable(message));
                }
                if observed.controller {
                    self.job.observed_at = Some(Instant::now());
                }
                self.observed = Some(observed.clone());
                Ok(observed)
            }
            Err(error) => {
                debug!(topic = %self.me, %error, "no broker responded");
                self.observed = None;
                self.context
                    .metrics
                    .errors
                    .get_or_create(&SourceLabel { source: "brokers" })
                    .inc();
                Err(Outcome::Unreachable(self.unreachable()))
            }
        }
    }

    /// Returns a message if the observation is not of the managed cluster. Creating the topic there would split its records.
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

    /// Says the same each time: a message that counted tries would make each of them a write.
    fn unreachable(&self) -> String {
        format!(
            "no broker responds at {}",
            self.context.config.brokers.join(", ")
        )
    }

    /// Returns the topic's dead-letter topic, or the topic whose dead letters it holds, if that exists.
    async fn companion(&self) -> Result<Option<TopicDescription>, CallError> {
        let Some(name) = namespaces::companion(&self.name) else {
            return Ok(None);
        };
        Ok(self.context.brokers.observe(&name).await?.topic)
    }

    async fn claim(
        &self,
        observed: &Observed,
        companion: Option<TopicDescription>,
    ) -> Result<Claim, kube::Error> {
        let owner = observed.owner().filter(|owner| owner.uid != self.me.uid);
        let owner_is_gone = match owner {
            Some(owner) if self.context.config.place.watched.contains(&owner.namespace) => {
                !self.exists(&owner).await?
            }
            Some(_) | None => false,
        };
        Ok(Claim {
            me: self.me.clone(),
            rival: self.job.rival.clone(),
            // With tenancy, any namespace could otherwise block a name by declaring it first.
            foreign_rival: self
                .job
                .foreign_rival
                .clone()
                .filter(|_| !self.job.tenancy.is_enabled()),
            has_own_prefix: self
                .job
                .tenancy
                .is_own_topic(&self.me.namespace, &self.name),
            owner_is_gone,
            companion,
            may_adopt_unmanaged: self.context.config.adopters.contains(&self.me.namespace),
        })
    }

    async fn arrive(&mut self) -> Result<Found, kube::Error> {
        // Also while no broker answers: an object that was released, or that kept its topic until now, may be deleted then.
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
        let Ok(companion) = (if owns {
            Ok(None)
        } else {
            self.companion().await
        }) else {
            return Ok(Found::new(
                Outcome::Unreachable(self.unreachable()),
                Again::BackOff,
            ));
        };
        let claim = self.claim(&observed, companion).await?;
        let plan = plan(&self.topic.spec, &self.name, &claim, &observed);
        debug!(topic = %self.me, ?plan, "planned");
        let changes = matches!(plan, Plan::Create(_) | Plan::Alter(_)) && !self.topic.spec.paused;
        // A change waits for a controller and is made by it, if one is elected in time. All else would be judged by what may
        // be old.
        if !observed.controller && !changes {
            return Ok(Found::new(no_controller(), Again::BackOff));
        }
        if owns || matches!(plan, Plan::Nothing | Plan::Create(_) | Plan::Alter(_)) {
            // Before the topic is made: an object that is deleted right after must not leave it behind. It is there also while
            // a change has to wait.
            self.set_finalizer(departure::needs_finalizer(self.topic.spec.deletion_policy))
                .await?;
        }
        match plan {
            Plan::Nothing => Ok(Found::new(Outcome::Settled, Again::Resync)),
            Plan::Refuse { objection, message } => {
                self.tell_refusal(objection, &message).await;
                Ok(Found::new(
                    Outcome::Refused(objection, message),
                    Again::Resync,
                ))
            }
            Plan::Wait { obstacle, message } => Ok(Found::new(
                Outcome::Waiting(obstacle, message),
                Again::Resync,
            )),
            Plan::Create(_) if self.topic.spec.paused => Ok(Found::new(
                Outcome::Paused("paused; the topic would be created".to_owned()),
                Again::Resync,
            )),
            Plan::Alter(change) if self.topic.spec.paused => {
                let differences = crate::plan::desired::listed(&change.differences);
                let message = if differences.is_empty() {
                    "paused; the topic would be adopted".to_owned()
                } else {
                    format!("paused; would be changed: {differences}")
                };
                Ok(Found::new(Outcome::Paused(message), Again::Resync))
            }
            Plan::Create(request) => {
                let failed = self.create(&request).await;
                self.requeue(&claim, failed).await
            }
            Plan::Alter(change) => {
                let failed = self.alter(&change).await;
                self.requeue(&claim, failed).await
            }
        }
    }

    /// Looks whether the brokers have what was just asked of them. `failed` is what came of asking, if it was no success.
    async fn requeue(
        &mut self,
        claim: &Claim,
        failed: Option<Found>,
    ) -> Result<Found, kube::Error> {
        let observed = match self.observe().await {
            Ok(observed) => observed,
            Err(outcome) => return Ok(Found::new(outcome, Again::BackOff)),
        };
        if !observed.controller {
            return Ok(Found::new(no_controller(), Again::BackOff));
        }
        if plan(&self.topic.spec, &self.name, claim, &observed) == Plan::Nothing {
            return Ok(Found::new(Outcome::Settled, Again::Resync));
        }
        match failed {
            Some(found) => Ok(found),
            None => {
                let message = "the brokers accepted the change but do not report it yet".to_owned();
                Ok(Found::new(Outcome::Pending(message), Again::Soon))
            }
        }
    }

    async fn tell_refusal(&self, objection: Objection, message: &str) {
        let reason = status::objection(objection);
        let told = self
            .topic
            .status
            .iter()
            .flat_map(|status| &status.conditions)
            .any(|condition| {
                condition.type_ == "Accepted"
                    && condition.reason == reason
                    && condition.message == message
            });
        if !told {
            self.warn(reason, message).await;
        }
    }

    /// Writes the status if it says something new.
    async fn tell(&mut self, outcome: &Outcome) -> Result<(), kube::Error> {
        let observed_ago = self.job.observed_at.map(|at| at.elapsed());
        if status::still_holds(
            &self.topic,
            outcome,
            observed_ago,
            self.context.config.observation_age,
        ) {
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
        let due = self
            .job
            .counters_at
            .is_none_or(|at| at.elapsed() >= COUNTERS_INTERVAL);
        // By chance up to half as early, so that objects which were made together are not all written together.
        let age = jittered(OBSERVATION_RENEWAL * 3 / 4, rand::random());
        let write = match status::compare(self.topic.status.as_ref(), &status) {
            status::Differs::None => false,
            status::Differs::Observation => {
                status::is_overdue(self.topic.status.as_ref(), seen.now, age)
            }
            status::Differs::Counters => due,
            status::Differs::Facts => true,
        };
        if write {
            let ready = status::condition(&status, "Ready")
                .unwrap_or_default()
                .to_owned();
            let before = self
                .topic
                .status
                .as_ref()
                .and_then(|status| status::condition(status, "Ready"));
            if before != Some(ready.as_str()) {
                info!(topic = %self.me, ready, outcome = outcome_label(outcome), "topic readiness changed");
            }
            self.write_status(&status).await?;
            self.job.counters_at = Some(Instant::now());
        }
        Ok(())
    }

    fn has_finalizer(&self) -> bool {
        self.topic
            .metadata
            .finalizers
            .iter()
            .flatten()
            .any(|finalizer| finalizer == FINALIZER)
    }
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
