//! `pubsub work`: runs a command or sends an HTTP request for each record, and reports the outcome
//! to the brokers.

mod command;
mod outcome;
mod post;
mod shift;
pub(crate) mod value;

use crate::connection::Connection;
use crate::exit::Failure;
use crate::formats::FormatArgs;
use clap::Args;
use command::Command;
use post::{Endpoint, PostArgs};
use pubsub_client::work::WorkConfig;
use pubsub_core::amount;
use pubsub_core::limits::WORK_DELAY_MS_MAX;
use shift::{Shift, Target};
use std::ffi::OsString;
use std::time::Duration;

/// How long a failed request is retried, in total over all brokers.
const RETRY_DEADLINE: Duration = Duration::from_secs(10);
/// The maximum number of commands that run concurrently.
const WORKERS_MAX: i64 = 1_000;

/// The usage text. It shows `--exec` last, because all arguments after that option belong to the
/// user's command.
pub(crate) const USAGE: &str = "pubsub work [OPTIONS] --group <NAME> <TOPIC> --exec <COMMAND>...
       pubsub work [OPTIONS] --group <NAME> <TOPIC> --post <URL>";

/// The text after the command's help.
pub(crate) const EXAMPLES: &str = "\
Examples:
  pubsub work orders --group mailers --exec ./send-mail.sh
  pubsub work orders --group mailers --workers 4 --exec python3 resize.py --width 800
  pubsub work orders --group billing --exec sh -c 'jq .total >> totals.txt'
  pubsub work orders --group mailers --workers 8 --post http://127.0.0.1:3000/orders
  pubsub work orders --group mailers --until-empty --exec true      discard the backlog, then exit
  pubsub work 'urgent,orders.*' --priority --group mailers --exec ./send-mail.sh
  pubsub group set mailers --topic orders --max-attempts 5          change attempts and timeouts

Everything after --exec is the command, so that option comes last. The command runs once for each record,
without a shell. The command receives the record's value on standard input, exactly as it was
published. The record's metadata is in environment variables:
  PUBSUB_TOPIC, PUBSUB_GROUP, PUBSUB_PARTITION, PUBSUB_OFFSET, PUBSUB_TIMESTAMP_MS
  PUBSUB_KEY       unset for a record without a key; PUBSUB_KEY_ENCODING=base64 if the key is binary
  PUBSUB_TOMBSTONE true for a record without a value, whose input is empty
  PUBSUB_HEADERS   a JSON object
  PUBSUB_ATTEMPT   1 on the first attempt
  TRACEPARENT      the record's trace context, if it has one; also TRACESTATE

The command's exit code decides what happens to the record:
  0          acknowledged
  100        permanent failure: moved to the dead-letter topic, TOPIC.dead, without retries
  126, 127   the command is missing or not executable: the record returns to the queue; the worker stops
  others     retried after 1 s, 4 s, 16 s and so on; dead-lettered after ten attempts
When a command fails, the last line that it wrote to standard error is stored as the failure reason. If a
command fails while the worker's own standard output is unwritable (closed, or on a full disk), the worker
stops. The record then returns to the queue, and the failure does not count as an attempt.

With --post, the record's value is the body of a POST request with CloudEvents headers. The response decides
what happens to the record:
  2xx                       acknowledged
  400, 413, 415, 422, 431   permanent failure: moved to the dead-letter topic without retries
  others, or a timeout      retried, after Retry-After if the response has it; redirects are not followed
  no connection             returned to the queue without counting an attempt; the worker keeps trying

You can start any number of workers, on any machines. Each record goes to one worker at a time, and records
with the same key are processed in order. A record might be delivered twice, for example after a crash.

After Ctrl-C or SIGTERM, the worker waits for running commands to finish. If a second signal arrives or
--grace-period ends, the worker sends SIGTERM to the commands, and SIGKILL 10 s later. The records that these
commands were processing return to the queue. With --post, unfinished requests are abandoned instead.";

