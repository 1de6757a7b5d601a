//! `pubsub subscribe` with one topic.

use super::delivery::{self, Delivery, READER_TIMEOUT, Source};
use super::format::{Format, Printer};
use super::forms::Forms;
use super::newest::{Newest, Received};
use super::sink::Sink;
use super::{PAUSE, SubscribeArgs, config_of, failure_of, passes, start};
use crate::exit::Failure;
use crate::output::{or_dash, unread};
use crate::signals::say;
use pubsub_client::Client;
use pubsub_client::consumer::{Batch, ConsumeError, Consumer, Start};
use pubsub_core::ids::Offset;
use pubsub_core::wire::gap::GapReason;
use std::collections::BTreeMap;
use std::pin::pin;

/// Prints records until the requested count or end is reached, or until Ctrl-C.
pub(super) async fn run(client: &Client, args: &SubscribeArgs) -> Result<(), Failure> {
    let subscribe = || async {
        let consumer = client.filtered_consumer(config_of(args), args.record_filter());
        Ok(OneTopic {
            consumer: consumer.await?,
            uncommitted: BTreeMap::new(),
        })
    };
    delivery::run(args, subscribe, async |out| {
        let mut run = Run {
            args,
            out,
            printer: Printer::new(args.format),
            forms: (args.format == Some(Format::Json)).then(|| Forms::new(client, &args.topic)),
            partitions: None,
            ends: BTreeMap::new(),
            newest: args.last.map(Newest::new),
        };
        run.run().await
    })
    .await
}

struct OneTopic {
    consumer: Consumer,
    /// The offset of the last delivered record in each partition, until it is committed.
    uncommitted: BTreeMap<u32, Offset>,
}

impl Source for OneTopic {
    fn delivered(&mut self, records: Vec<(u32, Offset)>) {
        self.consumer.keep_alive();
        self.uncommitted.extend(records);
    }

