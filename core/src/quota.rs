//! Enforces tenants' cluster-wide quotas on one broker.
//!
//! Each broker counts tenants' local usage, and fetches the other brokers' [`Report`]s about once a
//! second. Stored bytes, connections and groups are summed over all recent reports. Reports carry
//! running totals of the bytes published and read, so a duplicate report counts nothing twice, and the next
//! report makes up for a lost one. A tenant that has used more bytes than its rate allows is *in
//! debt*. Nothing is persisted, so a restarted broker forgets all debts.

mod groups;
mod limiter;
#[cfg(test)]
mod tests;

use crate::Mono;
use crate::access::DEAD_LETTERS;
use crate::control::image::Tenants;
use crate::ids::BrokerId;
use crate::wire::tenants::{Quotas, Usage};
pub use groups::{GroupCensus, GroupCounts};
use limiter::Limiter;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// How often a broker measures its own usage and fetches that of the other brokers.
pub const EXCHANGE_MS: u64 = 1_000;
/// A report older than this is ignored, because its broker is down or unreachable.
const REPORT_AGE_MS_MAX: u64 = 5 * EXCHANGE_MS;
/// The maximum period of another broker's usage that one report can charge to a tenant, in
/// milliseconds. If two reports are further apart, the bytes used between them are scaled down to
/// this period. Otherwise lost reports would lead to one large charge, which could throttle a
/// tenant that had stayed within its rate.
const DEBITED_MS_MAX: u64 = limiter::CLUSTER_CREDIT_MS - EXCHANGE_MS;
/// The number of recent measurements over which a tenant's reported bytes per second are averaged.
const SAMPLES_MAX: usize = 5;
/// The number of measurements after which a write is included in every broker's report.
const MEASUREMENTS_UNTIL_REPORTED: usize = 3;
/// The number of exchanges after which a tenant's usage counts as known although a broker has not
/// reported it. That broker may be down for good.
const INCOMPLETE_EXCHANGES_MAX: u32 = 10;
/// End users cannot use one in this many of a tenant's connections, so that its backend can connect.
const CONNECTIONS_PER_RESERVED: u64 = 5;

/// One of a tenant's limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Quota {
    /// The limit on the bytes that a tenant's topics store ([`Quotas::stored_bytes`]).
    StoredBytes,
    /// The limit on the number of partitions in a tenant's topics ([`Quotas::partitions`]).
    Partitions,
    /// The limit on the bytes per second that a tenant publishes
    /// ([`Quotas::publish_bytes_per_second`]) or reads ([`Quotas::read_bytes_per_second`]).
    Rate(Rate),
    /// The limit on a tenant's open connections ([`Quotas::connections`]).
    Connections,
    /// The limit on the number of a tenant's groups ([`Quotas::groups`]).
    Groups,
}

/// The kind of traffic that a bytes-per-second quota limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rate {
    /// Bytes that clients publish.
    Publish = 0,
    /// Bytes that clients read.
    Read = 1,
}

impl Rate {
    const ALL: [Self; 2] = [Self::Publish, Self::Read];
}

impl Quota {
    /// Every quota.
    pub const ALL: [Self; 6] = [
        Self::StoredBytes,
        Self::Partitions,
        Self::Rate(Rate::Publish),
        Self::Rate(Rate::Read),
        Self::Connections,
        Self::Groups,
    ];

    /// Returns the quota's name in the API, in errors and in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::StoredBytes => "stored_bytes",
            Self::Partitions => "partitions",
            Self::Rate(Rate::Publish) => "publish_bytes_per_second",
            Self::Rate(Rate::Read) => "read_bytes_per_second",
            Self::Connections => "connections",
            Self::Groups => "groups",
        }
    }

    /// Returns the quota's limit, if one is set.
    pub fn limit(self, quotas: &Quotas) -> Option<u64> {
        match self {
            Self::StoredBytes => quotas.stored_bytes,
            Self::Partitions => quotas.partitions,
            Self::Rate(Rate::Publish) => quotas.publish_bytes_per_second,
            Self::Rate(Rate::Read) => quotas.read_bytes_per_second,
            Self::Connections => quotas.connections,
            Self::Groups => quotas.groups,
        }
    }

    /// Returns how much of the quota is used.
    pub fn used(self, usage: &Usage) -> u64 {
        match self {
            Self::StoredBytes => usage.stored_bytes,
            Self::Partitions => usage.partitions,
            Self::Rate(Rate::Publish) => usage.publish_bytes_per_second,
            Self::Rate(Rate::Read) => usage.read_bytes_per_second,
            Self::Connections => usage.connections,
            Self::Groups => usage.groups,
        }
    }
}

