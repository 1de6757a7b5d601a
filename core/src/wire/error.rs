//! Error codes of the client API, their HTTP statuses, and the problem body (RFC 9457) that carries
//! them.

mod extended;

pub use extended::ExtendedCode;

use crate::ids::{BrokerId, Offset};
use serde::{Deserialize, Serialize};
use std::fmt;

/// Media type of a [`Problem`].
pub const PROBLEM_JSON: &str = "application/problem+json";

macro_rules! codes {
    ($($(#[doc = $doc:literal])* $name:ident = $text:literal, $status:literal, $title:literal;)*) => {
        /// The cause of an error. Codes are stable, so programs can match them.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub enum ErrorCode {
            $($(#[doc = $doc])* #[serde(rename = $text)] $name,)*
            /// An [`ExtendedCode`], or a code from a newer broker that this program does not know.
            /// Brokers never send the code `OTHER` itself.
            #[serde(other, rename = "OTHER")]
            Other,
        }
        impl ErrorCode {
            /// Every code that a broker sends.
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// Returns the code as it is written in a problem.
            pub fn as_str(self) -> &'static str {
                match self { $(Self::$name => $text,)* Self::Other => "OTHER" }
            }
            /// Returns the HTTP status of responses with this code.
            pub fn status(self) -> u16 {
                match self { $(Self::$name => $status,)* Self::Other => 500 }
            }
            /// Returns a sentence that describes when this code is returned.
            pub fn about(self) -> &'static str {
                match self { $(Self::$name => concat!($($doc),*).trim_ascii(),)* Self::Other => "An error code that only newer Pubsub versions know." }
            }
            /// Returns the short text that is the same for every problem of this code.
            pub fn title(self) -> &'static str {
                match self { $(Self::$name => $title,)* Self::Other => "Unknown error" }
            }
        }
    };
}

codes! {
    /// The request is malformed; `detail` lists the invalid fields.
    ValidationFailed = "VALIDATION_FAILED", 422, "The request is not valid";
    /// The request is valid, but this broker does not support it.
    Unsupported = "UNSUPPORTED", 422, "Not supported";
    /// The token is missing, invalid or expired; `detail` explains which.
    Unauthenticated = "UNAUTHENTICATED", 401, "Authentication required";
    /// No grant allows the request; `detail` names the missing permission.
    Forbidden = "FORBIDDEN", 403, "Not allowed";
    /// The port accepts only TLS connections.
    TlsRequired = "TLS_REQUIRED", 426, "Encryption required";
    /// No such grant.
    GrantNotFound = "GRANT_NOT_FOUND", 404, "Grant not found";
    /// The route does not accept the body's `Content-Type`.
    UnsupportedMediaType = "UNSUPPORTED_MEDIA_TYPE", 415, "Unsupported media type";
    /// The request has a `group_id` but no `consumer_id`.
    ConsumerRequired = "CONSUMER_REQUIRED", 400, "A consumer id is required";
    /// The offset is below −1.
    InvalidOffset = "INVALID_OFFSET", 400, "Invalid offset";
    /// The offset of a commit, reset or read is past the end of the log.
    OffsetOutOfRange = "OFFSET_OUT_OF_RANGE", 422, "Offset out of range";
    /// No broker with that id is registered.
    UnknownBroker = "UNKNOWN_BROKER", 400, "Unknown broker";
    /// The requested replica change is not possible.
    InvalidReplicas = "INVALID_REPLICAS", 400, "Invalid change of replicas";
    /// No such route.
    RouteNotFound = "ROUTE_NOT_FOUND", 404, "Not found";
    /// The route exists, but not with this method.
    MethodNotAllowed = "METHOD_NOT_ALLOWED", 405, "Method not allowed";
    /// No such topic.
    TopicNotFound = "TOPIC_NOT_FOUND", 404, "Topic not found";
    /// The topic has no such partition.
    PartitionNotFound = "PARTITION_NOT_FOUND", 404, "Partition not found";
    /// No such group.
    GroupNotFound = "GROUP_NOT_FOUND", 404, "Group not found";
    /// The topic exists with a different partition count or different settings.
    TopicExists = "TOPIC_EXISTS", 409, "Topic exists";
    /// The topic has a different owner, which is in `owner`.
    TopicOwned = "TOPIC_OWNED", 409, "Topic has a different owner";
    /// `if_empty=true` was set, and the topic has records.
    TopicNotEmpty = "TOPIC_NOT_EMPTY", 409, "Topic not empty";
    /// The replication factor exceeds the number of brokers, or fewer than `min_isr` brokers are alive.
    TooFewBrokers = "TOO_FEW_BROKERS", 409, "Too few brokers";
    /// The current state does not allow the request; `detail` explains why.
    Conflict = "CONFLICT", 409, "Conflict";
    /// Every partition already has a consumer in this group, or the group is full.
    GroupBusy = "GROUP_BUSY", 409, "Group busy";
    /// The consumer does not own the partition, or no longer does.
    MemberFenced = "MEMBER_FENCED", 409, "Member fenced";
    /// Some records had already been redelivered or dead-lettered; `refused` lists their receipts. The other receipts were
    /// applied.
    ReceiptExpired = "RECEIPT_EXPIRED", 409, "Receipt expired";
    /// The group still has members, or workers with records in flight.
    GroupNotEmpty = "GROUP_NOT_EMPTY", 409, "Group not empty";
    /// An idempotent producer skipped a sequence number; nothing was written.
    OutOfOrder = "OUT_OF_ORDER", 409, "Out of order";
    /// Later records of this idempotent producer are already stored, and the offsets of these records are not known.
    DuplicateSequence = "DUPLICATE_SEQUENCE", 409, "Duplicate sequence";
    /// A web page tried to make a change, and its origin is not in `PUBSUB_CORS_ORIGINS`.
    ForeignOrigin = "FOREIGN_ORIGIN", 403, "Foreign origin";
    /// A producer with the same id and a higher epoch has taken over.
    ProducerFenced = "PRODUCER_FENCED", 403, "Producer fenced";
    /// The log does not end where the publisher expects.
    UnexpectedEnd = "UNEXPECTED_END", 412, "Unexpected log end offset";
    /// A record or batch exceeds the size limit.
    RecordTooLarge = "RECORD_TOO_LARGE", 413, "Record too large";
    /// The request body exceeds the size limit.
    BodyTooLarge = "BODY_TOO_LARGE", 413, "Body too large";
    /// The broker has too much queued work; nothing was written.
    Overloaded = "OVERLOADED", 503, "Overloaded";
    /// Another broker leads the partition, and the request was forwarded once already.
    NotLeader = "NOT_LEADER", 503, "Not the leader";
    /// Too few in-sync replicas are alive; nothing was written.
    NotEnoughReplicas = "NOT_ENOUGH_REPLICAS", 503, "Not enough replicas";
    /// No broker can serve this right now; nothing was done.
    Unavailable = "UNAVAILABLE", 503, "Unavailable";
    /// The broker that could serve it can't be reached; nothing was done.
    BrokerUnreachable = "BROKER_UNREACHABLE", 503, "Broker unreachable";
    /// Written, but not known to be committed in time.
    CommitTimeout = "COMMIT_TIMEOUT", 504, "Commit timeout";
    /// The request was forwarded, and its outcome is unknown.
    OutcomeUnknown = "OUTCOME_UNKNOWN", 504, "Outcome unknown";
    /// The broker's disk is full.
    StorageFull = "STORAGE_FULL", 507, "Storage full";
    /// A stored batch on this broker does not match its checksum. Other replicas may be intact.
    CorruptRecord = "CORRUPT_RECORD", 500, "Corrupt record";
    /// An internal error in the broker.
    Internal = "INTERNAL", 500, "Internal error";
}

