//! One run of `pubsub work`, from its first record to its last.

use super::WorkArgs;
use super::command::{Command, Outcome};
use crate::exit::Failure;
use crate::output;
use crate::signals::{say, stop_signal};
use pubsub_client::work::{Failed, TakenRecord, Worker};
use std::cell::{Cell, RefCell};
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// What the commands that run at a time share.
pub(super) struct Shift<'a> {
    args: &'a WorkArgs,
    command: Command,
    done: Cell<u64>,
    failed: Cell<u64>,
    hopeless: Cell<u64>,
    /// Why no further command can be run.
    broken: RefCell<Option<Failure>>,
    broke: Notify,
    interrupted: Notify,
    /// Whether running commands are to be stopped, too.
    stops: watch::Sender<bool>,
}

impl<'a> Shift<'a> {
    pub(super) fn new(args: &'a WorkArgs, command: Command) -> Self {
        Self {
            args,
            command,
            done: Cell::new(0),
            failed: Cell::new(0),
            hopeless: Cell::new(0),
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

    /// Works until there is a reason to end.
    pub(super) async fn work(self, worker: &Worker) -> Result<(), Failure> {
        let WorkArgs { topic, group, workers, .. } = self.args;
        self.tell(&format!("[info] working on topic={topic} group={group} workers={workers}"));
        let interrupted = Cell::new(false);
        let stop = async {
            tokio::select! {
                _ = stop_signal() => {
                    interrupted.set(true);
                    self.tell("[info] stopping once the running commands have exited; a second signal stops the commands");
                }
                () = self.broke.notified() => {}
                () = output::unread() => self.break_off(Failure::local(output::CLOSED)),
            }
            self.interrupted.notify_one();
        };
        let ended = tokio::select! {
            ended = worker.run(stop, async |taken| self.handle(taken).await) => ended,
            () = self.hurried() => {
                let text = "interrupted before the last records were acknowledged: they may be redelivered";
                return Err(Failure::interrupted(text));
            }
        };
        let (done, failed, hopeless) = (self.done.get(), self.failed.get(), self.hopeless.get());
        if ended.is_ok() || done + failed + hopeless > 0 {
            self.tell(&format!(
                "[info] commands: {done} done, {failed} failed, {hopeless} failed permanently"
            ));
        }
        ended?;
        // A reader that leaves after the last command has missed nothing.
        if let Some(broken) = self.broken.take().filter(|_| self.args.max != Some(done + failed + hopeless)) {
            return Err(broken);
        }
        let was_to_end = self.args.until_empty || self.args.max.is_some();
        if interrupted.get() && was_to_end {
            return Err(Failure::interrupted("interrupted before all records were processed"));
        }
        Ok(())
    }

    fn break_off(&self, failure: Failure) {
        self.broken.borrow_mut().get_or_insert(failure);
        self.broke.notify_one();
    }

    /// Stops running commands at the second signal or at the end of the grace period, and returns at the next signal.
    async fn hurried(&self) {
        self.interrupted.notified().await;
        // A timeout and a signal mean the same here.
        let _ = tokio::time::timeout(self.args.grace_period.unwrap_or(Duration::MAX), stop_signal()).await;
        self.tell("[info] stopping the running commands");
        self.stops.send_replace(true);
        stop_signal().await;
    }

    async fn handle(&self, taken: TakenRecord) -> Result<(), Failed> {
        let stopped = async {
            // The sender lives as long as this.
            let _ = self.stops.subscribe().wait_for(|stops| *stops).await;
        };
        let outcome = self.command.run(&self.args.topic, &self.args.group, &taken, stopped).await;
        // Commands share this process's standard output. If that is broken, the failure is not the record's.
        let outcome = match outcome {
            Outcome::Failed(_) | Outcome::Hopeless(_) => output::fault().map_or(outcome, Outcome::CannotRun),
            Outcome::Done | Outcome::Stopped | Outcome::CannotRun(_) => outcome,
        };
        let (partition, offset, attempt) = (taken.record.partition, taken.record.offset, taken.attempt);
        let told = |what: &str, reason: &str| {
            self.tell(&format!(
                "[WARN] partition {partition} offset {offset} attempt {attempt}: {what}: {reason}"
            ));
        };
        match outcome {
            Outcome::Done => {
                self.done.set(self.done.get() + 1);
                Ok(())
            }
            Outcome::Failed(reason) => {
                told("failed", &reason);
                self.failed.set(self.failed.get() + 1);
                Err(match self.args.delay {
                    Some(delay) => Failed::retry_after(delay, reason),
                    None => Failed::from(reason),
                })
            }
            Outcome::Hopeless(reason) => {
                told("failed permanently", &reason);
                self.hopeless.set(self.hopeless.get() + 1);
                Err(Failed::permanent(reason))
            }
            Outcome::Stopped => Err(Failed::release("the worker was interrupted")),
            Outcome::CannotRun(reason) => {
                let given_back = Failed::release(&reason);
                self.broken.take();
                self.break_off(
                    Failure::local(reason)
                        .hint("the record was returned to the queue, and the worker stopped"),
                );
                // The worker is to know of it before it asks for the next record, which may be the same one.
                tokio::task::yield_now().await;
                Err(given_back)
            }
        }
    }
}
