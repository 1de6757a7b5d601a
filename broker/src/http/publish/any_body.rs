//! Property tests: any body is either rejected with a 4xx status, or every record in it can be
//! served to any reader. `PROPTEST_CASES` sets the number of cases.

#![allow(clippy::unwrap_used)]

use super::body::{Body, Parsed, producer, read};
use crate::http::publish::json::NewRecord;
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, header};
use proptest::prelude::*;
use proptest::sample::select;
use pubsub_core::control::image::StoredConfig;
use pubsub_core::ids::LeaderEpoch;
use pubsub_core::limits::{JSON_DEPTH_MAX, RECORD_BYTES_MAX};
use pubsub_core::record::{BatchBuilder, ValueKind};
use pubsub_core::wire::client::{
    BATCH_MEDIA_TYPE, KEY_HEADER, NDJSON, PRODUCER_EPOCH_HEADER, PRODUCER_ID_HEADER,
    PRODUCER_SEQ_HEADER, RECORD_HEADER_PREFIX,
};

fn media() -> impl Strategy<Value = &'static str> {
    select(vec![
        "",
        "application/json",
        "APPLICATION/JSON; charset=utf-8",
        "application/cloudevents+json",
        NDJSON,
        "application/octet-stream",
        "text/plain",
        BATCH_MEDIA_TYPE,
        "image/png",
    ])
}

/// Generates valid and invalid fragments of bodies.
fn piece() -> impl Strategy<Value = Vec<u8>> {
    let pieces: Vec<&'static [u8]> = vec![
        b"{",
        b"}",
        b"[",
        b"]",
        b",",
        b":",
        b"\"",
        b"\\",
        b"\n",
        b" ",
        b"null",
        b"true",
        b"-",
        b"0",
        b"1e400",
        b"1E9",
        b"\"key\":",
        b"\"value\":",
        b"\"headers\":",
        b"\"records\":[",
        b"\"value_encoding\":\"base64\"",
        b"\"YQ==\"",
        b"\\ud800",
        b"\\udc00",
        b"\\u0000",
        b"\\u00zz",
        b"{\"value\":1}",
        b"{\"key\":\"a\",\"value\":{}}",
        b"\xff",
        b"\0",
        "ü".as_bytes(),
        b"PSB1",
    ];
    prop_oneof![
        8 => select(pieces).prop_map(<[u8]>::to_vec),
        1 => prop::collection::vec(any::<u8>(), 0..8),
        1 => (select(vec![b'[', b'{', b'1', b'"']), 90_usize..140).prop_map(|(byte, count)| vec![byte; count]),
    ]
}

fn soup() -> impl Strategy<Value = Vec<u8>> {
    prop::collection::vec(piece(), 0..24).prop_map(|pieces| pieces.concat())
}

/// Generates the text of a JSON value, including the edge cases that the grammar allows.
fn json() -> impl Strategy<Value = String> {
    let string = prop_oneof![
        "\\PC{0,6}".prop_map(|text| serde_json::to_string(&text).unwrap()),
        "(\\\\u[0-9a-fA-F]{4}){0,3}".prop_map(|escapes| format!("\"{escapes}\"")),
    ];
    let leaf = prop_oneof![
        select(vec![
            "null",
            "true",
            "0",
            "-0",
            "1e308",
            "1e309",
            "18446744073709551616",
            "0.1"
        ])
        .prop_map(str::to_owned),
        string,
        (95_usize..106).prop_map(|depth| "[".repeat(depth) + &"]".repeat(depth)),
    ];
    leaf.prop_recursive(3, 12, 3, |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..3)
                .prop_map(|items| format!("[ {} ]", items.join(","))),
            prop::collection::vec(("[a-c]", inner), 0..3).prop_map(|members| {
                let members: Vec<_> = members
                    .iter()
                    .map(|(name, value)| format!("\"{name}\" :{value}"))
                    .collect();
                format!("{{{}}}", members.join(" ,"))
            }),
        ]
    })
}

/// Generates a JSON record whose fields may have the wrong types.
fn record() -> impl Strategy<Value = String> {
    let name = select(vec![
        "key",
        "value",
        "value",
        "headers",
        "value_encoding",
        "records",
        "other",
    ]);
    prop::collection::vec((name, json()), 0..4).prop_map(|members| {
        let members: Vec<_> = members
            .iter()
            .map(|(name, value)| format!("\"{name}\":{value}"))
            .collect();
        format!("{{{}}}", members.join(","))
    })
}

fn documents() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        record(),
        prop::collection::vec(record(), 0..4)
            .prop_map(|all| format!("{{\"records\":[{}]}}", all.join(","))),
        prop::collection::vec(record(), 0..4).prop_map(|all| all.join("\n")),
    ]
    .prop_map(String::into_bytes)
}

