//! Checks the cluster id in requests, and adds the id to responses. A broker address that a client
//! has learned may lead to a different cluster, for example through a tunnel or after a port was
//! reused. The check prevents the wrong cluster from acting on the request.

use crate::http::serve::headers;
use crate::service::error::{ServiceError, ServiceResult, unavailable};
use http::{HeaderMap, HeaderValue};
use pubsub_core::ids::ClusterId;
use pubsub_core::wire::client::CLUSTER_ID_HEADER;
use pubsub_core::wire::error::ProblemCode;
use uuid::Uuid;

/// Rejects a request that is meant for a cluster other than `own`.
///
/// # Errors
/// 409 for another cluster, 503 while this broker has not joined a cluster, 422 for a malformed id.
/// Nothing was changed.
pub(crate) fn check(headers: &HeaderMap, own: Option<ClusterId>) -> ServiceResult<()> {
    let Some(value) = headers.get(&headers::CLUSTER_ID) else {
        return Ok(());
    };
    let meant = Uuid::try_parse_ascii(value.as_bytes()).map_err(|_| {
        ServiceError::field(
            "value_error",
            &["header", CLUSTER_ID_HEADER],
            "expected a cluster id (a UUID)",
        )
    })?;
    match own {
        Some(own) if own.0 == meant => Ok(()),
        Some(own) => {
            let detail = format!(
                "the request is for cluster {meant}, but this broker belongs to cluster {own}"
            );
            let mut error = ServiceError::new(ProblemCode::Conflict, detail);
            error.0.ambiguous = Some(false);
            Err(error)
        }
        None => Err(unavailable("this broker has not joined a cluster yet")),
    }
}

/// Adds the cluster's id to a response.
pub(crate) fn add(headers: &mut HeaderMap, own: ClusterId) {
    let value = HeaderValue::from_str(own.0.hyphenated().encode_lower(&mut Uuid::encode_buffer()));
    headers.insert(&headers::CLUSTER_ID, value.expect("digits and hyphens"));
}
