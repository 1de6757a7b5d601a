//! One run of `pubsub subscribe`, from its first record to its last commit.

use super::format::Printer;
use super::forms::Forms;
use super::newest::{Newest, Received};
use super::sink::Sink;
use super::{PAUSE, SubscribeArgs, failure_of, start};
use crate::exit::Failure;
use crate::output::{is_closed, or_dash, unread};
use crate::signals::say;
use pubsub_client::consumer::{Batch, ConsumeError, Consumer, Start};
use pubsub_client::transport::CallError;
use pubsub_core::ids::Offset;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::pin::pin;
use std::time::Duration;
use tokio::time::Instant;

/// The commit interval while records are streaming. Each commit costs a replication round trip.
pub(super) const COMMIT_EVERY: Duration = Duration::from_millis(250);
/// Stop waiting for the reader of a pipe once it has read nothing for this long. The reader may be
/// waiting for this process to exit.
pub(super) const READER_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait after a signal for the output pipe to be emptied. Also how long the pipe's
/// reader may stall after the last record before the user is notified.
pub(super) const READER_BRIEF_TIMEOUT: Duration = Duration::from_secs(1);
/// The longest interval between checks of the pipe. The pipe must be polled, because no event
/// reports that it has become empty.
pub(super) const PIPE_CHECK_MAX: Duration = Duration::from_millis(50);

/// The state of one run, which reads, prints and commits records.
pub(super) struct Session<'a> {
    args: &'a SubscribeArgs,
    consumer: Consumer,
    printer: Printer,
    /// Looks up the Kafka-specific details of records. `Some` only if the output format includes
    /// those details.
    forms: Option<Forms>,
    sink: Sink,
    /// When the output pipe last made progress: its reader read a record, or a record was written
    /// while the pipe was empty. Used to detect a stalled reader.
    progress_at: Instant,
    reader_is_gone: bool,
    /// The assigned partitions, as last reported to the user.
    partitions: Option<Vec<u32>>,
    /// The end offset that each partition had when it was assigned to this consumer. Only looked up
    /// if an option such as `--until-end` or `--last` needs it.
    ends: BTreeMap<u32, Offset>,
    /// With `--last`, the newest records seen so far. They are printed only after all partitions
    /// have been read.
    newest: Option<Newest>,
    /// For each partition, the offset that is waiting to be committed. It is the offset of the last
    /// record that was delivered to the program that reads the output.
    uncommitted: BTreeMap<u32, Offset>,
    committed_at: Instant,
    left: u64,
}

impl<'a> Session<'a> {
    pub(super) fn new(consumer: Consumer, forms: Option<Forms>, args: &'a SubscribeArgs) -> Self {
        Self {
            args,
            consumer,
            printer: Printer::new(args.format),
            forms,
            sink: Sink::new(args.commits()),
            progress_at: Instant::now(),
            reader_is_gone: false,
            partitions: None,
            ends: BTreeMap::new(),
            newest: args.last.map(Newest::new),
            uncommitted: BTreeMap::new(),
            committed_at: Instant::now(),
            left: args.max.unwrap_or(u64::MAX),
        }
    }

    fn info(&self, text: &str) {
        if !self.args.quiet {
            say(&format!("[info] {text}"));
        }
    }

    fn warn(&self, text: &str) {
        if !self.args.quiet {
            say(&format!("[WARN] {text}"));
        }
    }

