//! `GET /topics/{topic}/records`: reads a partition from a given offset or time, without using a
//! committed offset. Brokers also use this route to read records from each other.

use crate::http::read::history;
use crate::http::read::json::{Layout, write_record};
use crate::http::read::poll::{About, page_headers, write_polled};
use crate::http::read::stream::follow;
use crate::http::serve::call::{accepts, header_text};
use crate::http::serve::leased::leased;
use crate::http::serve::{App, Call, Segments};
use crate::service::error::{ServiceError, ServiceResult, internal};
use crate::service::limits::memory::Lease;
use crate::service::read::fetch::rotation::Filled;
use crate::service::read::fetch::{Cursor, Reading, beyond, is_beyond, nobody};
use crate::service::read::offsets::resolve_for;
use crate::service::read::page::Page;
use crate::service::topics::Topic;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use http::{HeaderMap, HeaderValue, header};
use pubsub_core::filter::Filter;
use pubsub_core::ids::Offset;
use pubsub_core::limits::{BATCH_BYTES_MAX, POLL_TIMEOUT_MS_MAX, POLL_WAIT_MS_MAX};
use pubsub_core::peer::Start;
use pubsub_core::quota::Rate;
use pubsub_core::record::Batch;
use pubsub_core::wire::client::{
    AS_IT_IS_HEADER, BATCH_MEDIA_TYPE, LARGE_BATCH_MEDIA_TYPE, NDJSON, Polled,
};
use pubsub_core::wire::error::{Problem, ProblemCode};
use pubsub_core::wire::formats::Formats;
use pubsub_core::wire::selected::NEXT_OFFSET_HEADER;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// The format of the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    Json,
    Lines,
    Batches,
    Events,
}

fn form(headers: &HeaderMap) -> Form {
    if accepts(headers, BATCH_MEDIA_TYPE) {
        Form::Batches
    } else if [NDJSON, "application/ndjson", "application/jsonl"]
        .iter()
        .any(|media| accepts(headers, media))
    {
        Form::Lines
    } else if accepts(headers, "text/event-stream") {
        Form::Events
    } else {
        Form::Json
    }
}

fn accepts_large(headers: &HeaderMap) -> bool {
    header_text(headers, header::ACCEPT)
        .replace([' ', '\t'], "")
        .contains(LARGE_BATCH_MEDIA_TYPE)
}

/// Truncates a page before its first batch that exceeds `BATCH_BYTES_MAX`. This is for clients that
/// would treat such a large batch as corrupt.
///
/// # Errors
/// 413 if the page starts with a large batch.
fn stop_at_large_batch(topic: &Topic, page: &mut Page) -> ServiceResult<()> {
    let Some(index) = page.batches.iter().position(Batch::is_large) else {
        return Ok(());
    };
    if index > 0 {
        page.batches.truncate(index);
        return Ok(());
    }
    let name = &topic.name;
    let partition = page.partition;
    let batch = &page.batches[0];
    let detail = format!(
        "the record at offset {} of {name}/{partition} needs a batch of {} bytes, and this client reads batches of up \
         to {BATCH_BYTES_MAX} bytes: upgrade the client, read the record as JSON, or send `Accept: {LARGE_BATCH_MEDIA_TYPE}`",
        batch.base_offset(),
        batch.bytes().len()
    );
    Err(ServiceError::new(ProblemCode::RecordTooLarge, detail).partition(partition))
}

/// The options of a read request.
struct ReadOptions {
    partition: Option<u32>,
    from: Start,
    filter: Filter,
    formats: Formats,
    records_max: u32,
    bytes_max: usize,
    until: Instant,
    /// Whether to read only from this broker's own replica.
    local: bool,
}

