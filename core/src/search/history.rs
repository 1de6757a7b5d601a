//! Collects the newest records of several partitions, each of which is searched backward.

use crate::ids::Offset;
use crate::record::Batch;
use std::collections::BTreeMap;
use std::ops::Range;

/// The order of a history: by time, then by partition and offset.
type Rank = (i64, u32, Offset);

/// The part of a partition that is not in the history yet.
struct Rest {
    offsets: Range<Offset>,
    /// No record in it is newer. The maximum until the partition has been searched.
    newest_ms: i64,
}

/// One page of a history.
pub struct History {
    rests: BTreeMap<u32, Rest>,
    /// One batch for each record.
    records: BTreeMap<Rank, Batch>,
    bytes: usize,
    records_max: usize,
    bytes_max: usize,
    has_overflowed: bool,
}

impl History {
    /// Starts a page of these offsets. Its newest record may exceed `bytes_max`.
    pub fn new(
        offsets: BTreeMap<u32, Range<Offset>>,
        records_max: usize,
        bytes_max: usize,
    ) -> Self {
        let rest = |(partition, offsets)| {
            (
                partition,
                Rest {
                    offsets,
                    newest_ms: i64::MAX,
                },
            )
        };
        Self {
            rests: offsets.into_iter().map(rest).collect(),
            records: BTreeMap::new(),
            bytes: 0,
            records_max,
            bytes_max,
            has_overflowed: false,
        }
    }

    /// Returns the highest rank that a record outside the history can have.
    fn horizon(&self) -> Option<Rank> {
        let rests = self
            .rests
            .iter()
            .filter(|(_, rest)| !rest.offsets.is_empty());
        rests
            .map(|(partition, rest)| (rest.newest_ms, *partition, rest.offsets.end - 1))
            .max()
    }

    /// Returns the partition to search next, the end of its rest, and how many records could still
    /// enter the page from there. Returns `None` if the page is complete.
    pub fn next_search(&self) -> Option<(u32, Offset, usize)> {
        let horizon @ (_, partition, last) = self.horizon()?;
        let certain = self.records.range(horizon..).count();
        let is_full =
            certain == self.records_max || (self.has_overflowed && certain == self.records.len());
        (!is_full).then_some((partition, last + 1, self.records_max - certain))
    }

    /// Returns whether a page that is finished now brings its reader further.
    pub fn has_progress(&self) -> bool {
        self.horizon().is_none_or(|(ms, ..)| ms < i64::MAX)
    }

    /// Adds the result of a search: its records, newest first, and the offsets that it has left,
    /// none of which is newer than `reached_ms`.
    pub fn add(
        &mut self,
        partition: u32,
        records: Vec<Batch>,
        left: Range<Offset>,
        reached_ms: i64,
    ) {
        let Some(rest) = self.rests.get_mut(&partition) else {
            return;
        };
        for batch in records {
            // Offsets keep their order even if a leader's clock went back.
            rest.newest_ms = rest.newest_ms.min(batch.base_timestamp_ms());
            self.bytes += batch.bytes().len();
            self.records
                .insert((rest.newest_ms, partition, batch.base_offset()), batch);
        }
        rest.offsets = left;
        rest.newest_ms = rest.newest_ms.min(reached_ms);

        while self.records.len() > self.records_max
            || (self.bytes > self.bytes_max && self.records.len() > 1)
        {
            self.has_overflowed = true;
            self.return_oldest();
        }
    }

    fn return_oldest(&mut self) {
        if let Some(((ms, partition, offset), batch)) = self.records.pop_first()
            && let Some(rest) = self.rests.get_mut(&partition)
        {
            self.bytes -= batch.bytes().len();
            rest.offsets = rest.offsets.start.min(offset)..offset + 1;
            rest.newest_ms = ms;
        }
    }

    /// Returns the records that are certainly the newest, oldest first with their partitions. Also
    /// returns where the rest of each partition ends, if there is one.
    pub fn finish(mut self) -> (Vec<(u32, Batch)>, BTreeMap<u32, Offset>) {
        let horizon = self.horizon();
        while self
            .records
            .keys()
            .next()
            .is_some_and(|oldest| Some(*oldest) < horizon)
        {
            self.return_oldest();
        }

        let records = self
            .records
            .into_iter()
            .map(|((_, partition, _), batch)| (partition, batch));
        let rests = self
            .rests
            .into_iter()
            .filter(|(_, rest)| !rest.offsets.is_empty());
        (
            records.collect(),
            rests
                .map(|(partition, rest)| (partition, rest.offsets.end))
                .collect(),
        )
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::ids::LeaderEpoch;
    use crate::search::placeholder;
    use proptest::collection::vec;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn pages_of_any_size_add_up_to_all_matches_by_time(
            published in vec((0..3_u32, any::<bool>()), 0..60),
            (records_max, bytes_max) in (1..8_usize, 1..800_usize),
            (step, searches_max) in (1..9_u64, 0..9_u32),
        ) {
            let mut logs = BTreeMap::<u32, Vec<(Batch, bool)>>::new();
            let mut expected = Vec::new();
            for (ms, (partition, is_match)) in (0..).zip(published) {
                let log = logs.entry(partition).or_default();
                let batch = placeholder(log.len() as Offset, ms, LeaderEpoch(1));
                expected.extend(is_match.then(|| (partition, batch.clone())));
                log.push((batch, is_match));
            }

            let mut ends = BTreeMap::from_iter(logs.iter().map(|(it, log)| (*it, log.len() as Offset)));
            let mut found = Vec::new();
            while !ends.is_empty() {
                let offsets = ends.iter().map(|(partition, end)| (*partition, 0..*end));
                let mut history = History::new(offsets.collect(), records_max, bytes_max);
                let mut searches = 0;
                while let Some((partition, end, _)) = history.next_search()
                    && (searches < searches_max || !history.has_progress())
                {
                    let start = end.saturating_sub(step);
                    let read = &logs[&partition][start.try_into().unwrap()..end.try_into().unwrap()];
                    let matches = read.iter().rev().filter(|it| it.1).map(|it| it.0.clone());
                    history.add(partition, matches.collect(), 0..start, read[0].0.base_timestamp_ms());
                    searches += 1;
                }

                let (page, rest) = history.finish();
                prop_assert!(page.len() <= records_max && rest != ends);
                found = [page, found].concat();
                ends = rest;
            }
            prop_assert_eq!(found, expected);
        }
    }
}
