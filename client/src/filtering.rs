//! Applies a record filter: at the broker where that is possible, and otherwise in the client.

use crate::transport::Request;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use pubsub_api::filter::Filter;
use pubsub_api::wire::client::{Encoding, ReadRecord};

/// Adds a filter to the query of a read.
pub(crate) fn with_filter(request: Request, filter: &Filter) -> Request {
    let terms = filter.query().into_iter();
    terms.fold(request, |request, (name, value)| request.query(name, value))
}

/// Returns whether a record that a broker sent unfiltered matches.
pub(crate) fn is_match(filter: &Filter, record: &ReadRecord) -> bool {
    let decoded;
    let key = match (&record.key, record.key_encoding) {
        (None, _) => None,
        (Some(key), None) => Some(key.as_bytes()),
        (Some(key), Some(Encoding::Base64)) => {
            decoded = BASE64_STANDARD.decode(key).ok();
            decoded.as_deref()
        }
    };
    filter.matches(key, record.headers.get().as_bytes())
}
