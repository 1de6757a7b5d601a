//! How many topics one reader of a selector gets, and which ones if more match.

use super::is_listed;
use crate::control::image::TopicEntry;
use crate::limits::SELECTED_PARTITIONS_MAX;
use crate::selector::Selector;

/// The limit for one kind of reader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limit {
    topics: usize,
    partitions: usize,
    remedy: &'static str,
}

impl Limit {
    /// For workers, and readers without a group.
    pub const GENERAL: Self = Self {
        topics: SELECTED_PARTITIONS_MAX,
        partitions: SELECTED_PARTITIONS_MAX,
        remedy: "use narrower patterns",
    };
    /// For members of a consumer group. Each join rebalances and stores the whole group, so more
    /// topics would occupy a coordinator that groups share.
    pub const MEMBER: Self = Self {
        topics: 200,
        ..Self::GENERAL
    };
    /// For streams whose position is only in their event ids. Every event repeats the id, and
    /// proxies limit the size of the header that carries it back.
    pub const EVENT_ID: Self = Self {
        partitions: 128,
        remedy: "add consumer_id, so that the broker stores the offsets instead of the event id",
        ..Self::GENERAL
    };

    pub const fn partitions(self) -> usize {
        self.partitions
    }

    /// Returns how much of the limit `topics` need, in percent, rounded up.
    pub fn percent(self, topics: &[&TopicEntry]) -> usize {
        let of_partitions = (100 * partitions_of(topics)).div_ceil(self.partitions);
        of_partitions.max((100 * topics.len()).div_ceil(self.topics))
    }

    /// Returns the topics that a reader must do without, oldest first.
    ///
    /// Listed topics have precedence, and then older ones, so a new topic displaces no other. The
    /// topic that crosses the limit is kept, so none is lost by gaining partitions itself.
    pub fn omitted<'a>(
        self,
        selector: &Selector,
        topics: &[&'a TopicEntry],
    ) -> Vec<&'a TopicEntry> {
        if self.percent(topics) <= 100 {
            return Vec::new();
        }

        let mut topics = topics.to_vec();
        topics.sort_by_cached_key(|it| (!is_listed(selector, &it.name), it.created, &it.name));

        let (mut kept, mut partitions) = (0, 0);
        while kept < self.topics.min(topics.len()) && partitions < self.partitions {
            partitions += topics[kept].partitions.len();
            kept += 1;
        }
        topics.split_off(kept)
    }

    /// Says how `topics` exceed the limit, and what to do. Returns `None` if they do not.
    pub fn excess(self, selector: &Selector, topics: &[&TopicEntry]) -> Option<String> {
        let partitions = partitions_of(topics);
        let (count, unit, limit) = if partitions > self.partitions {
            (partitions, "partitions", self.partitions)
        } else if topics.len() > self.topics {
            (topics.len(), "topics", self.topics)
        } else {
            return None;
        };
        Some(format!(
            "{selector} matches {count} {unit}, and the limit for this kind of reader is {limit}: {}",
            self.remedy
        ))
    }
}

fn partitions_of(topics: &[&TopicEntry]) -> usize {
    topics.iter().map(|topic| topic.partitions.len()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::fixture::add_topic;
    use crate::control::image::Op;

    const SMALL: Limit = Limit {
        topics: 3,
        partitions: 10,
        remedy: "",
    };

    /// Returns the omitted ones among topics with these names and partitions, created in this order.
    fn omitted(selector: &str, topics: &[(&str, usize)]) -> Vec<String> {
        let entry = |(created, (name, partitions)): (u64, &(&str, usize))| {
            let Op::AddTopic { entry, .. } = add_topic(name, 1, &[1]) else {
                unreachable!()
            };
            TopicEntry {
                created: Some(created),
                partitions: vec![entry.partitions[0].clone(); *partitions],
                ..TopicEntry::clone(&entry)
            }
        };
        let entries: Vec<TopicEntry> = (0..).zip(topics).map(entry).collect();
        let omitted = SMALL.omitted(&selector.parse().unwrap(), &Vec::from_iter(&entries));
        omitted.iter().map(|it| it.name.to_string()).collect()
    }

    #[test]
    fn the_newest_topics_are_omitted_unless_they_are_listed() {
        let topics = [("d", 1), ("c", 1), ("b", 1), ("a", 1)];
        assert!(omitted("*", &topics[..3]).is_empty());
        assert_eq!(omitted("*", &topics), ["a"]);
        assert_eq!(omitted("*,a", &topics), ["b"]);
    }

    #[test]
    fn the_topic_that_crosses_the_limit_is_kept() {
        assert!(omitted("*", &[("b", 9), ("a", 50)]).is_empty());
        assert_eq!(omitted("*", &[("b", 10), ("a", 1)]), ["a"]);
    }
}
