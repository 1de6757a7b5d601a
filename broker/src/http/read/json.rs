//! Writes records as JSON directly from their stored bytes, so that values are returned exactly as
//! they were published.

use base64::Engine;
use pubsub_core::record::{FRAME_BYTES, Record, ValueKind, check_json_text};
use pubsub_core::wire::formats::{Formats, KeyFormat};
use serde::Serialize;

/// How to write line breaks that occur between the tokens of a JSON value. Replacing them is safe,
/// because a JSON string cannot contain a literal line break.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Layout {
    /// Line breaks are kept.
    Document,
    /// Line breaks become spaces, because each record must be on one line.
    Line,
}

/// Appends one record to `out` as a JSON object. Returns the size that the record has in a binary
/// batch, in bytes. That size is charged to the read quota.
pub(crate) fn write_record(
    out: &mut Vec<u8>,
    partition: u32,
    record: &Record<'_>,
    formats: Formats,
    layout: Layout,
) -> usize {
    out.extend_from_slice(b"{\"partition\":");
    write_value(out, partition);
    out.extend_from_slice(b",\"offset\":");
    write_value(out, record.offset);
    out.extend_from_slice(b",\"ts_ms\":");
    write_value(out, record.timestamp_ms);
    write_content(out, record, formats, layout)
}

/// Appends a record's key, value and headers to the unfinished JSON object in `out`, and closes the
/// object. Returns the size that the record has in a binary batch, in bytes.
pub(crate) fn write_content(
    out: &mut Vec<u8>,
    record: &Record<'_>,
    formats: Formats,
    layout: Layout,
) -> usize {
    out.extend_from_slice(b",\"key\":");
    match record.key.map(|key| (key, str::from_utf8(key))) {
        None => out.extend_from_slice(b"null"),
        Some((_, Ok(text))) if formats.key != Some(KeyFormat::Bytes) => write_value(out, text),
        Some((key, _)) => {
            write_base64(out, key);
            out.extend_from_slice(b",\"key_encoding\":\"base64\"");
        }
    }

    out.extend_from_slice(b",\"value\":");
    match record.value_in(formats.value.unwrap_or_default()) {
        (ValueKind::None, _) => out.extend_from_slice(b"null"),
        (ValueKind::Json, json) if *json == *b"null" => {
            out.extend_from_slice(b"null,\"json_null\":true");
        }
        // An older broker may have stored or forwarded a Kafka client's invalid JSON with the value
        // kind `Json`. Write such a value as a string, because a single invalid value would make
        // the whole response unparsable.
        (ValueKind::Json, json) if check_json_text(&json).is_err() => {
            write_value(out, String::from_utf8_lossy(&json));
        }
        (ValueKind::Json, json) => write_text(out, &json, layout),
        (ValueKind::Bytes, bytes) => {
            write_base64(out, &bytes);
            out.extend_from_slice(b",\"value_encoding\":\"base64\"");
        }
    }

    out.extend_from_slice(b",\"headers\":");
    match record.headers {
        [] => out.extend_from_slice(b"{}"),
        text => write_text(out, text, layout),
    }
    out.push(b'}');
    FRAME_BYTES
        + record.key.map_or(0, <[u8]>::len)
        + record.headers.len()
        + record.unmarked_value().len()
}

/// Appends a number, a string or another plain value.
pub(crate) fn write_value(out: &mut Vec<u8>, value: impl Serialize) {
    serde_json::to_writer(out, &value).expect("writing to memory can't fail");
}

fn write_text(out: &mut Vec<u8>, text: &[u8], layout: Layout) {
    let start = out.len();
    out.extend_from_slice(text);
    if layout == Layout::Line {
        for byte in &mut out[start..] {
            if matches!(byte, b'\n' | b'\r') {
                *byte = b' ';
            }
        }
    }
}

