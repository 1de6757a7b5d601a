//! Routes requests to the coordinator of any group, on this or another broker.

mod dead_letters;
pub(crate) mod members;
pub(crate) mod peek;
mod replay;
mod task;
mod topic;

pub(crate) use dead_letters::DeadLetterJob;
pub(crate) use task::{Decided, Jobs, task};
pub(crate) use topic::coordinator;

use crate::cluster::control::ControlHandle;
use crate::cluster::watermarks::Ends;
use crate::peer::link::{LinkError, Links};
use bytes::Bytes;
use dead_letters::Written;
use futures::future::{join_all, try_join_all};
use pubsub_core::control::image::Image;
use pubsub_core::group::coordinator::{Backlogs, Groups, Input, Places, partition_of};
use pubsub_core::group::redrive::Tallies;
use pubsub_core::group::requests::Request;
use pubsub_core::group::{GroupDescription, GroupError, GroupReply, GroupRequest, Listed, Reader};
use pubsub_core::ids::{BrokerId, GroupId, LeaderEpoch, Offset, TopicId, TopicPartition};
use pubsub_core::peer::link::Kind;
use pubsub_core::pool::Pool;
use pubsub_core::quota::GroupCounts;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use topic::{groups_topic, leader_epochs, led_by};

type Answer = Result<GroupReply, GroupError>;
/// The groups of each partition of `__groups`.
type Descriptions = BTreeMap<u32, Vec<(GroupId, GroupDescription)>>;
/// The usage and the limit of each pool.
type Pools = BTreeMap<Pool, (usize, usize)>;

/// How long a request keeps trying to reach its coordinator before it fails with a retryable error.
const FIND_COORDINATOR: Duration = Duration::from_secs(4);
/// Attempts to reach a coordinator stop this long before the caller's deadline. The margin ensures
/// that the caller receives the error before its own timeout expires.
const LAST_WORD: Duration = Duration::from_millis(150);
/// The timeout of one attempt to send a request to a coordinator. It must allow for a commit, which
/// waits for the slowest in-sync replica.
const ONE_TRY: Duration = Duration::from_secs(6);

#[allow(clippy::large_enum_variant, reason = "most messages are requests")]
enum ToGroups {
    Request(u32, GroupRequest, oneshot::Sender<Answer>),
    Places(oneshot::Sender<BTreeMap<u32, Places>>),
    /// An input that is valid in any leader epoch, for a partition of `__groups`.
    Notice(u32, Box<Input>),
    Descriptions(oneshot::Sender<Descriptions>),
    DeadLetterTopics(oneshot::Sender<BTreeSet<TopicId>>),
    Pools(oneshot::Sender<Pools>),
    /// Counts the tenants' groups. The first field has the counts of the other brokers.
    Census(GroupCounts, oneshot::Sender<GroupCounts>),
    /// The replay of a partition of `__groups` has finished. The leader epoch is the one in which
    /// the replay was started. The last field is the rebuilt group state, or `None` if the replay
    /// failed.
    Loaded(u32, LeaderEpoch, Option<Box<Groups>>),
    /// An asynchronous action of a coordinator has finished. The fields are the partition of
    /// `__groups`, the leader epoch in which the action started, its outcome, and a guard. A
    /// leadership handover waits until the guard is dropped, after the outcome has been handled.
    Finished(u32, LeaderEpoch, Box<Input>, Option<super::gate::InFlight>),
    /// The outcomes of dead letters that a coordinator requested in this partition and leader
    /// epoch. The sender waits until the last field is dropped before it sends more outcomes.
    DeadLettersWritten(u32, LeaderEpoch, Vec<Written>, oneshot::Sender<()>),
}

/// A handle for sending requests to a group's coordinator, on this or another broker.
#[derive(Clone)]
pub(crate) struct GroupsHandle {
    me: BrokerId,
    inbox: mpsc::Sender<ToGroups>,
    control: ControlHandle,
    questions: Links,
    ends: Ends,
}

impl GroupsHandle {
    /// Sends a request to the group's coordinator, on this or another broker.
    ///
    /// If no coordinator is found, this method stops retrying and returns an error shortly before
    /// the deadline `until`. A timeout at the caller therefore means that the coordinator did not
    /// respond.
    pub(crate) async fn ask<R>(
        &self,
        request: Request<R>,
        until: Instant,
    ) -> Result<R, GroupError> {
        let Request { envelope, decoder } = request;
        let response = if is_list(&envelope) {
            self.list(&envelope).await
        } else {
            let partition = partition_of(&reader_of(&envelope));
            self.ask_partition(partition, envelope, until).await
        };
        decoder.decode(response)
    }

