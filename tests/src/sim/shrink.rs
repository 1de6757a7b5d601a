//! Shrinks a failing run, so that its trace is easier to read. Shrinking removes as many faults as
//! possible while the same invariant still breaks.
//!
//! The method is greedy delta debugging (Zeller and Hildebrandt, 2002), which attempts to remove
//! ever smaller chunks of the remaining faults.

use super::{Run, Violation};
use std::collections::BTreeSet;

/// The maximum number of simulation runs that are used to shrink one violation. Each run takes a
/// few milliseconds.
const RUNS_MAX: usize = 200;

/// Returns the violation and trace of the smallest failing run that was found. A run without random
/// faults is not shrunk.
pub(super) fn shrink(run: &Run<'_>, violation: &Violation) -> Box<Violation> {
    let breaks = |kept: &BTreeSet<u64>| {
        let smaller = Run {
            only: Some(kept.clone()),
            ..run.clone()
        };
        smaller
            .once()
            .err()
            .filter(|found| found.invariant == violation.invariant)
    };
    let mut kept: BTreeSet<u64> = violation.faults.iter().copied().collect();
    let mut runs = 0;
    let mut size = kept.len().div_ceil(2);
    while size > 0 && runs < RUNS_MAX {
        let before = kept.len();
        let numbers: Vec<_> = kept.iter().copied().collect();
        for piece in numbers.chunks(size) {
            let mut fewer = kept.clone();
            piece.iter().for_each(|number| {
                fewer.remove(number);
            });
            runs += 1;
            if runs <= RUNS_MAX && breaks(&fewer).is_some() {
                kept = fewer;
            }
        }
        // Halve the chunk size after each pass. Once the size is 1, repeat the pass until it
        // removes nothing, because removing one fault may make other faults removable.
        if size > 1 || kept.len() == before {
            size = if size == 1 {
                0
            } else {
                size.div_ceil(2).min(size - 1)
            };
        }
    }
    let only = (kept.len() < violation.faults.len())
        .then_some(kept)
        .or_else(|| run.only.clone());
    let verbose = Run {
        only,
        verbose: true,
        ..run.clone()
    };
    verbose
        .once()
        .expect_err("the same seed gives the same run")
}
