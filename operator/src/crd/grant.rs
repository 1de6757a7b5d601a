//! The `Grant` resource, which authorizes access to a cluster's topics and groups.

#![allow(clippy::duplicated_attributes, reason = "columns are alike")]

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube::{CustomResource, KubeSchema};
use pubsub_core::access::scram::ScramUser;
use pubsub_core::access::{self, Permission, TokenHash};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Authorizes service accounts, tokens and users to use topics and groups.
#[derive(
    CustomResource, KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize,
)]
#[kube(
    group = "pubsub.dev",
    version = "v1alpha1",
    kind = "Grant",
    plural = "grants",
    shortname = "psg",
    category = "pubsub",
    namespaced,
    status = "GrantStatus",
    derive = "PartialEq",
    doc = "Authorizes access to topics and consumer groups (an ACL). It takes effect only in the namespace of the Pubsub cluster, or in a tenant for that tenant's own names.",
    printcolumn(
        name = "Ready",
        type_ = "string",
        json_path = r#".status.conditions[?(@.type=="Ready")].status"#
    ),
    printcolumn(
        name = "Reason",
        type_ = "string",
        json_path = r#".status.conditions[?(@.type=="Ready")].reason"#
    ),
    printcolumn(
        name = "Age",
        type_ = "date",
        json_path = ".metadata.creationTimestamp"
    )
)]
#[serde(rename_all = "camelCase")]
pub struct GrantSpec {
    /// Service accounts, for example billing/worker, or billing/* for all accounts of a namespace.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 200))]
    pub service_accounts: Vec<String>,
    /// Tokens of clients outside Kubernetes. List two to rotate a token without interruption.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 200))]
    pub tokens: Vec<GrantToken>,
    /// OIDC users, for example corp:alice, where corp is the name of the issuer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 200))]
    pub users: Vec<String>,
    /// Groups of OIDC users, for example corp:billing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 200))]
    pub user_groups: Vec<String>,
    /// Users that Kafka clients log in as with SCRAM-SHA-256 or SCRAM-SHA-512.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    pub scram_users: Vec<GrantScramUser>,
    /// Client certificates, by subject (CN=shop,O=Example) or URI name, such as a SPIFFE id. A name can end in *.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 200))]
    pub certificates: Vec<String>,
    /// Topic names, or prefixes such as invoices.* (in a tenant, they get the tenant's prefix).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 200))]
    pub topics: Vec<String>,
    /// Consumer group names or prefixes (in a tenant, they get the tenant's prefix).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 200))]
    pub groups: Vec<String>,
    /// Actions that are allowed on these topics and groups.
    #[schemars(length(min = 1, max = 4))]
    pub allow: Vec<Allowed>,
}

/// A token, identified by its hash.
#[derive(JsonSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrantToken {
    /// SHA-256 of the token, as `pubsub token new` prints it.
    #[schemars(regex(pattern = "^[0-9a-f]{64}$"))]
    pub sha256: String,
    /// When the token expires. By default it is valid as long as the grant exists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires: Option<Time>,
}

/// A SCRAM user, whose password is in a Secret.
#[derive(JsonSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct GrantScramUser {
    /// The user name.
    #[schemars(length(min = 1, max = 255))]
    pub name: String,
    /// The Secret with the password, in the Grant's namespace. The operator must be allowed to get it.
    #[schemars(length(max = 253), regex(pattern = "^[a-z0-9][-.a-z0-9]*$"))]
    pub secret_name: String,
    /// The key of the password in the Secret. By default it is password.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub secret_key: Option<String>,
}

/// An action that a grant can allow.
#[derive(JsonSchema, Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Allowed {
    /// Publish to topics.
    Publish,
    /// Read topics, with or without a consumer group.
    Read,
    /// Create, change and delete topics; reset and delete groups.
    Manage,
    /// See offsets and lag without access to records; on all topics, also health and metrics. Not allowed in a tenant.
    Monitor,
}

/// The state of the grant on the brokers.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct GrantStatus {
    /// The full topic names and prefixes of a tenant's grant.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub topics: Vec<String>,
    /// The full group names and prefixes of a tenant's grant.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    /// Ready shows whether the brokers enforce the grant.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".to_owned()]))]
    pub conditions: Vec<Condition>,
}

impl From<&GrantSpec> for access::GrantSpec {
    fn from(spec: &GrantSpec) -> Self {
        let token = |token: &GrantToken| TokenHash {
            sha256: token.sha256.clone(),
            expires_ms: token.expires.as_ref().map(|time| time.0.as_millisecond()),
        };
        let permission = |allowed: &Allowed| match allowed {
            Allowed::Publish => Permission::Publish,
            Allowed::Read => Permission::Read,
            Allowed::Manage => Permission::Manage,
            Allowed::Monitor => Permission::Monitor,
        };
        let scram_user = |user: &GrantScramUser| ScramUser::named(user.name.as_str());
        let mut grant = Self::default();
        grant.service_accounts.clone_from(&spec.service_accounts);
        grant.tokens = spec.tokens.iter().map(token).collect();
        grant.users.clone_from(&spec.users);
        grant.user_groups.clone_from(&spec.user_groups);
        grant.scram_users = spec.scram_users.iter().map(scram_user).collect();
        grant.certificates.clone_from(&spec.certificates);
        grant.topics.clone_from(&spec.topics);
        grant.groups.clone_from(&spec.groups);
        grant.allow = spec.allow.iter().map(permission).collect();
        grant
    }
}
