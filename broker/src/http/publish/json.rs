//! Parses published records from JSON request bodies. Values are kept as their original JSON text.

use crate::http::serve::call::without_mark;
use crate::http::serve::json::{AtMost, check_elements, json_fault};
use crate::http::serve::names::nearest;
use crate::service::error::{ServiceError, ServiceResult, UNKNOWN_FIELD};
use base64::Engine;
use pubsub_core::limits::{JSON_ELEMENTS_MAX, JSON_RECORDS_MAX, KEYED_RECORDS_MAX};
use pubsub_core::record::{Batch, KafkaForm, ValueKind, check_json_text};
use pubsub_core::wire::dedup::check_idempotency_key;
use pubsub_core::wire::error::ProblemCode;
use serde::Deserialize;
use serde::de::{Deserializer, Error, IgnoredAny, MapAccess, Visitor};
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::fmt;
use std::marker::PhantomData;

/// One record to be appended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NewRecord<'a> {
    pub(crate) key: Option<Cow<'a, [u8]>>,
    /// The record's headers as the text of a JSON object, or empty if there are none.
    pub(crate) headers: Cow<'a, [u8]>,
    /// How the value is interpreted.
    pub(crate) kind: ValueKind,
    pub(crate) value: Cow<'a, [u8]>,
    /// Set if the record is a copy of a Kafka record. Holds the properties that only Kafka clients
    /// see, such as the producer's timestamp.
    pub(crate) kafka: Option<Box<KafkaForm>>,
}

/// A record of a list in which each has its own idempotency key.
pub(crate) type KeyedRecord<'a> = (String, NewRecord<'a>);

impl NewRecord<'_> {
    /// Returns the combined size of the key, headers and value in bytes, if it exceeds `most`.
    pub(crate) fn excess(&self, most: usize) -> Option<usize> {
        excess(
            self.key.as_deref(),
            &self.headers,
            (self.kind, &self.value),
            most,
        )
    }
}

/// Returns the combined size of the key, headers and value in bytes, if it exceeds `most`. For a
/// JSON string, only the decoded text counts, not its quotes and escapes.
pub(crate) fn excess(
    key: Option<&[u8]>,
    headers: &[u8],
    (kind, value): (ValueKind, &[u8]),
    most: usize,
) -> Option<usize> {
    let beside = key.map_or(0, <[u8]>::len) + headers.len();
    if beside + value.len() <= most {
        return None;
    }
    let text: Option<Cow<'_, str>> = if kind == ValueKind::Json {
        serde_json::from_slice::<Text<'_>>(value)
            .ok()
            .map(|text| text.0)
    } else {
        None
    };
    let bytes = beside + text.map_or(value.len(), |text| text.len());
    (bytes > most).then_some(bytes)
}

/// A JSON string, which is borrowed if it has no escapes.
#[derive(Deserialize)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

/// The records of a JSON body.
#[derive(Debug)]
pub(crate) enum JsonBody<'a> {
    /// A single record, sent as an object with the fields `key`, `value` and `headers`.
    One(NewRecord<'a>),
    /// Several records, sent as `{"records": […]}`.
    Many(Vec<NewRecord<'a>>),
    /// Like `Many`, but each record has an `idempotency_key`.
    Keyed(Vec<KeyedRecord<'a>>),
}

/// Parses a JSON body. Each record may have up to `most` bytes.
///
/// # Errors
/// 422 with the location of the error, or 413 for a record that is too large.
pub(crate) fn read_json<'a>(body: &'a [u8], most: usize) -> ServiceResult<JsonBody<'a>> {
    let mut fields: Fields<'_, Records<'_>> = serde_json::from_slice(without_mark(body))
        .map_err(|error| json_fault(&error, &["body"]))?;
    let Some(AtMost(records)) = fields.records.take() else {
        return Ok(JsonBody::One(fields.record(&["body"], most)?));
    };
    fields.check_empty()?;
    if records.is_empty() {
        return Err(ServiceError::field(
            "too_short",
            &["body", "records"],
            "send at least one record",
        ));
    }

    let is_keyed = records[0].idempotency_key.is_some();
    if is_keyed && records.len() > KEYED_RECORDS_MAX {
        let msg = format!("at most {KEYED_RECORDS_MAX} records can have an idempotency_key");
        return Err(ServiceError::field("too_long", &["body", "records"], msg));
    }
    let records = records.into_iter().enumerate();
    if !is_keyed {
        let read = |(index, fields): (usize, Fields<'a>)| {
            fields.record(&["body", "records", &index.to_string()], most)
        };
        return Ok(JsonBody::Many(
            records.map(read).collect::<ServiceResult<_>>()?,
        ));
    }

    let read = |(index, mut fields): (usize, Fields<'a>)| {
        let at = ["body", "records", &index.to_string()];
        Ok((fields.take_idempotency_key(&at)?, fields.record(&at, most)?))
    };
    Ok(JsonBody::Keyed(
        records.map(read).collect::<ServiceResult<_>>()?,
    ))
}

