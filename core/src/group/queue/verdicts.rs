//! State changes of jobs that are delivered but not finished. They are caused by timeouts, and by
//! the outcomes (verdicts) that workers report.

use super::ready::Kind;
use super::{Open, Queue, State};
use crate::Mono;
use crate::group::work::{DeadLetter, DeadLetterOutcome, Receipt, Settings};
use crate::ids::Offset;
use crate::limits::WORK_DEAD_LETTER_RETRY_MS;

/// A job that must be dead-lettered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::group) struct Dying {
    pub(in crate::group) offset: Offset,
    pub(in crate::group) delivery: u64,
    pub(in crate::group) attempts: u32,
    pub(in crate::group) reason: String,
    /// Whether a worker reported the job as permanently failed.
    pub(in crate::group) by_worker: bool,
    /// The offset of a newer record with the same key. If compaction has removed the job's record,
    /// the key for the dead letter is read from this newer record.
    pub(in crate::group) successor: Option<Offset>,
}

/// The outcome that a worker reports for a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::group) enum Handling<'a> {
    Done,
    Delete,
    Retry {
        reason: &'a str,
        delay_ms: Option<u64>,
        may_have_crashed: bool,
    },
    Dead {
        reason: &'a str,
    },
    Renew {
        ack_wait_ms: Option<u64>,
    },
    Back,
    Snooze {
        delay_ms: u64,
    },
    Gone,
}

impl Handling<'_> {
    /// A routine renewal may arrive after the job has ended, and is ignored. A worker that chooses a
    /// timeout must learn if it does not get it.
    fn chooses_timeout(self) -> bool {
        matches!(self, Self::Renew { ack_wait_ms } if ack_wait_ms.is_some())
    }
}

/// Returns a pseudorandom part of `whole_ms`. Consecutive seeds give evenly spread results.
fn part_of(whole_ms: u64, seed: u64) -> u64 {
    whole_ms * (seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 54) / 1_024
}

/// Returns the delay before a failed job's next attempt. Jitter only shortens the delay, so that
/// the maximum backoff holds.
fn backoff_ms(settings: &Settings, open: &Open) -> u64 {
    let delay_ms = settings.backoff.delay_ms(open.attempt);
    let percent = settings.jitter_percent.min(100);
    delay_ms - part_of(delay_ms * u64::from(percent) / 100, open.delivery)
}

/// One timeout usually means that a worker was lost, and its jobs may run side by side again. After
/// that, they are kept apart, so that one that crashes its worker cannot use up the others' attempts.
fn needs_isolation(settings: &Settings, attempts: u32) -> bool {
    attempts > 1 || settings.is_last_attempt(attempts + 1)
}

fn kind_of_retry(settings: &Settings, open: &Open) -> Kind {
    if !open.alone {
        Kind::Again
    } else if needs_isolation(settings, open.attempt) {
        Kind::Isolated
    } else {
        Kind::Suspect
    }
}

