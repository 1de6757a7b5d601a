//! Selectors, which choose several topics by name or pattern.

use crate::access::DEAD_LETTERS;
use crate::ids::{TopicName, is_reserved_topic};
use serde::{Deserialize, Serialize};
use std::cmp::max_by_key;
use std::fmt;
use std::str::FromStr;

/// The maximum number of names and patterns in a selector.
pub const ITEMS_MAX: usize = 32;
/// The maximum length of a selector's text, in bytes.
pub const BYTES_MAX: usize = 1_024;

/// A comma-separated list of topic names and patterns, such as `urgent,orders.*`. In a pattern, `*`
/// matches any text.
///
/// A pattern never matches an internal topic. It matches a name that ends in `.dead` only if the
/// pattern ends in `.dead` too, so that `orders.*` does not select dead letters.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Selector(String);

/// The error for a text that is not a valid selector.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0}; list up to {ITEMS_MAX} topic names or patterns, separated by commas, such as urgent,orders.*"
)]
pub struct InvalidSelector(&'static str);

impl Selector {
    /// Returns whether `text` is meant as a selector rather than as the name of one topic.
    pub fn is_meant(text: &str) -> bool {
        text.contains(['*', ','])
    }

    /// Returns the selector as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the names and patterns, in their order.
    pub fn items(&self) -> impl Iterator<Item = &str> {
        self.0.split(',')
    }

    /// Returns the items that are names rather than patterns.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.items().filter(|item| !item.contains('*'))
    }

    /// Returns the index of the first item that matches a topic, if any does.
    pub fn rank(&self, topic: &str) -> Option<usize> {
        self.items().position(|item| item_matches(item, topic))
    }

    /// Returns whether both selectors match some name, whether or not such a topic exists.
    pub fn overlaps(&self, other: &Self) -> bool {
        self.items()
            .any(|own| other.items().any(|item| items_overlap(own, item)))
    }
}

fn items_overlap(one: &str, other: &str) -> bool {
    let name = match (fixed_ends(one), fixed_ends(other)) {
        (None, _) => one.to_owned(),
        (_, None) => other.to_owned(),
        // If two patterns have a name in common, they have this one: the longer prefix, then the
        // text of both patterns, then the longer suffix.
        (Some(first), Some(second)) => {
            let prefix = max_by_key(first.0, second.0, |text| text.len());
            let suffix = max_by_key(first.1, second.1, |text| text.len());
            format!("{prefix}*{one}{other}*{suffix}").replace('*', "x")
        }
    };
    item_matches(one, &name) && item_matches(other, &name)
}

/// Returns the text before a pattern's first `*` and after its last, or `None` for a name.
fn fixed_ends(item: &str) -> Option<(&str, &str)> {
    Some((item.split_once('*')?.0, item.rsplit_once('*')?.1))
}

fn item_matches(item: &str, topic: &str) -> bool {
    let Some((prefix, rest)) = item.split_once('*') else {
        return item == topic;
    };
    let skips_dead_letters = topic.ends_with(DEAD_LETTERS) && !item.ends_with(DEAD_LETTERS);
    if is_reserved_topic(topic) || skips_dead_letters {
        return false;
    }

    let (inner, suffix) = rest.rsplit_once('*').unwrap_or(("", rest));
    let middle = topic
        .strip_prefix(prefix)
        .and_then(|rest| rest.strip_suffix(suffix));
    let find_parts = |middle: &str| {
        let mut parts = inner.split('*');
        parts
            .try_fold(middle, |rest, part| Some(rest.split_once(part)?.1))
            .is_some()
    };
    middle.is_some_and(find_parts)
}

impl FromStr for Selector {
    type Err = InvalidSelector;

    fn from_str(text: &str) -> Result<Self, InvalidSelector> {
        let is_valid = |item: &str| TopicName::try_from(item.replace('*', "x").as_str()).is_ok();

        if text.len() > BYTES_MAX || text.split(',').count() > ITEMS_MAX {
            Err(InvalidSelector("the list is too long"))
        } else if text.split(',').any(str::is_empty) {
            Err(InvalidSelector("the list has an empty item"))
        } else if !text.split(',').all(is_valid) {
            Err(InvalidSelector(
                "an item may have up to 249 letters, digits, '.', '_', '-' and '*'",
            ))
        } else {
            Ok(Self(text.to_owned()))
        }
    }
}

impl TryFrom<String> for Selector {
    type Error = InvalidSelector;

    fn try_from(text: String) -> Result<Self, InvalidSelector> {
        text.parse()
    }
}

impl From<Selector> for String {
    fn from(selector: Selector) -> Self {
        selector.0
    }
}

impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_has_the_rank_of_its_first_matching_item() {
        for (selector, topic, rank) in [
            ("urgent,orders.*,*", "urgent", Some(0)),
            ("urgent,orders.*,*", "orders.eu.new", Some(1)),
            ("urgent,orders.*,*", "orders", Some(2)),
            ("orders.*", "orders.", Some(0)),
            ("a*b*c", "abc", Some(0)),
            ("a*b*c*d", "a-c-b-d", None),
            ("ab*ba", "aba", None),
            ("*.eu", "orders.eu2", None),
            ("orders.*", "orders.eu.dead", None),
            ("orders.*.dead", "orders.eu.dead", Some(0)),
            ("orders.*,orders.dead", "orders.dead", Some(1)),
            ("*,__*", "__groups", None),
            ("*.dead", "__groups.dead", None),
            ("*", "__pubsub_next", None),
            ("*", "__debezium-heartbeat.x", Some(0)),
        ] {
            let parsed: Selector = selector.parse().unwrap();
            assert_eq!(parsed.rank(topic), rank, "{selector} {topic}");
        }
    }

    #[test]
    fn selectors_overlap_if_some_name_matches_both() {
        for (one, other, overlaps) in [
            ("orders.*", "orders.eu", true),
            ("orders.*", "*.eu", true),
            ("a*b*c", "a*d*c", true),
            ("a,b", "c,b", true),
            ("*.dead", "orders.*.dead", true),
            ("a,b", "c", false),
            ("orders.*", "orders", false),
            ("orders.*", "offers.*", false),
            ("*.eu", "*.us", false),
            ("orders.*", "orders.*.dead", false),
        ] {
            let [one, other] = [one, other].map(|text| text.parse::<Selector>().unwrap());
            assert_eq!(one.overlaps(&other), overlaps, "{one} {other}");
            assert_eq!(other.overlaps(&one), overlaps, "{other} {one}");
        }
    }

    #[test]
    fn regular_expressions_and_other_wildcards_are_rejected() {
        let long = ["a"; ITEMS_MAX + 1].join(",");
        for text in ["", "a,", "a, b", "orders.>", "orders\\..*", "a?", &long] {
            assert!(text.parse::<Selector>().is_err(), "{text}");
        }
    }
}
