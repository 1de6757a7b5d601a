//! Tests of the Helm chart and the manifests generated from it: what they render, which values they
//! reject, and that they have no dangling references.
//!
//! `UPDATE_GOLDEN=1 cargo test -p pubsub-tests --test chart` regenerates the golden files. Review
//! the diff afterwards.
#![allow(clippy::unwrap_used)]

#[path = "chart/alerts.rs"]
mod alerts;
#[path = "chart/auth.rs"]
mod auth;
#[path = "chart/backup.rs"]
mod backup;
#[path = "chart/defaults.rs"]
mod defaults;
#[path = "chart/helm.rs"]
mod helm;
#[path = "chart/installed.rs"]
mod installed;
#[path = "chart/mirror.rs"]
mod mirror;
#[path = "chart/network.rs"]
mod network;
#[path = "chart/objects.rs"]
mod objects;
#[path = "chart/placement.rs"]
mod placement;
#[path = "chart/rollout.rs"]
mod rollout;
#[path = "chart/values.rs"]
mod values;

use helm::{NAMESPACE, refused, render, root, variants};
use objects::{Object, pods};
use pubsub_tests::apiserver::ApiServer;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

/// Renders the chart with each test values file. Returns each file's name with the rendered
/// objects.
fn rendered() -> Vec<(String, Vec<Object>)> {
    variants()
        .into_iter()
        .map(|(name, file)| (name, objects::parse(&render(&["-f", &file]))))
        .collect()
}

