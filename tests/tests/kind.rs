//! Tests of the Helm chart and the operator in a real Kubernetes cluster. The tests share one Helm
//! release with default values, and expose it to typical usage and typical cluster failures. They
//! run sequentially.
//!
//! `make kind-test` sets everything up. `tests/kind/test.sh --quick` skips the tests in the module
//! `long`. Only `make suite SUITE=kind-sequence` runs those in `sequence`.

#![allow(clippy::unwrap_used)]

#[path = "kind/access.rs"]
mod access;
#[path = "kind/install.rs"]
mod install;
#[path = "kind/long.rs"]
mod long;
#[path = "kind/lost.rs"]
mod lost;
#[path = "kind/operators.rs"]
mod operators;
#[path = "kind/sequence.rs"]
mod sequence;
#[path = "kind/topics.rs"]
mod topics;

use pubsub_tests::brokers::Brokers;
use pubsub_tests::cluster::topic::{Topic, unique};
use pubsub_tests::kind::node;
use pubsub_tests::kind::release::{Release, forget};
use pubsub_tests::kind::topics::TopicObject;
use pubsub_tests::workload::load::Load;
use serde_json::json;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, MutexGuard};

/// The maximum time for deleting a namespace whose Helm release was uninstalled while Topic objects
/// still existed.
const NAMESPACE_END_MAX: Duration = Duration::from_secs(60);

const NAMESPACE: &str = "pubsub-test";
const OTHER_NAMESPACE: &str = "pubsub-left";

/// The Helm release that the tests share. It is `None` until a test needs it and installs it, and
/// again after a test has uninstalled it.
static RELEASE: Mutex<Option<Arc<Release>>> = Mutex::const_new(None);

/// Exclusive access to the Helm release that the tests share.
struct Held<'a> {
    _place: MutexGuard<'a, Option<Arc<Release>>>,
    release: Arc<Release>,
}

async fn release() -> Held<'static> {
    let mut place = RELEASE.lock().await;
    // Start all Kubernetes nodes, because an earlier test may have failed while a node was stopped.
    node::start_all().await;
    node::forget_connections().await;
    if place.is_none() {
        forget(OTHER_NAMESPACE).await;
        forget(NAMESPACE).await;
        *place = Some(Release::install(NAMESPACE, &[]).await);
    }
    let release = Arc::clone(place.as_ref().unwrap());
    // An earlier test may have failed after it replaced the ticket or rotated the cluster secret.
    release.show_ticket().await;
    release.wait_ready().await;
    Held {
        _place: place,
        release,
    }
}

/// Prints a measurement with a prefix that is easy to find in a long log.
fn figure(what: &str, value: impl Debug) {
    eprintln!("figure: {what}: {value:.1?}");
}

/// Creates a Topic object with three replicas. Returns its name and a handle for the workload.
async fn topic(release: &Arc<Release>, name: &str) -> (String, Topic) {
    let name = unique(name);
    let spec = json!({"partitions": 1, "replicationFactor": 3, "minInSyncReplicas": 2});
    TopicObject::ready(&release.namespace, &name, &spec).await;
    let topic = Topic::named(release, &name);
    topic.wait_isr(1, &release.ids()).await;
    (name, topic)
}

/// Stops the background publishers and readers, and prints their statistics. Checks the responses
/// that they got against the logs of all `replicas`. Also checks that acknowledgements never
/// stopped for `pause_max` or longer.
async fn judge(load: Load, topic: &Topic, replicas: &[u32], fault: &str, pause_max: Duration) {
    let loaded = load.stop().await;
    loaded.report(fault);
    loaded.check(&topic.equal_log(replicas).await);
    let pause = loaded.longest_pause();
    figure(&format!("longest pause, {fault}"), pause);
    assert!(
        pause < pause_max,
        "{fault}: nothing was acknowledged for {pause:?}"
    );
}

/// Returns the UIDs of the brokers' pods, which show whether a pod was replaced.
async fn pods(release: &Release, ids: &[u32]) -> Vec<String> {
    let mut found = Vec::new();
    for id in ids {
        found.push(release.pod_uid(*id).await.unwrap());
    }
    found
}
