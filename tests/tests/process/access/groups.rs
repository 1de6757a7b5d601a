//! Tests that a consumer group request needs a grant for both the group and the topic, over HTTP
//! and over the Kafka protocol.

use super::{CLUSTER, administrator, ask_at, create, granted, root_json};
use pubsub_core::kafka::Api;
use pubsub_core::kafka::codec::{Reader, Writer};
use pubsub_tests::cluster::Cluster;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::kafka::{Connection, skip_to_first_partition};
use serde_json::json;
use std::time::Duration;

const TOPIC_DENIED: i16 = 29;
const GROUP_DENIED: i16 = 30;

/// Creates a topic with two records, and a group of the same name that has committed the first
/// record.
async fn committed(cluster: &Cluster, name: &str) {
    create(cluster, name).await;
    let records = json!({"records": [{"value": 0}, {"value": 1}]});
    root_json(
        cluster,
        &format!("POST /topics/{name}/publish"),
        Some(&records),
    )
    .await;
    root_json(
        cluster,
        "POST /commit",
        Some(&json!({"topic": name, "group_id": name, "offset": 0})),
    )
    .await;
}

async fn next_offset(cluster: &Cluster, group: &str) -> u64 {
    root_json(cluster, &format!("GET /groups/{group}"), None).await["partitions"][0]["next_offset"]
        .as_u64()
        .unwrap()
}

async fn connect(cluster: &Cluster, token: &str) -> Connection {
    Connection::authenticated(cluster.place(1).kafka, token)
        .await
        .unwrap()
}

/// Joins the group `name` as the member "member", and returns the generation. The member subscribes
/// to the topic with the same name as the group.
async fn join(kafka: &mut Connection, name: &str) -> i32 {
    let mut subscription = Writer::bare();
    subscription.i16(0).i32(1).string(name).i32(-1);
    let subscription = [subscription.into_bytes()];
    let response = kafka.call(Api::JoinGroup, 0, |to| {
        to.string(name)
            .i32(60_000)
            .string("member")
            .string("consumer");
        to.i32(1).string("range").bytes(&subscription)
    });
    let response = response.await.unwrap();
    let mut from = Reader::new(&response, false);
    assert_eq!(from.i16(), Ok(0));
    from.i32().unwrap()
}

/// Sends a Heartbeat, SyncGroup or LeaveGroup as `member`, and returns the error code.
async fn as_member(kafka: &mut Connection, api: Api, group: &str, generation: i32) -> i16 {
    let response = kafka.call(api, 0, |to| match api {
        Api::LeaveGroup => to.string(group).string("member"),
        _ => to.string(group).i32(generation).string("member").i32(0),
    });
    Reader::new(&response.await.unwrap(), false).i16().unwrap()
}

async fn commit(kafka: &mut Connection, name: &str, offset: i64) -> i16 {
    let response = kafka.call(Api::OffsetCommit, 2, |to| {
        to.string(name).i32(-1).string("").i64(-1);
        to.i32(1).string(name).i32(1).i32(0).i64(offset).string("")
    });
    let response = response.await.unwrap();
    let mut from = Reader::new(&response, false);
    skip_to_first_partition(&mut from).unwrap();
    from.i16().unwrap()
}

