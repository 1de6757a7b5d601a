//! Tests the grants for dead letters. Listing them needs permission to read them. Redriving them
//! also needs permission to publish.

use super::{CLUSTER, ask_at, create, granted, root_json};
use serde_json::json;

#[tokio::test(flavor = "multi_thread")]
async fn a_custom_dead_letter_topic_needs_its_own_grant() {
    let cluster = CLUSTER.get().await;
    for topic in ["redriven", "redriven-failed"] {
        create(&cluster, topic).await;
    }
    let settings = json!({"topic": "redriven", "dead_letter_topic": "redriven-failed"});
    root_json(&cluster, "PATCH /groups/redrivers", Some(&settings)).await;
    let headers = json!({
        "dead-letter-group": "redrivers", "dead-letter-topic": "redriven",
        "dead-letter-partition": "0", "dead-letter-offset": "0",
    });
    let letter = json!({"value": "private", "headers": headers});
    root_json(
        &cluster,
        "POST /topics/redriven-failed/publish",
        Some(&letter),
    )
    .await;
    let list = "GET /groups/redrivers/dead-letters?topic=redriven";
    let redrive = "POST /groups/redrivers/redrive";
    let request = json!({"topic": "redriven"});
    for (name, topics, allow, statuses) in [
        (
            "redrive-outsider",
            "redriven",
            json!(["publish", "read", "manage"]),
            (403, 403),
        ),
        (
            "redrive-reader",
            "redriven*",
            json!(["read", "manage"]),
            (200, 403),
        ),
        (
            "redrive-operator",
            "redriven*",
            json!(["publish", "read"]),
            (200, 200),
        ),
    ] {
        let token = granted(
            &cluster,
            name,
            json!({"topics": [topics], "groups": ["redrivers"], "allow": allow}),
        )
        .await;
        let listed = ask_at(&cluster, 2, Some(&token), list, None).await;
        let redriven = ask_at(&cluster, 2, Some(&token), redrive, Some(&request)).await;
        assert_eq!(
            (listed.status, redriven.status),
            statuses,
            "{name}: {listed} {redriven}"
        );
        assert_eq!(
            listed.text().contains("private"),
            listed.status == 200,
            "{listed}"
        );
        assert_eq!(
            redriven.json()["redriven"] == 1,
            redriven.status == 200,
            "{redriven}"
        );
    }
    let log = cluster.whole_log(2);
    let audited = |outcome| {
        log.contains(&format!(
            r#"action="group.redrive" resource="redrivers" outcome="{outcome}""#
        ))
    };
    assert!(audited("ok") && audited("FORBIDDEN"), "{log}");
}