/// Parses one record from a line of an NDJSON body. `number` is the line number, for use in errors.
///
/// # Errors
/// The same as [`read_json`], with the line number.
pub(crate) fn read_line(line: &[u8], number: usize, most: usize) -> ServiceResult<NewRecord<'_>> {
    let number = number.to_string();
    let fields: Fields<'_> =
        serde_json::from_slice(line).map_err(|error| json_fault(&error, &["body", &number]))?;
    fields.record(&["body", &number], most)
}

/// Checks that every record in a client-encoded batch can be served to readers that request JSON.
///
/// # Errors
/// 422 for text that is not JSON, 413 for a record that is too large.
pub(crate) fn check_batch(batch: &Batch, most: usize) -> ServiceResult<()> {
    for (index, record) in batch.records().enumerate() {
        let number = index.to_string();
        let fault = |field: &str, msg: String| {
            Err(ServiceError::field(
                "value_error",
                &["body", &number, field],
                msg,
            ))
        };
        if record.kind == ValueKind::Json
            && let Err(msg) = check_foreign(record.value)
        {
            return fault("value", msg);
        }
        if !record.headers.is_empty() {
            if record.headers[0] != b'{' {
                return fault("headers", "headers must be one JSON object".to_owned());
            }
            if let Err(msg) = check_foreign(record.headers) {
                return fault("headers", msg);
            }
        }
        check_size(
            excess(
                record.key,
                record.headers,
                (record.kind, record.value),
                most,
            ),
            &number,
            most,
        )?;
    }
    Ok(())
}

fn check_foreign(text: &[u8]) -> Result<(), String> {
    let raw: &RawValue = serde_json::from_slice(text).map_err(|error| error.to_string())?;
    if raw.get().len() != text.len() {
        return Err("remove the white space before and after the JSON value".to_owned());
    }
    check_json_text(text).map_err(str::to_owned)
}

/// Returns an error if a record is too large. `excess` is the record's size in bytes if that size
/// exceeds the limit `most`, and `None` otherwise.
fn check_size(excess: Option<usize>, which: &str, most: usize) -> ServiceResult<()> {
    let Some(bytes) = excess else { return Ok(()) };
    let detail = format!(
        "record {which} has {bytes} bytes of key, headers and value; the limit is {most} (max_record_bytes)"
    );
    Err(ServiceError::new(ProblemCode::RecordTooLarge, detail))
}

type Records<'a> = AtMost<Fields<'a>, JSON_RECORDS_MAX>;

/// The unvalidated fields of a record, or of a body with several records. Only the outermost object
/// decodes its `records`, because nested lists would multiply their limit.
#[derive(Default)]
struct Fields<'a, R = IgnoredAny> {
    key: Option<&'a RawValue>,
    value: Option<&'a RawValue>,
    headers: Option<&'a RawValue>,
    value_encoding: Option<&'a RawValue>,
    key_encoding: Option<&'a RawValue>,
    kafka: Option<&'a RawValue>,
    json_null: Option<&'a RawValue>,
    idempotency_key: Option<&'a RawValue>,
    records: Option<R>,
    has_partition: bool,
    has_offset: bool,
    /// The name of the first unknown field.
    unknown: Option<Cow<'a, str>>,
}

/// The fields of a record, most common first.
const FIELDS: [&str; 7] = [
    "value",
    "key",
    "headers",
    "value_encoding",
    "key_encoding",
    "kafka",
    "json_null",
];

