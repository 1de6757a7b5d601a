//! Tests of how administrators list and abort transactions, over HTTP and with the CLI, and of the
//! transaction metrics.

use anyhow::{Context, ensure};
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::process::binary;
use pubsub_tests::cluster::topic::Topic;
use pubsub_tests::cluster::{Cluster, Settings, ids_of};
use pubsub_tests::http::{Content, Http};
use pubsub_tests::kafka::batch::Record;
use pubsub_tests::kafka::transactions::{Transactor, Version};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::process::Command;

const DEADLINE: Duration = Duration::from_secs(60);

async fn start() -> Arc<Cluster> {
    Arc::new(
        Cluster::ready(Settings {
            kafka: true,
            ..Settings::default()
        })
        .await,
    )
}

/// Opens a transaction with one record in partition 0.
async fn begin(cluster: &Cluster, id: &str, topic: &Topic, version: Version) -> Transactor {
    let mut producer = Transactor::init(cluster.place(1).kafka, id, version)
        .await
        .unwrap();
    assert_eq!(
        producer
            .produce(&topic.name, 0, &[Record::of("1")])
            .await
            .unwrap()
            .0,
        0
    );
    producer
}

/// Runs the CLI, and returns its exit code and its output with whitespace collapsed.
async fn pubsub(url: &str, arguments: &[&str]) -> (i32, String) {
    let mut command = Command::new(binary("pubsub"));
    let output = command
        .args(arguments)
        .env("PUBSUB_BROKERS", url)
        .output()
        .await
        .unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (
        output.status.code().unwrap(),
        text.split_whitespace().collect::<Vec<_>>().join(" "),
    )
}

async fn list(cluster: &Cluster, via: u32, query: &str) -> Value {
    let url = format!("{}/admin/transactions{query}", cluster.url(via));
    eventually("transactions are listed", DEADLINE, async || {
        let response = Http::new().get(&url).await?;
        ensure!(response.status == 200, "{response}");
        Ok(response.json())
    })
    .await
}

/// Collects the values of all metric series that start with `series`, from all brokers. Waits until
/// these values, in ascending order, equal `expected`.
async fn await_metric(cluster: &Cluster, series: &str, expected: &[u64]) {
    eventually(series, DEADLINE, async || {
        let mut found = Vec::new();
        for url in cluster.urls() {
            let text = Http::new().get(&format!("{url}/metrics")).await?.text();
            let lines = text.lines().filter(|line| line.starts_with(series));
            found
                .extend(lines.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()));
        }
        found.sort_unstable();
        ensure!(found == expected, "{found:?}");
        Ok(())
    })
    .await;
}

