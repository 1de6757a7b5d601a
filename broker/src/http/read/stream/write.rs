//! Formats server-sent events.

use crate::http::read::json::{Layout, write_record, write_value};
use crate::service::error::ServiceError;
use crate::service::read::fetch::Cursor;
use crate::service::read::page::Page;
use crate::service::read::stream::format::Format;
use crate::service::read::stream::lanes::{Lane, Lanes};
use pubsub_core::filter::Filter;
use pubsub_core::group::stream::Rebalanced;
use pubsub_core::ids::{Offset, TopicId};
use pubsub_core::record::FRAME_BYTES;
use pubsub_core::tail::Entry;
use pubsub_core::wire::client::{Position, StreamPartition, StreamRebalance, StreamStanding};
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::formats::Formats;
use serde::Serialize;
use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::Arc;

/// The minimum time that a client waits before it reconnects, in milliseconds.
const RETRY_MS: usize = 500;
/// The maximum random addition to that time, in milliseconds.
const JITTER_MS_MAX: usize = 5_000;
/// The reconnect delay for a client that was displaced by another client with the same consumer
/// name, in milliseconds. It is longer than usual, because the two clients would otherwise keep
/// displacing each other in quick succession.
const RETRY_FENCED_MS: usize = 5_000;

/// Chooses a stream's reconnect delay, in milliseconds. The more streams a broker has, the longer
/// the time over which they return after it has failed.
pub(super) fn retry_ms(open_streams: usize) -> usize {
    RETRY_MS + rand::random_range(0..=JITTER_MS_MAX.min(open_streams / 4))
}

/// Writes the `id` line with the stream's current position.
fn write_id(out: &mut Vec<u8>, lanes: &mut Lanes) {
    let mut id = String::with_capacity(64);
    lanes.write_id(&mut id);
    lanes.ids.prepare(&mut id);

    // An empty id resets the client's last event id. That is right only for a stream of a selector,
    // whose position has then outgrown the id.
    if !id.is_empty() || lanes.has_selector() {
        out.extend_from_slice(b"id: ");
        out.extend_from_slice(id.as_bytes());
        out.push(b'\n');
    }
}

/// Encodes one event of type `kind` for each item of `data`. The first has the stream's id. If there
/// is no item, a message with only the id keeps the connection alive.
fn events(kind: &str, lanes: &mut Lanes, data: Vec<impl Serialize>) -> Vec<u8> {
    let mut out = Vec::with_capacity(256);
    for (index, data) in data.into_iter().enumerate() {
        out.extend_from_slice(format!("event: {kind}\n").as_bytes());
        if index == 0 {
            write_id(&mut out, lanes);
        }
        write_data(&mut out, data);
    }

    if out.is_empty() {
        write_id(&mut out, lanes);
        out.push(b'\n');
    }
    out
}

/// Returns the first message, which sets the client's last event id and
/// reconnect delay. If the connection breaks before the first record, the client can resume from
/// this id without missing any records.
pub(super) fn place_mark(lanes: &mut Lanes, retry_ms: usize) -> Vec<u8> {
    let mut out = format!("retry: {retry_ms}\n").into_bytes();
    if lanes.ids.format != Format::Full {
        // The handlers of an `EventSource` see only messages that have data.
        out.extend_from_slice(b"event: start\ndata: {}\n");
    }
    write_id(&mut out, lanes);
    out.push(b'\n');
    out
}

/// Writes a `gap` event for each gap that has not been announced. They have no id, so that a client
/// which disconnects among them gets all of them again.
pub(super) fn gaps(lanes: &mut Lanes) -> Vec<u8> {
    let mut out = Vec::new();
    for gap in std::mem::take(&mut lanes.gaps) {
        out.extend_from_slice(b"event: gap\n");
        write_data(&mut out, gap);
    }

    if !out.is_empty() {
        // A stream that is about to return to its committed offsets has no id.
        let without_id = out.len();
        write_id(&mut out, lanes);
        if out.len() > without_id {
            out.push(b'\n');
        }
    }
    out
}

