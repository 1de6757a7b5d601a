//! Plans rebalances while this broker is the controller. Planning runs in its own task, because on
//! the controller's thread it would delay heartbeats.

use crate::service::Service;
use crate::service::admin::rebalance::partition_sizes;
use anyhow::Context;
use pubsub_core::control::Command;
use pubsub_core::control::rebalance::{self, Rebalance};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// The interval between checks for whether a rebalance plan is needed.
const CHECK_EVERY: Duration = Duration::from_millis(500);

/// Proposes rebalance plans until cancelled.
///
/// # Errors
/// Fails if the planner panics.
pub(crate) async fn run(service: Service, cancel: CancellationToken) -> anyhow::Result<()> {
    cancel
        .run_until_cancelled(plan_forever(&service))
        .await
        .unwrap_or(Ok(()))
}

async fn plan_forever(service: &Service) -> anyhow::Result<()> {
    let broker = service.cluster_layer();
    loop {
        tokio::time::sleep(CHECK_EVERY).await;
        let wanted = broker
            .image()
            .filter(|image| broker.status().leading && rebalance::wants_plan(image));
        let Some(image) = wanted else { continue };
        let sizes = partition_sizes(service, &image).await;
        let planning = tokio::task::spawn_blocking(move || rebalance::plan(&image, &sizes));
        let plan = planning.await.context("plan a rebalance")?;
        if !plan.moves.is_empty() {
            tracing::info!(moves = plan.moves.len(), "planned a rebalance");
        }
        // The result is ignored. If the proposal fails, the next iteration sees that a plan is
        // still needed and proposes a new one.
        broker
            .inner
            .control
            .propose_all(vec![Command::Rebalance {
                request: Rebalance::Adopt(plan),
            }])
            .await;
    }
}
