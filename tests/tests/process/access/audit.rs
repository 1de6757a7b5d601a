//! The audit log has one line for each change and login. The line is written by the broker that
//! received the client's request.

use super::{CLUSTER, ask_at, granted, root_json};
use pubsub_core::kafka::Api;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::kafka::Connection;
use serde_json::json;
use std::time::Duration;

#[tokio::test(flavor = "multi_thread")]
async fn each_change_and_login_has_one_line_with_principal_and_resource() {
    let cluster = CLUSTER.get().await;
    let rights = json!({"topics": ["audited*"], "groups": ["auditors"], "allow": ["publish", "read", "manage"]});
    let token = granted(&cluster, "auditor", rights).await;
    let controller = root_json(&cluster, "GET /admin/leader", None).await["controller_id"]
        .as_u64()
        .unwrap();
    let via = cluster.others(controller.try_into().unwrap())[0];
    let job = json!({"topic": "audited", "group_id": "auditors"});
    let send =
        async |operation, body| ask_at(&cluster, via, Some(&token), operation, Some(&body)).await;

    send("POST /session", json!({})).await.expect(200);
    send("POST /admin/topics?wait=ready", json!({"name": "audited"}))
        .await
        .expect(200);
    send(
        "POST /admin/topics:batch",
        json!({"topics": [{"name": "audited-2"}, {"name": "foreign"}]}),
    )
    .await
    .expect(200);
    send(
        "PATCH /groups/auditors",
        json!({"topic": "audited", "max_attempts": 1}),
    )
    .await
    .expect(200);
    send(
        "PATCH /groups/auditors",
        json!({"topic": "audited", "dead_letter_topic": "foreign"}),
    )
    .await
    .expect(403);
    send(
        "POST /groups/auditors/reset",
        json!({"topic": "foreign", "to": "latest"}),
    )
    .await
    .expect(403);
    send("POST /topics/audited/publish", json!({"value": 1}))
        .await
        .expect(200);
    let receipt = send("POST /take", job).await.expect(200)["records"][0]["receipt"].clone();
    let failure = json!({"topic": "audited", "group_id": "auditors", "dead": [receipt], "reason": "card 4111"});
    send("POST /ack", failure).await.expect(200);
    send("POST /topics/audited/publish", json!({"value": 2}))
        .await
        .expect(200);
    for (topic, status) in [("audited", 200), ("foreign", 403)] {
        let second = json!({"topic": topic, "jobs": [{"partition": 0, "offset": 1}]});
        send("POST /groups/auditors/cancel", second)
            .await
            .expect(status);
    }
    let mut kafka = Connection::authenticated(cluster.place(via).kafka, &token)
        .await
        .unwrap();
    kafka
        .call(Api::DeleteTopics, 1, |to| {
            to.i32(1).string("audited-2").i32(10_000)
        })
        .await
        .unwrap();

    let logs = || {
        cluster
            .ids()
            .into_iter()
            .map(|id| cluster.whole_log(id))
            .collect::<String>()
    };
    eventually(
        "the record is dead-lettered",
        Duration::from_secs(20),
        async || {
            anyhow::ensure!(logs().contains("to=audited.dead"), "not logged yet");
            Ok(())
        },
    )
    .await;
    assert!(!logs().contains("card 4111"));
    let lines = |log: &str| -> Vec<String> {
        let own = log
            .lines()
            .filter(|line| line.contains("audit principal=\"service account shop/auditor\""));
        let field = |line: &str, name| {
            line.split_once(&format!(" {name}=\""))
                .unwrap()
                .1
                .split('"')
                .next()
                .unwrap()
                .to_owned()
        };
        own.map(|line| {
            ["protocol", "action", "resource", "outcome"]
                .map(|name| field(line, name))
                .join(" ")
        })
        .collect()
    };
    let expected = [
        "http login cluster ok",
        "http topic.create audited ok",
        "http topic.create audited-2 ok",
        "http topic.create foreign FORBIDDEN",
        "http group.configure auditors ok",
        "http group.configure auditors FORBIDDEN",
        "http group.reset auditors FORBIDDEN",
        "http group.cancel auditors ok",
        "http group.cancel auditors FORBIDDEN",
        "kafka login cluster ok",
        "kafka topic.delete audited-2 ok",
    ];
    assert_eq!(lines(&cluster.whole_log(via)), expected);
    assert_eq!(lines(&logs()), expected);
}
