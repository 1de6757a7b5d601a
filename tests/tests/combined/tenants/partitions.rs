//! The partition quota, for every way in which partitions are created.

use super::{CLUSTER, administrator, create_topic, expect_output, tenant};
use crate::caller::{NO_BODY, items, until};
use anyhow::{Result, ensure};
use futures::future::try_join_all;
use pubsub_core::kafka::Api;
use pubsub_tests::kafka::request::Request;
use serde_json::json;

const POLICY_VIOLATION: i16 = 44;
const NAMED: &str = "quota `partitions`";

#[tokio::test(flavor = "multi_thread")]
async fn no_request_at_any_broker_adds_partitions_beyond_the_quota() -> Result<()> {
    let cluster = CLUSTER.get().await;
    let admin = administrator(&cluster);
    let member = tenant(&admin, "full", json!({"partitions": 3})).await?;
    let ask_for = async |via, topic: &str| {
        member
            .connect(via)
            .await?
            .call(Api::Metadata, 4, |to| to.i32(1).string(topic).i8(1))
            .await
    };
    // Retry until the topic exists. A Metadata request creates the topic automatically, but the
    // broker waits only briefly for the creation before it responds.
    until("the topic is created automatically", async || {
        ask_for(1, "full.automatic").await?;
        member.get(1, "/admin/topics/full.automatic").await
    })
    .await?;
    create_topic(&member, "full.orders", 2).await?;
    member
        .everywhere("/admin/topics/full.automatic", |found| found.status == 200)
        .await?;
    for via in cluster.ids() {
        for (caller, operation, body) in [
            (&member, "POST /admin/topics", json!({"name": "full.new"})),
            (&admin, "POST /admin/topics", json!({"name": "full.new"})),
            (
                &member,
                "PATCH /admin/topics/full.orders",
                json!({"partitions": 3}),
            ),
        ] {
            let problem = caller
                .send(via, operation, &body)
                .await?
                .expect_problem(507, "QUOTA_EXCEEDED");
            assert!(problem["detail"].to_string().contains(NAMED), "{problem}");
        }
        for (api, topic, partition) in [
            (Api::CreateTopics, "full.new", 1),
            (Api::CreatePartitions, "full.orders", 3),
        ] {
            let request = Request {
                topic: topic.to_owned(),
                partition,
                ..Request::default()
            };
            let response = request.send(&mut member.connect(via).await?, api).await?;
            let is_named = String::from_utf8_lossy(&response.body).contains(NAMED);
            assert!(
                response.code == POLICY_VIOLATION && is_named,
                "{api:?}: {response:?}"
            );
        }
        ask_for(via, "full.new").await?;
        assert_eq!(
            member.get(via, "/admin/tenants/full").await?["usage"]["partitions"],
            3
        );
    }
    expect_output(&admin, "backup full-backup --topic full.orders", 0, "").await?;
    member
        .call(1, "DELETE /admin/topics/full.orders", NO_BODY)
        .await?;
    create_topic(&member, "full.new", 1).await?;
    expect_output(&admin, "restore full-backup", 4, NAMED).await
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_batches_share_the_quota() -> Result<()> {
    let cluster = CLUSTER.get().await;
    let member = tenant(&administrator(&cluster), "racing", json!({"partitions": 5})).await?;
    let batches = cluster.ids().into_iter().map(async |via| {
        let topics: Vec<_> = (0..4)
            .map(|index| json!({"name": format!("racing.{via}-{index}")}))
            .collect();
        member
            .call(via, "POST /admin/topics:batch", &json!({"topics": topics}))
            .await
    });
    let responses = try_join_all(batches).await?;
    let results: Vec<_> = responses
        .iter()
        .flat_map(|response| items(&response["results"]))
        .collect();
    let count = |status| {
        results
            .iter()
            .filter(|result| result["status"] == status)
            .count()
    };
    assert_eq!((count(200), count(507)), (5, 7), "{results:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_job_waits_until_its_dead_letter_topic_fits() -> Result<()> {
    let cluster = CLUSTER.get().await;
    let admin = administrator(&cluster);
    let member = tenant(&admin, "jobs", json!({"partitions": 1})).await?;
    create_topic(&member, "jobs.todo", 1).await?;
    member
        .call(
            1,
            "POST /topics/jobs.todo/publish",
            &json!({"value": "kept"}),
        )
        .await?;
    let mut queue = json!({"topic": "jobs.todo", "group_id": "jobs.workers"});
    let taken = member.call(2, "POST /take", &queue).await?;
    queue["dead"] = json!([taken["records"][0]["receipt"]]);
    member.call(2, "POST /ack", &queue).await?;
    let group = member.get(3, "/groups/jobs.workers").await?;
    assert!(
        group["work"][0]["dead_letter_error"]
            .to_string()
            .contains(NAMED),
        "{group}"
    );
    assert_eq!(group["partitions"][0]["lag"], 1, "{group}");

    tenant(&admin, "jobs", json!({"partitions": 2})).await?;
    until("the dead letter arrives", async || {
        let page = member.get(3, "/topics/jobs.todo.dead/records").await?;
        ensure!(page["records"][0]["value"] == "kept", "{page}");
        Ok(())
    })
    .await
}
