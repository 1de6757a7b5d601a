//! Value formats, validation and searches by value.

mod cli;
mod defaults;
mod formats;
mod validation;

use anyhow::ensure;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::shared::Shared;
use pubsub_tests::cluster::topic::unique;
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::{Answer, Content, Http, items};
use pubsub_tests::kafka::Connection;
use pubsub_tests::kafka::batch::{Producer, Record, encode};
use serde_json::{Value, json};
use std::time::Duration;

static CLUSTER: Shared = Shared::new(|| Settings {
    kafka: true,
    ..Settings::default()
});

const TIMEOUT: Duration = Duration::from_secs(60);
/// Leads the only replica of each topic.
const LEADER: u32 = 1;
/// Forwards all requests.
const OTHER: u32 = 2;

/// A topic with one partition.
struct Topic<'a> {
    cluster: &'a Cluster,
    name: String,
}

impl<'a> Topic<'a> {
    async fn create(cluster: &'a Cluster, mut settings: Value) -> Self {
        let name = unique("values");
        settings["name"] = json!(name);
        settings["rf"] = json!(1);
        settings["owner_id"] = json!(LEADER);
        let topic = Self { cluster, name };
        let created = topic.send("POST /admin/topics?wait=ready", settings);
        created.await.expect(200);
        topic.await_settings().await;
        topic
    }

    /// Sends a request, in whose path `{}` stands for the topic's name.
    async fn send_content(&self, operation: &str, content: Content) -> Answer {
        let (method, path) = operation.split_once(' ').unwrap();
        let url = self.cluster.url(OTHER) + &path.replace("{}", &self.name);
        Http::new().send(method, &url, content).await.unwrap()
    }

    async fn send(&self, operation: &str, body: Value) -> Answer {
        let content = Content::json(body.to_string());
        self.send_content(operation, content).await
    }

    async fn get(&self, path: &str) -> Answer {
        let operation = format!("GET {path}");
        self.send_content(&operation, Content::default()).await
    }

    async fn alter(&self, settings: Value) {
        let altered = self.send("PATCH /admin/topics/{}", settings).await;
        altered.expect(200);
        self.await_settings().await;
    }

    /// A broker responds to a description only once it has all acknowledged changes.
    async fn await_settings(&self) {
        for url in self.cluster.urls() {
            let url = format!("{url}/admin/topics/{}", self.name);
            Http::new().get(&url).await.unwrap().expect(200);
        }
    }

    async fn publish(&self, record: Value) {
        let published = self.send("POST /topics/{}/publish", record).await;
        published.expect(200);
    }

    async fn kafka(&self) -> Connection {
        let address = self.cluster.place(LEADER).kafka;
        Connection::open(address).await.unwrap()
    }

    /// Sends a Kafka batch, and returns the error code and the offset.
    async fn produce(&self, values: &[&[u8]], producer: Option<Producer>) -> (i16, i64) {
        let records: Vec<_> = values.iter().map(|value| Record::of(*value)).collect();
        let batch = encode(&records, producer);
        let mut kafka = self.kafka().await;
        kafka.produce(&self.name, 0, &batch).await.unwrap()
    }

    /// Returns the values as a Kafka consumer gets them.
    async fn consume(&self) -> Vec<Option<Vec<u8>>> {
        let mut kafka = self.kafka().await;
        let fetched = kafka.records(&self.name, 0, 0).await.unwrap();
        fetched.into_iter().map(|it| it.record.value).collect()
    }

    async fn records(&self, query: &str) -> Vec<Value> {
        let path = format!("/topics/{{}}/records?partition=0&from=0&{query}");
        items(&self.get(&path).await.expect(200)["records"]).to_vec()
    }

    /// Takes jobs for the group that has the topic's name.
    async fn take(&self, mut body: Value) -> Vec<Value> {
        body["topic"] = json!(self.name);
        body["group_id"] = json!(self.name);
        body["max_records"] = json!(100);
        eventually("there are jobs", TIMEOUT, async || {
            let taken = self.send("POST /take", body.clone()).await.expect(200);
            ensure!(!items(&taken["records"]).is_empty());
            Ok(items(&taken["records"]).to_vec())
        })
        .await
    }

    async fn dead_letter(&self, jobs: &[Value]) {
        let receipts: Vec<_> = jobs.iter().map(|job| &job["receipt"]).collect();
        let body = json!({"topic": self.name, "group_id": self.name, "dead": receipts});
        self.send("POST /ack", body).await.expect(200);
    }

    async fn await_dead_letters(&self, count: usize, query: &str) -> Vec<Value> {
        let path = format!("/groups/{{}}/dead-letters?topic={{}}&{query}");
        eventually("the dead letters are written", TIMEOUT, async || {
            let listed = self.get(&path).await;
            ensure!(listed.status == 200, "{listed}");
            let letters = items(&listed.json()["dead_letters"]).to_vec();
            ensure!(letters.len() == count, "{listed}");
            Ok(letters)
        })
        .await
    }
}

/// Returns each record's value, with bytes as `{"base64": …}`.
fn values(records: &[Value]) -> Vec<Value> {
    let value = |record: &Value| match record["value_encoding"].is_null() {
        true => record["value"].clone(),
        false => json!({"base64": record["value"]}),
    };
    records.iter().map(value).collect()
}

fn bytes(value: &[u8]) -> Value {
    json!({"base64": BASE64_STANDARD.encode(value)})
}