/// Asks the client to reconnect, because this broker is stopping.
pub(super) fn come_back(retry_ms: usize) -> Vec<u8> {
    format!("retry: {retry_ms}\n\n").into_bytes()
}

/// Writes an `error` event with the reason why the stream ends, and the reconnect delay.
pub(super) fn failed(error: &ServiceError, retry_ms: usize) -> Vec<u8> {
    let problem = serde_json::to_string(&error.0).expect("a problem has only string keys");
    let retry = if error.code() == ProblemCode::MemberFenced {
        RETRY_FENCED_MS
    } else {
        retry_ms
    };
    format!("retry: {retry}\nevent: error\ndata: {problem}\n\n").into_bytes()
}

/// Writes a `rebalance` event for each changed lane, with the partitions that a member reads.
pub(super) fn rebalance(lanes: &mut Lanes, changes: Vec<(usize, Rebalanced)>) -> Vec<u8> {
    let data = changes.into_iter().map(|(lane, change)| {
        let Lane { topic, stream, .. } = &lanes[lane];
        let partitions = stream.cursors().into_iter();
        StreamRebalance {
            topic: topic.name.to_string(),
            member_epoch: stream.member_epoch().unwrap_or_default(),
            partitions: partitions
                .map(|(partition, next_offset, committed)| StreamPartition {
                    partition,
                    next_offset,
                    committed,
                })
                .collect(),
            gained: change.gained,
            lost: change.lost,
        }
    });
    let data = data.collect::<Vec<_>>();
    events("rebalance", lanes, data)
}

/// The data of a `control` event.
#[derive(Serialize)]
struct Control<T> {
    #[serde(flatten)]
    progress: T,
    #[serde(skip_serializing_if = "Option::is_none")]
    held_back: Option<NonZeroU64>,
}

/// Writes a `control` event for each lane, with the client's offsets and lag, and then any warnings.
pub(super) fn control(lanes: &mut Lanes) -> Vec<u8> {
    let standings = Vec::from_iter(lanes.iter().map(|lane| Control {
        progress: standing(lane),
        held_back: NonZeroU64::new(lane.held_back),
    }));
    let mut out = match lanes.ids.format {
        Format::Full => events("control", lanes, standings),
        Format::Compact | Format::Minimal => short_control(lanes, &standings),
    };
    for message in lanes.warnings() {
        out.extend_from_slice(b"event: warning\ndata: {\"message\":");
        write_value(&mut out, message);
        out.extend_from_slice(b"}\n\n");
    }
    out
}

/// Writes one `control` event with the totals of all lanes.
fn short_control(lanes: &mut Lanes, standings: &[Control<StreamStanding>]) -> Vec<u8> {
    let mut out = b"event: control\n".to_vec();
    let mut id = String::new();
    lanes.write_id(&mut id);
    if lanes.ids.is_due_with_control(&id) {
        write_id(&mut out, lanes);
    }

    let lag: Option<u64> = standings.iter().map(|it| it.progress.lag).sum();
    let totals = Control {
        progress: serde_json::json!({"lag": lag}),
        held_back: NonZeroU64::new(lanes.iter().map(|lane| lane.held_back).sum()),
    };
    write_data(&mut out, totals);
    out
}

/// Writes an event's `data` line, and ends the event.
fn write_data(out: &mut Vec<u8>, data: impl Serialize) {
    out.extend_from_slice(b"data: ");
    write_value(out, data);
    out.extend_from_slice(b"\n\n");
}

fn standing(lane: &Lane) -> StreamStanding {
    let position = |(partition, next_offset, committed)| {
        let high_watermark = lane.high_watermarks.get(&partition).copied();
        Position::new(partition, next_offset, committed, high_watermark)
    };

    let partitions: Vec<Position> = lane.stream.cursors().into_iter().map(position).collect();
    // A partition whose start could not be looked up is unavailable too.
    let is_placed = lane.stream.unplaced().is_empty();
    let lag: Option<u64> = partitions.iter().map(|position| position.lag).sum();
    StreamStanding {
        topic: lane.topic.name.to_string(),
        member_epoch: lane.stream.member_epoch().unwrap_or_default(),
        lag: lag.filter(|_| is_placed),
        partitions,
    }
}

