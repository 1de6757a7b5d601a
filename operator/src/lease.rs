//! Leader election: only the operator that holds the Lease is active.
//!
//! The holder renews the Lease several times per lease duration. If it cannot renew for
//! [`RENEW_SHARE`] thirds of the duration, it stops. Another operator takes the Lease only after
//! seeing it unchanged for the whole duration, measured on its own clock. By then the holder has
//! stopped, regardless of clock skew. Each write is conditional on the version that was read, so
//! two operators cannot both take the Lease.
//!
//! If the Lease is missing or has reverted to an older version, the API server's database may have
//! been restored from a backup. The holder then starts over, because its cached objects and watches
//! are no longer valid.
//!
//! Before the operator is uninstalled, its `release` command removes all finalizers. The command
//! takes the Lease to *hold off* the running operators, that is, to keep them inactive. It never
//! renews the Lease. It does not give the Lease up on exit either, because those operators would
//! become active again.
//!
//! A later installation should not have to wait for that Lease to expire. The command therefore
//! writes the held-off operators' service account into the Lease. An operator with a different
//! account belongs to a later installation, and may take the Lease immediately.

use jiff::Timestamp;
use k8s_openapi::api::authentication::v1::SelfSubjectReview;
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta};
use kube::api::{Api, PostParams};
use std::time::Duration;
use tokio::time::Instant;
use tracing::{debug, info, warn};

/// The number of renewals per lease duration.
const RENEWALS: u32 = 5;
/// If the holder cannot renew the Lease, it stops being the active operator after this many thirds
/// of the lease duration.
pub const RENEW_SHARE: u32 = 2;
/// The timeout for one request to the API server.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// The suffix of the holder name with which the `release` command takes the Lease to keep operators
/// inactive.
const HOLD_OFF_SUFFIX: &str = "-release";
/// The Lease annotation that the `release` command writes. It holds the service account UID of the
/// operators that the command keeps inactive.
const HELD_OFF_ACCOUNT: &str = "pubsub.dev/held-off-account";

/// Returns the holder name with which the `release` command takes the Lease. It differs from the
/// pod's name, so that an operator in the same pod does not mistake the Lease for its own.
pub fn hold_off_identity(pod: &str) -> String {
    format!("{pod}{HOLD_OFF_SUFFIX}")
}

/// What to do about a Lease that was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Decision {
    /// The Lease is free, expired or already ours, so write our name into it.
    Take,
    /// Another process holds the Lease. Check again after this time at the latest.
    Wait(Duration),
}

/// What an operator (the observer) knows when it reads a Lease: its own identity, the time, and how
/// long the Lease has been unchanged.
#[derive(Clone, Copy, Debug)]
struct Observation<'a> {
    me: &'a str,
    /// The observer's service account UID, if the API server reported it.
    account: Option<&'a str>,
    /// How long ago the Lease's current version was first seen.
    unchanged_for: Duration,
    now: Timestamp,
}

fn holds_off(lease: &Lease) -> bool {
    let holder = lease
        .spec
        .as_ref()
        .and_then(|spec| spec.holder_identity.as_deref());
    holder.is_some_and(|holder| holder.ends_with(HOLD_OFF_SUFFIX))
}

/// Decides whether to take a Lease or to wait.
fn decide(lease: &Lease, observation: Observation<'_>) -> Decision {
    let spec = lease.spec.clone().unwrap_or_default();
    let holder = spec.holder_identity.as_deref().unwrap_or_default();
    if holder.is_empty() || holder == observation.me {
        return Decision::Take;
    }
    let seconds = spec
        .lease_duration_seconds
        .and_then(|seconds| u64::try_from(seconds).ok())
        .unwrap_or(0);
    let duration = Duration::from_secs(seconds);
    let mut passed = observation.unchanged_for;
    if holds_off(lease) {
        let held_off = lease
            .metadata
            .annotations
            .as_ref()
            .and_then(|all| all.get(HELD_OFF_ACCOUNT));
        if let (Some(held_off), Some(mine)) = (held_off, observation.account)
            && held_off != mine
        {
            return Decision::Take;
        }
        // The `release` command holds this Lease and never renews it. Measure the elapsed time from
        // the Lease's timestamp, so that a newly started operator need not wait for the full
        // duration. This compares the clocks of two machines, but a skew of a few seconds is
        // harmless here.
        let written = spec
            .renew_time
            .map(|time| observation.now.duration_since(time.0));
        passed = passed.max(
            written
                .and_then(|ago| Duration::try_from(ago).ok())
                .unwrap_or_default(),
        );
    }
    match duration.checked_sub(passed) {
        Some(left) if !left.is_zero() => Decision::Wait(left),
        Some(_) | None => Decision::Take,
    }
}

