//! Tests that a poll of a pattern reads and reveals only the topics that the caller may read.

use super::{CLUSTER, ask_at, create, granted, root_json};
use serde_json::json;

#[tokio::test(flavor = "multi_thread")]
async fn a_polled_pattern_matches_only_topics_with_a_grant() {
    let cluster = CLUSTER.get().await;
    for topic in ["polled.open", "polled.secret"] {
        create(&cluster, topic).await;
        let publish = format!("POST /topics/{topic}/publish");
        root_json(&cluster, &publish, Some(&json!({"value": 1}))).await;
    }
    let rights = json!({"topics": ["polled.open"], "allow": ["read"]});
    let token = granted(&cluster, "pattern-poller", rights).await;
    let poll = async |query: &str| {
        let operation = format!("GET /poll?{query}");
        ask_at(&cluster, 2, Some(&token), &operation, None).await
    };

    let page = poll("topics=polled.*").await.expect(200);
    assert_eq!(page["records"][0]["topic"], "polled.open");
    assert!(!page.to_string().contains("secret"), "{page}");

    for query in [
        "topics=polled.open,polled.secret",
        "topics=polled.*&group_id=g&consumer_id=c",
    ] {
        poll(query).await.expect_problem(403, "FORBIDDEN");
    }
}
