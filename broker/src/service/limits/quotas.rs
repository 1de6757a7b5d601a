//! Enforces tenants' quotas on the requests of all protocols. The rules are in
//! [`pubsub_core::quota`].
//!
//! Stored bytes count against the topic's tenant. Publish and read rates count against the caller's
//! tenant, or against the topic's tenant if the caller has no tenant. If the cluster has no
//! tenants, every function in this module returns after a single check of the cluster metadata.

mod scans;
pub(crate) mod usage;

use crate::auth::{EndUser, Principal};
use crate::cluster::broker::Inner;
use crate::metrics::Metrics;
use crate::net::connection::{Connection, Loan};
use crate::service::context::Context;
use crate::service::error::{ServiceError, ServiceResult};
use crate::service::limits::holdings::{Claim, Holder, Holdings};
use crate::service::topics::Topic;
use pubsub_core::Mono;
use pubsub_core::control::image::Image;
use pubsub_core::ids::GroupId;
use pubsub_core::limits::INBOX_MAX;
use pubsub_core::pool::Pool;
use pubsub_core::quota::{EXCHANGE_MS, Exceeded, Ledger, Quota, Rate};
use pubsub_core::wire::error::ProblemCode;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Maximum `Retry-After` of a read, in milliseconds. It is short enough that a group member does
/// not lose its session while it waits.
const READ_RETRY_MS_MAX: u64 = pubsub_core::limits::GROUP_SESSION_MS / 3;
/// The size of one read response is limited to the tenant's per-second read quota divided by this
/// number. Otherwise one large response could far exceed the quota, and the next read would be
/// throttled for a long time.
const RESPONSES_PER_SECOND: u64 = 4;

/// The state of quotas on this broker.
pub(crate) struct Quotas {
    images: watch::Receiver<Option<Arc<Image>>>,
    metrics: Arc<Metrics>,
    stopping: CancellationToken,
    started: Instant,
    scans: scans::Scans,
    state: Mutex<State>,
    /// The administrative changes that wait for the controller. On the controller, these include
    /// the changes that other brokers have forwarded.
    changes: Holdings,
}

#[derive(Default)]
struct State {
    ledger: Ledger,
    /// One reference-counted token per tenant. Each connection of the tenant holds a clone, so the
    /// reference count shows how many connections the tenant has.
    connections: BTreeMap<String, Arc<()>>,
    /// The same for each end user.
    end_users: BTreeMap<Arc<str>, Arc<()>>,
}

/// A view of the quota state at the time `now`, together with the cluster metadata that defines the
/// tenants.
struct Accounts<'a> {
    ledger: &'a mut Ledger,
    connections: &'a mut BTreeMap<String, Arc<()>>,
    end_users: &'a mut BTreeMap<Arc<str>, Arc<()>>,
    image: &'a Image,
    now: Mono,
}

/// Determines which tenant's rate quotas a caller's requests count against.
enum Payer {
    Nobody,
    Tenant(Arc<str>),
    TenantOfTopic,
}

impl Payer {
    fn of(cx: &Context) -> Self {
        match cx.principal.is_administrator() {
            true => Self::Nobody,
            false => cx
                .principal
                .tenant()
                .map_or(Self::TenantOfTopic, Self::Tenant),
        }
    }

    fn name<'a>(&'a self, image: &'a Image, topic: Option<&str>) -> Option<&'a str> {
        match self {
            Self::Nobody => None,
            Self::Tenant(name) => Some(name),
            Self::TenantOfTopic => image.tenant_of(topic?).map(|(name, _)| name),
        }
    }
}

