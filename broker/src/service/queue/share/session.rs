//! Serves the requests of a share session: acknowledges a consumer's records, and acquires new ones.
//! As in Kafka, a session ends with its connection, and its records are then released.

use super::super::{COORDINATOR_WAIT, UNREAD_PAUSE, next_wait_ms, no_result, receipts_of};
use super::records::{self, Acquired};
use crate::service::context::Context;
use crate::service::error::{ServiceError, ServiceResult, invalid_name, unavailable};
use crate::service::groups::patterns::refusal;
use crate::service::limits::memory::Lease;
use crate::service::queue::share::start_share_queues;
use crate::service::read::fetch::session_pool::{
    SessionMemory, reserve_fetch_session, resize_fetch_session,
};
use crate::service::topics::Topic;
use crate::service::{Service, queue};
use futures::future::join_all;
use pubsub_core::Mono;
use pubsub_core::group::kafka::share::session::{self, Fetch, Refusal, Request};
use pubsub_core::group::selectors::{
    Candidate, Operation, SelectorReply, TakeAny, WorkedAny, digest,
};
use pubsub_core::group::work::{Take, Verdicts, Worked, hash_of_key};
use pubsub_core::group::{Reader, requests};
use pubsub_core::ids::{GroupId, TopicId, TopicPartition};
use pubsub_core::limits::{POLL_BYTES_MAX, POLL_WAIT_MS_MAX};
use pubsub_core::quota::Rate;
use pubsub_core::selector::Selector;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, oneshot};
use tokio::time::Instant;

/// How often a take is sent again because the coordinator has forgotten its topics.
const RELISTINGS_MAX: usize = 3;
/// The failure reasons of jobs, which their dead letters show.
const RELEASED: &str = "a Kafka share consumer released the record";
const REJECTED: &str = "a Kafka share consumer rejected the record";
const CLOSED: &str = "a Kafka share consumer closed its session without acknowledging the record";

/// Why a request, or a part of it, failed.
#[derive(Clone)]
pub(crate) enum Failure {
    Session(Refusal),
    /// The memory for sessions is used up.
    NoMemory,
    /// The consumer must fetch the partition from its leader.
    NotLeader,
    Service(ServiceError),
}

/// The result of a request.
#[derive(Default)]
pub(crate) struct Served {
    /// The partitions that the request lists, and all others that have records or an error.
    pub(crate) partitions: BTreeMap<TopicPartition, OfPartition>,
    pub(crate) lock_ms: u64,
    /// The topics that the request tried to read.
    pub(crate) topics: Vec<Topic>,
    pub(crate) lease: Lease,
}

/// The result for one partition.
#[derive(Default)]
pub(crate) struct OfPartition {
    pub(crate) unacknowledged: Option<Failure>,
    pub(crate) unfetched: Option<Failure>,
    pub(crate) acquired: Acquired,
}

impl Served {
    fn of(&mut self, topic: TopicId, partition: u32) -> &mut OfPartition {
        let at = TopicPartition { topic, partition };
        self.partitions.entry(at).or_default()
    }
}

/// Holds a connection's share session. The lock serves its requests in their order.
#[derive(Clone, Default)]
pub(crate) struct SessionSlot(Arc<Mutex<Option<ShareConsumer>>>);

impl SessionSlot {
    /// Serves a `ShareFetch` or `ShareAcknowledge` request. With `only_led`, records are acquired
    /// only in the partitions that this broker leads.
    pub(crate) async fn serve(
        self,
        service: Service,
        cx: Context,
        request: Request,
        only_led: bool,
    ) -> Result<Served, Failure> {
        let mut slot = self.0.lock_owned().await;

        // Run in a separate task that continues if the client disconnects, because jobs already
        // reserved for the client must be released.
        let (respond, response) = oneshot::channel();
        tokio::spawn(async move {
            let result = exchange(&service, &cx, &mut slot, &request, only_led).await;
            if let Err(Ok(unsent)) = respond.send(result)
                && let Some(session) = slot.as_mut()
            {
                session.take_back(unsent).await;
            }
        });
        let failed = |_| Err(Failure::Service(no_result()));
        response.await.unwrap_or_else(failed)
    }
}

async fn exchange(
    service: &Service,
    cx: &Context,
    slot: &mut Option<ShareConsumer>,
    request: &Request,
    only_led: bool,
) -> Result<Served, Failure> {
    cx.may_use_group(&request.group).map_err(Failure::Service)?;
    if request.opens_session().map_err(Failure::Session)? {
        *slot = None;
        *slot = Some(ShareConsumer::open(service, cx, request)?);
    }

    let session = slot.as_mut().ok_or(Failure::Session(Refusal::NotFound))?;
    let now = session.now();
    session
        .state
        .advance(now, request)
        .map_err(Failure::Session)?;

    let mut served = Served::default();
    session.acknowledge(cx, request, &mut served).await;
    if let Some(wanted) = request.wanted() {
        session.fetch(cx, wanted, only_led, &mut served).await;
    }
    served.lock_ms = session.state.lock_ms();

    if request.closes_session() {
        session.release().await;
        *slot = None;
    } else if !session.reserve(0) {
        *slot = None;
        return Err(Failure::NoMemory);
    }
    Ok(served)
}

