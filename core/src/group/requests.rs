//! Typed requests to a coordinator.
//!
//! Between brokers, every request is sent as a [`GroupRequest`] and every reply as a
//! [`GroupReply`]. Each function in this module builds one kind of request together with a decoder
//! for its reply, so the caller receives a value of the matching type. The variants of
//! [`GroupRequest`], and the operations that they contain, document what each request does.

use super::kafka::{self, Assigned, Heartbeat, Opaque, Partitions, Share, Subscription};
use super::mirrored::MirrorEdit;
use super::redrive::{self, Discards, Excluded, LedgerId, Marks, Plan, TooManyRanges};
use super::transactions::{self, Description, Participants, TransactionalId};
use super::work::jobs::{Cancellation, JobId, JobOperation, JobStanding, JobState};
use super::work::{SettingsChange, WorkRequest, Worked};
use super::{
    CommitOffset, GroupDescription, GroupError, GroupReply, GroupRequest, JobPage, JoinTopic,
    Joined, Listed, selectors,
};
use crate::backup::Progress;
use crate::ids::{ConsumerId, GroupId, Offset, Reader, TopicId};
use crate::record::transaction::{Marker, ProducerEpoch, TransactionNumber};
use crate::selector::Selector;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// A request to a coordinator, whose reply is an `R`.
#[derive(Debug)]
pub struct Request<R> {
    /// The request in the form in which it is sent to the coordinator.
    pub envelope: GroupRequest,
    /// Converts the coordinator's reply to an `R`.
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

/// Wraps a request that is only being relayed. The coordinator's reply is returned as a
/// `GroupReply`, without being decoded.
impl From<GroupRequest> for Request<GroupReply> {
    fn from(envelope: GroupRequest) -> Self {
        Self::new(envelope, Some)
    }
}

/// Extracts the typed reply to one kind of request from a `GroupReply`.
pub struct Decoder<R>(fn(GroupReply) -> Option<R>);

impl<R> Decoder<R> {
    /// Extracts the typed reply from a coordinator's response.
    ///
    /// # Errors
    /// Returns the coordinator's error, if any. Returns [`GroupError::Unknown`] if the response
    /// belongs to another kind of request, which only a bug can cause.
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

// Implemented by hand to omit the address of the decoder function. Printing the address would make
// simulation traces differ between runs.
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

/// The decoder for the reply to [`join`]. It is public for callers that receive an undecoded
/// `GroupReply`.
pub const JOINED: Decoder<Joined> = Decoder(|reply| match reply {
    GroupReply::Joined(joined) => Some(joined),
    _ => None,
});

/// Removes a member from its group for `topic`, or for all topics if `topic` is `None`.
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

/// Notifies a topic's work queues that records were purged. `log_starts` has the new first offset
/// of each partition.
pub fn purged(topic: TopicId, log_starts: Vec<(u32, Offset)>) -> Request<()> {
    Request::new(GroupRequest::Purged { topic, log_starts }, done)
}

/// Sets a group's committed offsets.
pub fn reset(group: GroupId, positions: Vec<(TopicId, u32, i64)>) -> Request<()> {
    Request::new(GroupRequest::Reset { group, positions }, done)
}

/// Restores a reader's progress in one partition from a backup. The reader is a group, or a
/// consumer without a group. Its progress includes the committed offset and the state of its jobs.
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

/// Changes a reader's state in a mirror.
pub fn mirror(reader: Reader, topic: TopicId, generation: u64, edit: MirrorEdit) -> Request<()> {
    let request = GroupRequest::Mirror {
        reader,
        topic,
        generation,
        edit: Box::new(edit),
    };
    Request::new(request, done)
}

/// Waits until the coordinators have committed what they accepted for the topics.
pub fn settle(topics: Vec<TopicId>) -> Request<()> {
    Request::new(GroupRequest::Settle { topics }, done)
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

/// Takes jobs from the topics of a selector, changes its settings, or stores it.
pub fn selector(
    reader: Reader,
    selector: Selector,
    operation: selectors::Operation,
) -> Request<selectors::SelectorReply> {
    let request = GroupRequest::Selector {
        reader,
        selector,
        operation,
    };
    Request::new(request, |reply| match reply {
        GroupReply::Selector { outcome } => Some(outcome),
        _ => None,
    })
}

/// Returns one page of a work queue's open jobs, which have been delivered and are not finished.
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

/// Ends the retry backoff of the selected jobs, or of all jobs if `selected` is `None`. Returns how
/// many of these jobs were waiting for a retry.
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

/// Returns the state of one job.
pub fn find_job(group: GroupId, topic: TopicId, job: JobId) -> Request<JobStanding> {
    let request = GroupRequest::Jobs {
        group,
        topic,
        operation: JobOperation::Find(job),
    };
    Request::new(request, |reply| match reply {
        GroupReply::Job { standing } => Some(standing),
        _ => None,
    })
}

/// Cancels all of the jobs, or none. Returns `None` if the queue cannot remember that many jobs.
pub fn cancel_jobs(
    group: GroupId,
    topic: TopicId,
    jobs: Vec<JobId>,
) -> Request<Option<Cancellation>> {
    let request = GroupRequest::Jobs {
        group,
        topic,
        operation: JobOperation::Cancel(jobs),
    };
    Request::new(request, |reply| match reply {
        GroupReply::Cancelled { outcome } => Some(outcome),
        _ => None,
    })
}

/// Runs finished jobs again, and returns their number. Returns `None` if the queue has too many
/// unfinished replays.
pub fn replay_jobs(
    group: GroupId,
    topic: TopicId,
    id: u64,
    offsets: Vec<(u32, Marks)>,
) -> Request<Option<u64>> {
    let request = GroupRequest::Jobs {
        group,
        topic,
        operation: JobOperation::Replay(id, offsets),
    };
    Request::new(request, |reply| match reply {
        GroupReply::Replayed { jobs } => Some(jobs),
        _ => None,
    })
}

/// Finishes all jobs before `ends`, which has one offset for each partition.
pub fn skip_jobs(group: GroupId, topic: TopicId, ends: Vec<Offset>) -> Request<()> {
    let request = GroupRequest::Jobs {
        group,
        topic,
        operation: JobOperation::SkipBefore(ends),
    };
    Request::new(request, done)
}

/// Returns the offsets of the dead letters that have already been redriven, by partition of the
/// dead-letter topic. `log_starts` has the log start of each partition. The coordinator first
/// discards its entries below those log starts.
pub fn redrive_marks(ledger: LedgerId, log_starts: Vec<Offset>) -> Request<BTreeMap<u32, Marks>> {
    let operation = redrive::Operation::Read(log_starts);
    Request::new(
        GroupRequest::Redrive { ledger, operation },
        |reply| match redrive_outcome(reply)? {
            redrive::RedriveReply::Marks(marks) => Some(marks.into_iter().collect()),
            _ => None,
        },
    )
}

/// Why a coordinator has redriven none of the dead letters in a plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotRedriven {
    /// See [`redrive::RedriveReply::TooManyRanges`].
    TooManyRanges,
    /// See [`redrive::RedriveReply::Occupied`].
    Occupied,
}

/// Makes jobs of the dead letters in `plan`. Returns the offsets of those that had not been
/// redriven before.
pub fn redrive(ledger: LedgerId, plan: Plan) -> Request<Result<Vec<Offset>, NotRedriven>> {
    let operation = redrive::Operation::Return(plan);
    Request::new(
        GroupRequest::Redrive { ledger, operation },
        |reply| match redrive_outcome(reply)? {
            redrive::RedriveReply::Returned(offsets) => Some(Ok(offsets)),
            redrive::RedriveReply::TooManyRanges => Some(Err(NotRedriven::TooManyRanges)),
            redrive::RedriveReply::Occupied => Some(Err(NotRedriven::Occupied)),
            _ => None,
        },
    )
}

/// Returns the offset of the first unfinished redriven job in each partition of a dead-letter topic
/// that has one.
pub fn holds(topic: TopicId) -> Request<BTreeMap<u32, Offset>> {
    Request::new(GroupRequest::Holds { topic }, |reply| {
        let GroupReply::Holds { offsets } = reply else {
            return None;
        };
        let mut first = BTreeMap::new();
        for (partition, offset) in offsets {
            let known = first.entry(partition).or_insert(offset);
            *known = offset.min(*known);
        }
        Some(first)
    })
}

/// Returns the dead letters that a redrive leaves out unless they are selected.
pub fn excluded_dead_letters(ledger: LedgerId) -> Request<Excluded> {
    let operation = redrive::Operation::ReadExcluded;
    Request::new(
        GroupRequest::Redrive { ledger, operation },
        |reply| match redrive_outcome(reply)? {
            redrive::RedriveReply::Excluded(excluded) => Some(excluded),
            _ => None,
        },
    )
}

/// Returns the dead letters in a partition that their queue no longer needs.
pub fn settled_dead_letters(ledger: LedgerId, partition: u32) -> Request<redrive::Settled> {
    let operation = redrive::Operation::ReadSettled(partition);
    Request::new(
        GroupRequest::Redrive { ledger, operation },
        |reply| match redrive_outcome(reply)? {
            redrive::RedriveReply::Settled(settled) => Some(settled),
            _ => None,
        },
    )
}

/// Discards dead letters, given by partition and offset.
pub fn discard_dead_letters(
    ledger: LedgerId,
    letters: Vec<(u32, Offset)>,
) -> Request<Result<Discards, TooManyRanges>> {
    let operation = redrive::Operation::Discard(letters);
    Request::new(
        GroupRequest::Redrive { ledger, operation },
        |reply| match redrive_outcome(reply)? {
            redrive::RedriveReply::Discarded(counts) => Some(Ok(counts)),
            redrive::RedriveReply::TooManyRanges => Some(Err(TooManyRanges)),
            _ => None,
        },
    )
}

/// Undoes the discarding of dead letters in one partition, so that they can be redriven.
pub fn reinstate_dead_letters(
    ledger: LedgerId,
    partition: u32,
    offsets: Vec<Offset>,
) -> Request<Result<(), TooManyRanges>> {
    let operation = redrive::Operation::Reinstate(partition, offsets);
    Request::new(
        GroupRequest::Redrive { ledger, operation },
        |reply| match redrive_outcome(reply)? {
            redrive::RedriveReply::Reinstated => Some(Ok(())),
            redrive::RedriveReply::TooManyRanges => Some(Err(TooManyRanges)),
            _ => None,
        },
    )
}

/// Joins a Kafka group in which one of the members computes the assignment. Returns `None` while
/// the rebalance waits for other members.
pub fn join_to_assign(group: GroupId, join: kafka::Join) -> Request<Option<kafka::Joined>> {
    let operation = kafka::Operation::Join(join);
    Request::new(GroupRequest::Kafka { group, operation }, generation)
}

/// Polls for the result of [`join_to_assign`].
pub fn await_join(group: GroupId, member: ConsumerId) -> Request<Option<kafka::Joined>> {
    let operation = kafka::Operation::AwaitJoin(member);
    Request::new(GroupRequest::Kafka { group, operation }, generation)
}

/// Handles the SyncGroup step of a Kafka rebalance. The group leader passes all members'
/// assignments in `shares`. Returns the protocol type, the assignor and this member's assignment,
/// or `None` until the group leader has sent the assignments.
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
            kafka::MemberReply::Synced(kind, protocol, share) => {
                Some(Some((kind, protocol, share)))
            }
            kafka::MemberReply::Pending => Some(None),
            _ => None,
        },
    )
}

