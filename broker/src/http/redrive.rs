//! The routes that list, redrive and discard a group's dead letters.

use crate::http::read::json::{Layout, write_record, write_value};
use crate::http::serve::leased::leased;
use crate::http::serve::{App, Call, Segments};
use crate::service::error::ServiceResult;
use crate::service::groups::group_id;
use crate::service::queue::redrive::discard::discard;
use crate::service::queue::redrive::list::{Entry, ListRequest, Listing, list};
use axum::Json;
use axum::extract::State;
use axum::response::Response;
use pubsub_core::group::redrive::Exclusion;
use pubsub_core::ids::GroupId;
use pubsub_core::limits::REDRIVE_STEP_LETTERS;
use pubsub_core::wire::error::Problem;
use pubsub_core::wire::formats::Formats;
use pubsub_core::wire::redrive::{
    DeadLetterPage, DiscardRequest, Discarded, RedriveRequest, Redriven,
};

const LIMIT_DEFAULT: usize = 100;

/// Lists the dead letters of a group's work queue.
///
/// Records of other groups and topics in the same dead-letter topic are left out. A page can be empty and still have `next`.
#[utoipa::path(
    get, path = "/groups/{group}/dead-letters", tag = "work",
    params(
        ("topic" = String, Query, description = "The queue's topic"),
        ("include_redriven" = Option<bool>, Query, description = "Also list the dead letters that have been redriven, \
            discarded or processed"),
        ("reason" = Option<String>, Query, description = "Only dead letters whose reason contains this text, in the same case"),
        ("limit" = Option<u32>, Query, minimum = 1, maximum = 1000, description = "The most dead letters to \
            return; default 100"),
        ("after" = Option<String>, Query, description = "The `next` of the previous page"),
    ),
    responses(
        (status = 200, description = "One page of dead letters", body = DeadLetterPage),
        (status = 404, description = "GROUP_NOT_FOUND, TOPIC_NOT_FOUND", body = Problem),
        (status = 422, description = "VALIDATION_FAILED; UNSUPPORTED: the topic is internal", body = Problem),
    )
)]
pub(crate) async fn list_dead_letters(
    State(app): State<App>,
    Segments(group): Segments<String>,
    call: Call,
) -> ServiceResult<Response> {
    let group = group_id(group)?;
    let mut query = call.query();
    let request = ListRequest {
        topic: query.required("topic").to_owned(),
        include_redriven: query.flag("include_redriven"),
        reason: query.text("reason").unwrap_or_default().to_owned(),
        limit: query
            .number("limit", 1, REDRIVE_STEP_LETTERS)
            .unwrap_or(LIMIT_DEFAULT),
        after: query.text("after").map(str::to_owned),
    };
    query.finish()?;
    let requested = call.formats(&app).await?;
    let cx = call.cx;
    let listing = list(&app, &cx, &group, &request).await?;
    let body = write_page(&group, &listing, requested.or(listing.formats));
    Ok(leased(listing.lease, "application/json", body))
}

/// Returns dead letters to the group in which they failed, each once.
///
/// Each becomes a job of this queue again, and reaches no other reader. A request does a bounded amount of
/// work: while the response has `next`, repeat the request with that as `after`, and add up the counts. Repeating a request,
/// even concurrently or after an error, returns no job twice. Dead letters that were discarded, or that the group's workers
/// have processed in the dead-letter topic, are returned only if they are selected.
#[utoipa::path(
    post, path = "/groups/{group}/redrive", tag = "work", request_body = RedriveRequest,
    responses(
        (status = 200, description = "The counted jobs are stored durably in the queue's topic", body = Redriven),
        (status = 404, description = "GROUP_NOT_FOUND, TOPIC_NOT_FOUND", body = Problem),
        (status = 409, description = "CONFLICT: the topic is compacted, or too many separate ranges of dead \
            letters have been redriven", body = Problem),
        (status = 422, description = "VALIDATION_FAILED; UNSUPPORTED: a broker still runs an older release, or \
            the topic is internal", body = Problem),
        (status = 503, description = "NOT_ENOUGH_REPLICAS", body = Problem),
        (status = 504, description = "COMMIT_TIMEOUT", body = Problem),
        (status = 507, description = "STORAGE_FULL", body = Problem),
    )
)]
pub(crate) async fn redrive(
    State(app): State<App>,
    Segments(group): Segments<String>,
    call: Call,
) -> ServiceResult<Json<Redriven>> {
    let group = group_id(group)?;
    let whole = call.body().await?;
    crate::service::queue::redrive::redrive(&app, &whole.cx, group, whole.json()?)
        .await
        .map(Json)
}

/// Discards dead letters of a group's work queue, so that redrives leave them out.
///
/// The records stay in the dead-letter topic. A redrive that selects a discarded dead letter still returns it. Repeating a
/// request is harmless.
#[utoipa::path(
    post, path = "/groups/{group}/discard", tag = "work", request_body = DiscardRequest,
    responses(
        (status = 200, description = "The counted dead letters are durably marked as discarded", body = Discarded),
        (status = 404, description = "GROUP_NOT_FOUND, TOPIC_NOT_FOUND", body = Problem),
        (status = 409, description = "CONFLICT: too many separate ranges of dead letters have been discarded", body = Problem),
        (status = 422, description = "VALIDATION_FAILED; UNSUPPORTED: a broker still runs an older release, or \
            the topic is internal", body = Problem),
    )
)]
pub(crate) async fn discard_dead_letters(
    State(app): State<App>,
    Segments(group): Segments<String>,
    call: Call,
) -> ServiceResult<Json<Discarded>> {
    let group = group_id(group)?;
    let whole = call.body().await?;
    discard(&app, &whole.cx, group, whole.json()?)
        .await
        .map(Json)
}

/// Serializes `listing` as the JSON of a [`DeadLetterPage`].
fn write_page(group: &GroupId, listing: &Listing, formats: Formats) -> Vec<u8> {
    let mut out = b"{\"group\":".to_vec();
    write_value(&mut out, group.as_str());
    out.extend_from_slice(b",\"topic\":");
    write_value(&mut out, listing.topic.as_str());
    out.extend_from_slice(b",\"dead_letter_topic\":");
    write_value(&mut out, &listing.dead_letter_topic);
    out.extend_from_slice(b",\"dead_letters\":[");
    for (index, entry) in listing.entries.iter().enumerate() {
        if index > 0 {
            out.push(b',');
        }
        write_entry(&mut out, entry, formats);
    }
    out.push(b']');
    if let Some(next) = &listing.next {
        out.extend_from_slice(b",\"next\":");
        write_value(&mut out, next);
    }
    out.push(b'}');
    out
}

fn write_entry(
    out: &mut Vec<u8>,
    Entry {
        partition,
        letter,
        redriven,
        exclusion,
    }: &Entry,
    formats: Formats,
) {
    out.extend_from_slice(b"{\"reason\":");
    write_value(out, &letter.reason);
    out.extend_from_slice(b",\"attempts\":");
    write_value(out, letter.attempts);
    out.extend_from_slice(b",\"redriven\":");
    write_value(out, redriven);
    match exclusion {
        Some(Exclusion::Discarded) => out.extend_from_slice(b",\"discarded\":true"),
        Some(Exclusion::Processed) => out.extend_from_slice(b",\"processed\":true"),
        None => {}
    }
    let start = out.len();
    write_record(out, *partition, &letter.record(), formats, Layout::Document);
    // Replace the record's opening brace with a comma, so that its fields continue this object.
    out[start] = b',';
}
