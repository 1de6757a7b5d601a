//! Records to be published.

use crate::trace::TraceContext;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use pubsub_api::limits::RECORD_BYTES_MAX;
pub use pubsub_api::record::KafkaForm;
use pubsub_api::wire::client::{Encoding, PublishRecord, ReadRecord};
use serde::Serialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::collections::BTreeMap;

/// Why a record is invalid.
#[derive(Debug, thiserror::Error)]
pub enum RecordError {
    /// The text is not JSON, or the value cannot be represented in JSON.
    #[error("the value is not JSON: {0}")]
    NotJson(#[source] serde_json::Error),
    /// The record exceeds a topic's default size limit.
    #[error(
        "the record is too large: it has {bytes} bytes, and the default limit is {RECORD_BYTES_MAX} bytes"
    )]
    TooLarge {
        /// The size of the key, headers and value, in bytes.
        bytes: usize,
    },
}

/// A record to publish. Its value is kept as JSON text, so that numbers of any size survive
/// unchanged.
#[derive(Clone, Debug)]
pub struct NewRecord {
    key: Option<Vec<u8>>,
    value: Box<RawValue>,
    value_encoding: Option<Encoding>,
    headers: Option<Box<RawValue>>,
    kafka: Option<Box<KafkaForm>>,
    is_json_null: bool,
}

/// The serialized form of one record in the body of a publish request.
#[derive(Serialize)]
pub(crate) struct Body<'a> {
    #[serde(flatten)]
    record: PublishRecord<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    kafka: Option<&'a KafkaForm>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    json_null: bool,
}

/// The body of a publish request that contains several records.
#[derive(Serialize)]
pub(crate) struct Bodies<'a> {
    pub(crate) records: Vec<Body<'a>>,
}

impl NewRecord {
    /// Creates a record from any value that can be serialized as JSON.
    ///
    /// # Errors
    /// [`RecordError::NotJson`] for maps whose keys are not strings.
    pub fn json(value: &impl Serialize) -> Result<Self, RecordError> {
        let value = serde_json::value::to_raw_value(value).map_err(RecordError::NotJson)?;
        Ok(Self::of(value))
    }

    /// Creates a record from JSON text. The text is published unchanged, except that line breaks
    /// and indentation are removed so that consumers can print the record on one line.
    ///
    /// # Errors
    /// [`RecordError::NotJson`].
    pub fn json_text(text: &str) -> Result<Self, RecordError> {
        let value: Box<RawValue> =
            serde_json::from_str(text.trim()).map_err(RecordError::NotJson)?;
        if !value.get().contains(['\n', '\r']) {
            return Ok(Self::of(value));
        }
        // Removing whitespace around line breaks cannot change the value. A JSON string cannot
        // contain a raw line break, so this whitespace is always outside of strings.
        let line: String = value.get().split(['\n', '\r']).map(str::trim).collect();
        Ok(Self::of(
            RawValue::from_string(line).map_err(RecordError::NotJson)?,
        ))
    }

    /// Creates a record from JSON text, keeping its line breaks.
    ///
    /// # Errors
    /// [`RecordError::NotJson`].
    pub fn json_verbatim(text: &str) -> Result<Self, RecordError> {
        serde_json::from_str(text)
            .map(Self::of)
            .map_err(RecordError::NotJson)
    }

    /// Creates a record whose value is arbitrary bytes.
    pub fn binary(value: &[u8]) -> Self {
        Self {
            value_encoding: Some(Encoding::Base64),
            ..Self::text(&BASE64_STANDARD.encode(value))
        }
    }

    /// Creates a record whose value is the JSON `null`. With the other constructors, `null` makes a
    /// tombstone. Brokers before 0.5.0 reject this record.
    pub fn json_null() -> Self {
        Self {
            is_json_null: true,
            ..Self::of(RawValue::NULL.to_owned())
        }
    }

    fn of(value: Box<RawValue>) -> Self {
        Self {
            key: None,
            value,
            value_encoding: None,
            headers: None,
            kafka: None,
            is_json_null: false,
        }
    }

    /// Creates a record whose value is a string.
    pub fn text(text: &str) -> Self {
        Self::json(&text).expect("text can always be written as JSON")
    }

