//! `pubsub group reset`: resets a group's committed offsets.

use super::{RETRY_DEADLINE, group_name, known};
use crate::confirm::{ConfirmArgs, Confirmation, described};
use crate::connection::Connection;
use crate::exit::Failure;
use crate::output::{OutputArgs, table};
use crate::signals::say;
use crate::subscribe::start::{Place, meant_as, place};
use clap::{ArgGroup, Args};
use pubsub_client::admin::Admin;
use pubsub_client::consumer::Start;
use pubsub_client::transport::CallError;
use pubsub_core::ids::GroupId;
use pubsub_core::wire::admin::{GroupReset, ResetGroupRequest, ResetPartition, ResetTo};
use pubsub_core::wire::client::CommitRequest;
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::preview::{Preview, Proposal};

/// Arguments of `pubsub group reset`.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("target").required(true).args(["to", "shift_by"]))]
pub(crate) struct ResetArgs {
    /// The group's name
    #[arg(value_parser = group_name)]
    group: GroupId,
    /// Where to resume: `earliest`, `latest`, an offset, PARTITION:OFFSET, a duration (10m means ten minutes ago), or a time
    /// (2026-05-01T09:00, local time unless it has a zone). With `created:` before it, a time refers to the producers' timestamps
    #[arg(long, value_name = "WHERE", value_parser = place, allow_negative_numbers = true)]
    to: Option<Place>,
    /// Skip N offsets of one partition, or replay them if N is negative. Needs --topic and --partition if there are several
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    shift_by: Option<i64>,
    /// Reset only this topic [default: every topic that the group has read]
    #[arg(long)]
    topic: Option<String>,
    /// Reset only this partition; can be repeated
    #[arg(long = "partition", value_name = "N", requires = "topic")]
    partitions: Vec<u32>,
    /// Create the group if it does not exist, so that its first consumer starts at these offsets
    #[arg(long, requires = "topic", conflicts_with_all = ["dry_run", "shift_by"])]
    create: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connection: Connection,
}

/// Resets a consumer group's committed offsets.
pub(super) async fn run(mut args: ResetArgs) -> Result<(), Failure> {
    let to = args.to.map(|to| to.start);
    if let Some(place) = args.to {
        for partition in &args.partitions {
            place.partition(Some(*partition)).map_err(Failure::usage)?;
        }
        if let Ok(Some(only)) = place.partition(None) {
            if args.topic.is_none() {
                return Err(Failure::usage("an offset with a partition needs --topic"));
            }
            args.partitions = vec![only];
        }
    }

    let mut request = ResetGroupRequest {
        topic: args.topic,
        partitions: (!args.partitions.is_empty()).then_some(args.partitions),
        to: ResetTo::Text(
            args.to
                .map_or(Start::Earliest.to_parameter(), Place::start_parameter),
        ),
        dry_run: false,
    };
    let admin = args.connection.client(RETRY_DEADLINE).await?.admin();
    if let Some(shift) = args.shift_by {
        request = shifted(&admin, &args.group, request, shift).await?;
    }

    let group = args.group.as_str();
    // A new group has nothing to lose.
    let is_new = args.create && create(&admin, &args.group, &request).await?;
    if is_new || args.confirm.skips_preview() {
        let reset = admin.reset_group(group, &request).await;
        args.output
            .print(&explained(&admin, to, reset).await?, shown);
        return Ok(());
    }

    let confirmation = Confirmation {
        admin: &admin,
        proposal: Proposal::Reset {
            group: group.to_owned(),
            offsets: request,
        },
        owner_uid: None,
        question: format!("reset group {group}"),
        name: group,
    };
    let preview = explained(&admin, to, confirmation.preview().await).await?;
    let reset = if args.confirm.dry_run {
        say(&described(&preview));
        planned(group, &preview)
    } else {
        confirmation.apply(&preview).await?
    };
    args.output.print(&reset, shown);
    Ok(())
}

