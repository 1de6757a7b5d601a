//! Service errors. Each has a code, states whether the operation may have been applied, and has an
//! actionable message.

use crate::auth::Denied;
use crate::peer::link::LinkError;
use crate::store::StoreError;
use pubsub_core::control::Refusal;
use pubsub_core::group::GroupError;
use pubsub_core::ids::{BrokerId, InvalidName, Offset, TopicName};
use pubsub_core::partition::AppendError;
use pubsub_core::wire::error::{Detail, FieldError, Problem, ProblemCode};

/// The error of a failed request, ready to be sent as a response. The contents are boxed to keep
/// `ServiceResult` small, because a `Result` is at least as large as its error type.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct ServiceError(pub(crate) Box<Problem>);

/// The validation error kind for an unknown field.
pub(crate) const UNKNOWN_FIELD: &str = "extra_forbidden";

/// The maximum length of each string in an error, in bytes. These strings may quote a request,
/// which can be megabytes long.
const TEXT_BYTES_MAX: usize = 4 << 10;

/// The result of a service operation or handler.
pub(crate) type ServiceResult<T> = Result<T, ServiceError>;

impl ServiceError {
    /// Creates an error with a code and a message.
    pub(crate) fn new(code: ProblemCode, detail: impl Into<String>) -> Self {
        let mut detail = detail.into();
        shorten(&mut detail);
        Self(Box::new(Problem::of(code, detail)))
    }

    /// Creates a validation error for one field.
    pub(crate) fn field(kind: &str, loc: &[&str], msg: impl Into<String>) -> Self {
        let loc = loc.iter().map(|part| (*part).to_owned()).collect();
        Self::fields(vec![FieldError {
            kind: kind.to_owned(),
            loc,
            msg: msg.into(),
        }])
    }

    /// Creates a validation error for several fields.
    pub(crate) fn fields(mut fields: Vec<FieldError>) -> Self {
        fields
            .iter_mut()
            .flat_map(|field| field.loc.iter_mut().chain([&mut field.msg]))
            .for_each(shorten);
        let mut error = Self::new(ProblemCode::ValidationFailed, "");
        error.0.detail = Detail::Fields(fields);
        error
    }

    /// Marks the error as worth retrying after `ms` milliseconds.
    pub(crate) fn retry_after_ms(mut self, ms: u64) -> Self {
        self.0.retry_after_ms = Some(ms);
        self
    }

    /// Marks the error as ambiguous, regardless of its code. An ambiguous error means that the
    /// request may have taken effect, either partly or in an earlier attempt.
    pub(crate) fn perhaps_done(mut self) -> Self {
        self.0.ambiguous = Some(true);
        self
    }

    /// Returns whether the request may have taken effect despite the error.
    pub(crate) fn is_ambiguous(&self) -> bool {
        self.0.ambiguous == Some(true)
    }

    /// Sets the partition that failed.
    pub(crate) fn partition(mut self, partition: u32) -> Self {
        self.0.partition = Some(partition);
        self
    }

    /// Adds to the error the broker that should handle the request, and that broker's client URL.
    /// The broker is the partition's leader or, for an admin request, the controller.
    pub(crate) fn leader(mut self, leader: Option<BrokerId>, api_base: Option<String>) -> Self {
        self.0.leader = leader;
        self.0.leader_api_base = api_base;
        self
    }

    /// Returns whether a body was rejected because it is not JSON.
    pub(crate) fn is_no_json(&self) -> bool {
        matches!(&self.0.detail, Detail::Fields(fields) if fields.iter().any(|field| field.kind == "json_invalid"))
    }

    /// Returns whether the only validation error is an unknown field whose name starts with `_`.
    /// Some client libraries add such fields to requests, so the broker ignores them.
    pub(crate) fn is_of_added_field(&self) -> bool {
        let Detail::Fields(fields) = &self.0.detail else {
            return false;
        };
        let added = |field: &FieldError| {
            field.kind == UNKNOWN_FIELD
                && field.loc.last().is_some_and(|name| name.starts_with('_'))
        };
        matches!(&fields[..], [only] if added(only))
    }

    /// Returns the code.
    pub(crate) fn code(&self) -> ProblemCode {
        self.0.code()
    }

