//! Returning a group's dead letters to its queue. The rules are in [`pubsub_core::group::redrive`].

mod cursor;
pub(crate) mod discard;
pub(crate) mod holds;
pub(crate) mod list;
mod originals;
mod source;

use crate::service::Service;
use crate::service::context::{Context, SYSTEM};
use crate::service::error::{ServiceError, ServiceResult};
use crate::service::groups::coordinator::{audited, coordinator_deadline};
use crate::service::topics::Topic;
use cursor::Position;
use pubsub_core::feature::Feature;
use pubsub_core::group::redrive::{Excluded, Exclusion, Marks, Plan};
use pubsub_core::group::requests::{self, NotRedriven};
use pubsub_core::ids::{GroupId, Offset};
use pubsub_core::limits::{REDRIVE_RANGES_MAX, REDRIVE_STEP_LETTERS};
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::redrive::{DeadLetterId, RedriveRequest, Redriven, SkippedDeadLetter};
use source::{Budget, Located, Source, locate};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// The offsets that a caller has selected, by partition.
type Selection = BTreeMap<u32, BTreeSet<Offset>>;

/// Redrives dead letters for a bounded time. If some are left, the result includes a cursor with
/// which the next request can continue.
///
/// # Errors
/// Fails with 401 or 403 if the caller lacks permission, and with 404 if the topic or the group
/// does not exist. Fails with `CONFLICT` if the queue can take no more redriven jobs, and with
/// `UNSUPPORTED` if the cluster's feature level does not allow redrives yet. Retrying is safe.
///
/// # Cancel safety
/// Dropping the future does not stop the redrive.
pub(crate) async fn redrive(
    service: &Service,
    cx: &Context,
    group: GroupId,
    request: RedriveRequest,
) -> ServiceResult<Redriven> {
    let change = {
        let (service, cx, group) = (service.clone(), cx.clone(), group.clone());
        async move { run(&service, &cx, &group, &request).await }
    };
    audited(cx, "group.redrive", &group, change).await
}

async fn run(
    service: &Service,
    cx: &Context,
    group: &GroupId,
    request: &RedriveRequest,
) -> ServiceResult<Redriven> {
    // Anyone who may publish to the dead-letter topic can write the jobs that a redrive adds.
    cx.may_publish(&request.topic)?;
    let Located { topic, source, .. } = locate(service, cx, group, &request.topic).await?;
    let selection = request.dead_letters.as_deref().map(selection).transpose()?;
    let dead_letters = source.as_ref().map(|source| &source.dead_letters);
    let after = Position::parse(request.after.as_deref(), dead_letters, "body")?;

    let mut totals = Redriven::new(group.as_str(), topic.name.as_str());
    let Some(source) = source else {
        totals.skipped = beyond(selection.as_ref(), &[]);
        return Ok(totals);
    };

    let bounds = source.bounds().await?;
    let position = match after {
        Some(position) if position.ends.is_empty() => return Err(cursor::invalid("body")),
        Some(position) => position,
        None => {
            // Freeze the end offsets now. Otherwise jobs that fail again during this redrive would
            // be redriven again, and the redrive might never finish.
            let ends: Vec<Offset> = bounds.iter().map(|bounds| bounds.end).collect();
            totals.skipped = beyond(selection.as_ref(), &ends);
            Position {
                ends,
                ..Position::start(&source.dead_letters)
            }
        }
    };

    let marks = source
        .marks(bounds.iter().map(|bounds| bounds.start).collect())
        .await?;
    let excluded = source.excluded().await?;
    Redrive {
        source,
        bounds,
        marks,
        excluded,
        selection,
        position,
        totals,
    }
    .run()
    .await
}

/// Returns the offsets of a queue's dead letters that are not pending, for each partition of
/// `dead_letters`.
pub(in crate::service) async fn not_pending(
    service: &Service,
    group: &GroupId,
    topic: &Topic,
    dead_letters: &Topic,
) -> ServiceResult<Vec<Marks>> {
    let source = Source {
        service,
        cx: &SYSTEM,
        group,
        topic: topic.clone(),
        dead_letters: dead_letters.clone(),
    };
    let partitions = 0..dead_letters.partitions();
    let mut redriven = source.marks(vec![0; partitions.len()]).await?;
    let excluded = source.excluded().await?;

    let settled = |partition| {
        let redriven = redriven.remove(&partition).unwrap_or_default();
        excluded.of(partition).with(redriven.spans())
    };
    Ok(partitions.map(settled).collect())
}

