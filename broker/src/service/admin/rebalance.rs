//! Computes a rebalance plan, and collects the partition sizes that it needs.

use crate::service::context::Context;
use crate::service::error::{ServiceResult, unavailable};
use crate::service::router::Operation;
use crate::service::{Service, monitoring};
use pubsub_core::control::image::Image;
use pubsub_core::control::rebalance::{self, Sizes};
use pubsub_core::ids::{BrokerId, TopicPartition};
use pubsub_core::peer::request::ReplicaSizes;
use pubsub_core::wire::rebalance::RebalancePlan;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use tokio::sync::Semaphore;

/// The maximum number of replicas whose sizes one broker reports. Only the largest replicas are
/// included. The limit keeps the response within the maximum size of a message between brokers.
pub(in crate::service) const SIZES_MAX: usize = 20_000;

/// Limits how many rebalance plans are computed concurrently for clients. Computing a plan can take
/// seconds, and continues even if the client disconnects.
static PLANS: Semaphore = Semaphore::const_new(1);

/// Describes the rebalance that is running. If none is running, describes what a new rebalance
/// would do.
///
/// # Errors
/// 401 or 403; 503 while this broker has no metadata.
pub(crate) async fn rebalance_plan(
    service: &Service,
    cx: &Context,
) -> ServiceResult<RebalancePlan> {
    let risks = monitoring::monitor(service, cx)?.status().risks;
    let image = service.image().await?;
    let sizes = partition_sizes(service, &image).await;
    let automatic = service.control.balance.is_automatic(&image);
    let permit = PLANS
        .acquire()
        .await
        .expect("the semaphore is never closed");
    let report = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        rebalance::report(&image, &sizes, &risks, automatic)
    });
    report
        .await
        .map_err(|_| unavailable("the plan could not be computed"))
}

/// Returns the size of each partition's largest replica. Brokers that do not respond are left
/// out.
pub(crate) async fn partition_sizes(service: &Service, image: &Image) -> Sizes {
    let reported = sizes_by_broker(service, image).await;

    let mut sizes = Sizes::new();
    for (partition, bytes) in reported.into_values().flatten() {
        let size = sizes.entry(partition).or_default();
        *size = bytes.max(*size);
    }
    sizes
}

/// Returns the replica sizes that each broker reports. Brokers that do not respond are left
/// out.
pub(in crate::service) async fn sizes_by_broker(
    service: &Service,
    image: &Image,
) -> BTreeMap<BrokerId, Sizes> {
    let brokers = image.brokers.keys().copied();
    let alive = brokers.filter(|id| *id == service.id || image.is_alive(*id));
    let replies = service
        .survey(alive.collect(), ReplicaSizes)
        .await
        .into_iter();
    replies
        .map(|(id, sizes)| (id, Sizes::from_iter(sizes)))
        .collect()
}

impl Operation for ReplicaSizes {
    type Reply = Vec<(TopicPartition, u64)>;

    async fn run(self, service: &Service) -> ServiceResult<Self::Reply> {
        let Some(image) = service.broker.image() else {
            return Ok(Vec::new());
        };
        let is_here = |at| {
            image
                .partition(at)
                .is_some_and(|entry| entry.replicas.contains(&service.id))
        };
        let sizes = service.store.sizes().into_iter();
        let mut sizes: Vec<_> = sizes
            .filter(|(at, bytes)| *bytes > 0 && is_here(*at))
            .collect();
        sizes.sort_unstable_by_key(|(_, bytes)| Reverse(*bytes));
        sizes.truncate(SIZES_MAX);
        Ok(sizes)
    }
}
