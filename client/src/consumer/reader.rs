//! A consumer's identity, and the requests that carry it.

use super::ConsumerConfig;
use crate::transport::{Answer, Request};
use pubsub_api::ids::{ConsumerId, GroupId, InvalidName, Offset, TopicId};
use pubsub_api::wire::client::{
    CommitRequest, READ_MS_HEADER, SubscribeRequest, Subscribed, SubscribedPartition,
    UnsubscribeRequest,
};
use pubsub_api::wire::selected::{SelectedTopic, SubscribeTopics, TopicCommit, UnsubscribeTopics};
use reqwest::Method;

/// The maximum number of characters of the host name in a generated consumer id.
const HOST_CHARS_MAX: usize = 64;

/// A consumer's identity, as brokers know it.
#[derive(Clone, Debug)]
pub(super) struct Reader {
    /// The topic, or the selector of a consumer of several topics.
    topic: String,
    group: Option<GroupId>,
    consumer: Option<ConsumerId>,
    /// A random id for this `Consumer`. It lets the coordinator distinguish two group members that
    /// use the same consumer id.
    instance: Option<String>,
    standby: bool,
    /// The partitions that a consumer without a group reads. Empty means all.
    partitions: Vec<u32>,
    /// The epoch that the coordinator last returned. `None` while the consumer is not a member.
    pub(super) member_epoch: Option<u64>,
}

impl Reader {
    /// Creates the identity from a consumer's configuration, and validates its group id and
    /// consumer id. A group member without a configured consumer id gets a unique one.
    pub(super) fn of(config: &ConsumerConfig) -> Result<Self, InvalidName> {
        let group = config.group.as_deref().map(GroupId::try_from).transpose()?;
        let consumer = config
            .consumer
            .clone()
            .or_else(|| group.as_ref().map(|_| made_up_name()));
        Ok(Self {
            topic: config.topic.clone(),
            instance: group
                .as_ref()
                .map(|_| format!("{:016x}", rand::random::<u64>())),
            standby: group.is_some() && config.standby,
            group,
            consumer: consumer.map(ConsumerId::try_from).transpose()?,
            partitions: config.partitions.clone(),
            member_epoch: None,
        })
    }

    /// Selects the partitions to read from a subscription response.
    pub(super) fn wanted(&self, subscribed: &Subscribed) -> Vec<SubscribedPartition> {
        let given = &subscribed.partitions;
        let only: &[u32] = match self.partitions.as_slice() {
            _ if self.group.is_some() => return given.clone(),
            // Older brokers do not list the topic's partitions in the response. In that case, read
            // only partition 0.
            [] if given.is_empty() => &[0],
            [] => return given.clone(),
            only => only,
        };
        // If a configured partition is not in the response, create a placeholder entry for it. The
        // partition is then polled anyway, so that a broker reports that it does not exist.
        let unknown = |partition| SubscribedPartition {
            partition,
            start_offset: subscribed.start_offset,
            committed: subscribed.committed,
            has_position: false,
            leader: None,
        };
        let known = |partition: u32| {
            given
                .iter()
                .find(|given| given.partition == partition)
                .copied()
        };
        only.iter()
            .map(|partition| known(*partition).unwrap_or_else(|| unknown(*partition)))
            .collect()
    }

    /// Builds the request that joins the group or renews the membership. `owned` lists the
    /// partitions that the member currently reads. If an existing member passes `None`, the request
    /// only renews its session.
    pub(super) fn subscription(&self, owned: Option<Vec<u32>>) -> Request {
        Request::new(Method::POST, "/subscribe").json(&SubscribeRequest {
            topic: self.topic.clone(),
            group_id: self.group.clone(),
            consumer_id: self.consumer.clone(),
            from_offset: None,
            standby: self.standby,
            member_epoch: self.member_epoch,
            owned,
            instance: self.instance.clone(),
        })
    }

    /// Builds the request that polls a partition.
    pub(super) fn poll(&self, partition: u32) -> Request {
        Request::get("/poll")
            .query("topic", &self.topic)
            .query("partition", partition)
            .query_opt("group_id", self.group.as_ref())
            .query_opt("consumer_id", self.consumer.as_ref())
            .query_opt("member_epoch", self.member_epoch)
            .query_opt("instance", self.instance.as_ref())
    }

    /// Builds the request that commits `offset` as the last processed record of a partition. An
    /// offset of −1 means that no record has been processed.
    pub(super) fn commit(&self, topic: Option<TopicId>, partition: u32, offset: i64) -> Request {
        let commit = CommitRequest {
            topic: self.topic.clone(),
            partition: Some(partition),
            offset: Some(offset),
            next_offset: None,
            group_id: self.group.clone(),
            consumer_id: self.consumer.clone(),
            member_epoch: self.member_epoch,
            instance: self.instance.clone(),
        };
        let request = Request::new(Method::POST, "/commit");
        match topic {
            Some(id) => request.json(&TopicCommit::new(id, commit)),
            None => request.json(&commit),
        }
    }

