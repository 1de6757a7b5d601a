//! How an incremental backup splits a partition into chunks, and which chunks of earlier backups it
//! reuses. Each chunk is stored as one object.
//!
//! A chunk is reused in one of two ways:
//!
//! - If the partition still has the chunk's last batch, that chunk and all earlier chunks are
//!   reused without reading their records. This is safe because a batch's offset, leader epoch and
//!   append time together identify the log up to that batch.
//! - Otherwise the records are read again and split at the same offsets as before. A chunk is then
//!   reused if its checksum is unchanged.

use crate::ids::{LeaderEpoch, Offset};
use crate::record::Batch;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The maximum size of a chunk, in bytes. A chunk may be larger if it consists of a single record
/// batch or a single line of text.
pub const CHUNK_BYTES: usize = 8 << 20;
/// The minimum number of consecutive small chunks that are merged into one. Without merging, every
/// backup would add an object per partition forever.
pub const MERGE_CHUNKS: usize = 16;

/// One stored object of a backup. It contains either whole record batches or whole lines of text.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Chunk {
    /// The name of the chunk's object, relative to the backup's `data/` folder in the bucket. A
    /// name is never used twice.
    pub object: String,
    /// Length of the content, before encryption.
    pub bytes: u64,
    /// Checksum of the content, in hexadecimal.
    pub sha256: String,
    /// The range of records in the chunk. Empty if the chunk contains lines of text instead of
    /// record batches.
    #[serde(default, skip_serializing_if = "Extent::is_empty")]
    pub extent: Extent,
}

impl Chunk {
    /// Creates the description of a chunk that is stored under the name `object`.
    pub fn new(object: String, bytes: u64, sha256: String, extent: Extent) -> Self {
        Self {
            object,
            bytes,
            sha256,
            extent,
        }
    }
}

/// Consecutive batches of a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Extent {
    /// The first offset of the first batch.
    pub start: Offset,
    /// The end offset (exclusive) of the last batch.
    pub end: Offset,
    /// The number of records, which is less than the number of offsets if there are gaps.
    pub records: u64,
    /// The leader epoch of the last batch.
    pub epoch: LeaderEpoch,
    /// When the last batch was appended, in milliseconds since 1970. The time helps to identify the
    /// batch. Offset and leader epoch alone are not enough, because epochs are used again after all
    /// brokers' volumes have been restored from a copy.
    pub appended_ms: i64,
}

impl Extent {
    /// Returns the extent of a single batch, which contains `records` records.
    pub fn of(batch: &Batch, records: u64) -> Self {
        Self {
            start: batch.base_offset(),
            end: batch.end_offset(),
            records,
            epoch: batch.leader_epoch(),
            appended_ms: batch.max_timestamp_ms(),
        }
    }

    /// Returns whether `batch` is this extent's last batch.
    pub fn ends_with(&self, batch: &Batch) -> bool {
        (self.end, self.epoch, self.appended_ms)
            == (
                batch.end_offset(),
                batch.leader_epoch(),
                batch.max_timestamp_ms(),
            )
    }

    fn is_empty(&self) -> bool {
        self.end == 0
    }
}

/// The chunks of one partition that a bucket holds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Uploaded {
    /// The offset at which the backed-up range starts. From this offset on, the chunks contain all
    /// records of the partition.
    pub start: Offset,
    /// The chunks, in offset order.
    pub chunks: Vec<Chunk>,
    /// The number of chunks at the start of `chunks` that are contiguous, with no record missing.
    /// The remaining chunks can be reused only after a checksum comparison.
    pub complete: usize,
}

impl Uploaded {
    /// Creates the list of a partition's uploaded chunks: first `chunks`, then the chunks in
    /// `others` that have later offsets. `chunks` must contain all records from the offset `start`
    /// on.
    ///
    /// Normally `chunks` count as complete, which means that they can be reused without a checksum
    /// comparison. If the topic is `compacted`, no chunk counts as complete. A chunk might contain
    /// a key that has been deleted since the upload, and compaction might already have removed the
    /// tombstone.
    pub fn new(start: Offset, chunks: &[Chunk], others: &[Chunk], compacted: bool) -> Self {
        let end = chunks.last().map_or(0, |last| last.extent.end);
        let later = others.iter().filter(|other| other.extent.start >= end);
        let complete = if compacted { 0 } else { chunks.len() };
        Self {
            start,
            chunks: chunks.iter().chain(later).cloned().collect(),
            complete,
        }
    }

