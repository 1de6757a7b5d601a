//! The requests of a worker's loops. Loops that are ready at the same time share a request, so none
//! waits for another, and every record that arrives has a loop to start it.

use super::Run;
use crate::transport::CallError;
use crate::work::{Blocked, Taken, TakenRecord, Verdicts, WorkConfig, Worker};
use futures::StreamExt;
use futures::channel::oneshot;
use futures::future::Either;
use futures::stream::FuturesUnordered;
use pubsub_api::limits::POLL_RECORDS_MAX;
use pubsub_api::wire::error::ProblemCode;
use pubsub_api::work::WaitingFor;
use serde::Deserialize;
use std::convert::Infallible;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The most loops that share a request.
const LOOPS_MAX: usize = POLL_RECORDS_MAX as usize;
/// How long a stopping worker waits for the response to a request for records, measured from when
/// the request was sent. The worker waits because a response with records may already be in flight.
const ON_THE_WAY: Duration = Duration::from_millis(500);
/// The longest time that a request for records waits at the broker, while `until_empty` is set or
/// no broker has responded yet.
const BRIEF_WAIT: Duration = Duration::from_secs(1);
/// The minimum interval between a worker's reports that its queue is blocked.
const BLOCKED_INTERVAL: Duration = Duration::from_secs(60);

/// The part of a response that [`Taken`] has no field for.
#[derive(Deserialize)]
struct Notes {
    blocked: Option<Blocked>,
    #[serde(default)]
    warnings: Vec<String>,
}

/// One loop's part of the response to a take.
#[derive(Debug)]
pub(super) struct Share {
    pub(super) record: Option<TakenRecord>,
    pub(super) topic: String,
    pub(super) ack_wait: Duration,
    /// Whether the queue has no records left.
    pub(super) is_exhausted: bool,
}

/// The requests that have not been sent yet.
#[derive(Debug)]
pub(super) struct Requests {
    takes: Unsent<Share>,
    acks: Unsent<()>,
    added: Notify,
    /// A response may have few records, as with a selector of many topics. Smaller takes then run
    /// side by side.
    take_max: AtomicUsize,
}

impl Requests {
    pub(super) fn new() -> Self {
        Self {
            takes: Unsent(Mutex::default()),
            acks: Unsent(Mutex::default()),
            added: Notify::new(),
            take_max: AtomicUsize::new(LOOPS_MAX),
        }
    }

    fn adapt(&self, asked: usize, received: usize) {
        let twice = LOOPS_MAX.min(2 * received);
        if received == asked {
            self.take_max.fetch_max(twice, Ordering::Relaxed);
        } else if received > 0 {
            self.take_max.store(twice, Ordering::Relaxed);
        }
    }
}

#[derive(Debug)]
struct Unsent<T>(Mutex<Vec<Combined<T>>>);

/// A request, and the loops that wait for its response.
#[derive(Debug)]
struct Combined<T> {
    topic: String,
    verdicts: Verdicts,
    loops: Vec<oneshot::Sender<Result<T, CallError>>>,
}

impl<T> Unsent<T> {
    fn join(
        &self,
        topic: &str,
        verdicts: Verdicts,
        loops_max: usize,
    ) -> oneshot::Receiver<Result<T, CallError>> {
        let (sender, receiver) = oneshot::channel();
        // A request has only one reason and one delay.
        let fits = |request: &&mut Combined<T>| {
            request.loops.len() < loops_max
                && request.topic == topic
                && request.verdicts.reason == verdicts.reason
                && request.verdicts.delay == verdicts.delay
        };

        let mut unsent = self.lock();
        if let Some(request) = unsent.iter_mut().rfind(fits) {
            request.verdicts.done.extend(verdicts.done);
            request.verdicts.retry.extend(verdicts.retry);
            request.verdicts.dead.extend(verdicts.dead);
            request.verdicts.back.extend(verdicts.back);
            request.loops.push(sender);
        } else {
            unsent.push(Combined {
                topic: topic.to_owned(),
                verdicts,
                loops: vec![sender],
            });
        }
        receiver
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Combined<T>>> {
        self.0.lock().expect("no code panics while it holds this")
    }
}

impl Run<'_> {
    /// Reports `verdicts`, and takes a record. Returns `None` if the worker stops before the
    /// response arrives.
    pub(super) async fn take(&self, verdicts: &Verdicts) -> Option<Result<Share, CallError>> {
        let Requests {
            takes,
            added,
            take_max,
            ..
        } = &self.requests;
        let loops_max = take_max.load(Ordering::Relaxed);
        let response = takes.join(&self.worker.config.topic, verdicts.clone(), loops_max);
        added.notify_one();
        response.await.ok()
    }

    /// Reports the outcome of a loop's last record, without taking another.
    pub(super) async fn settle(
        &self,
        source: &Worker,
        verdicts: &Verdicts,
    ) -> Result<(), CallError> {
        if verdicts.is_empty() {
            return Ok(());
        }
        let Requests { acks, added, .. } = &self.requests;
        let response = acks.join(&source.config.topic, verdicts.clone(), LOOPS_MAX);
        added.notify_one();
        response.await.expect("requests are sent while a loop runs")
    }

