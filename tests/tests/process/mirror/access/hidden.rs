//! The request that tells a hidden group from a deleted one.

use crate::mirror::{
    await_committed, await_problem, call, clusters, commit, create, one_broker, publish,
    run_command,
};
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::routing::get;
use axum::{Json, Router};
use bytes::Bytes;
use serde_json::json;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::net::TcpListener;

/// Starts a proxy that refuses to list jobs. Returns its address and its count of refusals.
async fn proxy(broker: String, status: u16, code: &'static str) -> (String, Arc<AtomicUsize>) {
    let refusals = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&refusals);
    let refuse = move || async move {
        counted.fetch_add(1, Ordering::Relaxed);
        let problem = json!({
            "type": "about:blank", "title": code, "status": status, "code": code, "detail": "injected",
        });
        (StatusCode::from_u16(status).unwrap(), Json(problem))
    };

    let client = reqwest::Client::builder()
        .no_proxy()
        .tls_certs_only([])
        .build()
        .unwrap();
    let forward = move |method: Method, uri: Uri, headers: HeaderMap, body: Bytes| async move {
        let request = client.request(method, format!("{broker}{uri}"));
        let response = request.headers(headers).body(body).send().await;
        let response = response.map_err(|_| StatusCode::BAD_GATEWAY)?;
        Ok::<_, StatusCode>(axum::http::Response::from(response))
    };

    let routes = Router::new()
        .route("/groups/{id}/jobs", get(refuse))
        .fallback(forward);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, routes).into_future());
    (url, refusals)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_error_is_no_evidence_that_a_group_was_deleted() {
    let (source, target) = clusters(one_broker).await;
    for (status, code) in [
        (404, "TOPIC_NOT_FOUND"),
        (503, "UNAVAILABLE"),
        (429, "RATE_LIMITED"),
        (500, "INTERNAL"),
    ] {
        create(&source, json!({"name": code})).await;
        publish(&source, code, 0..3).await;
        commit(&source, code, code, 1).await;
        let (url, _) = proxy(source.url(1), status, code).await;
        let mut run = run_command(&source, &target, code);
        let _worker = run.env("PUBSUB_SOURCE", url).spawn().unwrap();
        await_committed(&target, code, 1).await;

        call(&source, &format!("DELETE /groups/{code}"), json!(null)).await;

        await_problem(&target, code, "injected").await;
        await_committed(&target, code, 1).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hidden_group_is_not_requested_for_every_snapshot() {
    let (source, target) = clusters(one_broker).await;
    create(&source, json!({"name": "t"})).await;
    publish(&source, "t", 0..3).await;
    commit(&source, "t", "hidden", 1).await;
    let (url, refusals) = proxy(source.url(1), 403, "FORBIDDEN").await;
    let mut run = run_command(&source, &target, "t");
    let _worker = run.env("PUBSUB_SOURCE", url).spawn().unwrap();
    await_committed(&target, "hidden", 1).await;

    call(&source, "DELETE /groups/hidden", json!(null)).await;
    for offset in 0..3 {
        commit(&source, "t", "other", offset).await;
        await_committed(&target, "other", offset).await;
    }

    await_committed(&target, "hidden", 1).await;
    assert_eq!(refusals.load(Ordering::Relaxed), 1);
}
