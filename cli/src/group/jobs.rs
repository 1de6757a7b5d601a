//! `pubsub group jobs`, `job`, `retry` and `cancel`.

use super::set::topic_name;
use super::{RETRY_DEADLINE, group_name, known};
use crate::connection::Connection;
use crate::exit::Failure;
use crate::formats::FormatArgs;
use crate::output::{OutputArgs, escaped, or_dash, table};
use crate::subscribe::format::one_line;
use clap::Args;
use pubsub_core::amount;
use pubsub_core::ids::{GroupId, TopicName};
use pubsub_core::wire::work::{
    CancelJobsRequest, JobDetail, JobId, JobList, JobState, JobsCancelled, RetryRequest,
};

/// Arguments of `pubsub group jobs`.
#[derive(Debug, Args)]
pub(crate) struct JobsArgs {
    /// Name of the group
    #[arg(value_parser = group_name)]
    group: GroupId,
    /// The queue's topic
    #[arg(long, value_parser = topic_name)]
    topic: TopicName,
    /// List only the jobs in this state
    #[arg(long, value_name = "in_flight|waiting|dead_lettering", value_parser = state)]
    state: Option<JobState>,
    /// List at most this many jobs, up to 1000 [default: 100]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000))]
    limit: Option<u32>,
    /// Continue a list; the previous page names the value
    #[arg(long, value_name = "NEXT")]
    after: Option<String>,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connection: Connection,
}

/// Arguments of `pubsub group job`.
#[derive(Debug, Args)]
pub(crate) struct JobArgs {
    /// Name of the group
    #[arg(value_parser = group_name)]
    group: GroupId,
    /// The partition and offset of the job's record
    #[arg(value_name = "PARTITION:OFFSET", value_parser = job)]
    id: JobId,
    /// The queue's topic
    #[arg(long, value_parser = topic_name)]
    topic: TopicName,
    #[command(flatten)]
    formats: FormatArgs,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connection: Connection,
}

/// Arguments of `pubsub group cancel`.
#[derive(Debug, Args)]
pub(crate) struct CancelArgs {
    /// Name of the group
    #[arg(value_parser = group_name)]
    group: GroupId,
    /// The queue's topic
    #[arg(long, value_parser = topic_name)]
    topic: TopicName,
    /// The job to cancel, which need not have been delivered yet; can be repeated
    #[arg(long = "job", value_name = "PARTITION:OFFSET", value_parser = job, required = true)]
    jobs: Vec<JobId>,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connection: Connection,
}

/// Arguments of `pubsub group retry`.
#[derive(Debug, Args)]
pub(crate) struct RetryArgs {
    /// Name of the group
    #[arg(value_parser = group_name)]
    group: GroupId,
    /// The queue's topic
    #[arg(long, value_parser = topic_name)]
    topic: TopicName,
    /// Retry only this job, as `pubsub group jobs` shows it; can be repeated [default: all waiting jobs]
    #[arg(long = "job", value_name = "PARTITION:OFFSET", value_parser = job)]
    jobs: Vec<JobId>,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connection: Connection,
}

fn state(text: &str) -> Result<JobState, &'static str> {
    let name = text.replace('-', "_");
    JobState::ALL
        .into_iter()
        .find(|state| state.as_str() == name)
        .ok_or("use in_flight, waiting or dead_lettering")
}

fn job(text: &str) -> Result<JobId, &'static str> {
    JobId::parse(text).ok_or("use PARTITION:OFFSET, such as 0:41")
}

/// Prints one page of a work queue's unfinished jobs.
pub(super) async fn list(args: JobsArgs) -> Result<(), Failure> {
    let admin = args.connection.client(RETRY_DEADLINE).await?.admin();
    let group = args.group.as_str();
    let topic = args.topic.as_str();
    let page = admin
        .jobs(group, topic, args.state, args.limit, args.after.as_deref())
        .await;
    let now_ms = jiff::Timestamp::now().as_millisecond();
    args.output
        .print(&known(&admin, page).await?, |page| shown(page, now_ms));
    Ok(())
}

fn shown(page: &JobList, now_ms: i64) -> String {
    if page.jobs.is_empty() {
        return "no jobs".to_owned();
    }
    let mut jobs = table(&["job", "state", "attempts", "next attempt", "last error"]);
    for job in &page.jobs {
        let next = job.next_attempt_ms.map(|at_ms| due(at_ms, now_ms));
        jobs.add_row([
            JobId::new(job.partition, job.offset).to_string(),
            state_text(job.state.as_str(), job.cancelled),
            job.attempts.to_string(),
            or_dash(next),
            or_dash(job.last_error.as_deref().map(escaped)),
        ]);
    }
    let more = page
        .next
        .as_ref()
        .map(|next| format!("\nmore jobs follow: add --after {next}"));
    format!("{jobs}{}", more.unwrap_or_default())
}

