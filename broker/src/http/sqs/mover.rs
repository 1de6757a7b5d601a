//! Runs a move task, with the grants and quotas of its caller.
//!
//! The task is a consumer of the dead-letter queue. It redrives the messages that return to the queue
//! in which they failed. It sends a copy of any other, and only then deletes it.

use super::fault::{Fault, Outcome};
use super::message::{DEDUPLICATION_HEADER, ID_HEADER, id_of, text_of};
use super::milliseconds;
use super::send::DEDUPLICATION_WINDOW_MS;
use crate::http::publish::json::NewRecord;
use crate::http::publish::records::{Deduplication, publish_records};
use crate::http::serve::App;
use crate::service::context::{Context, SYSTEM};
use crate::service::error::ServiceError;
use crate::service::queue::Job;
use crate::service::queue::sqs::{self, Queue, Wanted, moves};
use pubsub_core::filter::parse_headers;
use pubsub_core::group::redrive::ADDED_HEADERS;
use pubsub_core::group::work::dead_letters::{GROUP_HEADER, TOPIC_HEADER, is_dead_letter_in};
use pubsub_core::group::work::{Receipt, Verdicts, WaitingFor};
use pubsub_core::sqs::ORIGIN_HEADER;
use pubsub_core::sqs::moves::{end, is_active, runner};
use pubsub_core::wire::sqs::{MoveStatus, MoveTask};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};
use uuid::Uuid;

const BATCH_MESSAGES: u32 = 100;
/// How long a batch stays invisible if the broker stops while it moves that batch.
const BATCH_TIMEOUT_MS: u64 = 60_000;
/// A queue that yields no message for this long is empty.
const WAIT_MS: u64 = 1_000;
/// How long a message that arrived after the task's start stays out of its way.
const PASS_OVER_MS: u64 = 5_000;
/// Each report of progress changes the cluster's metadata.
const REPORT_EVERY: Duration = Duration::from_secs(5);
/// A task fails after this many temporary errors in a row, with a pause after each.
const ATTEMPTS_MAX: u32 = 300;
const PAUSE: Duration = Duration::from_secs(1);
/// The failure of a task without a destination, if a message was not dead-lettered by a queue.
const NO_SOURCE: &str = "CouldNotDetermineMessageSource";

struct Mover {
    app: App,
    cx: Context,
    source: Queue,
    task: MoveTask,
    /// Until then, an earlier run may hide the messages of its last batch.
    hidden_until: Instant,
}

/// Where a message goes.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Route {
    topic: String,
    /// Whether the message has failed there.
    is_return: bool,
}

/// Why a broker stops running a task.
enum Stop {
    /// The task is over, with the code of its failure, if any.
    Ended(Option<String>),
    /// Another broker continues it.
    HandedOver,
}

type Next = ControlFlow<Stop>;

/// Runs a queue's active task until it ends, or until another broker takes it over.
pub(super) async fn run(app: App, source: Queue, id: Uuid) {
    match Mover::begin(app, source, id).await {
        Ok(Some(mover)) => mover.run().await,
        Ok(None) => {}
        Err(fault) => tracing::debug!(error = fault.message, "a move task cannot begin yet"),
    }
}

impl Mover {
    async fn begin(app: App, source: Queue, id: Uuid) -> Outcome<Option<Self>> {
        let count_run = |tasks: &mut Vec<MoveTask>| -> Outcome<Option<MoveTask>> {
            let task = tasks
                .iter_mut()
                .find(|task| task.id == id && is_active(task));
            Ok(task.map(|task| {
                task.runs += 1;
                task.clone()
            }))
        };
        let Some(mut task) = moves::change(&app, &SYSTEM, &source, count_run).await? else {
            return Ok(None);
        };

        let mut hidden_until = Instant::now();
        if task.runs > 1 {
            hidden_until += Duration::from_millis(BATCH_TIMEOUT_MS);
            // The earlier run has not reported its last seconds.
            let remaining = moves::stored_messages(&app, &source).await?;
            task.moved = task.moved.max(task.to_move.saturating_sub(remaining));
        }
        let cx = moves::context(&app, &task);
        Ok(Some(Self {
            app,
            cx,
            source,
            task,
            hidden_until,
        }))
    }

