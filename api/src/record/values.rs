//! The bytes of values, and what readers get for them in each format.

use super::json::is_json;
use super::marks::{QUOTED_MARK, TEXT_MARK};
use super::{Batch, BatchError, Record, ValueKind, kafka, large};
use crate::wire::formats::ValueFormat;
use std::borrow::Cow;

/// A value with its kind.
pub type TypedValue<'a> = (ValueKind, Cow<'a, [u8]>);

impl<'a> Record<'a> {
    /// Returns what a Kafka consumer receives as the value. `None` for a tombstone.
    pub fn value_bytes(&self) -> Option<Cow<'a, [u8]>> {
        match (self.kind, self.value) {
            (ValueKind::None, _) => None,
            (ValueKind::Json, [b'"', .., TEXT_MARK]) => {
                Some(self.string().unwrap_or(self.value.into()))
            }
            _ => Some(self.unmarked_value().into()),
        }
    }

    /// Returns the text of a value that is a JSON string.
    pub fn string(&self) -> Option<Cow<'a, [u8]>> {
        match (self.kind, self.unmarked_value()) {
            (ValueKind::Json, [b'"', text @ .., b'"']) if !text.contains(&b'\\') => {
                Some(text.into())
            }
            (ValueKind::Json, json @ [b'"', ..]) => {
                let text: String = serde_json::from_slice(json).ok()?;
                Some(text.into_bytes().into())
            }
            _ => None,
        }
    }

    /// Returns the value without the mark that a string may have.
    pub fn unmarked_value(&self) -> &'a [u8] {
        match (self.kind, self.value) {
            (ValueKind::Json, [b'"', .., TEXT_MARK | QUOTED_MARK]) => self.value.trim_ascii_end(),
            _ => self.value,
        }
    }

    /// Returns the value as a reader gets it in a format.
    pub fn value_in(&self, format: ValueFormat) -> TypedValue<'a> {
        let auto = match self.kind {
            ValueKind::Json => (self.kind, self.value.trim_ascii().into()),
            ValueKind::None | ValueKind::Bytes => (self.kind, self.value.into()),
        };
        let is_json = self.kind == ValueKind::Json;
        let is_own_json = is_json && !self.value.ends_with(&[b'"', TEXT_MARK]);
        let is_string_for_text = is_json && matches!(self.value, [b'"', .., b'"' | TEXT_MARK]);

        let converted = match format {
            ValueFormat::Auto => None,
            ValueFormat::Json if is_own_json => None,
            ValueFormat::Json => self.value_bytes().and_then(as_json),
            ValueFormat::Text if is_string_for_text => None,
            ValueFormat::Text => self.value_bytes().map(|bytes| self.as_text(bytes)),
            ValueFormat::Bytes => self.value_bytes().map(|bytes| (ValueKind::Bytes, bytes)),
        };
        converted.unwrap_or(auto)
    }

    fn as_text(&self, bytes: Cow<'a, [u8]>) -> TypedValue<'a> {
        let beside = self.key.map_or(0, <[u8]>::len) + self.headers.len();
        let text = str::from_utf8(&bytes).ok();
        match text.and_then(|text| large::json_string(text, beside)) {
            Some(string) => (ValueKind::Json, string.into()),
            None => (ValueKind::Bytes, bytes),
        }
    }
}

fn as_json(bytes: Cow<'_, [u8]>) -> Option<TypedValue<'_>> {
    let trimmed = match is_json(&bytes).then_some(bytes)? {
        Cow::Borrowed(bytes) => bytes.trim_ascii().into(),
        Cow::Owned(bytes) => bytes.trim_ascii().to_vec().into(),
    };
    Some((ValueKind::Json, trimmed))
}

impl Batch {
    /// Calls `visit` with the bytes of each value, or with `None` for a tombstone.
    ///
    /// # Errors
    /// Same as [`Batch::plain`].
    pub fn each_value(&self, mut visit: impl FnMut(Option<&[u8]>)) -> Result<(), BatchError> {
        if self.is_kafka() {
            for record in kafka::records(&self.kafka_body()?, 0) {
                visit(record?.value);
            }
        } else {
            for record in self.dense()?.iter().flat_map(Self::records) {
                visit(record.value_bytes().as_deref());
            }
        }
        Ok(())
    }

    /// Replaces the values of a plain batch. The result has several batches only if the values
    /// have grown beyond the size of one.
    ///
    /// # Errors
    /// [`BatchError::Limits`] if a record no longer fits into any batch.
    pub fn with_values(
        &self,
        value_of: impl for<'a> Fn(&Record<'a>) -> TypedValue<'a>,
    ) -> Result<Vec<Self>, BatchError> {
        let is_unchanged = |record: Record<'_>| {
            let (kind, value) = value_of(&record);
            kind == record.kind && *value == *record.value
        };
        if self.records().all(is_unchanged) {
            return Ok(vec![self.clone()]);
        }

        let mut runs = self.runs(0..u64::MAX, usize::MAX);
        for (delta, record) in (0..).zip(self.records()) {
            let (kind, value) = value_of(&record);
            runs.push(delta, record.key, record.headers, kind, &value)?;
        }
        runs.finish()
    }
}

#[cfg(test)]
mod tests;
