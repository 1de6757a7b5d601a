//! The operator's requests to the brokers.
//!
//! One task reads the state of topics, and serves all waiting callers together. If the callers need
//! only a few topics, the task requests each topic individually. Otherwise it requests the list of
//! all topics. Reconciling a thousand topics therefore costs only a few dozen requests. Each caller
//! still gets a state that was read after its call began.
//!
//! Failures are the exception: a failure is cached briefly and also returned to later callers.
//! Without this cache, the reconciliation of each topic would wait separately for unresponsive
//! brokers.

pub(crate) mod preview;
pub mod work;

use crate::crd::GroupsStatus;
use crate::owner::Owner;
use crate::plan::{Observed, Refusals};
use futures::StreamExt;
use pubsub_client::Client;
use pubsub_client::admin::Guard;
use pubsub_client::transport::{CallError, Request, segment};
use pubsub_core::mirror::Mode;
use pubsub_core::mirror::described::{DescribedTopic, DescribedTopics};
use pubsub_core::wire::admin::{
    GroupStatus, Metadata, TopicAltered, TopicCreated, TopicCreation, TopicDescription, TopicPatch,
};
use pubsub_core::wire::error::ProblemCode;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::debug;

/// The capacity of the request queue of the task that observes topics on the brokers. When the
/// queue is full, further callers wait for space.
const ASKS_MAX: usize = 512;
/// The maximum number of topics to request individually. If more topics are needed, the list of all
/// topics is requested instead.
const SINGLE_MAX: usize = 4;
/// How long information about the brokers themselves is cached.
const CLUSTER_AGE_MAX: Duration = Duration::from_secs(1);
/// How long the error of a failed request to the brokers is cached and returned to new callers.
const FAILURE_AGE_MAX: Duration = Duration::from_secs(1);
/// The number of consumer groups whose status is requested concurrently.
const GROUPS_AT_ONCE: usize = 8;
/// The maximum number of groups to request in one call of `Brokers::groups`.
const GROUPS_MAX: usize = 1_000;
/// The time limit for requesting the status of all groups. Without it, the retries for groups with
/// an unavailable coordinator would add up to a long delay.
const GROUPS_TIME_MAX: Duration = Duration::from_secs(30);

struct Ask {
    topic: String,
    answer: oneshot::Sender<Result<Observed, CallError>>,
}

/// The operator's handle to the brokers. Cloning is cheap.
#[derive(Clone)]
pub struct Brokers {
    client: Client,
    asks: mpsc::Sender<Ask>,
}

impl Brokers {
    /// Starts the observer task, which exits when `stop` is cancelled. The task uses `polls`, a
    /// separate client with short timeouts.
    pub fn start(client: Client, polls: Client, stop: CancellationToken) -> Self {
        let (asks, inbox) = mpsc::channel(ASKS_MAX);
        let looker = Looker {
            client: polls,
            cluster: None,
            failed: None,
        };
        tokio::spawn(stop.run_until_cancelled_owned(looker.run(inbox)));
        Self { client, asks }
    }

    /// Returns the brokers' view of a topic. The view is never older than the start of this call.
    ///
    /// # Errors
    /// Fails if no broker responds. Such a failure is cached briefly, so calls that follow soon
    /// afterwards fail too.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
    pub async fn observe(&self, topic: &str) -> Result<Observed, CallError> {
        let (answer, answered) = oneshot::channel();
        let ended = || CallError::Unavailable {
            tries: 0,
            waited: Duration::ZERO,
            last: "the operator is stopping".to_owned(),
        };
        self.asks
            .send(Ask {
                topic: topic.to_owned(),
                answer,
            })
            .await
            .map_err(|_| ended())?;
        answered.await.map_err(|_| ended())?
    }

