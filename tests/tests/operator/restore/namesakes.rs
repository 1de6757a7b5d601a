//! A Subscription whose declared group name also means a group from before the prefix.

use super::super::ask;
use super::{Manifests, Release, start_operator};
use axum::body::Bytes;
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use pubsub_tests::apiserver::{ApiServer, Space};
use serde_json::json;
use tokio::net::TcpListener;

/// Returns a release with the unprefixed topic `jobs`, whose Subscription has the group `team.jobs`.
async fn with_prefixed_group(team: &Space) -> Release<'_> {
    let mut release = Release::install(team, Manifests::default()).await;
    release.declare("jobs", json!({"partitions": 1})).await;
    release.set_prefix("team.").await;
    release.subscribe("jobs", json!({"topic": "jobs"})).await;
    release
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn a_group_with_a_cancelled_job_behind_its_first_one_is_kept() {
    let team = ApiServer::separate().await.namespace("team").await;
    let mut release = with_prefixed_group(&team).await;
    release.publish("jobs", 0).await;
    let cancel = json!({"topic": "jobs", "jobs": [{"partition": 0, "offset": 1}]});
    ask(
        &release.cluster,
        "POST",
        "/groups/team.jobs/cancel",
        &cancel,
    )
    .await;

    let settings = json!({"topic": "jobs", "max_attempts": 9});
    ask(&release.cluster, "PATCH", "/groups/jobs", &settings).await;
    release
        .subscribe("jobs", json!({"topic": "jobs", "maxAttempts": 7}))
        .await;

    let status = release.status("jobs").await;
    assert_eq!(status["group"], "team.jobs");
    assert_eq!(status["unfinished"], 2);
}

/// Forwards a request to a broker, unless it is about the group `jobs`.
async fn relay(broker: String, request: Parts, body: Bytes) -> Response {
    if request.uri.path() == "/groups/jobs" {
        return StatusCode::SERVICE_UNAVAILABLE.into_response();
    }
    let client = reqwest::Client::builder().no_proxy().build().unwrap();
    let forwarded = client.request(request.method, format!("{broker}{}", request.uri));
    match forwarded.headers(request.headers).body(body).send().await {
        Ok(answer) => axum::http::Response::from(answer).into_response(),
        Err(_) => StatusCode::BAD_GATEWAY.into_response(),
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn a_group_at_work_is_configured_while_its_namesake_is_unreachable() {
    let team = ApiServer::separate().await.namespace("team").await;
    let mut release = with_prefixed_group(&team).await;
    release.work("jobs", 0).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let broker = release.cluster.url(1);
    let routes = axum::Router::new().fallback(move |request, body| relay(broker, request, body));
    tokio::spawn(axum::serve(listener, routes).into_future());
    release.operator.kill();
    release.operator = start_operator(&release.home, &team, &[url]);

    release
        .subscribe("jobs", json!({"topic": "jobs", "maxAttempts": 7}))
        .await;

    let group = release.get("/groups/team.jobs").await;
    assert_eq!(group["work"][0]["max_attempts"], 7);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn a_namesake_beyond_the_limit_of_retention_groups_is_reported() {
    let team = ApiServer::separate().await.namespace("team").await;
    let mut release = Release::install(&team, Manifests::default()).await;
    let groups: Vec<_> = (10..42).map(|number| format!("g{number}")).collect();
    let spec = json!({"partitions": 1, "retention": {"groups": groups}});
    release.declare("jobs", spec).await;
    release.publish("jobs", 0).await;
    let commit = json!({"topic": "jobs", "partition": 0, "group_id": "g10", "offset": 0});
    ask(&release.cluster, "POST", "/commit", &commit).await;
    release.set_prefix("team.").await;

    release.subscribe("g10", json!({"topic": "jobs"})).await;

    let refused = team
        .until("jobs", "Ready", "False", "RejectedByBroker")
        .await;
    let status = json!(refused.status).to_string();
    assert!(status.contains("use at most 32"), "{status}");
    release.waiting_for("jobs", json!(groups)).await;
}
