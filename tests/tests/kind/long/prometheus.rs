//! Tests in which a real Prometheus server scrapes a release. The server's configuration is
//! generated from the chart's ServiceMonitors and PrometheusRule.

use crate::{NAMESPACE_END_MAX, OTHER_NAMESPACE, release, topic};
use anyhow::ensure;
use pubsub_tests::brokers::Brokers;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::http::{Content, Http};
use pubsub_tests::kind::objects::Namespace;
use pubsub_tests::kind::release::{ROLL_DEADLINE, Release};
use pubsub_tests::kind::{Call, checkout, job, kubectl};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const IMAGE: &str = "pubsub-prometheus:test";
const SETTINGS: &str = "crds.install=false,metrics.serviceMonitor.enabled=true,metrics.serviceMonitor.interval=2s,\
                        metrics.prometheusRule.enabled=true";
const DEADLINE: Duration = Duration::from_secs(120);
/// Metrics that are absent in this test, because they have series only after a fault, with TLS, or
/// during a Kafka transaction.
const ABSENT_HERE: &[&str] = &[
    "pubsub_alarms_total",
    "pubsub_broker_fault",
    "pubsub_replica_losses_total",
    "pubsub_operator_errors_total",
    "pubsub_certificate_expiring",
    "pubsub_last_stable_offset",
];

/// An alert that the test ignores. The volumes of a kind cluster are on the test machine's disk, so
/// this alert fires whenever that disk is nearly full.
const MACHINE_ALERT: &str = "PubsubVolumeNearlyFull";

/// Defines the Prometheus Operator's CRDs, so that the API server can store ServiceMonitors and
/// PrometheusRules. That operator does not run. The test translates these objects into a Prometheus
/// configuration itself.
async fn define_resources() {
    for kind in ["ServiceMonitor", "PrometheusRule"] {
        let plural = format!("{}s", kind.to_lowercase());
        let name = format!("{plural}.monitoring.coreos.com");
        let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
        let definition = json!({
            "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": name},
            "spec": {
                "group": "monitoring.coreos.com", "scope": "Namespaced", "names": {"kind": kind, "plural": plural},
                "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
            },
        });
        kubectl(["apply", "-f", "-"])
            .with_input(definition.to_string())
            .run()
            .await
            .unwrap();
        Namespace::named("default")
            .wait(&format!("crd/{name}"), "condition=Established", DEADLINE)
            .await;
    }
}

/// Translates a ServiceMonitor into a scrape job with the Prometheus Operator's default target
/// labels.
fn scrape_job(monitor: &Value) -> Value {
    let (spec, endpoint) = (&monitor["spec"], &monitor["spec"]["endpoints"][0]);
    let fields = |object: &Value| {
        object
            .as_object()
            .unwrap()
            .keys()
            .cloned()
            .collect::<BTreeSet<_>>()
    };
    let translated = |names: [&str; 3]| BTreeSet::from(names.map(str::to_owned));
    assert_eq!(
        fields(spec),
        translated(["endpoints", "namespaceSelector", "selector"])
    );
    assert_eq!(fields(endpoint), translated(["interval", "path", "port"]));
    let keep = |source: &str, value: &Value| json!({"action": "keep", "source_labels": [format!("__meta_kubernetes_{source}")], "regex": value});
    let selector = spec["selector"]["matchLabels"].as_object().unwrap().iter();
    let mut relabelings: Vec<Value> = selector
        .map(|(name, value)| {
            keep(
                &format!("service_label_{}", name.replace(['.', '/', '-'], "_")),
                value,
            )
        })
        .collect();
    relabelings.push(keep("endpoint_port_name", &endpoint["port"]));
    for (source, target) in [
        ("namespace", "namespace"),
        ("service_name", "service"),
        ("service_name", "job"),
        ("pod_name", "pod"),
        ("pod_container_name", "container"),
        ("endpoint_port_name", "endpoint"),
    ] {
        relabelings
            .push(json!({"source_labels": [format!("__meta_kubernetes_{source}")], "target_label": target}));
    }
    json!({
        "job_name": monitor["metadata"]["name"], "metrics_path": endpoint["path"], "scrape_interval": endpoint["interval"],
        "kubernetes_sd_configs": [{"role": "endpoints", "namespaces": {"names": spec["namespaceSelector"]["matchNames"]}}],
        "relabel_configs": relabelings,
    })
}

