//! When a replica may remove tombstones and transaction markers (C1).
//!
//! A repair, a mirror or a consumer may get one part of a log from one replica, and the next part
//! from another. It must not get a record from the first whose tombstone or marker the second has
//! removed. So these stay until every replica has compacted past them.

use crate::control::image::PartitionEntry;
use crate::ids::{BrokerId, Offset};
use crate::rules::{Rules, Weakening};

/// Why a replica keeps the others from removing tombstones and markers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Hold {
    /// It may not have received them yet.
    OutOfSync,
    /// Its broker did not report its progress, which a broker of version 0.4.0 never does.
    NoResponse,
    /// It may still have the records that they delete or decide.
    NotCompacted,
}

impl Hold {
    /// Returns the name that metrics use.
    pub fn name(self) -> &'static str {
        match self {
            Self::OutOfSync => "out_of_sync",
            Self::NoResponse => "no_response",
            Self::NotCompacted => "not_compacted",
        }
    }
}

/// Returns the replicas that keep `me` from removing the tombstones and markers below `end`.
/// `compacted_end` returns the progress that a broker has just reported.
pub fn holds(
    entry: &PartitionEntry,
    me: BrokerId,
    end: Offset,
    compacted_end: impl Fn(BrokerId) -> Option<Offset>,
    rules: Rules,
) -> Vec<(BrokerId, Hold)> {
    let hold = |id: BrokerId| {
        if !entry.isr.contains(&id) {
            return Some(Hold::OutOfSync);
        }
        if id == me || rules.without(Weakening::TombstonesRemovedAlone) {
            return None;
        }
        match compacted_end(id) {
            Some(compacted) => (compacted < end).then_some(Hold::NotCompacted),
            None => Some(Hold::NoResponse),
        }
    };

    let replicas = entry.replicas.iter();
    replicas.filter_map(|id| Some((*id, hold(*id)?))).collect()
}
