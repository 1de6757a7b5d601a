//! Principals, and the grants that give them permissions.

pub mod accounts;
pub mod certificate;
pub mod scram;

use certificate::CertificateIdentity;
use scram::{ScramIdentity, ScramUser};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

/// The suffix that is added to a topic's name to form the name of its dead-letter topic.
pub const DEAD_LETTERS: &str = ".dead";

/// The maximum number of entries in each list of a grant.
pub const GRANT_ENTRIES_MAX: usize = 200;
/// The maximum number of grants.
pub const GRANTS_MAX: usize = 2_000;

/// The maximum length of a token, in bytes. For comparison, a Kubernetes service account token is
/// about 1,300 bytes long.
pub const TOKEN_BYTES_MAX: usize = 16 << 10;
/// The maximum length, in bytes, of a name that is quoted in an error message. Valid names are
/// never longer, so only invalid names are truncated.
const QUOTED_BYTES_MAX: usize = 255;

/// Grants by name.
pub type Grants = BTreeMap<String, Grant>;
/// Grants by name. Unlike `Grants`, this map holds `GrantSpec` values, which also support OIDC
/// users, user groups and the `monitor` permission.
pub type GrantSpecs = BTreeMap<String, GrantSpec>;

/// A permission on records, topics or groups. [`Permission`] has all permissions.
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
        Permission::from(*self).fmt(f)
    }
}

/// A permission.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub enum Permission {
    /// Publishing to topics.
    Publish,
    /// Reading topics, with or without a group.
    Read,
    /// Creating, changing and deleting topics; resetting and deleting groups.
    Manage,
    /// Describing topics and groups, with offsets and lag. On the topics `*`, also health, metrics and events.
    Monitor,
}

impl Permission {
    /// Every permission.
    pub const ALL: &[Self] = &[Self::Publish, Self::Read, Self::Manage, Self::Monitor];

    fn action(self) -> Option<Action> {
        [Action::Publish, Action::Read, Action::Manage]
            .into_iter()
            .find(|action| Self::from(*action) == self)
    }
}

impl From<Action> for Permission {
    fn from(action: Action) -> Self {
        match action {
            Action::Publish => Self::Publish,
            Action::Read => Self::Read,
            Action::Manage => Self::Manage,
        }
    }
}

impl fmt::Display for Permission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Publish => "publish",
            Self::Read => "read",
            Self::Manage => "manage",
            Self::Monitor => "monitor",
        })
    }
}

/// Gives service accounts or tokens permissions on topics and groups. [`GrantSpec`] can express every grant.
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

/// Gives service accounts, tokens or OIDC users permissions on topics and groups.
// The fields that this type shares with `Grant` must stay in the same order as in `Grant`. Brokers
// hash the JSON form of the cluster metadata, so a different field order would change the hash.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = Grant))]
#[non_exhaustive]
pub struct GrantSpec {
    /// Kubernetes service accounts: `namespace/name` or `namespace/*`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub service_accounts: Vec<String>,
    /// Tokens, identified by their hashes. List two to rotate a token without downtime.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tokens: Vec<TokenHash>,
    /// OIDC users: `issuer:user`, or a prefix followed by `*`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub users: Vec<String>,
    /// Groups of OIDC users: `issuer:group`, or a prefix followed by `*`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub user_groups: Vec<String>,
    /// Users that Kafka clients log in as with SCRAM. List a name twice to rotate its password.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub scram_users: Vec<ScramUser>,
    /// Client certificates: a subject such as `CN=shop,O=Example`, a URI name such as a SPIFFE id, or a prefix followed by `*`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub certificates: Vec<String>,
    /// Topic names, or prefixes followed by `*`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub topics: Vec<String>,
    /// Consumer group names, or prefixes followed by `*`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    /// The permissions to grant.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub allow: BTreeSet<Permission>,
}

impl From<Grant> for GrantSpec {
    fn from(
        Grant {
            service_accounts,
            tokens,
            topics,
            groups,
            allow,
        }: Grant,
    ) -> Self {
        let allow = allow.into_iter().map(Permission::from).collect();
        Self {
            service_accounts,
            tokens,
            topics,
            groups,
            allow,
            ..Self::default()
        }
    }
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

/// The principal that makes a request. This type cannot represent OIDC users, but `Identity` can.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Subject {
    /// A holder of the cluster secret.
    Administrator,
    /// A service account, `namespace/name`.
    ServiceAccount(String),
    /// A token, identified by its SHA-256 hash.
    Token(String),
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Identity::from(self.clone()).fmt(f)
    }
}