    /// Returns whether a read's error stops occurring once a partition gets a new leader, a broker
    /// becomes reachable again, or memory is freed.
    pub(super) fn is_transient(&self) -> bool {
        [
            ProblemCode::Unavailable,
            ProblemCode::BrokerUnreachable,
            ProblemCode::NotLeader,
            ProblemCode::Overloaded,
        ]
        .contains(&self.code())
    }
}

/// Marks an error as ambiguous, because another part of the request may have been stored. Adjusts
/// the message and the status, which would otherwise claim that nothing was written.
pub(crate) fn partly(error: ServiceError, why: &str) -> ServiceError {
    let was_ambiguous = error.is_ambiguous();
    let rest = if was_ambiguous {
        "the remaining records may or may not be stored"
    } else {
        "the remaining records were refused"
    };
    let text = format!("{why}; {rest}: {}", error.0.detail);

    // Status 503 promises the client that the request had no effect. Here part of the request may
    // have been stored, so replace the error with `OutcomeUnknown`.
    if error.0.status == 503 && !was_ambiguous {
        let unknown = ServiceError::new(ProblemCode::OutcomeUnknown, text);
        return match error.0.partition {
            Some(partition) => unknown.partition(partition),
            None => unknown,
        };
    }

    let mut ambiguous = error.perhaps_done();
    ambiguous.0.detail = Detail::Text(text);
    ambiguous
}

fn shorten(text: &mut String) {
    if text.len() > TEXT_BYTES_MAX {
        *text = format!("{}…", &text[..text.floor_char_boundary(TEXT_BYTES_MAX)]);
    }
}

/// Returns the error for a topic that does not exist, or whose name no topic can have.
pub(crate) fn topic_not_found(name: &str) -> ServiceError {
    let reason = match TopicName::try_from(name) {
        Ok(_) => {
            let given: String = name.chars().take(80).collect();
            format!("there is no topic {given:?}; create it with POST /admin/topics?name=…")
        }
        // Besides a selector's characters, these are the wildcards of NATS, AMQP and MQTT.
        Err(invalid) if name.contains(['*', ',', '>', '#', '+']) => format!(
            "{invalid}. This request takes one topic. Polls, streams and takes accept patterns in \
             `topics`, with * as the only wildcard, as in GET /stream?topics=orders.*"
        ),
        Err(invalid) => invalid.to_string(),
    };
    ServiceError::new(
        ProblemCode::TopicNotFound,
        format!("Topic not found: {reason}"),
    )
}

/// Returns the error for a partition that does not exist.
pub(crate) fn partition_not_found(topic: &str, partition: u32, partitions: usize) -> ServiceError {
    ServiceError::new(
        ProblemCode::PartitionNotFound,
        format!(
            "partition {partition} does not exist: topic {topic} has partitions 0 to {}",
            partitions.saturating_sub(1)
        ),
    )
}

/// Returns the error for an offset past the end of its partition.
pub(crate) fn past_the_end(detail: String, partition: u32, log_end: Offset) -> ServiceError {
    let mut error = ServiceError::new(ProblemCode::OffsetOutOfRange, detail).partition(partition);
    error.0.log_end = Some(log_end);
    error
}

/// Returns the error for a `group_id` without a `consumer_id`.
pub(crate) fn consumer_required() -> ServiceError {
    ServiceError::new(
        ProblemCode::ConsumerRequired,
        "group_id requires consumer_id: set it to the name of this group member",
    )
}

/// Returns the error for a request that this broker can't serve right now. Nothing was changed.
pub(crate) fn unavailable(detail: impl Into<String>) -> ServiceError {
    ServiceError::new(ProblemCode::Unavailable, detail).retry_after_ms(500)
}

/// Returns the result of a background write that a test lets fail.
pub(crate) fn failed_by_test<T>() -> ServiceResult<T> {
    Err(unavailable("a test lets this write fail"))
}

/// Returns the error for an invalid name at the location `loc` in the request.
pub(crate) fn invalid_name(error: &InvalidName, loc: &[&str]) -> ServiceError {
    ServiceError::field("value_error", loc, error.to_string())
}

/// Returns the error for an idempotency key that was used for a different request.
pub(crate) fn key_reused() -> ServiceError {
    let detail = "this Idempotency-Key was already used for a request with different records, partition or \
        delay, and nothing was written: use a new key for each new request";
    ServiceError::new(ProblemCode::IdempotencyKeyReused, detail)
}

