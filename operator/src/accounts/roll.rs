//! Tracks the existing service accounts from watch events, and builds the account lists that
//! brokers get.
//!
//! Each namespace's list has a time, `complete_before_ms`. Brokers reject a token that was issued
//! before that time if its account is not listed. The time advances only after an account is
//! deleted or all accounts are listed again. The lists therefore stay the same while nothing
//! happens.

use pubsub_core::access::accounts::{AccountKeys, ServiceAccounts};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

/// A safety margin for `complete_before_ms`, in milliseconds. A list of service accounts is known
/// to be complete up to that time. The margin allows for delayed watch events, and for clock skew
/// between the operator and the API server.
const MARGIN_MS: i64 = 10_000;

/// The accounts of one namespace.
#[derive(Clone, Debug, Default)]
struct Namespace {
    uids: BTreeSet<String>,
    /// When an account was last deleted, in milliseconds since the Unix epoch.
    deleted_ms: i64,
}

/// The Kubernetes service accounts that one watch has reported. A watch covers either one namespace
/// or all namespaces.
#[derive(Clone, Debug, Default)]
pub(super) struct Roll {
    /// The namespace that the watch covers, or `None` for all namespaces.
    scope: Option<String>,
    namespaces: BTreeMap<String, Namespace>,
    /// The accounts received so far from a paginated list request that is still in progress.
    listing: BTreeMap<String, Namespace>,
    /// When the last full listing of the accounts finished, in milliseconds since the Unix epoch.
    /// The watch may have missed deletions that happened before this time.
    listed_ms: Option<i64>,
}

impl Roll {
    pub(super) fn new(scope: Option<String>) -> Self {
        Self {
            scope,
            ..Self::default()
        }
    }

    pub(super) fn begin_list(&mut self) {
        self.listing.clear();
    }

    pub(super) fn listed(&mut self, namespace: String, uid: String) {
        self.listing.entry(namespace).or_default().uids.insert(uid);
    }

    pub(super) fn end_list(&mut self, now_ms: i64) {
        // Keep an empty account list for each namespace that no longer exists, so that brokers
        // reject the tokens of its former accounts.
        for name in self.namespaces.keys().chain(&self.scope) {
            self.listing.entry(name.clone()).or_default();
        }
        self.namespaces = std::mem::take(&mut self.listing);
        self.listed_ms = Some(now_ms);
    }

    pub(super) fn created(&mut self, namespace: String, uid: String) {
        self.namespaces
            .entry(namespace)
            .or_default()
            .uids
            .insert(uid);
    }

    pub(super) fn deleted(&mut self, namespace: String, uid: &str, now_ms: i64) {
        let namespace = self.namespaces.entry(namespace).or_default();
        namespace.uids.remove(uid);
        namespace.deleted_ms = now_ms;
    }

    /// Updates `lists`, the service account lists to send to the brokers, for the namespaces that
    /// this watch covers. Does nothing until the first full listing of the accounts from Kubernetes
    /// has finished.
    pub(super) fn update(&self, lists: &mut BTreeMap<String, ServiceAccounts>, now_ms: i64) {
        let Some(listed_ms) = self.listed_ms else {
            return;
        };
        for name in self.namespaces.keys() {
            lists.entry(name.clone()).or_default();
        }
        let gone = Namespace::default();
        for (name, list) in lists {
            if self.scope.as_ref().is_some_and(|scope| scope != name) {
                continue;
            }
            let namespace = self.namespaces.get(name).unwrap_or(&gone);
            list.uids.clone_from(&namespace.uids);
            list.complete_before_ms =
                (listed_ms.max(namespace.deleted_ms) + MARGIN_MS).min(now_ms - MARGIN_MS);
        }
    }

    /// Forgets each namespace that has no accounts left and is missing from `sent`, the account
    /// lists that were sent to the brokers. A namespace is missing there if it did not fit within
    /// the size limit.
    pub(super) fn prune(&mut self, sent: &BTreeMap<String, ServiceAccounts>) {
        self.namespaces
            .retain(|name, namespace| !namespace.uids.is_empty() || sent.contains_key(name));
    }
}