/// An authenticated caller. This type extends [`Subject`] with OIDC users. The variants that the
/// two types share serialize to the same JSON.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Identity {
    /// A holder of the cluster secret.
    Administrator,
    /// A service account, `namespace/name`.
    ServiceAccount(String),
    /// A token, identified by its SHA-256 hash.
    Token(String),
    /// A user of an OIDC issuer.
    User(Arc<User>),
    /// A SCRAM user of one or more grants.
    Scram(Arc<ScramIdentity>),
    /// The holder of a client certificate.
    Certificate(Arc<CertificateIdentity>),
}

impl Identity {
    /// Returns whether both identities are the same caller. An OIDC user's groups can change
    /// between logins, so they are not compared.
    pub fn is_same_principal(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::User(one), Self::User(other)) => one.name == other.name,
            _ => self == other,
        }
    }

    /// Converts this identity to a [`Subject`]. Returns `None` for a user or a certificate.
    pub fn into_subject(self) -> Option<Subject> {
        match self {
            Self::Administrator => Some(Subject::Administrator),
            Self::ServiceAccount(name) => Some(Subject::ServiceAccount(name)),
            Self::Token(sha256) => Some(Subject::Token(sha256)),
            Self::User(_) | Self::Scram(_) | Self::Certificate(_) => None,
        }
    }
}

impl From<Subject> for Identity {
    fn from(subject: Subject) -> Self {
        match subject {
            Subject::Administrator => Self::Administrator,
            Subject::ServiceAccount(name) => Self::ServiceAccount(name),
            Subject::Token(sha256) => Self::Token(sha256),
        }
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Administrator => f.write_str("an administrator"),
            Self::ServiceAccount(name) => write!(f, "service account {name}"),
            Self::Token(sha256) => write!(f, "the token {}…", sha256.get(..8).unwrap_or_default()),
            Self::User(user) => write!(f, "user {}", user.name),
            Self::Scram(user) => write!(f, "SCRAM user {}", user.name),
            Self::Certificate(holder) if holder.names.is_empty() => {
                f.write_str("a certificate without a subject or a URI name")
            }
            Self::Certificate(holder) => write!(f, "certificate {}", holder.names.join(" / ")),
        }
    }
}

/// A user who was authenticated by an OIDC issuer. The user name and each group name start with the
/// issuer's configured name and a colon.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct User {
    /// The user's name, for example `corp:alice`.
    pub name: String,
    /// The user's groups, for example `corp:team-a`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
}

impl User {
    /// Returns a copy of this user with its groups replaced by `groups`. Each name in `groups` must
    /// already have the issuer prefix.
    #[must_use]
    pub fn with_groups(&self, groups: Vec<String>) -> Self {
        Self {
            name: self.name.clone(),
            groups,
        }
    }

    /// Creates a user, prefixing its name and groups with the issuer's name.
    pub fn new<'a>(issuer: &str, name: &str, groups: impl IntoIterator<Item = &'a str>) -> Self {
        let groups = groups
            .into_iter()
            .map(|group| format!("{issuer}:{group}"))
            .collect();
        Self {
            name: format!("{issuer}:{name}"),
            groups,
        }
    }

    /// Returns the configured name of the user's issuer.
    pub fn issuer(&self) -> &str {
        self.name.split(':').next().unwrap_or_default()
    }
}

impl Hash for User {
    // Hash only the name. Every permission check hashes the caller, which may have hundreds of
    // groups.
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.name.hash(state);
    }
}