/// Converts the error of an append to a `ServiceError`.
pub(crate) fn append(error: &AppendError, partition: u32) -> ServiceError {
    let text = error.to_string();
    match error {
        AppendError::NotLeader { leader } => {
            let detail = "the partition's leader is changing and nothing was written; try again";
            ServiceError::new(ProblemCode::NotLeader, detail).leader(*leader, None).retry_after_ms(200)
        }
        AppendError::NotEnoughReplicas { .. } => {
            let detail = format!(
                "{text}; nothing was written; wait until more replicas are in sync, or lower the \
                    topic's min_isr"
            );
            ServiceError::new(ProblemCode::NotEnoughReplicas, detail).retry_after_ms(1_000)
        }
        AppendError::UnexpectedEnd { log_end } => {
            let mut refused =
                ServiceError::new(ProblemCode::UnexpectedEnd, format!("{text}; nothing was written"));
            refused.0.log_end = Some(*log_end);
            refused
        }
        AppendError::OutOfOrder { expected } => {
            let detail = format!(
                "{text}; nothing was written; first send the records with the sequence \
                numbers that this producer skipped"
            );
            let mut refused = ServiceError::new(ProblemCode::OutOfOrder, detail);
            refused.0.next_sequence = Some(*expected);
            refused
        }
        AppendError::ProducerFenced { .. } => {
            let detail = format!(
                "{text}; nothing was written; stop this producer, or restart it with a \
                higher epoch"
            );
            ServiceError::new(ProblemCode::ProducerFenced, detail)
        }
        AppendError::NotInTransaction => {
            ServiceError::new(ProblemCode::Conflict, format!("{text}; nothing was written"))
        }
        AppendError::ReadOnly => {
            let detail = format!("{text}; nothing was changed; use the cluster that accepts writes");
            ServiceError::new(ProblemCode::TopicReadOnly, detail)
        }
        AppendError::Duplicate => ServiceError::new(ProblemCode::DuplicateSequence, text),
        AppendError::KeyReused => key_reused(),
        AppendError::Repartitioned => unavailable(format!("{text}; nothing was written; try again")),
        AppendError::StorageFull => {
            let detail = "the leader's storage is full and nothing was written; free disk space on that \
                broker, or enlarge its volume";
            ServiceError::new(ProblemCode::StorageFull, detail)
        }
        AppendError::Unknown => ServiceError::new(ProblemCode::OutcomeUnknown, text),
        AppendError::TimedOut => ServiceError::new(ProblemCode::CommitTimeout, text),
        AppendError::Overloaded => {
            let detail = format!("{text}; nothing was written; slow down");
            ServiceError::new(ProblemCode::Overloaded, detail).retry_after_ms(1_000)
        }
        AppendError::TooManyDelayed => {
            let detail = format!(
                "{text}; nothing was written; retry when some of the waiting delayed records have \
                    become due"
            );
            ServiceError::new(ProblemCode::Overloaded, detail).retry_after_ms(10_000)
        }
    }
    .partition(partition)
}

/// Converts the controller's rejection of an admin request to a `ServiceError`.
pub(crate) fn refusal(refusal: &Refusal) -> ServiceError {
    let text = refusal.to_string();
    match refusal {
        Refusal::NotController { controller } => unavailable(
            "the cluster is electing a new controller, so your request was not applied; try \
                again",
        )
        .leader(*controller, None),
        Refusal::Unknown => ServiceError::new(ProblemCode::OutcomeUnknown, text),
        Refusal::TopicExists { name, .. } => {
            let mut error = ServiceError::new(ProblemCode::TopicExists, "");
            let topic = name.to_string();
            let message = format!("{text}; change it with PATCH /admin/topics/{name}");
            error.0.detail = Detail::topic_exists(topic, message);
            error
        }
        Refusal::TopicOwned { name, owner } => {
            let mut error = ServiceError::new(
                ProblemCode::TopicOwned,
                format!(
                    "{text}; topic {name} is managed by its owner, such as a Kubernetes resource (see the \
                     owner field of this error). Change the topic through that owner, or pass \
                     take_ownership=true to replace the owner"
                ),
            );
            error.0.owner = Some(owner.clone());
            error
        }
        Refusal::LeadersMoved { .. } | Refusal::NotYet { .. } => unavailable(text),
        Refusal::Overloaded => {
            ServiceError::new(ProblemCode::Overloaded, text).retry_after_ms(1_000)
        }
        Refusal::TopicNotFound { name } => topic_not_found(name.as_str()),
        Refusal::BrokerNotFound { broker } => {
            let detail = format!(
                "Unknown broker_id {broker}: no such broker is registered; see GET /admin/brokers"
            );
            ServiceError::new(ProblemCode::UnknownBroker, detail)
        }
        Refusal::TooFewBrokers { .. } => ServiceError::new(ProblemCode::TooFewBrokers, text),
        Refusal::Conflict { .. } => ServiceError::new(ProblemCode::Conflict, text),
        Refusal::QuotaExceeded { .. } => ServiceError::new(ProblemCode::QuotaExceeded, text),
        Refusal::Invalid { .. } => ServiceError::field("value_error", &["body"], text),
    }
}

