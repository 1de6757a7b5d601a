//! End users' share of their tenant's connections.

use super::{CLUSTER, get};
use pubsub_tests::cluster::READY_DEADLINE;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::quotas::Team;
use pubsub_tests::sse::EventStream;
use serde_json::json;

const QUOTA: usize = 10;

async fn token(team: &Team, subject: &str) -> String {
    let body = json!({"subject": subject, "keys": [subject]});
    let issued = team.json(1, "POST /topics/TOPIC/tokens", &body).await;
    issued.expect(200)["token"].as_str().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_connections_of_end_users_do_not_count() {
    let cluster = CLUSTER.get().await;
    let team = Team::create(&cluster, 1, json!({"connections": QUOTA})).await;
    let token = token(&team, "ann").await;

    let pages = [(); QUOTA].map(|()| team.with_token(token.clone()));
    for page in &pages {
        get(page, 1, "/topics/TOPIC/records").await.expect(200);
    }

    let backend = team.with_token(team.token.clone());
    backend.publish(1, 1).await.expect(200);
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_of_end_users_leave_connections_for_each_other_and_for_the_backend() {
    let cluster = CLUSTER.get().await;
    let team = Team::create(&cluster, 1, json!({"connections": QUOTA})).await;
    let url = format!("{}/topics/{}/stream", cluster.url(1), team.topic);

    let mut streams = Vec::new();
    for (subject, share) in [2, 2, 1, 1, 1, 0].into_iter().enumerate() {
        let url = format!("{url}?token={}", token(&team, &subject.to_string()).await);
        for _ in 0..share {
            streams.push(EventStream::open(&url, "").await.unwrap());
        }
        let refused = EventStream::open(&url, "").await.map(drop).unwrap_err();
        assert!(refused.to_string().contains("RATE_LIMITED"), "{refused}");
    }
    let backend = team.with_token(team.token.clone());
    backend.publish(1, 1).await.expect(200);

    drop(streams);
    team.await_description("only the backend is counted", |described| {
        described["usage"]["connections"] == 2
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_smallest_quotas_admit_an_end_user() {
    let cluster = CLUSTER.get().await;
    for quota in 1..=3 {
        let team = Team::create(&cluster, 1, json!({"connections": quota})).await;
        let backend = team.with_token(team.token.clone());
        let page = team.with_token(token(&backend, "ann").await);
        if quota == 1 {
            drop(backend);
        }

        eventually("the end user reads", READY_DEADLINE, async || {
            let read = get(&page, 1, "/topics/TOPIC/records").await;
            anyhow::ensure!(read.status == 200, "{quota}: {read}");
            Ok(())
        })
        .await;
    }
}
