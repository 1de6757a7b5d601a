//! Taking jobs from several topics.

mod resolved;

pub(in crate::service) use resolved::ResolvedTakes;
pub(in crate::service) use resolved::resolve;

use super::{
    COORDINATOR_WAIT, Delivery, Taking, UNREAD_PAUSE, next_wait_ms, no_result, receipts_of,
};
use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::{ServiceError, ServiceResult, unavailable};
use crate::service::groups::patterns::{allow_selectors, refusal};
use crate::service::limits::memory::Lease;
use crate::service::read::selection::{await_image_after, note_use};
use pubsub_core::group::selectors::{LeftOut, Operation, SelectorReply, TakeAny, WorkedAny};
use pubsub_core::group::work::{Take, WaitingFor, Worked};
use pubsub_core::group::{Reader, requests};
use pubsub_core::ids::{GroupId, TopicName};
use pubsub_core::selector::Selector;
use pubsub_core::wire::work::TakeBody;
use resolved::Resolved;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// How long to wait for the metadata of a topic that the coordinator already knows.
const METADATA_WAIT: Duration = Duration::from_millis(500);

/// The warning for a selector that matches none of the topics that the caller may read.
pub(super) const NO_MATCH: &str = "no topic matches yet";

/// A take request that is waiting for the jobs of several topics.
struct TakingAny {
    service: Service,
    cx: Context,
    group: GroupId,
    selector: Selector,
    priority: bool,
    take: Take,
    deadline: Instant,
}

/// Waits for jobs of the topics that `selector` matches.
pub(super) async fn take(
    service: &Service,
    cx: &Context,
    mut request: TakeBody,
    selector: Selector,
) -> ServiceResult<Delivery> {
    cx.may_use_group(request.group_id.as_str())?;
    let invalid = |msg: &str| Err(ServiceError::field("value_error", &["body", "topics"], msg));
    if !request.topic.is_empty() {
        return invalid("set either topic or topics");
    }
    if super::parse_verdicts(&request.take_outcomes())?.count() > 0 {
        return invalid(
            "a request with topics cannot carry receipts: send them to POST /ack, with the topic \
             of their records",
        );
    }
    let (take, wait) = super::take_and_wait(&request)?;

    let taking = TakingAny {
        service: service.clone(),
        cx: cx.clone(),
        group: request.group_id,
        selector,
        priority: request.priority,
        take,
        deadline: Instant::now() + wait,
    };
    let resolved = taking.resolve().await?;
    allow_selectors(service).await?;
    super::allow_timeout(service, take.ack_wait_ms).await?;
    service
        .quotas
        .admit_read(cx, &resolved.per_tenant, taking.deadline)
        .await?;

    // Run in a separate task that continues if the client disconnects, because jobs already
    // reserved for the client must be released.
    let (respond, response) = oneshot::channel();
    tokio::spawn(taking.run(resolved, respond));
    response.await.unwrap_or_else(|_| Err(no_result()))
}

/// Returns a warning for each topic that the coordinator has left out.
pub(super) fn warnings_of(left_out: &[(TopicName, LeftOut)]) -> Vec<String> {
    left_out
        .iter()
        .map(|(name, reason)| format!("topic {name} is left out, because {reason}"))
        .collect()
}

impl TakingAny {
    async fn resolve(&self) -> ServiceResult<Arc<Resolved>> {
        let Self {
            service, selector, ..
        } = self;
        let resolved = resolve(service, &self.cx, selector, self.priority).await?;
        note_use(service, selector, &resolved.selection);
        if resolved.has_dead_letters {
            service.request_queue_history();
        }
        Ok(resolved)
    }

    async fn run(self, resolved: Arc<Resolved>, respond: oneshot::Sender<ServiceResult<Delivery>>) {
        let (result, source) = match self.wait(resolved, &respond).await {
            Ok((delivery, source)) => (Ok(delivery), source),
            Err(error) => (Err(error), None),
        };

        // If the worker has disconnected, other workers need not wait for its jobs to time out.
        let Err(Ok(unsent)) = respond.send(result) else {
            return;
        };
        let receipts = receipts_of(&unsent.worked);
        drop(unsent);
        if let Some(source) = source {
            source.release(receipts).await;
        }
    }