/// The resource that an operation applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum What<'a> {
    /// A topic, by name.
    Topic(&'a str),
    /// A group, by name.
    Group(&'a str),
    /// A Kafka transactional id. Grants have no separate list for these ids, so the id is matched
    /// against the `groups` patterns of a grant.
    Transaction(&'a str),
    /// Every topic.
    AllTopics,
    /// Cluster-wide resources, such as brokers and grants.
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

/// Truncates an unvalidated name to the maximum length of a valid name, for use in errors and logs.
pub fn quoted(name: &str) -> Cow<'_, str> {
    if name.len() <= QUOTED_BYTES_MAX {
        return name.into();
    }
    format!("{}…", &name[..name.floor_char_boundary(QUOTED_BYTES_MAX)]).into()
}

/// Returns whether a name matches a pattern. A pattern is an exact name, or a prefix followed by
/// `*`.
pub fn fits(pattern: &str, name: &str) -> bool {
    pattern
        .strip_suffix('*')
        .map_or(pattern == name, |beginning| name.starts_with(beginning))
}

/// Returns the source topic of a dead-letter topic by removing the dead-letter suffix from `name`.
/// Any other name is returned unchanged. A dead-letter topic belongs to the same tenant as its
/// source topic.
pub fn source_topic(name: &str) -> &str {
    name.trim_end_matches(DEAD_LETTERS)
}

/// Returns whether a string is valid as the configured name of an OIDC issuer.
pub fn is_issuer_name(name: &str) -> bool {
    let plain = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
    (1..=63).contains(&name.len()) && name.bytes().all(plain)
}

fn count_fault(list: &str, count: usize) -> Option<String> {
    (count > GRANT_ENTRIES_MAX)
        .then(|| format!("{list} has {count} entries; the limit is {GRANT_ENTRIES_MAX}"))
}

fn patterns_fault(list: &str, patterns: &[String]) -> Option<String> {
    let odd = |text: &&String| {
        text.is_empty() || text.len() > 300 || text.trim_end_matches('*').contains('*')
    };
    count_fault(list, patterns.len()).or_else(|| {
        let text = quoted(patterns.iter().find(odd)?);
        Some(format!(
            "{text:?} is neither a name nor a prefix followed by a single *"
        ))
    })
}

/// Validates the principals that a grant or a tenant lists, and returns an error message if one is
/// invalid. Empty lists are valid.
pub fn subjects_fault(
    service_accounts: &[String],
    tokens: &[TokenHash],
    users: &[String],
    user_groups: &[String],
) -> Option<String> {
    let lists = [
        ("service_accounts", service_accounts),
        ("users", users),
        ("user_groups", user_groups),
    ];
    if let Some(fault) = lists
        .into_iter()
        .find_map(|(list, patterns)| patterns_fault(list, patterns))
    {
        return Some(fault);
    }
    if let Some(name) = service_accounts
        .iter()
        .find(|name| name.split('/').count() != 2)
    {
        return Some(format!(
            "{name:?} is not a service account: use namespace/name or namespace/*"
        ));
    }
    let has_issuer = |text: &str| {
        text.split_once(':')
            .is_some_and(|(issuer, name)| is_issuer_name(issuer) && !name.is_empty())
    };
    if let Some(name) = users
        .iter()
        .chain(user_groups)
        .find(|name| !has_issuer(name))
    {
        return Some(format!(
            "{name:?} is not an OIDC user or group: start with the issuer's configured name, as in corp:alice"
        ));
    }
    let hexadecimal = |text: &str| {
        text.len() == 64
            && text
                .bytes()
                .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
    };
    if tokens.iter().any(|token| !hexadecimal(&token.sha256)) {
        // Do not include the invalid value in the error message. The user may have entered the
        // secret token instead of its hash.
        let fault = "identify a token by its sha256, 64 lower-case hexadecimal digits: `pubsub token new` prints it";
        return Some(fault.to_owned());
    }
    count_fault("tokens", tokens.len())
}

impl Grant {
    /// Returns an error message if the grant is invalid. See [`GrantSpec::fault`].
    pub fn fault(&self) -> Option<String> {
        GrantSpec::from(self.clone()).fault()
    }
}

impl GrantSpec {
    /// Returns the part of this grant that a [`Grant`] can express, omitting users, user groups and
    /// `monitor`.
    pub fn to_grant(&self) -> Grant {
        let Self {
            service_accounts,
            tokens,
            topics,
            groups,
            allow,
            ..
        } = self.clone();
        let allow = allow.into_iter().filter_map(Permission::action).collect();
        Grant {
            service_accounts,
            tokens,
            topics,
            groups,
            allow,
        }
    }

    /// Returns this grant as the brokers list it, without SCRAM passwords and verifiers.
    #[must_use]
    pub fn without_secrets(mut self) -> Self {
        for user in &mut self.scram_users {
            user.password = None;
            user.verifier = None;
        }
        self
    }

    /// Returns whether this grant lists any principal.
    pub fn has_principals(&self) -> bool {
        !(self.service_accounts.is_empty()
            && self.tokens.is_empty()
            && self.users.is_empty()
            && self.user_groups.is_empty()
            && self.scram_users.is_empty()
            && self.certificates.is_empty())
    }

    /// Returns whether this grant uses anything that [`Grant`] lacks: users, user groups or the
    /// `monitor` permission.
    pub fn is_extended(&self) -> bool {
        Self::from(self.to_grant()) != *self
    }

    /// Returns an error message if the grant is invalid. A grant without principals, or one that
    /// allows nothing, is invalid too.
    pub fn fault(&self) -> Option<String> {
        let Self {
            service_accounts,
            tokens,
            users,
            user_groups,
            scram_users,
            certificates,
            topics,
            groups,
            allow,
        } = self;
        let fault = subjects_fault(service_accounts, tokens, users, user_groups)
            .or_else(|| scram::users_fault(scram_users))
            .or_else(|| certificate::names_fault(certificates))
            .or_else(|| patterns_fault("topics", topics))
            .or_else(|| patterns_fault("groups", groups));
        if fault.is_some() {
            return fault;
        }
        let fault = if !self.has_principals() {
            "the grant applies to nobody: set service_accounts, tokens, users, user_groups, scram_users or certificates"
        } else if allow.is_empty() || (topics.is_empty() && groups.is_empty()) {
            "the grant allows nothing: set topics or groups (* for all), and list the permitted actions in the \
             allow field"
        } else {
            return None;
        };
        Some(fault.to_owned())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proptest::prelude::*;
    use serde_json::{from_value, json, to_string};

    fn billing() -> Grant {
        let tokens = json!([{"sha256": "ab".repeat(32), "expires_ms": 1_000}]);
        let grant = json!({"service_accounts": ["billing/worker"], "tokens": tokens, "topics": ["orders"],
            "groups": ["billing.*"], "allow": ["manage", "publish", "read"]});
        from_value(grant).unwrap()
    }

    #[test]
    fn mistakes_in_a_grant_are_named() {
        assert_eq!(billing().fault(), None);
        let with = |change: fn(&mut GrantSpec)| {
            let mut grant = billing().into();
            change(&mut grant);
            grant.fault().unwrap()
        };
        assert!(with(|grant| grant.topics.push("a*b".to_owned())).contains("a*b"));
        assert!(
            with(|grant| grant.service_accounts.push("worker".to_owned()))
                .contains("namespace/name")
        );
        let fault = with(|grant| grant.tokens[0].sha256 = "pst_secret".to_owned());
        assert!(
            fault.contains("pubsub token new") && !fault.contains("pst_secret"),
            "{fault}"
        );
        assert!(with(|grant| grant.allow.clear()).contains("allows nothing"));
        assert!(
            with(|grant| (grant.service_accounts, grant.tokens) = (vec![], vec![]))
                .contains("nobody")
        );
        assert!(
            with(|grant| grant.users = vec!["corp:a".to_owned(); 201]).contains("users has 201")
        );
    }

    #[test]
    fn a_pattern_for_users_stays_within_one_issuer() {
        let is_valid =
            |pattern: &str| subjects_fault(&[], &[], &[], &[pattern.to_owned()]).is_none();
        assert!(
            ["corp:a", "corp:*", "corp:/team a", "corp:urn:x"]
                .into_iter()
                .all(is_valid)
        );
        assert!(
            !["*", "corp*", "alice", "corp:", ":a", "Corp:a", "co*:a"]
                .into_iter()
                .any(is_valid)
        );
    }

    #[test]
    fn what_the_previous_release_can_express_keeps_its_json() {
        let mut spec = GrantSpec::from(billing());
        assert_eq!(to_string(&spec).unwrap(), to_string(&billing()).unwrap());
        assert!(!spec.is_extended());
        spec.allow.insert(Permission::Monitor);
        assert_eq!((spec.is_extended(), spec.to_grant()), (true, billing()));
        for subject in [
            Subject::Administrator,
            Subject::ServiceAccount("a/b".into()),
            Subject::Token("c".into()),
        ] {
            assert_eq!(
                to_string(&Identity::from(subject.clone())).unwrap(),
                to_string(&subject).unwrap()
            );
        }
    }

    proptest! {
        #[test]
        fn a_pattern_means_names_that_begin_with_it_and_no_others(beginning in "[a-c.]{0,3}", name in "[a-c.]{0,5}") {
            prop_assert_eq!(fits(&format!("{beginning}*"), &name), name.starts_with(&beginning));
            prop_assert_eq!(fits(&beginning, &name), name == beginning);
        }
    }
}
