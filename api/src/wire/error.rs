//! The problem body (RFC 9457) that carries an error of the client API.

// Some structs in this module have fields of the deprecated type `ErrorCode`. Those fields must
// stay, because they are part of the released API.
#![allow(deprecated)]

mod code;

pub use crate::deprecated::errors::{ErrorCode, ExtendedCode};
pub use code::ProblemCode;

use crate::ids::{BrokerId, Offset};
use serde::ser::SerializeMap;
use serde::{Deserialize, Serialize, Serializer};
use std::fmt;

/// Media type of a [`Problem`].
pub const PROBLEM_JSON: &str = "application/problem+json";

/// The prefix of the `type` field of an error response. The name of the error code follows the
/// prefix.
const TYPE_PREFIX: &str = "/docs#";

/// One validation error.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct FieldError {
    /// The type of error, e.g. `missing`, `json_invalid`, `greater_than_equal`.
    #[serde(rename = "type")]
    pub kind: String,
    /// Where the invalid value is, e.g. `["query", "max_records"]` or `["body", "records", "2", "value"]`.
    pub loc: Vec<String>,
    /// What is expected.
    pub msg: String,
}

/// A human-readable explanation of an error.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Detail {
    /// A sentence.
    Text(String),
    /// For `VALIDATION_FAILED`: every validation error that was found.
    Fields(Vec<FieldError>),
    /// For `TOPIC_EXISTS`, in the format that older clients expect.
    Topic {
        /// The error code, repeated.
        #[cfg_attr(feature = "openapi", schema(value_type = ProblemCode))]
        error: ErrorCode,
        /// The topic.
        topic: String,
        /// A sentence.
        message: String,
    },
}

impl Detail {
    /// Returns the `detail` field of a `TOPIC_EXISTS` error, in the format that older clients
    /// expect.
    pub fn topic_exists(topic: String, message: String) -> Self {
        Self::Topic {
            error: ErrorCode::TopicExists,
            topic,
            message,
        }
    }
}

impl fmt::Display for Detail {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(text) | Self::Topic { message: text, .. } => f.write_str(text),
            Self::Fields(fields) => {
                for (index, field) in fields.iter().enumerate() {
                    let separator = if index == 0 { "" } else { "; " };
                    write!(f, "{separator}{}: {}", field.loc.join("."), field.msg)?;
                }
                Ok(())
            }
        }
    }
}

/// The body of every error response (RFC 9457).
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Problem {
    /// URL of the error code's description, relative to the broker's address.
    #[serde(rename = "type", default)]
    pub kind: String,
    /// A short description of the code.
    #[serde(default)]
    pub title: String,
    /// The HTTP status, repeated.
    pub status: u16,
    /// What happened and what to do.
    pub detail: Detail,
    /// A stable identifier for programs to match.
    #[cfg_attr(feature = "openapi", schema(value_type = ProblemCode))]
    pub code: ErrorCode,
    /// The partition's leader, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<u32>))]
    pub leader: Option<BrokerId>,
    /// Base URL of the leader's client listener.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader_api_base: Option<String>,
    /// For `UNEXPECTED_END` and `OFFSET_OUT_OF_RANGE`: the log end offset. For `CORRUPT_RECORD` from an export: the offset at which to continue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log_end: Option<Offset>,
    /// For `OUT_OF_ORDER`: the next sequence number that the responding broker expects.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_sequence: Option<u64>,
    /// For a publish to several partitions: the partition that failed. The other partitions might have stored their records.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partition: Option<u32>,
    /// For `TOPIC_OWNED`: the program that currently manages the topic.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<serde_json::Value>))]
    pub owner: Option<serde_json::Value>,
    /// For `MEMBER_FENCED`: true if another consumer has taken over the name. Do not rejoin under that name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub taken_over: Option<bool>,
    /// For `RECEIPT_EXPIRED`: the expired receipts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub refused: Vec<String>,
    /// A retry might succeed after this delay, in ms.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_after_ms: Option<u64>,
    /// Whether the request might have taken effect despite the error. Absent for requests that change nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ambiguous: Option<bool>,
}

impl Problem {
    /// Creates a problem with a code and a detail message. The caller fills in the optional fields.
    pub fn of(code: ProblemCode, detail: impl Into<String>) -> Self {
        Self {
            kind: format!("{TYPE_PREFIX}{code}"),
            title: code.title().to_owned(),
            status: code.status(),
            detail: Detail::Text(detail.into()),
            code: code.into(),
            leader: None,
            leader_api_base: None,
            log_end: None,
            next_sequence: None,
            partition: None,
            owner: None,
            taken_over: None,
            refused: vec![],
            retry_after_ms: None,
            ambiguous: code.is_ambiguous(),
        }
    }

    /// Returns the cause of the error. Use this instead of the field `code`, which is `Other` for
    /// every code that was added after 0.2.0.
    pub fn code(&self) -> ProblemCode {
        if self.code != ErrorCode::Other {
            return self.code.into();
        }
        let name = self.kind.strip_prefix(TYPE_PREFIX);
        let mut codes = ProblemCode::ALL.iter().copied();
        codes
            .find(|code| Some(code.as_str()) == name)
            .unwrap_or(ProblemCode::Other)
    }

    /// Returns the name of the problem's code.
    pub fn code_name(&self) -> &'static str {
        self.code().as_str()
    }
}

// `Serialize` is implemented by hand, because the serialized `code` is computed from two fields,
// `code` and `kind`.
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

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({} {})", self.detail, self.status, self.code_name())
    }
}

impl std::error::Error for Problem {}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn every_code_survives_json_and_has_an_error_status() {
        for code in ProblemCode::ALL {
            let text = serde_json::to_string(code).unwrap();
            assert_eq!(text, format!("\"{code}\""));
            assert_eq!(serde_json::from_str::<ProblemCode>(&text).unwrap(), *code);
            assert!((400..600).contains(&code.status()), "{code}");
        }
    }

    #[test]
    fn a_code_of_a_newer_broker_is_read_as_other() {
        assert_eq!(
            serde_json::from_str::<ProblemCode>("\"FROM_THE_FUTURE\"").unwrap(),
            ProblemCode::Other
        );
    }

    #[test]
    fn every_form_of_detail_is_read_back() {
        let field = FieldError {
            kind: "missing".into(),
            loc: vec!["body".into()],
            msg: "add it".into(),
        };
        let topic = Detail::Topic {
            error: ErrorCode::TopicExists,
            topic: "a".into(),
            message: "b".into(),
        };
        for detail in [
            Detail::Text("text".into()),
            Detail::Fields(vec![field]),
            topic,
        ] {
            let problem = Problem {
                detail,
                ..Problem::of(ProblemCode::Conflict, "")
            };
            let text = serde_json::to_string(&problem).unwrap();
            assert_eq!(serde_json::from_str::<Problem>(&text).unwrap(), problem);
        }
    }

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
    fn every_code_survives_a_problem() {
        for code in ProblemCode::ALL {
            let sent = serde_json::to_value(Problem::of(*code, "why")).unwrap();
            assert_eq!(sent["code"], code.as_str());
            assert_eq!(Problem::deserialize(sent).unwrap().code(), *code);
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
