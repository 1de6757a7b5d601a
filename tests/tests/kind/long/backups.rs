//! Scheduled backups into an S3 server in the cluster, and a restore after the release's namespace
//! is gone.

use super::ORDERLY_PAUSE_MAX;
use crate::{OTHER_NAMESPACE, figure, judge, release};
use anyhow::ensure;
use pubsub_tests::brokers::Brokers;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::topic::{Topic, unique};
use pubsub_tests::http::Http;
use pubsub_tests::kind::objects::Namespace;
use pubsub_tests::kind::release::{ROLL_DEADLINE, Release};
use pubsub_tests::kind::topics::TopicObject;
use pubsub_tests::kind::{Call, checkout};
use pubsub_tests::s3::{self, KEY_ID, SECRET_KEY};
use pubsub_tests::workload::load::Load;
use serde_json::{Value, json};
use std::sync::Arc;

const URL: &str = "s3://backups/prod";
const IMAGE: &str = "pubsub-garage:test";

fn garage(namespace: &Namespace, arguments: Vec<&str>) -> Call {
    namespace.call(
        [
            "exec",
            "deployment/s3",
            "--",
            "garage",
            "-c",
            "/config/garage.toml",
        ]
        .into_iter()
        .chain(arguments),
    )
}

async fn start_server() -> Namespace {
    let program = s3::program().await;
    Call::of(&checkout("tests/kind/tool-image.sh"), [IMAGE, &program])
        .within(ROLL_DEADLINE)
        .run()
        .await
        .unwrap();
    let namespace = Namespace::fresh("pubsub-s3").await;
    let config = s3::config(
        "/data",
        "127.0.0.1:3901".parse().unwrap(),
        "0.0.0.0:3900".parse().unwrap(),
    );
    let name = json!({"name": "s3"});
    let labels = json!({"app": "s3"});
    let pod = json!({
        "securityContext": {"runAsNonRoot": true, "runAsUser": 1000, "fsGroup": 1000, "seccompProfile": {"type": "RuntimeDefault"}},
        "containers": [{
            "name": "garage", "image": IMAGE, "imagePullPolicy": "Never", "args": ["-c", "/config/garage.toml", "server"],
            "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}},
            "readinessProbe": {"tcpSocket": {"port": 3900}, "periodSeconds": 1},
            "volumeMounts": [{"name": "config", "mountPath": "/config"}, {"name": "data", "mountPath": "/data"}],
        }],
        "volumes": [{"name": "config", "configMap": name}, {"name": "data", "persistentVolumeClaim": {"claimName": "s3"}}],
    });
    let claim =
        json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    let deployment = json!({"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}});
    for object in [
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": name, "data": {"garage.toml": config}}),
        json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": name, "spec": claim}),
        json!({"apiVersion": "v1", "kind": "Service", "metadata": name, "spec": {"selector": labels, "ports": [{"port": 3900}]}}),
        json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": name, "spec": deployment}),
    ] {
        namespace.apply(&object).await.unwrap();
    }
    namespace.rolled_out("deployment/s3", ROLL_DEADLINE).await;
    s3::set_up(|arguments| garage(&namespace, arguments)).await;
    namespace
}

/// Installs a release whose backup schedule is suspended. Then creates two empty topics and a work
/// queue through the release's operator.
async fn install() -> Arc<Release> {
    let settings = format!(
        "crds.install=false,tls.enabled=true,backup.schedule=* * * * *,backup.suspend=true,backup.destination={URL},\
         backup.endpoint=http://s3.pubsub-s3.svc.cluster.local:3900,backup.credentialsSecret=s3,backup.encryptionSecret=s3"
    );
    let release = Release::install(OTHER_NAMESPACE, &["--set", &settings]).await;
    let keys = json!({"AWS_ACCESS_KEY_ID": KEY_ID, "AWS_SECRET_ACCESS_KEY": SECRET_KEY, "backup-key": format!("{}=", "A".repeat(43))});
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s3"}, "stringData": keys});
    release.namespace.apply(&secret).await.unwrap();
    for name in ["orders", "jobs"] {
        TopicObject::ready(
            &release.namespace,
            name,
            &json!({"partitions": 1, "replicationFactor": 3}),
        )
        .await;
    }
    let queue = json!({"apiVersion": "pubsub.dev/v1alpha1", "kind": "Subscription", "metadata": {"name": "workers"},
        "spec": {"topic": "jobs", "ackWait": "1h"}});
    release.namespace.apply(&queue).await.unwrap();
    release
        .namespace
        .wait("pss/workers", "condition=Ready", ROLL_DEADLINE)
        .await;
    release
}

/// Runs a Job from the template of the backup CronJob, with the words in `line` as its arguments.
/// Returns whether the Job succeeded, and its log.
async fn job(namespace: &Namespace, line: &str) -> (bool, String) {
    let name = unique("run");
    let create = [
        "create",
        "job",
        &name,
        "--from=cronjob/pubsub-backup",
        "--dry-run=client",
        "-o",
        "json",
    ];
    let mut job = namespace.call(create).json().await.unwrap();
    job["spec"]["backoffLimit"] = 0.into();
    job["spec"]["template"]["spec"]["containers"][0]["args"] = line.split(' ').collect();
    // Remove the owner reference. Otherwise the CronJob would delete this Job when it prunes its
    // history.
    job["metadata"]["ownerReferences"] = json!([]);
    namespace.apply(&job).await.unwrap();
    let object = format!("job/{name}");
    let succeeded = eventually("the job ends", ROLL_DEADLINE, async || {
        let status = &namespace.get(&object).await?["status"];
        ensure!(
            status["succeeded"] == 1 || status["failed"] == 1,
            "{status}"
        );
        Ok(status["succeeded"] == 1)
    })
    .await;
    (
        succeeded,
        namespace.call(["logs", &object]).run().await.unwrap(),
    )
}

async fn json_of(namespace: &Namespace, line: &str) -> Value {
    let (succeeded, log) = job(namespace, &format!("{line} -o json")).await;
    assert!(succeeded, "{line}: {log}");
    serde_json::from_str(
        &log.lines()
            .filter(|line| !line.contains("[WARN]") && !line.contains("[info]"))
            .collect::<String>(),
    )
    .unwrap()
}

async fn post(release: &Release, path: &str, body: Value) -> Value {
    Http::new()
        .post_json(&format!("{}{path}", release.url(1)), &body)
        .await
        .unwrap()
        .expect(200)
}

async fn take(release: &Release) -> Vec<Value> {
    let take =
        json!({"topic": "jobs", "group_id": "workers", "max_records": 100, "timeout_ms": 10_000});
    post(release, "/take", take).await["records"]
        .as_array()
        .unwrap()
        .clone()
}

/// Resumes the backup CronJob until the brokers report a successful backup, and then suspends it
/// again.
async fn scheduled_backup(release: &Release) {
    // A Job that cannot start must not block the next one.
    let namespace = &release.namespace;
    let name_secret = async |name: &str| {
        let setting = format!("backup.credentialsSecret={name},backup.suspend=false");
        release.upgrade(&["--set", &setting]).await;
    };
    name_secret("misspelled").await;
    eventually("a backup has begun", ROLL_DEADLINE, async || {
        ensure!(namespace.get("cronjob/pubsub-backup").await?["status"]["active"].is_array());
        Ok(())
    })
    .await;
    name_secret("s3").await;
    eventually("the brokers know of a backup", ROLL_DEADLINE, async || {
        let metrics = Http::new()
            .get(&format!("{}/metrics", release.url(2)))
            .await?
            .text();
        let value = metrics
            .lines()
            .find_map(|line| line.strip_prefix("pubsub_backup_last_success_timestamp_seconds "));
        ensure!(value.is_some_and(|value| value != "0"));
        Ok(())
    })
    .await;
    release.upgrade(&["--set", "backup.suspend=true"]).await;
    eventually("no backup runs", ROLL_DEADLINE, async || {
        ensure!(
            release.namespace.get("cronjob/pubsub-backup").await?["status"]["active"].is_null()
        );
        Ok(())
    })
    .await;
}

/// Checks that backups fail during two kinds of S3 failure. In the first, the S3 server accepts a
/// few objects of a backup and rejects the rest. In the second, the server is stopped.
async fn outage(namespace: &Namespace, server: &Namespace) {
    let info = garage(server, vec!["bucket", "info", s3::BUCKET])
        .run()
        .await
        .unwrap();
    let objects: u64 = info
        .lines()
        .find_map(|line| line.strip_prefix("Objects:"))
        .unwrap()
        .trim()
        .parse()
        .unwrap();
    let quota = async |most: &str| {
        garage(
            server,
            vec!["bucket", "set-quotas", s3::BUCKET, "--max-objects", most],
        )
        .run()
        .await
        .unwrap();
    };
    quota(&(objects + 2).to_string()).await;
    let (succeeded, log) = job(namespace, &format!("backup {URL} --full --keep 1s")).await;
    assert!(!succeeded && log.contains("can't write"), "{log}");
    quota("none").await;
    server
        .call(["scale", "deployment/s3", "--replicas=0"])
        .run()
        .await
        .unwrap();
    eventually("the server is gone", ROLL_DEADLINE, async || {
        ensure!(server.list("pods", "app=s3").await?.is_empty());
        Ok(())
    })
    .await;
    let (succeeded, log) = job(namespace, &format!("backup {URL} --keep 1s --retry-for 2s")).await;
    assert!(!succeeded && log.contains("can't list"), "{log}");
    server
        .call(["scale", "deployment/s3", "--replicas=1"])
        .run()
        .await
        .unwrap();
    server.rolled_out("deployment/s3", ROLL_DEADLINE).await;
}

async fn documented_restore(namespace: &Namespace) {
    let page = std::fs::read_to_string(checkout("docs/operations/backup.md")).unwrap();
    let (commands, _) = page[page.find("kubectl -n pubsub create job").unwrap()..]
        .split_once("```")
        .unwrap();
    let script = format!(
        "set -euo pipefail\n{}",
        commands.replace("-n pubsub ", &format!("-n {} ", namespace.name))
    );
    Call::of("bash", ["-c", &script])
        .within(ROLL_DEADLINE)
        .run()
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a kind cluster: make kind-test"]
async fn groups_and_queues_continue_after_the_namespace_is_deleted_and_a_scheduled_backup_restored()
{
    // This test installs its own release. It needs the shared release only because that release
    // installs the CRDs.
    let _held = release().await;
    let server = start_server().await;
    let old = install().await;
    let orders = Topic::named(&old, "orders");
    let jobs = Topic::named(&old, "jobs");
    jobs.publish_many(
        1,
        (0..4).map(|job| json!(format!("{job}{}", "x".repeat(100_000)))),
    )
    .await;
    let taken = take(&old).await;
    let done = [&taken[0]["receipt"], &taken[2]["receipt"]];
    post(
        &old,
        "/ack",
        json!({"topic": "jobs", "group_id": "workers", "done": done}),
    )
    .await;
    let load = Load::start(&old, &orders, 2, 1);
    load.progress(200).await;
    post(
        &old,
        "/commit",
        json!({"topic": "orders", "partition": 0, "group_id": "readers", "offset": 49}),
    )
    .await;
    scheduled_backup(&old).await;

    let first = json_of(&old.namespace, &format!("backups list {URL}")).await;
    let first = first.as_array().unwrap().last().unwrap()["bytes"]
        .as_u64()
        .unwrap();
    load.progress(100).await;
    let acknowledged = orders.replicas(1).await.unwrap()["partitions"][0]["high_watermark"]
        .as_u64()
        .unwrap();
    let second = json_of(&old.namespace, &format!("backup {URL}")).await;
    let uploaded = second["uploaded_bytes"].as_u64().unwrap();
    let size = second["bytes"].as_u64().unwrap();
    figure(
        "bytes of the first backup, and uploaded by the second",
        (first, uploaded),
    );
    // The second backup must be incremental. Apart from the new records, it may upload only the
    // small file that describes a topic's consumers.
    assert!(
        uploaded > 0 && uploaded <= size - first + 1_000,
        "{uploaded} of {size} bytes after {first}"
    );
    outage(&old.namespace, &server).await;
    let verified = json_of(&old.namespace, &format!("backups verify {URL}")).await;
    assert_eq!(
        verified.as_array().unwrap().last().unwrap()["id"],
        second["id"]
    );
    judge(load, &orders, &old.ids(), "backups", ORDERLY_PAUSE_MAX).await;
    let original = orders.equal_log(&old.ids()).await;

    old.namespace.delete(ROLL_DEADLINE).await;
    let new = install().await;
    documented_restore(&new.namespace).await;
    let restored = Topic::named(&new, "orders").equal_log(&new.ids()).await;
    assert!(
        restored.len() as u64 >= acknowledged,
        "{} of {acknowledged} records",
        restored.len()
    );
    assert!(
        original.starts_with(&restored),
        "the restored records differ"
    );
    let readers = Http::new()
        .get(&format!("{}/groups/readers", new.url(1)))
        .await
        .unwrap()
        .expect(200);
    assert_eq!(readers["partitions"][0]["committed"], 49);
    assert_eq!(
        take(&new)
            .await
            .iter()
            .map(|job| job["offset"].clone())
            .collect::<Vec<_>>(),
        [1, 3]
    );
    new.uninstall().await;
    tokio::join!(
        new.namespace.delete(ROLL_DEADLINE),
        server.delete(ROLL_DEADLINE)
    );
}
