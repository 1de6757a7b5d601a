//! `pubsub group set`: configures a group's work queue.

use super::{RETRY_DEADLINE, group_name};
use crate::confirm::{ConfirmArgs, Confirmation};
use crate::connection::Connection;
use crate::exit::Failure;
use crate::output::{OutputArgs, escaped};
use crate::signals::say;
use crate::work::{time, time_or_zero};
use clap::{Args, ValueEnum};
use pubsub_core::access::DEAD_LETTERS;
use pubsub_core::amount::{duration, milliseconds};
use pubsub_core::filter::parse_condition;
use pubsub_core::group::work::Condition;
use pubsub_core::ids::{GroupId, InvalidName, TopicName};
use pubsub_core::limits::{
    WORK_ACK_WAIT_MS, WORK_ATTEMPTS_MAX, WORK_BACKOFF_MS_MAX, WORK_RATE_LIMIT_MAX,
    WORK_RATE_PERIOD_MS_DEFAULT, WORK_RATE_PERIOD_MS_MAX,
};
use pubsub_core::selector::Selector;
use pubsub_core::wire::preview::Proposal;
use pubsub_core::wire::work::SelectorStatus;
use pubsub_core::wire::work::{BeginAt, DeadLetterMode, Multiplier, WorkSettings, WorkStatus};
use serde_json::Value;
use std::time::Duration;

/// The examples at the end of the command's help.
pub(super) const EXAMPLES: &str = "\
Examples:
  pubsub group set mailers --topic orders --max-attempts 5 --ack-wait 2m
  pubsub group set mailers --topic orders --max-in-flight 20 --backoff-initial 5s --backoff-multiplier 2
  pubsub group set mailers --topic orders --rate-limit 100/m --backoff-jitter 50
  pubsub group set mailers --topic orders --fair true --ordered false --max-in-flight-per-key 5
  pubsub group set mailers --topic orders --filter header:kind=order --filter key^=eu-
  pubsub group set mailers --topic orders --filter none --dead-letter-topic none
  pubsub group set mailers --topic orders --from latest       run this before the group's first worker starts
  pubsub group set mailers --topic 'orders.*' --max-attempts 5
  pubsub group set mailers --topic orders.dead --dead-letters all
  pubsub group describe mailers                               shows the settings

These settings apply when the group processes the topic as a work queue, in which workers acknowledge each
record separately (see the `work` command). The group does not have to exist yet.

The filters `header:NAME=TEXT` and `key=TEXT` match a header or key that equals TEXT. The filters
`header:NAME^=TEXT` and `key^=TEXT` match a header or key that starts with TEXT. There are no other operators.
Do not put spaces or quotes around NAME or TEXT. A record is delivered only if it matches all filters.";

