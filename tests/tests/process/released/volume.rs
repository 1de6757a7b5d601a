//! The current broker starts on the data directories of released brokers, and finds the same data
//! in them.

use super::exchanges::{
    KEY, clock_offset_ms, files, fixture, list, replace_volume, replay, replay_http, single_broker,
};
use pubsub_tests::cluster::Cluster;
use pubsub_tests::cluster::await_condition::{eventually, scaled};
use pubsub_tests::http::Http;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

/// Returns a cluster with one stopped broker. That broker's data directory is a copy of the fixture
/// `name`, which a released version wrote.
async fn stopped_on(name: &str) -> Cluster {
    let cluster = single_broker().await;
    replace_volume(&cluster, 1, name);
    cluster
}

/// Starts a broker on a data directory that version 0.1.0 wrote, and replays the requests that were
/// recorded for that directory.
async fn finds_everything(name: &str, key: &str) {
    let cluster = stopped_on(name).await;
    cluster.set_environment(1, &[("PUBSUB_STORAGE_KEY", key)]);
    cluster.start_broker(1);
    cluster.wait_ready().await;
    for then in &list(&format!("{name}.json")) {
        replay_http(&cluster, then).await;
    }
}

/// Starts the current broker on a data directory that a released version wrote, and replays the
/// recorded requests. The fixture `name` may cover several runs of the broker. Each run starts with
/// its clock set to the recorded time, so the result does not depend on today's date.
async fn behaves_as_the_release_did(name: &str) {
    let cluster = stopped_on(name).await;
    let kafka = cluster.place(1).kafka;
    for start in &list(&format!("{name}.json")) {
        let offset_ms = clock_offset_ms(start);
        let port = kafka.port().to_string();
        let mut environment = vec![
            ("PUBSUB_TEST_WALL_OFFSET_MS", offset_ms.as_str()),
            ("PUBSUB_KAFKA_PORT", port.as_str()),
        ];
        for (variable, value) in start["environment"].as_object().unwrap() {
            environment.push((variable.as_str(), value.as_str().unwrap()));
        }
        cluster.set_environment(1, &environment);
        cluster.start_broker(1);
        cluster.wait_ready().await;
        for then in start["exchanges"].as_array().unwrap() {
            replay(&cluster, then).await;
        }
        assert!(cluster.sigterm(1).await.unwrap().success());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn everything_in_a_released_data_directory_is_found() {
    finds_everything("plain", "").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn everything_in_a_released_data_directory_that_is_sealed_is_found() {
    finds_everything("sealed", KEY).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn records_producers_queues_delays_and_grants_of_0_2_0_continue() {
    behaves_as_the_release_did("0.2.0/plain").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_same_holds_for_an_encrypted_data_directory_of_0_2_0() {
    behaves_as_the_release_did("0.2.0/encrypted").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn segments_transactions_receipts_and_tenants_of_0_3_0_continue() {
    behaves_as_the_release_did("0.3.0/plain").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_same_holds_for_an_encrypted_data_directory_of_0_3_0_after_a_crash() {
    behaves_as_the_release_did("0.3.0/encrypted").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn selectors_job_states_and_mirrors_of_0_4_0_continue() {
    behaves_as_the_release_did("0.4.0/plain").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_same_holds_for_an_encrypted_data_directory_of_0_4_0_after_a_crash() {
    behaves_as_the_release_did("0.4.0/encrypted").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn partitions_values_redriven_copies_and_sqs_queues_of_0_5_0_continue() {
    behaves_as_the_release_did("0.5.0/plain").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_same_holds_for_an_encrypted_data_directory_of_0_5_0_after_a_crash() {
    behaves_as_the_release_did("0.5.0/encrypted").await;
}

/// Imitates the peer listener of a 0.2.0 broker that has no cluster secret. It accepts the
/// handshake of every link that another broker opens.
async fn accept_links_like_0_2_0(listener: TcpListener) {
    const RESPONSE: &[u8] = b"HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\n\
        upgrade: pubsub-link\r\npubsub-challenge: 0\r\npubsub-newest-kind: 8\r\n\r\n";
    loop {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut head = BufReader::new(&mut stream).lines();
        while let Some(line) = head.next_line().await.unwrap() {
            if line.is_empty() {
                break;
            }
        }
        stream.write_all(RESPONSE).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_is_refused_before_the_migration_until_the_brokers_of_0_2_0_are_stopped() {
    const VOLUME: &str = "0.2.0/plain";
    let cluster = stopped_on(VOLUME).await;
    let place = cluster.place(1);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let peers = format!("2=http://{}", listener.local_addr().unwrap());
    let outdated_broker = tokio::spawn(accept_links_like_0_2_0(listener));
    let mut environment = cluster.broker_environment(&place);
    environment.retain(|(name, _)| name != "PUBSUB_CLUSTER_SECRET");
    environment.push(("BROKER_PEERS".to_owned(), peers));

    let mut refused = cluster.start_process(&place, &environment);
    let status = refused.wait_ended(scaled(Duration::from_secs(15))).await;

    let log = cluster.whole_log(1);
    assert!(status.is_ok_and(|status| !status.success()), "{log}");
    assert!(log.contains("broker 2 runs release 0.2.0"), "{log}");
    assert!(log.contains("upgrade all brokers to 0.3.0 first"), "{log}");
    for file in files(&fixture(VOLUME)) {
        let now = std::fs::read(place.data.join(&file)).unwrap();
        let before = std::fs::read(fixture(VOLUME).join(&file)).unwrap();
        assert!(now == before, "{} was changed", file.display());
    }

    outdated_broker.abort();
    assert!(outdated_broker.await.unwrap_err().is_cancelled());
    let _accepted = cluster.start_process(&place, &environment);
    let http = Http::new();
    let url = format!("{}/readyz", cluster.url(1));
    eventually("the broker is ready", Duration::from_secs(30), async || {
        let response = http.get(&url).await?;
        anyhow::ensure!(response.status == 200, "{response}");
        Ok(())
    })
    .await;
}
