//! Current brokers start on the volumes of a whole released cluster. Its data keeps its meaning,
//! also after the brokers have raised the feature level.

use super::exchanges::{clock_offset_ms, fixture, replace_volume, replay_http, replay_http_at};
use anyhow::ensure;
use pubsub_core::control::VERSIONS;
use pubsub_tests::cluster::await_condition::{eventually, scaled};
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::Http;
use pubsub_tests::{simulation, sqs};
use serde_json::Value;
use std::time::Duration;

/// Upgraded brokers wait this long before they raise the feature level.
const RAISE_DELAY: Duration = Duration::from_secs(600);
const WAIT_MAX: Duration = Duration::from_secs(60);

async fn start_on_volumes(name: &str, recorded: &Value) -> Cluster {
    let cluster = Cluster::ready(Settings {
        discovery: false,
        static_peers: true,
        ..Settings::default()
    })
    .await;
    for id in cluster.ids() {
        replace_volume(&cluster, id, &format!("{name}/{id}"));
    }

    let offset_ms = clock_offset_ms(recorded);
    let mut environment = vec![("PUBSUB_TEST_WALL_OFFSET_MS", offset_ms.as_str())];
    environment.extend(sqs::ENVIRONMENT);
    for id in cluster.ids() {
        cluster.set_environment(id, &environment);
    }
    restart_all(&cluster).await;
    cluster
}

async fn restart_all(cluster: &Cluster) {
    for id in cluster.ids() {
        cluster.restart(id);
    }
    cluster.wait_ready().await;
    await_at_all(cluster, "/healthz/cluster", "status", "ok".into()).await;
}

async fn await_at_all(cluster: &Cluster, path: &str, field: &str, expected: Value) {
    let http = Http::new();
    for url in cluster.urls() {
        eventually(&format!("{field} is {expected}"), WAIT_MAX, async || {
            let response = http.get(&format!("{url}{path}")).await?;
            ensure!(response.json()[field] == expected, "{response}");
            Ok(())
        })
        .await;
    }
}

async fn replay_at_all(cluster: &Cluster, exchanges: &Value) {
    for url in cluster.urls() {
        for then in exchanges.as_array().unwrap() {
            replay_http_at(&url, then).await;
        }
    }
}

async fn keeps_its_meaning(level: u16) {
    let name = format!("0.5.0/three-brokers/level-{level}");
    let recorded = std::fs::read(fixture(&format!("{name}.json"))).unwrap();
    let recorded: Value = serde_json::from_slice(&recorded).unwrap();

    let cluster = start_on_volumes(&name, &recorded).await;
    replay_at_all(&cluster, &recorded["stored"]).await;
    await_at_all(&cluster, "/admin/mirrors", "feature_level", level.into()).await;

    if !simulation::is_active() {
        eprintln!("the rise of the feature level is skipped outside the simulation");
        return;
    }
    // Virtual time passes much faster without polling.
    tokio::time::sleep(scaled(RAISE_DELAY / 2)).await;
    // An election does not start the wait again.
    let (controller, _) = cluster.controller().await;
    cluster.sigstop(controller);
    cluster.controller_among(&cluster.others(controller)).await;
    cluster.sigcont(controller);
    tokio::time::sleep(scaled(RAISE_DELAY / 2)).await;
    let newest = VERSIONS.1.into();
    await_at_all(&cluster, "/admin/mirrors", "feature_level", newest).await;
    restart_all(&cluster).await;

    replay_at_all(&cluster, &recorded["stored"]).await;
    for then in recorded["used"].as_array().unwrap() {
        replay_http(&cluster, then).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_values_and_offsets_of_0_5_0_continue_from_level_1() {
    keeps_its_meaning(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn compressed_topics_of_0_5_0_continue_from_level_3() {
    keeps_its_meaning(3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_letters_of_0_5_0_continue_from_level_8() {
    keeps_its_meaning(8).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn formats_redriven_copies_and_sqs_queues_of_0_5_0_continue_from_level_10() {
    keeps_its_meaning(10).await;
}
