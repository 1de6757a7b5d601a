//! `pubsub publish`: publishes the lines of standard input or of a file as records, in order.

mod failed;
mod lines;
mod once;
mod recipe;
mod report;
mod warnings;

use crate::connection::Connection;
use crate::exit::Failure;
use crate::signals::{say, stop_signal};
use crate::subscribe::start::moment;
use crate::work::time_or_zero;
use clap::{Args, ValueEnum};
use failed::{Failed, settle};
use lines::{Bad, Line, Lines, Reading};
use pubsub_client::producer::{
    BatchProducer, Due, IdempotencyKey, ProducerConfig, PublishError, Ticket,
};
use pubsub_client::record::NewRecord;
use pubsub_core::limits::DELAY_MS_MAX;
use pubsub_core::partition::Acks;
use recipe::{Content, Recipe, Refusal};
use report::{Report, say_delay_id};
use std::ffi::OsString;
use std::io::IsTerminal;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;
use warnings::Warnings;

/// Maximum number of records that have been handed to the producer but whose results have not been
/// checked yet. The limit is large enough for several batches to be in flight.
const TICKETS_MAX: usize = 10_000;
/// The default time for which requests to brokers are retried.
const RETRY_DEADLINE: Duration = Duration::from_secs(60);
/// The default retry time for lines typed at a terminal. It is shorter than for a pipe, because a
/// person is waiting.
const INTERACTIVE_TIMEOUT: Duration = Duration::from_secs(15);

/// After a signal, how long to wait for records that were already sent, so that the summary is
/// exact.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// The examples at the end of the command's help.
pub(crate) const EXAMPLES: &str = "\
Examples:
  pubsub publish demo-topic hello                one record
  seq 1 100000 | pubsub publish demo-topic       each line becomes a record of text
  echo '{\"n\": 1}' | pubsub publish demo-topic --json
  pubsub publish demo-topic --file events.ndjson --json --key sensor-7 --header source=lab
  pubsub publish demo-topic --file report.pdf --whole --bytes
  pubsub subscribe demo-topic --from earliest --format json --max 1000 > dump.ndjson
  pubsub publish copy-topic --file dump.ndjson --records
  echo 'your cart is waiting' | pubsub publish demo-topic --delay 2h
  pubsub publish demo-topic                      interactive: type one record per line; /quit exits

The command prints a summary to standard error. The summary shows how many records were acknowledged, how many
were retried, and how many might be duplicated because a response was lost. It also shows the longest pause
between two acknowledgements.

With --delay or --at, the command also prints the id of each request, with which you can cancel it. The ids go to
standard error. With --idempotency-key there is only one id, and it goes to standard output.";

/// Arguments of `pubsub publish`.
#[derive(Debug, Args)]
pub(crate) struct PublishArgs {
    /// The topic
    topic: String,
    /// Values to publish, one record each. If you give no value, or give `-`, each line of standard input becomes a record
    #[arg(value_name = "VALUE", allow_negative_numbers = true, conflicts_with_all = ["file", "whole"])]
    values: Vec<OsString>,
    /// Key for every record; records with the same key stay in order
    #[arg(long)]
    key: Option<String>,
    /// Parse each input line as a JSON value instead of publishing it as text
    #[arg(long, group = "content")]
    json: bool,
    /// Publish each input line as text, which is the default, and do not warn of empty lines or lines that look like JSON
    #[arg(long, group = "content")]
    text: bool,
    /// Publish each input line unchanged, as binary data
    #[arg(long, group = "content")]
    bytes: bool,
    /// Read no input, and publish one record without a value, which deletes --key in a compacted topic
    #[arg(long, group = "content", requires = "key", conflicts_with_all = ["values", "file", "whole", "from_line"])]
    tombstone: bool,
    /// Parse each input line as a JSON record with its own key, value and headers, in the format that `pubsub subscribe --format
    /// json` prints. The file or standard input can also be a single JSON array of such records
    #[arg(long, group = "content", conflicts_with_all = ["key", "headers", "whole"])]
    records: bool,
    /// With --records, publish each record to the partition that its `partition` field names, instead of partitioning by key
    #[arg(long, requires = "records", conflicts_with = "partition")]
    keep_partitions: bool,
    /// Publish the whole file as one record instead of one record per line
    #[arg(long, conflicts_with = "from_line")]
    whole: bool,
    /// A header for every record; can be repeated
    #[arg(long = "header", visible_alias = "headers", value_name = "K=V", value_parser = header)]
    headers: Vec<(String, String)>,
    /// Read lines from a file; `-` is standard input
    #[arg(long, short, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Start at this line, or at this element of a JSON array; the first is 1
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..), hide_default_value = true)]
    from_line: u64,
    /// Publish at most this many records per second
    #[arg(long, value_name = "N", value_parser = rate)]
    rate: Option<f64>,
    /// The acknowledgement to wait for
    #[arg(long, value_enum, default_value_t)]
    acks: AcksArg,
    /// Publish to this partition instead of partitioning by key
    #[arg(long, value_name = "N")]
    partition: Option<u32>,
    /// Delay delivery by this time, such as 90s, 10m or 7d; at most 30d
    #[arg(long, value_name = "TIME", value_parser = delay, conflicts_with = "acks")]
    delay: Option<Duration>,
    /// Deliver at this time, such as 2026-05-01T09:00 (local time unless it has a zone); at most 30 days ahead
    #[arg(long, value_name = "TIME", value_parser = moment, conflicts_with_all = ["acks", "delay"])]
    at: Option<SystemTime>,
    /// Publish the whole input as one request, unless it was already published with this key within the topic's deduplication
    /// window. The same key with other input is an error
    #[arg(long, value_name = "KEY", conflicts_with_all = ["keep_partitions", "rate", "at_most_once"])]
    idempotency_key: Option<IdempotencyKey>,
    /// If a record was sent but the broker's response never arrives, exit instead of retrying, so that no record is published
    /// twice. You do not need this option with `--acks all`, where retries never create duplicates
    #[arg(long)]
    at_most_once: bool,
    /// How long to retry when no broker accepts a record, such as 30s or 5m [default: 60s, or 15s for records typed at a terminal]
    #[arg(long, value_name = "TIME", value_parser = seconds)]
    retry_for: Option<u64>,
    /// Show neither progress nor summary
    #[arg(long, short)]
    quiet: bool,
    #[command(flatten)]
    connection: Connection,
}

