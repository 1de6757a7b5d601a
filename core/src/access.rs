//! Who may do what. Grants are the one concept of permission; they lie in the metadata, so that every broker decides by itself.

use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// What the name of a topic's dead letters has behind the topic's own.
pub const DEAD_LETTERS: &str = ".dead";

/// The feature level from which on the metadata holds grants.
pub const GRANTS_LEVEL: u16 = 4;
/// Most entries of each list of a grant, and most grants.
pub const GRANT_ENTRIES_MAX: usize = 200;
/// See [`GRANT_ENTRIES_MAX`].
pub const GRANTS_MAX: usize = 2_000;

/// Longest token, in bytes. Service account tokens have about 1,300.
pub const TOKEN_BYTES_MAX: usize = 16 << 10;
/// Longest part of a name that an error quotes, in bytes. No valid name is longer.
const QUOTED_BYTES_MAX: usize = 255;

/// Grants by name.
pub type Grants = BTreeMap<String, Grant>;

/// A permission.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Action {
    /// Publishing to topics.
    Publish,
    /// Reading topics, for groups too.
    Read,
    /// Making, changing and deleting topics; resetting and deleting groups.
    Manage,
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Publish => "publish",
            Self::Read => "read",
            Self::Manage => "manage",
        })
    }
}

/// Gives service accounts or tokens permissions on topics and groups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Grant {
    /// Kubernetes service accounts: `namespace/name` or `namespace/*`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub service_accounts: Vec<String>,
    /// Tokens, identified by their hashes. List two to rotate a token without downtime.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tokens: Vec<TokenHash>,
    /// Topic names, or prefixes followed by `*`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub topics: Vec<String>,
    /// Group names, or prefixes followed by `*`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    /// The permissions to grant.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub allow: BTreeSet<Action>,
}

/// A token in a grant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TokenHash {
    /// SHA-256 of the whole token, as 64 lower-case hexadecimal digits.
    pub sha256: String,
    /// When it expires, in ms since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_ms: Option<i64>,
}

/// Who asks.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Subject {
    /// Whoever holds the cluster's secret.
    Administrator,
    /// A service account, `namespace/name`.
    ServiceAccount(String),
    /// A token of which this is the SHA-256.
    Token(String),
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Administrator => f.write_str("an administrator"),
            Self::ServiceAccount(name) => write!(f, "service account {name}"),
            Self::Token(sha256) => write!(f, "the token {}…", sha256.get(..8).unwrap_or_default()),
        }
    }
}

/// What somebody wants to do something with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum What<'a> {
    /// A topic of that name.
    Topic(&'a str),
    /// A group of that name.
    Group(&'a str),
    /// A transactional id of that name. The `groups` of a grant cover it.
    Transaction(&'a str),
    /// Every topic.
    AllTopics,
    /// Brokers, grants, and whatever else belongs to the cluster as a whole.
    Cluster,
}

impl fmt::Display for What<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Topic(name) => write!(f, "topic {}", quoted(name)),
            Self::Group(name) => write!(f, "group {}", quoted(name)),
            Self::Transaction(name) => write!(f, "transactional id {}", quoted(name)),
            Self::AllTopics => f.write_str("all topics"),
            Self::Cluster => f.write_str("the cluster"),
        }
    }
}

/// Returns an unchecked name as errors and logs may repeat it: at most as long as a valid one.
pub fn quoted(name: &str) -> Cow<'_, str> {
    if name.len() <= QUOTED_BYTES_MAX {
        return name.into();
    }
    format!("{}…", &name[..name.floor_char_boundary(QUOTED_BYTES_MAX)]).into()
}

/// Returns whether a name is meant by a pattern: itself, or a beginning with `*` behind it.
pub fn fits(pattern: &str, name: &str) -> bool {
    pattern.strip_suffix('*').map_or(pattern == name, |beginning| name.starts_with(beginning))
}

fn any_fits(patterns: &[String], name: &str) -> bool {
    patterns.iter().any(|pattern| fits(pattern, name))
}

impl Grant {
    fn is_for(&self, subject: &Subject, now_ms: i64) -> bool {
        match subject {
            Subject::Administrator => false,
            Subject::ServiceAccount(name) => any_fits(&self.service_accounts, name),
            Subject::Token(sha256) => {
                let lasts = |token: &TokenHash| token.expires_ms.is_none_or(|end| now_ms < end);
                self.tokens.iter().any(|token| token.sha256 == *sha256 && lasts(token))
            }
        }
    }

