//! Bodies of the route that issues tokens for end users.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;

/// The maximum number of keys in a token.
pub const KEYS_MAX: usize = 5_000;
/// The maximum length of a token that fits into a URL or a header, which many proxies limit to 8 KiB.
pub const SHORT_TOKEN_BYTES_MAX: usize = 4 << 10;
/// The maximum length of any token for an end user.
pub const LONG_TOKEN_BYTES_MAX: usize = 320 << 10;
/// A `POST` request with a body of this type is a `GET` request, whose token is that body.
pub const TOKEN_MEDIA_TYPE: &str = "application/vnd.pubsub.token";

/// The body of `POST /topics/{topic}/tokens`. It needs at least one key or key prefix.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct TokenRequest {
    /// The application's name for the end user. Streams and scanned bytes are limited per subject.
    pub subject: String,
    /// The keys whose records the token may read.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub keys: Vec<String>,
    /// The token may also read keys that start with one of these. Each must end in a delimiter: an ASCII punctuation character.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub key_prefixes: Vec<String>,
    /// The token's lifetime in milliseconds; default 15 minutes, at most 12 hours.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
}

impl TokenRequest {
    /// Starts a request for the end user `subject`, without any keys.
    pub fn new(subject: impl Into<String>) -> Self {
        Self {
            subject: subject.into(),
            keys: Vec::new(),
            key_prefixes: Vec::new(),
            ttl_ms: None,
        }
    }

    /// Allows reading the records with this key.
    #[must_use]
    pub fn key(mut self, key: impl Into<String>) -> Self {
        self.keys.push(key.into());
        self
    }

    /// Allows reading the records whose key starts with `prefix`, which must end in a delimiter.
    #[must_use]
    pub fn key_prefix(mut self, prefix: impl Into<String>) -> Self {
        self.key_prefixes.push(prefix.into());
        self
    }

    /// Sets the token's lifetime.
    #[must_use]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl_ms = Some(u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX));
        self
    }
}

/// A token for an end user.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct EndUserToken {
    /// The token. Send it as `Authorization: Bearer TOKEN`, or as the query parameter `token`. If it exceeds 4,096
    /// bytes, use `POST` in place of `GET`, and send it as a body of type `application/vnd.pubsub.token`.
    pub token: String,
    /// When the token expires, in milliseconds since 1970.
    pub expires_ms: i64,
    /// The lifetime that was granted, in milliseconds. It is shorter than requested if the caller's own credential expires first.
    pub ttl_ms: u64,
}

impl EndUserToken {
    /// Creates the response.
    pub fn new(token: String, expires_ms: i64, ttl_ms: u64) -> Self {
        Self {
            token,
            expires_ms,
            ttl_ms,
        }
    }
}

/// Omits the token, so that it cannot end up in a log.
impl fmt::Debug for EndUserToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EndUserToken")
            .field("expires_ms", &self.expires_ms)
            .field("ttl_ms", &self.ttl_ms)
            .finish_non_exhaustive()
    }
}
