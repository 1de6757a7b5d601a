//! `GET /poll`: returns a consumer's unread records as soon as there are any.

use crate::clock::trusted_ms;
use crate::http::read::json::write_value;
use crate::http::read::page::{RecordArray, write_gaps};
use crate::http::read::selected;
use crate::http::serve::leased::leased;
use crate::http::serve::query::Query;
use crate::http::serve::{App, Call};
use crate::service::error::{ServiceError, ServiceResult, UNKNOWN_FIELD};
use crate::service::read::fetch::Cursor;
use crate::service::read::fetch::rotation::Filled;
use crate::service::read::page::Page;
use crate::service::read::poll::members::selector;
use crate::service::read::poll::topic::{From, OneTopic};
use crate::service::read::poll::{Poll, PollOptions, Source};
use crate::service::read::reader::{Identity, instance, reader};
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use http::{HeaderMap, HeaderValue};
use pubsub_core::filter::Filter;
use pubsub_core::group::Reader;
use pubsub_core::ids::{BrokerId, ConsumerId, GroupId, TopicId};
use pubsub_core::limits::{POLL_TIMEOUT_MS_MAX, POLL_WAIT_MS_MAX};
use pubsub_core::quota::Rate;
use pubsub_core::wire::client::{
    HIGH_WATERMARK_HEADER, LEADER_EPOCH_HEADER, LOG_END_HEADER, Polled, Position, READ_MS_HEADER,
};
use pubsub_core::wire::error::Problem;
use pubsub_core::wire::formats::Formats;
use pubsub_core::wire::gap::Gap;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const TIMEOUT_MS_DEFAULT: u64 = 15_000;

/// What a [`Polled`] says in addition to the pages that were read.
#[derive(Clone, Copy)]
pub(crate) struct About<'a> {
    pub(crate) topic: &'a str,
    pub(crate) topic_id: Option<TopicId>,
    pub(crate) replica: BrokerId,
    /// The reader's partitions. Those without a page are unavailable.
    pub(crate) assigned: &'a [Cursor],
    pub(crate) gaps: &'a BTreeSet<Gap>,
}

