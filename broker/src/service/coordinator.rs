//! Sends requests to a group's coordinator, on behalf of consumers and administrative callers.

use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::{
    ServiceError, ServiceResult, consumer_required, group as group_error, unavailable,
};
use crate::service::router::attempts::{Attempts, Destination};
use crate::service::topics::Topic;
use pubsub_core::group::requests::{self, Request};
use pubsub_core::group::{GroupDescription, GroupError, GroupRequest, Held, JoinTopic, Reader};
use pubsub_core::ids::{ConsumerId, GroupId};
use pubsub_core::limits::{INSTANCE_BYTES_MAX, PUBLISH_TIMEOUT_MS_DEFAULT};
use std::time::Duration;
use tokio::time::Instant;

/// Determines the kind of reader from a request's `group_id` and `consumer_id`.
///
/// # Errors
/// 400 if `group_id` is set without `consumer_id`.
pub(crate) fn reader(
    group: Option<GroupId>,
    consumer: Option<&ConsumerId>,
) -> ServiceResult<Reader> {
    match (group, consumer) {
        (Some(_), None) => Err(consumer_required()),
        (Some(group), Some(_)) => Ok(Reader::Group(group)),
        (None, Some(consumer)) => Ok(Reader::Consumer(consumer.clone())),
        (None, None) => Ok(Reader::Anonymous),
    }
}

/// The identity of a consumer that polls, streams or subscribes.
pub(crate) struct Identity {
    pub(crate) reader: Reader,
    pub(crate) consumer: Option<ConsumerId>,
    /// An optional id that distinguishes processes with the same consumer name.
    pub(crate) instance: Option<String>,
    /// The last member epoch that the consumer received, if it was a member before.
    pub(crate) member_epoch: Option<u64>,
}

impl Identity {
    /// Builds the request that acquires or renews this consumer's membership. `held` is the
    /// member's epoch and the partitions that it owns. If `held` is `None`, the request uses the
    /// epoch in `self.member_epoch`, if there is one.
    pub(super) fn join(
        &self,
        topic: &Topic,
        standby: bool,
        anew: bool,
        held: Option<Held>,
    ) -> JoinTopic {
        let held = held.or(self.member_epoch.map(|member_epoch| Held {
            member_epoch,
            owned: None,
        }));
        JoinTopic {
            reader: self.reader.clone(),
            consumer: self.consumer.clone(),
            topic: topic.id,
            partitions: topic.partitions(),
            standby,
            held,
            anew,
            instance: self.instance.clone(),
            session_ms: None,
            profile: None,
            spread: false,
        }
    }
}

/// Validates an instance id, which distinguishes consumers that share a name.
///
/// # Errors
/// 422 if the id is empty, is too long, or has an invalid character. The error names `place` as the
/// part of the request that holds the id.
pub(crate) fn instance(text: String, place: &str) -> ServiceResult<String> {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    if (1..=INSTANCE_BYTES_MAX).contains(&text.len()) && text.bytes().all(plain) {
        return Ok(text);
    }
    let msg = format!(
        "set instance to a random string of 1 to {INSTANCE_BYTES_MAX} letters, digits, '.', \
        '_' or '-'"
    );
    Err(ServiceError::field(
        "value_error",
        &[place, "instance"],
        msg,
    ))
}

impl Service {
    /// Sends a request to a group's coordinator. While no coordinator is available, retries until
    /// the deadline `until`.
    ///
    /// # Errors
    /// Returns the coordinator's error. The error is marked as ambiguous if an earlier attempt may
    /// have been applied.
    pub(super) async fn group<R>(
        &self,
        mut request: Request<R>,
        until: Instant,
    ) -> ServiceResult<R> {
        let mut attempts = Attempts::new(Destination::Coordinator);
        loop {
            attempts.require_contact(self)?;

            let asked = tokio::select! {
                biased;
                asked = self.broker.inner.groups.ask(request.clone(), until) => Some(asked),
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
pub(super) fn coordinator_deadline() -> Instant {
    Instant::now() + Duration::from_millis(PUBLISH_TIMEOUT_MS_DEFAULT)
}

impl Service {
    /// Requests a group's description from the group's coordinator.
    pub(super) async fn describe_group(&self, group: &GroupId) -> ServiceResult<GroupDescription> {
        let request = requests::describe(group.clone(), false);
        self.group(request, coordinator_deadline()).await
    }

    /// Makes an authorized change to a group, and writes its audit line even if the client
    /// disconnects.
    pub(super) async fn change_group<R: Send + 'static>(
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
pub(super) async fn audited<R: Send + 'static>(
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
