//! Work queues: taking individual records as jobs, and acknowledging their outcome.

pub(super) mod dead_letter_retention;
pub(crate) mod dead_letters;
mod jobs;
pub(crate) mod open;
mod origin;
pub(crate) mod redrive;
pub(crate) mod replay;
pub(super) mod selected;
pub(crate) mod settings;
pub(crate) mod share;
pub(crate) mod sqs;

use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::{ServiceError, ServiceResult};
use crate::service::limits::memory::Lease;
use crate::service::queue::dead_letters::{create_if_expected, require_destination};
use crate::service::topics::Topic;
pub(crate) use jobs::Job;
use jobs::ReadJobs;
use pubsub_core::access::DEAD_LETTERS;
use pubsub_core::feature::Feature;
use pubsub_core::group::requests;
use pubsub_core::group::work::{
    Receipt, Receive, Take, Verdicts, WaitingFor, WorkRequest, Worked, hash_of_key, warnings,
};
use pubsub_core::ids::{ConsumerId, GroupId};
use pubsub_core::limits::{
    POLL_RECORDS_MAX, POLL_TIMEOUT_MS_MAX, POLL_WAIT_MS_MAX, WORK_ACK_WAIT_MS, WORK_DELAY_MS_MAX,
    WORK_OPEN_MAX, WORK_REASON_BYTES_MAX, WORK_WAIT_MS_MAX,
};
use pubsub_core::quota::Rate;
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::gap::Gap;
use pubsub_core::wire::work::{AckBody, Acked, TakeBody};
use std::ops::RangeInclusive;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

const TIMEOUT_MS_DEFAULT: u64 = 15_000;

/// How long the group's coordinator may be unavailable before the worker gets an error.
const COORDINATOR_WAIT: Duration = Duration::from_secs(4);

/// The pause before the broker takes jobs for a worker again, if it could not read the previous
/// jobs' records.
const UNREAD_PAUSE: Duration = Duration::from_millis(200);

/// The interval, in milliseconds, at which an authenticated worker's grants are checked again while
/// the worker waits for jobs.
const REAUTHORIZE_MS: u64 = 2_000;

/// The result of a worker's request to take jobs.
pub(crate) struct Delivery {
    /// The topic of the jobs, or the selector that found none.
    pub(crate) topic: String,
    pub(crate) jobs: Vec<Job>,
    /// The coordinator's response, with the receipts of the jobs, the rejected receipts and the
    /// acknowledgement timeout.
    pub(crate) worked: Worked,
    pub(crate) lease: Lease,
    /// Whether the request had a selector instead of one topic.
    pub(crate) is_selected: bool,
    pub(crate) warnings: Vec<String>,
    pub(crate) gaps: Vec<Gap>,
}

/// Applies acknowledgements, then waits for jobs.
pub(crate) fn take(
    service: &Service,
    cx: &Context,
    request: TakeBody,
) -> impl Future<Output = ServiceResult<Delivery>> {
    take_or_receive(service, cx, request, None)
}

async fn take_or_receive(
    service: &Service,
    cx: &Context,
    mut request: TakeBody,
    receive: Option<Receive>,
) -> ServiceResult<Delivery> {
    if let Some(selector) = request.topics.take() {
        // Boxed, so that it does not enlarge the future of every take from one topic.
        return Box::pin(selected::take(service, cx, request, selector)).await;
    }
    if request.topic.is_empty() {
        let msg = "this field is required";
        return Err(ServiceError::field("missing", &["body", "topic"], msg));
    }
    if request.priority {
        let msg = "this field requires topics";
        return Err(ServiceError::field(
            "value_error",
            &["body", "priority"],
            msg,
        ));
    }
    cx.may_consume(&request.topic, Some(&request.group_id))?;

    let verdicts = parse_verdicts(&request.take_outcomes())?;
    let (take, wait) = take_and_wait(&request)?;

    let topic = match service.user_topic(cx, &request.topic).await {
        Err(error) if error.code() == ProblemCode::TopicNotFound => {
            create_if_expected(service, &request.topic, error).await?
        }
        found => found?,
    };
    allow_verdicts(service, &verdicts).await?;
    allow_timeout(service, take.ack_wait_ms).await?;
    require_destination(service, &topic, &request.group_id).await?;
    if topic.name.as_str().ends_with(DEAD_LETTERS) {
        service.request_queue_history();
    }

    let deadline = Instant::now() + wait;

    // If the read rate quota is exceeded, apply the acknowledgements immediately and return no
    // jobs. If the whole request waited for the quota, the acknowledgements could arrive too late,
    // and the finished jobs would be redelivered.
    if verdicts.count() > 0
        && service
            .quotas
            .throttle(cx, std::iter::once(topic.name.as_str()), Rate::Read)
            .is_some()
    {
        let worked = work(service, &topic, &request.group_id, verdicts, None)
            .await
            .map_err(mark_ambiguous)?;
        let worked = Worked {
            waiting_for: Some(WaitingFor::Unknown),
            ..worked
        };
        return Ok(Delivery {
            topic: topic.name.to_string(),
            jobs: vec![],
            worked,
            lease: Lease::default(),
            is_selected: false,
            warnings: vec![],
            gaps: vec![],
        });
    }

    service
        .quotas
        .admit_read(cx, std::slice::from_ref(&topic), deadline)
        .await?;

    let taking = Taking {
        service: service.clone(),
        topic,
        cx: cx.clone(),
        group: request.group_id,
        consumer: request.consumer_id,
        take: Take { receive, ..take },
        deadline,
    };
    // Run in a separate task that continues if the client disconnects, because jobs already
    // reserved for the client must be released.
    let (respond, response) = oneshot::channel();
    tokio::spawn(taking.run(verdicts, respond));
    response.await.unwrap_or_else(|_| Err(no_result()))
}