fn selection(ids: &[DeadLetterId]) -> ServiceResult<Selection> {
    if ids.len() > REDRIVE_STEP_LETTERS {
        let msg =
            format!("at most {REDRIVE_STEP_LETTERS} dead letters can be selected per request");
        return Err(ServiceError::field(
            "too_long",
            &["body", "dead_letters"],
            msg,
        ));
    }
    let mut selection = Selection::new();
    for id in ids {
        selection.entry(id.partition).or_default().insert(id.offset);
    }
    Ok(selection)
}

/// Returns a "skipped" entry for each selected offset that is at or past the end of its partition
/// of the dead-letter topic.
fn beyond(selection: Option<&Selection>, ends: &[Offset]) -> Vec<SkippedDeadLetter> {
    let mut skipped = Vec::new();
    for (partition, offsets) in selection.into_iter().flatten() {
        let end = ends.get(*partition as usize).copied().unwrap_or_default();
        let missing = offsets.range(end..);
        skipped.extend(missing.map(|offset| not_a_dead_letter(*partition, *offset)));
    }
    skipped
}

fn not_a_dead_letter(partition: u32, offset: Offset) -> SkippedDeadLetter {
    let reason = "there is no dead letter of this group and topic at this offset";
    SkippedDeadLetter::new(partition, offset, reason)
}

/// Returns the error for a redrive that would exceed the limit on ranges of redriven offsets.
pub(in crate::service) fn too_many_ranges() -> ServiceError {
    let detail = format!(
        "the redriven dead letters of a queue can form at most {REDRIVE_RANGES_MAX} separate ranges: redrive all \
         dead letters, or purge old ones from the dead-letter topic"
    );
    ServiceError::new(ProblemCode::Conflict, detail)
}

fn occupied() -> ServiceError {
    let detail = "the queue still has redriven jobs from an earlier dead-letter topic, or its coordinator has \
        no memory for more: let its workers finish them, and repeat the redrive";
    ServiceError::new(ProblemCode::Conflict, detail)
}

/// The state of one redrive request.
struct Redrive<'a> {
    source: Source<'a>,
    /// The range of offsets that each partition of the dead-letter topic currently retains.
    bounds: Vec<Range<Offset>>,
    /// The offsets that were marked as redriven when the request started. Only the coordinator
    /// knows which offsets other requests have redriven since.
    marks: BTreeMap<u32, Marks>,
    excluded: Excluded,
    selection: Option<Selection>,
    position: Position,
    totals: Redriven,
}