/// Converts an error from a group's coordinator to a `ServiceError`.
pub(crate) fn group(error: &GroupError) -> ServiceError {
    let text = error.to_string();
    match error {
        GroupError::Busy => {
            let detail = format!(
                "Group already has an active consumer: {text}; set standby to true to wait for a \
                    free partition, or retry later"
            );
            ServiceError::new(ProblemCode::GroupBusy, detail).retry_after_ms(1_000)
        }
        GroupError::Full => {
            let detail = format!(
                "{text}: its memberships, one for each member and topic, may take {} KiB in total; \
                 use fewer members, fewer topics or shorter consumer ids",
                pubsub_core::limits::GROUP_RECORD_BYTES_MAX / 2 / 1_024
            );
            ServiceError::new(ProblemCode::GroupBusy, detail).retry_after_ms(1_000)
        }
        GroupError::Fenced
        | GroupError::UnknownMember
        | GroupError::Rebalancing
        | GroupError::StaleEpoch => ServiceError::new(
            ProblemCode::MemberFenced,
            format!("{text}; poll or subscribe again"),
        ),
        GroupError::TakenOver => {
            let detail = format!("{text}: stop this consumer, or use another consumer_id");
            let mut refused = ServiceError::new(ProblemCode::MemberFenced, detail);
            refused.0.taken_over = Some(true);
            refused
        }
        GroupError::Truncated => ServiceError::new(
            ProblemCode::MemberFenced,
            format!("{text}; subscribe again, or poll without from_offset"),
        ),
        GroupError::Overtaken => {
            let detail = format!(
                "{text}, so your commit did not replace the committed offset; if you meant to move the \
                 committed offset back, repeat your commit"
            );
            ServiceError::new(ProblemCode::OutcomeUnknown, detail)
        }
        GroupError::Recreated => ServiceError::new(
            ProblemCode::TopicNotFound,
            format!(
                "{text}, so nothing was committed; poll or subscribe first, or send the topic_id"
            ),
        ),
        GroupError::NotFound => ServiceError::new(ProblemCode::GroupNotFound, text),
        GroupError::NotEmpty => ServiceError::new(
            ProblemCode::GroupNotEmpty,
            format!("{text}; stop them first"),
        ),
        GroupError::ReadOnly => ServiceError::new(ProblemCode::TopicReadOnly, text),
        GroupError::ConsumerRequired => consumer_required(),
        GroupError::Polls
        | GroupError::Works
        | GroupError::ConsumerGroup
        | GroupError::ShareGroup
        | GroupError::NotPausable
        | GroupError::Paused
        | GroupError::ClientAssigned
        | GroupError::InconsistentProtocol
        | GroupError::Transaction { .. }
        | GroupError::InstanceInUse => ServiceError::new(ProblemCode::Conflict, text),
        GroupError::QuotaExceeded { .. } => {
            let detail = format!(
                "{text}; an administrator can also delete a group whose topic you may no longer read. \
                Consumers that commit without a group count as groups until their topics are deleted"
            );
            ServiceError::new(ProblemCode::QuotaExceeded, detail)
        }
        GroupError::Unavailable => unavailable(text),
        GroupError::Unknown => ServiceError::new(ProblemCode::OutcomeUnknown, text),
    }
}

