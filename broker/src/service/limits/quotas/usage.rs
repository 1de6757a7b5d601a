//! Tenant usage: measuring it locally, exchanging it with other brokers, and exporting it as
//! metrics.

use super::{Quotas, holders};
use crate::cluster::delayed::delay_topic_name;
use crate::metrics::{QuotaLabel, Series};
use crate::service::Service;
use crate::service::error::ServiceResult;
use crate::service::router::Operation;
use futures::future::join_all;
use pubsub_core::access::DEAD_LETTERS;
use pubsub_core::control::image::Image;
use pubsub_core::ids::{BrokerId, TopicId};
use pubsub_core::peer::request::TenantUsage;
use pubsub_core::quota::{EXCHANGE_MS, Held, Quota, Report};
use pubsub_core::wire::tenants::Usage;
use std::collections::BTreeMap;
use std::time::Duration;

/// The timeout for asking the schedulers of delayed records how many bytes are pending.
const DELAYED_WAIT: Duration = Duration::from_millis(EXCHANGE_MS / 2);

impl Quotas {
    /// Returns a tenant's cluster-wide usage as of about a second ago, or zero usage for an unknown
    /// name. Does not check grants.
    pub(crate) fn tenant_usage(&self, name: &str) -> Usage {
        let mut usage = self
            .with_accounts(|accounts| accounts.ledger.usage(name))
            .unwrap_or_default();
        let partitions = self
            .image()
            .and_then(|image| Some(image.tenant_partitions(image.tenants.get(name)?)));
        usage.partitions = partitions.unwrap_or(0);
        usage
    }

    /// Sets the metrics of tenants.
    pub(in crate::service) fn show_tenants(&self) {
        let metrics = &self.metrics;
        metrics.tenant_usage.clear();
        metrics.tenant_quota.clear();
        metrics.tenant_throttled.clear();
        let Some(image) = self.image() else {
            return;
        };
        for (name, tenant) in image.tenants.iter() {
            let usage = self.tenant_usage(name);
            for quota in Quota::ALL {
                let label = QuotaLabel {
                    tenant: name.clone(),
                    quota: quota.name(),
                };
                metrics.tenant_usage.show(&label, quota.used(&usage));
                let Some(limit) = quota.limit(&tenant.quotas) else {
                    continue;
                };
                metrics.tenant_quota.show(&label, limit);
                // These quotas have no throttle counter, because the controller and the
                // coordinators enforce them, and log their rejections.
                if !matches!(quota, Quota::Partitions | Quota::Groups) {
                    let count =
                        self.with_accounts(|accounts| accounts.ledger.throttled(name, quota));
                    metrics.tenant_throttled.show(&label, count.unwrap_or(0));
                }
            }
        }
    }
}

/// Measures the tenants' usage on this broker, and fetches the usage reports of the other
/// brokers.
///
/// # Cancel safety
/// This function is cancel safe.
pub(crate) async fn exchange_usage(service: &Service) {
    let Some(image) = service.broker.image() else {
        return;
    };
    let quotas = &service.quotas;
    let stored = stored_by_tenant(service, &image).await;
    let elsewhere = quotas
        .with_accounts(|accounts| accounts.ledger.groups_elsewhere())
        .unwrap_or_default();
    let groups = service.groups.census(elsewhere).await;
    quotas.with_accounts(|accounts| {
        accounts.end_users.retain(|_, token| holders(token) > 0);
        let open = &mut *accounts.connections;
        open.retain(|_, token| holders(token) > 0);
        let held = |name: &str| {
            let mut held = stored.get(name).copied().unwrap_or_default();
            held.connections = open.get(name).map_or(0, holders);
            held.groups = groups.get(name).copied().unwrap_or(0);
            held
        };
        accounts.ledger.measure(accounts.now, held);
    });
    // Query the other brokers only if tenants exist. Older brokers do not support
    // `TenantUsage`, but tenants can be created only after every broker supports it.
    let others = image
        .brokers
        .keys()
        .filter(|id| !image.tenants.is_empty() && **id != service.id && image.is_alive(**id));
    let merge = async |id: &BrokerId| match service.ask(*id, TenantUsage).await {
        Ok(report) => _ = quotas.with_accounts(|it| it.ledger.merge(it.now, *id, report)),
        Err(error) => {
            tracing::debug!(broker = %id, %error, "a broker did not report its tenants' usage")
        }
    };
    let responses = join_all(others.map(merge)).await;

    let registered = image.brokers.keys().filter(|id| **id != service.id).count();
    let alive = responses.len();
    quotas.with_accounts(|accounts| {
        let now = accounts.now;
        accounts.ledger.finish_exchange(now, registered, alive);
    });
}

/// Returns the stored bytes that this broker accounts for, by tenant. The total has two parts.
/// The first is the size of the tenant's replicas on this broker. The second is the size of the
/// tenant's delayed records that this broker schedules, multiplied by their number of replicas.
async fn stored_by_tenant<'a>(service: &Service, image: &'a Image) -> BTreeMap<&'a str, Held> {
    let mut topics = BTreeMap::<TopicId, u64>::new();
    for (at, bytes) in service.store.sizes() {
        // Skip a replica that is still being added, so that moving a replica does not push its
        // tenant over the quota.
        let entry = image.partition(at);
        if entry.is_some_and(|entry| {
            entry.replicas.contains(&service.id) && !entry.adding.contains(&service.id)
        }) {
            *topics.entry(at.topic).or_default() += bytes;
        }
    }
    if image.topic_by_name(delay_topic_name()).is_some() {
        for (at, waiting) in service.delayed.bytes_by_topic(DELAYED_WAIT).await {
            let replicas = image.partition(at).map_or(1, |entry| {
                entry.replicas.len().saturating_sub(entry.adding.len())
            });
            for (topic, bytes) in waiting {
                *topics.entry(topic).or_default() += bytes * u64::try_from(replicas).unwrap_or(1);
            }
        }
    }
    let mut tenants = BTreeMap::<&str, Held>::new();
    for (topic, bytes) in topics {
        if let Some(topic) = image.topics.get(&topic)
            && let Some((name, _)) = image.tenant_of(topic.name.as_str())
        {
            let held = tenants.entry(name).or_default();
            held.stored_bytes += bytes;
            if topic.name.as_str().ends_with(DEAD_LETTERS) {
                held.dead_letter_bytes += bytes;
            }
        }
    }
    tenants
}

impl Operation for TenantUsage {
    type Reply = Report;
    const TIMEOUT: Duration = Duration::from_millis(EXCHANGE_MS);

    async fn run(self, service: &Service) -> ServiceResult<Self::Reply> {
        let report = service
            .quotas
            .with_accounts(|accounts| accounts.ledger.report(accounts.now));
        Ok(report.unwrap_or_default())
    }
}