/// Returns the size of `document` as JSON, in bytes.
pub(super) fn size(document: &AccountKeys) -> usize {
    json!(document).to_string().len()
}

/// Removes namespaces until the document fits into `bytes_max`. First removes those for which
/// `matters` is false, and then the others, in each case starting with the largest. Returns the
/// removed namespaces for which `matters` is true.
pub(super) fn trim(
    document: &mut AccountKeys,
    bytes_max: usize,
    matters: impl Fn(&str) -> bool,
) -> Vec<String> {
    let mut excess = size(document).saturating_sub(bytes_max);
    let lists = document.namespaces.iter();
    let mut order: Vec<_> = lists
        .map(|(name, list)| {
            (
                !matters(name),
                name.len() + json!(list).to_string().len(),
                name.clone(),
            )
        })
        .collect();
    order.sort();
    let mut missed = Vec::new();
    while excess > 0
        && let Some((is_dispensable, bytes, name)) = order.pop()
    {
        excess = excess.saturating_sub(bytes);
        document.namespaces.remove(&name);
        missed.extend((!is_dispensable).then_some(name));
    }
    missed
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: i64 = 1_800_000_000_000;

    fn listed(scope: Option<&str>, accounts: &[(&str, &str)]) -> Roll {
        let mut roll = Roll::new(scope.map(str::to_owned));
        for (namespace, uid) in accounts {
            roll.listed((*namespace).to_owned(), (*uid).to_owned());
        }
        roll.end_list(START);
        roll
    }

    fn lists(roll: &Roll, now_ms: i64) -> BTreeMap<String, ServiceAccounts> {
        let mut lists = BTreeMap::new();
        roll.update(&mut lists, now_ms);
        lists
    }

    #[test]
    fn an_account_that_lived_for_a_moment_is_revoked_and_then_the_list_stays_the_same() {
        let mut roll = listed(None, &[("shop", "a")]);
        let moment = START + 3_600_000;
        roll.created("shop".to_owned(), "b".to_owned());
        roll.deleted("shop".to_owned(), "b", moment);
        assert!(
            lists(&roll, moment)["shop"].complete_before_ms < moment,
            "newer accounts may be unknown"
        );
        let settled = lists(&roll, moment + 2 * MARGIN_MS);
        assert!(settled["shop"].complete_before_ms > moment);
        assert_eq!(settled["shop"].uids, ["a".to_owned()].into());
        assert_eq!(lists(&roll, moment + 3_600_000), settled);
    }

    #[test]
    fn a_namespace_that_was_deleted_unnoticed_is_emptied_only_by_a_complete_list_that_covers_it() {
        let before = lists(&listed(None, &[("gone", "a"), ("shop", "b")]), START);
        let emptied = |roll: Roll| {
            let mut lists = before.clone();
            roll.update(&mut lists, START);
            lists["gone"].uids.is_empty()
        };
        assert!(emptied(listed(None, &[("shop", "b")])) && emptied(listed(Some("gone"), &[])));
        assert!(!emptied(Roll::new(None)) && !emptied(listed(Some("shop"), &[("shop", "b")])));
    }

    #[test]
    fn too_many_accounts_cost_the_namespaces_that_do_not_matter_first() {
        let mut roll = listed(None, &[]);
        for account in 0..100_000 {
            roll.created(
                format!("team-{}", account % 1_000),
                format!("{account:036}"),
            );
        }
        let mut document = AccountKeys::default();
        document.namespaces = lists(&roll, START);
        assert_eq!(
            trim(&mut document, 64 << 10, |name| name == "team-999"),
            [""; 0]
        );
        assert!(size(&document) <= 64 << 10 && document.namespaces.len() > 10);
        assert!(document.namespaces.contains_key("team-999"));
        assert_eq!(
            trim(&mut document, 1_000, |name| name == "team-999"),
            ["team-999"]
        );
    }
}
