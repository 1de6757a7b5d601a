//! `pubsub group delete`: deletes a group with its progress.

use super::{RETRY_DEADLINE, group_name, known};
use crate::confirm::{ConfirmArgs, Confirmation, described};
use crate::connection::Connection;
use crate::exit::Failure;
use crate::output::OutputArgs;
use clap::Args;
use pubsub_core::ids::GroupId;
use pubsub_core::wire::preview::Proposal;

/// Arguments of `pubsub group delete`.
#[derive(Debug, Args)]
pub(crate) struct DeleteArgs {
    /// Name of the group
    #[arg(value_parser = group_name)]
    group: GroupId,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connection: Connection,
}

pub(super) async fn run(args: DeleteArgs) -> Result<(), Failure> {
    let admin = &args.connection.client(RETRY_DEADLINE).await?.admin();
    let group = args.group.as_str();
    let deleted = if args.confirm.skips_preview() {
        known(admin, admin.delete_group(group).await).await?
    } else {
        let confirmation = Confirmation {
            admin,
            proposal: Proposal::DeleteGroup {
                group: group.to_owned(),
            },
            owner_uid: None,
            question: format!("delete group {group}"),
            name: group,
        };
        let preview = known(admin, confirmation.preview().await).await?;
        if args.confirm.dry_run {
            args.output.print(&preview, described);
            return Ok(());
        }
        confirmation.apply(&preview).await?
    };
    args.output
        .print(&deleted, |it| format!("deleted group {}", it.group_id));
    Ok(())
}