/// Adds hints to the error of a reset to `to`.
async fn explained<T>(
    admin: &Admin,
    to: Option<Start>,
    result: Result<T, CallError>,
) -> Result<T, Failure> {
    let code = result.as_ref().err().and_then(CallError::problem_code);
    let hint = match (code, to) {
        (Some(ProblemCode::GroupNotFound), _) => {
            Some("to position a group before its first start, add --topic and --create".to_owned())
        }
        (Some(ProblemCode::OffsetOutOfRange), Some(Start::Offset(offset))) => meant_as(offset),
        _ => None,
    };
    let result = known(admin, result).await;
    result.map_err(|failure| hint.into_iter().fold(failure, Failure::hint))
}

/// Returns the offsets of a preview in the form of a reset's response.
fn planned(group: &str, preview: &Preview) -> GroupReset {
    let partitions = preview.topics.iter().flat_map(|effect| {
        effect.partitions.iter().map(|moved| ResetPartition {
            topic: effect.topic.clone(),
            partition: moved.partition,
            before: moved.from.cast_signed() - 1,
            committed: moved.to.cast_signed() - 1,
            next_offset: moved.to,
        })
    });
    GroupReset {
        group_id: group.to_owned(),
        dry_run: true,
        partitions: partitions.collect(),
    }
}

/// Creates a missing group by committing that it has processed nothing, which is where it would
/// start. Returns whether it was missing.
async fn create(
    admin: &Admin,
    group: &GroupId,
    reset: &ResetGroupRequest,
) -> Result<bool, Failure> {
    let probe = ResetGroupRequest {
        dry_run: true,
        ..reset.clone()
    };
    let error = admin.reset_group(group.as_str(), &probe).await.err();
    if error.and_then(|it| it.problem_code()) != Some(ProblemCode::GroupNotFound) {
        return Ok(false);
    }

    let commit = CommitRequest {
        topic: reset.topic.clone().unwrap_or_default(),
        partition: Some(reset.partitions.as_ref().map_or(0, |all| all[0])),
        offset: Some(-1),
        next_offset: None,
        group_id: Some(group.clone()),
        consumer_id: None,
        member_epoch: None,
        instance: None,
    };
    admin.set_position(&commit).await?;
    Ok(true)
}

/// Resolves a shift to an absolute offset, so that a retry cannot apply it twice. A request has one
/// offset, and a series of them could fail halfway, so a shift is limited to one partition.
async fn shifted(
    admin: &Admin,
    group: &GroupId,
    request: ResetGroupRequest,
    shift: i64,
) -> Result<ResetGroupRequest, Failure> {
    // This dry run returns the committed offset and the log start, and needs no further grant.
    let preview = async |topic| {
        let rewind = ResetGroupRequest {
            topic,
            partitions: request.partitions.clone(),
            to: ResetTo::Text(Start::Earliest.to_parameter()),
            dry_run: true,
        };
        let reset = known(admin, admin.reset_group(group.as_str(), &rewind).await).await?;
        match reset.partitions.as_slice() {
            [only] => Ok(only.clone()),
            _ => Err(Failure::usage(
                "--shift-by applies to one partition; specify --topic and one --partition",
            )),
        }
    };
    let mut rewound = preview(request.topic.clone()).await?;
    if request.topic.is_none() {
        // The topic may have more partitions, in which the group has not committed yet.
        rewound = preview(Some(rewound.topic)).await?;
    }

    // A group that has fallen behind retention resumes at the log start.
    let next = u64::try_from(rewound.before).map_or(0, |committed| committed + 1);
    let next = next.max(rewound.next_offset);
    Ok(ResetGroupRequest {
        topic: Some(rewound.topic),
        partitions: Some(vec![rewound.partition]),
        to: ResetTo::Offset(next.saturating_add_signed(shift)),
        dry_run: false,
    })
}

fn shown(reset: &GroupReset) -> String {
    if reset.partitions.is_empty() {
        return format!(
            "group {} has no committed offsets to reset; specify --topic",
            reset.group_id
        );
    }
    let mut places = table(&["topic", "partition", "committed before", "next"]);
    for place in &reset.partitions {
        places.add_row([
            place.topic.clone(),
            place.partition.to_string(),
            place.before.to_string(),
            place.next_offset.to_string(),
        ]);
    }
    let would = if reset.dry_run {
        "would resume"
    } else {
        "resumes"
    };
    format!("group {} {would} here:\n\n{places}", reset.group_id)
}
