//! Keeps this broker's view of tenant usage up to date.

use crate::service::Service;
use crate::service::limits::quotas::usage::exchange_usage;
use pubsub_core::quota::EXCHANGE_MS;
use std::time::Duration;
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

/// Periodically exchanges the tenants' quota usage with the other brokers, until `cancel` is
/// cancelled. Does nothing while there are no tenants.
///
/// # Errors
/// Never fails. A broker that does not report its usage is queried again.
pub(crate) async fn run(service: Service, cancel: CancellationToken) -> anyhow::Result<()> {
    let mut ticks = tokio::time::interval(Duration::from_millis(EXCHANGE_MS));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut had_tenants = false;
    while cancel.run_until_cancelled(ticks.tick()).await.is_some() {
        // Run one more exchange after the last tenant is deleted, so that this broker discards that
        // tenant's recorded usage.
        let has_tenants = service.quotas.has_tenants();
        if std::mem::replace(&mut had_tenants, has_tenants) || has_tenants {
            cancel.run_until_cancelled(exchange_usage(&service)).await;
        }
    }
    Ok(())
}
