//! The offsets of a log's aborted records and abort markers.

use crate::ids::Offset;
use std::ops::Range;
use std::sync::Arc;

const CHUNK: usize = 512;

/// Offset ranges in ascending order. The ranges are stored in reference-counted chunks that are
/// shared with readers' snapshots, so a change copies only the affected chunk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Aborted(Arc<Vec<Arc<Vec<Range<Offset>>>>>);

impl Aborted {
    /// Returns the end of the range that contains an offset.
    pub(super) fn end_of(&self, offset: Offset) -> Option<Offset> {
        let chunk = self.0.get(self.chunks_below(offset))?;
        let range = &chunk[chunk.partition_point(|range| range.end <= offset)];
        range.contains(&offset).then_some(range.end)
    }

    /// Adds a range, which must start at or after the end of all existing ranges.
    pub(super) fn push(&mut self, range: Range<Offset>) {
        let chunks = Arc::make_mut(&mut self.0);
        let Some(chunk) = chunks
            .last_mut()
            .filter(|chunk| chunk.len() < CHUNK)
            .map(Arc::make_mut)
        else {
            return chunks.push(Arc::new(vec![range]));
        };
        match chunk.last_mut().filter(|last| last.end == range.start) {
            Some(last) => last.end = range.end,
            None => chunk.push(range),
        }
    }

    /// Frees the chunks in which all ranges end at or below `offset`. A chunk that also has later
    /// ranges is kept whole.
    pub(super) fn forget_below(&mut self, offset: Offset) {
        let below = self.chunks_below(offset);
        if below > 0 {
            Arc::make_mut(&mut self.0).drain(..below);
        }
    }

    fn chunks_below(&self, offset: Offset) -> usize {
        self.0
            .partition_point(|chunk| chunk.last().is_some_and(|last| last.end <= offset))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_found_across_chunks_and_an_earlier_copy_stays_as_it_was() {
        let mut aborted = Aborted::default();
        (0..2_000).for_each(|index| aborted.push(index * 3..index * 3 + 2));
        let before = aborted.clone();
        aborted.push(5_999..6_001);
        aborted.forget_below(3_000);
        assert!(
            (0..6_010).all(
                |offset| before.end_of(offset).is_some() == (offset < 6_000 && offset % 3 != 2)
            )
        );
        let expected =
            |offset| (offset < 6_000 && offset % 3 != 2) || (5_999..6_001).contains(&offset);
        assert!((3_000..6_010).all(|offset| aborted.end_of(offset).is_some() == expected(offset)));
        assert_eq!(
            (aborted.end_of(0), aborted.end_of(5_997)),
            (None, Some(6_001))
        );
    }
}
