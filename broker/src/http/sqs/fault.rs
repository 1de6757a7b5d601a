//! The errors of SQS, and which of them stands for each error of the service.

use super::MEDIA_TYPE;
use crate::service::error::ServiceError;
use axum::response::{IntoResponse, Response};
use http::{StatusCode, header};
use pubsub_core::wire::error::{Detail, ProblemCode};
use pubsub_core::wire::formats::INVALID_VALUE;
use serde_json::json;

/// A message may quote a request, which can be megabytes long.
const MESSAGE_BYTES_MAX: usize = 4 << 10;

pub(super) type Outcome<T> = Result<T, Fault>;

/// An error of a request, or of one entry of a batch.
#[derive(Clone, Debug)]
pub(super) struct Fault {
    pub(super) kind: Kind,
    pub(super) message: String,
}

/// An error's type. SDKs know it by the name of the variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
pub(super) enum Kind {
    AccessDenied,
    BatchEntryIdsNotDistinct,
    BatchRequestTooLong,
    EmptyBatchRequest,
    IncompleteSignature,
    InternalError,
    InvalidAction,
    InvalidAttributeName,
    InvalidAttributeValue,
    InvalidBatchEntryId,
    InvalidClientTokenId,
    InvalidMessageContents,
    InvalidParameterValue,
    MissingAuthenticationToken,
    MissingParameter,
    OverLimit,
    QueueDoesNotExist,
    QueueNameExists,
    ReceiptHandleIsInvalid,
    RequestExpired,
    RequestThrottled,
    ResourceNotFoundException,
    ServiceUnavailable,
    SignatureDoesNotMatch,
    TooManyEntriesInBatchRequest,
    UnsupportedOperation,
}

impl Kind {
    pub(super) fn because(self, message: impl Into<String>) -> Fault {
        let mut message: String = message.into();
        message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
        Fault {
            kind: self,
            message,
        }
    }

    pub(super) fn status(self) -> StatusCode {
        match self {
            Self::AccessDenied
            | Self::InvalidClientTokenId
            | Self::MissingAuthenticationToken
            | Self::OverLimit
            | Self::RequestThrottled
            | Self::SignatureDoesNotMatch => StatusCode::FORBIDDEN,
            Self::ReceiptHandleIsInvalid | Self::ResourceNotFoundException => StatusCode::NOT_FOUND,
            Self::InternalError => StatusCode::INTERNAL_SERVER_ERROR,
            Self::ServiceUnavailable => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::BAD_REQUEST,
        }
    }

    /// Returns the name in the member `__type`.
    fn type_name(self) -> String {
        let common = match self {
            Self::AccessDenied => "AccessDeniedException",
            Self::InvalidParameterValue => "InvalidParameterValueException",
            Self::MissingParameter => "MissingRequiredParameterException",
            _ => return format!("com.amazonaws.sqs#{self:?}"),
        };
        format!("com.amazon.coral.service#{common}")
    }

    /// Returns the code of SQS's older protocol, which SDKs still report.
    pub(super) fn legacy_code(self) -> String {
        match self {
            Self::QueueDoesNotExist => "AWS.SimpleQueueService.NonExistentQueue".to_owned(),
            Self::QueueNameExists => "QueueAlreadyExists".to_owned(),
            Self::BatchEntryIdsNotDistinct
            | Self::BatchRequestTooLong
            | Self::EmptyBatchRequest
            | Self::InvalidBatchEntryId
            | Self::TooManyEntriesInBatchRequest
            | Self::UnsupportedOperation => format!("AWS.SimpleQueueService.{self:?}"),
            _ => format!("{self:?}"),
        }
    }

    /// Returns whether SDKs repeat a request that fails with this error.
    pub(super) fn is_retried(self) -> bool {
        self == Self::RequestThrottled || self.status().is_server_error()
    }
}

impl From<ServiceError> for Fault {
    fn from(error: ServiceError) -> Self {
        if let Detail::Fields(fields) = &error.0.detail
            && let [field] = &fields[..]
        {
            let kind = match field.kind == INVALID_VALUE {
                true => Kind::InvalidMessageContents,
                false => Kind::InvalidParameterValue,
            };
            return kind.because(&field.msg);
        }

        let kind = match error.code() {
            ProblemCode::TopicNotFound => return no_queue(),
            _ if error.is_ambiguous() => Kind::InternalError,
            ProblemCode::TopicExists => Kind::QueueNameExists,
            ProblemCode::Unauthenticated => Kind::InvalidClientTokenId,
            ProblemCode::Forbidden => Kind::AccessDenied,
            ProblemCode::RateLimited | ProblemCode::QuotaExceeded => Kind::RequestThrottled,
            // A topic is read-only during a promotion, after which a retry can reach the other cluster.
            ProblemCode::TopicReadOnly | ProblemCode::StorageFull => Kind::ServiceUnavailable,
            ProblemCode::ValidationFailed
            | ProblemCode::RecordTooLarge
            | ProblemCode::BodyTooLarge => Kind::InvalidParameterValue,
            _ if error.0.status == 503 => Kind::ServiceUnavailable,
            _ if error.0.status >= 500 => Kind::InternalError,
            _ => Kind::UnsupportedOperation,
        };
        kind.because(error.0.detail.to_string())
    }
}

/// Some programs look for the first sentence.
pub(super) fn no_queue() -> Fault {
    Kind::QueueDoesNotExist.because(
        "The specified queue does not exist. A topic is a queue only if it has the setting sqs.",
    )
}

impl IntoResponse for Fault {
    fn into_response(self) -> Response {
        let Self { kind, message } = self;
        let party = match kind.status().is_server_error() {
            true => "Receiver",
            false => "Sender",
        };
        let headers = [
            ("content-type", MEDIA_TYPE.to_owned()),
            (
                "x-amzn-query-error",
                format!("{};{party}", kind.legacy_code()),
            ),
        ];
        let body = json!({"__type": kind.type_name(), "message": message});
        (kind.status(), headers, body.to_string()).into_response()
    }
}

/// Returns the response to a request in SQS's older protocol, whose clients read only XML.
pub(super) fn query_protocol() -> Response {
    let body = "<?xml version=\"1.0\"?><ErrorResponse \
        xmlns=\"http://queue.amazonaws.com/doc/2012-11-05/\"><Error><Type>Sender</Type>\
        <Code>AWS.SimpleQueueService.UnsupportedOperation</Code><Message>Pubsub serves only the JSON \
        protocol of SQS: upgrade the AWS SDK to a release from November 2023 or later</Message>\
        </Error></ErrorResponse>";
    (
        StatusCode::BAD_REQUEST,
        [(header::CONTENT_TYPE, "text/xml")],
        body,
    )
        .into_response()
}
