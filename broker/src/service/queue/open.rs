//! Lists, looks up, retries and cancels a group's jobs. A job is open from its first delivery until
//! it is finished.

use super::origin::Origin;
use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::{ServiceError, ServiceResult, past_the_end};
use crate::service::groups::coordinator::{audited, coordinator_deadline};
use crate::service::limits::memory::Lease;
use crate::service::read::fetch::{Cursor, Reading, nobody};
use crate::service::read::offsets::{end_of, find_offset};
use crate::service::read::page::Page;
use crate::service::topics::Topic;
use futures::future::try_join_all;
use pubsub_core::feature::Feature;
use pubsub_core::group::redrive::letter_partition;
use pubsub_core::group::requests;
use pubsub_core::group::work::jobs::{JobId, JobStanding, JobState};
use pubsub_core::ids::{GroupId, Offset};
use pubsub_core::limits::{WORK_CANCEL_RANGES_MAX, WORK_OPEN_MAX};
use pubsub_core::peer::Start;
use pubsub_core::quota::Rate;
use pubsub_core::record::{FRAME_BYTES, Record};
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::formats::Formats;
use pubsub_core::wire::work::{
    CancelJobsRequest, JobDetail, JobList, JobsCancelled, Retried, RetryRequest,
};
use std::collections::BTreeMap;
use tokio::time::Instant;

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

/// The result of looking up one job.
pub(crate) struct FoundJob {
    /// The job's state, without its record.
    pub(crate) detail: JobDetail,
    page: Option<Page>,
    /// The topic's formats.
    pub(crate) formats: Formats,
    /// The memory for the response.
    pub(crate) lease: Lease,
}

impl FoundJob {
    /// Returns the job's record, unless it is no longer in the log.
    pub(crate) fn record(&self) -> Option<Record<'_>> {
        record_at(self.page.as_ref()?, self.detail.offset)
    }
}

fn record_at(page: &Page, offset: Offset) -> Option<Record<'_>> {
    page.records().find(|record| record.offset == offset)
}

/// Returns one job's state and its record. This is authorized and charged as a read.
pub(crate) async fn find(
    service: &Service,
    cx: &Context,
    group: GroupId,
    topic: &str,
    id: JobId,
) -> ServiceResult<FoundJob> {
    cx.may_consume(topic, Some(&group))?;
    let topic = service.user_topic(cx, topic).await?;
    check_partition(service, &topic, id)?;
    // A read must not raise the feature level, which would end the possibility of a rollback.
    if !service.all_support(Feature::ExtendedJobControl) {
        let detail = "jobs cannot be looked up yet: upgrade all brokers first";
        return Err(ServiceError::new(ProblemCode::Unsupported, detail));
    }

    let request = requests::find_job(group.clone(), topic.id, id);
    let standing = service.group(request, coordinator_deadline()).await?;
    let now_ms = crate::clock::trusted_ms();

    let (page, lease) = read_job(service, cx, (&group, &topic), id, &standing).await?;

    // Without a record, charge for an empty one, so that such lookups are rate-limited too.
    let record = page.as_ref().and_then(|page| record_at(page, id.offset));
    let content_bytes = record.map(|record| {
        record.key.map_or(0, <[u8]>::len) + record.headers.len() + record.value.len()
    });
    let bytes = FRAME_BYTES + content_bytes.unwrap_or_default();
    service
        .quotas
        .charge(cx, topic.name.as_str(), Rate::Read, bytes);

    let stage = standing.stage(page.is_none() || content_bytes.is_some());
    let mut detail = JobDetail::new(group.to_string(), topic.name.to_string(), id, stage);
    if let JobStanding::Open { report } = standing {
        let open = report.into_open_job(now_ms);
        detail.attempts = Some(open.attempts);
        detail.last_error = open.last_error;
        detail.next_attempt_ms = open.next_attempt_ms;
        detail.cancelled = open.cancelled;
    }
    Ok(FoundJob {
        detail,
        page,
        formats: topic.entry.config.formats(),
        lease,
    })
}

/// Reads the page that has a job's record, unless it is a redriven job that is finished. That cannot
/// be told from the other records of the dead-letter topic, which the caller may not read.
async fn read_job(
    service: &Service,
    cx: &Context,
    (group, topic): (&GroupId, &Topic),
    id: JobId,
    standing: &JobStanding,
) -> ServiceResult<(Option<Page>, Lease)> {
    let is_redriven = letter_partition(id.partition).is_some();
    let mut letter_topic = None;
    if is_redriven && *standing != JobStanding::Finished {
        let queues = service.describe_group(group).await?.working_on;
        let own = queues.iter().find(|queue| queue.topic == topic.id);
        letter_topic = own.and_then(|queue| queue.letter_topic);
    }
    let origin = Origin::new(service, cx, topic, letter_topic);
    let Some((source, place, cx)) = origin.locate(id.partition) else {
        return Ok((None, Lease::default()));
    };

    let reading = Reading {
        group: Some(group),
        ..Reading::of(service, source, cx)
    };
    let cursor = Cursor::new(place, id.offset);
    let (page, _, lease) = reading.leased_page(cursor, Instant::now()).await?;
    let stored = JobId::new(place.partition, id.offset);
    require_published(service, source, stored, page.readable_end).await?;
    Ok((Some(page), lease))
}

