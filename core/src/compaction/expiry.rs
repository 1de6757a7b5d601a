//! Tells which tombstones and markers compaction may have removed, from the time of their append.
//!
//! A topic's settings alone do not say so, because they may have been different.

use crate::control::image::{Image, Op, StoredConfig, TopicEntry};
use crate::control::kafka_settings::compaction_timing;
use crate::feature::Feature;

/// How long replicas may still apply a topic's previous settings after a request to change them.
const CHANGE_DELAY_MS: i64 = 60_000;

/// What decides whether a topic's tombstones and markers are still there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Expiry {
    /// Whether the topic is compacted now.
    pub is_compacted: bool,
    /// Half the time for which tombstones are kept. The other half allows for clocks that differ,
    /// and lasts until a reader's next check.
    pub safe_age_ms: i64,
    earlier_ms: Option<i64>,
}

impl Expiry {
    /// Returns the expiry that a topic's metadata implies.
    pub fn of(topic: &TopicEntry) -> Self {
        Self {
            is_compacted: topic.config.compact,
            safe_age_ms: safe_age_ms(&topic.config),
            earlier_ms: topic.tombstones_expired_ms,
        }
    }

    /// Returns whether the topic is compacted, or is known to have been.
    pub fn was_ever_compacted(self) -> bool {
        self.is_compacted || self.earlier_ms.is_some()
    }

    /// Returns the latest time at which a removed tombstone or marker can have been appended, if the
    /// topic was ever compacted.
    pub fn removable_until_ms(self) -> Option<i64> {
        self.is_compacted.then_some(i64::MAX).or(self.earlier_ms)
    }

    /// Returns whether records that were read at `read_ms` may have been deleted since, by tombstones
    /// that are gone again.
    pub fn outdates(self, read_ms: i64, now_ms: i64) -> bool {
        let removable_ms = self.removable_until_ms();
        removable_ms.is_some_and(|ms| read_ms <= ms.min(self.expired_ms(now_ms)))
    }

    /// Returns the time after which all appended tombstones and markers are still there.
    pub fn expired_ms(self, now_ms: i64) -> i64 {
        let current_ms = now_ms.saturating_sub(self.safe_age_ms);
        current_ms.max(self.earlier_ms.unwrap_or(i64::MIN))
    }
}

fn safe_age_ms(config: &StoredConfig) -> i64 {
    compaction_timing(config).tombstone_ms / 2
}

/// Returns the operation that records what has expired so far, if `op` keeps a compacted topic's
/// tombstones for longer or ends its compaction.
pub(crate) fn before(image: &Image, op: &Op, now_ms: i64) -> Option<Op> {
    let Op::SetTopicConfig { id, config } = op else {
        return None;
    };
    let expiry = Expiry::of(image.topics.get(id)?);
    let keeps_longer = !config.compact || safe_age_ms(config) > expiry.safe_age_ms;
    let is_needed = expiry.is_compacted && keeps_longer && image.has(Feature::EarlierExpiry);
    is_needed.then(|| Op::SetTombstonesExpired {
        id: *id,
        ms: expiry.expired_ms(now_ms.saturating_add(CHANGE_DELAY_MS)),
    })
}

#[cfg(test)]
mod tests;