    /// Prints and commits until enough records were printed, the end is reached, or the output is
    /// closed.
    pub(super) async fn run(&mut self) -> Result<(), Failure> {
        let mut unread = pin!(unread());
        let mut failures = 0;
        while self.left > 0 {
            if self.partitions.as_deref() != Some(self.consumer.partitions()) {
                self.take_up().await?;
            }
            if self.args.until_end && self.is_at_end() {
                break;
            }
            let polled = tokio::select! {
                polled = self.consumer.poll() => polled,
                () = &mut unread => return Ok(()),
            };
            let batch = match polled {
                Ok(batch) => batch,
                Err(error) if passes(&error) => {
                    // Pause only after as many failures as there are partitions. Each unavailable
                    // partition makes one poll fail, and records from available partitions may be
                    // queued behind those errors. Pausing after every failure would delay those
                    // records.
                    failures += 1;
                    if failures >= self.consumer.partitions().len() {
                        failures = 0;
                        tokio::time::sleep(PAUSE).await;
                    }
                    continue;
                }
                Err(error) => return Err(failure_of(error)),
            };
            let lag = batch.lag;
            self.tell(&batch);
            self.print(batch).await?;
            // Before polling again, wait until the program that reads the output has read the
            // printed records. The next poll may release partitions to other consumers, and after
            // that the offsets of those records can no longer be committed.
            self.await_reader().await;
            if self.is_unread() {
                return Ok(());
            }
            // Do not commit here after the last requested record. The final commit is made by
            // `end`, which also reports whether it succeeded.
            if self.left > 0 && (lag == 0 || self.committed_at.elapsed() >= COMMIT_EVERY) {
                // Ignore the result: `commit` has already reported any failure, and the next commit
                // covers these offsets.
                let _ = self.commit().await;
            }
        }
        undelivered(self.sink.pending())
    }

    /// Waits until the pipe is empty, its reader is gone, or the reader has stalled.
    async fn await_reader(&mut self) {
        let mut pause = Duration::from_millis(1);
        let mut reports = self.left == 0 || (self.args.until_end && self.is_at_end());
        loop {
            self.collect();
            let stalled = self.progress_at.elapsed();
            if self.sink.pending() == 0 || self.is_unread() || stalled >= READER_TIMEOUT {
                return;
            }
            if stalled >= READER_BRIEF_TIMEOUT && std::mem::take(&mut reports) {
                self.info(
                    "waiting for the reader of the pipe (the program that receives this output): \
                     a record is committed only after that program has read it",
                );
            }
            self.commit_if_due().await;
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(PIPE_CHECK_MAX);
        }
    }

    /// Marks the records that have been read from standard output as ready to commit.
    fn collect(&mut self) {
        let delivered = self.sink.take_delivered();
        if !delivered.is_empty() {
            self.progress_at = Instant::now();
            self.consumer.keep_alive();
            self.uncommitted.extend(delivered);
        }
    }

    async fn commit_if_due(&mut self) {
        if self.committed_at.elapsed() >= COMMIT_EVERY {
            // Ignore the result: `commit` has already reported any failure, and the next commit
            // covers these offsets.
            let _ = self.commit().await;
        }
    }

    /// Handles a new partition assignment and reports it to the user.
    async fn take_up(&mut self) -> Result<(), Failure> {
        let topic = &self.args.topic;
        let partitions = self.consumer.partitions().to_vec();
        if partitions.is_empty() {
            self.info(&format!(
                "waiting as a standby: other members of the group own all partitions of {topic}"
            ));
        } else {
            self.info(&format!(
                "consuming topic={topic} partitions={partitions:?}"
            ));
        }
        let first = self.partitions.as_ref().is_none_or(Vec::is_empty);
        self.partitions = Some(partitions);
        if first && !self.consumer.resumed().is_empty() {
            let places: Vec<_> = self
                .consumer
                .resumed()
                .iter()
                .map(|(partition, at)| format!("{partition}:{at}"))
                .collect();
            self.info(&format!(
                "--from is ignored: the group resumes at its committed offsets, {} (partition:offset)",
                places.join(", ")
            ));
        }
        let offset = match self.args.from {
            Some(Start::Offset(offset)) if offset > 0 => Some(offset),
            Some(Start::Timestamp(ms)) if first && ms > jiff::Timestamp::now().as_millisecond() => {
                self.warn(&format!(
                    "the --from time {} is in the future: reading starts with the next record that is published",
                    start::shown(ms)
                ));
                None
            }
            _ => None,
        };
        if !self.args.until_end && self.newest.is_none() && offset.is_none() {
            return Ok(());
        }
        let mut ends = self.consumer.ends().await.map_err(failure_of)?;
        if let Some(offset) = offset {
            if !self.too_short(offset, &ends).is_empty() {
                // The replica that responded may be lagging, so wait and fetch the end offsets
                // again.
                tokio::time::sleep(PAUSE).await;
                ends = self.consumer.ends().await.map_err(failure_of)?;
            }
            self.check_start(offset, &ends)?;
        }
        for (partition, end) in ends {
            // With a filter, do not seek: the newest matching records may be anywhere in the log.
            if let Some(count) = self
                .args
                .last
                .filter(|_| self.newest.is_some() && self.args.record_filter().is_empty())
            {
                self.consumer
                    .seek(partition, end.saturating_sub(count.into()));
            }
            self.ends.entry(partition).or_insert(end);
        }
        Ok(())
    }