struct ShareConsumer {
    service: Service,
    group: GroupId,
    /// The hash of the member id, which the consumer's sessions at all brokers share.
    worker: u64,
    state: session::ShareSession,
    /// The session's topics that are known to have a queue.
    started: BTreeSet<TopicId>,
    opened: Instant,
    memory: SessionMemory,
}

impl Drop for ShareConsumer {
    fn drop(&mut self) {
        // Without a runtime the broker is stopping, and the locks expire instead.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(self.release());
        }
    }
}

impl ShareConsumer {
    fn open(service: &Service, cx: &Context, request: &Request) -> Result<Self, Failure> {
        let group = GroupId::try_from(request.group.as_str())
            .map_err(|error| Failure::Service(invalid_name(&error, &["group"])))?;
        let state = session::ShareSession::new(request);
        let memory = reserve_fetch_session(service, cx, state.bytes(0));
        Ok(Self {
            service: service.clone(),
            group,
            worker: hash_of_key(request.member.as_bytes()),
            state,
            started: BTreeSet::new(),
            opened: Instant::now(),
            memory: memory.ok_or(Failure::NoMemory)?,
        })
    }

    fn now(&self) -> Mono {
        Mono::try_from(self.opened.elapsed().as_millis()).unwrap_or(Mono::MAX)
    }

    /// Resizes the session's memory, so that it can hold `more` further records.
    fn reserve(&mut self, more: usize) -> bool {
        let bytes = self.state.bytes(more);
        resize_fetch_session(&self.service, &mut self.memory, bytes)
    }

    /// Looks up a topic that the caller may read in the session's group.
    fn topic(&self, cx: &Context, id: TopicId) -> ServiceResult<Topic> {
        let topic = self.service.topic_to_describe_by_id(cx, id)?;
        cx.may_consume(topic.name.as_str(), Some(&self.group))?;
        Ok(topic)
    }

    /// Applies a request's acknowledgements. They succeed only once the coordinator has committed
    /// them.
    async fn acknowledge(&mut self, cx: &Context, request: &Request, served: &mut Served) {
        let mut by_topic: BTreeMap<TopicId, (Topic, Verdicts)> = BTreeMap::new();
        for (at, acknowledgements) in &request.partitions {
            let result = served.of(at.topic, at.partition);
            if acknowledgements.is_empty() {
                continue;
            }

            let found = self.topic(cx, at.topic).map_err(Failure::Service);
            let translated = found.and_then(|topic| {
                let own = by_topic.entry(at.topic);
                let (_, verdicts) = own.or_insert_with(|| (topic, Verdicts::default()));
                self.state
                    .translate(*at, acknowledgements, request.renews, verdicts)
                    .map_err(Failure::Session)
            });
            result.unacknowledged = translated.err();
        }

        let mut parts = Vec::new();
        let mut commits = Vec::new();
        for (topic, verdicts) in by_topic.values() {
            for part in with_reasons(verdicts.clone()) {
                commits.push(queue::work(
                    &self.service,
                    topic,
                    &self.group,
                    part.clone(),
                    None,
                ));
                parts.push((topic.id, part));
            }
        }
        let results = join_all(commits).await;

        for ((topic, verdicts), result) in parts.into_iter().zip(results) {
            match result {
                Ok(worked) => {
                    self.state
                        .settle(self.now(), topic, &verdicts, &worked.refused);
                    for receipt in &worked.refused {
                        let stale = Failure::Session(Refusal::NotAcquired);
                        let partition = request.partition_of(topic, receipt);
                        served.of(topic, partition).unacknowledged = Some(stale);
                    }
                }
                Err(error) => {
                    let Verdicts {
                        done,
                        retry,
                        dead,
                        renew,
                        gone,
                        ..
                    } = verdicts;
                    for receipt in [done, retry, dead, renew, gone].into_iter().flatten() {
                        let partition = request.partition_of(topic, &receipt);
                        let result = &mut served.of(topic, partition).unacknowledged;
                        result.get_or_insert_with(|| Failure::Service(error.clone()));
                    }
                }
            }
        }
    }

