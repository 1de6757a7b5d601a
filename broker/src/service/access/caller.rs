//! Describes a caller's identity and permissions to that caller.

use crate::auth::Principal;
use crate::service::context::Context;
use crate::service::error::{ServiceError, ServiceResult};
use pubsub_core::access::{Identity, Permission, What};
use serde::Serialize;
use utoipa::ToSchema;

/// Response to `GET /session`.
#[derive(Debug, Default, Serialize, ToSchema)]
pub(crate) struct Session {
    /// The authenticated principal; `null` if authentication is off.
    subject: Option<String>,
    /// Whether the caller is an administrator.
    administrator: bool,
    /// The grants that apply to the caller.
    grants: Vec<String>,
    /// The tenants of which the caller is a member.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    tenants: Vec<String>,
    /// The groups of an OIDC user, as grants name them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    user_groups: Vec<String>,
    /// With `topic` and `to`: whether that action is allowed.
    #[serde(skip_serializing_if = "Option::is_none")]
    allowed: Option<bool>,
    /// The grant that allows it, or the missing permission.
    #[serde(skip_serializing_if = "Option::is_none")]
    because: Option<String>,
}

/// Parses the name of a permission.
pub(crate) fn action(name: &str) -> Option<Permission> {
    Permission::ALL
        .iter()
        .copied()
        .find(|action| action.to_string() == name)
}

/// Returns the caller's identity and grants. If `topic` is given, also returns whether the caller
/// has `permission` on that topic.
pub(crate) fn describe(
    cx: &Context,
    topic: Option<String>,
    permission: &str,
) -> ServiceResult<Session> {
    let action = action(permission).unwrap_or(Permission::Read);
    let Some(rights) = cx.principal.rights() else {
        return Ok(Session {
            administrator: true,
            allowed: topic.map(|_| true),
            ..Session::default()
        });
    };
    let (subject, rights) = rights.map_err(ServiceError::from)?;
    let granted = topic
        .as_deref()
        .map(|topic| rights.allow(action, What::Topic(topic)));
    let because = granted
        .as_ref()
        .zip(topic.as_deref())
        .map(|(granted, topic)| match granted {
            Some(grant) => grant.to_string(),
            None => {
                Principal::missing_grant(&subject, action, What::Topic(topic))
                    + cx.principal.groups_hint()
            }
        });
    Ok(Session {
        subject: Some(subject.to_string()),
        administrator: rights.is_administrator(),
        grants: rights.names(),
        tenants: rights.tenants().map(ToString::to_string).collect(),
        user_groups: if let Identity::User(user) = &subject {
            user.groups.clone()
        } else {
            vec![]
        },
        allowed: granted.map(|granted| granted.is_some()),
        because,
    })
}
