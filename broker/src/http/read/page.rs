//! Writes the records of pages as the elements of a JSON array, until a response is full.

use crate::http::read::json::{Layout, write_record, write_value};
use crate::service::read::page::Page;
use pubsub_core::filter::Filter;
use pubsub_core::ids::Offset;
use pubsub_core::wire::formats::Formats;
use pubsub_core::wire::gap::Gap;
use std::collections::BTreeSet;

/// The array of records in a response. It has at most `records_max` records and about `bytes_max`
/// bytes, but the first available record is always included.
pub(super) struct RecordArray<'a> {
    filter: Option<&'a Filter>,
    records_max: u32,
    bytes_max: usize,
    /// Where the array's elements start in the response.
    start: usize,
    count: u32,
    /// The total size of the included records, in bytes.
    pub(super) delivered: usize,
}

impl<'a> RecordArray<'a> {
    /// Starts an array at the end of `out`, which must be its opening bracket.
    pub(super) fn new(
        out: &[u8],
        filter: &'a Filter,
        (records_max, bytes_max): (u32, usize),
    ) -> Self {
        Self {
            filter: (!filter.is_empty()).then_some(filter),
            records_max,
            bytes_max,
            start: out.len(),
            count: 0,
            delivered: 0,
        }
    }

    /// Appends the records of a page that match and fit. If `topic` is given, each record names it.
    /// Returns the offset at which the next read continues.
    pub(super) fn write(
        &mut self,
        out: &mut Vec<u8>,
        page: &Page,
        formats: Formats,
        topic: Option<&str>,
    ) -> Offset {
        let mut next_offset = page.from;
        for record in page.records() {
            if let Some(filter) = self.filter
                && !filter.matches_record(&record)
            {
                next_offset = record.offset + 1;
                continue;
            }

            let size =
                record.key.map_or(0, <[u8]>::len) + record.headers.len() + record.value.len();
            let is_too_large = self.count > 0 && out.len() - self.start + size > self.bytes_max;
            if self.count >= self.records_max || is_too_large {
                break;
            }

            if self.count > 0 {
                out.push(b',');
            }
            self.delivered += write_record(out, page.partition, &record, formats, Layout::Document);
            if let Some(topic) = topic {
                // Replace the record's closing brace, to add a field.
                out.pop();
                out.extend_from_slice(b",\"topic\":");
                write_value(out, topic);
                out.push(b'}');
            }
            next_offset = record.offset + 1;
            self.count += 1;
        }
        next_offset
    }
}

/// Appends the field `gaps` to an object, unless there are none.
pub(super) fn write_gaps(out: &mut Vec<u8>, gaps: &BTreeSet<Gap>) {
    if !gaps.is_empty() {
        out.extend_from_slice(b",\"gaps\":");
        write_value(out, gaps);
    }
}
