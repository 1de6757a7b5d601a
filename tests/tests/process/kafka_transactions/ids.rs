//! The limits and the expiry of transactional ids.

use super::{committed, settings, start, write};
use anyhow::ensure;
use futures::future::join_all;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::shared::alone;
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::kafka::batch::Record;
use pubsub_tests::kafka::client::Client;
use pubsub_tests::kafka::transactions::{Transactor, Version};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

const INVALID_PRODUCER_ID_MAPPING: i16 = 49;
const INVALID_TRANSACTION_TIMEOUT: i16 = 50;

#[tokio::test(flavor = "multi_thread")]
async fn the_longest_timeout_and_the_expiry_of_ids_are_settings() {
    let environment = [
        ("PUBSUB_TRANSACTION_MAX_TIMEOUT", "1h"),
        ("PUBSUB_TRANSACTIONAL_ID_EXPIRY", "1s"),
    ];
    let environment = environment.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let cluster = Cluster::ready(Settings {
        brokers: 1,
        voters: vec![1],
        environment: environment.into(),
        ..settings()
    })
    .await;
    let client = Client::new(cluster.place(1).kafka, None);
    let mut producer = Transactor::new(client, "job", Version::Two);

    let too_long = producer.start(3_600_001).await.unwrap();
    assert_eq!(too_long, INVALID_TRANSACTION_TIMEOUT);
    assert_eq!(producer.start(3_600_000).await.unwrap(), 0);

    // A commit without a transaction is rejected, so it does not count as a use of the id.
    eventually("the id has expired", Duration::from_secs(60), async || {
        let code = producer.end(true).await?;
        ensure!(code == INVALID_PRODUCER_ID_MAPPING, "the code is {code}");
        Ok(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes: make suite SUITE=transactional-ids"]
async fn a_million_one_time_ids_fit_in_memory_and_stop_nobody_else() {
    const CLIENTS: usize = 200;
    let _alone = alone().await;
    let settings = Settings {
        program: std::env::var_os("PUBSUB_PROGRAM").map(Into::into),
        ..settings()
    };
    let cluster = Arc::new(Cluster::ready(settings).await);
    let address = cluster.place(1).kafka;
    let (topic, mut quiet) = start(&cluster, Version::Two).await;
    for value in ["first", "second"] {
        write(&mut quiet, &topic, 0, value).await;
        quiet.commit().await.unwrap();
    }
    let mut unused = Transactor::init(address, "unused", Version::Two)
        .await
        .unwrap();

    join_all((0..CLIENTS).map(|stem| flood(address, &topic, stem, 1_000_000 / CLIENTS))).await;

    let late = unused.produce(&topic, 0, &[Record::of("expired")]).await;
    assert_eq!(late.unwrap().0, INVALID_PRODUCER_ID_MAPPING);
    let mut new = Transactor::init(address, "new", Version::Two)
        .await
        .unwrap();
    for (producer, value) in [(&mut quiet, "third"), (&mut new, "new")] {
        write(producer, &topic, 0, value).await;
        producer.commit().await.unwrap();
    }
    let values = committed(&mut new.client, &topic, 0).await;
    assert_eq!(values, ["first", "second", "third", "new"]);

    for id in cluster.ids() {
        let peak_mib = peak_memory_kib(cluster.pid(id).unwrap()) >> 10;
        eprintln!("broker {id} used at most {peak_mib} MiB");
        assert!(peak_mib <= 256, "broker {id} used {peak_mib} MiB");
    }
}

/// Starts `count` producers with new ids. Every tenth one commits a transaction.
async fn flood(address: SocketAddr, topic: &str, stem: usize, count: usize) {
    let mut client = Client::new(address, None);
    for number in 0..count {
        let id = format!("one-time-{stem}-{number}");
        let mut producer = Transactor::new(client, &id, Version::Two);
        assert_eq!(producer.start(900_000).await.unwrap(), 0, "{id}");
        if number.is_multiple_of(10) {
            write(&mut producer, topic, 1, "once").await;
            assert_eq!(producer.end(true).await.unwrap(), 0, "{id}");
        }
        client = producer.client;
    }
}

fn peak_memory_kib(pid: u32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let peak = peak.unwrap().trim().trim_end_matches(" kB");
    peak.parse().unwrap()
}
