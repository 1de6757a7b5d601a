//! One reconciliation of a StatefulSet that the operator manages. It applies the manifest,
//! supervises the rollout, expands the persistent volume claims, and takes one step towards the
//! wanted number of brokers.

use super::cluster::Cluster;
use super::identity::{self, Identity};
use super::manifest::{self, Manifest, RESTARTED_AT, count, is_held};
use super::plan::{OTHER_CLUSTER, Seen, Step, plan, starting_count};
use super::report::{Finding, Phase, Report};
use super::supervise::{Assessment, Supervisor};
use super::volumes::{Fit, bytes, fit};
use crate::keep;
use crate::reconcile::Context;
use anyhow::Context as _;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, Service, ServiceAccount};
use kube::ResourceExt;
use kube::api::{
    Api, ApiResource, DeleteParams, DynamicObject, ListParams, Patch, PatchParams, PostParams,
    Preconditions,
};
use pubsub_client::Client;
use pubsub_core::wire::admin::BrokerStanding;
use pubsub_core::wire::error::ProblemCode;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use tokio::time::Instant;
use tracing::debug;

/// The field manager under which the operator sets the StatefulSet's owner reference and protective
/// annotations. It differs from Helm's field manager, so that these fields remain if Helm resumes
/// managing the StatefulSet.
const KEEPER: &str = "pubsub-operator";

/// The inputs of one reconciliation (a pass) of the brokers' StatefulSet.
pub(super) struct Pass<'a> {
    pub(super) context: &'a Context,
    pub(super) client: &'a Client,
    pub(super) report: &'a Report<'a>,
    /// Name of the StatefulSet, of its headless Service and of its service account.
    pub(super) name: &'a str,
    pub(super) manifest: &'a Manifest,
}

/// The state of the brokers and of their volumes, as found by one reconciliation of the
/// StatefulSet.
pub(super) struct Scaled {
    /// The state of the brokers. It is `None` if this pass performed a scaling step, because the
    /// next pass follows immediately and reports the result of that step.
    pub(super) brokers: Option<Finding>,
    pub(super) volumes: Option<Finding>,
    pub(super) rollout: Option<Finding>,
}

impl Scaled {
    const ACTED: Self = Self {
        brokers: None,
        volumes: None,
        rollout: None,
    };

    pub(super) fn stopped(phase: Phase, reason: &'static str, message: impl Into<String>) -> Self {
        Self {
            brokers: Some(Finding::new(phase, reason, message)),
            volumes: None,
            rollout: None,
        }
    }
}

/// Returns the API client for StatefulSets in the operator's namespace.
pub(super) fn statefulsets(context: &Context) -> Api<DynamicObject> {
    let resource = ApiResource::erase::<StatefulSet>(&());
    Api::namespaced_with(
        context.kube.clone(),
        &context.config.place.namespace,
        &resource,
    )
}