    /// Polls the coordinator until jobs are available or the deadline passes. Returns the response,
    /// and the take from the topic of its jobs.
    async fn wait(
        &self,
        mut resolved: Arc<Resolved>,
        respond: &oneshot::Sender<ServiceResult<Delivery>>,
    ) -> ServiceResult<(Delivery, Option<Taking>)> {
        let mut lists_topics = false;
        while Instant::now() < self.deadline + COORDINATOR_WAIT {
            self.cx.may_use_group(self.group.as_str())?;
            let version = self.service.current_image().map(|image| image.at.version);
            if version != Some(resolved.selection.version) {
                resolved = self.resolve().await?;
            }

            let outcome = self.ask(&resolved, lists_topics).await?;
            lists_topics = !matches!(outcome, SelectorReply::Worked(_));
            let reply = match outcome {
                SelectorReply::Worked(reply) => reply,
                SelectorReply::NeedsCandidates => continue,
                SelectorReply::NewTopic => {
                    let until = Instant::now() + METADATA_WAIT;
                    await_image_after(&self.service, resolved.selection.version, until).await;
                    continue;
                }
                other => return Err(refusal(&other)),
            };

            if !reply.worked.taken.is_empty()
                && let Some((delivery, source)) = self.deliver(&resolved, &reply).await?
            {
                return Ok((delivery, Some(source)));
            }
            if Instant::now() >= self.deadline
                || self.service.broker.is_stopping()
                || respond.is_closed()
            {
                return Ok((self.without_jobs(&resolved, reply), None));
            }
        }
        Err(unavailable(
            "the matching topics or their settings kept changing: repeat the request",
        ))
    }

    async fn ask(&self, resolved: &Resolved, lists_topics: bool) -> ServiceResult<SelectorReply> {
        let wait_ms = next_wait_ms(&self.cx, self.deadline);
        let operation = Operation::Take(TakeAny {
            digest: resolved.digest,
            candidates: lists_topics.then(|| resolved.candidates.clone()),
            take: Take {
                wait_ms,
                ..self.take
            },
        });

        let reader = Reader::Group(self.group.clone());
        let request = requests::selector(reader, self.selector.clone(), operation);
        let until = Instant::now() + Duration::from_millis(wait_ms) + COORDINATOR_WAIT;
        self.service.group(request, until).await
    }

    /// Reads the records of reserved jobs. Returns `None` if there is nothing to deliver or report.
    async fn deliver(
        &self,
        resolved: &Resolved,
        reply: &WorkedAny,
    ) -> ServiceResult<Option<(Delivery, Taking)>> {
        let source = Taking {
            service: self.service.clone(),
            topic: resolved.find(reply.topic).ok_or_else(no_result)?.clone(),
            cx: self.cx.clone(),
            group: self.group.clone(),
            consumer: None,
            take: self.take,
            deadline: self.deadline,
        };

        // A lost grant only takes the topic out of the selection. The next round reports it if the
        // selector names the topic, or if it was the grant on the group.
        let read = source.read(&reply.worked).await.ok();
        let gaps = source.gaps(&reply.worked);
        let Some(read) = read.filter(|read| !read.jobs.is_empty() || !gaps.is_empty()) else {
            tokio::time::sleep(UNREAD_PAUSE).await;
            return Ok(None);
        };

        let delivery = Delivery {
            topic: source.topic.name.to_string(),
            jobs: read.jobs,
            worked: reply.worked.clone(),
            lease: read.lease,
            is_selected: true,
            warnings: self.warnings(resolved, reply),
            gaps,
        };
        Ok(Some((delivery, source)))
    }

    fn without_jobs(&self, resolved: &Resolved, reply: WorkedAny) -> Delivery {
        let mut warnings = self.warnings(resolved, &reply);
        if resolved.candidates.is_empty() {
            warnings.push(NO_MATCH.to_owned());
        }

        let mut worked = Worked {
            taken: vec![],
            ..reply.worked
        };
        let waiting_for = worked.waiting_for.get_or_insert(WaitingFor::Unknown);
        // An omitted topic may have jobs, so a worker must not take the queue for drained.
        if *waiting_for == WaitingFor::Records && resolved.selection.warning.is_some() {
            *waiting_for = WaitingFor::Unknown;
        }

        let topic = resolved.find(reply.topic).map(|topic| &topic.name);
        let topic = topic.filter(|name| self.cx.lists_topic(name.as_str()));
        worked.blocked = worked.blocked.take().zip(topic).map(|(mut blocked, name)| {
            blocked.message = format!("topic {name}: {}", blocked.message);
            blocked
        });

        Delivery {
            topic: self.selector.to_string(),
            jobs: vec![],
            worked,
            lease: Lease::default(),
            is_selected: true,
            warnings,
            gaps: vec![],
        }
    }

    fn warnings(&self, resolved: &Resolved, reply: &WorkedAny) -> Vec<String> {
        let mut left_out = reply.left_out.clone();
        left_out.retain(|(name, _)| self.cx.lists_topic(name.as_str()));
        let mut warnings = warnings_of(&left_out);
        warnings.extend(resolved.selection.warning.clone());
        warnings
    }
}
