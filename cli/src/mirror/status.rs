//! `pubsub mirror status`.

use super::cluster::Cluster;
use crate::connection::Connection;
use crate::exit::Failure;
use crate::output::{OutputArgs, list, or_dash, table};
use clap::Args;
use pubsub_core::ids::TopicName;
use pubsub_core::mirror::wire::{ListedTopic, Listing};
use pubsub_core::mirror::{CopyStatus, Mode};
use serde::Serialize;

/// How many of the other topics are named below the table.
const NAMES_MAX: usize = 20;

/// Precedes the names of topics that were promoted by force.
pub(super) const NOT_FROZEN: &str = "a forced promotion does not freeze the source, which accepts \
    writes whenever it runs. Keep clients away from it until these topics are deleted there";

/// Arguments of `pubsub mirror status`.
#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Serialize)]
struct Overview {
    /// The mirrors, and the frozen and promoted topics.
    #[serde(flatten)]
    listing: Listing,
    /// The brokers do not know which of these a worker has selected and refused.
    other_topics: Vec<TopicName>,
}

pub(super) async fn run(args: StatusArgs) -> Result<(), Failure> {
    let cluster = Cluster::connect(&args.connection).await?;
    let mut listing = cluster.list(true).await?;

    let others = listing.topics.iter().filter(|topic| is_other(topic));
    let other_topics = others.map(|topic| topic.name.clone()).collect();
    listing.topics.retain(|topic| !is_other(topic));

    let overview = Overview {
        listing,
        other_topics,
    };
    args.output.print(&overview, shown);
    Ok(())
}

fn is_other(topic: &ListedTopic) -> bool {
    topic.mirror.mode == Mode::Writable && topic.mirror.source.is_none()
}

fn shown(overview: &Overview) -> String {
    let mirrors = mirror_table(&overview.listing);
    let others = &overview.other_topics;
    if others.is_empty() {
        return mirrors;
    }

    let names = list(others.iter().take(NAMES_MAX));
    let rest = match others.len().saturating_sub(NAMES_MAX) {
        0 => String::new(),
        count => format!(" and {count} more (-o json lists all)"),
    };
    format!(
        "{mirrors}\n\nThese topics are not mirrors, so nothing is copied to them: {names}{rest}\n\
         If one should be a mirror, the output of `pubsub mirror run` says why it is not."
    )
}

fn mirror_table(listing: &Listing) -> String {
    if listing.topics.is_empty() {
        return "this cluster has no mirrors, and no frozen or promoted topics".to_owned();
    }

    let mut rows = table(&[
        "topic", "mode", "snapshot", "contact", "lag", "expired", "problem",
    ]);
    for topic in &listing.topics {
        let copy = topic.mirror.copy.as_ref();
        let mode = match topic.mirror.mode {
            Mode::Writable => "writable (promoted)",
            mode @ (Mode::Freezing | Mode::Frozen | Mode::Mirror) => mode.as_str(),
        };
        rows.add_row([
            topic.name.to_string(),
            mode.to_owned(),
            or_dash(copy.map(last_snapshot)),
            or_dash(copy.map(|copy| ago(copy.contact_age_ms))),
            or_dash(copy.and_then(CopyStatus::known_lag)),
            or_dash(copy.map(|copy| copy.expired_records)),
            or_dash(copy.and_then(|copy| copy.problem.as_ref())),
        ]);
    }

    let forced = listing.topics.iter().filter(|topic| was_forced(topic));
    let forced: Vec<_> = forced.map(|topic| &topic.name).collect();
    if forced.is_empty() {
        return rows.to_string();
    }
    format!("{rows}\n\nNote that {NOT_FROZEN}: {}", list(forced))
}

/// A planned promotion records the frozen source, or the ends that it copied from Kafka.
fn was_forced(topic: &ListedTopic) -> bool {
    topic.mirror.mode == Mode::Writable
        && topic.mirror.predecessor.is_none()
        && topic.copied_ends.is_empty()
}

pub(super) fn last_snapshot(copy: &CopyStatus) -> String {
    if copy.has_snapshot {
        ago(copy.snapshot_age_ms)
    } else {
        "never".to_owned()
    }
}

pub(super) fn ago(ms: u64) -> String {
    format!("{} s ago", ms / 1_000)
}
