//! Jobs during changes to their topic: redriven dead letters, recreated topics, added partitions,
//! compaction.

use super::*;
use pubsub_core::wire::admin::Partitioner;
use pubsub_tests::cluster::process::binary;
use std::process::Output;

async fn post(topic: &Topic, records: Value) {
    topic
        .post(
            1,
            "",
            Content::json(json!({"records": records}).to_string()),
        )
        .await
        .unwrap()
        .expect(200);
}

async fn admin(topic: &Topic, method: &str, query: &str, body: Value) -> Answer {
    let url = format!(
        "{}/admin/topics/{}?{query}",
        topic.cluster.url(1),
        topic.name
    );
    Http::default()
        .try_send(method, &url, Content::json(body.to_string()), WAIT_MAX)
        .await
        .unwrap()
}

async fn recreate(topic: &Topic) {
    admin(topic, "DELETE", "", json!({})).await.expect(200);
    let url = format!("{}/admin/topics?wait=ready", topic.cluster.url(1));
    Http::default()
        .post_json(&url, &json!({"name": topic.name}))
        .await
        .unwrap()
        .expect(200);
}

async fn pubsub(cluster: &Cluster, arguments: &[&str]) -> Output {
    let mut command = tokio::process::Command::new(binary("pubsub"));
    command
        .args(arguments)
        .env("PUBSUB_BROKERS", cluster.urls().join(","))
        .kill_on_drop(true);
    tokio::time::timeout(WAIT_MAX, command.output())
        .await
        .unwrap()
        .unwrap()
}