/// Returns records after the consumer's committed offset, and waits if there are none.
#[utoipa::path(
    get, path = "/poll", tag = "read",
    params(
        ("topic" = Option<String>, Query, description = "The topic's name; required unless `topics` is given"),
        ("topics" = Option<String>, Query, description = "Instead of `topic`: comma-separated names and patterns, in which `*` \
            matches any text. The response is then a `PolledTopics`"),
        ("from" = Option<String>, Query, description = "With `topics`: `earliest` (default), `latest` or a time. Applies to the \
            topics that match when the reader begins; later ones are read from their start"),
        ("position" = Option<String>, Query, description = "With `topics`: the `position` of the previous response"),
        ("partition" = Option<u32>, Query, minimum = 0, description = "Read only this partition; by default, \
            a group member reads its assigned partitions, and any other consumer reads all partitions"),
        ("group_id" = Option<String>, Query, description = "Read as a member of this consumer group. The \
            topic's partitions are divided among the group's members"),
        ("consumer_id" = Option<String>, Query, description = "The consumer's name; required with a group"),
        ("instance" = Option<String>, Query, description = "A random id that your client process chooses \
            once and sends with each request, including `/subscribe`. The broker uses the id to tell apart \
            processes that use the same `consumer_id`"),
        ("member_epoch" = Option<u64>, Query, minimum = 0, description = "The `member_epoch` value from \
            the last response that this consumer received. If the consumer is still in the group, it keeps \
            its partitions. If the consumer is no longer in the group, the request fails with \
            MEMBER_FENCED"),
        ("from_offset" = Option<String>, Query, description = "Start here instead of after the committed offset: an offset, or \
            `partition:offset,…`"),
        ("X-Pubsub-Read-Ms" = Option<String>, Header, description = "With `from_offset`: this header of the \
            response that led to it, or `partition:time,…`"),
        ("max_records" = Option<u32>, Query, minimum = 1, maximum = 1000, description = "Maximum number of records; default 100"),
        ("max_bytes" = Option<u64>, Query, minimum = 1, description = "Approximate maximum size in bytes; at least one record is returned"),
        ("timeout_ms" = Option<u64>, Query, minimum = 0, maximum = 60000, description = "How long to wait for a record, in \
            milliseconds; default 15000, capped at 55000"),
        ("prefer_replica" = Option<i64>, Query, description = "Id of the broker to read from. Ignored if \
            that broker is down or has no replica of the partition"),
        ("key" = Option<Vec<String>>, Query, description = "Return only records with this key. Repeat it, or add `key_prefix`, \
            to allow several keys"),
        ("key_prefix" = Option<Vec<String>>, Query, description = "Return only records whose key starts with this text. \
            May be repeated"),
        ("filter" = Option<Vec<String>>, Query, description = "A condition: `header:NAME=TEXT`, `header:NAME^=TEXT`, `key=TEXT`, \
            `key^=TEXT`, `value*=TEXT` (contains), `value:/json/pointer=TEXT` or `value:/json/pointer^=TEXT`. If repeated, all must hold"),
        ("token" = Option<String>, Query, description = "A token for an end user. No other kind is accepted in the URL"),
    ),
    responses(
        (status = 200, description = "Committed records, possibly none", body = Polled),
        (status = 400, description = "CONSUMER_REQUIRED", body = Problem),
        (status = 404, description = "TOPIC_NOT_FOUND, PARTITION_NOT_FOUND", body = Problem),
        (status = 409, description = "GROUP_BUSY, MEMBER_FENCED", body = Problem),
        (status = 422, description = "OFFSET_OUT_OF_RANGE, VALIDATION_FAILED", body = Problem),
        (status = 500, description = "CORRUPT_RECORD", body = Problem),
        (status = 503, description = "UNAVAILABLE, OVERLOADED", body = Problem),
        (status = 504, description = "OUTCOME_UNKNOWN: the member may or may not have joined", body = Problem),
    )
)]
pub(crate) async fn poll(State(app): State<App>, call: Call) -> ServiceResult<Response> {
    let mut wanted = wanted(&call)?;
    let requested = call.formats(&app).await?;
    let Source::Topic(OneTopic { name, .. }) = &wanted.source else {
        let response = Box::pin(selected::poll(&app, &call.cx, &wanted, requested)).await;
        return response.map(with_time);
    };
    let mut cx = call.cx;
    if wanted.who.reader == Reader::Anonymous {
        let filter = std::mem::take(&mut wanted.filter);
        (cx, wanted.filter) = cx.for_filtered_read(name, filter)?;
    }

    let mut poll = Poll::new(&app, &cx, &wanted);
    let filled = poll.run().await?;
    let topic = poll.topics.first();
    let formats = topic.map_or(requested, |it| requested.or(it.entry.config.formats()));
    let about = About {
        topic: name,
        topic_id: topic.map(|it| it.id),
        replica: app.id,
        assigned: &poll.assignment.cursors,
        gaps: &poll.gaps,
    };
    let (response, delivered) = respond(about, filled, &wanted, formats);
    if wanted.filter.is_empty() {
        app.quotas.charge(&cx, name, Rate::Read, delivered);
    }
    Ok(with_time(response))
}

fn with_time(mut response: Response) -> Response {
    let now = HeaderValue::from(trusted_ms());
    response.headers_mut().insert(READ_MS_HEADER, now);
    response
}

/// Parses the header in which a consumer returns the time of its polls.
pub(crate) fn read_ms<T>(
    headers: &HeaderMap,
    parse: impl FnOnce(&str) -> Option<T>,
) -> ServiceResult<Option<T>> {
    let Some(value) = headers.get(READ_MS_HEADER) else {
        return Ok(None);
    };
    let parsed = value.to_str().ok().and_then(parse);
    parsed.map(Some).ok_or_else(|| {
        let msg = "use the time that a poll has returned, or in a poll partition:time pairs";
        ServiceError::field("value_error", &["header", READ_MS_HEADER], msg)
    })
}