/// Renews the session of a member of a Kafka group in which one of the members computes the
/// assignment. Returns the member's [required topics](kafka::Join::required_topics).
pub fn heartbeat(group: GroupId, member: ConsumerId, generation: i32) -> Request<Vec<String>> {
    let operation = kafka::Operation::Heartbeat(member, generation);
    Request::new(
        GroupRequest::Kafka { group, operation },
        |reply| match kafka_outcome(reply)? {
            kafka::MemberReply::Requires(topics) => Some(topics),
            kafka::MemberReply::Done => Some(Vec::new()),
            _ => None,
        },
    )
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
            kafka::MemberReply::Subscription(subscription) => Some(subscription),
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
            kafka::MemberReply::Assigned(assigned) => Some(assigned),
            _ => None,
        },
    )
}

/// Deletes a group's committed offsets in `partitions`, except in topics that the group is still
/// reading. Returns the topics that were skipped for that reason.
pub fn delete_offsets(group: GroupId, partitions: Partitions) -> Request<BTreeSet<TopicId>> {
    let operation = kafka::Operation::DeleteOffsets(partitions);
    Request::new(
        GroupRequest::Kafka { group, operation },
        |reply| match kafka_outcome(reply)? {
            kafka::MemberReply::InUse(topics) => Some(topics),
            _ => None,
        },
    )
}

