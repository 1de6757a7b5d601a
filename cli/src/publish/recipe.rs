//! Converting input lines to records.

use super::warnings::Warnings;
use crate::exit::with_nearest;
use crate::subscribe::format::one_line;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use pubsub_client::record::{KafkaForm, NewRecord, RecordError};
use pubsub_client::text::ZERO_BYTES;
use pubsub_client::trace::TraceContext;
use pubsub_core::wire::client::Encoding;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;
use std::collections::BTreeMap;

const BINARY_HINT: &str = "use --bytes for binary data";

/// How the content of a line is interpreted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Content {
    Text,
    Json,
    Bytes,
    /// The line is ignored, and the record has no value.
    Tombstone,
    /// The line is a complete record in JSON. If `keep_partition` is true, the line must name a
    /// partition, and the record is published to that partition.
    Record {
        keep_partition: bool,
    },
}

/// The reason why a line is not a valid record, and a hint on how to fix it.
#[derive(Debug)]
pub(super) struct Refusal {
    pub(super) reason: String,
    pub(super) hint: Option<&'static str>,
}

impl Refusal {
    pub(super) fn new(reason: impl Into<String>) -> Self {
        Self {
            reason: reason.into(),
            hint: None,
        }
    }

    /// The error for input that cannot be read or decoded.
    pub(super) fn unread(error: &std::io::Error) -> Self {
        let is_malformed = error.kind() == std::io::ErrorKind::InvalidData;
        Self {
            reason: error.to_string(),
            hint: is_malformed.then_some(BINARY_HINT),
        }
    }

    fn no_json(error: &RecordError) -> Self {
        let unfinished = matches!(error, RecordError::NotJson(error) if error.is_eof());
        let hint = if unfinished {
            "if the JSON spans several lines, add --whole to publish the file as one record. To publish one \
             record per JSON document, use `jq -c . FILE | pubsub publish TOPIC --json`. For one record per \
             array element, use `jq -c '.[]' FILE` in that pipeline"
        } else {
            "to publish the lines as text, omit --json; to convert CSV to JSON, use \
             `mlr --icsv --ojsonl cat FILE`"
        };
        Self {
            reason: format!("invalid JSON payload: {}", at_column(error)),
            hint: Some(hint),
        }
    }
}

/// Returns the text of a JSON error without its "line 1". Each input line is parsed on its own, so
/// only the column is meaningful, and the input line number is reported separately.
fn at_column(error: impl ToString) -> String {
    error
        .to_string()
        .replace(" at line 1 column ", " at column ")
}

/// Converts lines to records.
#[derive(Debug)]
pub(super) struct Recipe {
    pub(super) content: Content,
    pub(super) key: Option<String>,
    pub(super) headers: BTreeMap<String, serde_json::Value>,
    /// The trace context to add to each record. It is not added with `Content::Record`, because
    /// those records are copied exactly.
    pub(super) trace: Option<TraceContext>,
    pub(super) warnings: Option<Warnings>,
}

/// Returns the W3C trace context from the environment variables `TRACEPARENT` and `TRACESTATE`. An
/// invalid context is ignored, as the W3C specification requires.
pub(super) fn inherited_trace() -> Option<TraceContext> {
    TraceContext::new(
        &std::env::var("TRACEPARENT").ok()?,
        std::env::var("TRACESTATE").ok().as_deref(),
    )
}

impl Recipe {
    /// Returns the line's record, and its target partition if it names one. Returns `None` for a
    /// blank line in JSON input.
    pub(super) fn record(&self, line: &[u8]) -> Result<Option<(Option<u32>, NewRecord)>, Refusal> {
        let text = || {
            str::from_utf8(line).map_err(|_| Refusal {
                reason: "not UTF-8 text".to_owned(),
                hint: Some(BINARY_HINT),
            })
        };
        let is_blank = line.trim_ascii().is_empty();
        let record = match self.content {
            Content::Json | Content::Record { .. } if is_blank => return Ok(None),
            Content::Json | Content::Record { .. } if line.contains(&0) => {
                return Err(Refusal::new(ZERO_BYTES));
            }
            Content::Record { keep_partition } => {
                return record_of(text()?, keep_partition).map(Some);
            }
            Content::Json if line.trim_ascii() == b"null" => NewRecord::json_null(),
            Content::Json => {
                NewRecord::json_verbatim(text()?).map_err(|error| Refusal::no_json(&error))?
            }
            Content::Text => NewRecord::text(text()?),
            Content::Bytes => NewRecord::binary(line),
            Content::Tombstone => {
                NewRecord::json_verbatim("null").map_err(|error| Refusal::no_json(&error))?
            }
        };
        if let Some(warnings) = &self.warnings {
            warnings.note(self.content == Content::Text, line);
        }

        let record = record
            .headers(&self.headers)
            .map_err(|error| Refusal::new(error.to_string()))?;
        let record = match &self.key {
            Some(key) => record.key(key),
            None => record,
        };
        let record = match &self.trace {
            Some(context) => record.trace_context(context),
            None => record,
        };
        Ok(Some((None, record)))
    }
}

