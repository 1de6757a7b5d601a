//! Parses NDJSON bodies, which have one record per line.
//!
//! A body may hold a million records, and a parsed record takes several times the memory of its
//! line. To save memory, the lines are therefore parsed twice. The first pass validates all lines,
//! and the second pass parses one batch at a time for publishing.

use crate::http::publish::json::{NewRecord, read_line};
use crate::http::serve::call::without_mark;
use crate::service::error::{ServiceError, ServiceResult};
use pubsub_core::limits::{BATCH_BYTES_MAX, BATCH_RECORDS_MAX};
use pubsub_core::record::{FRAME_BYTES, HEADER_BYTES};
use std::borrow::Cow;

/// The records of an NDJSON body, divided into consecutive batches. A new batch starts when the
/// current batch is full, regardless of which partitions the records belong to.
#[derive(Debug, Default)]
pub(crate) struct Lines<'a> {
    /// The parsed records of the first batch.
    first: Vec<NewRecord<'a>>,
    /// The unparsed text of each further batch.
    rest: Vec<&'a [u8]>,
    /// The whole text.
    body: &'a [u8],
    /// The line terminator.
    end: u8,
    /// The total number of records.
    pub(crate) count: usize,
    /// Whether any record has a `kafka` field. A copy of a record from a Kafka producer uses that
    /// field for its Kafka-specific details.
    pub(crate) has_kafka_form: bool,
}

impl<'a> Lines<'a> {
    /// Parses and validates all lines, skipping blank ones. Each record may have up to `most`
    /// bytes.
    ///
    /// # Errors
    /// As in [`crate::http::publish::json::read_json`]: 422 for an invalid record, or 413 for a
    /// record that is too large. The error names the line, counted from 1. A body without records
    /// also gets 422. No part of the body is published.
    pub(crate) fn read(body: &'a [u8], most: usize) -> ServiceResult<Self> {
        let body = without_mark(body);
        // Some old programs end lines with only a carriage return. It is safe to split on that
        // byte, because a JSON string cannot contain it unescaped.
        let end = if body.contains(&b'\n') { b'\n' } else { b'\r' };
        let mut lines = Self {
            body,
            end,
            ..Self::default()
        };
        let mut next = 0;
        let mut batch_from = 0;
        let mut records = 0;
        let mut bytes = HEADER_BYTES;
        let mut was_kafka = false;
        for (index, line) in body.split(|byte| *byte == end).enumerate() {
            let start = next;
            next += line.len() + 1;
            if is_blank(line) {
                continue;
            }
            let record = read_line(line, index + 1, most)?;
            // A string may be stored with a mark of one byte.
            let more = FRAME_BYTES
                + usize::from(record.value.starts_with(b"\""))
                + record.key.as_ref().map_or(0, |key| key.len())
                + record.headers.len()
                + record.value.len();
            // Records with a `kafka` field cannot share a batch with other records, so start a new
            // batch whenever the kind of record changes.
            let is_kafka = record.kafka.is_some();
            let fits = std::mem::replace(&mut was_kafka, is_kafka) == is_kafka
                && bytes + more <= BATCH_BYTES_MAX;
            lines.has_kafka_form |= is_kafka;
            if records == BATCH_RECORDS_MAX || (records > 0 && !fits) {
                lines.close(body, batch_from, start);
                batch_from = start;
                records = 0;
                bytes = HEADER_BYTES;
            }
            records += 1;
            bytes += more;
            lines.count += 1;
            if batch_from == 0 {
                lines.first.push(record);
            }
        }
        if lines.count == 0 {
            return Err(ServiceError::field(
                "too_short",
                &["body"],
                "send at least one record, one per line",
            ));
        }
        lines.close(body, batch_from, body.len());
        Ok(lines)
    }

    fn close(&mut self, body: &'a [u8], from: usize, to: usize) {
        if from > 0 {
            self.rest.push(&body[from..to]);
        }
    }

    /// Returns how many batches there are.
    pub(crate) fn batches(&self) -> usize {
        1 + self.rest.len()
    }