    fn allows(&self, action: Action, what: What<'_>) -> bool {
        let covered = match what {
            // Internal topics hold every team's offsets and delayed records.
            What::Topic(name) if name.starts_with("__") => false,
            What::Topic(name) => {
                // Who may read records may read those of them that were given up.
                let given_up_of = name.strip_suffix(DEAD_LETTERS).filter(|_| action == Action::Read);
                any_fits(&self.topics, name) || given_up_of.is_some_and(|of| any_fits(&self.topics, of))
            }
            What::Group(name) | What::Transaction(name) => any_fits(&self.groups, name),
            What::AllTopics => self.topics.iter().any(|pattern| pattern == "*"),
            What::Cluster => false,
        };
        covered && self.allow.contains(&action)
    }

    /// Returns what is wrong with it; a grant that means nobody or nothing is a slip too.
    pub fn fault(&self) -> Option<String> {
        let lists = [
            ("service_accounts", self.service_accounts.len()),
            ("tokens", self.tokens.len()),
            ("topics", self.topics.len()),
            ("groups", self.groups.len()),
        ];
        if let Some((name, count)) = lists.into_iter().find(|(_, count)| *count > GRANT_ENTRIES_MAX) {
            return Some(format!("{name} has {count} entries; the limit is {GRANT_ENTRIES_MAX}"));
        }
        let all = self.service_accounts.iter().chain(&self.topics).chain(&self.groups);
        let odd =
            |text: &&String| text.is_empty() || text.len() > 300 || text.trim_end_matches('*').contains('*');
        if let Some(text) = all.clone().find(odd) {
            return Some(format!("{text:?} is neither a name nor a prefix followed by a single *"));
        }
        if let Some(name) = self.service_accounts.iter().find(|name| name.split('/').count() != 2) {
            return Some(format!("{name:?} is not a service account: use namespace/name or namespace/*"));
        }
        let hexadecimal = |text: &str| {
            text.len() == 64 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
        };
        if self.tokens.iter().any(|token| !hexadecimal(&token.sha256)) {
            // What was given may be the token itself, and is not repeated.
            let slip = "identify a token by its sha256, 64 lower-case hexadecimal digits: `pubsub token new` prints it";
            return Some(slip.to_owned());
        }
        if self.service_accounts.is_empty() && self.tokens.is_empty() {
            return Some("the grant applies to nobody: set service_accounts or tokens".to_owned());
        }
        if self.allow.is_empty() || (self.topics.is_empty() && self.groups.is_empty()) {
            return Some(
                "the grant allows nothing: set topics or groups, and list the permitted actions in the \
                 allow field"
                    .to_owned(),
            );
        }
        None
    }
}

/// What one subject may do at one time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rights {
    administrator: bool,
    grants: Vec<(String, Grant)>,
    /// When a token in them ends, ms since 1970.
    pub until_ms: Option<i64>,
}

impl Rights {
    /// Gathers the grants of a subject. `administrators` are service accounts that may do everything.
    pub fn of(subject: &Subject, grants: &Grants, administrators: &[String], now_ms: i64) -> Self {
        let administrator = match subject {
            Subject::Administrator => true,
            Subject::ServiceAccount(name) => any_fits(administrators, name),
            Subject::Token(_) => false,
        };
        let own = grants.iter().filter(|(_, grant)| grant.is_for(subject, now_ms));
        let grants: Vec<_> = own.map(|(name, grant)| (name.clone(), grant.clone())).collect();
        let ends = grants.iter().flat_map(|(_, grant)| &grant.tokens).filter_map(|token| token.expires_ms);
        Self { administrator, until_ms: ends.filter(|end| *end > now_ms).min(), grants }
    }

    /// Returns which grant allows something, if any does.
    pub fn allow(&self, action: Action, what: What<'_>) -> Option<&str> {
        if self.administrator {
            return Some("administrator");
        }
        self.grants.iter().find(|(_, grant)| grant.allows(action, what)).map(|(name, _)| name.as_str())
    }

    /// Returns whether a topic is to be seen: whoever may do anything with it may know of it.
    pub fn sees(&self, topic: &str) -> bool {
        [Action::Publish, Action::Read, Action::Manage]
            .into_iter()
            .any(|action| self.allow(action, What::Topic(topic)).is_some())
    }

    /// Returns whether anything at all is allowed.
    pub fn is_known(&self) -> bool {
        self.administrator || !self.grants.is_empty()
    }

    /// Returns the names of the grants.
    pub fn names(&self) -> Vec<String> {
        self.grants.iter().map(|(name, _)| name.clone()).collect()
    }

