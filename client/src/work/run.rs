//! Runs a worker. The worker runs `at_once` concurrent loops. Each loop processes one record at a
//! time.

mod requests;

use super::renewal::Renewal;
use super::{Failed, TakenRecord, Verdicts, WorkConfig, Worker};
use crate::spans::Span;
use crate::transport::CallError;
use futures::FutureExt;
use futures::future::join_all;
use pubsub_api::ids::Offset;
use pubsub_api::wire::error::ProblemCode;
use requests::{Requests, Share};
use std::borrow::Cow;
use std::panic::AssertUnwindSafe;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// How long the worker pauses after a request for records has failed on all its retries because of
/// a broker outage.
const PAUSE: Duration = Duration::from_secs(1);
/// How many handlers may run for one record. The second lets a record succeed whose first attempt
/// hangs by chance. More would let a record that always hangs occupy the whole worker.
const HANDLERS_PER_RECORD_MAX: usize = 2;

/// A record's topic, partition and offset.
type Position = (String, u32, Offset);

/// The state that is shared by the concurrent processing loops of one worker.
#[derive(Debug)]
pub(super) struct Run<'a> {
    worker: &'a Worker,
    /// Whether the worker is stopping and must not start another record.
    ending: watch::Sender<bool>,
    /// Whether any broker has responded. Before the first response, a failed request stops the
    /// worker, because a wrong address is then more likely than an outage.
    answered: AtomicBool,
    /// How many more times the worker may call the handler. It starts at the configured
    /// `calls_max`, or at `u64::MAX` if there is no limit.
    calls: AtomicU64,
    /// When the worker last reported that its queue is blocked.
    blocked_reported: Mutex<Option<Instant>>,
    /// The brokers' latest warnings about the worker's topics, which have been logged.
    warnings: Mutex<Vec<String>>,
    /// The record of each running handler, so at most `at_once` entries.
    running: Mutex<Vec<Position>>,
    requests: Requests,
}

impl<'a> Run<'a> {
    pub(super) fn new(worker: &'a Worker) -> Self {
        Self {
            worker,
            ending: watch::Sender::new(false),
            answered: AtomicBool::new(false),
            calls: AtomicU64::new(worker.config.calls_max.unwrap_or(u64::MAX)),
            blocked_reported: Mutex::new(None),
            warnings: Mutex::new(Vec::new()),
            running: Mutex::new(Vec::new()),
            requests: Requests::new(),
        }
    }

    /// Processes records until `stop` completes or the loops exit by themselves.
    pub(super) async fn until<T, F: Future<Output = Result<(), Failed>>>(
        self,
        stop: impl Future<Output = T>,
        handler: impl Fn(String, TakenRecord) -> F,
    ) -> Result<(), CallError> {
        let loops = join_all((0..self.worker.config.at_once.max(1)).map(|_| self.work(&handler)));
        let stopped = async {
            stop.await;
            self.ending.send_replace(true);
            std::future::pending().await
        };
        tokio::select! {
            // Poll `stop` before the processing loops. If a handler requests a stop and then
            // yields, the worker must see that request before it starts another handler.
            biased;
            () = stopped => Ok(()),
            outcomes = loops => outcomes.into_iter().collect(),
            // After the loops, so that all those that are ready share a request.
            never = self.send_requests() => match never {},
        }
    }

