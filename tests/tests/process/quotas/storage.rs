//! The quota for stored bytes.

use super::*;
use pubsub_core::kafka::Api;
use pubsub_tests::cluster::Cluster;
use pubsub_tests::cluster::shared::alone;
use pubsub_tests::kafka::batch::{Record, encode};
use pubsub_tests::kafka::client::Client;
use pubsub_tests::kafka::transactions::{Transactor, Version};
use std::sync::Arc;

const STORED: &str = "stored_bytes";
const POLICY_VIOLATION: i16 = 44;

#[tokio::test(flavor = "multi_thread")]
async fn a_full_tenant_can_finish_its_work_and_publishes_again_after_deleting_records() {
    let cluster = CLUSTER.get().await;
    // Choose a storage quota that is enough for one copy of the test record, but not for the copies
    // on all three replicas.
    let team = Team::create(&cluster, 1, json!({STORED: 5 * LARGE / 2})).await;
    let client = Client::new(cluster.place(1).kafka, Some(&team.token));
    let mut producer = Transactor::new(client, &format!("{}.transaction", team.name), Version::Two);
    assert_eq!(producer.start(900_000).await.unwrap(), 0);
    assert_eq!(
        producer
            .produce(&team.topic, 0, &[Record::of(vec![b'x'; LARGE])])
            .await
            .unwrap(),
        (0, 0)
    );
    team.await_description("all replicas are counted", |described| {
        stored_bytes(described) >= 3 * LARGE
    })
    .await;

    for via in cluster.ids() {
        assert_refused(team.publish(via, LARGE).await, &team, STORED);
        assert_refused(team.administrator().publish(via, 1).await, &team, STORED);
        for operation in [
            "POST /topics/TOPIC/publish?delay_ms=1000",
            "POST /topics/TOPIC/import",
        ] {
            assert_refused(
                team.json(via, operation, &json!({"value": 1})).await,
                &team,
                STORED,
            );
        }
    }
    let mut kafka = team.kafka(0).await;
    let batch = encode(&[Record::of("y")], None);
    assert_eq!(
        kafka.produce(&team.topic, 0, &batch).await.unwrap().0,
        POLICY_VIOLATION
    );
    assert_eq!(
        producer
            .produce(&team.topic, 0, &[Record::of("y")])
            .await
            .unwrap()
            .0,
        POLICY_VIOLATION
    );
    assert!(metric(&team, 2, "usage", STORED).await > metric(&team, 2, "quota", STORED).await);

    producer.commit().await.unwrap();
    let mut queue = json!({"topic": team.topic, "group_id": format!("{}.workers", team.name)});
    let taken = team.json(2, "POST /take", &queue).await.expect(200);
    queue["done"] = json!([taken["records"][0]["receipt"]]);
    team.json(3, "POST /ack", &queue).await.expect(200);

    let deleted = kafka.call(Api::DeleteRecords, 1, |to| {
        to.i32(1)
            .string(&team.topic)
            .i32(1)
            .i32(0)
            .i64(-1)
            .i32(50_000)
    });
    assert!(
        deleted.await.unwrap().ends_with(&[0, 0]),
        "its error code is 0"
    );
    team.await_description("the records are gone", |described| {
        stored_bytes(described) < LARGE
    })
    .await;
    assert_eq!(kafka.produce(&team.topic, 0, &batch).await.unwrap(), (0, 2));
    for via in cluster.ids() {
        team.publish(via, 1).await.expect(200);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn delayed_records_count_while_they_wait_and_are_delivered_to_a_full_tenant() {
    let cluster = CLUSTER.get().await;
    let team = Team::create(&cluster, 1, json!({})).await;
    let delay = async |ms: u64| {
        let content = Content::of("application/octet-stream", vec![b'x'; LARGE]);
        team.send(
            2,
            &format!("POST /topics/TOPIC/publish?delay_ms={ms}"),
            content,
        )
        .await
        .expect(202)
    };
    delay(3_600_000).await;
    team.await_description("it is counted", |described| {
        (3 * LARGE..4 * LARGE).contains(&stored_bytes(described))
    })
    .await;
    delay(3_000).await;
    team.set_quotas(json!({STORED: LARGE})).await;
    assert_refused(team.publish(3, 1).await, &team, STORED);
    let due = get(&team, 1, "/topics/TOPIC/records?from=0&wait_ms=30000")
        .await
        .expect(200);
    assert_eq!(due["records"][0]["offset"], 0);
    team.await_description("each is counted once", |described| {
        (6 * LARGE..7 * LARGE).contains(&stored_bytes(described))
    })
    .await;

    team.send(1, "DELETE /admin/topics/TOPIC", Content::default())
        .await
        .expect(200);
    team.await_description("the topic is gone", |described| {
        stored_bytes(described) == 0
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_letters_wait_while_a_tenant_stores_twice_its_quota() {
    let cluster = CLUSTER.get().await;
    let team = Team::create(&cluster, 1, json!({STORED: LARGE})).await;
    team.publish(1, LARGE).await.expect(200);
    team.await_description("all replicas are counted", |described| {
        stored_bytes(described) >= 3 * LARGE
    })
    .await;
    let group = format!("{}.workers", team.name);
    let mut queue = json!({"topic": team.topic, "group_id": group});
    queue["dead"] =
        json!([team.json(2, "POST /take", &queue).await.expect(200)["records"][0]["receipt"]]);
    team.json(2, "POST /ack", &queue).await.expect(200);
    let described = get(&team, 3, &format!("/groups/{group}")).await.expect(200);
    assert!(
        described["work"][0]["dead_letter_error"]
            .to_string()
            .contains(STORED),
        "{described}"
    );
    assert_eq!(described["partitions"][0]["lag"], 1, "{described}");

    team.set_quotas(json!({STORED: 2 * LARGE})).await;
    assert_refused(team.publish(1, 1).await, &team, STORED);
    team.await_description("the dead letter is stored", |described| {
        stored_bytes(described) >= 6 * LARGE
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_authentication_the_topic_decides_and_a_restarted_broker_learns_the_usage() {
    let _alone = alone().await;
    let cluster = Arc::new(Cluster::ready(Default::default()).await);
    let team = Team::create(&cluster, 1, json!({"publish_bytes_per_second": 100})).await;
    team.publish(1, LARGE).await.expect(200);
    assert_refused(team.publish(1, 1).await, &team, "publish_bytes_per_second");

    team.set_quotas(json!({STORED: 5 * LARGE / 2})).await;
    cluster.kill9(2);
    cluster.start_broker(2);
    cluster.wait_ready().await;
    team.await_description("all replicas are counted", |described| {
        stored_bytes(described) >= 3 * LARGE
    })
    .await;
    assert_refused(team.publish(2, 1).await, &team, STORED);
}
