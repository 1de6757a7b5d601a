//! Records that were handed out, on their way to their worker.

use super::Taking;
use crate::http::read::json::{Layout, write_number, write_record, write_string};
use crate::http::read::reading::{Cursor, PATIENCE, Reading};
use crate::http::serve::page::Indexed;
use pubsub_core::group::work::{Receipt, Verdicts, Worked};
use pubsub_core::ids::{BrokerId, Offset, TopicName, TopicPartition};
use pubsub_core::limits::{POLL_BYTES_MAX, POLL_RECORDS_MAX};
use pubsub_core::record::Record;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use tokio::time::Instant;

/// Records that are read for one, in case others of the group want the next ones, and about so many bytes.
const AHEAD_RECORDS: u32 = 200;
/// See [`AHEAD_RECORDS`].
const AHEAD_BYTES: usize = 128 << 10;

/// Reads records and writes them as members of a JSON list. Returns it, and what is to be said of the others: gone, or to be
/// handed out again, if they can't be read now or don't fit the answer.
pub(super) async fn read(taking: &Taking, taken: &[(Receipt, u32)]) -> (Vec<u8>, Verdicts) {
    let mut partitions: BTreeMap<u32, VecDeque<(Receipt, u32)>> = BTreeMap::new();
    let mut sorted = taken.to_vec();
    sorted.sort_unstable();
    for (receipt, attempt) in sorted {
        partitions.entry(receipt.partition).or_default().push_back((receipt, attempt));
    }
    let (mut out, mut others) = (Vec::new(), Verdicts::default());
    for wanted in partitions.values_mut() {
        while let (Some((first, _)), Some((last, _))) = (wanted.front().copied(), wanted.back().copied()) {
            if !out.is_empty() && out.len() >= POLL_BYTES_MAX {
                break;
            }
            let Some(page) = page(taking, first, last.offset, POLL_BYTES_MAX.saturating_sub(out.len())).await
            else {
                break;
            };
            let before = wanted.len();
            while let Some((receipt, attempt)) = wanted.pop_front_if(|(next, _)| next.offset < page.reach.end)
            {
                match page.record(receipt.offset) {
                    Some(record) => write(&mut out, receipt, attempt, &record),
                    None => others.gone.push(receipt),
                }
            }
            if wanted.len() == before {
                // This replica does not have it yet.
                break;
            }
        }
        others.back.extend(wanted.drain(..).map(|(receipt, _)| receipt));
    }
    (out, others)
}

/// Returns a page that begins with a record, or has it: from memory if there is one. One that is read reaches further than to what
/// is wanted now.
async fn page(taking: &Taking, first: Receipt, last: Offset, bytes_max: usize) -> Option<Arc<Indexed>> {
    let place = TopicPartition { topic: taking.topic.id, partition: first.partition };
    if let Some(page) = taking.app.pages.find(place, first.offset) {
        return Some(page);
    }
    let span = u32::try_from(last - first.offset).unwrap_or(u32::MAX).saturating_add(1);
    let reading = Reading {
        who: &taking.whole.who,
        newest: false,
        records_max: span.clamp(AHEAD_RECORDS, POLL_RECORDS_MAX),
        bytes_max: if span == 1 { AHEAD_BYTES } else { bytes_max.max(1) },
        ..Reading::of(&taking.app, &taking.topic, &taking.whole.headers)
    };
    let cursor = Cursor { partition: first.partition, from: first.offset, committed: -1 };
    let page = Arc::new(Indexed::from(reading.page(cursor, Instant::now() + PATIENCE).await.ok()?));
    taking.app.pages.keep(place, &page);
    Some(page)
}

fn write(out: &mut Vec<u8>, receipt: Receipt, attempt: u32, record: &Record<'_>) {
    out.extend_from_slice(if out.is_empty() { b"{\"receipt\":" } else { b",{\"receipt\":" });
    write_string(out, &receipt.to_string());
    out.extend_from_slice(b",\"attempt\":");
    write_number(out, attempt.into());
    let start = out.len();
    write_record(out, receipt.partition, record, Layout::Document);
    // The record's members go on in the same object.
    out[start] = b',';
}

/// Writes the whole answer, a [`pubsub_core::wire::work::Taken`].
pub(super) fn answer(topic: &TopicName, me: BrokerId, records: &[u8], worked: &Worked) -> Vec<u8> {
    let mut out = Vec::with_capacity(records.len() + 128);
    out.extend_from_slice(b"{\"topic\":");
    write_string(&mut out, topic.as_str());
    out.extend_from_slice(b",\"records\":[");
    out.extend_from_slice(records);
    out.extend_from_slice(b"],\"ack_wait_ms\":");
    write_number(&mut out, worked.ack_wait_ms);
    if !worked.refused.is_empty() {
        let refused: Vec<String> = worked.refused.iter().map(Receipt::to_string).collect();
        out.extend_from_slice(b",\"refused\":");
        serde_json::to_writer(&mut out, &refused).expect("writing to memory can't fail");
    }
    if let Some(waiting_for) = worked.waiting_for {
        out.extend_from_slice(b",\"waiting_for\":");
        serde_json::to_writer(&mut out, &waiting_for).expect("writing to memory can't fail");
    }
    out.extend_from_slice(b",\"replica_id\":");
    write_number(&mut out, me.0.into());
    out.push(b'}');
    out
}
