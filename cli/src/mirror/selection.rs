//! Which topics a command covers.

use crate::snapshot::GroupState;
use pubsub_core::access::DEAD_LETTERS;
use pubsub_core::selector::Selector;
use std::collections::BTreeSet;

/// The topics that the user named, and their dead-letter topics. A job counts as finished once its
/// dead letter is written, so a mirror without those topics would lose it.
pub(super) struct Selection {
    selectors: Vec<Selector>,
    names: BTreeSet<String>,
}

impl Selection {
    pub(super) fn new(selectors: Vec<Selector>) -> Self {
        Self {
            selectors,
            names: BTreeSet::new(),
        }
    }

    /// Returns whether the user named no topics.
    pub(super) fn is_open(&self) -> bool {
        self.selectors.is_empty()
    }

    pub(super) fn add(&mut self, name: &str) {
        self.names.insert(name.to_owned());
    }

    pub(super) fn contains(&self, name: &str) -> bool {
        let is_of_selected = || {
            name.strip_suffix(DEAD_LETTERS)
                .is_some_and(|topic| self.contains(topic))
        };
        self.names.contains(name)
            || self.selectors.iter().any(|it| it.rank(name).is_some())
            || is_of_selected()
    }

    /// Adds the dead-letter topics of the queues of selected topics, and of theirs in turn.
    pub(super) fn add_dead_letter_topics(&mut self, groups: &GroupState) {
        loop {
            let missing: Vec<&String> = groups
                .queues
                .iter()
                .filter(|(_, queue)| self.contains(&queue.topic))
                .filter_map(|(_, queue)| queue.dead_letter_topic.as_ref())
                .filter(|name| !self.contains(name))
                .collect();
            if missing.is_empty() {
                return;
            }
            self.names.extend(missing.into_iter().cloned());
        }
    }
}
