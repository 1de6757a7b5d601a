//! Tests that grants are enforced when brokers forward requests. The result must not depend on
//! which broker executes a request, or on which headers the client sends.

use super::{CLUSTER, ask_at, create, granted, root_json};
use pubsub_tests::http::{Content, Http};
use serde_json::{Value, json};

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_creates_only_the_granted_topics_through_every_broker() {
    let cluster = CLUSTER.get().await;
    let owner = json!({"uid": "first", "name": "shop/owned"});
    root_json(
        &cluster,
        "POST /admin/topics",
        Some(&json!({"name": "batch-owned", "owner": owner})),
    )
    .await;
    let token = granted(
        &cluster,
        "batch",
        json!({"topics": ["batch.*"], "allow": ["manage"]}),
    )
    .await;
    for id in cluster.ids() {
        let mine = format!("batch.{id}");
        let other = format!("batch-other-{id}");
        let taken =
            json!({"name": "batch-owned", "owner": {"uid": "second", "name": "shop/owned"}});
        let mixed = json!([{"name": other}, {"name": mine}, {"name": 7}, taken]);
        for (topics, expected) in [
            (mixed, vec![403, 200, 422, 403]),
            (json!([{"name": other}]), vec![403]),
        ] {
            let operation = "POST /admin/topics:batch?take_ownership=true";
            let body = json!({ "topics": topics });
            let response = ask_at(&cluster, id, Some(&token), operation, Some(&body))
                .await
                .expect(200);
            let results = response["results"].as_array().unwrap();
            let statuses: Vec<Value> = results
                .iter()
                .map(|result| result["status"].clone())
                .collect();
            assert_eq!(statuses, expected, "broker {id}: {response}");
        }
        let listed = root_json(&cluster, "GET /admin/topics", None)
            .await
            .to_string();
        assert!(!listed.contains(&other), "{listed}");
        root_json(&cluster, &format!("GET /admin/topics/{mine}"), None).await;
    }
    let kept = root_json(&cluster, "GET /admin/topics/batch-owned", None)
        .await
        .to_string();
    assert!(
        kept.contains("\"first\"") && !kept.contains("\"second\""),
        "{kept}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_topic_id_header_does_not_lead_from_a_granted_name_to_another_topic() {
    let cluster = CLUSTER.get().await;
    create(&cluster, "by-id.mine").await;
    create(&cluster, "by-id.secret").await;
    root_json(
        &cluster,
        "POST /topics/by-id.secret/publish",
        Some(&json!({"value": "classified"})),
    )
    .await;
    let described = root_json(&cluster, "GET /admin/topics/by-id.secret", None).await;
    let token = granted(
        &cluster,
        "by-id",
        json!({"topics": ["by-id.mine"], "allow": ["read", "publish"]}),
    )
    .await;
    for id in cluster.ids() {
        for (method, route, content) in [
            ("GET", "records", Content::default()),
            ("POST", "publish", Content::json(r#"{"value": 1}"#)),
        ] {
            let content = content
                .with("Authorization", &format!("Bearer {token}"))
                .with("X-Pubsub-Forwarded", "1")
                .with("X-Pubsub-Topic-Id", described["id"].as_str().unwrap());
            let url = format!("{}/topics/by-id.mine/{route}", cluster.url(id));
            let response = Http::new().send(method, &url, content).await.unwrap();
            assert!(
                response.status != 200 && !response.text().contains("classified"),
                "{response}"
            );
        }
    }
    let after = root_json(&cluster, "GET /admin/topics/by-id.secret?ends=true", None).await;
    assert_eq!(after["partitions"][0]["high_watermark"], 1);
}
