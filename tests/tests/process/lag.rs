//! Consumer group lag: which records count, and which broker exports it.

use anyhow::ensure;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::topic::{Topic, unique};
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::{Content, Http};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

/// Returns the lag of a group as each broker exports it.
async fn exported(cluster: &Cluster, group: &str) -> anyhow::Result<Vec<String>> {
    let mut found = Vec::new();
    for url in cluster.urls() {
        let text = Http::new().get(&format!("{url}/metrics")).await?.text();
        let of = format!("pubsub_group_lag{{group=\"{group}\",");
        found.extend(
            text.lines()
                .filter(|line| line.starts_with(&of))
                .map(|line| line.rsplit(' ').next().unwrap().to_owned()),
        );
    }
    Ok(found)
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_records_are_no_lag_and_one_broker_exports_the_rest() {
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let group = unique("group");
    // Give the topic only one replica. Two of the three brokers must then query another broker for
    // the topic's offsets to compute the lag.
    let topic = Topic::create(&cluster, 1, "lag", "rf=1&retention_ms=1000").await;
    topic.publish_many(1, (0..5).map(Value::from)).await;
    topic.commit(1, &group, "gone", 0).await.unwrap();
    let lags = async || -> anyhow::Result<Vec<Value>> {
        let mut lags = Vec::new();
        for url in cluster.urls() {
            let seen = Http::new()
                .get(&format!("{url}/groups/{group}"))
                .await?
                .expect(200);
            lags.push(seen["partitions"][0]["lag"].clone());
        }
        Ok(lags)
    };
    eventually(
        "what retention deleted is not waited for",
        Duration::from_secs(30),
        async || {
            let lags = lags().await?;
            ensure!(lags == [0, 0, 0], "{lags:?}");
            Ok(())
        },
    )
    .await;
    let url = format!("{}/admin/topics/{}", cluster.url(1), topic.name);
    let kept = Content::json(json!({"retention_ms": null}).to_string());
    Http::new()
        .send("PATCH", &url, kept)
        .await
        .unwrap()
        .expect(200);
    topic.publish_many(2, (0..3).map(Value::from)).await;
    assert_eq!(lags().await.unwrap(), [3, 3, 3]);
    eventually(
        "one broker exports the lag",
        Duration::from_secs(40),
        async || {
            let found = exported(&cluster, &group).await?;
            ensure!(found == ["3"], "{found:?}");
            Ok(())
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_lag_of_a_queue_is_its_unfinished_jobs_even_if_no_worker_ever_ran() {
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let busy = unique("busy");
    let idle = unique("idle");
    let topic = Topic::create(&cluster, 1, "jobs", "rf=3").await;
    topic.publish_many(1, (0..100).map(Value::from)).await;
    let send = async |method: &str, path: &str, mut body: Value| {
        body["topic"] = json!(topic.name);
        let url = format!("{}{path}", cluster.url(1));
        Http::new()
            .send(method, &url, Content::json(body.to_string()))
            .await
            .unwrap()
            .expect(200)
    };
    send(
        "PATCH",
        &format!("/groups/{idle}"),
        json!({"max_attempts": 3}),
    )
    .await;
    send(
        "PATCH",
        &format!("/groups/{busy}"),
        json!({"ack_wait_ms": 300_000}),
    )
    .await;
    let mut receipts = Vec::new();
    while receipts.len() < 100 {
        let taken = send(
            "POST",
            "/take",
            json!({"group_id": busy, "max_records": 100, "timeout_ms": 10_000}),
        )
        .await;
        let jobs = taken["records"].as_array().unwrap();
        assert!(
            !jobs.is_empty(),
            "only {} jobs were delivered",
            receipts.len()
        );
        receipts.extend(jobs.iter().map(|job| job["receipt"].clone()));
    }
    send(
        "POST",
        "/ack",
        json!({"group_id": busy, "done": receipts[1..]}),
    )
    .await;
    let mut described = Vec::new();
    for url in cluster.urls() {
        for group in [&busy, &idle] {
            let seen = Http::new()
                .get(&format!("{url}/groups/{group}"))
                .await
                .unwrap()
                .expect(200);
            let first = &seen["partitions"][0];
            described.push(json!([first["committed"], first["lag"], first["stuck"]]));
        }
    }
    for pair in described.chunks(2) {
        assert_eq!(pair, [json!([-1, 1, false]), json!([-1, 100, true])]);
    }
    eventually("the metric agrees", Duration::from_secs(40), async || {
        let found = [
            exported(&cluster, &busy).await?,
            exported(&cluster, &idle).await?,
        ];
        ensure!(found == [["1"], ["100"]], "{found:?}");
        Ok(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn partitions_in_which_a_stopped_group_never_committed_count_as_lag() {
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let group = unique("group");
    let topic = Topic::create(&cluster, 1, "partial", "rf=1&partitions=3").await;
    for partition in 0..3 {
        let records = Content::json(json!({"records": [{"value": 1}, {"value": 2}]}).to_string());
        topic
            .post(1, &format!("?partition={partition}"), records)
            .await
            .unwrap()
            .expect(200);
    }
    let commit = json!({"topic": topic.name, "group_id": group, "consumer_id": "gone", "partition": 0, "offset": 1});
    Http::new()
        .post_json(&format!("{}/commit", cluster.url(1)), &commit)
        .await
        .unwrap()
        .expect(200);
    let seen = Http::new()
        .get(&format!("{}/groups/{group}", cluster.url(1)))
        .await
        .unwrap()
        .expect(200);
    let lags: Vec<_> = seen["partitions"]
        .as_array()
        .unwrap()
        .iter()
        .map(|at| &at["lag"])
        .collect();
    assert_eq!(lags, [0, 2, 2]);
    eventually(
        "one broker exports the lag",
        Duration::from_secs(40),
        async || {
            let found = exported(&cluster, &group).await?;
            ensure!(found == ["4"], "{found:?}");
            Ok(())
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_broker_reports_a_stall_until_the_group_commits() {
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let group = unique("group");
    let topic = Topic::create(&cluster, 1, "stalled", "rf=3").await;
    topic.publish_many(1, (0..5).map(Value::from)).await;
    topic.commit(1, &group, "hung", 0).await.unwrap();
    let stalls = async || {
        let mut stalls = Vec::new();
        for url in cluster.urls() {
            let seen = Http::new().get(&format!("{url}/groups/{group}")).await;
            stalls.push(seen.unwrap().expect(200)["partitions"][0]["stalled_ms"].as_u64());
        }
        stalls
    };
    assert_eq!(stalls().await, [None; 3]);

    eventually("the stall shows", Duration::from_secs(90), async || {
        let stalls = stalls().await;
        ensure!(stalls.iter().all(|ms| *ms >= Some(30_000)), "{stalls:?}");
        Ok(())
    })
    .await;
    topic.commit(1, &group, "hung", 1).await.unwrap();
    assert_eq!(stalls().await, [None; 3]);
}
