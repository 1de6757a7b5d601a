//! How the chart reacts to objects that are already installed. Only the Kubernetes API server runs,
//! so objects are stored but no pod starts.

use crate::helm::{KUBERNETES, helm};
use crate::objects::{self, Object};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use pubsub_tests::apiserver::ApiServer;
use serde_json::{Value, json};
use std::process::Command;

/// The namespace of one test, with releases in it.
struct TestNamespace {
    server: &'static ApiServer,
    namespace: &'static str,
}

impl TestNamespace {
    async fn new(namespace: &'static str) -> Self {
        let server = ApiServer::shared().await;
        server
            .kubectl(&["create", "namespace", namespace])
            .await
            .unwrap();
        Self { server, namespace }
    }

    /// Returns the objects that an upgrade of a release would apply, or the reason why it is
    /// rejected.
    fn upgrade(&self, release: &str, settings: &str) -> Result<Vec<Object>, String> {
        let kubeconfig = self.server.dir().join("plane/kubeconfig");
        let kubeconfig = kubeconfig.to_str().unwrap();
        let place = [
            "--kubeconfig",
            kubeconfig,
            "--namespace",
            self.namespace,
            "--kube-version",
            KUBERNETES,
        ];
        let look = [
            "template",
            release,
            "charts/pubsub",
            "--dry-run=server",
            "--set",
            settings,
        ];
        let output = helm(&look.into_iter().chain(place).collect::<Vec<_>>());
        match output.status.success() {
            true => Ok(objects::parse(&String::from_utf8(output.stdout).unwrap())),
            false => Err(String::from_utf8(output.stderr).unwrap()),
        }
    }

    /// Applies the Deployments, StatefulSets and Secrets of a release to the API server.
    async fn install(&self, release: &str, settings: &str) {
        let objects = self.upgrade(release, settings).unwrap();
        let workloads = objects
            .into_iter()
            .filter(|object| ["Deployment", "StatefulSet", "Secret"].contains(&object.kind()));
        let items: Vec<_> = workloads.map(|object| object.value).collect();
        let list = json!({"apiVersion": "v1", "kind": "List", "items": items}).to_string();
        self.server
            .kubectl_with(&["apply", "-f", "-"], &list)
            .await
            .unwrap();
    }

    /// Renders a release whose generated TLS certificate covers the host names in `names`, and
    /// applies the release's Secrets. Returns the data of the Secret that the brokers mount.
    async fn certificate(&self, names: &str) -> Value {
        let objects = self
            .upgrade("pubsub", &format!("tls.enabled=true,tls.names={{{names}}}"))
            .unwrap();
        for secret in objects.iter().filter(|object| object.kind() == "Secret") {
            self.server
                .kubectl_with(&["apply", "-f", "-"], &secret.value.to_string())
                .await
                .unwrap();
        }
        objects
            .iter()
            .find(|object| object.name() == "pubsub-tls")
            .unwrap()
            .value["data"]
            .clone()
    }
}

/// Returns whether a TLS client accepts the certificate in the Secret `served` for the name `host`.
/// The client trusts only the CA in the Secret `trusted`.
fn accepts(trusted: &Value, served: &Value, host: &str) -> bool {
    accepts_after(0, trusted, served, host)
}

/// Like [`accepts`], but `days` days and a few seconds from now.
fn accepts_after(days: u64, trusted: &Value, served: &Value, host: &str) -> bool {
    let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
    let time = (now + 5 + days * 86_400).to_string();
    let directory = tempfile::tempdir().unwrap();
    for (data, name) in [(trusted, "ca.crt"), (served, "tls.crt")] {
        std::fs::write(
            directory.path().join(name),
            STANDARD.decode(data[name].as_str().unwrap()).unwrap(),
        )
        .unwrap();
    }
    let verify = [
        "verify",
        "-CAfile",
        "ca.crt",
        "-attime",
        &time,
        "-verify_hostname",
        host,
        "tls.crt",
    ];
    Command::new("openssl")
        .args(verify)
        .current_dir(directory.path())
        .output()
        .unwrap()
        .status
        .success()
}

