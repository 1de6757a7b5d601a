//! Appending a batch at its partition's leader, whether local or remote.

pub(crate) mod dedup;
pub(crate) mod validation;

use crate::cluster::replicas::OnlyIf;
use crate::peer::link::LinkError;
use crate::service::Service;
use crate::service::context::{Context, SYSTEM};
use crate::service::error::{
    ServiceError, ServiceResult, append as append_error, failed_by_test, partly, topic_not_found,
    unanswered_write, unavailable,
};
use crate::service::router::attempts::{Attempts, Destination, PAUSE_MAX};
use crate::service::topics::Topic;
use crate::setbacks::{self, Task};
use futures::FutureExt;
use futures::future::BoxFuture;
use pubsub_core::control::image::Image;
use pubsub_core::ids::{BrokerId, Offset, TopicName, TopicPartition};
use pubsub_core::partition::{Acks, AppendError, Appended};
use pubsub_core::peer::link::AppendRequest;
use pubsub_core::record::Batch;
use pubsub_core::wire::error::ProblemCode;
use std::time::Duration;
use tokio::time::Instant;

/// How long a publish waits for the partition to have enough in-sync replicas again before the
/// publish is rejected.
const REPLICAS_WAIT: Duration = Duration::from_millis(2_000);

/// How long a publish waits for another broker to take over from a leader whose disk is full. The
/// broker waits on the client's behalf, because clients do not retry after a disk-full error.
const FULL_LEADER_WAIT: Duration = Duration::from_secs(5);

/// How long a broker retries a publish that another broker forwarded to it, for example while
/// waiting to become the leader. The time is short because the forwarding broker retries too, and
/// waits only briefly for a replaced leader.
const FORWARDED_WAIT: Duration = Duration::from_millis(150);

/// Batches of at least this size, in bytes, are compressed before they are sent to the leader. This
/// reduces the load on the leader, where a single task writes all partitions.
const COMPRESSED_HERE_BYTES: usize = 64 << 10;

/// How long to wait for a replaced leader to respond to requests in flight.
const REPLACED_GRACE: Duration = Duration::from_millis(250);

/// The additional time to wait for a replaced leader's response, beyond `REPLACED_GRACE`, if that
/// leader is still alive. After a planned handover, the old leader always responds eventually.
const HANDED_OVER_GRACE: Duration = Duration::from_secs(3);

/// An append that waits for its acknowledgement.
pub(crate) type Appending = BoxFuture<'static, Result<Appended, AppendError>>;

/// One publish to a topic.
pub(crate) struct Append<'a> {
    pub(crate) service: &'a Service,
    pub(crate) cx: &'a Context,
    pub(crate) topic: &'a Topic,
    pub(crate) acks: Acks,
    /// If set, append only if the log end equals this offset.
    pub(crate) expected_offset: Option<Offset>,
    pub(crate) deadline: Instant,
}

impl Service {
    /// Appends a batch on behalf of the broker itself, and waits for all in-sync replicas.
    ///
    /// # Errors
    /// As [`Append::run`].
    pub(crate) async fn append_internal(
        &self,
        topic: &Topic,
        partition: u32,
        batch: Batch,
        timeout: Duration,
    ) -> ServiceResult<Appended> {
        Append::internal(self, topic, timeout)
            .run(partition, batch)
            .await
    }

    /// Like [`Service::append_internal`], but the simulation can fail or hold the write.
    pub(crate) async fn append_for(
        &self,
        task: Task,
        (topic, partition): (&Topic, u32),
        batch: Batch,
        timeout: Duration,
    ) -> ServiceResult<Appended> {
        let append = self.append_internal(topic, partition, batch, timeout);
        setbacks::step(task, append, failed_by_test).await
    }
}

impl<'a> Append<'a> {
    fn internal(service: &'a Service, topic: &'a Topic, timeout: Duration) -> Self {
        Self {
            service,
            cx: &SYSTEM,
            topic,
            acks: Acks::All,
            expected_offset: None,
            deadline: Instant::now() + timeout,
        }
    }

