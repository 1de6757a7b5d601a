//! Reads a stream's partitions in the order of their records' times. The rule is in
//! [`pubsub_core::group::stream::order`].

use super::Follower;
use crate::service::read::fetch::Cursor;
use crate::service::read::page::Page;
use pubsub_core::group::stream::order::Read;

/// The oldest partition gets this fraction of a read, the next one half as much, then a third.
const OLDEST_SHARE_DIVISOR: usize = 4;

impl Follower {
    /// Merging reads some batches twice, so only streams that need it do it. A member does not,
    /// because another one may have a key's older records.
    pub(super) fn merges_by_time(&self) -> bool {
        let has_moved_keys = self.lanes.iter().any(|lane| lane.topic.entry.grown);
        (has_moved_keys || self.wanted.last.is_some())
            && self.wanted.only.is_none()
            && !self.is_member()
    }

    pub(super) fn put_oldest_first(&self, cursors: &mut [Cursor], bytes_max: usize) {
        cursors.sort_by_cached_key(|cursor| {
            // A partition that was read to its end is old only in appearance.
            let lane = self
                .lanes
                .index_of(cursor.at.topic)
                .map(|it| &self.lanes[it]);
            let end = lane.and_then(|lane| lane.high_watermarks.get(&cursor.at.partition));
            let is_at_end = end.is_some_and(|end| *end <= cursor.from);
            (is_at_end, self.order.oldest_ms(cursor.at, cursor.from))
        });
        for (rank, cursor) in (1..).zip(cursors) {
            cursor.bytes_max = bytes_max.div_ceil(OLDEST_SHARE_DIVISOR * rank);
        }
    }

    /// Empties the pages, and appends one for each of their batches that may be sent now.
    pub(super) fn merge(&mut self, pages: &mut Vec<(Cursor, Page)>) {
        let reads = pages.iter().map(|(cursor, page)| Read {
            at: cursor.at,
            from: page.from,
            batches: &page.batches,
            has_more: page.end() < page.readable_end,
        });
        let merged = self.order.merge(&Vec::from_iter(reads)).into_iter();
        let merged = Vec::from_iter(merged.map(|(index, batch)| (index, batch.clone())));

        pages.iter_mut().for_each(|(_, page)| page.batches.clear());
        for (index, batch) in merged {
            let (cursor, mut page) = pages[index].clone();
            page.batches.push(batch);
            pages.push((cursor, page));
        }
    }
}
