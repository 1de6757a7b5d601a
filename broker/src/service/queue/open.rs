//! Listing a group's open jobs, and retrying them immediately.

use pubsub_core::feature::Feature;
use crate::service::Service;
use crate::service::context::Context;
use crate::service::coordinator::{coordinator_deadline, unexpected_reply};
use crate::service::error::{ServiceError, ServiceResult, group as group_error};
use pubsub_core::group::work::jobs::{JobId, JobOperation, JobState};
use pubsub_core::group::{GroupError, GroupReply, GroupRequest};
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

/// Returns one page of open jobs. Their error messages can quote records, so the `monitor`
/// permission is not enough.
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
    let operation = JobOperation::List {
        state,
        after,
        limit,
    };
    let request = GroupRequest::Jobs {
        group: group.clone(),
        topic: topic.id,
        operation,
    };
    let GroupReply::Jobs { jobs, more } = service.group(request, coordinator_deadline()).await?
    else {
        return Err(unexpected_reply());
    };

    let now_ms = crate::clock::trusted_ms();
    let jobs = jobs.into_iter().map(|job| job.into_open_job(now_ms));
    Ok(JobList::page(group.into(), topic.name.to_string(), jobs.collect(), more))
}

/// Ends the backoff of waiting jobs.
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
    let operation = JobOperation::Retry(request.jobs);
    let request = GroupRequest::Jobs {
        group: group.clone(),
        topic: topic.id,
        operation,
    };
    // The audit line is written even if the client disconnects.
    let (service, cx, name) = (service.clone(), cx.clone(), group.clone());
    let task = tokio::spawn(async move {
        let reply = service.group(request, coordinator_deadline()).await;
        cx.audit(ACTION, name.as_str(), reply.as_ref().err());
        reply
    });
    match task
        .await
        .map_err(|_| group_error(&GroupError::Unknown))??
    {
        GroupReply::Retried { count } => {
            Ok(Retried::new(group.into(), topic.name.to_string(), count))
        }
        _ => Err(unexpected_reply()),
    }
}
