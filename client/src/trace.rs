//! [W3C Trace Context](https://www.w3.org/TR/trace-context/) in the headers of records.
//!
//! With the cargo feature `opentelemetry`, producers and workers create spans and propagate their
//! context. Without that feature, use [`TraceContext`] and
//! [`crate::record::NewRecord::trace_context`] to integrate any other tracing library.

use pubsub_api::dedup::fingerprint::{TRACEPARENT, TRACESTATE};
use pubsub_api::limits::TRACE_HEADER_BYTES_MAX;
use pubsub_api::trace::is_traceparent;
use pubsub_api::wire::client::ReadRecord;
use serde_json::value::RawValue;
use std::collections::BTreeMap;

/// The length of a `traceparent` of version 00. Later versions may append fields.
const TRACEPARENT_BYTES: usize = 55;

/// A valid `traceparent` with its optional `tracestate`. Both are printable ASCII.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TraceContext {
    parent: String,
    state: Option<String>,
}

impl TraceContext {
    /// Creates a context from the values of the two headers. Returns `None` if `traceparent` is
    /// invalid. A `tracestate` that is empty, longer than 512 bytes or not printable ASCII is
    /// dropped.
    pub fn new(traceparent: &str, tracestate: Option<&str>) -> Option<Self> {
        let is_usable = |state: &&str| {
            (1..=TRACE_HEADER_BYTES_MAX).contains(&state.len())
                && state.bytes().all(|byte| matches!(byte, b' '..=b'~'))
        };
        let state = tracestate
            .map(str::trim)
            .filter(is_usable)
            .map(str::to_owned);
        let valid = Some(traceparent.trim()).filter(|text| is_traceparent(text))?;
        // Only version 00 of `traceparent` is supported. Rewrite a value of a later version as
        // version 00 before propagating it.
        Some(Self {
            parent: format!("00{}", valid.get(2..TRACEPARENT_BYTES)?),
            state,
        })
    }

    /// Returns the context in a record's headers, if it has a valid one.
    pub fn of(record: &ReadRecord) -> Option<Self> {
        Self::in_headers(&record.headers)
    }

    /// Returns the value of `traceparent`.
    pub fn traceparent(&self) -> &str {
        &self.parent
    }

    /// Returns the value of `tracestate`.
    pub fn tracestate(&self) -> Option<&str> {
        self.state.as_deref()
    }

    pub(crate) fn in_headers(headers: &RawValue) -> Option<Self> {
        let headers = members(headers.get())?;
        let text = |name: &str| serde_json::from_str::<String>(headers.get(name)?.get()).ok();
        Self::new(&text(TRACEPARENT)?, text(TRACESTATE).as_deref())
    }

    /// Returns `headers` with this context appended, or `None` if they have a `traceparent`. The
    /// existing text is unchanged.
    pub(crate) fn added_to(&self, headers: Option<&RawValue>) -> Option<Box<RawValue>> {
        let headers = headers.map_or("{}", RawValue::get);
        let existing = members(headers).filter(|existing| !existing.contains_key(TRACEPARENT))?;
        let mut text = headers.trim_end().strip_suffix('}')?.to_owned();
        let separator = if existing.is_empty() { "" } else { "," };
        text.push_str(&format!(r#"{separator}"{TRACEPARENT}":"{}""#, self.parent));
        if let Some(state) = self
            .tracestate()
            .filter(|_| !existing.contains_key(TRACESTATE))
        {
            text.push_str(&format!(
                r#","{TRACESTATE}":{}"#,
                serde_json::Value::from(state)
            ));
        }
        text.push('}');
        RawValue::from_string(text).ok()
    }
}

fn members(object: &str) -> Option<BTreeMap<String, &RawValue>> {
    serde_json::from_str(object).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARENT: &str = "00-11111111111111111111111111111111-2222222222222222-01";

    #[test]
    fn only_a_valid_traceparent_is_a_context() {
        let parent = |text: &str| TraceContext::new(text, None).map(|context| context.parent);
        assert_eq!(parent(PARENT).as_deref(), Some(PARENT));
        assert_eq!(
            parent(&format!("01{}-more", &PARENT[2..])).as_deref(),
            Some(PARENT)
        );
        for invalid in [
            String::new(),
            format!("{PARENT}-more"),
            format!("{PARENT}\r\nhost: other"),
            format!("ff{}", &PARENT[2..]),
            PARENT.replace('2', "0"),
            PARENT.replace('2', "A"),
            PARENT.replace("-01", "-0é"),
        ] {
            assert_eq!(parent(&invalid), None, "{invalid}");
        }
    }

    #[test]
    fn an_unusable_tracestate_is_dropped() {
        for state in [
            "",
            "a=b\r\nhost: other",
            "a=é",
            &"a".repeat(TRACE_HEADER_BYTES_MAX + 1),
        ] {
            assert_eq!(
                TraceContext::new(PARENT, Some(state)).unwrap().tracestate(),
                None
            );
        }
    }

    #[test]
    fn a_context_is_appended_without_changing_or_replacing_headers() {
        let context = TraceContext::new(PARENT, Some("a=\"b")).unwrap();
        let added =
            |text: &str| context.added_to(Some(&RawValue::from_string(text.to_owned()).unwrap()));
        let both = format!(r#""traceparent":"{PARENT}","tracestate":"a=\"b""#);
        assert_eq!(context.added_to(None).unwrap().get(), format!("{{{both}}}"));
        let appended = added(r#"{"z": 1.10, "a": 1}"#).unwrap();
        assert_eq!(appended.get(), format!(r#"{{"z": 1.10, "a": 1,{both}}}"#));
        assert_eq!(TraceContext::in_headers(&appended).as_ref(), Some(&context));
        assert!(added(r#"{"traceparent": "own"}"#).is_none());
    }
}