/// Sends a request about a share group.
pub fn share_group(
    group: GroupId,
    operation: kafka::share::Operation,
) -> Request<kafka::share::ShareReply> {
    let operation = kafka::Operation::ShareGroup(operation);
    Request::new(
        GroupRequest::Kafka { group, operation },
        |reply| match kafka_outcome(reply)? {
            kafka::MemberReply::ShareGroup(outcome) => Some(outcome),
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

/// Adds partitions and groups to the producer's open transaction, and begins a transaction if none
/// is open. Returns the transaction's number.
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

/// Checks that the given partitions and groups were added to the open transaction. Returns the
/// transaction's number.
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

/// Aborts a transactional id's open transaction at an administrator's request. Returns the
/// transactional id's new state.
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

fn redrive_outcome(reply: GroupReply) -> Option<redrive::RedriveReply> {
    match reply {
        GroupReply::Redrive { outcome } => Some(outcome),
        _ => None,
    }
}

fn kafka_outcome(reply: GroupReply) -> Option<kafka::MemberReply> {
    match reply {
        GroupReply::Kafka { outcome } => Some(outcome),
        _ => None,
    }
}

fn kafka_done(reply: GroupReply) -> Option<()> {
    (kafka_outcome(reply)? == kafka::MemberReply::Done).then_some(())
}

fn generation(reply: GroupReply) -> Option<Option<kafka::Joined>> {
    match kafka_outcome(reply)? {
        kafka::MemberReply::Joined(generation) => Some(Some(kafka::Joined::ByMember(generation))),
        kafka::MemberReply::Revoked(number, assignor) => {
            Some(Some(kafka::Joined::ByCoordinator(number, assignor)))
        }
        kafka::MemberReply::Pending => Some(None),
        _ => None,
    }
}

fn transaction_outcome(reply: GroupReply) -> Option<transactions::TransactionReply> {
    match reply {
        GroupReply::Transaction { outcome } => Some(outcome),
        _ => None,
    }
}

fn next_producer(reply: GroupReply) -> Option<ProducerEpoch> {
    match transaction_outcome(reply)? {
        transactions::TransactionReply::Producer(producer) => Some(producer),
        _ => None,
    }
}

fn transaction_number(reply: GroupReply) -> Option<TransactionNumber> {
    match transaction_outcome(reply)? {
        transactions::TransactionReply::Member(number) => Some(number),
        _ => None,
    }
}

fn transaction_description(reply: GroupReply) -> Option<Description> {
    match transaction_outcome(reply)? {
        transactions::TransactionReply::Described(description) => Some(description),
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
        let topic = serde_json::to_string(&TopicId(uuid::Uuid::nil())).unwrap();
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