/// Returns what to ask the coordinator for, and how long to keep asking.
fn take_and_wait(request: &TakeBody) -> ServiceResult<(Take, Duration)> {
    within(
        "max_records",
        request.max_records.map(u64::from),
        1..=POLL_RECORDS_MAX.into(),
    )?;
    let timeout_ms = within("timeout_ms", request.timeout_ms, 0..=POLL_TIMEOUT_MS_MAX)?;

    let wait_ms = timeout_ms
        .unwrap_or(TIMEOUT_MS_DEFAULT)
        .min(POLL_WAIT_MS_MAX);
    let name = request.consumer_id.as_ref();
    let take = Take {
        records_max: request.max_records.unwrap_or(1),
        wait_ms: 0,
        ack_wait_ms: valid_timeout(request.ack_wait_ms)?,
        worker: name.map(|name| hash_of_key(name.as_str().as_bytes())),
        receive: None,
    };
    Ok((take, Duration::from_millis(wait_ms)))
}

fn valid_timeout(ack_wait_ms: Option<u64>) -> ServiceResult<Option<u64>> {
    let (shortest, longest) = WORK_ACK_WAIT_MS;
    within("ack_wait_ms", ack_wait_ms, shortest..=longest)
}

/// Checks that no coordinator would ignore the timeout that a worker has chosen.
async fn allow_timeout(service: &Service, ack_wait_ms: Option<u64>) -> ServiceResult<()> {
    if ack_wait_ms.is_none() {
        return Ok(());
    }
    service
        .require_level(Feature::DeliveryTimeouts, "a timeout per delivery")
        .await
}

/// Applies acknowledgements. Returns the response, and warnings about the request.
pub(crate) async fn ack(
    service: &Service,
    cx: &Context,
    request: AckBody,
) -> ServiceResult<(Acked, Vec<String>)> {
    cx.may_consume(&request.topic, Some(&request.group_id))?;

    let verdicts = parse_verdicts(&request)?;
    if verdicts.count() == 0 {
        let msg = "the request has no receipts: each record that you take comes with a receipt; put that \
            receipt in one of the fields done, retry, dead, renew, back or snooze";
        return Err(ServiceError::field("missing", &["body", "done"], msg));
    }

    let topic = service.user_topic(cx, &request.topic).await?;
    allow_verdicts(service, &verdicts).await?;

    let warnings = warnings::of_verdicts(&verdicts);
    let total = verdicts.count();
    let worked = work(service, &topic, &request.group_id, verdicts, None)
        .await
        .map_err(mark_ambiguous)?;

    if !worked.refused.is_empty() {
        let count = worked.refused.len();
        let detail = format!(
            "{count} of {total} receipts have expired and are listed in the field named refused. All other \
             receipts were applied. A receipt expires when its record is redelivered or dead-lettered, the \
             group is reset, or the topic is recreated"
        );
        let mut error = ServiceError::new(ProblemCode::ReceiptExpired, detail);
        error.0.refused = worked.refused.iter().map(Receipt::to_string).collect();
        return Err(error);
    }

    let acked = Acked {
        topic: topic.name.to_string(),
        group_id: request.group_id.to_string(),
        acked: total,
        replica_id: service.id,
    };
    Ok((acked, warnings))
}

/// Returns the error for a request that ended without a usable result from the coordinator.
fn no_result() -> ServiceError {
    ServiceError::new(
        ProblemCode::Internal,
        "the group's coordinator returned an unexpected response",
    )
}

/// Marks a 503 error as ambiguous. The coordinator may have applied the acknowledgements before it
/// stopped responding. The worker cannot know whether it did, and must send the acknowledgements
/// again.
fn mark_ambiguous(error: ServiceError) -> ServiceError {
    if error.0.status == 503 {
        error.perhaps_done()
    } else {
        error
    }
}

