//! `pubsub subscribe`: prints records as they arrive, and commits their offsets.

mod delivery;
pub(crate) mod format;
mod forms;
mod newest;
mod sink;
pub(crate) mod start;
mod topic;
mod topics;

use crate::connection::Connection;
use crate::exit::Failure;
use crate::formats::FormatArgs;
use crate::signals::say;
use clap::Args;
use format::{Format, formats_for};
use pubsub_client::consumer::{ConsumeError, ConsumerConfig, Start};
use pubsub_client::transport::CallError;
use pubsub_core::amount;
use pubsub_core::filter::Filter;
use pubsub_core::limits::{POLL_RECORDS_MAX, POLL_TIMEOUT_MS_MAX};
use pubsub_core::selector::Selector;
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::gap::Gap;
use std::time::Duration;
use tokio::time::Instant;

/// How long one request is retried across the brokers.
const RETRY_DEADLINE: Duration = Duration::from_secs(5);
/// The pause before retrying after a temporary failure. It is also the pause before the command
/// fetches end offsets again, in case a lagging replica returned the first ones.
const PAUSE: Duration = Duration::from_secs(1);
/// How long the command waits at startup for a broker to respond. It is longer than a controller
/// election and a session timeout combined.
const START_WAIT: Duration = Duration::from_secs(30);
/// The longest time that a poll waits for records with `--until-end`. A short wait is enough,
/// because the command reads only records that already exist. A poll for those returns immediately,
/// unless they have been deleted in the meantime.
const LAST_WAIT: Duration = Duration::from_millis(500);

/// The text after the command's help.
pub(crate) const EXAMPLES: &str = "\
Examples:
  pubsub subscribe orders                                  every record, then new ones as they arrive
  pubsub subscribe orders --last 10                        the newest ten, then new ones
  pubsub subscribe orders --from 10m --until-end -o json   the last ten minutes, then exit
  pubsub subscribe orders --from 2026-05-01 --partition 0 --max 1000 > records.txt
  pubsub subscribe orders --key customer-7                 only the records with this key
  pubsub subscribe orders --filter header:kind=refund      only the records with this header
  pubsub subscribe orders --filter value:/user/id=7        only the JSON values with this member
  pubsub subscribe orders --from 2h --until 1h             one hour of records, then exit
  pubsub subscribe orders --group-id billing               a member of a consumer group
  pubsub subscribe 'orders.*'                              all matching topics, including later ones

To share a topic's records among several consumers, start them with the same --group-id. Each record goes to
one of these consumers. If there are more consumers than partitions, the extra consumers wait as standbys and
take over when an active consumer stops.

A group resumes after its committed offset, so --from applies only to partitions in which the group has not
committed an offset yet. With --no-commit, --from applies to all partitions.

With --group-id or --consumer-id, the command commits a record's offset after it has printed the record. If
the output goes to a pipe, the command commits only when the next program comes back for more. A pipe does not
tell whether that program has succeeded: the `work` command acknowledges each record by an exit code.

You can give --from a time in three ways. A duration such as 90s, 10m, 2h or 3d means that long ago. A date or
time looks like 2026-05-01, 2026-05-01T09:00 or 2026-05-01T09:00:00Z. A Unix timestamp is written as
timestamp:<ms since 1970>. A time without a zone is in the local time zone, which the TZ environment variable
sets. A time refers to when records were appended. To use the timestamps that Kafka producers set, put
`created:` before it, as in created:7d.

Each record is printed on one line, except with --format raw. If the output goes to a pipe or a file, only the records' values are
printed by default. With a pattern or several topics, every format names the record's topic, and a value is
preceded by its topic and a tab.

When a broker fails, the command continues reading from another broker, without gaps or duplicates. If no
broker is reachable at startup, the command fails after 30 seconds. If the brokers become unreachable later,
the command prints a warning and keeps retrying.";

