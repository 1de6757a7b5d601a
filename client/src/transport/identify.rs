//! Discovers the cluster's brokers, and prevents requests from going to brokers of a different
//! cluster.

use super::cluster::{Identity, Trust};
use super::{Failure, Reach, Request, Transport, Verdict, lost, problem_of, read_body};
use crate::brokers::{InvalidBroker, base_url};
use bytes::Bytes;
use pubsub_api::ids::ClusterId;
use pubsub_api::wire::client::CLUSTER_ID_HEADER;
use reqwest::{Response, StatusCode};
use serde::Deserialize;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;

/// The timeout for fetching the list of brokers. The fetch runs after an ordinary request, and the
/// caller gets that request's response only after the fetch has ended.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(3);

/// What a broker reports about its cluster.
struct Identified {
    identity: Identity,
    /// Whether the broker rejects requests that carry the id of another cluster.
    enforced: bool,
    brokers: Vec<String>,
}

#[derive(Default, Deserialize)]
struct BrokerList {
    brokers: Vec<Listed>,
}

#[derive(Deserialize)]
struct Listed {
    api_base: String,
}

#[derive(Default, Deserialize)]
struct Metadata {
    cluster_id: Identity,
}

impl Transport {
    /// Fetches the cluster's id and list of brokers now, from the first user-configured address
    /// that responds. Returns whether any address responded.
    ///
    /// Producers, consumers and workers do this automatically after their first request. Call this
    /// method earlier so that the client can fail over even if a broker is lost before that
    /// request.
    ///
    /// # Cancel safety
    /// This method is cancel safe, because it only reads.
    pub async fn discover(&self) -> bool {
        for broker in self.with_cluster(|cluster| cluster.given().to_vec()) {
            if self.discover_at(&broker).await {
                return true;
            }
        }
        false
    }

    /// Like [`Transport::only`], for an address that a broker reported. Requests fail if the
    /// address leads to another cluster.
    ///
    /// # Errors
    /// See [`InvalidBroker`].
    pub fn only_advertised(&self, url: &str) -> Result<Self, InvalidBroker> {
        let only = self.only(url)?;
        let url = base_url(url)?;
        Ok(
            match self.with_cluster(|cluster| cluster.at_advertised(&url)) {
                Some(cluster) => Self {
                    cluster: Arc::new(Mutex::new(cluster)),
                    ..only
                },
                None => only,
            },
        )
    }

    /// Sets a function that is called with a warning message when a broker address turns out to
    /// belong to another cluster. The warning is logged as well. Only the first call of this method
    /// has an effect.
    pub fn on_warning(&self, handler: fn(&str)) {
        self.warning_handler.get_or_init(|| handler);
    }

    /// Refreshes the list of brokers if that is due, after a successful response from `broker`.
    pub(super) async fn keep_discovering(&self, broker: &str) {
        let is_due = self.with_cluster(|cluster| {
            let is_wanted = match self.reach {
                Reach::Discovers => true,
                // With `Reach::Known`, fetch the list of brokers only if the client has learned a
                // broker address, for example from a response that named the leader. The fetch also
                // returns the cluster id, which the client needs before it can use such an address.
                Reach::Known => cluster.version() > 0,
                Reach::One => false,
            };
            let now = Instant::now();
            is_wanted && cluster.trust(broker, now) == Trust::Given && cluster.begin_discovery(now)
        });
        if is_due {
            self.discover_at(broker).await;
        }
    }

    async fn discover_at(&self, broker: &str) -> bool {
        match self.identify(broker, DISCOVERY_TIMEOUT).await {
            Ok(found) => {
                self.adopt(broker, found.identity);
                let urls = found
                    .brokers
                    .iter()
                    .filter_map(|url| self.named(url))
                    .collect();
                self.with_cluster(|cluster| {
                    cluster.discovered(urls, found.enforced, Instant::now())
                });
                true
            }
            Err(what) => {
                tracing::debug!(%what, "could not list the brokers");
                false
            }
        }
    }

