//! Discarding a queue's dead letters, so that redrives leave them out.

use super::source::{Located, Source, locate};
use super::{beyond, not_a_dead_letter, selection};
use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::{ServiceError, ServiceResult};
use crate::service::groups::coordinator::{audited, coordinator_deadline};
use pubsub_core::feature::Feature;
use pubsub_core::group::redrive::{Excluded, Exclusion, Letter, Plan, TooManyRanges};
use pubsub_core::group::requests;
use pubsub_core::ids::{GroupId, Offset};
use pubsub_core::limits::{REDRIVE_EXCLUDED_RANGES_MAX, REDRIVE_STEP_LETTERS};
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::redrive::{DiscardRequest, Discarded};
use std::collections::BTreeSet;
use std::ops::Range;

/// Discards dead letters of one queue. This gives up their jobs, so it needs the permissions to
/// cancel a job, in addition to those to list the dead letters.
///
/// # Errors
/// Fails with 401 or 403 if the caller lacks permission, with 404 if the topic or the group does
/// not exist, and with `CONFLICT` if the queue cannot remember that many discarded dead letters.
/// Retrying is safe.
///
/// # Cancel safety
/// Dropping the future does not stop the request.
pub(crate) async fn discard(
    service: &Service,
    cx: &Context,
    group: GroupId,
    request: DiscardRequest,
) -> ServiceResult<Discarded> {
    let change = {
        let (service, cx, group) = (service.clone(), cx.clone(), group.clone());
        async move { run(&service, &cx, &group, &request).await }
    };
    audited(cx, "group.discard", &group, change).await
}

async fn run(
    service: &Service,
    cx: &Context,
    group: &GroupId,
    request: &DiscardRequest,
) -> ServiceResult<Discarded> {
    cx.may_manage_group(group.as_str())?;
    cx.may_skip_records(&request.topic)?;
    let Located { topic, source, .. } = locate(service, cx, group, &request.topic).await?;
    let selection = selection(&request.dead_letters)?;

    let mut result = Discarded::new(group.as_str(), topic.name.as_str());
    let Some(source) = source else {
        result.skipped = beyond(Some(&selection), &[]);
        return Ok(result);
    };
    let bounds = source.bounds().await?;

    // Only existing dead letters are discarded. Otherwise a mistyped offset would discard a dead
    // letter that is written later.
    let mut letters = Vec::new();
    for (partition, offsets) in &selection {
        let retained = bounds.get(*partition as usize).cloned().unwrap_or_default();
        let found = find(&source, *partition, offsets, retained).await?;
        for offset in offsets.difference(&found) {
            result.skipped.push(not_a_dead_letter(*partition, *offset));
        }
        letters.extend(found.into_iter().map(|offset| (*partition, offset)));
    }
    if letters.is_empty() {
        return Ok(result);
    }

    service
        .require_level(Feature::Discard, "discarding dead letters")
        .await?;
    // Reading the marks frees the ranges of deleted records.
    let log_starts = bounds.iter().map(|bounds| bounds.start).collect();
    source.marks(log_starts).await?;

    let request = requests::discard_dead_letters(source.ledger(), letters);
    let outcome = service.group(request, coordinator_deadline()).await?;
    let counts = outcome.map_err(|TooManyRanges| too_many_ranges())?;

    result.discarded = counts.discarded;
    result.already_discarded = counts.already_discarded;
    result.already_redriven = counts.already_redriven;
    Ok(result)
}

/// Returns those of `offsets` that hold a dead letter of the queue.
async fn find(
    source: &Source<'_>,
    partition: u32,
    offsets: &BTreeSet<Offset>,
    retained: Range<Offset>,
) -> ServiceResult<BTreeSet<Offset>> {
    let wants = |offset: Offset| offsets.contains(&offset);

    let mut found = BTreeSet::new();
    let mut next = retained.start;
    while let Some(from) = offsets.range(next..).next().copied()
        && from < retained.end
    {
        let page = source
            .read(partition, from..retained.end, REDRIVE_STEP_LETTERS, &wants)
            .await?;
        found.extend(page.letters.iter().map(Letter::offset));
        next = page.next;
    }
    Ok(found)
}

/// Undoes the discarding of the dead letters in `plan`, which a caller has selected for a redrive.
pub(super) async fn reinstate(
    source: &Source<'_>,
    excluded: &Excluded,
    plan: &Plan,
) -> ServiceResult<()> {
    let offsets: Vec<Offset> = plan
        .candidates
        .iter()
        .map(|candidate| candidate.offset)
        .filter(|offset| excluded.reason(plan.partition, *offset) == Some(Exclusion::Discarded))
        .collect();
    if offsets.is_empty() {
        return Ok(());
    }

    let request = requests::reinstate_dead_letters(source.ledger(), plan.partition, offsets);
    let outcome = source
        .service
        .group(request, coordinator_deadline())
        .await?;
    outcome.map_err(|TooManyRanges| too_many_ranges())
}

fn too_many_ranges() -> ServiceError {
    let detail = format!(
        "the discarded dead letters of a queue can form at most {REDRIVE_EXCLUDED_RANGES_MAX} separate \
         ranges: purge old ones from the dead-letter topic"
    );
    ServiceError::new(ProblemCode::Conflict, detail)
}
