//! Batches are corrupt on every replica.

use super::{
    FAST_SCRUBBER, TIMEOUT, await_metric, await_text, orders, overwrite, overwrite_in, pubsub,
    start, verify, zero_page,
};
use anyhow::ensure;
use pubsub_tests::cluster::Cluster;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::topic::Topic;
use pubsub_tests::http::{Content, Http};
use serde_json::json;
use std::sync::Arc;

/// Publishes enough small batches to move all earlier ones into segments.
async fn flush(cluster: &Arc<Cluster>) {
    let filler = Topic::create(cluster, 1, "filler", "wait=ready").await;
    for _ in 0..200 {
        filler.publish(1, "x".repeat(380)).await;
    }
}

/// Corrupts the batches with the texts that `texts` returns for each broker, while all are stopped.
fn corrupt_all<const N: usize>(cluster: &Cluster, texts: impl Fn(u32) -> [String; N]) {
    cluster.ids().into_iter().for_each(|id| cluster.kill9(id));
    for id in cluster.ids() {
        for text in texts(id) {
            assert!(overwrite(&cluster.place(id).data, &text, "?"), "{text}");
        }
    }
    cluster
        .ids()
        .into_iter()
        .for_each(|id| cluster.start_broker(id));
}

/// Discards the one range that the dry run reports.
async fn discard(cluster: &Cluster, topic: &str) {
    await_text(cluster, 1, "/healthz/cluster", "pubsub cluster discard 1").await;
    let plan = eventually("the dry run lists the batch", TIMEOUT, async || {
        let plan = pubsub(cluster, "cluster discard 1 -o json").await?;
        ensure!(plan.matches(topic).count() == 1, "{plan}");
        Ok(plan)
    })
    .await;

    let done = pubsub(
        cluster,
        "cluster discard 1 --batches --yes-lose-records -o json",
    )
    .await;
    assert_eq!(done.unwrap(), plan);
    // The other replicas repair themselves later, and broker 1 may not have their health reports yet.
    for id in cluster.ids() {
        let data = cluster.place(id).data;
        eventually("all batches are intact", TIMEOUT, async || {
            verify(&data, "").await
        })
        .await;
    }
    await_text(cluster, 1, "/healthz/cluster", r#""status":"ok""#).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_continues_without_a_discarded_commit() {
    for brokers in [1, 3] {
        let cluster = start(brokers, &[]).await;
        let (topic, _) = orders(&cluster).await;
        for offset in [100, 200] {
            topic
                .commit(1, "billing", "one", offset)
                .await
                .unwrap()
                .expect(200);
        }
        flush(&cluster).await;
        corrupt_all(&cluster, |_| [r#""offset":200"#.to_owned()]);

        discard(&cluster, "__groups").await;
        await_text(&cluster, 1, "/groups/billing", r#""committed":100"#).await;
        topic
            .commit(1, "billing", "one", 250)
            .await
            .unwrap()
            .expect(200);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_that_only_an_out_of_sync_replica_has_is_not_discarded() {
    let cluster = start(3, &[FAST_SCRUBBER]).await;
    let (topic, _) = orders(&cluster).await;
    let commit = async |offset| {
        let response = topic.commit(1, "billing", "one", offset).await;
        response.unwrap().expect(200);
    };
    commit(100).await;
    cluster.sigterm(3).await.unwrap();
    commit(200).await;
    for _ in 0..200 {
        topic.publish(1, "x".repeat(380)).await;
    }

    [1, 2].into_iter().for_each(|id| cluster.kill9(id));
    for id in [1, 2] {
        for text in [r#""offset":100"#, r#""offset":200"#] {
            assert!(overwrite(&cluster.place(id).data, text, "?"), "{text}");
        }
    }
    (1..=3).for_each(|id| cluster.start_broker(id));

    discard(&cluster, "__groups").await;
    await_text(&cluster, 1, "/groups/billing", r#""committed":100"#).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_other_delayed_records_are_delivered_after_one_is_discarded() {
    for restarts in [true, false] {
        let cluster = start(1, &[FAST_SCRUBBER]).await;
        let topic = Topic::create(&cluster, 1, "later", "wait=ready").await;
        for value in ["before", "doomed", "after"] {
            let body = Content::json(json!({"value": value}).to_string());
            assert!(topic.post(1, "?delay_ms=15000", body).await.unwrap().status < 300);
        }
        flush(&cluster).await;
        match restarts {
            true => corrupt_all(&cluster, |_| ["doomed".to_owned()]),
            false => assert!(overwrite(&cluster.place(1).data, "doomed", "?")),
        }

        discard(&cluster, "__later").await;
        await_text(
            &cluster,
            1,
            &format!("/topics/{}/records?from=0", topic.name),
            r#""after""#,
        )
        .await;
        assert_eq!(topic.equal_log(&[1]).await.len(), 2);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_extent_is_repaired_if_each_replica_has_a_part_of_it() {
    let cluster = start(3, &[FAST_SCRUBBER]).await;
    let topic = Topic::create(&cluster, 1, "parts", "rf=3&wait=ready").await;
    for number in 0..3 {
        topic.publish(1, format!("third-{number}")).await;
    }
    let records = topic.equal_log(&cluster.ids()).await;
    flush(&cluster).await;

    corrupt_all(&cluster, |id| {
        [id, id + 1].map(|number| format!("third-{}", number % 3))
    });
    for id in cluster.ids() {
        await_metric(&cluster, id, "batches_repaired_total", |count| count > 0).await;
    }
    assert_eq!(topic.equal_log(&cluster.ids()).await, records);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_holds_every_readable_record_and_lists_the_others() {
    let cluster = start(1, &[]).await;
    let (topic, _) = orders(&cluster).await;
    let intact = Topic::create(&cluster, 1, "intact", "wait=ready").await;
    cluster.sigterm(1).await.unwrap();
    assert!(overwrite(&cluster.place(1).data, "order-000", "?"));
    zero_page(&cluster.place(1).data, "order-070");
    cluster.start_broker(1);
    cluster.wait_ready().await;

    let dir = cluster.dir().join("backup");
    let report = pubsub(&cluster, &format!("backup {}", dir.display()))
        .await
        .unwrap_err()
        .to_string();
    for offsets in ["0 to 19", "60 to 79"] {
        assert!(
            report.contains(&format!("corrupt records at offsets {offsets}")),
            "{report}"
        );
    }

    let restore = async |topic: &Topic, options: &str| {
        let line = format!("restore {} --topic {} {options}", dir.display(), topic.name);
        pubsub(&cluster, &line).await.map_err(|it| it.to_string())
    };
    restore(&intact, "--as whole").await.unwrap();
    for options in ["--dry-run", "--as refused", "--as rest --allow-partial"] {
        assert!(
            restore(&topic, options)
                .await
                .unwrap_err()
                .contains("60 to 79")
        );
    }
    let url = Topic::named(&cluster, "rest").url(1, "records?from=0&max_records=1000");
    let page = Http::new().get(&url).await.unwrap().expect(200);
    let restored = page["records"].as_array().unwrap().iter();
    let offsets: Vec<_> = restored.filter_map(|it| it["offset"].as_u64()).collect();
    assert_eq!(offsets, Vec::from_iter((20..60).chain(80..300)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_also_skips_a_corrupt_batch_that_is_in_no_segment_yet() {
    let cluster = start(1, &[]).await;
    let topic = Topic::create(&cluster, 1, "recent", "wait=ready").await;
    for value in ["before", "doomed", "after"] {
        topic.publish(1, value).await;
    }
    cluster.sigterm(1).await.unwrap();
    assert!(overwrite_in(
        &cluster.place(1).data,
        "pubsub.sqlite",
        "doomed",
        "?"
    ));
    cluster.start_broker(1);
    cluster.wait_ready().await;

    let line = format!("backup {}", cluster.dir().join("backup").display());
    let report = pubsub(&cluster, &line).await.unwrap_err().to_string();
    assert!(
        report.contains("corrupt records at offsets 1 to 1"),
        "{report}"
    );
}
