//! `pubsub group`: inspects and manages consumer groups and work queues.

mod delete;
mod jobs;
mod list;
mod pause;
mod redrive;
mod replay;
mod reset;
mod set;

use crate::connection::Connection;
use crate::exit::Failure;
use crate::output::{OutputArgs, or_dash, table};
use clap::Subcommand;
use pubsub_client::admin::Admin;
use pubsub_client::transport::CallError;
use pubsub_core::amount;
use pubsub_core::ids::{GroupId, InvalidName, TopicName};
use pubsub_core::wire::admin::{GroupAssignment, GroupPartition, GroupStatus};
use pubsub_core::wire::error::ProblemCode;
use std::time::Duration;

const RETRY_DEADLINE: Duration = Duration::from_secs(10);
/// Maximum number of existing groups that are listed in the hint for an unknown group.
const NAMED_MAX: usize = 10;

/// Commands on consumer groups.
#[derive(Debug, Subcommand)]
pub(crate) enum GroupCommand {
    /// List the groups, with their kind, topics and lag
    #[command(
        visible_alias = "ls",
        after_help = "Examples:\n  pubsub group list\n  pubsub group list -o json"
    )]
    List(list::ListArgs),
    /// Show a group's members, committed offsets, lag and work queues
    #[command(after_help = "Example:\n  pubsub group describe billing")]
    Describe {
        /// Name of the group
        #[arg(value_parser = group_name)]
        group: GroupId,
        #[command(flatten)]
        output: OutputArgs,
        #[command(flatten)]
        connection: Connection,
    },
    /// Show a group's total lag in a topic
    #[command(
        after_help = "Examples:\n  pubsub group lag mailers --topic orders\n  \
                            pubsub group lag mailers --topic orders -o json"
    )]
    Lag {
        /// Name of the group; one that does not exist yet has the lag of all retained records
        #[arg(value_parser = group_name)]
        group: GroupId,
        /// The topic
        #[arg(long, value_parser = set::topic_name)]
        topic: TopicName,
        #[command(flatten)]
        output: OutputArgs,
        #[command(flatten)]
        connection: Connection,
    },
    /// List a work queue's open jobs, with their attempts, last error and next attempt
    #[command(
        after_help = "Examples:\n  pubsub group jobs mailers --topic orders\n  \
                            pubsub group jobs mailers --topic orders --state waiting -o json"
    )]
    Jobs(jobs::JobsArgs),
    /// Show one job's state, key, headers and value
    #[command(
        after_help = "Examples:\n  pubsub group job mailers 0:41 --topic orders\n  \
                            pubsub group job mailers 0:41 --topic orders -o json"
    )]
    Job(jobs::JobArgs),
    /// Retry waiting jobs now, without waiting for their backoff to end
    #[command(
        after_help = "Examples:\n  pubsub group retry mailers --topic orders\n  \
                            pubsub group retry mailers --topic orders --job 0:41 --job 2:7"
    )]
    Retry(jobs::RetryArgs),
    /// Cancel jobs, so that they count as finished and are not dead-lettered
    #[command(
        after_help = "Example:\n  pubsub group cancel mailers --topic orders --job 0:41 --job 2:7"
    )]
    Cancel(jobs::CancelArgs),
    /// Stop delivering jobs to a group's workers; jobs in flight can finish
    #[command(
        after_help = "Examples:\n  pubsub group pause mailers\n  pubsub group pause mailers --topic orders"
    )]
    Pause(pause::PauseArgs),
    /// Deliver jobs to a paused group again
    #[command(
        after_help = "Examples:\n  pubsub group resume mailers\n  pubsub group resume mailers --topic orders"
    )]
    Resume(pause::PauseArgs),
    /// Change how a group processes a topic as a work queue; settings that you omit keep their values
    #[command(after_help = set::EXAMPLES)]
    Set(set::SetArgs),
    /// Reset a group's committed offsets; stop the group's consumers first
    #[command(
        after_help = "Examples:\n  pubsub group reset billing --to earliest\n  \
                            pubsub group reset billing --topic events --partition 2 --to 1500\n  \
                            pubsub group reset billing --topic events --partition 2 --shift-by -100\n  \
                            pubsub group reset billing --to 2026-05-01 --dry-run\n  \
                            pubsub group reset audit --topic events --to latest --create"
    )]
    Reset(reset::ResetArgs),
    /// Run a work queue's finished jobs again, while its workers run
    #[command(after_help = replay::EXAMPLES)]
    Replay(replay::ReplayArgs),
    /// List the dead letters of a group's work queue, with their reasons
    #[command(after_help = redrive::LIST_EXAMPLES)]
    DeadLetters(redrive::DeadLettersArgs),
    /// Return dead letters to the group in which they failed
    #[command(after_help = redrive::REDRIVE_EXAMPLES)]
    Redrive(redrive::RedriveArgs),
    /// Discard dead letters, so that redrives leave them out
    #[command(after_help = redrive::DISCARD_EXAMPLES)]
    Discard(redrive::DiscardArgs),
    /// Delete a group and its committed offsets; stop the group's consumers first
    #[command(after_help = "Example:\n  pubsub group delete billing")]
    Delete(delete::DeleteArgs),
}