fn within(
    name: &str,
    number: Option<u64>,
    allowed: RangeInclusive<u64>,
) -> ServiceResult<Option<u64>> {
    if number.is_some_and(|number| !allowed.contains(&number)) {
        let msg = format!("use a number from {} to {}", allowed.start(), allowed.end());
        return Err(ServiceError::field("value_error", &["body", name], msg));
    }
    Ok(number)
}

/// Parses a worker's acknowledgements.
fn parse_verdicts(request: &AckBody) -> ServiceResult<Verdicts> {
    let missing = |field| {
        let msg = "the fields snooze and snooze_ms must be sent together";
        Err(ServiceError::field("missing", &["body", field], msg))
    };
    match (request.snooze.is_empty(), request.snooze_ms) {
        (false, None) => return missing("snooze_ms"),
        (true, Some(_)) => return missing("snooze"),
        (false, Some(_)) | (true, None) => {}
    }
    if request.ack_wait_ms.is_some() && request.renew.is_empty() {
        let msg = "ack_wait_ms applies only to the receipts in renew";
        return Err(ServiceError::field("missing", &["body", "renew"], msg));
    }

    let reason = request.reason.as_deref();
    Ok(Verdicts {
        done: receipts("done", &request.done)?,
        retry: receipts("retry", &request.retry)?,
        dead: receipts("dead", &request.dead)?,
        renew: receipts("renew", &request.renew)?,
        back: receipts("back", &request.back)?,
        snooze: receipts("snooze", &request.snooze)?,
        delete: vec![],
        gone: vec![],
        may_have_crashed: false,
        ack_wait_ms: valid_timeout(request.ack_wait_ms)?,
        reason: reason
            .map(|text| text[..text.floor_char_boundary(WORK_REASON_BYTES_MAX)].to_owned()),
        delay_ms: within("delay_ms", request.delay_ms, 0..=WORK_DELAY_MS_MAX)?,
        snooze_ms: within("snooze_ms", request.snooze_ms, 0..=WORK_DELAY_MS_MAX)?,
    })
}

fn receipts(field: &str, texts: &[String]) -> ServiceResult<Vec<Receipt>> {
    if texts.len() > WORK_OPEN_MAX {
        let msg = format!("at most {WORK_OPEN_MAX} receipts are allowed per request");
        return Err(ServiceError::field("too_long", &["body", field], msg));
    }
    let parsed = texts.iter().enumerate().map(|(index, text)| {
        text.parse::<Receipt>().map_err(|error| {
            ServiceError::field(
                "value_error",
                &["body", field, &index.to_string()],
                error.to_string(),
            )
        })
    });
    parsed.collect()
}

/// Checks that every broker that can be the coordinator understands the acknowledgements.
async fn allow_verdicts(service: &Service, verdicts: &Verdicts) -> ServiceResult<()> {
    allow_timeout(service, verdicts.ack_wait_ms).await?;
    if verdicts.snooze.is_empty() {
        return service.allow_queues().await;
    }
    service
        .require_level(Feature::ExtendedJobControl, "snoozing jobs")
        .await
}

/// Sends acknowledgements to the group's coordinator, and takes new jobs if `take` is set.
async fn work(
    service: &Service,
    topic: &Topic,
    group: &GroupId,
    verdicts: Verdicts,
    take: Option<Take>,
) -> ServiceResult<Worked> {
    let wait = take.map_or(Duration::ZERO, |take| Duration::from_millis(take.wait_ms));
    let request = WorkRequest {
        group: group.clone(),
        topic: topic.id,
        partitions: topic.partitions(),
        verdicts,
        take,
    };
    let until = Instant::now() + wait + COORDINATOR_WAIT;
    service.group(requests::work(request), until).await
}

/// A take request that is waiting for jobs.
struct Taking {
    service: Service,
    topic: Topic,
    cx: Context,
    group: GroupId,
    consumer: Option<ConsumerId>,
    take: Take,
    deadline: Instant,
}

impl Taking {
    async fn run(self, verdicts: Verdicts, respond: oneshot::Sender<ServiceResult<Delivery>>) {
        let has_verdicts = verdicts.count() > 0;
        let delivery = match self.wait(verdicts, &respond).await {
            Ok(delivery) => delivery,
            Err(error) => {
                let error = if has_verdicts {
                    mark_ambiguous(error)
                } else {
                    error
                };
                // A client that has disconnected needs no response.
                let _ = respond.send(Err(error));
                return;
            }
        };

        let receipts = receipts_of(&delivery.worked);
        let consumer = self.consumer.as_ref().map(ConsumerId::as_str);
        tracing::debug!(group = %self.group, topic = %self.topic.name, consumer, ?receipts, "records were taken");

        // If the worker has disconnected, return its jobs to the queue now. Otherwise other workers
        // could not take those jobs until their acknowledgement timeout expired.
        if respond.send(Ok(delivery)).is_err() {
            self.release(receipts).await;
        }
    }

