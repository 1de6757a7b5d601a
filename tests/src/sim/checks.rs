//! Checks the invariants of `docs/internals/protocol.md` on every step of a run. The checks observe
//! only external behavior: what was synced, sent, applied and exposed to readers.

mod balance;
mod copies;
pub mod groups;
pub mod logs;
pub mod metadata;
pub mod transactions;

use pubsub_core::invariants::Invariant;

/// A violated invariant, with a description of the violation.
pub type Broken = (Invariant, String);

/// The outcome of one check.
pub type Checked = Result<(), Broken>;

/// Fails with `invariant` unless `holds`.
pub(crate) fn ensure(
    holds: bool,
    invariant: Invariant,
    detail: impl FnOnce() -> String,
) -> Checked {
    if holds {
        Ok(())
    } else {
        Err((invariant, detail()))
    }
}
