//! Remembers when logs may have lost committed records, whose offsets other records then reuse.

use crate::clock::trusted_ms;
use pubsub_core::control::image::{Image, TopicEntry};
use pubsub_core::control::unclean_elections;
use pubsub_core::ids::TopicId;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The times at which this broker learned of possible losses, in milliseconds since 1970.
#[derive(Clone, Default)]
pub(crate) struct Losses {
    /// When this process joined its cluster. It cannot tell what happened before, and all volumes may
    /// have been restored from copies.
    joined_ms: i64,
    unclean_elections_ms: BTreeMap<TopicId, i64>,
    /// A promoted mirror cannot tell what its source had lost before.
    promotions_ms: BTreeMap<TopicId, i64>,
}

impl Losses {
    /// Returns the time before which all volumes may have been restored.
    pub(crate) fn joined_ms(&self) -> i64 {
        self.joined_ms
    }

    /// Returns the time since which a topic has lost nothing.
    pub(crate) fn last_ms(&self, topic: TopicId) -> i64 {
        let election_ms = self.unclean_elections_ms.get(&topic);
        election_ms.copied().unwrap_or(self.joined_ms)
    }

    /// Like [`Self::last_ms`], but also considers the source of a promoted mirror.
    pub(crate) fn last_with_source_ms(&self, topic: TopicId) -> i64 {
        let promotion_ms = self.promotions_ms.get(&topic).copied();
        self.last_ms(topic).max(promotion_ms.unwrap_or(i64::MIN))
    }

    /// Returns the losses that are known once `image` follows `before`, if there are new ones.
    pub(super) fn after(&self, before: Option<&Image>, image: &Image) -> Option<Self> {
        let now_ms = trusted_ms();
        let Some(before) = before else {
            return Some(Self {
                joined_ms: now_ms,
                ..Self::default()
            });
        };
        let (elected, promoted) = (unclean_elections(before, image), promotions(before, image));
        if elected.is_empty() && promoted.is_empty() {
            return None;
        }

        let note = |times: &mut BTreeMap<TopicId, i64>, topics: Vec<TopicId>| {
            times.retain(|topic, _| image.topics.contains_key(topic));
            times.extend(topics.into_iter().map(|topic| (topic, now_ms)));
        };
        let mut losses = self.clone();
        note(&mut losses.unclean_elections_ms, elected);
        note(&mut losses.promotions_ms, promoted);
        Some(losses)
    }
}

/// Returns the topics that have inherited a source's positions between two images.
fn promotions(before: &Image, image: &Image) -> Vec<TopicId> {
    let is_promoted = |(id, entry): &(&TopicId, &Arc<TopicEntry>)| {
        let inherited = &entry.mirroring.inherited;
        let had_it = |old: &Arc<TopicEntry>| old.mirroring.inherited == *inherited;
        inherited.is_some() && !before.topics.get(*id).is_some_and(had_it)
    };
    let promoted = image.topics.iter().filter(is_promoted);
    promoted.map(|(id, _)| *id).collect()
}
