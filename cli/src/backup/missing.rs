//! Describes data that a backup should hold, but that was unavailable or has been lost since.

use super::manifest::{Manifest, parse_corrupt};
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
    /// Returns what was unavailable while a finished backup was taken.
    pub(crate) fn unsaved(manifest: &Manifest) -> Vec<Self> {
        let mut all = Vec::new();
        for topic in &manifest.topics {
            all.extend(topic.unsaved().into_iter().map(|partition| Self {
                topic: Some(topic.name.clone()),
                partition: Some(partition),
                offsets: None,
                what: "all records".to_owned(),
            }));
        }
        for what in &manifest.unavailable {
            all.push(match parse_corrupt(what) {
                Some((topic, partition, offsets)) => Self::corrupt(topic, partition, offsets),
                None => Self {
                    what: what.clone(),
                    ..Self::default()
                },
            });
        }
        all
    }

    /// Describes records that no replica could read. [`parse_corrupt`] reads the displayed text.
    pub(super) fn corrupt(topic: &str, partition: u32, offsets: Range<Offset>) -> Self {
        Self {
            topic: Some(topic.to_owned()),
            partition: Some(partition),
            offsets: Some(offsets),
            what: "corrupt records".to_owned(),
        }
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
