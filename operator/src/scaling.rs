//! Manages the brokers' StatefulSet if the Helm chart value `broker.managed` is set.
//!
//! In that case the chart renders the StatefulSet's manifest into a ConfigMap of the same name. The
//! operator applies the manifest, but changes the replica count only as [`plan`] allows, and lets
//! brokers restart only as [`rollout`] allows. The only state that the operator stores is the
//! cluster's [`identity`].
//! The reasons for this design are in `docs/internals/adr`, "The operator applies the StatefulSet".

mod cluster;
mod conditions;
mod health;
mod identity;
mod manifest;
mod pass;
mod plan;
mod pods;
mod report;
mod rollout;
mod stranded;
mod supervise;
mod volumes;

pub(crate) use report::READY_REVISION;

use crate::reconcile::Context;
use anyhow::Context as _;
use futures::{FutureExt, StreamExt};
use kube::runtime::{WatchStreamExt, watcher};
use manifest::Manifest;
use pass::{Pass, Scaled, statefulsets};
use pubsub_client::Client;
use report::{Phase, Report, maps};
use serde_json::json;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tracing::{debug, warn};

/// The interval between reconciliations of the StatefulSet while no change is in progress.
const IDLE: Duration = Duration::from_secs(10);
/// The interval between reconciliations of the StatefulSet while the operator is waiting for the
/// brokers or Kubernetes to finish a change.
const BUSY: Duration = Duration::from_secs(2);
/// The delay before the next reconciliation after the operator has performed a scaling step. A
/// broker with stale metadata can make the operator repeat the step, and this delay limits the rate
/// of those requests.
const NEXT: Duration = Duration::from_millis(200);
/// The timeout for one reconciliation of the StatefulSet. Without a timeout, a connection to the
/// API server could hang for minutes.
const PASS_TIME_MAX: Duration = Duration::from_secs(60);

/// Loads the id of the managed cluster from the status ConfigMap at startup. The scaling task loads
/// the id too, but a `Topic` might be reconciled before that, and could then be applied to the
/// wrong cluster.
pub(crate) async fn load_cluster_id(context: &Context) {
    let Some(name) = context.config.statefulset.as_deref() else {
        return;
    };
    // Ignore errors. If the operator does not manage the brokers, the status ConfigMap does not
    // exist. After any other failure, the scaling task loads the id later.
    let _ = tokio::time::timeout(IDLE, Report::open(context, name)).await;
}

/// Reconciles the StatefulSet until the future is dropped, which is safe at any point.
///
/// `client` must use only its configured addresses, and must not learn addresses from brokers. A
/// request to a learned address carries the id of the cluster that last responded to the client.
/// That may not be the cluster that the operator manages.
pub(crate) async fn follow(context: Arc<Context>, client: Client) {
    let Some(name) = context.config.statefulset.as_deref() else {
        return;
    };
    let only = watcher::Config::default().fields(&format!("metadata.name={name}"));
    let changes = watcher::watcher(maps(&context), only).default_backoff();
    let mut changes = pin!(changes.filter(|event| std::future::ready(event.is_ok())));
    let mut logged = None;
    let mut silent_since = None;
    loop {
        let passing = pass(&context, &client, name, &mut silent_since);
        let passed = tokio::time::timeout(PASS_TIME_MAX, passing).await;
        let passed = passed.context("the pass timed out").flatten();
        let failure = passed.as_ref().err().map(|error| format!("{error:#}"));
        if let Some(reason) = failure.as_ref().filter(|_| failure != logged) {
            warn!(reason, "the brokers' StatefulSet was not checked; retrying");
        }
        logged = failure;
        // Wait until the ConfigMap changes or the next reconciliation is due. Both cases continue
        // the loop, so the result is ignored.
        let _ = tokio::time::timeout(passed.unwrap_or(BUSY), changes.next()).await;
        while changes.next().now_or_never().is_some() {}
    }
}

