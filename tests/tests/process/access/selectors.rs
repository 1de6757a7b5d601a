//! Tests that a worker's pattern reaches only what its grants cover.

use super::{CLUSTER, administrator, ask_at, create, granted, root_json};
use pubsub_core::group::selectors::{
    MANAGED_SELECTORS_MAX, READER_SELECTORS_MAX, RESERVED_PER_PRINCIPAL, SELECTORS_MAX,
};
use serde_json::json;

#[tokio::test(flavor = "multi_thread")]
async fn a_pattern_gives_a_worker_no_access_beyond_its_grants() {
    let cluster = CLUSTER.get().await;
    for topic in ["picked.hidden", "picked.own.a"] {
        create(&cluster, topic).await;
        let publish = format!("POST /topics/{topic}/publish");
        root_json(&cluster, &publish, Some(&json!({"value": 1}))).await;
    }
    let rights =
        json!({"topics": ["picked.own.*"], "groups": ["pickers"], "allow": ["read", "manage"]});
    let token = granted(&cluster, "picker", rights).await;
    let send = async |operation: &str, body: serde_json::Value| {
        ask_at(&cluster, 1, Some(&token), operation, Some(&body)).await
    };
    let take = |topics: &str, timeout_ms: u64| json!({"topics": topics, "group_id": "pickers", "timeout_ms": timeout_ms});

    let first = send("POST /take", take("picked.*", 9_000))
        .await
        .expect(200);
    assert_eq!(first["topic"], "picked.own.a");
    let second = send("POST /take", take("picked.*", 0)).await.expect(200);
    assert_eq!(second["records"], json!([]));
    assert!(!second.to_string().contains("hidden"), "{second}");

    let named = send("POST /take", take("picked.hidden,picked.*", 0)).await;
    named.expect_problem(403, "FORBIDDEN");

    for (settings, status) in [
        (json!({"topic": "picked.*", "paused": true}), 403),
        (
            json!({"topic": "picked.own.*", "dead_letter_topic": "picked.hidden"}),
            403,
        ),
        (json!({"topic": "picked.own.*", "paused": true}), 200),
    ] {
        let answer = send("PATCH /groups/pickers", settings).await;
        assert_eq!(answer.status, status, "{answer}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_readers_of_a_group_cannot_use_up_its_selectors() {
    let cluster = CLUSTER.get().await;
    let rights = json!({"groups": ["crowded"], "allow": ["read"]});
    let poll = async |token: &str, number: usize| {
        let reader = "group_id=crowded&consumer_id=a&from=latest&timeout_ms=0";
        let operation = format!("GET /poll?topics=crowded{number}.*&{reader}");
        ask_at(&cluster, 1, Some(token), &operation, None).await
    };

    // Each reader stores as many as it can, and the next one still gets its reserve.
    let mut stored = 0;
    while stored < READER_SELECTORS_MAX {
        let token = granted(&cluster, &format!("crowded{stored}"), rights.clone()).await;
        let end = stored.max(SELECTORS_MAX) + RESERVED_PER_PRINCIPAL;
        for number in stored..end {
            poll(&token, number).await.expect(200);
        }
        poll(&token, end).await.expect_problem(409, "CONFLICT");
        stored = end;
    }
    let token = granted(&cluster, "crowded", rights).await;
    poll(&token, stored).await.expect_problem(409, "CONFLICT");

    let root = administrator();
    let configure = async |number: usize| {
        let body = json!({"topic": format!("crowded{number}.*"), "defaults_only": true});
        let operation = "PATCH /groups/crowded";
        ask_at(&cluster, 1, Some(&root), operation, Some(&body)).await
    };
    for number in stored..MANAGED_SELECTORS_MAX {
        configure(number).await.expect(200);
    }
    configure(MANAGED_SELECTORS_MAX).await.expect(409);
    poll(&token, stored).await.expect(200);
}