impl<'a> Accounts<'a> {
    fn tenant_of_group(&self, group: &GroupId) -> Option<&'a str> {
        self.image.tenants.of(group.as_str()).map(|(name, _)| name)
    }

    /// Checks the rate quota of each tenant that is charged for these topics. Returns the exceeded
    /// quota that requires the longest wait, or `None` if no quota is exceeded.
    fn longest_wait<'t>(
        &mut self,
        payer: &Payer,
        topics: impl Iterator<Item = &'t str>,
        rate: Rate,
    ) -> Option<Exceeded> {
        let names = topics
            .map(Some)
            .chain([None])
            .filter_map(|topic| payer.name(self.image, topic));
        let exceeded = names.filter_map(|name| self.ledger.check_rate(self.now, name, rate).err());
        exceeded.max_by_key(|exceeded| exceeded.wait_ms)
    }

    fn charge(&mut self, payer: &Payer, topic: &str, rate: Rate, bytes: usize) {
        if let Some(name) = payer.name(self.image, Some(topic)) {
            self.ledger.charge(
                self.now,
                name,
                rate,
                u64::try_from(bytes).unwrap_or(u64::MAX),
            );
        }
    }

    fn check_storage(&self, cx: &Context, topic: &str) -> Result<(), Exceeded> {
        // The system principal is exempt from the storage quota. It writes delayed records that are
        // due, dead letters and transaction markers. All of these follow from writes that were
        // already admitted, so they must not be blocked.
        let tenant = self
            .image
            .tenant_of(topic)
            .filter(|_| !matches!(cx.principal, Principal::System));
        tenant.map_or(Ok(()), |(name, _)| self.ledger.check_storage(name, topic))
    }

    fn admit_end_user(
        &mut self,
        tenant: &str,
        user: &EndUser,
        connection: &Connection,
    ) -> ServiceResult<Arc<Loan>> {
        let of_tenant = self.connections.entry(tenant.to_owned()).or_default();
        if let Some(loan) = connection.loan_of(of_tenant) {
            return Ok(loan);
        }

        // Brokers do not report end users to each other, so assume as many connections on each.
        let of_user = self.end_users.entry(Arc::clone(user.name())).or_default();
        let brokers = u64::try_from(self.image.brokers.len()).expect("lengths fit 64 bits");
        let own = holders(of_user) * brokers;
        let open = holders(of_tenant);
        if let Err(exceeded) = self.ledger.check_end_user_connection(tenant, open, own) {
            self.ledger.count_throttled(&exceeded);
            let detail = "this token's subject has reached its share of the tenant's quota \
                connections; close some streams, or retry later";
            let error = ServiceError::new(ProblemCode::RateLimited, detail);
            return Err(error.retry_after_ms(EXCHANGE_MS));
        }
        Ok(connection.start_loan(of_tenant, of_user))
    }

    fn refuse(&mut self, exceeded: &Exceeded) -> ServiceError {
        self.ledger.count_throttled(exceeded);
        let limited = |advice, ms| {
            ServiceError::new(ProblemCode::RateLimited, format!("{exceeded}; {advice}"))
                .retry_after_ms(ms)
        };
        match exceeded.quota {
            Quota::Rate(Rate::Publish) => {
                limited("nothing was written; slow down", exceeded.wait_ms)
            }
            Quota::Rate(Rate::Read) => {
                limited("slow down", exceeded.wait_ms.min(READ_RETRY_MS_MAX))
            }
            Quota::Connections => limited("close some of its connections", EXCHANGE_MS),
            Quota::StoredBytes | Quota::Partitions | Quota::Groups => {
                let advice =
                    "delete records or topics, shorten their retention, or have the quota raised";
                let detail = format!("{exceeded}; nothing was written; {advice}");
                ServiceError::new(ProblemCode::QuotaExceeded, detail)
            }
        }
    }
}

impl Quotas {
    pub(in crate::service) fn new(broker: &Inner) -> Self {
        Self {
            images: broker.control.images.clone(),
            metrics: Arc::clone(&broker.metrics),
            stopping: broker.stopping.clone(),
            started: broker.started,
            scans: scans::Scans::default(),
            state: Mutex::default(),
            changes: Holdings::new(INBOX_MAX),
        }
    }

    fn image(&self) -> Option<Arc<Image>> {
        self.images.borrow().clone()
    }

    pub(crate) fn has_tenants(&self) -> bool {
        self.images
            .borrow()
            .as_ref()
            .is_some_and(|image| !image.tenants.is_empty())
    }

    /// Runs `act` on the quota state, configured with the tenants of the newest cluster metadata.
    /// Returns `None` if this broker has no metadata yet.
    fn with_accounts<T>(&self, act: impl FnOnce(&mut Accounts<'_>) -> T) -> Option<T> {
        let state = self.state.lock();
        let mut state = state.unwrap_or_else(PoisonError::into_inner);
        let State {
            ledger,
            connections,
            end_users,
        } = &mut *state;
        // Read the metadata and the clock while holding the lock, so that the ledger never sees an
        // older value after a newer one.
        let image = self.image()?;
        let now = u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX);
        ledger.configure(now, &image.tenants);
        Some(act(&mut Accounts {
            ledger,
            connections,
            end_users,
            image: &image,
            now,
        }))
    }