    /// Returns a topic, or `None` if the controller has confirmed that it does not exist.
    ///
    /// # Errors
    /// Fails if no broker responds, or none can reach the controller.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
    pub async fn confirmed(&self, topic: &str) -> Result<Option<TopicDescription>, CallError> {
        match self.client.admin().topic(topic).await {
            Ok(topic) => Ok(Some(topic)),
            Err(error) if is_not_found(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Creates a topic. Also succeeds if an identical topic already exists.
    ///
    /// # Errors
    /// See [`CallError`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the topic may or may not be created. Retrying is safe.
    pub async fn create(&self, request: &TopicCreation) -> Result<TopicCreated, CallError> {
        self.client
            .admin()
            .ensure_topic(request, &Guard::default())
            .await
    }

    /// Changes a topic that is unowned or owned by `owner_uid`. With `take_ownership`, changes it
    /// regardless of its owner.
    ///
    /// # Errors
    /// `TOPIC_OWNED` if the topic has another owner. See also [`CallError`].
    ///
    /// # Cancel safety
    /// Same as [`Brokers::create`].
    pub async fn alter(
        &self,
        topic: &str,
        change: &TopicPatch,
        owner_uid: &str,
        take_ownership: bool,
    ) -> Result<TopicAltered, CallError> {
        let guard = Guard {
            owner_uid: (!take_ownership).then(|| owner_uid.to_owned()),
            take_ownership,
        };
        self.client.admin().patch_topic(topic, change, &guard).await
    }

    /// Deletes a topic that `owner_uid` owns, and returns whether the topic existed.
    ///
    /// # Errors
    /// `TOPIC_OWNED` if the topic has another owner. `TOPIC_NOT_EMPTY` if `if_empty` is set and the
    /// topic has records. See also [`CallError`].
    ///
    /// # Cancel safety
    /// Same as [`Brokers::create`].
    pub async fn delete(
        &self,
        topic: &str,
        owner_uid: &str,
        if_empty: bool,
    ) -> Result<bool, CallError> {
        match self
            .client
            .admin()
            .delete_topic_as(topic, if_empty, Some(owner_uid))
            .await
        {
            Ok(_) => Ok(true),
            Err(error) if is_not_found(&error) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Removes the owner of a topic, if that owner is `owner`. The topic stays assigned to the
    /// owner's namespace. `home` is the operator's namespace.
    ///
    /// # Errors
    /// Same as [`Brokers::set_owner`].
    ///
    /// # Cancel safety
    /// Same as [`Brokers::create`].
    pub async fn disown(&self, topic: &str, owner: &Owner, home: &str) -> Result<(), CallError> {
        // Check that `owner` really owns the topic, because the brokers also accept the change
        // below for an unowned topic. An object that may not adopt such a topic could otherwise
        // still assign the topic to its own namespace.
        if self
            .observe(topic)
            .await?
            .owner()
            .is_none_or(|found| found.uid != owner.uid)
        {
            return Ok(());
        }
        self.set_owner(topic, &owner.uid, owner.left_behind(home))
            .await
    }

    /// Replaces the owner of a topic that is unowned or owned by `owner_uid`.
    ///
    /// # Errors
    /// `TOPIC_OWNED` if the topic has another owner. See also [`CallError`].
    ///
    /// # Cancel safety
    /// Same as [`Brokers::create`].
    pub async fn set_owner(
        &self,
        topic: &str,
        owner_uid: &str,
        owner: Option<Value>,
    ) -> Result<(), CallError> {
        let change = TopicPatch::default().with_owner(Some(owner));
        self.alter(topic, &change, owner_uid, false).await.map(drop)
    }

    /// Returns each topic's owner as stored on the brokers.
    ///
    /// # Errors
    /// Fails if no broker responds.
    pub async fn owners(&self) -> Result<BTreeMap<String, Option<Value>>, CallError> {
        let list = self.client.admin().topics(false).await?;
        Ok(list
            .topics
            .into_iter()
            .map(|topic| (topic.name, topic.config.owner))
            .collect())
    }

    /// Returns a summary of each topic's consumer groups. A group whose request fails or times out
    /// is omitted.
    ///
    /// # Errors
    /// Fails if no broker responds.
    pub async fn groups(&self) -> Result<BTreeMap<String, GroupsStatus>, CallError> {
        let admin = self.client.admin();
        let ids: Vec<String> = admin
            .groups()
            .await?
            .groups
            .into_iter()
            .take(GROUPS_MAX)
            .map(|group| group.group_id)
            .collect();
        let answers: Vec<_> = futures::stream::iter(ids)
            .map(|id| {
                let admin = admin.clone();
                async move { admin.group_status(&id).await }
            })
            .buffer_unordered(GROUPS_AT_ONCE)
            .take_until(tokio::time::sleep(GROUPS_TIME_MAX))
            .collect()
            .await;
        Ok(by_topic(answers.into_iter().flat_map(known_lags)))
    }
}

/// Returns (topic, group, lag) for each partition of the topics in which the lag is known. One
/// unknown partition omits its topic, because zero would mean that the group has read all records.
fn known_lags(answer: Result<GroupStatus, CallError>) -> Vec<(String, String, i64)> {
    // A failed request means that the group was just deleted or that its coordinator is
    // unavailable. Skip only this group, because other groups are unaffected.
    let answer = answer.inspect_err(|error| debug!(%error, "a group was skipped"));
    let Ok(GroupStatus {
        group_id,
        partitions,
        ..
    }) = answer
    else {
        return Vec::new();
    };
    let lag = |lag: Option<u64>| lag.and_then(|lag| i64::try_from(lag).ok());
    let unknown = partitions.iter().filter(|at| at.lag.is_none());
    let unknown: BTreeSet<&String> = unknown.map(|at| &at.topic).collect();
    let known = partitions
        .iter()
        .filter(|at| !unknown.contains(&at.topic))
        .filter_map(|at| Some((at.topic.clone(), group_id.clone(), lag(at.lag)?)));
    known.collect()
}

/// Summarizes (topic, group, partition lag) tuples by topic. Each summary has the number of groups,
/// the highest lag of any partition, and the group with that lag.
fn by_topic(lags: impl Iterator<Item = (String, String, i64)>) -> BTreeMap<String, GroupsStatus> {
    let mut worst: BTreeMap<String, BTreeMap<String, i64>> = BTreeMap::new();
    for (topic, group, lag) in lags {
        let most = worst.entry(topic).or_default().entry(group).or_default();
        *most = lag.max(*most);
    }
    let sum_up = |groups: BTreeMap<String, i64>| {
        let furthest = groups.iter().max_by_key(|(_, lag)| **lag);
        GroupsStatus {
            count: u32::try_from(groups.len()).unwrap_or(u32::MAX),
            max_lag: furthest.map_or(0, |(_, lag)| *lag),
            max_lag_group: furthest
                .filter(|(_, lag)| **lag > 0)
                .map(|(group, _)| group.clone()),
        }
    };
    worst
        .into_iter()
        .map(|(topic, groups)| (topic, sum_up(groups)))
        .collect()
}

fn is(error: &CallError, code: ProblemCode) -> bool {
    error
        .problem()
        .is_some_and(|problem| problem.code() == code)
}

fn is_not_found(error: &CallError) -> bool {
    is(error, ProblemCode::TopicNotFound)
}

/// Topics and their modes, by name.
type Topics = BTreeMap<String, DescribedTopic>;

/// The task that observes topics on the brokers.
struct Looker {
    client: Client,
    /// The last observation of the cluster, without topics, and its time.
    cluster: Option<(Instant, Arc<Observed>)>,
    /// The error from the last failed request about the cluster, and its time.
    failed: Option<(Instant, CallError)>,
}

impl Looker {
    async fn run(mut self, mut inbox: mpsc::Receiver<Ask>) {
        let mut asks = Vec::new();
        while inbox.recv_many(&mut asks, ASKS_MAX).await > 0 {
            self.answer(std::mem::take(&mut asks)).await;
        }
    }

    async fn answer(&mut self, asks: Vec<Ask>) {
        let (facts, topics) = match self.poll(&asks).await {
            Ok(seen) => seen,
            Err(error) => {
                for ask in asks {
                    // A send error only means that the caller has stopped waiting.
                    let _ = ask.answer.send(Err(error.clone()));
                }
                return;
            }
        };
        for ask in asks {
            let found = topics.get(&ask.topic);
            let mirror = found.and_then(|it| it.mirror.as_ref());
            let _ = ask.answer.send(Ok(Observed {
                topic: found.map(|it| it.topic.clone()),
                is_read_only: found.is_some_and(|it| it.mode() != Mode::Writable),
                may_exceed_retention: mirror.is_some_and(|it| {
                    it.mode == Mode::Writable && it.source.is_some() && it.predecessor.is_none()
                }),
                ..(*facts).clone()
            }));
        }
    }

    async fn poll(&mut self, asks: &[Ask]) -> Result<(Arc<Observed>, Topics), CallError> {
        let facts = self.cluster().await?;
        // Request the whole topic list if many topics are needed, or if there is no controller.
        // Without a controller, a broker cannot confirm that a single topic does not exist, but it
        // can still list its topics.
        if asks.len() > SINGLE_MAX || !facts.controller {
            let answer = self
                .client
                .transport()
                .send(Request::get("/admin/topics"))
                .await?;
            if !facts.controller {
                // The broker that responded may be cut off from the rest of the cluster, so send
                // the next request to a different broker.
                self.client.transport().avoid(&answer.broker);
            }
            let list: DescribedTopics = answer.json()?;
            let topics = list
                .topics
                .into_iter()
                .map(|it| (it.topic.name.clone(), it));
            return Ok((facts, topics.collect()));
        }
        let mut topics = BTreeMap::new();
        for ask in asks {
            let request = Request::get(format!("/admin/topics/{}", segment(&ask.topic)));
            match self.client.transport().send(request).await {
                Ok(answer) => {
                    let described: DescribedTopic = answer.json()?;
                    topics.insert(described.topic.name.clone(), described);
                }
                Err(error) if is_not_found(&error) => {}
                Err(error) => return Err(error),
            }
        }
        Ok((facts, topics))
    }

    async fn cluster(&mut self) -> Result<Arc<Observed>, CallError> {
        if let Some((at, facts)) = &self.cluster
            && at.elapsed() < CLUSTER_AGE_MAX
        {
            return Ok(Arc::clone(facts));
        }
        if let Some(error) = self.just_failed(Instant::now()) {
            return Err(error);
        }
        match self.ask_cluster().await {
            Ok(facts) => {
                let facts = Arc::new(facts);
                // Cache the cluster's state only if the cluster has a controller. During an
                // election, the state is requested every time, so that the new controller is
                // noticed immediately. The same goes for refusals, which a new topic may share.
                self.cluster = (facts.controller && *facts.refusals == Refusals::default())
                    .then(|| (Instant::now(), Arc::clone(&facts)));
                Ok(facts)
            }
            Err(error) => {
                self.failed = Some((Instant::now(), error.clone()));
                Err(error)
            }
        }
    }

    fn just_failed(&self, now: Instant) -> Option<CallError> {
        let recent = |at: Instant| now.saturating_duration_since(at) < FAILURE_AGE_MAX;
        self.failed
            .as_ref()
            .filter(|(at, _)| recent(*at))
            .map(|(_, error)| error.clone())
    }

    async fn ask_cluster(&self) -> Result<Observed, CallError> {
        let list = self.client.admin().brokers().await?;
        // Learn the brokers' individual addresses, so that the client can avoid a failed broker. A
        // load-balanced address may still route to a broker that has just failed.
        self.client
            .transport()
            .learn(list.brokers.iter().map(|broker| &broker.api_base));
        let metadata: Metadata = self
            .client
            .transport()
            .json(Request::get("/metadata"))
            .await?;
        let health = Request::get("/healthz/cluster");
        Ok(Observed {
            refusals: Arc::new(self.client.transport().json(health).await?),
            topic: None,
            is_read_only: false,
            may_exceed_retention: false,
            controller: list.leader_id.is_some(),
            brokers: list.brokers,
            cluster_id: metadata.cluster_id.map(|id| id.to_string()),
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use serde_json::json;

    #[tokio::test]
    async fn whoever_asks_right_after_a_failure_is_told_of_it_and_does_not_wait() {
        let error = CallError::Unavailable {
            tries: 7,
            waited: Duration::ZERO,
            last: "gone".to_owned(),
        };
        let failed_at = Instant::now();
        let failed = Some((failed_at, error));
        // Nothing listens at this address, so a real request would be retried for a minute.
        let client = Client::new(&["http://127.0.0.1:1"]).unwrap();
        let mut looker = Looker {
            client,
            cluster: None,
            failed,
        };
        assert!(
            looker.just_failed(failed_at + FAILURE_AGE_MAX).is_none(),
            "then it looks again"
        );
        let (asks, answers): (Vec<Ask>, Vec<_>) = (0..3)
            .map(|index| {
                let (answer, answered) = oneshot::channel();
                (
                    Ask {
                        topic: index.to_string(),
                        answer,
                    },
                    answered,
                )
            })
            .unzip();
        looker.answer(asks).await;
        for answered in answers {
            let told = answered.await.unwrap().unwrap_err();
            assert!(
                matches!(told, CallError::Unavailable { tries: 7, .. }),
                "{told}"
            );
        }
    }

    #[test]
    fn the_group_furthest_behind_is_named_and_one_that_has_read_all_is_not() {
        let lag = |topic: &str, group: &str, lag| (topic.to_owned(), group.to_owned(), lag);
        let topics = by_topic(
            [
                lag("a", "one", 3),
                lag("a", "one", 40),
                lag("a", "two", 7),
                lag("b", "one", 0),
            ]
            .into_iter(),
        );
        assert_eq!(
            topics["a"],
            GroupsStatus {
                count: 2,
                max_lag: 40,
                max_lag_group: Some("one".to_owned())
            }
        );
        assert_eq!(
            topics["b"],
            GroupsStatus {
                count: 1,
                max_lag: 0,
                max_lag_group: None
            }
        );
    }

    #[test]
    fn a_group_or_a_lag_that_nobody_knows_is_left_out_and_not_taken_for_zero() {
        let away = CallError::Unavailable {
            tries: 3,
            waited: Duration::ZERO,
            last: "no coordinator".to_owned(),
        };
        let partition = |topic: &str, partition: u32, lag: Option<u64>| {
            json!({
                "topic": topic, "partition": partition, "committed": 0, "next_offset": 1, "high_watermark": null,
                "lag": lag, "consumer_id": null, "stuck": false,
            })
        };
        let partitions = [
            partition("a", 0, Some(4)),
            partition("b", 0, Some(0)),
            partition("b", 1, None),
        ];
        let group = json!({"group_id": "one", "members": [], "partitions": partitions});
        let answers = [Err(away), Ok(serde_json::from_value(group).unwrap())];
        let topics = by_topic(answers.into_iter().flat_map(known_lags));
        let known = GroupsStatus {
            count: 1,
            max_lag: 4,
            max_lag_group: Some("one".to_owned()),
        };
        assert_eq!(topics, [("a".to_owned(), known)].into());
    }
}
