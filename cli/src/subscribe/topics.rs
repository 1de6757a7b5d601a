//! `pubsub subscribe` with a selector: prints the records of every topic that matches.

use super::format::Printer;
use super::session::{
    COMMIT_EVERY, PIPE_CHECK_MAX, READER_BRIEF_TIMEOUT, READER_TIMEOUT, passes, undelivered,
};
use super::sink::Sink;
use super::{PAUSE, SubscribeArgs, config_of, failure_of, retry_at_start};
use crate::exit::Failure;
use crate::output::{escaped, is_closed, unread};
use crate::signals::{say, stop_signal};
use pubsub_client::Client;
use pubsub_client::consumer::{ConsumeError, Start, TopicsConsumer};
use pubsub_core::ids::{Offset, TopicId};
use pubsub_core::selector::Selector;
use pubsub_core::wire::selected::{SelectedRecord, SelectedTopic};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::pin::pin;
use std::time::Duration;
use tokio::time::Instant;

/// Rejects an invalid selector, and the options that need a single topic.
pub(super) fn check(args: &SubscribeArgs) -> Result<(), Failure> {
    if let Err(error) = args.topic.parse::<Selector>() {
        return Err(Failure::usage(error.to_string()));
    }

    let has_id = args.group_id.is_some() || args.consumer_id.is_some();
    let (option, hint) = if args.partition.is_some() {
        ("--partition", "name one topic to read one partition")
    } else if args.last.is_some() {
        ("--last", "use --from with a duration, such as --from 10m")
    } else if matches!(args.from, Some(Start::Offset(_))) {
        ("--from with an offset", "use earliest, latest or a time")
    } else if has_id && !args.record_filter().is_empty() {
        (
            "a filter with --group-id or --consumer-id",
            "leave out --group-id and --consumer-id",
        )
    } else if has_id && args.no_commit && args.from.is_some() {
        (
            "--from with --no-commit and --group-id or --consumer-id",
            "leave out --group-id and --consumer-id",
        )
    } else {
        return Ok(());
    };
    Err(Failure::usage(format!("{option} cannot be used with several topics")).hint(hint))
}

/// Prints records until the requested count or end is reached, or until Ctrl-C.
pub(super) async fn run(client: &Client, args: &SubscribeArgs) -> Result<(), Failure> {
    let mut stopped = pin!(stop_signal());
    let subscribe = || client.topics_consumer(config_of(args), args.record_filter());
    let consumer = tokio::select! {
        // The first poll of `stopped` installs the signal handlers.
        biased;
        _ = &mut stopped => return Err(Failure::interrupted("interrupted before anything could be read")),
        consumer = retry_at_start(subscribe) => consumer?,
    };

    let mut session = Session {
        args,
        consumer,
        printer: Printer::new(args.format),
        sink: Sink::new(args.commits()),
        delivered: 0,
        reader_is_gone: false,
        reported: None,
        ends: BTreeMap::new(),
        left: args.max.unwrap_or(u64::MAX),
    };
    let outcome = tokio::select! {
        outcome = session.run() => outcome,
        _ = &mut stopped => args.interrupted(session.left),
    };
    tokio::select! {
        biased;
        _ = stop_signal() => {
            Err(Failure::interrupted("interrupted; the last records may not have been committed"))
        }
        ended = session.end() => outcome.and(ended),
    }
}

/// The state of one run.
struct Session<'a> {
    args: &'a SubscribeArgs,
    consumer: TopicsConsumer,
    printer: Printer,
    sink: Sink,
    /// How many records of the last poll the program that reads the output has received.
    delivered: usize,
    reader_is_gone: bool,
    /// The status of each topic as last reported to the user.
    reported: Option<BTreeMap<TopicId, String>>,
    /// The end offset that each partition had when it was first read.
    ends: BTreeMap<(TopicId, u32), Offset>,
    left: u64,
}