    /// Sends a request to one broker and waits for the response headers. Fails if the broker
    /// belongs to another cluster.
    pub(super) async fn exchange(
        &self,
        broker: &str,
        request: &Request,
        request_id: &str,
        within: Duration,
    ) -> Result<Response, Failure> {
        let unreached = |what| Failure {
            verdict: Verdict::Unreached,
            what,
        };
        let expected = match self.with_cluster(|cluster| cluster.trust(broker, Instant::now())) {
            Trust::Given => None,
            Trust::Verified(identity) => Some(identity),
            Trust::Unverified(identity) => {
                self.verify(broker, identity, within.min(self.config.answer_timeout))
                    .await
                    .map_err(unreached)?;
                Some(identity)
            }
            Trust::Unknown => {
                return Err(unreached(format!(
                    "{broker}: the client did not use this broker. The client does not know the cluster id yet, \
                     so it cannot verify that this broker belongs to the cluster"
                )));
            }
        };
        let sent = self.connections.send(
            &self.config,
            broker,
            request,
            request_id,
            expected.flatten(),
            within,
        );
        let response = sent
            .await
            .map_err(|error| self.disconnected(broker, &error))?;
        match (expected, id_of(&response)) {
            (None, None) => {}
            (None, reported) => self.adopt(broker, reported),
            (Some(_), None) => {
                self.with_cluster(|cluster| cluster.responded_without_id(broker, Instant::now()))
            }
            (Some(expected), reported) if reported == expected => {
                self.with_cluster(|cluster| {
                    cluster.verified(broker, expected, true, Instant::now())
                });
            }
            // The broker belongs to another cluster and has rejected the request.
            (Some(Some(expected)), reported) => {
                return Err(unreached(self.foreign(broker, reported, Some(expected))));
            }
            (Some(None), _) => self.with_cluster(|cluster| cluster.disconnected(broker)),
        }
        Ok(response)
    }

    /// Records that the connection to `broker` failed. Returns a failure that states whether the
    /// request may have reached the broker.
    pub(super) fn disconnected(&self, broker: &str, error: &reqwest::Error) -> Failure {
        self.with_cluster(|cluster| cluster.disconnected(broker));
        lost(broker, error)
    }

    async fn verify(
        &self,
        broker: &str,
        expected: Identity,
        within: Duration,
    ) -> Result<(), String> {
        let found = self.identify(broker, within).await?;
        if found.identity != expected {
            return Err(self.foreign(broker, found.identity, expected));
        }
        let urls: Vec<String> = found
            .brokers
            .iter()
            .filter_map(|url| self.named(url))
            .collect();
        self.with_cluster(|cluster| {
            cluster.verified(broker, expected, found.enforced, Instant::now());
            cluster.learn(urls);
        });
        Ok(())
    }

    async fn identify(&self, broker: &str, within: Duration) -> Result<Identified, String> {
        let (header, list) = self.fetch(broker, "/admin/brokers", within).await?;
        let list: BrokerList = serde_json::from_slice(&list).unwrap_or_default();
        let identity = match header {
            Some(id) => Some(id),
            // Brokers before 0.3.0 report the cluster id only in `/metadata`.
            None => {
                let (_, metadata) = self.fetch(broker, "/metadata", within).await?;
                serde_json::from_slice::<Metadata>(&metadata)
                    .unwrap_or_default()
                    .cluster_id
            }
        };
        let brokers = list
            .brokers
            .into_iter()
            .map(|listed| listed.api_base)
            .collect();
        Ok(Identified {
            identity,
            enforced: header.is_some(),
            brokers,
        })
    }

    /// Fetches a route and returns the cluster id header and the body. A 404 is not an error,
    /// because a proxy may hide the route.
    async fn fetch(
        &self,
        broker: &str,
        path: &str,
        within: Duration,
    ) -> Result<(Identity, Bytes), String> {
        let request = Request::get(path);
        let request_id = self.ids.next();
        let sent = self
            .connections
            .send(&self.config, broker, &request, &request_id, None, within)
            .await;
        let response = sent.map_err(|error| lost(broker, &error).what)?;
        let status = response.status();
        let headers = response.headers().clone();
        let id = id_of(&response);
        let body = read_body(response)
            .await
            .map_err(|error| lost(broker, &error).what)?
            .unwrap_or_default();
        if status.is_success() || status == StatusCode::NOT_FOUND {
            return Ok((id, body));
        }
        Err(format!(
            "{broker}: {}",
            problem_of(status, &headers, &body).detail
        ))
    }

    fn adopt(&self, broker: &str, identity: Identity) {
        if let Some(before) = self.with_cluster(|cluster| cluster.adopt(identity)) {
            self.warn(&format!(
                "the cluster at {broker} was recreated or replaced: its id changed from {} to {}",
                shown(before),
                shown(identity)
            ));
        }
    }

    fn foreign(&self, broker: &str, found: Identity, expected: Identity) -> String {
        let text = format!(
            "{broker} belongs to another cluster ({}, expected {})",
            shown(found),
            shown(expected)
        );
        if self.with_cluster(|cluster| cluster.foreign(broker)) {
            self.warn(&format!("{text} and is not used"));
        }
        text
    }

    fn warn(&self, text: &str) {
        tracing::warn!("{text}");
        if let Some(handler) = self.warning_handler.get() {
            handler(text);
        }
    }
}

fn id_of(response: &Response) -> Identity {
    response
        .headers()
        .get(CLUSTER_ID_HEADER)?
        .to_str()
        .ok()?
        .parse()
        .ok()
        .map(ClusterId)
}

fn shown(identity: Identity) -> String {
    identity.map_or_else(|| "none".to_owned(), |id| id.to_string())
}