    /// Builds the request that leaves the group. Returns `None` if there is no group.
    pub(super) fn unsubscription(&self) -> Option<Request> {
        let body = UnsubscribeRequest {
            topic: self.topic.clone(),
            group_id: self.group.clone()?,
            consumer_id: self.consumer.clone()?,
            member_epoch: self.member_epoch,
        };
        Some(Request::new(Method::POST, "/unsubscribe").json(&body))
    }

    /// Returns whether brokers store this reader's offsets when it reads several topics.
    pub(super) fn has_offsets(&self) -> bool {
        self.consumer.is_some()
    }

    /// Builds the request that takes over the consumer id in all topics of the selector or, for a
    /// member, only renews its sessions. Returns `None` if there is no group.
    pub(super) fn topics_subscription(&self) -> Option<Request> {
        let topics = self.topic.as_str();
        let mut body = SubscribeTopics::new(topics, self.group.clone()?, self.consumer.clone()?);
        body.member_epoch = self.member_epoch;
        body.instance.clone_from(&self.instance);
        Some(Request::new(Method::POST, "/subscribe").json(&body))
    }

    /// Builds the request that polls all topics of the selector.
    pub(super) fn topics_poll(&self) -> Request {
        Request::get("/poll")
            .query("topics", &self.topic)
            .query_opt("group_id", self.group.as_ref())
            .query_opt("consumer_id", self.consumer.as_ref())
            .query_opt("instance", self.instance.as_ref())
    }

    /// Builds the request that commits a record which was returned together with `topic`.
    pub(super) fn topic_commit(
        &self,
        topic: &SelectedTopic,
        partition: u32,
        offset: Offset,
    ) -> Request {
        let commit = CommitRequest {
            topic: topic.topic.clone(),
            partition: Some(partition),
            offset: None,
            next_offset: Some(offset + 1),
            group_id: self.group.clone(),
            consumer_id: self.consumer.clone(),
            member_epoch: self.group.as_ref().map(|_| topic.member_epoch),
            instance: self.instance.clone(),
        };
        Request::new(Method::POST, "/commit").json(&TopicCommit::new(topic.topic_id, commit))
    }

    /// Builds the request that leaves the group in all topics of the selector. Returns `None` if
    /// there is no group.
    pub(super) fn topics_unsubscription(&self) -> Option<Request> {
        let topics = self.topic.as_str();
        let mut body = UnsubscribeTopics::new(topics, self.group.clone()?, self.consumer.clone()?);
        body.member_epoch = self.member_epoch;
        Some(Request::new(Method::POST, "/unsubscribe").json(&body))
    }
}

/// Generates a consumer id that shows where the consumer runs: the host name, the process id and
/// eight random characters.
fn made_up_name() -> String {
    let host = hostname::get().unwrap_or_default();
    let valid = |c: &char| c.is_ascii_alphanumeric() || "._-".contains(*c);
    let host: String = host
        .to_string_lossy()
        .chars()
        .filter(valid)
        .take(HOST_CHARS_MAX)
        .collect();
    format!(
        "{host}-{}-{:08x}",
        std::process::id(),
        rand::random::<u32>()
    )
}

/// Returns the time of a poll's response.
pub(super) fn read_ms_of(answer: &Answer) -> Option<i64> {
    answer.header(READ_MS_HEADER)?.parse().ok()
}

/// Tells the broker when the offset in a poll or a commit was reached.
pub(super) fn with_read_ms(request: Request, read_ms: Option<i64>) -> Request {
    match read_ms {
        Some(ms) => request.header(READ_MS_HEADER, ms.into()),
        None => request,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_member_without_a_name_is_given_one_that_no_other_has() {
        let reader = || Reader::of(&ConsumerConfig::worker("t", "g")).unwrap();
        let one = reader();
        let other = reader();
        let name = one.consumer.clone().unwrap();
        assert!(
            name.as_str().contains(&format!("-{}-", std::process::id())),
            "{name}"
        );
        assert_ne!(one.consumer, other.consumer);
        assert_ne!(one.instance, other.instance);
        assert!(
            Reader::of(&ConsumerConfig::anonymous("t"))
                .unwrap()
                .consumer
                .is_none()
        );
    }

    #[test]
    fn an_empty_name_is_refused() {
        assert!(Reader::of(&ConsumerConfig::worker("t", "")).is_err());
        assert!(Reader::of(&ConsumerConfig::group("t", "g", "")).is_err());
    }
}