fn wanted(call: &Call) -> ServiceResult<PollOptions> {
    let mut query = call.query();
    let topics = query.text("topics").map(str::to_owned);
    let selected_start = topics.is_some().then(|| selected::start(&mut query));
    let topic = match topics {
        Some(_) => String::new(),
        None => single_topic(&mut query),
    };
    let partition = query.number("partition", 0, u32::MAX);
    let group: Option<GroupId> = query.checked("group_id");
    let consumer: Option<ConsumerId> = query.checked("consumer_id");
    let member_epoch = query.number("member_epoch", 0, u64::MAX);
    let instance = query
        .text("instance")
        .map(|text| instance(text.to_owned(), "query"))
        .transpose()?;
    let from = from_offset(&mut query);
    let filter = query.filter();
    let (records_max, bytes_max) = query.limits();
    let timeout_ms = query
        .number("timeout_ms", 0, POLL_TIMEOUT_MS_MAX)
        .unwrap_or(TIMEOUT_MS_DEFAULT);
    let prefer = query.number::<i64>("prefer_replica", i64::MIN, i64::MAX);
    query.finish()?;

    if !filter.is_empty() && (group.is_some() || consumer.is_some()) {
        let msg = "a filter cannot be combined with group_id or consumer_id, because a commit \
            would also cover the records that do not match: use a work queue with a filter";
        let loc = ["query", "filter"];
        return Err(ServiceError::field("value_error", &loc, msg));
    }
    let reader = reader(group, consumer.as_ref())?;
    let prefer = prefer.and_then(|id| u32::try_from(id).ok()).map(BrokerId);
    let timeout = Duration::from_millis(timeout_ms.min(POLL_WAIT_MS_MAX));
    let who = Identity {
        reader,
        consumer,
        instance,
        member_epoch,
    };

    let (source, position) = match topics.zip(selected_start) {
        Some((topics, (from, position))) => (
            Source::Selector(selector(&topics, "query")?, from),
            position,
        ),
        None => {
            let one = OneTopic {
                name: topic,
                partition,
                from,
                read_ms: read_ms(&call.headers, From::parse)?.unwrap_or_default(),
            };
            (Source::Topic(one), None)
        }
    };
    Ok(PollOptions {
        source,
        position,
        who,
        filter,
        records_max,
        bytes_max,
        timeout,
        prefer,
    })
}

/// Reads `topic`, and refuses the parameters that need `topics`.
fn single_topic(query: &mut Query<'_>) -> String {
    for name in ["from", "position"] {
        if query.text(name).is_some() {
            let msg = "this parameter needs topics; for one topic, did you mean from_offset?";
            query.fault(UNKNOWN_FIELD, name, msg);
        }
    }
    query.required("topic").to_owned()
}

fn from_offset(query: &mut Query<'_>) -> From {
    let Some(text) = query.text("from_offset") else {
        return From::default();
    };
    if let Some(from) = From::parse(text) {
        return from;
    }

    let kind = if text.starts_with('-') {
        "greater_than_equal"
    } else {
        "int_parsing"
    };
    let msg = "use an offset of 0 or more, or comma-separated partition:offset pairs";
    query.fault(kind, "from_offset", msg);
    From::default()
}

/// Builds the poll response directly from the stored bytes of the records. Also returns the total
/// size of the records in the response, in bytes.
fn respond(
    about: About<'_>,
    filled: Filled,
    wanted: &PollOptions,
    formats: Formats,
) -> (Response, usize) {
    let Filled {
        pages,
        bytes_max,
        lease,
        ..
    } = filled;
    let mut out = Vec::with_capacity(capacity(&pages, (wanted.records_max, bytes_max)));
    let replica = pages
        .iter()
        .map(|(_, page)| page.replica)
        .find(|replica| *replica != about.replica)
        .unwrap_or(about.replica);
    let delivered = write_polled(
        &mut out,
        About { replica, ..about },
        &pages,
        &wanted.filter,
        formats,
        (wanted.records_max, bytes_max),
    );
    let headers = if let [(_, page)] = &pages[..] {
        Some(page_headers(page))
    } else {
        None
    };
    (
        (headers, leased(lease, "application/json", out)).into_response(),
        delivered,
    )
}

