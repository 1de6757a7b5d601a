//! Batches with compressed frames. They are stored and sent compressed. Code that needs the records
//! converts the batch to a plain one.
//!
//! The header is followed by the uncompressed length of the frames as a `u32`, and then by the
//! frames as one LZ4 block or one Zstandard frame.

use super::{Batch, BatchError, HEADER_BYTES, u32_at};
use crate::limits::BATCH_BYTES_MAX;
use bytes::{BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

/// The codec that compresses the frames (the encoded records) of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Compression {
    /// An LZ4 block. Faster than Zstandard.
    Lz4,
    /// Zstandard. Produces smaller output than LZ4.
    Zstd,
}

const LENGTH_BYTES: usize = 4;
const ZSTD_EFFORT: i32 = 3;

impl Compression {
    const ALL: [(u16, Self); 2] = [(1, Self::Lz4), (2, Self::Zstd)];

    /// Returns the compression that a batch's flags specify.
    ///
    /// # Errors
    /// [`BatchError::Flags`] if this build does not know the flags.
    pub(super) fn of(flags: u16) -> Result<Option<Self>, BatchError> {
        let known = Self::ALL
            .into_iter()
            .find_map(|(code, how)| (code == flags).then_some(how));
        if flags == 0 || known.is_some() {
            Ok(known)
        } else {
            Err(BatchError::Flags { flags })
        }
    }

    fn flags(self) -> u16 {
        Self::ALL
            .into_iter()
            .find_map(|(code, how)| (how == self).then_some(code))
            .expect("all are listed")
    }

    fn compress(self, frames: &[u8]) -> Vec<u8> {
        match self {
            Self::Lz4 => lz4_flex::block::compress(frames),
            Self::Zstd => {
                zstd::bulk::compress(frames, ZSTD_EFFORT).expect("memory can be compressed")
            }
        }
    }

    /// Returns the decompressed frames if they are exactly `length` bytes long.
    fn decompress(self, bytes: &[u8], length: usize) -> Option<Vec<u8>> {
        let frames = match self {
            Self::Lz4 => lz4_flex::block::decompress(bytes, length).ok(),
            Self::Zstd => zstd::bulk::decompress(bytes, length).ok(),
        };
        frames.filter(|frames| frames.len() == length)
    }
}

impl Batch {
    /// Returns the codec with which the batch's frames (its encoded records) are compressed, or
    /// `None` if they are not compressed.
    pub fn compression(&self) -> Option<Compression> {
        Compression::of(self.form()).unwrap_or_default()
    }

    /// Returns the declared size of the decompressed batch, or `None` if the batch is not
    /// compressed. A Kafka batch declares no such size, so the maximum batch size is returned for
    /// it.
    pub fn plain_length(&self) -> Option<usize> {
        if self.is_kafka() {
            return Some(BATCH_BYTES_MAX);
        }
        self.compression()?;
        let frames = self
            .bytes
            .get(HEADER_BYTES..HEADER_BYTES + LENGTH_BYTES)
            .map_or(0, |it| u32_at(it, 0));
        Some(
            (frames as usize)
                .saturating_add(HEADER_BYTES)
                .min(self.bytes_max()),
        )
    }

    /// Returns a batch with the same records, compressed with `how`. Returns `None` if compression
    /// would not make the batch smaller. Also returns `None` if the batch is already compressed or
    /// is not in Pubsub's own format.
    pub fn compressed(&self, how: Compression) -> Option<Self> {
        let frames = (self.form() == 0).then(|| &self.bytes[HEADER_BYTES..])?;
        let length = u32::try_from(frames.len())
            .expect("batches are bounded by limits")
            .to_le_bytes();
        let compressed = how.compress(frames);
        (LENGTH_BYTES + compressed.len() < frames.len())
            .then(|| self.with_frames(self.flags() | how.flags(), &[&length, &compressed]))
    }

    /// Returns a batch with the same records, decompressed and validated.
    ///
    /// Use [`Batch::dense`] instead if records may have been removed from the batch. Also use it
    /// for a Kafka batch that may be too large for one batch in Pubsub's format.
    ///
    /// # Errors
    /// [`BatchError::Compression`] if the frames (the encoded records) cannot be decompressed or
    /// exceed the batch limit. [`BatchError::Frame`] if a frame is malformed.
    pub fn plain(&self) -> Result<Self, BatchError> {
        if self.is_kafka() {
            return self.plain_of_kafka(false);
        }
        if self.compression().is_none() {
            return Ok(self.clone());
        }
        let plain = self.with_frames(0, &[&self.frames()?]);
        plain.check_frames()?;
        Ok(plain)
    }