/// Writes a `record` event, and advances the stream past the record. `write_object` appends the
/// record's JSON object.
fn record(
    out: &mut Vec<u8>,
    lanes: &mut Lanes,
    (lane, partition, offset): (usize, u32, Offset),
    write_object: impl FnOnce(&mut Vec<u8>),
) {
    lanes[lane].stream.sent(partition, offset);
    out.extend_from_slice(b"event: record\n");
    if lanes.ids.is_due_with_record() {
        write_id(out, lanes);
    }
    out.extend_from_slice(b"data: ");
    write_object(out);

    if lanes.names_topics {
        // Reopen the object, to add the topic.
        out.pop();
        out.extend_from_slice(b",\"topic\":");
        write_value(out, lanes[lane].topic.name.as_str());
        out.extend_from_slice(b",\"topic_id\":");
        write_value(out, lanes[lane].topic.id);
        out.push(b'}');
    }
    out.extend_from_slice(b"\n\n");
}

/// Writes records from a shared tail as events.
pub(super) fn shared(lanes: &mut Lanes, lane: usize, entries: &[Arc<Entry>]) -> Vec<u8> {
    let bytes = entries.iter().map(|entry| entry.encoded.len() + 96).sum();
    let mut out = Vec::with_capacity(bytes);

    for entry in entries {
        let at = (lane, entry.partition, entry.offset);
        record(&mut out, lanes, at, |out| {
            out.extend_from_slice(&entry.encoded);
        });
    }
    out
}

