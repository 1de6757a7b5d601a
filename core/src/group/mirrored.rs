//! What a mirror's worker or a restore asks of a coordinator.

use super::work::SettingsChange;
use crate::backup::Progress;
use crate::mirror::wire::Part;
use crate::selector::Selector;
use serde::{Deserialize, Serialize};

/// The generation with which a restore stages its parts. No mirror has it.
pub const RESTORE_GENERATION: u64 = 0;

/// A change to one reader's state in a mirror. It can be repeated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MirrorEdit {
    /// Replaces the progress in a partition, or adds a later part or redriven dead letters.
    SetProgress(Progress),
    /// Removes the progress in a partition, or a queue's redriven dead letters in all partitions.
    RemoveProgress(Progress),
    /// Replaces the queue's settings with the defaults and this change, or removes them.
    SetQueue(Option<SettingsChange>),
    SetSelector(Selector, SettingsChange),
    RemoveSelector(Selector),
    /// Adds the progress of a backup, and moves nothing back.
    Import(Progress),
    /// Keeps an edit in memory until `Commit`. A part without an edit is only counted.
    Stage(Part, Option<Box<MirrorEdit>>),
    /// Fails with `NotFound` unless all parts are there, and so when it is repeated.
    Commit {
        transfer: u64,
        count: u32,
    },
}
