//! Tests of how the command-line tool handles the input that users type.

use super::{CLUSTER, run, succeed, text};
use pubsub_tests::cluster::Cluster;
use pubsub_tests::cluster::topic::unique;
use serde_json::Value;

async fn topic(cluster: &Cluster) -> String {
    let topic = unique("typed");
    succeed(cluster, &format!("pubsub topic create {topic}")).await;
    topic
}

#[tokio::test(flavor = "multi_thread")]
async fn values_can_be_arguments_and_a_delay_can_be_zero() {
    let cluster = CLUSTER.get().await;
    let t = topic(&cluster).await;
    succeed(
        &cluster,
        &format!("pubsub publish {t} hello 'two words' && pubsub publish {t} --json -5"),
    )
    .await;
    succeed(
        &cluster,
        &format!("pubsub publish {t} now --delay 0 --retry-for 30s"),
    )
    .await;
    succeed(&cluster, &format!("echo piped | pubsub publish {t} -")).await;
    let read = format!("pubsub subscribe {t} --group {t} --from 1h30m --timeout 5s --until-end");
    assert_eq!(
        succeed(&cluster, &read).await,
        "hello\ntwo words\n-5\nnow\npiped\n"
    );
    assert_eq!(succeed(&cluster, &read).await, "");
}

#[tokio::test(flavor = "multi_thread")]
async fn subscribe_filters_by_key_but_never_commits_what_it_skipped() {
    let cluster = CLUSTER.get().await;
    let t = topic(&cluster).await;
    succeed(
        &cluster,
        &format!("seq 3 | pubsub publish {t} --key a && seq 4 9 | pubsub publish {t} --key b"),
    )
    .await;
    assert_eq!(
        succeed(
            &cluster,
            &format!("pubsub subscribe {t} --key a --until-end")
        )
        .await,
        "1\n2\n3\n"
    );
    assert_eq!(
        succeed(
            &cluster,
            &format!("pubsub subscribe {t} --key a --last 2 --until-end")
        )
        .await,
        "2\n3\n"
    );
    assert_eq!(
        succeed(&cluster, &format!("pubsub subscribe {t} --key b --max 1")).await,
        "4\n"
    );
    let rejected = run(
        &cluster,
        &format!("pubsub subscribe {t} --key a --group {t}"),
    )
    .await;
    assert!(
        text(&rejected.stderr).contains("--no-commit"),
        "{}",
        text(&rejected.stderr)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn records_can_be_one_json_array() {
    let cluster = CLUSTER.get().await;
    let t = topic(&cluster).await;
    let records = serde_json::json!([{"key": "k", "value": {"a": [1, "]"]}}, {"value": "b"}]);
    for array in [format!("{records}"), format!("\n{records:#}\n")] {
        std::fs::write(cluster.dir().join(&t), array).unwrap();
        succeed(
            &cluster,
            &format!("pubsub publish {t} --records --file {t}"),
        )
        .await;
    }
    let printed = succeed(&cluster, &format!("pubsub subscribe {t} --until-end")).await;
    assert_eq!(printed.replace(' ', ""), "{\"a\":[1,\"]\"]}\nb\n".repeat(2));
    let bad = run(
        &cluster,
        &format!(r#"echo '[{{"value": 1}}, {{"vaule": 2}}]' | pubsub publish {t} --records"#),
    )
    .await;
    let message = text(&bad.stderr);
    assert!(
        message.contains("line 2") && message.contains("element N"),
        "{message}"
    );
    let argument = run(
        &cluster,
        &format!(r#"pubsub publish {t} --records '[{{"value": 1}}]'"#),
    )
    .await;
    assert!(
        text(&argument.stderr).contains("not an array"),
        "{}",
        text(&argument.stderr)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_and_sizes_take_units() {
    let cluster = CLUSTER.get().await;
    let t = unique("retention");
    let config = async |command: String| {
        succeed(&cluster, &command).await;
        let described = succeed(&cluster, &format!("pubsub topic describe {t} -o json")).await;
        let config = &serde_json::from_str::<Value>(&described).unwrap()["config"];
        [
            config["retention_ms"].as_u64(),
            config["retention_bytes"].as_u64(),
        ]
    };
    let created = config(format!(
        "pubsub topic create {t} --retention 7d --retention-bytes 1Gi"
    ))
    .await;
    assert_eq!(created, [Some(604_800_000), Some(1 << 30)]);
    let altered = config(format!(
        "pubsub topic alter {t} --retention 1h30m --retention-bytes none"
    ))
    .await;
    assert_eq!(altered, [Some(5_400_000), None]);
    assert_eq!(
        config(format!("pubsub topic alter {t} --retention none")).await,
        [None, None]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn every_name_that_a_broker_accepts_works_in_every_command() {
    let cluster = Cluster::ready(super::single()).await;
    succeed(
        &cluster,
        "pubsub topic create t && echo 1 | pubsub publish t",
    )
    .await;
    let names = [
        ".", "..", "a/../b", "%2E%2E", "%1B..", "a+b c", "?#\\", "grüße",
    ];
    for name in names {
        succeed(
            &cluster,
            &format!("pubsub subscribe t --group-id '{name}' --max 1"),
        )
        .await;
    }
    succeed(&cluster, "pubsub backup saved").await;
    for name in names {
        let described = succeed(&cluster, &format!("pubsub group describe '{name}' -o json")).await;
        assert_eq!(
            serde_json::from_str::<Value>(&described).unwrap()["group_id"],
            name
        );
        succeed(
            &cluster,
            &format!("pubsub group reset '{name}' --to earliest"),
        )
        .await;
        succeed(
            &cluster,
            &format!("pubsub group set '{name}' --topic t --max-attempts 3"),
        )
        .await;
        succeed(&cluster, &format!("pubsub group delete '{name}' --yes")).await;
    }
    for name in [".", "..", "a/b"] {
        let set = format!("pubsub grant set {name} --service-account a/b --topic t --allow read");
        succeed(&cluster, &format!("{set} && pubsub grant delete {name}")).await;
    }
}