#[tokio::test]
#[ignore = "needs an API server: make operator"]
async fn a_name_that_is_added_later_is_signed_by_the_same_ca() {
    let place = TestNamespace::new("names").await;
    let first = place.certificate("ab.example.com").await;
    assert_eq!(
        first.as_object().unwrap().len(),
        3,
        "brokers do not get the CA's key"
    );
    let long = format!("{0}.{0}.{0}.example.com", "x".repeat(50));
    // The first two names are substrings of `ab.example.com`, which the existing certificate
    // covers. The chart must not conclude that the certificate already covers these names.
    for name in ["b.example.com", "b.example", &long] {
        assert!(!accepts(&first, &first, name));
        let renewed = place.certificate(name).await;
        assert!(
            accepts(&first, &renewed, name) && accepts(&first, &renewed, "pubsub.names.svc"),
            "{name}"
        );
        assert_eq!(
            place.certificate(name).await,
            renewed,
            "{name} is signed only once"
        );
    }
}

#[tokio::test]
#[ignore = "needs an API server: make operator"]
async fn a_deleted_certificate_is_replaced_by_one_from_the_kept_ca() {
    let place = TestNamespace::new("deleted").await;
    let first = place.certificate("a.example").await;
    let delete = ["-n", "deleted", "delete", "secret", "pubsub-tls"];
    place.server.kubectl(&delete).await.unwrap();

    let second = place.certificate("a.example").await;
    assert_eq!(second["ca.crt"], first["ca.crt"]);
    assert_ne!(second["tls.key"], first["tls.key"]);
    assert!(accepts(&first, &second, "a.example"));
}

#[tokio::test]
#[ignore = "needs an API server: make operator"]
async fn an_upgrade_renews_a_certificate_and_a_ca_that_expire_soon() {
    let place = TestNamespace::new("expiring").await;
    let chart = "tests/tests/chart/expiring";
    let secrets = helm(&["template", chart, "--namespace", "expiring"]).stdout;
    let secrets = String::from_utf8(secrets).unwrap();
    place
        .server
        .kubectl_with(&["apply", "-f", "-"], &secrets)
        .await
        .unwrap();
    let old = objects::parse(&secrets)
        .into_iter()
        .find(|object| object.name() == "pubsub-tls")
        .map(|object| object.value["data"].clone())
        .unwrap();

    let new = place.certificate("a.example").await;
    assert!(accepts(&old, &new, "a.example") && accepts(&new, &old, "a.example"));
    assert!(!accepts_after(3000, &old, &old, "a.example"));
    assert!(accepts_after(3000, &new, &new, "a.example"));
    assert_eq!(place.certificate("a.example").await, new);
}

#[tokio::test]
#[ignore = "needs an API server: make operator"]
async fn the_pods_of_all_hooks_get_labels_and_annotations() {
    let place = TestNamespace::new("hooks").await;
    place.install("pubsub", "operator.watch={a}").await;
    let objects = place
        .upgrade("pubsub", "hooks.podLabels.a=b,hooks.podAnnotations.c=d")
        .unwrap();

    let hooks: Vec<_> = objects
        .iter()
        .filter(|object| object.is_hook() && object.pod().is_some())
        .collect();
    assert_eq!(hooks.len(), 6, "four tests and two Jobs");
    for hook in hooks {
        let pod = hook.value.pointer("/spec/template").unwrap_or(&hook.value);
        assert_eq!(pod["metadata"]["labels"]["a"], "b", "{hook}");
        assert_eq!(pod["metadata"]["annotations"]["c"], "d", "{hook}");
    }
}

