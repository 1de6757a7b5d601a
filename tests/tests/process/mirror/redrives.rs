//! A planned promotion after a redrive was interrupted.

use super::{WAIT_MAX, call, command, create, one_broker, output, records, try_call};
use anyhow::ensure;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::{Content, Http};
use serde_json::{Value, json};

const REDRIVE: &str = "POST /groups/workers/redrive";

/// Creates a queue whose partition 0 is only on broker 3. Its dead letters have the values 0 and 2
/// for that partition, and 1 and 3 for the other.
async fn create_queue(source: &Cluster, topic: &str) {
    let settings = json!({"name": topic, "rf": 1, "partitions": 2, "owner_id": 3});
    create(source, settings).await;
    let queue = json!({"topic": topic, "max_attempts": 1});
    call(source, "PATCH /groups/workers", queue).await;

    // The first redrive raises the feature level, which needs all brokers.
    call(source, REDRIVE, json!({"topic": topic})).await;

    create(source, json!({"name": format!("{topic}.dead"), "rf": 3})).await;
    let letter = |value: u64| {
        let headers = json!({
            "dead-letter-group": "workers",
            "dead-letter-topic": topic,
            "dead-letter-partition": (value % 2).to_string(),
            "dead-letter-offset": value.to_string(),
        });
        json!({"value": value, "headers": headers})
    };
    let letters: Vec<Value> = (0..4).map(letter).collect();
    let publish = format!("POST /topics/{topic}.dead/publish?partition=0");
    call(source, &publish, json!({"records": letters})).await;
}

/// Leaves a step open that has published only the jobs of partition 1. Broker 3 must be down.
async fn redrive_half(source: &Cluster, topic: &str) {
    let url = format!("{}/groups/workers/redrive", source.url(1));
    eventually("the online partition has its jobs", WAIT_MAX, async || {
        let body = Content::json(json!({"topic": topic}).to_string());
        let response = Http::new().try_send("POST", &url, body, WAIT_MAX).await?;
        assert_ne!(response.status, 200, "{response}");
        ensure!(records(source, topic, 1).await?.len() == 2, "{response}");
        Ok(())
    })
    .await;
}

/// Freezes a topic without giving the source a chance to complete its redrive.
async fn freeze_at_once(source: &Cluster, topic: &str) {
    for action in ["stop_consumers", "freeze"] {
        let changes = json!({"changes": [{"topic": topic, "action": action}]});
        eventually("the mode is changed", WAIT_MAX, async || {
            let changed = try_call(source, "POST /admin/mirrors", changes.clone()).await?;
            ensure!(changed["results"] == json!([{"Ok": null}]), "{changed}");
            Ok(())
        })
        .await;
    }
}

/// Returns the values in both partitions, sorted.
async fn values(cluster: &Cluster, topic: &str) -> anyhow::Result<Vec<u64>> {
    let mut all = records(cluster, topic, 0).await?;
    all.extend(records(cluster, topic, 1).await?);

    let mut values: Vec<_> = all.iter().filter_map(|it| it["value"].as_u64()).collect();
    values.sort_unstable();
    Ok(values)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_promotion_completes_an_interrupted_redrive_or_names_its_queue() {
    let (source, target) = tokio::join!(
        Cluster::ready(Settings::default()),
        Cluster::ready(one_broker())
    );
    create_queue(&source, "jobs").await;
    create_queue(&source, "stuck").await;

    source.kill9(3);
    tokio::join!(
        redrive_half(&source, "jobs"),
        redrive_half(&source, "stuck")
    );
    source.start_broker(3);
    source.wait_ready().await;
    for topic in ["jobs", "stuck"] {
        eventually("both partitions are online", WAIT_MAX, async || {
            let values = values(&source, topic).await?;
            ensure!(values == [1, 3], "{values:?}");
            Ok(())
        })
        .await;
    }
    freeze_at_once(&source, "stuck").await;

    let promoted = output(&mut command(&source, &target, &["promote", "--topic", "*"])).await;
    assert!(promoted.status.success(), "{promoted:?}");
    let log = String::from_utf8_lossy(&promoted.stderr);
    let is_named = |topic: &str| log.contains(&format!("of group workers in topic {topic} "));
    assert!(is_named("stuck") && !is_named("jobs"), "{log}");

    for (topic, redriven, expected) in [
        ("jobs", 0, vec![0, 1, 2, 3]),
        ("stuck", 4, vec![0, 1, 1, 2, 3, 3]),
    ] {
        let result = call(&target, REDRIVE, json!({"topic": topic})).await;
        assert_eq!(result["redriven"], redriven, "{result}");
        assert_eq!(values(&target, topic).await.unwrap(), expected);
    }
}