    /// Appends a batch at the partition's leader, which may be this broker or another broker.
    ///
    /// Transient failures that are known to have stored nothing are retried until the deadline. A
    /// failover therefore causes a delay rather than an error. If an attempt may have stored the
    /// batch, it is retried only if the leader can recognize the retry as a duplicate.
    pub(crate) async fn run(&self, partition: u32, batch: Batch) -> ServiceResult<Appended> {
        self.cx.may_publish(self.topic.name.as_str())?;
        let at = self.topic.partition(partition)?;
        let batch = self.prepare(batch);

        let started = Instant::now();
        let mut attempts = Attempts::new(Destination::Leader(at));
        loop {
            let image = self.service.image().await?;
            let leader = image.partition(at).and_then(|entry| entry.leader);
            attempts.require_contact(self.service)?;

            let outcome = match leader {
                None => Err(not_leader(None, partition)),
                Some(leader) if leader == self.service.id => {
                    self.append_locally(at, batch.clone()).await
                }
                // A publish is forwarded at most once. This publish was already forwarded, so
                // return an error, and let the forwarding broker retry.
                Some(leader) if self.cx.is_forwarded() => {
                    let error = not_leader(Some(leader), partition);
                    Err(error.leader(Some(leader), self.service.api_base(leader)))
                }
                Some(leader) => Box::pin(self.forward(leader, at, &batch)).await,
            };
            let Err(error) = outcome else {
                return outcome;
            };

            let code = error.code();
            let reported = attempts.report(error.clone());
            let is_idempotent = is_repeatable(&batch, started.elapsed() + PAUSE_MAX);
            let may_succeed = worth_retrying(&reported, is_idempotent)
                || (code == ProblemCode::StorageFull && self.has_follower_with_space(&image, at));
            if !may_succeed {
                return Err(reported);
            }
            let until = self.retry_until(started, code);
            attempts.pause(self.service, error, until).await?;

            if let Some(newest) = self.service.broker.image()
                && !newest.topics.contains_key(&at.topic)
            {
                return Err(topic_deleted(&newest, &self.topic.name));
            }
        }
    }

    /// Compresses a large batch if the topic has compression enabled, and sets the batch's
    /// timestamp type from the topic's settings.
    fn prepare(&self, batch: Batch) -> Batch {
        let is_large = batch.bytes().len() >= COMPRESSED_HERE_BYTES;
        let compression = self.topic.entry.config.compression.filter(|_| is_large);

        batch.keeping_receipts(|batch| {
            let compressed = compression.and_then(|codec| batch.compressed(codec));
            let batch = self.cx.own_batch(compressed.unwrap_or(batch));
            with_timestamp_type(self.topic, batch)
        })
    }

    fn time_left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    /// Returns until when an error with this code is retried.
    fn retry_until(&self, started: Instant, code: ProblemCode) -> Instant {
        let period = match code {
            ProblemCode::NotEnoughReplicas => REPLICAS_WAIT,
            _ if self.cx.is_forwarded() => FORWARDED_WAIT,
            ProblemCode::StorageFull => FULL_LEADER_WAIT,
            _ => return self.deadline,
        };
        self.deadline.min(started + period)
    }

    /// Returns whether an in-sync follower could take over from a leader whose disk is full.
    fn has_follower_with_space(&self, image: &Image, at: TopicPartition) -> bool {
        let full_brokers = self.service.broker.status().risks.disk_full;
        let Some(entry) = image.partition(at) else {
            return false;
        };

        let mut followers = entry.isr.iter().filter(|id| Some(**id) != entry.leader);
        followers.any(|id| !full_brokers.contains(id))
    }

    async fn append_locally(&self, at: TopicPartition, batch: Batch) -> ServiceResult<Appended> {
        let broker = &self.service.broker;
        let timeout = self.time_left();

        let appended = broker
            .append(at, batch, self.acks, self.expected_offset, timeout)
            .await;
        appended.map_err(|error| append_error(&error, at.partition))
    }

    /// Forwards a batch to the leader, and stops waiting if that leader is replaced in the
    /// meantime.
    async fn forward(
        &self,
        leader: BrokerId,
        at: TopicPartition,
        batch: &Batch,
    ) -> ServiceResult<Appended> {
        // Give the leader a slightly shorter timeout than this broker's, so that the leader's more
        // precise error arrives in time.
        let timeout = self.time_left();
        let margin = (timeout / 10).min(Duration::from_millis(100));
        let leader_timeout = timeout.saturating_sub(margin);
        let timeout_ms = u32::try_from(leader_timeout.as_millis()).unwrap_or(u32::MAX);

        let request = AppendRequest {
            partition: at,
            acks: self.acks,
            expected_offset: self.expected_offset,
            timeout_ms: timeout_ms.max(1),
            batch: batch.clone(),
        };

        tokio::select! {
            biased;
            response = self.service.broker.append_at(leader, request, timeout) => {
                let appended = response.map_err(|error| unanswered_write(leader, error))?;
                appended.map_err(|error| append_error(&error, at.partition))
            }
            () = self.await_replacement(at, leader) => {
                let detail = format!(
                    "broker {leader} was replaced as leader before it responded; the records may \
                     or may not be stored"
                );
                Err(ServiceError::new(ProblemCode::OutcomeUnknown, detail).partition(at.partition))
            }
        }
    }

    /// Waits until the cluster metadata names a leader other than `leader`. Then waits for a grace
    /// period, in which the old leader can still respond.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    async fn await_replacement(&self, at: TopicPartition, leader: BrokerId) {
        let service = self.service;