/// Returns committed records of one partition, or the last records of all.
#[utoipa::path(
    get, path = "/topics/{topic}/records", tag = "read",
    params(
        ("partition" = Option<u32>, Query, minimum = 0, description = "Which partition; required if the topic has several, except with `last`"),
        ("from" = Option<String>, Query, description = "`earliest` (default), `latest`, an offset, \
            `timestamp:<ms since 1970>`, or an RFC 3339 time"),
        ("last" = Option<u32>, Query, minimum = 1, maximum = 1000, description = "Instead of `from`: return this many of \
            the newest matching records. The response is then a `History`"),
        ("before" = Option<String>, Query, description = "With `last`: the `before` of the previous response"),
        ("max_records" = Option<u32>, Query, minimum = 1, maximum = 1000, description = "Maximum number of records; default 100"),
        ("max_bytes" = Option<u64>, Query, minimum = 1, description = "Approximate maximum size in bytes; at least one record is returned"),
        ("wait_ms" = Option<u64>, Query, minimum = 0, maximum = 60000, description = "How long to wait for a record, in \
            milliseconds; default 0, capped at 55000"),
        ("local" = Option<bool>, Query, description = "Read only from this broker's own replica"),
        ("key" = Option<Vec<String>>, Query, description = "Return only records with this key. Repeat it, or add `key_prefix`, \
            to allow several keys"),
        ("key_prefix" = Option<Vec<String>>, Query, description = "Return only records whose key starts with this text. \
            May be repeated"),
        ("filter" = Option<Vec<String>>, Query, description = "A condition: `header:NAME=TEXT`, `header:NAME^=TEXT`, `key=TEXT`, \
            `key^=TEXT`, `value*=TEXT` (contains), `value:/json/pointer=TEXT` or `value:/json/pointer^=TEXT`. If repeated, all must hold"),
        ("token" = Option<String>, Query, description = "A token for an end user. No other kind is accepted in the URL"),
        ("last_event_id" = Option<String>, Query, description = "For a live stream: like the `Last-Event-ID` header"),
    ),
    responses(
        (status = 200, description = "Committed records, possibly none. `Accept` selects JSON, JSON lines, record batches or a live stream",
         content((Polled = "application/json"), (String = "application/x-ndjson"), (Vec<u8> = "application/vnd.pubsub.batch"), (String = "text/event-stream"))),
        (status = 409, description = "CONFLICT: `before` belongs to another topic", body = Problem),
        (status = 413, description = "RECORD_TOO_LARGE: the next batch exceeds 4 MiB, and `Accept` is the batch \
            media type without `;large=true`", body = Problem),
        (status = 422, description = "OFFSET_OUT_OF_RANGE, VALIDATION_FAILED", body = Problem),
        (status = 500, description = "CORRUPT_RECORD", body = Problem),
        (status = 503, description = "UNAVAILABLE; OVERLOADED: too many streams are open on this broker, or it has no memory for the response", body = Problem),
    )
)]
pub(crate) async fn records(
    State(app): State<App>,
    Segments(name): Segments<String>,
    call: Call,
) -> ServiceResult<Response> {
    let form = form(&call.headers);
    if call
        .query()
        .given()
        .any(|(name, _)| name == "last" || name == "before")
    {
        if form != Form::Json {
            let msg =
                "the last records are returned as one JSON object: accept JSON, or use /stream";
            return Err(ServiceError::field("value_error", &["query", "last"], msg));
        }
        return Box::pin(history::read(&app, &name, call)).await;
    }

    let mut wanted = wanted(&call)?;
    let requested = call.formats(&app).await?;
    let filter = std::mem::take(&mut wanted.filter);
    let (cx, filter) = match form {
        Form::Batches if filter.is_empty() => (call.cx.clone(), filter),
        Form::Batches => {
            let msg = "stored batches cannot be filtered: accept JSON or JSON lines";
            let loc = ["query", "filter"];
            return Err(ServiceError::field("value_error", &loc, msg));
        }
        Form::Json | Form::Lines | Form::Events => call.cx.for_filtered_read(&name, filter)?,
    };

    app.await_dead_letters(&name, wanted.until).await;
    let topic = app.topic(&cx, &name).await?;
    let tp = topic.partition_or_only(wanted.partition, "query")?;
    let partition = tp.partition;
    if form == Form::Events {
        let start = wanted.from;
        let limits = (wanted.records_max, wanted.bytes_max);
        return follow(app, topic, partition, start, limits, call).await;
    }
    let mut reading = Reading {
        newest: !call.headers.contains_key(AS_IT_IS_HEADER),
        only_here: wanted.local || cx.is_forwarded(),
        sticky: app.turn(),
        records_max: wanted.records_max,
        bytes_max: wanted.bytes_max,
        whole_batches: form == Form::Batches,
        ..Reading::of(&app, &topic, &cx)
    };
    let from = resolve_for(&app, &mut reading, &topic, tp, wanted.from).await?;
    let cursor = Cursor::new(tp, from);
    let Filled {
        mut pages,
        bytes_max,
        lease,
        ..
    } = reading.poll(vec![cursor], &filter, wanted.until).await?;
    let (_, mut page) = pages.pop().ok_or_else(|| nobody(partition))?;
    let formats = requested.or(topic.entry.config.formats());
    if form == Form::Batches {
        page.cut_at_log_start()
            .map_err(|error| internal("remove deleted records from a batch", &error))?;
        let format = formats.value.unwrap_or_default();
        page.convert_values(bytes_max, |record| record.value_in(format))
            .map_err(|error| internal("convert values", &error))?;
        if !accepts_large(&call.headers) {
            stop_at_large_batch(&topic, &mut page)?;
        }
    } else if is_beyond(page.from, page.log_end) {
        return Err(beyond(&topic.name, partition, page.from, page.log_end));
    }

    let wanted = ReadOptions {
        filter,
        formats,
        bytes_max,
        ..wanted
    };
    let (response, delivered) = respond(&topic, cursor, page, &wanted, form, lease);
    if wanted.filter.is_empty() {
        app.quotas
            .charge(&cx, topic.name.as_str(), Rate::Read, delivered);
    }
    Ok(response)
}