impl Queue {
    /// Applies the outcome that a worker reports for a job. Returns `false` if the receipt is no
    /// longer valid, because the job was delivered again or is being dead-lettered. Reporting the
    /// same outcome again changes nothing.
    pub(in crate::group) fn judge(
        &mut self,
        now: Mono,
        receipt: Receipt,
        handling: Handling<'_>,
        settings: &Settings,
    ) -> bool {
        let Receipt {
            offset, delivery, ..
        } = receipt;

        // If the job is already finished, the worker is repeating an earlier report, so accept the
        // report. Reject it only if this queue did not issue the receipt. Such a receipt predates
        // an offset reset, or belongs to another topic.
        if self.is_finished(offset) {
            let is_issued = self
                .first_delivery
                .is_none_or(|first| (first..=self.deliveries).contains(&delivery));
            return is_issued && !handling.chooses_timeout();
        }

        if handling == Handling::Delete {
            return self.delete(offset, delivery, settings);
        }

        let Some(open) = self
            .open
            .get(&offset)
            .filter(|open| open.delivery == delivery)
        else {
            return false;
        };
        let is_out = match open.state {
            State::Out => true,
            State::Waiting => false,
            // The job is being dead-lettered. Accept only `Dead` and `Retry`, because they may be
            // repeats of the failure report that caused the dead-lettering.
            State::Dying { .. } => {
                return matches!(handling, Handling::Dead { .. } | Handling::Retry { .. });
            }
        };

        let attempt = open.attempt;
        match handling {
            // A renewal extends the job's deadline. It is accepted if the job is in flight, or if
            // its worker timed out and the job is waiting for redelivery.
            Handling::Renew { ack_wait_ms } if open.may_be_running() => {
                self.renew(now, offset, ack_wait_ms, settings);
            }
            // The worker has reported a failure or released the job.
            Handling::Renew { .. } => return !handling.chooses_timeout(),
            // Any other report shows that the worker has stopped, which is all that a cancelled
            // job waits for.
            _ if open.is_cancelled => self.close(offset),
            Handling::Done | Handling::Delete => self.close(offset),
            // The job's record is no longer in the log, so no worker received this delivery. Do not
            // count the delivery as an attempt.
            Handling::Gone => self.lose(offset, attempt.saturating_sub(1)),
            Handling::Dead { reason } => self.give_up(offset, reason, true),
            // The job is no longer in flight and is already waiting for redelivery. This report is
            // therefore a duplicate or arrived too late, and is ignored.
            Handling::Retry { .. } | Handling::Back | Handling::Snooze { .. } if !is_out => {}
            Handling::Back if self.is_repeated(offset) => {}
            Handling::Retry { reason, .. } if settings.is_last_attempt(attempt) => {
                self.give_up(offset, reason, false);
            }
            Handling::Retry {
                reason,
                delay_ms,
                may_have_crashed,
            } => {
                let until = now + delay_ms.unwrap_or_else(|| backoff_ms(settings, open));
                self.note_error(offset, reason);
                let alone = may_have_crashed && needs_isolation(settings, attempt);
                self.wait(offset, until, alone);
            }
            // The job was released before any worker tried it, so the attempt is not counted and
            // there is no backoff.
            Handling::Back => {
                let alone = open.alone;
                self.refund_attempt(offset);
                self.wait(offset, now, alone);
                self.pass_time(now, settings);
            }
            Handling::Snooze { delay_ms } => {
                self.refund_attempt(offset);
                self.wait(offset, now + delay_ms, false);
            }
        }
        true
    }

    /// Finishes an open job with the receipt of any of its deliveries. Otherwise a job that takes
    /// longer than its timeout would run forever in workers that never renew.
    fn delete(&mut self, offset: Offset, delivery: u64, settings: &Settings) -> bool {
        let first = self.first_delivery.unwrap_or_default();
        let open = self.open.get_mut(&offset);
        let Some(open) = open.filter(|open| (first..=open.delivery).contains(&delivery)) else {
            return false;
        };

        // The next job with its key must not run beside the later delivery (W2).
        if settings.ordered && open.state.is_out() && open.delivery != delivery {
            open.is_cancelled = true;
            self.changed.insert(offset);
        } else {
            self.close(offset);
        }
        true
    }

    fn renew(&mut self, now: Mono, offset: Offset, own_ms: Option<u64>, settings: &Settings) {
        let Some(open) = self.open.get_mut(&offset) else {
            return;
        };
        debug_assert!(
            open.may_be_running(),
            "only a job that may be running is renewed"
        );
        if let Some(timeout_ms) = own_ms {
            open.grant(timeout_ms, true);
        }
        let until = now + open.grant_again(settings.ack_wait_ms);
        self.set(offset, State::Out, until);
    }

    fn refund_attempt(&mut self, offset: Offset) {
        if let Some(open) = self.open.get_mut(&offset) {
            debug_assert!(open.state.is_out(), "only an attempt in flight is refunded");
            open.attempt = open.attempt.saturating_sub(1);
            open.untried = true;
        }
    }

    /// Ends an unfinished job whose record is no longer in the log. If the job has failed before, a
    /// dead letter is written to report the loss.
    pub(super) fn lose(&mut self, offset: Offset, attempts: u32) {
        self.note_loss(offset);

        if attempts == 0 {
            self.counted.expired += 1;
            return self.close(offset);
        }

        if let Some(open) = self.open.get_mut(&offset) {
            open.attempt = attempts;
        }
        self.give_up(
            offset,
            "the record was removed from the log before it could be retried",
            false,
        );
    }