    /// Runs one of the worker's processing loops. Each iteration takes a record and calls the
    /// handler. The outcome is reported as part of the request for the next record.
    async fn work<F: Future<Output = Result<(), Failed>>>(
        &self,
        handler: &impl Fn(String, TakenRecord) -> F,
    ) -> Result<(), CallError> {
        let mut verdicts = Verdicts::default();
        // The worker of the topic that `verdicts` belong to.
        let mut source = Cow::Borrowed(self.worker);
        let outcome = loop {
            if *self.ending.borrow() || !self.reserve_call() {
                break Ok(());
            }
            let taken = self.next(&source, &mut verdicts).await;
            let taken = match taken {
                Some(Ok(taken)) => taken,
                Some(Err(error)) if passes(&error) && self.answered.load(Ordering::Relaxed) => {
                    self.free_call();
                    tracing::warn!(topic = %self.worker.config.topic, %error, "could not fetch a record from the work queue");
                    self.pause(PAUSE).await;
                    continue;
                }
                Some(Err(error)) => break Err(error),
                None => break Ok(()),
            };
            self.answered.store(true, Ordering::Relaxed);
            verdicts = Verdicts::default();
            let Some(record) = taken.record else {
                self.free_call();
                if self.worker.config.until_empty && taken.is_exhausted {
                    break Ok(());
                }
                continue;
            };
            if self.worker.has_selector() {
                source = Cow::Owned(self.worker.for_topic(&taken.topic));
            }
            let pause;
            (verdicts, pause) = self.handle(&source, record, taken.ack_wait, handler).await;
            if !pause.is_zero() {
                self.back_off(&source, &mut verdicts, pause).await;
            }
        };
        if outcome.is_err() {
            self.ending.send_replace(true);
        }
        let settled = self.settle(&source, &verdicts).await;
        outcome.and(settled)
    }

    /// Reports a handler's failure immediately, so that other workers can take the record. Then
    /// waits for `pause`.
    async fn back_off(&self, source: &Worker, verdicts: &mut Verdicts, pause: Duration) {
        if !verdicts.back.is_empty() {
            self.free_call();
        }
        // If reporting the outcome fails, keep `verdicts`, so that the next request reports the
        // outcome again.
        if self.settle(source, verdicts).await.is_ok() {
            *verdicts = Verdicts::default();
        }
        if self.calls.load(Ordering::Relaxed) > 0 {
            self.pause(pause).await;
        }
    }

    /// Reserves one of the handler calls that `calls_max` allows. Returns `false` if none is left.
    fn reserve_call(&self) -> bool {
        let fewer = |left: u64| left.checked_sub(1);
        self.calls
            .try_update(Ordering::Relaxed, Ordering::Relaxed, fewer)
            .is_ok()
    }

    fn free_call(&self) {
        self.calls.fetch_add(1, Ordering::Relaxed);
    }

    /// Reports `verdicts`, which are about the topic of `source`, and takes a record. Returns `None`
    /// if the worker stops before the response arrives.
    async fn next(
        &self,
        source: &Worker,
        verdicts: &mut Verdicts,
    ) -> Option<Result<Share, CallError>> {
        // A request for several topics cannot carry outcomes.
        if self.worker.has_selector() {
            if let Err(error) = self.settle(source, verdicts).await {
                return Some(Err(error));
            }
            *verdicts = Verdicts::default();
            if *self.ending.borrow() {
                return None;
            }
        }

        self.take(verdicts).await
    }

    async fn ended(&self) {
        // This cannot fail, because the sender lives as long as `self`.
        let _ = self.ending.subscribe().wait_for(|ending| *ending).await;
    }