impl Redrive<'_> {
    async fn run(mut self) -> ServiceResult<Redriven> {
        let mut budget = Budget::new();
        while let Some(end) = self
            .position
            .ends
            .get(self.position.partition as usize)
            .copied()
        {
            let partition = self.position.partition;
            // Skip the offsets that are already marked as redriven before checking `budget`. The
            // request must not stop inside a marked range, because only the whole range has a count
            // of dead letters. The next request could not count the rest of that range.
            self.position.offset = self.next_offset(partition, self.position.offset..end);
            if self.position.offset >= end {
                self.position.partition = partition + 1;
                self.position.offset = 0;
                continue;
            }

            if budget.is_spent() {
                self.totals.next = Some(self.position.to_string());
                break;
            }
            match self
                .step(partition, self.position.offset..end, &mut budget)
                .await
            {
                Ok(next) => self.position.offset = next,
                Err(error) if self.totals.redriven == 0 && !budget.is_used() => return Err(error),
                // Some progress was made, so return the counts so far instead of the error. If the
                // error persists, the caller's next request reports it.
                Err(_) => {
                    self.totals.next = Some(self.position.to_string());
                    break;
                }
            }
        }
        Ok(self.totals)
    }

    /// Returns the first offset in `offsets` that must be read, or `offsets.end` if there is none.
    /// Dead letters that were already redriven are skipped, and are added to
    /// `totals.already_redriven`.
    fn next_offset(&mut self, partition: u32, offsets: Range<Offset>) -> Offset {
        if let Some(selection) = &self.selection {
            let next = selection
                .get(&partition)
                .and_then(|selected| selected.range(offsets.start..).next());
            return next.map_or(offsets.end, |offset| offsets.end.min(*offset));
        }
        let from = offsets.start.max(
            self.bounds
                .get(partition as usize)
                .map_or(0, |bounds| bounds.start),
        );
        let Some(marks) = self.marks.get(&partition) else {
            return from;
        };
        let next = marks.skip(from);
        self.totals.already_redriven += marks.count(from..next.min(offsets.end));
        next
    }

    /// Reads one page of dead letters and redrives them. Returns the offset at which the next page
    /// starts.
    async fn step(
        &mut self,
        partition: u32,
        offsets: Range<Offset>,
        budget: &mut Budget,
    ) -> ServiceResult<Offset> {
        let source = &self.source;
        let from = offsets.start;
        let marks = self.marks.get(&partition).cloned().unwrap_or_default();
        let selected = self
            .selection
            .as_ref()
            .and_then(|selection| selection.get(&partition));
        let wants = |offset: Offset| {
            selected.map_or_else(|| !marks.contains(offset), |it| it.contains(&offset))
        };

        let _admitted = source
            .service
            .memory
            .admit_copy(&source.dead_letters.entry.config)
            .await;
        let page = source
            .read(partition, offsets.clone(), REDRIVE_STEP_LETTERS, &wants)
            .await?;
        let next = if selected.is_some() {
            page.next
        } else {
            marks.skip(page.next).min(offsets.end)
        };

        let mut candidates = Vec::new();
        let mut skipped = Vec::new();
        let (mut discarded, mut processed) = (0, 0);
        let mut included = Vec::new();
        for letter in &page.letters {
            let exclusion = self.excluded.reason(partition, letter.offset());
            match exclusion.filter(|_| selected.is_none()) {
                Some(Exclusion::Discarded) => discarded += 1,
                Some(Exclusion::Processed) => processed += 1,
                None => included.push(letter),
            }
        }

        let mut rejections = source.rejections(&included).await?;
        for (index, letter) in included.into_iter().enumerate() {
            let candidate = match rejections.remove(&index) {
                Some(violation) => Err(format!(
                    "{violation}; the topic has no original record that shows that it once accepted \
                     this value: to redrive it anyway, set the topic's validation to report meanwhile"
                )),
                None => letter.candidate(&source.topic.entry),
            };
            match candidate {
                Ok(candidate) => candidates.push(candidate),
                Err(reason) => {
                    skipped.push(SkippedDeadLetter::new(partition, letter.offset(), reason))
                }
            }
        }

        // Compute the offset ranges to mark as redriven. The ranges exclude the dead letters that
        // were skipped or left out, so that a later redrive can return those.
        let ranges = match selected {
            Some(selected) => {
                let missing = page.missing(selected.range(from..next).copied());
                skipped.extend(missing.map(|offset| not_a_dead_letter(partition, offset)));
                candidates
                    .iter()
                    .map(|one| (one.offset, one.offset + 1))
                    .collect()
            }
            None => {
                let failed = Marks::of(skipped.iter().map(|one| (one.offset, one.offset + 1)));
                let left_out = self.excluded.of(partition).with(failed.spans());
                left_out.gaps(from..next)
            }
        };
        let redriven_before = if selected.is_some() {
            0
        } else {
            marks.count(from..next)
        };

        let plan = Plan {
            topic: source.topic.id,
            partition,
            ranges,
            candidates,
        };
        self.execute(plan).await?;

        self.totals.already_redriven += redriven_before;
        self.totals.discarded += discarded;
        self.totals.processed += processed;
        self.totals.skipped.append(&mut skipped);
        budget.spend(&page);
        Ok(next)
    }

    /// Makes jobs of the dead letters in `plan`, and marks them as redriven.
    async fn execute(&mut self, plan: Plan) -> ServiceResult<()> {
        let source = &self.source;
        let service = source.service;
        service
            .require_level(Feature::Release0_6, "redriving dead letters")
            .await?;

        let partition = plan.partition;
        let planned: Vec<Offset> = plan.candidates.iter().map(|one| one.offset).collect();
        if !planned.is_empty() {
            holds::announce(service, source.dead_letters.id).await?;
        }
        discard::reinstate(source, &self.excluded, &plan).await?;

        source.cx.may_publish(source.topic.name.as_str())?;
        let request = requests::redrive(source.ledger(), plan);
        let returned = match service.group(request, coordinator_deadline()).await? {
            Ok(offsets) => offsets.len() as u64,
            Err(NotRedriven::TooManyRanges) => return Err(too_many_ranges()),
            Err(NotRedriven::Occupied) => return Err(occupied()),
        };
        service.metrics.dead_letters_redriven.inc_by(returned);
        source.delete_from_queue(partition, &planned).await?;

        self.totals.redriven += returned;
        self.totals.already_redriven += planned.len() as u64 - returned;
        Ok(())
    }
}