/// Runs a `pubsub group` subcommand.
pub(crate) async fn run(command: GroupCommand) -> Result<(), Failure> {
    match command {
        GroupCommand::List(args) => list::run(args).await?,
        GroupCommand::Describe {
            group,
            output,
            connection,
        } => {
            let admin = connection.client(RETRY_DEADLINE).await?.admin();
            let status = known(&admin, admin.group_status(group.as_str()).await).await?;
            output.print(&status, describe);
            for work in &status.work {
                set::warn(&group, work);
            }
        }
        GroupCommand::Lag {
            group,
            topic,
            output,
            connection,
        } => {
            let admin = connection.client(RETRY_DEADLINE).await?.admin();
            output.print(
                &admin.group_lag(group.as_str(), topic.as_str()).await?,
                |total| {
                    format!(
                        "{}{}",
                        total.lag,
                        if total.paused { " (paused)" } else { "" }
                    )
                },
            );
        }
        GroupCommand::Jobs(args) => jobs::list(args).await?,
        GroupCommand::Job(args) => jobs::find(args).await?,
        GroupCommand::Retry(args) => jobs::retry(args).await?,
        GroupCommand::Cancel(args) => jobs::cancel(args).await?,
        GroupCommand::Pause(args) => pause::run(args, true).await?,
        GroupCommand::Resume(args) => pause::run(args, false).await?,
        GroupCommand::Set(args) => set::run(args).await?,
        GroupCommand::Reset(args) => reset::run(args).await?,
        GroupCommand::Replay(args) => replay::run(args).await?,
        GroupCommand::DeadLetters(args) => redrive::list(args).await?,
        GroupCommand::Redrive(args) => redrive::run(args).await?,
        GroupCommand::Discard(args) => redrive::discard(args).await?,
        GroupCommand::Delete(args) => delete::run(args).await?,
    }
    Ok(())
}

fn group_name(text: &str) -> Result<GroupId, InvalidName> {
    GroupId::try_from(text)
}

/// Converts the result of a request about a group. If the group does not exist, adds a hint that
/// lists the existing groups.
async fn known<T>(admin: &Admin, answer: Result<T, CallError>) -> Result<T, Failure> {
    let error = match answer {
        Ok(answer) => return Ok(answer),
        Err(error) => error,
    };
    let unknown = error.problem_code() == Some(ProblemCode::GroupNotFound);
    let failure = Failure::from(error);
    match admin.groups().await {
        Ok(groups) if unknown && !groups.groups.is_empty() => {
            let names = groups
                .groups
                .iter()
                .take(NAMED_MAX)
                .map(|group| group.group_id.as_str());
            let more = if groups.groups.len() > NAMED_MAX {
                " and more: `pubsub group list`"
            } else {
                ""
            };
            Err(failure.hint(format!(
                "existing groups: {}{more}",
                crate::output::list(names)
            )))
        }
        _ => Err(failure),
    }
}

fn describe(group: &GroupStatus) -> String {
    let mut places = table(&[
        "topic",
        "partition",
        "committed",
        "next",
        "high watermark",
        "lag",
        "consumer",
        "",
    ]);
    for place in &group.partitions {
        places.add_row([
            place.topic.clone(),
            place.partition.to_string(),
            place.committed.to_string(),
            place.next_offset.to_string(),
            or_dash(place.high_watermark),
            lag_text(place.lag),
            or_dash(place.consumer_id.as_ref()),
            remarks(place),
        ]);
    }
    let mut members = table(&["consumer", "reads", "session expires in"]);
    for member in &group.members {
        let reads = member
            .assigned
            .iter()
            .map(|part| format!("{}/{}", part.topic, part.partition));
        members.add_row([
            member.consumer_id.clone(),
            crate::output::list(reads),
            amount::duration(member.expires_in_ms),
        ]);
    }
    let members = if group.members.is_empty() {
        "no members".to_owned()
    } else {
        members.to_string()
    };
    let work: String = group
        .work
        .iter()
        .map(set::shown)
        .chain(group.selectors.iter().map(set::shown_selector))
        .map(|text| format!("\n\n{text}"))
        .collect();
    let totals = totals(group);
    let notes = group.assignment.as_ref().map(notes).unwrap_or_default();
    format!(
        "group {}, epoch {}{notes}\n\n{members}\n\n{places}{totals}{work}",
        group.group_id, group.epoch
    )
}

fn lag_text(lag: Option<u64>) -> String {
    lag.map_or("unknown".to_owned(), |lag| lag.to_string())
}

/// Returns what is wrong with a group's progress in a partition.
fn remarks(place: &GroupPartition) -> String {
    let stuck = place.stuck.then(|| "has lag but no consumer".to_owned());
    let missed = place
        .missed
        .map(|count| format!("missed {count} deleted offset(s)"));
    Vec::from_iter(stuck.into_iter().chain(missed)).join("; ")
}

/// Returns a line with the total lag for each topic that has several partitions.
fn totals(group: &GroupStatus) -> String {
    let topics = group
        .partitions
        .chunk_by(|one, next| one.topic == next.topic)
        .filter(|all| all.len() > 1);
    let line = |all: &[GroupPartition]| {
        let lag: Option<u64> = all.iter().map(|partition| partition.lag).sum();
        format!("\ntotal lag in {}: {}", all[0].topic, lag_text(lag))
    };
    topics.map(line).collect()
}

/// Returns notes about how a group's partitions are assigned, for display. They state whether the
/// members compute the assignment themselves, whether the group uses Kafka's consumer protocol
/// (KIP-848), and whether it is rebalancing. Returns an empty string if none of these applies.
fn notes(assignment: &GroupAssignment) -> String {
    let GroupAssignment {
        protocol_type,
        assignor,
        ..
    } = assignment;
    let notes = [
        (
            assignment.client_side,
            format!(", client-side assignment ({protocol_type}/{assignor})"),
        ),
        (
            assignment.consumer_protocol,
            ", consumer protocol (KIP-848)".to_owned(),
        ),
        (assignment.rebalancing, ", rebalancing".to_owned()),
    ];
    notes
        .into_iter()
        .filter_map(|(applies, note)| applies.then_some(note))
        .collect()
}