    /// Handles a request with a coordinator on this broker, without forwarding.
    pub(crate) async fn ask_locally<R>(&self, request: Request<R>) -> Result<R, GroupError> {
        request.decoder.decode(self.here(request.envelope).await)
    }

    /// Like [`Self::ask_locally`], but returns the reply without decoding it. This serves requests
    /// from other brokers, which decode the reply themselves.
    pub(crate) async fn here(&self, request: GroupRequest) -> Answer {
        if is_list(&request) {
            return self.list_here(&request).await;
        }
        self.ask_here(partition_of(&reader_of(&request)), request)
            .await
    }

    /// Returns the progress of each group that this broker coordinates. The key of the map is the
    /// partition of `__groups` that stores the group.
    pub(crate) async fn places(&self) -> BTreeMap<u32, Places> {
        let (reply, places) = oneshot::channel();
        // If the coordinator task has exited, sending fails and the result is empty. That is
        // correct, because this broker then coordinates no groups.
        let _ = self.inbox.send(ToGroups::Places(reply)).await;
        places.await.unwrap_or_default()
    }

    /// Tells the work queue of a group that this broker coordinates where a log starts.
    pub(crate) async fn trimmed(&self, group: GroupId, place: TopicPartition, log_start: Offset) {
        let partition = partition_of(&Reader::Group(group.clone()));
        let input = Box::new(Input::Trimmed {
            group,
            place,
            log_start,
        });
        // If the coordinator task has exited, there is no queue to tell.
        let _ = self.inbox.send(ToGroups::Notice(partition, input)).await;
    }

    /// Tells the coordinator of a partition of `__groups` where work waits for its groups.
    pub(crate) async fn backlogs(&self, partition: u32, backlogs: Backlogs) {
        let input = Box::new(Input::Backlogs(backlogs));
        let _ = self.inbox.send(ToGroups::Notice(partition, input)).await;
    }

    /// Describes the groups that this broker coordinates, without confirming its leadership. The
    /// result has an entry for every partition of `__groups` that is loaded, even an empty one.
    pub(crate) async fn descriptions(&self) -> Descriptions {
        let (reply, descriptions) = oneshot::channel();
        // If the coordinator task has exited, no partition is loaded, and the result is empty.
        let _ = self.inbox.send(ToGroups::Descriptions(reply)).await;
        descriptions.await.unwrap_or_default()
    }

    /// Returns the dead-letter topics of the queues that this broker coordinates.
    pub(crate) async fn dead_letter_topics(&self) -> BTreeSet<TopicId> {
        let (reply, topics) = oneshot::channel();
        // If the coordinator task has exited, there are no queues, and the result is empty.
        let _ = self.inbox.send(ToGroups::DeadLetterTopics(reply)).await;
        topics.await.unwrap_or_default()
    }

    /// Tells this broker's coordinators what is in their dead-letter topics.
    pub(crate) async fn set_tallies(&self, tallies: Arc<Tallies>) {
        for partition in self.coordinated() {
            let input = Box::new(Input::Tallies(Arc::clone(&tallies)));
            // If the coordinator task has exited, there is nobody to tell.
            let _ = self.inbox.send(ToGroups::Notice(partition, input)).await;
        }
    }

    /// Returns the highest usage of each pool among this broker's coordinators.
    pub(crate) async fn pools(&self) -> Pools {
        let (reply, pools) = oneshot::channel();
        // If the coordinator task has exited, there are no pools, and the result is empty.
        let _ = self.inbox.send(ToGroups::Pools(reply)).await;
        pools.await.unwrap_or_default()
    }

    /// Returns how many groups of each tenant this broker coordinates. Until the next call, the
    /// quota on groups is checked against those groups and `elsewhere`, the other brokers' counts.
    pub(crate) async fn census(&self, elsewhere: GroupCounts) -> GroupCounts {
        let (reply, counts) = oneshot::channel();
        // If the coordinator task has exited, there are no groups, and the result is empty.
        let _ = self.inbox.send(ToGroups::Census(elsewhere, reply)).await;
        counts.await.unwrap_or_default()
    }

    /// Returns the partitions of `__groups` that this broker leads. This broker is the coordinator
    /// of the groups in those partitions.
    pub(crate) fn coordinated(&self) -> BTreeSet<u32> {
        let image = self.control.images.borrow().clone();
        image
            .map(|image| led_by(&image, self.me).into_keys().collect())
            .unwrap_or_default()
    }

    fn image(&self) -> Result<Arc<Image>, GroupError> {
        let image = self.control.images.borrow().clone();
        image.ok_or(GroupError::Unavailable)
    }

