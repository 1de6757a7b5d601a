//! Repeats an operation while the responsible broker changes: how long to pause, when to give up,
//! and what to report if an earlier attempt may have been applied.

use crate::service::Service;
use crate::service::error::{ServiceError, ServiceResult, partly};
use pubsub_core::ids::{At, TopicPartition};
use pubsub_core::wire::error::ProblemCode;
use std::time::Duration;
use tokio::time::Instant;

const PAUSE_MIN: Duration = Duration::from_millis(25);
/// Short, because a client waits, and each pause adds to a failover.
pub(in crate::service) const PAUSE_MAX: Duration = Duration::from_millis(100);
/// With less time than this, an attempt would likely time out, and so turn a refusal into an unknown
/// outcome.
const ATTEMPT_TIME_MIN: Duration = Duration::from_millis(50);

/// Who must respond. It decides when a broker that is cut off turns its client away instead.
#[derive(Clone, Copy)]
pub(in crate::service) enum Destination {
    /// The leader of a partition, for an append.
    Leader(TopicPartition),
    /// A replica that knows the current end of a partition.
    CurrentReplica(TopicPartition),
    Coordinator,
    Controller,
    /// Brokers whose replies hold even if this broker is cut off.
    Any,
}

/// The attempts of one operation.
pub(in crate::service) struct Attempts {
    destination: Destination,
    pause: Duration,
    /// The version of the metadata when the last pause ended.
    tried_at: Option<At>,
    /// Whether an earlier attempt may have been applied. No later refusal undoes that.
    pub(in crate::service) may_be_applied: bool,
}

impl Attempts {
    pub(in crate::service) fn new(destination: Destination) -> Self {
        Self {
            destination,
            pause: PAUSE_MIN,
            tried_at: None,
            may_be_applied: false,
        }
    }

    /// Fails if this broker is cut off from the destination. Call it before each attempt.
    pub(in crate::service) fn require_contact(&self, service: &Service) -> ServiceResult<()> {
        let (is_cut_off, at) = match self.destination {
            Destination::Leader(at) => (service.is_excluded() && service.is_stale(at), Some(at)),
            Destination::CurrentReplica(at) => (service.is_stale(at), Some(at)),
            Destination::Coordinator => (service.has_lost_coordinators(), None),
            Destination::Controller => (service.broker.has_lost_controller(), None),
            Destination::Any => (false, None),
        };
        if !is_cut_off {
            return Ok(());
        }

        let mut error = service.cut_off();
        error.0.partition = at.map(|at| at.partition);
        Err(self.report(error))
    }

    /// Waits until the next attempt is due after a transient `error`. New metadata ends the pause,
    /// because it may name another broker.
    ///
    /// # Errors
    /// Returns what to report if no attempt fits before `until`.
    pub(in crate::service) async fn pause(
        &mut self,
        service: &Service,
        error: ServiceError,
        until: Instant,
    ) -> ServiceResult<()> {
        let pause_end = Instant::now() + self.pause.mul_f32(rand::random_range(0.75..=1.0));
        if pause_end + ATTEMPT_TIME_MIN > until {
            return Err(self.report(error));
        }
        self.may_be_applied |= error.is_ambiguous();
        self.pause = PAUSE_MAX.min(self.pause * 2);

        let version = || service.broker.image().map(|image| image.at);
        let tried_at = self.tried_at.or_else(version);
        Box::pin(service.image_where(pause_end, |newer| Some(newer.at) > tried_at)).await;
        self.tried_at = version();
        Ok(())
    }

    /// Returns what to report if the last attempt failed with `error`.
    pub(in crate::service) fn report(&self, error: ServiceError) -> ServiceError {
        if !self.may_be_applied || error.is_ambiguous() {
            return error;
        }

        match self.destination {
            Destination::Leader(_) => {
                partly(error, "an earlier attempt may have stored the records")
            }
            Destination::Controller => {
                let detail = format!(
                    "your change may have been applied despite this error: {}; check the current \
                     state, or repeat the request",
                    error.0.detail
                );
                ServiceError::new(ProblemCode::OutcomeUnknown, detail)
            }
            // The code stays, because it tells a group's member what to do next.
            Destination::Coordinator | Destination::CurrentReplica(_) | Destination::Any => {
                error.perhaps_done()
            }
        }
    }
}

impl Service {
    /// Repeats `attempt` until it succeeds, fails for good, or no more attempts fit before `until`.
    pub(in crate::service) async fn retry<T, F: Future<Output = ServiceResult<T>>>(
        &self,
        destination: Destination,
        until: Instant,
        is_transient: impl Fn(&ServiceError) -> bool,
        attempt: impl Fn() -> F,
    ) -> ServiceResult<T> {
        let mut attempts = Attempts::new(destination);
        loop {
            attempts.require_contact(self)?;
            let error = match attempt().await {
                Err(error) if is_transient(&error) => error,
                result => return result.map_err(|error| attempts.report(error)),
            };
            attempts.pause(self, error, until).await?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pubsub_core::ids::TopicId;

    #[test]
    fn a_refusal_is_definite_only_if_no_earlier_attempt_may_have_been_applied() {
        use ProblemCode::{
            MemberFenced, OutcomeUnknown, Overloaded, StorageFull, TopicExists, Unavailable,
        };
        let topic = TopicId(uuid::Uuid::nil());
        let leader = Destination::Leader(TopicPartition {
            topic,
            partition: 0,
        });

        for (destination, refused, reported) in [
            (leader, Unavailable, OutcomeUnknown),
            (leader, StorageFull, StorageFull),
            (Destination::Controller, Unavailable, OutcomeUnknown),
            (Destination::Controller, Overloaded, OutcomeUnknown),
            (Destination::Controller, TopicExists, OutcomeUnknown),
            (Destination::Coordinator, Unavailable, Unavailable),
            (Destination::Coordinator, MemberFenced, MemberFenced),
        ] {
            let mut attempts = Attempts::new(destination);
            let first = attempts.report(ServiceError::new(refused, "refused"));
            assert_eq!((first.code(), first.is_ambiguous()), (refused, false));

            attempts.may_be_applied = true;
            let later = attempts.report(first);
            assert_eq!((later.code(), later.is_ambiguous()), (reported, true));
        }
    }
}