impl PublishArgs {
    fn content(&self) -> Content {
        match self {
            Self { json: true, .. } => Content::Json,
            Self { bytes: true, .. } => Content::Bytes,
            Self {
                tombstone: true, ..
            } => Content::Tombstone,
            Self { records: true, .. } => Content::Record {
                keep_partition: self.keep_partitions,
            },
            _ => Content::Text,
        }
    }
}

/// What a publish waits for.
#[derive(Clone, Copy, Debug, Default, ValueEnum)]
pub(crate) enum AcksArg {
    /// Every in-sync replica has the record on disk
    #[default]
    All,
    /// The leader has the record on disk
    Leader,
    /// No acknowledgement
    None,
}

impl From<AcksArg> for Acks {
    fn from(arg: AcksArg) -> Self {
        match arg {
            AcksArg::All => Self::All,
            AcksArg::Leader => Self::Leader,
            AcksArg::None => Self::None,
        }
    }
}

fn header(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.trim().is_empty() => {
            Ok((name.trim().to_owned(), value.to_owned()))
        }
        Some(_) | None => Err(format!("{text:?} is not a valid header: use NAME=VALUE")),
    }
}

fn rate(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(rate) if rate.is_finite() && rate > 0.0 => Ok(rate),
        Ok(_) | Err(_) => Err(format!(
            "{text:?} is not a valid rate: use records per second, such as 100 or 0.5"
        )),
    }
}

fn delay(text: &str) -> Result<Duration, String> {
    let delay = time_or_zero(text)
        .ok()
        .filter(|delay| *delay <= Duration::from_millis(DELAY_MS_MAX));
    delay.ok_or_else(|| {
        format!("{text:?} is not a valid delay: use a number and a unit, such as 90s, 10m or 7d; at most 30d")
    })
}

/// Parses a duration with a unit, such as `5m`, or a plain number of seconds. Returns the duration
/// in seconds, rounded up.
fn seconds(text: &str) -> Result<u64, String> {
    text.parse().or_else(|_| {
        time_or_zero(text).map(|time| time.as_secs() + u64::from(time.subsec_nanos() > 0))
    })
}

fn retry_deadline(retry_for: Option<u64>, typed: bool) -> Duration {
    let usual = if typed {
        INTERACTIVE_TIMEOUT
    } else {
        RETRY_DEADLINE
    };
    retry_for.map_or(usual, Duration::from_secs)
}

