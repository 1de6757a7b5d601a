//! Tests the operator against a real API server and real brokers: the behavior that users who apply
//! Topics can rely on.
//!
//! The tests need etcd and kube-apiserver (`tests/kind/control-plane.sh`), so they are ignored by
//! default. Run them with `make operator`.
#![allow(clippy::unwrap_used)]

#[path = "operator/accounts.rs"]
mod accounts;
#[path = "operator/certificates.rs"]
mod certificates;
#[path = "operator/definition.rs"]
mod definition;
#[path = "operator/edits.rs"]
mod edits;
#[path = "operator/grants.rs"]
mod grants;
#[path = "operator/installed.rs"]
mod installed;
#[path = "operator/keep.rs"]
mod keep;
#[path = "operator/life.rs"]
mod life;
#[path = "operator/many.rs"]
mod many;
#[path = "operator/namespaces.rs"]
mod namespaces;
#[path = "operator/restore.rs"]
mod restore;
#[path = "operator/revisions.rs"]
mod revisions;
#[path = "operator/rollouts.rs"]
mod rollouts;
#[path = "operator/samples.rs"]
mod samples;
#[path = "operator/scaling.rs"]
mod scaling;
#[path = "operator/subscriptions.rs"]
mod subscriptions;
#[path = "operator/tenants.rs"]
mod tenants;
#[path = "operator/topics.rs"]
mod topics;
#[path = "operator/zone.rs"]
mod zone;

use pubsub_tests::apiserver::{ApiServer, Space};
use pubsub_tests::cluster::shared::Shared;
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::{Content, Http};
use serde_json::Value;

/// Shared brokers, for tests that inject no faults.
static CLUSTER: Shared = Shared::new(Settings::default);

/// Creates a namespace on the shared API server.
async fn space(name: &str) -> Space {
    ApiServer::shared().await.namespace(name).await
}

/// Sends a request to a cluster's first broker, and checks that the request succeeds.
async fn ask(cluster: &Cluster, method: &str, path: &str, body: &Value) -> Value {
    let content = if body.is_null() {
        Content::default()
    } else {
        Content::json(body.to_string())
    };
    let answer = Http::new()
        .send(method, &format!("{}{path}", cluster.url(1)), content)
        .await
        .unwrap();
    answer.expect(200)
}

/// Returns a topic as the brokers describe it, or `None`.
async fn described(cluster: &Cluster, topic: &str) -> Option<Value> {
    let answer = Http::new()
        .get(&format!("{}/admin/topics/{topic}", cluster.url(1)))
        .await
        .unwrap();
    (answer.status == 200).then(|| answer.json())
}
