//! Which workers hold *suspects*: jobs that may have crashed an earlier worker.

use crate::ids::Offset;
use std::collections::{BTreeMap, BTreeSet};

/// What a worker holds, and therefore which further suspects it may get.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::group) enum Holding {
    /// No suspect. It may get any.
    #[default]
    Nothing,
    /// Suspects that may run side by side. It gets no isolated one.
    Suspects,
    /// An isolated suspect. It gets no other.
    Isolated,
}

/// The suspects in flight at named workers.
#[derive(Debug, Default)]
pub(super) struct Suspects {
    by_offset: BTreeMap<Offset, (u64, Holding)>,
    by_worker: BTreeSet<(u64, Holding, Offset)>,
}

impl Suspects {
    pub(super) fn insert(&mut self, offset: Offset, worker: u64, holding: Holding) {
        self.by_offset.insert(offset, (worker, holding));
        self.by_worker.insert((worker, holding, offset));
    }

    pub(super) fn remove(&mut self, offset: Offset) {
        if let Some((worker, holding)) = self.by_offset.remove(&offset) {
            self.by_worker.remove(&(worker, holding, offset));
        }
    }

    pub(super) fn of(&self, worker: u64) -> Holding {
        let own = (worker, Holding::Nothing, 0)..=(worker, Holding::Isolated, Offset::MAX);
        let strictest = self.by_worker.range(own).next_back();
        strictest.map_or(Holding::Nothing, |(_, holding, _)| *holding)
    }
}
