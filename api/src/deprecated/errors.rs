//! The two enums that together listed the error codes before [`ProblemCode`].

use crate::wire::error::{Problem, ProblemCode};
use serde::{Deserialize, Serialize};
use std::fmt;

/// Defines an enum with some of the variants of [`ProblemCode`]. `ALL` omits those after `;`.
macro_rules! some_codes {
    ($(#[$attribute:meta])* $name:ident: $($code:ident),* $(; $other:ident)?) => {
        $(#[$attribute])*
        #[deprecated(since = "0.4.0", note = "use `ProblemCode`, which has all codes")]
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum $name {
            $(#[doc = concat!("See [`ProblemCode::", stringify!($code), "`].")] $code,)*
            $(#[doc = "A code that was added after 0.2.0."] $other,)?
        }

        impl From<$name> for ProblemCode {
            fn from(code: $name) -> Self {
                match code { $($name::$code => Self::$code,)* $($name::$other => Self::$other,)? }
            }
        }

        impl $name {
            /// Every code of this enum that a broker sends.
            pub const ALL: &[Self] = &[$(Self::$code,)*];

            /// See [`ProblemCode::as_str`].
            pub fn as_str(self) -> &'static str { ProblemCode::from(self).as_str() }

            /// See [`ProblemCode::status`].
            pub fn status(self) -> u16 { ProblemCode::from(self).status() }

            /// See [`ProblemCode::about`].
            pub fn about(self) -> &'static str { ProblemCode::from(self).about() }

            /// See [`ProblemCode::title`].
            pub fn title(self) -> &'static str { ProblemCode::from(self).title() }

            fn find(code: ProblemCode) -> Option<Self> {
                Self::ALL.iter().copied().find(|own| ProblemCode::from(*own) == code)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.as_str())
            }
        }
    };
}

some_codes! {
    /// The error codes of 0.2.0.
    #[derive(Serialize, Deserialize)]
    #[serde(from = "ProblemCode", into = "ProblemCode")]
    ErrorCode:
    ValidationFailed, Unsupported, Unauthenticated, Forbidden, TlsRequired, GrantNotFound,
    UnsupportedMediaType, ConsumerRequired, InvalidOffset, OffsetOutOfRange, UnknownBroker,
    InvalidReplicas, RouteNotFound, MethodNotAllowed, TopicNotFound, PartitionNotFound,
    GroupNotFound, TopicExists, TopicOwned, TopicNotEmpty, TooFewBrokers, Conflict, GroupBusy,
    MemberFenced, ReceiptExpired, GroupNotEmpty, OutOfOrder, DuplicateSequence, ForeignOrigin,
    ProducerFenced, UnexpectedEnd, RecordTooLarge, BodyTooLarge, Overloaded, NotLeader,
    NotEnoughReplicas, Unavailable, BrokerUnreachable, CommitTimeout, OutcomeUnknown, StorageFull,
    CorruptRecord, Internal;
    Other
}

some_codes! {
    /// The error codes that 0.3.0 added.
    #[non_exhaustive]
    ExtendedCode:
    TenantNotFound, KeyNotFound, DelayedRecordNotFound, RateLimited, QuotaExceeded,
    IdempotencyKeyReused
}

impl From<ProblemCode> for ErrorCode {
    fn from(code: ProblemCode) -> Self {
        Self::find(code).unwrap_or(Self::Other)
    }
}

impl ErrorCode {
    /// See [`ProblemCode::is_ambiguous`].
    pub fn is_ambiguous(self) -> Option<bool> {
        ProblemCode::from(self).is_ambiguous()
    }
}

impl Problem {
    /// Creates a problem with a code and a detail message.
    #[deprecated(since = "0.4.0", note = "use `Problem::of`")]
    pub fn new(code: ErrorCode, detail: impl Into<String>) -> Self {
        Self::of(code.into(), detail)
    }

    /// Creates a problem with an extended code and a detail message.
    #[deprecated(since = "0.4.0", note = "use `Problem::of`")]
    pub fn extended(code: ExtendedCode, detail: impl Into<String>) -> Self {
        Self::of(code.into(), detail)
    }

    /// Returns the problem's code if it is an extended one.
    #[deprecated(since = "0.4.0", note = "use `Problem::code`")]
    pub fn extended_code(&self) -> Option<ExtendedCode> {
        ExtendedCode::find(self.code())
    }
}
