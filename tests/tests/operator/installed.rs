//! A release of the chart on an API server without nodes, and an operator that has only the
//! permissions that the chart gives it.

use super::space;
use anyhow::ensure;
use pubsub_tests::apiserver::{Operator, Space, TOPIC_DEADLINE};
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::{Cluster, SECRET};
use pubsub_tests::kind::{Call, checkout};
use serde_json::{Value, json};
use std::time::Duration;

/// The timeout for running a tool, such as Helm, through its wrapper script. The timeout is long
/// because the script installs the tool on its first call.
const INSTALL_DEADLINE: Duration = Duration::from_secs(900);

/// The tool that installs the chart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tool {
    Helm3,
    Helm4,
    /// Server-side apply under the field manager of Flux's Helm controller.
    Flux,
    /// `helm template | kubectl apply`.
    Kubectl,
    /// `helm template | kubectl apply`, with pruning of Topics.
    KubectlPrune,
    /// `helm template | kubectl apply`, on the server and forced, as GitOps tools do.
    KubectlServerSide,
}

/// A release named `pubsub` in its own namespace.
pub(crate) struct Installed {
    pub(crate) space: Space,
    tool: Tool,
    helm: String,
}

impl Installed {
    pub(crate) async fn new(name: &str, tool: Tool, settings: &str) -> Self {
        Self::in_space(space(name).await, tool, settings).await
    }

    pub(crate) async fn in_space(space: Space, tool: Tool, settings: &str) -> Self {
        let script = checkout(if tool == Tool::Helm4 {
            "scripts/helm4.sh"
        } else {
            "scripts/helm.sh"
        });
        let helm = Call::of(&script, [])
            .within(INSTALL_DEADLINE)
            .run()
            .await
            .unwrap()
            .trim()
            .to_owned();
        let release = Self { space, tool, helm };
        release.upgrade(settings).await.unwrap();
        release
    }

    /// Installs or upgrades the release. `settings` overrides the chart's default values, and has
    /// the syntax of Helm's `--set` option.
    pub(crate) async fn upgrade(&self, settings: &str) -> anyhow::Result<String> {
        let chart = checkout("charts/pubsub");
        let common = "crds.install=false,auth.existingSecret=secret";
        let rest = [
            "pubsub",
            &chart,
            "--no-hooks",
            "--set",
            common,
            "--set",
            settings,
        ];
        if matches!(self.tool, Tool::Helm3 | Tool::Helm4) {
            return self
                .helm(&[&["upgrade", "--install"], &rest[..]].concat())
                .await;
        }
        let rendered = self
            .helm(&[&["template", "--kube-version=1.34.0"], &rest[..]].concat())
            .await?;
        let mut apply = vec!["apply", "-f", "-"];
        if self.tool == Tool::KubectlServerSide {
            apply.extend(["--server-side", "--force-conflicts"]);
        }
        if self.tool == Tool::Flux {
            apply.extend(["--server-side", "--field-manager=helm-controller"]);
        }
        if self.tool == Tool::KubectlPrune {
            apply.extend([
                "--prune",
                "--prune-allowlist=pubsub.dev/v1alpha1/Topic",
                "--selector=app.kubernetes.io/instance=pubsub",
            ]);
        }
        self.space.server.kubectl_with(&apply, &rendered).await
    }

    pub(crate) async fn helm(&self, arguments: &[&str]) -> anyhow::Result<String> {
        let kubeconfig = self.space.server.dir().join("plane/kubeconfig");
        let place = [
            "--kubeconfig",
            kubeconfig.to_str().unwrap(),
            "--namespace",
            &self.space.name,
        ];
        Call::of(&self.helm, arguments.iter().copied().chain(place))
            .within(3 * TOPIC_DEADLINE)
            .run()
            .await
    }

    /// Runs `kubectl` in the release's namespace. `line` is split into arguments at each space.
    pub(crate) async fn kubectl(&self, line: &str) -> anyhow::Result<String> {
        let arguments: Vec<&str> = ["-n", &self.space.name]
            .into_iter()
            .chain(line.split(' '))
            .collect();
        Ok(self
            .space
            .server
            .kubectl(&arguments)
            .await?
            .trim()
            .to_owned())
    }

    pub(crate) async fn get(&self, object: &str) -> anyhow::Result<Value> {
        Ok(serde_json::from_str(
            &self.kubectl(&format!("get {object} -o json")).await?,
        )?)
    }

    pub(crate) async fn create(&self, object: &Value) {
        let arguments = ["-n", &self.space.name, "create", "-f", "-"];
        self.space
            .server
            .kubectl_with(&arguments, &object.to_string())
            .await
            .unwrap();
    }

    /// Waits until a field of an object has a value, and returns the object.
    pub(crate) async fn until(&self, object: &str, path: &str, value: Value) -> Value {
        eventually(
            &format!("{path} of {object} is {value}"),
            TOPIC_DEADLINE,
            async || {
                let found = self.get(object).await?;
                ensure!(
                    found.pointer(path).unwrap_or(&Value::Null) == &value,
                    "{:?}",
                    found.pointer(path)
                );
                Ok(found)
            },
        )
        .await
    }

    /// Waits until the entry `key` in the operator's status ConfigMap contains `text`. Returns all
    /// entries of that ConfigMap.
    pub(crate) async fn reports(&self, key: &str, text: &str) -> Value {
        eventually(
            &format!("{key} reports {text}"),
            2 * TOPIC_DEADLINE,
            async || {
                let status = self.get("configmap/pubsub-broker-status").await?["data"].take();
                ensure!(
                    status[key]
                        .as_str()
                        .is_some_and(|found| found.contains(text)),
                    "{status}"
                );
                Ok(status)
            },
        )
        .await
    }

    /// Starts an operator under the chart's service account.
    pub(crate) async fn operator(&self, cluster: &Cluster, extra: &[(&str, &str)]) -> Operator {
        let file = |name: &str| {
            self.space
                .server
                .dir()
                .join(format!("{}.{name}", self.space.name))
        };
        std::fs::write(
            file("token"),
            self.kubectl("create token pubsub-operator").await.unwrap(),
        )
        .unwrap();
        let administrator =
            std::fs::read(self.space.server.dir().join("plane/kubeconfig")).unwrap();
        let mut config: Value = serde_yaml::from_slice(&administrator).unwrap();
        config["users"][0]["user"] = json!({"tokenFile": file("token")});
        let kubeconfig = file("kubeconfig");
        std::fs::write(&kubeconfig, config.to_string()).unwrap();
        let environment = [
            ("KUBECONFIG", kubeconfig.to_str().unwrap()),
            ("PUBSUB_STATEFULSET", "pubsub-broker"),
            ("PUBSUB_CLUSTER_SECRET", SECRET),
        ];
        Operator::of(
            &self.space,
            "operator-0",
            cluster,
            &[&environment, extra].concat(),
        )
    }
}