/// Runs `pubsub publish`. If the input is a terminal, publishes each line as it is typed. Otherwise
/// publishes the whole input in batches.
pub(crate) async fn run(mut args: PublishArgs) -> Result<(), Failure> {
    if args.values == ["-"] {
        args.values.clear();
    }
    if args.tombstone {
        args.values.push(OsString::new());
    }
    let recipe = Recipe {
        content: args.content(),
        key: args.key.clone(),
        headers: args
            .headers
            .iter()
            .cloned()
            .map(|(name, value)| (name, value.into()))
            .collect(),
        trace: recipe::inherited_trace(),
        warnings: (!args.text && args.values != [""]).then(Warnings::new),
    };
    let reading = Reading {
        whole: args.whole,
        binary: args.bytes,
        from_line: args.from_line,
        arrays: args.records,
    };
    let from_stdin = args.values.is_empty()
        && args
            .file
            .as_ref()
            .is_none_or(|file| file.as_os_str() == "-");
    let typed = from_stdin && !args.whole && std::io::stdin().is_terminal();
    let client = args
        .connection
        .lasting_client(retry_deadline(args.retry_for, typed))
        .await?;
    let config = ProducerConfig {
        acks: args.acks.into(),
        partition: args.partition,
        delay: args.delay,
        idempotent: !args.at_most_once,
        retry_unknown: !args.at_most_once,
        // Keep publishing after a failure only in interactive mode, where the user sees the failure
        // and can decide how to continue.
        halt_on_failure: !typed,
        ..ProducerConfig::default()
    };
    let mut lines = if args.values.is_empty() {
        Lines::open(
            if from_stdin {
                None
            } else {
                args.file.as_deref()
            },
            reading,
        )?
    } else {
        Lines::of(args.values, args.from_line)
    };
    let producer = client.producer_with(&args.topic, config);
    let producer = args
        .at
        .map(|at| producer.with_due(Due::At(at)))
        .unwrap_or(producer);
    if let Some(key) = &args.idempotency_key {
        return once::publish(&producer, key, (lines, &recipe), args.quiet).await;
    }
    let producer = producer.into_batch_producer();
    if typed {
        return interactive(&producer, lines, &recipe).await;
    }
    let report = Report::new(args.quiet, args.from_line);
    let stop = Notify::new();
    let aborted = async {
        stop_signal().await;
        stop.notify_one();
        // Abort after the timeout or at a second signal, whichever comes first.
        let _ = tokio::time::timeout(STOP_TIMEOUT, stop_signal()).await;
    };
    let outcome = tokio::select! {
        biased;
        () = aborted => {
            let text = "interrupted; records that were sent but not acknowledged may have been published";
            Err(report.way_on(Failure::interrupted(text)))
        }
        outcome = stream(producer, &mut lines, &recipe, args.rate, &report, &stop) => outcome,
    };
    report.finish();
    match outcome {
        Err(failure) if lines.is_array() => Err(failure
            .hint("the input is a JSON array, so \"line N\" here means element N of the array")),
        outcome => outcome,
    }
}

async fn interactive(
    producer: &BatchProducer,
    mut lines: Lines,
    recipe: &Recipe,
) -> Result<(), Failure> {
    say("Type messages and press <enter> to publish. Use /quit or Ctrl-D to exit.");
    while let Some(line) = lines.next().await.map_err(failure_at)? {
        match line.bytes.trim_ascii() {
            b"" => continue,
            b"/quit" => break,
            _ => {}
        }
        let (partition, record) = match recipe.record(&line.bytes) {
            Ok(Some(record)) => record,
            Ok(None) => continue,
            Err(refusal) => {
                say(&format!("[ERROR] {}", refusal.reason));
                continue;
            }
        };
        let published = match send(producer, partition, record).await {
            Ok(ticket) => ticket.with_delay_id().await,
            Err(error) => Err(error),
        };
        match published {
            Ok((delivery, delay_id)) => {
                crate::output::line(&match delivery.due_ms {
                    Some(_) => "-> scheduled for delayed delivery".to_owned(),
                    None => format!("-> published offset {}", delivery.placed.offset),
                });
                if let Some(id) = &delay_id {
                    say_delay_id(id);
                }
                if delivery.perhaps_twice {
                    say(
                        "[WARN] a response was lost and the record was sent again, so it may be duplicated",
                    );
                }
            }
            Err(error) => say(&format!("[ERROR] publish failed: {error}")),
        }
    }
    Ok(())
}

/// Sends a record to `partition` if one is given, and otherwise lets the producer choose the
/// partition.
async fn send(
    producer: &BatchProducer,
    partition: Option<u32>,
    record: NewRecord,
) -> Result<Ticket, PublishError> {
    match partition {
        Some(_) => producer.send_to(partition, record).await,
        None => producer.send(record).await,
    }
}

fn failure_at(bad: Bad) -> Failure {
    let failure = Failure::local(bad.refusal.reason).at_line(bad.line);
    match bad.refusal.hint {
        Some(hint) => failure.hint(hint),
        None => failure,
    }
}

/// A record that the producer accepted, and the input line that it came from.
struct Sent {
    line: u64,
    bytes: usize,
    /// The partition that the line names, if any.
    partition: Option<u32>,
    ticket: Ticket,
}