    /// Like [`Self::with_accounts`], but `act` also receives the `Payer`, which determines the
    /// tenant to charge for the caller's requests. Returns `None` if the cluster has no tenants.
    fn with_payer<T>(
        &self,
        cx: &Context,
        act: impl FnOnce(&mut Accounts<'_>, &Payer) -> T,
    ) -> Option<T> {
        let payer = self.has_tenants().then(|| Payer::of(cx))?;
        self.with_accounts(|accounts| act(accounts, &payer))
    }

    /// Returns the tenant that is charged when the caller uses `topic`, if any.
    pub(crate) fn charged_tenant(&self, cx: &Context, topic: &str) -> Option<String> {
        self.with_payer(cx, |accounts, payer| {
            payer.name(accounts.image, Some(topic)).map(str::to_owned)
        })?
    }

    /// Returns a tenant's quota on the shared pools, if it has one.
    pub(crate) fn pool_percent(&self, tenant: &str) -> Option<u64> {
        let image = self.image()?;
        image.tenants.get(tenant)?.quotas.pool_percent
    }

    /// Counts administrative changes as waiting for the controller, until the claim is dropped.
    ///
    /// # Errors
    /// 503 if they exceed the share of the caller's tenant.
    pub(in crate::service) fn admit_changes(
        &self,
        cx: &Context,
        count: usize,
    ) -> ServiceResult<Claim> {
        let image = self.image();
        let holder = image.and_then(|image| Holder::of(&cx.principal, &image));
        let changes = &self.changes;

        let mut claim = changes.claim(holder.as_ref());
        if claim.try_resize(changes.total(), count) {
            return Ok(claim);
        }

        let detail = "the tenant has more changes waiting for the controller than its quota \
            pool_percent allows; nothing was changed; send fewer changes at a time";
        Err(ServiceError::new(ProblemCode::Overloaded, detail).retry_after_ms(1_000))
    }

    /// Sets the metrics of the changes that wait for the controller.
    pub(in crate::service) fn show_waiting_changes(&self) {
        let pools = &self.metrics.pools;
        pools.set(Pool::AdminChanges, self.changes.total(), INBOX_MAX);
    }

    /// Checks a whole publish request against the quotas, and counts its bytes against the publish
    /// rate quota. To check a request before its body is read, pass 0 as `bytes`.
    ///
    /// # Errors
    /// Fails with 507 if the storage quota is exceeded, and with 429 if the publish rate quota is
    /// exceeded. If the cluster has tenants, also fails with 401 or 403 if the caller may not
    /// publish to the topic. No bytes are counted on error.
    pub(crate) fn admit_publish(
        &self,
        cx: &Context,
        topic: &str,
        bytes: usize,
    ) -> ServiceResult<()> {
        if self.has_tenants() {
            // Check authorization before charging the bytes. Otherwise an unauthorized caller could
            // use up a tenant's publish rate quota.
            cx.may_publish(topic)?;
        }
        let admitted = self.with_payer(cx, |accounts, payer| {
            let full = accounts.check_storage(cx, topic).err();
            if let Some(exceeded) =
                full.or_else(|| accounts.longest_wait(payer, [topic].into_iter(), Rate::Publish))
            {
                return Err(accounts.refuse(&exceeded));
            }
            accounts.charge(payer, topic, Rate::Publish, bytes);
            Ok(())
        });
        admitted.unwrap_or(Ok(()))
    }

    /// Checks a write against the storage quota, but not the rate quota. This suits Kafka
    /// producers, which are throttled instead of rejected when they exceed their rate quota.
    ///
    /// # Errors
    /// 507 if the storage quota is exceeded.
    pub(in crate::service) fn admit_storage(
        &self,
        cx: &Context,
        topic: &Topic,
    ) -> ServiceResult<()> {
        let admitted = self.with_payer(cx, |accounts, _| {
            accounts
                .check_storage(cx, topic.name.as_str())
                .map_err(|exceeded| accounts.refuse(&exceeded))
        });
        admitted.unwrap_or(Ok(()))
    }

    /// Returns the exceeded quota that blocks writing a group's dead letters to a topic, if any.
    pub(crate) fn dead_letter_limit(&self, topic: &str, group: &GroupId) -> Option<Exceeded> {
        self.with_accounts(|accounts| {
            let (tenant, _) = accounts.image.tenant_of(topic)?;
            let writer = accounts.tenant_of_group(group);
            accounts.ledger.check_dead_letter(tenant, writer).err()
        })?
    }

    /// Returns whether a group's dead letters must wait until this broker knows the usage of the
    /// tenant that owns `topic`.
    pub(crate) fn dead_letters_await_usage(&self, topic: &str, group: &GroupId) -> bool {
        let awaits = self.with_accounts(|accounts| {
            let writer = accounts.tenant_of_group(group);
            let owner = accounts.image.tenant_of(topic);
            owner.is_some_and(|(tenant, _)| accounts.ledger.awaits_usage(tenant, writer))
        });
        awaits.unwrap_or(false)
    }

    /// Counts a batch of a group's dead letters that is about to be written to a topic.
    pub(crate) fn charge_dead_letters(&self, topic: &Topic, group: &GroupId, bytes: usize) {
        let replicas = u64::from(topic.entry.config.replication_factor);
        let stored = u64::try_from(bytes).map_or(u64::MAX, |bytes| bytes * replicas);
        self.with_accounts(|accounts| {
            if let Some((tenant, _)) = accounts.image.tenant_of(topic.name.as_str()) {
                let writer = accounts.tenant_of_group(group);
                accounts.ledger.charge_dead_letters(tenant, writer, stored);
            }
        });
    }

    /// Counts bytes that an authorized caller has published to a topic or read from it.
    pub(crate) fn charge(&self, cx: &Context, topic: &str, rate: Rate, bytes: usize) {
        if bytes > 0 {
            self.charge_scan(cx, bytes);
            self.with_payer(cx, |accounts, payer| {
                accounts.charge(payer, topic, rate, bytes)
            });
        }
    }

    /// Checks whether the caller must be throttled after using these topics. If so, returns the
    /// exceeded rate quota, and counts the request as throttled in the metrics.
    pub(crate) fn throttle<'t>(
        &self,
        cx: &Context,
        topics: impl Iterator<Item = &'t str>,
        rate: Rate,
    ) -> Option<Exceeded> {
        self.with_payer(cx, |accounts, payer| {
            accounts
                .longest_wait(payer, topics, rate)
                .inspect(|exceeded| accounts.ledger.count_throttled(exceeded))
        })?
    }

