//! The rules that decide whether the token of a Kubernetes service account is accepted or revoked.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum size of [`AccountKeys`] as JSON, which is enough for about 12,000 accounts. The size
/// is limited because every broker stores the whole value again with each metadata change.
pub const ACCOUNT_KEYS_BYTES_MAX: usize = 512 << 10;
/// The audiences that a pod's default token has in most Kubernetes clusters. They are names of the
/// Kubernetes API server.
const USUAL_AUDIENCES: [&str; 2] = [
    "https://kubernetes.default.svc",
    "https://kubernetes.default.svc.cluster.local",
];

/// The information about service accounts that the Kubernetes operator sends to the brokers, as the
/// body of `PUT /admin/account-keys`.
///
/// The cluster metadata holds this value as untyped JSON, which older brokers store unchanged. The
/// value can therefore be used at any feature level of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct AccountKeys {
    /// The public keys that verify service account tokens, as the JSON Web Keys (RFC 7517) that
    /// Kubernetes publishes.
    pub keys: Vec<Value>,
    /// The issuers of the Kubernetes cluster's service account tokens.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub issuers: Vec<String>,
    /// The audiences of the Kubernetes API server. A pod's default service account token is issued
    /// for these audiences.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub audiences: Vec<String>,
    /// The service accounts that exist, by namespace. If a namespace is missing from this map, the
    /// tokens of its accounts are never treated as revoked.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub namespaces: BTreeMap<String, ServiceAccounts>,
}

/// The service accounts of one namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ServiceAccounts {
    /// The accounts' uids. An account that is recreated under the same name gets a new uid.
    pub uids: BTreeSet<String>,
    /// Accounts that were created at or after this time, in milliseconds since 1970, may be missing
    /// from the list.
    pub complete_before_ms: i64,
}

impl ServiceAccounts {
    /// Creates a list of accounts. `uids` must include all accounts that still exist and were
    /// created before `complete_before_ms`, in milliseconds since 1970.
    pub fn new(uids: BTreeSet<String>, complete_before_ms: i64) -> Self {
        Self {
            uids,
            complete_before_ms,
        }
    }
}

/// The claims in a service account token, apart from the account's name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AccountToken {
    /// The account's uid.
    pub uid: String,
    /// When the token was issued, in milliseconds since 1970.
    pub issued_ms: i64,
}

impl AccountToken {
    pub fn new(uid: String, issued_ms: i64) -> Self {
        Self { uid, issued_ms }
    }
}

impl AccountKeys {
    /// Returns whether a token is revoked because its service account has been deleted. That is the
    /// case if the list for the namespace of `account` (`namespace/name`) lacks the token's UID. A
    /// token that is newer than the list is never revoked, because its account may not be listed yet.
    pub fn revokes(&self, account: &str, token: &AccountToken) -> bool {
        let listed = account
            .split_once('/')
            .and_then(|(namespace, _)| self.namespaces.get(namespace));
        listed.is_some_and(|listed| {
            token.issued_ms < listed.complete_before_ms && !listed.uids.contains(&token.uid)
        })
    }
}

/// A broker's settings for service account tokens.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AccountPolicy {
    /// The audience of tokens that are meant for this Pubsub cluster.
    pub audience: String,
    /// The audiences that are accepted in addition to `audience`. If this list is empty, the
    /// audiences of the Kubernetes API server are accepted.
    pub audiences: Vec<String>,
    /// The accepted issuers. If empty, the issuers that the operator reports are accepted.
    pub issuers: Vec<String>,
}

impl AccountPolicy {
    /// Returns the accepted issuers. The list is empty if none are configured and the operator is
    /// too old to report any. In that case, only a token's signature shows which Kubernetes cluster
    /// issued it.
    pub fn issuers<'a>(&'a self, supplied: &'a AccountKeys) -> &'a [String] {
        if self.issuers.is_empty() {
            &supplied.issuers
        } else {
            &self.issuers
        }
    }

    /// Returns the accepted audiences for a token from `issuer`. If no additional audiences are
    /// configured, the result includes `issuer` itself, because Kubernetes uses the issuer as the
    /// default audience of its tokens.
    pub fn audiences<'a>(
        &'a self,
        supplied: &'a AccountKeys,
        issuer: &'a str,
    ) -> BTreeSet<&'a str> {
        let mut accepted = BTreeSet::from([self.audience.as_str()]);
        accepted.extend(self.audiences.iter().map(String::as_str));
        if self.audiences.is_empty() {
            accepted.extend(
                supplied
                    .audiences
                    .iter()
                    .map(String::as_str)
                    .chain(USUAL_AUDIENCES),
            );
            accepted.extend(Some(issuer).filter(|issuer| !issuer.is_empty()));
        }
        accepted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_token_that_is_older_than_the_list_and_whose_account_is_missing_is_revoked() {
        let shop = ServiceAccounts::new(BTreeSet::from(["kept".to_owned()]), 1_000);
        let supplied = AccountKeys {
            namespaces: [("shop".to_owned(), shop)].into(),
            ..AccountKeys::default()
        };
        let revokes = |account, uid: &str, at| {
            supplied.revokes(account, &AccountToken::new(uid.to_owned(), at))
        };
        assert!(revokes("shop/web", "deleted", 999));
        assert!(!revokes("shop/web", "new", 1_000));
        assert!(!revokes("shop/web", "kept", 0));
        assert!(!revokes("shop2/web", "deleted", 0));
    }

    #[test]
    fn configured_issuers_and_audiences_replace_those_of_the_operator() {
        let issuers = vec!["kops".to_owned()];
        let audiences = vec!["kubernetes.svc.default".to_owned()];
        let supplied = AccountKeys {
            issuers,
            audiences,
            ..AccountKeys::default()
        };
        let mut policy = AccountPolicy {
            audience: "own".to_owned(),
            ..AccountPolicy::default()
        };
        assert_eq!(policy.issuers(&supplied), ["kops"]);
        assert!(
            policy
                .audiences(&supplied, "kops")
                .is_superset(&["own", "kops", "kubernetes.svc.default"].into())
        );
        policy.issuers = vec!["other".to_owned()];
        policy.audiences = vec!["second".to_owned()];
        assert_eq!(policy.issuers(&supplied), ["other"]);
        assert_eq!(
            policy.audiences(&supplied, "other"),
            ["own", "second"].into()
        );
    }
}
