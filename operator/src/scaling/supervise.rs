//! Observes the brokers' pods and the cluster for [`super::rollout`] and [`super::stranded`], and
//! carries out their decisions.

use super::cluster::Cluster;
use super::health::{Health, Inquiry};
use super::manifest::{count, is_held};
use super::pods::{BrokerPod, FAULT_AFTER, condition};
use super::report::{Finding, Phase, Report};
use super::rollout::{Decision, Rollout};
use super::stranded;
use crate::reconcile::Context;
use anyhow::Context as _;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use kube::ResourceExt;
use kube::api::{Api, DeleteParams, ListParams, Preconditions};
use pubsub_client::Client;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;
use tracing::debug;

/// How long a rollout waits for brokers that are ready but do not respond to the operator. The
/// rollout itself may be what lets the operator connect, as after a change of the cluster secret.
/// By this time Kubernetes has noticed a lost node, so the pods' readiness is current.
const SILENCE_MAX: Duration = Duration::from_secs(120);

/// Supervises the brokers' pods during one pass.
pub(super) struct Supervisor<'a> {
    pub(super) context: &'a Context,
    pub(super) client: &'a Client,
    pub(super) report: &'a Report<'a>,
    /// The StatefulSet's name.
    pub(super) name: &'a str,
    /// The pods by broker id.
    pub(super) pods: &'a BTreeMap<u32, Pod>,
}

/// The decision about the rollout, and the observations that it rests on.
pub(super) struct Assessment {
    pub(super) decision: Decision,
    /// How long each pod has not been ready. A missing pod has zero.
    unready: BTreeMap<u32, Duration>,
    /// Those of the pods whose broker is not ready either. The others have only a failing sidecar,
    /// whose repair may in turn wait for a stranded broker.
    unready_brokers: BTreeSet<u32>,
    inquiry: Inquiry,
}

impl Assessment {
    /// Returns an assessment that changes no pod.
    pub(super) fn passive(hold: bool, finding: Finding) -> Self {
        Self {
            decision: Decision {
                hold,
                replace: None,
                finding,
            },
            unready: BTreeMap::new(),
            unready_brokers: BTreeSet::new(),
            inquiry: Inquiry::NotAsked,
        }
    }
}