/// Returns an internal error. The cause is logged, and is not sent to the client.
pub(crate) fn internal(
    what: &'static str,
    cause: &(dyn std::error::Error + 'static),
) -> ServiceError {
    tracing::error!(what, cause, "request failed");
    ServiceError::new(
        ProblemCode::Internal,
        format!(
            "internal error: the broker could not {what}; the \
        broker's log output has the cause"
        ),
    )
}

/// Converts an error from reading the log. If a batch is corrupt, the error identifies that batch,
/// because an operator may need to take action.
pub(crate) fn unreadable(error: &StoreError) -> ServiceError {
    let StoreError::Corrupt {
        partition,
        base_offset,
        detail,
    } = error
    else {
        return internal("read the log", error);
    };
    tracing::error!(%partition, base_offset, detail, "a stored batch is corrupt");
    let text = format!(
        "the batch at offset {base_offset} is corrupt on this broker ({detail}); it is repaired automatically if another replica \
         has an intact copy; otherwise see 'A record is corrupt' in the runbook"
    );
    ServiceError::new(ProblemCode::CorruptRecord, text).partition(partition.partition)
}

impl From<Denied> for ServiceError {
    fn from(denied: Denied) -> Self {
        match denied {
            Denied::Unknown(why) => Self::new(ProblemCode::Unauthenticated, why),
            Denied::Forbidden(why) => Self::new(ProblemCode::Forbidden, why),
            Denied::Undecided | Denied::KeyPending(_) => unavailable(denied.to_string()),
        }
    }
}

/// Returns the error for a write request that was sent to another broker and got no response.
pub(crate) fn unanswered_write(to: BrokerId, error: LinkError) -> ServiceError {
    match error {
        LinkError::Older => ServiceError::new(
            ProblemCode::BrokerUnreachable,
            format!(
                "broker {to} runs an older release, which cannot serve this request; nothing was changed"
            ),
        )
        .retry_after_ms(500),
        LinkError::NotSent => ServiceError::new(
            ProblemCode::BrokerUnreachable,
            format!("no connection to broker {to}; nothing was changed"),
        )
        .retry_after_ms(500),
        LinkError::NoAnswer => ServiceError::new(
            ProblemCode::OutcomeUnknown,
            format!("no response from broker {to}; the request may or may not take effect"),
        ),
    }
}

/// Returns the error for a read request that was sent to another broker and got no response.
pub(crate) fn unanswered_read(to: BrokerId, error: LinkError) -> ServiceError {
    let what = if error == LinkError::NoAnswer {
        "no response from"
    } else {
        "no connection to"
    };
    unavailable(format!("{what} broker {to}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_topic_with_a_valid_name_is_to_be_created() {
        for (name, is_valid, is_pattern) in [
            ("orders", true, false),
            ("my orders", false, false),
            ("orders.*", false, true),
            ("orders.>", false, true),
            ("orders.#", false, true),
        ] {
            let error = topic_not_found(name);
            let text = error.to_string();

            assert_eq!(error.code(), ProblemCode::TopicNotFound);
            assert_eq!(text.contains("create it"), is_valid, "{text}");
            assert_eq!(text.contains("is not valid"), !is_valid, "{text}");
            assert_eq!(text.contains("topics="), is_pattern, "{text}");
        }
    }

    #[test]
    fn a_refused_connection_is_definite() {
        let error = unanswered_write(BrokerId(2), LinkError::NotSent);
        assert_eq!(
            (error.code(), error.0.ambiguous),
            (ProblemCode::BrokerUnreachable, Some(false))
        );
    }

    #[test]
    fn a_connection_cut_after_sending_is_ambiguous() {
        let error = unanswered_write(BrokerId(2), LinkError::NoAnswer);
        assert_eq!(
            (error.code(), error.0.ambiguous),
            (ProblemCode::OutcomeUnknown, Some(true))
        );
    }

    #[test]
    fn the_quota_on_groups_names_who_can_delete_a_group_after_a_revocation() {
        let tenant = "a".to_owned();
        let error = group(&GroupError::QuotaExceeded { tenant, limit: 1 });

        let detail = error.0.detail.to_string();
        assert!(detail.contains("administrator can also delete"), "{detail}");
    }
}
