//! The requests that scaling sends to the brokers. Each request carries the cluster id, so a broker
//! of another cluster rejects it.

use anyhow::Context;
use http::{HeaderValue, Method};
use pubsub_client::Client;
use pubsub_client::transport::{CallError, Request, Response, Transport};
use pubsub_core::wire::admin::{
    BrokerDescription, BrokerList, Metadata, TopicDescription, TopicList,
};
use pubsub_core::wire::client::CLUSTER_ID_HEADER;
use serde::Deserialize;
use std::collections::BTreeSet;

/// The timeout that is sent with each request that changes the cluster, such as a drain, in
/// milliseconds. It is shorter than the client's response timeout, so that the broker can still
/// report why a change failed.
const CHANGE_TIMEOUT_MS: u32 = 8_000;

/// A client that sends requests to the configured broker addresses. Only brokers of the cluster
/// `id` accept these requests.
pub(super) struct Cluster {
    pub(super) id: String,
    transport: Transport,
}

impl Cluster {
    /// Requests the cluster id from the first broker that responds, and returns a client for that
    /// cluster.
    pub(super) async fn find(client: &Client) -> anyhow::Result<Self> {
        let response = client.transport().send(Request::get("/metadata")).await?;
        let id = response
            .json::<Metadata>()?
            .cluster_id
            .context("the broker belongs to no cluster")?;
        Ok(Self {
            id: id.to_string(),
            transport: client.transport().clone(),
        })
    }

    pub(super) async fn brokers(&self) -> Result<Vec<BrokerDescription>, CallError> {
        Ok(self
            .send(Method::GET, "/admin/brokers")
            .await?
            .json::<BrokerList>()?
            .brokers)
    }

    pub(super) async fn topics(&self) -> Result<Vec<TopicDescription>, CallError> {
        Ok(self
            .send(Method::GET, "/admin/topics")
            .await?
            .json::<TopicList>()?
            .topics)
    }

    pub(super) async fn topics_with_internal(&self) -> Result<Vec<TopicDescription>, CallError> {
        let request = Request::get("/admin/topics").query("internal", true);
        Ok(self.call(request).await?.json::<TopicList>()?.topics)
    }

    /// Returns the brokers that should vote but cannot, for example because their volume is new.
    pub(super) async fn brokers_without_vote(&self) -> Result<BTreeSet<u32>, CallError> {
        #[derive(Deserialize)]
        struct Body {
            #[serde(default)]
            brokers_without_vote: BTreeSet<u32>,
        }

        let response = self.send(Method::GET, "/healthz/cluster").await?;
        Ok(response.json::<Body>()?.brokers_without_vote)
    }

    pub(super) async fn drain(&self, broker: u32) -> Result<BrokerDescription, CallError> {
        self.send(Method::POST, &format!("/admin/brokers/{broker}/drain"))
            .await?
            .json()
    }

    pub(super) async fn cancel_drain(&self, broker: u32) -> Result<(), CallError> {
        self.send(Method::DELETE, &format!("/admin/brokers/{broker}/drain"))
            .await
            .map(drop)
    }

    pub(super) async fn forget(&self, broker: u32) -> Result<(), CallError> {
        self.send(Method::DELETE, &format!("/admin/brokers/{broker}"))
            .await
            .map(drop)
    }

    async fn send(&self, method: Method, path: &str) -> Result<Response, CallError> {
        let timeout_ms = (method != Method::GET).then_some(CHANGE_TIMEOUT_MS);
        self.call(Request::new(method, path).query_opt("timeout_ms", timeout_ms))
            .await
    }

    async fn call(&self, request: Request) -> Result<Response, CallError> {
        let id =
            HeaderValue::from_str(&self.id).expect("a UUID has only digits, letters and hyphens");
        self.transport
            .send(request.header(CLUSTER_ID_HEADER, id))
            .await
    }
}