impl Supervisor<'_> {
    /// Decides about the rollout of the StatefulSet `live`. `is_changing` is true if this pass is
    /// about to change its pod template. `silent_since` carries from pass to pass since when the
    /// brokers have not reported their health.
    pub(super) async fn assess(
        &self,
        live: &Value,
        is_changing: bool,
        silent_since: &mut Option<Instant>,
    ) -> Assessment {
        let status = &live["status"];
        let is_observed =
            status["observedGeneration"].as_i64() >= live["metadata"]["generation"].as_i64();
        if !is_changing && !is_observed {
            let message = "Kubernetes has not processed the StatefulSet yet";
            let finding = Finding::new(Phase::Progressing, "Updating", message);
            return Assessment::passive(is_held(live), finding);
        }

        let now = Timestamp::now();
        let pods: BTreeMap<u32, BrokerPod> = self
            .pods
            .iter()
            .map(|(id, pod)| (*id, BrokerPod::read(&json!(pod), now)))
            .collect();
        let rollout = Rollout {
            name: self.name,
            replicas: count(&live["spec"]["replicas"]).unwrap_or_default(),
            pods: &pods,
            target: status["updateRevision"].as_str().filter(|_| !is_changing),
            health: None,
            trusts_readiness: false,
        };
        let unready_for = |id: u32| pods.get(&id).and_then(|pod| pod.unready_for);
        let unready: BTreeMap<u32, Duration> = rollout
            .unready()
            .map(|id| (id, unready_for(id).unwrap_or_default()))
            .collect();

        // Listing all partitions is expensive, so do it only if a decision depends on them.
        let needs_health = rollout.outdated().next().is_some()
            || unready.values().any(|time| *time >= FAULT_AFTER);
        let inquiry = if needs_health {
            let health = self.health().await;
            health
                .inspect_err(|error| debug!(%error, "the cluster's health is unknown"))
                .map_or(Inquiry::NoController, Inquiry::Reported)
        } else {
            Inquiry::NotAsked
        };
        let since = silent_since.unwrap_or_else(Instant::now);
        *silent_since = matches!(inquiry, Inquiry::NoController).then_some(since);

        // An election, or a request to the broker that is stopping, is no reason to interrupt a
        // rollout that was safe a moment ago.
        let is_rolling = !is_changing && !is_held(live);
        let rollout = Rollout {
            health: inquiry.health(),
            trusts_readiness: is_rolling || since.elapsed() >= SILENCE_MAX,
            ..rollout
        };
        let decision = rollout.decide();
        let has_ready_broker =
            |id: &u32| pods.get(id).is_some_and(|pod| pod.is_only_sidecar_failing);
        let unready_brokers = rollout
            .unready()
            .filter(|id| !has_ready_broker(id))
            .collect();
        Assessment {
            decision,
            unready,
            unready_brokers,
            inquiry,
        }
    }

    async fn health(&self) -> anyhow::Result<Health> {
        let cluster = Cluster::find(self.client).await?;
        let recorded = self.report.cluster();
        anyhow::ensure!(
            recorded.is_none_or(|recorded| recorded.id == cluster.id),
            "a broker of another cluster responded"
        );

        let brokers = cluster.brokers().await?;
        let topics = cluster.topics_with_internal().await?;
        let without_vote = cluster.brokers_without_vote().await?;
        Health::new(&brokers, &topics, without_vote).context("there is no controller")
    }

    /// Replaces at most one pod or one stranded volume, and returns the state to report. The
    /// StatefulSet must already have the update strategy that was decided on. Volumes are replaced
    /// only if `stranded_after` is given.
    pub(super) async fn act(
        &self,
        assessment: Assessment,
        stranded_after: Option<Duration>,
    ) -> anyhow::Result<Finding> {
        if let Some(pod) = assessment
            .decision
            .replace
            .and_then(|id| self.pods.get(&id))
        {
            return self.replace_pod(pod).await;
        }
        if let Some(after) = stranded_after
            && let Some(finding) = self.replace_stranded(&assessment, after).await?
        {
            return Ok(finding);
        }
        Ok(assessment.decision.finding)
    }

    async fn replace_pod(&self, pod: &Pod) -> anyhow::Result<Finding> {
        // The deletion fails if the pod has changed since it was read, for example by starting.
        let unchanged = Preconditions {
            resource_version: pod.resource_version(),
            uid: pod.uid(),
        };
        self.delete_pod(pod, DeleteParams::default().preconditions(unchanged))
            .await?;
        let message = format!(
            "deleted {}, which was failing with an outdated template",
            pod.name_any()
        );
        self.report.did("PodReplaced", message.clone()).await;
        Ok(Finding::new(Phase::Progressing, "Updating", message))
    }

    /// Returns `None` if no volume has been stranded for the time `after`, or if the brokers have
    /// not been asked yet.
    async fn replace_stranded(
        &self,
        assessment: &Assessment,
        after: Duration,
    ) -> anyhow::Result<Option<Finding>> {
        let claims: Api<PersistentVolumeClaim> =
            Api::namespaced(self.context.kube.clone(), self.namespace());
        let mut candidates = BTreeMap::new();
        for (id, pod) in self.pods {
            if assessment.unready.get(id).is_none_or(|time| *time < after) {
                continue;
            }
            // A claim that is being deleted still counts. The previous operator may have been
            // killed before it deleted the pod.
            let claim = claims.get_opt(&format!("data-{}", pod.name_any())).await;
            if let Some(claim) = claim.context("read a broker's claim")?
                && self.is_stranded(&claim).await?
            {
                candidates.insert(*id, (pod, claim));
            }
        }
        let Some((_, first)) = candidates.values().next() else {
            return Ok(None);
        };

        let ids: BTreeSet<u32> = candidates.keys().copied().collect();
        let unready = &assessment.unready_brokers;
        let (pod, claim) = match stranded::choose(&ids, unready, &assessment.inquiry) {
            Ok(Some(id)) => &candidates[&id],
            Ok(None) => return Ok(None),
            Err(why) => {
                let name = first.name_any();
                let message = format!("no ready node can mount {name}, but it is kept: {why}");
                let finding = Finding::new(Phase::Blocked, "VolumeStranded", message);
                return Ok(Some(finding));
            }
        };

        let name = claim.name_any();
        claims
            .delete(&name, &only(claim.uid()))
            .await
            .with_context(|| format!("delete the claim {name}"))?;
        // Without a grace period, because no kubelet is there to confirm the pod's end.
        self.delete_pod(pod, only(pod.uid()).grace_period(0))
            .await?;
        let message = format!("deleted {name}, which no ready node can mount, and its pod");
        self.report.did("VolumeReplaced", message.clone()).await;
        Ok(Some(Finding::new(Phase::Progressing, "Updating", message)))
    }

    async fn is_stranded(&self, claim: &PersistentVolumeClaim) -> anyhow::Result<bool> {
        let spec = claim.spec.as_ref();
        let Some(name) = spec.and_then(|spec| spec.volume_name.as_deref()) else {
            return Ok(false);
        };
        let volumes: Api<PersistentVolume> = Api::all(self.context.kube.clone());
        let volume = volumes.get_opt(name).await.context("read a volume")?;
        let Some(selectors) = stranded::node_selectors(&json!(volume)) else {
            return Ok(false);
        };

        let nodes: Api<Node> = Api::all(self.context.kube.clone());
        for selector in selectors {
            let params = ListParams::default()
                .labels(&selector.labels)
                .fields(&selector.fields);
            let matching = nodes.list(&params).await.context("list a volume's nodes")?;
            let is_ready = |node: &Node| condition(&json!(node), "Ready")["status"] == "True";
            if matching.items.iter().any(is_ready) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn delete_pod(&self, pod: &Pod, params: DeleteParams) -> anyhow::Result<()> {
        let api: Api<Pod> = Api::namespaced(self.context.kube.clone(), self.namespace());
        let name = pod.name_any();
        api.delete(&name, &params)
            .await
            .with_context(|| format!("delete the pod {name}"))?;
        Ok(())
    }

    fn namespace(&self) -> &str {
        &self.context.config.place.namespace
    }
}

/// Returns parameters that delete the object with this UID, and not a successor of the same name.
fn only(uid: Option<String>) -> DeleteParams {
    DeleteParams::default().preconditions(Preconditions {
        resource_version: None,
        uid,
    })
}