/// Arguments of `pubsub subscribe`.
#[derive(Debug, Args)]
pub(crate) struct SubscribeArgs {
    /// The topic, or comma-separated names and patterns in which `*` matches any text
    topic: String,
    /// Join this consumer group. The group's members divide the topic's partitions among themselves and share committed offsets
    #[arg(long, visible_alias = "group", value_name = "GROUP")]
    group_id: Option<String>,
    /// Id of this consumer. If a consumer with the same id is already running, this consumer replaces it [default: with
    /// --group-id, a generated id]
    #[arg(long, value_name = "CONSUMER")]
    consumer_id: Option<String>,
    /// Where to start: `earliest`, `latest`, an offset, PARTITION:OFFSET, a duration (10m means ten minutes ago), or a time (2026-05-01T09:00)
    /// [default: after the committed offset, or at the oldest record if no offset is committed]
    #[arg(long, visible_alias = "from-offset", value_name = "WHERE", value_parser = start::place)]
    from: Option<start::Place>,
    /// Start with the newest N records across all partitions
    #[arg(long, value_name = "N", conflicts_with_all = ["from", "group_id"], value_parser = clap::value_parser!(u32).range(1..=newest::COUNT_MAX))]
    last: Option<u32>,
    /// Print only records with this key; may be repeated. To combine a filter with --group-id or --consumer-id, also add --no-commit
    #[arg(long)]
    key: Vec<String>,
    /// Print only records whose key starts with this text; may be repeated. A record is printed if any --key or --key-prefix matches
    #[arg(long, value_name = "PREFIX")]
    key_prefix: Vec<String>,
    /// Print only records that meet this condition: header:NAME=TEXT, header:NAME^=TEXT, key=TEXT, key^=TEXT, value*=TEXT
    /// (contains), value:/json/pointer=TEXT or value:/json/pointer^=TEXT. If repeated, all must hold
    #[arg(long, value_name = "CONDITION", value_parser = condition)]
    filter: Vec<Filter>,
    /// Read only this partition
    #[arg(long, value_name = "N", conflicts_with = "group_id")]
    partition: Option<u32>,
    /// Stop at the current end of the topic instead of waiting for new records
    #[arg(long)]
    until_end: bool,
    /// Stop before the first record from this time on: a duration (10m means ten minutes ago), or a time in the past
    #[arg(long, value_name = "TIME", value_parser = start::past, conflicts_with = "last")]
    until: Option<i64>,
    /// Exit after this many records instead of running until Ctrl-C
    #[arg(long, value_name = "N")]
    max: Option<u64>,
    /// Do not commit offsets. With this option, --from applies even if the group has committed offsets
    #[arg(long)]
    no_commit: bool,
    /// Read a partition from the broker with this id whenever that broker has a replica of the partition
    #[arg(long, value_name = "ID")]
    prefer_replica: Option<u32>,
    /// What every worker does, said by older scripts.
    #[arg(long, hide = true)]
    #[allow(dead_code, reason = "it is taken and changes nothing")]
    standby: bool,
    /// Output format [default: `labeled` on a terminal, otherwise `value`]
    #[arg(short = 'o', long, visible_alias = "output", value_enum)]
    format: Option<Format>,
    #[command(flatten)]
    formats: FormatArgs,
    /// Report polls that return no records
    #[arg(long)]
    show_idle: bool,
    /// Maximum number of records per poll
    #[arg(long, value_name = "N", default_value_t = POLL_RECORDS_MAX, value_parser = clap::value_parser!(u32).range(1..=i64::from(POLL_RECORDS_MAX)))]
    max_records: u32,
    /// How long one poll waits for records: a number of milliseconds, or a time such as 5s
    #[arg(long, value_name = "MS", default_value_t = 15_000, value_parser = poll_timeout)]
    timeout: u64,
    /// Print only the records, without status messages
    #[arg(long, short)]
    quiet: bool,
    #[command(flatten)]
    connection: Connection,
}

impl SubscribeArgs {
    fn commits(&self) -> bool {
        !self.no_commit && (self.group_id.is_some() || self.consumer_id.is_some())
    }

    /// Returns whether a record with this timestamp is too late for `--until`.
    fn is_too_late(&self, timestamp_ms: i64) -> bool {
        self.until.is_some_and(|until| timestamp_ms >= until)
    }

    fn info(&self, text: &str) {
        if !self.quiet {
            say(&format!("[info] {text}"));
        }
    }

    fn warn(&self, text: &str) {
        if !self.quiet {
            say(&format!("[WARN] {text}"));
        }
    }

    /// Reports gaps even with `--quiet`, because the output would look complete.
    fn warn_of_gaps(&self, gaps: &[Gap]) {
        for gap in gaps {
            say(&format!("[WARN] this reader {gap}"));
        }
    }

    fn record_filter(&self) -> Filter {
        let mut filter = Filter::default();
        filter.keys.extend(self.key.iter().cloned());
        filter.key_prefixes.extend(self.key_prefix.iter().cloned());
        for one in &self.filter {
            filter.conditions.extend(one.conditions.iter().cloned());
            filter.values.extend(one.values.iter().cloned());
        }
        filter
    }

    fn start(&self) -> Start {
        self.from.map(|from| from.start).unwrap_or_default()
    }

    /// Returns the command's result after the user has interrupted it with `missing` records left
    /// to print. The interruption is a failure only if `--max` or `--until-end` was given.
    fn interrupted(&self, missing: usize) -> Result<(), Failure> {
        match self.max {
            Some(max) => Err(Failure::interrupted(format!(
                "interrupted; {missing} of {max} records were not printed"
            ))),
            None if self.until_end => Err(Failure::interrupted(
                "interrupted before the end of the topic",
            )),
            None => {
                self.info("stopping consumer");
                Ok(())
            }
        }
    }
}