    /// Returns whether everything is allowed.
    pub fn is_administrator(&self) -> bool {
        self.administrator
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use Action::{Manage, Publish, Read};
    use proptest::prelude::*;

    fn strings(list: &[&str]) -> Vec<String> {
        list.iter().map(|text| (*text).to_owned()).collect()
    }

    fn billing() -> Grant {
        Grant {
            service_accounts: strings(&["billing/worker", "audit/*"]),
            tokens: vec![
                TokenHash { sha256: "ab".repeat(32), expires_ms: Some(1_000) },
                TokenHash { sha256: "cd".repeat(32), expires_ms: None },
            ],
            topics: strings(&["orders", "invoices.*"]),
            groups: strings(&["billing.*"]),
            allow: [Publish, Read].into(),
        }
    }

    fn rights(subject: &Subject, now_ms: i64) -> Rights {
        Rights::of(subject, &Grants::from([("billing".to_owned(), billing())]), &strings(&["ops/*"]), now_ms)
    }

    #[test]
    fn what_is_not_granted_is_refused() {
        let account = |name: &str| Subject::ServiceAccount(name.to_owned());
        let token = |two: &str| Subject::Token(two.repeat(32));
        let cases = [
            (account("billing/worker"), Publish, What::Topic("orders"), true),
            (account("billing/worker"), Publish, What::Topic("orders2"), false),
            (account("billing/worker"), Read, What::Topic("orders.dead"), true),
            (account("billing/worker"), Publish, What::Topic("orders.dead"), false),
            (account("billing/worker"), Read, What::Topic("invoices.2026"), true),
            (account("billing/worker"), Manage, What::Topic("orders"), false),
            (account("billing/worker"), Read, What::Group("billing.a"), true),
            (account("billing/worker"), Read, What::Group("orders"), false),
            (account("billing/worker"), Publish, What::Transaction("billing.a-0"), true),
            (account("billing/worker"), Publish, What::Transaction("orders"), false),
            (account("billing/worker"), Manage, What::Transaction("billing.a-0"), false),
            (account("billing/worker"), Read, What::AllTopics, false),
            (account("billing/worker"), Manage, What::Cluster, false),
            (account("billing/worker2"), Read, What::Topic("orders"), false),
            (account("audit/anybody"), Read, What::Topic("orders"), true),
            (account("auditors/x"), Read, What::Topic("orders"), false),
            (account("ops/anybody"), Manage, What::Cluster, true),
            (Subject::Administrator, Manage, What::Cluster, true),
            (token("ab"), Read, What::Topic("orders"), true),
            (token("cd"), Read, What::Topic("orders"), true),
            (token("ef"), Read, What::Topic("orders"), false),
        ];
        for (subject, action, what, allowed) in cases {
            let found = rights(&subject, 999);
            assert_eq!(found.allow(action, what).is_some(), allowed, "{subject} to {action} {what}");
        }
        assert!(!rights(&token("ab"), 1_000).is_known(), "it has ended");
        assert_eq!(rights(&token("ab"), 999).until_ms, Some(1_000));
    }

    #[test]
    fn slips_in_a_grant_are_named() {
        assert_eq!(billing().fault(), None);
        let with = |change: fn(&mut Grant)| {
            let mut grant = billing();
            change(&mut grant);
            grant.fault().unwrap()
        };
        assert!(with(|grant| grant.topics.push("a*b".to_owned())).contains("a*b"));
        assert!(with(|grant| grant.service_accounts.push("worker".to_owned())).contains("namespace/name"));
        assert!(with(|grant| grant.tokens[0].sha256 = "pst_secret".to_owned()).contains("pubsub token new"));
        let slip = with(|grant| grant.tokens[0].sha256 = "pst_secret".to_owned());
        assert!(!slip.contains("pst_secret"), "a secret is not repeated: {slip}");
        assert!(with(|grant| grant.allow.clear()).contains("allows nothing"));
        assert!(with(|grant| (grant.service_accounts, grant.tokens) = (vec![], vec![])).contains("nobody"));
    }

    proptest! {
        #[test]
        fn a_pattern_means_names_that_begin_with_it_and_no_others(beginning in "[a-c.]{0,3}", name in "[a-c.]{0,5}") {
            prop_assert_eq!(fits(&format!("{beginning}*"), &name), name.starts_with(&beginning));
            prop_assert_eq!(fits(&beginning, &name), name == beginning);
        }
    }
}
