//! Copies the W3C Trace Context of a publish into the headers of its records. The context is
//! omitted if it is invalid or does not fit.

use super::body::Body;
use super::json::excess;
use crate::http::serve::call::hold;
use crate::http::serve::headers;
use crate::service::limits::memory::{Memory, RequestLease};
use http::HeaderMap;
use pubsub_core::dedup::fingerprint::{TRACEPARENT, TRACESTATE};
use pubsub_core::limits::{
    BATCH_RECORDS_MAX, DELAY_BATCH_BYTES_MAX, DELAY_LARGE_BATCH_BYTES_MAX,
    KEY_AND_HEADERS_BYTES_MAX, TRACE_HEADER_BYTES_MAX,
};
use pubsub_core::record::{Batch, BatchBuilder, Record};
use pubsub_core::trace::is_traceparent;
use serde::de::IgnoredAny;
use std::collections::BTreeMap;

/// The W3C trace context of a request. Each field is stored as `"name":"value"` text, ready to be
/// inserted into a record's JSON headers.
pub(super) struct Trace {
    parent: String,
    state: Option<String>,
    /// The reservation in the memory budget for the bytes that the trace context adds to the
    /// records.
    _lease: Option<RequestLease>,
}

impl Trace {
    /// Returns the trace context of a request. Returns `None` if the request has no valid context,
    /// or if there is not enough memory to copy it into every record.
    pub(super) fn of(headers: &HeaderMap, body: &Body<'_>, memory: &Memory) -> Option<Self> {
        let trace = Self::read(headers)?;
        let records = match body {
            Body::One(_) => return Some(trace),
            Body::Many(records) => records.len(),
            Body::Lines(lines) => lines.count.min(BATCH_RECORDS_MAX),
            Body::Batch { plain, .. } if plain.is_gap() => return None,
            Body::Batch { plain, .. } => plain.count() as usize,
        };
        let bytes = records * (trace.parent.len() + trace.state.as_ref().map_or(0, String::len));
        Some(Self {
            _lease: Some(hold(memory, bytes).ok()?),
            ..trace
        })
    }

    fn read(headers: &HeaderMap) -> Option<Self> {
        headers.get(&headers::TRACEPARENT)?;

        let joined = |name: &str| {
            let values: Option<Vec<_>> = headers
                .get_all(name)
                .iter()
                .map(|value| value.to_str().ok())
                .collect();
            Some(values?.join(","))
                .filter(|text| (1..=TRACE_HEADER_BYTES_MAX).contains(&text.len()))
        };
        let member =
            |name: &str, text: String| format!("\"{name}\":{}", serde_json::Value::String(text));
        let parent = joined(TRACEPARENT).filter(|text| is_traceparent(text))?;
        let state = joined(TRACESTATE).map(|text| member(TRACESTATE, text));
        Some(Self {
            parent: member(TRACEPARENT, parent),
            state,
            _lease: None,
        })
    }

    /// Returns a copy of the uncompressed batch `plain`, with the trace context added to the
    /// headers of its records. Returns `None` if no record would change, or if the batch would
    /// become too large.
    pub(super) fn added_to(&self, plain: &Batch, record_bytes_max: usize) -> Option<Batch> {
        // Apply the size limits of delayed batches, which are the strictest, because this batch may
        // be delayed. Do not let a batch of ordinary size become a large batch, because older
        // clients reject those.
        let bytes_max = if plain.is_large() {
            DELAY_LARGE_BATCH_BYTES_MAX
        } else {
            DELAY_BATCH_BYTES_MAX
        };
        let mut builder = BatchBuilder::new();
        if let Some(producer) = plain.producer() {
            builder.producer(producer);
        }
        for record in plain.records() {
            let headers = self.headers_of(&record, record_bytes_max);
            builder.push(
                record.key,
                headers.as_deref().unwrap_or(record.headers),
                record.kind,
                record.value,
            );
            if builder.len() > bytes_max {
                return None;
            }
        }
        (builder.len() > plain.bytes().len())
            .then(|| builder.build(0, Default::default(), 0).ok())?
    }