/// Sends OffsetFetch version 1, and returns the offset and the partition's error code. That version
/// has no error code for the whole group.
async fn fetch_offset(kafka: &mut Connection, name: &str) -> (i64, i16) {
    let response = kafka.call(Api::OffsetFetch, 1, |to| {
        to.string(name).i32(1).string(name).i32(1).i32(0)
    });
    let response = response.await.unwrap();
    let mut from = Reader::new(&response, false);
    skip_to_first_partition(&mut from).unwrap();
    let offset = from.i64().unwrap();
    let _metadata = from.string().unwrap();
    (offset, from.i16().unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn kafka_members_cannot_be_impersonated_without_the_grants() {
    let cluster = CLUSTER.get().await;
    let name = "impersonated";
    committed(&cluster, name).await;
    let topic_only = granted(
        &cluster,
        "member-topic",
        json!({"topics": [name], "allow": ["read"]}),
    )
    .await;
    let group_only = granted(
        &cluster,
        "member-group",
        json!({"groups": [name], "allow": ["read"]}),
    )
    .await;
    let both = granted(
        &cluster,
        "member-both",
        json!({"topics": [name], "groups": [name], "allow": ["read"]}),
    )
    .await;
    let mut member = connect(&cluster, &both).await;
    let generation = join(&mut member, name).await;
    let mut stranger = connect(&cluster, &topic_only).await;
    for api in [Api::Heartbeat, Api::SyncGroup, Api::LeaveGroup] {
        assert_eq!(
            as_member(&mut stranger, api, name, generation).await,
            GROUP_DENIED,
            "{api:?}"
        );
    }
    let mut stranger = connect(&cluster, &group_only).await;
    for api in [Api::Heartbeat, Api::SyncGroup] {
        assert_ne!(
            as_member(&mut stranger, api, name, generation).await,
            0,
            "{api:?}"
        );
    }
    let group = root_json(&cluster, &format!("GET /groups/{name}"), None).await;
    assert_eq!(group["members"][0]["consumer_id"], "member");
    for api in [Api::SyncGroup, Api::Heartbeat, Api::LeaveGroup] {
        assert_eq!(
            as_member(&mut member, api, name, generation).await,
            0,
            "{api:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn kafka_offsets_need_the_grants_of_both_the_group_and_the_topic() {
    let cluster = CLUSTER.get().await;
    let name = "kafka-offsets";
    committed(&cluster, name).await;
    for (list, code) in [("groups", TOPIC_DENIED), ("topics", GROUP_DENIED)] {
        let token = granted(
            &cluster,
            &format!("offsets-{list}"),
            json!({list: [name], "allow": ["read"]}),
        )
        .await;
        let mut kafka = connect(&cluster, &token).await;
        assert_eq!(commit(&mut kafka, name, 2).await, code, "{list}");
        assert_eq!(fetch_offset(&mut kafka, name).await, (-1, code), "{list}");
        let all = kafka
            .call(Api::OffsetFetch, 2, |to| to.string(name).no_list())
            .await
            .unwrap();
        assert_eq!(Reader::new(&all, false).i32(), Ok(0), "no topic is listed");
    }
    assert_eq!(next_offset(&cluster, name).await, 1);
    let mut kafka = connect(&cluster, &administrator()).await;
    assert_eq!(
        (
            commit(&mut kafka, name, 2).await,
            fetch_offset(&mut kafka, name).await
        ),
        (0, (2, 0))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn offsets_in_a_topic_without_a_grant_are_not_reset_or_shown() {
    let cluster = CLUSTER.get().await;
    let name = "reset-offsets";
    committed(&cluster, name).await;
    let token = granted(
        &cluster,
        "reset",
        json!({"groups": [name], "allow": ["read", "manage"]}),
    )
    .await;
    let reset = format!("POST /groups/{name}/reset");
    let named = json!({"topic": name, "to": "latest"});
    for id in cluster.ids() {
        for body in [&named, &json!({"to": "latest"})] {
            ask_at(&cluster, id, Some(&token), &reset, Some(body))
                .await
                .expect_problem(403, "FORBIDDEN");
        }
        let shown = ask_at(
            &cluster,
            id,
            Some(&token),
            &format!("GET /groups/{name}"),
            None,
        )
        .await
        .expect(200);
        assert_eq!(shown["partitions"], json!([]));
    }
    assert_eq!(next_offset(&cluster, name).await, 1);
    let reads = json!({"service_accounts": ["shop/reset"], "topics": [name], "allow": ["read"]});
    root_json(&cluster, "PUT /admin/grants/reset-reads", Some(&reads)).await;
    eventually(
        "the grant of the topic allows the reset",
        Duration::from_secs(10),
        async || {
            let response = ask_at(&cluster, 1, Some(&token), &reset, Some(&named)).await;
            anyhow::ensure!(response.status == 200, "{response}");
            Ok(())
        },
    )
    .await;
    assert_eq!(next_offset(&cluster, name).await, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn manage_on_a_group_deletes_it_unless_a_foreign_topic_retains_records_for_it() {
    let cluster = CLUSTER.get().await;
    let name = "revoked-reader";
    committed(&cluster, name).await;
    let rights = json!({"groups": [name], "allow": ["manage"]});
    let token = granted(&cluster, name, rights).await;
    let root = super::administrator();
    let alter = format!("PATCH /admin/topics/{name}");
    let delete = format!("DELETE /groups/{name}");

    for (groups, status) in [(json!([name]), 403), (json!(null), 200)] {
        let retention = json!({"retention_groups": groups});
        let altered = ask_at(&cluster, 1, Some(&root), &alter, Some(&retention)).await;
        altered.expect(200);

        let deleted = ask_at(&cluster, 1, Some(&token), &delete, None).await;
        assert_eq!(deleted.status, status, "{deleted}");
    }

    let describe = format!("GET /groups/{name}");
    let described = ask_at(&cluster, 1, Some(&root), &describe, None).await;
    described.expect_problem(404, "GROUP_NOT_FOUND");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_dead_letter_topic_other_than_the_default_needs_its_own_grant() {
    let cluster = CLUSTER.get().await;
    let name = "exact";
    create(&cluster, name).await;
    let token = granted(
        &cluster,
        name,
        json!({"topics": [name], "groups": [name], "allow": ["manage"]}),
    )
    .await;
    for (dead_letter_topic, status) in [("exact.dead", 200), ("other.dead", 403)] {
        let settings = json!({"topic": name, "dead_letter_topic": dead_letter_topic});
        ask_at(
            &cluster,
            2,
            Some(&token),
            "PATCH /groups/exact",
            Some(&settings),
        )
        .await
        .expect(status);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn whatever_skips_records_needs_the_permissions_of_a_reset() {
    let cluster = CLUSTER.get().await;
    let name = "skipping";
    let rights = json!({"groups": [name], "allow": ["read", "manage"]});
    let token = granted(&cluster, name, rights).await;
    let send = async |token: &str, operation: &str, body: &serde_json::Value| {
        ask_at(&cluster, 1, Some(token), operation, Some(body)).await
    };
    let root = super::administrator();
    let topic = json!({"name": name, "rf": 1, "retention_groups": [name]});
    let created = send(&root, "POST /admin/topics?wait=ready", &topic).await;
    created.expect(200);

    let configure = "PATCH /groups/skipping";
    let skipping = [
        json!({"topic": "*", "defaults_only": true, "from": "latest"}),
        json!({"topic": "*", "defaults_only": true, "from_duration": "PT1S"}),
        json!({"topic": name, "from": "latest"}),
        json!({"topic": name, "filter": [{"equals": "nothing"}]}),
        json!({"topic": name, "dead_letters": "own"}),
    ];
    for (allow, status) in [("publish", 403), ("read", 200)] {
        let grant =
            json!({"service_accounts": ["shop/skipping"], "topics": [name], "allow": [allow]});
        let put = send(&root, "PUT /admin/grants/skipping-topic", &grant).await;
        put.expect(200);

        for settings in &skipping {
            let response = send(&token, configure, settings).await;
            assert_eq!(response.status, status, "{allow} {settings}: {response}");
        }
        let deleted = ask_at(&cluster, 1, Some(&token), "DELETE /groups/skipping", None).await;
        deleted.expect(status);

        let harmless = json!({"topic": name, "from": "earliest", "filter": [], "paused": true});
        send(&token, configure, &harmless).await.expect(200);
    }
}
