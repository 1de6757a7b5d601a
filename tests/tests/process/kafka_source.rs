//! `pubsub mirror` with a Kafka source. Another cluster's Kafka port stands in for Apache Kafka.

use anyhow::ensure;
use pubsub_tests::cluster::await_condition::{eventually, scaled};
use pubsub_tests::cluster::process::binary;
use pubsub_tests::cluster::topic::Topic;
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::{Content, Http};
use pubsub_tests::kafka::batch::{Fetched, Record};
use pubsub_tests::kafka::client::Client;
use pubsub_tests::kafka::transactions::{Transactor, Version};
use rcgen::generate_simple_self_signed;
use serde_json::json;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;
use tokio::time::timeout;

const DEADLINE: Duration = Duration::from_secs(60);
const PARTITIONS: i32 = 3;
const GROUP: &str = "billing";

fn mirror(source: &Cluster, target: &Cluster, arguments: &[&str]) -> Command {
    let mut command = Command::new(binary("pubsub"));
    command
        .arg("mirror")
        .args(arguments)
        .env_clear()
        .env("PUBSUB_BROKERS", target.url(1))
        .env(
            "PUBSUB_SOURCE",
            format!("kafka://{}", source.place(1).kafka),
        )
        .env("PUBSUB_SOURCE_MECHANISM", "SCRAM-SHA-512")
        .env("PUBSUB_SOURCE_USER", "ann")
        .env("PUBSUB_SOURCE_PASSWORD", "pencil")
        .stdin(Stdio::null())
        .kill_on_drop(true);
    command
}

async fn add_user(cluster: &Cluster) {
    let users = json!([{"name": "ann", "password": "pencil"}]);
    let grant = json!({"scram_users": users, "topics": ["*"], "groups": ["*"], "allow": ["read"]});
    let url = format!("{}/admin/grants/mirror", cluster.url(1));
    let content = Content::json(grant.to_string());
    let response = Http::new().send("PUT", &url, content).await.unwrap();
    assert!(response.status < 300, "{response}");
}

/// Writes two records to each partition, in a transaction that stays open.
async fn write(producer: &mut Transactor, topic: &str, value: &str) {
    let record = Record {
        key: Some(b"key".to_vec()),
        headers: vec![("h".to_owned(), Some(vec![0xff])), ("h".to_owned(), None)],
        ..Record::of(value)
    };
    for partition in 0..PARTITIONS {
        let records = [record.clone(), Record::of(value)];
        let (code, _) = producer.produce(topic, partition, &records).await.unwrap();
        assert_eq!(code, 0);
    }
}

