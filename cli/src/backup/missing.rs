//! Describes data that a backup should hold, but that was unavailable or has been lost since.

use crate::exit::Failure;
use pubsub_core::ids::Offset;
use serde::Serialize;
use std::fmt;
use std::ops::Range;

/// One part of a backup that cannot be restored.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Missing {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) topic: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) partition: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) offsets: Option<Range<Offset>>,
    pub(super) what: String,
}

impl Missing {
    /// Reads an entry of a manifest's `unavailable`, which is the displayed text.
    pub(super) fn parse(text: &str) -> Self {
        Self::parse_with_partition(text).unwrap_or_else(|| Self {
            what: text.to_owned(),
            ..Self::default()
        })
    }

    fn parse_with_partition(text: &str) -> Option<Self> {
        let (topic, rest) = text.strip_prefix("topic ")?.split_once(", partition ")?;
        let (partition, rest) = rest.split_once(": ")?;
        let partition = partition.parse().ok()?;
        let Some((what, offsets)) = rest.split_once(" at offsets ") else {
            return Some(Self::in_partition(topic, partition, rest));
        };

        let (first, last) = offsets.split_once(" to ")?;
        let offsets = first.parse().ok()?..last.parse::<Offset>().ok()?.checked_add(1)?;
        Some(Self {
            offsets: Some(offsets),
            ..Self::in_partition(topic, partition, what)
        })
    }

    pub(super) fn in_partition(topic: &str, partition: u32, what: &str) -> Self {
        Self {
            topic: Some(topic.to_owned()),
            partition: Some(partition),
            offsets: None,
            what: what.to_owned(),
        }
    }

    /// Describes records that no replica could read.
    pub(super) fn corrupt(topic: &str, partition: u32, offsets: Range<Offset>) -> Self {
        Self {
            offsets: Some(offsets),
            ..Self::in_partition(topic, partition, "corrupt records")
        }
    }

    /// Describes the records that a transaction may hide.
    pub(super) fn hidden(topic: &str, partition: u32) -> Self {
        let what = "any records behind a transaction that outlasted --wait-for (see `pubsub transaction list`)";
        Self::in_partition(topic, partition, what)
    }

    /// Returns whether this may include some of a topic's consumer offsets.
    pub(crate) fn may_be_progress_of(&self, topic: &str) -> bool {
        self.partition.is_none() && self.topic.as_deref().is_none_or(|name| name == topic)
    }

    /// Fails with an error that lists `missing` below `summary`, unless the list is empty.
    pub(crate) fn check(missing: &[Self], summary: &str) -> Result<(), Failure> {
        if missing.is_empty() {
            return Ok(());
        }
        let lines: Vec<_> = missing.iter().map(Self::to_string).collect();
        let text = format!("{summary}. Missing:\n  {}", lines.join("\n  "));
        Err(Failure::local(text))
    }
}

impl fmt::Display for Missing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.topic, self.partition) {
            (Some(topic), Some(partition)) => write!(f, "topic {topic}, partition {partition}: ")?,
            (Some(topic), None) => write!(f, "topic {topic}: ")?,
            (None, _) => {}
        }
        f.write_str(&self.what)?;
        match &self.offsets {
            Some(offsets) => write!(f, " at offsets {} to {}", offsets.start, offsets.end - 1),
            None => Ok(()),
        }
    }
}
