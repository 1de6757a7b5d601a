//! The current program restores backups that released versions wrote.

use super::exchanges::{
    KEY, clock_offset_ms, files, fixture, list, replay, replay_http, single_broker,
};
use anyhow::ensure;
use object_store::ObjectStoreExt;
use object_store::aws::AmazonS3Builder;
use pubsub_tests::cluster::await_condition::{eventually, scaled};
use pubsub_tests::cluster::process::binary;
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::Http;
use pubsub_tests::s3::{BUCKET, KEY_ID, SECRET_KEY, Server};
use pubsub_tests::sqs;
use serde_json::{Value, json};
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;

async fn restore(cluster: &Cluster, source: &str, environment: &[(&str, &str)]) {
    let mut command = Command::new(binary("pubsub"));
    command
        .args(["restore", source, "--brokers", &cluster.url(1)])
        .env_clear()
        .envs(environment.iter().copied());

    let restoring = command.stdin(Stdio::null()).kill_on_drop(true).output();
    let output = tokio::time::timeout(scaled(Duration::from_secs(90)), restoring)
        .await
        .unwrap()
        .unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_of_0_2_0_is_restored_with_its_offsets_timestamps_and_groups() {
    let cluster = single_broker().await;
    let url = cluster.url(1);
    restore(&cluster, fixture("0.2.0/backup").to_str().unwrap(), &[]).await;
    let exchanges = list("0.2.0/backup.json");
    for then in &exchanges {
        replay_http(&cluster, then).await;
    }

    // The restored records in the topic `settings` are far older than its one-week retention time.
    // But retention measures their age from the restore, so they must survive two runs of the
    // retention task. The topic `trimmed` retains only one batch. To detect a run, publish to it
    // and wait until its older batch is deleted.
    let http = Http::new();
    let publish = format!("{url}/topics/trimmed/publish");
    let topic = format!("{url}/admin/topics/trimmed");
    for _ in 0..2 {
        let published = http
            .post_json(&publish, &json!({"value": "new"}))
            .await
            .unwrap()
            .expect(200);
        eventually("retention runs", Duration::from_secs(20), async || {
            let found = http.get(&topic).await?.json();
            ensure!(
                found["partitions"][0]["log_start"] == published["offset"],
                "{found}"
            );
            Ok(())
        })
        .await;
    }
    let reads_it = |then: &&Value| {
        then["request"]
            .as_str()
            .unwrap()
            .contains("/topics/settings/records")
    };
    replay_http(&cluster, exchanges.iter().find(reads_it).unwrap()).await;
}

/// Starts a broker for the backups that `version` wrote. Its clock is set back to the time at which
/// they were recorded, so that their delayed records are still pending.
async fn broker_for(version: &str) -> Cluster {
    let offset_ms = clock_offset_ms(&list(&format!("{version}/plain.json"))[0]);
    let mut environment = vec![("PUBSUB_TEST_WALL_OFFSET_MS".to_owned(), offset_ms)];
    environment.extend(sqs::ENVIRONMENT.map(|(name, value)| (name.to_owned(), value.to_owned())));

    Cluster::ready(Settings {
        brokers: 1,
        voters: vec![1],
        kafka: true,
        environment,
        ..Settings::default()
    })
    .await
}

async fn restores_as_the_release_did(version: &str, source: &str, environment: &[(&str, &str)]) {
    let cluster = broker_for(version).await;

    restore(&cluster, source, environment).await;

    for then in &list(&format!("{version}/backup.json")) {
        replay(&cluster, then).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_of_0_3_0_is_restored_with_its_queues_delays_and_tenants() {
    restores_as_the_release_did("0.3.0", fixture("0.3.0/backup").to_str().unwrap(), &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_of_0_4_0_is_restored_with_its_selectors_and_job_states() {
    restores_as_the_release_did("0.4.0", fixture("0.4.0/backup").to_str().unwrap(), &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_of_0_5_0_is_restored_with_its_partitioners_value_formats_and_redriven_copies() {
    restores_as_the_release_did("0.5.0", fixture("0.5.0/backup").to_str().unwrap(), &[]).await;
}

/// In Kubernetes, the operator creates the topics before the restore, with today's defaults.
#[tokio::test(flavor = "multi_thread")]
async fn keys_and_values_of_0_5_0_keep_their_meaning_in_topics_that_were_created_first() {
    let cluster = broker_for("0.5.0").await;
    let url = format!("{}/admin/topics?wait=ready", cluster.url(1));
    for (name, partitions) in [("keyed", 6), ("awkward", 1)] {
        let topic = json!({"name": name, "partitions": partitions});
        let created = Http::new().post_json(&url, &topic).await.unwrap();
        created.expect(200);
    }

    restore(&cluster, fixture("0.5.0/backup").to_str().unwrap(), &[]).await;

    for then in &list("0.5.0/backup.json") {
        replay(&cluster, then).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn incremental_backups_of_0_3_0_are_restored_from_a_bucket_with_and_without_encryption() {
    restores_from_a_bucket("0.3.0").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn incremental_backups_of_0_4_0_are_restored_from_a_bucket_with_and_without_encryption() {
    restores_from_a_bucket("0.4.0").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn incremental_backups_of_0_5_0_are_restored_from_a_bucket_with_and_without_encryption() {
    restores_from_a_bucket("0.5.0").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_is_added_to_those_of_0_5_0_and_they_are_pruned_together() {
    let cluster = broker_for("0.5.0").await;
    let (from, dir) = (fixture("0.5.0/bucket/plain"), cluster.dir().join("saved"));
    for file in files(&from) {
        std::fs::create_dir_all(dir.join(&file).parent().unwrap()).unwrap();
        std::fs::copy(from.join(&file), dir.join(&file)).unwrap();
    }
    let saved = dir.to_str().unwrap();
    restore(&cluster, saved, &[]).await;

    let run = async |arguments: &[&str]| -> Value {
        let mut command = Command::new(binary("pubsub"));
        command.args(arguments).args([saved, "-o", "json"]);
        let output = command.env("PUBSUB_BROKERS", cluster.url(1)).output();
        let output = output.await.unwrap();
        assert!(output.status.success(), "{output:?}");
        serde_json::from_slice(&output.stdout).unwrap()
    };
    run(&["backup", "--keep=1ms"]).await;

    // Each cluster keeps its newest backup.
    let intact = run(&["backups", "verify"]).await;
    assert_eq!(intact.as_array().unwrap().len(), 2, "{intact}");
    assert_ne!(intact[0]["cluster_id"], intact[1]["cluster_id"]);
}

async fn restores_from_a_bucket(version: &str) {
    let server = Server::start().await;
    let endpoint = format!("http://{}", server.address);
    pubsub_client::crypto::install();
    let store = AmazonS3Builder::new()
        .with_endpoint(&endpoint)
        .with_allow_http(true)
        .with_bucket_name(BUCKET)
        .with_access_key_id(KEY_ID)
        .with_secret_access_key(SECRET_KEY)
        .build()
        .unwrap();
    let bucket = fixture(&format!("{version}/bucket"));
    for file in files(&bucket) {
        let content = std::fs::read(bucket.join(&file)).unwrap();
        store
            .put(&file.to_str().unwrap().into(), content.into())
            .await
            .unwrap();
    }

    let mut environment = vec![
        ("AWS_ENDPOINT_URL", endpoint.as_str()),
        ("AWS_ACCESS_KEY_ID", KEY_ID),
        ("AWS_SECRET_ACCESS_KEY", SECRET_KEY),
    ];
    restores_as_the_release_did(version, &format!("s3://{BUCKET}/plain"), &environment).await;
    environment.push(("PUBSUB_BACKUP_KEY", KEY));
    restores_as_the_release_did(version, &format!("s3://{BUCKET}/encrypted"), &environment).await;
}
