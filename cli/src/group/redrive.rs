//! `pubsub group dead-letters`, `pubsub group redrive` and `pubsub group discard`.

use super::{RETRY_DEADLINE, group_name, known};
use crate::connection::Connection;
use crate::exit::Failure;
use crate::formats::FormatArgs;
use crate::output::{OutputArgs, escaped, shortened, table};
use crate::subscribe::start::shown;
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use pubsub_client::admin::Admin;
use pubsub_client::redrive::DeadLetterQuery;
use pubsub_core::ids::GroupId;
use pubsub_core::limits::POLL_RECORDS_MAX;
use pubsub_core::wire::redrive::{
    DeadLetter, DeadLetterId, DeadLetterPage, Discarded, Redriven, SkippedDeadLetter,
};

/// Maximum number of characters of a key or value that the table shows.
const CELL_CHARS_MAX: usize = 40;

pub(super) const LIST_EXAMPLES: &str = "Examples:\n  pubsub group dead-letters mailers --topic mails\n  \
    pubsub group dead-letters mailers --topic mails --include-redriven --limit 5000 -o json";
pub(super) const REDRIVE_EXAMPLES: &str = "Examples:\n  pubsub group redrive mailers --topic mails\n  \
    pubsub group redrive mailers --topic mails --id 0:17 --id 2:4\n\n\
    Each dead letter is returned once, so the command can be repeated safely. It exits with 1 if it skipped any.";
pub(super) const DISCARD_EXAMPLES: &str = "Example:\n  pubsub group discard mailers --topic mails --id 0:17 --id 2:4\n\n\
    The records stay in the dead-letter topic, and a redrive with --id still returns them. The command exits with 1 \
    if it could not discard all.";

/// Arguments of `pubsub group dead-letters`.
#[derive(Debug, Args)]
pub(crate) struct DeadLettersArgs {
    /// Name of the group
    #[arg(value_parser = group_name)]
    group: GroupId,
    /// The queue's topic, not its dead-letter topic
    #[arg(long)]
    topic: String,
    /// Also list the dead letters that have been redriven, discarded or processed
    #[arg(long)]
    include_redriven: bool,
    /// List only the dead letters whose reason contains this text
    #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    reason: Option<String>,
    /// List at most this many
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
    /// Continue a listing that reached its limit
    #[arg(long, value_name = "CURSOR")]
    after: Option<String>,
    #[command(flatten)]
    formats: FormatArgs,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connection: Connection,
}

/// Arguments of `pubsub group redrive`.
#[derive(Debug, Args)]
pub(crate) struct RedriveArgs {
    /// Name of the group
    #[arg(value_parser = group_name)]
    group: GroupId,
    /// The queue's topic, not its dead-letter topic
    #[arg(long)]
    topic: String,
    /// Redrive only this dead letter, as `pubsub group dead-letters` lists it; can be repeated [default: all]
    #[arg(long = "id", value_name = "PARTITION:OFFSET", value_parser = id)]
    ids: Vec<DeadLetterId>,
    /// Redrive only the pending dead letters whose reason contains this text
    #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new(), conflicts_with = "ids")]
    reason: Option<String>,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connection: Connection,
}

/// Arguments of `pubsub group discard`.
#[derive(Debug, Args)]
pub(crate) struct DiscardArgs {
    /// Name of the group
    #[arg(value_parser = group_name)]
    group: GroupId,
    /// The queue's topic, not its dead-letter topic
    #[arg(long)]
    topic: String,
    /// The dead letter, as `pubsub group dead-letters` lists it; can be repeated
    #[arg(long = "id", value_name = "PARTITION:OFFSET", value_parser = id, required_unless_present = "reason")]
    ids: Vec<DeadLetterId>,
    /// Discard the pending dead letters whose reason contains this text
    #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new(), conflicts_with = "ids")]
    reason: Option<String>,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connection: Connection,
}

fn id(text: &str) -> Result<DeadLetterId, String> {
    let parsed = text
        .split_once(':')
        .and_then(|(partition, offset)| Some((partition.parse().ok()?, offset.parse().ok()?)));
    let (partition, offset) =
        parsed.ok_or("use a partition and an offset of the dead-letter topic, such as 0:17")?;
    Ok(DeadLetterId::new(partition, offset))
}

pub(super) async fn list(args: DeadLettersArgs) -> Result<(), Failure> {
    let client = args.connection.client(RETRY_DEADLINE).await?;
    let admin = client.with_formats(args.formats.formats()).admin();
    let mut query = DeadLetterQuery::default();
    let mut letters = Vec::new();
    query.include_redriven = args.include_redriven;
    query.reason = args.reason;
    query.after = args.after;
    let mut left = args.limit;
    loop {
        query.limit = Some(left.min(POLL_RECORDS_MAX));
        let mut page = known(
            &admin,
            admin
                .dead_letters(args.group.as_str(), &args.topic, &query)
                .await,
        )
        .await?;
        left = left.saturating_sub(u32::try_from(page.dead_letters.len()).unwrap_or(u32::MAX));
        letters.append(&mut page.dead_letters);
        if left == 0 || page.next.is_none() {
            page.dead_letters = letters;
            args.output
                .print(&page, |page| listing(page, query.reason.is_some()));
            return Ok(());
        }
        query.after = page.next;
    }
}