impl ErrorCode {
    /// Returns whether a request that failed with this code may still have taken effect. Returns
    /// `None` if the question does not apply, because the request would change nothing anyway or is
    /// not valid for the route.
    pub fn is_ambiguous(self) -> Option<bool> {
        match self {
            Self::CommitTimeout | Self::OutcomeUnknown => Some(true),
            Self::BodyTooLarge
            | Self::BrokerUnreachable
            | Self::CorruptRecord
            | Self::DuplicateSequence
            | Self::Forbidden
            | Self::ForeignOrigin
            | Self::NotEnoughReplicas
            | Self::NotLeader
            | Self::OutOfOrder
            | Self::Overloaded
            | Self::ProducerFenced
            | Self::RecordTooLarge
            | Self::StorageFull
            | Self::TlsRequired
            | Self::TopicNotEmpty
            | Self::Unauthenticated
            | Self::Unavailable
            | Self::UnexpectedEnd
            | Self::UnsupportedMediaType => Some(false),
            _ => None,
        }
    }
}

// Not derived, because the derive macro does not see renames that are passed through a macro, and
// would use the variants' names.
#[cfg(feature = "openapi")]
impl utoipa::PartialSchema for ErrorCode {
    fn schema() -> utoipa::openapi::RefOr<utoipa::openapi::Schema> {
        let extended = ExtendedCode::ALL.iter().map(|code| code.as_str());
        utoipa::openapi::ObjectBuilder::new()
            .schema_type(utoipa::openapi::schema::Type::String)
            .description(Some(
                "The cause of an error. Codes are stable, so programs can match them.",
            ))
            .enum_values(Some(
                Self::ALL.iter().map(|code| code.as_str()).chain(extended),
            ))
            .into()
    }
}

#[cfg(feature = "openapi")]
impl utoipa::ToSchema for ErrorCode {}

impl fmt::Display for ErrorCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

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
        error: ErrorCode,
        /// The topic.
        topic: String,
        /// A sentence.
        message: String,
    },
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
    pub code: ErrorCode,
    /// The partition's leader, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<u32>))]
    pub leader: Option<BrokerId>,
    /// Base URL of the leader's client listener.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader_api_base: Option<String>,
    /// For `UNEXPECTED_END` and `OFFSET_OUT_OF_RANGE`: the log end offset.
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
    pub fn new(code: ErrorCode, detail: impl Into<String>) -> Self {
        Self {
            kind: format!("/docs#{}", code.as_str()),
            title: code.title().to_owned(),
            status: code.status(),
            detail: Detail::Text(detail.into()),
            code,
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
        for code in ErrorCode::ALL {
            let text = serde_json::to_string(code).unwrap();
            assert_eq!(text, format!("\"{code}\""));
            assert_eq!(serde_json::from_str::<ErrorCode>(&text).unwrap(), *code);
            assert!((400..600).contains(&code.status()), "{code}");
        }
    }

    #[test]
    fn a_code_of_a_newer_broker_is_read_as_other() {
        assert_eq!(
            serde_json::from_str::<ErrorCode>("\"FROM_THE_FUTURE\"").unwrap(),
            ErrorCode::Other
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
                ..Problem::new(ErrorCode::Conflict, "")
            };
            let text = serde_json::to_string(&problem).unwrap();
            assert_eq!(serde_json::from_str::<Problem>(&text).unwrap(), problem);
        }
    }
}