impl<'de, R: Deserialize<'de> + Default> Deserialize<'de> for Fields<'de, R> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_map(FieldsVisitor(PhantomData))
    }
}

struct FieldsVisitor<R>(PhantomData<R>);

impl<'de, R: Deserialize<'de> + Default> Visitor<'de> for FieldsVisitor<R> {
    type Value = Fields<'de, R>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object with key, value and headers")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut fields = Fields::default();
        while let Some(name) = map.next_key::<Cow<'de, str>>()? {
            let slot = match name.as_ref() {
                "key" => &mut fields.key,
                "value" => &mut fields.value,
                "headers" => &mut fields.headers,
                "value_encoding" => &mut fields.value_encoding,
                "key_encoding" => &mut fields.key_encoding,
                "kafka" => &mut fields.kafka,
                "json_null" => &mut fields.json_null,
                "idempotency_key" => &mut fields.idempotency_key,
                "records" => {
                    if fields.records.replace(map.next_value()?).is_some() {
                        return Err(A::Error::duplicate_field("records"));
                    }
                    continue;
                }
                other => {
                    map.next_value::<IgnoredAny>()?;
                    fields.has_partition |= other == "partition";
                    fields.has_offset |= other == "offset";
                    // Two kinds of unknown field are ignored. The fields `partition`, `offset` and
                    // `ts_ms` are ignored so that a record from a read response can be republished
                    // unchanged. Names that start with an underscore are ignored because some
                    // libraries add such fields.
                    if !matches!(other, "partition" | "offset" | "ts_ms") && !other.starts_with('_')
                    {
                        fields.unknown.get_or_insert(name);
                    }
                    continue;
                }
            };
            if slot.replace(map.next_value()?).is_some() {
                return Err(A::Error::custom(format_args!("duplicate field `{name}`")));
            }
        }
        Ok(fields)
    }
}

impl<'a, R> Fields<'a, R> {
    fn take_idempotency_key(&mut self, at: &[&str]) -> ServiceResult<String> {
        let fault = |kind: &str, msg: &str| {
            ServiceError::field(kind, &[at, &["idempotency_key"]].concat(), msg)
        };
        let given = self.idempotency_key.take();
        let given = given.ok_or_else(|| fault("missing", IDEMPOTENCY_KEY))?;
        let key: String = serde_json::from_str(given.get())
            .map_err(|_| fault("string_type", "an idempotency key must be a string"))?;
        check_idempotency_key(&key).map_err(|msg| fault("value_error", msg))?;
        Ok(key)
    }