    async fn run(mut self) {
        let mut failures = 0;
        let mut report_at = Instant::now() + REPORT_EVERY;
        let failure = loop {
            match self.step().await {
                Ok(ControlFlow::Continue(())) => failures = 0,
                Ok(ControlFlow::Break(Stop::Ended(failure))) => break failure,
                Ok(ControlFlow::Break(Stop::HandedOver)) => return,
                Err(fault) if fault.kind.is_retried() && failures < ATTEMPTS_MAX => {
                    failures += 1;
                    sleep(PAUSE).await;
                }
                Err(Fault { kind, message }) => {
                    tracing::warn!(
                        queue = self.source.name(),
                        error = message,
                        "a move task failed"
                    );
                    break Some(kind.legacy_code());
                }
            }

            if Instant::now() >= report_at {
                // The next report makes up for one that fails.
                let _ = self.report(|_| {}).await;
                report_at = Instant::now() + REPORT_EVERY;
            }
        };

        for _ in 0..ATTEMPTS_MAX {
            let reported = self.report(|task| end(task, failure.as_deref())).await;
            if self.app.is_stopping() || !reported.is_err_and(|it| it.kind.is_retried()) {
                return;
            }
            sleep(PAUSE).await;
        }
    }

    fn is_own(&self, stored: &MoveTask) -> bool {
        (stored.id, stored.runs) == (self.task.id, self.task.runs)
    }

    /// Stores the task's progress, and the changes of `edit`.
    async fn report(&self, edit: impl Fn(&mut MoveTask)) -> Outcome<()> {
        let update = |tasks: &mut Vec<MoveTask>| -> Outcome<()> {
            if let Some(task) = tasks.iter_mut().find(|task| self.is_own(task)) {
                task.moved = self.task.moved;
                edit(task);
            }
            Ok(())
        };
        moves::change(&self.app, &SYSTEM, &self.source, update).await
    }

