//! Error codes that were added after [`ErrorCode`] was released. That enum is exhaustive and cannot
//! gain variants, so these codes are deserialized as [`ErrorCode::Other`]. A [`Problem`] keeps the
//! code's name in its `type` field.

use super::{ErrorCode, Problem};
use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};
use std::fmt;

/// The prefix of a code's name in a problem's `type`.
const TYPE_PREFIX: &str = "/docs#";

/// The cause of an error whose [`Problem::code`] is [`ErrorCode::Other`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum ExtendedCode {
    /// No such tenant.
    TenantNotFound,
    /// A compacted topic has no record with this key, or the newest one is a tombstone.
    KeyNotFound,
    /// No delayed record with this id is pending.
    DelayedRecordNotFound,
    /// A tenant is over its quota for a rate or for connections. A later attempt can succeed.
    RateLimited,
    /// A tenant has reached its quota for stored bytes or partitions. Retrying does not help until
    /// that changes.
    QuotaExceeded,
    /// The idempotency key of a publish was used for another request within the topic's
    /// deduplication window.
    IdempotencyKeyReused,
}

impl ExtendedCode {
    /// Every extended code that a broker sends.
    pub const ALL: &[Self] = &[
        Self::TenantNotFound,
        Self::KeyNotFound,
        Self::DelayedRecordNotFound,
        Self::RateLimited,
        Self::QuotaExceeded,
        Self::IdempotencyKeyReused,
    ];

    /// Returns the code as it is written in a problem.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::TenantNotFound => "TENANT_NOT_FOUND",
            Self::KeyNotFound => "KEY_NOT_FOUND",
            Self::DelayedRecordNotFound => "DELAYED_RECORD_NOT_FOUND",
            Self::RateLimited => "RATE_LIMITED",
            Self::IdempotencyKeyReused => "IDEMPOTENCY_KEY_REUSED",
            Self::QuotaExceeded => "QUOTA_EXCEEDED",
        }
    }

    /// Returns the HTTP status of responses with this code.
    pub fn status(self) -> u16 {
        match self {
            Self::TenantNotFound | Self::KeyNotFound | Self::DelayedRecordNotFound => 404,
            Self::RateLimited => 429,
            Self::IdempotencyKeyReused => 422,
            // RFC 4331 uses 507 for an exceeded quota. Producers would take a 403 or 409 as a
            // guarantee that no earlier attempt stored their records.
            Self::QuotaExceeded => 507,
        }
    }

    /// Returns a sentence that describes when this code is returned.
    pub fn about(self) -> &'static str {
        match self {
            Self::TenantNotFound => "No such tenant.",
            Self::KeyNotFound => "The topic has no record with this key, or the key was deleted.",
            Self::DelayedRecordNotFound => {
                "No delayed record with this id can be cancelled in the topic."
            }
            Self::RateLimited => {
                "A tenant is over its quota for a rate or for connections; `detail` names it. Retry after `Retry-After`."
            }
            Self::IdempotencyKeyReused => {
                "The `Idempotency-Key` was used for a different request within the topic's window."
            }
            Self::QuotaExceeded => {
                "A tenant has reached its quota for stored bytes or partitions; `detail` names it."
            }
        }
    }

    /// Returns the short text that is the same for every problem of this code.
    pub fn title(self) -> &'static str {
        match self {
            Self::TenantNotFound => "Tenant not found",
            Self::KeyNotFound => "Key not found",
            Self::DelayedRecordNotFound => "Delayed record not found",
            Self::RateLimited => "Rate limited",
            Self::IdempotencyKeyReused => "Idempotency key reused",
            Self::QuotaExceeded => "Quota exceeded",
        }
    }
}

impl fmt::Display for ExtendedCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl Problem {
    /// Returns a problem with an extended code. The request had no effect.
    pub fn extended(code: ExtendedCode, detail: impl Into<String>) -> Self {
        Self {
            kind: format!("{TYPE_PREFIX}{code}"),
            title: code.title().to_owned(),
            status: code.status(),
            ambiguous: (code.status() != 404).then_some(false),
            ..Self::new(ErrorCode::Other, detail)
        }
    }

    /// Returns the problem's code if it is an extended one.
    pub fn extended_code(&self) -> Option<ExtendedCode> {
        let name = self
            .kind
            .strip_prefix(TYPE_PREFIX)
            .filter(|_| self.code == ErrorCode::Other)?;
        ExtendedCode::ALL
            .iter()
            .copied()
            .find(|code| code.as_str() == name)
    }

    /// Returns the name of the problem's code, whether it is extended or not.
    pub fn code_name(&self) -> &'static str {
        self.extended_code()
            .map_or(self.code.as_str(), ExtendedCode::as_str)
    }
}

// Not derived, because `code` depends on two fields.
impl Serialize for Problem {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        macro_rules! optional {
            ($($field:ident),*) => {
                $(if let Some(value) = &self.$field {
                    map.serialize_entry(stringify!($field), value)?;
                })*
            };
        }
        map.serialize_entry("type", &self.kind)?;
        map.serialize_entry("title", &self.title)?;
        map.serialize_entry("status", &self.status)?;
        map.serialize_entry("detail", &self.detail)?;
        map.serialize_entry("code", self.code_name())?;
        optional!(
            leader,
            leader_api_base,
            log_end,
            next_sequence,
            partition,
            owner,
            taken_over
        );
        if !self.refused.is_empty() {
            map.serialize_entry("refused", &self.refused)?;
        }
        optional!(retry_after_ms, ambiguous);
        map.end()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::ids::BrokerId;
    use crate::wire::error::Detail;

    #[test]
    fn an_extended_code_is_sent_by_name_and_survives_being_forwarded() {
        for code in ExtendedCode::ALL {
            let sent = serde_json::to_value(Problem::extended(*code, "why")).unwrap();
            assert_eq!(sent["code"], code.as_str());
            let read: Problem = serde_json::from_value(sent.clone()).unwrap();
            assert_eq!(
                (read.code, read.extended_code()),
                (ErrorCode::Other, Some(*code))
            );
            assert_eq!(serde_json::to_value(read).unwrap(), sent);
            assert!(
                ErrorCode::ALL
                    .iter()
                    .all(|released| released.as_str() != code.as_str())
            );
        }
    }

    #[test]
    fn every_field_of_a_problem_is_written() {
        let problem = Problem {
            kind: "/docs#CONFLICT".into(),
            title: "Conflict".into(),
            status: 409,
            detail: Detail::Text("why".into()),
            code: ErrorCode::Conflict,
            leader: Some(BrokerId(1)),
            leader_api_base: Some("base".into()),
            log_end: Some(2),
            next_sequence: Some(3),
            partition: Some(4),
            owner: Some(5.into()),
            taken_over: Some(true),
            refused: vec!["receipt".into()],
            retry_after_ms: Some(6),
            ambiguous: Some(false),
        };
        assert_eq!(
            serde_json::from_slice::<Problem>(&serde_json::to_vec(&problem).unwrap()).unwrap(),
            problem
        );
    }
}
