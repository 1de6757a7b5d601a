//! The operator's life cycle: wait on standby, acquire the Lease, reconcile, and release the Lease.

use crate::brokers::Brokers;
use crate::config::Config;
use crate::controller::{Controller, Pulse};
use crate::feed;
use crate::grants::Grants;
use crate::http::{Probes, serve};
use crate::kubernetes;
use crate::lease::LeaseLock;
use crate::metrics::Metrics;
use crate::reconcile::Context;
use crate::release;
use crate::subscriptions::Subscriptions;
use anyhow::Context as _;
use kube::runtime::events::{Recorder, Reporter};
use pubsub_client::Client;
use pubsub_client::credentials::Credentials;
use pubsub_client::retry::RetryPolicy;
use pubsub_client::transport::TransportConfig;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::{Notify, mpsc, watch};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

/// How long a request to the brokers is retried. After that time the reconciliation fails and is
/// queued again, so that other objects can be reconciled in the meantime.
const BROKER_DEADLINE: Duration = Duration::from_secs(5);
/// The response and connect timeouts for polling a broker for its state. They are short because
/// another broker can serve the same request.
const POLL_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of events from the brokers' event feed that can wait in the queue of the
/// reconcile loop.
const FEED_MAX: usize = 256;

/// Runs the operator until `stop` is cancelled.
pub(crate) async fn run(config: Config, stop: CancellationToken) -> anyhow::Result<()> {
    let listener = TcpListener::bind((config.host.as_str(), config.port))
        .await
        .with_context(|| {
            format!(
                "listen on {}:{} (OPERATOR_HOST, OPERATOR_PORT)",
                config.host, config.port
            )
        })?;
    let address = listener.local_addr().context("read the bound address")?;
    let metrics = Arc::new(Metrics::default());
    let pulse = Arc::new(Pulse::default());
    let probes = Probes::new(Arc::clone(&metrics), Arc::clone(&pulse));
    // Serve probes until the very end, so that a terminating pod is not considered dead.
    let served = CancellationToken::new();
    let server = tokio::spawn(serve(listener, probes, served.clone()));
    info!(%address, identity = %config.place.identity, brokers = ?config.brokers, "operator started");

    let config = Arc::new(config);
    let kube = kubernetes().await?;
    let client =
        Client::with_config(&config.brokers, transport(&config)).context("read PUBSUB_BROKERS")?;
    let polls = TransportConfig {
        answer_timeout: POLL_TIMEOUT,
        connect_timeout: POLL_CONNECT_TIMEOUT,
        ..transport(&config)
    };
    let polls = Client::with_config(&config.brokers, polls).context("read PUBSUB_BROKERS")?;
    let scaling =
        Client::with_config(&config.brokers, transport(&config)).context("read PUBSUB_BROKERS")?;
    let place = &config.place;
    let mut lease = LeaseLock::new(
        kube.clone(),
        &place.namespace,
        &place.lease,
        &place.identity,
        config.lease_duration,
    );
    let reporter = Reporter {
        controller: "pubsub-operator".to_owned(),
        instance: Some(place.identity.clone()),
    };
    let context = Arc::new(Context {
        recorder: Recorder::new(kube.clone(), reporter),
        kube,
        brokers: Brokers::start(client.clone(), polls, served.clone()),
        metrics: Arc::clone(&metrics),
        config: Arc::clone(&config),
        topic_is_ready: Notify::new(),
        tenancy: watch::Sender::new(None),
        subscribers: watch::Sender::new(None),
        cluster_id: watch::Sender::new(None),
    });
    while !stop.is_cancelled() {
        tokio::select! {
            () = lease.acquire() => {}
            () = stop.cancelled() => break,
        }
        metrics.leading.set(1);
        act(&context, &pulse, &mut lease, &client, &scaling, &stop).await;
        metrics.leading.set(0);
    }
    if release::is_ending(&context.kube, place).await {
        info!("namespace is being deleted; removing the finalizers of all Topics");
        // Do not release the Lease. It will be deleted with the namespace, and releasing it would
        // only activate a standby operator that is terminating too.
        release::abandon(&context.kube, &place.watched, &[])
            .await
            .context("remove the finalizers of all Topics")?;
    } else {
        lease.release().await;
    }
    served.cancel();
    server.await.context("the server task")??;
    info!("operator stopped");
    Ok(())
}

