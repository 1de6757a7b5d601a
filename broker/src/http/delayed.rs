//! Routes that count, list and cancel a topic's delayed records.

use crate::http::read::json::{Layout, write_content, write_value};
use crate::http::serve::leased::leased;
use crate::http::serve::{App, Call, Segments};
use crate::service::delayed;
use crate::service::delayed::PendingPage;
use crate::service::error::ServiceResult;
use axum::Json;
use axum::extract::State;
use axum::response::Response;
use pubsub_core::delay::listing::Cursor;
use pubsub_core::limits::DELAY_LIST_MAX;
use pubsub_core::wire::delayed::{DelayedCancelled, DelayedList};
use pubsub_core::wire::error::Problem;
use pubsub_core::wire::formats::Formats;

const LIMIT_DEFAULT: u32 = 100;

/// Counts and lists the delayed records that have not been delivered yet, soonest first.
#[utoipa::path(
    get, path = "/topics/{topic}/delayed", tag = "publish",
    params(
        ("limit" = Option<u32>, Query, minimum = 0, maximum = 1000, description = "Most records to return; default 100. \
            With 0, the records are only counted"),
        ("after" = Option<String>, Query, description = "To get the next page, pass the `next` value from the previous response"),
    ),
    responses(
        (status = 200, description = "One page, of up to about 4 MiB", body = DelayedList),
        (status = 422, description = "UNSUPPORTED: the topic is internal, or a broker still runs an older release", body = Problem),
        (status = 503, description = "OVERLOADED", body = Problem),
    )
)]
pub(crate) async fn list_delayed(
    State(app): State<App>,
    Segments(name): Segments<String>,
    call: Call,
) -> ServiceResult<Response> {
    let mut query = call.query();
    let limit = query
        .number("limit", 0, DELAY_LIST_MAX)
        .unwrap_or(LIMIT_DEFAULT);
    let from = query
        .text("after")
        .map_or(Ok(Cursor::START), str::parse::<Cursor>);
    if let Err(error) = from {
        query.fault("value_error", "after", error.to_string());
    }
    query.finish()?;
    let requested = call.formats(&app).await?;
    let page =
        delayed::list_delayed(&app, &call.cx, &name, from.unwrap_or(Cursor::START), limit).await?;
    let body = write_page(&name, &page, requested.or(page.formats));
    Ok(leased(page.lease, "application/json", body))
}

/// Serializes `page` as the JSON of a [`DelayedList`].
fn write_page(topic: &str, page: &PendingPage, formats: Formats) -> Vec<u8> {
    let mut out = b"{\"topic\":".to_vec();
    write_value(&mut out, topic);
    out.extend_from_slice(b",\"count\":");
    write_value(&mut out, page.count);
    out.extend_from_slice(b",\"records\":[");
    let records = page
        .publishes
        .iter()
        .flat_map(|publish| publish.records().map(move |it| (publish, it)));
    for (index, (publish, record)) in records.enumerate() {
        if index > 0 {
            out.push(b',');
        }
        out.extend_from_slice(b"{\"id\":");
        write_value(&mut out, publish.id);
        out.extend_from_slice(b",\"partition\":");
        write_value(&mut out, publish.partition);
        out.extend_from_slice(b",\"due_ms\":");
        write_value(&mut out, publish.due_ms);
        write_content(&mut out, &record, formats, Layout::Document);
    }
    out.push(b']');
    if let Some(next) = page.next {
        out.extend_from_slice(b",\"next\":");
        write_value(&mut out, next.to_string());
    }
    out.push(b'}');
    out
}

/// Cancels the pending records of one delayed publish.
#[utoipa::path(
    delete, path = "/topics/{topic}/delayed/{id}", tag = "publish",
    params(("id" = String, Path, description = "The `id` that the delayed publish returned")),
    responses(
        (status = 200, description = "The counted records will never be delivered", body = DelayedCancelled),
        (status = 404, description = "DELAYED_RECORD_NOT_FOUND", body = Problem),
        (status = 422, description = "UNSUPPORTED: the topic is internal, or the cluster is not fully upgraded", body = Problem),
        (status = 503, description = "Nothing was cancelled: NOT_ENOUGH_REPLICAS, OVERLOADED, BROKER_UNREACHABLE", body = Problem),
        (status = 504, description = "Records may have been cancelled: COMMIT_TIMEOUT", body = Problem),
        (status = 507, description = "STORAGE_FULL", body = Problem),
    )
)]
pub(crate) async fn cancel_delayed(
    State(app): State<App>,
    Segments((name, id)): Segments<(String, String)>,
    call: Call,
) -> ServiceResult<Json<DelayedCancelled>> {
    let cancelled = delayed::cancel_delayed(&app, &call.cx, &name, &id).await?;
    Ok(Json(DelayedCancelled::new(name, cancelled)))
}

/// Cancels all pending delayed records of a topic.
#[utoipa::path(
    delete, path = "/topics/{topic}/delayed", tag = "publish",
    responses(
        (status = 200, description = "The counted records will never be delivered", body = DelayedCancelled),
        (status = 422, description = "UNSUPPORTED: the topic is internal, or the cluster is not fully upgraded", body = Problem),
        (status = 503, description = "Nothing was cancelled: NOT_ENOUGH_REPLICAS, OVERLOADED, BROKER_UNREACHABLE", body = Problem),
        (status = 504, description = "Records may have been cancelled: COMMIT_TIMEOUT", body = Problem),
        (status = 507, description = "STORAGE_FULL", body = Problem),
    )
)]
pub(crate) async fn cancel_all_delayed(
    State(app): State<App>,
    Segments(name): Segments<String>,
    call: Call,
) -> ServiceResult<Json<DelayedCancelled>> {
    let cancelled = delayed::cancel_all_delayed(&app, &call.cx, &name, None).await?;
    Ok(Json(DelayedCancelled::new(name, cancelled)))
}