/// Returns the committed records and the end of each partition.
async fn contents(client: &mut Client, topic: &str) -> anyhow::Result<Vec<(Vec<Fetched>, i64)>> {
    let mut all = Vec::new();
    for partition in 0..PARTITIONS {
        all.push(client.read_committed(topic, partition, 0).await?);
    }
    Ok(all)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_migration_keeps_offsets_drops_aborted_records_and_waits_for_the_group() {
    let with_kafka = || Settings {
        kafka: true,
        ..Settings::default()
    };
    let single = Settings {
        brokers: 1,
        voters: vec![1],
        ..with_kafka()
    };
    let (source, target) = tokio::join!(Cluster::ready(with_kafka()), Cluster::ready(single));
    let source = Arc::new(source);
    add_user(&source).await;
    let topic = Topic::create(&source, 1, "orders", "partitions=3&wait=ready").await;
    let name = topic.name.as_str();
    let run = ["run", "--topic", name, "--snapshot-interval", "200ms"];

    let address = source.place(1).kafka;
    let mut producer = Transactor::init(address, name, Version::Two).await.unwrap();
    write(&mut producer, name, "first").await;
    producer.commit().await.unwrap();
    write(&mut producer, name, "aborted").await;
    producer.abort().await.unwrap();

    let mut wrong = mirror(&source, &target, &run);
    wrong.env("PUBSUB_SOURCE_PASSWORD", "hunter2");
    let refused = timeout(scaled(DEADLINE), wrong.output())
        .await
        .unwrap()
        .unwrap();
    let text = String::from_utf8_lossy(&refused.stderr);
    assert_eq!(refused.status.code(), Some(4), "{text}");
    assert!(
        text.contains("login failed") && !text.contains("hunter2"),
        "{text}"
    );

    let _worker = mirror(&source, &target, &run).spawn().unwrap();
    let mut reader = Client::new(target.place(1).kafka, None);
    let expected = contents(&mut producer.client, name).await.unwrap();
    let url = format!("{}/admin/topics/{name}", target.url(1));
    eventually("the records are copied", DEADLINE, async || {
        ensure!(Http::new().get(&url).await?.status == 200, "no mirror yet");
        let found = contents(&mut reader, name).await?;
        ensure!(found == expected, "{found:?}");
        Ok(())
    })
    .await;

    // The mirror must find the new leader of this broker's partition.
    source.sigterm(2).await.unwrap();
    write(&mut producer, name, "last").await;
    assert_eq!(producer.commit_offset(GROUP, name, 0, 2).await.unwrap(), 0);
    producer.commit().await.unwrap();

    topic.subscribe(1, GROUP, "me").await.unwrap().expect(200);
    let mut promote = mirror(&source, &target, &["promote", "--timeout", "2m"]);
    let mut promotion = promote.stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(promotion.stderr.take().unwrap()).lines();
    loop {
        let line = lines.next_line().await.unwrap();
        let line = line.expect("the promotion waits for the group");
        eprintln!("{line}");
        assert!(!line.contains("freezing") && !line.contains("stay writable"));
        if line.contains("group billing still has members") {
            break;
        }
    }

    let leave = json!({"topic": name, "group_id": GROUP, "consumer_id": "me"});
    let unsubscribe = format!("{}/unsubscribe", source.url(1));
    Http::new()
        .post_json(&unsubscribe, &leave)
        .await
        .unwrap()
        .expect(200);
    while let Some(line) = lines.next_line().await.unwrap() {
        eprintln!("{line}");
    }
    assert!(promotion.wait().await.unwrap().success());

    let copied = contents(&mut reader, name).await.unwrap();
    let offsets: Vec<i64> = copied[0].0.iter().map(|it| it.offset).collect();
    assert_eq!(offsets, [0, 1, 6, 7]);
    assert_eq!(copied, contents(&mut producer.client, name).await.unwrap());
    assert_eq!(reader.offset(GROUP, name, 0, true).await.unwrap(), (0, 2));
    let described = Http::new().get(&url).await.unwrap().expect(200);
    assert_eq!(described["mirror"]["mode"], "writable");

    // Repeating the command finds a producer that was overlooked, even before it commits.
    let promote_again = async || {
        let mut again = mirror(&source, &target, &["promote"]);
        let output = timeout(scaled(DEADLINE), again.output()).await;
        output.unwrap().unwrap()
    };
    let quiet = promote_again().await;
    assert!(quiet.status.success(), "{quiet:?}");

    // The target's own records must not hide Kafka's.
    let publish = format!("{}/topics/{name}/publish?partition=0", target.url(1));
    let own = json!({"records": [{"value": 1}, {"value": 2}]});
    let published = Http::new().post_json(&publish, &own).await.unwrap();
    assert!(published.status < 300, "{published}");

    write(&mut producer, name, "late").await;
    let late = promote_again().await;
    let text = String::from_utf8_lossy(&late.stderr);
    assert_eq!(late.status.code(), Some(1), "{text}");
    for (partition, (_, end)) in copied.iter().enumerate() {
        let last = end + 1;
        let missing = format!("topic {name}, partition {partition}, offsets {end} to {last}");
        assert!(text.contains(&missing), "{text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_source_with_tls_is_copied_only_if_its_certificate_is_trusted() {
    let directory = TempDir::new().unwrap();
    let file = |name: &str| directory.path().join(name);
    for name in ["tls", "other"] {
        let hosts = ["127.0.0.1".to_owned(), "localhost".to_owned()];
        let made = generate_simple_self_signed(hosts).unwrap();
        let key = made.signing_key.serialize_pem();
        std::fs::write(file(&format!("{name}.crt")), made.cert.pem()).unwrap();
        std::fs::write(file(&format!("{name}.key")), key).unwrap();
    }

    let single = || Settings {
        brokers: 1,
        voters: vec![1],
        kafka: true,
        ..Settings::default()
    };
    let tls_dir = directory.path().display().to_string();
    let with_tls = Settings {
        environment: [("PUBSUB_TLS_DIR".to_owned(), tls_dir)].into(),
        ..single()
    };
    let (source, target) = tokio::join!(Cluster::ready(with_tls), Cluster::ready(single()));
    let source = Arc::new(source);
    add_user(&source).await;
    let topic = Topic::create(&source, 1, "orders", "partitions=3&wait=ready").await;
    let name = topic.name.as_str();

    let address = source.place(1).kafka;
    let mut producer = Transactor::init(address, name, Version::Two).await.unwrap();
    write(&mut producer, name, "first").await;
    producer.commit().await.unwrap();

    let start = |authority: &str, stderr: Stdio| {
        mirror(&source, &target, &["run", "--topic", name])
            .env("PUBSUB_SOURCE", format!("kafka+tls://{address}"))
            .env("PUBSUB_SOURCE_CA_FILE", file(authority))
            .stderr(stderr)
            .spawn()
            .unwrap()
    };
    let mut wrong = start("other.crt", Stdio::piped());
    let mut lines = BufReader::new(wrong.stderr.take().unwrap()).lines();
    let line = timeout(scaled(DEADLINE), lines.next_line()).await.unwrap();
    let line = line.unwrap().expect("the worker names the cause");
    assert!(
        line.contains("invalid peer certificate") && line.contains("--source-ca-file"),
        "{line}"
    );
    wrong.kill().await.unwrap();

    let _worker = start("tls.crt", Stdio::inherit());
    let mut reader = Client::new(target.place(1).kafka, None);
    let url = format!("{}/admin/topics/{name}", target.url(1));
    eventually("the records are copied", DEADLINE, async || {
        ensure!(Http::new().get(&url).await?.status == 200, "no mirror yet");
        let found = contents(&mut reader, name).await?;
        ensure!(found.iter().all(|it| it.0.len() == 2), "{found:?}");
        Ok(())
    })
    .await;
}