/// Starts Prometheus to scrape the Helm release under test, and returns the URL of the Prometheus
/// API.
async fn start_prometheus(release: &Release, rules: &Value) -> String {
    let namespace = &release.namespace;
    let jobs: Value = namespace
        .list("servicemonitors", "")
        .await
        .unwrap()
        .iter()
        .map(scrape_job)
        .collect();
    let config = json!({"global": {"evaluation_interval": "2s"}, "rule_files": ["rules.json"], "scrape_configs": jobs});
    let arguments = [
        "--config.file=/config/prometheus.json",
        "--storage.tsdb.path=/data",
    ];
    let mut pod = job::pod("prometheus", "/bin/prometheus", &arguments, &[]);
    pod["metadata"]["labels"] = json!({"app": "prometheus"});
    let spec = &mut pod["spec"];
    spec["serviceAccountName"] = "prometheus".into();
    spec["securityContext"]["runAsUser"] = 1_000.into();
    spec["volumes"] = json!([{"name": "config", "configMap": {"name": "prometheus"}}, {"name": "data", "emptyDir": {}}]);
    spec["containers"][0]["image"] = IMAGE.into();
    spec["containers"][0]["volumeMounts"] =
        json!([{"name": "config", "mountPath": "/config"}, {"name": "data", "mountPath": "/data"}]);
    let metadata = json!({"name": "prometheus"});
    let rbac = "rbac.authorization.k8s.io/v1";
    let items = json!([
        {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": metadata},
        {"apiVersion": rbac, "kind": "Role", "metadata": metadata,
         "rules": [{"apiGroups": [""], "resources": ["endpoints", "services", "pods"], "verbs": ["list", "watch"]}]},
        {"apiVersion": rbac, "kind": "RoleBinding", "metadata": metadata,
         "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": "prometheus"},
         "subjects": [{"kind": "ServiceAccount", "name": "prometheus", "namespace": namespace.name}]},
        {"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata,
         "data": {"prometheus.json": config.to_string(), "rules.json": rules.to_string()}},
        {"apiVersion": "v1", "kind": "Service", "metadata": metadata,
         "spec": {"type": "NodePort", "selector": {"app": "prometheus"}, "ports": [{"port": 9090}]}},
        pod,
    ]);
    namespace
        .apply(&json!({"apiVersion": "v1", "kind": "List", "items": items}))
        .await
        .unwrap();
    let service = namespace.get("service/prometheus").await.unwrap();
    format!(
        "http://{}:{}/api/v1",
        release.host(),
        service["spec"]["ports"][0]["nodePort"]
    )
}

async fn ask(api: &str, path: &str, parameters: &[(&str, &str)]) -> anyhow::Result<Value> {
    let url = reqwest::Url::parse_with_params(&format!("{api}/{path}"), parameters)?;
    let response = Http::new().get(url.as_str()).await?;
    ensure!(response.status == 200, "{parameters:?}: {response}");
    Ok(response.json()["data"].take())
}

async fn query(api: &str, expression: &str) -> anyhow::Result<Vec<Value>> {
    Ok(ask(api, "query", &[("query", expression)]).await?["result"]
        .as_array()
        .cloned()
        .unwrap_or_default())
}

/// Generates activity, so that the metrics of topics, groups, queues and tenants have series.
async fn use_cluster(release: &Arc<Release>) {
    let (_, topic) = topic(release, "scraped").await;
    topic.publish_many(1, [json!(1), json!(2)]).await;
    topic
        .subscribe(1, "readers", "reader")
        .await
        .unwrap()
        .expect(200);
    topic
        .commit(1, "readers", "reader", 0)
        .await
        .unwrap()
        .expect(200);
    let url = format!("{}/groups/workers", release.url(1));
    let queue = json!({"topic": topic.name});
    Http::new()
        .send("PATCH", &url, Content::json(queue.to_string()))
        .await
        .unwrap()
        .expect(200);
    let tenant = json!({"quotas": {"stored_bytes": 1 << 30, "partitions": 10, "publish_bytes_per_second": 1 << 20}});
    let url = format!("{}/admin/tenants/shop", release.url(1));
    let response = Http::new()
        .send("PUT", &url, Content::json(tenant.to_string()))
        .await
        .unwrap();
    assert!(response.status < 300, "{response}");
    let anonymous = Content::default().with("authorization", "");
    let url = format!("{}/metrics", release.url(1));
    Http::new()
        .send("GET", &url, anonymous)
        .await
        .unwrap()
        .expect_problem(401, "UNAUTHENTICATED");
}

/// Returns the expressions of all alerts and panels, with the dashboard's variables set.
fn expressions(rules: &Value) -> Vec<String> {
    let dashboard =
        std::fs::read_to_string(checkout("charts/pubsub/dashboards/pubsub.json")).unwrap();
    let dashboard = dashboard
        .replace("$namespace", OTHER_NAMESPACE)
        .replace("$__rate_interval", "1m");
    let dashboard: Value = serde_json::from_str(&dashboard).unwrap();
    let panels = dashboard["panels"].as_array().unwrap().iter();
    let targets = panels.flat_map(|panel| panel["targets"].as_array().unwrap());
    let all = rules["groups"][0]["rules"]
        .as_array()
        .unwrap()
        .iter()
        .chain(targets);
    all.map(|item| item["expr"].as_str().unwrap().to_owned())
        .collect()
}

