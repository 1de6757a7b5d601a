//! Requests about a selector, which is a list of topic names and patterns.
//!
//! The broker that a client is connected to resolves the selector, because only that broker knows
//! the client's grants. The coordinator therefore never adds a topic to what a request lists.

mod limit;

pub use limit::Limit;

use super::work::{SettingsChange, Take, Worked, hash_of_key};
use crate::ids::{Offset, TopicId, TopicName};
use crate::selector::Selector;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The number of stored selectors at which a group or consumer can add no more by reading, except
/// reserved ones. Each can list a thousand topics. Evicting one instead would break W6.
pub const SELECTORS_MAX: usize = 32;
/// How many more each principal can add to a group, so that no reader can lock out the others.
pub const RESERVED_PER_PRINCIPAL: usize = 8;
/// The number of stored selectors at which reserved ones are refused too.
pub const READER_SELECTORS_MAX: usize = 3 * SELECTORS_MAX;
/// The same for a change of settings. It is higher, so that readers cannot lock out managers.
pub const MANAGED_SELECTORS_MAX: usize = 4 * SELECTORS_MAX;

/// The topics that a selector matches, each with its number of partitions.
pub type Matches = BTreeMap<TopicId, u32>;

/// What a reader requests for a selector.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Operation {
    /// Takes jobs from one of the topics.
    Take(TakeAny),
    /// Stores default settings, and applies them to the topics that match now.
    Configure(Box<Configure>),
    /// Stores the selector with the topics that match now, unless it is already stored.
    FirstMatches(Matches),
    /// The same within a principal's [`RESERVED_PER_PRINCIPAL`]. Requires
    /// `Feature::ReservedSelectors`.
    ReservedFirstMatches { principal: String, matches: Matches },
}

/// A worker's request for the jobs of several topics.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TakeAny {
    /// The [`digest`] of the candidates.
    pub digest: u64,
    /// Sent only after [`SelectorReply::NeedsCandidates`], so that the cost of an idle worker does not
    /// depend on the number of topics.
    pub candidates: Option<Vec<Candidate>>,
    pub take: Take,
}

/// A topic that a worker may take jobs from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Candidate {
    pub topic: TopicId,
    pub name: TopicName,
    pub partitions: u32,
    /// Topics with a lower rank are served first. Those with the same rank take turns.
    pub rank: usize,
    /// The partitions that a Kafka share consumer takes from. It has named the topic, so the
    /// selector need not match. Requires `Feature::ShareGroups`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub only: Option<BTreeSet<u32>>,
}

/// A change to a selector's default settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Configure {
    /// Its `begin` is only stored. Each topic has its own [`Target::ends`].
    pub change: SettingsChange,
    pub targets: Vec<Target>,
}

/// A topic that matches while a selector's settings change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    pub topic: TopicId,
    pub name: TopicName,
    pub partitions: u32,
    /// The end offset of each partition, if the group is to start there.
    pub ends: Option<Vec<Offset>>,
}

/// The response to an [`Operation`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[allow(
    clippy::large_enum_variant,
    reason = "the large variant is the usual one"
)]
pub enum SelectorReply {
    Worked(WorkedAny),
    /// The take must be repeated with its candidates.
    NeedsCandidates,
    /// A matching topic was created, so the selector must be resolved again.
    NewTopic,
    /// The settings are stored, and apply to all targets but the listed ones.
    Configured(Vec<(TopicName, LeftOut)>),
    /// The topics that matched when the selector was stored.
    FirstMatches(Matches),
    /// Nothing was stored, because the reader has too many selectors.
    TooManySelectors,
}

/// The result of a [`TakeAny`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkedAny {
    /// The topic of the jobs. Without jobs, the topic that `worked.blocked` is about, if any.
    pub topic: Option<TopicId>,
    pub worked: Worked,
    pub left_out: Vec<(TopicName, LeftOut)>,
}

/// Why a group does not use a matching topic as a work queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LeftOut {
    #[error("the group reads it as a consumer group")]
    Consumed,
    #[error("its name is too long to add the dead-letter suffix: set dead_letter_topic")]
    NoDeadLetterTopic,
}

/// Identifies a selector together with the topics that it resolved to.
pub fn digest(selector: &Selector, candidates: &[Candidate]) -> u64 {
    hash_of_key(&serde_json::to_vec(&(selector, candidates)).expect("plain data"))
}

/// Returns whether `selector` lists `topic` by its name, and not only through a pattern.
pub fn is_listed(selector: &Selector, topic: &TopicName) -> bool {
    let mut names = selector.names();
    names.any(|name| name == topic.as_str())
}
