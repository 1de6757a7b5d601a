#![allow(clippy::unwrap_used)]

use super::*;
use crate::ids::LeaderEpoch;
use crate::record::BatchBuilder;
use crate::record::kafka::{KafkaRecord, Writer};
use ValueFormat::{Auto, Bytes, Json, Legacy, Text};
use proptest::prelude::*;

fn from_kafka(value: &[u8]) -> Batch {
    let mut out = Writer::new(0);
    out.push(&KafkaRecord::without_headers(b"k", value));
    Batch::of_kafka(&out.finish(1, 0, 0)).unwrap().0
}

fn from_http(kind: ValueKind, value: &[u8]) -> Batch {
    let mut builder = BatchBuilder::new();
    builder.push(None, b"", kind, value);
    builder.build(0, LeaderEpoch(0), 0).unwrap()
}

fn marked(stored: &Batch) -> Batch {
    stored.marked_in(0..1, usize::MAX).unwrap().remove(0)
}

/// Returns the JSON that a reader gets, or `<bytes>`.
fn read(stored: &Batch, format: ValueFormat) -> String {
    let page = marked(stored);
    match page.records().next().unwrap().value_in(format) {
        (ValueKind::Json, json) => String::from_utf8(json.into()).unwrap(),
        (_, bytes) => format!("<{}>", String::from_utf8_lossy(&bytes)),
    }
}

#[test]
fn each_format_shows_a_kafka_value_in_its_own_way() {
    for (value, legacy, json, text) in [
        ("a", r#""a""#, r#""a""#, r#""a""#),
        (r#""a""#, r#""a""#, r#""a""#, r#""\"a\"""#),
        ("\"a\"\t", r#""\"a\"\t""#, r#""a""#, r#""\"a\"\t""#),
        ("12", "12", "12", r#""12""#),
        ("12\n", r#""12\n""#, "12", r#""12\n""#),
        ("[1]\n", "[1]", "[1]", r#""[1]\n""#),
        ("[1]\x0c", r#""[1]\f""#, r#""[1]\f""#, r#""[1]\f""#),
        ("", r#""""#, r#""""#, r#""""#),
    ] {
        let stored = from_kafka(value.as_bytes());
        let shown = [Legacy, Json, Text, Bytes].map(|format| read(&stored, format));
        assert_eq!(shown, [legacy, json, text, &format!("<{value}>")]);
    }
}

#[test]
fn a_kafka_value_is_json_only_if_it_is_an_object_or_an_array() {
    for text in ["12", "007", "1.10", "null", "true", "\"Smith\"", "{", ""] {
        let expected = serde_json::to_string(text).unwrap();
        assert_eq!(read(&from_kafka(text.as_bytes()), Auto), expected);
    }
    for json in ["{}", "[1] ", " [1]", "[\"a\"]\t"] {
        assert_eq!(read(&from_kafka(json.as_bytes()), Auto), json.trim());
    }
}

#[test]
fn an_http_value_keeps_its_type_and_a_string_loses_its_quotes() {
    for (json, bytes) in [
        ("12", "12"),
        ("null", "null"),
        (r#""12""#, "12"),
        (r#""[1]""#, "[1]"),
        (r#""\"a\"\t""#, "\"a\"\t"),
        (r#""""#, ""),
    ] {
        let sent = from_http(ValueKind::Json, json.as_bytes());
        let stored = &sent.with_values(|it| it.stored_in(Auto)).unwrap()[0];
        assert_eq!(read(stored, Auto), json);

        let fetched = Batch::of_kafka(&stored.to_kafka().unwrap()).unwrap().0;
        assert_eq!(read(&fetched, Bytes), format!("<{bytes}>"));
    }
}

#[test]
fn padding_is_reported_only_if_the_json_does_not_show_what_was_sent() {
    for (value, format, expected) in [
        (" [1]\n", Auto, Some([" ", "\n"])),
        ("12\n", Json, Some(["", "\n"])),
        ("\"a\"", Legacy, Some(["", ""])),
        ("\"a\"", Auto, None),
        ("12", Legacy, None),
        ("[1]", Auto, None),
        ("a\n", Auto, None),
    ] {
        let page = marked(&from_kafka(value.as_bytes()));
        let padding = page.records().next().unwrap().padding_in(format);
        assert_eq!(padding, expected.map(|it| it.map(str::to_owned)), "{value}");
    }
}

#[test]
fn each_format_shows_an_http_value_in_its_own_way() {
    for (kind, value, expected) in [
        (
            ValueKind::Json,
            r#""a""#,
            [r#""a""#, r#""a""#, r#""a""#, r#"<"a">"#],
        ),
        (ValueKind::Json, "[1]", ["[1]", "[1]", r#""[1]""#, "<[1]>"]),
        (
            ValueKind::Bytes,
            " [1]",
            ["< [1]>", "[1]", r#"" [1]""#, "< [1]>"],
        ),
        (ValueKind::Bytes, "a", ["<a>", "<a>", r#""a""#, "<a>"]),
    ] {
        let stored = from_http(kind, value.as_bytes());
        let shown = [Auto, Json, Text, Bytes].map(|format| read(&stored, format));
        assert_eq!(shown, expected);
    }

    let tombstone = from_http(ValueKind::None, b"");
    let record = tombstone.records().next().unwrap();
    for format in [Auto, Json, Text, Bytes] {
        assert_eq!(record.value_in(format).0, ValueKind::None);
    }
}

#[test]
fn values_that_outgrow_their_batch_are_split_and_keep_their_offsets() {
    let mut builder = BatchBuilder::new();
    for _ in 0..3 {
        builder.push(None, b"", ValueKind::Bytes, &vec![0; 500_000]);
    }
    let batch = builder.build(7, LeaderEpoch(1), 5).unwrap();

    let parts = batch.with_values(|record| record.value_in(Text)).unwrap();
    let offsets: Vec<_> = parts.iter().map(Batch::base_offset).collect();
    assert_eq!(offsets, [7, 8, 9]);
}

proptest! {
    #[test]
    fn a_marked_record_has_the_bytes_of_its_kafka_record_and_is_copied_exactly(
        value in prop_oneof![
            r#"[ \t\n]{0,2}("a?"|\[1?\]|\{\}|null|1|a|"\\u0041"|"\\ud800")?[ \t\n]{0,2}"#
                .prop_map(String::into_bytes),
            prop::collection::vec(any::<u8>(), 0..6),
        ],
    ) {
        let stored = from_kafka(&value);
        let page = marked(&stored);
        let record = page.records().next().unwrap();
        prop_assert_eq!(record.value_bytes().unwrap(), &value[..]);

        // Brokers before 0.5.0 get no marks, and make copies as this one does.
        let unmarked = page.with_values(|it| (it.kind, it.unmarked_value().into())).unwrap();
        let (_, form) = stored.kafka_forms(0..1).unwrap().remove(0);
        for read in [&page, &unmarked[0]] {
            prop_assert_eq!(&read.in_kafka_form(&[&form]).unwrap(), &stored);
        }
    }
}