async fn await_values(topic: &Topic, via: u32, expected: &[&str]) {
    eventually(
        "a reader gets the committed records",
        DEADLINE,
        async || {
            let response = Http::new()
                .get(&topic.url(via, "records?from=earliest"))
                .await?;
            let records = response.json()["records"]
                .as_array()
                .with_context(|| response.to_string())?
                .clone();
            let values: Vec<_> = records
                .iter()
                .map(|record| record["value"].clone())
                .collect();
            ensure!(values == expected, "{values:?}");
            Ok(())
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_transaction_is_listed_and_measured_and_its_abort_releases_readers() {
    let cluster = start().await;
    let topic = Topic::create(&cluster, 1, "blocked", "").await;
    let other = Topic::create(&cluster, 1, "other", "").await;
    topic.publish(1, "before").await;
    let id = "shop/billing 1?é%2F";
    let mut producer = begin(&cluster, id, &topic, Version::Two).await;
    assert_eq!(
        producer
            .commit_offset("billing", &topic.name, 0, 1)
            .await
            .unwrap(),
        0
    );
    topic.publish(1, "after").await;
    let mut newer = begin(&cluster, "newer", &other, Version::One).await;

    for via in cluster.ids() {
        let all = list(&cluster, via, "").await;
        let first = &all["transactions"][0];
        assert_eq!(
            json!([
                first["transactional_id"],
                first["state"],
                first["topics"],
                first["groups"]
            ]),
            json!([id, "ongoing", [{"topic": topic.name, "partitions": [0]}], ["billing"]])
        );
        assert_eq!(json!([all["total"], all["hanging"]]), json!([2, []]));
    }
    let (code, listed) = pubsub(
        &cluster.url(2),
        &["transaction", "list", "--topic", &topic.name],
    )
    .await;
    assert_eq!(code, 0, "{listed}");
    assert!(
        listed.contains(&format!("{id} ongoing")) && !listed.contains("newer"),
        "{listed}"
    );
    assert!(
        listed.ends_with(&format!("{}/0 billing", topic.name)),
        "{listed}"
    );
    let labels = format!("{{topic=\"{}\",partition=\"0\"}}", topic.name);
    await_metric(
        &cluster,
        &format!("pubsub_last_stable_offset{labels}"),
        &[1],
    )
    .await;
    await_metric(
        &cluster,
        &format!("pubsub_last_stable_offset_lag{labels}"),
        &[2],
    )
    .await;
    await_values(&topic, 3, &["before"]).await;
    let backup = tempfile::tempdir().unwrap();
    let (code, saved) = pubsub(
        &cluster.url(1),
        &["backup", backup.path().to_str().unwrap(), "--wait-for=5s"],
    )
    .await;
    assert!(
        code == 1 && saved.contains(&format!("{}, partition 0: any records behind", topic.name)),
        "{saved}"
    );

    let aborted = pubsub(&cluster.url(3), &["transaction", "abort", id]).await;
    assert_eq!(aborted, (0, format!("aborted the transaction of {id}")));
    await_values(&topic, 3, &["before", "after"]).await;
    assert_ne!(
        producer.end(true).await.unwrap(),
        0,
        "the producer learns of the abort"
    );
    newer.commit().await.unwrap();
    await_metric(&cluster, "pubsub_last_stable_offset", &[]).await;
    for outcome in ["commit", "abort"] {
        await_metric(
            &cluster,
            &format!("pubsub_transactions_completed_total{{outcome=\"{outcome}\"}}"),
            &[0, 0, 1],
        )
        .await;
    }
    eventually("nothing is listed", DEADLINE, async || {
        let listed = pubsub(&cluster.url(1), &["transaction", "list"]).await;
        ensure!(
            listed
                == (
                    0,
                    "no transactions in progress, among those that you may see".to_owned()
                ),
            "{listed:?}"
        );
        Ok(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_abort_succeeds_only_if_the_transaction_ends_up_aborted() {
    let cluster = start().await;
    let topic = Topic::create(&cluster, 1, "refusals", "").await;
    let url = cluster.url(2);
    begin(&cluster, "done", &topic, Version::Two)
        .await
        .commit()
        .await
        .unwrap();
    Transactor::init(cluster.place(1).kafka, "idle", Version::One)
        .await
        .unwrap();
    let _open = begin(&cluster, "..", &topic, Version::One).await;
    let place = [
        "--topic",
        &topic.name,
        "--partition",
        "0",
        "--first-offset",
        "0",
    ];
    for (arguments, code, reason) in [
        (&["unknown"][..], 4, "does not exist"),
        (&["done"], 4, "was committed"),
        (&["idle"], 4, "none has begun"),
        (&place, 4, "is not blocked by a transaction at offset 0"),
        (&place[..4], 2, "--first-offset"),
        (&[&place[..], &["done"]].concat(), 2, "cannot be used with"),
        (&[], 2, "required"),
        (&["..", "-o", "json"], 0, "_abort\""),
        (&[".."], 0, "aborted the transaction of .."),
    ] {
        let result = pubsub(&url, &[&["transaction", "abort"], arguments].concat()).await;
        assert!(
            result.0 == code && result.1.contains(reason),
            "{arguments:?}: {result:?}"
        );
    }
    let misspelled = Http::new()
        .get(&format!("{url}/admin/transactions?topic=missing"))
        .await
        .unwrap();
    misspelled.expect_problem(404, "TOPIC_NOT_FOUND");
}

/// Makes a blocked topic the dead-letter topic of a queue, whose backup must then be incomplete.
async fn expect_backup_to_lack_jobs(cluster: &Arc<Cluster>, via: u32, blocked: &Topic) {
    let url = cluster.url(via);
    let jobs = Topic::create(cluster, via, "jobs", "rf=2&min_isr=1&wait=ready").await;
    let settings = json!({"topic": jobs.name, "dead_letter_topic": blocked.name});
    let (group, content) = (
        format!("{url}/groups/g"),
        Content::json(settings.to_string()),
    );
    let response = Http::new().send("PATCH", &group, content).await;
    response.unwrap().expect(200);

    let dir = tempfile::tempdir().unwrap();
    let saved = dir.path().to_str().unwrap();
    let missing = format!("topic {}, partition 0: any records behind", blocked.name);
    for command in [&["backup", saved, "--wait-for=5s"][..], &["restore", saved]] {
        let (code, output) = pubsub(&url, command).await;
        assert!(code == 1 && output.contains(&missing), "{output}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_whose_marker_an_unclean_election_lost_is_listed_as_hanging_and_can_be_aborted()
 {
    let cluster = start().await;
    let topic = Topic::create(
        &cluster,
        1,
        "hanging",
        "rf=2&min_isr=1&owner_id=1&unclean_election=true&wait=ready",
    )
    .await;
    let replicas = ids_of(&topic.replicas(1).await.unwrap()["isr"]);
    let follower = *replicas.iter().find(|id| **id != 1).unwrap();
    let third = 5 - follower;
    let mut producer = begin(&cluster, "lost", &topic, Version::Two).await;
    topic.publish(1, "after").await;

    cluster.kill9(follower);
    topic.wait_isr(1, &[1]).await;
    producer.commit().await.unwrap();
    // Start a new producer with the same transactional id. This forces the coordinator to record in
    // its log that the commit markers were written. Otherwise a new coordinator would write the
    // markers again, and the transaction would not be left hanging.
    Transactor::init(cluster.place(1).kafka, "lost", Version::Two)
        .await
        .unwrap();
    cluster.kill9(1);
    cluster.restart(follower);

    let hanging = eventually("it is found", 2 * DEADLINE, async || {
        let all = list(&cluster, third, "").await;
        ensure!(all["hanging"][0].is_object(), "{all}");
        Ok(all["hanging"].clone())
    })
    .await;
    assert_eq!(
        json!([hanging[0]["topic"], hanging[0]["first_offset"], hanging[1]]),
        json!([topic.name, 0, null])
    );
    await_values(&topic, follower, &[]).await;
    expect_backup_to_lack_jobs(&cluster, third, &topic).await;
    let (_, listed) = pubsub(&cluster.url(third), &["transaction", "list"]).await;
    let command: Vec<_> = listed
        .split_once("with: pubsub ")
        .expect(&listed)
        .1
        .split(' ')
        .collect();
    let aborted = pubsub(&cluster.url(third), &command).await;
    assert_eq!(
        aborted,
        (
            0,
            format!("aborted the transaction at offset 0 of {}/0", topic.name)
        )
    );
    await_values(&topic, third, &["after"]).await;
    assert_eq!(list(&cluster, third, "").await["hanging"], json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_keeps_a_delayed_record_that_was_delivered_behind_an_open_transaction() {
    let cluster = start().await;
    let topic = Topic::create(&cluster, 1, "blocked", "").await;
    let deliver = async |value: &str| {
        let publish = topic.url(1, "publish?delay_ms=1");
        let response = Http::new()
            .post_json(&publish, &json!({"value": value}))
            .await
            .unwrap();
        assert!(response.json()["due_ms"].is_i64(), "{response}");
        eventually("the record is delivered", DEADLINE, async || {
            ensure!(Http::new().get(&topic.url(1, "delayed")).await?.json()["count"] == 0);
            Ok(())
        })
        .await;
    };
    deliver("before").await;
    let _open = begin(&cluster, "open", &topic, Version::Two).await;
    deliver("behind").await;

    let dir = tempfile::tempdir().unwrap();
    let saved = dir.path().to_str().unwrap();
    for (command, expected) in [
        (&["backup", saved, "--wait-for=5s"][..], 1),
        (&["topic", "delete", &topic.name, "--yes"], 0),
        (&["restore", saved, "--allow-partial"], 1),
    ] {
        let (code, output) = pubsub(&cluster.url(1), command).await;
        assert_eq!(code, expected, "{output}");
    }
    await_values(&topic, 1, &["before", "behind"]).await;
}
