//! Tests of tenant quotas, over HTTP and the Kafka protocol. The rate quotas in these tests are
//! very low, so a tenant that exceeds one stays throttled until the test raises the quota.

mod dead_letters;
mod end_users;
mod groups;
mod pools;
mod rates;
mod replicas;
mod storage;

use anyhow::ensure;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::shared::Shared;
use pubsub_tests::http::{Answer, Content};
use pubsub_tests::kafka::Connection;
use pubsub_tests::quotas::{Team, settings};
use serde_json::{Value, json};
use std::time::Duration;

static CLUSTER: Shared = Shared::new(settings);

const WAIT_MAX: Duration = Duration::from_secs(30);
const LARGE: usize = 500_000;

/// Checks that a request was refused, with an error that names the tenant and the quota.
#[track_caller]
fn assert_refused(answer: Answer, team: &Team, quota: &str) {
    let (status, code) = if matches!(quota, "stored_bytes" | "groups") {
        (507, "QUOTA_EXCEEDED")
    } else {
        (429, "RATE_LIMITED")
    };
    assert_eq!(
        answer.header("retry-after").parse::<u64>().is_ok(),
        status == 429,
        "{answer}"
    );
    let problem = answer.expect_problem(status, code);
    let named = format!("tenant {} has reached its quota {quota}", team.name);
    assert!(
        problem["detail"].as_str().unwrap().starts_with(&named),
        "{problem}"
    );
    assert_eq!(problem["ambiguous"], false);
}

/// Repeats a request until its response has the given status, and returns that response.
async fn await_status(status: u16, request: impl AsyncFn() -> Answer) -> Answer {
    eventually("the response has the status", WAIT_MAX, async || {
        let answer = request().await;
        ensure!(answer.status == status, "{answer}");
        Ok(answer)
    })
    .await
}

async fn get(team: &Team, via: u32, path: &str) -> Answer {
    team.send(via, &format!("GET {path}"), Content::default())
        .await
}

fn stored_bytes(described: &Value) -> usize {
    usize::try_from(described["usage"]["stored_bytes"].as_u64().unwrap()).unwrap()
}

/// Returns the value of one of a tenant's metrics on a broker.
async fn metric(team: &Team, via: u32, name: &str, quota: &str) -> Option<u64> {
    let series = format!(
        "pubsub_tenant_{name}{{tenant=\"{}\",quota=\"{quota}\"}} ",
        team.name
    );
    let text = get(&team.administrator(), via, "/metrics").await.text();
    text.lines()
        .find_map(|line| line.strip_prefix(&series)?.parse().ok())
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_of_both_protocols_count_in_the_whole_cluster_until_they_close() {
    let cluster = CLUSTER.get().await;
    let team = Team::create(&cluster, 1, json!({"connections": 2})).await;
    let connect =
        async |via| Connection::authenticated(cluster.place(via).kafka, &team.token).await;
    let kafka = connect(1).await.unwrap();
    let http = team.with_token(team.token.clone());
    http.publish(2, 1).await.expect(200);
    team.await_description("both are counted", |described| {
        described["usage"]["connections"] == 2
    })
    .await;

    for via in cluster.ids() {
        let refused = team.publish(via, LARGE).await;
        assert_eq!(refused.header("connection"), "close");
        assert_refused(refused, &team, "connections");
        assert!(connect(via).await.is_err());
        team.administrator().publish(via, 1).await.expect(200);
    }
    assert!(cluster.log(3).contains(&format!(
        "tenant {} has reached its quota connections of 2",
        team.name
    )));
    http.publish(2, 1).await.expect(200);

    drop((kafka, http));
    team.await_description("both are closed", |described| {
        described["usage"]["connections"] == 0
    })
    .await;
    team.publish(3, 1).await.expect(200);
    connect(3).await.unwrap();
}
