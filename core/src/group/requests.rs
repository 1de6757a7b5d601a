//! The requests that a coordinator accepts, each with the type of its reply.
//!
//! Between brokers, a request travels as a [`GroupRequest`] and its reply as a [`GroupReply`]. The
//! functions in this module pair them, so that a caller gets only the reply to its own request. The
//! variants of [`GroupRequest`], and of the operations in it, document what each request does.

use super::kafka::{
    self, Assigned, Generation, Heartbeat, Opaque, Partitions, Share, Subscription,
};
use super::redrive::{self, Intent, LedgerId, Marks, Plan, TooManyRanges};
use super::transactions::{self, Description, Participants, TransactionalId};
use super::work::jobs::{JobId, JobOperation, JobState};
use super::work::{SettingsChange, WorkRequest, Worked};
use super::{
    CommitOffset, GroupDescription, GroupError, GroupReply, GroupRequest, JobPage, JoinTopic,
    Joined, Listed,
};
use crate::backup::Progress;
use crate::ids::{ConsumerId, GroupId, Offset, TopicId};
use crate::record::transaction::{Marker, ProducerEpoch, TransactionNumber};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use uuid::Uuid;

/// A request to a coordinator, whose reply is an `R`.
#[derive(Debug)]
pub struct Request<R> {
    /// What is sent to the coordinator.
    pub envelope: GroupRequest,
    /// Decodes what the coordinator sends back.
    pub decoder: Decoder<R>,
}

impl<R> Request<R> {
    fn new(envelope: GroupRequest, decode: fn(GroupReply) -> Option<R>) -> Self {
        Self {
            envelope,
            decoder: Decoder(decode),
        }
    }
}

impl<R> Clone for Request<R> {
    fn clone(&self) -> Self {
        Self {
            envelope: self.envelope.clone(),
            decoder: self.decoder,
        }
    }
}

/// Relays a request for someone else, and leaves its reply in the envelope.
impl From<GroupRequest> for Request<GroupReply> {
    fn from(envelope: GroupRequest) -> Self {
        Self::new(envelope, Some)
    }
}

/// Takes the reply to one kind of request out of its envelope.
pub struct Decoder<R>(fn(GroupReply) -> Option<R>);

impl<R> Decoder<R> {
    /// Returns the reply in a coordinator's response.
    ///
    /// # Errors
    /// The coordinator's error. [`GroupError::Unknown`] if the response belongs to another kind of
    /// request, which only a bug can cause.
    pub fn decode(self, response: Result<GroupReply, GroupError>) -> Result<R, GroupError> {
        (self.0)(response?).ok_or(GroupError::Unknown)
    }
}

impl<R> Clone for Decoder<R> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<R> Copy for Decoder<R> {}

// The function's address is left out, so that the traces of a simulation are reproducible.
impl<R> fmt::Debug for Decoder<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Decoder")
    }
}

/// Creates or renews a membership, and returns the partitions that the member may read.
pub fn join(join: JoinTopic) -> Request<Joined> {
    Request {
        envelope: GroupRequest::Join(join),
        decoder: JOINED,
    }
}

/// The decoder of [`join`], for callers that send joins among other requests.
pub const JOINED: Decoder<Joined> = Decoder(|reply| match reply {
    GroupReply::Joined(joined) => Some(joined),
    _ => None,
});

/// Ends a membership in one topic, or in all topics.
pub fn leave(
    group: GroupId,
    consumer: ConsumerId,
    topic: Option<TopicId>,
    member_epoch: Option<u64>,
) -> Request<()> {
    let request = GroupRequest::Leave {
        group,
        consumer,
        topic,
        member_epoch,
    };
    Request::new(request, done)
}

/// Commits an offset, and returns it.
pub fn commit(commit: CommitOffset) -> Request<i64> {
    Request::new(GroupRequest::Commit(commit), |reply| match reply {
        GroupReply::Committed { offset } => Some(offset),
        _ => None,
    })
}

/// Returns the full state of one group.
pub fn describe(group: GroupId, details: bool) -> Request<GroupDescription> {
    Request::new(
        GroupRequest::Describe { group, details },
        |reply| match reply {
            GroupReply::Described(description) => Some(description),
            _ => None,
        },
    )
}

/// Lists the groups.
pub fn list() -> Request<Listed> {
    Request::new(GroupRequest::List, |reply| match reply {
        GroupReply::Listed(listed) => Some(listed),
        _ => None,
    })
}