        let is_replaced = |image: &Image| {
            let entry = image.partition(at);
            entry.is_none_or(|entry| entry.leader != Some(leader))
        };
        if service
            .image_where(self.deadline, is_replaced)
            .await
            .is_none()
        {
            // The leader was not replaced before the deadline. Wait forever, so that the caller
            // gets the forwarded request's own timeout error.
            std::future::pending::<()>().await;
        }

        let grace_end = Instant::now() + HANDED_OVER_GRACE;
        service
            .image_where(grace_end, |image| !image.is_alive(leader))
            .await;
        tokio::time::sleep(REPLACED_GRACE).await;
    }
}

fn not_leader(leader: Option<BrokerId>, partition: u32) -> ServiceError {
    append_error(&AppendError::NotLeader { leader }, partition)
}

/// Returns whether the leader would detect a retry of the batch as a duplicate. `after` is the time
/// between the first attempt and the retry.
fn is_repeatable(batch: &Batch, after: Duration) -> bool {
    let claim = batch.claim();
    let window = claim.map(|claim| Duration::from_millis(claim.left_ms.into()));

    batch.producer().is_some() || window.is_some_and(|window| after < window)
}

fn with_timestamp_type(topic: &Topic, batch: Batch) -> Batch {
    if topic.entry.config.uses_append_time() {
        batch.with_append_time()
    } else {
        batch
    }
}

/// Returns the error for a topic that was deleted during a publish. Any records that the publish
/// stored were deleted with it.
fn topic_deleted(image: &Image, name: &TopicName) -> ServiceError {
    if image.topic_by_name(name).is_none() {
        return topic_not_found(name.as_str());
    }

    unavailable(format!(
        "topic {name} was deleted and recreated during the request; the new topic has none of the records \
         that you sent: publish them again"
    ))
}

/// Combines the failures of several partitions into one error. If any partition stored its records,
/// or may have, the outcome of the whole request is ambiguous, regardless of the other failures.
pub(crate) fn together(failed: Vec<ServiceError>, any_stored: bool) -> Option<ServiceError> {
    let others_may_be_stored = any_stored || failed.iter().skip(1).any(ServiceError::is_ambiguous);
    let first = failed.into_iter().next()?;
    if !others_may_be_stored {
        return Some(first);
    }

    let why = "publishing failed for one partition, but your records for other partitions may \
               have been published";
    Some(partly(first, why))
}

/// Returns whether a failure may be transient and can safely be retried. A retry is safe if the
/// failed attempt is known to have stored nothing, or if the leader can detect duplicates
/// (`is_idempotent`).
fn worth_retrying(error: &ServiceError, is_idempotent: bool) -> bool {
    let is_transient = matches!(
        error.code(),
        ProblemCode::NotLeader
            | ProblemCode::NotEnoughReplicas
            | ProblemCode::Unavailable
            | ProblemCode::BrokerUnreachable
    );

    match error.0.ambiguous {
        Some(false) => is_transient,
        Some(true) | None => {
            is_idempotent && (is_transient || error.code() == ProblemCode::OutcomeUnknown)
        }
    }
}

/// The parameters of [`Service::begin_append`].
#[derive(Clone, Copy)]
pub(crate) struct AppendOptions {
    pub(crate) acks: Acks,
    pub(crate) timeout: Duration,
    /// Whether the batch is forwarded if another broker leads the partition.
    pub(crate) forward: bool,
    /// If set, append only if the log end equals this offset.
    pub(crate) expected_offset: Option<Offset>,
}

/// Methods that make a single attempt to append, for clients that retry on their own. These clients
/// get the leader's error unchanged.
impl Service {
    /// Starts an append, and returns a future that waits for the acknowledgement.
    ///
    /// If `options.forward` is not set, this broker must be the leader. The records are queued
    /// behind earlier appends before this method returns.
    ///
    /// If `options.forward` is set, the leader may be any broker. Nothing is sent to the leader
    /// until the returned future is polled.
    ///
    /// # Errors
    /// 401 or 403; 503 if this broker is cut off; 507 if the storage quota is exceeded.
    pub(crate) async fn begin_append(
        &self,
        cx: &Context,
        topic: &Topic,
        at: TopicPartition,
        batch: Batch,
        options: AppendOptions,
    ) -> ServiceResult<Appending> {
        let AppendOptions {
            acks,
            timeout,
            forward,
            expected_offset,
        } = options;

        cx.may_publish(topic.name.as_str())?;
        self.quotas.admit_storage(cx, topic)?;
        if self.is_stale(at) {
            return Err(self.cut_off().partition(at.partition));
        }

        let batch = with_timestamp_type(topic, cx.own_batch(batch));
        if !forward {
            let only_if = OnlyIf {
                log_end: expected_offset,
                leader_epoch: None,
            };
            let appending = self
                .broker
                .begin_append(at, batch, acks, only_if, timeout)
                .await;
            return Ok(appending.boxed());
        }

        let service = self.clone();
        Ok(Box::pin(async move {
            let remote_leader = service.leader(at).filter(|leader| *leader != service.id);
            let Some(leader) = remote_leader else {
                return service
                    .broker
                    .append(at, batch, acks, expected_offset, timeout)
                    .await;
            };

            let timeout_ms = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
            let request = AppendRequest {
                partition: at,
                acks,
                expected_offset,
                timeout_ms,
                batch,
            };

            // Use a longer timeout than the leader does. The leader's error is more precise than a
            // local timeout, and the extra second lets that error arrive in time.
            let link_timeout = timeout + Duration::from_secs(1);
            match service
                .broker
                .append_at(leader, request, link_timeout)
                .await
            {
                Ok(appended) => appended,
                Err(LinkError::NoAnswer) => Err(AppendError::Unknown),
                Err(LinkError::NotSent | LinkError::Older) => {
                    Err(AppendError::NotLeader { leader: None })
                }
            }
        }))
    }