    /// Returns the partitions whose next read is at `offset` although their end offset is below it.
    fn too_short(&self, offset: Offset, ends: &BTreeMap<u32, Offset>) -> Vec<u32> {
        let begins_there = |partition: &u32| self.consumer.position(*partition) == offset;
        let short = ends
            .iter()
            .filter(|(partition, end)| offset > **end && begins_there(partition));
        short.map(|(partition, _)| *partition).collect()
    }

    fn check_start(&self, offset: Offset, ends: &BTreeMap<u32, Offset>) -> Result<(), Failure> {
        let short = self.too_short(offset, ends);
        if short.is_empty() {
            return Ok(());
        }
        let end = ends.values().max().copied().unwrap_or_default();
        if short.len() < ends.len() {
            self.warn(&format!(
                "partitions {short:?} have not reached offset {offset} yet, so the records that are \
                 already in these partitions are skipped"
            ));
            return Ok(());
        }
        let text = format!(
            "topic {} has no offset {offset} yet: the next record gets offset {end}",
            self.args.topic
        );
        let hint = start::meant_as(offset)
            .unwrap_or_else(|| "use --from latest to read new records".to_owned());
        Err(Failure::usage(text).hint(hint))
    }

    /// Returns whether all records that existed when the partitions were assigned have been read.
    fn is_at_end(&self) -> bool {
        let partitions = self.consumer.partitions();
        let read = |partition: &u32| {
            self.ends
                .get(partition)
                .is_some_and(|end| self.consumer.position(*partition) >= *end)
        };
        !partitions.is_empty() && partitions.iter().all(read)
    }

    /// Reports that a poll was retried. With `--show-idle`, also reports a poll that returned no
    /// records.
    fn tell(&self, batch: &Batch) {
        if batch.retries > 0 {
            self.warn(&format!(
                "poll failed {} time(s); reading from {} now",
                batch.retries, batch.broker
            ));
        }
        if batch.records.is_empty() && self.args.show_idle {
            say(&format!(
                "[idle] no records; committed={} next_offset={} replica={}",
                batch.committed,
                batch.next_offset,
                or_dash(batch.replica)
            ));
        }
    }

    async fn print(&mut self, batch: Batch) -> Result<(), Failure> {
        let ends = if self.args.until_end {
            Some(&self.ends)
        } else {
            None
        };
        let wanted = |offset: Offset, partition: u32| {
            ends.and_then(|ends| ends.get(&partition))
                .is_none_or(|end| offset < *end)
        };
        let replica = batch.replica;
        let mut records: Vec<Received> = batch
            .records
            .into_iter()
            .filter(|record| wanted(record.offset, record.partition))
            .map(|record| (replica, record))
            .collect();
        if let Some(mut newest) = self.newest.take() {
            newest.add(records);
            if !self.is_at_end() {
                self.newest = Some(newest);
                return Ok(());
            }
            records = newest.into_records();
        }
        records.truncate(usize::try_from(self.left).unwrap_or(usize::MAX));
        if records.is_empty() {
            return Ok(());
        }
        // Look up all Kafka-specific details before adding any record to the output buffer. A
        // signal can cancel this future during a lookup, and no unwritten records may be left in
        // the buffer then.
        let mut forms = vec![None; records.len()];
        if let Some(finder) = &mut self.forms {
            for (form, (_, record)) in forms.iter_mut().zip(&records) {
                *form = finder.of(record).await?;
            }
        }
        if self.sink.pending() == 0 {
            self.progress_at = Instant::now();
        }
        let unprinted = |error: std::io::Error| Failure::local(format!("can't print: {error}"));
        for ((replica, record), form) in records.iter().zip(&forms) {
            let print =
                |out: &mut Vec<u8>| self.printer.print(out, record, form.as_ref(), *replica);
            self.sink
                .add(record.partition, record.offset, print)
                .map_err(unprinted)?;
        }
        let mut writing = self.sink.flush();
        let written = loop {
            match tokio::time::timeout(COMMIT_EVERY, &mut writing).await {
                Ok(written) => break written.expect("writing does not panic"),
                Err(_) => self.commit_if_due().await,
            }
        };
        self.left -= u64::try_from(records.len()).expect("a count fits 64 bits");
        match written {
            Err(error) if error.kind() == ErrorKind::BrokenPipe => {
                // Remember this error, because on some systems it is the only sign that the reader
                // has closed the pipe.
                self.reader_is_gone = true;
                Ok(())
            }
            written => written.map_err(unprinted),
        }
    }

