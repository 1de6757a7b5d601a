//! Pools: resources of a fixed size that all tenants share.
//!
//! A tenant with the quota `pool_percent` may hold that percentage of what the others have left of
//! each pool (Choudhury and Hahne, *Dynamic Queue Length Thresholds for Shared-Memory Packet
//! Switches*, 1998). At 80, one tenant can fill 80 % of a pool, and the next one 80 % of the rest.
//! Without the quota, a tenant can fill the whole pool.

use crate::wire::tenants::Tenant;
use std::collections::{BTreeMap, BTreeSet};

/// The share of streams and their tails for a tenant without `pool_percent`. Unlike other pools,
/// these need no opt-in, because the share exceeds what earlier releases allowed in total.
pub const STREAMS_PERCENT_DEFAULT: u64 = 80;

/// The usage from which cluster health warns of a pool.
pub const NEARLY_FULL_PERCENT: u64 = 75;

/// A pool whose usage brokers report as a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pool {
    /// The metadata of all topics, in bytes.
    Metadata,
    /// The cluster's grants.
    Grants,
    /// The transactional ids of one coordinator.
    TransactionalIds,
    /// The workers that wait for jobs at one coordinator.
    WaitingWorkers,
    /// The entries that one coordinator keeps in memory for its work queues.
    QueueMemory,
    /// The pending publishes in one partition of `__later`.
    DelayedPublishes,
    /// A broker's open streams of records.
    RecordStreams,
    /// A broker's memory for idempotency keys, in bytes.
    IdempotencyKeys,
    /// A broker's memory for large requests, in bytes.
    RequestMemory,
    /// A broker's memory for responses, in bytes.
    ResponseMemory,
    /// The idempotent producers that a broker tracks.
    IdempotentProducers,
    /// The members of Kafka's classic group protocol that a broker tracks.
    KafkaMembers,
    /// A broker's memory for the fetch sessions of Kafka consumers, in bytes.
    FetchSessions,
    /// A broker's series of `pubsub_group_lag`.
    LagSeries,
    /// The queues whose dead letters a broker is writing.
    DeadLetterWriters,
    /// The administrative changes that wait for the controller at a broker.
    AdminChanges,
    /// The topics of the selector that is nearest to its limit, in percent of that limit.
    SelectedTopics,
    /// The stored members and assignments of the largest consumer group, in bytes.
    GroupSize,
}

impl Pool {
    /// All pools.
    pub const ALL: [Self; 18] = [
        Self::Metadata,
        Self::Grants,
        Self::TransactionalIds,
        Self::WaitingWorkers,
        Self::QueueMemory,
        Self::DelayedPublishes,
        Self::RecordStreams,
        Self::IdempotencyKeys,
        Self::RequestMemory,
        Self::ResponseMemory,
        Self::IdempotentProducers,
        Self::KafkaMembers,
        Self::FetchSessions,
        Self::LagSeries,
        Self::DeadLetterWriters,
        Self::AdminChanges,
        Self::SelectedTopics,
        Self::GroupSize,
    ];

    /// The pools that degrade cluster health when full, because they refuse work until someone acts.
    pub const CRITICAL: [Self; 5] = [
        Self::Metadata,
        Self::Grants,
        Self::WaitingWorkers,
        Self::QueueMemory,
        Self::DelayedPublishes,
    ];

    /// The further pools of which cluster health warns. The rest fill only briefly, or harmlessly.
    pub const WATCHED: [Self; 6] = [
        Self::RecordStreams,
        Self::IdempotencyKeys,
        Self::KafkaMembers,
        Self::FetchSessions,
        Self::SelectedTopics,
        Self::GroupSize,
    ];