    /// Returns the chunks that can be reused for a partition that now starts at `log_start`.
    #[must_use]
    pub fn usable(self, log_start: Offset, exists: impl Fn(&Chunk) -> bool) -> Self {
        let expired = self
            .chunks
            .iter()
            .take_while(|chunk| chunk.extent.end <= log_start)
            .count();
        let live = &self.chunks[expired..];
        let merged = to_merge(live);
        let stays = |index: usize| exists(&live[index]) && !merged.contains(&index);
        // If the log now starts earlier than at the last backup, the chunks lack its first records.
        // Every chunk then needs a checksum comparison before reuse. The log start can move back
        // when an unclean election restores records that retention had deleted.
        let covered = if log_start < self.start {
            0
        } else {
            self.complete.saturating_sub(expired)
        };
        Self {
            start: log_start,
            complete: (0..covered.min(live.len()))
                .take_while(|index| stays(*index))
                .count(),
            chunks: (0..live.len())
                .filter(|index| stays(*index))
                .map(|index| live[index].clone())
                .collect(),
        }
    }
}

/// Returns the indices of the small chunks that should be merged. Their records are uploaded again
/// as part of a larger chunk.
fn to_merge(chunks: &[Chunk]) -> BTreeSet<usize> {
    let mut merged = BTreeSet::new();
    let mut first = 0;
    while first < chunks.len() {
        let mut end = first + 1;
        let mut bytes = chunks[first].bytes;
        while let Some(next) = chunks
            .get(end)
            .filter(|next| bytes + next.bytes <= CHUNK_BYTES as u64)
        {
            end += 1;
            bytes += next.bytes;
        }
        // Leave a leading chunk out of the merge if it would be more than half of the merged chunk.
        // This limits how many times the same record is uploaded.
        while first < end && chunks[first].bytes * 2 > bytes {
            (first, bytes) = (first + 1, bytes - chunks[first].bytes);
        }
        if end - first >= MERGE_CHUNKS {
            merged.extend(first..end);
        }
        first = end;
    }
    merged
}

/// Groups record batches into backup chunks. It starts a new chunk at every offset where a
/// previously uploaded chunk starts or ends, so that unchanged chunks can be reused.
#[derive(Debug)]
pub struct Cutter {
    boundaries: BTreeSet<Offset>,
    content: Vec<u8>,
    extent: Extent,
}

impl Cutter {
    /// Creates an empty cutter. It will start a new chunk at every offset where one of the
    /// previously uploaded chunks, `known`, starts or ends.
    pub fn new(known: &[Chunk]) -> Self {
        let boundaries = known
            .iter()
            .flat_map(|chunk| [chunk.extent.start, chunk.extent.end])
            .collect();
        Self {
            boundaries,
            content: Vec::new(),
            extent: Extent::default(),
        }
    }

    /// Adds the next batch, which contains `records` records. If the batch starts a new chunk,
    /// returns the previous chunk.
    pub fn push(&mut self, batch: &Batch, records: u64) -> Option<(Vec<u8>, Extent)> {
        let boundary = self.boundaries.range(self.extent.start + 1..).next();
        let crosses = boundary.is_some_and(|offset| *offset <= batch.base_offset());
        let full = self.content.len() + batch.link_length() > CHUNK_BYTES;
        let cut = if crosses || full { self.cut() } else { None };
        let added = Extent::of(batch, self.extent.records + records);
        self.extent = if self.content.is_empty() {
            added
        } else {
            Extent {
                start: self.extent.start,
                ..added
            }
        };
        batch.put_receipts(&mut self.content);
        self.content.extend_from_slice(batch.bytes());
        cut
    }

