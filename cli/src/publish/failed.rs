//! Handling records that brokers did not accept: which failure to report, and at which input line
//! it occurred.

use super::report::Report;
use super::{Sent, count};
use crate::exit::Failure;
use pubsub_client::producer::PublishError;
use pubsub_client::transport::CallError;
use pubsub_core::wire::error::{Detail, ProblemCode};
use tokio::sync::mpsc;

/// A record whose publish failed or has an unknown outcome.
#[derive(Debug)]
pub(super) struct Failed {
    pub(super) line: u64,
    pub(super) bytes: usize,
    pub(super) error: PublishError,
}

/// After the failure `first`, waits for the results of the records that are still in flight, and
/// counts them in `report`. Returns the most severe of all the failures.
pub(super) async fn settle(
    first: Failed,
    outcomes: &mut mpsc::Receiver<Sent>,
    report: &Report,
) -> Failure {
    report.stopped_at(first.line);
    let mut failed = vec![first];
    while let Err(next) = count(outcomes, report).await {
        failed.push(next);
    }
    // Among equally severe failures, choose the first.
    let gravest = failed
        .iter()
        .rev()
        .max_by_key(|failed| gravity(&failed.error));
    let mut error = gravest.expect("there is a first one").error.clone();
    let line = line_of(&mut error, &failed);
    let failure = match error {
        PublishError::No(error) | PublishError::Unknown(error) => error.into(),
        PublishError::TooLarge { .. } | PublishError::Closed => Failure::local(error.to_string()),
    };
    report.way_on(match line {
        Some(line) => failure.at_line(line),
        None => failure,
    })
}

/// Ranks a failure by severity. `Closed` ranks lowest, because it is only a consequence of an
/// earlier failure. A definite failure ranks higher, and an unknown outcome ranks highest.
fn gravity(error: &PublishError) -> u8 {
    match error {
        PublishError::Closed => 0,
        PublishError::No(_) | PublishError::TooLarge { .. } => 1,
        PublishError::Unknown(_) => 2,
    }
}

/// If a broker rejected a whole batch because of one record, returns that record's input line. Also
/// strips the prefix `body.records.INDEX` from the field path in `error`, leaving only the field
/// within the record.
fn line_of(error: &mut PublishError, failed: &[Failed]) -> Option<u64> {
    let text = error.to_string();
    let PublishError::No(CallError::Refused { problem, .. }) = error else {
        return None;
    };
    let mut batch = failed
        .iter()
        .filter(|failed| failed.error.to_string() == text);
    if problem.code() == ProblemCode::RecordTooLarge {
        return batch
            .max_by_key(|failed| failed.bytes)
            .map(|failed| failed.line);
    }
    let Detail::Fields(fields) = &mut problem.detail else {
        return None;
    };
    let [field] = fields.as_mut_slice() else {
        return None;
    };
    let ["body", "records", index] = field
        .loc
        .get(..3)?
        .iter()
        .map(String::as_str)
        .collect::<Vec<_>>()[..]
    else {
        return None;
    };
    let line = batch.nth(index.parse().ok()?)?.line;
    field.loc.drain(..3);
    Some(line)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use pubsub_core::wire::error::{FieldError, Problem};
    use std::time::Duration;

    #[test]
    fn a_cause_outweighs_what_followed_from_it_and_a_doubt_outweighs_both() {
        let no = CallError::Unavailable {
            tries: 1,
            waited: Duration::ZERO,
            last: String::new(),
        };
        let unknown = CallError::Unknown {
            last: String::new(),
            request_id: String::new(),
        };
        let failures = [
            PublishError::Closed,
            PublishError::No(no),
            PublishError::Unknown(unknown),
        ];
        assert!(failures.is_sorted_by(|one, other| gravity(one) < gravity(other)));
    }

    /// Calls `line_of` for a publish in which input lines 5 to 7 failed with `problem`, and line 8
    /// failed with an unrelated error. Returns the input line that `line_of` blames, and the
    /// resulting error message.
    fn refused(problem: Problem) -> (Option<u64>, String) {
        let refused = |problem| {
            PublishError::No(CallError::Refused {
                broker: String::new(),
                problem: Box::new(problem),
            })
        };
        let mut error = refused(problem);
        let failed = [(5, 10), (6, 30), (7, 20)].map(|(line, bytes)| Failed {
            line,
            bytes,
            error: error.clone(),
        });
        let other = Failed {
            line: 8,
            bytes: 99,
            error: refused(Problem::of(ProblemCode::StorageFull, "")),
        };
        let failed = Vec::from_iter(failed.into_iter().chain([other]));
        (line_of(&mut error, &failed), error.to_string())
    }

    #[test]
    fn the_line_is_named_for_which_a_batch_was_refused() {
        let mut problem = Problem::of(ProblemCode::ValidationFailed, "");
        let loc = ["body", "records", "2", "value"]
            .map(str::to_owned)
            .to_vec();
        problem.detail = Detail::Fields(vec![FieldError {
            kind: "value_error".to_owned(),
            loc,
            msg: "odd".to_owned(),
        }]);
        let (line, text) = refused(problem);
        assert!(
            line == Some(7) && text.contains(": value: odd"),
            "{line:?} {text}"
        );
        assert_eq!(
            refused(Problem::of(ProblemCode::RecordTooLarge, "")).0,
            Some(6)
        );
        assert_eq!(refused(Problem::of(ProblemCode::TopicNotFound, "")).0, None);
    }
}
