//! The usage and the limits of the pools that all tenants share.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use pubsub_core::pool::{NEARLY_FULL_PERCENT, Pool};
use std::collections::BTreeMap;

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct PoolLabel {
    pool: &'static str,
}

/// One pair of gauges for each pool.
#[derive(Default)]
pub(crate) struct PoolMetrics {
    usage: Family<PoolLabel, Gauge>,
    limit: Family<PoolLabel, Gauge>,
}

impl PoolMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        let to = registry.sub_registry_with_prefix("pubsub_pool");
        let help =
            "Usage of a pool that all tenants share; of the fullest, if this broker has several";
        to.register("usage", help, self.usage.clone());
        to.register("limit", "Size of a shared pool", self.limit.clone());
    }

    /// Returns the last known usage of the watched pools that are nearly full, in percent.
    pub(crate) fn nearly_full(&self) -> BTreeMap<String, u64> {
        let pools = Pool::CRITICAL.into_iter().chain(Pool::WATCHED);
        let usages = pools.filter_map(|pool| {
            let label = PoolLabel { pool: pool.name() };
            let used = self.usage.get(&label)?.get().unsigned_abs();
            let limit = self.limit.get(&label)?.get().unsigned_abs();
            let percent = (100 * used).checked_div(limit)?;
            (percent >= NEARLY_FULL_PERCENT).then(|| (pool.name().to_owned(), percent))
        });
        usages.collect()
    }

    /// Returns the gauge of an empty pool's usage, which the caller keeps up to date.
    pub(crate) fn usage_of(&self, pool: Pool, limit: usize) -> Gauge {
        self.set(pool, 0, limit);
        let label = PoolLabel { pool: pool.name() };
        self.usage.get_or_create(&label).clone()
    }

    pub(crate) fn set(&self, pool: Pool, used: usize, limit: usize) {
        let label = PoolLabel { pool: pool.name() };
        for (family, number) in [(&self.usage, used), (&self.limit, limit)] {
            let number = i64::try_from(number).unwrap_or(i64::MAX);
            family.get_or_create(&label).set(number);
        }
    }
}
