//! What one stream has received, and how that differs from the log.

use anyhow::Context;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// A record of the paced publisher.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Record {
    partition: u64,
    offset: u64,
    /// When it was due, counted from the publisher's start.
    pub(super) due: Duration,
}

#[derive(Debug, Default)]
pub(super) struct History {
    /// Whether the stream has received an event id.
    pub(super) is_started: bool,
    /// When the stream last reconnected.
    pub(super) resumed_at: Option<Instant>,
    pub(super) last_error: Option<anyhow::Error>,
    /// The records with their times of arrival, in that order.
    pub(super) deliveries: Vec<(Record, Instant)>,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Faults {
    pub(super) gaps: usize,
    pub(super) duplicates: usize,
    /// Records that came out of order, or that the log does not have under the stream's key.
    pub(super) misplaced: usize,
}

impl Record {
    pub(super) fn parse(json: &Value) -> anyhow::Result<Self> {
        let due_us = json["value"].as_str().and_then(|text| text.parse().ok());
        Ok(Self {
            partition: json["partition"].as_u64().context("no partition")?,
            offset: json["offset"].as_u64().context("no offset")?,
            due: Duration::from_micros(due_us.context("a record's value is not a time")?),
        })
    }
}

impl History {
    /// Returns when the stream had reconnected and received every record that was due until then.
    pub(super) fn caught_up_at(&self, start: Instant) -> Option<Instant> {
        let resumed_at = self.resumed_at?;
        let backlog = self
            .deliveries
            .iter()
            .filter(|(record, _)| start + record.due <= resumed_at);
        Some(backlog.fold(resumed_at, |latest, (_, arrived)| latest.max(*arrived)))
    }
}

impl Faults {
    /// Adds the differences between a stream's history and the log's records with its key.
    pub(super) fn add(&mut self, history: &History, logged: &BTreeSet<Record>) {
        let mut received = BTreeSet::new();
        let mut last_offsets = BTreeMap::new();

        for (record, _) in &history.deliveries {
            if !received.insert(*record) {
                self.duplicates += 1;
                continue;
            }

            let previous = last_offsets.insert(record.partition, record.offset);
            if previous > Some(record.offset) || !logged.contains(record) {
                self.misplaced += 1;
            }
        }
        self.gaps += logged.difference(&received).count();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(offset: u64) -> Record {
        Record {
            partition: 0,
            offset,
            due: Duration::from_secs(offset),
        }
    }

    #[test]
    fn each_difference_from_the_log_is_counted() {
        let faults = |received: &[u64]| {
            let deliveries = received.iter().map(|at| (record(*at), Instant::now()));
            let history = History {
                deliveries: deliveries.collect(),
                ..History::default()
            };
            let mut faults = Faults::default();
            faults.add(&history, &BTreeSet::from([1, 4, 7].map(record)));
            (faults.gaps, faults.duplicates, faults.misplaced)
        };

        assert_eq!(faults(&[1, 4, 7]), (0, 0, 0));
        assert_eq!(faults(&[1, 7]), (1, 0, 0));
        assert_eq!(faults(&[1, 4, 1, 7]), (0, 1, 0));
        assert_eq!(faults(&[4, 1, 7]), (0, 0, 1));
        assert_eq!(faults(&[1, 2, 4, 7]), (0, 0, 1));
    }

    #[test]
    fn a_stream_has_caught_up_when_it_has_the_records_from_before_it_reconnected() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let history = History {
            resumed_at: Some(at(5)),
            deliveries: vec![(record(1), at(1)), (record(4), at(8)), (record(7), at(9))],
            ..History::default()
        };

        assert_eq!(history.caught_up_at(start), Some(at(8)));
    }
}