    /// Moves one batch, and takes as long as the task's rate requires.
    async fn step(&mut self) -> Outcome<Next> {
        let source = moves::refreshed(&self.app, &self.source).await?;
        let own = source
            .sqs()
            .move_tasks
            .iter()
            .find(|task| self.is_own(task));
        match own
            .filter(|_| runner(&source.topic.entry) == Some(self.app.id) && !self.app.is_stopping())
        {
            Some(task) if task.status == MoveStatus::Running => {}
            Some(_) => return Ok(ControlFlow::Break(Stop::Ended(None))),
            None => return Ok(ControlFlow::Break(Stop::HandedOver)),
        }

        let started = Instant::now();
        let rate = self.task.messages_per_second;
        let wanted = Wanted {
            jobs_max: rate.map_or(BATCH_MESSAGES, |rate| rate.min(BATCH_MESSAGES)),
            wait_ms: WAIT_MS,
            timeout_ms: Some(BATCH_TIMEOUT_MS),
            attempt_id: None,
        };
        let delivery = sqs::receive(&self.app, &self.cx, &self.source, wanted).await?;
        let (jobs, newer): (Vec<&Job>, Vec<&Job>) = delivery.jobs.iter().partition(|job| {
            let end = self.task.ends.get(job.receipt.partition as usize);
            end.is_none_or(|end| job.receipt.offset < *end)
        });

        let mut done = Vec::new();
        let outcome = self.move_all(&jobs, &mut done).await;
        let mut back: Vec<Receipt> = jobs.iter().map(|job| job.receipt).collect();
        back.retain(|receipt| !done.contains(receipt));
        let verdicts = Verdicts {
            delete: done,
            back,
            snooze: newer.iter().map(|job| job.receipt).collect(),
            snooze_ms: Some(PASS_OVER_MS),
            ..Verdicts::default()
        };
        self.settle(verdicts).await?;
        if let ControlFlow::Break(stop) = outcome? {
            return Ok(ControlFlow::Break(stop));
        }

        let is_drained = jobs.is_empty()
            && started >= self.hidden_until
            && newer.len() < wanted.jobs_max as usize
            && delivery.worked.waiting_for != Some(WaitingFor::Unknown);
        if is_drained || self.task.moved >= self.task.to_move {
            return Ok(ControlFlow::Break(Stop::Ended(None)));
        }
        if let Some(rate) = rate {
            let count = u32::try_from(jobs.len()).unwrap_or(BATCH_MESSAGES);
            sleep_until(started + Duration::from_secs(1) * count / rate).await;
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Reports the outcomes of a batch. The task must not go on without that, because it would take
    /// a queue whose remaining messages it holds for empty.
    async fn settle(&self, verdicts: Verdicts) -> Outcome<()> {
        let mut failures = 0;
        loop {
            let reported = sqs::report(&self.app, &SYSTEM, &self.source, verdicts.clone()).await;
            match reported.map_err(Fault::from) {
                Err(fault) if fault.kind.is_retried() && failures < ATTEMPTS_MAX => failures += 1,
                outcome => return outcome.map(drop),
            }
            sleep(PAUSE).await;
        }
    }

    /// Moves messages, and adds to `done` those that remain to be deleted.
    async fn move_all(&mut self, jobs: &[&Job], done: &mut Vec<Receipt>) -> Outcome<Next> {
        let mut routes: BTreeMap<Route, Vec<&Job>> = BTreeMap::new();
        let mut next = ControlFlow::Continue(());
        for job in jobs {
            let Some(route) = self.route(job) else {
                next = ControlFlow::Break(Stop::Ended(Some(NO_SOURCE.to_owned())));
                break;
            };
            routes.entry(route).or_default().push(job);
        }

        for (route, mut jobs) in routes {
            let (app, cx) = (&self.app, &self.cx);
            let destination = sqs::find(app, cx, &route.topic).await?;
            if route.is_return
                && let Some(result) =
                    moves::return_to(app, cx, &self.source, &destination, &jobs).await?
            {
                // A redrive deletes what it takes, unless it was interrupted.
                if result.already_redriven == jobs.len() as u64 {
                    done.extend(jobs.iter().map(|job| job.receipt));
                }
                self.task.moved += result.redriven;
                jobs.retain(|job| {
                    let place = (job.receipt.partition, job.receipt.offset);
                    result
                        .skipped
                        .iter()
                        .any(|it| (it.partition, it.offset) == place)
                });
            }

            for job in jobs {
                self.copy(job, &destination).await?;
                done.push(job.receipt);
                self.task.moved += 1;
            }
        }
        Ok(next)
    }

    fn route(&self, job: &Job) -> Option<Route> {
        let headers = parse_headers(job.record().headers);
        let failed_in = text_of(&headers, TOPIC_HEADER).filter(|topic| {
            is_dead_letter_in(&headers, &self.source.topic.name)
                && text_of(&headers, GROUP_HEADER) == Some(*topic)
        });

        let topic = self.task.destination.as_deref().or(failed_in)?;
        Some(Route {
            topic: topic.to_owned(),
            is_return: failed_in == Some(topic),
        })
    }

    /// Sends a message to `destination` as a new one.
    async fn copy(&self, job: &Job, destination: &Queue) -> Result<(), ServiceError> {
        let record = job.record();
        let mut headers = parse_headers(record.headers);
        if destination.is_fifo() {
            let id = id_of(&self.source.origin(job, &headers), &headers);
            headers.insert(DEDUPLICATION_HEADER.to_owned(), id.to_string().into());
        }
        for name in ADDED_HEADERS.into_iter().chain([ID_HEADER, ORIGIN_HEADER]) {
            headers.remove(name);
        }
        let headers = match headers.is_empty() {
            true => Vec::new(),
            false => serde_json::to_vec(&headers).expect("plain data"),
        };

        let bytes = record.key.map_or(0, <[u8]>::len) + headers.len() + record.value.len();
        self.app
            .quotas
            .admit_publish(&self.cx, destination.name(), bytes)?;
        let copy = NewRecord {
            key: record.key.map(Into::into),
            headers: headers.into(),
            kind: record.kind,
            value: record.value.into(),
            kafka: None,
        };

        // If the deletion is lost, this task or the next sends the message again.
        let Receipt {
            partition, offset, ..
        } = job.receipt;
        let key = format!("sqs-move {} {partition} {offset}", self.source.topic.id.0);
        let deduplication = Deduplication {
            key: &key,
            window_ms: DEDUPLICATION_WINDOW_MS,
        };
        let delay_ms = milliseconds(destination.sqs().delay_seconds);
        let topic = &destination.topic;
        publish_records(
            &self.app,
            &self.cx,
            topic,
            vec![copy],
            delay_ms,
            Some(deduplication),
        )
        .await
        .map(drop)
    }
}
