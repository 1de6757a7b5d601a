//! Builds a request independently of the broker that will receive it.

use bytes::Bytes;
use pubsub_api::wire::client::DOT_NAME_PREFIX;
use pubsub_api::wire::formats::Formats;
use reqwest::Method;
use reqwest::header::{HeaderName, HeaderValue};
use serde::Serialize;
use std::time::Duration;

/// Whether a request is safe to retry when its outcome is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// The request is idempotent, or the caller accepts that it may be applied twice.
    Repeatable,
    /// The request is not retried after an attempt whose outcome is unknown. It fails with
    /// [`super::CallError::Unknown`] instead.
    Once,
}

/// A request that can be sent to any broker.
#[derive(Clone, Debug)]
pub struct Request {
    pub(super) method: Method,
    pub(super) path: String,
    pub(super) query: Vec<(&'static str, String)>,
    pub(super) headers: Vec<(HeaderName, HeaderValue)>,
    pub(super) body: Option<(HeaderValue, Bytes)>,
    pub(super) effect: Effect,
    pub(super) patience: Option<Duration>,
    /// Whether brokers may delay the response until data is available, as in a long-poll.
    pub(super) waits: bool,
    pub(super) deadline: Option<Duration>,
    pub(super) is_probed: bool,
    pub(super) is_read_only: bool,
}

impl Request {
    /// Creates a request. `path` must start with a slash, and its variable parts must be escaped
    /// with [`segment`].
    pub fn new(method: Method, path: impl Into<String>) -> Self {
        Self {
            is_read_only: method == Method::GET,
            method,
            path: path.into(),
            query: Vec::new(),
            headers: Vec::new(),
            body: None,
            effect: Effect::Repeatable,
            patience: None,
            waits: false,
            deadline: None,
            is_probed: false,
        }
    }

    /// Creates a GET request.
    pub fn get(path: impl Into<String>) -> Self {
        Self::new(Method::GET, path)
    }

    /// Adds a query parameter.
    #[must_use]
    pub fn query(mut self, name: &'static str, value: impl ToString) -> Self {
        self.query.push((name, value.to_string()));
        self
    }

    /// Adds a query parameter if there is a value.
    #[must_use]
    pub fn query_opt(self, name: &'static str, value: Option<impl ToString>) -> Self {
        match value {
            Some(value) => self.query(name, value),
            None => self,
        }
    }

    /// Requests records in these formats.
    pub(crate) fn formats(mut self, formats: Formats) -> Self {
        self.query.extend(formats.query());
        self
    }

    /// Adds a header.
    #[must_use]
    pub fn header(mut self, name: &'static str, value: HeaderValue) -> Self {
        self.headers.push((HeaderName::from_static(name), value));
        self
    }

    /// Sets a body of the given media type.
    #[must_use]
    pub fn body(mut self, media_type: &'static str, bytes: Bytes) -> Self {
        self.body = Some((HeaderValue::from_static(media_type), bytes));
        self
    }

    /// Sets a JSON body.
    #[must_use]
    pub fn json(self, body: &impl Serialize) -> Self {
        let bytes = serde_json::to_vec(body)
            .expect("bodies have string keys only, so they always serialise");
        self.body("application/json", Bytes::from(bytes))
    }

    /// Sets whether the request is safe to retry. The default is repeatable.
    #[must_use]
    pub fn effect(mut self, effect: Effect) -> Self {
        self.effect = effect;
        self
    }

    /// Sets the response timeout of one attempt, overriding
    /// [`super::TransportConfig::answer_timeout`].
    #[must_use]
    pub fn patience(mut self, patience: Duration) -> Self {
        self.patience = Some(patience);
        self.waits |= self.method == Method::GET;
        self
    }

    /// Sets the response timeout of one attempt. This is an alias of [`Request::patience`].
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        self.patience(timeout)
    }

    /// Like [`Request::patience`], but for a long poll: brokers may delay the response until data
    /// is available.
    #[must_use]
    pub fn held_for(self, patience: Duration) -> Self {
        Self {
            waits: true,
            ..self.patience(patience)
        }
    }

    /// Sets how long the request may be retried, overriding the transport's
    /// [`crate::retry::RetryPolicy::deadline`]. No new attempt starts after this time. Zero means a
    /// single attempt.
    #[must_use]
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.deadline = Some(deadline);
        self
    }

    /// Probes the broker every second while an attempt is in flight. If the broker misses a probe
    /// and another one responds, the attempt ends before its timeout, with an unknown outcome, and
    /// the [deadline](Request::deadline) starts again. That happens at most three times.
    ///
    /// A hung broker may still apply the request when it resumes, even after later requests.
    #[must_use]
    pub fn probed(mut self) -> Self {
        self.is_probed = true;
        self
    }

    /// Declares whether the request leaves all data unchanged, as every GET request does. If so,
    /// an attempt without a response does not make the outcome of later attempts uncertain.
    pub(crate) fn read_only(mut self, is_read_only: bool) -> Self {
        self.is_read_only = is_read_only;
        self
    }
}

/// Escapes one segment of a URL path. The segments `.` and `..` get a special prefix, which only
/// brokers of release 0.3.0 or later understand.
pub fn segment(text: &str) -> String {
    if matches!(text, "." | "..") {
        return format!("{DOT_NAME_PREFIX}{text}");
    }
    let mut escaped = String::with_capacity(text.len());
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            escaped.push(char::from(byte));
        } else {
            escaped.push_str(&format!("%{byte:02X}"));
        }
    }
    escaped
}