/// Estimates the size of the JSON response, a [`Polled`], in bytes.
fn capacity(pages: &[(Cursor, Page)], (records_max, bytes_max): (u32, usize)) -> usize {
    let sizes = pages.iter().map(|(_, page)| page.size());
    let (records, bytes) = sizes.fold((0, 0), |sum, size| (sum.0 + size.0, sum.1 + size.1));
    let records = usize::try_from(records).unwrap_or(usize::MAX);
    let written = records.min(usize::try_from(records_max).unwrap_or(usize::MAX));
    256 + 128 * pages.len() + (written * (bytes / records.max(1) + 80)).min(bytes_max)
}

/// Appends the JSON of a [`Polled`] response to `out`, with the records that match `filter` and fit
/// the limits. Returns the total size of the included records, in bytes.
pub(crate) fn write_polled(
    out: &mut Vec<u8>,
    about: About<'_>,
    pages: &[(Cursor, Page)],
    filter: &Filter,
    formats: Formats,
    limits: (u32, usize),
) -> usize {
    out.extend_from_slice(b"{\"topic\":");
    write_value(out, about.topic);
    if let Some(id) = about.topic_id {
        out.extend_from_slice(b",\"topic_id\":");
        write_value(out, id);
    }

    out.extend_from_slice(b",\"records\":[");
    let mut records = RecordArray::new(out, filter, limits);
    let mut positions = BTreeMap::new();
    for cursor in about.assigned {
        let unread = Position::new(cursor.at.partition, cursor.from, cursor.committed, None);
        positions.insert(cursor.at.partition, unread);
    }
    for (cursor, page) in pages {
        let next_offset = records.write(out, page, formats, None);
        let end = Some(page.readable_end);
        let read = Position::new(page.partition, next_offset, cursor.committed, end);
        positions.insert(page.partition, read);
    }
    out.push(b']');

    let positions = Vec::from_iter(positions.into_values());
    let lowest_read = positions.iter().find(|position| position.lag.is_some());
    let shown = lowest_read.or(positions.first()).copied();
    write_standing(out, shown.unwrap_or(Position::new(0, 0, -1, None)));
    out.extend_from_slice(b",\"replica_id\":");
    write_value(out, about.replica.0);
    out.extend_from_slice(b",\"partitions\":");
    write_value(out, positions);
    write_gaps(out, about.gaps);
    out.push(b'}');
    records.delivered
}

fn write_standing(out: &mut Vec<u8>, position: Position) {
    out.extend_from_slice(b",\"next_offset\":");
    write_value(out, position.next_offset);
    out.extend_from_slice(b",\"committed\":");
    write_value(out, position.committed);
    out.extend_from_slice(b",\"high_watermark\":");
    write_value(out, position.high_watermark);
    out.extend_from_slice(b",\"lag\":");
    write_value(out, position.lag);
}