/// Fails unless a job's partition is one of the topic's, or a redriven one.
fn check_partition(service: &Service, topic: &Topic, job: JobId) -> ServiceResult<()> {
    if letter_partition(job.partition).is_some() && service.reaches(Feature::Release0_6) {
        return Ok(());
    }
    topic.partition(job.partition).map(drop)
}

/// Fails unless the job's offset is before `end`, the end of its partition's committed records.
async fn require_published(
    service: &Service,
    topic: &Topic,
    job: JobId,
    end: Offset,
) -> ServiceResult<()> {
    if job.offset < end {
        return Ok(());
    }

    // `end` may come from a follower that does not know of the newest commit.
    let at = topic.partition(job.partition)?;
    let includes_job = |end| job.offset < end;
    if includes_job(end_of(service, topic, at, includes_job).await?) {
        return Err(nobody(job.partition));
    }

    let state = match end {
        0 => "is empty".to_owned(),
        _ => format!("ends before offset {end}"),
    };
    let detail = format!(
        "there is no job {job}: partition {}/{} {state}",
        topic.name, job.partition
    );
    Err(past_the_end(detail, job.partition, end))
}

/// Makes jobs that are waiting for a retry available immediately, by ending their backoff delay.
pub(crate) async fn retry(
    service: &Service,
    cx: &Context,
    group: GroupId,
    request: RetryRequest,
) -> ServiceResult<Retried> {
    const ACTION: &str = "group.retry";
    let allowed = cx
        .may_manage_group(group.as_str())
        .and_then(|()| cx.may_use_topic(&request.topic));
    cx.audit_if_forbidden(ACTION, group.as_str(), allowed)?;

    let selected = request.jobs.as_deref().unwrap_or_default();
    check_count(selected)?;
    let topic = service.user_topic(cx, &request.topic).await?;
    selected
        .iter()
        .try_for_each(|job| check_partition(service, &topic, *job))?;
    service
        .require_level(Feature::JobControl, "retrying jobs on request")
        .await?;

    let retry = requests::retry_jobs(group.clone(), topic.id, request.jobs);
    let count = service.change_group(cx, ACTION, &group, retry).await?;
    Ok(Retried::new(group.into(), topic.name.to_string(), count))
}

/// Finishes jobs for one group without processing or dead-lettering them. This skips records, so it
/// needs the same permissions as a reset.
pub(crate) async fn cancel(
    service: &Service,
    cx: &Context,
    group: GroupId,
    request: CancelJobsRequest,
) -> ServiceResult<JobsCancelled> {
    const ACTION: &str = "group.cancel";
    let allowed = cx
        .may_manage_group(group.as_str())
        .and_then(|()| cx.may_skip_records(&request.topic));
    cx.audit_if_forbidden(ACTION, group.as_str(), allowed)?;

    if request.jobs.is_empty() {
        let msg = "name at least one job";
        return Err(ServiceError::field("missing", &["body", "jobs"], msg));
    }
    check_count(&request.jobs)?;
    let topic = service.user_topic(cx, &request.topic).await?;
    check_offsets(service, &topic, &request.jobs).await?;
    service
        .require_level(Feature::ExtendedJobControl, "cancelling jobs")
        .await?;

    let cancel = requests::cancel_jobs(group.clone(), topic.id, request.jobs);
    let coordinator = service.clone();
    let change = async move {
        let outcome = coordinator.group(cancel, coordinator_deadline()).await?;
        outcome.ok_or_else(too_many_ranges)
    };
    let counts = audited(cx, ACTION, &group, change).await?;
    Ok(JobsCancelled::new(
        group.into(),
        topic.name.to_string(),
        counts.cancelled,
        counts.in_flight,
    ))
}

fn too_many_ranges() -> ServiceError {
    let detail = format!(
        "no job was cancelled, because the queue would have to remember more than \
         {WORK_CANCEL_RANGES_MAX} ranges of finished jobs: let its workers catch up, or skip \
         the records with a filter or a reset"
    );
    ServiceError::new(ProblemCode::Conflict, detail)
}

fn check_count(jobs: &[JobId]) -> ServiceResult<()> {
    if jobs.len() > WORK_OPEN_MAX {
        let msg = format!("at most {WORK_OPEN_MAX} jobs are allowed per request");
        return Err(ServiceError::field("too_long", &["body", "jobs"], msg));
    }
    Ok(())
}

/// Checks that every job's record is committed. Otherwise the group would skip the record that gets
/// the offset later.
async fn check_offsets(service: &Service, topic: &Topic, jobs: &[JobId]) -> ServiceResult<()> {
    let mut newest: BTreeMap<u32, JobId> = BTreeMap::new();
    for job in jobs {
        check_partition(service, topic, *job)?;
        // Only the coordinator knows where a redriven partition ends.
        if letter_partition(job.partition).is_some() {
            continue;
        }
        let known = newest.entry(job.partition).or_insert(*job);
        *known = (*known).max(*job);
    }

    let ends: Vec<_> = newest
        .keys()
        .map(|partition| find_offset(service, topic, *partition, Start::Latest))
        .collect();
    let ends = try_join_all(ends).await?;
    for (job, end) in newest.into_values().zip(ends) {
        require_published(service, topic, job, end).await?;
    }
    Ok(())
}