impl Group<'_> {
    /// Takes the next job and dead-letters it.
    async fn fail(&self) -> Value {
        let taken = self.take(1, 1, 10_000).await;
        assert_eq!(offsets(&taken).len(), 1, "{taken}");
        self.ack(1, json!({"dead": receipts(&taken)}))
            .await
            .expect(200);
        self.finishes(taken["records"][0]["offset"].as_i64().unwrap())
            .await;
        taken["records"][0].clone()
    }

    async fn reset(&self) {
        let url = format!("{}/groups/{}/reset", self.topic.cluster.url(1), self.name);
        self.http
            .post_json(&url, &json!({"topic": self.topic.name, "to": "earliest"}))
            .await
            .unwrap()
            .expect(200);
    }

    async fn counts(&self, name: &str, count: u64) {
        eventually(
            "the skipped records are counted",
            Duration::from_secs(20),
            async || {
                self.take(1, 1, 0).await;
                let described = self.described().await;
                let mut queues = described["work"].as_array().unwrap().iter();
                ensure!(queues.any(|queue| queue[name] == count), "{described}");
                Ok(())
            },
        )
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_letter_headers_that_a_worker_passes_on_do_not_count_in_the_next_topic() {
    let cluster = CLUSTER.get().await;
    let orders = Topic::create(&cluster, 1, "orders", "rf=3").await;
    let invoices = Topic::create(&cluster, 1, "invoices", "rf=3").await;
    let mailers = Group::of(&orders);
    let billing = Group::of(&invoices);
    publish(&orders, 1).await;
    mailers.fail().await;
    let redriven = json!([{"value": "again", "headers": mailers.dead().await[0]["headers"]}]);
    post(&invoices, redriven.clone()).await;
    assert_eq!(billing.fail().await["value"], "again");
    let dead = billing.dead().await;
    assert_eq!(
        dead[0]["headers"]["dead-letter-topic"], invoices.name,
        "{dead:?}"
    );
    // Republish a dead letter to the topic that it came from. Only the group in which the job
    // failed may receive the republished record.
    post(&orders, redriven).await;
    assert_eq!(offsets(&Group::of(&orders).take(1, 10, 10_000).await), [0]);
    assert_eq!(offsets(&mailers.take(1, 10, 10_000).await), [1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_group_with_dead_letters_of_its_own_skips_those_of_others() {
    let cluster = CLUSTER.get().await;
    let orders = Topic::create(&cluster, 1, "orders", "rf=3").await;
    publish(&orders, 1).await;
    for name in [format!("{}.dead", orders.name), unique("failed")] {
        let mailers = Group::of(&orders);
        mailers.set(json!({"dead_letter_topic": name})).await;
        mailers.fail().await;
        let letters = Topic::named(&cluster, &name);
        let observed = Group::of(&letters).take(1, 1, 10_000).await;
        assert_eq!(offsets(&observed), [0], "{observed}");

        let source = Group::of(&orders);
        if name.ends_with(".dead") {
            source.take(1, 1, 10_000).await;
        } else {
            source.set(json!({"dead_letter_topic": name})).await;
        }
        let alerts = Group {
            name: source.name.clone(),
            ..Group::of(&letters)
        };
        alerts.counts("skipped_dead_letters", 1).await;
        let set = pubsub(
            &cluster,
            &[
                "group",
                "set",
                &alerts.name,
                "--topic",
                &name,
                "--dead-letters",
                "all",
            ],
        )
        .await;
        let shown = String::from_utf8_lossy(&set.stdout);
        assert!(
            shown.contains("dead letters  all, 1 record(s) skipped because other"),
            "{set:?}"
        );
        alerts.reset().await;
        assert_eq!(
            alerts.fail().await["headers"]["dead-letter-group"],
            mailers.name
        );
        assert!(
            alerts.dead().await.is_empty(),
            "a dead letter is not dead-lettered again"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_receipt_from_before_a_reset_or_a_recreated_topic_acknowledges_nothing() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "orders", "rf=3").await;
    let group = Group::of(&topic);
    publish(&topic, 1).await;
    let mut old = receipts(&group.take(1, 1, 10_000).await);
    recreate(&topic).await;
    publish(&topic, 1).await;
    for _ in 0..2 {
        let new = receipts(&group.take(1, 1, 10_000).await);
        let expired = group
            .ack(1, json!({"done": old}))
            .await
            .expect_problem(409, "RECEIPT_EXPIRED");
        assert_eq!(
            (&expired["refused"], group.committed().await),
            (&json!(old), -1)
        );
        group.ack(1, json!({"done": new})).await.expect(200);
        old.extend(new);
        group.reset().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_filter_survives_the_recreation_of_its_topic() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "orders", "rf=3").await;
    let group = Group::of(&topic);
    group.set(json!({"filter": [{"prefix": "eu-"}]})).await;
    recreate(&topic).await;
    post(
        &topic,
        json!([{"key": "us-1", "value": 1}, {"key": "eu-1", "value": 1}]),
    )
    .await;
    assert_eq!(offsets(&group.take(1, 10, 10_000).await), [1]);
    group.counts("filtered", 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_that_moves_to_another_partition_stays_with_one_worker_and_in_order() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "orders", "rf=3&partitions=2").await;
    let moves = |key: &String| {
        [2, 3].map(|count| Partitioner::Murmur2.partition(key.as_bytes(), count)) == [1, 0]
    };
    let key = (0..)
        .map(|number: u32| format!("k{number}"))
        .find(moves)
        .unwrap();
    let job = |number: u32| json!({"key": key, "value": number});
    let running = Group::of(&topic);
    let late = Group::of(&topic);
    post(&topic, json!([job(0), job(1)])).await;
    let first = running.take(1, 10, 10_000).await;
    let altered = admin(&topic, "PATCH", "", json!({"partitions": 3}))
        .await
        .expect(200);
    assert_eq!(altered.get("warnings"), None);
    post(&topic, json!([job(2), job(3)])).await;
    assert_eq!(
        running.take(1, 10, 1_000).await["records"],
        json!([]),
        "the key is with a worker"
    );
    running
        .ack(1, json!({"done": receipts(&first)}))
        .await
        .expect(200);
    for (group, next) in [(running, 1), (late, 0)] {
        for number in next..4 {
            let taken = group.take(1, 10, 10_000).await;
            assert_eq!(
                (offsets(&taken).len(), &taken["records"][0]["value"]),
                (1, &json!(number)),
                "{taken}"
            );
            group
                .ack(1, json!({"done": receipts(&taken)}))
                .await
                .expect(200);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn adding_partitions_to_a_compacted_topic_warns_about_tombstones() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "state", "rf=3&compact=true").await;
    let altered = admin(&topic, "PATCH", "", json!({"partitions": 2}))
        .await
        .expect(200);
    assert!(
        altered["warnings"][0]
            .as_str()
            .is_some_and(|text| text.contains("tombstones")),
        "{altered}"
    );
    for (change, warns) in [
        ("--partitions=3", true),
        ("--partitions=3", false),
        ("--compact=false", false),
        ("--compact=true", true),
    ] {
        let output = pubsub(&cluster, &["topic", "alter", &topic.name, change]).await;
        let warned = String::from_utf8_lossy(&output.stderr).contains("tombstones");
        assert_eq!(
            (output.status.success(), warned),
            (true, warns),
            "{change}: {output:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_filter_with_an_unknown_operator_is_refused() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "orders", "rf=3").await;
    for filter in [
        "header:kind!=test",
        "header:kind==test",
        "header:kind = test",
    ] {
        let output = pubsub(
            &cluster,
            &[
                "group",
                "set",
                "typo",
                "--topic",
                &topic.name,
                "--filter",
                filter,
            ],
        )
        .await;
        assert_eq!(output.status.code(), Some(2), "{output:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_with_delayed_records_is_not_empty() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "orders", "rf=3&partitions=12").await;
    let other = Topic::create(&cluster, 1, "orders", "rf=3&partitions=12").await;
    for partition in 0..12 {
        let query = format!("?delay_ms=3600000&partition={partition}");
        topic
            .post(1, &query, Content::json(r#"{"value": 1}"#))
            .await
            .unwrap()
            .expect(202);
    }
    let refused = admin(&topic, "DELETE", "if_empty=true", json!({}))
        .await
        .expect_problem(409, "TOPIC_NOT_EMPTY");
    assert!(
        refused["detail"]
            .as_str()
            .unwrap()
            .starts_with("12 delayed"),
        "{refused}"
    );
    admin(&other, "DELETE", "if_empty=true", json!({}))
        .await
        .expect(200);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_job_that_is_compacted_away_gets_a_dead_letter_and_frees_its_key() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "state", "rf=3&compact=true").await;
    let group = Group::of(&topic);
    let jobs = json!([{"key": "retried", "value": 1}, {"key": "failed", "value": 1}]);
    post(&topic, jobs.clone()).await;
    let old = receipts(&group.take(1, 2, 10_000).await);
    group
        .ack(1, json!({"retry": [old[0]], "delay_ms": 3_600_000}))
        .await
        .expect(200);
    post(&topic, jobs).await;
    for id in [1, 2, 3] {
        eventually("the old jobs are compacted away", WAIT_MAX, async || {
            post(&topic, json!([{"key": "other", "value": 1}])).await;
            group.ack(1, json!({"renew": [old[1]]})).await.expect(200);
            let left = group
                .http
                .get(&topic.url(id, "records?partition=0&from=0"))
                .await?
                .json();
            ensure!(
                left["replica_id"] == id && left["records"][0]["offset"] == 2,
                "{left}"
            );
            Ok(())
        })
        .await;
    }
    group
        .ack(1, json!({"dead": [old[1]], "reason": "broken"}))
        .await
        .expect(200);
    let mut taken = BTreeSet::new();
    eventually(
        "the newer jobs are delivered",
        Duration::from_secs(25),
        async || {
            taken.extend(offsets(&group.take(1, 10, 1_000).await));
            ensure!(taken.contains(&2) && taken.contains(&3), "{taken:?}");
            Ok(())
        },
    )
    .await;
    let dead = group.dead().await;
    let letter = |offset: &str| {
        &dead
            .iter()
            .find(|letter| letter["headers"]["dead-letter-offset"] == offset)
            .unwrap()["headers"]
    };
    assert_eq!(letter("0")["dead-letter-key"], "retried");
    assert_eq!(letter("1")["dead-letter-reason"], "broken");
    assert_eq!(letter("1")["dead-letter-compacted"], "true");
}