fn listing(page: &DeadLetterPage, is_filtered: bool) -> String {
    if page.dead_letters.is_empty() {
        let kind = if is_filtered {
            "with that reason"
        } else {
            "to redrive"
        };
        return format!(
            "group {} has no dead letters of topic {} {kind}",
            page.group, page.topic
        );
    }
    let mut rows = table(&[
        "id",
        "dead-lettered",
        "attempts",
        "redriven",
        "key",
        "value",
        "reason",
    ]);
    for letter in &page.dead_letters {
        rows.add_row([
            format!("{}:{}", letter.partition, letter.offset),
            shown(letter.ts_ms),
            letter.attempts.to_string(),
            redriven_cell(letter).to_owned(),
            shortened(letter.key.as_deref().unwrap_or("-"), CELL_CHARS_MAX),
            shortened(letter.value.get(), CELL_CHARS_MAX),
            escaped(&letter.reason).into_owned(),
        ]);
    }
    let more = page
        .next
        .as_ref()
        .map(|next| format!("\n\nthere may be more: raise --limit, or add --after {next}"));
    format!(
        "dead letters in topic {}:\n\n{rows}{}",
        page.dead_letter_topic,
        more.unwrap_or_default()
    )
}

fn redriven_cell(letter: &DeadLetter) -> &'static str {
    match (letter.redriven, letter.discarded, letter.processed) {
        (true, ..) => "yes",
        (_, true, _) => "no, discarded",
        (.., true) => "no, processed",
        _ => "no",
    }
}

/// Returns all pending dead letters whose reason contains `text`.
async fn with_reason(
    admin: &Admin,
    group: &str,
    topic: &str,
    text: String,
) -> Result<Vec<DeadLetterId>, Failure> {
    let mut query = DeadLetterQuery::default();
    query.reason = Some(text);
    query.limit = Some(POLL_RECORDS_MAX);

    let mut ids = Vec::new();
    loop {
        let page = known(admin, admin.dead_letters(group, topic, &query).await).await?;
        ids.extend(page.dead_letters.iter().map(DeadLetter::id));
        query.after = page.next;
        if query.after.is_none() {
            return Ok(ids);
        }
    }
}

pub(super) async fn run(args: RedriveArgs) -> Result<(), Failure> {
    let admin = args.connection.client(RETRY_DEADLINE).await?.admin();
    let group = args.group.as_str();
    let result = if let Some(text) = args.reason {
        let ids = with_reason(&admin, group, &args.topic, text).await?;
        admin.redrive_selected(group, &args.topic, &ids).await
    } else if args.ids.is_empty() {
        admin.redrive(group, &args.topic).await
    } else {
        admin.redrive_selected(group, &args.topic, &args.ids).await
    };
    let total = known(&admin, result).await.map_err(|failure| {
        failure.hint(
            "the command can be repeated safely: jobs that it has returned are not returned again",
        )
    })?;
    args.output.print(&total, report);
    match total.skipped.len() {
        0 => Ok(()),
        count => Err(Failure::local(format!(
            "{count} of the dead letters could not be redriven"
        ))),
    }
}

fn report(total: &Redriven) -> String {
    let Redriven {
        group,
        topic,
        redriven,
        already_redriven,
        discarded,
        processed,
        skipped,
        ..
    } = total;
    let mut counts = format!(
        "group {group}, topic {topic}: {redriven} redriven, {already_redriven} already redriven, {} skipped",
        skipped.len()
    );
    if discarded + processed > 0 {
        counts += &format!(
            "\nleft out, unless selected with --id: {discarded} discarded, {processed} processed in the dead-letter topic"
        );
    }
    with_skipped(counts, skipped)
}

pub(super) async fn discard(args: DiscardArgs) -> Result<(), Failure> {
    let admin = args.connection.client(RETRY_DEADLINE).await?.admin();
    let group = args.group.as_str();
    let ids = match args.reason {
        Some(text) => with_reason(&admin, group, &args.topic, text).await?,
        None => args.ids,
    };
    let result = admin.discard_dead_letters(group, &args.topic, &ids).await;
    let total = known(&admin, result).await?;

    args.output.print(&total, discard_report);
    match total.already_redriven + total.skipped.len() as u64 {
        0 => Ok(()),
        count => Err(Failure::local(format!(
            "{count} of the dead letters could not be discarded"
        ))),
    }
}

fn discard_report(total: &Discarded) -> String {
    let Discarded {
        group,
        topic,
        discarded,
        already_discarded,
        already_redriven,
        skipped,
        ..
    } = total;
    let counts = format!(
        "group {group}, topic {topic}: {discarded} discarded, {already_discarded} already discarded, \
         {already_redriven} already redriven, {} skipped",
        skipped.len()
    );
    with_skipped(counts, skipped)
}

fn with_skipped(counts: String, skipped: &[SkippedDeadLetter]) -> String {
    if skipped.is_empty() {
        return counts;
    }
    let mut rows = table(&["id", "skipped because"]);
    for one in skipped {
        rows.add_row([
            format!("{}:{}", one.partition, one.offset),
            one.reason.clone(),
        ]);
    }
    format!("{counts}\n\n{rows}")
}