    /// If no broker responds, the remaining partitions are skipped, because they would time out too.
    async fn commit(&mut self, sink: &mut Sink, args: &SubscribeArgs) -> Result<(), ConsumeError> {
        let mut outcome = Ok(());
        for (partition, offset) in self.uncommitted.clone() {
            let committed = self.consumer.commit_to(partition, offset).await;
            match &committed {
                Ok(()) => {
                    self.uncommitted.remove(&partition);
                }
                Err(ConsumeError::Fenced { .. }) => {
                    args.warn(&format!(
                        "partition {partition} was reassigned to another consumer, which resumes at the committed offset"
                    ));
                    self.uncommitted.remove(&partition);
                    sink.forget(partition);
                }
                Err(ConsumeError::TakenOver) => {}
                Err(error) => args.warn(&format!("commit failed: {error}")),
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

    async fn leave(self) -> Result<(), ConsumeError> {
        self.consumer.leave().await
    }
}

/// The state of one run, which reads, prints and commits records.
struct Run<'a, 'd> {
    args: &'a SubscribeArgs,
    out: &'d mut Delivery<'a, OneTopic>,
    printer: Printer,
    /// Looks up the Kafka-specific details of records. `Some` only if the output format includes
    /// those details.
    forms: Option<Forms>,
    /// The assigned partitions, as last reported to the user.
    partitions: Option<Vec<u32>>,
    /// The end offset that each partition had when it was assigned to this consumer. Only looked up
    /// if an option such as `--until-end` or `--last` needs it.
    ends: BTreeMap<u32, Offset>,
    /// With `--last`, the newest records seen so far. They are printed only after all partitions
    /// have been read.
    newest: Option<Newest>,
}

impl Run<'_, '_> {
    fn consumer(&self) -> &Consumer {
        &self.out.source.consumer
    }

    /// Prints and commits until enough records were printed, the end is reached, or the output is
    /// closed.
    async fn run(&mut self) -> Result<(), Failure> {
        let mut unread = pin!(unread());
        let mut failures = 0;
        while self.out.left > 0 {
            if self.partitions.as_deref() != Some(self.consumer().partitions()) {
                self.take_up().await?;
            }
            if self.args.until_end && self.is_at_end() {
                break;
            }
            let polled = tokio::select! {
                polled = self.out.source.consumer.poll() => polled,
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
                    if failures >= self.consumer().partitions().len() {
                        failures = 0;
                        tokio::time::sleep(PAUSE).await;
                    }
                    continue;
                }
                Err(error) => return Err(failure_of(error)),
            };
            let lag = batch.lag;
            for gap in batch
                .gaps
                .iter()
                .filter(|it| it.reason == GapReason::Truncated)
            {
                // Other records have these offsets now.
                let uncommitted = &mut self.out.source.uncommitted;
                uncommitted.retain(|partition, _| gap.partition != Some(*partition));
            }
            self.tell(&batch);
            self.print(batch).await?;
            let is_last = self.out.left == 0 || (self.args.until_end && self.is_at_end());
            self.out.await_reader(is_last, READER_TIMEOUT).await;
            if self.out.is_unread() {
                return Ok(());
            }
            match (self.out.left, lag) {
                // The final commit follows, and its failure is the command's.
                (0, _) => {}
                (_, Some(0) | None) => self.out.commit().await,
                _ => self.out.commit_if_due().await,
            }
        }
        self.out.require_delivered()
    }

    /// Handles a new partition assignment and reports it to the user.
    async fn take_up(&mut self) -> Result<(), Failure> {
        let topic = &self.args.topic;
        let partitions = self.consumer().partitions().to_vec();
        if partitions.is_empty() {
            self.args.info(&format!(
                "waiting as a standby: other members of the group own all partitions of {topic}"
            ));
        } else {
            self.args.info(&format!(
                "consuming topic={topic} partitions={partitions:?}"
            ));
        }
        let first = self.partitions.as_ref().is_none_or(Vec::is_empty);
        self.partitions = Some(partitions);
        if first && !self.consumer().resumed().is_empty() {
            let places: Vec<_> = self
                .consumer()
                .resumed()
                .iter()
                .map(|(partition, at)| format!("{partition}:{at}"))
                .collect();
            self.args.info(&format!(
                "--from is ignored: the group resumes at its committed offsets, {} (partition:offset)",
                places.join(", ")
            ));
        }
        let offset = match self.args.start() {
            Start::Offset(offset) if offset > 0 => Some(offset),
            _ => None,
        };
        if !self.args.until_end && self.newest.is_none() && offset.is_none() {
            return Ok(());
        }
        let mut ends = self.consumer().ends().await.map_err(failure_of)?;
        if let Some(offset) = offset {
            if !self.too_short(offset, &ends).is_empty() {
                // The replica that responded may be lagging, so wait and fetch the end offsets
                // again.
                tokio::time::sleep(PAUSE).await;
                ends = self.consumer().ends().await.map_err(failure_of)?;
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
                self.out
                    .source
                    .consumer
                    .seek(partition, end.saturating_sub(count.into()));
            }
            self.ends.entry(partition).or_insert(end);
        }
        Ok(())
    }

    /// Returns the partitions whose next read is at `offset` although their end offset is below it.
    fn too_short(&self, offset: Offset, ends: &BTreeMap<u32, Offset>) -> Vec<u32> {
        let begins_there = |partition: &u32| self.consumer().position(*partition) == offset;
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
            self.args.warn(&format!(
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
        let partitions = self.consumer().partitions();
        let read = |partition: &u32| {
            self.ends
                .get(partition)
                .is_some_and(|end| self.consumer().position(*partition) >= *end)
        };
        !partitions.is_empty() && partitions.iter().all(read)
    }

    /// Reports gaps, and that a poll was retried. With `--show-idle`, also reports a poll that
    /// returned no records.
    fn tell(&self, batch: &Batch) {
        // `--last` starts before the oldest record if fewer are left.
        if self.newest.is_none() {
            self.args.warn_of_gaps(&batch.gaps);
        }
        if batch.retries > 0 {
            self.args.warn(&format!(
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
        let mut records = batch.records.iter();
        if let Some(late) = records.find(|record| self.args.is_too_late(record.ts_ms))
            && let Some(end) = self.ends.get_mut(&late.partition)
        {
            *end = late.offset.min(*end);
        }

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
        records.truncate(self.out.left);
        let printable = self
            .printer
            .keep_printable(&mut records, |(_, record)| record);
        // Look up all Kafka-specific details before adding any record to the output buffer. A
        // signal can cancel this future during a lookup, and no unwritten records may be left in
        // the buffer then.
        let mut forms = vec![None; records.len()];
        if let Some(finder) = &mut self.forms {
            for (form, (_, record)) in forms.iter_mut().zip(&records) {
                *form = finder.of(record).await?;
            }
        }

        for ((replica, record), form) in records.iter().zip(&forms) {
            let print =
                |out: &mut Vec<u8>| self.printer.print(out, record, form.as_ref(), *replica);
            self.out.add(record.partition, record.offset, print)?;
        }
        self.out.flush(records.len()).await.and(printable)
    }
}
