//! What a caller may do, as it is told.

use crate::service::context::Context;
use crate::service::error::{ServiceError, ServiceResult};
use pubsub_core::access::{Action, What};
use serde::Serialize;
use utoipa::ToSchema;

/// Response to `GET /session`.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Session {
    /// The authenticated principal; `null` if authentication is off.
    subject: Option<String>,
    /// Whether the caller is an administrator.
    administrator: bool,
    /// The grants that apply to the caller.
    grants: Vec<String>,
    /// With `topic` and `to`: whether that action is allowed.
    #[serde(skip_serializing_if = "Option::is_none")]
    allowed: Option<bool>,
    /// The grant that allows it, or the missing permission.
    #[serde(skip_serializing_if = "Option::is_none")]
    because: Option<String>,
}

/// Parses the name of a permission.
pub(crate) fn action(name: &str) -> Option<Action> {
    [Action::Read, Action::Publish, Action::Manage].into_iter().find(|action| action.to_string() == name)
}

/// Returns the caller's identity and grants, and whether it has a permission on a topic.
pub(crate) fn describe(cx: &Context, topic: Option<String>, permission: &str) -> ServiceResult<Session> {
    let action = action(permission).unwrap_or(Action::Read);
    let Some(rights) = cx.principal.rights() else {
        let (allowed, because) = (topic.map(|_| true), None);
        return Ok(Session { subject: None, administrator: true, grants: vec![], allowed, because });
    };
    let (subject, rights) = rights.map_err(ServiceError::from)?;
    let granted = topic.as_deref().map(|topic| rights.allow(action, What::Topic(topic)).map(str::to_owned));
    let because = granted.as_ref().zip(topic.as_deref()).map(|(granted, topic)| match granted {
        Some(grant) => format!("grant {grant}"),
        None => crate::auth::missing(&subject, action, What::Topic(topic)),
    });
    Ok(Session {
        subject: Some(subject.to_string()),
        administrator: rights.is_administrator(),
        grants: rights.names(),
        allowed: granted.map(|granted| granted.is_some()),
        because,
    })
}