    /// Returns the pool's name in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Metadata => "metadata",
            Self::Grants => "grants",
            Self::TransactionalIds => "transactional_ids",
            Self::WaitingWorkers => "waiting_workers",
            Self::QueueMemory => "queue_memory",
            Self::DelayedPublishes => "delayed_publishes",
            Self::RecordStreams => "record_streams",
            Self::IdempotencyKeys => "idempotency_keys",
            Self::RequestMemory => "request_memory",
            Self::ResponseMemory => "response_memory",
            Self::IdempotentProducers => "idempotent_producers",
            Self::KafkaMembers => "kafka_members",
            Self::FetchSessions => "fetch_sessions",
            Self::LagSeries => "lag_series",
            Self::DeadLetterWriters => "dead_letter_writers",
            Self::AdminChanges => "admin_changes",
            Self::SelectedTopics => "selected_topics",
            Self::GroupSize => "group_size",
        }
    }
}

/// Returns whether a caller may take more from a pool of size `limit`, of which `used` is taken.
///
/// `percent` is the `pool_percent` of the caller's tenant, if any. `own` returns that tenant's part
/// of `used`, and is called only if the pool is full enough for it to matter.
pub fn admits(
    limit: usize,
    used: usize,
    percent: Option<u64>,
    own: impl FnOnce() -> usize,
) -> bool {
    let is_below_share = |own: usize| {
        let left_by_others = limit.saturating_sub(used.saturating_sub(own));
        own < share(left_by_others, percent)
    };
    is_below_share(used) || (percent.is_some() && is_below_share(own()))
}

/// Returns whether a holder of `own` may take more from a pool that has a `reserve` beyond its
/// `limit`. Whoever filled the pool gets none of the reserve, and others get half of what is left.
pub fn admits_with_reserve(limit: usize, reserve: usize, used: usize, own: usize) -> bool {
    used < limit || used + own < limit + reserve
}

/// Returns whether a tenant's share allows a request to hold `amount`. Other tenants have left
/// `available` of the pool, and the tenant's other requests hold `own`.
///
/// A tenant's only request may exceed the share. Otherwise no retry of it could ever succeed.
pub fn admits_request(available: usize, percent: Option<u64>, own: usize, amount: usize) -> bool {
    percent.is_none() || own == 0 || own + amount <= share(available, percent)
}

/// Returns `percent` of `available`, rounded up, or all of it if there is no quota.
pub(crate) fn share(available: usize, percent: Option<u64>) -> usize {
    let percent = percent.and_then(|percent| usize::try_from(percent).ok());
    (available * percent.unwrap_or(100)).div_ceil(100)
}

/// Returns whether a pool is so full that one of `tenants` may have reached its share.
pub fn is_contended(limit: usize, used: usize, tenants: &BTreeMap<String, Tenant>) -> bool {
    let lowest = tenants
        .values()
        .filter_map(|tenant| tenant.quotas.pool_percent)
        .min();
    lowest.is_some() && used >= share(limit, lowest)
}

/// Returns the tenants that have a share of a pool and have reached it. Each entry of `parts` is a
/// part of the pool's usage, with the tenant that holds it, if any.
///
/// Some pools only slow a tenant down, so it can exceed its largest share. The excess does not
/// reduce the shares of the other tenants.
pub fn tenants_at_share<'a>(
    limit: usize,
    parts: impl Iterator<Item = (Option<(&'a str, &'a Tenant)>, usize)>,
) -> BTreeSet<&'a str> {
    let mut used = 0;
    let mut limited = BTreeMap::<(&str, Option<u64>), usize>::new();
    for (tenant, part) in parts {
        match tenant.map(|(name, tenant)| (name, tenant.quotas.pool_percent)) {
            Some(key @ (_, Some(_))) => *limited.entry(key).or_default() += part,
            _ => used += part,
        }
    }

    for ((_, percent), own) in &mut limited {
        *own = share(limit, *percent).min(*own);
        used += *own;
    }

    limited.retain(|(_, percent), own| !admits(limit, used, *percent, || *own));
    limited.into_keys().map(|(name, _)| name).collect()
}