/// Generates a binary batch with valid checksums, whose JSON fields may be invalid.
fn batch() -> impl Strategy<Value = Vec<u8>> {
    let text = || prop_oneof![json().prop_map(String::into_bytes), soup()];
    let parts = (
        prop::option::of(soup()),
        prop_oneof![Just(vec![]), text()],
        0_usize..3,
        text(),
    );
    prop::collection::vec(parts, 1..4).prop_map(|records| {
        let mut builder = BatchBuilder::new();
        for (key, headers, kind, value) in &records {
            let kind = [ValueKind::None, ValueKind::Json, ValueKind::Bytes][*kind];
            builder.push(key.as_deref(), headers, kind, value);
        }
        builder
            .build(0, LeaderEpoch(0), 0)
            .unwrap()
            .bytes()
            .to_vec()
    })
}

/// Panics unless a record with these parts can be served to any reader.
fn check(key: Option<&[u8]>, headers: &[u8], kind: ValueKind, value: &[u8]) {
    assert!(key.map_or(0, <[u8]>::len) + headers.len() + value.len() <= RECORD_BYTES_MAX);
    let parsed = |text: &[u8]| -> serde_json::Value {
        serde_json::from_slice(text)
            .unwrap_or_else(|error| panic!("{error}: {}", String::from_utf8_lossy(text)))
    };
    if kind == ValueKind::Json {
        assert!(depth(&parsed(value)) <= JSON_DEPTH_MAX);
        assert!(
            !value.first().unwrap().is_ascii_whitespace()
                && !value.last().unwrap().is_ascii_whitespace()
        );
    }
    if !headers.is_empty() {
        assert!(parsed(headers).is_object());
    }
}

fn depth(value: &serde_json::Value) -> usize {
    match value {
        serde_json::Value::Array(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
        serde_json::Value::Object(members) => 1 + members.values().map(depth).max().unwrap_or(0),
        _ => 0,
    }
}

/// Parses a body in the same way as the publish handler, and returns whether the body was accepted.
fn taken(headers: &HeaderMap, body: Vec<u8>) -> bool {
    let body = Bytes::from(body);
    let one = |record: &NewRecord<'_>| {
        check(
            record.key.as_deref(),
            &record.headers,
            record.kind,
            &record.value,
        )
    };
    match read(headers, &body, &StoredConfig::with_copies(1, 1)) {
        Ok(Parsed::Whole(Body::One(record))) => one(&record),
        Ok(Parsed::Whole(Body::Lines(lines))) => lines
            .into_batches()
            .flatten()
            .for_each(|record| one(&record)),
        Ok(Parsed::Keyed(records)) => records.iter().for_each(|(_, record)| one(record)),
        Ok(Parsed::Whole(Body::Many(records))) => {
            assert!(!records.is_empty());
            records.iter().for_each(one);
        }
        Ok(Parsed::Whole(Body::Batch { plain: batch, .. })) => {
            assert!(batch.count() > 0);
            batch
                .records()
                .for_each(|record| check(record.key, record.headers, record.kind, record.value));
        }
        Err(error) => {
            assert!([413, 415, 422].contains(&error.0.status), "{error}");
            return false;
        }
    }
    true
}

fn of_media(media: &'static str) -> HeaderMap {
    HeaderMap::from_iter([(header::CONTENT_TYPE, HeaderValue::from_static(media))])
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn any_bytes_are_refused_or_fit_for_every_reader(media in media(), body in soup()) {
        taken(&of_media(media), body);
    }

    #[test]
    fn any_json_is_refused_or_fit_for_every_reader(
        media in select(vec!["application/json", NDJSON]), body in documents(),
    ) {
        taken(&of_media(media), body);
    }

    #[test]
    fn any_batch_is_refused_or_fit_for_every_reader(body in batch()) {
        taken(&of_media(BATCH_MEDIA_TYPE), body);
    }

    #[test]
    fn any_headers_of_a_raw_record_and_its_producer_are_refused_or_fit(
        media in select(vec!["application/octet-stream", "text/plain"]),
        values in prop::collection::vec((0_usize..6, prop::collection::vec(0x20_u8..=0xff, 0..20)), 0..6),
        known in prop::collection::vec((3_usize..6, select(vec![
            "0", "65535", "65536", "-1", "4294967295", "4294967296", "0193d3a0-0000-7000-8000-000000000001",
            "00000000-0000-0000-0000-000000000000",
        ])), 0..4),
        body in soup(),
    ) {
        let trace = format!("{RECORD_HEADER_PREFIX}trace");
        let names =
            [KEY_HEADER, &trace, RECORD_HEADER_PREFIX, PRODUCER_ID_HEADER, PRODUCER_EPOCH_HEADER, PRODUCER_SEQ_HEADER];
        let mut headers = of_media(media);
        let known = known.into_iter().map(|(name, value)| (name, value.as_bytes().to_vec()));
        for (name, value) in values.into_iter().chain(known) {
            let Ok(value) = HeaderValue::from_bytes(&value) else { continue };
            headers.insert(HeaderName::from_bytes(names[name].as_bytes()).unwrap(), value);
        }
        taken(&headers, body);
        match producer(&headers) {
            Ok(found) => assert_eq!(found.is_some(), headers.contains_key(PRODUCER_ID_HEADER)),
            Err(error) => assert_eq!(error.0.status, 422),
        }
    }
}
