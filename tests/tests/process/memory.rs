//! The cost of readers to a broker: memory while they do not read their responses, and disk reads
//! while they lag. Also the cost of the largest requests.

mod lagging;
mod requests;
mod slow_readers;

use bytes::Bytes;
use pubsub_core::kafka::Api;
use pubsub_core::kafka::codec::Reader;
use pubsub_tests::cluster::topic::Topic;
use pubsub_tests::cluster::{Cluster, Settings, ports};
use pubsub_tests::http::Content;
use pubsub_tests::kafka::Connection;
use serde_json::json;
use std::net::SocketAddr;
use std::sync::Arc;

/// The broker with the only replica of every partition.
const HOLDER: u32 = 1;
/// A broker without replicas, which forwards reads to the broker `HOLDER`.
const RELAY: u32 = 2;

/// Two brokers, and a topic on the first.
struct Setup {
    cluster: Arc<Cluster>,
    topic: Topic,
    /// The addresses of `PUBSUB_KAFKA_OUTSIDE_PORT` on the brokers `HOLDER` and `RELAY`. That port
    /// serves Kafka clients that can reach only one address of the cluster.
    outside: [SocketAddr; 2],
}

impl Setup {
    /// Starts the brokers, and fills each partition with `batches` batches. Each batch has
    /// `records` records, whose values are JSON strings of `value_bytes` bytes.
    async fn new(partitions: u32, batches: usize, records: usize, value_bytes: usize) -> Self {
        let outside = [ports::free(), ports::free()];
        let settings = Settings {
            brokers: 1,
            voters: vec![HOLDER],
            kafka: true,
            ..Settings::default()
        };
        let cluster = Arc::new(Cluster::start(settings));
        let open_outside_port = async |id: u32| {
            let port = outside[id as usize - 1].port().to_string();
            cluster.set_environment(id, &[("PUBSUB_KAFKA_OUTSIDE_PORT", &port)]);
            cluster.restart(id);
            cluster.wait_ready().await;
        };
        open_outside_port(HOLDER).await;
        let topic = Topic::create(
            &cluster,
            HOLDER,
            "memory",
            &format!("rf=1&partitions={partitions}"),
        )
        .await;
        let body = json!({"records": vec![json!({"value": "x".repeat(value_bytes)}); records]})
            .to_string();
        for partition in
            (0..partitions).flat_map(|partition| std::iter::repeat_n(partition, batches))
        {
            let query = format!("?partition={partition}");
            topic
                .post(HOLDER, &query, Content::json(body.clone()))
                .await
                .unwrap()
                .expect(200);
        }
        cluster.add_broker(RELAY);
        open_outside_port(RELAY).await;
        Self {
            cluster,
            topic,
            outside,
        }
    }

    /// Returns the number on the line that starts with `name` in `/proc/<pid>/<file>` of broker
    /// `id`.
    fn statistic(&self, id: u32, file: &str, name: &str) -> u64 {
        let text =
            std::fs::read_to_string(format!("/proc/{}/{file}", self.cluster.pid(id).unwrap()))
                .unwrap();
        let line = text
            .lines()
            .find_map(|line| line.strip_prefix(name))
            .unwrap();
        line.trim().trim_end_matches(" kB").parse().unwrap()
    }
}

/// Sends a Fetch request for all partitions of a topic. `offsets` holds the start offset for each
/// partition.
async fn send_fetch(kafka: &mut Connection, topic: &str, offsets: &[i64], bytes_max: i32) {
    let sent = kafka.send(Api::Fetch, 4, |to| {
        to.i32(-1).i32(500).i32(1).i32(bytes_max).i8(0);
        to.i32(1)
            .string(topic)
            .i32(offsets.len().try_into().unwrap());
        for (partition, offset) in (0..).zip(offsets) {
            to.i32(partition).i64(*offset).i32(bytes_max);
        }
        to
    });
    sent.await.unwrap();
}

/// Returns the batches of each partition in a Fetch response.
fn fetched(response: &Bytes) -> Vec<Bytes> {
    let mut from = Reader::new(response, false);
    let _skipped = (from.i32(), from.i32(), from.string());
    let partitions = from.list(|from| {
        let _partition = from.i32()?;
        let code = from.i16()?;
        let _high_watermark = from.i64()?;
        let _last_stable = from.i64()?;
        assert_eq!(code, 0);
        let _aborted = from.list(|from| Ok((from.i64()?, from.i64()?)))?;
        Ok(response.slice_ref(from.bytes()?.unwrap_or_default()))
    });
    partitions.unwrap().unwrap()
}
