//! One run of `pubsub work`, from its first record to its last.

use super::WorkArgs;
use super::command::Command;
use super::outcome::{Attempted, Details};
use super::post::Endpoint;
use crate::exit::Failure;
use crate::output;
use crate::signals::{say, stop_signal};
use pubsub_client::work::{Failed, TakenRecord, Worker};
use std::cell::{Cell, RefCell};
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// The command or endpoint that processes each record.
pub(super) enum Target {
    Command(Command),
    Endpoint(Box<Endpoint>),
}

/// The state of one run of `pubsub work`. The commands or HTTP requests that process records
/// concurrently all share this state.
pub(super) struct Shift<'a> {
    args: &'a WorkArgs,
    target: Target,
    /// Whether the last request found the endpoint unreachable. A message is logged only when this
    /// value changes.
    unreachable: Cell<bool>,
    done: Cell<u64>,
    failed: Cell<u64>,
    failed_permanently: Cell<u64>,
    snoozed: Cell<u64>,
    /// The failure that prevents any further command from running.
    broken: RefCell<Option<Failure>>,
    broke: Notify,
    interrupted: Notify,
    /// Becomes `true` when the running commands or requests must be stopped before they finish.
    /// That happens at the second stop signal, or when the grace period ends.
    stops: watch::Sender<bool>,
}

impl<'a> Shift<'a> {
    pub(super) fn new(args: &'a WorkArgs, target: Target) -> Self {
        Self {
            args,
            target,
            unreachable: Cell::new(false),
            done: Cell::new(0),
            failed: Cell::new(0),
            failed_permanently: Cell::new(0),
            snoozed: Cell::new(0),
            broken: RefCell::new(None),
            broke: Notify::new(),
            interrupted: Notify::new(),
            stops: watch::Sender::new(false),
        }
    }

    fn tell(&self, text: &str) {
        if !self.args.quiet {
            say(text);
        }
    }

