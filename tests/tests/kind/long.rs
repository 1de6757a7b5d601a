//! Tests that take minutes: rolling replacement of brokers, and clusters that grow, shrink and are
//! removed.

#[path = "long/backups.rs"]
mod backups;
#[path = "long/cleanup.rs"]
mod cleanup;
#[path = "long/managed.rs"]
mod managed;
#[path = "long/mistakes.rs"]
mod mistakes;
#[path = "long/namespaces.rs"]
mod namespaces;
#[path = "long/placement.rs"]
mod placement;
#[path = "long/prometheus.rs"]
mod prometheus;
#[path = "long/standby.rs"]
mod standby;
#[path = "long/stranded.rs"]
mod stranded;
#[path = "long/tenants.rs"]
mod tenants;
#[path = "long/volumes.rs"]
mod volumes;

use super::install::run_pages;
use super::{figure, judge, pods, release, topic};
use anyhow::bail;
use pubsub_client::Client;
use pubsub_client::credentials::Credentials;
use pubsub_client::transport::TransportConfig;
use pubsub_tests::brokers::Brokers;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::topic::unique;
use pubsub_tests::http::{Content, Http, show};
use pubsub_tests::kind::objects::Namespace;
use pubsub_tests::kind::release::ROLL_DEADLINE;
use pubsub_tests::kind::topics::{TopicObject, object};
use pubsub_tests::kind::witness::Witness;
use pubsub_tests::kind::{Call, checkout, node};
use pubsub_tests::workload::load::Load;
use rcgen::{CertifiedKey, generate_simple_self_signed};
use serde_json::json;
use sha2::{Digest, Sha256};
use std::time::{Duration, Instant};