    fn is_unread(&self) -> bool {
        self.reader_is_gone || is_closed()
    }

    /// Returns the command's result after the user has interrupted it.
    pub(super) fn interrupted(&self) -> Result<(), Failure> {
        self.args.interrupted(self.left)
    }

    /// Commits the printed records and leaves the group, so that the next consumer need not wait
    /// for this consumer's session to expire.
    pub(super) async fn end(mut self) -> Result<(), Failure> {
        // If the command was interrupted by a signal, printed records may still be in the output
        // pipe. Wait briefly for the next program to read them, so that they can be committed.
        let deadline = Instant::now() + READER_BRIEF_TIMEOUT;
        self.collect();
        while self.sink.pending() > 0 && !self.is_unread() && Instant::now() < deadline {
            tokio::time::sleep(PIPE_CHECK_MAX).await;
            self.collect();
        }
        let committed = self.commit().await;
        let quiet = self.args.quiet;
        if let Err(error) = self.consumer.leave().await
            && !quiet
        {
            say(&format!(
                "[WARN] could not leave the group, so the group rebalances only after the session timeout: {error}"
            ));
        }
        committed.map_err(failure_of)
    }

    /// Commits the printed records, and reports failures.
    ///
    /// # Errors
    /// Returns the first failure. If the commit for one partition is rejected, the remaining
    /// partitions are still committed. If no broker responds, the remaining partitions are skipped,
    /// because their commits would time out too.
    async fn commit(&mut self) -> Result<(), ConsumeError> {
        self.collect();
        if !self.args.commits() {
            return Ok(());
        }
        self.committed_at = Instant::now();
        let mut outcome = Ok(());
        for (partition, offset) in self.uncommitted.clone() {
            let committed = self.consumer.commit_to(partition, offset).await;
            match &committed {
                Ok(()) => {
                    self.uncommitted.remove(&partition);
                }
                Err(ConsumeError::Fenced { .. }) => {
                    self.warn(&format!(
                        "partition {partition} was reassigned to another consumer, which resumes at the committed offset"
                    ));
                    self.uncommitted.remove(&partition);
                    self.sink.forget(partition);
                }
                // Print no warning here, because this error is reported when the command exits.
                Err(ConsumeError::TakenOver) => {}
                Err(error) => self.warn(&format!("commit failed: {error}")),
            }
            let goes_on = committed
                .as_ref()
                .err()
                .is_none_or(ConsumeError::is_refusal);
            outcome = outcome.and(committed);
            if !goes_on {
                break;
            }
        }
        outcome
    }
}

/// Fails if `count` records are still in the output pipe at the end of a run.
pub(super) fn undelivered(count: usize) -> Result<(), Failure> {
    if count == 0 {
        return Ok(());
    }

    Err(Failure::local(format!(
        "the program that receives this command's output did not read {count} record(s), \
         so their offsets were not committed"
    ))
    .hint("read the output while this command runs, or write it to a file"))
}

/// Returns whether a poll that failed with this error should be retried. A poll with an unknown
/// outcome is retried too. It may have joined the group, but joining is idempotent.
pub(super) fn passes(error: &ConsumeError) -> bool {
    matches!(
        error,
        ConsumeError::Busy
            | ConsumeError::Call(CallError::Unavailable { .. } | CallError::Unknown { .. })
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_that_was_lost_does_not_end_reading() {
        let lost = CallError::Unknown {
            last: "no answer in time".to_owned(),
            request_id: "r-1".to_owned(),
        };
        assert!(passes(&ConsumeError::Call(lost)));
        assert!(passes(&ConsumeError::Busy));
        assert!(
            !passes(&ConsumeError::Fenced { partition: 0 }) && !passes(&ConsumeError::TakenOver)
        );
    }
}