/// Writes the matching records of `pages` as events, and advances the stream. Writes at most
/// `records_max` records and about `bytes_max` bytes, but at least one record if there is one.
/// Returns the events, and the bytes of the records that were sent or passed over in each lane.
pub(super) fn records(
    lanes: &mut Lanes,
    pages: &[(Cursor, Page)],
    filter: &Filter,
    formats_of: impl Fn(TopicId) -> Formats,
    (records_max, bytes_max): (u32, usize),
) -> (Vec<u8>, BTreeMap<usize, usize>) {
    let mut out = vec![];
    let mut count = 0;
    let mut scanned = BTreeMap::new();

    for (cursor, page) in pages {
        let Some(lane) = lanes.index_of(cursor.at.topic) else {
            continue;
        };
        let partition = page.partition;
        let formats = formats_of(cursor.at.topic);
        lanes[lane].stream.skipped_to(partition, page.from);
        lanes[lane].stream.readable(partition, page.readable_end);

        for next in page.records() {
            let size = next.key.map_or(0, <[u8]>::len) + next.headers.len() + next.value.len();
            if !filter.matches(next.key, next.headers) {
                lanes[lane].stream.skipped_to(partition, next.offset + 1);
            } else if count >= records_max || (count > 0 && out.len() + size > bytes_max) {
                return (out, scanned);
            } else {
                record(&mut out, lanes, (lane, partition, next.offset), |out| {
                    write_record(out, partition, &next, formats, Layout::Line);
                });
                count += 1;
            }
            *scanned.entry(lane).or_default() += FRAME_BYTES + size;
        }
    }
    (out, scanned)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::service::topics::Topic;
    use pubsub_core::control::image::{StoredConfig, TopicEntry};
    use pubsub_core::group::stream::{Commits, Readable, Stream};
    use pubsub_core::ids::{BrokerId, LeaderEpoch, TopicName};
    use pubsub_core::record::{BatchBuilder, ValueKind};
    use uuid::Uuid;

    const ID: TopicId = TopicId(Uuid::from_u128(0xabc));

    fn auto(_: TopicId) -> Formats {
        Formats::default()
    }

    fn lanes(partitions: u32) -> Lanes {
        let mut stream = Stream::new(ID, 1, Commits::Auto, BTreeMap::new());
        let at = |partition| Readable {
            partition,
            committed: 9,
            by_other: false,
            is_set: true,
        };
        stream.joined(3, &(0..partitions).map(at).collect::<Vec<_>>());

        let name = TopicName::try_from("t").unwrap();
        let entry = Arc::new(TopicEntry {
            name: name.clone(),
            config: StoredConfig::with_copies(1, 1),
            partitions: Vec::new(),
            grown: false,
            created: None,
            tombstones_expired_ms: None,
            key_space: None,
            has_redrives: false,
            mirroring: Default::default(),
        });
        Lane::new(
            Topic {
                name,
                id: ID,
                entry,
            },
            stream,
        )
        .into()
    }

    fn page(partition: u32, count: u32, high_watermark: Offset) -> (Cursor, Page) {
        let mut builder = BatchBuilder::new();
        for number in 0..count {
            builder.push(
                None,
                b"",
                ValueKind::Json,
                format!("\n{number}\r").as_bytes(),
            );
        }
        let batches = vec![builder.build(8, LeaderEpoch(3), 5).unwrap()];
        let leader_epoch = LeaderEpoch(3);
        let replica = BrokerId(1);
        let page = Page {
            partition,
            from: 10,
            batches,
            log_start: 0,
            readable_end: high_watermark,
            last_stable: 98,
            high_watermark: 98,
            aborted: vec![],
            omitted_bytes: None,
            log_end: 99,
            leader_epoch,
            replica,
        };
        let at = pubsub_core::ids::TopicPartition {
            topic: ID,
            partition,
        };
        (
            Cursor {
                committed: 9,
                ..Cursor::new(at, 10)
            },
            page,
        )
    }

    #[test]
    fn every_record_has_the_id_to_go_on_behind_it_and_is_one_line() {
        let mut lanes = lanes(2);
        let all = Filter::default();
        let (out, _) = records(&mut lanes, &[page(1, 9, 12)], &all, auto, (10, 1_000));
        let text = String::from_utf8(out).unwrap();
        let ids: Vec<_> = text
            .lines()
            .filter_map(|line| line.strip_prefix("id: "))
            .collect();
        assert_eq!(ids, ["pSC@abc.1", "pSE@abc.1"]);
        assert_eq!(text.lines().count(), 8, "{text:?}");
        assert_eq!(lanes[0].stream.cursors(), [(0, 10, 9), (1, 12, 9)]);
    }

    #[test]
    fn a_piece_is_bounded_and_the_rest_comes_with_the_next_one() {
        let mut lanes = lanes(2);
        let all = Filter::default();
        let pages = [page(0, 9, 99), page(1, 9, 99)];

        let (_, delivered) = records(&mut lanes, &pages, &all, auto, (3, 1_000_000));
        assert_eq!(delivered[&0], 3 * (FRAME_BYTES + 3));
        assert_eq!(lanes[0].stream.cursors(), [(0, 13, 9), (1, 10, 9)]);

        records(&mut lanes, &pages[1..], &all, auto, (100, 1));
        assert_eq!(lanes[0].stream.cursors()[1].1, 11, "one record always fits");
    }

    #[test]
    fn records_that_do_not_match_advance_the_stream_and_count_as_read() {
        let mut lanes = lanes(1);
        let mut filter = Filter::default();
        filter.keys.insert("other".to_owned());

        let (out, scanned) = records(&mut lanes, &[page(0, 9, 99)], &filter, auto, (1, 1));
        assert!(out.is_empty());
        assert_eq!(scanned[&0], 7 * (FRAME_BYTES + 3));
        assert_eq!(lanes[0].stream.next_offset(0), Some(17));
    }

    #[test]
    fn a_standing_adds_the_lag_of_all_partitions() {
        let mut lanes = lanes(2);
        lanes[0].high_watermarks = BTreeMap::from([(0, 14), (1, 10)]);
        let text = String::from_utf8(control(&mut lanes)).unwrap();
        let data = text
            .lines()
            .find_map(|line| line.strip_prefix("data: "))
            .unwrap();
        let standing: StreamStanding = serde_json::from_str(data).unwrap();
        assert_eq!(
            (standing.lag, standing.partitions[0].high_watermark),
            (Some(4), Some(14))
        );
        assert!(
            text.starts_with("event: control\nid: pSA@abc.1\n"),
            "{text}"
        );
    }
}