/// The maximum time without any acknowledgement while brokers are added or removed.
const PAUSE_MAX: Duration = Duration::from_secs(20);
/// The maximum time without any acknowledgement while brokers shut down gracefully and hand over
/// their leadership first.
const ORDERLY_PAUSE_MAX: Duration = Duration::from_secs(10);
/// How long a Topic's `Ready` condition may stay true after all brokers have stopped responding.
/// This is one minute, plus a margin for a busy machine.
const STALE_MAX: Duration = Duration::from_secs(80);
/// How long a test watches a broker whose pod is being deleted, to check that it keeps running.
const SPARED: Duration = Duration::from_secs(20);
/// The maximum time for all brokers to stop when they are stopped at once. A broker needs three
/// seconds for its pre-stop delay, and then six seconds to shut down.
const ALL_STOP_MAX: Duration = Duration::from_secs(30);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a kind cluster: make kind-test"]
async fn publishing_goes_on_while_brokers_become_five_and_three_again() {
    let held = release().await;
    let release = &held.release;
    let (name, topic) = topic(release, "scaled").await;
    let three = release.ids();
    let load = Load::start(release, &topic, 2, 1);
    load.progress(100).await;
    let before = pods(release, &three).await;
    release.scale(5).await;
    load.progress(100).await;
    assert_eq!(
        pods(release, &three).await,
        before,
        "scaling restarted brokers"
    );
    release.scale(3).await;
    load.progress(100).await;
    judge(load, &topic, &three, "3 to 5 to 3 brokers", PAUSE_MAX).await;
    TopicObject::named(&release.namespace, &name)
        .wait_condition("Ready", "True", "")
        .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a kind cluster: make kind-test"]
async fn a_rolling_restart_under_load_loses_nothing_and_pauses_briefly() {
    let held = release().await;
    let release = &held.release;
    let (_, topic) = topic(release, "rolled").await;
    let load = Load::start(release, &topic, 4, 1);
    load.progress(100).await;
    let before = pods(release, &release.ids()).await;
    release
        .namespace
        .call(["rollout", "restart", "statefulset/pubsub-broker"])
        .run()
        .await
        .unwrap();
    release
        .namespace
        .rolled_out("statefulset/pubsub-broker", ROLL_DEADLINE)
        .await;
    release.wait_ready().await;
    let after = pods(release, &release.ids()).await;
    assert!(
        before.iter().all(|pod| !after.contains(pod)),
        "not every broker was restarted"
    );
    load.progress(100).await;
    judge(
        load,
        &topic,
        &release.ids(),
        "a rolling restart",
        ORDERLY_PAUSE_MAX,
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a kind cluster: make kind-test"]
async fn an_upgrade_under_load_loses_nothing_and_pauses_briefly() {
    let held = release().await;
    let release = &held.release;
    let (_, topic) = topic(release, "upgraded").await;
    let load = Load::start(release, &topic, 4, 1);
    load.progress(100).await;
    release
        .upgrade(&["--set-string", "broker.podAnnotations.upgraded=yes"])
        .await;
    load.progress(100).await;
    judge(
        load,
        &topic,
        &release.ids(),
        "helm upgrade",
        ORDERLY_PAUSE_MAX,
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a kind cluster: make kind-test"]
async fn an_upgrade_takes_no_broker_away_while_another_one_is_missing() {
    let held = release().await;
    let release = &held.release;
    let namespace = &held.release.namespace;
    let (_, topic) = topic(release, "spared").await;
    let load = Load::start(release, &topic, 4, 1);
    load.progress(100).await;
    let home = release.node_of(1).await;
    let highest = release.pod_uid(3).await.unwrap();
    node::close(&home).await;
    namespace.remove("pod/pubsub-broker-0").await;
    let set = "statefulset/pubsub-broker";
    eventually("broker 1 is missing", ROLL_DEADLINE, async || {
        let status = &namespace.get(set).await?["status"];
        if status["readyReplicas"] == 2 {
            Ok(())
        } else {
            bail!("{status}")
        }
    })
    .await;

    let annotation = ["--set-string", "broker.podAnnotations.spared=yes"];
    let refused = release
        .begin_upgrade(&annotation)
        .await
        .unwrap_err()
        .to_string();
    assert!(
        refused.contains("broker.upgradeWhileMissing=true"),
        "{refused}"
    );
    let forced = ["--set", "broker.upgradeWhileMissing=true"];
    release
        .begin_upgrade(&[annotation, forced].concat())
        .await
        .unwrap();
    eventually("broker 3 is to be stopped", ROLL_DEADLINE, async || {
        let pod = namespace.get("pod/pubsub-broker-2").await?;
        if pod["metadata"]["deletionTimestamp"].is_string() {
            Ok(())
        } else {
            bail!("it is not")
        }
    })
    .await;
    load.progress(100).await;
    tokio::time::sleep(SPARED).await;
    assert_eq!(
        release.pod_uid(3).await.unwrap(),
        highest,
        "broker 3 was taken away beside broker 1"
    );
    let log = namespace
        .call(["logs", "pubsub-broker-2", "--tail", "50"])
        .run()
        .await
        .unwrap();
    assert!(
        log.contains("about to be stopped, but not yet") && log.contains("waiting for broker 1"),
        "{log}"
    );
    load.progress(100).await;

    let began = Instant::now();
    node::open(&home).await;
    namespace.rolled_out(set, ROLL_DEADLINE).await;
    figure(
        "a rollout goes on and ends after the missing broker may come back",
        began.elapsed(),
    );
    release.wait_ready().await;
    assert_ne!(release.pod_uid(3).await.unwrap(), highest);
    load.progress(100).await;
    judge(
        load,
        &topic,
        &release.ids(),
        "an upgrade with a broker missing",
        ORDERLY_PAUSE_MAX,
    )
    .await;
    release
        .upgrade(&["--set", "broker.upgradeWhileMissing=false"])
        .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a kind cluster: make kind-test"]
async fn brokers_that_are_all_stopped_do_not_wait_for_each_other() {
    let held = release().await;
    let release = &held.release;
    let namespace = &held.release.namespace;
    let began = Instant::now();
    namespace
        .call(["scale", "statefulset/pubsub-broker", "--replicas=0"])
        .run()
        .await
        .unwrap();
    for id in release.ids() {
        namespace
            .wait_gone(&format!("pod/{}", release.pod(id)), ROLL_DEADLINE)
            .await;
    }
    let took = began.elapsed();
    figure("all brokers stopped", took);
    namespace
        .call(["scale", "statefulset/pubsub-broker", "--replicas=3"])
        .run()
        .await
        .unwrap();
    namespace
        .rolled_out("statefulset/pubsub-broker", ROLL_DEADLINE)
        .await;
    release.wait_ready().await;
    assert!(took < ALL_STOP_MAX, "it took {took:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a kind cluster: make kind-test"]
async fn without_brokers_ready_is_unknown_after_a_minute_and_comes_back_with_them() {
    let held = release().await;
    let release = &held.release;
    let namespace = &held.release.namespace;
    let (name, topic) = topic(release, "outage").await;
    let kept = topic.publish(1, "kept").await;
    let known = TopicObject::named(namespace, &name);
    let late = unique("late");
    known.wait_cell("ISR", "3/3").await;
    let witness = Witness::of(release, &name);
    let began = Instant::now();
    namespace
        .call(["scale", "statefulset/pubsub-broker", "--replicas=0"])
        .run()
        .await
        .unwrap();
    namespace.apply(&object(&late, &json!({}))).await.unwrap();
    known
        .wait_condition("Ready", "Unknown", "BrokersUnreachable")
        .await;
    figure(
        "Ready is Unknown after brokers were told to stop",
        began.elapsed(),
    );
    let late = TopicObject::named(namespace, &late);
    late.wait_condition("Ready", "Unknown", "BrokersUnreachable")
        .await;
    assert_eq!(known.row().await.unwrap().cell("READY"), "Unknown");
    let began = Instant::now();
    namespace
        .call(["scale", "statefulset/pubsub-broker", "--replicas=3"])
        .run()
        .await
        .unwrap();
    known.wait_condition("Ready", "True", "").await;
    late.wait_condition("Ready", "True", "").await;
    figure("Ready is True after brokers were started", began.elapsed());
    release.wait_ready().await;
    let log = topic.equal_log(&release.ids()).await;
    assert_eq!((log.len(), log[0].offset), (1, kept), "{log:?}");
    let seen = witness.testify().await;
    figure("Ready beside the brokers, an outage", seen);
    assert!(seen.stale < STALE_MAX, "Ready was kept: {seen:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a kind cluster: make kind-test"]
async fn the_documented_commands_work_from_installation_to_removal() {
    // This test needs the shared release only because that release installs the CRDs. The
    // documented commands run in a different namespace, `pubsub`, which is hard-coded in the
    // manifests.
    let _held = release().await;
    run_pages("long", "pubsub", Duration::from_secs(1800)).await;
}

/// Runs the commands in `docs/operations/kubernetes.md` from the line `first` to the end of its
/// block.
async fn documented(namespace: &Namespace, first: &str) {
    let page = std::fs::read_to_string(checkout("docs/operations/kubernetes.md")).unwrap();
    let start = page.find(first).expect("the page has these commands");
    let (commands, _) = page[start..].split_once("```").unwrap();
    let script = format!(
        "set -eu; kubectl() {{ command kubectl -n {} \"$@\"; }}\n{commands}",
        namespace.name
    );
    Call::of("bash", ["-c", &script])
        .within(3 * ROLL_DEADLINE)
        .run()
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a kind cluster: make kind-test"]
async fn the_clusters_secret_and_the_certificate_change_under_load_without_a_failed_publish() {
    let held = release().await;
    let release = &held.release;
    let (name, topic) = topic(release, "renewed").await;
    // Authenticate with a static token. The usual test credentials (tickets) are signed with the
    // cluster secret, and would become invalid when this test changes the secret.
    let token = "pst_for_this_test_alone";
    let digest = Sha256::digest(token)
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect::<String>();
    let grant =
        json!({"tokens": [{"sha256": digest}], "topics": [name], "allow": ["publish", "read"]});
    let granted = format!("{}/admin/grants/renewed", release.url(1));
    Http::new()
        .send("PUT", &granted, Content::json(grant.to_string()))
        .await
        .unwrap()
        .expect(200);
    for id in release.ids() {
        show(&release.url(id), token);
    }
    let load = Load::start(release, &topic, 4, 1);
    load.progress(100).await;
    release
        .begin_upgrade(&["--set", "tls.enabled=true"])
        .await
        .unwrap();
    release
        .namespace
        .rolled_out("statefulset/pubsub-broker", ROLL_DEADLINE)
        .await;
    documented(&release.namespace, "new=$(openssl rand -hex 24)").await;
    load.progress(100).await;
    release.show_ticket().await;
    // The previous revision has the retired secret, and no TLS, so this restarts every broker.
    release.roll_back().await;
    release.upgrade(&["--set", "tls.enabled=true"]).await;
    let CertifiedKey { cert, signing_key } =
        generate_simple_self_signed([release.host().to_owned()]).unwrap();
    let files =
        json!({"stringData": {"tls.crt": cert.pem(), "tls.key": signing_key.serialize_pem()}});
    release
        .namespace
        .call(["patch", "secret", "pubsub-tls", "-p", &files.to_string()])
        .run()
        .await
        .unwrap();
    let config = || TransportConfig {
        ca_pem: vec![cert.pem().into_bytes()],
        credentials: Credentials::Token(token.to_owned()),
        ..TransportConfig::default()
    };
    for id in release.ids() {
        let url = release.url(id).replace("http://", "https://");
        // Allow a long timeout, because Kubernetes takes a minute or two to update a Secret that is
        // mounted in a pod.
        eventually(
            "the renewed certificate is shown",
            Duration::from_secs(180),
            async || {
                let client = Client::with_config(&[url.as_str()], config())?;
                client
                    .admin()
                    .topic(&name)
                    .await
                    .map(drop)
                    .map_err(Into::into)
            },
        )
        .await;
    }
    load.progress(100).await;
    judge(
        load,
        &topic,
        &release.ids(),
        "a changed secret and certificate",
        ORDERLY_PAUSE_MAX,
    )
    .await;
}