    async fn list_here(&self, request: &GroupRequest) -> Answer {
        // A replica learns of a new leader after the image does, and `list` relies on the replica.
        let all = Vec::from_iter(leader_epochs(&*self.image()?).into_keys());
        let led = self.ends.led_here(&all);
        let mut partitions = self.coordinated();
        partitions.extend(led.iter().map(|it| it.ends.partition.partition));

        let lists = partitions
            .into_iter()
            .map(|partition| self.ask_here(partition, request.clone()));
        listed(request, lists).await
    }

    /// Sends a request to every coordinator. A broker responds for the partitions that it believes
    /// to lead, so a list is complete only if no leadership has changed meanwhile.
    async fn list(&self, request: &GroupRequest) -> Answer {
        let image = self.image()?;
        if let GroupRequest::Purged { .. } = request {
            return self.ask_leaders(&image, request).await;
        }

        self.confirm_leaders(&image).await?;
        let list = self.ask_leaders(&image, request).await?;
        self.confirm_leaders(&image).await?;
        Ok(list)
    }

    /// Fails unless every partition of `__groups` is led in the epoch that `image` has.
    async fn confirm_leaders(&self, image: &Image) -> Result<(), GroupError> {
        let expected = leader_epochs(image);
        let found = self
            .ends
            .of_leaders(expected.keys().copied().collect())
            .await;
        let found = found.into_iter().map(|(at, ends)| (at, ends.leader_epoch));
        match found.eq(expected) {
            true => Ok(()),
            false => Err(GroupError::Unavailable),
        }
    }

    async fn ask_leaders(&self, image: &Image, request: &GroupRequest) -> Answer {
        let Some((_, topic)) = groups_topic(image) else {
            return self.list_here(request).await;
        };
        let leaders: BTreeSet<_> = topic
            .partitions
            .iter()
            .map(|partition| partition.leader)
            .collect();
        let list = async |leader| match leader {
            // A partition of the internal topic has no leader, so its groups cannot be listed. Fail
            // the whole request, because a list without those groups would wrongly imply that they
            // no longer exist.
            None => Err(GroupError::Unavailable),
            Some(leader) if leader == self.me => self.list_here(request).await,
            Some(leader) => self.remote(leader, request).await,
        };
        listed(request, leaders.into_iter().map(list)).await
    }

    async fn ask_here(&self, partition: u32, request: GroupRequest) -> Answer {
        let lost = unanswered(&request);
        let (reply, answer) = oneshot::channel();
        self.inbox
            .send(ToGroups::Request(partition, request, reply))
            .await
            .map_err(|_| GroupError::Unavailable)?;
        // The coordinator task always sends a reply when it rejects a request. A channel that was
        // dropped without a reply therefore means that the task exited while handling the request,
        // and a write may have been applied.
        answer.await.unwrap_or(Err(lost))
    }

    async fn ask_partition(
        &self,
        partition: u32,
        mut request: GroupRequest,
        until: Instant,
    ) -> Answer {
        let deadline = (Instant::now() + FIND_COORDINATOR).min(until - LAST_WORD);
        loop {
            let mut images = self.control.images.clone();
            let image = images.borrow_and_update().clone();
            let answer = match image.and_then(|image| coordinator(&image, partition)) {
                None => Err(GroupError::Unavailable),
                Some(leader) if leader == self.me => {
                    self.ask_here(partition, request.clone()).await
                }
                Some(leader) => self.remote(leader, &request).await,
            };
            match answer {
                Err(GroupError::Unavailable) if Instant::now() < deadline => {
                    // Mark the request as a retry. While this request waits to be resent, a newer
                    // offset commit from the same consumer may reach the coordinator first. The
                    // mark prevents the retry from undoing that newer commit.
                    request.sent_again();
                    let pause = tokio::time::sleep(Duration::from_millis(50));
                    // Once the control task has ended, `changed` fails at once, and must not end
                    // the pause.
                    tokio::select! { Ok(()) = images.changed() => {} () = pause => {} }
                }
                settled => return settled,
            }
        }
    }

    async fn remote(&self, leader: BrokerId, request: &GroupRequest) -> Answer {
        let body = Bytes::from(serde_json::to_vec(request).expect("plain data"));
        match self
            .questions
            .ask(leader, Kind::Group, [body, Bytes::new()], ONE_TRY)
            .await
        {
            Ok(answer) => serde_json::from_slice(&answer).unwrap_or(Err(unanswered(request))),
            Err(LinkError::NotSent | LinkError::Older) => Err(GroupError::Unavailable),
            Err(LinkError::NoAnswer) => Err(unanswered(request)),
        }
    }
}

