//! Request fingerprints, which decide whether two requests with the same idempotency key are the
//! same request.

use super::{KeyHash, words};
use crate::value::{KafkaForm, ValueKind};
use serde_json::value::RawValue;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;

/// The W3C Trace Context header that identifies a trace and a span.
pub const TRACEPARENT: &str = "traceparent";
/// The W3C Trace Context header that carries vendor-specific data.
pub const TRACESTATE: &str = "tracestate";

/// A hash of a request's records and destination. Trace headers are left out, because each attempt
/// may have its own span.
pub struct Fingerprint(Sha256);

impl Fingerprint {
    /// Starts the fingerprint of a request. The idempotency key is hashed too, so that equal
    /// requests with different keys get different fingerprints. Otherwise the fingerprints would
    /// reveal that the requests were equal.
    pub fn new(key: KeyHash) -> Self {
        Self(
            Sha256::new()
                .chain_update(key.0[0].to_le_bytes())
                .chain_update(key.0[1].to_le_bytes()),
        )
    }

    /// Adds a named property of the request. Does nothing if `value` is `None`.
    pub fn property(&mut self, name: &str, value: Option<impl Into<i128>>) {
        if let Some(value) = value {
            self.field(b'p', name.as_bytes());
            self.0.update(value.into().to_le_bytes());
        }
    }

    /// Adds a record. `headers` is empty or a JSON object. The order of its members does not affect
    /// the hash.
    pub fn record(&mut self, key: Option<&[u8]>, headers: &[u8], kind: ValueKind, value: &[u8]) {
        let tag = match kind {
            ValueKind::None => b'0',
            ValueKind::Json => b'j',
            ValueKind::Bytes => b'b',
        };
        self.field(tag, value);
        if let Some(key) = key {
            self.field(b'k', key);
        }
        if headers.is_empty() {
            return;
        }
        let Ok(members) = serde_json::from_slice::<BTreeMap<String, &RawValue>>(headers) else {
            return self.field(b'H', headers);
        };
        for (name, value) in members.iter().filter(|(name, _)| !is_trace(name)) {
            self.field(b'h', name.as_bytes());
            self.field(b'v', value.get().as_bytes());
        }
    }

    /// Adds the Kafka-specific attributes of the record that was added last.
    pub fn kafka_form(&mut self, form: &KafkaForm) {
        self.field(b'f', &[form.text.into(), form.json_null.into()]);
        self.0.update(form.timestamp_ms.to_le_bytes());
        for name in form.header_order.iter().filter(|name| !is_trace(name)) {
            self.field(b'o', name.as_bytes());
        }
    }

    /// Returns the hash.
    pub fn finish(self) -> u64 {
        words(self.0)[0]
    }

    fn field(&mut self, tag: u8, bytes: &[u8]) {
        self.0.update([tag]);
        self.0.update(
            u32::try_from(bytes.len())
                .expect("records are bounded by limits")
                .to_le_bytes(),
        );
        self.0.update(bytes);
    }
}

fn is_trace(name: &str) -> bool {
    [TRACEPARENT, TRACESTATE].contains(&name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(key: Option<&str>, headers: &str, kind: ValueKind, value: &str) -> u64 {
        let mut print = Fingerprint::new(KeyHash([1, 2]));
        print.record(
            key.map(str::as_bytes),
            headers.as_bytes(),
            kind,
            value.as_bytes(),
        );
        print.finish()
    }

    #[test]
    fn trace_headers_and_the_order_of_headers_do_not_count() {
        let with = |headers| of(None, headers, ValueKind::Json, "1");
        assert_eq!(with(""), with(r#"{"traceparent":"a","tracestate":"b"}"#));
        assert_eq!(
            with(r#"{"a":1,"b":2}"#),
            with(r#"{"b":2, "traceparent":"x", "a":1}"#)
        );
    }

    #[test]
    fn every_other_part_of_a_record_counts() {
        let all = [
            of(None, "", ValueKind::Json, "12"),
            of(None, "", ValueKind::Bytes, "12"),
            of(Some(""), "", ValueKind::Json, "12"),
            of(Some("2"), "", ValueKind::Json, "1"),
            of(None, r#"{"a":1}"#, ValueKind::Json, "12"),
            of(None, r#"{"a":"1"}"#, ValueKind::Json, "12"),
            of(None, r#"{"b":1}"#, ValueKind::Json, "12"),
        ];
        assert_eq!(std::collections::BTreeSet::from(all).len(), all.len());
    }
}