/// Returns the UID of the account under which this process authenticates to the API server. A
/// service account gets a new UID when it is deleted and recreated. Returns `None` for a human
/// user, who has no UID.
async fn account(client: kube::Client) -> Result<Option<String>, LeaseError> {
    let api: Api<SelfSubjectReview> = Api::all(client);
    let params = PostParams::default();
    let review = SelfSubjectReview::default();
    let asked = tokio::time::timeout(ANSWER_TIMEOUT, api.create(&params, &review)).await;
    let user = asked
        .map_err(|_| LeaseError::Timeout)??
        .status
        .and_then(|status| status.user_info);
    Ok(user.and_then(|user| user.uid).filter(|uid| !uid.is_empty()))
}

/// Why a Lease could not be read or written.
#[derive(Debug, thiserror::Error)]
enum LeaseError {
    #[error(transparent)]
    Api(#[from] kube::Error),
    #[error("no response within {ANSWER_TIMEOUT:?}")]
    Timeout,
}

/// Returns whether the Lease `found` on the API server is missing, or has an older version than the
/// Lease that this operator has `written`.
fn is_older(found: Option<&Lease>, written: &Lease) -> bool {
    let version = |lease: &Lease| {
        lease
            .metadata
            .resource_version
            .as_deref()?
            .parse::<u64>()
            .ok()
    };
    match (found, version(written)) {
        (None, _) => true,
        (Some(found), Some(written)) => version(found).is_some_and(|found| found < written),
        (Some(_), None) => false,
    }
}

fn is_status(error: &LeaseError, code: u16) -> bool {
    matches!(error, LeaseError::Api(kube::Error::Api(status)) if status.code == code)
}

/// One operator's view of the Lease.
pub struct LeaseLock {
    client: kube::Client,
    api: Api<Lease>,
    name: String,
    identity: String,
    duration: Duration,
    /// The last resource version of the Lease that this operator has seen, and when it first saw
    /// that version.
    seen: Option<(String, Instant)>,
    /// The Lease as this operator wrote it, and when that request began.
    held: Option<(Lease, Instant)>,
    /// If this process has taken the Lease to keep running operators inactive, the service account
    /// UID of those operators.
    held_off: Option<String>,
}

impl LeaseLock {
    /// Creates the lock without reading the Lease.
    pub fn new(
        client: kube::Client,
        namespace: &str,
        name: &str,
        identity: &str,
        duration: Duration,
    ) -> Self {
        Self {
            api: Api::namespaced(client.clone(), namespace),
            client,
            name: name.to_owned(),
            identity: identity.to_owned(),
            duration,
            seen: None,
            held: None,
            held_off: None,
        }
    }

    fn interval(&self) -> Duration {
        self.duration / RENEWALS
    }

    /// Waits until this operator holds the Lease. Failed requests to the API server are retried.
    ///
    /// # Cancel safety
    /// Dropping the future may leave the Lease in this operator's name until it expires.
    pub async fn acquire(&mut self) {
        let mut told = None;
        loop {
            let wait = match self.try_acquire().await {
                Ok(Decision::Take) => {
                    info!(lease = %self.name, holder = %self.identity, "lease taken");
                    return;
                }
                Ok(Decision::Wait(left)) => left,
                Err(error) => {
                    let text = error.to_string();
                    if told.as_ref() != Some(&text) {
                        warn!(lease = %self.name, error = %text, "lease could not be read or written");
                        told = Some(text);
                    }
                    self.interval()
                }
            };
            tokio::time::sleep(wait.min(self.interval())).await;
        }
    }