    fn wait(&mut self, offset: Offset, until: Mono, alone: bool) {
        if let Some(open) = self.open.get_mut(&offset) {
            open.alone = alone;
        }
        self.set(offset, State::Waiting, until);
    }

    fn give_up(&mut self, offset: Offset, reason: &str, by_worker: bool) {
        debug_assert!(
            self.open
                .get(&offset)
                .is_some_and(|open| !open.state.is_dying()),
            "dead-lettering starts only for a job that is in flight or waiting"
        );

        self.keep_error(offset, reason);

        // The job needs no deadline while its write to the dead-letter topic is in flight. If the
        // write fails, `dead_letter_written` sets the time of the retry.
        let until = Mono::MAX;
        self.set(offset, State::Dying { by_worker }, until);
        self.dying.push(offset);
    }

    /// Applies expired deadlines: workers that timed out lose their jobs, and failed jobs become
    /// available for redelivery. Returns whether any deadline had expired.
    pub(in crate::group) fn pass_time(&mut self, now: Mono, settings: &Settings) -> bool {
        let mut has_expired = false;
        while let Some((&(until, offset), ())) = self.times.first()
            && until <= now
        {
            self.times.remove(&(until, offset));
            has_expired = true;
            debug_assert_eq!(
                self.open.get(&offset).map(|open| open.until),
                Some(until),
                "a timer is the current deadline of an open job"
            );

            let Some(open) = self.open.get(&offset) else {
                continue;
            };
            match open.state {
                State::Out if open.is_cancelled => self.close(offset),
                State::Out => {
                    let seconds = f64::from(open.granted_ms) / 1_000.0;
                    let reason = format!("no worker acknowledged the record within {seconds} s");
                    if settings.is_last_attempt(open.attempt) {
                        self.give_up(offset, &reason, false);
                    } else {
                        // Add up to a quarter, so that jobs that timed out together are not
                        // redelivered together.
                        let pause = backoff_ms(settings, open);
                        let until = now + pause + part_of(pause / 4, offset);
                        self.note_error(offset, &reason);
                        self.wait(offset, until, true);
                    }
                }
                State::Waiting if open.follows => {}
                State::Waiting => {
                    self.ready
                        .insert(kind_of_retry(settings, open), offset, open.key)
                }
                State::Dying { .. } => self.dying.push(offset),
            }
        }
        has_expired
    }

    /// Returns the permanently failed jobs that must now be copied to the dead-letter topic. A job
    /// is not returned again unless its write has to be retried.
    pub(in crate::group) fn take_dying(&mut self) -> Vec<Dying> {
        let mut jobs = Vec::new();
        for offset in std::mem::take(&mut self.dying) {
            let Some(open) = self.open.get(&offset) else {
                continue;
            };
            let State::Dying { by_worker } = open.state else {
                continue;
            };

            jobs.push(Dying {
                offset,
                delivery: open.delivery,
                attempts: open.attempt,
                reason: open.error().unwrap_or_default().to_owned(),
                by_worker,
                successor: self.successor(offset),
            });
        }
        jobs
    }

    /// Applies the outcome of a dead-letter write.
    pub(in crate::group) fn dead_letter_written(
        &mut self,
        now: Mono,
        dead_letter: &DeadLetter,
        outcome: DeadLetterOutcome,
        settings: &Settings,
    ) {
        // The job may have expired or been reset while the write was in flight.
        let offset = dead_letter.offset;
        let open = self.open.get(&offset);
        let Some(open) = open.filter(|open| open.delivery == dead_letter.delivery) else {
            return;
        };
        let State::Dying { by_worker } = open.state else {
            return;
        };

        match outcome {
            DeadLetterOutcome::Done => {
                self.counted.dead += 1;
                self.close(offset);
            }
            DeadLetterOutcome::Gone => {
                self.counted.expired += 1;
                self.note_loss(offset);
                self.close(offset);
            }
            DeadLetterOutcome::Later => {
                let until = now + WORK_DEAD_LETTER_RETRY_MS;
                self.set(offset, State::Dying { by_worker }, until);
            }
            DeadLetterOutcome::Never => self.wait(offset, now + settings.backoff.max_ms, false),
        }
    }
}