/// Arguments of `pubsub group set`.
#[derive(Debug, Args)]
pub(crate) struct SetArgs {
    /// The group's name
    #[arg(value_parser = group_name)]
    group: GroupId,
    /// The topic; a group has separate settings for each topic. With names and patterns such as 'orders.*', the settings
    /// apply to all topics that match, now or later
    #[arg(long, value_parser = topics)]
    topic: String,
    /// Dead-letter a record after this many failed attempts; 0 removes the limit [default: 10]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(0..=i64::from(WORK_ATTEMPTS_MAX)))]
    max_attempts: Option<u32>,
    /// Visibility timeout, from 1s to 12h. A record is redelivered if its worker neither acknowledges it nor extends the timeout
    /// within this time [default: 30s]
    #[arg(long, value_name = "TIME", value_parser = ack_wait)]
    ack_wait: Option<Duration>,
    /// Allow at most this many records in flight, over all workers and partitions; 0 removes the limit [default: 0]
    #[arg(long, value_name = "N")]
    max_in_flight: Option<u32>,
    /// Deliver at most this many records per time, over all workers and partitions, such as 10/s or 1/5m; `none` removes the
    /// limit [default: none]
    #[arg(long, value_name = "N/TIME|none", value_parser = rate_limit)]
    rate_limit: Option<(u32, u64)>,
    /// Delay after a record's first failed attempt, from 0 to 1d [default: 1s]
    #[arg(long, value_name = "TIME", value_parser = backoff_ms)]
    backoff_initial: Option<u64>,
    /// Multiply the delay by this number after each further failure, from 1 to 100 [default: 4]
    #[arg(long, value_name = "NUMBER", value_parser = multiplier)]
    backoff_multiplier: Option<Multiplier>,
    /// Longest delay between attempts, from 0 to 1d; it also limits the first delay [default: 10m]
    #[arg(long, value_name = "TIME", value_parser = backoff_ms)]
    backoff_max: Option<u64>,
    /// Shorten each backoff delay by a random part of up to this percentage, from 0 to 100 [default: 0]
    #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u32).range(0..=100))]
    backoff_jitter: Option<u32>,
    /// The dead-letter topic. `none` restores the default, which is the name in --topic followed by `.dead`
    #[arg(long, value_name = "TOPIC|none")]
    dead_letter_topic: Option<String>,
    /// Set the retention time of the dead-letter topic, such as 14d, for all groups that use it; `none` keeps pending dead letters forever.
    /// Requires the `manage` permission on that topic
    #[arg(long, value_name = "TIME|none", value_parser = retention_ms)]
    dead_letter_retention: Option<u64>,
    /// Which records the group receives if --topic is a dead-letter topic. With `own`, the group receives only the records that
    /// it dead-lettered itself, and `pubsub group describe` shows how many other records were skipped. With `all`, the group also
    /// receives the records that other groups dead-lettered [default: own]
    #[arg(long, value_name = "own|all", value_parser = dead_letter_mode)]
    dead_letters: Option<DeadLetterMode>,
    /// Process records that have the same key one at a time, in order [default: true]
    #[arg(long, value_name = "true|false")]
    ordered: Option<bool>,
    /// Let keys take turns, so that one key's backlog does not delay the others [default: false]
    #[arg(long, value_name = "true|false")]
    fair: Option<bool>,
    /// With `--ordered false`: allow at most this many records of one key in flight; 0 removes the limit [default: 0]
    #[arg(long, value_name = "N")]
    max_in_flight_per_key: Option<u32>,
    /// Deliver only matching records; can be repeated. `none` removes the filter
    #[arg(long = "filter", value_name = "WHAT=TEXT|none", value_parser = condition)]
    filters: Vec<Filter>,
    /// Where the group starts if it has no offsets in the topic [default: earliest]
    #[arg(long, value_name = "earliest|latest")]
    from: Option<From>,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connection: Connection,
}

/// Where a group begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum From {
    /// Start at the oldest record
    Earliest,
    /// Start at the next record that is published
    Latest,
}

/// The value of one `--filter` option. `None` stands for `--filter none`, which matches all
/// records.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Filter(Option<Condition>);

pub(super) fn topic_name(text: &str) -> Result<TopicName, InvalidName> {
    TopicName::try_from(text)
}

/// Checks the name of a topic, or a list of names and patterns.
pub(super) fn topics(text: &str) -> Result<String, String> {
    if Selector::is_meant(text) {
        let selector = text.parse::<Selector>();
        return selector
            .map(String::from)
            .map_err(|error| error.to_string());
    }
    let name = topic_name(text).map_err(|error| error.to_string())?;
    Ok(name.to_string())
}

/// Formats a stored selector and its default settings for display.
pub(super) fn shown_selector(selector: &SelectorStatus) -> String {
    let defaults: Vec<String> = selector
        .defaults
        .iter()
        .map(|(name, value)| shown_default(name, value))
        .collect();
    let defaults = if defaults.is_empty() {
        "none".to_owned()
    } else {
        escaped(&defaults.join(", ")).into_owned()
    };
    format!("topics {}\ndefaults      {defaults}", selector.topics)
}

/// Formats one default setting. A filter is in the syntax of `--filter`.
fn shown_default(name: &str, value: &Value) -> String {
    if name == "filter"
        && let Ok(conditions) = serde_json::from_value::<Vec<Condition>>(value.clone())
    {
        if conditions.is_empty() {
            return "filter none".to_owned();
        }
        let texts: Vec<String> = conditions.iter().map(text_of).collect();
        return format!("filter {}", texts.join(" and "));
    }
    format!("{name}={value}")
}

