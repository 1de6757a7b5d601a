//! The bytes of values, and what readers get for them in each format.

use super::json::is_json;
use super::marks::{SCALAR_MARK, TEXT_MARK};
use super::{Batch, BatchError, Record, ValueKind, kafka, large};
use crate::wire::formats::ValueFormat;
use std::borrow::Cow;

/// A value with its kind.
pub type TypedValue<'a> = (ValueKind, Cow<'a, [u8]>);

impl<'a> Record<'a> {
    /// Returns what a Kafka consumer receives as the value. `None` for a tombstone.
    pub fn value_bytes(&self) -> Option<Cow<'a, [u8]>> {
        match self.kind {
            ValueKind::None => None,
            ValueKind::Json if self.is_text() => Some(self.string().unwrap_or(self.value.into())),
            ValueKind::Json | ValueKind::Bytes => Some(self.unmarked_value().into()),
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

    /// Returns the value without the mark that it may have.
    pub fn unmarked_value(&self) -> &'a [u8] {
        match self.is_text() || self.is_kafka_scalar() {
            true => self.value.trim_ascii_end(),
            false => self.value,
        }
    }

    /// Returns the value as brokers before 0.6.0 expect it, who know marks only on strings.
    pub fn value_with_string_marks(&self) -> &'a [u8] {
        match self.value {
            [b'"', ..] => self.value,
            _ => self.unmarked_value(),
        }
    }

    /// Returns whether the value is a string whose bytes are its text.
    fn is_text(&self) -> bool {
        self.kind == ValueKind::Json && matches!(self.value, [b'"', .., TEXT_MARK])
    }

    /// Returns whether the value is Kafka text that parses as JSON, but is no object or array.
    fn is_kafka_scalar(&self) -> bool {
        self.kind == ValueKind::Json
            && self.value.ends_with(&[SCALAR_MARK])
            && !matches!(self.value.trim_ascii_start(), [b'{' | b'[', ..])
    }

    /// Returns a value that was published over HTTP as a topic with this format stores it.
    pub fn stored_in(&self, format: ValueFormat) -> TypedValue<'a> {
        let is_string = self.kind == ValueKind::Json && self.value.starts_with(b"\"");
        let converted = match format {
            ValueFormat::Legacy | ValueFormat::Json => None,
            ValueFormat::Auto => {
                is_string.then(|| (self.kind, [self.value, &[TEXT_MARK]].concat().into()))
            }
            ValueFormat::Text | ValueFormat::Bytes => {
                self.string().map(|text| (ValueKind::Bytes, text))
            }
        };
        converted.unwrap_or((self.kind, self.value.into()))
    }

    /// Returns the value as a reader gets it in a format.
    pub fn value_in(&self, format: ValueFormat) -> TypedValue<'a> {
        let unconverted = match self.kind {
            ValueKind::Json => (self.kind, self.value.trim_ascii().into()),
            ValueKind::None | ValueKind::Bytes => (self.kind, self.value.into()),
        };
        let is_json = self.kind == ValueKind::Json;
        let is_string_for_text = is_json && matches!(self.value, [b'"', .., b'"' | TEXT_MARK]);
        let as_text = || self.value_bytes().map(|bytes| self.as_text(bytes));

        let converted = match format {
            ValueFormat::Auto if self.is_kafka_scalar() => as_text(),
            ValueFormat::Auto | ValueFormat::Legacy => None,
            ValueFormat::Json if is_json && !self.is_text() => None,
            ValueFormat::Json => self.value_bytes().and_then(as_json),
            ValueFormat::Text if is_string_for_text => None,
            ValueFormat::Text => as_text(),
            ValueFormat::Bytes => self.value_bytes().map(|bytes| (ValueKind::Bytes, bytes)),
        };
        converted.unwrap_or(unconverted)
    }

    /// Returns the white space that the producer sent before and after the JSON that a reader gets
    /// in a format. Returns `None` if the reader can tell without it what was sent: the text of a
    /// string, or any other JSON as it is.
    pub fn padding_in(&self, format: ValueFormat) -> Option<[String; 2]> {
        let (ValueKind::Json, json) = self.value_in(format) else {
            return None;
        };
        // Only in the format `json` did a publisher mean the quotes of its string.
        if format != ValueFormat::Json && self.kind == ValueKind::Json && *self.value == *json {
            return None;
        }

        let bytes = self.value_bytes()?;
        let needs_nothing = bytes.len() == json.len() && !json.starts_with(b"\"");
        if needs_nothing || *bytes.trim_ascii() != *json {
            return None;
        }
        let start = bytes.len() - bytes.trim_ascii_start().len();
        let around = [&bytes[..start], &bytes[start + json.len()..]];
        Some(around.map(|space| String::from_utf8_lossy(space).into_owned()))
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