    /// Takes the Lease from its current holder for `duration`. During that time, operators that use
    /// the same service account as this process stay inactive.
    ///
    /// # Errors
    /// Fails if the API server rejects a request or does not respond.
    pub async fn seize(&mut self, duration: Duration) -> anyhow::Result<()> {
        self.duration = duration;
        // Record this process's service account, so that the operators of a later installation,
        // which have a different account, can take the Lease immediately. If the account cannot be
        // determined, those operators just wait for the Lease to expire.
        self.held_off = self.account().await;
        let current = self.read().await?;
        self.write(current.as_ref(), &self.identity.clone(), duration)
            .await?;
        Ok(())
    }

    async fn try_acquire(&mut self) -> Result<Decision, LeaseError> {
        let current = self.read().await?;
        if let Some(lease) = &current {
            let version = lease.metadata.resource_version.clone().unwrap_or_default();
            let since = match &self.seen {
                Some((seen, since)) if *seen == version => *since,
                Some(_) | None => Instant::now(),
            };
            self.seen = Some((version, since));
            let account = if holds_off(lease) {
                self.account().await
            } else {
                None
            };
            let observation = Observation {
                me: &self.identity,
                account: account.as_deref(),
                unchanged_for: since.elapsed(),
                now: Timestamp::now(),
            };
            let decision = decide(lease, observation);
            if decision != Decision::Take {
                return Ok(decision);
            }
        }
        match self
            .write(current.as_ref(), &self.identity.clone(), self.duration)
            .await
        {
            Ok(()) => Ok(Decision::Take),
            // Another operator took the Lease first.
            Err(error) if is_status(&error, 409) => Ok(Decision::Wait(self.interval())),
            Err(error) => Err(error),
        }
    }

    async fn account(&self) -> Option<String> {
        account(self.client.clone()).await.unwrap_or_else(|error| {
            debug!(%error, "the API server did not report this service account's name");
            None
        })
    }

    async fn read(&self) -> Result<Option<Lease>, LeaseError> {
        let read = tokio::time::timeout(ANSWER_TIMEOUT, self.api.get_opt(&self.name));
        Ok(read.await.map_err(|_| LeaseError::Timeout)??)
    }

    /// Writes the Lease conditionally on the version that was read, and remembers the result.
    async fn write(
        &mut self,
        current: Option<&Lease>,
        holder: &str,
        duration: Duration,
    ) -> Result<(), LeaseError> {
        let began = Instant::now();
        let old = current
            .and_then(|lease| lease.spec.clone())
            .unwrap_or_default();
        let now = MicroTime(Timestamp::now());
        let same = old.holder_identity.as_deref() == Some(holder);
        let transitions = old.lease_transitions.unwrap_or(0);
        let spec = LeaseSpec {
            holder_identity: Some(holder.to_owned()),
            lease_duration_seconds: i32::try_from(duration.as_secs().max(1)).ok(),
            acquire_time: if same {
                old.acquire_time.clone()
            } else {
                Some(now.clone())
            },
            renew_time: Some(now),
            lease_transitions: Some(if same {
                transitions
            } else {
                transitions.saturating_add(1)
            }),
            ..old
        };
        let mut metadata = current.map_or_else(
            || ObjectMeta {
                name: Some(self.name.clone()),
                ..ObjectMeta::default()
            },
            |lease| ObjectMeta {
                managed_fields: None,
                ..lease.metadata.clone()
            },
        );
        let annotations = metadata.annotations.get_or_insert_default();
        // Remove the annotation that an earlier holder may have left. It names the operators that
        // the earlier holder kept inactive, and does not apply to the new holder.
        annotations.remove(HELD_OFF_ACCOUNT);
        annotations.extend(
            self.held_off
                .clone()
                .map(|account| (HELD_OFF_ACCOUNT.to_owned(), account)),
        );
        let lease = Lease {
            metadata,
            spec: Some(spec),
        };
        let params = PostParams::default();
        let sent = async {
            match current {
                None => self.api.create(&params, &lease).await,
                Some(_) => self.api.replace(&self.name, &params, &lease).await,
            }
        };
        let written = tokio::time::timeout(ANSWER_TIMEOUT, sent)
            .await
            .map_err(|_| LeaseError::Timeout)??;
        self.held = Some((written, began));
        Ok(())
    }

