//! `GET /topics/{topic}/records?last=N`: the newest records of all partitions.

use crate::clock::trusted_ms;
use crate::http::read::json::{Layout, write_record, write_value};
use crate::http::serve::leased::leased;
use crate::http::serve::{App, Call};
use crate::service::error::{ServiceError, ServiceResult};
use crate::service::read::history::{HistoryPage, LastRecords, Offsets};
use crate::service::topics::Topic;
use axum::response::Response;
use pubsub_core::group::stream::{EventId, append_time, packed_id};
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::formats::Formats;

pub(super) async fn read(app: &App, name: &str, call: Call) -> ServiceResult<Response> {
    let mut query = call.query();
    query.required("last");
    let count = query.last(&["from", "max_records", "wait_ms", "local", "last_event_id"]);
    let only = query.number("partition", 0, u32::MAX);
    let filter = query.filter();
    let (_, bytes_max) = query.limits();
    let before = query.text("before").map(EventId::parse);
    if before == Some(None) {
        query.fault(
            "value_error",
            "before",
            "use the value of `before` in the previous page",
        );
    }
    query.finish()?;
    let requested = call.formats(app).await?;

    let (cx, filter) = call.cx.for_filtered_read(name, filter)?;
    let topic = app.topic(&cx, name).await?;
    let before = before
        .flatten()
        .map(|id| offsets_in(&topic, id))
        .transpose()?;
    let wanted = LastRecords {
        service: app,
        cx: &cx,
        topic: &topic,
        only,
        filter: &filter,
        count: count.unwrap_or(1),
        bytes_max,
    };
    let page = wanted.page(before.as_ref()).await?;

    let body = write(
        &topic,
        &page,
        requested.or(topic.entry.config.formats()),
        before.is_none(),
    );
    Ok(leased(page.lease, "application/json", body))
}

fn offsets_in(topic: &Topic, mut id: EventId) -> ServiceResult<Offsets> {
    if let Some(inherited) = &topic.entry.mirroring.inherited {
        id.inherit(topic.id, inherited);
    }
    if id.is_foreign_to(topic.id) {
        let detail = "`before` belongs to another topic, or this one was recreated or restored: start again without it";
        return Err(ServiceError::new(ProblemCode::Conflict, detail));
    }
    Ok(id.next_offsets())
}

/// Writes a `History` directly from the stored bytes of the records.
fn write(topic: &Topic, page: &HistoryPage, formats: Formats, is_newest: bool) -> Vec<u8> {
    let mut out = b"{\"topic\":".to_vec();
    write_value(&mut out, topic.name.as_str());
    out.extend_from_slice(b",\"records\":[");
    for (index, (partition, batch)) in page.records.iter().enumerate() {
        if index > 0 {
            out.push(b',');
        }
        for record in batch.records() {
            write_record(&mut out, *partition, &record, formats, Layout::Document);
        }
    }
    out.push(b']');

    let of = (topic.id, topic.partitions());
    if !page.before.is_empty() {
        out.extend_from_slice(b",\"before\":");
        write_value(&mut out, packed_id(of, &page.before));
    }
    if is_newest {
        out.extend_from_slice(b",\"last_event_id\":");
        let mut id = packed_id(of, &page.ends);
        append_time(&mut id, trusted_ms());
        write_value(&mut out, id);
    }
    out.push(b'}');
    out
}
