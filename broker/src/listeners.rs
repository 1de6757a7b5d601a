//! Binds a broker's ports, and starts serving the ports that clients use.

use crate::config::Config;
use crate::kafka::Kafka;
use crate::net::descriptors::Port;
use crate::net::tls::{Certificate, Encryption};
use crate::net::{bind, server};
use crate::service::Service;
use crate::{http, kafka_ports, shutdown};
use pubsub_core::ids::{BrokerId, RunId, StorageId};
use pubsub_core::wire::discovery::DiscoveryEndpoint;
use std::net::SocketAddr;
use tokio::net::TcpListener;

/// The listeners for everything other than peer brokers.
pub(crate) struct Doors {
    clients: TcpListener,
    /// The optional listener for metrics scrapers and health probes.
    probes: Option<TcpListener>,
    /// The listeners for Kafka clients.
    pub(crate) kafka: kafka_ports::Ports,
}

/// All listeners and their advertised URLs.
pub(crate) struct Listeners {
    pub(crate) doors: Doors,
    pub(crate) client_addr: SocketAddr,
    pub(crate) api_base: String,
    pub(crate) peer: TcpListener,
    pub(crate) peer_addr: SocketAddr,
    pub(crate) peer_base: String,
}

impl Listeners {
    pub(crate) fn bind(config: &Config) -> anyhow::Result<Self> {
        let client = bind(config.http_addr, "BROKER_HTTP_PORT")?;
        let peer = bind(config.peer_addr, "ELECTION_PORT")?;
        let probes = config
            .probe_addr
            .map(|address| bind(address, "PUBSUB_PROBE_PORT"))
            .transpose()?;
        let client_addr = client.local_addr()?;
        let peer_addr = peer.local_addr()?;
        let mut api_base = config
            .api_base
            .clone()
            .unwrap_or_else(|| format!("http://{client_addr}"));
        if config.tls_only {
            api_base = api_base.replacen("http://", "https://", 1);
        }
        let peer_base = config
            .peer_base
            .clone()
            .unwrap_or_else(|| format!("http://{peer_addr}"));
        let kafka = kafka_ports::Ports::bind(config, &api_base)?;
        let doors = Doors {
            clients: client,
            probes,
            kafka,
        };
        Ok(Self {
            doors,
            client_addr,
            api_base,
            peer,
            peer_addr,
            peer_base,
        })
    }

    pub(crate) fn api(
        &self,
        service: &Service,
        named: Vec<String>,
        max_streams: usize,
        serves_sqs: bool,
    ) -> http::Api {
        let origins = http::Origins {
            named,
            api_base: self.api_base.clone(),
            on_loopback: self.client_addr.ip().is_loopback(),
            images: Some(service.cluster_layer().images()),
        };
        http::api(service.clone(), origins, max_streams, serves_sqs)
    }

    /// Returns this process's registration for discovery.
    pub(crate) fn announcement(
        &self,
        broker_id: BrokerId,
        storage_id: StorageId,
        boot: Option<u64>,
        run_id: RunId,
    ) -> DiscoveryEndpoint {
        DiscoveryEndpoint {
            broker_id,
            api_base: self.api_base.clone(),
            election_host: self.peer_addr.ip().to_string(),
            election_port: self.peer_addr.port(),
            peer_base: Some(self.peer_base.clone()),
            storage_id: Some(storage_id),
            run_id: Some(run_id),
            boot,
        }
    }
}

impl Doors {
    /// Spawns the tasks that serve the listeners, with `certificate` for TLS if there is one.
    pub(crate) fn open(
        self,
        tasks: &mut shutdown::Tasks,
        (api, kafka): (http::Api, Kafka),
        certificate: Option<Certificate>,
        mut encryption: Encryption,
    ) {
        if let Some(listener) = self.probes {
            let probes = api.probes();
            tasks.spawn("probes", |cancel| {
                server::serve(listener, Port::Probe, probes, Encryption::default(), cancel)
            });
        }
        if let Some(certificate) = certificate {
            encryption.certificate = Some(certificate.current());
            tasks.spawn("certificate", |cancel| certificate.renew(cancel));
        }
        tasks.spawn("SQS tasks", |cancel| api.clone().run_sqs_tasks(cancel));
        self.kafka.open(tasks, &kafka, &encryption);
        tasks.client_server(self.clients, api, encryption);
    }
}
