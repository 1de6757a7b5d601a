//! Applies a record filter: at the broker where that is possible, and otherwise in the client.

use crate::transport::Request;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use pubsub_api::filter::Filter;
use pubsub_api::record::{Record, ValueKind};
use pubsub_api::wire::client::{Encoding, ReadRecord};
use std::borrow::Cow;

/// Adds a filter to the query of a read.
pub(crate) fn with_filter(request: Request, filter: &Filter) -> Request {
    let terms = filter.query().into_iter();
    terms.fold(request, |request, (name, value)| request.query(name, value))
}

/// Returns whether a record that a broker sent unfiltered matches.
pub(crate) fn is_match(filter: &Filter, record: &ReadRecord) -> bool {
    let key = record.key.as_ref().map(|key| match record.key_encoding {
        None => Cow::Borrowed(key.as_bytes()),
        Some(Encoding::Base64) => BASE64_STANDARD.decode(key).unwrap_or_default().into(),
    });
    let (kind, value) = match (record.value.get(), record.value_encoding) {
        (base64, Some(Encoding::Base64)) if !filter.values.is_empty() => {
            let bytes = BASE64_STANDARD.decode(base64.trim_matches('"'));
            (ValueKind::Bytes, bytes.unwrap_or_default().into())
        }
        ("null", _) => (ValueKind::None, Cow::default()),
        (json, _) => (ValueKind::Json, json.as_bytes().into()),
    };

    filter.matches_record(&Record {
        offset: record.offset,
        timestamp_ms: record.ts_ms,
        key: key.as_deref(),
        headers: record.headers.get().as_bytes(),
        kind,
        value: &value,
    })
}
