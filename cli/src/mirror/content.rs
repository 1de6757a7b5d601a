//! What a source returns.

use crate::exit::Failure;
use pubsub_core::ids::{Offset, TopicName};
use pubsub_core::mirror::Status;
use pubsub_core::mirror::wire::{ItemResult, TopicSettings};
use pubsub_core::record::Batch;

pub(super) struct SourceTopics {
    pub(super) cluster_id: String,
    pub(super) topics: Vec<SourceTopic>,
}

pub(super) struct SourceTopic {
    pub(super) name: TopicName,
    /// Must change when the topic is recreated.
    pub(super) id: String,
    pub(super) settings: TopicSettings,
    /// The default, unless the source is Pubsub.
    pub(super) mirror: Status,
}

/// A part of a partition's log.
#[derive(Debug, Default)]
pub(super) struct Page {
    /// Committed records at their offsets, from the requested offset on. There are no markers,
    /// aborted records or empty batches. A batch's newest timestamp is its time for retention.
    pub(super) batches: Vec<Batch>,
    /// Where the next page starts: at least the requested offset, and at least the log start.
    /// Offsets below it that no batch covers become gaps.
    pub(super) next: Offset,
    pub(super) log_start: Offset,
    /// As in [`End::offset`].
    pub(super) end: Offset,
    /// Whether attempts of the read failed, so that the source may have restarted.
    pub(super) was_retried: bool,
    /// Changes whenever the source's log may have been replaced. `None` if that is unknown.
    pub(super) term: Option<u64>,
    /// See [`pubsub_core::mirror::wire::Exported::began_ms`].
    pub(super) began_ms: Option<i64>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct End {
    /// Every acknowledged record is below this offset, including those of open transactions.
    pub(super) offset: Offset,
    /// Whether the topic is frozen and the end can no longer change.
    pub(super) is_final: bool,
}

/// Gives the failure of a whole request to each of its `count` items.
pub(super) fn each<T>(
    result: Result<Vec<ItemResult<T>>, Failure>,
    count: usize,
) -> Vec<ItemResult<T>> {
    result.unwrap_or_else(|failure| {
        let failed = |_| Err(failure.message().to_owned());
        (0..count).map(failed).collect()
    })
}

pub(super) fn only<T>(result: Result<Vec<ItemResult<T>>, Failure>) -> ItemResult<T> {
    let first = each(result, 1).pop();
    first.unwrap_or_else(|| Err("the response is empty".to_owned()))
}
