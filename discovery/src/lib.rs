//! The discovery service, where brokers register their addresses and learn about each other.
//!
//! The service has no persistent state and no authority. After a restart it is refilled by the
//! brokers, which register again every few seconds. Brokers merge the maps that they receive, and
//! never forget a peer because a map lacks it. Nothing that this service reports can remove a
//! voter, or change the leaders or committed data (invariant D1). Its list of voters is
//! configuration, from which the controller may add voters.

pub mod config;
pub mod http;
mod listener;
pub mod metrics;
pub mod push;
pub mod registry;
mod service;

use anyhow::Context;
use clap::Parser;
use config::{Arguments, Config};
use listener::{Encrypted, Listener};
use pubsub_client::peer_tls::PeerTls;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// How long requests in flight may take during shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs the program until SIGTERM, SIGINT or, if requested, the end of standard input. `args`
/// begins with the program's name.
///
/// This function blocks, and creates its own runtime. Invalid arguments and `--help` exit the
/// process.
///
/// # Errors
/// Fails if the configuration is invalid, the address cannot be bound, or the server fails.
pub fn cli_main(args: impl Iterator<Item = OsString>) -> anyhow::Result<()> {
    let arguments = Arguments::parse_from(args);
    start_log();
    let stop_on_stdin_eof = arguments.stop_on_stdin_eof;
    let config = Config::try_from(arguments)?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .context("start the async runtime")?;
    runtime.block_on(async move {
        let stop = pubsub_client::stop::token(stop_on_stdin_eof).context("watch for signals")?;
        let discovery = Discovery::start(config, stop).await?;
        discovery.stopped().await
    })
}

/// A running discovery service.
pub struct Discovery {
    address: SocketAddr,
    metrics_address: Option<SocketAddr>,
    stop: CancellationToken,
    server: JoinHandle<anyhow::Result<()>>,
}

impl Discovery {
    /// Binds the listener and starts serving. The service stops soon after `stop` is cancelled.
    ///
    /// # Errors
    /// Fails without starting anything if the address cannot be bound, or if it is reachable from
    /// other machines and no secret is configured.
    ///
    /// # Cancel safety
    /// Dropping the future before it completes starts nothing.
    pub async fn start(config: Config, stop: CancellationToken) -> anyhow::Result<Self> {
        let listener = bind(&config, config.port, "DISCOVERY_PORT").await?;
        let address = listener.local_addr().context("read the bound address")?;
        let metrics = match config.metrics_port {
            Some(port) => Some(bind(&config, port, "DISCOVERY_METRICS_PORT").await?),
            None => None,
        };
        let metrics_address = metrics
            .as_ref()
            .map(TcpListener::local_addr)
            .transpose()
            .context("read the metrics address")?;
        let tls = config
            .secret
            .as_ref()
            .map(|secret| PeerTls::new(secret, config.tls_only));
        let (service, task) = service::spawn(
            config.secret.clone(),
            tls.clone(),
            config.genesis_voters.clone(),
        )?;
        let listener = Listener::new(address, listener, tls);
        let state = http::State::new(service, config.secret, stop.clone());
        let metrics = metrics.map(|listener| (listener, http::monitoring(state.clone())));
        let router = http::router(state, config.tls_only);
        let server = tokio::spawn(serve(listener, router, metrics, stop.clone(), task));
        tracing::info!(%address, "discovery started");
        Ok(Self {
            address,
            metrics_address,
            stop,
            server,
        })
    }

    /// Returns the bound address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the address that serves only metrics and probes, if there is one.
    pub fn metrics_address(&self) -> Option<SocketAddr> {
        self.metrics_address
    }

    /// Stops the service and waits for it.
    ///
    /// # Errors
    /// Returns the server's error if it had already failed.
    pub async fn stop(self) -> anyhow::Result<()> {
        self.stop.cancel();
        self.stopped().await
    }

    /// Waits until the service has stopped.
    ///
    /// # Errors
    /// Returns the error if the service stopped because of a failure.
    pub async fn stopped(self) -> anyhow::Result<()> {
        self.server.await.context("the server task")?
    }
}

/// Listens on a port of the configured host. `variable` names the environment variable that sets
/// the port, for use in error messages.
async fn bind(config: &Config, port: u16, variable: &str) -> anyhow::Result<TcpListener> {
    let wanted = (config.host.as_str(), port);
    let addresses: Vec<_> = tokio::net::lookup_host(wanted)
        .await
        .with_context(|| {
            format!(
                "find the address of host {:?} (DISCOVERY_HOST)",
                config.host
            )
        })?
        .collect();
    if config.secret.is_none() && !addresses.iter().all(|address| address.ip().is_loopback()) {
        anyhow::bail!(
            "host {} is reachable from other machines, and anyone could register brokers there: \
             set PUBSUB_CLUSTER_SECRET to the secret that your brokers use, or keep DISCOVERY_HOST on 127.0.0.1",
            config.host
        );
    }
    TcpListener::bind(addresses.as_slice()).await.map_err(|error| {
        let in_use = error.kind() == std::io::ErrorKind::AddrInUse;
        let hint = if in_use {
            format!(
                ": the port is in use, perhaps by another discovery service; stop that one or set {variable}"
            )
        } else {
            String::new()
        };
        anyhow::Error::new(error).context(format!("listen on {}:{port}{hint}", config.host))
    })
}

async fn serve(
    listener: Listener,
    router: axum::Router,
    metrics: Option<(TcpListener, axum::Router)>,
    stop: CancellationToken,
    mut service: JoinHandle<()>,
) -> anyhow::Result<()> {
    let router = router.into_make_service_with_connect_info::<Encrypted>();
    let serving =
        axum::serve(listener, router).with_graceful_shutdown(stop.clone().cancelled_owned());
    let monitoring = async {
        let Some((listener, router)) = metrics else {
            return Ok(());
        };
        axum::serve(listener, router)
            .with_graceful_shutdown(stop.clone().cancelled_owned())
            .await
    };
    let serving = async { tokio::try_join!(serving.into_future(), monitoring).map(drop) };
    let late = async {
        stop.cancelled().await;
        tokio::time::sleep(SHUTDOWN_TIMEOUT).await;
    };
    let result = tokio::select! {
        result = serving => result.context("serve HTTP"),
        () = late => Ok(()),
        _ = &mut service => Err(anyhow::anyhow!("the task that keeps the registry ended")),
    };
    // The HTTP server has stopped, so no more requests can reach the registry task. Aborting the
    // task also aborts its address updates to brokers, which is safe because those updates are only
    // hints.
    service.abort();
    tracing::info!("discovery stopped");
    result
}

fn start_log() {
    let filter = tracing_subscriber::EnvFilter::try_from_env("PUBSUB_LOG")
        .unwrap_or_else(|_| tracing_subscriber::EnvFilter::new("info"));
    let colours = std::io::IsTerminal::is_terminal(&std::io::stderr());
    let log = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr);
    let log = log.with_target(false).with_ansi(colours);
    // If a process that embeds the service has already set up logging, its logger is used.
    let _ = log.try_init();
}
