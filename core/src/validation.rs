//! Decides whether a value matches its topic's format and schema. It judges the bytes that a Kafka
//! consumer would receive, so every protocol gets the same verdict.

mod cost;
mod patterns;
mod schema;

pub use schema::CompiledSchema;

use crate::record::{check_json_text, is_json};
use crate::wire::formats::ValueFormat;
use serde_json::value::RawValue;
use std::fmt;
use std::sync::Arc;

const REASON_BYTES_MAX: usize = 300;

/// What a topic requires of its values.
#[derive(Clone)]
pub struct Rules {
    pub format: ValueFormat,
    pub schema: Option<Arc<CompiledSchema>>,
}

/// Why a value is invalid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// A JSON pointer to the part of the value that is at fault. It is empty for the whole value.
    pub path: String,
    /// The reason. It can have the names of members, but none of their values.
    pub reason: String,
}

/// The result of checking a sequence of values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// How many values were checked.
    pub checked: usize,
    /// Each invalid value's index, up to the number that the caller wants explained, and its fault.
    pub explained: Vec<(usize, Violation)>,
    /// How many values were invalid.
    pub invalid: u64,
}

impl Rules {
    /// Checks the next value of a sequence. A tombstone, which is `None`, is valid.
    pub fn check(&self, value: Option<&[u8]>, findings: &mut Findings, explained_max: usize) {
        if let Some(value) = value
            && !self.accepts(value)
        {
            findings.invalid += 1;
            if findings.explained.len() < explained_max {
                let violation = self.explain(value);
                findings.explained.push((findings.checked, violation));
            }
        }
        findings.checked += 1;
    }

    /// Returns an upper bound for the work of checking values of this total size, as the number of
    /// times that a byte is visited.
    pub fn cost(&self, bytes: usize) -> usize {
        let passes = self.schema.as_ref().map_or(1, |it| it.passes());
        bytes.saturating_mul(passes)
    }

    fn accepts(&self, value: &[u8]) -> bool {
        match (self.format, &self.schema) {
            (ValueFormat::Json, Some(schema)) => schema.accepts(value),
            (ValueFormat::Json, None) => is_json(value),
            (ValueFormat::Text, _) => str::from_utf8(value).is_ok(),
            _ => true,
        }
    }

    fn explain(&self, value: &[u8]) -> Violation {
        if let Err(error) = str::from_utf8(value) {
            let at = error.valid_up_to();
            return Violation::of_value(format!("byte {at} is not valid UTF-8"));
        }
        if let Err(error) = serde_json::from_slice::<&RawValue>(value) {
            return Violation::of_value(format!("it is not JSON: {error}"));
        }
        match (check_json_text(value), &self.schema) {
            (Ok(()), Some(schema)) => schema.explain(value),
            (checked, _) => Violation::of_value(checked.err().unwrap_or_default()),
        }
    }
}

impl Violation {
    fn of_value(reason: impl Into<String>) -> Self {
        Self {
            path: String::new(),
            reason: reason.into(),
        }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.path.as_str() {
            "" => write!(f, "the value is invalid: {}", self.reason),
            path => write!(f, "the value is invalid at {path}: {}", self.reason),
        }
    }
}

fn shortened(mut text: String) -> String {
    if text.len() > REASON_BYTES_MAX {
        text.truncate(text.floor_char_boundary(REASON_BYTES_MAX));
        text.push('…');
    }
    text
}

#[cfg(test)]
mod tests;
