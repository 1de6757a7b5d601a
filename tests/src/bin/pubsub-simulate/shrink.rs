//! Shortens a failing plan, for as long as it fails in the same way.

use crate::model::Outcome;
use crate::model::plan::{Plan, Setup};
use crate::trial::{self, kind_of};
use anyhow::Result;
use std::time::{Duration, Instant};

/// Any change to a plan also changes its schedule, which can hide a race. So later passes try
/// other schedules.
const PASSES: u64 = 3;

const SIMPLIFICATIONS: &[fn(&mut Setup)] = &[
    |setup| setup.has_concurrent_clients = false,
    |setup| setup.forces_promotion = false,
    |setup| setup.has_standby = false,
    |setup| setup.splits_packets = false,
    |setup| setup.setbacks.clear(),
    |setup| setup.is_encrypted = false,
    |setup| setup.is_authenticated = false,
    |setup| setup.is_balanced = false,
];

/// A plan, and the message with which it fails.
#[derive(Clone)]
pub(crate) struct Failing {
    pub(crate) plan: Plan,
    pub(crate) message: String,
}

impl Failing {
    pub(crate) fn shrink(&mut self, time_max: Duration) -> Result<()> {
        let deadline = Instant::now() + time_max;
        for simplify in SIMPLIFICATIONS {
            let mut simpler = self.plan.clone();
            simplify(&mut simpler.setup);
            if simpler.setup != self.plan.setup && Instant::now() < deadline {
                self.adopt(simpler)?;
            }
        }

        for pass in 0..PASSES {
            let mut length = self.plan.operations.len();
            while length > 1 {
                length = length.div_ceil(2);
                self.remove_chunks(length, pass, deadline)?;
            }
        }
        Ok(())
    }

    fn remove_chunks(&mut self, length: usize, pass: u64, deadline: Instant) -> Result<()> {
        let mut start = 0;
        while start < self.plan.operations.len() && Instant::now() < deadline {
            let mut shorter = self.plan.clone();
            shorter.setup.seed = shorter.setup.seed.wrapping_add(pass);
            shorter
                .operations
                .drain(start..self.plan.operations.len().min(start + length));
            if !self.adopt(shorter)? {
                start += length;
            }
        }
        Ok(())
    }

    /// Replaces the plan with `plan` if that fails in the same way.
    fn adopt(&mut self, plan: Plan) -> Result<bool> {
        match trial::run(&plan, None)?.0.outcome {
            Outcome::Failed(message) if kind_of(&message) == kind_of(&self.message) => {
                *self = Self { plan, message };
                Ok(true)
            }
            Outcome::Failed(_) | Outcome::Passed | Outcome::Undecided(_) => Ok(false),
        }
    }

    /// Removes the operations after the one that failed.
    pub(crate) fn truncate(&mut self, count: usize) -> Result<()> {
        if count < self.plan.operations.len() {
            let mut shorter = self.plan.clone();
            shorter.operations.truncate(count);
            self.adopt(shorter)?;
        }
        Ok(())
    }
}