    /// Sets the key. Records with the same key go to the same partition and stay in order.
    #[must_use]
    pub fn key(self, key: impl Into<String>) -> Self {
        self.binary_key(key.into())
    }

    /// Sets a key that need not be text.
    #[must_use]
    pub fn binary_key(mut self, key: impl Into<Vec<u8>>) -> Self {
        self.key = Some(key.into());
        self
    }

    /// Returns the key, if there is one and it is text.
    pub fn key_text(&self) -> Option<&str> {
        self.key_bytes().and_then(|key| str::from_utf8(key).ok())
    }

    /// Returns the key, if there is one.
    pub fn key_bytes(&self) -> Option<&[u8]> {
        self.key.as_deref()
    }

    /// Sets the headers.
    ///
    /// # Errors
    /// [`RecordError::NotJson`] if a value can't be written as JSON.
    pub fn headers(
        mut self,
        headers: &BTreeMap<String, serde_json::Value>,
    ) -> Result<Self, RecordError> {
        let text = serde_json::value::to_raw_value(headers).map_err(RecordError::NotJson)?;
        self.headers = (!headers.is_empty()).then_some(text);
        Ok(self)
    }

    /// Sets the headers to the JSON object in `text`, which is published unchanged.
    ///
    /// # Errors
    /// [`RecordError::NotJson`] if the text is not a JSON object.
    pub fn headers_text(mut self, text: &str) -> Result<Self, RecordError> {
        let headers: BTreeMap<Cow<'_, str>, IgnoredAny> =
            serde_json::from_str(text).map_err(RecordError::NotJson)?;
        let text = RawValue::from_string(text.to_owned()).map_err(RecordError::NotJson)?;
        self.headers = (!headers.is_empty()).then_some(text);
        Ok(self)
    }

    /// Adds the `traceparent` and `tracestate` headers. Call this method after setting the other
    /// headers.
    ///
    /// The record is left unchanged in these cases:
    ///
    /// - It already has a `traceparent` header.
    /// - It is a copy of a Kafka record.
    /// - The added headers would push its size over the default limit.
    #[must_use]
    pub fn trace_context(mut self, context: &TraceContext) -> Self {
        let added = context
            .added_to(self.headers.as_deref())
            .filter(|_| self.kafka.is_none());
        let Some(added) = added else { return self };
        let did_fit = self.check().is_ok();
        let original = self.headers.replace(added);
        if did_fit && self.check().is_err() {
            self.headers = original;
        }
        self
    }

    /// Marks the record as a copy of a Kafka record. Brokers before 0.3.0 reject such copies, and
    /// so do producers that are configured with a delay. One call of
    /// [`crate::producer::Producer::publish_many`] must not mix copies with other records.
    #[must_use]
    pub fn kafka_form(mut self, form: KafkaForm) -> Self {
        self.kafka = Some(Box::new(form));
        self
    }

    pub(crate) fn has_kafka_form(&self) -> bool {
        self.kafka.is_some()
    }

    /// Returns the size of the key, headers and value as brokers store them, in bytes. The size of
    /// a JSON value is the length of its JSON text, including the quotes around a string.
    pub fn bytes(&self) -> usize {
        let value = self.value.get();
        let value = match self.value_encoding {
            None => value.len(),
            // Four base64 characters encode three bytes.
            Some(Encoding::Base64) => value.trim_matches(['"', '=']).len() * 3 / 4,
        };
        self.key.as_ref().map_or(0, Vec::len)
            + value
            + self
                .headers
                .as_ref()
                .map_or(0, |headers| headers.get().len())
    }

    /// Checks the record's size against the default limit, which applies if a topic does not set
    /// `max_record_bytes`. Producers check the size before sending, so callers do not have to.
    ///
    /// # Errors
    /// [`RecordError::TooLarge`].
    pub fn check(&self) -> Result<(), RecordError> {
        let mut bytes = self.bytes();
        // When brokers check the size limit, they do not count the quotes and escape sequences of a
        // JSON string value. Subtract those bytes here too.
        if bytes > RECORD_BYTES_MAX
            && self.value_encoding.is_none()
            && let Ok(text) = serde_json::from_str::<String>(self.value.get())
        {
            bytes -= self.value.get().len() - text.len();
        }
        if bytes > RECORD_BYTES_MAX {
            Err(RecordError::TooLarge { bytes })
        } else {
            Ok(())
        }
    }

