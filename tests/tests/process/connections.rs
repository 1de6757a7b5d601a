//! Tests in which clients open more connections than a broker has file descriptors.

use anyhow::ensure;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::shared::alone;
use pubsub_tests::cluster::topic::Topic;
use pubsub_tests::cluster::{Cluster, SMALL_SEGMENTS, Settings, ports};
use pubsub_tests::http::{Content, Http};
use pubsub_tests::kafka::Connection;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::json;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

const DEADLINE: Duration = Duration::from_secs(30);
const CONNECTIONS: usize = 1_100;

/// Opens connections and sends the first byte of a request on each, so that the broker's idle
/// timeout does not close them.
async fn idle_connections(address: SocketAddr) -> Vec<TcpStream> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(
        Resource::Nofile,
        Rlimit {
            current: maximum,
            maximum,
        },
    )
    .unwrap();

    let mut connections = Vec::new();
    for _ in 0..CONNECTIONS {
        let mut stream = TcpStream::connect(address).await.unwrap();
        // Ignore write errors, because a broker that is at its connection limit may already have
        // closed the connection.
        let _ = stream.write_all(b"G").await;
        connections.push(stream);
    }
    connections
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_raises_its_soft_limit_on_open_files() {
    let _alone = alone().await;
    let settings = Settings {
        brokers: 1,
        voters: vec![1],
        open_files: Some((1_024, 4_096)),
        ..Settings::default()
    };
    let cluster = Arc::new(Cluster::ready(settings).await);

    let _idle = idle_connections(cluster.place(1).http).await;

    let topic = Topic::create(&cluster, 1, "raised", "rf=1").await;
    assert_eq!(topic.publish(1, "accepted").await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_connections_on_every_port_leave_descriptors_for_storage_peers_and_probes() {
    let _alone = alone().await;
    let settings = Settings {
        kafka: true,
        open_files: Some((1_024, 1_024)),
        ..Settings::default()
    };
    let cluster = Arc::new(Cluster::ready(settings).await);
    let place = cluster.place(1);
    let probes = ports::free();
    cluster.set_environment(
        1,
        &[
            SMALL_SEGMENTS,
            ("PUBSUB_PROBE_PORT", &probes.port().to_string()),
        ],
    );
    cluster.restart(1);
    cluster.wait_ready().await;
    let topic = Topic::create(&cluster, 2, "crowded", "rf=3&min_isr=3&owner_id=1").await;

    let mut idle = Vec::new();
    for address in [place.http, place.kafka, place.peer, probes] {
        idle.push(idle_connections(address).await);
    }

    let refused = topic
        .post(1, "", Content::json(r#"{"value": 0}"#))
        .await
        .unwrap();
    assert_eq!(refused.header("connection"), "close");
    assert_eq!(
        refused.expect_problem(503, "OVERLOADED")["ambiguous"],
        false
    );
    assert!(
        Connection::open(place.kafka)
            .await
            .unwrap()
            .fetch(&topic.name, 0, 0)
            .await
            .is_err()
    );

    // Check that broker 1 has kept enough file descriptors for its internal work. Restarting broker
    // 2 forces broker 1 to open new peer connections, and the large publishes force it to create
    // new segment files.
    cluster.restart(2);
    cluster.wait_ready().await;
    topic.wait_isr(2, &[1, 2, 3]).await;
    for _ in 0..20 {
        topic.publish(2, "x".repeat(100_000)).await;
    }

    let http = Http::new();
    let health = http
        .get(&format!("{}/healthz/cluster", cluster.url(1)))
        .await
        .unwrap()
        .expect(200);
    assert_eq!(health["brokers_with_full_disk"], json!([]));
    eventually(
        "health names the limit, and a broker that Kafka clients can reach leads",
        DEADLINE,
        async || {
            let health = http
                .get(&format!("{}/healthz/cluster", cluster.url(3)))
                .await?
                .json();
            ensure!(
                health["faults"] == json!([{"broker": 1, "cause": "connection_limit"}]),
                "{health}"
            );
            let leader = topic.replicas(3).await?["partitions"][0]["leader"].take();
            ensure!(leader == 2 || leader == 3, "{leader} leads");
            Ok(())
        },
    )
    .await;
    let metrics = http
        .get(&format!("http://{probes}/metrics"))
        .await
        .unwrap()
        .text();
    assert!(
        metrics.contains("pubsub_client_connections 512\n"),
        "{metrics}"
    );

    drop(idle);
    eventually("clients are served again", DEADLINE, async || {
        ensure!(topic.local(1, 0).await?.1 == 20);
        Ok(())
    })
    .await;
}