    /// Stores a batch of delayed records in `__later`, after checking that the caller may publish
    /// to `topic`.
    ///
    /// # Errors
    /// As [`Append::run`].
    pub(crate) async fn append_delayed(
        &self,
        cx: &Context,
        topic: &Topic,
        (delays, partition): (&Topic, u32),
        waiting: Batch,
        expected_offset: Option<Offset>,
        timeout: Duration,
    ) -> ServiceResult<Appended> {
        cx.may_publish(topic.name.as_str())?;
        let append = Append {
            expected_offset,
            ..Append::internal(self, delays, timeout)
        };
        append.run(partition, waiting).await
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::peer::link::LinkError;

    #[test]
    fn a_refusal_after_some_lines_were_published_is_not_definite() {
        let refused = || append_error(&AppendError::NotLeader { leader: None }, 0);
        assert_eq!(refused().0.ambiguous, Some(false));
        let told = partly(refused(), "the first 3 lines were published");
        assert_eq!(
            (told.0.status, told.0.ambiguous),
            (504, Some(true)),
            "{told}"
        );
        let full = partly(
            append_error(&AppendError::StorageFull, 0),
            "the first 3 lines were published",
        );
        assert_eq!(
            (full.code(), full.0.ambiguous),
            (ProblemCode::StorageFull, Some(true)),
            "{full}"
        );
        let late = partly(
            append_error(&AppendError::TimedOut, 0),
            "the first 3 lines were published",
        );
        assert_eq!(
            (late.code(), late.0.ambiguous),
            (ProblemCode::CommitTimeout, Some(true)),
            "{late}"
        );
        for told in [told, full, late] {
            assert!(
                told.0
                    .detail
                    .to_string()
                    .starts_with("the first 3 lines were published; "),
                "{told}"
            );
        }
    }

    #[test]
    fn one_partition_that_may_have_its_records_makes_the_whole_publish_one_that_may_have_been_done()
    {
        let refused = || {
            append_error(
                &AppendError::NotEnoughReplicas {
                    alive: 1,
                    min_isr: 2,
                },
                0,
            )
        };
        let unknown = || append_error(&AppendError::TimedOut, 1);
        let told =
            |failed, any| together(failed, any).map(|error| (error.0.status, error.0.ambiguous));
        assert_eq!(told(vec![], true), None);
        assert_eq!(
            told(vec![refused(), refused()], false),
            Some((503, Some(false)))
        );
        for (failed, any) in [
            (vec![refused(), unknown()], false),
            (vec![unknown(), refused()], false),
            (vec![refused()], true),
        ] {
            assert_eq!(told(failed, any), Some((504, Some(true))));
        }
    }

    #[test]
    fn only_what_failed_for_certain_or_is_idempotent_is_tried_again() {
        let ask = |error: AppendError| worth_retrying(&append_error(&error, 0), false);
        assert!(ask(AppendError::NotLeader { leader: None }));
        assert!(ask(AppendError::NotEnoughReplicas {
            alive: 1,
            min_isr: 2
        }));
        for error in [
            AppendError::Unknown,
            AppendError::TimedOut,
            AppendError::StorageFull,
            AppendError::Overloaded,
        ] {
            assert!(!ask(error));
        }
        let cut = unanswered_write(BrokerId(1), LinkError::NoAnswer);
        assert!(!worth_retrying(&cut, false));
        assert!(worth_retrying(&cut, true));
        assert!(!worth_retrying(
            &append_error(&AppendError::OutOfOrder { expected: 1 }, 0),
            true
        ));
        let never_sent = unanswered_write(BrokerId(1), LinkError::NotSent);
        assert!(worth_retrying(&never_sent, false));
    }
}
