//! The grants that `retention_groups` and `dead_letter_retention_ms` require.

use super::{CLUSTER, administrator, ask, ask_at, create, granted, root_json};
use serde_json::json;

#[tokio::test(flavor = "multi_thread")]
async fn only_visible_groups_can_be_retention_groups() {
    let cluster = CLUSTER.get().await;
    create(&cluster, "retained").await;
    let rights =
        json!({"topics": ["retained*"], "groups": ["retained"], "allow": ["read", "manage"]});
    let owner = granted(&cluster, "retained", rights).await;

    let alter = "PATCH /admin/topics/retained";
    for (operation, group, status) in [
        (alter, "foreign", 403),
        ("POST /admin/topics?name=retained-too", "foreign", 403),
        (alter, "retained", 200),
    ] {
        let body = json!({"retention_groups": [group]});
        let response = ask(&cluster, Some(&owner), operation, Some(&body)).await;
        assert_eq!(response.status, status, "{operation}: {response}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_retention_of_dead_letters_requires_manage_on_their_topic() {
    let cluster = CLUSTER.get().await;
    create(&cluster, "expiring").await;
    let operation = "PATCH /groups/expiring";
    let retention = |ms: u64| json!({"topic": "expiring", "dead_letter_retention_ms": ms});
    root_json(&cluster, operation, Some(&retention(3_600_000))).await;

    // This account manages the group, and may only read the topic.
    let rights = json!({"topics": ["elsewhere"], "groups": ["expiring"], "allow": ["manage"]});
    let token = granted(&cluster, "expiring", rights).await;
    let reading = json!({
        "service_accounts": ["shop/expiring"], "topics": ["expiring"], "allow": ["read"],
    });
    let root = administrator();
    let put = "PUT /admin/grants/expiring-read";
    ask_at(&cluster, 1, Some(&root), put, Some(&reading))
        .await
        .expect(200);

    let other_setting = json!({"topic": "expiring", "max_attempts": 3});
    for (body, status) in [(retention(1), 403), (other_setting, 200)] {
        let response = ask_at(&cluster, 1, Some(&token), operation, Some(&body)).await;
        assert_eq!(response.status, status, "{body}: {response}");
    }

    let describe = "GET /admin/topics/expiring.dead";
    let topic = ask_at(&cluster, 1, Some(&root), describe, None).await;
    assert_eq!(topic.expect(200)["config"]["retention_ms"], 3_600_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_shows_only_the_retention_groups_that_the_caller_may_see() {
    let cluster = CLUSTER.get().await;
    let topic = json!({"name": "masked", "rf": 1, "retention_groups": ["masked", "rival"]});
    root_json(&cluster, "POST /admin/topics", Some(&topic)).await;
    let rights = json!({"topics": ["masked"], "groups": ["masked"], "allow": ["read", "manage"]});
    let token = granted(&cluster, "masked", rights).await;

    let unrelated = json!({"retention_ms": 60_000});
    for (operation, body) in [
        ("GET /admin/topics/masked", None),
        ("GET /admin/topics", None),
        ("GET /admin/mirrors?all=true", None),
        ("PATCH /admin/topics/masked", Some(&unrelated)),
    ] {
        let text = ask(&cluster, Some(&token), operation, body).await.text();
        let is_masked = text.contains(r#"["(hidden)","masked"]"#) && !text.contains("rival");
        assert!(is_masked, "{operation}: {text}");
    }

    let config = &root_json(&cluster, "GET /admin/topics/masked", None).await["config"];
    assert_eq!(config["retention_groups"], topic["retention_groups"]);
}