    /// Sends the requests that the loops add.
    pub(super) async fn send_requests(&self) -> Infallible {
        let Requests {
            takes, acks, added, ..
        } = &self.requests;
        let mut sent = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased;
                () = added.notified() => {}
                Some(()) = sent.next() => {}
            }
            sent.extend(
                acks.lock()
                    .drain(..)
                    .map(|it| Either::Left(self.send_ack(it))),
            );
            sent.extend(
                takes
                    .lock()
                    .drain(..)
                    .map(|it| Either::Right(self.send_take(it))),
            );
        }
    }

    async fn send_ack(&self, request: Combined<()>) {
        let source = self.worker.for_topic(&request.topic);
        let result = self.ack(&source, &request.verdicts).await;
        for waiting in request.loops {
            // This cannot fail, because a loop is dropped only with the whole worker.
            let _ = waiting.send(result.clone());
        }
    }

    async fn send_take(&self, request: Combined<Share>) {
        let asked = request.loops.len();
        let Some(mut taken) = self.fetch(asked, &request.verdicts).await else {
            return;
        };

        let mut records = Vec::new().into_iter();
        if let Ok(taken) = &mut taken {
            self.tell_refused(&taken.refused);
            self.requests.adapt(asked, taken.records.len());
            records = std::mem::take(&mut taken.records).into_iter();
        }
        for waiting in request.loops {
            let share = taken.as_ref().map(|taken| Share {
                record: records.next(),
                topic: taken.topic.clone(),
                ack_wait: Duration::from_millis(taken.ack_wait_ms),
                is_exhausted: taken.waiting_for == Some(WaitingFor::Records),
            });
            // This cannot fail, because a loop is dropped only with the whole worker.
            let _ = waiting.send(share.map_err(CallError::clone));
        }
    }

    async fn ack(&self, source: &Worker, verdicts: &Verdicts) -> Result<(), CallError> {
        match source.ack(verdicts).await {
            Ok(_) => Ok(()),
            Err(error) => match error.problem() {
                Some(problem) if problem.code() == ProblemCode::ReceiptExpired => {
                    self.tell_refused(&problem.refused);
                    Ok(())
                }
                // Losing one of several topics does not stop the worker.
                Some(problem)
                    if self.worker.has_selector()
                        && matches!(
                            problem.code(),
                            ProblemCode::TopicNotFound | ProblemCode::Forbidden
                        ) =>
                {
                    let topic = &source.config.topic;
                    self.warn(&format!(
                        "could not report the outcome of a record of {topic}: {error}"
                    ));
                    Ok(())
                }
                _ => Err(error),
            },
        }
    }

    async fn fetch(&self, count: usize, verdicts: &Verdicts) -> Option<Result<Taken, CallError>> {
        let count = u32::try_from(count).expect("at most LOOPS_MAX");
        let config = &self.worker.config;
        let is_brief = config.until_empty || !self.answered.load(Ordering::Relaxed);
        let wait = if is_brief {
            config.wait.min(BRIEF_WAIT)
        } else {
            config.wait
        };
        let asked_at = Instant::now();
        let answer = tokio::select! {
            biased;
            answer = self.worker.take_within(wait, count, verdicts) => answer,
            () = self.ended_since(asked_at) => return None,
        };
        let taken = answer.and_then(|answer| Ok((answer.json::<Taken>()?, answer)));
        Some(match taken {
            Ok((taken, answer)) => {
                for gap in &taken.gaps {
                    self.warn(&format!("the queue {gap}"));
                }
                if (taken.records.is_empty() || self.worker.has_selector())
                    && let Ok(notes) = answer.json::<Notes>()
                {
                    self.report_if_blocked(notes.blocked);
                    self.report_warnings(notes.warnings);
                }
                if taken.records.is_empty()
                    && asked_at.elapsed() < wait / 2
                    && !*self.ending.borrow()
                {
                    // The long-poll returned early without records, which happens when a broker is
                    // shutting down. Switch to another broker.
                    self.worker.transport.pass_over(&answer.broker).await;
                }
                Ok(taken)
            }
            Err(error) => Err(error),
        })
    }

    /// Reports why the queue is blocked, if a response without records says that it is.
    fn report_if_blocked(&self, blocked: Option<Blocked>) {
        let Some(blocked) = blocked else {
            return;
        };
        if !self.is_report_due() {
            return;
        }

        let WorkConfig { topic, group, .. } = &self.worker.config;
        let (cause, reason) = (blocked.cause.as_str(), &blocked.message);
        if let Some(notice) = self.worker.blocked_notice {
            notice(&blocked);
        } else if blocked.cause.is_setting() {
            tracing::info!(%topic, %group, cause, %reason, "the work queue is at a limit that its settings impose");
        } else {
            tracing::warn!(%topic, %group, cause, %reason, "the work queue is blocked");
        }
    }

    /// Logs the warnings that the previous response did not have.
    fn report_warnings(&self, warnings: Vec<String>) {
        let mut logged = self
            .warnings
            .lock()
            .expect("no code panics while it holds this");
        if *logged == warnings {
            return;
        }

        for warning in warnings.iter().filter(|new| !logged.contains(new)) {
            self.warn(warning);
        }
        *logged = warnings;
    }

    fn warn(&self, warning: &str) {
        match self.worker.warning_notice {
            Some(notice) => notice(warning),
            None => tracing::warn!(group = %self.worker.config.group, "{warning}"),
        }
    }

    /// Returns `true` at most once per `BLOCKED_INTERVAL`.
    fn is_report_due(&self) -> bool {
        let mut reported = self
            .blocked_reported
            .lock()
            .expect("no code panics while it holds this");
        let is_due = reported.is_none_or(|at| at.elapsed() >= BLOCKED_INTERVAL);
        if is_due {
            *reported = Some(Instant::now());
        }
        is_due
    }

    /// Waits until the worker is stopping and `ON_THE_WAY` has passed since `asked_at`, the time at
    /// which a request for records was sent. This gives a response that is already in flight time
    /// to arrive.
    async fn ended_since(&self, asked_at: Instant) {
        self.ended().await;
        tokio::time::sleep_until(asked_at + ON_THE_WAY).await;
    }
}