/// What a broker measures for one tenant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Held {
    /// The size of the tenant's replicas and delayed records.
    pub stored_bytes: u64,
    /// The part of `stored_bytes` that is in default dead-letter topics, `<topic>.dead`.
    pub dead_letter_bytes: u64,
    /// The number of open connections.
    pub connections: u64,
    /// The number of groups that the broker coordinates.
    pub groups: u64,
}

/// Each tenant's usage on one broker. A tenant with a storage quota is listed once it has been
/// measured, even without usage. Other tenants are listed if they have usage.
pub type Report = BTreeMap<String, Used>;

/// One tenant's usage on one broker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Used {
    stored_bytes: u64,
    /// See [`Held::dead_letter_bytes`]. Older brokers omit it, so their dead letters count like
    /// other records.
    dead_letter_bytes: u64,
    connections: u64,
    groups: u64,
    /// The tenant's published bytes and read bytes, indexed by [`Rate`].
    flows: [Flow; 2],
}

/// The number of bytes that one tenant has either published or read on one broker, as a total and
/// as a rate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Flow {
    /// The bytes counted since the broker started or the tenant was created.
    total_bytes: u64,
    bytes_per_second: u64,
    /// Whether the reporting broker is throttling clients because of this quota.
    is_throttled: bool,
}

/// Why a request is not admitted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("tenant {tenant} has reached its quota {} of {limit}", quota.name())]
pub struct Exceeded {
    /// The tenant's name.
    pub tenant: String,
    /// The quota that was reached.
    pub quota: Quota,
    /// The configured limit of the quota that was reached.
    pub limit: u64,
    /// For a rate quota, the milliseconds until the tenant's requests are admitted again, assuming
    /// no further usage. 0 for other quotas.
    pub wait_ms: u64,
}

/// One broker's view of tenants' usage. If a method is given an unknown tenant name, it applies no
/// limits and counts nothing.
#[derive(Debug, Default)]
pub struct Ledger {
    tenants: Arc<Tenants>,
    accounts: BTreeMap<String, Account>,
    /// The last report of each other broker, and when it arrived.
    reports: BTreeMap<BrokerId, (Mono, Report)>,
}

#[derive(Debug, Default)]
struct Account {
    quotas: Quotas,
    here: Used,
    /// The sum of the other brokers' reports.
    elsewhere: Usage,
    /// The sum of [`Held::dead_letter_bytes`] over the other brokers' reports.
    dead_letter_bytes_elsewhere: u64,
    /// The bytes of dead letters that this broker wrote for groups outside the tenant, and that the
    /// usage may not include yet. There is one entry for each recent measurement, newest first.
    unreported_bytes: [u64; MEASUREMENTS_UNTIL_REPORTED],
    /// See [`Ledger::awaits_usage`].
    is_usage_known: bool,
    /// The number of exchanges that lacked a broker's report before the usage was known.
    incomplete_exchanges: u32,
    /// The rate limiters for publishing and for reading, indexed by [`Rate`].
    limiters: [Limiter; 2],
    /// The time and the running byte totals of each recent measurement.
    samples: VecDeque<(Mono, [u64; 2])>,
    throttled: BTreeMap<Quota, u64>,
}

impl Ledger {
    /// Applies the tenants and quotas from a new image. A tenant's debt (the bytes that it used in
    /// excess of its rate) is kept, and is repaid at the new rate.
    pub fn configure(&mut self, now: Mono, tenants: &Arc<Tenants>) {
        if Arc::ptr_eq(&self.tenants, tenants) {
            return;
        }
        self.tenants = Arc::clone(tenants);
        self.accounts.retain(|name, _| tenants.contains_key(name));
        for (name, tenant) in tenants.iter() {
            let account = self.accounts.entry(name.clone()).or_default();
            account.quotas = tenant.quotas;
            for rate in Rate::ALL {
                account.limiters[rate as usize]
                    .set_rate(now, Quota::Rate(rate).limit(&tenant.quotas));
            }
        }
    }

