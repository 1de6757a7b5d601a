//! A group's settings take effect as soon as they are set.

use super::*;

async fn publish_keys(topic: &Topic, keys: &[&str]) {
    let records: Vec<Value> = keys
        .iter()
        .map(|key| json!({"key": key, "value": 1}))
        .collect();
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

#[tokio::test(flavor = "multi_thread")]
async fn any_broker_brings_the_usual_topic_of_dead_letters_back() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, &unique("work"), "rf=3").await;
    let group = Group::of(&topic);
    for via in [1, 2, 3] {
        group
            .set(json!({"dead_letter_topic": "elsewhere", "max_attempts": 3}))
            .await;
        let told = group
            .send(
                via,
                "PATCH",
                &format!("/groups/{}", group.name),
                json!({"dead_letter_topic": ""}),
            )
            .await;
        assert_eq!(
            told.expect(200)["dead_letter_topic"],
            format!("{}.dead", topic.name)
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_letters_go_to_no_topic_of_the_brokers_themselves() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, &unique("work"), "rf=3").await;
    let group = Group::of(&topic);
    let told = group
        .send(
            1,
            "PATCH",
            &format!("/groups/{}", group.name),
            json!({"dead_letter_topic": "__groups"}),
        )
        .await;
    let told = told.expect_problem(422, "VALIDATION_FAILED");
    assert_eq!(
        told["detail"][0]["loc"],
        json!(["body", "dead_letter_topic"])
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_that_wants_new_records_gets_those_published_before_its_first_worker_came() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, &unique("work"), "rf=3").await;
    let group = Group::of(&topic);
    publish(&topic, 3).await;
    group.set(json!({"from": "latest"})).await;
    publish(&topic, 2).await;
    group.set(json!({"from": "latest"})).await;
    assert_eq!(offsets(&group.take(1, 10, 10_000).await), [3, 4]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reset_also_moves_a_group_that_began_with_new_records() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, &unique("work"), "rf=3").await;
    let group = Group::of(&topic);
    publish(&topic, 3).await;
    group.set(json!({"from": "latest"})).await;
    group.take(1, 1, 0).await;
    let url = format!("{}/groups/{}/reset", cluster.url(1), group.name);
    group
        .http
        .post_json(&url, &json!({"to": "earliest"}))
        .await
        .unwrap()
        .expect(200);
    assert_eq!(offsets(&group.take(1, 10, 10_000).await), [0, 1, 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_filter_holds_for_all_records_that_nobody_has_had() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, &unique("work"), "rf=3").await;
    let group = Group::of(&topic);
    publish_keys(&topic, &["us-1", "us-2", "eu-1"]).await;
    assert_eq!(offsets(&group.take(1, 1, 10_000).await), [0]);
    group.set(json!({"filter": [{"prefix": "eu-"}]})).await;
    assert_eq!(offsets(&group.take(1, 10, 10_000).await), [2]);
    let work = &group.described().await["work"][0];
    assert_eq!(
        (&work["out"], &work["expired"]),
        (&json!(2), &json!(0)),
        "the first is still worked on"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn records_that_wait_for_their_key_come_once_the_order_is_of_no_matter() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, &unique("work"), "rf=3").await;
    let group = Group::of(&topic);
    publish_keys(&topic, &["same"; 4]).await;
    assert_eq!(offsets(&group.take(1, 10, 10_000).await), [0]);
    group.set(json!({"ordered": false})).await;
    assert_eq!(offsets(&group.take(1, 2, 10_000).await), [1, 2]);
    group.set(json!({"ordered": true})).await;
    assert_eq!(group.take(1, 1, 1_000).await["waiting_for"], "keys");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_is_told_how_long_it_has() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, &unique("work"), "rf=3").await;
    let group = Group::of(&topic);
    assert_eq!(group.take(1, 1, 0).await["ack_wait_ms"], 30_000);
    group.set(json!({"ack_wait_ms": 7_000})).await;
    publish(&topic, 1).await;
    assert_eq!(group.take(2, 1, 10_000).await["ack_wait_ms"], 7_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_whose_name_leaves_no_room_for_dead_letters_is_worked_on_once_they_have_a_place() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, &"x".repeat(236), "rf=3").await;
    assert_eq!(topic.name.len(), 245);
    let group = Group::of(&topic);
    publish(&topic, 1).await;
    for settings in [
        json!({"max_attempts": 3}),
        json!({"dead_letter_topic": unique("hopeless")}),
    ] {
        let refusal = group.send(2, "POST", "/take", json!({})).await.expect(422);
        assert!(
            refusal["detail"].to_string().contains("dead_letter_topic"),
            "{refusal}"
        );
        group.set(settings).await;
    }
    let taken = group.take(2, 1, 10_000).await;
    group
        .ack(3, json!({"dead": receipts(&taken)}))
        .await
        .expect(200);
    group.finishes(0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_take_or_a_renewal_sets_the_timeout_of_its_delivery() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, &unique("work"), "rf=3").await;
    let group = Group::of(&topic);
    group
        .set(json!({"ack_wait_ms": 3_600_000, "backoff_initial_ms": 0}))
        .await;
    publish(&topic, 1).await;

    let take = |ms: u64| group.send(2, "POST", "/take", json!({"ack_wait_ms": ms}));
    take(999).await.expect(422);
    assert_eq!(take(1_000).await.expect(200)["ack_wait_ms"], 1_000);
    let second = group.take(3, 1, 15_000).await;
    assert_eq!(second["ack_wait_ms"], 3_600_000);

    for (outcome, status) in [("done", 422), ("renew", 200)] {
        let body = json!({outcome: receipts(&second), "ack_wait_ms": 1_000});
        group.ack(1, body).await.expect(status);
    }
    assert_eq!(group.take(1, 1, 15_000).await["records"][0]["attempt"], 3);
}