impl Pass<'_> {
    /// Brings the StatefulSet one step closer to the manifest. `live` is its state as read a moment
    /// ago. For `silent_since`, see [`Supervisor::assess`].
    pub(super) async fn run(
        &self,
        live: Option<Value>,
        silent_since: &mut Option<Instant>,
    ) -> anyhow::Result<Scaled> {
        let Some(mut live) = live else {
            self.create().await?;
            return Ok(Scaled::ACTED);
        };
        if !live["metadata"]["deletionTimestamp"].is_null() {
            let message = "Kubernetes is deleting the old StatefulSet";
            return Ok(Scaled::stopped(Phase::Progressing, "Replacing", message));
        }
        if self.manifest.changes_persistence(&live) {
            let message = "persistence.enabled cannot change, because the brokers would start without their records";
            return Ok(Scaled::stopped(
                Phase::Blocked,
                "PersistenceChanged",
                message,
            ));
        }
        let replicas =
            count(&live["spec"]["replicas"]).context("the StatefulSet has no replica count")?;
        self.context
            .metrics
            .brokers_current
            .set(i64::from(replicas));
        self.adopt(&mut live).await?;
        let rollout = self.roll_out(&mut live, replicas, silent_since).await?;
        // A new StatefulSet would not be held, so wait until the hold has ended.
        if self.manifest.changes_claims(&live) && !is_held(&live) {
            self.delete_without_pods(&live).await?;
            return Ok(Scaled::ACTED);
        }
        let claims = self.claims().await?;
        let volumes = self.expand(&claims).await?;
        let mut seen = Seen {
            replicas,
            ready: count(&live["status"]["readyReplicas"]).unwrap_or_default(),
            pods: self.pods().await?.into_keys().collect(),
            claims: claims.keys().copied().collect(),
            ..Seen::default()
        };

        // Query the brokers only if the wanted number of brokers is between 1 and the current
        // number. Otherwise the operator is scaling up or stopping all brokers. Both must work even
        // if no broker responds.
        let mut cluster = None;
        if (1..=replicas).contains(&self.manifest.wanted.brokers) {
            let observed = self.observe_brokers(&mut seen).await;
            cluster = observed
                .inspect_err(|error| debug!(%error, "brokers did not describe themselves"))
                .ok();
        }
        if let Some(cluster) = &cluster
            && let Some(refusal) = self.identify(cluster, &seen, &claims).await?
        {
            return Ok(Scaled {
                brokers: Some(refusal),
                volumes: Some(volumes),
                rollout: Some(rollout),
            });
        }

        let step = plan(self.manifest.wanted, &seen);
        let brokers = self
            .perform(step, cluster.as_ref(), &mut live, replicas)
            .await?;
        Ok(Scaled {
            brokers,
            volumes: Some(volumes),
            rollout: Some(rollout),
        })
    }

    /// Applies the manifest without changing the replica count, and holds the rollout if it is
    /// unsafe. The template and the hold are one write, so Kubernetes never sees only the template.
    async fn roll_out(
        &self,
        live: &mut Value,
        replicas: u32,
        silent_since: &mut Option<Instant>,
    ) -> anyhow::Result<Finding> {
        let pods = self.pods().await?;
        let supervisor = Supervisor {
            context: self.context,
            client: self.client,
            report: self.report,
            name: self.name,
            pods: &pods,
        };
        let assessment = if self.manifest.wanted.brokers == 0 {
            let finding = Finding::new(Phase::Ready, "Ready", "no broker is wanted");
            Assessment::passive(false, finding)
        } else {
            // Only the API server knows the defaults that it fills into the template.
            let params = PatchParams::apply(&self.manifest.installer)
                .force()
                .dry_run();
            let trial = self.patch(live, replicas, is_held(live), params).await?;
            let is_changing = trial["spec"]["template"] != live["spec"]["template"];
            supervisor.assess(live, is_changing, silent_since).await
        };

        self.apply(live, replicas, assessment.decision.hold).await?;
        supervisor
            .act(assessment, self.manifest.stranded_after)
            .await
    }

    async fn observe_brokers(&self, seen: &mut Seen) -> anyhow::Result<Cluster> {
        let cluster = Cluster::find(self.client).await?;
        let brokers = cluster.brokers().await?;
        if brokers
            .iter()
            .any(|broker| broker.broker_id.0 > self.manifest.wanted.brokers)
        {
            let topics = cluster.topics().await?.into_iter();
            let factors = topics.map(|topic| (topic.name, topic.config.replication_factor));
            seen.widest_topic = factors.max_by_key(|(_, factor)| *factor);
        }
        seen.brokers = Some(brokers);
        Ok(cluster)
    }

    /// Checks that `cluster` is the Pubsub cluster that the StatefulSet runs, and returns a
    /// `Finding` if it is not. Otherwise records its identity in the status ConfigMap, unless more
    /// pods are ready than the cluster has brokers.
    async fn identify(
        &self,
        cluster: &Cluster,
        seen: &Seen,
        claims: &BTreeMap<u32, PersistentVolumeClaim>,
    ) -> anyhow::Result<Option<Finding>> {
        let names = claims
            .values()
            .filter_map(|claim| Some((claim.uid()?, claim.name_any())))
            .collect();
        if let Err(message) = identity::check(self.report.cluster().as_ref(), &cluster.id, &names) {
            return Ok(Some(Finding::new(Phase::Blocked, OTHER_CLUSTER, message)));
        }

        if !seen.has_unlisted_brokers() {
            let members = seen.brokers.iter().flatten();
            let claims = members
                .filter_map(|broker| claims.get(&broker.broker_id.0)?.uid())
                .collect();
            let identity = Identity {
                id: cluster.id.clone(),
                claims,
            };
            self.report
                .record_cluster(identity)
                .await
                .context("record the cluster id")?;
        }
        Ok(None)
    }

    /// Performs one step of the scaling plan. Returns `None` if the step changed something. Returns
    /// the state to report if scaling is finished, waiting or blocked.
    async fn perform(
        &self,
        step: Step,
        cluster: Option<&Cluster>,
        live: &mut Value,
        replicas: u32,
    ) -> anyhow::Result<Option<Finding>> {
        let cluster = || cluster.context("no broker responds");
        let found = |phase, reason, message: String| Ok(Some(Finding::new(phase, reason, message)));
        let (reason, message) = match step {
            Step::Done => {
                let message = if replicas == 0 {
                    "all are stopped".to_owned()
                } else {
                    format!("{replicas} brokers")
                };
                return found(Phase::Ready, "Ready", message);
            }
            Step::Wait(reason, message) => return found(Phase::Progressing, reason, message),
            Step::Refuse(reason, message) => return found(Phase::Blocked, reason, message),
            Step::Scale(to) => {
                for id in (to + 1..=replicas).filter(|_| to > 0) {
                    Self::confirm_empty(cluster()?, id, true).await?;
                }
                let hold = is_held(live);
                self.apply(live, to, hold).await?;
                (
                    "Scaled",
                    format!("scaled the StatefulSet from {replicas} to {to} brokers"),
                )
            }
            Step::Drain(id) => match cluster()?.drain(id).await {
                Err(error) if error.problem_code() == Some(ProblemCode::Conflict) => {
                    return found(
                        Phase::Blocked,
                        "DrainRefused",
                        format!("broker {id} cannot be drained: {error}"),
                    );
                }
                other => {
                    other.with_context(|| format!("drain broker {id}"))?;
                    ("DrainStarted", format!("started to drain broker {id}"))
                }
            },
            Step::CancelDrain(id) => {
                cluster()?
                    .cancel_drain(id)
                    .await
                    .with_context(|| format!("cancel the drain of broker {id}"))?;
                (
                    "DrainCancelled",
                    format!("broker {id} stays, because it is within broker.replicaCount"),
                )
            }
            Step::DeleteClaim(id) => {
                Self::confirm_empty(cluster()?, id, false).await?;
                let claim = format!("data-{}-{}", self.name, id - 1);
                let deleted = self
                    .claim_api()
                    .delete(&claim, &DeleteParams::default())
                    .await;
                deleted.with_context(|| format!("delete the claim {claim}"))?;
                (
                    "ClaimDeleted",
                    format!("deleted {claim}, the claim of the drained broker {id}"),
                )
            }
            Step::Forget(id) => match cluster()?.forget(id).await {
                // The controller refuses to forget the broker until the broker's session has ended.
                Err(error) if error.problem_code() == Some(ProblemCode::Conflict) => {
                    return found(Phase::Progressing, "Stopping", error.to_string());
                }
                other => {
                    other.with_context(|| format!("forget broker {id}"))?;
                    (
                        "BrokerForgotten",
                        format!("removed broker {id} from the cluster's metadata"),
                    )
                }
            },
        };
        self.report.did(reason, message).await;
        Ok(None)
    }

    /// Fails unless broker `id` is drained. With `may_be_unknown`, also succeeds if the cluster
    /// does not know the broker.
    ///
    /// The check sends a drain request, because the controller handles it and so the response is
    /// current. A list of brokers could come from a broker with stale metadata.
    async fn confirm_empty(cluster: &Cluster, id: u32, may_be_unknown: bool) -> anyhow::Result<()> {
        match cluster.drain(id).await {
            Ok(broker) if broker.state == BrokerStanding::Drained && !broker.voter => Ok(()),
            Ok(_) => anyhow::bail!("broker {id} is not drained after all"),
            Err(error)
                if may_be_unknown && error.problem_code() == Some(ProblemCode::UnknownBroker) =>
            {
                Ok(())
            }
            Err(error) => {
                Err(error).with_context(|| format!("confirm that broker {id} is drained"))
            }
        }
    }

    /// Returns the annotations and the owner references to set on the StatefulSet.
    ///
    /// The annotations keep Helm upgrades, rollbacks and pruning from deleting the StatefulSet. The
    /// owner references make Kubernetes delete it when the Helm release is uninstalled. The owners
    /// are the headless Service and the brokers' service account, which exist whether or not
    /// `broker.managed` is set. Kubernetes deletes an object only when all its owners are gone, so
    /// either can be replaced.
    async fn tether(&self) -> anyhow::Result<Value> {
        let kube = &self.context.kube;
        let services: Api<Service> = Api::namespaced(kube.clone(), self.namespace());
        let accounts: Api<ServiceAccount> = Api::namespaced(kube.clone(), self.namespace());
        let service = services.get_metadata(self.name).await;
        let account = accounts.get_metadata(self.name).await;

        let mut owners = Vec::new();
        for (kind, uid) in [
            ("Service", service.map(|found| found.uid())),
            ("ServiceAccount", account.map(|found| found.uid())),
        ] {
            let uid = match uid {
                // Charts before 0.4.0 do not let the operator read the service account.
                Err(kube::Error::Api(status)) if [403, 404].contains(&status.code) => continue,
                uid => uid.with_context(|| format!("read the brokers' {kind}"))?,
            };
            owners.push(json!({"apiVersion": "v1", "kind": kind, "name": self.name, "uid": uid}));
        }
        anyhow::ensure!(
            !owners.is_empty(),
            "neither the brokers' Service nor their service account can be read"
        );
        Ok(json!({"annotations": keep::annotations(), "ownerReferences": owners}))
    }

    async fn adopt(&self, live: &mut Value) -> anyhow::Result<()> {
        let api = statefulsets(self.context);
        let mut metadata = self.tether().await?;
        metadata["resourceVersion"] = live["metadata"]["resourceVersion"].clone();
        let tether = Patch::Apply(
            json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": metadata}),
        );
        let tethered = api
            .patch(self.name, &PatchParams::apply(KEEPER).force(), &tether)
            .await;
        *live = json!(tethered.context("set the StatefulSet's owner")?);
        if let Some(fields) = manifest::take_over(live, &self.manifest.installer) {
            let version = &live["metadata"]["resourceVersion"];
            let patch = Patch::Merge(
                json!({"metadata": {"resourceVersion": version, "managedFields": fields}}),
            );
            let taken = api.patch(self.name, &PatchParams::default(), &patch).await;
            *live = json!(taken.context("take over the StatefulSet's fields")?);
        }
        Ok(())
    }

    async fn apply(&self, live: &mut Value, replicas: u32, hold: bool) -> anyhow::Result<()> {
        let params = PatchParams::apply(&self.manifest.installer).force();
        *live = self.patch(live, replicas, hold, params).await?;
        Ok(())
    }

    async fn patch(
        &self,
        live: &Value,
        replicas: u32,
        hold: bool,
        params: PatchParams,
    ) -> anyhow::Result<Value> {
        let patch = Patch::Apply(self.manifest.update(live, replicas, hold));
        let applied = statefulsets(self.context)
            .patch(self.name, &params, &patch)
            .await;
        Ok(json!(applied.context("apply the StatefulSet")?))
    }

    async fn create(&self) -> anyhow::Result<()> {
        let pods = self.pods().await?;
        let claims = self.claims().await?;
        let ids = pods.keys().copied().collect();
        let replicas = starting_count(
            self.manifest.wanted.brokers,
            &ids,
            &claims.into_keys().collect(),
        );
        let restarted_at = pods
            .values()
            .filter_map(|pod| pod.annotations().get(RESTARTED_AT))
            .max();
        let mut object = self
            .manifest
            .create(replicas, restarted_at.map(String::as_str));
        let tether = self.tether().await?;
        object["metadata"]["ownerReferences"] = tether["ownerReferences"].clone();
        for (name, value) in keep::annotations() {
            object["metadata"]["annotations"][name] = json!(value);
        }
        let params = PostParams {
            field_manager: Some(self.manifest.installer.clone()),
            dry_run: false,
        };
        let object = serde_json::from_value(object)?;
        statefulsets(self.context)
            .create(&params, &object)
            .await
            .context("create the StatefulSet")?;
        self.report
            .did(
                "Created",
                format!("created the StatefulSet with {replicas} brokers"),
            )
            .await;
        Ok(())
    }

    /// Deletes the StatefulSet and leaves its pods running. The next pass creates a StatefulSet
    /// with the new claim template, and that StatefulSet adopts the pods.
    async fn delete_without_pods(&self, live: &Value) -> anyhow::Result<()> {
        let api = statefulsets(self.context);
        // Before deleting the old StatefulSet, validate the new one by creating it in a dry run.
        // The old StatefulSet still has the name, so a conflict (409) is expected. The conflict
        // proves that the new object is valid, because Kubernetes validates an object before it
        // checks the name.
        let successor = serde_json::from_value(self.manifest.create(1, None))?;
        match api
            .create(
                &PostParams {
                    dry_run: true,
                    field_manager: None,
                },
                &successor,
            )
            .await
        {
            Err(kube::Error::Api(status)) if status.code == 409 => {}
            other => drop(other.context("check the new StatefulSet")?),
        }
        let resource_version = live["metadata"]["resourceVersion"]
            .as_str()
            .map(str::to_owned);
        let params = DeleteParams::orphan().preconditions(Preconditions {
            resource_version,
            uid: None,
        });
        api.delete(self.name, &params)
            .await
            .context("delete the StatefulSet without its pods")?;
        let message =
            "replacing the StatefulSet to change its claim template; the brokers keep running";
        self.report
            .did("ClaimTemplateChanged", message.to_owned())
            .await;
        Ok(())
    }

    /// Expands the persistent volume claims of the brokers that are not being removed. Returns the
    /// most severe state among those claims.
    async fn expand(
        &self,
        claims: &BTreeMap<u32, PersistentVolumeClaim>,
    ) -> anyhow::Result<Finding> {
        let Some(size) = self.manifest.size() else {
            return Ok(Finding::new(Phase::Ready, "Ready", "persistence is off"));
        };
        let wanted = bytes(size)
            .with_context(|| format!("persistence.size is {size}, which is no quantity"))?;
        let mut findings = vec![Finding::new(Phase::Ready, "Ready", size)];
        for claim in claims
            .range(..=self.manifest.wanted.brokers)
            .map(|(_, claim)| claim)
        {
            let name = claim.name_any();
            let (phase, reason, what) = match fit(claim, wanted) {
                Fit::Fits => continue,
                Fit::Larger => (
                    Phase::Ready,
                    "Larger",
                    format!("stays above {size}: volumes cannot shrink"),
                ),
                Fit::Pending(what) => (Phase::Progressing, "Expanding", what),
                Fit::Failed(what) => (Phase::Blocked, "ExpansionFailed", what),
                Fit::TooSmall => self.request_size(claim, size).await?,
            };
            findings.push(Finding::new(phase, reason, format!("{name} {what}")));
        }
        findings
            .into_iter()
            .max_by_key(|finding| finding.phase)
            .context("there is a first finding")
    }

    async fn request_size(
        &self,
        claim: &PersistentVolumeClaim,
        size: &str,
    ) -> anyhow::Result<(Phase, &'static str, String)> {
        let name = claim.name_any();
        let patch = Patch::Merge(json!({"spec": {"resources": {"requests": {"storage": size}}}}));
        match self
            .claim_api()
            .patch(&name, &PatchParams::default(), &patch)
            .await
        {
            Ok(_) => {
                self.report
                    .did("ExpansionRequested", format!("requested {size} for {name}"))
                    .await;
                Ok((
                    Phase::Progressing,
                    "Expanding",
                    "is being expanded".to_owned(),
                ))
            }
            // The API server rejected the expansion because of the storage class or a resource
            // quota. The operator cannot check this beforehand, because it has no permission to
            // read storage classes.
            Err(kube::Error::Api(status)) if [403, 422].contains(&status.code) => {
                let class = claim
                    .spec
                    .as_ref()
                    .and_then(|spec| spec.storage_class_name.as_deref());
                let class = class.unwrap_or("none");
                let what = format!(
                    "(storage class {class}) cannot be expanded to {size}: {}",
                    status.message
                );
                Ok((Phase::Blocked, "ExpansionRefused", what))
            }
            Err(error) => Err(error).with_context(|| format!("expand the claim {name}")),
        }
    }

    /// Returns the brokers' pods by broker id.
    async fn pods(&self) -> anyhow::Result<BTreeMap<u32, Pod>> {
        let api: Api<Pod> = Api::namespaced(self.context.kube.clone(), self.namespace());
        let params = ListParams::default().labels(&self.manifest.selector());
        let pods = api
            .list(&params)
            .await
            .context("list the brokers' pods")?
            .into_iter();
        Ok(pods
            .filter_map(|pod| Some((broker_id(&pod.name_any(), self.name)?, pod)))
            .collect())
    }

    /// Returns the brokers' persistent volume claims by broker id. Claims are found by name and not
    /// by label, because a claim that was restored by hand may have no labels.
    async fn claims(&self) -> anyhow::Result<BTreeMap<u32, PersistentVolumeClaim>> {
        let claims = self
            .claim_api()
            .list(&ListParams::default())
            .await
            .context("list the claims")?;
        let prefix = format!("data-{}", self.name);
        let lasting = claims
            .into_iter()
            .filter(|claim| claim.metadata.deletion_timestamp.is_none());
        Ok(lasting
            .filter_map(|claim| Some((broker_id(&claim.name_any(), &prefix)?, claim)))
            .collect())
    }

    fn claim_api(&self) -> Api<PersistentVolumeClaim> {
        Api::namespaced(self.context.kube.clone(), self.namespace())
    }

    fn namespace(&self) -> &str {
        &self.context.config.place.namespace
    }
}

/// Returns the id of the broker whose pod or claim is named `PREFIX-ORDINAL`.
fn broker_id(name: &str, prefix: &str) -> Option<u32> {
    let ordinal: u16 = name.strip_prefix(prefix)?.strip_prefix('-')?.parse().ok()?;
    (name == format!("{prefix}-{ordinal}")).then_some(u32::from(ordinal) + 1)
}
