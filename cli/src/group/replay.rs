//! `pubsub group replay`: runs a work queue's finished jobs again.

use super::{RETRY_DEADLINE, group_name, set};
use crate::confirm::{ConfirmArgs, Confirmation};
use crate::connection::Connection;
use crate::exit::Failure;
use crate::output::OutputArgs;
use crate::subscribe::start::{Place, place};
use clap::Args;
use pubsub_core::ids::{GroupId, TopicName};
use pubsub_core::wire::preview::{Proposal, Replayed};

pub(super) const EXAMPLES: &str = "\
Examples:
  pubsub group replay mailers --topic orders --from 2h --dry-run
  pubsub group replay mailers --topic orders --from 2026-05-01T09:00 --to 2026-05-01T09:40

Workers can keep running. Unfinished jobs stay as they are, and cancelled jobs stay cancelled. A replayed job
has the header `replay-id`, which is the same in all of its attempts. PARTITION:OFFSET replays only that
partition. Write offset:2:30 if it looks like a time.";

/// Arguments of `pubsub group replay`.
#[derive(Debug, Args)]
pub(crate) struct ReplayArgs {
    /// The group's name
    #[arg(value_parser = group_name)]
    group: GroupId,
    /// The queue's topic
    #[arg(long, value_parser = set::topic_name)]
    topic: TopicName,
    /// The first job: `earliest`, PARTITION:OFFSET, a duration (10m means ten minutes ago), or a time (2026-05-01T09:00, local time
    /// unless it has a zone). With `created:` before it, a time refers to the producers' timestamps
    #[arg(long, value_name = "WHERE", value_parser = place)]
    from: Place,
    /// Stop before this job [default: latest]
    #[arg(long, value_name = "WHERE", value_parser = place)]
    to: Option<Place>,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connection: Connection,
}

pub(super) async fn run(args: ReplayArgs) -> Result<(), Failure> {
    let group = args.group.as_str();
    let confirmation = Confirmation {
        admin: &args.connection.client(RETRY_DEADLINE).await?.admin(),
        proposal: Proposal::Replay {
            group: group.to_owned(),
            topic: args.topic.to_string(),
            from: args.from.to_parameter(),
            to: args.to.map(Place::to_parameter),
        },
        owner_uid: None,
        question: format!("replay these jobs in group {group}"),
        name: group,
    };
    if let Some(replayed) = confirmation.run(args.confirm, &args.output).await? {
        args.output.print(&replayed, |it: &Replayed| {
            format!(
                "{} job(s) run again, with replay-id {}",
                it.jobs, it.replay_id
            )
        });
    }
    Ok(())
}