async fn stream(
    producer: BatchProducer,
    lines: &mut Lines,
    recipe: &Recipe,
    rate: Option<f64>,
    report: &Report,
    stop: &Notify,
) -> Result<(), Failure> {
    let (tickets, mut outcomes) = mpsc::channel(TICKETS_MAX);
    // A failed publish makes `try_join!` stop reading input immediately. An invalid input line must
    // not have that effect, because the earlier lines must still be published and counted. Its
    // error is therefore wrapped in `Ok`.
    let feeding = async {
        tokio::select! {
            biased;
            () = stop.notified() => Ok(Ok(false)),
            fed = feed(&producer, lines, recipe, rate, tickets) => Ok(fed.map(|()| true)),
        }
    };
    let done = tokio::try_join!(feeding, count(&mut outcomes, report));
    match done {
        Ok((Ok(true), ())) => {}
        Ok((Ok(false), ())) => {
            return Err(report.way_on(Failure::interrupted(
                "interrupted before the end of the input",
            )));
        }
        Ok((Err(bad), ())) => {
            report.stopped_at(bad.line);
            return Err(report.way_on(failure_at(bad)));
        }
        Err(first) => return Err(settle(first, &mut outcomes, report).await),
    }
    producer.close().await;
    Ok(())
}

async fn feed(
    producer: &BatchProducer,
    lines: &mut Lines,
    recipe: &Recipe,
    rate: Option<f64>,
    tickets: mpsc::Sender<Sent>,
) -> Result<(), Bad> {
    let started = Instant::now();
    let mut sent: u32 = 0;
    while let Some(Line {
        number: line,
        bytes,
    }) = lines.next().await?
    {
        let at_line = |refusal| Bad { line, refusal };
        let Some((partition, record)) = recipe.record(&bytes).map_err(at_line)? else {
            continue;
        };
        if let Some(rate) = rate {
            let due = Duration::try_from_secs_f64(f64::from(sent) / rate).unwrap_or(Duration::MAX);
            tokio::time::sleep_until(started + due).await;
        }
        sent = sent.saturating_add(1);
        // Reserve space in the `tickets` channel before sending the record. The record's ticket
        // (its pending result) can then be queued without waiting, so it is not lost if this future
        // is cancelled.
        let Ok(room) = tickets.reserve().await else {
            return Ok(());
        };
        let bytes = record.bytes();
        match send(producer, partition, record).await {
            Ok(ticket) => room.send(Sent {
                line,
                bytes,
                partition,
                ticket,
            }),
            // The producer has stopped because an earlier batch failed. No error is returned here,
            // because the results of that batch's records already report the cause.
            Err(PublishError::Closed) => return Ok(()),
            Err(error) => return Err(at_line(Refusal::new(error.to_string()))),
        }
    }
    Ok(())
}

/// Waits for the result of each sent record in order, and counts the acknowledged records in
/// `report`. Stops at the first record that failed, and returns its error.
async fn count(outcomes: &mut mpsc::Receiver<Sent>, report: &Report) -> Result<(), Failed> {
    while let Some(Sent {
        line,
        bytes,
        partition,
        ticket,
    }) = outcomes.recv().await
    {
        let outcome = ticket.with_delay_id().await;
        let (delivery, delay_id) = outcome.map_err(|error| Failed { line, bytes, error })?;

        report.acked(&delivery, line);
        if let Some(id) = delay_id {
            report.scheduled(partition, id);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn brokers_are_tried_for_as_long_as_it_was_said_at_a_terminal_too() {
        assert_eq!(
            [
                retry_deadline(Some(5), true),
                retry_deadline(Some(5), false)
            ],
            [Duration::from_secs(5); 2]
        );
        assert!(
            retry_deadline(None, true) < retry_deadline(None, false),
            "somebody is waiting"
        );
    }

    #[test]
    fn headers_are_split_at_the_first_sign() {
        assert_eq!(header("a=b=c"), Ok(("a".to_owned(), "b=c".to_owned())));
        assert!(header("a").is_err() && header("=b").is_err());
    }

    #[test]
    fn a_delay_has_a_unit_and_is_no_longer_than_brokers_keep_records() {
        assert_eq!(delay("1h30m"), Ok(Duration::from_secs(5_400)));
        assert_eq!(delay("30d"), Ok(Duration::from_secs(30 * 86_400)));
        for bad in ["", "10", "31d", "-1s", "soon"] {
            assert!(delay(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_rate_must_be_a_positive_number() {
        assert_eq!(rate("0.5"), Ok(0.5));
        for bad in ["0", "-1", "NaN", "inf", "fast"] {
            assert!(rate(bad).is_err(), "{bad}");
        }
    }
}
