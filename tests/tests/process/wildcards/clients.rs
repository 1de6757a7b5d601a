//! Selectors and filters in the Rust client and in `pubsub subscribe`.

use super::{CLUSTER, create, publish};
use pubsub_client::Client;
use pubsub_client::consumer::{ConsumeError, ConsumerConfig};
use pubsub_client::filter::Filter;
use pubsub_tests::cluster::Cluster;
use pubsub_tests::cluster::process::binary;
use pubsub_tests::cluster::topic::unique;
use serde_json::{Value, json};
use std::time::Duration;

/// Runs `pubsub subscribe`, and returns whether it succeeded, its output and its messages.
async fn subscribe(cluster: &Cluster, arguments: &str) -> (bool, String, String) {
    let mut command = tokio::process::Command::new(binary("pubsub"));
    command
        .arg("subscribe")
        .args(arguments.split(' '))
        .env_remove("BROKER_API")
        .env("PUBSUB_BROKERS", cluster.url(2))
        .kill_on_drop(true);
    let output = command.output().await.unwrap();
    (
        output.status.success(),
        String::from_utf8(output.stdout).unwrap(),
        String::from_utf8(output.stderr).unwrap(),
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_that_takes_over_resumes_after_the_commit_and_ends_the_first() {
    let cluster = CLUSTER.get().await;
    let prefix = unique("client");
    let topic = create(&cluster, &format!("{prefix}.a"), "rf=3").await;
    topic.publish_many(1, [json!(1), json!(2)]).await;
    let client = Client::new(&cluster.urls()).unwrap();
    let config = ConsumerConfig {
        wait: Duration::ZERO,
        ..ConsumerConfig::group(&format!("{prefix}.*"), &prefix, "c")
    };
    let start = || client.topics_consumer(config.clone(), Filter::default());

    let mut first = start().await.unwrap();
    assert_eq!(first.poll().await.unwrap().records.len(), 2);
    first.commit_first(1).await.unwrap();
    let mut second = start().await.unwrap();

    let records = second.poll().await.unwrap().records;
    let seen: Vec<_> = records
        .iter()
        .map(|it| (it.topic.as_str(), it.record.offset))
        .collect();
    assert_eq!(seen, [(topic.name.as_str(), 1)]);
    assert!(matches!(first.poll().await, Err(ConsumeError::TakenOver)));
    second.commit().await.unwrap();
    second.leave().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_command_names_each_records_topic_and_commits_what_it_printed() {
    let cluster = CLUSTER.get().await;
    let prefix = unique("command");
    let all = format!("{prefix}.* --until-end");
    let (is_ok, out, said) = subscribe(&cluster, &all).await;
    assert!(
        is_ok && out.is_empty() && said.contains("no topic"),
        "{said}"
    );

    let name = format!("{prefix}.a");
    let topic = create(&cluster, &name, "rf=3").await;
    topic.publish_many(1, [json!("x"), json!("y")]).await;
    for format in ["table", "labeled"] {
        let (_, out, said) = subscribe(&cluster, &format!("{all} -o {format}")).await;
        assert_eq!(out.matches(&name).count(), 2, "{out}{said}");
    }
    let (_, out, _) = subscribe(&cluster, &format!("{all} -o json --max 1")).await;
    assert_eq!(serde_json::from_str::<Value>(&out).unwrap()["topic"], name);

    for value in ["x", "y"] {
        let member = format!("{prefix}.* --group-id {prefix} --max 1");
        let (is_ok, out, said) = subscribe(&cluster, &member).await;
        assert!(is_ok, "{said}");
        assert_eq!(out, format!("{name}\t{value}\n"));
    }
    for option in ["--partition 0", "--last 3", "--from 7"] {
        let (is_ok, _, said) = subscribe(&cluster, &format!("{all} {option}")).await;
        assert!(!is_ok && said.contains("several topics"), "{said}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_command_filters_by_key_prefix_and_header() {
    let cluster = CLUSTER.get().await;
    let name = unique("chosen");
    let topic = create(&cluster, &name, "rf=3").await;
    for (key, kind) in [("a", "x"), ("b-1", "x"), ("b-2", "y"), ("c", "x")] {
        let record = json!({"key": key, "value": key, "headers": {"kind": kind}});
        publish(&topic, "", record).await;
    }

    let filter = "--key a --key-prefix b- --filter header:kind=x";
    for reader in ["--quiet", "--consumer-id c --no-commit"] {
        let arguments = format!("{name} --until-end {filter} {reader}");
        let (_, out, said) = subscribe(&cluster, &arguments).await;
        assert_eq!(out, "a\nb-1\n", "{said}");
    }
}