    /// Admits a request of any size, unless the tenant is in debt, which means that it has exceeded
    /// its rate.
    ///
    /// # Errors
    /// Fails if the tenant is in debt. The error includes the time until the debt is repaid.
    pub fn check_rate(&mut self, now: Mono, tenant: &str, rate: Rate) -> Result<(), Exceeded> {
        let Some(account) = self.accounts.get_mut(tenant) else {
            return Ok(());
        };
        let quota = Quota::Rate(rate);
        match (
            account.limiters[rate as usize].wait_ms(now),
            quota.limit(&account.quotas),
        ) {
            (wait_ms @ 1.., Some(limit)) => Err(Exceeded {
                tenant: tenant.to_owned(),
                quota,
                limit,
                wait_ms,
            }),
            _ => Ok(()),
        }
    }

    /// Counts bytes that a tenant published or read on this broker.
    pub fn charge(&mut self, now: Mono, tenant: &str, rate: Rate, bytes: u64) {
        let Some(account) = self.accounts.get_mut(tenant) else {
            return;
        };
        let total = &mut account.here.flows[rate as usize].total_bytes;
        *total = total.saturating_add(bytes);
        account.limiters[rate as usize].charge(now, bytes);
    }

    /// Checks whether clients may write to one of a tenant's topics. The size of the write is not
    /// considered, only the bytes that are already stored.
    ///
    /// Anyone who may read a topic can fill its default dead-letter topic. Those topics therefore
    /// count only for writes to dead-letter topics, and never stop the tenant's other publishes.
    ///
    /// # Errors
    /// Fails if the tenant has reached its quota for stored bytes.
    pub fn check_storage(&self, tenant: &str, topic: &str) -> Result<(), Exceeded> {
        let mut used = self.usage(tenant).stored_bytes;
        if !topic.ends_with(DEAD_LETTERS)
            && let Some(account) = self.accounts.get(tenant)
        {
            used = used
                .saturating_sub(account.here.dead_letter_bytes)
                .saturating_sub(account.dead_letter_bytes_elsewhere);
        }
        self.check_below(tenant, Quota::StoredBytes, used)
    }

    /// Checks whether a dead letter may be written to a tenant's topic. `writer` is the tenant that
    /// owns the group in which the job failed.
    ///
    /// The tenant's own groups may use up to twice its storage quota, so that a tenant at its quota
    /// can still dead-letter each of its records once. Some limit is needed, because a tenant could
    /// otherwise store unlimited data by resetting a group and dead-lettering the same records
    /// again. Other groups must stop at the quota, which leaves the rest to the tenant's own.
    ///
    /// # Errors
    /// Fails if the tenant stores as many bytes as the limit that applies to `writer`.
    pub fn check_dead_letter(&self, tenant: &str, writer: Option<&str>) -> Result<(), Exceeded> {
        let stored = self.usage(tenant).stored_bytes;
        let used = match self.accounts.get(tenant) {
            Some(account) if writer != Some(tenant) => {
                let unreported = account.unreported_bytes.into_iter();
                unreported.fold(stored, u64::saturating_add)
            }
            Some(_) | None => stored / 2,
        };
        self.check_below(tenant, Quota::StoredBytes, used)
    }

    /// Returns whether a dead letter from outside the tenant must wait until the tenant's usage is
    /// known. A broker starts with a usage of zero, so each restart would otherwise admit the dead
    /// letters that wait at the storage quota.
    pub fn awaits_usage(&self, tenant: &str, writer: Option<&str>) -> bool {
        writer != Some(tenant)
            && self.accounts.get(tenant).is_some_and(|account| {
                account.quotas.stored_bytes.is_some() && !account.is_usage_known
            })
    }

    /// Counts dead letters that this broker writes to a tenant's topic. Usage is measured only once
    /// a second, and in that time another tenant's group could otherwise far exceed the quota.
    pub fn charge_dead_letters(&mut self, tenant: &str, writer: Option<&str>, bytes: u64) {
        if writer != Some(tenant)
            && let Some(account) = self.accounts.get_mut(tenant)
        {
            let newest = &mut account.unreported_bytes[0];
            *newest = newest.saturating_add(bytes);
        }
    }