/// Arguments of `pubsub work`.
#[derive(Debug, Args)]
pub(crate) struct WorkArgs {
    /// The topic, or comma-separated names and patterns such as 'urgent,orders.*'
    topic: String,
    /// Take from a later name or pattern only while no earlier one has a record [default: the topics take turns]
    #[arg(long)]
    priority: bool,
    /// Name of the consumer group; workers in the same group divide the topic's records among themselves
    #[arg(long, visible_alias = "group-id", value_name = "NAME")]
    group: String,
    /// Command to run for each record, with its arguments; this option must come last
    #[arg(long, value_name = "COMMAND", num_args = 1.., allow_hyphen_values = true)]
    exec: Vec<OsString>,
    #[command(flatten)]
    post: PostArgs,
    /// Run up to N commands or requests at a time
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=WORKERS_MAX))]
    workers: u16,
    /// Retry failed records after this time, such as 30s or 5m [default: 1s before the first retry, then 4s, 16s and so on]
    #[arg(long, value_name = "TIME", value_parser = delay)]
    delay: Option<Duration>,
    /// If the command exits with this code, redeliver its record later without counting an attempt
    #[arg(long, value_name = "CODE", value_parser = command::snooze_exit_code, conflicts_with = "post")]
    snooze_exit_code: Option<i32>,
    /// Redeliver a record this long after its command exits with --snooze-exit-code [default: 30s]
    #[arg(long, value_name = "TIME", value_parser = delay, requires = "snooze_exit_code", conflicts_with = "post")]
    snooze_delay: Option<Duration>,
    /// Stop a command or request that takes longer than this, and retry its record [default: 1h, or 30s with --post]
    #[arg(long, value_name = "TIME", value_parser = time)]
    time_limit: Option<Duration>,
    /// After Ctrl-C or SIGTERM, wait this long for running commands or requests to finish. Then stop them and return their
    /// records to the queue [default: wait until they finish]
    #[arg(long, value_name = "TIME", value_parser = time_or_zero)]
    grace_period: Option<Duration>,
    /// Exit after N commands or requests instead of running until Ctrl-C
    #[arg(long, value_name = "N")]
    max: Option<u64>,
    /// Exit when no records are left to process and none are waiting for a retry
    #[arg(long)]
    until_empty: bool,
    #[command(flatten)]
    formats: FormatArgs,
    /// Print only the output of the commands
    #[arg(long, short)]
    quiet: bool,
    #[command(flatten)]
    connection: Connection,
}

/// Parses a duration such as 30s or 1h30m.
///
/// # Errors
/// Returns a message that shows the accepted format.
pub(crate) fn time(text: &str) -> Result<Duration, String> {
    amount::milliseconds(text)
        .map(Duration::from_millis)
        .ok_or_else(|| "use a time such as 30s or 5m".to_owned())
}

/// As [`time`], but also accepts zero, with any unit or none.
pub(crate) fn time_or_zero(text: &str) -> Result<Duration, String> {
    amount::milliseconds_or_zero(text)
        .map(Duration::from_millis)
        .ok_or_else(|| "use a time such as 30s or 5m".to_owned())
}

fn delay(text: &str) -> Result<Duration, String> {
    let most = Duration::from_millis(WORK_DELAY_MS_MAX);
    time_or_zero(text).and_then(|delay| {
        if delay > most {
            Err("the maximum is 365d".to_owned())
        } else {
            Ok(delay)
        }
    })
}

/// Processes records until the requested count is reached, until the queue is empty, or until
/// Ctrl-C.
pub(crate) async fn run(args: WorkArgs) -> Result<(), Failure> {
    let (target, time_limit) = target(&args)?;
    let config = WorkConfig {
        at_once: args.workers.into(),
        // Keep the record reserved for longer than the command's time limit. A command that exceeds
        // the limit is then stopped before the record can be delivered to another worker.
        work_max: time_limit.saturating_add(command::STOP_TIMEOUT * 2),
        calls_max: args.max,
        until_empty: args.until_empty,
        ..WorkConfig::new(&args.topic, &args.group)
    };
    let client = args.connection.lasting_client(RETRY_DEADLINE).await?;
    let worker = client
        .with_formats(args.formats.formats())
        .worker(config)
        .map_err(|error| Failure::usage(error.to_string()))?;
    let worker = worker.with_blocked_notice(|blocked| {
        let level = if blocked.cause.is_setting() {
            "INFO"
        } else {
            "WARN"
        };
        crate::signals::say(&format!("[{level}] {}", blocked.message));
    });
    let mut worker =
        worker.with_warning_notice(|warning| crate::signals::say(&format!("[WARN] {warning}")));
    if args.priority {
        worker = worker.with_priority();
    }
    Shift::new(&args, target).work(&worker).await
}

/// Returns the command or endpoint that processes the records, and its time limit for one record.
fn target(args: &WorkArgs) -> Result<(Target, Duration), Failure> {
    let time_limit = args.time_limit.unwrap_or(post::TIME_LIMIT);
    if let Some(endpoint) = Endpoint::new(&args.post, time_limit).map_err(Failure::usage)? {
        return Ok((Target::Endpoint(Box::new(endpoint)), time_limit));
    }
    let Some((program, arguments)) = args.exec.split_first() else {
        let example = format!(
            "pubsub work {} --group {} --exec ./send-mail.sh",
            args.topic, args.group
        );
        let text = "specify a command to run for each record, with --exec, or a URL to send it to, with --post";
        return Err(Failure::usage(text).hint(format!(
            "`{example}` runs the script with the record's value on standard input; exit code 0 acknowledges the record, and after a failure the record is retried"
        )));
    };
    let time_limit = args.time_limit.unwrap_or(command::TIME_LIMIT);
    let command = Command::find(program, arguments, time_limit).map_err(Failure::usage)?;
    let snooze_delay = args.snooze_delay.unwrap_or(command::SNOOZE_DELAY);
    let command = command.with_snooze(args.snooze_exit_code, snooze_delay);
    Ok((Target::Command(command), time_limit))
}