    fn record(self, at: &[&str], most: usize) -> ServiceResult<NewRecord<'a>> {
        let fault = |kind: &str, field: &str, msg: &str| {
            ServiceError::field(kind, &[at, &[field]].concat(), msg)
        };
        if let Some(name) = &self.unknown {
            let meant =
                nearest(name, FIELDS.into_iter()).map(|meant| format!("; did you mean {meant}?"));
            let msg = format!(
                "this name is not a field of a record{} To publish your whole JSON object as the record's \
                 value, send {{\"value\": {{…}}}}",
                meant.as_deref().unwrap_or(".")
            );
            return Err(fault(UNKNOWN_FIELD, name, &msg));
        }
        if self.records.is_some() {
            let msg = "a record cannot have its own records field";
            return Err(fault("value_error", "records", msg));
        }
        if self.idempotency_key.is_some() {
            return Err(fault("value_error", "idempotency_key", IDEMPOTENCY_KEY));
        }
        // Without an offset, the record was not read, so its author means to choose the partition.
        if self.has_partition && !self.has_offset {
            return Err(fault(UNKNOWN_FIELD, "partition", PARTITION));
        }
        let msg = "the record has no value field: add one (null is allowed)";
        let value = self.value.ok_or_else(|| fault("missing", "value", msg))?;
        let key = read_key(self.key).map_err(|msg| fault("string_type", "key", msg))?;
        let key = match (key, self.key_encoding.map(RawValue::get)) {
            (key, None | Some("null")) => key,
            (Some(key), Some("\"base64\"")) => {
                let bytes = base64::engine::general_purpose::STANDARD.decode(key);
                Some(Cow::Owned(
                    bytes.map_err(|_| fault("value_error", "key", BASE64))?,
                ))
            }
            (None, Some("\"base64\"")) => {
                let msg = "key_encoding is set, but the record has no key: add a key, or omit key_encoding";
                return Err(fault("missing", "key", msg));
            }
            (_, Some(_)) => return Err(fault("enum", "key_encoding", ENCODINGS)),
        };
        let headers =
            read_headers(self.headers).map_err(|msg| fault("dict_type", "headers", msg))?;
        let is_json_null = match (self.json_null.map(RawValue::get), value.get()) {
            (None | Some("null" | "false"), _) => false,
            (Some("true"), "null") => true,
            (Some(_), _) => return Err(fault("value_error", "json_null", JSON_NULL)),
        };
        let (kind, value) = match self.value_encoding.map(RawValue::get) {
            None | Some("null") => {
                check_json_text(value.get().as_bytes())
                    .map_err(|msg| fault("value_error", "value", msg))?;
                let kind = if value.get() == "null" && !is_json_null {
                    ValueKind::None
                } else {
                    ValueKind::Json
                };
                let text = if kind == ValueKind::None {
                    ""
                } else {
                    value.get()
                };
                (kind, Cow::Borrowed(text.as_bytes()))
            }
            Some("\"base64\"") => {
                let text: Cow<'_, str> = serde_json::from_str(value.get()).map_err(|_| {
                    fault(
                        "string_type",
                        "value",
                        "with value_encoding, value must be a string",
                    )
                })?;
                let bytes = base64::engine::general_purpose::STANDARD
                    .decode(text.as_bytes())
                    .map_err(|_| fault("value_error", "value", BASE64))?;
                (ValueKind::Bytes, Cow::Owned(bytes))
            }
            Some(_) => return Err(fault("enum", "value_encoding", ENCODINGS)),
        };
        if let Some(form) = self.kafka {
            check_elements(form.get().as_bytes(), JSON_ELEMENTS_MAX, at)?;
        }
        let kafka = self
            .kafka
            .map_or(Ok(None), |form| serde_json::from_str(form.get()));
        let kafka = kafka.map_err(|_| fault("value_error", "kafka", KAFKA))?;
        let record = NewRecord {
            key,
            headers: Cow::Borrowed(headers),
            kind,
            value,
            kafka,
        };
        let which = at.get(1..).and_then(<[&str]>::last).copied().unwrap_or("0");
        check_size(record.excess(most), which, most)?;
        Ok(record)
    }

    /// Rejects fields next to a `records` array, because they would belong to none of the records.
    fn check_empty(&self) -> ServiceResult<()> {
        if self.has_partition {
            let at = ["body", "partition"];
            return Err(ServiceError::field(UNKNOWN_FIELD, &at, PARTITION));
        }
        let given = [
            self.value,
            self.key,
            self.headers,
            self.value_encoding,
            self.key_encoding,
            self.kafka,
            self.json_null,
        ];
        let beside = given
            .iter()
            .zip(FIELDS)
            .find_map(|(given, name)| given.map(|_| name));
        let beside = beside.or(self.idempotency_key.map(|_| "idempotency_key"));
        match beside.or(self.unknown.as_deref()) {
            Some(name) => {
                let msg = "this field is not allowed at the top level of a body that has a records array: \
                    set the field inside each record";
                Err(ServiceError::field(UNKNOWN_FIELD, &["body", name], msg))
            }
            None => Ok(()),
        }
    }
}

const PARTITION: &str = "to choose the partition, use the query parameter partition";
const IDEMPOTENCY_KEY: &str = "set idempotency_key in all records of a records array, or in none. For \
    any other body, use the header Idempotency-Key";
const BASE64: &str = "not standard base64 with padding";
const KAFKA: &str = "the kafka field must be an object with the field timestamp_ms; its optional fields are \
    text, json_null and header_order";
const JSON_NULL: &str = "set this field to true only if the value is null, or omit it";
const ENCODINGS: &str = "use \"base64\", or omit it";