    /// Renews the Lease until it is lost, and returns the reason.
    ///
    /// # Cancel safety
    /// Dropping the future stops the renewals, so the Lease expires.
    pub async fn keep(&mut self) -> String {
        loop {
            tokio::time::sleep(self.interval()).await;
            let Some((lease, renewed)) = self.held.clone() else {
                return "it was never held".to_owned();
            };
            let until = renewed + self.duration * RENEW_SHARE / 3;
            let renewal = tokio::time::timeout_at(until, self.renew(lease)).await;
            match renewal {
                Ok(Ok(())) => {}
                Ok(Err(Some(lost))) => return self.lost(lost),
                Ok(Err(None)) if Instant::now() < until => {}
                Ok(Err(None)) | Err(_) => {
                    return self.lost("it could not be renewed in time".to_owned());
                }
            }
        }
    }

    fn lost(&mut self, why: String) -> String {
        self.held = None;
        self.seen = None;
        why
    }

    /// Renews the Lease once. Returns `Err(Some(reason))` if the Lease is lost, because it has
    /// another holder or was deleted or reverted. Returns `Err(None)` if a request failed and the
    /// Lease's state is unknown.
    async fn renew(&mut self, lease: Lease) -> Result<(), Option<String>> {
        let identity = self.identity.clone();
        let error = match self.write(Some(&lease), &identity, self.duration).await {
            Ok(()) => return Ok(()),
            Err(error) => error,
        };
        debug!(%error, "lease was not renewed");
        if !is_status(&error, 409) && !is_status(&error, 404) {
            return Err(None);
        }
        // The write failed because the Lease has changed or is missing. Read it again to find out
        // whether another process has taken the Lease or has only modified it.
        let current = self.read().await.map_err(|_| None)?;
        let holder = current
            .as_ref()
            .and_then(|lease| lease.spec.as_ref()?.holder_identity.clone());
        match holder {
            Some(holder) if holder != identity => Err(Some(format!("{holder} holds it"))),
            Some(_) | None => {
                self.write(current.as_ref(), &identity, self.duration)
                    .await
                    .map_err(|_| None)?;
                if is_older(current.as_ref(), &lease) {
                    return Err(Some(
                        "it was deleted or reverted, for example by a restore of a backup"
                            .to_owned(),
                    ));
                }
                Ok(())
            }
        }
    }