    /// Checks whether a tenant may open one more connection. `open_here` is the number of
    /// connections that the tenant already has on this broker.
    ///
    /// # Errors
    /// Fails if the tenant has reached its quota for connections.
    pub fn check_connection(&self, tenant: &str, open_here: u64) -> Result<(), Exceeded> {
        let elsewhere = self
            .accounts
            .get(tenant)
            .map_or(0, |account| account.elsewhere.connections);
        self.check_below(
            tenant,
            Quota::Connections,
            elsewhere.saturating_add(open_here),
        )
    }

    /// Like [`Self::check_connection`], for an end user who has `own` connections already. Those
    /// count twice, so that one end user gets at most half of what the others have left.
    ///
    /// # Errors
    /// Fails if the end user has its share, or if the rest is reserved for the tenant's members.
    pub fn check_end_user_connection(
        &self,
        tenant: &str,
        open_here: u64,
        own: u64,
    ) -> Result<(), Exceeded> {
        let limit = self.limit(tenant, Quota::Connections).unwrap_or(0);
        // A tiny quota must still admit an end user beside the backend that has issued its token.
        let spare = limit.saturating_sub(2);
        let reserved = limit.div_ceil(CONNECTIONS_PER_RESERVED).min(spare);
        self.check_connection(tenant, open_here + own + reserved)
    }

    fn check_below(&self, tenant: &str, quota: Quota, used: u64) -> Result<(), Exceeded> {
        match self.limit(tenant, quota) {
            Some(limit) if used >= limit => Err(Exceeded {
                tenant: tenant.to_owned(),
                quota,
                limit,
                wait_ms: 0,
            }),
            _ => Ok(()),
        }
    }

    /// Returns the value of a quota, if it is set.
    pub fn limit(&self, tenant: &str, quota: Quota) -> Option<u64> {
        quota.limit(&self.accounts.get(tenant)?.quotas)
    }

    /// Counts a request that was refused or delayed.
    pub fn count_throttled(&mut self, exceeded: &Exceeded) {
        if let Some(account) = self.accounts.get_mut(&exceeded.tenant) {
            *account.throttled.entry(exceeded.quota).or_default() += 1;
        }
    }

    /// Returns how many of a tenant's requests this broker has rejected or delayed because of
    /// `quota`.
    pub fn throttled(&self, tenant: &str, quota: Quota) -> u64 {
        self.accounts
            .get(tenant)
            .and_then(|account| account.throttled.get(&quota).copied())
            .unwrap_or(0)
    }

    /// Returns a tenant's cluster-wide usage, except for its partition count, which comes from the
    /// image.
    pub fn usage(&self, tenant: &str) -> Usage {
        self.accounts
            .get(tenant)
            .map(|account| sum(account.elsewhere, &account.here))
            .unwrap_or_default()
    }

    /// Returns how many groups of each tenant the other brokers coordinate.
    pub fn groups_elsewhere(&self) -> GroupCounts {
        self.accounts
            .iter()
            .map(|(name, account)| (name.clone(), account.elsewhere.groups))
            .collect()
    }

    /// Records each tenant's current usage on this broker, and updates the tenant's measured rates.
    /// `held` returns the measurements of a given tenant.
    pub fn measure(&mut self, now: Mono, held: impl Fn(&str) -> Held) {
        for (name, account) in &mut self.accounts {
            account.unreported_bytes.rotate_right(1);
            account.unreported_bytes[0] = 0;

            let Account { here, samples, .. } = account;
            let measured = held(name);
            here.stored_bytes = measured.stored_bytes;
            here.dead_letter_bytes = measured.dead_letter_bytes;
            here.connections = measured.connections;
            here.groups = measured.groups;

            if let Some((then, totals)) = samples.front().filter(|(then, _)| *then < now) {
                for (flow, total) in here.flows.iter_mut().zip(totals) {
                    flow.bytes_per_second =
                        (flow.total_bytes - total).saturating_mul(1_000) / (now - then);
                }
            }
            samples.push_back((now, here.flows.map(|flow| flow.total_bytes)));
            if samples.len() > SAMPLES_MAX {
                samples.pop_front();
            }
        }
        self.sum_reports(now);
    }