fn transport(config: &Config) -> TransportConfig {
    let usual = TransportConfig::default();
    TransportConfig {
        retry: RetryPolicy::default().within(BROKER_DEADLINE),
        ca_pem: config.ca_pem.iter().cloned().collect(),
        encrypted_only: config.tls_only,
        credentials: config
            .secret
            .clone()
            .map_or(usual.credentials, Credentials::Secret),
        ..usual
    }
}

/// Runs all reconcile tasks for as long as the Lease is held. All of them have stopped when this
/// returns.
async fn act(
    context: &Arc<Context>,
    pulse: &Arc<Pulse>,
    lease: &mut LeaseLock,
    client: &Client,
    scaling_client: &Client,
    stop: &CancellationToken,
) {
    let lost = CancellationToken::new();
    // Reset the cached tenants. If this operator held the Lease before, the tenants that it cached
    // then may be stale by now.
    context
        .tenancy
        .send_replace(context.config.tenancy.is_none().then(Arc::default));
    let tenants = crate::tenants::follow(Arc::clone(context), client.clone());
    let tenants = tokio::spawn(lost.clone().run_until_cancelled_owned(tenants));
    let accounts = crate::accounts::follow(Arc::clone(context), client.clone());
    let accounts = tokio::spawn(lost.clone().run_until_cancelled_owned(accounts));
    let scaling = crate::scaling::follow(Arc::clone(context), scaling_client.clone());
    let scaling = tokio::spawn(lost.clone().run_until_cancelled_owned(scaling));
    let claims = crate::claims::follow(Arc::clone(context));
    let claims = tokio::spawn(lost.clone().run_until_cancelled_owned(claims));
    let certificates = crate::certificates::follow(Arc::clone(context));
    let certificates = tokio::spawn(lost.clone().run_until_cancelled_owned(certificates));
    let keys = crate::storage_keys::follow(Arc::clone(context));
    let keys = tokio::spawn(lost.clone().run_until_cancelled_owned(keys));
    let (heard, feed) = mpsc::channel(FEED_MAX);
    let listener = feed::listen(client.clone(), Arc::clone(&context.metrics), heard);
    let listener = tokio::spawn(lost.clone().run_until_cancelled_owned(listener));
    let grants = Grants::new(Arc::clone(context), client.clone());
    let grants = tokio::spawn(lost.clone().run_until_cancelled_owned(grants.follow()));
    let subscriptions = Subscriptions::new(Arc::clone(context)).follow();
    let subscriptions = tokio::spawn(lost.clone().run_until_cancelled_owned(subscriptions));
    let controller = Controller::new(Arc::clone(context), Arc::clone(pulse));
    let mut acting = std::pin::pin!(async {
        lost.run_until_cancelled(crate::scaling::load_cluster_id(context))
            .await;
        controller.run(feed, stop.clone(), lost.clone()).await;
    });
    let ending = async {
        stop.cancelled().await;
        if !release::is_ending(&context.kube, &context.config.place).await {
            std::future::pending::<()>().await;
        }
    };
    tokio::select! {
        () = &mut acting => {}
        // The operator's namespace is being deleted, so abort the running reconciliations instead
        // of waiting for them. They may be blocked on brokers that are terminating too. The
        // operator must remove the finalizers quickly, because it may soon lose the permission to
        // do so.
        () = ending => {
            lost.cancel();
            acting.await;
        }
        why = lease.keep() => {
            warn!(why, "lease lost");
            lost.cancel();
            acting.await;
        }
    }
    lost.cancel();
    // The tasks have been cancelled. Their results, including panics, no longer matter.
    let _ = (listener.await, grants.await, subscriptions.await);
    let _ = (accounts.await, scaling.await, claims.await, tenants.await);
    let _ = (certificates.await, keys.await);
    context.metrics.forget_scaling();
    context.metrics.account_keys_failing.set(0);
    context.metrics.feeds_heard.set(0);
}