    async fn pause(&self, pause: Duration) {
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            () = self.ended() => {}
        }
    }

    /// Calls the handler for a record. Returns the outcome to report to the broker, and how long
    /// this processing loop must pause before it takes the next record. The pause is zero unless
    /// the handler failed.
    async fn handle<F: Future<Output = Result<(), Failed>>>(
        &self,
        source: &Worker,
        record: TakenRecord,
        ack_wait: Duration,
        handler: &impl Fn(String, TakenRecord) -> F,
    ) -> (Verdicts, Duration) {
        let receipt = record.receipt.clone();
        if *self.ending.borrow() {
            return (
                Verdicts {
                    back: vec![receipt],
                    ..Verdicts::default()
                },
                Duration::ZERO,
            );
        }

        let WorkConfig { topic, group, .. } = &source.config;
        let position = (topic.clone(), record.record.partition, record.record.offset);
        if !self.reserve_handler(&position) {
            // Fail the attempt. A released record would come straight back, without end.
            let reason = "the handler of an earlier attempt is still running";
            tracing::warn!(%topic, %receipt, reason, "failed a redelivered record");
            self.free_call();
            return (Failed::from(reason).verdict(receipt), Duration::ZERO);
        }

        let _renewal = Renewal::begin(source, &receipt, ack_wait / 3);
        let span = Span::process(topic, group, &record);
        // Call the handler inside the `async` block, so that `catch_unwind` also catches a panic
        // that occurs before the handler returns its future.
        let handled =
            AssertUnwindSafe(async { handler(topic.clone(), record).await }).catch_unwind();
        let outcome = tokio::select! {
            biased;
            outcome = span.around(handled) => outcome.unwrap_or_else(|payload| Err(Failed::panicked(&*payload))),
            () = self.grace_period_ended() => Err(Failed::release("the worker stopped")),
            () = tokio::time::sleep(source.config.work_max) => Err(Failed::from("the handler was cancelled at its work timeout (`work_max`)")),
        };
        self.free_handler(&position);

        match outcome {
            Ok(()) => (
                Verdicts {
                    done: vec![receipt],
                    ..Verdicts::default()
                },
                Duration::ZERO,
            ),
            Err(failed) => {
                if let Some(error_type) = failed.error_type() {
                    span.fail(error_type, &failed.reason());
                }
                let pause = failed.pause();
                if let Some(delay) = failed.snooze_delay()
                    && self.snooze(source, &receipt, delay).await
                {
                    return (Verdicts::default(), pause);
                }
                (failed.verdict(receipt), pause)
            }
        }
    }

    /// Notes that a handler starts for a record. Returns `false` if the record already has as many
    /// handlers as it may. A redelivery never gives one record all of the processing loops.
    fn reserve_handler(&self, position: &Position) -> bool {
        let other_loops = self.worker.config.at_once.saturating_sub(1);
        let handlers_max = other_loops.clamp(1, HANDLERS_PER_RECORD_MAX);

        let mut running = self
            .running
            .lock()
            .expect("no code panics while it holds this");
        let has_room = running.iter().filter(|other| *other == position).count() < handlers_max;
        if has_room {
            running.push(position.clone());
        }
        has_room
    }

    fn free_handler(&self, position: &Position) {
        let mut running = self
            .running
            .lock()
            .expect("no code panics while it holds this");
        if let Some(index) = running.iter().position(|other| other == position) {
            running.swap_remove(index);
        }
    }

    /// Snoozes a record. Returns `false` if its outcome still has to be reported.
    ///
    /// The snooze gets a request of its own, so that a cluster that does not support it rejects
    /// nothing else. As for other outcomes, the worker keeps trying during an outage.
    async fn snooze(&self, source: &Worker, receipt: &str, delay: Duration) -> bool {
        let receipts = [receipt.to_owned()];
        loop {
            let Err(error) = source.snooze(&receipts, delay).await else {
                return true;
            };
            if error.problem_code() == Some(ProblemCode::ReceiptExpired) {
                self.tell_refused(&receipts);
                return true;
            }
            if !passes(&error) || *self.ending.borrow() {
                let topic = &source.config.topic;
                tracing::warn!(%topic, %receipt, %error, "could not snooze a record, so it is retried after \
                    the same delay, which counts as an attempt");
                return false;
            }
            self.pause(PAUSE).await;
        }
    }

    async fn grace_period_ended(&self) {
        let Some(period) = self.worker.grace_period else {
            return std::future::pending().await;
        };
        self.ended().await;
        tokio::time::sleep(period).await;
    }

    fn tell_refused(&self, refused: &[String]) {
        for receipt in refused {
            let topic = &self.worker.config.topic;
            tracing::warn!(%topic, %receipt, "this worker's acknowledgement came too late and was ignored: \
                the record was already redelivered or dead-lettered");
        }
    }
}

/// Returns whether the error is temporary, so that the worker should retry. An unknown outcome
/// counts as temporary, because it is safe to repeat a request for records.
fn passes(error: &CallError) -> bool {
    matches!(
        error,
        CallError::Unavailable { .. } | CallError::Unknown { .. }
    )
}
