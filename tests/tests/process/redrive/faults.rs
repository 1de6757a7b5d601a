//! Each job is redriven exactly once, even when redrives overlap and brokers are killed.

use super::{Queue, WAIT_MAX, values};
use anyhow::ensure;
use pubsub_client::Client;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::shared::alone;
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::Http;
use serde_json::json;
use std::sync::Arc;

/// Repeats a redrive request until it succeeds and reports `count` dead letters as redriven or
/// already redriven. An administrator would repeat a failed redrive in the same way.
async fn redrive_until_done(queue: &Queue, count: u64) {
    eventually("a redrive succeeds", WAIT_MAX, async || {
        let result = queue.admin.redrive(&queue.group, &queue.topic.name).await?;
        ensure!(
            result.redriven + result.already_redriven == count,
            "{result:?}"
        );
        Ok(())
    })
    .await;
}

/// Waits until a partition has a record at this offset.
async fn await_record(queue: &Queue, partition: u32, offset: u64) {
    let url = queue.topic.url(
        1,
        &format!("records?partition={partition}&from={offset}&wait_ms=2000&max_records=1"),
    );
    eventually("the record is published", WAIT_MAX, async || {
        let page = Http::new().get(&url).await?;
        ensure!(page.json()["records"][0].is_object(), "{page}");
        Ok(())
    })
    .await;
}

/// Asserts that each of the first `count` dead letters was redriven exactly once, and that both
/// partitions have them in their original order.
async fn assert_returned_once(queue: &Queue, count: u64) {
    for partition in 0..2 {
        await_record(queue, partition, count / 2 - 1).await;
        let expected: Vec<u64> = (u64::from(partition)..count).step_by(2).collect();
        let found = values(&queue.records(partition).await);
        assert!(
            found == expected,
            "partition {partition} has {} records instead of {}",
            found.len(),
            expected.len()
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_redrive_that_completes_another_counts_each_dead_letter_once() {
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let queue = Queue::create(&cluster, "rf=1&partitions=2&owner_id=3").await;
    // Run an empty redrive while all brokers are up. The first redrive raises the cluster's feature
    // level, which is not possible after broker 3 is killed below.
    assert_eq!(queue.redrive().await, (0, 0, 0));
    let name = format!("{}.dead", queue.topic.name);
    queue
        .call(
            "POST /admin/topics?wait=ready",
            json!({"name": name, "rf": 3, "partitions": 2}),
        )
        .await;
    for (partition, offsets) in [(0, 0..4), (1, 4..6)] {
        let letters: Vec<_> = offsets
            .map(|offset| queue.letter(offset % 2, offset))
            .collect();
        queue
            .call(
                &format!("POST /topics/{name}/publish?partition={partition}"),
                json!({"records": letters}),
            )
            .await;
    }

    // Leave a redrive unfinished. A redrive first stores an intent, which lists the dead letters to
    // publish. With broker 3 down, only some of them can be published, so the intent stays open.
    //
    // Select the dead letters in partition 1 of the dead-letter topic, because the test's final
    // redrive reads that partition last.
    cluster.kill9(3);
    let selected = json!([{"partition": 1, "offset": 0}, {"partition": 1, "offset": 1}]);
    let request = json!({"topic": queue.topic.name, "dead_letters": selected});
    let route = format!("POST /groups/{}/redrive", queue.group);
    let page = async |partition: u32| {
        let page = Http::new()
            .get(
                &queue
                    .topic
                    .url(1, &format!("records?partition={partition}&from=0")),
            )
            .await?;
        ensure!(page.status == 200, "{page}");
        Ok(page.json())
    };
    eventually("the online partition has its copy", WAIT_MAX, async || {
        assert_ne!(queue.send(1, &route, request.clone()).await?.status, 200);
        ensure!(page(1).await?["records"][0].is_object());
        Ok(())
    })
    .await;
    cluster.start_broker(3);
    cluster.wait_ready().await;
    eventually("the other partition is online", WAIT_MAX, async || {
        page(0).await
    })
    .await;
    assert_eq!(queue.redrive().await, (6, 0, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn each_job_returns_once_despite_concurrent_redrives_and_killed_brokers() {
    let _alone = alone().await;
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let queue = Queue::create(&cluster, "rf=3&partitions=2").await;
    let dead = queue.create_dead_letter_topic().await;
    queue.write_letters(&dead, 0..2_500, 2).await;
    let through = async |via: u32| {
        let admin = Client::new(&[cluster.url(via)]).unwrap().admin();
        admin
            .redrive(&queue.group, &queue.topic.name)
            .await
            .unwrap()
            .redriven
    };
    let (first, second, third) = tokio::join!(through(1), through(2), through(3));
    assert_eq!(first + second + third, 2_500);
    assert_returned_once(&queue, 2_500).await;

    queue.write_letters(&dead, 2_500..8_000, 2).await;

    // Leave a redrive half finished. A redrive first stores an intent, which lists the dead letters
    // that it is about to publish. After broker 3 is killed, only one of this topic's two
    // partitions accepts records. The redrive therefore publishes only half of the dead letters in
    // its intent.
    let half = Queue::create(&cluster, "rf=1&partitions=2&owner_id=3").await;
    half.write_letters(&half.create_dead_letter_topic().await, 0..10, 2)
        .await;
    cluster.kill9(3);
    let route = format!("POST /groups/{}/redrive", half.group);
    let request = json!({"topic": half.topic.name});
    let attempts = async {
        while half.send(1, &route, request.clone()).await.unwrap().json()["redriven"]
            .as_u64()
            .unwrap_or(0)
            == 0
        {}
    };
    tokio::select! {
        () = attempts => panic!("dead letters were counted although their partition is offline"),
        () = await_record(&half, 1, 4) => {}
    }

    let kills = async {
        await_record(&queue, 0, 1_250).await;
        [1, 2].into_iter().for_each(|id| cluster.kill9(id));
        [1, 2, 3]
            .into_iter()
            .for_each(|id| cluster.start_broker(id));
    };
    tokio::join!(
        redrive_until_done(&queue, 8_000),
        redrive_until_done(&queue, 8_000),
        kills
    );
    cluster.wait_ready().await;
    redrive_until_done(&half, 10).await;
    assert_returned_once(&half, 10).await;
    assert_returned_once(&queue, 8_000).await;
}