fn ack_wait(text: &str) -> Result<Duration, String> {
    let (least, most) = WORK_ACK_WAIT_MS;
    let fits = |wait: &Duration| (u128::from(least)..=u128::from(most)).contains(&wait.as_millis());
    time(text)
        .ok()
        .filter(fits)
        .ok_or_else(|| "use 1s to 12h".to_owned())
}

fn backoff_ms(text: &str) -> Result<u64, &'static str> {
    let ms = time_or_zero(text)
        .ok()
        .and_then(|delay| u64::try_from(delay.as_millis()).ok());
    ms.filter(|ms| *ms <= WORK_BACKOFF_MS_MAX)
        .ok_or("use a time from 0 to 1d, such as 500ms or 5m")
}

/// Parses a retention time into milliseconds, where 0 means no limit.
fn retention_ms(text: &str) -> Result<u64, &'static str> {
    if text == "none" {
        return Ok(0);
    }
    milliseconds(text)
        .filter(|ms| *ms > 0)
        .ok_or("use a time with a unit, such as 12h or 14d, or none")
}

/// Parses a rate limit into its number of jobs and its period in milliseconds.
fn rate_limit(text: &str) -> Result<(u32, u64), &'static str> {
    const USAGE: &str =
        "use 1 to 1000000 records per time of up to 1d, such as 10/s or 1/5m, or none";
    if text == "none" {
        return Ok((0, WORK_RATE_PERIOD_MS_DEFAULT));
    }

    let (jobs, period) = text.split_once('/').ok_or(USAGE)?;
    let jobs = jobs.parse::<u32>().ok();
    let period_ms = if period.starts_with(|c: char| c.is_ascii_digit()) {
        milliseconds(period)
    } else {
        milliseconds(&format!("1{period}"))
    };
    jobs.filter(|jobs| (1..=WORK_RATE_LIMIT_MAX).contains(jobs))
        .zip(period_ms.filter(|ms| *ms <= WORK_RATE_PERIOD_MS_MAX))
        .ok_or(USAGE)
}

fn multiplier(text: &str) -> Result<Multiplier, String> {
    Multiplier::try_from(text.parse().unwrap_or(f64::NAN)).map_err(|error| error.to_string())
}

fn dead_letter_mode(text: &str) -> Result<DeadLetterMode, &'static str> {
    match text {
        "own" => Ok(DeadLetterMode::Own),
        "all" => Ok(DeadLetterMode::All),
        _ => Err("use own or all"),
    }
}

fn condition(text: &str) -> Result<Filter, String> {
    if text == "none" {
        return Ok(Filter(None));
    }

    match parse_condition(text) {
        Ok(condition) => Ok(Filter(Some(condition))),
        Err(reason) => Err(format!("{reason}, or none to remove the filter")),
    }
}

/// Runs `pubsub group set`: changes a work queue's settings, and prints the result.
pub(super) async fn run(args: SetArgs) -> Result<(), Failure> {
    let mut request = WorkSettings::new(args.topic.as_str());
    request.max_attempts = args.max_attempts;
    request.ack_wait_ms = args
        .ack_wait
        .map(|wait| u64::try_from(wait.as_millis()).unwrap_or(u64::MAX));
    request.dead_letter_topic = args
        .dead_letter_topic
        .map(|name| if name == "none" { String::new() } else { name });
    request.dead_letter_retention_ms = args.dead_letter_retention;
    request.ordered = args.ordered;
    request.fair = args.fair;
    request.max_in_flight_per_key = args.max_in_flight_per_key;
    request.filter = (!args.filters.is_empty()).then(|| {
        args.filters
            .into_iter()
            .filter_map(|filter| filter.0)
            .collect()
    });
    request.from = args.from.map(|from| match from {
        From::Earliest => BeginAt::Earliest,
        From::Latest => BeginAt::Latest,
    });
    request.dead_letters = args.dead_letters;
    request.max_in_flight = args.max_in_flight;
    request.backoff_initial_ms = args.backoff_initial;
    request.backoff_multiplier = args.backoff_multiplier;
    request.backoff_max_ms = args.backoff_max;
    request.backoff_jitter_percent = args.backoff_jitter;
    (request.rate_limit, request.rate_period_ms) = args.rate_limit.unzip();
    if request == WorkSettings::new(args.topic.as_str()) {
        return Err(
            Failure::usage("no setting was specified").hint("see `pubsub group set --help`")
        );
    }
    let admin = &args.connection.client(RETRY_DEADLINE).await?.admin();
    let group = args.group.as_str();
    let work = if args
        .confirm
        .skips_preview_of_change(request.may_lose_records())
    {
        admin.configure_group(group, &request).await?
    } else {
        let confirmation = Confirmation {
            admin,
            proposal: Proposal::ConfigureQueue {
                group: group.to_owned(),
                settings: Box::new(request),
            },
            owner_uid: None,
            question: format!("change group {group}"),
            name: group,
        };
        match confirmation.run(args.confirm, &args.output).await? {
            Some(work) => work,
            None => return Ok(()),
        }
    };
    args.output.print(&work, shown);
    warn(&args.group, &work);
    Ok(())
}