    /// Returns a record's headers with the context added. Returns `None` if the record has its own
    /// context, or would become too large.
    fn headers_of(&self, record: &Record<'_>, record_bytes_max: usize) -> Option<Vec<u8>> {
        let own: BTreeMap<String, IgnoredAny> = if record.headers.is_empty() {
            BTreeMap::new()
        } else {
            serde_json::from_slice(record.headers).ok()?
        };
        if own.contains_key(TRACEPARENT) {
            return None;
        }
        let mut headers = if own.is_empty() {
            b"{".to_vec()
        } else {
            [record.headers.strip_suffix(b"}")?, b","].concat()
        };
        headers.extend_from_slice(self.parent.as_bytes());
        if let Some(state) = self
            .state
            .as_ref()
            .filter(|_| !own.contains_key(TRACESTATE))
        {
            headers.push(b',');
            headers.extend_from_slice(state.as_bytes());
        }
        headers.push(b'}');
        let fits = record.key.map_or(0, <[u8]>::len) + headers.len() <= KEY_AND_HEADERS_BYTES_MAX
            && excess(
                record.key,
                &headers,
                (record.kind, record.value),
                record_bytes_max,
            )
            .is_none();
        fits.then_some(headers)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use pubsub_core::limits::{BATCH_BYTES_MAX, RECORD_BYTES_MAX};
    use pubsub_core::record::ValueKind;

    const PARENT: &str = "00-0123456789abcdef0123456789abcdef-0123456789abcdef-01";

    fn trace() -> Trace {
        let mut headers = HeaderMap::new();
        headers.insert(TRACEPARENT, PARENT.parse().unwrap());
        headers.append(TRACESTATE, "a=\"".parse().unwrap());
        headers.append(TRACESTATE, "b=2".parse().unwrap());
        Trace::read(&headers).unwrap()
    }

    fn batch(records: &[(&str, usize)]) -> Batch {
        let mut builder = BatchBuilder::new();
        for (headers, bytes) in records {
            builder.push(None, headers.as_bytes(), ValueKind::Bytes, &vec![0; *bytes]);
        }
        builder.build(0, Default::default(), 0).unwrap()
    }

    #[test]
    fn only_a_well_formed_traceparent_is_valid() {
        assert!(is_traceparent(PARENT) && is_traceparent(&format!("01{}-more", &PARENT[2..])));
        for invalid in [
            String::new(),
            PARENT.to_uppercase(),
            format!("{PARENT}-more"),
            format!("{PARENT},{PARENT}"),
            format!("ff{}", &PARENT[2..]),
            PARENT.replace("-0123456789abcdef-", "-0000000000000000-"),
            PARENT[..54].to_owned(),
        ] {
            assert!(!is_traceparent(&invalid), "{invalid}");
        }
    }

    #[test]
    fn records_keep_their_own_headers_and_stay_within_their_limit() {
        let sent = [
            ("", 1),
            ("{ }", 1),
            (r#"{"tracestate":1}"#, 1),
            (r#"{"traceparent":"own"}"#, 1),
            ("", 150),
        ];
        let traced = trace().added_to(&batch(&sent), 200).unwrap();
        let found: Vec<_> = traced
            .records()
            .map(|it| str::from_utf8(it.headers).unwrap())
            .collect();
        let both = format!(r#"{{"traceparent":"{PARENT}","tracestate":"a=\",b=2"}}"#);
        let parent = format!(r#"{{"tracestate":1,"traceparent":"{PARENT}"}}"#);
        assert_eq!(
            found,
            [both.as_str(), both.as_str(), parent.as_str(), sent[3].0, ""]
        );
    }

    #[test]
    fn a_full_batch_stays_as_it_is() {
        let full = batch(&[("", BATCH_BYTES_MAX / 8 - 40); 8]);
        assert!(trace().added_to(&full, RECORD_BYTES_MAX).is_none());
    }
}