/// Shortens `items` to at most `limit` without changing their order. Tenants take turns at keeping
/// their first remaining item. All items without a tenant share one turn.
pub fn truncate_fairly<'a, T>(
    items: &mut Vec<T>,
    limit: usize,
    tenant_of: impl Fn(&T) -> Option<&'a str>,
) {
    let mut seen = BTreeMap::<Option<&str>, usize>::new();
    let mut turns = Vec::with_capacity(items.len());
    for (index, item) in items.iter().enumerate() {
        let turn = seen.entry(tenant_of(item)).or_default();
        turns.push((*turn, index));
        *turn += 1;
    }
    turns.sort_unstable();
    turns.truncate(limit);

    let kept: BTreeSet<usize> = turns.into_iter().map(|(_, index)| index).collect();
    let mut index = 0;
    items.retain(|_| {
        index += 1;
        kept.contains(&(index - 1))
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tenant(percent: Option<u64>) -> Tenant {
        let mut tenant = Tenant::default();
        tenant.quotas.pool_percent = percent;
        tenant
    }

    #[test]
    fn each_tenant_gets_its_percentage_of_what_the_others_have_left() {
        let mut used = 0;
        let shares = [Some(80), Some(80), Some(25), None].map(|percent| {
            let mut own = 0;
            while admits(1_000, used + own, percent, || own) {
                own += 1;
            }
            used += own;
            own
        });

        assert_eq!(shares, [800, 160, 10, 30]);
    }

    #[test]
    fn the_reserve_is_for_those_who_did_not_fill_the_pool() {
        let mut used = 0;
        for expected in [500, 50, 25] {
            let own = (0..).find(|own| !admits_with_reserve(500, 100, used + own, *own));
            assert_eq!(own, Some(expected));
            used += expected;
        }
    }

    #[test]
    fn only_the_first_request_of_a_tenant_may_exceed_its_share() {
        assert!(admits_request(64, Some(80), 32, 16));
        assert!(!admits_request(64, Some(80), 48, 16));
        assert!(admits_request(64, Some(1), 0, 16));
        assert!(admits_request(64, None, 64, 16));
    }

    #[test]
    fn a_pool_is_contended_from_the_lowest_share() {
        let tenants = |percents: [Option<u64>; 2]| {
            let names = ["a", "b"].map(str::to_owned);
            names
                .into_iter()
                .zip(percents.map(tenant))
                .collect::<BTreeMap<_, _>>()
        };

        assert!(!is_contended(1_000, 5_000, &tenants([None, None])));
        assert!(!is_contended(1_000, 799, &tenants([None, Some(80)])));
        assert!(is_contended(1_000, 100, &tenants([Some(80), Some(10)])));
    }

    #[test]
    fn a_tenant_that_overfills_a_pool_does_not_take_the_share_of_another() {
        let [limited, unlimited] = [Some(80), None].map(tenant);
        let [a, b, c] = [("a", &limited), ("b", &limited), ("c", &unlimited)].map(Some);

        for (parts, expected) in [
            ([(a, 400), (a, 300), (b, 50)], vec![]),
            ([(a, 400), (a, 400), (b, 50)], vec!["a"]),
            ([(a, 5_000), (b, 100), (None, 10)], vec!["a"]),
            ([(a, 1), (b, 1), (c, 1_000)], vec!["a", "b"]),
        ] {
            let at_share = tenants_at_share(1_000, parts.into_iter());
            assert_eq!(Vec::from_iter(at_share), expected);
        }
    }

    #[test]
    fn many_items_of_one_tenant_do_not_displace_those_of_others() {
        let all = ["a.1", "a.2", "a.3", "x", "a.4", "b.1", "a.5"];

        let mut items = all.to_vec();
        truncate_fairly(&mut items, 4, |item| {
            ["a.", "b."].into_iter().find(|it| item.starts_with(it))
        });
        assert_eq!(items, ["a.1", "a.2", "x", "b.1"]);

        let mut items = all.to_vec();
        truncate_fairly(&mut items, 4, |_| None);
        assert_eq!(items, all[..4]);
    }
}