    pub(crate) fn body(&self) -> Body<'_> {
        Body {
            record: self.wire(),
            kafka: self.kafka.as_deref(),
            json_null: self.is_json_null,
        }
    }

    /// Returns the record in the form in which it is sent in a publish request. The result does not
    /// include the record's [`KafkaForm`].
    pub fn wire(&self) -> PublishRecord<'_> {
        let (key, key_encoding) = match self.key_bytes().map(|key| (key, str::from_utf8(key))) {
            None => (None, None),
            Some((_, Ok(text))) => (Some(Cow::Borrowed(text)), None),
            Some((bytes, Err(_))) => (
                Some(Cow::Owned(BASE64_STANDARD.encode(bytes))),
                Some(Encoding::Base64),
            ),
        };
        PublishRecord {
            key,
            key_encoding,
            value: &self.value,
            headers: self.headers.as_deref(),
            value_encoding: self.value_encoding,
        }
    }
}

impl TryFrom<&ReadRecord> for NewRecord {
    type Error = base64::DecodeError;

    /// Copies the key, value and headers of a record that was read. Fails if the key is not the
    /// base64 that its encoding announces.
    fn try_from(record: &ReadRecord) -> Result<Self, Self::Error> {
        let key = match (&record.key, record.key_encoding) {
            (None, _) => None,
            (Some(key), None) => Some(key.clone().into_bytes()),
            (Some(key), Some(Encoding::Base64)) => Some(BASE64_STANDARD.decode(key)?),
        };
        Ok(Self {
            key,
            value: record.value.clone(),
            value_encoding: record.value_encoding,
            headers: Some(record.headers.clone()).filter(|headers| headers.get() != "{}"),
            kafka: None,
            is_json_null: record.json_null,
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn numbers_beyond_doubles_are_sent_as_they_were_written() {
        let record = NewRecord::json_text(" 9007199254740993 \n")
            .unwrap()
            .key("k");
        let body = serde_json::to_string(&record.wire()).unwrap();
        assert_eq!(body, r#"{"key":"k","value":9007199254740993}"#);
        assert!(NewRecord::json_text("NaN").is_err());
    }

    #[test]
    fn a_document_of_several_lines_becomes_one() {
        let record =
            NewRecord::json_text("{\r\n  \"a b\": [1.10,\r    2],\n\t\"c\": \" \\n \"\n}\n")
                .unwrap();
        assert_eq!(record.value.get(), r#"{"a b": [1.10,2],"c": " \n "}"#);
    }

    #[test]
    fn keys_and_values_that_are_no_text_are_sent_as_base64() {
        let record = NewRecord::binary(&[0, 255])
            .binary_key([254])
            .headers_text(r#"{"n": 1.0}"#)
            .unwrap();
        let body = serde_json::to_string(&record.wire()).unwrap();
        assert_eq!(
            body,
            r#"{"key":"/g==","key_encoding":"base64","value":"AP8=","headers":{"n": 1.0},"value_encoding":"base64"}"#
        );
        assert_eq!(record.key_text(), None);
        assert!(NewRecord::text("").headers_text("[]").is_err());
    }

    #[test]
    fn bytes_are_counted_as_they_are_stored() {
        for length in [0, 1, 2, 3, RECORD_BYTES_MAX] {
            let record = NewRecord::binary(&vec![255; length]);
            assert_eq!(record.bytes(), length);
            assert!(record.check().is_ok());
        }
        assert!(
            NewRecord::binary(&vec![0; RECORD_BYTES_MAX + 1])
                .check()
                .is_err()
        );
    }

    #[test]
    fn a_record_past_the_limit_is_refused_before_it_is_sent() {
        assert!(NewRecord::text("small").check().is_ok());
        assert!(
            NewRecord::text(&"\"".repeat(RECORD_BYTES_MAX))
                .check()
                .is_ok()
        );
        let large = NewRecord::text(&"x".repeat(RECORD_BYTES_MAX + 1));
        assert!(matches!(large.check(), Err(RecordError::TooLarge { .. })));
    }
}
