//! `GET /groups/{group}/jobs` and `POST /groups/{group}/retry`.

use crate::http::serve::{App, Call, Segments};
use crate::service::error::ServiceResult;
use crate::service::groups::group_id;
use crate::service::queue::open::{self, Selection};
use axum::Json;
use axum::extract::State;
use pubsub_core::limits::WORK_JOBS_PAGE_MAX;
use pubsub_core::wire::error::Problem;
use pubsub_core::wire::work::{JobId, JobList, JobState, Retried, RetryRequest};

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
