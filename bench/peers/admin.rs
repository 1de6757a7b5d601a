//! Creates and deletes topics: over the Kafka protocol for Pubsub and Kafka, and with JetStream's
//! API for NATS.

use super::kafka::list;
use super::nats::SUBJECT;
use super::socket::Socket;
use anyhow::{Context, bail, ensure};
use pubsub_core::kafka::Api;
use pubsub_core::kafka::codec::{Reader, Writer};
use serde_json::json;
use std::time::Duration;

const TIMEOUT_MS: i32 = 10_000;
const TOPIC_ALREADY_EXISTS: i16 = 36;
/// The Kafka resource type of a topic, in configuration requests.
const TOPIC: i8 = 2;
const FLUSH_MESSAGES: &str = "flush.messages";
/// The topic setting with which Kafka syncs each append on every replica.
pub(crate) const SYNC: (&str, &str) = (FLUSH_MESSAGES, "1");

/// The leader and replicas of a partition, as zero-based broker indexes.
pub(crate) struct Placement {
    pub(crate) partition: u32,
    pub(crate) leader: usize,
    pub(crate) replicas: Vec<usize>,
}

/// Creates a topic with these Kafka settings, unless it exists.
///
/// # Errors
/// Fails if a request fails. Also fails while a broker is missing, because that broker would lead
/// none of the partitions.
pub(crate) async fn create(
    address: &str,
    topic: &str,
    size: (u32, i16),
    settings: &[(&str, &str)],
) -> anyhow::Result<()> {
    let mut socket = Socket::open(address).await?;
    let response = metadata(&mut socket, &[]).await?;
    let brokers = brokers(&mut Reader::new(&response, false))?;
    ensure!(brokers == 3, "{brokers} of 3 brokers are running");
    let (partitions, replicas) = size;
    let mut body = Writer::bare();
    // The request creates one topic, and leaves the assignment of replicas to the cluster.
    body.i32(1)
        .string(topic)
        .i32(partitions.cast_signed())
        .i16(replicas)
        .i32(0);
    body.list(settings, |body, (name, value)| {
        body.string(name).string(value);
    });
    body.i32(TIMEOUT_MS).i8(0);
    let response = socket
        .call(Api::CreateTopics, 2, &body.into_bytes())
        .await?;
    let mut from = Reader::new(&response, false);
    let _throttle_and_topic = (from.i32()?, from.i32()?, from.string()?);
    let error = from.i16()?;
    let reason = from.nullable_string()?.unwrap_or_default();
    ensure!(
        matches!(error, 0 | TOPIC_ALREADY_EXISTS),
        "CreateTopics failed with Kafka error {error}: {reason}"
    );
    Ok(())
}

/// Deletes a topic.
pub(crate) async fn delete(address: &str, topic: &str) -> anyhow::Result<()> {
    let mut body = Writer::bare();
    body.i32(1).string(topic).i32(TIMEOUT_MS);
    let response = Socket::open(address)
        .await?
        .call(Api::DeleteTopics, 1, &body.into_bytes())
        .await?;
    let mut from = Reader::new(&response, false);
    let _throttle_and_topic = (from.i32()?, from.i32()?, from.string()?);
    let error = from.i16()?;
    ensure!(error == 0, "DeleteTopics failed with Kafka error {error}");
    Ok(())
}

/// Sets whether a Kafka cluster syncs each append to its internal transaction and offset topics.
/// These internal topics are shared by all benchmark runs, so the setting is applied before each
/// run.
///
/// # Errors
/// Fails if a request fails. Also fails until the internal topics exist and every broker has the
/// setting, so the caller must retry.
pub(crate) async fn sync_internal_logs(addresses: &[String], sync: bool) -> anyhow::Result<()> {
    let value = if sync { 1 } else { i64::MAX }.to_string();
    for (key_type, topic) in [(0, "__consumer_offsets"), (1, "__transaction_state")] {
        for address in addresses {
            let mut socket = Socket::open(address).await?;
            if flush_messages(&mut socket, topic).await?.as_ref() == Some(&value) {
                continue;
            }
            // Send a FindCoordinator request, because Kafka creates the internal topic only when it
            // receives the first such request.
            let mut body = Writer::bare();
            body.string("bench").i8(key_type);
            socket
                .call(Api::FindCoordinator, 1, &body.into_bytes())
                .await?;
            let mut body = Writer::bare();
            // Encode a request that sets `flush.messages` for one topic. The request has a single
            // SET operation, and `validate_only` is false.
            body.i32(1)
                .i8(TOPIC)
                .string(topic)
                .i32(1)
                .string(FLUSH_MESSAGES)
                .i8(0)
                .string(&value)
                .i8(0);
            socket
                .call(Api::IncrementalAlterConfigs, 0, &body.into_bytes())
                .await?;
            bail!("{address} does not have {FLUSH_MESSAGES}={value} for {topic}");
        }
    }
    Ok(())
}