    /// Waits for records of the session's partitions.
    async fn fetch(&mut self, cx: &Context, wanted: &Fetch, only_led: bool, served: &mut Served) {
        let wait = Duration::from_millis(wanted.wait_ms.min(POLL_WAIT_MS_MAX));
        let deadline = Instant::now() + wait;
        let candidates = self.candidates(cx, only_led, served);

        let result = self.acquire(cx, wanted, &candidates, deadline, served);
        match result.await {
            Ok(true) => return,
            Ok(false) => {}
            Err(error) => {
                for candidate in candidates {
                    for partition in candidate.only.unwrap_or_default() {
                        let failure = Failure::Service(error.clone());
                        served.of(candidate.topic, partition).unfetched = Some(failure);
                    }
                }
            }
        }

        // Clients repeat an empty or failed fetch at once.
        tokio::time::sleep_until(deadline.min(Instant::now() + UNREAD_PAUSE)).await;
    }

    /// Returns the partitions that can be served, and notes an error for each of the others.
    fn candidates(&self, cx: &Context, only_led: bool, served: &mut Served) -> Vec<Candidate> {
        let mut candidates = Vec::new();
        for (id, mut only) in self.state.topics() {
            let topic = self.topic(cx, id).map_err(Failure::Service);
            only.retain(|&partition| {
                let found = topic.as_ref().map_err(Failure::clone);
                let checked = found.and_then(|topic| self.check(topic, partition, only_led));
                if let Err(failure) = &checked {
                    served.of(id, partition).unfetched = Some(failure.clone());
                }
                checked.is_ok()
            });

            if let Ok(topic) = topic
                && !only.is_empty()
            {
                candidates.push(Candidate {
                    topic: id,
                    name: topic.name.clone(),
                    partitions: topic.partitions(),
                    rank: 0,
                    only: Some(only),
                });
                served.topics.push(topic);
            }
        }
        candidates
    }

    fn check(&self, topic: &Topic, partition: u32, only_led: bool) -> Result<(), Failure> {
        topic.partition(partition).map_err(Failure::Service)?;
        let leader = topic.entry.partitions[partition as usize].leader;
        if only_led && leader != Some(self.service.id) {
            return Err(Failure::NotLeader);
        }
        Ok(())
    }

    /// Takes the jobs of one of the candidates. Returns whether any was delivered or dropped.
    async fn acquire(
        &mut self,
        cx: &Context,
        wanted: &Fetch,
        candidates: &[Candidate],
        deadline: Instant,
        served: &mut Served,
    ) -> ServiceResult<bool> {
        self.start(&served.topics).await?;
        let mut candidates = candidates.to_vec();
        candidates.retain(|candidate| self.started.contains(&candidate.topic));

        let records_max = self.state.capacity(wanted.records_max);
        if candidates.is_empty() || records_max == 0 {
            return Ok(false);
        }
        // A tenant over its quota gets no records, and the response has a throttle time.
        let Ok(quota_bytes) = self
            .service
            .quotas
            .admit_read(cx, &served.topics, deadline)
            .await
        else {
            return Ok(false);
        };

        let WorkedAny { topic, worked, .. } =
            self.take(cx, &candidates, records_max, deadline).await?;
        let source = served.topics.iter().find(|it| Some(it.id) == topic);
        let Some(source) = source.filter(|_| !worked.taken.is_empty()).cloned() else {
            return Ok(false);
        };

        let bytes_max = wanted.bytes_max.min(quota_bytes).clamp(1, POLL_BYTES_MAX);
        let fetched = candidates.iter().find(|it| it.topic == source.id);
        let fallback = fetched.and_then(|it| it.only.as_ref()?.first().copied());
        let source = (&source, fallback.unwrap_or_default());
        Ok(self.deliver(cx, source, &worked, bytes_max, served).await)
    }

    /// Creates the queues of the topics that are new in the session. A member's heartbeat has
    /// usually done so, but a fetch needs no membership.
    async fn start(&mut self, topics: &[Topic]) -> ServiceResult<()> {
        let mut new = topics.to_vec();
        new.retain(|topic| !self.started.contains(&topic.id));
        let unstarted = start_share_queues(&self.service, &self.group, &new).await?;

        let ids = topics.iter().map(|topic| topic.id);
        self.started = ids.filter(|id| !unstarted.contains(id)).collect();
        Ok(())
    }

    /// Waits at the coordinator for jobs. `candidates` must not be empty.
    async fn take(
        &self,
        cx: &Context,
        candidates: &[Candidate],
        records_max: u32,
        deadline: Instant,
    ) -> ServiceResult<WorkedAny> {
        // A selector cannot list as many topics as a session can have. It need not, because
        // candidates with partitions are admitted without it.
        let selector = candidates[0].name.as_str().parse::<Selector>();
        let selector = selector.map_err(|error| unavailable(error.to_string()))?;
        let digest = digest(&selector, candidates);

        for relistings in 0..=RELISTINGS_MAX {
            let wait_ms = next_wait_ms(cx, deadline);
            let operation = Operation::Take(TakeAny {
                digest,
                candidates: (relistings > 0).then(|| candidates.to_vec()),
                take: Take {
                    records_max,
                    wait_ms,
                    ack_wait_ms: None,
                    worker: Some(self.worker),
                    receive: None,
                },
            });
            let reader = Reader::Group(self.group.clone());
            let request = requests::selector(reader, selector.clone(), operation);

            let until = Instant::now() + Duration::from_millis(wait_ms) + COORDINATOR_WAIT;
            match self.service.group(request, until).await? {
                SelectorReply::Worked(reply) => return Ok(reply),
                SelectorReply::NeedsCandidates => {}
                SelectorReply::NewTopic => break,
                other => return Err(refusal(&other)),
            }
        }
        Ok(WorkedAny::default())
    }

