//! `pubsub subscribe` with a selector: prints the records of every topic that matches.

use super::delivery::{self, Delivery, READER_TIMEOUT, Source};
use super::format::Printer;
use super::sink::Sink;
use super::{PAUSE, SubscribeArgs, config_of, failure_of, passes};
use crate::exit::Failure;
use crate::output::{escaped, unread};
use crate::signals::say;
use pubsub_client::Client;
use pubsub_client::consumer::{ConsumeError, Start, TopicsConsumer};
use pubsub_core::ids::{Offset, TopicId};
use pubsub_core::selector::Selector;
use pubsub_core::wire::selected::{PolledTopics, SelectedRecord, SelectedTopic};
use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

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
    } else if matches!(args.start(), Start::Offset(_)) {
        ("--from with an offset", "use earliest, latest or a time")
    } else if has_id && !args.record_filter().is_empty() {
        (
            "a filter with --group-id or --consumer-id",
            "leave out --group-id and --consumer-id",
        )
    } else if has_id && args.until.is_some() {
        (
            "--until with --group-id or --consumer-id",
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
    let subscribe = || async {
        let consumer = client.topics_consumer(config_of(args), args.record_filter());
        Ok(Selected {
            consumer: consumer.await?,
            delivered: 0,
        })
    };
    let mut run = Run {
        args,
        reported: None,
        warnings: Vec::new(),
        ends: BTreeMap::new(),
    };
    delivery::run(args, subscribe, async |out| run.run(out).await).await
}

struct Selected {
    consumer: TopicsConsumer,
    /// How many records of the last poll the program that reads the output has received.
    delivered: usize,
}

impl Source for Selected {
    fn delivered(&mut self, records: Vec<(u32, Offset)>) {
        self.consumer.keep_alive();
        self.delivered += records.len();
    }

    async fn commit(&mut self, _: &mut Sink, args: &SubscribeArgs) -> Result<(), ConsumeError> {
        let committed = self.consumer.commit_first(self.delivered).await;
        match &committed {
            Ok(()) | Err(ConsumeError::TakenOver) => {}
            Err(error) => args.warn(&format!("commit failed: {error}")),
        }
        committed
    }

    async fn leave(self) -> Result<(), ConsumeError> {
        self.consumer.leave().await
    }
}

/// The state of one run.
struct Run<'a> {
    args: &'a SubscribeArgs,
    /// The status of each topic as last reported to the user.
    reported: Option<BTreeMap<TopicId, String>>,
    /// The warnings of the last poll.
    warnings: Vec<String>,
    /// The end offset that each partition had when it was first read.
    ends: BTreeMap<(TopicId, u32), Offset>,
}

impl Run<'_> {
    async fn run(&mut self, out: &mut Delivery<'_, Selected>) -> Result<(), Failure> {
        let mut printer = Printer::new(self.args.format);
        let mut unread = pin!(unread());
        loop {
            let polled = tokio::select! {
                polled = out.source.consumer.poll() => polled,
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
            out.source.delivered = 0;
            self.report(&polled.topics);
            self.args.warn_of_gaps(&polled.gaps);
            self.report_omitted(&polled.warnings)?;
            if polled.records.is_empty() && self.args.show_idle {
                say("[idle] no records");
            }

            if self.args.until.is_some() {
                self.stop_at_until(&mut polled);
            }
            polled.records.truncate(out.left);
            let printable = printer.keep_printable(&mut polled.records, |it| &it.record);
            for SelectedRecord { topic, record, .. } in &polled.records {
                let print = |text: &mut Vec<u8>| printer.print_with_topic(text, topic, record);
                out.add(record.partition, record.offset, print)?;
            }
            out.flush(polled.records.len()).await.and(printable)?;

            // The next poll counts all of these records as processed, so it must wait for them.
            let is_last = out.left == 0 || (self.args.until_end && self.is_at_end(&polled.topics));
            let stall_max = if is_last {
                READER_TIMEOUT
            } else {
                Duration::MAX
            };
            out.await_reader(is_last, stall_max).await;
            if out.is_unread() {
                return Ok(());
            }
            if is_last {
                return out.require_delivered();
            }
            out.commit().await;
        }
    }

    /// Ends each partition at its first record that is too late, and drops the records from there on.
    fn stop_at_until(&mut self, polled: &mut PolledTopics) {
        let ids = polled
            .topics
            .iter()
            .map(|it| (it.topic.as_str(), it.topic_id));
        let ids: BTreeMap<_, _> = ids.collect();
        polled
            .records
            .retain(|SelectedRecord { topic, record, .. }| {
                let Some(place) = ids.get(topic.as_str()).map(|id| (*id, record.partition)) else {
                    return true;
                };
                if self.args.is_too_late(record.ts_ms) {
                    let end = self.ends.entry(place).or_insert(record.offset);
                    *end = record.offset.min(*end);
                }
                self.ends.get(&place).is_none_or(|end| record.offset < *end)
            });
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

    /// Reports new warnings about topics that are left out. With `--until-end` that is a failure,
    /// because the output would look complete.
    fn report_omitted(&mut self, warnings: &[String]) -> Result<(), Failure> {
        for warning in warnings.iter().filter(|it| !self.warnings.contains(it)) {
            if self.args.until_end {
                return Err(Failure::local(escaped(warning).into_owned()));
            }
            self.args.warn(&escaped(warning));
        }
        self.warnings = warnings.to_vec();
        Ok(())
    }

    /// Returns whether every assigned partition has been read to the end that it first had. A
    /// standby has not reached an end, but a selector that matches nothing has.
    fn is_at_end(&mut self, topics: &[SelectedTopic]) -> bool {
        let mut is_at_end = topics.is_empty() || topics.iter().any(|it| !it.partitions.is_empty());
        for topic in topics {
            is_at_end &= topic.error.is_none();
            for progress in &topic.partitions {
                let end = self.ends.entry((topic.topic_id, progress.partition));
                is_at_end &= progress
                    .high_watermark
                    .is_some_and(|first| progress.next_offset >= *end.or_insert(first));
            }
        }
        is_at_end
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