    /// Returns tenants' usage on this broker.
    pub fn report(&self, now: Mono) -> Report {
        let used = self.accounts.iter().filter_map(|(name, account)| {
            let mut used = account.here;
            for (flow, limiter) in used.flows.iter_mut().zip(&account.limiters) {
                flow.is_throttled = limiter.is_throttling(now);
            }

            // The receiver must be able to distinguish "stores nothing" from "not measured yet".
            let is_listed = match account.quotas.stored_bytes {
                Some(_) => !account.samples.is_empty(),
                None => used != Used::default(),
            };
            is_listed.then(|| (name.clone(), used))
        });
        used.collect()
    }

    /// Stores another broker's report, and debits each tenant for the bytes used since that
    /// broker's previous report.
    ///
    /// A broker's first report debits nothing. A byte total that has decreased, which happens when
    /// the broker restarts, also debits nothing. In both cases the reported total only becomes the
    /// baseline for the next report.
    pub fn merge(&mut self, now: Mono, from: BrokerId, report: Report) {
        if let Some((then, previous)) = self.reports.get(&from) {
            let elapsed_ms = now.saturating_sub(*then).max(DEBITED_MS_MAX);
            for (name, used) in &report {
                let Some(account) = self.accounts.get_mut(name) else {
                    continue;
                };
                let before = previous.get(name).copied().unwrap_or_default();
                for ((limiter, flow), before) in account
                    .limiters
                    .iter_mut()
                    .zip(used.flows)
                    .zip(before.flows)
                {
                    let bytes = flow.total_bytes.saturating_sub(before.total_bytes);
                    limiter.debit(now, bytes.saturating_mul(DEBITED_MS_MAX) / elapsed_ms);
                }
            }
        }
        self.reports.insert(from, (now, report));
    }

    /// Discards reports that are too old. From the remaining reports, recomputes each tenant's
    /// usage on the other brokers, and how many of those brokers are throttling the tenant.
    pub fn sum_reports(&mut self, now: Mono) {
        self.reports
            .retain(|_, (then, _)| now.saturating_sub(*then) <= REPORT_AGE_MS_MAX);
        for (name, account) in &mut self.accounts {
            let all = self
                .reports
                .values()
                .filter_map(|(_, report)| report.get(name));
            account.elsewhere = all.clone().fold(Usage::default(), sum);
            let dead_letters = all.clone().map(|used| used.dead_letter_bytes);
            account.dead_letter_bytes_elsewhere = dead_letters.fold(0, u64::saturating_add);
            for (index, limiter) in account.limiters.iter_mut().enumerate() {
                let others = all
                    .clone()
                    .filter(|used| used.flows[index].is_throttled)
                    .count();
                limiter.share_with(now, u32::try_from(others).unwrap_or(u32::MAX));
            }
        }
    }

    /// Sums the reports of an exchange, and determines whose usage is now known. `registered` is
    /// the number of other brokers, and `alive` is how many of them were asked for a report.
    pub fn finish_exchange(&mut self, now: Mono, registered: usize, alive: usize) {
        self.sum_reports(now);

        // A broker that starts long before the others must not use up its wait while it is alone.
        if alive > 0 && self.reports.is_empty() {
            return;
        }

        for (name, account) in &mut self.accounts {
            if account.is_usage_known || account.samples.is_empty() {
                continue;
            }

            let reports = self.reports.values();
            let reported = reports.filter(|(_, report)| report.contains_key(name));
            let is_complete = reported.count() >= registered;
            account.incomplete_exchanges += u32::from(!is_complete);
            account.is_usage_known =
                is_complete || account.incomplete_exchanges >= INCOMPLETE_EXCHANGES_MAX;
        }
    }
}

fn sum(mut usage: Usage, used: &Used) -> Usage {
    let [published, read] = used.flows.map(|flow| flow.bytes_per_second);
    usage.stored_bytes = usage.stored_bytes.saturating_add(used.stored_bytes);
    usage.publish_bytes_per_second = usage.publish_bytes_per_second.saturating_add(published);
    usage.read_bytes_per_second = usage.read_bytes_per_second.saturating_add(read);
    usage.connections = usage.connections.saturating_add(used.connections);
    usage.groups = usage.groups.saturating_add(used.groups);
    usage
}
