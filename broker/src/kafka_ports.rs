//! The Kafka listeners and their advertised addresses.

use crate::config::Config;
use crate::kafka::{Kafka, outside};
use crate::net::bind;
use crate::net::tls::Encryption;
use crate::shutdown;
use anyhow::Context;
use http::Uri;
use pubsub_core::kafka::answers::Node;
use tokio::net::TcpListener;

/// The Kafka listeners that are enabled.
pub(crate) struct Ports {
    /// The listener for clients that can reach every broker, and its advertised address.
    each: Option<(TcpListener, String)>,
    /// The listener for clients that can reach only one address. Those clients are told that the
    /// cluster has a single broker, which the `Node` describes.
    outside: Option<(TcpListener, Node)>,
}

impl Ports {
    /// Binds the configured ports.
    ///
    /// # Errors
    /// Fails if a port is in use or an address is invalid.
    pub(crate) fn bind(config: &Config, api_base: &str) -> anyhow::Result<Self> {
        let each = match config
            .kafka_addr
            .map(|address| bind(address, "PUBSUB_KAFKA_PORT"))
            .transpose()
        {
            Err(error) if config.kafka_if_free => {
                tracing::warn!("Kafka clients are not served: {error:#}");
                None
            }
            bound => bound?,
        };
        let each = match each {
            Some(listener) => {
                let port = listener.local_addr()?.port();
                let host = api_base
                    .parse()
                    .ok()
                    .and_then(|base: Uri| base.host().map(str::to_owned));
                let host =
                    host.context("BROKER_API_BASE has no host: set PUBSUB_KAFKA_ADVERTISED")?;
                Some((
                    listener,
                    config
                        .kafka_advertised
                        .clone()
                        .unwrap_or_else(|| format!("{host}:{port}")),
                ))
            }
            None => None,
        };
        let outside = match config.kafka_outside_addr {
            Some(address) => {
                let listener = bind(address, "PUBSUB_KAFKA_OUTSIDE_PORT")?;
                // The default host is `localhost`, which works with `kubectl port-forward`. Every
                // certificate that the Helm chart creates is valid for `localhost`.
                let here = format!("localhost:{}", listener.local_addr()?.port());
                Some((
                    listener,
                    outside::node(config.kafka_outside_advertised.as_deref().unwrap_or(&here))?,
                ))
            }
            None => None,
        };
        Ok(Self { each, outside })
    }

    /// Returns the advertised address for clients that can reach every broker.
    pub(crate) fn advertised(&self) -> Option<String> {
        self.each.as_ref().map(|(_, address)| address.clone())
    }

    /// Spawns the tasks that serve the listeners.
    pub(crate) fn open(self, tasks: &mut shutdown::Tasks, kafka: &Kafka, encryption: &Encryption) {
        if let Some((listener, address)) = self.each {
            tracing::info!(address, "listening for Kafka clients");
            let kafka = kafka.clone();
            let encryption = encryption.clone();
            tasks.spawn("kafka", |cancel| kafka.serve(listener, encryption, cancel));
        }
        if let Some((listener, node)) = self.outside {
            tracing::info!(
                host = node.host,
                port = node.port,
                "listening for external Kafka clients"
            );
            let kafka = kafka.clone().behind_one_address(node);
            let encryption = encryption.clone();
            tasks.spawn("kafka outside", |cancel| {
                kafka.serve(listener, encryption, cancel)
            });
        }
    }
}