#[tokio::test]
#[ignore = "needs an API server: make operator"]
async fn kubectl_finds_no_difference_after_an_apply() {
    for (namespace, mode) in [
        ("client-side", "--server-side=false"),
        ("server-side", "--server-side=true"),
    ] {
        let place = TestNamespace::new(namespace).await;
        let settings = "crds.install=false,topics[0].name=orders,\
                        backup.schedule=@daily,backup.destination=s3://bucket/prefix";
        let objects = place.upgrade("pubsub", settings).unwrap();
        let items: Vec<_> = objects
            .into_iter()
            .filter(|object| !object.is_hook())
            .map(|object| object.value)
            .collect();
        let list = json!({"apiVersion": "v1", "kind": "List", "items": items}).to_string();

        // `kubectl diff` fails if it finds a difference.
        for command in ["apply", "diff"] {
            let arguments = [command, mode, "-f", "-"];
            place.server.kubectl_with(&arguments, &list).await.unwrap();
        }
    }
}

#[tokio::test]
#[ignore = "needs an API server: make operator"]
async fn a_new_name_is_refused_if_the_key_of_the_ca_is_not_there() {
    let place = TestNamespace::new("keyless").await;
    let kubectl = async |args: &[&str]| {
        place
            .server
            .kubectl(&[&["-n", "keyless"], args].concat())
            .await
            .unwrap()
    };
    let assert_refused = || {
        let said = place
            .upgrade("pubsub", "tls.enabled=true,tls.names={new.example}")
            .err()
            .unwrap_or_default();
        assert!(
            said.contains("new.example") && said.contains("delete secret pubsub-tls,"),
            "{said}"
        );
    };
    let first = place.certificate("*.old.example").await;
    // Simulate the state that an older chart left, which has no CA Secret.
    kubectl(&["delete", "secret", "pubsub-tls-ca"]).await;
    assert_eq!(
        place.certificate("*.old.example,a.old.example").await,
        first
    );
    assert_refused();
    kubectl(&["delete", "secret", "pubsub-tls"]).await;
    let second = place.certificate("new.example").await;
    assert!(accepts(&second, &second, "new.example"));
    // Simulate a Helm rollback by restoring the first contents of the Secret `pubsub-tls`. The CA
    // certificate in that Secret, which clients trust, then differs from the newer CA in the Secret
    // `pubsub-tls-ca`.
    kubectl(&[
        "patch",
        "secret",
        "pubsub-tls",
        "-p",
        &json!({"data": first}).to_string(),
    ])
    .await;
    assert_refused();
}

#[tokio::test]
#[ignore = "needs an API server: make operator"]
async fn the_permission_to_upgrade_while_brokers_are_missing_expires() {
    let place = TestNamespace::new("expires").await;
    let upgrade =
        |value: &str| place.upgrade("pubsub", &format!("broker.upgradeWhileMissing={value}"));
    place
        .install("pubsub", "broker.upgradeWhileMissing=true")
        .await;
    assert!(
        upgrade("true").is_ok(),
        "a value that is left over does not block an ordinary upgrade"
    );
    let status = json!({"status": {"replicas": 3, "readyReplicas": 2}}).to_string();
    let patch = [
        "-n",
        "expires",
        "patch",
        "statefulset/pubsub-broker",
        "--subresource=status",
    ];
    place
        .server
        .kubectl(&[&patch[..], &["--type=merge", "-p", &status]].concat())
        .await
        .unwrap();
    // `broker.upgradeWhileMissing` permits one upgrade while a broker is not ready. The value
    // `true` works only once, and the installed release has already used it. A number works if it
    // is the upgrade's revision, which is always 1 under `helm template`.
    for expired in ["true", "false", "2"] {
        let said = upgrade(expired).err().unwrap_or_default();
        assert!(
            said.contains("set broker.upgradeWhileMissing=1 "),
            "{expired}: {said}"
        );
    }
    place
        .install("pubsub", "broker.upgradeWhileMissing=1")
        .await;
    assert!(
        upgrade("true").is_ok(),
        "the previous upgrade did not have true"
    );
}