/// A record as `pubsub subscribe --format json` prints it. Its offset and timestamp are ignored,
/// because the record gets new ones when it is published.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a JSON object")]
struct Printed<'a> {
    key: Option<String>,
    key_encoding: Option<Encoding>,
    #[serde(borrow)]
    value: &'a RawValue,
    value_encoding: Option<Encoding>,
    #[serde(borrow)]
    headers: Option<&'a RawValue>,
    kafka: Option<KafkaForm>,
    #[serde(default)]
    json_null: bool,
    #[serde(rename = "_value_text")]
    value_text: Option<String>,
    partition: Option<u32>,
    #[serde(rename = "topic")]
    _topic: Option<IgnoredAny>,
    offset: Option<IgnoredAny>,
    #[serde(rename = "ts_ms")]
    _ts_ms: Option<IgnoredAny>,
}

impl Printed<'_> {
    /// Returns a record with the value as it was originally published, before it was reformatted
    /// for printing. If the user has edited the printed value, the edited value is used instead.
    fn json_value(&self) -> Result<NewRecord, RecordError> {
        let printed = self.value.get();
        let is_text = self.kafka.as_ref().is_some_and(|form| form.text);
        if let Some(original) = self
            .value_text
            .as_deref()
            .filter(|text| one_line(text.trim()) == printed)
        {
            // Only as text or bytes does JSON keep the white space around it.
            return match (is_text, original.trim() == original) {
                (true, _) => Ok(NewRecord::text(original)),
                (false, true) => NewRecord::json_verbatim(original),
                (false, false) => Ok(NewRecord::binary(original.as_bytes())),
            };
        }
        if self.json_null && printed == "null" {
            return Ok(NewRecord::json_null());
        }

        // If a Kafka client originally published the value as plain text, publish it as text again.
        // Its printed JSON form contains escapes, which could make the record too large.
        match is_text.then(|| serde_json::from_str::<String>(printed)) {
            Some(Ok(text)) => Ok(NewRecord::text(&text)),
            Some(Err(_)) | None => NewRecord::json_text(printed),
        }
    }
}

