//! Installing and uninstalling the chart as users do.

use super::{NAMESPACE_END_MAX, OTHER_NAMESPACE, figure, release, topic};
use pubsub_tests::brokers::Brokers;
use pubsub_tests::cluster::ports;
use pubsub_tests::cluster::process::binary;
use pubsub_tests::kind::objects::Namespace;
use pubsub_tests::kind::release::{CRD, Release};
use pubsub_tests::kind::topics::TopicObject;
use pubsub_tests::kind::{Call, checkout, job, kubectl};
use serde_json::json;
use std::time::{Duration, Instant};

/// The Helm arguments for installing a second release. They disable the CRDs, because the shared
/// release already owns those.
const WITHOUT_CRD: &[&str] = &["--set", "crds.install=false"];
/// The maximum time from `helm install` with default values to a working cluster. It assumes that
/// the nodes already have the container image.
const INSTALL_MAX: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a kind cluster: make kind-test"]
async fn every_program_of_the_image_runs_where_pods_are_restricted() {
    let namespace = Namespace::fresh("pubsub-image").await;
    for (command, argument) in [
        ("/pubsub", "cluster"),
        ("/pubsub-broker", "BROKER_ID"),
        ("/pubsub-discovery", "DISCOVERY_PORT"),
    ] {
        let help = job::run(&namespace, command, &["--help"], &[]).await;
        assert!(help.contains(argument), "{command}: {help}");
    }
    namespace.delete(NAMESPACE_END_MAX).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a kind cluster: make kind-test"]
async fn a_release_without_values_is_ready_within_a_minute() {
    let held = release().await;
    let took = held.release.installed_in();
    figure("helm install without values until all is ready", took);
    assert!(took < INSTALL_MAX, "it took {took:?}");
    assert_eq!(
        held.release.restarts().await.unwrap(),
        0,
        "containers were started again"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a kind cluster: make kind-test"]
async fn records_go_in_by_the_service_and_come_out_of_every_pod_by_its_name() {
    let held = release().await;
    let (name, _) = topic(&held.release, "named").await;
    let namespace = &held.release.namespace;
    // Publish the lines of the license file, because it is a multi-line text file that exists both
    // in the container image and in this checkout.
    let text = std::fs::read_to_string(checkout("LICENSE")).unwrap();
    let lines: Vec<&str> = text.lines().collect();
    let publish = [
        "publish",
        &name,
        "--file",
        "/LICENSE",
        "--partition",
        "0",
        "--quiet",
    ];
    job::pubsub(namespace, &held.release.service_url(), &publish).await;
    let most = lines.len().to_string();
    let subscribe = [
        "subscribe",
        &name,
        "--from",
        "earliest",
        "--max",
        &most,
        "--no-commit",
        "--format",
        "value",
        "--quiet",
    ];
    for id in held.release.ids() {
        let printed = job::pubsub(namespace, &held.release.inner_url(id), &subscribe).await;
        assert_eq!(
            printed.lines().collect::<Vec<_>>(),
            lines,
            "through broker {id}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a kind cluster: make kind-test"]
async fn what_the_readme_shows_works_and_the_charts_own_test_passes() {
    let held = release().await;
    let readme = std::fs::read_to_string(checkout("README.md")).unwrap();
    // Run the README's commands up to the end of the section. Start after the `helm install` line,
    // because the release is already installed.
    let (_, part) = readme.split_once("\nhelm install ").unwrap();
    let (part, _) = part.split_once("\n## ").unwrap();
    let mut is_shell = true;
    let mut lines = vec![
        "set -eu; trap 'kill $(jobs -p)' EXIT; curl() { command curl -sS --retry 10 --retry-connrefused --fail-with-body \"$@\"; }",
    ];
    for line in part.lines().skip(1) {
        match line.strip_prefix("```") {
            Some(language) => is_shell = language == "sh",
            None if is_shell => lines.push(line),
            None => {}
        }
    }
    assert!(
        lines
            .iter()
            .any(|line| line.contains("helm -n pubsub test pubsub")),
        "{lines:?}"
    );
    // Delete the topic that the README's commands created, because another test creates a topic
    // with the same name.
    lines.push(
        r#"kubectl -n pubsub patch topic/orders --type merge -p '{"spec":{"deletionPolicy":"Delete"}}'"#,
    );
    lines.push("kubectl -n pubsub delete topic/orders");
    let port = ports::free().port().to_string();
    let script = lines
        .join("\n")
        .replace(
            "-n pubsub ",
            &format!("-n {} ", held.release.namespace.name),
        )
        .replace(" 8080:", &format!(" {port}:"))
        .replace("127.0.0.1:8080", &format!("127.0.0.1:{port}"))
        .replace("manifests/", &checkout("manifests/"))
        .replace(" test pubsub", " test pubsub --logs");
    let printed = Call::of("bash", ["-c", &script])
        .within(Duration::from_secs(240))
        .run()
        .await
        .unwrap();
    assert!(printed.contains("\"hello\""), "{printed}");
    assert!(printed.contains("POD LOGS: pubsub-test-check"), "{printed}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a kind cluster: make kind-test"]
async fn the_documented_commands_that_restart_nothing_work_on_a_default_install() {
    let held = release().await;
    run_pages(
        "quick",
        &held.release.namespace.name,
        Duration::from_secs(240),
    )
    .await;
}

/// Runs shell commands from the documentation, with the script `tests/kind/pages.py`. `list`
/// selects one of that script's lists of commands.
pub(super) async fn run_pages(list: &str, namespace: &str, timeout: Duration) {
    let program = format!("PUBSUB_PROGRAM={}", binary("pubsub").display());
    let script = checkout("tests/kind/pages.py");
    let call = Call::of("env", [program.as_str(), script.as_str(), list, namespace]);
    eprintln!("{}", call.within(timeout).run().await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a kind cluster: make kind-test"]
async fn a_release_is_uninstalled_with_topics_left_and_installed_again_and_its_namespace_ends_within_a_minute()
 {
    let _held = release().await;
    let release = Release::install(OTHER_NAMESPACE, WITHOUT_CRD).await;
    for policy in ["Delete", "DeleteIfEmpty", "Retain"] {
        let spec = json!({"deletionPolicy": policy});
        TopicObject::ready(
            &release.namespace,
            &format!("left-{}", policy.to_lowercase()),
            &spec,
        )
        .await;
    }
    release.uninstall().await;
    release.install_again(WITHOUT_CRD).await;
    let began = Instant::now();
    TopicObject::ready(&release.namespace, "again", &json!({})).await;
    figure(
        "a Topic is Ready after helm uninstall and helm install",
        began.elapsed(),
    );

    let began = Instant::now();
    release.uninstall().await;
    let uninstalled = began.elapsed();
    let took = release.namespace.delete(NAMESPACE_END_MAX).await;
    figure(
        "helm uninstall with Topics left, and the end of the namespace",
        [uninstalled, took],
    );
    assert!(
        uninstalled + took < NAMESPACE_END_MAX,
        "{uninstalled:?} and {took:?}"
    );
    assert!(
        kubectl(["get", CRD]).run().await.is_ok(),
        "the resource definition is kept"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a kind cluster: make kind-test"]
async fn a_namespace_that_is_deleted_with_the_release_in_it_ends_though_topics_are_left() {
    let _held = release().await;
    let release = Release::install(OTHER_NAMESPACE, WITHOUT_CRD).await;
    for policy in ["Delete", "DeleteIfEmpty"] {
        let spec = json!({"deletionPolicy": policy});
        TopicObject::ready(
            &release.namespace,
            &format!("left-{}", policy.to_lowercase()),
            &spec,
        )
        .await;
    }
    let took = release.namespace.delete(2 * NAMESPACE_END_MAX).await;
    figure(
        "the end of a namespace with the release and Topics in it",
        took,
    );
}
