//! Many streams of one topic. `make bench-fanout` runs the same failover at full size, and times it.

use anyhow::ensure;
use futures::future::join_all;
use pubsub_tests::cluster::await_condition::{eventually, scaled};
use pubsub_tests::cluster::shared::alone;
use pubsub_tests::cluster::topic::Topic;
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::{Content, Http};
use pubsub_tests::sse::EventStream;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

const USERS: usize = 300;
const STALLED_READERS: usize = 20;
const PARTITIONS: u32 = 3;
const VICTIM: u32 = 1;
const SURVIVORS: [u32; 2] = [2, 3];
/// The timeout for anything that may need a leader to be replaced.
const DEADLINE: Duration = Duration::from_secs(30);

/// The offsets and values of one key's records. A key stays in one partition, so they have an order.
type Records = Vec<(u64, Value)>;

/// A client that streams the records of its own key.
struct User {
    key: String,
    stream: EventStream,
    received: Records,
}

impl User {
    async fn open(http: &Http, topic: &Topic, index: usize) -> Self {
        let key = key(index);
        let url = topic.url(VICTIM, &format!("stream?key={key}"));
        Self {
            key,
            stream: EventStream::open_with(http, &url, "").await.unwrap(),
            received: Vec::new(),
        }
    }

    async fn resume(&mut self, http: &Http, topic: &Topic, via: u32) {
        let url = topic.url(via, &format!("stream?key={}", self.key));
        let last_id = self.stream.last_id.clone();
        self.stream = eventually("the stream resumes", DEADLINE, async || {
            EventStream::open_with(http, &url, &last_id).await
        })
        .await;
    }

    /// Reads until the user has received `count` records in total.
    async fn receive(&mut self, count: usize) {
        while self.received.len() < count {
            let event = self.stream.next_of("record", scaled(DEADLINE)).await;
            let record = event.unwrap().data;

            assert_eq!(record["key"], self.key);
            let offset = record["offset"].as_u64().unwrap();
            self.received.push((offset, record["value"].clone()));
        }
    }
}

fn key(index: usize) -> String {
    format!("user-{index}")
}

/// A repeated request may store records twice. The streams are compared with the log, so that does
/// not matter.
async fn publish(topic: &Topic, records: Vec<Value>) {
    let body = json!({"records": records}).to_string();
    eventually("a publish is accepted", DEADLINE, async || {
        let content = Content::json(body.clone());
        let response = topic.post(SURVIVORS[0], "", content).await?;
        ensure!(response.status == 200, "{response}");
        Ok(())
    })
    .await;
}

async fn publish_to_all(topic: &Topic, value: &str) {
    let records = (0..USERS).map(|index| json!({"key": key(index), "value": value}));
    publish(topic, records.collect()).await;
}

/// Opens an unfiltered stream with a small receive buffer, and reads only its status.
async fn stalled_reader(address: SocketAddr, topic: &str) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(4 << 10).unwrap();
    let mut socket = socket.connect(address).await.unwrap();

    let request = format!("GET /topics/{topic}/stream HTTP/1.1\r\nhost: {address}\r\n\r\n");
    socket.write_all(request.as_bytes()).await.unwrap();

    let mut status = [0; 12];
    let read = tokio::time::timeout(scaled(DEADLINE), socket.read_exact(&mut status));
    read.await.unwrap().unwrap();
    assert_eq!(&status, b"HTTP/1.1 200");
    socket
}

/// Returns the log's records by key, once each user's newest record has the value `last`.
async fn log_until(topic: &Topic, last: &str) -> BTreeMap<String, Records> {
    eventually("the log has the last records", DEADLINE, async || {
        let mut log: BTreeMap<String, Records> = BTreeMap::new();
        for partition in 0..PARTITIONS {
            let (records, _) = topic.local_partition(SURVIVORS[0], partition, 0).await?;
            for record in records {
                let key = record.key.as_str().unwrap().to_owned();
                log.entry(key)
                    .or_default()
                    .push((record.offset, record.value));
            }
        }

        for key in (0..USERS).map(key) {
            let newest = log.get(&key).and_then(|records| records.last());
            ensure!(
                newest.is_some_and(|(_, value)| value.as_str() == Some(last)),
                "the newest record of {key} is {newest:?}"
            );
        }
        Ok(log)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn keyed_streams_resume_beside_stalled_readers_without_gap_or_duplicate() {
    let _alone = alone().await;
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let settings = format!("rf=3&partitions={PARTITIONS}");
    let topic = Topic::create(&cluster, VICTIM, "fanout", &settings).await;
    let http = Http::new();

    let mut users = Vec::new();
    for index in 0..USERS {
        users.push(User::open(&http, &topic, index).await);
    }
    let mut stalled = Vec::new();
    for id in SURVIVORS.into_iter().cycle().take(STALLED_READERS) {
        stalled.push(stalled_reader(cluster.place(id).http, &topic.name).await);
    }

    // These 2 MiB are several times what the kernel and a broker buffer for a connection.
    let filler = json!({"key": "filler", "value": "x".repeat(16 << 10)});
    for _ in 0..4 {
        publish(&topic, vec![filler.clone(); 32]).await;
    }

    // When the broker dies, the users are at different positions: some have read no record, and
    // the others one or two.
    publish_to_all(&topic, "first").await;
    publish_to_all(&topic, "second").await;
    for (index, user) in users.iter_mut().enumerate() {
        user.receive(index % 3).await;
    }
    cluster.kill9(VICTIM);
    publish_to_all(&topic, "while disconnected").await;

    let resumed = users
        .iter_mut()
        .zip(SURVIVORS.into_iter().cycle())
        .map(|(user, via)| user.resume(&http, &topic, via));
    tokio::join!(join_all(resumed), publish_to_all(&topic, "while resuming"));
    publish_to_all(&topic, "last").await;

    let log = log_until(&topic, "last").await;
    for user in &mut users {
        let logged = &log[&user.key];
        user.receive(logged.len()).await;
        assert_eq!(&user.received, logged, "{}", user.key);
    }
    drop(stalled);
}