/// Reconciles the brokers' StatefulSet once, and returns how long to wait before the next
/// reconciliation.
async fn pass(
    context: &Context,
    client: &Client,
    name: &str,
    silent_since: &mut Option<Instant>,
) -> anyhow::Result<Duration> {
    // Read the StatefulSet before the ConfigMap, so that the operator cannot overwrite the
    // StatefulSet after Helm has taken back its management. Helm changes the ConfigMap first and
    // the StatefulSet second. If Helm changed the StatefulSet before this read, the ConfigMap
    // already shows that the operator must stop. If Helm changes it after this read, the operator's
    // write fails with a version conflict.
    let live = statefulsets(context)
        .get_opt(name)
        .await
        .context("read the StatefulSet");
    let manifest = match maps(context).get(name).await {
        Ok(map) => Manifest::read(&map).transpose(),
        // If Pubsub was installed without the Helm chart, the ConfigMap does not exist and the
        // operator has no permission to read it.
        Err(kube::Error::Api(status)) if [403, 404].contains(&status.code) => None,
        Err(error) => return Err(error).context("read the brokers' ConfigMap"),
    };
    let Some(mut manifest) = manifest else {
        context.metrics.forget_scaling();
        context.cluster_id.send_replace(None);
        return Ok(IDLE);
    };
    let report = Report::open(context, name)
        .await
        .context("read the status ConfigMap")?;
    let gate = conditions::read_gate(context, name)
        .await
        .context("read the rollout Deployment")?;
    let is_image_known = match (&mut manifest, gate) {
        (Ok(manifest), Some(gate)) => manifest.take_image(&gate),
        _ => true,
    };
    let outcome = match &manifest {
        Ok(_) if !is_image_known => {
            let message = format!("Deployment {name}-rollout does not have this revision yet");
            Scaled::stopped(Phase::Progressing, "Updating", message)
        }
        Ok(manifest) => {
            context
                .metrics
                .brokers_wanted
                .set(i64::from(manifest.wanted.brokers));
            let pass = Pass {
                context,
                client,
                report: &report,
                name,
                manifest,
            };
            let live = live?.map(|object| json!(object));
            match pass.run(live, silent_since).await {
                Ok(outcome) => outcome,
                Err(error) => match status_code(&error) {
                    Some(409) => {
                        debug!(%error, "the StatefulSet changed during the pass");
                        return Ok(NEXT);
                    }
                    Some(400 | 403 | 422) => {
                        Scaled::stopped(Phase::Blocked, "Rejected", describe(&error))
                    }
                    _ => Scaled::stopped(Phase::Progressing, "Retrying", describe(&error)),
                },
            }
        }
        Err(error) => Scaled::stopped(Phase::Blocked, "InvalidManifest", format!("{error:#}")),
    };
    let Some(brokers) = outcome.brokers else {
        return Ok(NEXT);
    };
    let manifest = manifest.as_ref().ok();
    let rollout = outcome.rollout.as_ref();
    let worst = report
        .write(manifest, &brokers, outcome.volumes.as_ref(), rollout)
        .await
        .context("write the status")?;
    let revision = manifest.map_or("unknown", |manifest| manifest.revision.as_str());
    conditions::write(context, name, revision, &worst)
        .await
        .context("write the conditions")?;

    // A blocked rollout often resumes without a change of the ConfigMap, when a broker returns.
    let is_busy = worst.phase == Phase::Progressing
        || brokers.phase == Phase::Progressing
        || rollout.is_some_and(|rollout| rollout.phase != Phase::Ready);
    Ok(if is_busy { BUSY } else { IDLE })
}

fn status_code(error: &anyhow::Error) -> Option<u16> {
    match error.downcast_ref()? {
        kube::Error::Api(status) => Some(status.code),
        _ => None,
    }
}

/// Returns a short message that states what failed and why. The Kubernetes client's errors contain
/// a dump of the whole response, which the message omits.
fn describe(error: &anyhow::Error) -> String {
    match error.downcast_ref() {
        Some(kube::Error::Api(status)) => format!("{error}: {}", status.message),
        _ => format!("{error:#}"),
    }
}