/// Deletes a group that has no members.
pub fn delete(group: GroupId) -> Request<()> {
    Request::new(GroupRequest::Delete { group }, done)
}

/// Tells the queues of a topic that its partitions now start at these offsets.
pub fn purged(topic: TopicId, log_starts: Vec<(u32, Offset)>) -> Request<()> {
    Request::new(GroupRequest::Purged { topic, log_starts }, done)
}

/// Sets a group's committed offsets.
pub fn reset(group: GroupId, positions: Vec<(TopicId, u32, i64)>) -> Request<()> {
    Request::new(GroupRequest::Reset { group, positions }, done)
}

/// Imports one entry of a backup.
pub fn import(topic: TopicId, progress: Progress) -> Request<Result<(), TooManyRanges>> {
    Request::new(
        GroupRequest::Import { topic, progress },
        |reply| match reply {
            GroupReply::Done => Some(Ok(())),
            GroupReply::Redrive { .. } => Some(Err(TooManyRanges)),
            _ => None,
        },
    )
}

/// Reports the outcomes of jobs, and takes new ones.
pub fn work(request: WorkRequest) -> Request<Worked> {
    Request::new(GroupRequest::Work(request), |reply| match reply {
        GroupReply::Worked(worked) => Some(worked),
        _ => None,
    })
}

/// Changes a work queue's settings.
pub fn configure(group: GroupId, topic: TopicId, change: SettingsChange) -> Request<()> {
    let request = GroupRequest::Configure {
        group,
        topic,
        change,
    };
    Request::new(request, done)
}

/// Returns one page of a work queue's open jobs.
pub fn list_jobs(
    group: GroupId,
    topic: TopicId,
    state: Option<JobState>,
    after: Option<JobId>,
    limit: usize,
) -> Request<JobPage> {
    let request = GroupRequest::Jobs {
        group,
        topic,
        operation: JobOperation::List {
            state,
            after,
            limit,
        },
    };
    Request::new(request, |reply| match reply {
        GroupReply::Jobs(page) => Some(page),
        _ => None,
    })
}

/// Ends the backoff of the selected jobs, or of all jobs. Returns how many were waiting.
pub fn retry_jobs(group: GroupId, topic: TopicId, selected: Option<Vec<JobId>>) -> Request<u64> {
    let request = GroupRequest::Jobs {
        group,
        topic,
        operation: JobOperation::Retry(selected),
    };
    Request::new(request, |reply| match reply {
        GroupReply::Retried { count } => Some(count),
        _ => None,
    })
}

/// Returns the offsets that are marked as redriven, by partition.
pub fn redrive_marks(ledger: LedgerId, log_starts: Vec<Offset>) -> Request<BTreeMap<u32, Marks>> {
    let operation = redrive::Operation::Read(log_starts);
    Request::new(
        GroupRequest::Redrive { ledger, operation },
        |reply| match redrive_outcome(reply)? {
            redrive::Outcome::Marks(marks) => Some(marks.into_iter().collect()),
            _ => None,
        },
    )
}

/// Begins a step of a redrive. Returns the intent that the caller must complete, which may belong
/// to another plan, or `None` if nothing in the plan is left to publish.
pub fn begin_redrive(
    ledger: LedgerId,
    plan: Plan,
) -> Request<Result<Option<Intent>, TooManyRanges>> {
    let operation = redrive::Operation::Begin(plan);
    Request::new(
        GroupRequest::Redrive { ledger, operation },
        |reply| match redrive_outcome(reply)? {
            redrive::Outcome::Open(intent) => Some(Ok(Some(intent))),
            redrive::Outcome::Unneeded => Some(Ok(None)),
            redrive::Outcome::TooManyRanges => Some(Err(TooManyRanges)),
            _ => None,
        },
    )
}

/// Closes a redrive's intent. Returns `false` if it was already closed.
pub fn finish_redrive(ledger: LedgerId, intent: Uuid) -> Request<bool> {
    let operation = redrive::Operation::Finish(intent);
    Request::new(GroupRequest::Redrive { ledger, operation }, |reply| {
        Some(redrive_outcome(reply)? == redrive::Outcome::Finished)
    })
}

/// Joins a group whose members assign the work themselves. Returns `None` while the rebalance waits
/// for other members.
pub fn join_to_assign(group: GroupId, join: kafka::Join) -> Request<Option<Generation>> {
    let operation = kafka::Operation::Join(join);
    Request::new(GroupRequest::Kafka { group, operation }, generation)
}

