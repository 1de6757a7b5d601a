//! The parameters of a request for a stream.

use crate::http::read::json::{Layout, write_record};
use crate::http::serve::Call;
use crate::http::serve::call::{accepts, header_text};
use crate::service::error::{ServiceError, ServiceResult};
use crate::service::read::reader::{Identity, instance, reader};
use crate::service::read::stream::StreamOptions;
use crate::service::read::stream::format::Format;
use http::HeaderMap;
use pubsub_core::group::stream::Commits;
use pubsub_core::ids::{ConsumerId, GroupId};
use pubsub_core::limits::STREAM_PIECE_BYTES;
use pubsub_core::selector::Selector;
use std::sync::Arc;

/// The maximum number of records in one chunk of a stream.
const RECORDS: u32 = 500;

/// Parses the parameter `topics`.
///
/// # Errors
/// 422 if it is missing or invalid.
pub(super) fn selector(call: &Call) -> ServiceResult<Selector> {
    let mut query = call.query();
    let selector = query.parsed::<Selector>("topics");
    query.finish()?;

    selector.ok_or_else(|| ServiceError::field("missing", &["query", "topics"], "add ?topics=…"))
}

/// Parses the id of the last event that the client received.
///
/// # Errors
/// 422 if it is not a valid event id. Ignoring an invalid id would start the stream at another
/// position, and the client would miss records or get them twice.
pub(super) fn resumed<T>(call: &Call, parse: fn(&str) -> Option<T>) -> ServiceResult<Option<T>> {
    last_event_id(&call.headers, call.query().text("last_event_id"), parse)
}

/// The header takes precedence, because a browser reconnects with a new header and the old URL.
fn last_event_id<T>(
    headers: &HeaderMap,
    in_url: Option<&str>,
    parse: fn(&str) -> Option<T>,
) -> ServiceResult<Option<T>> {
    let in_header = headers.get("last-event-id").filter(|id| !id.is_empty());
    let (text, place) = match (in_header, in_url) {
        (Some(id), _) => (id.to_str().ok(), ["header", "Last-Event-ID"]),
        (None, Some(id)) => (Some(id), ["query", "last_event_id"]),
        (None, None) => return Ok(None),
    };

    text.and_then(parse).map(Some).ok_or_else(|| {
        let name = place[1];
        let msg = format!("set {name} to the id of the last event of this stream, or omit it");
        ServiceError::field("value_error", &place, msg)
    })
}

/// Parses the parameters that all streams have.
///
/// # Errors
/// 422 for invalid parameters; 400 for a group without a consumer id.
pub(super) fn parse(call: &Call) -> ServiceResult<StreamOptions> {
    let mut query = call.query();
    let group: Option<GroupId> = query.checked("group_id");
    let consumer: Option<ConsumerId> = query.checked("consumer_id");
    let only = query.number("partition", 0, u32::MAX);
    if only.is_some() && group.is_some() {
        let msg = "omit partition when group_id is set: a group assigns partitions to its members";
        query.fault("value_error", "partition", msg);
    }
    let start = query.start("from");
    let last = query.last(&["from", "group_id", "consumer_id"]);
    let member_epoch = query.number("member_epoch", 0, u64::MAX);
    let instance = query
        .text("instance")
        .map(|text| instance(text.to_owned(), "query"))
        .transpose()?;
    let has_position = group.is_some() || consumer.is_some();
    // Any link can have an id in its URL, so only the header confirms records.
    let confirms = !header_text(&call.headers, "last-event-id").is_empty();
    let commits = match query.text("commit") {
        None | Some("auto") if has_position && confirms => Commits::Auto,
        None | Some("auto" | "manual") if has_position => Commits::Manual,
        Some("auto") => {
            query.fault(
                "value_error",
                "commit",
                "committing requires group_id or consumer_id",
            );
            Commits::Never
        }
        None | Some("manual") => Commits::Never,
        Some(_) => {
            query.fault("value_error", "commit", "use auto or manual");
            Commits::Never
        }
    };
    let filter = query.filter();
    if has_position && !filter.is_empty() {
        let msg =
            "omit group_id and consumer_id when you use a filter, and resume with Last-Event-ID";
        query.fault("value_error", "filter", msg);
    }
    if !filter.values.is_empty() {
        let msg = "a stream cannot be filtered by value: use /records or /poll";
        query.fault("value_error", "filter", msg);
    }
    let formats = query.formats();
    // Clients ask in the header, because older brokers would reject the parameter.
    let format = if accepts(&call.headers, "format=minimal") {
        Format::Minimal
    } else {
        let choices = [("full", Format::Full), ("compact", Format::Compact)];
        query
            .choice("format", &choices, "use full or compact")
            .unwrap_or_default()
    };
    query.finish()?;

    let reader = reader(group, consumer.as_ref())?;
    let limits = (RECORDS, STREAM_PIECE_BYTES);
    let who = Identity {
        reader,
        consumer,
        instance,
        member_epoch,
    };
    Ok(StreamOptions {
        who,
        only,
        start,
        last,
        commits,
        filter: Arc::new(filter),
        limits,
        format,
        formats,
        encode: |out, partition, record, formats| {
            write_record(out, partition, record, formats, Layout::Line)
        },
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use http::{HeaderValue, header};
    use proptest::prelude::*;
    use pubsub_core::group::stream::EventId;
    use pubsub_core::ids::TopicId;
    use uuid::Uuid;

    fn event_id(headers: &HeaderMap) -> ServiceResult<Option<EventId>> {
        last_event_id(headers, None, EventId::parse)
    }

    /// Generates values for the `Last-Event-ID` header: valid event ids, plausible but malformed
    /// ids, and any bytes that a header may hold.
    fn ids() -> impl Strategy<Value = Vec<u8>> {
        prop_oneof![
            "([0-9]{1,3}:-?[0-9]{1,3},?){0,6}(@[0-9a-g]{0,9})?",
            "(-1|[0-9]{1,22}|[-+:, ]|9223372036854775807|4294967296){0,8}",
        ]
        .prop_map(String::into_bytes)
        .boxed()
        .prop_union(prop::collection::vec(0x20_u8..=0xff, 0..40).boxed())
    }

    proptest! {
        #[test]
        fn any_last_event_id_is_a_vector_or_refused(bytes in ids()) {
            let Ok(value) = HeaderValue::from_bytes(&bytes) else { return Ok(()) };
            let name = header::HeaderName::from_static("last-event-id");
            match event_id(&HeaderMap::from_iter([(name, value)])) {
                Ok(id) => {
                    prop_assert_eq!(id.is_none(), bytes.is_empty());
                    let places = id.unwrap_or_default().places_in(TopicId(Uuid::nil()), 3);
                    prop_assert!(places.values().all(|offset| (-1..i64::MAX).contains(offset)));
                }
                Err(error) => prop_assert_eq!(error.0.status, 422),
            }
        }
    }

    #[test]
    fn a_last_event_id_is_a_vector_or_refused() {
        let with = |id: &'static str| {
            let name = header::HeaderName::from_static("last-event-id");
            event_id(&HeaderMap::from_iter([(
                name,
                HeaderValue::from_static(id),
            )]))
        };
        assert_eq!(with("2:41,3:-1").unwrap(), EventId::parse("2:41,3:-1"));
        assert!(with("").unwrap().is_none() && event_id(&HeaderMap::new()).unwrap().is_none());
        for id in ["18446744073709551615", "0:18446744073709551615", "1-abc-7"] {
            assert_eq!(with(id).unwrap_err().0.status, 422, "{id}");
        }
    }
}