#[tokio::test]
#[ignore = "needs an API server: make operator"]
async fn an_operator_that_leaves_namespaces_takes_its_finalizers_off_first() {
    let place = TestNamespace::new("leaves").await;
    // Renders an upgrade, and returns the namespaces in which its pre-upgrade Job would remove the
    // operator's finalizers. The result is text such as `a but b,c`, where `but` introduces any
    // excluded namespaces. It is `None` if there is no such Job.
    let released = |settings: &str| {
        let objects = place.upgrade("pubsub", settings).unwrap();
        let job = objects
            .iter()
            .find(|object| object.annotation("helm.sh/hook") == Some("pre-upgrade"))?;
        let env = job.pod().unwrap()["containers"][0]["env"]
            .as_array()
            .unwrap();
        let value =
            |name: &str| env.iter().find(|variable| variable["name"] == name)?["value"].as_str();
        let except = value("PUBSUB_EXCEPT")
            .map(|names| format!(" but {names}"))
            .unwrap_or_default();
        Some(format!("{}{except}", value("PUBSUB_WATCH").unwrap()))
    };
    assert_eq!(
        released("operator.watch=own"),
        None,
        "nothing is installed yet"
    );
    place.install("pubsub", "operator.watch={a,b}").await;
    for (settings, expected) in [
        ("operator.watch={b,a,c}", None),
        ("operator.watch=all", None),
        ("operator.watch={b,c}", Some("a but b,c")),
        ("operator.enabled=false", Some("a,b")),
    ] {
        assert_eq!(released(settings).as_deref(), expected, "{settings}");
    }
    place.install("pubsub", "operator.watch=all").await;
    assert_eq!(
        released("operator.watch=own").as_deref(),
        Some("all but leaves")
    );
}

#[tokio::test]
#[ignore = "needs an API server: make operator"]
async fn an_upgrade_stops_no_brokers_but_all_of_them() {
    let place = TestNamespace::new("scaled").await;
    let upgrade =
        |replicas: u32| place.upgrade("pubsub", &format!("broker.replicaCount={replicas}"));
    place.install("pubsub", "broker.replicaCount=3").await;
    let scale = async |replicas: &str| {
        place
            .server
            .kubectl(&[
                "-n",
                "scaled",
                "scale",
                "statefulset/pubsub-broker",
                replicas,
            ])
            .await
            .unwrap();
    };
    scale("--replicas=5").await;
    let said = upgrade(3).err().unwrap();
    assert!(
        said.contains("pubsub-broker has 5 brokers") && said.contains("cluster drain 5"),
        "{said}"
    );
    assert!(upgrade(5).is_ok() && upgrade(0).is_ok());
    scale("--replicas=3").await;
    assert!(upgrade(3).is_ok(), "they were emptied and stopped");
}

#[tokio::test]
#[ignore = "needs an API server: make operator"]
async fn an_upgrade_waits_for_brokers_that_are_missing_unless_it_brings_them_back() {
    let place = TestNamespace::new("missing").await;
    place.install("pubsub", "broker.replicaCount=3").await;
    let ready = async |replicas: u32| {
        let status = json!({"status": {"replicas": 3, "readyReplicas": replicas}}).to_string();
        let patch = [
            "-n",
            "missing",
            "patch",
            "statefulset/pubsub-broker",
            "--subresource=status",
        ];
        place
            .server
            .kubectl(&[&patch[..], &["--type=merge", "-p", &status]].concat())
            .await
            .unwrap();
    };
    ready(2).await;
    let said = place
        .upgrade("pubsub", "broker.log=debug")
        .err()
        .unwrap_or_default();
    assert!(
        said.contains("2 of the 3 brokers") && said.contains("broker.upgradeWhileMissing=true"),
        "{said}"
    );
    for settings in ["broker.upgradeWhileMissing=true", "broker.replicaCount=0"] {
        assert!(place.upgrade("pubsub", settings).is_ok(), "{settings}");
    }
    for whole in [3, 0] {
        ready(whole).await;
        assert!(
            place.upgrade("pubsub", "broker.log=debug").is_ok(),
            "{whole} are ready"
        );
    }
}

