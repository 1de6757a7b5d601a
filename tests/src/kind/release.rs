//! A release of the Helm chart: installing it, and reaching its brokers from outside the cluster.

use super::objects::Namespace;
use super::{Call, checkout, job, kubectl, node};
use crate::brokers::Brokers;
use crate::cluster::await_condition::eventually;
use crate::cluster::leader_answer;
use crate::http::{Http, show};
use anyhow::{Context, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use pubsub_client::peer_auth::PeerSecret;
use pubsub_client::ticket;
use pubsub_core::access::Subject;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

/// How long an installation, upgrade or rolling restart may take.
pub const ROLL_DEADLINE: Duration = Duration::from_secs(300);
/// The custom resource definition that the chart installs.
pub const CRD: &str = "customresourcedefinition/topics.pubsub.dev";
/// The label selector that matches all objects of the release.
const RELEASE_SELECTOR: &str = "app.kubernetes.io/instance=pubsub";
/// The maximum number of brokers that a test scales to. Each gets its own NodePort Service.
const BROKERS_MAX: u32 = 5;
/// How long brokers may take to agree on a controller.
const CONTROLLER_DEADLINE: Duration = Duration::from_secs(60);

/// An installation (release) of the Helm chart, with the release name `pubsub`.
#[derive(Debug)]
pub struct Release {
    /// The namespace that the release is installed in.
    pub namespace: Namespace,
    brokers: AtomicU32,
    doors: BTreeMap<u32, u16>,
    address: String,
    installed_in: Duration,
}

impl Brokers for Release {
    fn ids(&self) -> Vec<u32> {
        (1..=self.brokers.load(Ordering::Relaxed)).collect()
    }

    fn url(&self, id: u32) -> String {
        format!("http://{}:{}", self.address, self.doors[&id])
    }

    /// Always returns `None`, because a pod's process cannot be identified from outside the
    /// cluster.
    fn run_of(&self, _: u32) -> Option<u32> {
        None
    }
}

impl Release {
    /// Installs the chart into a fresh namespace, with additional arguments for `helm`, and waits
    /// until everything is ready.
    ///
    /// # Panics
    /// When the installation fails or is not ready in time.
    pub async fn install(namespace: &str, arguments: &[&str]) -> Arc<Self> {
        let namespace = Namespace::fresh(namespace).await;
        let start = Instant::now();
        roll_out(&namespace, arguments).await;
        Self::attach(namespace, start.elapsed()).await
    }

    /// Connects to the brokers of a release that is already installed, which took `installed_in`.
    ///
    /// # Panics
    /// When the brokers are not ready in time.
    pub async fn attach(namespace: Namespace, installed_in: Duration) -> Arc<Self> {
        let doors = open_doors(&namespace).await;
        let address = node::control_plane_address()
            .await
            .expect("the control plane has an address");
        let statefulset = namespace
            .get("statefulset/pubsub-broker")
            .await
            .expect("it was rolled out");
        let brokers = serde_json::from_value(statefulset["spec"]["replicas"].clone())
            .expect("a replica count");
        let release = Self {
            namespace,
            brokers: AtomicU32::new(brokers),
            doors,
            address,
            installed_in,
        };
        release.show_ticket().await;
        release.wait_ready().await;
        release.controller().await;
        Arc::new(release)
    }

    /// Returns the address by which the tests reach the brokers.
    pub fn host(&self) -> &str {
        &self.address
    }

    /// Makes all test clients send an administrator's ticket, a credential derived from the cluster
    /// secret. The clients need it because they connect from outside the Kubernetes cluster.
    ///
    /// # Panics
    /// When the release has no secret.
    pub async fn show_ticket(&self) {
        let secret = self
            .namespace
            .get("secret/pubsub-cluster")
            .await
            .expect("the chart makes a secret");
        let keys = &secret["data"];
        let text = keys["cluster-secret-rotated"]
            .as_str()
            .or(keys["cluster-secret"].as_str())
            .expect("it has this key");
        let text = String::from_utf8(STANDARD.decode(text).expect("as Kubernetes has it"))
            .expect("a text");
        let secret = PeerSecret::new(&text).expect("it is long enough");
        let ticket = ticket::issue(
            &secret,
            Subject::Administrator,
            Duration::from_secs(12 * 3_600),
        );
        for id in self.doors.keys() {
            show(&self.url(*id), &ticket);
        }
    }

    /// Reinstalls an uninstalled release, keeping the objects that the uninstall left behind.
    ///
    /// # Panics
    /// When the release is not ready in time.
    pub async fn install_again(&self, arguments: &[&str]) {
        roll_out(&self.namespace, arguments).await;
        self.wait_ready().await;
    }

    /// Returns how long the installation took until `kubectl` and `helm` reported everything ready.
    pub fn installed_in(&self) -> Duration {
        self.installed_in
    }

    /// Returns the name of a broker's pod.
    pub fn pod(&self, id: u32) -> String {
        format!("pubsub-broker-{}", id.saturating_sub(1))
    }

    /// Returns a broker's URL inside the cluster, which uses the DNS name of its pod.
    pub fn inner_url(&self, id: u32) -> String {
        format!(
            "http://{}.pubsub-broker.{}.svc.cluster.local:8080",
            self.pod(id),
            self.namespace.name
        )
    }

    /// Returns the address of the Service for clients inside the cluster.
    pub fn service_url(&self) -> String {
        format!(
            "http://pubsub.{}.svc.cluster.local:8080",
            self.namespace.name
        )
    }

    /// Upgrades the release with `--reuse-values`, and waits until the rollout is complete.
    ///
    /// # Panics
    /// When the upgrade fails.
    pub async fn upgrade(&self, arguments: &[&str]) {
        self.begin_upgrade(arguments)
            .await
            .expect("helm upgrades the release");
        self.wait_rolled_out().await;
    }

    /// Upgrades the release with `--reuse-values`, without waiting for the rollout.
    ///
    /// # Errors
    /// When `helm` fails. The error includes its output.
    pub async fn begin_upgrade(&self, arguments: &[&str]) -> anyhow::Result<()> {
        let arguments: Vec<&str> = ["--reuse-values"]
            .iter()
            .chain(arguments)
            .copied()
            .collect();
        helm(&self.namespace, "upgrade", &arguments)
            .run()
            .await
            .map(drop)
    }

    /// Rolls the release back to its previous revision, and waits until the rollout is complete.
    ///
    /// # Panics
    /// When the rollback fails.
    pub async fn roll_back(&self) {
        Call::of("helm", ["-n", &self.namespace.name, "rollback", "pubsub"])
            .within(ROLL_DEADLINE)
            .run()
            .await
            .expect("helm rolls the release back");
        self.wait_rolled_out().await;
    }

    /// Waits until every broker runs the current revision and is ready.
    async fn wait_rolled_out(&self) {
        self.namespace
            .rolled_out("statefulset/pubsub-broker", ROLL_DEADLINE)
            .await;
        self.wait_ready().await;
    }

    /// Scales the release to `brokers` brokers. Brokers to be removed are drained first, as the
    /// chart's documentation instructs.
    ///
    /// # Panics
    /// When a step fails.
    pub async fn scale(&self, brokers: u32) {
        assert!(
            brokers <= BROKERS_MAX,
            "there are doors for {BROKERS_MAX} brokers"
        );
        let before = self.brokers.load(Ordering::Relaxed);
        let leaving: Vec<u32> = (brokers + 1..=before).rev().collect();
        for id in &leaving {
            let drain = ["cluster", "drain", &id.to_string(), "--wait"];
            job::pubsub(&self.namespace, &self.service_url(), &drain).await;
        }
        // When scaling down, lower the broker count now, so that the tests stop querying the
        // brokers that are being removed. When scaling up, the count is raised only after the
        // upgrade.
        self.brokers.fetch_min(brokers, Ordering::Relaxed);
        for id in &leaving {
            let pod = self.pod(*id);
            let mark = self
                .namespace
                .call(["annotate", "pod", &pod, "pubsub.dev/drained=true"]);
            mark.run().await.expect("the pod can be annotated");
        }
        self.upgrade(&["--set", &format!("broker.replicaCount={brokers}")])
            .await;
        for id in &leaving {
            self.namespace
                .wait_gone(&format!("pod/{}", self.pod(*id)), ROLL_DEADLINE)
                .await;
        }
        self.brokers.store(brokers, Ordering::Relaxed);
        self.wait_ready().await;
    }

    /// Uninstalls the release, but keeps the namespace.
    ///
    /// # Panics
    /// When `helm` fails.
    pub async fn uninstall(&self) {
        let call = Call::of(
            "helm",
            [
                "uninstall",
                "pubsub",
                "-n",
                &self.namespace.name,
                "--wait",
                "--timeout",
                "2m",
            ],
        );
        call.within(Duration::from_secs(150))
            .run()
            .await
            .expect("helm uninstalls the release");
    }

    /// Deletes a pod without a grace period, as in a node failure, so the broker cannot hand over
    /// its leadership.
    ///
    /// # Panics
    /// When the API server rejects the request.
    pub async fn kill_pod(&self, id: u32) {
        let pod = self.pod(id);
        let call = self
            .namespace
            .call(["delete", "pod", &pod, "--grace-period=0", "--force"]);
        call.run().await.expect("the pod can be deleted");
    }

    /// Returns the UID of a broker's pod, which distinguishes it from earlier pods of the same
    /// name.
    ///
    /// # Errors
    /// When the pod does not exist, or the API server does not respond.
    pub async fn pod_uid(&self, id: u32) -> anyhow::Result<String> {
        let pod = self.namespace.get(&format!("pod/{}", self.pod(id))).await?;
        pod["metadata"]["uid"]
            .as_str()
            .map(str::to_owned)
            .context("a pod without a uid")
    }

    /// Waits until the broker's pod with this `uid` has been replaced and the new pod is ready.
    pub async fn wait_replaced(&self, id: u32, uid: &str) {
        eventually(
            &format!("broker {id} has another pod"),
            ROLL_DEADLINE,
            async || {
                if self.pod_uid(id).await? == uid {
                    bail!("the old one is still there")
                } else {
                    Ok(())
                }
            },
        )
        .await;
        self.namespace
            .wait(
                &format!("pod/{}", self.pod(id)),
                "condition=Ready",
                ROLL_DEADLINE,
            )
            .await;
    }

    /// Returns the node that a broker's pod is on.
    ///
    /// # Panics
    /// When the pod is not scheduled.
    pub async fn node_of(&self, id: u32) -> String {
        let pod = self
            .namespace
            .get(&format!("pod/{}", self.pod(id)))
            .await
            .expect("the pod is there");
        pod["spec"]["nodeName"]
            .as_str()
            .expect("the pod has a node")
            .to_owned()
    }

    /// Returns the total restart count of this release's containers.
    ///
    /// # Errors
    /// When the API server does not respond.
    pub async fn restarts(&self) -> anyhow::Result<u64> {
        // Exclude the pods of the Helm chart's own test, because they are expected to restart.
        let selector = format!("{RELEASE_SELECTOR},app.kubernetes.io/component!=test");
        let pods = self.namespace.list("pods", &selector).await?;
        let statuses = pods
            .iter()
            .filter_map(|pod| pod["status"]["containerStatuses"].as_array())
            .flatten();
        Ok(statuses
            .filter_map(|status| status["restartCount"].as_u64())
            .sum())
    }

    /// Waits until every broker reports that it is ready.
    pub async fn wait_ready(&self) {
        let http = Http::new();
        for id in self.ids() {
            let url = format!("{}/readyz", self.url(id));
            eventually(
                &format!("broker {id} is ready"),
                ROLL_DEADLINE,
                async || {
                    let answer = http
                        .try_send("GET", &url, Default::default(), Duration::from_secs(3))
                        .await?;
                    if answer.status == 200 {
                        Ok(())
                    } else {
                        bail!("{answer}")
                    }
                },
            )
            .await;
        }
    }

    /// Returns whether a topic exists on the brokers.
    ///
    /// # Errors
    /// When the request fails, or its status is neither 200 nor 404.
    pub async fn has_topic(&self, name: &str) -> anyhow::Result<bool> {
        let answer = Http::new()
            .get(&format!("{}/admin/topics/{name}", self.url(1)))
            .await?;
        match answer.status {
            200 => Ok(true),
            404 => Ok(false),
            _ => bail!("{answer}"),
        }
    }

    /// Returns the controller, once all brokers agree on it.
    pub async fn controller(&self) -> u32 {
        let http = Http::new();
        eventually(
            "all brokers agree on one controller",
            CONTROLLER_DEADLINE,
            async || {
                let mut said = Vec::new();
                for id in self.ids() {
                    let (leader, epoch, _) = leader_answer(&http, &self.url(id)).await?;
                    said.push((leader.context("no controller")?, epoch));
                }
                if said.windows(2).all(|pair| pair[0] == pair[1]) {
                    Ok(said[0].0)
                } else {
                    bail!("they say {said:?}")
                }
            },
        )
        .await
    }
}

fn helm(namespace: &Namespace, verb: &str, arguments: &[&str]) -> Call {
    let chart = checkout("charts/pubsub");
    let deadline = format!("{}s", ROLL_DEADLINE.as_secs());
    let fixed = [
        verb,
        "pubsub",
        &chart,
        "-n",
        &namespace.name,
        "--timeout",
        &deadline,
    ];
    Call::of("helm", fixed.into_iter().chain(arguments.iter().copied())).within(ROLL_DEADLINE)
}

async fn roll_out(namespace: &Namespace, arguments: &[&str]) {
    helm(namespace, "install", arguments)
        .run()
        .await
        .expect("helm installs the chart");
    // With `broker.managed`, the operator creates the StatefulSet, so it may not exist yet.
    namespace
        .wait("statefulset/pubsub-broker", "create", ROLL_DEADLINE)
        .await;
    namespace
        .rolled_out("statefulset/pubsub-broker", ROLL_DEADLINE)
        .await;
    for deployment in namespace
        .list("deployments", RELEASE_SELECTOR)
        .await
        .expect("a list of Deployments")
    {
        let name = deployment["metadata"]["name"].as_str().unwrap_or_default();
        namespace
            .rolled_out(&format!("deployment/{name}"), ROLL_DEADLINE)
            .await;
    }
}

/// Creates a NodePort Service for every broker, which routes to the broker even when it is not
/// ready.
async fn open_doors(namespace: &Namespace) -> BTreeMap<u32, u16> {
    let mut doors = BTreeMap::new();
    for id in 1..=BROKERS_MAX {
        let name = format!("door-{id}");
        let pod = format!("pubsub-broker-{}", id - 1);
        let service = json!({
            "apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
            "spec": {
                "type": "NodePort",
                "publishNotReadyAddresses": true,
                "selector": {"statefulset.kubernetes.io/pod-name": pod},
                "ports": [{"name": "http", "port": 8080, "targetPort": "http"}],
            },
        });
        namespace
            .apply(&service)
            .await
            .expect("the Service is accepted");
        let service = namespace
            .get(&format!("service/{name}"))
            .await
            .expect("the Service is there");
        let port = service["spec"]["ports"][0]["nodePort"]
            .as_u64()
            .and_then(|port| u16::try_from(port).ok());
        doors.insert(id, port.expect("the Service has a port on every node"));
    }
    doors
}

/// Cleans up after an earlier test run, which may have been killed at any point. Removes the Helm
/// release and its namespace. Also removes the custom resource definition, which Helm does not
/// remove on uninstall.
///
/// # Panics
/// When something can't be removed.
pub async fn forget(namespace: &str) {
    let namespace = Namespace::named(namespace);
    let listed = Call::of("helm", ["list", "-n", &namespace.name, "-q", "-a"])
        .run()
        .await;
    if listed
        .expect("helm lists releases")
        .lines()
        .any(|name| name == "pubsub")
    {
        // Uninstall with `--no-hooks`. Part of the release may already be gone, and the Helm hooks
        // would then wait forever.
        let uninstall = [
            "uninstall",
            "pubsub",
            "-n",
            &namespace.name,
            "--no-hooks",
            "--wait",
            "--timeout",
            "2m",
        ];
        Call::of("helm", uninstall)
            .within(Duration::from_secs(150))
            .run()
            .await
            .expect("helm uninstalls it");
    }
    // This command fails if the custom resource definition is missing. In that case there are no
    // Topics to clean up.
    let topics = namespace
        .call(["get", "topics.pubsub.dev", "-o", "name"])
        .run()
        .await
        .unwrap_or_default();
    for topic in topics.lines() {
        let free = r#"{"metadata":{"finalizers":null}}"#;
        let patch = namespace
            .call(["patch", topic, "--type=merge", "-p", free])
            .run()
            .await;
        patch.expect("the finalizer can be taken off");
    }
    namespace.delete(Duration::from_secs(120)).await;
    let timeout = [
        "delete",
        CRD,
        "--ignore-not-found",
        "--wait",
        "--timeout",
        "60s",
    ];
    kubectl(timeout)
        .within(Duration::from_secs(70))
        .run()
        .await
        .expect("the resource definition goes");
}

/// Returns the field of `object` at `path`, a JSON Pointer such as `/metadata/uid`. Returns `null`
/// if there is no such field.
pub fn at<'a>(object: &'a Value, path: &str) -> &'a Value {
    object.pointer(path).unwrap_or(&Value::Null)
}