/// Polls for the result of [`join_to_assign`].
pub fn await_join(group: GroupId, member: ConsumerId) -> Request<Option<Generation>> {
    let operation = kafka::Operation::AwaitJoin(member);
    Request::new(GroupRequest::Kafka { group, operation }, generation)
}

/// Returns the protocol type, the assignor and the member's share, or `None` until the group leader
/// has sent the shares.
pub fn sync(
    group: GroupId,
    member: ConsumerId,
    generation: i32,
    shares: Vec<(ConsumerId, Share)>,
) -> Request<Option<(String, String, Opaque)>> {
    let operation = kafka::Operation::Sync(member, generation, shares);
    Request::new(
        GroupRequest::Kafka { group, operation },
        |reply| match kafka_outcome(reply)? {
            kafka::Outcome::Synced(kind, protocol, share) => Some(Some((kind, protocol, share))),
            kafka::Outcome::Pending => Some(None),
            _ => None,
        },
    )
}

/// Renews the session of a member that assigns the work itself.
pub fn heartbeat(group: GroupId, member: ConsumerId, generation: i32) -> Request<()> {
    let operation = kafka::Operation::Heartbeat(member, generation);
    Request::new(GroupRequest::Kafka { group, operation }, kafka_done)
}

/// Removes a Kafka member of any protocol.
pub fn remove_member(group: GroupId, member: ConsumerId) -> Request<()> {
    let operation = kafka::Operation::Leave(member);
    Request::new(GroupRequest::Kafka { group, operation }, kafka_done)
}

/// Returns the stored subscription of a member of Kafka's consumer protocol.
pub fn subscription(group: GroupId, member: ConsumerId) -> Request<Subscription> {
    let operation = kafka::Operation::Subscription(member);
    Request::new(
        GroupRequest::Kafka { group, operation },
        |reply| match kafka_outcome(reply)? {
            kafka::Outcome::Subscription(subscription) => Some(subscription),
            _ => None,
        },
    )
}

/// Sends a heartbeat of Kafka's consumer protocol.
pub fn consumer_heartbeat(group: GroupId, heartbeat: Heartbeat) -> Request<Assigned> {
    let operation = kafka::Operation::ConsumerHeartbeat(heartbeat);
    Request::new(
        GroupRequest::Kafka { group, operation },
        |reply| match kafka_outcome(reply)? {
            kafka::Outcome::Assigned(assigned) => Some(assigned),
            _ => None,
        },
    )
}

/// Deletes committed offsets. Returns the topics whose offsets were kept because they are in use.
pub fn delete_offsets(group: GroupId, partitions: Partitions) -> Request<BTreeSet<TopicId>> {
    let operation = kafka::Operation::DeleteOffsets(partitions);
    Request::new(
        GroupRequest::Kafka { group, operation },
        |reply| match kafka_outcome(reply)? {
            kafka::Outcome::InUse(topics) => Some(topics),
            _ => None,
        },
    )
}

/// Starts a transactional producer, and returns its id and epoch.
pub fn init_producer(
    id: TransactionalId,
    timeout_ms: u64,
    current: Option<ProducerEpoch>,
    random_id: u64,
) -> Request<ProducerEpoch> {
    let operation = transactions::Operation::Init {
        timeout_ms,
        current,
        random_id,
    };
    Request::new(GroupRequest::Transaction { id, operation }, next_producer)
}

/// Adds participants to a transaction, which begins if necessary. Returns its number.
pub fn add_participants(
    id: TransactionalId,
    producer: ProducerEpoch,
    participants: Participants,
) -> Request<TransactionNumber> {
    let operation = transactions::Operation::Add(producer, participants);
    Request::new(
        GroupRequest::Transaction { id, operation },
        transaction_number,
    )
}

/// Checks that participants belong to the open transaction, and returns its number.
pub fn verify_participants(
    id: TransactionalId,
    producer: ProducerEpoch,
    participants: Participants,
) -> Request<TransactionNumber> {
    let operation = transactions::Operation::Verify(producer, participants);
    Request::new(
        GroupRequest::Transaction { id, operation },
        transaction_number,
    )
}

/// Commits or aborts a transaction, and returns the producer id and epoch for the next one.
pub fn end_transaction(
    id: TransactionalId,
    producer: ProducerEpoch,
    commits: bool,
    raises_epoch: bool,
) -> Request<ProducerEpoch> {
    let operation = transactions::Operation::End {
        producer,
        commits,
        raises_epoch,
    };
    Request::new(GroupRequest::Transaction { id, operation }, next_producer)
}