/// Returns the series selectors in a PromQL expression, with two changes. `!=` becomes `=`, so that
/// the selector matches the series of a healthy cluster. Each selector also requires every label in
/// the expression's `by` and `on` clauses, except those that `label_replace` adds. The right side
/// of `and on` only filters, so it needs no label of a `by` clause.
fn selectors(expression: &str) -> Vec<String> {
    let required_by = |word: &str| -> String {
        let lists = expression.split(word).skip(1);
        let labels = lists.flat_map(|rest| rest.split(')').next().unwrap().split(", "));
        labels
            .filter(|label| !expression.contains(&format!(r#", "{label}", "#)))
            .map(|label| format!(r#"{label}!="", "#))
            .collect()
    };
    let selector = |(start, _)| {
        let mut required = required_by(" on (");
        let before: &str = &expression[..start];
        if !before.contains(" and on (") {
            required += &required_by(" by (");
        }

        let rest: &str = &expression[start..];
        let (name, rest) = rest.split_at(
            rest.find(|c: char| !c.is_ascii_alphanumeric() && c != '_')
                .unwrap_or(rest.len()),
        );
        let matchers = rest
            .strip_prefix('{')
            .map_or("", |rest| rest.split('}').next().unwrap());
        (!ABSENT_HERE.contains(&name))
            .then(|| format!("{name}{{{required}{}}}", matchers.replace("!=", "=")))
    };
    expression
        .match_indices("pubsub_")
        .chain(expression.match_indices("up{"))
        .filter_map(selector)
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a kind cluster: make kind-test"]
async fn prometheus_finds_every_target_and_metric_and_raises_no_alert() {
    let _held = release().await;
    let program = Call::of(&checkout("scripts/prometheus.sh"), ["prometheus"])
        .within(ROLL_DEADLINE)
        .run()
        .await
        .unwrap();
    Call::of(
        &checkout("tests/kind/tool-image.sh"),
        [IMAGE, program.trim()],
    )
    .within(ROLL_DEADLINE)
    .run()
    .await
    .unwrap();
    define_resources().await;
    let release = Release::install(OTHER_NAMESPACE, &["--set", SETTINGS]).await;
    let rules = release
        .namespace
        .get("prometheusrule/pubsub")
        .await
        .unwrap()["spec"]
        .take();
    let api = start_prometheus(&release, &rules).await;
    use_cluster(&release).await;
    eventually("all targets are up", DEADLINE, async || {
        let up = query(&api, "up").await?;
        let mut jobs: Vec<_> = up
            .iter()
            .filter_map(|series| series["metric"]["job"].as_str())
            .collect();
        jobs.sort_unstable();
        ensure!(
            jobs == [
                "pubsub-broker",
                "pubsub-broker",
                "pubsub-broker",
                "pubsub-discovery",
                "pubsub-operator"
            ],
            "{jobs:?}"
        );
        ensure!(up.iter().all(|series| series["value"][1] == "1"), "{up:?}");
        Ok(())
    })
    .await;
    let expressions = expressions(&rules);
    let selectors: BTreeSet<String> = expressions
        .iter()
        .flat_map(|expression| selectors(expression))
        // Only a standby cluster has these series.
        .filter(|selector| !selector.contains("pubsub_mirror_"))
        .collect();
    assert!(selectors.len() > 40, "{selectors:?}");
    eventually("every selector has series", DEADLINE, async || {
        let mut missing = Vec::new();
        for selector in &selectors {
            if query(&api, selector).await?.is_empty() {
                missing.push(selector);
            }
        }
        ensure!(missing.is_empty(), "{missing:#?}");
        Ok(())
    })
    .await;
    for expression in &expressions {
        query(&api, expression).await.unwrap();
    }
    // Wait until no alert is pending or firing. This takes a while, because the alerts about absent
    // series are pending until Prometheus has completed its first scrape.
    eventually(
        "every rule is evaluated, and none is pending",
        DEADLINE,
        async || {
            let loaded = ask(&api, "rules", &[]).await?;
            let loaded = loaded["groups"][0]["rules"].as_array().unwrap();
            ensure!(loaded.len() == rules["groups"][0]["rules"].as_array().unwrap().len());
            let is_raised =
                |rule: &Value| rule["state"] != "inactive" && rule["name"] != MACHINE_ALERT;
            let active: Vec<_> = loaded
                .iter()
                .filter(|rule| rule["health"] != "ok" || is_raised(rule))
                .collect();
            ensure!(active.is_empty(), "{active:?}");
            Ok(())
        },
    )
    .await;
    let fired = format!(
        r#"count_over_time(ALERTS{{alertstate="firing", alertname!="{MACHINE_ALERT}"}}[1h])"#
    );
    assert_eq!(query(&api, &fired).await.unwrap(), [Value::Null; 0]);
    release
        .namespace
        .call(["delete", "topics.pubsub.dev", "--all"])
        .run()
        .await
        .unwrap();
    release.uninstall().await;
    release.namespace.delete(2 * NAMESPACE_END_MAX).await;
}