/// Returns a source file of a program.
fn source_of(program: &str, file: &str) -> String {
    let path = root().join(program).join("src").join(file);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn assert_none(complaints: Vec<String>, rule: &str) {
    assert!(
        complaints.is_empty(),
        "{rule}\n  {}",
        complaints.join("\n  ")
    );
}

#[test]
fn every_variant_renders_as_it_is_kept() {
    let update = std::env::var_os("UPDATE_GOLDEN").is_some();
    let mut complaints = Vec::new();
    for (name, file) in variants() {
        // Leave the CRDs out of the golden files. The Topic CRD is long, does not depend on the
        // values, and has its own test.
        let args: [&str; 4] = ["-f", &file, "--set", "crds.install=false"];
        let text = render(&args);
        let kept = root().join(format!("tests/golden/chart/{name}.yaml"));
        if update {
            fs::write(&kept, &text).unwrap();
        }
        let before = fs::read_to_string(&kept).unwrap_or_default();
        if let Some((number, (now, then))) = text
            .lines()
            .zip(before.lines())
            .enumerate()
            .find(|(_, (now, then))| now != then)
        {
            complaints.push(format!(
                "{name}, line {}: {now:?}, kept is {then:?}",
                number + 1
            ));
        } else if text != before {
            complaints.push(format!(
                "{name}: {} lines, kept are {}",
                text.lines().count(),
                before.lines().count()
            ));
        }
    }
    assert_none(
        complaints,
        "UPDATE_GOLDEN=1 writes them anew; read the difference",
    );
}

#[test]
fn a_render_has_no_empty_lines_and_no_values_that_are_missing() {
    let mut complaints = Vec::new();
    for (name, file) in variants() {
        let text = render(&["-f", &file]);
        let odd = |line: &&str| {
            line.ends_with(' ')
                || line.is_empty()
                || line.contains("<no value>")
                || line.contains("map[")
        };
        complaints.extend(
            text.lines()
                .filter(odd)
                .map(|line| format!("{name}: {line:?}")),
        );
    }
    assert_none(complaints, "a template left something behind");
}

#[test]
fn what_can_not_be_right_is_refused_with_a_sentence_that_helps() {
    let cases = [
        (
            "broker.replicas=5",
            "at '/broker': additional properties 'replicas' not allowed",
        ),
        (
            "brokers.replicaCount=5",
            "additional properties 'brokers' not allowed",
        ),
        (
            "broker.replicaCount=two",
            "at '/broker/replicaCount': got string, want integer",
        ),
        (
            "broker.replicaCount=-1",
            "at '/broker/replicaCount': minimum: got -1, want 0",
        ),
        (
            "broker.timeoutScale=0",
            "at '/broker/timeoutScale': minimum: got 0, want 1",
        ),
        (
            "broker.service.type=Ingress",
            "at '/broker/service/type': value must be one of 'ClusterIP', 'NodePort', 'LoadBalancer'",
        ),
        (
            "persistence.size=big",
            "at '/persistence/size': 'big' does not match pattern",
        ),
        (
            "persistence.accessMode=ReadWriteMany",
            "value must be one of 'ReadWriteOnce', 'ReadWriteOncePod'",
        ),
        (
            "operator.watch=most",
            "at '/operator/watch': 'most' does not match pattern '^(own|all)$'",
        ),
        (
            "operator.deletion.deadline=soon",
            "at '/operator/deletion/deadline': 'soon' does not match pattern",
        ),
        (
            "podSecurity.runAsUser=0",
            "at '/podSecurity/runAsUser': minimum: got 0, want 1",
        ),
        (
            "image.pullPolicy=Sometimes",
            "value must be one of 'IfNotPresent', 'Always', 'Never'",
        ),
        (
            "topics[0].partitions=3",
            "at '/topics/0': missing property 'name'",
        ),
        (
            "tls.enabled=true",
            "Set tls.issuerRef or tls.existingSecret",
        ),
        ("tls.only=true", "no client could connect"),
        (
            "persistence.enabled=false",
            "Set persistence.acceptDataLoss=true to accept that",
        ),
        (
            "broker.founders=5",
            "lower broker.founders or raise broker.replicaCount",
        ),
        (
            "broker.terminationGracePeriodSeconds=10,broker.preStopSleepSeconds=9",
            "increase the grace period",
        ),
        (
            "operator.enabled=false,topics[0].name=a",
            "these topics would never be created",
        ),
        (
            "operator.watch={team-a},topics[0].name=a",
            "operator.watch does not include the release namespace",
        ),
        (
            "auth.mode=always",
            "at '/auth/mode': value must be one of 'auto', 'off', 'warn', 'on'",
        ),
        (
            "auth.admins[0]=deployer",
            "at '/auth/admins/0': 'deployer' does not match pattern",
        ),
        (
            "metrics.prometheusRule.enabled=true",
            "set metrics.serviceMonitor.enabled=true too",
        ),
        (
            "broker.resources.limits.memory=lots",
            "such as 512Mi or 2Gi for memory",
        ),
        (
            "discovery.resources.requests.cpu=-1",
            "discovery.resources.requests.cpu is -1, which is not a valid quantity",
        ),
        (
            "broker.resources.requests.memory=2Gi",
            "above its limit of 1Gi: raise broker.resources.limits.memory",
        ),
        (
            "auth.existingSecret=",
            "kubectl -n pubsub create secret generic pubsub-cluster --from-literal=cluster-secret=\"$(openssl",
        ),
        (
            "topics[0].name=a,topics[0].spec.replicationFactor=2,topics[0].spec.minInSyncReplicas=3",
            "a has minInSyncReplicas 3 above its replicationFactor 2",
        ),
    ];
    let wrong = |(setting, expected): &(&str, &str)| {
        let said = refused(&["--set", setting]);
        (!said.contains(expected))
            .then(|| format!("{setting}: expected {expected:?}, helm said {said}"))
    };
    assert_none(
        cases.iter().filter_map(wrong).collect(),
        "these settings must be refused, and why must be said",
    );
}

#[test]
fn invalid_variables_ranges_and_ingresses_are_refused() {
    for (setting, expected) in [
        (
            "broker.extraEnv[0].name=PUBSUB_AUTH",
            "broker.extraEnv sets PUBSUB_AUTH, which is already set",
        ),
        (
            "discovery.extraEnv[0].name=PUBSUB_LOG",
            "discovery.extraEnv sets PUBSUB_LOG",
        ),
        (
            "operator.extraEnv[0].name=A,operator.extraEnv[1].name=A",
            "operator.extraEnv sets A",
        ),
        (
            "broker.extraEnv[0].name=A,broker.extraEnv[0].value=1",
            "got number, want string",
        ),
        (
            "broker.service.loadBalancerSourceRanges={192.0.2.1}",
            "'192.0.2.1' does not match pattern",
        ),
        ("ingress.enabled=true", "ingress.hosts is empty"),
        (
            "broker.replaceStrandedVolumesAfter=15m",
            "set broker.managed=true too",
        ),
        (
            "ingress.hosts={https://a.example}",
            "does not match pattern",
        ),
    ] {
        let said = refused(&["--set", setting]);
        assert!(said.contains(expected), "{setting}: {said}");
    }
}

#[test]
fn extra_variables_follow_those_of_the_chart() {
    let extra = [
        json!({"name": "A", "value": "$(PUBSUB_LOG)"}),
        json!({"name": "B", "valueFrom": {"secretKeyRef": {"name": "own", "key": "b"}}}),
    ];
    for component in ["broker", "discovery", "operator"] {
        let setting = format!("{component}.extraEnv={}", json!(extra));
        let objects = objects::parse(&render(&["--set-json", &setting, "--no-hooks"]));
        for (object, pod) in pods(&objects) {
            let env = pod["containers"][0]["env"].as_array().unwrap();
            assert_eq!(
                env.ends_with(&extra),
                object.name().ends_with(component),
                "{component}: {object}"
            );
        }
    }
}

#[test]
fn amounts_may_be_written_as_kubernetes_reads_them() {
    for (name, amount) in [
        ("memory", "1.5Gi"),
        ("memory", "2000000000"),
        ("cpu", "0.5"),
        ("cpu", "1500m"),
    ] {
        let limit = format!("broker.resources.limits.{name}={amount}");
        render(&["--set", &limit]);
        render(&["--set-string", &limit]);
    }
    render(&[
        "--set",
        "broker.resources.limits=null,operator.resources=null",
    ]);
}

#[test]
fn what_is_applied_without_helm_runs_nothing_that_belongs_to_its_end() {
    for (name, objects) in rendered() {
        let jobs: Vec<_> = objects
            .iter()
            .filter(|object| object.kind() == "Job")
            .collect();
        assert!(
            jobs.is_empty(),
            "{name}: it would take the finalizers off: {}",
            jobs[0]
        );
    }
}

#[test]
fn a_pod_is_stopped_by_a_command_that_is_there_and_within_its_time() {
    let help =
        fs::read_to_string(root().join("tests/golden/help/pubsub-cluster-leave.txt")).unwrap();
    for (settings, expected) in [
        ("broker.log=info", "--linger=3 --within=77"),
        (
            "broker.terminationGracePeriodSeconds=60,broker.preStopSleepSeconds=0",
            "--linger=0 --within=47",
        ),
        (
            "broker.terminationGracePeriodSeconds=10",
            "--linger=3 --within=3",
        ),
    ] {
        let objects = objects::parse(&render(&["--set", settings]));
        let brokers = objects
            .iter()
            .find(|object| object.kind() == "StatefulSet")
            .unwrap()
            .pod()
            .unwrap();
        let command = &brokers["containers"][0]["lifecycle"]["preStop"]["exec"]["command"];
        let words: Vec<&str> = command
            .as_array()
            .unwrap()
            .iter()
            .map(|word| word.as_str().unwrap())
            .collect();
        assert_eq!(words[..3], ["/pubsub", "cluster", "leave"]);
        assert!(words.join(" ").ends_with(expected), "{settings}: {words:?}");
        for flag in words[3..]
            .iter()
            .map(|word| word.split('=').next().unwrap())
        {
            assert!(help.contains(flag), "{flag}");
        }
    }
}

#[test]
fn logs_of_the_charts_test_can_be_read_after_it() {
    for (name, objects) in rendered() {
        let hooks: Vec<_> = objects
            .iter()
            .filter(|object| object.annotation("helm.sh/hook") == Some("test"))
            .collect();
        let pods: Vec<_> = hooks
            .iter()
            .filter(|object| object.kind() == "Pod")
            .collect();
        for hook in &hooks {
            assert!(
                pods.iter().any(|pod| pod.name() == hook.name()),
                "{name}: helm wants a pod {hook}"
            );
        }
        for pod in pods {
            let policy = pod.annotation("helm.sh/hook-delete-policy");
            assert_eq!(
                policy,
                Some("before-hook-creation"),
                "{name}: {pod} is gone before its log is read"
            );
        }
    }
}

#[test]
fn no_label_is_given_twice() {
    // Set common labels whose keys are already used elsewhere in the chart. The ServiceMonitors set
    // `release`, and the chart sets the other two keys among its standard labels.
    let common = r"commonLabels.release=a,commonLabels.app\.kubernetes\.io/part-of=b,commonLabels.helm\.sh/chart=c";
    let everything = root().join("charts/pubsub/ci/everything-values.yaml");
    let text = render(&["-f", everything.to_str().unwrap(), "--set", common]);
    for document in serde_yaml::Deserializer::from_str(&text) {
        // Parse into a YAML value, because that fails on duplicate keys. Parsing into a JSON value
        // would silently accept them.
        let object = serde_yaml::Value::deserialize(document).unwrap();
        let Some(labels) = object
            .get("metadata")
            .and_then(|metadata| metadata.get("labels"))
        else {
            continue;
        };
        assert_eq!(labels["app.kubernetes.io/part-of"], "pubsub", "{object:?}");
    }
}

#[test]
fn the_charts_test_makes_its_topic_itself_where_no_operator_looks() {
    for (settings, by_operator) in [
        ("operator.watch=own", true),
        ("operator.watch=all", true),
        ("operator.watch={team-a,pubsub}", true),
        ("operator.watch={team-a}", false),
        ("operator.enabled=false", false),
    ] {
        let objects = objects::parse(&render(&["--set", settings]));
        let is_pod =
            |object: &&Object| object.name() == "pubsub-test-topic" && object.kind() == "Pod";
        let pod = objects.iter().find(is_pod).unwrap().pod().unwrap();
        let verb = if by_operator { "describe" } else { "create" };
        assert_eq!(pod["containers"][0]["args"][1], verb, "{settings}");
        assert_eq!(
            objects.iter().any(|object| object.kind() == "Topic"),
            by_operator,
            "{settings}"
        );
    }
}

#[test]
fn a_node_drain_finds_no_local_data() {
    for (name, objects) in rendered() {
        for (object, pod) in pods(&objects) {
            let volumes = pod["volumes"].as_array().into_iter().flatten();
            for volume in volumes.filter(|volume| volume.get("emptyDir").is_some()) {
                assert_eq!(volume["name"], "data", "{name}: {object}");
            }
        }
    }
}

#[test]
fn the_charts_test_runs_where_discovery_may() {
    let everything = root().join("charts/pubsub/ci/everything-values.yaml");
    let objects = objects::parse(&render(&["-f", everything.to_str().unwrap()]));
    let discovery = objects
        .iter()
        .find(|object| object.name() == "events-discovery" && object.pod().is_some());
    let discovery = discovery.unwrap().pod().unwrap();
    let tests: Vec<_> = pods(&objects)
        .filter(|(object, _)| object.kind() == "Pod")
        .collect();
    assert_eq!(tests.len(), 4, "topic, publish, consume, check");
    for (object, pod) in tests {
        for key in ["nodeSelector", "tolerations"] {
            assert!(
                pod[key] == discovery[key] && !pod[key].is_null(),
                "{object}: {key} is {}",
                pod[key]
            );
        }
    }
}

#[test]
fn a_namespace_may_be_a_number() {
    let everything = root().join("charts/pubsub/ci/everything-values.yaml");
    let everything = ["-f", everything.to_str().unwrap(), "--namespace", "1234567"];
    for watch in [r#"operator.watch=["1234"]"#, r#"operator.watch="all""#] {
        let args: Vec<&str> = everything
            .into_iter()
            .chain(["--set-json", watch])
            .collect();
        for object in objects::parse(&render(&args)) {
            let at = |pointer: &str| object.value.pointer(pointer);
            let places = [
                "/metadata/namespace",
                "/subjects/0/namespace",
                "/spec/namespaceSelector/matchNames/0",
            ];
            for namespace in places.into_iter().filter_map(at) {
                assert!(
                    namespace.is_string(),
                    "{object}: Kubernetes refuses the number {namespace}"
                );
            }
        }
    }
}

#[test]
fn a_chart_that_this_one_is_a_part_of_may_switch_it() {
    // A parent chart can enable this chart with `condition: pubsub.enabled`. Helm then also passes
    // that value to this chart under the name `enabled`, so this chart's schema must accept it.
    assert_eq!(
        objects::parse(&render(&["--set", "enabled=true"])).len(),
        objects::parse(&render(&[])).len()
    );
}

#[test]
fn helm_finds_nothing_to_complain_about() {
    for (name, file) in variants() {
        let output = helm::helm(&[
            "lint",
            "charts/pubsub",
            "--strict",
            "--kube-version",
            helm::KUBERNETES,
            "-f",
            &file,
        ]);
        let said = String::from_utf8_lossy(&output.stdout);
        assert!(
            output.status.success() && !said.contains("[WARNING]"),
            "{name}: {said}"
        );
    }
}

#[test]
fn every_pod_meets_the_restricted_standard() {
    let mut complaints = Vec::new();
    for (name, objects) in rendered() {
        for object in &objects {
            if let Some(pod) = object.pod() {
                complaints.extend(
                    objects::breaches(pod)
                        .into_iter()
                        .map(|breach| format!("{name}: {object}: {breach}")),
                );
            }
        }
    }
    assert_none(
        complaints,
        "restricted Pod Security Standard, and a root file system that is only read",
    );
}

#[test]
fn only_what_talks_to_kubernetes_gets_a_token() {
    for (name, objects) in rendered() {
        for object in objects.iter().filter(|object| object.pod().is_some()) {
            let pod = object.pod().unwrap();
            let token = pod["automountServiceAccountToken"] != Value::Bool(false);
            let operator = pod["containers"][0]["command"][0] == "/pubsub-operator";
            assert_eq!(token, operator, "{name}: {object}");
            assert_eq!(
                pod["enableServiceLinks"],
                Value::Bool(false),
                "{name}: {object}"
            );
        }
    }
}

#[test]
fn selectors_find_the_pods_that_they_are_meant_for() {
    let mut complaints = Vec::new();
    for (name, objects) in rendered() {
        complaints.extend(
            objects::selectors_that_miss(&objects)
                .into_iter()
                .map(|miss| format!("{name}: {miss}")),
        );
    }
    assert_none(
        complaints,
        "labels and selectors come from the same template",
    );
}

#[test]
fn named_ports_accounts_secrets_and_services_exist() {
    let mut complaints = Vec::new();
    for (name, objects) in rendered() {
        complaints.extend(
            objects::dangling(&objects)
                .into_iter()
                .map(|miss| format!("{name}: {miss}")),
        );
    }
    assert_none(complaints, "these names lead nowhere");
}

#[test]
fn scaling_restarts_nobody() {
    let template = |count: &str| {
        let objects = objects::parse(&render(&["--set", &format!("broker.replicaCount={count}")]));
        pods(&objects)
            .filter(|(object, _)| !object.is_hook())
            .map(|(_, pod)| pod.clone())
            .collect::<Vec<_>>()
    };
    assert_eq!(template("3"), template("5"));
    assert_eq!(template("3").len(), 3, "brokers, discovery, operator");
}

#[test]
fn founders_are_as_many_as_there_are_brokers_but_three_at_most() {
    let founders = |settings: &str| {
        let objects = objects::parse(&render(&["--set", settings]));
        objects::env(&objects, "discovery", "GENESIS_VOTERS").unwrap()
    };
    for (settings, expected) in [
        ("broker.replicaCount=1", "1"),
        ("broker.replicaCount=2", "1,2"),
        ("broker.replicaCount=3", "1,2,3"),
        ("broker.replicaCount=7", "1,2,3"),
        ("broker.replicaCount=0", "1,2,3"),
        ("broker.replicaCount=7,broker.founders=5", "1,2,3,4,5"),
    ] {
        assert_eq!(founders(settings), expected, "{settings}");
    }
}

#[test]
fn brokers_know_themselves_and_discovery_by_full_names() {
    let objects = objects::parse(&render(&[]));
    let env = |component: &str, name: &str| objects::env(&objects, component, name).unwrap();
    let pod = format!("http://$(BROKER_NAME).pubsub-broker.{NAMESPACE}.svc.cluster.local");
    assert_eq!(env("broker", "BROKER_API_BASE"), format!("{pod}:8080"));
    assert_eq!(env("broker", "PEER_BASE"), format!("{pod}:5000"));
    assert_eq!(
        env("broker", "DISCOVERY_URL"),
        format!("http://pubsub-discovery.{NAMESPACE}.svc.cluster.local:9090")
    );
    assert_eq!(
        env("operator", "PUBSUB_BROKERS"),
        format!("http://pubsub.{NAMESPACE}.svc.cluster.local:8080")
    );
}

#[test]
fn pods_set_only_variables_that_their_program_reads() {
    let reads = |text: &str| -> BTreeSet<String> {
        text.split("env = \"")
            .skip(1)
            .filter_map(|rest| rest.split('"').next())
            .map(str::to_owned)
            .collect()
    };
    let mut complaints = Vec::new();
    for (name, objects) in rendered() {
        for (object, pod) in pods(&objects) {
            let command = pod["containers"][0]["command"][0].as_str().unwrap();
            let Some(program) = command.strip_prefix("/pubsub-") else {
                continue;
            };
            let known = reads(&source_of(program, "config.rs"));
            let set = pod["containers"][0]["env"]
                .as_array()
                .unwrap()
                .iter()
                .map(|env| env["name"].as_str().unwrap());
            // Three variables are valid although they are not in the program's configuration.
            // `PUBSUB_LOG` is read when logging starts, before the configuration is parsed.
            // `BROKER_API` is read by the CLI in the same pod, and `SQLITE_TMPDIR` by SQLite.
            let others = ["PUBSUB_LOG", "BROKER_API", "SQLITE_TMPDIR"];
            let variables = pod["containers"][0]["env"].to_string();
            let unknown = set
                .filter(|set| !others.contains(set) && !known.contains(*set))
                // Kubernetes reads those that another variable refers to.
                .filter(|set| !variables.contains(&format!("$({set})")));
            complaints.extend(unknown.map(|set| format!("{name}: {object}: {set}")));
        }
    }
    assert_none(complaints, "a setting that nobody reads does nothing");
}

#[test]
fn the_operator_may_do_what_it_needs_and_nothing_else() {
    let rules = |file: &str| {
        let file = root().join(format!("charts/pubsub/ci/{file}-values.yaml"));
        let objects = objects::parse(&render(&["-f", file.to_str().unwrap()]));
        let roles = objects
            .into_iter()
            .filter(|object| object.kind().ends_with("Role"));
        roles
            .map(|role| (format!("{role}"), role.value["rules"].to_string()))
            .collect::<Vec<_>>()
    };
    let own = rules("default");
    assert_eq!(own.len(), 3, "{own:?}");
    assert!(
        own.iter().all(|(role, _)| role.starts_with("Role ")),
        "{own:?}"
    );
    let all = rules("all-namespaces");
    assert_eq!(
        all.iter()
            .filter(|(role, _)| role.starts_with("ClusterRole "))
            .count(),
        1,
        "{all:?}"
    );
    let listed = rules("everything");
    assert_eq!(
        listed.len(),
        3,
        "two for its own namespace and one for those that are watched: {listed:?}"
    );
    for (role, rules) in own.iter().chain(&all).chain(&listed) {
        assert!(
            !rules.contains('*') && !rules.contains("secrets"),
            "{role}: {rules}"
        );
        assert!(
            !rules.contains("delete"),
            "the operator deletes no object: {role}: {rules}"
        );
    }
}

#[test]
fn dashboard_and_alerts_use_metrics_that_exist() {
    let files = [
        ("broker", "metrics.rs"),
        ("broker", "metrics/health.rs"),
        ("broker", "metrics/mirrors.rs"),
        ("broker", "metrics/pools.rs"),
        ("broker", "net/descriptors.rs"),
        ("broker", "http/ops.rs"),
        ("broker", "http/serve/requests.rs"),
        ("discovery", "metrics.rs"),
    ];
    let sources: String = files
        .into_iter()
        .map(|(program, file)| source_of(program, file))
        .collect();
    let operator = source_of("operator", "metrics.rs");
    let everything = root().join("charts/pubsub/ci/everything-values.yaml");
    let text = render(&["-f", everything.to_str().unwrap()]);
    let monitoring: String = objects::parse(&text)
        .into_iter()
        .filter(|object| object.kind() == "PrometheusRule" || object.name().ends_with("-dashboard"))
        .map(|object| object.value.to_string())
        .collect();
    let words = monitoring.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    let used: BTreeSet<&str> = words.filter(|word| word.starts_with("pubsub_")).collect();
    assert!(used.len() > 20, "{used:?}");
    let known = |name: &str| {
        let stem = ["_total", "_bucket"]
            .iter()
            .find_map(|end| name.strip_suffix(end))
            .unwrap_or(name);
        let short = stem.strip_prefix("pubsub_").unwrap();
        if let Some(short) = short.strip_prefix("operator_") {
            return operator.contains(&format!("\"{short}\""));
        }
        let bare = ["tenant_", "group_", "pool_", "mirror_"]
            .iter()
            .find_map(|prefix| short.strip_prefix(prefix));
        let quoted = [name, stem, short, bare.unwrap_or(short)].map(|name| format!("\"{name}\""));
        quoted.iter().any(|name| sources.contains(name))
            || sources.contains(&format!("# TYPE {name} "))
    };
    let missing = used
        .into_iter()
        .filter(|name| !known(name))
        .map(str::to_owned)
        .collect();
    assert_none(missing, "no program has these metrics");
}

#[test]
fn the_notes_have_lines_to_try_and_shout_what_is_off() {
    let notes = helm::notes(&[]);
    for line in [
        "kubectl -n pubsub port-forward service/pubsub 8080:8080",
        "token=\"Authorization: Bearer $(kubectl -n pubsub exec pubsub-broker-0 -- /pubsub token)\"",
        "curl -H \"$token\" -X POST 'http://127.0.0.1:8080/admin/topics?name=demo'",
        "http://127.0.0.1:8080/topics/demo/publish",
        "\"spec\": {\"partitions\": 3}}' \\\n    | kubectl -n pubsub apply -f -",
        "Authentication of clients   on",
        "TLS for clients             OFF (!)",
        "Encryption at rest          OFF (!)",
        "TLS between brokers         on",
    ] {
        assert!(notes.contains(line), "{line}\n{notes}");
    }
    let notes = helm::notes(&[
        "--set",
        "encryption.existingSecret=keys,networkPolicy.enabled=false,broker.replicaCount=1",
    ]);
    assert!(
        notes.contains("Encryption at rest          on       Keys: Secret keys"),
        "{notes}"
    );
    assert!(
        notes.contains("Network policies            OFF (!)")
            && notes.contains("NOT TOLERATED (!)"),
        "{notes}"
    );
    let notes = helm::notes(&["--set", "broker.replicaCount=3,broker.founders=1"]);
    assert!(
        notes.contains("NOT TOLERATED (!)  broker.founders is 1")
            && !notes.contains("Loss of a node"),
        "{notes}"
    );
    // The post-install notes suggest a `kubectl port-forward` command. Only root may listen on
    // local port 80, so the command must use another local port when the Service uses port 80.
    let notes = helm::notes(&["--set", "broker.service.port=80"]);
    assert!(
        notes.contains("service/pubsub 8080:80 ") && !notes.contains("127.0.0.1:80/"),
        "{notes}"
    );
    let notes = helm::notes(&["--set", "topics[0].name=orders"]);
    assert!(
        notes.contains("WARNING: the topics of this release were not created"),
        "{notes}"
    );
}

#[test]
fn topics_wait_for_their_definition_and_outlive_the_release() {
    let topics = |more: &[&str]| {
        let set = ["--set", "topics[0].name=orders,topics[0].spec.partitions=3"];
        let args: Vec<&str> = set.iter().chain(more).copied().collect();
        let objects = objects::parse(&render(&args));
        objects
            .into_iter()
            .filter(|object| object.kind() == "Topic" && !object.is_hook())
            .collect::<Vec<_>>()
    };
    // An installation knows the cluster's kinds, and `helm template` knows none.
    let builtin = "--api-versions=apps/v1/Deployment";
    assert_eq!(
        topics(&[builtin]).len(),
        0,
        "Helm would refuse the whole release"
    );
    for args in [
        &[builtin, "--api-versions=pubsub.dev/v1alpha1/Topic"][..],
        &[builtin, "--set", "crds.install=false"],
        &[],
    ] {
        let made = topics(args);
        assert_eq!(made.len(), 1, "{args:?}");
        assert_eq!(made[0].annotation("helm.sh/resource-policy"), Some("keep"));
        assert_eq!(made[0].value["spec"]["partitions"], 3);
    }
}

#[test]
fn what_helm_keeps_argo_cd_and_flux_keep_too() {
    let topics = "topics[0].name=kept,topics[1].name=scratch,topics[1].spec.deletionPolicy=Delete";
    let mut kept = objects::parse(&render(&[
        "--api-versions",
        "pubsub.dev/v1alpha1/Topic",
        "--set",
        topics,
    ]));
    kept.retain(|object| object.annotation("helm.sh/resource-policy") == Some("keep"));

    assert_eq!(kept.len(), 7, "five CRDs and two Topics");
    for object in &kept {
        assert_eq!(
            object.annotation("argocd.argoproj.io/sync-options"),
            Some("Prune=false,Delete=false"),
            "{object}"
        );
        assert_eq!(
            object.annotation("kustomize.toolkit.fluxcd.io/prune"),
            Some("disabled"),
            "{object}"
        );
    }
    let policies: Vec<_> = kept
        .iter()
        .filter_map(|object| object.value["spec"]["deletionPolicy"].as_str())
        .collect();
    assert_eq!(policies, ["Retain", "Delete"]);
}

#[test]
fn the_definition_of_topic_is_kept_and_the_same_everywhere() {
    let read = |path: &str| fs::read_to_string(root().join(path)).unwrap();
    assert_eq!(
        read("charts/pubsub/files/crd.yaml"),
        read("manifests/crd.yaml"),
        "scripts/manifests.sh copies it"
    );
    let objects = objects::parse(&render(&[]));
    let crd = objects
        .iter()
        .find(|object| object.kind() == "CustomResourceDefinition")
        .unwrap();
    assert_eq!(crd.annotation("helm.sh/resource-policy"), Some("keep"));
    let mut bare = crd.value.clone();
    bare["metadata"]
        .as_object_mut()
        .unwrap()
        .remove("annotations");
    let source = &objects::parse(&read("manifests/crd.yaml"))[0];
    assert_eq!(
        objects::with_plain_numbers(&bare["spec"]),
        objects::with_plain_numbers(&source.value["spec"])
    );
}

#[test]
fn the_manifests_are_what_the_chart_renders() {
    let fresh = tempfile::tempdir().unwrap();
    let script = root().join("scripts/manifests.sh");
    let output = Command::new(script).arg(fresh.path()).output().unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    let made = fs::read_to_string(fresh.path().join("pubsub.yaml")).unwrap();
    let kept = fs::read_to_string(root().join("manifests/pubsub.yaml")).unwrap();
    assert!(
        made == kept,
        "manifests/pubsub.yaml is old: run scripts/manifests.sh"
    );
    assert!(
        !objects::parse(&kept)
            .iter()
            .any(|object| object.kind() == "Secret"),
        "no secret in a repository"
    );
}

#[test]
fn the_values_of_an_older_chart_render_as_the_defaults_do() {
    // Simulate `helm upgrade --reuse-values` from an older chart, whose values lack these keys.
    let older = render(&[
        "--set-json",
        "tls=null,kafka=null,auth.mode=null,operator.adoptUnmanaged=null",
    ]);
    assert_eq!(older, render(&[]));
}

#[test]
fn the_readme_lists_the_settings_as_they_are() {
    let output = Command::new(root().join("scripts/chart-readme.sh"))
        .arg("--check")
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
}

#[test]
fn the_schema_knows_every_setting_and_no_other() {
    assert_none(
        values::differences(),
        "values.yaml and values.schema.json must name the same settings",
    );
    assert_none(values::open_objects(), "add additionalProperties: false");
}

/// Renders the chart with each test values file, and submits the objects to a Kubernetes API
/// server. Field validation and admission checks apply, as in a real installation.
#[tokio::test]
#[ignore = "needs an API server: make operator"]
async fn an_api_server_takes_every_variant() {
    let server = ApiServer::shared().await;
    let make = async |namespace: &str| {
        server
            .kubectl(&["create", "namespace", namespace])
            .await
            .unwrap();
    };
    make(NAMESPACE).await;
    make("team-a").await;
    make("team-b").await;
    let try_out = async |what: &str, object: &str| {
        let tried = ["apply", "--dry-run=server", "--validate=strict", "-f", "-"];
        server
            .kubectl_with(&tried, object)
            .await
            .unwrap_or_else(|error| panic!("{what}: {error:#}\n{object}"));
    };
    for (variant, objects) in rendered() {
        // The API server lacks the CRDs of the Prometheus operator and cert-manager, so skip their
        // objects.
        let foreign = ["monitoring.coreos.com/", "cert-manager.io/"];
        let known = objects.iter().filter(|object| {
            !foreign
                .iter()
                .any(|group| object.api_version().starts_with(group))
        });
        let list: Vec<&Value> = known.map(|object| &object.value).collect();
        assert!(!list.is_empty(), "{variant} renders nothing");
        try_out(
            &variant,
            &json!({"apiVersion": "v1", "kind": "List", "items": list}).to_string(),
        )
        .await;
    }
    for file in [
        "manifests/namespace.yaml",
        "manifests/pubsub.yaml",
        "manifests/samples/topic.yaml",
    ] {
        let text = fs::read_to_string(root().join(file)).unwrap();
        let namespaced = [
            "-n",
            NAMESPACE,
            "apply",
            "--dry-run=server",
            "--validate=strict",
            "-f",
            "-",
        ];
        server
            .kubectl_with(&namespaced, &text)
            .await
            .unwrap_or_else(|error| panic!("{file}: {error:#}"));
    }
}