/// Returns the HTTP response headers with the partition's high watermark, log end offset and leader
/// epoch.
pub(crate) fn page_headers(page: &Page) -> [(&'static str, HeaderValue); 3] {
    [
        (HIGH_WATERMARK_HEADER, HeaderValue::from(page.readable_end)),
        (LOG_END_HEADER, HeaderValue::from(page.log_end)),
        (LEADER_EPOCH_HEADER, HeaderValue::from(page.leader_epoch.0)),
    ]
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use pubsub_core::ids::{LeaderEpoch, Offset, TopicPartition};
    use pubsub_core::limits::POLL_BYTES_MAX;
    use pubsub_core::record::{BatchBuilder, FRAME_BYTES, ValueKind};

    static NO_GAPS: BTreeSet<Gap> = BTreeSet::new();

    fn about() -> About<'static> {
        About {
            topic: "t",
            topic_id: None,
            replica: BrokerId(2),
            assigned: &[],
            gaps: &NO_GAPS,
        }
    }

    fn page(
        partition: u32,
        from: Offset,
        base: Offset,
        count: u32,
        high_watermark: Offset,
    ) -> (Cursor, Page) {
        let mut builder = BatchBuilder::new();
        for number in 0..count {
            builder.push(None, b"", ValueKind::Json, number.to_string().as_bytes());
        }
        let batches = vec![builder.build(base, LeaderEpoch(3), 5).unwrap()];
        let leader_epoch = LeaderEpoch(3);
        let page = Page {
            partition,
            from,
            batches,
            log_start: 0,
            readable_end: high_watermark,
            last_stable: 98,
            high_watermark: 98,
            aborted: vec![],
            omitted_bytes: None,
            log_end: 99,
            leader_epoch,
            replica: BrokerId(1),
        };
        (
            Cursor::new(
                TopicPartition {
                    topic: TopicId(uuid::Uuid::nil()),
                    partition,
                },
                from,
            ),
            page,
        )
    }

    fn polled(pages: &[(Cursor, Page)], limits: (u32, usize)) -> Polled {
        let mut out = vec![];
        write_polled(
            &mut out,
            about(),
            pages,
            &Filter::default(),
            Formats::default(),
            limits,
        );
        serde_json::from_slice(&out).unwrap()
    }

    fn offsets(polled: &Polled) -> Vec<(u32, Offset)> {
        polled
            .records
            .iter()
            .map(|record| (record.partition, record.offset))
            .collect()
    }

    #[test]
    fn only_committed_records_from_the_cursor_on_are_written() {
        let polled = polled(&[page(0, 12, 10, 10, 15)], (100, POLL_BYTES_MAX));
        assert_eq!(offsets(&polled), [(0, 12), (0, 13), (0, 14)]);
        assert_eq!(
            (polled.next_offset, polled.high_watermark, polled.lag),
            (15, Some(15), Some(0))
        );
    }

    #[test]
    fn next_offset_is_behind_the_last_record_written() {
        let polled = polled(&[page(0, 10, 10, 10, 20)], (3, POLL_BYTES_MAX));
        assert_eq!(
            (offsets(&polled).len(), polled.next_offset, polled.lag),
            (3, 13, Some(7))
        );
    }

    #[test]
    fn only_the_records_that_fit_count_against_the_read_quota() {
        let pages = [page(0, 10, 10, 10, 20), page(1, 10, 10, 10, 20)];
        for limits in [
            (3, POLL_BYTES_MAX),
            (100, 1),
            (100, 300),
            (100, POLL_BYTES_MAX),
        ] {
            let all = Filter::default();
            let delivered = write_polled(
                &mut vec![],
                about(),
                &pages,
                &all,
                Formats::default(),
                limits,
            );
            assert_eq!(
                delivered,
                polled(&pages, limits).records.len() * (FRAME_BYTES + 1),
                "{limits:?}"
            );
        }
    }

    #[test]
    fn one_record_always_fits() {
        assert_eq!(polled(&[page(0, 10, 10, 10, 20)], (100, 1)).next_offset, 11);
    }

    #[test]
    fn partitions_that_got_no_room_keep_their_place() {
        let polled = polled(
            &[page(1, 10, 10, 5, 15), page(0, 4, 4, 5, 9)],
            (5, POLL_BYTES_MAX),
        );
        assert_eq!(
            offsets(&polled),
            [(1, 10), (1, 11), (1, 12), (1, 13), (1, 14)]
        );
        let next: Vec<_> = polled
            .partitions
            .iter()
            .map(|at| (at.partition, at.next_offset, at.lag))
            .collect();
        assert_eq!(next, [(0, 4, Some(5)), (1, 15, Some(0))]);
        assert_eq!((polled.next_offset, polled.lag), (4, Some(5)));
    }

    #[test]
    fn nothing_to_read_is_an_answer_too() {
        let polled = polled(&[], (5, POLL_BYTES_MAX));
        assert_eq!(
            (polled.records.len(), polled.committed, polled.next_offset),
            (0, -1, 0)
        );
    }
}