    /// Releases the Lease, so that another operator need not wait for it to expire. A failure is
    /// harmless, because the Lease then expires.
    pub async fn release(&mut self) {
        let Some((lease, _)) = self.held.take() else {
            return;
        };
        match self.write(Some(&lease), "", Duration::from_secs(1)).await {
            Ok(()) => info!(lease = %self.name, "lease released"),
            Err(error) => {
                warn!(lease = %self.name, %error, "lease was not released and will expire")
            }
        }
        self.held = None;
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::fixtures::{refusal, scripted_api_server};
    use axum::http::{Method, StatusCode};

    fn held_by(holder: &str, seconds: i32) -> Lease {
        let spec = LeaseSpec {
            holder_identity: Some(holder.to_owned()),
            lease_duration_seconds: Some(seconds),
            renew_time: Some(MicroTime(at(1_000))),
            ..LeaseSpec::default()
        };
        Lease {
            metadata: ObjectMeta::default(),
            spec: Some(spec),
        }
    }

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    #[test]
    fn a_lease_is_taken_only_when_it_is_free_ours_or_was_not_renewed_for_its_duration() {
        let seconds = Duration::from_secs;
        let cases = [
            (Lease::default(), 0, Decision::Take),
            (held_by("", 15), 0, Decision::Take),
            (held_by("me", 15), 0, Decision::Take),
            (held_by("other", 15), 0, Decision::Wait(seconds(15))),
            (held_by("other", 15), 14, Decision::Wait(seconds(1))),
            (held_by("other", 15), 15, Decision::Take),
            (held_by("other", 15), 99, Decision::Take),
            (held_by("other", -1), 0, Decision::Take),
        ];
        for (lease, unchanged_for, decision) in cases {
            // By the observer's clock (`now`), the Lease was renewed long ago. `decide` must ignore
            // the Lease's renewal time, because the holder's clock may be far behind.
            let observation = Observation {
                me: "me",
                account: None,
                unchanged_for: seconds(unchanged_for),
                now: at(9_000),
            };
            assert_eq!(
                decide(&lease, observation),
                decision,
                "{lease:?} {unchanged_for} s"
            );
        }
    }

    #[test]
    fn an_operator_is_held_off_until_the_time_that_was_written_or_if_it_came_with_a_later_installation()
     {
        let seconds = Duration::from_secs;
        let of = |account: Option<&str>| {
            let mut lease = held_by(&hold_off_identity("job"), 120);
            lease.metadata.annotations =
                account.map(|account| [(HELD_OFF_ACCOUNT.to_owned(), account.to_owned())].into());
            lease
        };
        let cases = [
            // The observer has the service account that the Lease names, so it is the operator that
            // is being uninstalled.
            (
                of(Some("old")),
                Some("old"),
                1_010,
                Decision::Wait(seconds(110)),
            ),
            (of(Some("old")), Some("old"), 1_120, Decision::Take),
            (of(Some("old")), Some("new"), 1_010, Decision::Take),
            // The observer's account or the account in the Lease is unknown. The observer must
            // wait, because it may be the operator that is being uninstalled.
            (of(Some("old")), None, 1_010, Decision::Wait(seconds(110))),
            (of(None), Some("new"), 1_010, Decision::Wait(seconds(110))),
            // The observer's clock is behind the time at which the Lease was written.
            (of(None), None, 900, Decision::Wait(seconds(120))),
        ];
        for (lease, account, second, decision) in cases {
            let observation = Observation {
                me: "me",
                account,
                unchanged_for: Duration::ZERO,
                now: at(second),
            };
            assert_eq!(
                decide(&lease, observation),
                decision,
                "{account:?} {second} s"
            );
        }
    }

    #[tokio::test]
    async fn a_holder_begins_anew_once_the_lease_is_older_than_it_was_or_gone() {
        let mine = |version: u64| {
            let mut lease = held_by("me", 15);
            lease.metadata.name = Some("l".to_owned());
            lease.metadata.resource_version = Some(version.to_string());
            lease
        };
        for (found, is_lost) in [(None, true), (Some(mine(7)), true), (Some(mine(11)), false)] {
            let there = found.clone();
            let client = scripted_api_server(move |method, _, body| {
                let written = serde_json::from_str::<Lease>(&body).unwrap_or_default();
                let version = |lease: &Lease| lease.metadata.resource_version.clone();
                match &there {
                    Some(lease) if method == Method::GET => {
                        (StatusCode::OK, serde_json::to_string(lease).unwrap())
                    }
                    Some(lease) if version(lease) != version(&written) => refusal(409),
                    None if method != Method::POST => refusal(404),
                    Some(_) | None => (StatusCode::OK, body),
                }
            })
            .await;
            let mut lock = LeaseLock::new(client, "n", "l", "me", Duration::from_secs(15));
            let renewed = lock.renew(mine(10)).await;
            assert_eq!(
                renewed.is_err_and(|why| why.is_some()),
                is_lost,
                "{found:?}"
            );
        }
    }

    #[test]
    fn a_holder_stops_before_another_may_begin() {
        let duration = Duration::from_secs(15);
        let stopped = duration * RENEW_SHARE / 3;
        assert!(
            stopped + ANSWER_TIMEOUT <= duration,
            "time is left for what is under way to end"
        );
        assert!(
            duration / RENEWALS * 2 < stopped,
            "one renewal that fails is made good by the next"
        );
    }
}