    /// Waits until the time `until`. Returns early if the quota is raised so that it is no longer
    /// exceeded, or if this broker stops.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub(crate) async fn wait_out(&self, exceeded: &Exceeded, until: Instant) {
        let Quota::Rate(rate) = exceeded.quota else {
            return;
        };
        let is_exceeded = || {
            self.with_accounts(|accounts| {
                accounts
                    .ledger
                    .check_rate(accounts.now, &exceeded.tenant, rate)
                    .is_err()
            })
        };
        while Instant::now() < until && !self.stopping.is_cancelled() && is_exceeded() == Some(true)
        {
            tokio::time::sleep_until(
                until.min(Instant::now() + Duration::from_millis(EXCHANGE_MS / 2)),
            )
            .await;
        }
    }

    /// Checks an authorized read against the read rate quota. If the quota is exceeded, waits until
    /// the read is allowed. Returns the approximate size limit of the response, in bytes.
    ///
    /// # Errors
    /// Fails immediately with 429 if the wait would last beyond the deadline `until`.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub(in crate::service) async fn admit_read(
        &self,
        cx: &Context,
        topics: &[Topic],
        until: Instant,
    ) -> ServiceResult<usize> {
        let names = || topics.iter().map(|topic| topic.name.as_str());
        let admitted = self.with_payer(cx, |accounts, payer| {
            let tenants = names().filter_map(|topic| payer.name(accounts.image, Some(topic)));
            let limit = tenants
                .filter_map(|name| accounts.ledger.limit(name, Quota::Rate(Rate::Read)))
                .min();
            let left = until.saturating_duration_since(Instant::now());
            match accounts.longest_wait(payer, names(), Rate::Read) {
                Some(exceeded) if Duration::from_millis(exceeded.wait_ms) > left => {
                    Err(accounts.refuse(&exceeded))
                }
                exceeded => Ok((
                    limit,
                    exceeded.inspect(|exceeded| accounts.ledger.count_throttled(exceeded)),
                )),
            }
        });
        let (limit, exceeded) = admitted.unwrap_or(Ok((None, None)))?;
        if let Some(exceeded) = exceeded {
            Box::pin(self.wait_out(
                &exceeded,
                Instant::now() + Duration::from_millis(exceeded.wait_ms),
            ))
            .await;
        }
        Ok(limit
            .and_then(|limit| usize::try_from(limit.div_ceil(RESPONSES_PER_SECOND)).ok())
            .unwrap_or(usize::MAX))
    }

    /// Counts the caller's connection against its tenant until the connection closes, or for an end
    /// user until the request ends.
    ///
    /// # Errors
    /// 429 if the connection is not counted yet and the tenant has reached its connection limit.
    pub(crate) fn admit_connection(&self, cx: &Context) -> ServiceResult<()> {
        let admitted = self.with_payer(cx, |accounts, payer| {
            let (Payer::Tenant(name), Some(connection)) = (payer, &cx.connection) else {
                return Ok(());
            };
            let token = accounts.connections.get(&**name);
            if token.is_some_and(|token| connection.holds(token)) {
                return Ok(());
            }
            if let Some(user) = cx.principal.end_user() {
                user.keep(accounts.admit_end_user(name, user, connection)?);
                return Ok(());
            }

            let open = token.map_or(0, holders);
            accounts
                .ledger
                .check_connection(name, open)
                .map_err(|exceeded| accounts.refuse(&exceeded))?;
            connection.hold(accounts.connections.entry(name.to_string()).or_default());
            Ok(())
        });
        admitted.unwrap_or(Ok(()))
    }
}

/// Returns the number of connections that a tenant has. Each connection holds one clone of `token`,
/// and the quota state holds the original.
fn holders(token: &Arc<()>) -> u64 {
    u64::try_from(Arc::strong_count(token) - 1).unwrap_or(u64::MAX)
}