#[tokio::test]
#[ignore = "needs an API server: make operator"]
async fn volumes_that_can_not_be_changed_are_refused_with_the_way_to_change_them() {
    let place = TestNamespace::new("volumes").await;
    place
        .install(
            "pubsub",
            "persistence.size=10Gi,persistence.storageClass=fast",
        )
        .await;
    let upgrade =
        |more: &str| place.upgrade("pubsub", &format!("persistence.storageClass=fast{more}"));
    for same in ["", ",persistence.size=10240Mi"] {
        assert_eq!(upgrade(same).err(), None, "{same}");
    }
    for (changed, said) in [
        (",persistence.size=20Gi", r#"persistence.size is "20Gi""#),
        (
            ",persistence.storageClass=slow",
            r#"persistence.storageClass is "slow""#,
        ),
        (
            ",persistence.accessMode=ReadWriteOncePod",
            "persistence.accessMode is",
        ),
        (",persistence.annotations.a=b", "persistence.annotations is"),
        (
            ",persistence.enabled=false,persistence.acceptDataLoss=true",
            "persistence.enabled is false",
        ),
    ] {
        let refused = upgrade(changed).err().unwrap_or_default();
        assert!(
            refused.contains(said) && refused.contains("--cascade=orphan"),
            "{changed}: {refused}"
        );
    }
}

#[tokio::test]
#[ignore = "needs an API server: make operator"]
async fn secret_and_certificate_are_made_once_where_the_cluster_answers_and_finalizers_are_taken_off_at_the_end()
 {
    let place = TestNamespace::new("made").await;
    let made = || {
        let objects = place
            .upgrade("pubsub", "tls.enabled=true,sqs.enabled=true")
            .unwrap();
        let hook = objects
            .iter()
            .find(|object| object.annotation("helm.sh/hook") == Some("pre-delete"));
        assert!(hook.is_some_and(|hook| hook.kind() == "Job"));
        let secrets = objects
            .into_iter()
            .filter(|object| object.kind() == "Secret");
        secrets.map(|secret| secret.value).collect::<Vec<_>>()
    };
    let first = made();
    assert_eq!(
        first.len(),
        4,
        "cluster secret, SQS secret, certificate, CA"
    );
    for secret in &first {
        place
            .server
            .kubectl_with(&["apply", "-f", "-"], &secret.to_string())
            .await
            .unwrap();
    }
    for (again, first) in made().iter().zip(&first) {
        assert_eq!(again["data"], first["data"]);
    }
}

#[tokio::test]
#[ignore = "needs an API server: make operator"]
async fn a_deleted_cluster_secret_is_not_replaced_under_running_brokers() {
    let place = TestNamespace::new("lost-secret").await;
    let kubectl = async |line: &str| {
        let arguments = ["-n", place.namespace].into_iter().chain(line.split(' '));
        place
            .server
            .kubectl(&Vec::from_iter(arguments))
            .await
            .unwrap();
    };
    place.install("pubsub", "broker.log=info").await;
    kubectl("delete secret pubsub-cluster").await;
    assert!(place.upgrade("pubsub", "broker.log=info").is_ok());

    let status = json!({"status": {"replicas": 3, "readyReplicas": 3}});
    kubectl(&format!(
        "patch statefulset pubsub-broker --subresource=status --type=merge -p {status}"
    ))
    .await;
    let said = place.upgrade("pubsub", "broker.log=info").err().unwrap();
    assert!(said.contains("cluster-secret is missing"), "{said}");
}

#[tokio::test]
#[ignore = "needs an API server: make operator"]
async fn an_existing_cluster_secret_stays_in_the_release() {
    let place = TestNamespace::new("older").await;
    let create = "-n older create secret generic pubsub-cluster --from-literal=cluster-secret=old";
    let create: Vec<&str> = create.split(' ').collect();
    place.server.kubectl(&create).await.unwrap();

    let objects = place.upgrade("pubsub", "broker.log=info").unwrap();

    let secret = objects.iter().find(|object| object.kind() == "Secret");
    let secret = secret.unwrap();
    assert!(!secret.is_hook());
    assert_eq!(secret.value["data"]["cluster-secret"], "b2xk");
}

#[tokio::test]
#[ignore = "needs an API server: make operator"]
async fn every_pod_prefers_a_rotated_cluster_secret_to_the_generated_one() {
    let place = TestNamespace::new("rotated").await;
    let objects = place.upgrade("pubsub", "broker.log=info").unwrap();
    let generated = json!([{"secretRef": {"name": "pubsub-cluster"}}]);
    let key = json!({"name": "pubsub-cluster", "key": "cluster-secret-rotated", "optional": true});
    let expected = [
        json!({"name": "cluster-secret", "valueFrom": {"secretKeyRef": key}}),
        json!({"name": "PUBSUB_CLUSTER_SECRET", "value": "$(cluster-secret)"}),
    ];

    let workloads = objects::pods(&objects).filter(|(object, _)| !object.is_hook());
    let workloads: Vec<_> = workloads.collect();
    assert_eq!(workloads.len(), 3, "brokers, discovery, operator");
    for (object, pod) in workloads {
        let container = &pod["containers"][0];
        assert_eq!(container["envFrom"], generated, "{object}");
        // Kubernetes expands only the variables that are defined earlier.
        let mut pairs = container["env"].as_array().unwrap().windows(2);
        assert!(pairs.any(|pair| *pair == expected), "{object}");
    }
}

#[tokio::test]
#[ignore = "needs an API server: make operator"]
async fn a_release_whose_only_broker_was_stopped_starts_it_again() {
    let place = TestNamespace::new("stopped").await;
    for replicas in [1, 0] {
        place
            .install("pubsub", &format!("broker.replicaCount={replicas}"))
            .await;
    }
    assert!(place.upgrade("pubsub", "broker.replicaCount=1").is_ok());
}

#[tokio::test]
#[ignore = "needs an API server: make operator"]
async fn an_upgrade_adds_no_voters_without_brokers_for_them() {
    let place = TestNamespace::new("five-voters").await;
    place.install("pubsub", "broker.replicaCount=3").await;

    let refused = place.upgrade("pubsub", "broker.founders=5");
    let said = refused.err().unwrap_or_default();
    assert!(said.contains("can never be lowered again"), "{said}");
    let both = "broker.founders=5,broker.replicaCount=5";
    assert_eq!(place.upgrade("pubsub", both).err(), None);
}

#[tokio::test]
#[ignore = "needs an API server: make operator"]
async fn two_operators_do_not_look_after_the_same_topics() {
    let place = TestNamespace::new("shared").await;
    place.install("pubsub", "operator.watch={shared,a}").await;
    assert!(
        place.upgrade("pubsub", "operator.watch=own").is_ok(),
        "it is the same operator"
    );
    for overlap in [
        "operator.watch=own",
        "operator.watch=all",
        "operator.watch={b,a}",
    ] {
        let said = place.upgrade("other", overlap).err().unwrap_or_default();
        assert!(
            said.contains("overlaps with the namespaces that pubsub-operator watches"),
            "{overlap}: {said}"
        );
    }
    for apart in ["operator.watch={b}", "operator.enabled=false"] {
        assert!(place.upgrade("other", apart).is_ok(), "{apart}");
    }
}

#[tokio::test]
#[ignore = "needs an API server: make operator"]
async fn only_one_release_enables_tenancy() {
    let first = TestNamespace::new("tenancy-first").await;
    let second = TestNamespace::new("tenancy-second").await;
    first.install("pubsub", "tenancy.enabled=true").await;
    assert!(
        first.upgrade("pubsub", "tenancy.enabled=true").is_ok(),
        "it is the same operator"
    );
    let said = second
        .upgrade("pubsub", "tenancy.enabled=true")
        .err()
        .unwrap_or_default();
    assert!(
        said.contains("tenancy-first/pubsub-operator already serves the Tenants"),
        "{said}"
    );
}