/// Prints the broker's warnings about a work queue to standard error.
pub(super) fn warn(group: &GroupId, work: &WorkStatus) {
    for warning in &work.warnings {
        say(&format!(
            "[WARN] group {group}, topic {}: {warning}",
            work.topic
        ));
    }
}

/// Formats a work queue's settings and progress for display.
pub(super) fn shown(work: &WorkStatus) -> String {
    let filter: Vec<String> = work
        .filter
        .iter()
        .map(|condition| escaped(&text_of(condition)).into_owned())
        .collect();
    let expired = if work.expired == 0 {
        String::new()
    } else {
        format!(
            ", {} record(s) removed by retention, compaction or a purge before they were acknowledged",
            work.expired
        )
    };
    let filtered = match work.filtered {
        0 => String::new(),
        count => format!(", {count} record(s) skipped"),
    };
    let skipped = match work.skipped_dead_letters {
        0 => String::new(),
        count => format!(
            ", {count} record(s) skipped because other groups dead-lettered them (to receive these records, \
             set --dead-letters all and reset this group's offsets)"
        ),
    };
    // A record that is already in its dead-letter topic is never dead-lettered again, regardless of
    // the settings.
    let destination = if let Some(error) = &work.dead_letter_error {
        format!("the record stays in the queue, because it cannot be dead-lettered: {error}")
    } else if work.topic.ends_with(DEAD_LETTERS) {
        format!(
            "dead letters stay in this topic, and any other record moves to topic {}",
            work.dead_letter_topic
        )
    } else {
        format!("to {}", work.dead_letter_topic)
    };
    let attempts = match work.max_attempts {
        0 => "no limit; if a worker reports a permanent failure, then".to_owned(),
        count => format!("{count}, then"),
    };
    let retention = match work.dead_letter_retention_ms {
        None | Some(0) => String::new(),
        Some(ms) => format!(" (retention {})", duration(ms)),
    };
    let blocked = work.blocked.as_ref().map_or(String::new(), |blocked| {
        let label = if blocked.cause.is_setting() {
            "limited"
        } else {
            "blocked"
        };
        format!("{label}       {}\n", blocked.message)
    });
    format!(
        "work queue on topic {}\n\
         {blocked}\
         records       {} in flight, {} waiting for a retry, {} being dead-lettered{expired}\n\
         failed jobs   {}\n\
         idle workers  {}\n\
         max attempts  {attempts} {destination}{retention}\n\
         ack wait      {}\n\
         {}\n\
         keys          {}\n\
         filter        {}{filtered}\n\
         dead letters  {}{skipped}\n\
         started       {}",
        work.topic,
        work.out,
        work.retries,
        work.dying,
        failed(work),
        work.waiting_workers,
        duration(work.ack_wait_ms),
        delivery(work),
        keys(work),
        if filter.is_empty() {
            "all records".to_owned()
        } else {
            filter.join(" and ")
        },
        if work.dead_letters.is_own() {
            "own"
        } else {
            "all"
        },
        match work.from {
            BeginAt::Earliest => "with the oldest record",
            BeginAt::Latest => "with new records only",
        },
    )
}

fn failed(work: &WorkStatus) -> String {
    match (work.pending_dead_letters, work.pending_dead_letters_partial) {
        (None, _) => "not counted".to_owned(),
        (Some(count), true) => format!("at least {count} pending dead letter(s)"),
        (Some(count), false) => format!("{count} pending dead letter(s)"),
    }
}