impl Session<'_> {
    async fn run(&mut self) -> Result<(), Failure> {
        let mut unread = pin!(unread());
        loop {
            let polled = tokio::select! {
                polled = self.consumer.poll() => polled,
                () = &mut unread => return Ok(()),
            };
            let mut polled = match polled {
                Ok(polled) => polled,
                Err(error) if passes(&error) => {
                    tokio::time::sleep(PAUSE).await;
                    continue;
                }
                Err(error) => return Err(failure_of(error)),
            };
            self.delivered = 0;
            self.report(&polled.topics);
            if polled.records.is_empty() && self.args.show_idle {
                say("[idle] no records");
            }

            let left = usize::try_from(self.left).unwrap_or(usize::MAX);
            polled.records.truncate(left);
            self.print(&polled.records).await?;
            let is_last = self.left == 0 || (self.args.until_end && self.is_at_end(&polled.topics));

            // The next poll may release partitions, so the records must be committed before it.
            self.await_reader(is_last.then_some(READER_TIMEOUT)).await;
            if self.is_unread() {
                return Ok(());
            }
            if is_last {
                return undelivered(self.sink.pending());
            }
            // `commit` has reported any failure, and the next commit covers these offsets.
            let _ = self.commit().await;
        }
    }

    /// Reports the topics whose assignment or error has changed.
    fn report(&mut self, topics: &[SelectedTopic]) {
        let lines: BTreeMap<TopicId, String> = topics
            .iter()
            .map(|topic| (topic.topic_id, status(topic)))
            .collect();
        if self.args.quiet || self.reported.as_ref() == Some(&lines) {
            return;
        }

        if topics.is_empty() {
            let selector = escaped(&self.args.topic);
            say(&format!(
                "[info] no topic that you may read matches {selector} yet"
            ));
        }
        let before = self.reported.take().unwrap_or_default();
        for id in topics.iter().map(|topic| &topic.topic_id) {
            if before.get(id) != Some(&lines[id]) {
                say(&lines[id]);
            }
        }
        self.reported = Some(lines);
    }

    async fn print(&mut self, records: &[SelectedRecord]) -> Result<(), Failure> {
        if records.is_empty() {
            return Ok(());
        }

        let unprinted = |error: std::io::Error| Failure::local(format!("can't print: {error}"));
        for SelectedRecord { topic, record, .. } in records {
            let print = |out: &mut Vec<u8>| self.printer.print_with_topic(out, topic, record);
            self.sink
                .add(record.partition, record.offset, print)
                .map_err(unprinted)?;
        }

        let mut writing = self.sink.flush();
        let written = loop {
            if let Ok(written) = tokio::time::timeout(COMMIT_EVERY, &mut writing).await {
                break written.expect("writing does not panic");
            }
            // `commit` has reported any failure, and the next commit covers these offsets.
            let _ = self.commit().await;
        };
        self.left -= u64::try_from(records.len()).expect("a count fits 64 bits");

        match written {
            Err(error) if error.kind() == ErrorKind::BrokenPipe => {
                self.reader_is_gone = true;
                Ok(())
            }
            written => written.map_err(unprinted),
        }
    }

    /// Waits until the pipe is empty, its reader is gone, or that has read nothing for `stall_max`.
    async fn await_reader(&mut self, stall_max: Option<Duration>) {
        let mut pause = Duration::from_millis(1);
        let mut progress_at = Instant::now();
        let mut committed_at = Instant::now();
        loop {
            if self.collect() {
                progress_at = Instant::now();
            }
            let has_stalled = stall_max.is_some_and(|max| progress_at.elapsed() >= max);
            if self.sink.pending() == 0 || self.is_unread() || has_stalled {
                return;
            }

            if committed_at.elapsed() >= COMMIT_EVERY {
                // `commit` has reported any failure, and the next commit covers these offsets.
                let _ = self.commit().await;
                committed_at = Instant::now();
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(PIPE_CHECK_MAX);
        }
    }

    /// Counts the records that were read from the output, and returns whether there were any.
    fn collect(&mut self) -> bool {
        let count = self.sink.take_delivered().len();
        if count > 0 {
            self.delivered += count;
            self.consumer.keep_alive();
        }
        count > 0
    }

    fn is_unread(&self) -> bool {
        self.reader_is_gone || is_closed()
    }

    /// Returns whether every assigned partition has been read to the end that it first had. A
    /// standby has not reached an end, but a selector that matches nothing has.
    fn is_at_end(&mut self, topics: &[SelectedTopic]) -> bool {
        let mut is_at_end = topics.is_empty() || topics.iter().any(|it| !it.partitions.is_empty());
        for topic in topics {
            is_at_end &= topic.error.is_none();
            for progress in &topic.partitions {
                let end = self.ends.entry((topic.topic_id, progress.partition));
                is_at_end &= progress.next_offset >= *end.or_insert(progress.high_watermark);
            }
        }
        is_at_end
    }

    /// Commits the delivered records, and reports a failure.
    async fn commit(&mut self) -> Result<(), ConsumeError> {
        self.collect();
        if !self.args.commits() {
            return Ok(());
        }

        let committed = self.consumer.commit_first(self.delivered).await;
        match &committed {
            // A takeover is reported when the command exits.
            Ok(()) | Err(ConsumeError::TakenOver) => {}
            Err(_) if self.args.quiet => {}
            Err(error) => say(&format!("[WARN] commit failed: {error}")),
        }
        committed
    }

    /// Commits the printed records and leaves the group.
    async fn end(mut self) -> Result<(), Failure> {
        // After a signal, records may still be in the pipe. Those that stay there are not committed.
        let _ = tokio::time::timeout(READER_BRIEF_TIMEOUT, self.await_reader(None)).await;
        let committed = self.commit().await;

        if let Err(error) = self.consumer.leave().await
            && !self.args.quiet
        {
            say(&format!(
                "[WARN] could not leave the group, so the group rebalances only after the session timeout: {error}"
            ));
        }
        committed.map_err(failure_of)
    }
}

/// Describes what the consumer does with a topic.
fn status(topic: &SelectedTopic) -> String {
    let name = &topic.topic;
    let partitions: Vec<u32> = topic.partitions.iter().map(|it| it.partition).collect();
    match &topic.error {
        Some(error) => format!("[WARN] cannot read all of {name} now: {}", escaped(error)),
        None if partitions.is_empty() => {
            format!("[info] other members of the group own all partitions of {name}")
        }
        None => format!("[info] consuming topic={name} partitions={partitions:?}"),
    }
}
