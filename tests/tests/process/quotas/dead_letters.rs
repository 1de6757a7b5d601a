//! Dead letters of a tenant that may only read another tenant's topic.

use super::{CLUSTER, LARGE, WAIT_MAX, get, stored_bytes};
use anyhow::ensure;
use pubsub_tests::cluster::Cluster;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::quotas::{Team, settings};
use serde_json::{Value, json};
use std::sync::Arc;

/// Fails the first job of `topic` in a new group of the team. Returns the group's name.
pub(super) async fn fail_job(team: &Team, topic: &str, group: &str) -> String {
    let group = format!("{}.{group}", team.name);
    let take = json!({"topic": topic, "group_id": group, "max_records": 1, "timeout_ms": 10_000});
    let taken = team.json(1, "POST /take", &take).await.expect(200);
    let ack = json!({"topic": topic, "group_id": group, "dead": [taken["records"][0]["receipt"]]});
    team.json(1, "POST /ack", &ack).await.expect(200);
    group
}

pub(super) async fn work(team: &Team, group: &str) -> Value {
    get(team, 1, &format!("/groups/{group}")).await.expect(200)["work"][0].clone()
}

pub(super) async fn await_dead_letter(team: &Team, group: &str) {
    eventually("the dead letter is written", WAIT_MAX, async || {
        let work = work(team, group).await;
        ensure!(work["dying"] == 0, "{work}");
        Ok(())
    })
    .await;
}

/// Returns a tenant whose topic has one job, and a tenant that may read that topic and whose dead
/// letters have filled the owner's storage quota.
async fn owner_and_reader(cluster: &Arc<Cluster>) -> (Team, Team) {
    let owner = Team::create(cluster, 1, json!({"stored_bytes": 100 * LARGE})).await;
    let reader = Team::create(cluster, 1, json!({})).await;
    let accounts = [format!("{}/app", reader.name)];
    let grant = json!({"service_accounts": accounts, "topics": [owner.topic], "allow": ["read"]});
    let route = format!("PUT /admin/grants/{}", reader.name);
    let administrator = owner.administrator();
    administrator.json(1, &route, &grant).await.expect(200);
    owner.publish(1, LARGE).await.expect(200);

    // While the owner has space, the reader's dead letters are written. With three replicas, the
    // job and two dead letters then exceed the new quota.
    for group in ["first", "second"] {
        let group = fail_job(&reader, &owner.topic, group).await;
        await_dead_letter(&reader, &group).await;
    }
    owner.set_quotas(json!({"stored_bytes": 8 * LARGE})).await;
    owner
        .await_description("the dead letters are counted", |described| {
            stored_bytes(described) >= 9 * LARGE
        })
        .await;
    (owner, reader)
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_letters_of_a_reader_never_stop_the_owner_of_the_topic() {
    let cluster = CLUSTER.get().await;
    let (owner, reader) = owner_and_reader(&cluster).await;

    let waiting = fail_job(&reader, &owner.topic, "third").await;
    for via in cluster.ids() {
        owner.publish(via, 1).await.expect(200);
    }
    let own = fail_job(&owner, &owner.topic, "workers").await;
    await_dead_letter(&owner, &own).await;

    let blocked = work(&reader, &waiting).await;
    let error = blocked["dead_letter_error"].to_string();
    assert_eq!(blocked["dying"], 1, "{blocked}");
    assert!(
        error.contains("stored_bytes")
            && error.contains("dead_letter_topic to a topic of your own"),
        "{blocked}"
    );

    let settings = json!({"topic": owner.topic, "dead_letter_topic": reader.topic});
    let route = format!("PATCH /groups/{waiting}");
    reader.json(1, &route, &settings).await.expect(200);
    await_dead_letter(&reader, &waiting).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_does_not_let_waiting_dead_letters_pass_the_storage_quota() {
    let cluster = Arc::new(Cluster::ready(settings()).await);
    let (owner, reader) = owner_and_reader(&cluster).await;
    let waiting = fail_job(&reader, &owner.topic, "third").await;

    // No broker may be left that knows the usage.
    cluster.ids().into_iter().for_each(|id| cluster.kill9(id));
    cluster.ids().into_iter().for_each(|id| cluster.restart(id));
    cluster.wait_ready().await;

    // The old connections are closed.
    let [owner, reader] = [owner, reader].map(|team| team.with_token(team.token.clone()));
    owner
        .await_description("the usage is known again", |described| {
            stored_bytes(described) >= 9 * LARGE
        })
        .await;
    let blocked = eventually("the quota is reported", WAIT_MAX, async || {
        let response = get(&reader, 1, &format!("/groups/{waiting}")).await;
        ensure!(response.status == 200, "{response}");

        let work = response.json()["work"][0].clone();
        let error = work["dead_letter_error"].to_string();
        ensure!(
            work["dying"] == 0 || error.contains("stored_bytes"),
            "{work}"
        );
        Ok(work)
    })
    .await;
    assert_eq!(blocked["dying"], 1, "{blocked}");
}
