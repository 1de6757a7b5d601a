//! The tenant that owns the topics of a test run. It exists so that the brokers check every
//! operation against quotas. The partition quota is just large enough for a run, and the other
//! quotas are too large to be reached.

use super::caller::NO_BODY;
use super::lifecycle::{PARTITIONS_MAX, POLICY_VIOLATION};
use super::operation::Protocol;
use super::run::Run;
use anyhow::{Result, ensure};
use pubsub_core::kafka::Api;
use pubsub_tests::kafka::request::Request;
use serde_json::json;

const UNREACHED: u64 = 1 << 40;

impl Run {
    /// Creates or replaces the tenant, with `partitions` as its partition quota. If `partitions` is
    /// `None`, the quota is the maximum number of partitions that a run can create.
    pub(super) async fn set_tenant(&self, partitions: Option<usize>) -> Result<()> {
        let quotas = json!({
            "partitions": partitions.unwrap_or(self.topics.len() * PARTITIONS_MAX),
            "stored_bytes": UNREACHED,
            "publish_bytes_per_second": UNREACHED,
            "read_bytes_per_second": UNREACHED,
        });
        let tenant = json!({"prefix": format!("{}-", self.tenant), "quotas": quotas});
        self.caller
            .call(
                self.via,
                &format!("PUT /admin/tenants/{}", self.tenant),
                &tenant,
            )
            .await
            .map(drop)
    }

    /// Compares the tenant's partition count with the model, and checks that no partition can be
    /// added once the quota equals that count. Then recreates the tenant.
    pub(super) async fn exceed_quota(
        &mut self,
        topic: usize,
        protocol: Protocol,
        grows: bool,
    ) -> Result<()> {
        let used = self.topics.iter().map(|topic| topic.partitions.len()).sum();
        self.set_tenant(Some(used)).await?;
        let (name, partitions) = match grows {
            true => (
                self.topics[topic].name.clone(),
                self.topics[topic].partitions.len() + 1,
            ),
            false => (format!("{}-extra", self.tenant), 1),
        };
        match protocol {
            Protocol::Http => {
                let (operation, body) = match grows {
                    true => (
                        format!("PATCH /admin/topics/{name}"),
                        json!({"partitions": partitions}),
                    ),
                    false => ("POST /admin/topics".to_owned(), json!({"name": name})),
                };
                let response = self.caller.send(self.via, &operation, &body).await?;
                ensure!(response.json()["code"] == "QUOTA_EXCEEDED", "{response}");
            }
            Protocol::Kafka => {
                let api = if grows {
                    Api::CreatePartitions
                } else {
                    Api::CreateTopics
                };
                let request = Request {
                    topic: name,
                    ..self.request(topic, partitions)
                };
                let code = self.kafka(api, &request).await?.code;
                ensure!(
                    code == POLICY_VIOLATION,
                    "{api:?} returned error code {code}"
                );
            }
        }
        let found = self
            .caller
            .get(self.via, &format!("/admin/tenants/{}", self.tenant))
            .await?;
        ensure!(
            found["usage"]["partitions"] == used,
            "the model has {used} partitions: {found}"
        );
        let has_dead_letters = self
            .topics
            .iter()
            .any(|it| it.name.ends_with(".dead") && !it.partitions.is_empty());
        self.reach(
            "a dead-letter topic counts against the partition quota",
            has_dead_letters,
        );

        let operation = format!("DELETE /admin/tenants/{}", self.tenant);
        let response = self.caller.send(self.via, &operation, NO_BODY).await?;
        ensure!([200, 404].contains(&response.status), "{response}");
        self.set_tenant(None).await
    }
}
