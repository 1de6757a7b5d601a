//! How each kind of reader sees transactions. Every record's value is its offset.

mod http;
mod kafka;
mod storage;

use anyhow::ensure;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::shared::Shared;
use pubsub_tests::cluster::topic::{Topic, unique};
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::Http;
use pubsub_tests::kafka::Connection;
use pubsub_tests::kafka::batch::Record;
use pubsub_tests::kafka::transactions::{Transactor, Version};
use serde_json::Value;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

static CLUSTER: Shared = Shared::new(settings);

const WAIT_MAX: Duration = Duration::from_secs(90);
/// The offsets of the committed records in a log that [`Log::mixed`] created.
const MIXED: [u64; 5] = [0, 1, 6, 7, 8];

fn settings() -> Settings {
    Settings {
        kafka: true,
        ..Settings::default()
    }
}

/// A topic with one partition.
struct Log {
    cluster: Arc<Cluster>,
    topic: Topic,
}

impl Log {
    async fn create(cluster: &Arc<Cluster>, query: &str) -> Self {
        let query = format!("{query}&value_format=json&wait=ready");
        let topic = Topic::create(cluster, 1, "transactions", &query).await;
        Self {
            cluster: Arc::clone(cluster),
            topic,
        }
    }

    /// Creates a log with these offsets: 0 and 1 are committed, 3 and 4 are aborted, 6 is published
    /// over HTTP, 7 and 8 are committed, and 10 is aborted. The other offsets are markers, and the
    /// log ends at 12.
    async fn mixed(cluster: &Arc<Cluster>, query: &str) -> Self {
        let log = Self::create(cluster, query).await;
        let mut producer = log.producer().await;
        log.transact(&mut producer, 0..2, true).await;
        log.transact(&mut producer, 3..5, false).await;
        assert_eq!(log.topic.publish(1, 6).await, 6);
        log.transact(&mut producer, 7..9, true).await;
        log.transact(&mut producer, 10..11, false).await;
        log.await_end(9).await;
        log
    }

    async fn producer(&self) -> Transactor {
        Transactor::init(
            self.cluster.place(1).kafka,
            &unique("producer"),
            Version::One,
        )
        .await
        .unwrap()
    }

    async fn leader(&self) -> Connection {
        Connection::open(self.cluster.place(self.topic.leader().await).kafka)
            .await
            .unwrap()
    }

    /// Adds one batch with these offsets to a producer's transaction.
    async fn write(&self, producer: &mut Transactor, offsets: Range<i64>) {
        let records: Vec<_> = offsets.clone().map(record).collect();
        assert_eq!(
            producer
                .produce(&self.topic.name, 0, &records)
                .await
                .unwrap(),
            (0, offsets.start)
        );
    }

    /// Commits or aborts the producer's transaction. Then waits until the transaction's marker,
    /// which is expected at the offset `marker`, is replicated.
    async fn finish(&self, producer: &mut Transactor, commits: bool, marker: i64) {
        if commits {
            producer.commit().await
        } else {
            producer.abort().await
        }
        .unwrap();
        eventually("the marker is replicated", WAIT_MAX, async || {
            let end = kafka::list(
                &mut self.leader().await,
                &self.topic.name,
                kafka::UNCOMMITTED,
                kafka::LATEST,
            )
            .await?;
            ensure!(end == marker + 1, "the high watermark is {end}");
            Ok(())
        })
        .await;
    }

    async fn transact(&self, producer: &mut Transactor, offsets: Range<i64>, commits: bool) {
        self.write(producer, offsets.clone()).await;
        self.finish(producer, commits, offsets.end).await;
    }

    async fn page(&self, via: u32, query: &str) -> Value {
        Http::new()
            .get(&self.topic.url(via, &format!("records?{query}")))
            .await
            .unwrap()
            .expect(200)
    }

    /// Waits until every broker reports this high watermark over HTTP.
    async fn await_end(&self, end: u64) {
        for via in self.cluster.ids() {
            eventually("the broker knows the end", WAIT_MAX, async || {
                let page = Http::new()
                    .get(&self.topic.url(via, "records?from=latest"))
                    .await?
                    .json();
                ensure!(
                    page["high_watermark"] == end && page["next_offset"] == end,
                    "{page}"
                );
                Ok(())
            })
            .await;
        }
    }

    /// Reads the log page by page through broker `via`, and returns the offsets of all records.
    /// Checks that every page advances the next offset.
    async fn read(&self, via: u32, records_max: u32) -> Vec<u64> {
        let mut all = Vec::new();
        let mut next = 0;
        loop {
            let page = self
                .page(via, &format!("from={next}&max_records={records_max}"))
                .await;
            all.extend(offsets(&page));
            next = page["next_offset"].as_u64().unwrap();
            if page["lag"] == 0 {
                return all;
            }
            assert!(!offsets(&page).is_empty(), "{page}");
        }
    }
}

/// Builds the record that is to be stored at `offset`. Its timestamp increases with the offset, and
/// is older than the timestamp of any transaction marker.
fn record(offset: i64) -> Record {
    Record {
        timestamp_ms: 1_000 + offset,
        ..Record::of(offset.to_string())
    }
}

/// Returns the offsets of the records in a response.
fn offsets(response: &Value) -> Vec<u64> {
    let records = response["records"].as_array().unwrap().iter();
    records
        .inspect(|at| assert_eq!(at["value"], at["offset"]))
        .map(|at| at["offset"].as_u64().unwrap())
        .collect()
}
