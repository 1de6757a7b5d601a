//! The operator's life: stand by, hold the Lease and act, and give it back.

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

/// For how long a request to the brokers is tried again: the queue tries again after that, and has others to look after.
const BROKER_DEADLINE: Duration = Duration::from_secs(5);
/// Longest wait for what a broker has, and for a connection to it: another one may know as well.
const POLL_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Events of the feed that wait for the loop.
const FEED_MAX: usize = 256;

/// Runs the operator until `stop`.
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
    let (metrics, pulse) = (Arc::new(Metrics::default()), Arc::new(Pulse::default()));
    let probes = Probes::new(Arc::clone(&metrics), Arc::clone(&pulse));
    // Probes are answered until the very end: a pod that is ending is not a dead one.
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
        // The Lease goes with the namespace. Given back it would only make another operator begin, which ends as well.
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

/// Acts for as long as the Lease is held. Everything that acts has ended when this returns.
async fn act(
    context: &Arc<Context>,
    pulse: &Arc<Pulse>,
    lease: &mut LeaseLock,
    client: &Client,
    scaling_client: &Client,
    stop: &CancellationToken,
) {
    let lost = CancellationToken::new();
    // What an earlier term knew of the tenants may be stale.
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
        // Passes may wait for brokers that end as well, and the rights to let Topics go may end soon.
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
    // They were told to end, and one that panicked has nothing to say either.
    let _ = (listener.await, grants.await, subscriptions.await);
    let _ = (accounts.await, scaling.await, claims.await, tenants.await);
    context.metrics.forget_scaling();
    context.metrics.account_keys_failing.set(0);
    context.metrics.feeds_heard.set(0);
}