fn wanted(call: &Call) -> ServiceResult<ReadOptions> {
    let mut query = call.query();
    let partition = query.number("partition", 0, u32::MAX);
    let from = query.start("from");
    let filter = query.filter();
    let local = query.flag("local");
    let (records_max, bytes_max) = query.limits();
    let wait_ms = query.number("wait_ms", 0, POLL_TIMEOUT_MS_MAX).unwrap_or(0);
    query.finish()?;
    let until = Instant::now() + Duration::from_millis(wait_ms.min(POLL_WAIT_MS_MAX));

    Ok(ReadOptions {
        partition,
        from,
        filter,
        formats: Formats::default(),
        records_max,
        bytes_max,
        until,
        local,
    })
}

/// Builds the response, and returns it with the number of bytes to charge to the read quota. For
/// the JSON formats, that is the size of the records in the response. For binary batches it is 0,
/// because they were already charged when they were read.
fn respond(
    topic: &Topic,
    cursor: Cursor,
    page: Page,
    wanted: &ReadOptions,
    form: Form,
    lease: Lease,
) -> (Response, usize) {
    let mut out = vec![];
    let mut delivered = 0;
    let mut next_header = None;
    let headers = page_headers(&page);
    let media = match form {
        Form::Batches => {
            out.reserve_exact(page.bytes());
            for batch in &page.batches {
                out.extend_from_slice(batch.bytes());
            }
            BATCH_MEDIA_TYPE
        }
        Form::Lines => {
            let (next_offset, bytes) = write_lines(&mut out, &page, wanted);
            next_header = Some([(NEXT_OFFSET_HEADER, HeaderValue::from(next_offset))]);
            delivered = bytes;
            NDJSON
        }
        // `Form::Events` does not occur here, because a request for an event stream is handled
        // before any records are read.
        Form::Events | Form::Json => {
            let about = About {
                topic: topic.name.as_str(),
                topic_id: Some(topic.id),
                replica: page.replica,
                assigned: &[],
                gaps: &BTreeSet::new(),
            };
            let limits = (wanted.records_max, wanted.bytes_max);
            delivered = write_polled(
                &mut out,
                about,
                &[(cursor, page)],
                &wanted.filter,
                wanted.formats,
                limits,
            );
            "application/json"
        }
    };
    (
        (headers, next_header, leased(lease, media, out)).into_response(),
        delivered,
    )
}

/// Writes the records that match and fit, one on each line. Returns the offset at which the next
/// read continues, and the size of those records in bytes.
fn write_lines(out: &mut Vec<u8>, page: &Page, wanted: &ReadOptions) -> (Offset, usize) {
    let mut next_offset = page.from;
    let mut count = 0;
    let mut delivered = 0;

    for record in page.records() {
        if wanted.filter.matches_record(&record) {
            let is_too_large = count > 0 && out.len() + record.value.len() > wanted.bytes_max;
            if count >= wanted.records_max || is_too_large {
                break;
            }
            delivered += write_record(out, page.partition, &record, wanted.formats, Layout::Line);
            out.push(b'\n');
            count += 1;
        }
        next_offset = record.offset + 1;
    }
    (next_offset, delivered)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_form_follows_accept() {
        let with = |accept: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert(header::ACCEPT, HeaderValue::from_static(accept));
            form(&headers)
        };
        assert_eq!(with("*/*"), Form::Json);
        assert_eq!(with("application/x-ndjson"), Form::Lines);
        assert_eq!(with(BATCH_MEDIA_TYPE), Form::Batches);
        assert_eq!(form(&HeaderMap::new()), Form::Json);
    }
}