/// Prints records until the requested count or end is reached, or until Ctrl-C.
pub(crate) async fn run(mut args: SubscribeArgs) -> Result<(), Failure> {
    args.until_end |= args.until.is_some();
    if let Some(from) = args.from {
        args.partition = from.partition(args.partition).map_err(Failure::usage)?;
    }
    if args.partition.is_some() && args.group_id.is_some() {
        return Err(Failure::usage(
            "a group reads all partitions, so --from cannot name one",
        ));
    }
    if let (Start::Timestamp(from), Some(until)) = (args.start(), args.until)
        && until <= from
    {
        return Err(Failure::usage("--until must be later than --from"));
    }

    let is_selector = Selector::is_meant(&args.topic);
    if is_selector {
        topics::check(&args)?;
    }
    if !args.record_filter().is_empty() && args.commits() {
        return Err(Failure::usage(
            "--key, --key-prefix and --filter cannot be used while committing offsets: other records \
             would be committed without being printed",
        )
        .hint("add --no-commit, or leave out --group-id and --consumer-id"));
    }
    if args.max == Some(0) {
        return Ok(());
    }
    let client = args.connection.lasting_client(RETRY_DEADLINE).await?;
    let client = client.with_formats(formats_for(args.format, args.formats));
    let client = client.with_creation_times(args.from.is_some_and(|from| from.by_created));
    if is_selector {
        topics::run(&client, &args).await
    } else {
        topic::run(&client, &args).await
    }
}

/// Parses a condition into a filter that has only that one.
fn condition(text: &str) -> Result<Filter, String> {
    let mut filter = Filter::default();
    filter.add_condition(text).map(|()| filter)
}

/// Parses a duration with a unit, or a number of milliseconds.
fn poll_timeout(text: &str) -> Result<u64, String> {
    let timeout = text.parse().ok().or_else(|| amount::milliseconds(text));
    timeout
        .filter(|ms| *ms <= POLL_TIMEOUT_MS_MAX)
        .ok_or_else(|| {
            format!(
                "use a number of milliseconds up to {POLL_TIMEOUT_MS_MAX}, or a time such as 5s"
            )
        })
}

fn config_of(args: &SubscribeArgs) -> ConsumerConfig {
    let wait = Duration::from_millis(args.timeout);
    ConsumerConfig {
        group: args.group_id.clone(),
        consumer: args.consumer_id.clone(),
        partitions: args.partition.into_iter().collect(),
        start: args.start(),
        prefer_replica: args.prefer_replica.filter(|id| *id != 0),
        max_records: args.max_records,
        wait: if args.until_end {
            wait.min(LAST_WAIT)
        } else {
            wait
        },
        commit_start: !args.no_commit,
        ..ConsumerConfig::anonymous(&args.topic)
    }
}

/// Subscribes. Waits only a limited time for a broker to respond, because the address may be wrong.
async fn retry_at_start<T, F>(subscribe: impl Fn() -> F) -> Result<T, Failure>
where
    F: Future<Output = Result<T, ConsumeError>>,
{
    let started = Instant::now();
    loop {
        let reason = match subscribe().await {
            Ok(consumer) => return Ok(consumer),
            Err(ConsumeError::Call(
                error @ (CallError::Unavailable { .. } | CallError::Unknown { .. }),
            )) => error.to_string(),
            Err(error) => return Err(failure_of(error)),
        };
        if started.elapsed() + PAUSE >= START_WAIT {
            return Err(Failure::unreached(reason));
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Returns whether a poll that failed with this error should be retried. A poll with an unknown
/// outcome is retried too. It may have joined the group, but joining is idempotent.
fn passes(error: &ConsumeError) -> bool {
    matches!(
        error,
        ConsumeError::Busy
            | ConsumeError::Call(CallError::Unavailable { .. } | CallError::Unknown { .. })
    )
}

fn failure_of(error: ConsumeError) -> Failure {
    match error {
        ConsumeError::Name(error) => Failure::usage(error.to_string()),
        ConsumeError::Call(error) => error.into(),
        ConsumeError::Busy => Failure::refused(ProblemCode::GroupBusy, error.to_string()),
        ConsumeError::Fenced { .. } => Failure::local(error.to_string()),
        ConsumeError::TakenOver => Failure::local(
            "another consumer with this --consumer-id has taken over, so this one exits; to run both \
             consumers, omit --consumer-id",
        ),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use pubsub_client::Client;
    use std::process::ExitCode;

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

    #[tokio::test(start_paused = true)]
    async fn an_address_without_a_broker_is_given_up() {
        let holder = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = holder.local_addr().unwrap().to_string();
        drop(holder);
        let client = Client::new(&[address]).unwrap();
        let failure = retry_at_start(|| client.consumer(ConsumerConfig::anonymous("t")))
            .await
            .unwrap_err();
        assert_eq!(failure.report(), ExitCode::from(3));
    }
}