    /// Returns the records, one batch at a time.
    pub(crate) fn into_batches(self) -> impl Iterator<Item = Vec<NewRecord<'a>>> {
        let end = self.end;
        std::iter::once(self.first).chain(
            self.rest
                .into_iter()
                .map(move |text| again(text, end).collect()),
        )
    }

    /// Like [`Self::into_batches`], but keeps the lines.
    pub(crate) fn each_batch(&self) -> impl Iterator<Item = Cow<'_, [NewRecord<'a>]>> {
        let rest = self.rest.iter().map(|text| again(text, self.end).collect());
        std::iter::once(Cow::Borrowed(&self.first[..])).chain(rest)
    }

    /// Returns the line of the record with this index, counted from 1.
    pub(crate) fn number_of(&self, index: usize) -> usize {
        let lines = (1..).zip(self.body.split(|byte| *byte == self.end));
        let mut records = lines.filter(|(_, line)| !is_blank(line));
        records.nth(index).map_or(0, |(number, _)| number)
    }

    /// Calls `visit` with each record and the index of its batch.
    pub(crate) fn for_each(&self, mut visit: impl FnMut(u32, &NewRecord<'_>)) {
        self.first.iter().for_each(|record| visit(0, record));
        for (batch, text) in (1..).zip(&self.rest) {
            again(text, self.end).for_each(|record| visit(batch, &record));
        }
    }

    /// Returns whether the predicate `holds` is true for every record.
    pub(crate) fn all(&self, mut holds: impl FnMut(&NewRecord<'_>) -> bool) -> bool {
        self.first.iter().all(&mut holds)
            && self
                .rest
                .iter()
                .all(|text| again(text, self.end).all(|record| holds(&record)))
    }
}

fn is_blank(line: &[u8]) -> bool {
    line.iter().all(u8::is_ascii_whitespace)
}

fn again(text: &[u8], end: u8) -> impl Iterator<Item = NewRecord<'_>> {
    let lines = text
        .split(move |byte| *byte == end)
        .filter(|line| !is_blank(line));
    lines.map(|line| read_line(line, 0, usize::MAX).expect("it was read once already"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use pubsub_core::limits::RECORD_BYTES_MAX;
    use pubsub_core::wire::error::Detail;

    fn batches(text: &str) -> Vec<Vec<String>> {
        let value = |record: &NewRecord<'_>| String::from_utf8(record.value.to_vec()).unwrap();
        let lines = Lines::read(text.as_bytes(), RECORD_BYTES_MAX).unwrap();
        let count = lines.count;
        let batches = lines.batches();
        let found: Vec<Vec<_>> = lines
            .into_batches()
            .map(|batch| batch.iter().map(value).collect())
            .collect();
        assert_eq!(
            (count, batches),
            (found.iter().map(Vec::len).sum(), found.len())
        );
        found
    }

    #[test]
    fn marks_and_line_ends_of_other_systems_are_no_part_of_records() {
        for text in [
            "\u{feff}{\"value\":1}\r\n{\"value\":2}\r\n",
            "{\"value\":1}\r{\"value\":2}",
        ] {
            assert_eq!(batches(text), [["1", "2"]], "{text:?}");
        }
    }

    #[test]
    fn lines_are_counted_from_one_and_empty_ones_passed_over() {
        assert_eq!(
            batches("{\"value\":1}\n\r\n{\"value\":2}\r\n"),
            [["1", "2"]]
        );
        let error = Lines::read(b"{\"value\":1}\n\n{}", RECORD_BYTES_MAX).unwrap_err();
        let Detail::Fields(fields) = error.0.detail else {
            panic!("a list")
        };
        assert_eq!(fields[0].loc, ["body", "3", "value"]);
        let unknown = Lines::read(b"{\"value\":1}\n{\"value\":1,\"ts\":5}", RECORD_BYTES_MAX)
            .unwrap_err()
            .to_string();
        assert!(unknown.contains("body.2.ts"), "{unknown}");
        assert!(Lines::read(b" \n\n", RECORD_BYTES_MAX).is_err());
    }

    #[test]
    fn lines_are_cut_where_a_batch_is_full_but_never_before_one() {
        let big = |count| format!("{{\"value\":\"{}\"}}\n", "x".repeat(1_000_000)).repeat(count);
        assert_eq!(
            batches(&big(9)).iter().map(Vec::len).collect::<Vec<_>>(),
            [4, 4, 1]
        );
        let numbers: Vec<_> = (0..2 * BATCH_RECORDS_MAX + 5)
            .map(|number| number.to_string())
            .collect();
        let text: String = numbers
            .iter()
            .map(|number| format!("{{\"value\":{number}}}\n\n"))
            .collect();
        let found = batches(&text);
        assert_eq!(
            found.iter().map(Vec::len).collect::<Vec<_>>(),
            [BATCH_RECORDS_MAX, BATCH_RECORDS_MAX, 5]
        );
        assert_eq!(found.concat(), numbers);
        let lines = Lines::read(text.as_bytes(), RECORD_BYTES_MAX).unwrap();
        assert!(
            lines.all(|record| record.key.is_none()) && !lines.all(|record| record.value.len() < 5)
        );
    }
}
