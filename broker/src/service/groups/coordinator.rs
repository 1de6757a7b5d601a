//! Sends requests to a group's coordinator, on behalf of consumers and administrative callers.

use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::{ServiceResult, group as group_error, unavailable};
use crate::service::router::attempts::{Attempts, Destination};
use pubsub_core::group::requests::{self, Request};
use pubsub_core::group::{GroupDescription, GroupError, GroupRequest};
use pubsub_core::ids::GroupId;
use pubsub_core::limits::PUBLISH_TIMEOUT_MS_DEFAULT;
use pubsub_core::wire::error::ProblemCode;
use std::time::Duration;
use tokio::time::Instant;

impl Service {
    /// Sends a request to a group's coordinator. While no coordinator is available, retries until
    /// the deadline `until`.
    ///
    /// # Errors
    /// Returns the coordinator's error. The error is marked as ambiguous if an earlier attempt may
    /// have been applied.
    pub(in crate::service) async fn group<R>(
        &self,
        mut request: Request<R>,
        until: Instant,
    ) -> ServiceResult<R> {
        let mut attempts = Attempts::new(Destination::Coordinator);
        loop {
            attempts.require_contact(self)?;

            let asked = tokio::select! {
                biased;
                asked = self.groups.ask(request.clone(), until) => Some(asked),
                () = tokio::time::sleep_until(until) => None,
                () = self.await_lost_coordinators(true) => None,
            };
            let error = match asked {
                Some(Ok(reply)) => return Ok(reply),
                Some(Err(error)) => error,
                None if !request.envelope.is_write() => {
                    return Err(unavailable(
                        "the group's coordinator did not respond in time",
                    ));
                }
                None => GroupError::Unknown,
            };

            // A commit may be retried even if the previous attempt might have been applied.
            // Meanwhile, the consumer may have committed a later offset. Mark the request as a
            // retry, so that it cannot overwrite that offset.
            request.envelope.sent_again();
            let again = matches!(
                (&error, &request.envelope),
                (GroupError::Unavailable, _)
                    | (
                        GroupError::Unknown,
                        GroupRequest::Commit(_) | GroupRequest::Reset { .. }
                    )
            );
            if !again {
                return Err(attempts.report(group_error(&error)));
            }
            attempts.pause(self, group_error(&error), until).await?;
        }
    }
}

/// Returns the deadline of a request to a coordinator.
pub(in crate::service) fn coordinator_deadline() -> Instant {
    Instant::now() + Duration::from_millis(PUBLISH_TIMEOUT_MS_DEFAULT)
}

impl Service {
    /// Like [`Self::describe_group`], but returns `None` if the group does not exist.
    pub(in crate::service) async fn find_group(
        &self,
        id: &GroupId,
    ) -> ServiceResult<Option<GroupDescription>> {
        match self.describe_group(id).await {
            Err(error) if error.code() == ProblemCode::GroupNotFound => Ok(None),
            described => described.map(Some),
        }
    }

    /// Requests a group's description from the group's coordinator.
    pub(in crate::service) async fn describe_group(
        &self,
        group: &GroupId,
    ) -> ServiceResult<GroupDescription> {
        let request = requests::describe(group.clone(), false);
        self.group(request, coordinator_deadline()).await
    }

    /// Makes an authorized change to a group, and writes its audit line even if the client
    /// disconnects.
    pub(in crate::service) async fn change_group<R: Send + 'static>(
        &self,
        cx: &Context,
        action: &'static str,
        group: &GroupId,
        request: Request<R>,
    ) -> ServiceResult<R> {
        let service = self.clone();
        let change = async move { service.group(request, coordinator_deadline()).await };
        audited(cx, action, group, change).await
    }
}

/// Runs a change to a group, and audits its result. The change runs in its own task, so a client
/// that disconnects stops neither the change nor its audit line.
pub(in crate::service) async fn audited<R: Send + 'static>(
    cx: &Context,
    action: &'static str,
    group: &GroupId,
    change: impl Future<Output = ServiceResult<R>> + Send + 'static,
) -> ServiceResult<R> {
    let (cx, group) = (cx.clone(), group.clone());
    let task = tokio::spawn(async move {
        let result = change.await;
        cx.audit(action, group.as_str(), result.as_ref().err());
        result
    });
    task.await.map_err(|_| group_error(&GroupError::Unknown))?
}
