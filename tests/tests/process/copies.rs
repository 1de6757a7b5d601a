//! One comparison of two clusters, which judges both restores and promotions.
//!
//! [`kinds`] lists every kind of stored state, with the probe that observes it or the reason why it
//! is not copied. [`fixture`] gives each a value, and [`completeness`] checks the list against the
//! brokers' source.

mod completeness;
mod fixture;
mod kinds;
mod probes;

use kinds::Way;
use probes::{Observation, Site, get, observe};
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::process::binary;
use std::process::Stdio;
use std::time::Duration;
use tempfile::TempDir;
use tokio::process::Command;

const WAIT_MAX: Duration = Duration::from_secs(90);

fn pubsub(site: &Site, arguments: &[&str]) -> Command {
    let mut command = Command::new(binary("pubsub"));
    command
        .args(arguments)
        .env("PUBSUB_BROKERS", site.cluster.urls().join(","))
        .stdin(Stdio::null())
        .kill_on_drop(true);
    command
}

async fn run(mut command: Command) {
    let output = tokio::time::timeout(WAIT_MAX, command.output()).await;
    let output = output.expect("the command ends").unwrap();
    assert!(output.status.success(), "{output:?}");
}

/// Fills a declared source, and returns what it then holds. Each value must differ from the one
/// before, or a copy that has left it out would pass.
async fn filled(source: &Site, way: Way) -> Vec<Observation> {
    let defaults = observe(source, way).await;
    fixture::fill(source, way).await;
    let filled = observe(source, way).await;

    let pairs = filled.iter().zip(&defaults);
    let unset: Vec<String> = pairs
        .filter(|(now, before)| now.value.is_err() || now.value == before.value)
        .map(|(now, _)| format!("{}: {now}", now.subject))
        .collect();
    assert_none(&unset, "the fixture must give these a value of their own");
    filled
}

async fn assert_copied(expected: &[Observation], target: &Site, way: Way) {
    let found = observe(target, way).await;
    let pairs = expected.iter().zip(&found);
    let differences: Vec<String> = pairs
        .filter(|(theirs, ours)| theirs.value != ours.value)
        .map(|(theirs, ours)| format!("{}\n  source: {theirs}\n  target: {ours}", ours.subject))
        .collect();
    assert_none(&differences, "the target differs from the source");
}

#[track_caller]
fn assert_none(complaints: &[String], rule: &str) {
    assert!(complaints.is_empty(), "{rule}:\n{}", complaints.join("\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_cluster_equals_its_source() {
    let (source, target) = tokio::join!(Site::start(), Site::start());
    fixture::declare(&source).await;
    let expected = filled(&source, Way::Restore).await;

    let dir = TempDir::new().unwrap();
    let path = dir.path().to_str().unwrap();
    run(pubsub(&source, &["backup", path])).await;
    run(pubsub(&target, &["restore", path])).await;

    assert_copied(&expected, &target, Way::Restore).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_promoted_cluster_equals_its_source() {
    let (source, target) = tokio::join!(Site::start(), Site::start());
    let mirror = |arguments: &[&str]| {
        let mut command = pubsub(&target, &["mirror"]);
        command.args(arguments).args(["--topic", "*", "--grants"]);
        command.env("PUBSUB_SOURCE", source.cluster.urls().join(","));
        command
    };
    fixture::declare(&source).await;

    // The mirrors begin with the defaults, so that they have to follow every change.
    let mut worker = mirror(&["run", "--snapshot-interval", "500ms"]);
    let _worker = worker.spawn().unwrap();
    eventually("the first snapshot is applied", WAIT_MAX, async || {
        get(&target, "/groups/tuned").await
    })
    .await;
    let expected = filled(&source, Way::Promotion).await;
    run(mirror(&["promote"])).await;

    assert_copied(&expected, &target, Way::Promotion).await;
}
