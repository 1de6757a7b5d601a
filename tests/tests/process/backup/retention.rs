//! Backup and restore of retention groups and of the retention of dead letters.

use super::queues::{back_up, single_broker};
use super::{call, done, pubsub, records};
use serde_json::{Value, json};

#[tokio::test(flavor = "multi_thread")]
async fn retention_groups_and_the_retention_of_dead_letters_are_restored() {
    let (source, target) = tokio::join!(single_broker(), single_broker());
    let topic = json!({"name": "jobs", "value_format": "legacy"});
    call(&source, "POST /admin/topics?wait=ready", topic).await;
    call(&source, "POST /topics/jobs/publish", json!({"value": 0})).await;

    let set = "group set workers --topic jobs --dead-letter-retention 1h";
    done(&pubsub(&source, &set.split(' ').collect::<Vec<_>>()).await);

    let alter = ["topic", "alter", "jobs", "--retention-group", "workers"];
    done(&pubsub(&source, &alter).await);
    // The backup of this topic is the same as one of a topic from before release 0.6.0.
    let brief = json!({"name": "brief", "retention_groups": ["workers"], "keep_finished": false});
    call(&source, "POST /admin/topics?wait=ready", brief).await;
    let dir = back_up(&source).await;

    done(&pubsub(&target, &["restore", dir.path().to_str().unwrap(), "-q"]).await);

    let topic = call(&target, "GET /admin/topics/jobs", Value::Null).await;
    assert_eq!(topic["config"]["retention_groups"], json!(["workers"]));
    assert_eq!(topic["config"]["keep_finished"], true);
    let brief = call(&target, "GET /admin/topics/brief", Value::Null).await;
    assert_eq!(brief["config"]["retention_groups"], json!(["workers"]));
    assert!(brief["config"]["keep_finished"].is_null(), "{brief}");
    let letters = call(&target, "GET /admin/topics/jobs.dead", Value::Null).await;
    assert_eq!(letters["config"]["follow_source_retention"], true);
    assert_eq!(records(&target, "jobs", 0).await.len(), 1);
    let group = call(&target, "GET /groups/workers", Value::Null).await;
    assert_eq!(group["work"][0]["dead_letter_retention_ms"], 3_600_000);
}
