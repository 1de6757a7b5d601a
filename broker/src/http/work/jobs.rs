//! The routes that list, look up, retry and cancel a work queue's jobs.

use crate::http::read::json::{Layout, write_record, write_value};
use crate::http::serve::leased::leased;
use crate::http::serve::{App, Call, Segments};
use crate::service::error::ServiceResult;
use crate::service::groups::group_id;
use crate::service::queue::open::{self, Selection};
use axum::Json;
use axum::extract::State;
use axum::response::Response;
use pubsub_core::limits::WORK_JOBS_PAGE_MAX;
use pubsub_core::wire::error::Problem;
use pubsub_core::wire::work::{
    CancelJobsRequest, JobDetail, JobId, JobList, JobState, JobsCancelled, Retried, RetryRequest,
};

const LIMIT_DEFAULT: usize = 100;

/// Lists a work queue's open jobs, with their attempts, last error and next attempt.
#[utoipa::path(
    get, path = "/groups/{group}/jobs", tag = "work",
    params(
        ("topic" = String, Query, description = "The topic"),
        ("state" = Option<String>, Query, description = "Only jobs that are `in_flight`, `waiting` or `dead_lettering`"),
        ("limit" = Option<u32>, Query, minimum = 1, maximum = 1000, description = "Maximum number of jobs; default 100"),
        ("after" = Option<String>, Query, description = "The value of `next` from the previous page"),
    ),
    responses(
        (status = 200, description = "One page of jobs", body = JobList),
        (status = 404, description = "GROUP_NOT_FOUND, TOPIC_NOT_FOUND", body = Problem),
        (status = 422, description = "VALIDATION_FAILED; UNSUPPORTED: the topic is internal, or a broker still runs an older release", body = Problem),
    )
)]
pub(crate) async fn list_jobs(
    State(app): State<App>,
    Segments(group): Segments<String>,
    call: Call,
) -> ServiceResult<Json<JobList>> {
    let mut query = call.query();
    let states = JobState::ALL.map(|state| (state.as_str(), state));
    let after = query.text("after").map(JobId::parse);
    if after == Some(None) {
        query.fault(
            "value_error",
            "after",
            "use the value of next from the previous page",
        );
    }
    let selection = Selection {
        topic: query.required("topic").to_owned(),
        state: query.choice("state", &states, "use in_flight, waiting or dead_lettering"),
        after: after.flatten(),
        limit: query
            .number("limit", 1, WORK_JOBS_PAGE_MAX)
            .unwrap_or(LIMIT_DEFAULT),
    };
    query.finish()?;
    open::list(&app, &call.cx, group_id(group)?, selection)
        .await
        .map(Json)
}

/// Returns one job's state and its record.
#[utoipa::path(
    get, path = "/groups/{group}/jobs/{partition}/{offset}", tag = "work",
    params(
        ("partition" = u32, Path, description = "The record's partition"),
        ("offset" = u64, Path, description = "The record's offset"),
        ("topic" = String, Query, description = "The topic"),
    ),
    responses(
        (status = 200, description = "The job", body = JobDetail),
        (status = 404, description = "GROUP_NOT_FOUND, TOPIC_NOT_FOUND, PARTITION_NOT_FOUND", body = Problem),
        (status = 422, description = "VALIDATION_FAILED; OFFSET_OUT_OF_RANGE: no record has this offset yet; \
            UNSUPPORTED: the topic is internal, or a broker still runs an older release", body = Problem),
    )
)]
pub(crate) async fn find_job(
    State(app): State<App>,
    Segments((group, partition, offset)): Segments<(String, u32, u64)>,
    call: Call,
) -> ServiceResult<Response> {
    let mut query = call.query();
    let topic = query.required("topic").to_owned();
    query.finish()?;
    let requested = call.formats(&app).await?;

    let id = JobId::new(partition, offset);
    let found = open::find(&app, &call.cx, group_id(group)?, &topic, id).await?;

    let mut out = Vec::new();
    write_value(&mut out, &found.detail);
    if let Some(record) = found.record() {
        // Reopen the object, and write the record straight from its stored bytes.
        out.pop();
        out.extend_from_slice(b",\"record\":");
        write_record(
            &mut out,
            partition,
            &record,
            requested.or(found.formats),
            Layout::Document,
        );
        out.push(b'}');
    }
    Ok(leased(found.lease, "application/json", out))
}

/// Retries waiting jobs now, without waiting for their backoff to end.
#[utoipa::path(
    post, path = "/groups/{group}/retry", tag = "work", request_body = RetryRequest,
    responses(
        (status = 200, description = "The jobs are due, and every in-sync replica has stored that", body = Retried),
        (status = 404, description = "GROUP_NOT_FOUND, TOPIC_NOT_FOUND, PARTITION_NOT_FOUND", body = Problem),
        (status = 422, description = "VALIDATION_FAILED; UNSUPPORTED: the topic is internal, or a broker still runs an older release", body = Problem),
    )
)]
pub(crate) async fn retry_jobs(
    State(app): State<App>,
    Segments(group): Segments<String>,
    call: Call,
) -> ServiceResult<Json<Retried>> {
    let group = group_id(group)?;
    let whole = call.body().await?;
    open::retry(&app, &whole.cx, group, whole.json()?)
        .await
        .map(Json)
}

/// Cancels jobs, so that they count as finished and are not dead-lettered.
#[utoipa::path(
    post, path = "/groups/{group}/cancel", tag = "work", request_body = CancelJobsRequest,
    responses(
        (status = 200, description = "The jobs are cancelled, and every in-sync replica has stored that", body = JobsCancelled),
        (status = 404, description = "GROUP_NOT_FOUND, TOPIC_NOT_FOUND, PARTITION_NOT_FOUND", body = Problem),
        (status = 409, description = "CONFLICT: the group reads this topic as a consumer group, or the queue \
            cannot remember more cancelled jobs", body = Problem),
        (status = 422, description = "VALIDATION_FAILED; OFFSET_OUT_OF_RANGE: no record has a job's offset yet; \
            UNSUPPORTED: the topic is internal, or a broker still runs an older release", body = Problem),
    )
)]
pub(crate) async fn cancel_jobs(
    State(app): State<App>,
    Segments(group): Segments<String>,
    call: Call,
) -> ServiceResult<Json<JobsCancelled>> {
    let group = group_id(group)?;
    let whole = call.body().await?;
    open::cancel(&app, &whole.cx, group, whole.json()?)
        .await
        .map(Json)
}