/// Returns whether a request goes to every coordinator.
fn is_list(request: &GroupRequest) -> bool {
    matches!(
        request,
        GroupRequest::List
            | GroupRequest::ListTransactions
            | GroupRequest::Holds { .. }
            | GroupRequest::Purged { .. }
            | GroupRequest::Settle { .. }
    )
}

/// Waits for the responses of several coordinators to `request`, and merges their lists of groups,
/// transactions or holds into one response.
async fn listed(
    request: &GroupRequest,
    lists: impl Iterator<Item = impl Future<Output = Answer>>,
) -> Answer {
    if let GroupRequest::Purged { .. } = request {
        // Wait for every coordinator instead of stopping at the first error. Stopping early would
        // cancel the purge notifications that are still being sent to the remaining coordinators.
        let failed = join_all(lists).await.into_iter().find(Result::is_err);
        return failed.unwrap_or(Ok(GroupReply::Done));
    }

    let mut names = BTreeSet::new();
    let mut all_active = Vec::new();
    let mut transactions = BTreeMap::new();
    let mut holds = Vec::new();
    for list in try_join_all(lists).await? {
        match list {
            GroupReply::Listed(Listed { groups, active }) => {
                names.extend(groups);
                all_active.extend(active);
            }
            GroupReply::Transactions { all } => transactions.extend(all),
            GroupReply::Holds { offsets } => holds.extend(offsets),
            _ => {}
        }
    }

    Ok(match request {
        GroupRequest::ListTransactions => GroupReply::Transactions {
            all: transactions.into_iter().collect(),
        },
        GroupRequest::Settle { .. } => GroupReply::Done,
        GroupRequest::Holds { .. } => GroupReply::Holds { offsets: holds },
        _ => GroupReply::Listed(Listed {
            groups: names.into_iter().collect(),
            active: all_active,
        }),
    })
}

/// Returns the error for a request whose response was lost. For a write, the outcome is unknown.
fn unanswered(request: &GroupRequest) -> GroupError {
    if request.is_write() {
        GroupError::Unknown
    } else {
        GroupError::Unavailable
    }
}

/// Replies that the request was not applied, because this broker is not the group's coordinator or
/// is not yet ready to act as the coordinator.
fn refuse(reply: oneshot::Sender<Answer>) {
    // The caller may have gone away.
    let _ = reply.send(Err(GroupError::Unavailable));
}

fn reader_of(request: &GroupRequest) -> Reader {
    match request {
        GroupRequest::Join(join) => join.reader.clone(),
        GroupRequest::Commit(commit) => commit.reader.clone(),
        GroupRequest::Leave { group, .. }
        | GroupRequest::Describe { group, .. }
        | GroupRequest::Kafka { group, .. }
        | GroupRequest::Transaction { id: group, .. }
        | GroupRequest::EndOffsets { group, .. }
        | GroupRequest::Delete { group }
        | GroupRequest::Configure { group, .. }
        | GroupRequest::Jobs { group, .. }
        | GroupRequest::Reset { group, .. } => Reader::Group(group.clone()),
        GroupRequest::Selector { reader, .. } => reader.clone(),
        GroupRequest::Work(request) => Reader::Group(request.group.clone()),
        GroupRequest::Redrive { ledger, .. } => Reader::Group(ledger.group.clone()),
        GroupRequest::Mirror { reader, .. } => reader.clone(),
        GroupRequest::Settle { .. } | GroupRequest::Holds { .. } => Reader::Anonymous,
        GroupRequest::Import { progress, .. } => progress.reader(),
        GroupRequest::List | GroupRequest::ListTransactions | GroupRequest::Purged { .. } => {
            Reader::Anonymous
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pubsub_core::ids::TopicId;
    use std::cell::Cell;

    #[tokio::test]
    async fn a_purge_reaches_the_other_coordinators_if_one_is_unavailable() {
        let request = GroupRequest::Purged {
            topic: TopicId(uuid::Uuid::nil()),
            log_starts: Vec::new(),
        };
        let reached = Cell::new(0);
        let ask = async |is_available: bool| {
            if !is_available {
                return Err(GroupError::Unavailable);
            }
            tokio::task::yield_now().await;
            reached.set(reached.get() + 1);
            Ok(GroupReply::Done)
        };
        let result = listed(&request, [false, true, true].into_iter().map(ask)).await;
        assert_eq!((result, reached.get()), (Err(GroupError::Unavailable), 2));

        let result = listed(&request, [true, true].into_iter().map(ask)).await;
        assert_eq!(result, Ok(GroupReply::Done));
    }
}