fn read_key(raw: Option<&RawValue>) -> Result<Option<Cow<'_, [u8]>>, &'static str> {
    let Some(text) = raw.map(RawValue::get).filter(|text| *text != "null") else {
        return Ok(None);
    };
    let Some(inner) = text
        .strip_prefix('"')
        .and_then(|rest| rest.strip_suffix('"'))
    else {
        return Err("a key must be a string or null");
    };
    if !inner.contains('\\') {
        return Ok(Some(Cow::Borrowed(inner.as_bytes())));
    }
    let text: String = serde_json::from_str(text)
        .map_err(|_| "a key must be valid Unicode, without lone surrogates")?;
    Ok(Some(Cow::Owned(text.into_bytes())))
}

fn read_headers(raw: Option<&RawValue>) -> Result<&[u8], &'static str> {
    match raw.map(RawValue::get) {
        None | Some("null" | "{}") => Ok(b""),
        Some(text) if text.starts_with('{') => {
            check_json_text(text.as_bytes())?;
            Ok(text.as_bytes())
        }
        Some(_) => Err("headers must be a JSON object"),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use pubsub_core::limits::RECORD_BYTES_MAX;
    use pubsub_core::wire::error::Detail;

    fn one(body: &str) -> NewRecord<'_> {
        match read_json(body.as_bytes(), RECORD_BYTES_MAX).unwrap() {
            JsonBody::One(record) => record,
            JsonBody::Many(_) | JsonBody::Keyed(_) => panic!("one record"),
        }
    }

    fn refused(body: &[u8]) -> (String, Vec<String>) {
        let error = read_json(body, RECORD_BYTES_MAX).unwrap_err();
        assert_eq!(error.code(), ProblemCode::ValidationFailed);
        let Detail::Fields(fields) = error.0.detail.clone() else {
            panic!("a list")
        };
        (fields[0].kind.clone(), fields[0].loc.clone())
    }

    #[test]
    fn values_stay_the_text_that_they_are() {
        for value in [
            "9007199254740993",
            "1.10",
            "-0",
            "1E5",
            "\"\\u00e9\"",
            "[1, 2]",
            "{\"a\":  1}",
            "1e308",
            "true",
        ] {
            let body = format!("{{\"value\": {value} }}");
            let record = one(&body);
            assert_eq!(
                (record.value.as_ref(), record.kind),
                (value.as_bytes(), ValueKind::Json)
            );
        }
    }

    #[test]
    fn null_is_no_value() {
        assert_eq!(
            (
                one("{\"value\":null}").kind,
                one("{\"value\":null}").value.len()
            ),
            (ValueKind::None, 0)
        );
    }

    #[test]
    fn what_would_stop_consumers_is_refused() {
        let deep = format!("{{\"value\":{}{}}}", "[".repeat(101), "]".repeat(101));
        let long = format!("{{\"value\":{}}}", "9".repeat(400));
        let texts = [
            "{\"value\":NaN}",
            "{\"value\":Infinity}",
            "{\"value\":-Infinity}",
            "{\"value\":1e400}",
            "{\"value\":[{\"a\":-1e999}]}",
            "{\"value\":\"\\ud800\"}",
            "{\"value\":\"\\ud800\\u0041\"}",
            "{\"value\":\"\\udc00\"}",
            "{\"key\":\"\\ud800\",\"value\":1}",
            "{\"value\":1,\"headers\":{\"a\":\"\\ud800\"}}",
            &deep,
            &long,
        ];
        for text in texts {
            refused(text.as_bytes());
        }
        refused(b"{\"value\":\"\xff\"}");
    }

    #[test]
    fn faults_name_their_place() {
        assert_eq!(
            refused(b"{\"key\":\"a\"}"),
            ("missing".into(), vec!["body".into(), "value".into()])
        );
        assert_eq!(refused(b"{\"key\":1,\"value\":1}").1, ["body", "key"]);
        assert_eq!(
            refused(b"{\"value\":1,\"headers\":[]}").1,
            ["body", "headers"]
        );
        assert_eq!(
            refused(b"{\"records\":[{\"value\":1},{}]}").1,
            ["body", "records", "1", "value"]
        );
        assert_eq!(refused(b"{\"value\":1").0, "json_invalid");
        assert_eq!(refused(b"").0, "json_invalid");
        assert_eq!(refused(b"[\"key\",1]").1, ["body"]);
        assert_eq!(refused(b"{\"records\":[]}").0, "too_short");
    }

    #[test]
    fn keys_are_text_with_their_escapes_undone() {
        assert_eq!(
            one("{\"key\":\"a\\u00e9\\n\",\"value\":1}")
                .key
                .unwrap()
                .as_ref(),
            "aé\n".as_bytes()
        );
        assert_eq!(one("{\"key\":\"\",\"value\":1}").key.unwrap().as_ref(), b"");
        assert_eq!(one("{\"key\":null,\"value\":1}").key, None);
        assert_eq!(
            one("{\"key\":\"\\ud83d\\ude00\",\"value\":1}")
                .key
                .unwrap()
                .as_ref(),
            "😀".as_bytes()
        );
    }

    #[test]
    fn base64_values_are_bytes() {
        let record = one("{\"value\":\"AP8=\",\"value_encoding\":\"base64\"}");
        assert_eq!(
            (record.kind, record.value.as_ref()),
            (ValueKind::Bytes, &[0_u8, 255][..])
        );
        assert_eq!(
            refused(b"{\"value\":\"?\",\"value_encoding\":\"base64\"}").1,
            ["body", "value"]
        );
    }

    #[test]
    fn a_record_past_the_limit_is_too_large() {
        let body = |text: &str| format!("{{\"value\":\"{text}\"}}");
        let large = body(&"x".repeat(RECORD_BYTES_MAX + 1));
        assert_eq!(
            read_json(large.as_bytes(), RECORD_BYTES_MAX)
                .unwrap_err()
                .code(),
            ProblemCode::RecordTooLarge
        );
        for most in [
            body(&"x".repeat(RECORD_BYTES_MAX)),
            body(&"\\n".repeat(RECORD_BYTES_MAX)),
        ] {
            assert!(
                read_json(most.as_bytes(), RECORD_BYTES_MAX).is_ok(),
                "quotes and escapes do not count"
            );
        }
    }

    #[test]
    fn a_field_that_no_record_has_is_refused_and_not_dropped() {
        let said = |body: &str| {
            read_json(body.as_bytes(), RECORD_BYTES_MAX)
                .unwrap_err()
                .to_string()
        };
        let object = said(r#"{"sensor":"t1","value":21.5,"unit":"C"}"#);
        assert!(
            object.contains("body.sensor") && object.contains(r#"{"value": {…}}"#),
            "{object}"
        );
        assert!(said(r#"{"sensor":"t1"}"#).contains("body.sensor"));
        assert!(said(r#"{"value":1,"header":{}}"#).contains("headers?"));
        assert!(said(r#"{"value":"YQ==","encoding":"base64"}"#).contains("value_encoding?"));
        assert!(
            said(r#"{"records":[{"value":1},{"value":1,"kye":"a"}]}"#)
                .contains("body.records.1.kye")
        );
        assert!(said(r#"{"records":[{"value":1}],"key":"a"}"#).contains("body.key"));
    }

    #[test]
    fn a_partition_in_the_body_is_refused_rather_than_ignored() {
        for body in [
            r#"{"partition":2,"value":1}"#,
            r#"{"partition":2,"records":[{"value":1}]}"#,
        ] {
            assert_eq!(refused(body.as_bytes()).1, ["body", "partition"]);
        }
    }

    #[test]
    fn a_record_that_was_read_can_be_published_as_it_is() {
        let record = one(
            r#"{"partition":2,"offset":7,"ts_ms":9,"key":"/w==","key_encoding":"base64","value":1,"headers":{},"_id":4}"#,
        );
        assert_eq!(
            (record.key.as_deref(), record.value.as_ref()),
            (Some(&[255_u8][..]), &b"1"[..])
        );
        assert_eq!(
            refused(br#"{"key":"?","key_encoding":"base64","value":1}"#).1,
            ["body", "key"]
        );
        assert_eq!(
            refused(br#"{"key_encoding":"base64","value":1}"#).1,
            ["body", "key"]
        );
        assert_eq!(
            refused(br#"{"key":"a","key_encoding":"hex","value":1}"#).1,
            ["body", "key_encoding"]
        );
    }

    #[test]
    fn a_mark_at_the_beginning_is_no_part_of_a_record() {
        assert_eq!(one("\u{feff}{\"value\":1}").value.as_ref(), b"1");
    }
}
