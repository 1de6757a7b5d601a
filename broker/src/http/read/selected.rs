//! `GET /poll?topics=`: the parameters and the response of a poll of several topics.

use crate::http::read::json::write_value;
use crate::http::read::page::{RecordArray, write_gaps};
use crate::http::serve::App;
use crate::http::serve::leased::leased;
use crate::http::serve::query::Query;
use crate::service::context::Context;
use crate::service::error::ServiceResult;
use crate::service::read::fetch::rotation::Filled;
use crate::service::read::poll::{Poll, PollOptions};
use axum::response::Response;
use pubsub_core::ids::TopicId;
use pubsub_core::limits::GROUP_SESSION_MS;
use pubsub_core::peer::Start;
use pubsub_core::position::Position;
use pubsub_core::quota::Rate;
use pubsub_core::wire::client::Position as Progress;
use pubsub_core::wire::formats::Formats;
use pubsub_core::wire::selected::SelectedTopic;
use std::collections::BTreeMap;

/// The parameters that a poll of several topics refuses, each with the reason.
const SINGLE_TOPIC: [(&str, &str); 4] = [
    ("topic", "use either topic or topics"),
    (
        "partition",
        "a poll with topics reads all partitions: use topic to read one",
    ),
    (
        "from_offset",
        "offsets differ between topics: use from to start, and position to continue",
    ),
    (
        "member_epoch",
        "a poll with topics always renews the assignment: send member_epoch to /subscribe to \
         renew only the session",
    ),
];

/// Reads `from` and `position`, and refuses the parameters that need a single topic.
pub(super) fn start(query: &mut Query<'_>) -> (Start, Option<Position>) {
    for (name, msg) in SINGLE_TOPIC {
        if query.text(name).is_some() {
            query.fault("value_error", name, msg);
        }
    }

    let from = query.start("from");
    if let Start::Offset(_) = from {
        let msg = "offsets differ between topics: use earliest, latest or a time";
        query.fault("value_error", "from", msg);
    }

    let position = query.text("position").map(Position::parse);
    if let Some(None) = position {
        let msg = "send the position of the previous response unchanged";
        query.fault("value_error", "position", msg);
    }
    (from, position.flatten())
}

/// Runs the poll, and writes a `PolledTopics` directly from the stored bytes of the records.
pub(super) async fn poll(
    app: &App,
    cx: &Context,
    wanted: &PollOptions,
    requested: Formats,
) -> ServiceResult<Response> {
    let mut poll = Poll::new(app, cx, wanted);
    let Filled {
        pages,
        bytes_max,
        lease,
        ..
    } = poll.run().await?;
    let topics = poll.topics;
    let member_epochs = poll.assignment.member_epochs;
    let errors = poll.assignment.errors;
    let mut position = poll.position.unwrap_or_default();

    let mut described: BTreeMap<TopicId, (SelectedTopic, Formats)> = BTreeMap::new();
    for topic in &topics {
        let mut entry = SelectedTopic::new(topic.name.as_str(), topic.id);
        entry.member_epoch = member_epochs.get(&topic.id).copied().unwrap_or(0);
        entry.error = errors.get(&topic.id).map(|it| it.0.detail.to_string());
        described.insert(
            topic.id,
            (entry, requested.or(topic.entry.config.formats())),
        );
    }

    let mut out = b"{\"records\":[".to_vec();
    let mut records = RecordArray::new(&out, &wanted.filter, (wanted.records_max, bytes_max));
    for (cursor, page) in &pages {
        let Some((entry, formats)) = described.get_mut(&cursor.at.topic) else {
            continue;
        };
        let before = records.delivered;
        let next_offset = records.write(&mut out, page, *formats, Some(entry.topic.as_str()));
        if wanted.filter.is_empty() {
            app.quotas
                .charge(cx, &entry.topic, Rate::Read, records.delivered - before);
        }

        position.set(cursor.at.topic, page.partition, Some(next_offset));
        let end = Some(page.readable_end);
        let progress = Progress::new(page.partition, next_offset, cursor.committed, end);
        entry.partitions.push(progress);
    }

    let in_order = topics.iter().filter_map(|it| described.remove(&it.id));
    let mut in_order: Vec<SelectedTopic> = in_order.map(|(entry, _)| entry).collect();
    for entry in &mut in_order {
        entry.partitions.sort_by_key(|progress| progress.partition);
    }

    out.extend_from_slice(b"],\"topics\":");
    write_value(&mut out, &in_order);
    out.extend_from_slice(b",\"position\":");
    write_value(&mut out, position.to_string());
    out.extend_from_slice(b",\"member_epoch\":");
    write_value(&mut out, member_epochs.values().max().copied().unwrap_or(0));
    out.extend_from_slice(b",\"session_timeout_ms\":");
    write_value(&mut out, GROUP_SESSION_MS);
    if let Some(warning) = poll.warning {
        out.extend_from_slice(b",\"warnings\":");
        write_value(&mut out, [warning]);
    }
    write_gaps(&mut out, &poll.gaps);
    out.push(b'}');
    Ok(leased(lease, "application/json", out))
}
