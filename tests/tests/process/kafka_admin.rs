//! Kafka admin requests for partitions and the cluster.

mod cluster;
mod partitions;
mod records;

use anyhow::ensure;
use pubsub_core::kafka::Api;
use pubsub_core::kafka::codec::{Malformed, Reader, Writer};
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::shared::Shared;
use pubsub_tests::cluster::topic::Topic;
use pubsub_tests::cluster::{Cluster, Settings, ports};
use pubsub_tests::http::Http;
use pubsub_tests::kafka::Connection;
use serde_json::Value;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

static CLUSTER: Shared = Shared::new(settings);

const TIMEOUT: Duration = Duration::from_secs(60);
const UNKNOWN_TOPIC_OR_PARTITION: i16 = 3;

fn settings() -> Settings {
    Settings {
        kafka: true,
        ..Settings::default()
    }
}

async fn connect(cluster: &Cluster, via: u32) -> Connection {
    Connection::open(cluster.place(via).kafka).await.unwrap()
}

/// Restarts a broker with `PUBSUB_KAFKA_OUTSIDE_PORT` set, and returns the address of that port.
/// The port is meant for Kafka clients that can reach only a single address of the cluster.
async fn open_outside_port(cluster: &Cluster, id: u32) -> SocketAddr {
    let address = ports::free();
    cluster.set_environment(
        id,
        &[("PUBSUB_KAFKA_OUTSIDE_PORT", &address.port().to_string())],
    );
    cluster.restart(id);
    cluster.wait_ready().await;
    address
}

/// Creates a topic, and waits until every broker in `brokers` knows of it.
async fn create(cluster: &Arc<Cluster>, brokers: &[u32], settings: &str) -> Topic {
    let topic = Topic::create(
        cluster,
        brokers[0],
        "administered",
        &format!("{settings}&wait=ready"),
    )
    .await;
    topic.leader_among(brokers).await;
    topic
}

/// Returns the partitions of a topic as a broker describes them.
async fn described(topic: &Topic, via: u32) -> anyhow::Result<Value> {
    let response = Http::new()
        .get(&format!(
            "{}/admin/topics/{}",
            topic.cluster.url(via),
            topic.name
        ))
        .await?;
    ensure!(response.status == 200, "{response}");
    Ok(response.json()["partitions"].clone())
}

/// Waits until broker `via` describes the given partition with the value `expected` in `field`.
async fn await_partition(
    topic: &Topic,
    via: u32,
    (partition, field): (usize, &str),
    expected: Value,
) {
    eventually(
        &format!("partition {partition} has {field} {expected}"),
        TIMEOUT,
        async || {
            let partitions = described(topic, via).await?;
            ensure!(partitions[partition][field] == expected, "{partitions}");
            Ok(())
        },
    )
    .await;
}

/// Sends a Kafka request in a flexible API version (one with tagged fields). Skips the throttle
/// time in the response, parses the rest with `read`, and checks that no bytes are left.
async fn call<T>(
    connection: &mut Connection,
    (api, version): (Api, i16),
    write: impl FnOnce(&mut Writer) -> &mut Writer,
    read: impl FnOnce(&mut Reader<'_>) -> Result<T, Malformed>,
) -> T {
    let response = connection
        .call_any(api, version, |to| write(to).tags())
        .await
        .unwrap();
    let mut from = Reader::new(&response, true);
    let _throttle_ms = from.i32().unwrap();
    let result = read(&mut from).unwrap();
    assert_eq!(
        (from.tags(), from.i8()),
        (Ok(()), Err(Malformed)),
        "the response ends here"
    );
    result
}

/// Writes a Kafka request's list of topics with a single entry: the topic `name` and its
/// `partitions`.
fn one_topic<'a, T>(
    to: &'a mut Writer,
    name: &str,
    partitions: &[T],
    write: impl Fn(&mut Writer, &T),
) -> &'a mut Writer {
    to.list(&[name], |to, name| {
        _ = to.string(name).list(partitions, &write).tags()
    })
}

/// Reads a list of topics, and returns the results of all their partitions.
fn of_partitions<'a, T>(
    from: &mut Reader<'a>,
    read: impl Fn(&mut Reader<'a>) -> Result<T, Malformed>,
) -> Result<Vec<T>, Malformed> {
    let topics = from.list(|from| {
        let _name = from.string()?;
        let partitions = from.list(|from| Ok((from.i32()?, read(from)?, from.tags()?).1))?;
        from.tags().map(|()| partitions.unwrap())
    })?;
    Ok(topics.unwrap().into_iter().flatten().collect())
}

/// Reads an error code and its message, and checks that the message is present only for an error.
fn code(from: &mut Reader<'_>) -> Result<i16, Malformed> {
    let code = from.i16()?;
    let message = from.nullable_string()?;
    assert_eq!(code != 0, message.is_some(), "{code}: {message:?}");
    Ok(code)
}