/// Returns the value of a topic's `flush.messages` on one broker, or `None` if the broker does not
/// know the topic.
async fn flush_messages(socket: &mut Socket, topic: &str) -> anyhow::Result<Option<String>> {
    let mut body = Writer::bare();
    // The request asks for one setting of one topic, and `include_synonyms` is false.
    body.i32(1)
        .i8(TOPIC)
        .string(topic)
        .i32(1)
        .string(FLUSH_MESSAGES)
        .i8(0);
    let response = socket
        .call(Api::DescribeConfigs, 1, &body.into_bytes())
        .await?;
    let mut from = Reader::new(&response, false);
    let _throttle = from.i32()?;
    let _topics = from.i32()?;
    let error = from.i16()?;
    if error != 0 {
        return Ok(None);
    }
    let _reason_and_topic = (from.nullable_string()?, from.i8()?, from.string()?);
    let _setting = (from.i32()?, from.string()?);
    Ok(from.nullable_string()?.map(str::to_owned))
}

async fn metadata(socket: &mut Socket, topics: &[&str]) -> anyhow::Result<bytes::Bytes> {
    let mut body = Writer::bare();
    body.list(topics, |body, topic| {
        body.string(topic);
    });
    // Set `allow_auto_topic_creation` to false, so that this request does not create the topic.
    body.i8(0);
    socket.call(Api::Metadata, 4, &body.into_bytes()).await
}

/// Reads a Metadata response up to its topics, and returns the number of brokers.
fn brokers(from: &mut Reader<'_>) -> anyhow::Result<usize> {
    let _throttle = from.i32()?;
    let brokers = list(from, |from| {
        Ok((
            from.i32()?,
            from.string()?,
            from.i32()?,
            from.nullable_string()?,
        ))
    })?;
    let _cluster_and_controller = (from.nullable_string()?, from.i32()?);
    Ok(brokers.len())
}

/// Returns the leader and replicas of each partition of a topic.
///
/// # Errors
/// Fails if the request fails. Also fails while a partition is not led by its preferred leader or
/// has a replica that is out of sync, so the caller must retry.
pub(crate) async fn placements(address: &str, topic: &str) -> anyhow::Result<Vec<Placement>> {
    let response = metadata(&mut Socket::open(address).await?, &[topic]).await?;
    let mut from = Reader::new(&response, false);
    brokers(&mut from)?;
    let _topics = from.i32()?;
    let error = from.i16()?;
    let _name = from.string()?;
    let _internal = from.bool()?;
    ensure!(error == 0, "Metadata failed with Kafka error {error}");
    let partitions = list(&mut from, |from| {
        Ok((
            from.i16()?,
            from.i32()?,
            from.i32()?,
            list(from, Reader::i32)?,
            list(from, Reader::i32)?,
        ))
    })?;
    let index = |id: i32| usize::try_from(id - 1);
    let mut placements = Vec::new();
    for (error, partition, leader, replicas, isr) in partitions {
        let ready = error == 0 && replicas.first() == Some(&leader) && isr.len() == replicas.len();
        ensure!(
            ready,
            "partition {partition} has leader {leader}, replicas {replicas:?} and ISR {isr:?}"
        );
        let replicas = replicas.into_iter().map(index).collect::<Result<_, _>>()?;
        placements.push(Placement {
            partition: partition.try_into()?,
            leader: index(leader)?,
            replicas,
        });
    }
    placements.sort_by_key(|placement| placement.partition);
    Ok(placements)
}

/// Creates the NATS stream unless it exists, and returns its leader and replicas.
///
/// # Errors
/// Fails if the request fails. Also fails while the stream has no leader, so the caller must retry.
pub(crate) async fn stream(address: &str) -> anyhow::Result<Placement> {
    let settings =
        json!({"name": SUBJECT, "subjects": [SUBJECT], "num_replicas": 3, "storage": "file"});
    let subject = format!("$JS.API.STREAM.CREATE.{SUBJECT}");
    let settings = settings.to_string();
    let mut socket = Socket::open_nats(address).await?;
    // The timeout is needed because a NATS cluster without a leader does not reply at all.
    let reply = tokio::time::timeout(
        Duration::from_secs(1),
        socket.request(&subject, settings.as_bytes()),
    )
    .await??;
    let leader = reply["cluster"]["leader"]
        .as_str()
        .and_then(|name| name.strip_prefix('n'));
    let leader = leader.context("the stream has no leader")?.parse()?;
    Ok(Placement {
        partition: 0,
        leader,
        replicas: vec![0, 1, 2],
    })
}
