//! Background work. Tasks publish and read through the service, as the system principal.

pub(crate) mod compaction;
pub(crate) mod dead_letter;
pub(crate) mod delay;
pub(crate) mod disk;
pub(crate) mod key_index;
pub(crate) mod lag;
pub(crate) mod quarantine;
pub(crate) mod quotas;
pub(crate) mod rebalance;
pub(crate) mod rejoin;
pub(crate) mod repair;
pub(crate) mod retention;
pub(crate) mod scrub;
pub(crate) mod tally;
pub(crate) mod transactions;
