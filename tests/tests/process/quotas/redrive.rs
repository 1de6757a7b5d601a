//! Tests that a redrive counts against a tenant's publish quota.

use super::{CLUSTER, LARGE, assert_refused};
use pubsub_tests::quotas::Team;
use serde_json::json;

#[tokio::test(flavor = "multi_thread")]
async fn a_redrive_waits_for_the_publish_rate() {
    let cluster = CLUSTER.get().await;
    let quota = "publish_bytes_per_second";
    let team = Team::create(&cluster, 1, json!({quota: 100})).await;
    let administrator = team.administrator();
    let group = format!("{}.workers", team.name);
    let request = json!({"topic": team.topic});
    team.json(1, &format!("PATCH /groups/{group}"), &request)
        .await
        .expect(200);
    let dead = json!({"name": format!("{}.dead", team.topic)});
    administrator
        .json(1, "POST /admin/topics?wait=ready", &dead)
        .await
        .expect(200);
    let fail = async |offset: &str| {
        let headers = json!({
            "dead-letter-group": group, "dead-letter-topic": team.topic,
            "dead-letter-partition": "0", "dead-letter-offset": offset,
        });
        let letter = json!({"value": "x".repeat(LARGE), "headers": headers});
        administrator
            .json(1, "POST /topics/TOPIC.dead/publish", &letter)
            .await
            .expect(200);
    };
    let route = format!("POST /groups/{group}/redrive");
    fail("0").await;
    assert_eq!(
        team.json(1, &route, &request).await.expect(200)["redriven"],
        1
    );
    fail("1").await;
    assert_refused(team.json(1, &route, &request).await, &team, quota);
    team.set_quotas(json!({})).await;
    assert_eq!(
        team.json(1, &route, &request).await.expect(200)["redriven"],
        1
    );
}
