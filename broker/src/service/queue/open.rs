//! Lists a group's open jobs, which are the jobs that have been delivered but are not finished.
//! Also retries waiting jobs immediately on request.

use crate::service::Service;
use crate::service::context::Context;
use crate::service::coordinator::coordinator_deadline;
use crate::service::error::{ServiceError, ServiceResult};
use pubsub_core::feature::Feature;
use pubsub_core::group::requests;
use pubsub_core::group::work::jobs::{JobId, JobState};
use pubsub_core::ids::GroupId;
use pubsub_core::limits::WORK_OPEN_MAX;
use pubsub_core::wire::work::{JobList, Retried, RetryRequest};

/// Which jobs to list.
pub(crate) struct Selection {
    pub(crate) topic: String,
    pub(crate) state: Option<JobState>,
    pub(crate) after: Option<JobId>,
    pub(crate) limit: usize,
}

/// Returns one page of open jobs. The caller needs the `read` permission. The `monitor` permission
/// is not enough, because a job's error message can quote the contents of its record.
pub(crate) async fn list(
    service: &Service,
    cx: &Context,
    group: GroupId,
    selection: Selection,
) -> ServiceResult<JobList> {
    let Selection {
        topic,
        state,
        after,
        limit,
    } = selection;
    cx.may_consume(&topic, Some(&group))?;
    let topic = service.user_topic(cx, &topic).await?;
    service
        .require_level(Feature::JobControl, "listing jobs")
        .await?;

    let request = requests::list_jobs(group.clone(), topic.id, state, after, limit);
    let page = service.group(request, coordinator_deadline()).await?;

    let now_ms = crate::clock::trusted_ms();
    let jobs = page.jobs.into_iter().map(|job| job.into_open_job(now_ms));
    Ok(JobList::page(
        group.into(),
        topic.name.to_string(),
        jobs.collect(),
        page.more,
    ))
}

/// Makes jobs that are waiting for a retry available immediately, by ending their backoff delay.
pub(crate) async fn retry(
    service: &Service,
    cx: &Context,
    group: GroupId,
    request: RetryRequest,
) -> ServiceResult<Retried> {
    const ACTION: &str = "group.retry";
    let allowed = async {
        cx.may_manage_group(group.as_str())
            .and_then(|()| cx.may_use_topic(&request.topic))
    };
    cx.audit_if_forbidden(ACTION, group.as_str(), allowed)
        .await?;

    let selected = request.jobs.as_deref().unwrap_or_default();
    if selected.len() > WORK_OPEN_MAX {
        let msg = format!("at most {WORK_OPEN_MAX} jobs are allowed per request");
        return Err(ServiceError::field("too_long", &["body", "jobs"], msg));
    }
    let topic = service.user_topic(cx, &request.topic).await?;
    selected
        .iter()
        .try_for_each(|job| topic.partition(job.partition).map(drop))?;
    service
        .require_level(Feature::JobControl, "retrying jobs on request")
        .await?;

    let retry = requests::retry_jobs(group.clone(), topic.id, request.jobs);
    let count = service.change_group(cx, ACTION, &group, retry).await?;
    Ok(Retried::new(group.into(), topic.name.to_string(), count))
}