    /// Returns the decompressed frames without validating them.
    pub(super) fn frames(&self) -> Result<Bytes, BatchError> {
        let Some(how) = self.compression() else {
            return Ok(self.bytes.slice(HEADER_BYTES..));
        };
        let body = &self.bytes[HEADER_BYTES..];
        let length = if body.len() < LENGTH_BYTES {
            usize::MAX
        } else {
            u32_at(body, 0) as usize
        };
        // Do not allocate memory for a length that exceeds the limit.
        let fits = length <= self.bytes_max() - HEADER_BYTES;
        let frames = fits
            .then(|| how.decompress(&body[LENGTH_BYTES..], length))
            .flatten();
        frames.map(Bytes::from).ok_or(BatchError::Compression)
    }

    pub(super) fn with_frames(&self, flags: u16, frames: &[&[u8]]) -> Self {
        let length = HEADER_BYTES + frames.iter().map(|part| part.len()).sum::<usize>();
        let mut bytes = BytesMut::with_capacity(length);
        bytes.put_slice(&self.bytes[..HEADER_BYTES]);
        frames.iter().for_each(|part| bytes.put_slice(part));
        bytes[4..8].copy_from_slice(
            &u32::try_from(length)
                .expect("bounded by limits")
                .to_le_bytes(),
        );
        bytes[40..42].copy_from_slice(&flags.to_le_bytes());
        Self::with_new_checksum(bytes)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::ids::LeaderEpoch;
    use crate::record::{BatchBuilder, Producer, ValueKind};

    fn batch(records: u32) -> Batch {
        let mut builder = BatchBuilder::new();
        builder.producer(Producer {
            id: uuid::Uuid::from_u128(7),
            epoch: 3,
            first_sequence: 9,
        });
        for number in 0..records {
            let value = format!("{{\"order\":{number},\"status\":\"created\"}}");
            builder.push(Some(b"k"), b"", ValueKind::Json, value.as_bytes());
        }
        builder.build(40, LeaderEpoch(2), 1_000).unwrap()
    }

    #[test]
    fn a_compressed_batch_is_smaller_and_gives_back_the_very_same_one() {
        let plain = batch(200);
        for (_, how) in Compression::ALL {
            let small = plain.compressed(how).unwrap();
            assert!(
                small.bytes().len() * 2 < plain.bytes().len(),
                "{how:?}: {} bytes",
                small.bytes().len()
            );
            let read = Batch::decode(small.bytes().clone()).unwrap();
            assert_eq!(
                (read.compression(), read.count(), read.producer()),
                (Some(how), 200, plain.producer())
            );
            assert_eq!(read.plain().unwrap(), plain);
            let moved = read.placed(90, LeaderEpoch(5), 2_000).plain().unwrap();
            assert_eq!(moved, plain.placed(90, LeaderEpoch(5), 2_000));
            assert_eq!(read.compressed(how), None, "not twice");
        }
        assert_eq!(plain.plain().unwrap(), plain);
    }

    #[test]
    fn a_length_that_is_a_lie_is_refused_and_reserves_nothing() {
        for (_, how) in Compression::ALL {
            let good = batch(200).compressed(how).unwrap();
            for length in [0, 1, 5_000, u32::MAX] {
                let body = [
                    &length.to_le_bytes(),
                    &good.bytes()[HEADER_BYTES + LENGTH_BYTES..],
                ]
                .concat();
                let lie = good.with_frames(how.flags(), &[&body]);
                assert!(
                    Batch::decode(lie.bytes().clone()).unwrap().plain().is_err(),
                    "{how:?} {length}"
                );
            }
            let nothing = good.with_frames(how.flags(), &[]);
            assert_eq!(nothing.plain(), Err(BatchError::Compression));
        }
    }

    #[test]
    fn frames_that_are_damaged_within_a_whole_stream_are_noticed() {
        let plain = batch(20);
        let mut frames = plain.bytes()[HEADER_BYTES..].to_vec();
        frames[4] = 9;
        let length = u32::try_from(frames.len()).unwrap().to_le_bytes();
        let packed = Compression::Lz4.compress(&frames);
        let wrong = plain.with_frames(Compression::Lz4.flags(), &[&length, &packed]);
        assert_eq!(wrong.plain(), Err(BatchError::Frame { frame: 0 }));
    }

    #[test]
    fn any_bytes_for_frames_never_panic() {
        for (_, how) in Compression::ALL {
            let good = batch(50).compressed(how).unwrap();
            for at in HEADER_BYTES..good.bytes().len() {
                let mut body = good.bytes()[HEADER_BYTES..].to_vec();
                body[at - HEADER_BYTES] ^= 0x5a;
                // Some corrupt input still decompresses, and is then checked by the validation of
                // the records. Either result is acceptable, as long as the call does not panic.
                let _ = good.with_frames(how.flags(), &[&body]).plain();
            }
            let _ = Batch::decode(Bytes::from_static(b"PSB1"));
        }
    }
}
