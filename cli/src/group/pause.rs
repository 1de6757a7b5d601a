//! `pubsub group pause` and `pubsub group resume`.

use super::set::{topics, warn};
use super::{RETRY_DEADLINE, group_name, known};
use crate::connection::Connection;
use crate::exit::Failure;
use crate::output::{OutputArgs, list};
use clap::Args;
use pubsub_client::admin::Admin;
use pubsub_core::ids::GroupId;
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::work::WorkSettings;

/// Arguments of both commands.
#[derive(Debug, Args)]
pub(crate) struct PauseArgs {
    /// Name of the group
    #[arg(value_parser = group_name)]
    group: GroupId,
    /// The queue's topic, or names and patterns such as 'orders.*'; required unless the group has exactly one work queue
    #[arg(long, value_parser = topics)]
    topic: Option<String>,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connection: Connection,
}

/// Pauses or resumes a group in one topic.
pub(super) async fn run(args: PauseArgs, paused: bool) -> Result<(), Failure> {
    let admin = args.connection.client(RETRY_DEADLINE).await?.admin();
    let group = args.group.as_str();
    let topic = match &args.topic {
        Some(topic) => topic.clone(),
        None => only_queue(&admin, group).await?,
    };

    let mut request = WorkSettings::new(topic);
    request.paused = Some(paused);
    let work = admin.configure_group(group, &request).await?;

    args.output.print(&work, |work| match paused {
        true => {
            format!(
                "paused group {group} in topic {}; {} job(s) are still in flight",
                work.topic, work.out
            )
        }
        false => format!("resumed group {group} in topic {}", work.topic),
    });
    warn(&args.group, &work);
    Ok(())
}

/// Returns the topic of the group's only work queue. Fails if the group has no work queue, or more
/// than one.
async fn only_queue(admin: &Admin, group: &str) -> Result<String, Failure> {
    let status = match admin.group_status(group).await {
        Err(error) if error.problem_code() == Some(ProblemCode::Forbidden) => {
            return Err(
                Failure::from(error).hint("add --topic, so that the group need not be read")
            );
        }
        status => known(admin, status).await?,
    };
    match &status.work[..] {
        [only] => Ok(only.topic.clone()),
        [] => Err(Failure::usage(format!(
            "group {group} has no work queue, and only work queues can be paused"
        ))
        .hint("to pause a consumer group, stop its consumers")),
        all => Err(
            Failure::usage(format!("group {group} has several work queues")).hint(format!(
                "add --topic with one of: {}",
                list(all.iter().map(|work| &work.topic))
            )),
        ),
    }
}