fn state_text(state: &str, is_cancelled: bool) -> String {
    let cancelled = if is_cancelled { ", cancelled" } else { "" };
    format!("{state}{cancelled}")
}

/// Formats the time of a job's next attempt.
fn due(at_ms: i64, now_ms: i64) -> String {
    match u64::try_from(at_ms.saturating_sub(now_ms)) {
        Ok(wait_ms @ 1_000..) => format!("in {}", amount::duration(wait_ms / 1_000 * 1_000)),
        Ok(_) | Err(_) => "now".to_owned(),
    }
}

/// Prints one job's state and its record.
pub(super) async fn find(args: JobArgs) -> Result<(), Failure> {
    let client = args.connection.client(RETRY_DEADLINE).await?;
    let admin = client.with_formats(args.formats.formats()).admin();
    let found = admin
        .job(args.group.as_str(), args.topic.as_str(), args.id)
        .await;
    let now_ms = jiff::Timestamp::now().as_millisecond();
    args.output
        .print(&known(&admin, found).await?, |job| detail(job, now_ms));
    Ok(())
}

fn detail(job: &JobDetail, now_ms: i64) -> String {
    let next = job.next_attempt_ms.map(|at_ms| due(at_ms, now_ms));
    let mut rows = vec![
        ("job", JobId::new(job.partition, job.offset).to_string()),
        ("state", state_text(job.state.as_str(), job.cancelled)),
        ("attempts", or_dash(job.attempts)),
        ("next attempt", or_dash(next)),
        (
            "last error",
            or_dash(job.last_error.as_deref().map(escaped)),
        ),
    ];

    if let Some(record) = &job.record {
        let note = |is_base64: bool| if is_base64 { " (base64)" } else { "" };
        let key = or_dash(record.key.as_deref().map(escaped));
        let value = one_line(record.value.get()).into_owned();
        rows.extend([
            ("key", key + note(record.key_encoding.is_some())),
            ("headers", one_line(record.headers.get()).into_owned()),
            ("value", value + note(record.value_encoding.is_some())),
        ]);
    }

    let lines: Vec<String> = rows
        .iter()
        .map(|(name, text)| format!("{name:<14}{text}"))
        .collect();
    lines.join("\n")
}

/// Cancels jobs, and prints how many were affected.
pub(super) async fn cancel(args: CancelArgs) -> Result<(), Failure> {
    let admin = args.connection.client(RETRY_DEADLINE).await?.admin();
    let mut jobs = args.jobs;
    jobs.sort_unstable();
    jobs.dedup();
    let selected = jobs.len();

    let request = CancelJobsRequest::new(args.topic.as_str(), jobs);
    let result = admin.cancel_jobs(args.group.as_str(), &request).await;
    args.output.print(&known(&admin, result).await?, |result| {
        cancellation(result, selected)
    });
    Ok(())
}

fn cancellation(result: &JobsCancelled, selected: usize) -> String {
    let mut parts = vec![format!("cancelled {} job(s)", result.cancelled)];
    if result.in_flight > 0 {
        parts.push(format!(
            "{} in flight will not be interrupted",
            result.in_flight
        ));
    }
    if usize::try_from(result.cancelled).is_ok_and(|cancelled| cancelled < selected) {
        parts.push("the other selected jobs were already finished".to_owned());
    }
    parts.join("; ")
}

/// Makes jobs that are waiting for a retry due immediately, and prints how many jobs were affected.
pub(super) async fn retry(args: RetryArgs) -> Result<(), Failure> {
    let admin = args.connection.client(RETRY_DEADLINE).await?.admin();
    let selected = args.jobs.len();
    let request = RetryRequest::new(args.topic.as_str(), (selected > 0).then_some(args.jobs));
    let retried = known(
        &admin,
        admin.retry_jobs(args.group.as_str(), &request).await,
    )
    .await?;
    args.output.print(&retried, |result| {
        let is_partial = usize::try_from(result.retried).is_ok_and(|retried| retried < selected);
        let others = if is_partial {
            "; the other selected jobs are not waiting for a retry"
        } else {
            ""
        };
        format!("{} job(s) are due now{others}", result.retried)
    });
    Ok(())
}
