//! Remembers when logs may have lost committed records, whose offsets other records then reuse.

use crate::clock::trusted_ms;
use pubsub_core::control::image::Image;
use pubsub_core::control::unclean_elections;
use pubsub_core::ids::TopicId;
use std::collections::BTreeMap;

/// The times at which this broker learned of possible losses, in milliseconds since 1970.
#[derive(Clone, Default)]
pub(crate) struct Losses {
    /// When this process joined its cluster. It cannot tell what happened before, and all volumes may
    /// have been restored from copies.
    joined_ms: i64,
    unclean_elections_ms: BTreeMap<TopicId, i64>,
}

impl Losses {
    /// Returns the time since which a topic has lost nothing.
    pub(crate) fn last_ms(&self, topic: TopicId) -> i64 {
        let election_ms = self.unclean_elections_ms.get(&topic);
        election_ms.copied().unwrap_or(self.joined_ms)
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
        let topics = unclean_elections(before, image);
        if topics.is_empty() {
            return None;
        }

        let mut losses = self.clone();
        let elections = &mut losses.unclean_elections_ms;
        elections.retain(|topic, _| image.topics.contains_key(topic));
        elections.extend(topics.into_iter().map(|topic| (topic, now_ms)));
        Some(losses)
    }
}
