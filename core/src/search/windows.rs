//! The layout of the index that a topic with `index_keys` has.
//!
//! A log is divided into *windows* of offsets, and each window into *buckets* by hash. A search for
//! one key reads one bucket per window, and retention deletes whole windows.

use crate::ids::Offset;
use std::collections::BTreeMap;
use std::ops::Range;

/// The length of a window, so that a position within it needs two bytes.
const WINDOW_OFFSETS: Offset = 1 << u16::BITS;
/// With this many, five full buckets of average size share a page of 4 KiB.
const BUCKETS: u32 = 512;

/// A record in the index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Posting {
    pub offset: Offset,
    pub hash: u32,
}

/// Returns the window that contains `offset`.
pub fn window_of(offset: Offset) -> Range<Offset> {
    let start = offset - offset % WINDOW_OFFSETS;
    start..start.saturating_add(WINDOW_OFFSETS)
}

pub fn bucket_of(hash: u32) -> u32 {
    hash % BUCKETS
}

/// Returns the key under which a bucket is stored. Keys sort by window.
pub fn bucket_key(window_start: Offset, bucket: u32) -> [u8; 8] {
    (window_start + Offset::from(bucket)).to_be_bytes()
}

/// Encodes the postings of one window, by bucket. A bucket is extended by concatenation.
pub fn encode(postings: &[Posting]) -> BTreeMap<u32, Vec<u8>> {
    let mut buckets = vec![Vec::new(); BUCKETS as usize];
    for Posting { offset, hash } in postings {
        let bucket = &mut buckets[bucket_of(*hash) as usize];
        bucket.extend_from_slice(&offset.to_le_bytes()[..2]);
        bucket.extend_from_slice(&hash.to_le_bytes());
    }
    (0..)
        .zip(buckets)
        .filter(|(_, bytes)| !bytes.is_empty())
        .collect()
}

/// Decodes a bucket of the window that begins at `start`.
pub fn decode(start: Offset, bucket: &[u8]) -> impl Iterator<Item = Posting> {
    let (entries, _) = bucket.as_chunks::<6>();
    entries.iter().map(move |&[low, high, hash @ ..]| Posting {
        offset: start + Offset::from(u16::from_le_bytes([low, high])),
        hash: u32::from_le_bytes(hash),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_posting_has_the_stored_format() {
        let posting = Posting {
            offset: 0x3_fffe,
            hash: 0x0a0b_0201,
        };
        let bytes = vec![0xfe, 0xff, 1, 2, 0x0b, 0x0a];

        assert_eq!(encode(&[posting]), [(1, bytes.clone())].into());
        assert!(decode(window_of(posting.offset).start, &bytes).eq([posting]));
    }
}