fn write_base64(out: &mut Vec<u8>, bytes: &[u8]) {
    out.push(b'"');
    let start = out.len();
    let length = base64::encoded_len(bytes.len(), true).expect("records are bounded by limits");
    out.resize(start + length, 0);
    base64::engine::general_purpose::STANDARD
        .encode_slice(bytes, &mut out[start..])
        .expect("the room was just made");
    out.push(b'"');
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::http::publish::json::{JsonBody, read_json};
    use proptest::prelude::*;
    use pubsub_core::ids::LeaderEpoch;
    use pubsub_core::limits::RECORD_BYTES_MAX;
    use pubsub_core::record::{Batch, BatchBuilder};
    use pubsub_core::wire::client::{Encoding, ReadRecord};

    fn stored(body: &str) -> Batch {
        let JsonBody::One(record) = read_json(body.as_bytes(), RECORD_BYTES_MAX).unwrap() else {
            panic!("one record")
        };
        let mut builder = BatchBuilder::new();
        builder.push(
            record.key.as_deref(),
            &record.headers,
            record.kind,
            &record.value,
        );
        builder.build(7, LeaderEpoch(1), 1_700_000_000_000).unwrap()
    }

    fn written(batch: &Batch, layout: Layout) -> String {
        let mut out = vec![];
        write_record(
            &mut out,
            2,
            &batch.records().next().unwrap(),
            Formats::default(),
            layout,
        );
        String::from_utf8(out).unwrap()
    }

    fn any_json() -> impl Strategy<Value = serde_json::Value> {
        let leaf = prop_oneof![
            Just(serde_json::Value::Null),
            any::<bool>().prop_map(Into::into),
            any::<i64>().prop_map(Into::into),
            any::<u64>().prop_map(Into::into),
            any::<f64>()
                .prop_filter("finite", |number| number.is_finite())
                .prop_map(Into::into),
            any::<String>().prop_map(Into::into),
        ];
        leaf.prop_recursive(4, 32, 6, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..6).prop_map(Into::into),
                prop::collection::btree_map(any::<String>(), inner, 0..6)
                    .prop_map(|map| serde_json::Value::Object(map.into_iter().collect())),
            ]
        })
    }

    proptest! {
        #[test]
        fn any_json_value_comes_back_as_the_same_text(value in any_json(), key in any::<Option<String>>()) {
            for text in [serde_json::to_string(&value).unwrap(), serde_json::to_string_pretty(&value).unwrap()] {
                let key_text = serde_json::to_string(&key).unwrap();
                let batch = stored(&format!("{{\"key\":{key_text},\"value\":{text},\"headers\":{{\"h\":{text}}}}}"));
                let line = written(&batch, Layout::Document);
                let read: ReadRecord = serde_json::from_str(&line).unwrap();
                prop_assert_eq!(read.value.get(), &text);
                prop_assert_eq!(read.key, key.clone());
                prop_assert_eq!(read.headers.get(), format!("{{\"h\":{text}}}"));
                prop_assert_eq!((read.partition, read.offset, read.ts_ms), (2, 7, 1_700_000_000_000));
                let line = written(&batch, Layout::Line);
                prop_assert!(!line.contains('\n'));
                let read: serde_json::Value = serde_json::from_str(&line).unwrap();
                let plain: serde_json::Value = serde_json::from_str(&text).unwrap();
                prop_assert_eq!(&read["value"], &plain);
            }
        }

        #[test]
        fn numbers_are_written_as_the_standard_library_does(number in any::<i64>(), other in any::<u64>()) {
            let mut out = vec![];
            write_value(&mut out, number);
            out.push(b' ');
            write_value(&mut out, other);
            prop_assert_eq!(String::from_utf8(out).unwrap(), format!("{number} {other}"));
        }
    }

    #[test]
    fn stored_json_that_parsers_refuse_is_written_as_a_string() {
        let deep = "[".repeat(1_000) + &"]".repeat(1_000);
        let mut builder = BatchBuilder::new();
        builder.push(None, b"", ValueKind::Json, deep.as_bytes());
        let batch = builder.build(0, LeaderEpoch(1), 0).unwrap();
        let read: serde_json::Value =
            serde_json::from_str(&written(&batch, Layout::Document)).unwrap();
        assert_eq!(read["value"], deep);
    }

    #[test]
    fn bytes_are_base64_and_say_so() {
        let mut builder = BatchBuilder::new();
        builder.push(Some(&[0xff]), b"", ValueKind::Bytes, &[0, 255, 1]);
        let batch = builder.build(0, LeaderEpoch(1), 0).unwrap();
        let read: ReadRecord = serde_json::from_str(&written(&batch, Layout::Document)).unwrap();
        assert_eq!(
            (read.key.as_deref(), read.key_encoding),
            (Some("/w=="), Some(Encoding::Base64))
        );
        assert_eq!(
            (read.value.get(), read.value_encoding),
            ("\"AP8B\"", Some(Encoding::Base64))
        );
    }
}