    /// Returns "commands" or "requests", for use in messages.
    fn tasks(&self) -> &'static str {
        match self.target {
            Target::Command(_) => "commands",
            Target::Endpoint(_) => "requests",
        }
    }

    /// Processes records until a stop condition is met.
    pub(super) async fn work(self, worker: &Worker) -> Result<(), Failure> {
        let WorkArgs {
            topic,
            group,
            workers,
            ..
        } = self.args;
        self.tell(&format!(
            "[info] working on topic={topic} group={group} workers={workers}"
        ));
        let interrupted = Cell::new(false);
        let tasks = self.tasks();
        let stop = async {
            tokio::select! {
                _ = stop_signal() => {
                    interrupted.set(true);
                    self.tell(&format!("[info] stopping once the running {tasks} have finished; a second signal stops them"));
                }
                () = self.broke.notified() => {}
                () = output::unread(), if matches!(self.target, Target::Command(_)) => self.break_off(Failure::local(output::CLOSED)),
            }
            self.interrupted.notify_one();
        };
        let ended = tokio::select! {
            ended = worker.run_with_topic(stop, |topic, taken| self.handle(topic, taken)) => ended,
            () = self.hurried() => {
                let text = "interrupted before the last records were acknowledged: they may be redelivered";
                return Err(Failure::interrupted(text));
            }
        };
        let done = self.done.get();
        let failed = self.failed.get();
        let failed_permanently = self.failed_permanently.get();
        let snoozed = self.snoozed.get();
        let processed = done + failed + failed_permanently + snoozed;
        if ended.is_ok() || processed > 0 {
            let snoozes = if snoozed > 0 {
                format!(", {snoozed} snoozed")
            } else {
                String::new()
            };
            self.tell(&format!(
                "[info] {tasks}: {done} done, {failed} failed, {failed_permanently} failed permanently{snoozes}"
            ));
        }
        ended?;
        // Ignore a failure such as a closed standard output if all `--max` records were processed.
        // No work was left when it occurred.
        if let Some(broken) = self
            .broken
            .take()
            .filter(|_| self.args.max != Some(processed))
        {
            return Err(broken);
        }
        let was_to_end = self.args.until_empty || self.args.max.is_some();
        if interrupted.get() && was_to_end {
            return Err(Failure::interrupted(
                "interrupted before all records were processed",
            ));
        }
        Ok(())
    }

    fn break_off(&self, failure: Failure) {
        self.broken.borrow_mut().get_or_insert(failure);
        self.broke.notify_one();
    }

    /// Handles further signals once the worker has begun to stop. Stops the running commands or
    /// requests at the second signal, or when the grace period ends. Returns at the next signal
    /// after that, so that the caller can exit without waiting for them.
    async fn hurried(&self) {
        self.interrupted.notified().await;
        // Ignore the result, because the commands are stopped both when the grace period ends and
        // when a signal arrives.
        let _ = tokio::time::timeout(
            self.args.grace_period.unwrap_or(Duration::MAX),
            stop_signal(),
        )
        .await;
        self.tell(&format!("[info] stopping the running {}", self.tasks()));
        self.stops.send_replace(true);
        stop_signal().await;
    }

    async fn process(&self, topic: &str, taken: &TakenRecord) -> (Attempted, Details) {
        let group = &self.args.group;
        let stopped = async {
            // This cannot fail, because the sender lives as long as `self`.
            let _ = self.stops.subscribe().wait_for(|stops| *stops).await;
        };
        match &self.target {
            Target::Command(command) => {
                let outcome = command.run(topic, group, taken, stopped).await;
                // Commands write to this process's standard output. If that output is unwritable,
                // it probably caused the command's failure. Report `CannotRun` in that case,
                // instead of a failed attempt for the record.
                let has_failed = matches!(
                    outcome,
                    Attempted::Failed(_) | Attempted::FailedPermanently(_)
                );
                let fault = has_failed.then(output::fault).flatten();
                (
                    fault.map_or(outcome, Attempted::CannotRun),
                    Details::default(),
                )
            }
            Target::Endpoint(endpoint) => {
                let (outcome, details) = tokio::select! {
                    biased;
                    posted = endpoint.post(topic, group, taken) => posted,
                    () = stopped => return (Attempted::Stopped, Details::default()),
                };
                let is_unreachable = matches!(outcome, Attempted::Unreachable(_));
                if !is_unreachable && self.unreachable.replace(false) {
                    self.tell(&format!("[info] connected to {}", endpoint.origin()));
                }
                (outcome, details)
            }
        }
    }

    async fn handle(&self, topic: String, taken: TakenRecord) -> Result<(), Failed> {
        let (
            outcome,
            Details {
                excerpt,
                retry_after,
                pause,
            },
        ) = self.process(&topic, &taken).await;
        let stored = |reason: String| {
            if excerpt.is_empty() {
                reason
            } else {
                format!("{reason}: {excerpt}")
            }
        };
        let partition = taken.record.partition;
        let offset = taken.record.offset;
        let attempt = taken.attempt;
        let place = if topic == self.args.topic {
            format!("partition {partition}")
        } else {
            format!("topic {topic} partition {partition}")
        };
        let told = |what: &str, reason: &str| {
            self.tell(&format!(
                "[WARN] {place} offset {offset} attempt {attempt}: {what}: {reason}"
            ));
        };
        match outcome {
            Attempted::Done => {
                self.done.set(self.done.get() + 1);
                Ok(())
            }
            Attempted::Failed(reason) => {
                told("failed", &reason);
                self.failed.set(self.failed.get() + 1);
                let failed = match retry_after.or(self.args.delay) {
                    Some(delay) => Failed::retry_after(delay, stored(reason)),
                    None => Failed::from(stored(reason)),
                };
                Err(failed.with_pause(pause))
            }
            Attempted::FailedPermanently(reason) => {
                told("failed permanently", &reason);
                self.failed_permanently
                    .set(self.failed_permanently.get() + 1);
                Err(Failed::permanent(stored(reason)))
            }
            Attempted::Snoozed(delay) => {
                self.tell(&format!(
                    "[info] {place} offset {offset} attempt {attempt}: snoozed for {} s",
                    delay.as_secs_f64()
                ));
                self.snoozed.set(self.snoozed.get() + 1);
                Err(Failed::snooze(delay).with_pause(pause))
            }
            Attempted::Stopped => Err(Failed::release("the worker was interrupted")),
            Attempted::Unreachable(reason) => {
                if !self.unreachable.replace(true) {
                    self.tell(&format!(
                        "[WARN] {reason}; retrying without counting attempts"
                    ));
                }
                Err(Failed::release(reason).with_pause(pause))
            }
            Attempted::CannotRun(reason) => {
                let given_back = Failed::release(&reason);
                self.broken.take();
                self.break_off(
                    Failure::local(reason)
                        .hint("the record was returned to the queue, and the worker stopped"),
                );
                // Yield, so that the worker loop notices the stop request before it takes another
                // record from the queue. Otherwise it might take the record that was just returned.
                tokio::task::yield_now().await;
                Err(given_back)
            }
        }
    }
}