    /// Finishes the current chunk, and returns its content and extent. Returns `None` if the chunk
    /// has no batches.
    pub fn cut(&mut self) -> Option<(Vec<u8>, Extent)> {
        let cut = (
            std::mem::take(&mut self.content),
            std::mem::take(&mut self.extent),
        );
        Some(cut).filter(|(content, _)| !content.is_empty())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::record::{BatchBuilder, ValueKind};
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    /// A test model of one partition and of the bucket that holds its backup.
    #[derive(Default)]
    struct World {
        log: Vec<Batch>,
        start: Offset,
        end: Offset,
        epoch: u32,
        compacted: bool,
        objects: BTreeMap<String, Vec<u8>>,
        names: u64,
        uploaded: Uploaded,
    }

    impl World {
        fn append(&mut self, value_bytes: usize) {
            let mut builder = BatchBuilder::new();
            builder.push(None, b"", ValueKind::Bytes, &vec![7; value_bytes]);
            self.log
                .push(builder.build(self.end, LeaderEpoch(self.epoch), 1).unwrap());
            self.end += 1;
        }

        fn live(&self) -> impl Iterator<Item = &Batch> {
            self.log
                .iter()
                .filter(|batch| batch.base_offset() >= self.start)
        }

        /// Simulates the backup command, but stops after `chunks_max` chunks. Returns the number of
        /// bytes that were uploaded.
        fn back_up(&mut self, chunks_max: usize) -> usize {
            let known = self
                .uploaded
                .clone()
                .usable(self.start, |chunk| self.objects.contains_key(&chunk.object));
            let mut done = known.chunks[..known.complete].to_vec();
            if !done
                .last()
                .is_some_and(|last| self.live().any(|batch| last.extent.ends_with(batch)))
            {
                done.clear();
            }
            let from = done.last().map_or(0, |last| last.extent.end);
            let mut cutter = Cutter::new(&known.chunks);
            let unsaved = self.live().filter(|batch| batch.base_offset() >= from);
            let mut cuts: Vec<_> = unsaved.filter_map(|batch| cutter.push(batch, 1)).collect();
            cuts.extend(cutter.cut());
            let finishes = cuts.len() <= chunks_max;
            let mut bytes = 0;
            for (content, extent) in cuts.into_iter().take(chunks_max) {
                let same = known
                    .chunks
                    .iter()
                    .find(|chunk| self.objects[&chunk.object] == content)
                    .cloned();
                done.push(same.unwrap_or_else(|| {
                    self.names += 1;
                    bytes += content.len();
                    let chunk = Chunk::new(
                        self.names.to_string(),
                        content.len() as u64,
                        String::new(),
                        extent,
                    );
                    self.objects.insert(chunk.object.clone(), content);
                    chunk
                }));
            }
            let others = if finishes { &[][..] } else { &known.chunks };
            self.uploaded = Uploaded::new(self.start, &done, others, self.compacted);
            bytes
        }

        fn restored(&self) -> Vec<Batch> {
            let parts = self
                .uploaded
                .chunks
                .iter()
                .flat_map(|chunk| self.objects[&chunk.object].clone());
            let mut bytes = parts.collect::<bytes::Bytes>();
            let mut batches = Vec::new();
            while !bytes.is_empty() {
                let batch = Batch::decode(bytes.clone()).unwrap();
                bytes = bytes.split_off(batch.bytes().len());
                batches.push(batch);
            }
            batches.retain(|batch| batch.base_offset() >= self.uploaded.start);
            batches
        }
    }

    proptest! {
        #[test]
        fn a_finished_backup_equals_the_log_whatever_happened_since_the_last(
            compacted: bool,
            steps in prop::collection::vec((0..12_u8, 0..1_000_usize), 0..120),
        ) {
            let mut world = World { compacted, ..World::default() };
            for (step, choice) in steps {
                let offset = choice as u64 % (world.end + 1);
                match step {
                    0 => world.start = world.start.max(offset),
                    1 => {
                        // Simulate an unclean election. The new leader's log ends earlier. It may
                        // also start earlier, because retention may have deleted fewer records on
                        // the new leader.
                        world.log.retain(|batch| batch.base_offset() < offset);
                        world.start = world.start.min(offset) / 2;
                        world.end = offset;
                        world.epoch += 1;
                    }
                    2 if compacted => world.log.retain(|batch| batch.base_offset() != offset),
                    3 => drop(world.objects.remove(&(choice as u64 % (world.names + 1)).to_string())),
                    4 => drop(world.back_up(choice % 3)),
                    5..=7 => {
                        world.back_up(usize::MAX);
                        prop_assert_eq!(world.restored(), world.live().cloned().collect::<Vec<_>>());
                    }
                    _ => world.append(choice % 8),
                }
            }
        }
    }

    #[test]
    fn only_new_batches_are_uploaded_also_of_a_compacted_topic() {
        for compacted in [false, true] {
            let mut world = World {
                compacted,
                ..World::default()
            };
            for _ in 1..MERGE_CHUNKS {
                world.append(10);
                assert_eq!(world.back_up(usize::MAX), world.log[0].bytes().len());
                assert_eq!(world.back_up(usize::MAX), 0);
            }
        }
    }

    #[test]
    fn many_small_backups_leave_few_chunks_and_upload_little_again() {
        let mut world = World::default();
        let mut uploaded = 0;
        for _ in 0..1_000 {
            world.append(10);
            uploaded += world.back_up(usize::MAX);
            assert!(world.uploaded.chunks.len() <= 2 * MERGE_CHUNKS);
        }
        assert!(
            uploaded < 10 * 1_000 * world.log[0].bytes().len(),
            "{uploaded} bytes"
        );
    }

    #[test]
    fn a_chunk_is_cut_before_it_gets_too_large() {
        let mut world = World::default();
        (0..5).for_each(|_| world.append(3 << 20));
        world.back_up(usize::MAX);
        let extents = world
            .uploaded
            .chunks
            .iter()
            .map(|chunk| (chunk.extent.start, chunk.extent.records));
        assert_eq!(extents.collect::<Vec<_>>(), [(0, 2), (2, 2), (4, 1)]);
    }
}