/// Returns the line about ordering, the limit per key and fairness.
fn keys(work: &WorkStatus) -> String {
    let turns = if work.fair { "; keys take turns" } else { "" };
    match (work.ordered, work.max_in_flight_per_key) {
        (true, _) => {
            format!("records with the same key are delivered one at a time, in order{turns}")
        }
        (false, 0) => format!("in any order{turns}"),
        (false, limit) => format!("in any order, at most {limit} in flight per key{turns}"),
    }
}

/// Returns the lines about pause, concurrency, rate and backoff.
fn delivery(work: &WorkStatus) -> String {
    let limit = match work.max_in_flight {
        0 => "no limit on records in flight".to_owned(),
        limit => format!("at most {limit} record(s) in flight"),
    };
    let rate = match work.rate_limit {
        0 => String::new(),
        jobs => format!(
            ", at most {jobs} record(s) per {}",
            duration(work.rate_period_ms)
        ),
    };
    let jitter = match work.backoff_jitter_percent {
        0 => String::new(),
        percent => format!(", randomly shortened by up to {percent}%"),
    };
    let initial = duration(work.backoff_initial_ms.min(work.backoff_max_ms));
    format!(
        "delivery      {}, {limit}{rate}\n\
         backoff       {initial}, multiplied by {} after each further failure, up to {}{jitter}",
        if work.paused { "paused" } else { "active" },
        work.backoff_multiplier.get(),
        duration(work.backoff_max_ms),
    )
}

/// Formats a condition in the syntax of `--filter`.
fn text_of(condition: &Condition) -> String {
    let what = condition
        .header
        .as_ref()
        .map_or("key".to_owned(), |name| format!("header:{name}"));
    match (&condition.equals, &condition.prefix) {
        (Some(text), _) => format!("{what}={text}"),
        (None, prefix) => format!("{what}^={}", prefix.as_deref().unwrap_or_default()),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_default_filter_is_shown_in_the_syntax_of_the_option() {
        let filter = serde_json::json!([{"equals": "ann"}, {"header": "kind", "prefix": "a"}]);
        let shown = shown_default("filter", &filter);

        assert_eq!(shown, "filter key=ann and header:kind^=a");
        assert_eq!(shown_default("paused", &Value::Bool(true)), "paused=true");
    }

    #[test]
    fn a_condition_is_read_and_shown_in_the_same_way() {
        for text in [
            "key=a=b",
            "key^=eu-",
            "header:kind=order",
            "header:kind^=",
            "header:a:b=c",
        ] {
            let Filter(read) = condition(text).unwrap();
            assert_eq!(text_of(&read.unwrap()), text);
        }
        assert_eq!(condition("none"), Ok(Filter(None)));
        for text in ["kind=order", "header:=a", "key", "value=1", ""] {
            assert!(
                condition(text).unwrap_err().contains("header:NAME=TEXT"),
                "{text}"
            );
        }
    }

    #[test]
    fn a_condition_that_would_silently_match_nothing_is_refused() {
        for (text, reason) in [
            ("header:kind!=test", "operators"),
            ("header:kind!^=test", "operators"),
            ("header:kind==test", "operators"),
            ("header:kind=~test", "operators"),
            ("header:size>=3", "operators"),
            ("key!=a", "operators"),
            ("header:kind = test", "spaces"),
            ("header: kind=test", "spaces"),
            ("key= a", "spaces"),
            ("header:kind=\"test\"", "quotes"),
        ] {
            assert!(condition(text).unwrap_err().contains(reason), "{text}");
        }
    }

    #[test]
    fn a_rate_limit_is_a_count_per_time() {
        assert_eq!(rate_limit("10/s"), Ok((10, 1_000)));
        assert_eq!(rate_limit("1/5m"), Ok((1, 300_000)));
        assert_eq!(rate_limit("none"), Ok((0, 1_000)));
        for text in ["10", "10/", "0/s", "0.5/s", "1/0s", "1/2d", "1000001/s"] {
            assert!(rate_limit(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_worker_may_be_silent_for_a_second_to_half_a_day() {
        assert_eq!(ack_wait("2m"), Ok(Duration::from_secs(120)));
        assert!(ack_wait("13h").is_err() && ack_wait("half an hour").is_err());
    }
}
