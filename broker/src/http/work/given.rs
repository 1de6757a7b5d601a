//! Encodes the response to `POST /take` as JSON.

use crate::http::read::json::{Layout, write_record, write_value};
use crate::service::queue::{Delivery, Job};
use pubsub_core::group::work::Receipt;
use pubsub_core::ids::BrokerId;
use pubsub_core::wire::formats::Formats;

/// Writes one job, which names its `topic` if that is given.
fn write(out: &mut Vec<u8>, job: &Job, requested: Formats, topic: Option<&str>) {
    let Job {
        receipt, attempt, ..
    } = *job;
    out.extend_from_slice(b"{\"receipt\":");
    write_value(out, receipt.to_string());
    out.extend_from_slice(b",\"attempt\":");
    write_value(out, attempt);
    if let Some(topic) = topic {
        out.extend_from_slice(b",\"topic\":");
        write_value(out, topic);
    }

    let record = job.record();
    let formats = requested.or(job.formats);
    if let Some(padding) = record.padding_in(formats.value.unwrap_or_default()) {
        out.extend_from_slice(b",\"value_padding\":");
        write_value(out, padding);
    }

    let start = out.len();
    write_record(out, receipt.partition, &record, formats, Layout::Document);
    // Replace the record's opening brace with a comma, so that its fields continue this object.
    out[start] = b',';
}

/// Writes the whole response, a [`pubsub_core::wire::work::Taken`].
pub(super) fn answer(
    me: BrokerId,
    Delivery {
        topic,
        jobs,
        worked,
        is_selected,
        warnings,
        gaps,
        ..
    }: &Delivery,
    requested: Formats,
) -> Vec<u8> {
    let mut out = Vec::with_capacity(512);
    out.extend_from_slice(b"{\"topic\":");
    write_value(&mut out, topic.as_str());
    out.extend_from_slice(b",\"records\":[");
    for (index, job) in jobs.iter().enumerate() {
        if index > 0 {
            out.push(b',');
        }
        write(
            &mut out,
            job,
            requested,
            is_selected.then_some(topic.as_str()),
        );
    }
    out.extend_from_slice(b"],\"ack_wait_ms\":");
    write_value(&mut out, worked.ack_wait_ms);
    if !worked.refused.is_empty() {
        let refused: Vec<String> = worked.refused.iter().map(Receipt::to_string).collect();
        out.extend_from_slice(b",\"refused\":");
        write_value(&mut out, refused);
    }
    if let Some(waiting_for) = worked.waiting_for {
        out.extend_from_slice(b",\"waiting_for\":");
        write_value(&mut out, waiting_for);
    }
    if worked.paused {
        out.extend_from_slice(b",\"paused\":true");
    }
    if let Some(blocked) = &worked.blocked {
        out.extend_from_slice(b",\"blocked\":");
        write_value(&mut out, blocked);
    }
    if !warnings.is_empty() {
        out.extend_from_slice(b",\"warnings\":");
        write_value(&mut out, warnings);
    }
    if !gaps.is_empty() {
        out.extend_from_slice(b",\"gaps\":");
        write_value(&mut out, gaps);
    }
    out.extend_from_slice(b",\"replica_id\":");
    write_value(&mut out, me.0);
    out.push(b'}');
    out
}