/// Aborts the open transaction for an administrator, and returns the new state.
pub fn abort_transaction(
    id: TransactionalId,
    producer: Option<ProducerEpoch>,
) -> Request<Description> {
    let operation = transactions::Operation::Abort(producer);
    Request::new(
        GroupRequest::Transaction { id, operation },
        transaction_description,
    )
}

/// Returns the state of a transactional id.
pub fn describe_transaction(id: TransactionalId) -> Request<Description> {
    let operation = transactions::Operation::Describe;
    Request::new(
        GroupRequest::Transaction { id, operation },
        transaction_description,
    )
}

/// Lists the transactional ids with their states.
pub fn list_transactions() -> Request<Vec<(TransactionalId, Description)>> {
    Request::new(GroupRequest::ListTransactions, |reply| match reply {
        GroupReply::Transactions { all } => Some(all),
        _ => None,
    })
}

/// Commits or drops the offsets that a transaction has left pending in a group.
pub fn end_offsets(group: GroupId, marker: Marker) -> Request<()> {
    Request::new(GroupRequest::EndOffsets { group, marker }, done)
}

fn done(reply: GroupReply) -> Option<()> {
    (reply == GroupReply::Done).then_some(())
}

fn redrive_outcome(reply: GroupReply) -> Option<redrive::Outcome> {
    match reply {
        GroupReply::Redrive { outcome } => Some(outcome),
        _ => None,
    }
}

fn kafka_outcome(reply: GroupReply) -> Option<kafka::Outcome> {
    match reply {
        GroupReply::Kafka { outcome } => Some(outcome),
        _ => None,
    }
}

fn kafka_done(reply: GroupReply) -> Option<()> {
    (kafka_outcome(reply)? == kafka::Outcome::Done).then_some(())
}

fn generation(reply: GroupReply) -> Option<Option<Generation>> {
    match kafka_outcome(reply)? {
        kafka::Outcome::Joined(generation) => Some(Some(generation)),
        kafka::Outcome::Pending => Some(None),
        _ => None,
    }
}

fn transaction_outcome(reply: GroupReply) -> Option<transactions::Outcome> {
    match reply {
        GroupReply::Transaction { outcome } => Some(outcome),
        _ => None,
    }
}

fn next_producer(reply: GroupReply) -> Option<ProducerEpoch> {
    match transaction_outcome(reply)? {
        transactions::Outcome::Producer(producer) => Some(producer),
        _ => None,
    }
}

fn transaction_number(reply: GroupReply) -> Option<TransactionNumber> {
    match transaction_outcome(reply)? {
        transactions::Outcome::Member(number) => Some(number),
        _ => None,
    }
}

fn transaction_description(reply: GroupReply) -> Option<Description> {
    match transaction_outcome(reply)? {
        transactions::Outcome::Described(description) => Some(description),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn assert_round_trip<T: serde::Serialize + serde::de::DeserializeOwned>(json: &str) {
        let parsed: T = serde_json::from_str(json).unwrap();
        assert_eq!(serde_json::to_string(&parsed).unwrap(), json);
    }

    #[test]
    fn envelopes_keep_their_form_between_brokers() {
        let reader = serde_json::to_string(&crate::ids::Reader::Anonymous).unwrap();
        let topic = serde_json::to_string(&TopicId(Uuid::nil())).unwrap();
        let common = format!(r#""reader":{reader},"consumer":null,"topic":{topic}"#);
        for json in [
            format!(
                r#"{{"request":"join",{common},"partitions":2,"standby":false,"held":null,"anew":false}}"#
            ),
            format!(
                r#"{{"request":"commit",{common},"partition":1,"offset":7,"member_epoch":null,"again":false}}"#
            ),
        ] {
            assert_round_trip::<GroupRequest>(&json);
        }

        for json in [
            r#"{"reply":"listed","groups":["g"]}"#,
            r#"{"reply":"jobs","jobs":[],"more":false}"#,
            r#"{"reply":"kafka","outcome":{"assigned":{"epoch":3,"partitions":null,"is_waiting":false}}}"#,
        ] {
            assert_round_trip::<GroupReply>(json);
        }
    }

    #[test]
    fn the_reply_to_another_request_leaves_the_outcome_unknown() {
        let decoded = list().decoder.decode(Ok(GroupReply::Done));
        assert_eq!(decoded, Err(GroupError::Unknown));
    }
}