fn record_of(line: &str, keep_partition: bool) -> Result<(Option<u32>, NewRecord), Refusal> {
    // Reject a JSON array explicitly. Serde would otherwise accept it, and assign its elements to
    // the record's fields by position.
    if line.trim_start().starts_with('[') {
        let hint = Some("an array of records is accepted only if the array is the entire input");
        return Err(Refusal {
            reason: "invalid record: expected a JSON object, not an array".to_owned(),
            hint,
        });
    }
    let printed: Printed<'_> = serde_json::from_str(line).map_err(|error| Refusal {
        reason: format!("invalid record: {}", with_nearest(&at_column(error))),
        hint: Some(
            "a record is a JSON object such as {\"key\": \"k\", \"value\": 1, \"headers\": {}} on one line",
        ),
    })?;
    let decoded = |field: &str, text: &str| {
        let no_base64 = |error| {
            Refusal::new(format!(
                "{field} is not valid base64, although {field}_encoding is base64: {error}"
            ))
        };
        BASE64_STANDARD.decode(text).map_err(no_base64)
    };
    let record = match printed.value_encoding {
        None => printed
            .json_value()
            .map_err(|error| Refusal::new(error.to_string()))?,
        Some(Encoding::Base64) => {
            let text = serde_json::from_str::<String>(printed.value.get())
                .map_err(|_| Refusal::new("value must be a string when value_encoding is set"))?;
            NewRecord::binary(&decoded("value", &text)?)
        }
    };
    let record = match printed.headers {
        Some(headers) => record
            .headers_text(headers.get())
            .map_err(|_| Refusal::new("headers must be a JSON object"))?,
        None => record,
    };
    let record = match (printed.key, printed.key_encoding) {
        (None, _) => record,
        (Some(key), None) => record.key(key),
        (Some(key), Some(Encoding::Base64)) => record.binary_key(decoded("key", &key)?),
    };
    let record = match printed.kafka {
        Some(form) => record.kafka_form(form),
        None => record,
    };
    match printed.partition {
        None if keep_partition => Err(Refusal::new(
            "the record has no partition, which --keep-partitions requires",
        )),
        Some(_) if !keep_partition && printed.offset.is_none() => Err(Refusal {
            reason: "the record names a partition".to_owned(),
            hint: Some("add --keep-partitions to publish it there"),
        }),
        partition => Ok((partition.filter(|_| keep_partition), record)),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn sent(content: Content, line: &str) -> String {
        let recipe = Recipe {
            content,
            key: Some("k".to_owned()),
            headers: BTreeMap::new(),
            trace: None,
            warnings: None,
        };
        serde_json::to_string(&recipe.record(line.as_bytes()).unwrap().unwrap().1.wire()).unwrap()
    }

    fn refused(content: Content, line: &str) -> Refusal {
        let recipe = Recipe {
            content,
            key: None,
            headers: BTreeMap::new(),
            trace: None,
            warnings: None,
        };
        recipe.record(line.as_bytes()).unwrap_err()
    }

    const RECORD: Content = Content::Record {
        keep_partition: false,
    };

    #[test]
    fn a_line_is_a_string_unless_it_is_said_to_be_json() {
        assert_eq!(sent(Content::Text, "17"), r#"{"key":"k","value":"17"}"#);
        assert_eq!(sent(Content::Json, "17"), r#"{"key":"k","value":17}"#);
        assert_eq!(
            sent(Content::Text, r#"say "hi""#),
            r#"{"key":"k","value":"say \"hi\""}"#
        );
        assert_eq!(
            sent(Content::Bytes, "hi"),
            r#"{"key":"k","value":"aGk=","value_encoding":"base64"}"#
        );
    }

    #[test]
    fn what_is_no_json_is_refused_with_what_to_do() {
        assert!(
            refused(Content::Json, "[")
                .hint
                .unwrap()
                .contains("--whole")
        );
        assert!(
            refused(Content::Json, "name,age")
                .hint
                .unwrap()
                .contains("CSV")
        );
    }

    #[test]
    fn a_printed_record_is_taken_as_it_was_published() {
        let line = r#"{"partition":3,"offset":7,"ts_ms":1,"key":"/w==","key_encoding":"base64","value":1.10,"headers":{"n":1.0}}"#;
        assert_eq!(
            sent(RECORD, line),
            r#"{"key":"/w==","key_encoding":"base64","value":1.10,"headers":{"n":1.0}}"#
        );
        assert_eq!(
            sent(RECORD, r#"{"key":null,"value":null,"headers":{}}"#),
            r#"{"value":null}"#
        );
        let partition = |keep_partition| record_of(line, keep_partition).unwrap().0;
        assert_eq!([partition(true), partition(false)], [Some(3), None]);
        assert!(
            record_of(r#"{"value":1}"#, true)
                .unwrap_err()
                .reason
                .contains("--keep-partitions")
        );
    }

    #[test]
    fn what_is_wrong_with_a_record_is_named() {
        for (line, named) in [
            (r#"{"vaule":1}"#, "`vaule`; did you mean `value`?"),
            (
                r#"{"value":1,"key_encodign":"base64"}"#,
                "did you mean `key_encoding`?",
            ),
            (r#"{"key":"a"}"#, "missing field `value`"),
            (
                r#"{"key":"?","key_encoding":"base64","value":1}"#,
                "key is not valid base64",
            ),
            (
                r#"{"value":1,"value_encoding":"base64"}"#,
                "value must be a string",
            ),
            (
                r#"{"value":1,"headers":[]}"#,
                "headers must be a JSON object",
            ),
            (r#"[{"value":1}]"#, "invalid record"),
        ] {
            let reason = refused(RECORD, line).reason;
            assert!(reason.contains(named), "{line}: {reason}");
        }
    }
}