    /// Polls the coordinator until jobs are available or the deadline passes.
    async fn wait(
        &self,
        mut verdicts: Verdicts,
        respond: &oneshot::Sender<ServiceResult<Delivery>>,
    ) -> ServiceResult<Delivery> {
        let mut refused = Vec::new();
        let mut gaps = Vec::new();
        loop {
            // Send the worker's acknowledgements (`verdicts`) only with the first request to the
            // coordinator. Later iterations send an empty set.
            let verdicts = std::mem::take(&mut verdicts);
            let take = Take {
                wait_ms: next_wait_ms(&self.cx, self.deadline),
                receive: self.take.receive.map(|receive| Receive {
                    at_ms: u64::try_from(crate::clock::trusted_ms()).unwrap_or_default(),
                    ..receive
                }),
                ..self.take
            };
            let mut worked = work(
                &self.service,
                &self.topic,
                &self.group,
                verdicts,
                Some(take),
            )
            .await?;
            refused.append(&mut worked.refused);
            gaps.extend(self.gaps(&worked));

            let ReadJobs {
                jobs,
                undelivered,
                lease,
            } = self.read(&worked).await?;
            let has_unread = !undelivered.back.is_empty();

            if jobs.is_empty() {
                let is_over = Instant::now() >= self.deadline
                    || self.service.broker.is_stopping()
                    || respond.is_closed();
                if !is_over {
                    // Jobs whose records could not be read were just returned to the queue. Without
                    // a pause, the next iteration would take the same jobs again at once.
                    if has_unread {
                        tokio::time::sleep(UNREAD_PAUSE).await;
                    }
                    continue;
                }
                worked.taken.clear();
                worked.waiting_for.get_or_insert(WaitingFor::Unknown);
            }

            return Ok(Delivery {
                topic: self.topic.name.to_string(),
                jobs,
                worked: Worked { refused, ..worked },
                lease,
                is_selected: false,
                warnings: vec![],
                gaps,
            });
        }
    }

    /// Returns the expired jobs as gaps. In a compacted topic they are superseded, and not missed.
    fn gaps(&self, worked: &Worked) -> Vec<Gap> {
        if self.topic.entry.config.compact {
            return Vec::new();
        }
        let name = self.topic.name.as_str();
        let gap = |&(partition, count): &(u32, u64)| Gap::deleted(name, partition, count);
        worked.expired.iter().map(gap).collect()
    }

    /// Reads the records of reserved jobs, and reports the jobs that cannot be delivered to the
    /// coordinator. Fails if the worker has lost its grant while it waited.
    async fn read(&self, worked: &Worked) -> ServiceResult<ReadJobs> {
        let read = jobs::read(self, worked).await;

        let allowed = self
            .cx
            .may_consume(self.topic.name.as_str(), Some(&self.group));
        if let Err(revoked) = allowed {
            self.release(receipts_of(worked)).await;
            return Err(revoked);
        }

        self.report(read.undelivered.clone()).await;
        Ok(read)
    }

    /// Returns reserved jobs to the queue, without counting an attempt.
    async fn release(&self, receipts: Vec<Receipt>) {
        let verdicts = Verdicts {
            back: receipts,
            ..Verdicts::default()
        };
        self.report(verdicts).await;
    }

    /// Informs the coordinator of reserved jobs that were not delivered. If that fails, the jobs
    /// are redelivered after their timeout.
    async fn report(&self, verdicts: Verdicts) {
        if verdicts.count() > 0
            && let Err(error) = work(&self.service, &self.topic, &self.group, verdicts, None).await
        {
            tracing::debug!(group = %self.group, topic = %self.topic.name, %error, "records could not be \
                returned to the queue; they will be redelivered after their timeout");
        }
    }
}

/// Returns how long the next request to the coordinator may wait for jobs.
fn next_wait_ms(cx: &Context, deadline: Instant) -> u64 {
    let wait_ms_max = if cx.principal.identity().is_some() {
        REAUTHORIZE_MS
    } else {
        WORK_WAIT_MS_MAX
    };
    let remaining = deadline.saturating_duration_since(Instant::now());
    let remaining_ms = u64::try_from(remaining.as_millis()).unwrap_or(u64::MAX);
    remaining_ms.min(wait_ms_max)
}

fn receipts_of(worked: &Worked) -> Vec<Receipt> {
    worked.taken.iter().map(|(receipt, _)| *receipt).collect()
}