    /// Adds the records of reserved jobs to the response, and reports the jobs that cannot be sent
    /// to the coordinator. Returns whether any job was delivered or dropped.
    async fn deliver(
        &mut self,
        cx: &Context,
        (topic, fallback): (&Topic, u32),
        worked: &Worked,
        bytes_max: usize,
        served: &mut Served,
    ) -> bool {
        let read = records::read(&self.service, cx, (topic, fallback), worked, bytes_max).await;

        // The grant may have been revoked during the wait. The next request reports that.
        let name = topic.name.as_str();
        if cx.may_consume(name, Some(&self.group)).is_err() || !self.reserve(worked.taken.len()) {
            let all = Verdicts {
                back: receipts_of(worked),
                ..Verdicts::default()
            };
            report(&self.service, &self.group, topic.id, all).await;
            return false;
        }

        let now = self.now();
        let metrics = &self.service.metrics;
        for (partition, acquired) in read.partitions {
            for (receipt, _) in &acquired.jobs {
                self.state.hold(now, topic.id, *receipt, worked.ack_wait_ms);
                metrics.share_records_acquired.inc();
            }
            served.of(topic.id, partition).acquired = acquired;
        }
        served.lease = read.lease;
        self.service.quotas.charge(cx, name, Rate::Read, read.bytes);

        let has_advanced = read.undelivered.back.len() < worked.taken.len();
        report(&self.service, &self.group, topic.id, read.undelivered).await;
        has_advanced
    }

    /// Returns the jobs of a response that was never sent, without counting an attempt.
    async fn take_back(&mut self, unsent: Served) {
        let mut verdicts = Verdicts::default();
        let mut source = None;
        for (at, result) in unsent.partitions {
            for (receipt, _) in result.acquired.jobs {
                verdicts.back.push(receipt);
                source = Some(at.topic);
            }
        }

        // All jobs of a response are from one topic.
        if let Some(topic) = source {
            self.state.settle(self.now(), topic, &verdicts, &[]);
            report(&self.service, &self.group, topic, verdicts).await;
        }
    }

    /// Releases all held records. Their deliveries count, because a record may have crashed the
    /// consumer. One that exits on an error closes its session as cleanly as any other.
    fn release(&mut self) -> impl Future<Output = ()> + Send + use<> {
        let held = self.state.release(self.now());
        let (service, group) = (self.service.clone(), self.group.clone());
        async move {
            for (topic, retry) in held {
                let verdicts = Verdicts {
                    retry,
                    may_have_crashed: true,
                    reason: Some(CLOSED.to_owned()),
                    ..Verdicts::default()
                };
                report(&service, &group, topic, verdicts).await;
            }
        }
    }
}

/// Adds the failure reason to acknowledgements. A request to the coordinator has only one reason,
/// so rejections are separated from releases. No part is empty.
fn with_reasons(mut verdicts: Verdicts) -> Vec<Verdicts> {
    let mut rejections = Verdicts {
        reason: Some(REJECTED.to_owned()),
        ..Verdicts::default()
    };
    if !verdicts.retry.is_empty() {
        rejections.dead = std::mem::take(&mut verdicts.dead);
        verdicts.reason = Some(RELEASED.to_owned());
    } else if !verdicts.dead.is_empty() {
        verdicts.reason = Some(REJECTED.to_owned());
    }

    let parts = [verdicts, rejections].into_iter();
    parts.filter(|part| part.count() > 0).collect()
}

/// Informs the coordinator of jobs that no consumer will acknowledge. If that fails, they are
/// redelivered after their locks expire.
async fn report(service: &Service, group: &GroupId, topic: TopicId, verdicts: Verdicts) {
    let topic = service
        .current_image()
        .and_then(|image| Topic::of(&image, topic));
    let Some(topic) = topic.filter(|_| verdicts.count() > 0) else {
        return;
    };
    if let Err(error) = queue::work(service, &topic, group, verdicts, None).await {
        tracing::debug!(%group, topic = %topic.name, %error, "records of a share session could not \
            be returned to the queue; they will be redelivered after their timeout");
    }
}
